//! Where backups are written: a local directory, or a bucket with a prefix and credentials.
//!
//! In: request fields as Vault Enterprise names them. Out: a validated [`Destination`], and its
//! view without credentials.
//!
//! Invariants
//! - A destination is built from one request alone, so stored credentials are never reused for a
//!   changed endpoint or bucket.
//! - A field for a cloud other than that of `storage_type` is refused. No error repeats a field's
//!   value, except a valid `storage_type`.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_cloud::{aws::partition::Partition, azure::AzureCloud};
use strongroom_kit::{Failure, Params, Secret, fields::RawField};

/// The kind of a destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageType {
    /// A directory.
    #[default]
    Local,
    /// Amazon S3, or a compatible server.
    S3,
    /// Google Cloud Storage.
    Gcs,
    /// Azure Blob Storage.
    Azure,
}

/// A directory, or a prefix in a bucket. It contains credentials: store it seal-wrapped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// The type of storage.
    pub storage_type: StorageType,
    /// An absolute directory, or a key prefix without a slash at either end.
    pub path_prefix: String,
    /// The bucket or container.
    pub bucket: String,
    /// The endpoint as configured, or empty for the cloud's default. See
    /// [`Destination::endpoint_url`].
    pub endpoint: String,
    /// Whether an endpoint without a scheme uses plain HTTP.
    pub disable_tls: bool,
    /// The AWS region, or the Azure environment.
    pub region: String,
    /// S3: the bucket is in the path instead of the host name.
    pub force_path_style: bool,
    /// S3: `AES256`, `aws:kms`, or empty for the bucket's default.
    pub encryption: String,
    /// S3: the KMS key, or empty for the default key.
    pub kms_key: String,
    /// The AWS access key ID, or the Azure storage account.
    pub account: String,
    /// Azure: `shared`, `managed` or `environment`.
    pub auth_mode: String,
    /// Azure: the managed identity.
    pub client_id: String,
    /// The AWS secret key, Google service account key or Azure account key. If it is empty, the
    /// host's credentials are used.
    pub secret: Secret,
    /// The AWS session token.
    pub session_token: Secret,
}

/// The request fields of a destination.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DestinationFields {
    /// Where snapshots are stored. Required.
    #[schemars(extend("enum" = ["local", "aws-s3", "google-gcs", "azure-blob"]))]
    storage_type: String,
    /// For `local`, an absolute directory that is usable on every node. Otherwise, the prefix in
    /// the bucket, or `/` for none. Required.
    path_prefix: String,
    /// The S3 bucket. Required for `aws-s3`.
    aws_s3_bucket: String,
    /// The region of the S3 bucket. Required for `aws-s3`, unless `aws_s3_endpoint` is set.
    aws_s3_region: String,
    /// The AWS access key ID. By default, the server's own AWS credentials are used.
    aws_access_key_id: String,
    /// The AWS secret access key. It is never returned.
    aws_secret_access_key: Secret,
    /// The AWS session token. It is never returned.
    aws_session_token: Secret,
    /// The URL of an S3-compatible server.
    aws_s3_endpoint: String,
    /// Use plain HTTP if `aws_s3_endpoint` has no scheme.
    aws_s3_disable_tls: bool,
    /// Put the S3 bucket in the URL's path instead of its host name.
    aws_s3_force_path_style: bool,
    /// Have S3 encrypt the objects with AWS KMS.
    aws_s3_enable_kms: bool,
    /// Have S3 encrypt the objects with its own AES-256 keys. Cannot be used with
    /// `aws_s3_enable_kms`.
    aws_s3_server_side_encryption: bool,
    /// The KMS key for `aws_s3_enable_kms`. By default, the AWS managed key is used.
    aws_s3_kms_key: String,
    /// The Google Cloud Storage bucket. Required for `google-gcs`.
    google_gcs_bucket: String,
    /// A Google service account key in JSON. It is never returned. By default, the server's own
    /// Google credentials are used.
    google_service_account_key: Secret,
    /// The URL of a server that is compatible with the XML API of Google Cloud Storage.
    google_endpoint: String,
    /// Use plain HTTP if `google_endpoint` has no scheme.
    google_disable_tls: bool,
    /// The Azure container. Required for `azure-blob`.
    azure_container_name: String,
    /// The Azure storage account. Required for `azure-blob`.
    azure_account_name: String,
    /// The key of the Azure storage account, for the `shared` mode. It is never returned.
    azure_account_key: Secret,
    /// How to authenticate to Azure: with the account key, a managed identity, or the server's
    /// environment variables.
    #[schemars(extend("enum" = ["shared", "managed", "environment"], "default" = "shared"))]
    azure_auth_mode: String,
    /// The client ID of the Azure managed identity, for the `managed` mode.
    azure_client_id: String,
    /// The Azure cloud: `AzurePublicCloud` (the default), `AzureUSGovernmentCloud` or
    /// `AzureChinaCloud`.
    azure_blob_environment: String,
    /// The URL of the Azure storage account, if it is not the cloud's default.
    azure_endpoint: String,
}

