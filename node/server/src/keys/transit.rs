//! The seal key's keeper for `seal "transit"`: another cluster encrypts and decrypts it.
//!
//! In: the settings. Out: a [`RemoteKey`], and a token that is renewed as long as the node runs.
//!
//! Invariants
//! - The other cluster is needed to unseal, and not while a node runs: its keys are in memory then.
//! - Each request ends within [`TIMEOUT`]; who asks tries again.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use serde_json::{Value, json};
use strongroom_base::errors::chain;
use strongroom_client::{Client, ClientSettings, Proxies};
use strongroom_config::TransitSeal;
use strongroom_seal::{
    hsm::{HsmError, RemoteKey},
    secret::SecretBytes,
};
use tokio::task::JoinHandle;
use zeroize::Zeroizing;

use crate::process::jittered;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Between attempts to renew the token while that fails.
const PAUSE: Duration = Duration::from_secs(30);
/// Longest wait before the token is looked at again.
const LONGEST: Duration = Duration::from_secs(24 * 3600);

/// See the module's description.
pub struct TransitKey(Arc<TransitSeal>, Option<JoinHandle<()>>);

impl Drop for TransitKey {
    fn drop(&mut self) {
        self.1.iter().for_each(JoinHandle::abort);
    }
}

impl TransitKey {
    /// Has the token renewed from now on, if that is wanted.
    pub fn start(settings: &Arc<TransitSeal>) -> Self {
        let renewal = settings
            .renews
            .then(|| tokio::spawn(renew(Arc::clone(settings))));
        Self(Arc::clone(settings), renewal)
    }

    /// For a few requests, which leave the token as it is.
    pub fn without_renewal(settings: &Arc<TransitSeal>) -> Self {
        Self(Arc::clone(settings), None)
    }

    async fn ask(&self, operation: &str, field: &str, text: &str) -> Result<Value, HsmError> {
        let TransitSeal {
            mount_path,
            key_name,
            ..
        } = &*self.0;
        let body = Zeroizing::new(json!({ field: text }).to_string());
        let path = format!("{mount_path}/{operation}/{key_name}");
        let answer = send(&self.0, Method::PUT, &path, body).await;
        answer.map_err(|error| match error {
            // The server works, and its key of this name does not decrypt the cluster's ciphertext.
            SendError::BadRequest(why) if operation == "decrypt" => HsmError::Misconfigured {
                why: failure(&why).to_string(),
            },
            SendError::BadRequest(why) | SendError::Failed(why) => failure(&why),
        })
    }
}

#[async_trait]
impl RemoteKey for TransitKey {
    /// Without the address: nodes may reach the other cluster in different ways.
    fn name(&self) -> String {
        let TransitSeal {
            namespace,
            mount_path,
            key_name,
            ..
        } = &*self.0;
        let namespace = namespace.trim_matches('/');
        let slash = if namespace.is_empty() { "" } else { "/" };
        format!("{namespace}{slash}{mount_path}/keys/{key_name}")
    }

    async fn encrypt(&self, plaintext: &[u8]) -> Result<String, HsmError> {
        let plaintext = Zeroizing::new(BASE64.encode(plaintext));
        let answer = self.ask("encrypt", "plaintext", &plaintext).await?;
        text(&answer, "ciphertext").map(|text| text.to_string())
    }

    async fn decrypt(&self, ciphertext: &str) -> Result<SecretBytes, HsmError> {
        let answer = self.ask("decrypt", "ciphertext", ciphertext).await?;
        let plaintext = text(&answer, "plaintext")?;
        let decoded = BASE64.decode(plaintext.as_bytes());
        decoded.map(SecretBytes::from).map_err(|_| strange())
    }
}

fn text(answer: &Value, field: &str) -> Result<Zeroizing<String>, HsmError> {
    let data = answer.get("data").and_then(|data| data.get(field));
    let text = data.and_then(Value::as_str).ok_or_else(strange)?;
    Ok(Zeroizing::new(text.to_owned()))
}

fn strange() -> HsmError {
    failure("the response is not from a transit engine")
}

fn failure(why: &str) -> HsmError {
    HsmError::KeyServer {
        why: format!("the transit seal failed: {why}"),
    }
}

/// Why a request failed; the texts are for a person.
#[derive(Debug, thiserror::Error)]
enum SendError {
    /// Status 400.
    #[error("{0}")]
    BadRequest(String),
    #[error("{0}")]
    Failed(String),
}

/// One request.
async fn send(
    settings: &TransitSeal,
    method: Method,
    path: &str,
    body: Zeroizing<String>,
) -> Result<Value, SendError> {
    let failed = |why: String| SendError::Failed(format!("{}: {why}", settings.address));
    let mut client = Client::new(ClientSettings {
        tls: settings.tls.clone(),
        timeout: TIMEOUT,
        max_retries: 1,
    });
    client.set_proxies(Proxies::of_process());
    let mut headers = HeaderMap::new();
    let token = settings.token.get().map_err(failed)?;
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
    let answer = client.send(&method, &url, &headers, &body).await;
    let answer = answer.map_err(|error| failed(chain(&error)))?;
    let status = answer.status();
    let parsed: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
    if status.is_success() {
        return Ok(parsed);
    }
    let errors = parsed.get("errors").and_then(Value::as_array);
    let errors: Vec<&str> = errors
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let why = format!(
        "{}: {path}: {status}: {}",
        settings.address,
        errors.join("; ")
    );
    Err(if status == http::StatusCode::BAD_REQUEST {
        SendError::BadRequest(why)
    } else {
        SendError::Failed(why)
    })
}

/// Renews the token when half of its time has passed. Runs as long as the seal is in use.
async fn renew(settings: Arc<TransitSeal>) {
    let mut last_why = String::new();
    loop {
        let pause = match renewed(&settings).await {
            Ok(Some(seconds)) => {
                last_why.clear();
                Duration::from_secs(seconds.div_ceil(2)).min(LONGEST)
            }
            // It has no end, or cannot be renewed: that has been said.
            Ok(None) => return,
            Err(error) => {
                let why = error.to_string();
                // Once per cause, or it fills the log.
                if why != last_why {
                    tracing::warn!("the token of seal \"transit\" was not renewed: {why}");
                    last_why = why;
                }
                PAUSE
            }
        };
        tokio::time::sleep(jittered(pause)).await;
    }
}

/// Gives the token's new time to live in seconds; `None` if there is nothing to renew.
async fn renewed(settings: &TransitSeal) -> Result<Option<u64>, SendError> {
    let none = Zeroizing::default();
    let known = send(settings, Method::GET, "auth/token/lookup-self", none).await?;
    let fact = |name: &str| known.get("data").and_then(|data| data.get(name));
    let ttl = fact("ttl").and_then(Value::as_u64).unwrap_or(0);
    if ttl == 0 {
        return Ok(None);
    }
    if fact("renewable") != Some(&Value::Bool(true)) {
        tracing::warn!(
            seconds = ttl,
            "the token of seal \"transit\" cannot be renewed: nodes cannot unseal after it expires"
        );
        return Ok(None);
    }
    let empty = Zeroizing::new("{}".to_owned());
    let answer = send(settings, Method::PUT, "auth/token/renew-self", empty).await?;
    let lease = answer.pointer("/auth/lease_duration");
    let lease = lease.and_then(Value::as_u64).filter(|seconds| *seconds > 0);
    lease
        .map(Some)
        .ok_or_else(|| SendError::Failed("the response contains no TTL".to_owned()))
}
