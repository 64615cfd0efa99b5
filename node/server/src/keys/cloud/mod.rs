//! The [`RemoteKey`] of the cloud seals: AWS KMS, Google Cloud KMS or Azure Key Vault encrypts and
//! decrypts the seal key.
//!
//! Invariants
//! - Encryption uses the configured key, and returns the name of that key or key version, which is
//!   stored with the ciphertext. Decryption uses the stored name.
//! - The stored name is not authenticated, so it never selects a host, a region or a Google
//!   project.
//! - Each operation ends within [`TIMEOUT`]. Every [`CloudKmsError`] counts as transient, since an
//!   operator can enable a disabled key or grant a missing permission.
//! - Only the code of a service's error is shown, because its text can quote the request.
//!
//! `encrypt_keyed` and `decrypt_keyed` keep that stored name apart from the ciphertext; `encrypt`
//! and `decrypt` join the two in one string.

mod aws;
mod azure;
mod google;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use serde::de::DeserializeOwned;
use serde_json::Value;
use strongroom_base::{clock, errors::format_chain};
use strongroom_cloud::google::{AccessToken, CredentialsError};
use strongroom_config::{CloudSealConfig, CloudSealKey};
use strongroom_kit::{
    ZeroizingVec, external_json,
    remote::{OutboundError, OutboundRequest, OutboundResponse, Retry, ServerTrust},
};
use strongroom_seal::{
    config::KeyProtectorKind,
    hsm::{HsmError, RemoteCiphertext, RemoteKey},
    secret::SecretBytes,
};

use self::{aws::AwsKmsClient, azure::AzureKeyVaultClient, google::GoogleKmsClient};