/// A request with the fields of `T` and those of a destination. `flatten` is used only for the
/// schema: `Params::take` decodes each part, because serde's flattening would bypass the lenient
/// decoder.
#[derive(JsonSchema)]
#[schemars(description = "")]
pub(crate) struct WithDestination<T> {
    // The endpoint's other fields.
    #[serde(flatten)]
    pub(crate) own: T,
    #[serde(flatten)]
    pub(crate) destination: DestinationFields,
}

impl<T: Params + JsonSchema> Params for WithDestination<T> {
    type Fields = Self;

    fn take(raw_fields: &[RawField<'_>], unknown: &mut Vec<String>) -> Result<Self, Failure> {
        let mut unknown_to_destination = Vec::new();
        let params = T::take(raw_fields, unknown)?;
        let destination = DestinationFields::take(raw_fields, &mut unknown_to_destination)?;
        unknown.retain(|name| unknown_to_destination.contains(name));
        Ok(Self {
            own: params,
            destination,
        })
    }
}

fn require(condition: bool, reason: &str) -> Result<(), Failure> {
    if condition {
        return Ok(());
    }
    Err(Failure::BadRequest(reason.to_owned()))
}

/// Whether `value` is what clients send for a setting that they do not use.
fn is_unset(value: &Value) -> bool {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_ascii_lowercase);
    matches!(text.as_str(), "false" | "f" | "0" | "" | "null")
}

/// Validates a name that becomes part of a URL.
fn check_name(field: &str, name: &str) -> Result<(), Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    require(
        name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.len() <= 255
            && name.chars().all(is_allowed),
        &format!("{field} must be set, and consist of letters, digits, '-', '_' and '.'"),
    )
}

fn check_endpoint(field: &str, endpoint: &str) -> Result<(), Failure> {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("https", endpoint));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:/[]".contains(c);
    let is_url = matches!(scheme, "http" | "https")
        && rest.chars().all(is_allowed)
        && format!("{scheme}://{rest}")
            .parse::<http::Uri>()
            .is_ok_and(|uri| uri.host().is_some_and(|host| !host.is_empty()));
    require(
        endpoint.is_empty() || is_url,
        &format!("{field} must be an HTTP or HTTPS URL without credentials or a query"),
    )
}

fn azure_domain(environment: &str) -> Option<&'static str> {
    AzureCloud::from_name_or_alias(environment).map(AzureCloud::storage_domain)
}

impl DestinationFields {
    /// Validates the fields and builds the destination. `fields` contains all fields of the
    /// request.
    ///
    /// # Errors
    /// `BadRequest`, which names the field.
    pub fn checked(self, fields: &Map<String, Value>) -> Result<Destination, Failure> {
        let kind = self.storage_type.clone();
        let path = self.path_prefix.clone();
        let (field_prefix, mut destination) = match kind.as_str() {
            "local" => ("local_", Destination::default()),
            "aws-s3" => ("aws_", self.into_s3()?),
            "google-gcs" => ("google_", self.into_gcs()?),
            "azure-blob" => ("azure_", self.into_azure()?),
            _ => {
                return Err(Failure::BadRequest(
                    "storage_type must be set to \"local\", \"aws-s3\", \
                     \"google-gcs\" or \"azure-blob\""
                        .to_owned(),
                ));
            }
        };

        // Reject the fields of other storage types, and unknown fields with a cloud's prefix.
        let schema = schemars::schema_for!(Self);
        for (name, value) in fields {
            let is_cloud = ["aws_", "azure_", "google_"]
                .iter()
                .any(|prefix| name.starts_with(prefix));
            let applies = name.starts_with(field_prefix)
                && schema
                    .get("properties")
                    .is_some_and(|properties| properties.get(name).is_some());
            require(
                !is_cloud || applies || is_unset(value),
                &format!("{name} cannot be used with storage_type {kind:?}"),
            )?;
        }

        destination.path_prefix.clone_from(&path);
        destination.trim_path_prefix();
        let prefix = &destination.path_prefix;
        if destination.storage_type == StorageType::Local {
            let is_absolute = prefix.starts_with('/') && prefix.split('/').all(|part| part != "..");
            require(is_absolute, "path_prefix must be an absolute directory")?;
        } else {
            let has_names = prefix.is_empty()
                || prefix
                    .split('/')
                    .all(|part| !matches!(part, "" | "." | ".."));
            require(
                !path.is_empty()
                    && has_names
                    && prefix.len() <= 512
                    && !prefix.contains(char::is_control),
                "path_prefix must be \"/\" or a path of at most 512 bytes, \
                 without control characters and empty, '.' or '..' segments",
            )?;
        }
        Ok(destination)
    }

