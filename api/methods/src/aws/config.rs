//! Settings for calling AWS, and for naming entity aliases.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_cloud::aws::sigv4::RETRY;
use strongroom_external::rotation::{WithRootRotation, aws_root, with_root_status};
use strongroom_kit::{
    Cx, Failure, PartialUpdate, Response, Secret, StoredRecord, remote::Retry, store::warning,
};
use url::Url;

use crate::{
    check::require,
    cloud::{self, MetadataFieldSet},
};

const IAM_METADATA_FIELDS: MetadataFieldSet = MetadataFieldSet {
    defaults: &["account_id", "auth_type"],
    optional: &[
        "canonical_arn",
        "client_arn",
        "client_user_id",
        "inferred_aws_region",
        "inferred_entity_id",
        "inferred_entity_type",
    ],
};
const EC2_METADATA_FIELDS: MetadataFieldSet = MetadataFieldSet {
    defaults: &["account_id", "auth_type"],
    optional: &["ami_id", "instance_id", "region"],
};

/// Credentials and endpoints for calls to AWS.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AwsClientConfig {
    /// AWS access key ID for calls to IAM, EC2 and `sts:AssumeRole`. Needed for
    /// `resolve_aws_unique_ids`, for wildcards in IAM role paths or names, and to verify instances.
    /// Empty uses the server's own AWS credentials, in the root namespace only.
    pub(super) access_key: String,
    /// Additional headers of a login request that are forwarded to STS.
    pub(super) allowed_sts_header_values: Vec<String>,
    /// URL of the EC2 API. Empty uses the endpoint of the instance's region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) endpoint: Option<String>,
    /// URL of the IAM API. Empty uses the endpoint of the ARN's partition.
    pub(super) iam_endpoint: String,
    /// Value that clients must sign in the `X-Vault-AWS-IAM-Server-ID` header, which prevents
    /// replay of a request signed for another server. Empty does not require the header.
    pub(super) iam_server_id_header_value: String,
    /// Maximum number of retries of a call to AWS after an outage or throttling. -1 means 3
    /// retries.
    #[schemars(extend("default" = -1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_retries: Option<i64>,
    /// AWS secret access key for `access_key`. Never returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) secret_key: Option<Secret>,
    /// URL of the STS API. Empty uses `https://sts.amazonaws.com`.
    pub(super) sts_endpoint: String,
    /// Region in which the server calls `sts:AssumeRole` for `config/sts`. Empty uses the main
    /// region of the role's partition, such as `us-east-1`. For a login, the client's signature
    /// determines the region. It also selects the partition in which the access key is rotated.
    pub(super) sts_region: String,
    /// Sends each login request to the regional STS endpoint for which the client signed it.
    pub(super) use_sts_region_from_client: bool,
}

