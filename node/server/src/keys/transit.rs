//! The [`RemoteKey`] of `seal "transit"`: another cluster encrypts and decrypts the seal key. The token for that cluster is renewed as long as the node runs.
//!
//! Invariants
//! - The other cluster is needed to unseal, but not while a node runs, because its keys are in memory then.
//! - Each request ends within [`REQUEST_TIMEOUT`]; the caller retries.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use serde_json::{Value, json};
use strongroom_base::errors::format_chain;
use strongroom_client::{HttpClient, HttpClientSettings, OutboundProxies};
use strongroom_config::TransitSealConfig;
use strongroom_seal::{
    hsm::{HsmError, RemoteKey},
    secret::SecretBytes,
};
use tokio::task::JoinHandle;
use zeroize::Zeroizing;

use crate::process::jittered;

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
            Some(tokio::spawn(renew_token_loop(Arc::clone(settings))))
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

    async fn call(&self, operation: &str, field: &str, text: &str) -> Result<Value, HsmError> {
        let TransitSealConfig {
            mount_path,
            key_name,
            ..
        } = &*self.settings;
        let body = Zeroizing::new(json!({ field: text }).to_string());
        let path = format!("{mount_path}/{operation}/{key_name}");
        let response = send(&self.settings, Method::PUT, &path, body).await;
        response.map_err(|error| match error {
            // The server works, but its key of this name does not decrypt the cluster's ciphertext.
            TransitRequestError::BadRequest(reason) if operation == "decrypt" => {
                HsmError::Misconfigured {
                    why: key_server_error(&reason).to_string(),
                }
            }
            TransitRequestError::BadRequest(reason) | TransitRequestError::Failed(reason) => {
                key_server_error(&reason)
            }
        })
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
        let plaintext = Zeroizing::new(BASE64.encode(plaintext));
        let response = self.call("encrypt", "plaintext", &plaintext).await?;
        data_field(&response, "ciphertext").map(|text| text.to_string())
    }

    async fn decrypt(&self, ciphertext: &str) -> Result<SecretBytes, HsmError> {
        let response = self.call("decrypt", "ciphertext", ciphertext).await?;
        let plaintext = data_field(&response, "plaintext")?;
        let decoded = BASE64.decode(plaintext.as_bytes());
        decoded
            .map(SecretBytes::from)
            .map_err(|_| unexpected_response())
    }
}

fn data_field(response: &Value, field: &str) -> Result<Zeroizing<String>, HsmError> {
    let data = response.get("data").and_then(|data| data.get(field));
    let text = data
        .and_then(Value::as_str)
        .ok_or_else(unexpected_response)?;
    Ok(Zeroizing::new(text.to_owned()))
}

fn unexpected_response() -> HsmError {
    key_server_error("the response is not from a transit engine")
}

fn key_server_error(reason: &str) -> HsmError {
    HsmError::KeyServer {
        why: format!("the transit seal failed: {reason}"),
    }
}

/// The reason that a request failed. The texts are for operators.
#[derive(Debug, thiserror::Error)]
enum TransitRequestError {
    /// Status 400.
    #[error("{0}")]
    BadRequest(String),
    #[error("{0}")]
    Failed(String),
}

/// Sends a request to the other cluster, and returns the JSON body of a successful response.
async fn send(
    settings: &TransitSealConfig,
    method: Method,
    path: &str,
    body: Zeroizing<String>,
) -> Result<Value, TransitRequestError> {
    let failed =
        |reason: String| TransitRequestError::Failed(format!("{}: {reason}", settings.address));
    let mut client = HttpClient::new(HttpClientSettings {
        tls: settings.tls.clone(),
        timeout: REQUEST_TIMEOUT,
        max_retries: 1,
    });
    client.set_proxies(OutboundProxies::from_process_env());

    let mut headers = HeaderMap::new();
    let token = settings.token.read().map_err(failed)?;
    let mut token = HeaderValue::from_str(&token).map_err(|_| {
        failed("the token contains characters that are invalid in an HTTP header".to_owned())
    })?;
    token.set_sensitive(true);
    headers.insert(HeaderName::from_static("x-vault-token"), token);
    if !settings.namespace.is_empty() {
        let namespace = HeaderValue::from_str(&settings.namespace).map_err(|_| {
            failed(
                "the namespace contains characters that are invalid in an HTTP header".to_owned(),
            )
        })?;
        headers.insert(HeaderName::from_static("x-vault-namespace"), namespace);
    }

    let url = format!("{}/v1/{path}", settings.address);
    let body = Bytes::from_owner(Zeroizing::new(body.as_bytes().to_vec()));
    let response = client.send(&method, &url, &headers, &body).await;
    let response = response.map_err(|error| failed(format_chain(&error)))?;
    let status = response.status();
    let parsed: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if status.is_success() {
        return Ok(parsed);
    }

    let errors = parsed.get("errors").and_then(Value::as_array);
    let errors: Vec<&str> = errors
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let reason = format!(
        "{}: {path}: {status}: {}",
        settings.address,
        errors.join("; ")
    );
    Err(if status == http::StatusCode::BAD_REQUEST {
        TransitRequestError::BadRequest(reason)
    } else {
        TransitRequestError::Failed(reason)
    })
}

/// Renews the token when half of its TTL has passed. Runs as long as the seal is in use.
async fn renew_token_loop(settings: Arc<TransitSealConfig>) {
    let mut last_reason = String::new();
    loop {
        let delay = match renew_token(&settings).await {
            Ok(Some(seconds)) => {
                last_reason.clear();
                Duration::from_secs(seconds.div_ceil(2)).min(MAX_RENEW_INTERVAL)
            }
            // The token never expires, or is not renewable, which `renew_token` has logged.
            Ok(None) => return,
            Err(error) => {
                let reason = error.to_string();
                // Log each cause only once, to avoid flooding the log.
                if reason != last_reason {
                    tracing::warn!("the token of seal \"transit\" was not renewed: {reason}");
                    last_reason = reason;
                }
                RENEW_RETRY_DELAY
            }
        };
        tokio::time::sleep(jittered(delay)).await;
    }
}

/// Renews the token, and returns its new TTL in seconds, or `None` if there is nothing to renew.
async fn renew_token(settings: &TransitSealConfig) -> Result<Option<u64>, TransitRequestError> {
    let no_body = Zeroizing::default();
    let lookup = send(settings, Method::GET, "auth/token/lookup-self", no_body).await?;
    let field = |name: &str| lookup.get("data").and_then(|data| data.get(name));
    let ttl = field("ttl").and_then(Value::as_u64).unwrap_or(0);
    if ttl == 0 {
        return Ok(None);
    }
    if field("renewable") != Some(&Value::Bool(true)) {
        tracing::warn!(
            seconds = ttl,
            "the token of seal \"transit\" cannot be renewed: nodes cannot unseal after it expires"
        );
        return Ok(None);
    }

    let empty_object = Zeroizing::new("{}".to_owned());
    let response = send(settings, Method::PUT, "auth/token/renew-self", empty_object).await?;
    let lease = response.pointer("/auth/lease_duration");
    let lease = lease.and_then(Value::as_u64).filter(|seconds| *seconds > 0);
    lease
        .map(Some)
        .ok_or_else(|| TransitRequestError::Failed("the response contains no TTL".to_owned()))
}