    fn into_s3(self) -> Result<Destination, Failure> {
        check_name("aws_s3_bucket", &self.aws_s3_bucket)?;
        check_endpoint("aws_s3_endpoint", &self.aws_s3_endpoint)?;
        if self.aws_s3_endpoint.is_empty() || !self.aws_s3_region.is_empty() {
            check_name("aws_s3_region", &self.aws_s3_region)?;
        }

        let secret = self.aws_secret_access_key.reveal();
        let token = self.aws_session_token.reveal();
        require(
            self.aws_access_key_id.is_empty() == secret.is_empty()
                && (token.is_empty() || !secret.is_empty()),
            "aws_access_key_id and aws_secret_access_key must be set together, \
             and aws_session_token needs both",
        )?;
        let headers = [
            self.aws_access_key_id.as_str(),
            token,
            self.aws_s3_kms_key.as_str(),
        ];
        require(
            headers
                .iter()
                .all(|text| text.bytes().all(|byte| byte.is_ascii_graphic())),
            "aws_access_key_id, aws_session_token and aws_s3_kms_key must be printable ASCII \
             without spaces",
        )?;

        let kms = self.aws_s3_enable_kms;
        let aes = self.aws_s3_server_side_encryption;
        require(
            !(kms && aes),
            "aws_s3_server_side_encryption cannot be used with aws_s3_enable_kms",
        )?;
        require(
            kms || self.aws_s3_kms_key.is_empty(),
            "aws_s3_kms_key needs aws_s3_enable_kms",
        )?;
        let encryption = match (kms, aes) {
            (true, _) => "aws:kms",
            (false, true) => "AES256",
            (false, false) => "",
        };

        Ok(Destination {
            storage_type: StorageType::S3,
            bucket: self.aws_s3_bucket,
            endpoint: self.aws_s3_endpoint,
            disable_tls: self.aws_s3_disable_tls,
            region: self.aws_s3_region,
            force_path_style: self.aws_s3_force_path_style,
            encryption: encryption.to_owned(),
            kms_key: self.aws_s3_kms_key,
            account: self.aws_access_key_id,
            secret: self.aws_secret_access_key,
            session_token: self.aws_session_token,
            ..Destination::default()
        })
    }

    fn into_gcs(self) -> Result<Destination, Failure> {
        check_name("google_gcs_bucket", &self.google_gcs_bucket)?;
        check_endpoint("google_endpoint", &self.google_endpoint)?;
        let key = self.google_service_account_key.reveal();
        require(
            key.is_empty() || strongroom_cloud::google::GoogleCredentials::from_json(key).is_ok(),
            "google_service_account_key must be a service account key in JSON",
        )?;
        Ok(Destination {
            storage_type: StorageType::Gcs,
            bucket: self.google_gcs_bucket,
            endpoint: self.google_endpoint,
            disable_tls: self.google_disable_tls,
            // Older versions cannot parse a byte order mark.
            secret: key.trim_start_matches('\u{feff}').to_owned().into(),
            ..Destination::default()
        })
    }