impl StoredRecord for AwsClientConfig {
    const FOLDER: &str = "client";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

impl AwsClientConfig {
    pub(super) fn retry_policy(&self) -> Retry {
        let configured = self
            .max_retries
            .and_then(|retries| u32::try_from(retries).ok());
        Retry {
            max_retries: configured.unwrap_or(RETRY.max_retries),
            ..RETRY
        }
    }
}

pub(super) async fn read_client_config(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let config = AwsClientConfig {
        secret_key: None,
        ..cx.store.get_or_not_found("").await?
    };
    let defaults = json!({"endpoint": "", "max_retries": -1, "role_arn": ""});
    let response = cloud::config_response(&cloud::merge_defaults(&config, &defaults)?)?;
    with_root_status(cx, aws_root::credential::<AwsClientConfig>(), response).await
}

/// Returns a header name in Go's canonical form, such as `X-Amz-Date`.
fn canonical_header(name: &str) -> String {
    let mut name = name.to_ascii_lowercase();
    let word_starts: Vec<_> = name
        .match_indices('-')
        .map(|(offset, _)| offset + 1)
        .chain([0])
        .collect();
    for start in word_starts {
        if let Some(letter) = name.get_mut(start..=start) {
            letter.make_ascii_uppercase();
        }
    }
    name
}

pub(super) async fn write_client_config(
    cx: Cx<'_>,
    WithRootRotation {
        params: change,
        rotation,
    }: WithRootRotation<PartialUpdate<AwsClientConfig>>,
) -> Result<Response, Failure> {
    let mut config = change.apply_to(cx.store.get("").await?)?;
    for name in &mut config.allowed_sts_header_values {
        *name = canonical_header(name);
    }
    config.endpoint.take_if(|endpoint| endpoint.is_empty());
    config.max_retries.take_if(|retries| *retries < 0);

    let mut response = Response::default();
    cloud::ignore_below_feature_level_2(cx, "endpoint", &mut config.endpoint, &mut response);
    cloud::ignore_below_feature_level_2(cx, "max_retries", &mut config.max_retries, &mut response);

    let is_url =
        |text: &str| Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    for endpoint in [&config.iam_endpoint, &config.sts_endpoint] {
        require(
            endpoint.is_empty() || is_url(endpoint),
            "iam_endpoint and sts_endpoint must be http:// or https:// URLs",
        )?;
    }
    // Not an error: version 0.1.0 accepts any value.
    if !config.endpoint.as_deref().is_none_or(is_url) {
        response = response
            .with_warning("endpoint is not an http:// or https:// URL, so calls to EC2 will fail");
    }

    let warnings = aws_root::store_config(cx, config, rotation).await?;
    response.warnings.extend(warnings);
    Ok(response)
}

/// How logins map to entity aliases.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AwsIdentityConfig {
    /// Source of the entity alias name for `ec2` logins.
    #[schemars(extend("enum" = ["role_id", "instance_id", "image_id"]))]
    pub(super) ec2_alias: String,
    /// Metadata fields that `ec2` logins add to tokens and entity aliases: any of `account_id`,
    /// `auth_type`, `ami_id`, `instance_id` and `region`. `default` selects the first two.
    pub(super) ec2_metadata: Vec<String>,
    /// Source of the entity alias name for `iam` logins.
    #[schemars(extend("enum" = ["role_id", "unique_id", "canonical_arn", "full_arn"]))]
    pub(super) iam_alias: String,
    /// Metadata fields that `iam` logins add to tokens and entity aliases: any of `account_id`,
    /// `auth_type`, `canonical_arn`, `client_arn`, `client_user_id`, `inferred_aws_region`,
    /// `inferred_entity_id` and `inferred_entity_type`. `default` selects the first two.
    pub(super) iam_metadata: Vec<String>,
}

impl Default for AwsIdentityConfig {
    fn default() -> Self {
        Self {
            ec2_alias: "role_id".to_owned(),
            ec2_metadata: EC2_METADATA_FIELDS.defaults(),
            iam_alias: "role_id".to_owned(),
            iam_metadata: IAM_METADATA_FIELDS.defaults(),
        }
    }
}

impl StoredRecord for AwsIdentityConfig {
    const FOLDER: &str = "identity";
}

pub(super) async fn write_identity_config(
    cx: Cx<'_>,
    change: PartialUpdate<AwsIdentityConfig>,
) -> Result<Response, Failure> {
    let mut config = change.apply_to(cx.store.get("").await?)?;
    require(
        matches!(
            &*config.iam_alias,
            "role_id" | "unique_id" | "canonical_arn" | "full_arn"
        ),
        "iam_alias must be role_id, unique_id, canonical_arn or full_arn",
    )?;
    IAM_METADATA_FIELDS.normalize_selection("iam_metadata", &mut config.iam_metadata)?;
    EC2_METADATA_FIELDS.normalize_selection("ec2_metadata", &mut config.ec2_metadata)?;
    cx.store.put("", &config)?;
    // Not an error: version 0.1.0 accepts any value.
    if !matches!(
        &*config.ec2_alias,
        "" | "role_id" | "instance_id" | "image_id"
    ) {
        return warning("ec2_alias is not role_id, instance_id or image_id, so role_id is used");
    }
    Ok(Response::default())
}