/// The limit for one operation, including fetching credentials and retries.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Why an operation failed. The seal reports each of these as an outage, so the operation is
/// retried.
#[derive(Debug, thiserror::Error)]
enum CloudKmsError {
    #[error("no credentials")]
    Credentials(#[from] CredentialsError),
    #[error("the region is unknown")]
    UnknownRegion(#[source] CredentialsError),
    #[error("the key is in the region {key_region}, and the seal uses {seal_region}")]
    OtherRegion {
        key_region: String,
        seal_region: String,
    },
    #[error("the recorded key name is not valid")]
    InvalidStoredKeyName,
    #[error("the key must be an RSA key")]
    NotRsa,
    #[error(transparent)]
    Send(#[from] OutboundError),
    /// With the reason that [`strongroom_cloud::aws`] has reported.
    #[error("{0}")]
    SendToAws(String),
    #[error("the request timed out")]
    Timeout,
    /// `code` is the service's error code, and may be empty.
    #[error("{cause} (status {status}{}{code})", if code.is_empty() { "" } else { ", " })]
    Rejected {
        cause: &'static str,
        status: u16,
        code: String,
    },
    #[error("the response is malformed")]
    MalformedResponse,
    #[error("the response names another key")]
    OtherKey,
    #[error("the request or the response was corrupted in transit (CRC32C)")]
    Corrupted,
}

/// A key in a cloud KMS that encrypts and decrypts the seal key.
pub struct CloudKmsKey(Arc<CloudSealConfig>);

impl CloudKmsKey {
    pub fn new(settings: &Arc<CloudSealConfig>) -> Self {
        Self(Arc::clone(settings))
    }

    /// Decrypts a data key that Vault or OpenBao has wrapped with the same type of seal. `key_id`
    /// is the key name that they stored with it.
    pub async fn decrypt_imported(
        &self,
        key_id: &str,
        wrapped: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        let seal = &*self.0;
        let operation = Box::pin(async {
            match &seal.key {
                CloudSealKey::Aws(key) => {
                    AwsKmsClient { seal, key }
                        .decrypt_imported(key_id, wrapped)
                        .await
                }
                CloudSealKey::Google(key) => {
                    GoogleKmsClient { seal, key }
                        .decrypt_imported(wrapped)
                        .await
                }
                CloudSealKey::Azure(key) => {
                    AzureKeyVaultClient { seal, key }
                        .decrypt_imported(key_id, wrapped)
                        .await
                }
            }
        });
        let plaintext = self
            .with_timeout("decrypt", &self.name(), operation)
            .await?;
        Ok(plaintext.into())
    }

    async fn with_timeout<T>(
        &self,
        verb: &str,
        key: &str,
        operation: impl Future<Output = Result<T, CloudKmsError>>,
    ) -> Result<T, HsmError> {
        let outcome = tokio::time::timeout(TIMEOUT, operation).await;
        let outcome = outcome.unwrap_or(Err(CloudKmsError::Timeout));
        let kind = self.kind().seal_type();
        let key = key.escape_debug();
        outcome.map_err(|error| HsmError::KeyServer {
            why: format!(
                "the {kind} seal failed to {verb} with `{key}`: {}",
                format_chain(&error)
            ),
        })
    }
}

#[async_trait]
impl RemoteKey for CloudKmsKey {
    fn kind(&self) -> KeyProtectorKind {
        self.0.kind()
    }

    fn name(&self) -> String {
        self.0.key_name()
    }

    async fn encrypt(&self, plaintext: &[u8]) -> Result<String, HsmError> {
        let RemoteCiphertext { key, ciphertext } = self.encrypt_keyed(plaintext).await?;
        Ok(format!("{key} {ciphertext}"))
    }

    async fn decrypt(&self, ciphertext: &str) -> Result<SecretBytes, HsmError> {
        let (key, ciphertext) = ciphertext.rsplit_once(' ').ok_or(HsmError::Rejected)?;
        let key = key.to_owned();
        let ciphertext = ciphertext.to_owned();
        self.decrypt_keyed(&RemoteCiphertext { key, ciphertext })
            .await
    }

    async fn encrypt_keyed(&self, plaintext: &[u8]) -> Result<RemoteCiphertext, HsmError> {
        let seal = &*self.0;
        let operation = Box::pin(async {
            match &seal.key {
                CloudSealKey::Aws(key) => AwsKmsClient { seal, key }.encrypt(plaintext).await,
                CloudSealKey::Google(key) => GoogleKmsClient { seal, key }.encrypt(plaintext).await,
                CloudSealKey::Azure(key) => {
                    AzureKeyVaultClient { seal, key }.encrypt(plaintext).await
                }
            }
        });
        self.with_timeout("encrypt", &self.name(), operation).await
    }

    async fn decrypt_keyed(&self, encrypted: &RemoteCiphertext) -> Result<SecretBytes, HsmError> {
        let seal = &*self.0;
        let operation = Box::pin(async {
            match &seal.key {
                CloudSealKey::Aws(key) => AwsKmsClient { seal, key }.decrypt(encrypted).await,
                CloudSealKey::Google(key) => GoogleKmsClient { seal, key }.decrypt(encrypted).await,
                CloudSealKey::Azure(key) => {
                    AzureKeyVaultClient { seal, key }.decrypt(encrypted).await
                }
            }
        });
        let mut plaintext = self
            .with_timeout("decrypt", &encrypted.key, operation)
            .await?;
        Ok(std::mem::take(&mut *plaintext).into())
    }
}

/// Unix time in seconds.
fn now_secs() -> u64 {
    clock::now_ms() / 1000
}

/// Whether `text` is safe to use as one segment of a URL's path.
fn is_path_segment(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// Serializes the JSON object `fields`, which must not be empty, with the member `name` added. No
/// copy of `base64` is left in memory.
fn json_with_secret(fields: &Value, name: &str, base64: &str) -> ZeroizingVec {
    let fields = fields.to_string();
    let rest = fields.strip_prefix('{').unwrap_or(&fields);
    let json = ["{\"", name, "\":\"", base64, "\",", rest].concat();
    json.into_bytes().into()
}

/// Parses a JSON response. The parser's error message is dropped, because it quotes values.
fn parse_response<T: DeserializeOwned>(response: &OutboundResponse) -> Result<T, CloudKmsError> {
    external_json::decode(&response.body).map_err(|_| CloudKmsError::MalformedResponse)
}

/// Returns the first error code at one of the JSON `pointers`, or an empty string.
fn error_code(response: &OutboundResponse, pointers: &[&str]) -> String {
    let body: Value = external_json::decode(&response.body).unwrap_or_default();
    let mut texts = pointers
        .iter()
        .filter_map(|pointer| body.pointer(pointer)?.as_str());
    // AWS may prefix the code with a namespace.
    let code = texts.next().and_then(|text| text.rsplit('#').next());
    let code = code.filter(|code| code.len() <= 64 && is_path_segment(code));
    code.unwrap_or_default().to_owned()
}

/// The error for an unsuccessful response. `cause` explains `code`, if that is a known one.
fn rejection_error(
    response: &OutboundResponse,
    code: &str,
    cause: Option<&'static str>,
) -> CloudKmsError {
    let cause = cause.unwrap_or(match response.status {
        401 => "the credentials were rejected",
        403 => "access is denied",
        404 => "the key was not found",
        429 => "requests are throttled",
        _ if response.is_transient() => "the service is unavailable",
        _ => "the request was rejected",
    });
    CloudKmsError::Rejected {
        cause,
        status: response.status,
        code: code.to_owned(),
    }
}

/// Sends a GET, or a POST if there is a `body`. Throttling and outages are retried; after a 401,
/// the request is retried once with a new token.
async fn send_with_token<F>(
    url: &str,
    body: Option<ZeroizingVec>,
    token: impl Fn() -> F,
) -> Result<OutboundResponse, CloudKmsError>
where
    F: Future<Output = Result<Arc<AccessToken>, CredentialsError>>,
{
    let trust = ServerTrust::default();
    let mut has_retried = false;
    loop {
        let token = token().await?;
        let call = match &body {
            Some(body) => OutboundRequest::post(url, &trust, "application/json", body.clone()),
            None => OutboundRequest::get(url, &trust),
        };
        let call = call.bearer(token.reveal()).with_retry(Retry::DEFAULT);
        let response = Box::pin(call.max_response_bytes(MAX_RESPONSE_BYTES).send()).await?;

        if response.status != 401 {
            return Ok(response);
        }
        token.invalidate();
        if has_retried {
            return Ok(response);
        }
        has_retried = true;
    }
}
