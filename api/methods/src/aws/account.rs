//! Calls AWS APIs for one account: with the mount's access key or the credentials of the server's
//! host, or as the IAM role that `config/sts` names.
//!
//! Invariant: the host's credentials are used only in the root namespace. The administrator of
//! another namespace could set the AWS endpoint URLs to their own server, and would then receive
//! the host's session token and signed requests.
//!
//! A partition is a group of AWS regions; `COMMERCIAL` is the standard one, `aws`. Its
//! `home_region` hosts its global services.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_cloud::{
    aws::{
        arn::IamArn,
        credentials::AwsCredentials,
        partition::{self, COMMERCIAL, Partition},
        query::{AwsCallError, AwsQueryApi, AwsQueryClient},
    },
    source::CredentialsError,
};
use strongroom_kit::{
    Cx, Failure, PartialUpdate, StoredRecord, ZeroizingVec, table::is_generic_name,
};

use super::AwsClientConfig;
use crate::check::require;

/// The IAM role that the server assumes for calls about another AWS account.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct StsRole {
    /// External ID that the trust policy of `sts_role` requires.
    #[serde(skip_serializing_if = "String::is_empty")]
    external_id: String,
    /// ARN of the IAM role to assume. Required.
    sts_role: String,
}

impl StoredRecord for StsRole {
    const FOLDER: &str = "sts";
}

pub(super) async fn write_sts_role(
    cx: Cx<'_>,
    change: PartialUpdate<StsRole>,
) -> Result<(), Failure> {
    let role = change.apply_to(cx.store.get(&change.name).await?)?;
    require(!role.sts_role.is_empty(), "missing sts role")?;
    cx.store.put(&change.name, &role)
}

/// Why a call to AWS failed. The messages are for operators.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum AwsLookupError {
    /// The object does not exist, or not in the account that the credentials belong to.
    #[error("{0}")]
    NotFound(String),
    /// There are no credentials, or AWS rejects them.
    #[error("{0}")]
    Misconfigured(String),
    /// An outage, or throttling.
    #[error("{0}")]
    Unavailable(String),
}

impl AwsLookupError {
    /// Converts the error for an unauthenticated client. Only the cause of `NotFound` is returned.
    /// The others may name the server's files and endpoints, so the caller logs them, and the
    /// client is told of an outage (`Failure::Away`).
    pub(super) fn into_login_failure(self, context: &str) -> Failure {
        match self {
            Self::NotFound(cause) => Failure::BadRequest(format!("{context}: {cause}")),
            Self::Misconfigured(_) | Self::Unavailable(_) => Failure::Away(context.to_owned()),
        }
    }

    pub(super) fn other_account() -> Self {
        let reason = "the server's credentials belong to another AWS account; see config/sts";
        Self::NotFound(reason.to_owned())
    }
}

impl From<AwsCallError> for AwsLookupError {
    fn from(error: AwsCallError) -> Self {
        let reason = error.to_string();
        if error.is_transient() {
            Self::Unavailable(reason)
        } else if error.code().starts_with("InvalidInstanceID.") || error.status() == Some(404) {
            Self::NotFound(reason)
        } else {
            Self::Misconfigured(reason)
        }
    }
}

/// The mount's settings for calls about one AWS account.
pub(super) struct AwsAccount {
    pub(super) config: AwsClientConfig,
    sts_role: Option<StsRole>,
}

