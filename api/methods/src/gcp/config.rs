//! The mount's credentials, Google's endpoints, and what entities are recognised by.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_cloud::google::Credentials;
use strongroom_kit::{
    Answer, Change, Cx, Failure, Fields, Kept, Secret, Unsupported,
    fields::{self, Texts},
};

use crate::{
    check::require,
    cloud::{self, Metadata},
};

pub(super) const UNSUPPORTED: &[Unsupported] = &[
    Unsupported::ignored(
        "google_certs_endpoint",
        "it has no effect in Vault either; use custom_endpoint",
    ),
    Unsupported::ignored("service_account_email", cloud::NO_FEDERATION),
];

const IAM: Metadata = Metadata {
    usual: &[
        "project_id",
        "role",
        "service_account_id",
        "service_account_email",
    ],
    others: &[],
};
const GCE: Metadata = Metadata {
    usual: &[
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
    others: &[],
};

/// Configuration of the Google Cloud auth method.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Settings {
    /// Email address of the service account, taken from `credentials`.
    pub(super) client_email: String,
    /// Client ID of the service account, taken from `credentials`.
    client_id: String,
    /// JSON key file of a service account, for roles with `bound_labels`, `bound_instance_groups` or `add_group_aliases`. Never returned.
    /// Empty uses the server's own Google credentials, in the root namespace only.
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials: Option<Secret>,
    /// Endpoint overrides: `api` replaces `https://www.googleapis.com`, and `compute`, `crm` and `iam` replace the URLs of the Compute Engine,
    /// Resource Manager and IAM APIs.
    custom_endpoint: Texts,
    /// Source of the entity alias name for roles of type `gce`.
    #[schemars(extend("enum" = ["role_id", "instance_id"]))]
    pub(super) gce_alias: String,
    /// Metadata fields to add to tokens and entity aliases for roles of type `gce`. `default` selects all available fields.
    pub(super) gce_metadata: Vec<String>,
    /// Source of the entity alias name for roles of type `iam`. `unique_id` requires an identity token signed by Google.
    #[schemars(extend("enum" = ["role_id", "unique_id"]))]
    pub(super) iam_alias: String,
    /// Metadata fields to add to tokens and entity aliases for roles of type `iam`. `default` selects all available fields.
    pub(super) iam_metadata: Vec<String>,
    /// ID of the service account's key, taken from `credentials`.
    private_key_id: String,
    /// Project ID of the service account, taken from `credentials`.
    project_id: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            client_email: String::new(),
            client_id: String::new(),
            credentials: None,
            custom_endpoint: Texts::new(),
            gce_alias: "role_id".to_owned(),
            gce_metadata: GCE.usual(),
            iam_alias: "role_id".to_owned(),
            iam_metadata: IAM.usual(),
            private_key_id: String::new(),
            project_id: String::new(),
        }
    }
}

impl Kept for Settings {
    const FOLDER: &str = "config";
}

/// `credentials`, apart from the settings so that it can be seal-wrapped.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredKey {
    pub(super) json: Secret,
}

impl Kept for StoredKey {
    const FOLDER: &str = "credentials";
    const WRAPPED: bool = true;
}

impl Settings {
    /// From `custom_endpoint`, without a slash at the end.
    pub(super) fn endpoint(&self, key: &str) -> Option<&str> {
        let url = self.custom_endpoint.get(key)?.trim_end_matches('/');
        (!url.is_empty()).then_some(url)
    }

    pub(super) fn api(&self) -> &str {
        self.endpoint("api").unwrap_or("https://www.googleapis.com")
    }

    /// Stores `json` and takes its identifying fields. An empty one removes them.
    fn set_credentials(
        &mut self,
        cx: Cx<'_>,
        json: Secret,
        response: &mut Answer,
    ) -> Result<(), Failure> {
        let is_empty = json.reveal().is_empty();
        let file = serde_json::from_str::<Map<_, _>>(if is_empty { "{}" } else { json.reveal() });
        let file = file.map(Fields::from);
        let file =
            file.map_err(|_| Failure::bad("failed to read credentials: not a JSON key file"))?;
        let text = |name| {
            file.get(name)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        self.client_email = text("client_email");
        self.client_id = text("client_id");
        self.private_key_id = text("private_key_id");
        self.project_id = text("project_id");
        if is_empty {
            cx.store.remove::<StoredKey>("");
            return Ok(());
        }
        // Not an error: most roles need no credentials, and version 0.1.0 accepted any JSON object.
        if let Err(error) = Credentials::from_json(json.reveal()) {
            response
                .warnings
                .push(format!("credentials cannot be used for lookups: {error}"));
        }
        let mut key = Some(StoredKey { json });
        cloud::from_level_2(cx, "the private key in credentials", &mut key, response);
        key.map_or(Ok(()), |key| cx.store.put("", &key))
    }
}

pub(super) async fn read(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let settings: Settings = cx.store.get("").await?.unwrap_or_default();
    let mut data = fields::json(&settings)?;
    // As in Vault. Terraform would take an empty one for a block.
    if settings.custom_endpoint.values().all(String::is_empty) {
        data.remove("custom_endpoint");
    }
    cloud::settings_response(&data)
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let mut new = change.onto(cx.store.get("").await?)?;
    let mut response = Answer::default();
    if let Some(json) = new.credentials.take() {
        new.set_credentials(cx, json, &mut response)?;
    }
    require(
        matches!(&*new.iam_alias, "role_id" | "unique_id"),
        "iam_alias must be role_id or unique_id",
    )?;
    require(
        matches!(&*new.gce_alias, "role_id" | "instance_id"),
        "gce_alias must be role_id or instance_id",
    )?;
    IAM.settle("iam_metadata", &mut new.iam_metadata)?;
    GCE.settle("gce_metadata", &mut new.gce_metadata)?;
    cx.store.put("", &new)?;
    Ok(response)
}
