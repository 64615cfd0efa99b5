//! Acts as a service account without its key, through the IAM Service Account Credentials API.

use std::sync::Arc;

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use strongroom_kit::{
    Secret,
    remote::{Call, Retry, Trust},
    table::is_name,
};

use super::{
    AccessToken, CLOUD_PLATFORM, Credentials,
    CredentialsError::{self, Misconfigured, Unavailable},
    TOKEN_URL, service_account,
};
use crate::access_token;

const API: &str = "Google's IAM Credentials API";
const API_URL: &str = "https://iamcredentials.googleapis.com";

/// A service account on which other credentials have the role Service Account Token Creator.
pub struct Impersonation<'a> {
    /// Its email address or unique ID.
    pub principal: &'a str,
    /// The Workspace user on whose behalf it acts. Empty: none.
    pub subject: &'a str,
    /// Replaces the addresses of the IAM Credentials API and of the token endpoint. It receives a token of the other credentials.
    pub base_url: Option<&'a str>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Generated {
    access_token: Secret,
    expire_time: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Signed {
    signed_jwt: Secret,
}

impl Impersonation<'_> {
    /// Checks `principal`, which becomes part of a URL.
    ///
    /// # Errors
    /// It is neither an email address nor an ID.
    pub fn validate(&self) -> Result<(), CredentialsError> {
        if self.principal.splitn(2, '@').all(is_name) {
            return Ok(());
        }
        Err(Misconfigured(
            "the principal is not the email address of a service account".to_owned(),
        ))
    }

    /// The service account's token for `scopes`, which are separated by spaces. `now` is Unix time in seconds.
    ///
    /// # Errors
    /// `credentials` fail or may not impersonate it, or Google has an outage.
    pub async fn access_token(
        &self,
        credentials: &Credentials,
        scopes: &str,
        now: u64,
    ) -> Result<Arc<AccessToken>, CredentialsError> {
        self.validate()?;
        let base = self.base_url.unwrap_or(API_URL);
        let url = format!("{base}/v1/projects/-/serviceAccounts/{}", self.principal);
        let fetch = Box::pin(async {
            let own = credentials.access_token(CLOUD_PLATFORM, now).await?;
            let token = self.fetch(&url, &own, scopes, now).await;
            if matches!(token, Err(Misconfigured(_))) {
                own.invalidate();
            }
            token
        });
        access_token::cached(
            &[&credentials.fingerprint, scopes, self.subject, &url],
            fetch,
        )
        .await
    }

    async fn fetch(
        &self,
        url: &str,
        own: &AccessToken,
        scopes: &str,
        now: u64,
    ) -> Result<AccessToken, CredentialsError> {
        if self.subject.is_empty() {
            return generate_token(&format!("{url}:generateAccessToken"), own, scopes, now).await;
        }
        let token_url = self
            .base_url
            .map_or_else(|| TOKEN_URL.to_owned(), |base| format!("{base}/token"));
        let claims = service_account::claims(self.principal, scopes, self.subject, &token_url, now);
        let signed: Signed =
            post(&format!("{url}:signJwt"), own, &json!({"payload": claims})).await?;
        service_account::exchange(&token_url, &signed.signed_jwt, now).await
    }
}

/// Calls `generateAccessToken` at `url`.
pub(super) async fn generate_token(
    url: &str,
    own: &AccessToken,
    scopes: &str,
    now: u64,
) -> Result<AccessToken, CredentialsError> {
    let body = json!({"scope": Vec::from_iter(scopes.split(' ')), "lifetime": "3600s"});
    let generated: Generated = post(url, own, &body).await?;
    let expiry = generated.expire_time.parse::<jiff::Timestamp>().ok();
    let expiry = expiry.and_then(|time| u64::try_from(time.as_second()).ok());
    let expiry = expiry.ok_or_else(|| Unavailable(format!("{API}: malformed expireTime")))?;
    Ok(AccessToken::new(
        generated.access_token,
        expiry.saturating_sub(now),
    ))
}

async fn post<T: DeserializeOwned>(
    url: &str,
    own: &AccessToken,
    body: &Value,
) -> Result<T, CredentialsError> {
    let trust = Trust::default();
    let call = Call::post(
        url,
        &trust,
        "application/json",
        body.to_string().into_bytes().into(),
    );
    access_token::send(API, call.bearer(own.reveal()).retrying(Retry::DEFAULT)).await
}
