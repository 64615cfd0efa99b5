//! Settings for calling AWS, and for naming entity aliases.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_cloud::aws::sigv4::RETRY;
use strongroom_kit::{Answer, Change, Cx, Failure, Kept, Secret, remote::Retry, store::warning};
use url::Url;

use crate::{
    check::require,
    cloud::{self, Metadata},
};

const IAM: Metadata = Metadata {
    usual: &["account_id", "auth_type"],
    others: &[
        "canonical_arn",
        "client_arn",
        "client_user_id",
        "inferred_aws_region",
        "inferred_entity_id",
        "inferred_entity_type",
    ],
};
const EC2: Metadata = Metadata {
    usual: &["account_id", "auth_type"],
    others: &["ami_id", "instance_id", "region"],
};

/// Credentials and endpoints for calls to AWS.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Client {
    /// AWS access key ID for calls to IAM, EC2 and `sts:AssumeRole`. Needed for `resolve_aws_unique_ids`, for wildcards in IAM role paths or
    /// names, and to verify instances. Empty uses the server's own AWS credentials, in the root namespace only.
    pub(super) access_key: String,
    /// Additional headers of a login request that are forwarded to STS.
    pub(super) allowed_sts_header_values: Vec<String>,
    /// URL of the EC2 API. Empty uses the endpoint of the instance's region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) endpoint: Option<String>,
    /// URL of the IAM API. Empty uses the endpoint of the ARN's partition.
    pub(super) iam_endpoint: String,
    /// Value that clients must sign in the `X-Vault-AWS-IAM-Server-ID` header, which prevents replay of a request signed for another
    /// server. Empty does not require the header.
    pub(super) iam_server_id_header_value: String,
    /// Maximum number of retries of a call to AWS after an outage or throttling. -1 means 3 retries.
    #[schemars(extend("default" = -1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_retries: Option<i64>,
    /// AWS secret access key for `access_key`. Never returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) secret_key: Option<Secret>,
    /// URL of the STS API. Empty uses `https://sts.amazonaws.com`.
    pub(super) sts_endpoint: String,
    /// Region in which the server calls `sts:AssumeRole` for `config/sts`. Empty uses the main region of the role's partition, such as
    /// `us-east-1`. For a login, the client's signature determines the region.
    pub(super) sts_region: String,
    /// Sends each login request to the regional STS endpoint for which the client signed it.
    pub(super) use_sts_region_from_client: bool,
}

impl Kept for Client {
    const FOLDER: &str = "client";
    const WRAPPED: bool = true;
}

impl Client {
    pub(super) fn retry(&self) -> Retry {
        let configured = self
            .max_retries
            .and_then(|retries| u32::try_from(retries).ok());
        Retry {
            max_retries: configured.unwrap_or(RETRY.max_retries),
            ..RETRY
        }
    }
}

pub(super) async fn show_client(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let client = Client {
        secret_key: None,
        ..cx.store.need("").await?
    };
    let defaults = json!({"endpoint": "", "max_retries": -1, "role_arn": ""});
    cloud::settings_response(&cloud::with_defaults(&client, &defaults)?)
}

/// As Go spells header names: `X-Amz-Date`.
fn canonical_header(name: &str) -> String {
    let mut name = name.to_ascii_lowercase();
    let starts: Vec<_> = name
        .match_indices('-')
        .map(|(at, _)| at + 1)
        .chain([0])
        .collect();
    for start in starts {
        if let Some(letter) = name.get_mut(start..=start) {
            letter.make_ascii_uppercase();
        }
    }
    name
}

pub(super) async fn change_client(cx: Cx<'_>, change: Change<Client>) -> Result<Answer, Failure> {
    let mut client = change.onto(cx.store.get("").await?)?;
    for name in &mut client.allowed_sts_header_values {
        *name = canonical_header(name);
    }
    client.endpoint.take_if(|endpoint| endpoint.is_empty());
    client.max_retries.take_if(|retries| *retries < 0);
    let mut response = Answer::default();
    cloud::from_level_2(cx, "endpoint", &mut client.endpoint, &mut response);
    cloud::from_level_2(cx, "max_retries", &mut client.max_retries, &mut response);
    let is_url =
        |text: &str| Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    for endpoint in [&client.iam_endpoint, &client.sts_endpoint] {
        require(
            endpoint.is_empty() || is_url(endpoint),
            "iam_endpoint and sts_endpoint must be http:// or https:// URLs",
        )?;
    }
    // Not an error: version 0.1.0 accepts any value.
    if !client.endpoint.as_deref().is_none_or(is_url) {
        response =
            response.warn("endpoint is not an http:// or https:// URL, so calls to EC2 will fail");
    }
    cx.store.put("", &client)?;
    Ok(response)
}

/// How logins map to entity aliases.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Identity {
    /// Source of the entity alias name for `ec2` logins.
    #[schemars(extend("enum" = ["role_id", "instance_id", "image_id"]))]
    pub(super) ec2_alias: String,
    /// Metadata fields that `ec2` logins add to tokens and entity aliases: any of `account_id`, `auth_type`, `ami_id`, `instance_id` and
    /// `region`. `default` selects the first two.
    pub(super) ec2_metadata: Vec<String>,
    /// Source of the entity alias name for `iam` logins.
    #[schemars(extend("enum" = ["role_id", "unique_id", "canonical_arn", "full_arn"]))]
    pub(super) iam_alias: String,
    /// Metadata fields that `iam` logins add to tokens and entity aliases: any of `account_id`, `auth_type`, `canonical_arn`, `client_arn`,
    /// `client_user_id`, `inferred_aws_region`, `inferred_entity_id` and `inferred_entity_type`. `default` selects the first two.
    pub(super) iam_metadata: Vec<String>,
}

impl Default for Identity {
    fn default() -> Self {
        Self {
            ec2_alias: "role_id".to_owned(),
            ec2_metadata: EC2.usual(),
            iam_alias: "role_id".to_owned(),
            iam_metadata: IAM.usual(),
        }
    }
}

impl Kept for Identity {
    const FOLDER: &str = "identity";
}

pub(super) async fn change_identity(
    cx: Cx<'_>,
    change: Change<Identity>,
) -> Result<Answer, Failure> {
    let mut new = change.onto(cx.store.get("").await?)?;
    require(
        matches!(
            &*new.iam_alias,
            "role_id" | "unique_id" | "canonical_arn" | "full_arn"
        ),
        "iam_alias must be role_id, unique_id, canonical_arn or full_arn",
    )?;
    IAM.settle("iam_metadata", &mut new.iam_metadata)?;
    EC2.settle("ec2_metadata", &mut new.ec2_metadata)?;
    cx.store.put("", &new)?;
    // Not an error: version 0.1.0 accepts any value.
    if !matches!(&*new.ec2_alias, "" | "role_id" | "instance_id" | "image_id") {
        return warning("ec2_alias is not role_id, instance_id or image_id, so role_id is used");
    }
    Ok(Answer::default())
}