    fn into_azure(self) -> Result<Destination, Failure> {
        check_name("azure_container_name", &self.azure_container_name)?;
        check_name("azure_account_name", &self.azure_account_name)?;
        check_endpoint("azure_endpoint", &self.azure_endpoint)?;
        require(
            azure_domain(&self.azure_blob_environment).is_some(),
            "azure_blob_environment must be AzurePublicCloud, AzureUSGovernmentCloud or \
             AzureChinaCloud",
        )?;

        let key = self.azure_account_key.reveal();
        let mode = match self.azure_auth_mode.as_str() {
            "" => "shared",
            mode => mode,
        };
        match mode {
            "shared" => require(
                !key.is_empty() && STANDARD.decode(key).map(zeroize::Zeroizing::new).is_ok(),
                "azure_account_key must be set, in base64, when azure_auth_mode is \"shared\"",
            ),
            "managed" | "environment" => require(
                key.is_empty(),
                "azure_account_key needs azure_auth_mode \"shared\"",
            ),
            _ => require(
                false,
                "azure_auth_mode must be \"shared\", \"managed\" or \"environment\"",
            ),
        }?;
        require(
            mode == "managed" || self.azure_client_id.is_empty(),
            "azure_client_id needs azure_auth_mode \"managed\"",
        )?;

        Ok(Destination {
            storage_type: StorageType::Azure,
            auth_mode: mode.to_owned(),
            bucket: self.azure_container_name,
            endpoint: self.azure_endpoint,
            region: AzureCloud::resolve_alias(&self.azure_blob_environment).to_owned(),
            account: self.azure_account_name,
            client_id: self.azure_client_id,
            secret: self.azure_account_key,
            ..Destination::default()
        })
    }
}

impl Destination {
    /// The URL of the service, without the bucket and without a final slash. Empty for a directory.
    #[must_use]
    pub fn endpoint_url(&self) -> String {
        let endpoint = self.endpoint.trim_end_matches('/');
        let host = match self.storage_type {
            StorageType::Local => return String::new(),
            StorageType::S3 if endpoint.is_empty() => {
                let domain = Partition::from_region(&self.region).domain;
                format!("s3.{}.{domain}", self.region)
            }
            StorageType::Gcs if endpoint.is_empty() => "storage.googleapis.com".to_owned(),
            StorageType::Azure if endpoint.is_empty() => {
                format!(
                    "{}.blob.{}",
                    self.account,
                    azure_domain(&self.region).unwrap_or_default()
                )
            }
            // In Vault, `google_endpoint` is the URL of the JSON API, so remove that API's path.
            StorageType::Gcs => endpoint.trim_end_matches("/storage/v1").to_owned(),
            StorageType::S3 | StorageType::Azure => endpoint.to_owned(),
        };
        match (host.contains("://"), self.disable_tls) {
            (true, _) => host,
            (false, true) => format!("http://{host}"),
            (false, false) => format!("https://{host}"),
        }
    }

    /// The `path_prefix` in the request `fields` that this was built from. Reads return it with its
    /// slashes, or Terraform would plan a change each time.
    pub(super) fn path_prefix_as_sent(&self, fields: &Map<String, Value>) -> String {
        let sent = fields.get("path_prefix").and_then(Value::as_str);
        sent.unwrap_or(&self.path_prefix).to_owned()
    }

    /// Removes the slashes that `path_prefix` must not have.
    pub(super) fn trim_path_prefix(&mut self) {
        self.path_prefix = if self.storage_type == StorageType::Local {
            self.path_prefix.trim_end_matches('/').to_owned()
        } else {
            self.path_prefix.trim_matches('/').to_owned()
        };
    }

    /// The path or object key of the file `name`.
    #[must_use]
    pub fn key(&self, name: &str) -> String {
        match self.path_prefix.as_str() {
            "" => name.to_owned(),
            prefix => format!("{prefix}/{name}"),
        }
    }

    /// The URL that is shown for the file `name`.
    #[must_use]
    pub fn url(&self, name: &str) -> String {
        let bucket = &self.bucket;
        let key = self.key(name);
        match self.storage_type {
            StorageType::Local => format!("file://{key}"),
            StorageType::S3 => format!("s3://{bucket}/{key}"),
            StorageType::Gcs => format!("gs://{bucket}/{key}"),
            StorageType::Azure => format!("{}/{bucket}/{key}", self.endpoint_url()),
        }
    }

