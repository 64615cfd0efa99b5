//! Recognizes the AWS account of a lease or a static role. Any other account would report that its
//! user is gone, or have another user of that name.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_cloud::aws::{arn::IamArn, iam::IamClient};
use strongroom_external::rotation::aws_root;
use strongroom_kit::{Cx, Failure, StoredRecord};
use tokio::time::timeout;

use super::{clients, config::AwsEngineConfig};

/// How long a change of the configuration waits for the former endpoint.
const FORMER_ENDPOINT_TIMEOUT: Duration = Duration::from_secs(5);

/// Where an IAM user exists.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AwsOrigin {
    iam_url: String,
    /// The ID of the key that an operator configured, which rotations do not change. Empty for the
    /// server's own credentials.
    supplied_key: String,
    /// Empty if it is unknown.
    account: String,
}

/// The origin of imported leases and static roles, which name none themselves.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ImportedAwsOrigin {
    /// `None` while the key and the endpoint are the imported ones.
    origin: Option<AwsOrigin>,
}

impl StoredRecord for ImportedAwsOrigin {
    const FOLDER: &str = "imported-origin";
}

impl AwsOrigin {
    /// Calls nothing, so the account is unknown.
    pub(super) async fn from_config(cx: Cx<'_>, config: &AwsEngineConfig) -> Result<Self, Failure> {
        Ok(Self {
            iam_url: clients::iam_api(config)?.url,
            supplied_key: aws_root::supplied_key_id(cx, &config.access_key).await?,
            account: String::new(),
        })
    }

    pub(super) fn with_account_of(self, arn: &str) -> Self {
        Self {
            account: IamArn::parse(arn).map_or("", |arn| arn.account).to_owned(),
            ..self
        }
    }

    async fn is_configured(&self, cx: Cx<'_>, config: &AwsEngineConfig) -> Result<bool, Failure> {
        let current = Self::from_config(cx, config).await?;
        let is_same_key = self.supplied_key == current.supplied_key;
        if self.iam_url != current.iam_url {
            // Another implementation of IAM can use the same account number.
            return Ok(is_same_key && lists_own_key(&clients::iam(cx, config).await?).await);
        }
        // The server's own credentials can change without the configuration.
        if self.account.is_empty() || (is_same_key && !self.supplied_key.is_empty()) {
            return Ok(is_same_key);
        }
        Ok(configured_account(cx, config).await.as_ref() == Some(&self.account))
    }
}

/// Fails unless the mount is configured for `origin`, which imported users lack.
pub(super) async fn confirm(
    cx: Cx<'_>,
    config: &AwsEngineConfig,
    origin: Option<&AwsOrigin>,
) -> Result<(), Failure> {
    let imported: ImportedAwsOrigin = cx.store.get("").await?.unwrap_or_default();
    let Some(origin) = origin.or(imported.origin.as_ref()) else {
        return Ok(());
    };
    if Box::pin(origin.is_configured(cx, config)).await? {
        return Ok(());
    }
    let account = match origin.account.as_str() {
        "" => "an account".to_owned(),
        number => format!("account {number}"),
    };
    Err(Failure::Refused(format!(
        "the IAM user belongs to {account} at {}, and config/root may now name another account; \
         configure a key of its account, or delete the user's keys there and force this operation",
        origin.iam_url
    )))
}

/// Records the origin of imported users, if `new` is the first configuration to differ from it.
pub(super) async fn pin_imported(cx: Cx<'_>, new: &AwsEngineConfig) -> Result<(), Failure> {
    let Some(ImportedAwsOrigin { origin: None }) = cx.store.get("").await? else {
        return Ok(());
    };
    let old = AwsEngineConfig::load(cx).await?;
    let mut origin = AwsOrigin::from_config(cx, &old).await?;
    if origin == AwsOrigin::from_config(cx, new).await? {
        return Ok(());
    }
    // This server's own credentials would say nothing about those of the source.
    if !old.access_key.is_empty() {
        let account = timeout(
            FORMER_ENDPOINT_TIMEOUT,
            Box::pin(configured_account(cx, &old)),
        );
        origin.account = account.await.ok().flatten().unwrap_or_default();
    }
    cx.store.put(
        "",
        &ImportedAwsOrigin {
            origin: Some(origin),
        },
    )
}

/// Fails if the access key `id` of a user that IAM does not find belongs to a user with another name.
/// IAM denies the call for a deleted key as it does for a missing permission, so a denial passes.
pub(super) async fn require_not_renamed(
    iam: &IamClient,
    username: &str,
    id: &str,
) -> Result<(), Failure> {
    const ACTION: &str = "GetAccessKeyLastUsed";
    if id.is_empty() {
        return Ok(());
    }
    let body = iam.0.call(ACTION, &[("AccessKeyId", id)]).await;
    match body
        .and_then(|body| iam.0.result_text(ACTION, &body, &["UserName"]))
        .map_err(Failure::from)
    {
        Ok(owner) if owner != username => Err(Failure::Refused(format!(
            "the IAM user was renamed to {owner:?}, and still has the access key {id}; delete the \
             key, or restore the name"
        ))),
        Err(outage @ Failure::Away(_)) => Err(outage),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Whether IAM confirms that the user has the access key `id`.
pub(super) async fn lists_key(iam: &IamClient, username: &str, id: &str) -> bool {
    let keys = iam.list_access_keys(username).await;
    keys.is_ok_and(|keys| keys.iter().any(|key| key.id == id))
}

async fn lists_own_key(iam: &IamClient) -> bool {
    match iam.get_user(None).await {
        Ok(user) => lists_key(iam, &user.name, &iam.0.credentials.access_key_id).await,
        Err(_) => false,
    }
}

async fn configured_account(cx: Cx<'_>, config: &AwsEngineConfig) -> Option<String> {
    const ACTION: &str = "GetCallerIdentity";
    for sts in clients::sts(cx, config).await.ok()? {
        if let Ok(body) = sts.call(ACTION, &[]).await {
            return sts.result_text(ACTION, &body, &["Account"]).ok();
        }
    }
    None
}
