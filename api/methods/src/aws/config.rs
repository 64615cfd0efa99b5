//! Settings for calling AWS, and for naming entity aliases.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{Answer, Change, Cx, Failure, Kept, Secret, remote::Retry};
use url::Url;

use super::sigv4::RETRY;
use crate::{
    cloud::{self, Metadata},
    require,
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

/// How AWS is asked.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Client {
    /// A key that may `iam:GetUser` and `iam:GetRole`: for `resolve_aws_unique_ids`, and for wildcards in paths or names of roles.
    /// Empty: the server's own AWS credentials, in the root namespace only.
    pub(super) access_key: String,
    /// Headers that are sent on to STS besides the usual ones.
    pub(super) allowed_sts_header_values: Vec<String>,
    /// The EC2 endpoint. Only stored: EC2 is not called.
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoint: Option<String>,
    /// Instead of the partition's IAM endpoint.
    pub(super) iam_endpoint: String,
    /// What clients must have signed as `X-Vault-AWS-IAM-Server-ID`, so that a request made for another server is of no use here.
    pub(super) iam_server_id_header_value: String,
    /// Retries of a call to STS or IAM after an outage or throttling; -1, the default: 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_retries: Option<i64>,
    /// The secret of `access_key`. It is never shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) secret_key: Option<Secret>,
    /// Instead of `https://sts.amazonaws.com`.
    pub(super) sts_endpoint: String,
    /// Only shown: the region of `sts_endpoint`, which clients sign for.
    sts_region: String,
    /// Asks STS in the region that the client has signed for.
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
    for endpoint in [&client.iam_endpoint, &client.sts_endpoint] {
        let is_url = Url::parse(endpoint).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
        require(
            endpoint.is_empty() || is_url,
            "an endpoint is no http:// or https:// URL",
        )?;
    }
    cx.store.put("", &client)?;
    Ok(response)
}

/// What entities are recognised by.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Identity {
    /// Only shown: there are no logins of type `ec2`.
    ec2_alias: String,
    /// Only shown.
    ec2_metadata: Vec<String>,
    /// `role_id`, `unique_id`, `canonical_arn` or `full_arn`.
    pub(super) iam_alias: String,
    /// Metadata of tokens and aliases.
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

pub(super) async fn change_identity(cx: Cx<'_>, change: Change<Identity>) -> Result<(), Failure> {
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
    cx.store.put("", &new)
}