    /// The request fields, without credentials.
    #[must_use]
    pub fn redacted(&self) -> Map<String, Value> {
        let text = |text: &str| Value::from(text);
        let fields = match self.storage_type {
            StorageType::Local => vec![("storage_type", text("local"))],
            StorageType::S3 => vec![
                ("storage_type", text("aws-s3")),
                ("aws_s3_bucket", text(&self.bucket)),
                ("aws_s3_region", text(&self.region)),
                ("aws_s3_endpoint", text(&self.endpoint)),
                ("aws_s3_disable_tls", self.disable_tls.into()),
                ("aws_s3_force_path_style", self.force_path_style.into()),
                ("aws_s3_enable_kms", (self.encryption == "aws:kms").into()),
                (
                    "aws_s3_server_side_encryption",
                    (self.encryption == "AES256").into(),
                ),
                ("aws_s3_kms_key", text(&self.kms_key)),
                ("aws_access_key_id", text(&self.account)),
            ],
            StorageType::Gcs => vec![
                ("storage_type", text("google-gcs")),
                ("google_gcs_bucket", text(&self.bucket)),
                ("google_endpoint", text(&self.endpoint)),
                ("google_disable_tls", self.disable_tls.into()),
            ],
            StorageType::Azure => vec![
                ("storage_type", text("azure-blob")),
                ("azure_container_name", text(&self.bucket)),
                ("azure_account_name", text(&self.account)),
                ("azure_auth_mode", text(&self.auth_mode)),
                ("azure_client_id", text(&self.client_id)),
                ("azure_blob_environment", text(&self.region)),
                ("azure_endpoint", text(&self.endpoint)),
            ],
        };

        let all = fields
            .into_iter()
            .chain([("path_prefix", text(&self.path_prefix))]);
        all.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn s3_with(name: &str, value: Value) -> Result<Destination, Failure> {
        let mut sent = json!({
            "storage_type": "aws-s3", "path_prefix": "/a/b/", "aws_s3_bucket": "backups", "aws_s3_region": "eu-west-1",
            "aws_access_key_id": "id", "aws_secret_access_key": "hidden",
        });
        sent[name] = value;
        let fields: DestinationFields = serde_json::from_value(sent.clone()).unwrap();
        fields.checked(sent.as_object().unwrap())
    }

    #[test]
    fn credentials_are_not_shown() {
        let destination = s3_with("aws_session_token", json!("hidden-too")).unwrap();
        assert_eq!(destination.url("x"), "s3://backups/a/b/x");
        assert_eq!(
            destination.endpoint_url(),
            "https://s3.eu-west-1.amazonaws.com"
        );
        assert!(!format!("{destination:?} {:?}", destination.redacted()).contains("hidden"));
    }

    #[test]
    fn the_default_endpoint_is_in_the_partition_of_the_region() {
        for (region, domain) in [
            ("cn-north-1", "amazonaws.com.cn"),
            ("eusc-de-east-1", "amazonaws.eu"),
            ("us-iso-east-1", "c2s.ic.gov"),
        ] {
            let destination = s3_with("aws_s3_region", json!(region)).unwrap();
            assert_eq!(
                destination.endpoint_url(),
                format!("https://s3.{region}.{domain}")
            );
        }
    }

    #[test]
    fn an_invalid_or_inapplicable_field_is_refused_without_showing_its_value() {
        for (name, value) in [
            ("aws_s3_kms_key", "key"),
            ("aws_s3_acl", "private"),
            ("azure_endpoint", "host"),
            ("aws_s3_bucket", "a/b"),
            ("aws_s3_endpoint", "https://user:hidden@host"),
            ("aws_secret_access_key", ""),
            ("path_prefix", "a/../b"),
        ] {
            let error = s3_with(name, json!(value)).unwrap_err().to_string();
            assert!(error.contains(name) && !error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn an_alias_of_an_azure_cloud_is_stored_under_the_name_that_older_nodes_know() {
        let fields = DestinationFields {
            azure_container_name: "backups".to_owned(),
            azure_account_name: "bank".to_owned(),
            azure_auth_mode: "managed".to_owned(),
            azure_blob_environment: "AzureUSGovernment".to_owned(),
            ..DestinationFields::default()
        };
        let destination = fields.into_azure().unwrap();
        assert_eq!(destination.region, "AzureUSGovernmentCloud");
        assert!(
            destination
                .endpoint_url()
                .contains("core.usgovcloudapi.net")
        );
    }
}
