//! Acts as a service account without its key, through the IAM Service Account Credentials API.

use std::sync::Arc;

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use strongroom_kit::{
    Secret,
    remote::{OutboundRequest, Retry, ServerTrust},
    table::is_generic_name,
    time::parse_secs,
};

use super::{
    AccessToken, CLOUD_PLATFORM,
    CredentialsError::{self, Misconfigured, Unavailable},
    GoogleCredentials, TOKEN_URL, service_account,
};
use crate::access_token;

const API_NAME: &str = "Google's IAM Credentials API";
const API_URL: &str = "https://iamcredentials.googleapis.com";

/// A service account to impersonate. The caller's own credentials need the role Service Account
/// Token Creator on it.
pub struct Impersonation<'a> {
    /// Its email address or unique ID.
    pub principal: &'a str,
    /// The Workspace user on whose behalf it acts, or empty.
    pub subject: &'a str,
    /// Replaces the addresses of the IAM Credentials API and of the token endpoint. The server at
    /// this URL receives an access token of the caller's own credentials.
    pub base_url: Option<&'a str>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GenerateAccessTokenResponse {
    access_token: Secret,
    expire_time: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SignJwtResponse {
    signed_jwt: Secret,
}

impl Impersonation<'_> {
    /// Checks `principal`, which becomes part of a URL.
    ///
    /// # Errors
    /// It is neither an email address nor an ID.
    pub fn validate(&self) -> Result<(), CredentialsError> {
        if self.principal.splitn(2, '@').all(is_generic_name) {
            return Ok(());
        }
        Err(Misconfigured(
            "the principal is not the email address of a service account".to_owned(),
        ))
    }

    /// The service account's token for `scopes`, which are separated by spaces. `now` is Unix time
    /// in seconds.
    ///
    /// # Errors
    /// `credentials` fail or may not impersonate it, or Google has an outage.
    pub async fn access_token(
        &self,
        credentials: &GoogleCredentials,
        scopes: &str,
        now: u64,
    ) -> Result<Arc<AccessToken>, CredentialsError> {
        self.validate()?;
        let base = self.base_url.unwrap_or(API_URL);
        let url = format!("{base}/v1/projects/-/serviceAccounts/{}", self.principal);
        let fetch = Box::pin(async {
            let caller_token = credentials.access_token(CLOUD_PLATFORM, now).await?;
            let token = self.fetch(&url, &caller_token, scopes, now).await;
            if matches!(token, Err(Misconfigured(_))) {
                caller_token.invalidate();
            }
            token
        });
        access_token::get_or_fetch(
            &[&credentials.fingerprint, scopes, self.subject, &url],
            fetch,
        )
        .await
    }

    async fn fetch(
        &self,
        url: &str,
        caller_token: &AccessToken,
        scopes: &str,
        now: u64,
    ) -> Result<AccessToken, CredentialsError> {
        if self.subject.is_empty() {
            return generate_token(
                &format!("{url}:generateAccessToken"),
                caller_token,
                scopes,
                now,
            )
            .await;
        }

        let token_url = self
            .base_url
            .map_or_else(|| TOKEN_URL.to_owned(), |base| format!("{base}/token"));
        let claims = service_account::claims(self.principal, scopes, self.subject, &token_url, now);
        let response: SignJwtResponse = post_json(
            &format!("{url}:signJwt"),
            caller_token,
            &json!({"payload": claims}),
        )
        .await?;
        service_account::exchange_assertion(&token_url, &response.signed_jwt, now).await
    }
}

/// Calls `generateAccessToken` at `url`.
pub(super) async fn generate_token(
    url: &str,
    caller_token: &AccessToken,
    scopes: &str,
    now: u64,
) -> Result<AccessToken, CredentialsError> {
    let body = json!({"scope": Vec::from_iter(scopes.split(' ')), "lifetime": "3600s"});
    let response: GenerateAccessTokenResponse = post_json(url, caller_token, &body).await?;
    let expiry = parse_secs(&response.expire_time).and_then(|seconds| u64::try_from(seconds).ok());
    let expiry = expiry.ok_or_else(|| Unavailable(format!("{API_NAME}: malformed expireTime")))?;
    Ok(AccessToken::new(
        response.access_token,
        expiry.saturating_sub(now),
    ))
}

async fn post_json<T: DeserializeOwned>(
    url: &str,
    caller_token: &AccessToken,
    body: &Value,
) -> Result<T, CredentialsError> {
    let trust = ServerTrust::default();
    let request = OutboundRequest::post(
        url,
        &trust,
        "application/json",
        body.to_string().into_bytes().into(),
    );
    access_token::fetch_json(
        API_NAME,
        request
            .bearer(caller_token.reveal())
            .with_retry(Retry::DEFAULT),
    )
    .await
}
