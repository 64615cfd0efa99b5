//! Calls AWS for one account: with the mount's access key or the machine's credentials, or as the IAM role that `config/sts` names.
//!
//! Invariant: the machine's credentials are used in the root namespace only. The administrator of another namespace chooses the
//! endpoints, and would receive a session token and signed requests there.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_cloud::{
    aws::{
        arn::Arn,
        credentials::Credentials,
        partition::{self, COMMERCIAL, Partition},
        sigv4::is_transient,
        xml,
    },
    source::CredentialsError,
};
use strongroom_kit::{Change, Cx, Failure, Kept, Text, table::is_name};
use url::form_urlencoded::Serializer;

use super::Client;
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

impl Kept for StsRole {
    const FOLDER: &str = "sts";
}

pub(super) async fn change_sts_role(cx: Cx<'_>, change: Change<StsRole>) -> Result<(), Failure> {
    let role = change.onto(cx.store.get(&change.name).await?)?;
    require(!role.sts_role.is_empty(), "missing sts role")?;
    cx.store.put(&change.name, &role)
}

/// Why a call to AWS failed. The texts are for operators.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum LookupError {
    /// AWS has no such object, or not in the account of our credentials.
    #[error("{0}")]
    Unknown(String),
    /// There are no credentials, or AWS rejects them.
    #[error("{0}")]
    Misconfigured(String),
    /// An outage, or throttling.
    #[error("{0}")]
    Unavailable(String),
}

impl LookupError {
    /// For a client without a token. Other causes are only logged: they may name the server's files and endpoints.
    pub(super) fn for_login(self, what: &str) -> Failure {
        match self {
            Self::Unknown(cause) => Failure::BadRequest(format!("{what}: {cause}")),
            Self::Misconfigured(_) | Self::Unavailable(_) => Failure::Away(what.to_owned()),
        }
    }

    pub(super) fn other_account() -> Self {
        let why = "the server's credentials belong to another AWS account; see config/sts";
        Self::Unknown(why.to_owned())
    }
}

/// Where one of AWS's query APIs is.
pub(super) struct Api<'a> {
    pub(super) service: &'static str,
    pub(super) version: &'static str,
    pub(super) region: &'a str,
    pub(super) url: String,
    /// Of a response, in bytes.
    pub(super) max_size: usize,
}

/// The mount's settings for calls about one AWS account.
pub(super) struct Account {
    pub(super) client: Client,
    sts_role: Option<StsRole>,
}

fn environment(name: &str) -> Option<String> {
    #[cfg(test)]
    return super::tests::environment(name);
    #[cfg(not(test))]
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl Account {
    pub(super) async fn load(cx: Cx<'_>, id: &str) -> Result<Self, Failure> {
        let client = cx.store.get("").await?.unwrap_or_default();
        let sts_role = if is_name(id) {
            cx.store.get(id).await?
        } else {
            None
        };
        Ok(Self { client, sts_role })
    }

    /// The ARN of the role to assume; empty if there is none.
    pub(super) fn sts_role(&self) -> &str {
        self.sts_role.as_ref().map_or("", |role| &role.sts_role)
    }

    /// The body of the successful response to `action`.
    pub(super) async fn call(
        &self,
        cx: Cx<'_>,
        api: &Api<'_>,
        action: &str,
        parameters: &[(&str, &str)],
    ) -> Result<Text, LookupError> {
        let mut credentials = Box::pin(self.own_credentials(cx)).await?;
        if let Some(role) = &self.sts_role {
            credentials = Box::pin(self.assume(cx, &credentials, role)).await?;
        }
        Box::pin(self.send(cx, &credentials, api, action, parameters)).await
    }

    async fn own_credentials(&self, cx: Cx<'_>) -> Result<Credentials, LookupError> {
        let misconfigured = |why: &str| Err(LookupError::Misconfigured(why.to_owned()));
        let secret = self.client.secret_key.as_ref();
        let secret = secret.filter(|secret| !secret.reveal().is_empty());
        match (self.client.access_key.as_str(), secret) {
            ("", _) if cx.request.mounts.may_use_host() => Credentials::of_host(&environment)
                .await
                .map_err(|error| match error {
                    CredentialsError::Misconfigured(why) => LookupError::Misconfigured(why),
                    CredentialsError::Unavailable(why) => LookupError::Unavailable(why),
                }),
            ("", _) => misconfigured(
                "config/client has no access_key and secret_key, and only the root namespace may use the server's AWS credentials",
            ),
            (_, None) => misconfigured("config/client has an access_key but no secret_key"),
            (id, Some(secret)) => Ok(Credentials {
                access_key_id: id.to_owned(),
                secret_access_key: secret.clone(),
                token: None,
            }),
        }
    }

    async fn assume(
        &self,
        cx: Cx<'_>,
        own: &Credentials,
        role: &StsRole,
    ) -> Result<Credentials, LookupError> {
        let partition = Arn::parse(&role.sts_role).and_then(|arn| Partition::named(arn.partition));
        let region = match self.client.sts_region.as_str() {
            "" => partition.unwrap_or(COMMERCIAL).home_region,
            configured => configured,
        };
        let url = match self.client.sts_endpoint.as_str() {
            "" => partition::endpoint("sts", region).map_err(LookupError::Misconfigured)?,
            configured => configured.to_owned(),
        };
        let api = Api {
            service: "sts",
            version: "2011-06-15",
            region,
            url,
            max_size: xml::MAX_ANSWER,
        };
        let mut parameters = vec![
            ("DurationSeconds", "900"),
            ("RoleArn", role.sts_role.as_str()),
            ("RoleSessionName", "strongroom"),
        ];
        if !role.external_id.is_empty() {
            parameters.push(("ExternalId", &role.external_id));
        }
        let response = self.send(cx, own, &api, "AssumeRole", &parameters).await;
        // A missing role says nothing about what the caller wants to look up.
        let response = response.map_err(|error| match error {
            LookupError::Unknown(why) | LookupError::Misconfigured(why) => {
                LookupError::Misconfigured(why)
            }
            LookupError::Unavailable(why) => LookupError::Unavailable(why),
        })?;
        Credentials::from_sts(&response, "AssumeRole")
            .map_err(|why| LookupError::Unavailable(format!("sts:AssumeRole failed: {why}")))
    }

    async fn send(
        &self,
        cx: Cx<'_>,
        credentials: &Credentials,
        api: &Api<'_>,
        action: &str,
        parameters: &[(&str, &str)],
    ) -> Result<Text, LookupError> {
        let form = Serializer::new(String::new())
            .append_pair("Action", action)
            .extend_pairs(parameters)
            .append_pair("Version", api.version)
            .finish();
        let signer = credentials.signer(api.region, api.service);
        let response = signer
            .post_retrying(&api.url, form, cx.now(), api.max_size, self.client.retry())
            .await;
        let failed = |why: &str| format!("{}:{action} failed: {why}", api.service);
        let response = response.map_err(|why| LookupError::Unavailable(failed(&why)))?;
        if response.status == 200 {
            return Ok(response.body);
        }
        let why = failed(&xml::describe_error(&response));
        let is_unknown = xml::error_code(&response).starts_with("InvalidInstanceID.");
        Err(if is_transient(&response) {
            LookupError::Unavailable(why)
        } else if is_unknown || response.status == 404 {
            LookupError::Unknown(why)
        } else {
            LookupError::Misconfigured(why)
        })
    }
}
