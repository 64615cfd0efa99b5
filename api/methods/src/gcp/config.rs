//! The mount's configuration: credentials, Google's endpoints, and the source of entity aliases.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_cloud::google::GoogleCredentials;
use strongroom_kit::{
    Cx, Failure, PartialUpdate, RequestFields, Response, Secret, StoredRecord, UnsupportedField,
    external_json,
    fields::{self, StringMap},
};

use crate::{
    check::require,
    cloud::{self, MetadataFieldSet},
};

pub(super) const UNSUPPORTED_CONFIG_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::ignored(
        "google_certs_endpoint",
        "it has no effect in Vault either; use custom_endpoint",
    ),
    UnsupportedField::ignored("service_account_email", cloud::NO_FEDERATION_REASON),
];

const IAM_METADATA_FIELDS: MetadataFieldSet = MetadataFieldSet {
    defaults: &[
        "project_id",
        "role",
        "service_account_id",
        "service_account_email",
    ],
    optional: &[],
};
const GCE_METADATA_FIELDS: MetadataFieldSet = MetadataFieldSet {
    defaults: &[
        "instance_creation_timestamp",
        "instance_id",
        "instance_name",
        "project_id",
        "project_number",
        "role",
        "service_account_id",
        "service_account_email",
        "zone",
    ],
    optional: &[],
};

/// Configuration of the Google Cloud auth method.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct GcpConfig {
    /// Email address of the service account, taken from `credentials`.
    pub(super) client_email: String,
    /// Client ID of the service account, taken from `credentials`.
    client_id: String,
    /// JSON key file of a service account, for roles with `bound_labels`, `bound_instance_groups`
    /// or `add_group_aliases`. Never returned. Empty uses the server's own Google credentials, in
    /// the root namespace only.
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials: Option<Secret>,
    /// Endpoint overrides: `api` replaces `https://www.googleapis.com`, and `compute`, `crm` and
    /// `iam` replace the URLs of the Compute Engine, Resource Manager and IAM APIs.
    custom_endpoint: StringMap,
    /// Source of the entity alias name for roles of type `gce`.
    #[schemars(extend("enum" = ["role_id", "instance_id"]))]
    pub(super) gce_alias: String,
    /// Metadata fields to add to tokens and entity aliases for roles of type `gce`. `default`
    /// selects all available fields.
    pub(super) gce_metadata: Vec<String>,
    /// Source of the entity alias name for roles of type `iam`. `unique_id` requires an identity
    /// token signed by Google.
    #[schemars(extend("enum" = ["role_id", "unique_id"]))]
    pub(super) iam_alias: String,
    /// Metadata fields to add to tokens and entity aliases for roles of type `iam`. `default`
    /// selects all available fields.
    pub(super) iam_metadata: Vec<String>,
    /// ID of the service account's key, taken from `credentials`.
    private_key_id: String,
    /// Project ID of the service account, taken from `credentials`.
    project_id: String,
}

impl Default for GcpConfig {
    fn default() -> Self {
        Self {
            client_email: String::new(),
            client_id: String::new(),
            credentials: None,
            custom_endpoint: StringMap::new(),
            gce_alias: "role_id".to_owned(),
            gce_metadata: GCE_METADATA_FIELDS.defaults(),
            iam_alias: "role_id".to_owned(),
            iam_metadata: IAM_METADATA_FIELDS.defaults(),
            private_key_id: String::new(),
            project_id: String::new(),
        }
    }
}

impl StoredRecord for GcpConfig {
    const FOLDER: &str = "config";
}

/// The `credentials` key file, stored separately from the configuration so that it can be
/// seal-wrapped.
#[derive(Serialize, Deserialize)]
pub(super) struct GcpCredentialsRecord {
    pub(super) json: Secret,
}

impl StoredRecord for GcpCredentialsRecord {
    const FOLDER: &str = "credentials";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

impl GcpConfig {
    /// The URL for `key` in `custom_endpoint`, without a trailing slash.
    pub(super) fn endpoint_override(&self, key: &str) -> Option<&str> {
        let url = self.custom_endpoint.get(key)?.trim_end_matches('/');
        (!url.is_empty()).then_some(url)
    }

    pub(super) fn api_base_url(&self) -> &str {
        self.endpoint_override("api")
            .unwrap_or("https://www.googleapis.com")
    }

    /// Stores the key file `json` and copies its identifying fields into the configuration. An
    /// empty `json` removes both.
    fn set_credentials(
        &mut self,
        cx: Cx<'_>,
        json: Secret,
        response: &mut Response,
    ) -> Result<(), Failure> {
        // Stored without a byte order mark, which older versions cannot parse.
        let json = Secret::from(json.reveal().trim_start_matches('\u{feff}').to_owned());
        let is_empty = json.reveal().is_empty();
        let text = if is_empty { "{}" } else { json.reveal() };
        let key_file = external_json::decode::<Map<_, _>>(text.as_bytes());
        let key_file = key_file.map(RequestFields::from);
        let key_file = key_file
            .map_err(|_| Failure::bad_request("failed to read credentials: not a JSON key file"))?;

        let string_field = |name| {
            key_file
                .get(name)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        self.client_email = string_field("client_email");
        self.client_id = string_field("client_id");
        self.private_key_id = string_field("private_key_id");
        self.project_id = string_field("project_id");
        if is_empty {
            cx.store.remove::<GcpCredentialsRecord>("");
            return Ok(());
        }

        // Not an error: most roles need no credentials, and version 0.1.0 accepted any JSON object.
        if let Err(error) = GoogleCredentials::from_json(json.reveal()) {
            response
                .warnings
                .push(format!("credentials cannot be used for lookups: {error}"));
        }
        let mut record = Some(GcpCredentialsRecord { json });
        cloud::ignore_below_feature_level_2(
            cx,
            "the private key in credentials",
            &mut record,
            response,
        );
        record.map_or(Ok(()), |record| cx.store.put("", &record))
    }
}

pub(super) async fn read_config(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let config: GcpConfig = cx.store.get("").await?.unwrap_or_default();
    let mut data = fields::to_object(&config)?;
    // Omitted if empty, as in Vault: Terraform would treat an empty map as a block.
    if config.custom_endpoint.values().all(String::is_empty) {
        data.remove("custom_endpoint");
    }
    cloud::config_response(&data)
}

pub(super) async fn write_config(
    cx: Cx<'_>,
    change: PartialUpdate<GcpConfig>,
) -> Result<Response, Failure> {
    let mut config = change.apply_to(cx.store.get("").await?)?;
    let mut response = Response::default();
    if let Some(json) = config.credentials.take() {
        config.set_credentials(cx, json, &mut response)?;
    }
    require(
        matches!(&*config.iam_alias, "role_id" | "unique_id"),
        "iam_alias must be role_id or unique_id",
    )?;
    require(
        matches!(&*config.gce_alias, "role_id" | "instance_id"),
        "gce_alias must be role_id or instance_id",
    )?;
    IAM_METADATA_FIELDS.normalize_selection("iam_metadata", &mut config.iam_metadata)?;
    GCE_METADATA_FIELDS.normalize_selection("gce_metadata", &mut config.gce_metadata)?;
    cx.store.put("", &config)?;
    Ok(response)
}