fn env_var(name: &str) -> Option<String> {
    #[cfg(test)]
    return super::tests::environment(name);
    #[cfg(not(test))]
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl AwsAccount {
    pub(super) async fn load(cx: Cx<'_>, account_id: &str) -> Result<Self, Failure> {
        let config = cx.store.get("").await?.unwrap_or_default();
        let sts_role = if is_generic_name(account_id) {
            cx.store.get(account_id).await?
        } else {
            None
        };
        Ok(Self { config, sts_role })
    }

    /// The ARN of the role to assume; empty if there is none.
    pub(super) fn sts_role(&self) -> &str {
        self.sts_role.as_ref().map_or("", |role| &role.sts_role)
    }

    /// Calls `action`, first assuming the account's STS role if it has one, and returns the body of
    /// a successful response.
    pub(super) async fn call(
        &self,
        cx: Cx<'_>,
        api: &AwsQueryApi,
        action: &str,
        parameters: &[(&str, &str)],
    ) -> Result<ZeroizingVec, AwsLookupError> {
        let mut credentials = Box::pin(self.base_credentials(cx)).await?;
        if let Some(role) = &self.sts_role {
            credentials = Box::pin(self.assume_role(cx, &credentials, role)).await?;
        }
        Box::pin(self.send(cx, &credentials, api, action, parameters)).await
    }

    /// The credentials before any STS role is assumed.
    async fn base_credentials(&self, cx: Cx<'_>) -> Result<AwsCredentials, AwsLookupError> {
        let misconfigured = |reason: &str| Err(AwsLookupError::Misconfigured(reason.to_owned()));
        let secret = self.config.secret_key.as_ref();
        let secret = secret.filter(|secret| !secret.reveal().is_empty());
        match (self.config.access_key.as_str(), secret) {
            ("", _) if cx.request.mounts.may_use_host() => AwsCredentials::from_host(&env_var)
                .await
                .map_err(|error| match error {
                    CredentialsError::Misconfigured(reason) => {
                        AwsLookupError::Misconfigured(reason)
                    }
                    CredentialsError::Unavailable(reason) => AwsLookupError::Unavailable(reason),
                }),
            ("", _) => misconfigured(
                "config/client has no access_key and secret_key, and only the root namespace may \
                 use the server's AWS credentials",
            ),
            (_, None) => misconfigured("config/client has an access_key but no secret_key"),
            (access_key_id, Some(secret)) => Ok(AwsCredentials {
                access_key_id: access_key_id.to_owned(),
                secret_access_key: secret.clone(),
                token: None,
            }),
        }
    }

    async fn assume_role(
        &self,
        cx: Cx<'_>,
        base_credentials: &AwsCredentials,
        role: &StsRole,
    ) -> Result<AwsCredentials, AwsLookupError> {
        let partition =
            IamArn::parse(&role.sts_role).and_then(|arn| Partition::from_name(arn.partition));
        let region = match self.config.sts_region.as_str() {
            "" => partition.unwrap_or(COMMERCIAL).home_region,
            configured => configured,
        };
        let url = match self.config.sts_endpoint.as_str() {
            "" => partition::endpoint("sts", region).map_err(AwsLookupError::Misconfigured)?,
            configured => configured.to_owned(),
        };
        let api = AwsQueryApi::sts(region, url);

        let mut parameters = vec![
            ("DurationSeconds", "900"),
            ("RoleArn", role.sts_role.as_str()),
            ("RoleSessionName", "strongroom"),
        ];
        if !role.external_id.is_empty() {
            parameters.push(("ExternalId", &role.external_id));
        }
        let response = self
            .send(cx, base_credentials, &api, "AssumeRole", &parameters)
            .await;

        // A missing STS role is a configuration error. It does not mean that the object being
        // looked up is missing.
        let response = response.map_err(|error| match error {
            AwsLookupError::NotFound(reason) | AwsLookupError::Misconfigured(reason) => {
                AwsLookupError::Misconfigured(reason)
            }
            AwsLookupError::Unavailable(reason) => AwsLookupError::Unavailable(reason),
        })?;
        AwsCredentials::from_sts(&response, "AssumeRole").map_err(|reason| {
            AwsLookupError::Unavailable(format!("sts:AssumeRole failed: {reason}"))
        })
    }

    async fn send(
        &self,
        cx: Cx<'_>,
        credentials: &AwsCredentials,
        api: &AwsQueryApi,
        action: &str,
        parameters: &[(&str, &str)],
    ) -> Result<ZeroizingVec, AwsLookupError> {
        let client = AwsQueryClient {
            api: api.clone(),
            credentials: credentials.clone(),
            max_retries: self.config.retry_policy().max_retries,
            now: cx.now(),
        };
        Ok(client.call(action, parameters).await?)
    }
}
