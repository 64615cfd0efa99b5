//! Settings for calling AWS, and for naming entity aliases.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Change, Cx, Data, Failure, Kept, Secret};
use url::Url;

use crate::{cloud::Metadata, require};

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
    pub(super) access_key: String,
    /// Headers that are sent on to STS besides the usual ones.
    pub(super) allowed_sts_header_values: Vec<String>,
    /// Instead of the partition's IAM endpoint.
    pub(super) iam_endpoint: String,
    /// What clients must have signed as `X-Vault-AWS-IAM-Server-ID`, so that a request made for another server is of no use here.
    pub(super) iam_server_id_header_value: String,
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

pub(super) async fn show_client(cx: Cx<'_>, (): ()) -> Result<Data<Client>, Failure> {
    Ok(Data(Client {
        secret_key: None,
        ..cx.store.need("").await?
    }))
}

pub(super) async fn change_client(cx: Cx<'_>, change: Change<Client>) -> Result<(), Failure> {
    crate::refuse_rotation(cx)?;
    let client = change.onto(cx.store.get("").await?)?;
    for endpoint in [&client.iam_endpoint, &client.sts_endpoint] {
        let is_url = Url::parse(endpoint).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
        require(
            endpoint.is_empty() || is_url,
            "an endpoint is no http:// or https:// URL",
        )?;
    }
    cx.store.put("", &client)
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
