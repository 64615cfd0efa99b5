//! The [`RemoteKey`] of `seal "transit"`: another cluster encrypts and decrypts the seal key. The
//! token for that cluster is renewed as long as the node runs.
//!
//! Invariants
//! - The other cluster is needed to unseal, but not to serve requests, because the seal key is in
//!   memory then.
//! - Each request, with its one retry, ends within [`REQUEST_TIMEOUT`]. Further retries are up to
//!   the caller.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use serde::Deserialize;
use serde_json::json;
use strongroom_base::errors::format_chain;
use strongroom_client::{HttpClient, HttpClientError, HttpClientSettings, OutboundProxies};
use strongroom_config::{SecretFileError, TransitSealConfig};
use strongroom_kit::{Secret, external_json};
use strongroom_seal::{
    hsm::{HsmError, RemoteKey},
    secret::SecretBytes,
};
use tokio::task::JoinHandle;
use tracing::Instrument as _;
use zeroize::Zeroizing;

use crate::{
    failure_log::FailureLog,
    process::{jittered, task_span},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before retrying a failed token renewal.
const RENEW_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The longest time between two renewals of the token.
const MAX_RENEW_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// A key in another cluster's transit engine that encrypts and decrypts the seal key.
pub struct TransitSealKey {
    settings: Arc<TransitSealConfig>,
    /// The task that renews the token.
    renewal: Option<JoinHandle<()>>,
}

impl Drop for TransitSealKey {
    fn drop(&mut self) {
        if let Some(renewal) = &self.renewal {
            renewal.abort();
        }
    }
}

impl TransitSealKey {
    /// Creates the key, and starts renewing the token if `settings` enable that.
    pub fn start(settings: &Arc<TransitSealConfig>) -> Self {
        let renewal = if settings.renews_token {
            let span = task_span("transit token renewal");
            let renewal = renew_token_loop(Arc::clone(settings));
            Some(tokio::spawn(renewal.instrument(span)))
        } else {
            None
        };
        Self {
            settings: Arc::clone(settings),
            renewal,
        }
    }

    /// Creates a key for a few requests. It does not renew the token.
    pub fn without_renewal(settings: &Arc<TransitSealConfig>) -> Self {
        Self {
            settings: Arc::clone(settings),
            renewal: None,
        }
    }

    async fn call(
        &self,
        operation: &str,
        body: Zeroizing<String>,
    ) -> Result<TransitData, TransitRequestError> {
        let TransitSealConfig {
            mount_path,
            key_name,
            ..
        } = &*self.settings;
        let path = format!("{mount_path}/{operation}/{key_name}");
        let response = send(&self.settings, Method::PUT, &path, body).await?;
        Ok(response.data.unwrap_or_default())
    }
}

#[async_trait]
impl RemoteKey for TransitSealKey {
    /// The name omits the address, because nodes may reach the other cluster in different ways.
    fn name(&self) -> String {
        let TransitSealConfig {
            namespace,
            mount_path,
            key_name,
            ..
        } = &*self.settings;
        let namespace = namespace.trim_matches('/');
        let slash = if namespace.is_empty() { "" } else { "/" };
        format!("{namespace}{slash}{mount_path}/keys/{key_name}")
    }

    async fn encrypt(&self, plaintext: &[u8]) -> Result<String, HsmError> {
        let data = self
            .call("encrypt", encrypt_request_body(plaintext))
            .await?;
        Ok(data.ciphertext.ok_or(TransitRequestError::NotTransit)?)
    }

    async fn decrypt(&self, ciphertext: &str) -> Result<SecretBytes, HsmError> {
        let body = Zeroizing::new(json!({ "ciphertext": ciphertext }).to_string());
        let data = self.call("decrypt", body).await.map_err(decrypt_error)?;
        let plaintext = data.plaintext.ok_or(TransitRequestError::NotTransit)?;
        let decoded = BASE64.decode(plaintext.reveal());
        Ok(decoded.map_err(|_| TransitRequestError::NotTransit)?.into())
    }
}

/// Builds the JSON in one allocation, without a JSON value, so that no copy of `plaintext` is left
/// in memory. Base64 needs no escaping.
fn encrypt_request_body(plaintext: &[u8]) -> Zeroizing<String> {
    let base64 = Zeroizing::new(BASE64.encode(plaintext));
    Zeroizing::new([r#"{"plaintext":""#, &base64, r#""}"#].concat())
}

/// The fields that this file reads from the other cluster's responses. The parser skips the rest,
/// so it makes no copy of the token that they may contain.
#[derive(Default, Deserialize)]
struct TransitResponse {
    data: Option<TransitData>,
    auth: Option<TransitAuth>,
    errors: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
struct TransitData {
    ciphertext: Option<String>,
    plaintext: Option<Secret>,
    /// In seconds.
    ttl: Option<u64>,
    renewable: Option<bool>,
}

#[derive(Deserialize)]
struct TransitAuth {
    /// In seconds.
    lease_duration: u64,
}

/// The reason that a request failed. The texts are for operators.
#[derive(Debug, thiserror::Error)]
enum TransitRequestError {
    /// The token could not be read from its file.
    #[error("{address}: {reason}")]
    ReadToken {
        address: String,
        reason: SecretFileError,
    },
    #[error("{address}: the {setting} contains characters that are invalid in an HTTP header")]
    InvalidHeader {
        address: String,
        setting: &'static str,
    },
    #[error("{address}")]
    Send {
        address: String,
        source: HttpClientError,
    },
    #[error("{address}: {path}: {status}: {}", errors.join("; "))]
    Rejected {
        address: String,
        path: String,
        status: StatusCode,
        errors: Vec<String>,
    },
    #[error("the response is not from a transit engine")]
    NotTransit,
    #[error("the response contains no TTL")]
    NoTtl,
}

impl From<TransitRequestError> for HsmError {
    fn from(error: TransitRequestError) -> Self {
        Self::KeyServer {
            why: format!("the transit seal failed: {}", format_chain(&error)),
        }
    }
}

/// After status 400 a retry does not help: the server works, but its key of this name does not
/// decrypt the cluster's ciphertext.
fn decrypt_error(error: TransitRequestError) -> HsmError {
    if matches!(
        error,
        TransitRequestError::Rejected {
            status: StatusCode::BAD_REQUEST,
            ..
        }
    ) {
        return HsmError::Misconfigured {
            why: HsmError::from(error).to_string(),
        };
    }
    error.into()
}

/// Sends a request to the other cluster, and returns a successful response. A body that does not
/// parse counts as empty.
async fn send(
    settings: &TransitSealConfig,
    method: Method,
    path: &str,
    body: Zeroizing<String>,
) -> Result<TransitResponse, TransitRequestError> {
    let address = || settings.address.clone();
    let header_value = |setting, text: &str| {
        HeaderValue::from_str(text).map_err(|_| TransitRequestError::InvalidHeader {
            address: address(),
            setting,
        })
    };
    let mut client = HttpClient::new(HttpClientSettings {
        tls: settings.tls.clone(),
        timeout: REQUEST_TIMEOUT,
        max_retries: 1,
    });
    client.set_proxies(OutboundProxies::from_process_env());

    let mut headers = HeaderMap::new();
    let token = settings.token.read();
    let token = token.map_err(|reason| TransitRequestError::ReadToken {
        address: address(),
        reason,
    })?;
    let mut token = header_value("token", &token)?;
    token.set_sensitive(true);
    headers.insert(HeaderName::from_static("x-vault-token"), token);
    if !settings.namespace.is_empty() {
        let namespace = header_value("namespace", &settings.namespace)?;
        headers.insert(HeaderName::from_static("x-vault-namespace"), namespace);
    }

    let url = format!("{}/v1/{path}", settings.address);
    let body = Bytes::from_owner(Zeroizing::new(body.as_bytes().to_vec()));
    let response = client.send(&method, &url, &headers, &body).await;
    let response = response.map_err(|source| TransitRequestError::Send {
        address: address(),
        source,
    })?;
    let status = response.status();
    let body = Zeroizing::new(Vec::from(response.into_body()));
    let parsed: TransitResponse = external_json::decode(&body).unwrap_or_default();
    if status.is_success() {
        return Ok(parsed);
    }
    Err(TransitRequestError::Rejected {
        address: address(),
        path: path.to_owned(),
        status,
        errors: parsed.errors.unwrap_or_default(),
    })
}

/// Renews the token when half of its TTL has passed. Runs as long as the seal is in use.
async fn renew_token_loop(settings: Arc<TransitSealConfig>) {
    let mut failure_log = FailureLog::default();
    loop {
        let delay = match renew_token(&settings).await {
            Ok(Some(ttl)) => {
                failure_log.clear();
                Duration::from_secs(ttl.as_secs().div_ceil(2)).min(MAX_RENEW_INTERVAL)
            }
            // The token never expires, or is not renewable, which `renew_token` has logged.
            Ok(None) => return,
            Err(error) => {
                let reason = format_chain(&error);
                if failure_log.should_report(&reason) {
                    tracing::warn!("the token of seal \"transit\" was not renewed: {reason}");
                }
                RENEW_RETRY_DELAY
            }
        };
        tokio::time::sleep(jittered(delay)).await;
    }
}

/// Renews the token, and returns its new TTL, or `None` if there is nothing to renew.
async fn renew_token(
    settings: &TransitSealConfig,
) -> Result<Option<Duration>, TransitRequestError> {
    let no_body = Zeroizing::default();
    let lookup = send(settings, Method::GET, "auth/token/lookup-self", no_body).await?;
    let data = lookup.data.unwrap_or_default();
    let ttl = data.ttl.unwrap_or(0);
    if ttl == 0 {
        return Ok(None);
    }
    if data.renewable != Some(true) {
        tracing::warn!(
            seconds = ttl,
            "the token of seal \"transit\" cannot be renewed: nodes cannot unseal after it expires"
        );
        return Ok(None);
    }

    let empty_object = Zeroizing::new("{}".to_owned());
    let response = send(settings, Method::PUT, "auth/token/renew-self", empty_object).await?;
    match response.auth {
        Some(auth) if auth.lease_duration > 0 => Ok(Some(Duration::from_secs(auth.lease_duration))),
        Some(_) | None => Err(TransitRequestError::NoTtl),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encrypt_request_is_json_with_the_key_in_base64() {
        let request: serde_json::Value =
            serde_json::from_str(&encrypt_request_body(&[0xfb, 0xff])).unwrap();
        assert_eq!(request, json!({ "plaintext": "+/8=" }));
    }

    #[test]
    fn null_and_unknown_fields_of_a_response_are_ignored() {
        let json = r#"{"lease_id":"","auth":null,"data":{"plaintext":"+/8=","key_version":1}}"#;
        let response: TransitResponse = serde_json::from_str(json).unwrap();
        assert_eq!(response.data.unwrap().plaintext.unwrap().reveal(), "+/8=");
    }

    #[test]
    fn only_status_400_of_a_decryption_is_a_misconfiguration() {
        let refused = |status| TransitRequestError::Rejected {
            address: "https://keys.invalid".to_owned(),
            path: "transit/decrypt/seal".to_owned(),
            status,
            errors: vec!["one".to_owned(), "two".to_owned()],
        };
        let error = decrypt_error(refused(StatusCode::BAD_REQUEST));
        assert!(matches!(error, HsmError::Misconfigured { .. }), "{error}");
        let why = "the transit seal failed: https://keys.invalid: transit/decrypt/seal: 403 \
                   Forbidden: one; two";
        assert_eq!(
            decrypt_error(refused(StatusCode::FORBIDDEN)),
            HsmError::KeyServer {
                why: why.to_owned()
            }
        );
    }
}
