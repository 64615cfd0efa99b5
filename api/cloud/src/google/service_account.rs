//! The key of a service account, which signs a JWT that Google exchanges for an access token (RFC
//! 7523).

use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_kit::{Secret, cpu_pool::run_on_cpu_pool, jose, pem};

use super::{
    AccessToken,
    CredentialsError::{self, Misconfigured, Unavailable},
    TOKEN_ENDPOINT_NAME, TOKEN_URL, parse_json,
};
use crate::access_token;

const ASSERTION_TTL_SECS: u64 = 600;

#[derive(Clone, Deserialize)]
pub(super) struct ServiceAccount {
    client_email: String,
    private_key: Secret,
    private_key_id: Option<String>,
    token_uri: Option<String>,
}

impl ServiceAccount {
    pub(super) fn parse(json: &str) -> Result<Self, CredentialsError> {
        let account: Self = parse_json(json, "the JSON key of a service account")?;
        account.key_pair()?;
        Ok(account)
    }

    fn key_pair(&self) -> Result<RsaKeyPair, CredentialsError> {
        let pair = pem::first(self.private_key.reveal()).and_then(|der| {
            RsaKeyPair::from_pkcs8(&der)
                .or_else(|_| RsaKeyPair::from_der(&der))
                .ok()
        });
        pair.ok_or_else(|| Misconfigured("private_key is not an RSA key in PEM".to_owned()))
    }

    pub(super) async fn fetch(
        &self,
        scopes: &str,
        subject: &str,
        now: u64,
    ) -> Result<AccessToken, CredentialsError> {
        let url = self.token_uri.as_deref().unwrap_or(TOKEN_URL);
        let account = self.clone();
        let claims = claims(&self.client_email, scopes, subject, url, now);
        let assertion = run_on_cpu_pool(move || account.sign(&claims)).await;
        let assertion = assertion.map_err(|error| Unavailable(error.to_string()))??;
        exchange_assertion(url, &assertion, now).await
    }

    fn sign(&self, claims: &str) -> Result<Secret, CredentialsError> {
        let header = to_json_without_empty_fields(
            json!({"alg": "RS256", "typ": "JWT", "kid": self.private_key_id}),
        );
        let signing_input = jose::signing_input(header, claims);
        jose::sign_with_rsa(&self.key_pair()?, &RSA_PKCS1_SHA256, &signing_input)
            .map_err(|_| Misconfigured("failed to sign with the service account's key".to_owned()))
    }
}

fn to_json_without_empty_fields(mut object: Value) -> String {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null() && value != "");
    }
    object.to_string()
}

/// The claims with which `account` requests a token at `url`, as JSON.
pub(super) fn claims(account: &str, scopes: &str, subject: &str, url: &str, now: u64) -> String {
    to_json_without_empty_fields(json!({
        "iss": account,
        "sub": subject,
        "scope": scopes,
        "aud": url,
        "iat": now,
        "exp": now + ASSERTION_TTL_SECS,
    }))
}

pub(super) async fn exchange_assertion(
    url: &str,
    assertion: &Secret,
    now: u64,
) -> Result<AccessToken, CredentialsError> {
    let fields = [
        ("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer"),
        ("assertion", assertion.reveal()),
    ];
    access_token::fetch_with_grant(TOKEN_ENDPOINT_NAME, url, &fields, now).await
}
