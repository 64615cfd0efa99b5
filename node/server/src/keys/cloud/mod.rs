//! The seal key's keeper for the cloud seals: AWS KMS, Google Cloud KMS or Azure Key Vault encrypts and decrypts it.
//!
//! In: the settings. Out: a [`RemoteKey`].
//!
//! Invariants
//! - Encryption uses the configured key and reports which key or version that was. Decryption uses the reported one.
//! - A record is not authenticated, so it never selects a host, a region or a Google project.
//! - Each operation ends within [`TIMEOUT`]. Every failure may pass, since a key can be enabled and a permission granted.
//! - Of a service's error only the code is shown: its text can quote the request.

mod aws;
mod azure;
mod google;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use serde::de::DeserializeOwned;
use serde_json::Value;
use strongroom_base::clock;
use strongroom_cloud::google::{AccessToken, CredentialsError};
use strongroom_config::{CloudKey, CloudSeal};
use strongroom_kit::{
    Text,
    remote::{Call, Response, Retry, Trust},
};
use strongroom_seal::{
    config::KeptBy,
    hsm::{Encrypted, HsmError, RemoteKey},
    secret::SecretBytes,
};

use self::{aws::Aws, azure::Azure, google::Google};

/// For an operation with its credentials and retries.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes.
const MAX_RESPONSE: usize = 64 << 10;
const MALFORMED: &str = "the response is malformed";
const INVALID_RECORD: &str = "the recorded key name is not valid";

/// See the module's description.
pub struct KeyService(Arc<CloudSeal>);

impl KeyService {
    pub fn new(settings: &Arc<CloudSeal>) -> Self {
        Self(Arc::clone(settings))
    }

    /// Decrypts a data key that the same seal of Vault or OpenBao has wrapped. `key_id` is the one that it recorded.
    pub async fn decrypt_imported(
        &self,
        key_id: &str,
        wrapped: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        let seal = &*self.0;
        let operation = Box::pin(async {
            match &seal.key {
                CloudKey::Aws(key) => Aws { seal, key }.decrypt_imported(key_id, wrapped).await,
                CloudKey::Google(key) => Google { seal, key }.decrypt_imported(wrapped).await,
                CloudKey::Azure(key) => Azure { seal, key }.decrypt_imported(key_id, wrapped).await,
            }
        });
        let plaintext = self.bounded("decrypt", &self.name(), operation).await?;
        Ok(plaintext.into())
    }

    async fn bounded<T>(
        &self,
        verb: &str,
        key: &str,
        operation: impl Future<Output = Result<T, String>>,
    ) -> Result<T, HsmError> {
        let outcome = tokio::time::timeout(TIMEOUT, operation).await;
        let outcome = outcome.unwrap_or_else(|_| Err("the request timed out".to_owned()));
        let (kind, key) = (self.kind().seal_type(), key.escape_debug());
        outcome.map_err(|why| HsmError::KeyServer {
            why: format!("the {kind} seal failed to {verb} with `{key}`: {why}"),
        })
    }
}

#[async_trait]
impl RemoteKey for KeyService {
    fn kind(&self) -> KeptBy {
        self.0.kind()
    }

    fn name(&self) -> String {
        self.0.key_name()
    }

    async fn encrypt(&self, plaintext: &[u8]) -> Result<String, HsmError> {
        let Encrypted { key, ciphertext } = self.encrypt_keyed(plaintext).await?;
        Ok(format!("{key} {ciphertext}"))
    }

    async fn decrypt(&self, ciphertext: &str) -> Result<SecretBytes, HsmError> {
        let (key, ciphertext) = ciphertext.rsplit_once(' ').ok_or(HsmError::Rejected)?;
        let (key, ciphertext) = (key.to_owned(), ciphertext.to_owned());
        self.decrypt_keyed(&Encrypted { key, ciphertext }).await
    }

    async fn encrypt_keyed(&self, plaintext: &[u8]) -> Result<Encrypted, HsmError> {
        let seal = &*self.0;
        let operation = Box::pin(async {
            match &seal.key {
                CloudKey::Aws(key) => Aws { seal, key }.encrypt(plaintext).await,
                CloudKey::Google(key) => Google { seal, key }.encrypt(plaintext).await,
                CloudKey::Azure(key) => Azure { seal, key }.encrypt(plaintext).await,
            }
        });
        self.bounded("encrypt", &self.name(), operation).await
    }

    async fn decrypt_keyed(&self, encrypted: &Encrypted) -> Result<SecretBytes, HsmError> {
        let seal = &*self.0;
        let operation = Box::pin(async {
            match &seal.key {
                CloudKey::Aws(key) => Aws { seal, key }.decrypt(encrypted).await,
                CloudKey::Google(key) => Google { seal, key }.decrypt(encrypted).await,
                CloudKey::Azure(key) => Azure { seal, key }.decrypt(encrypted).await,
            }
        });
        let mut plaintext = self.bounded("decrypt", &encrypted.key, operation).await?;
        Ok(std::mem::take(&mut *plaintext).into())
    }
}

/// Unix time in seconds.
fn now() -> u64 {
    clock::now_ms() / 1000
}

/// Whether `text` stays one segment of a URL's path.
fn is_segment(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}

/// The JSON object `fields`, which is not empty, with the member `name` added. No copy of `base64` is left in memory.
fn with_secret(fields: &Value, name: &str, base64: &str) -> Text {
    let fields = fields.to_string();
    let rest = fields.strip_prefix('{').unwrap_or(&fields);
    let json = ["{\"", name, "\":\"", base64, "\",", rest].concat();
    json.into_bytes().into()
}

/// The parser's message is not used, because it quotes values.
fn parse<T: DeserializeOwned>(response: &Response) -> Result<T, String> {
    serde_json::from_slice(&response.body).map_err(|_| MALFORMED.to_owned())
}

/// The first error code at one of the JSON `pointers`, or nothing.
fn error_code(response: &Response, pointers: &[&str]) -> String {
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let mut texts = pointers.iter().filter_map(|at| body.pointer(at)?.as_str());
    // AWS may put a namespace first.
    let code = texts.next().and_then(|text| text.rsplit('#').next());
    let code = code.filter(|code| code.len() <= 64 && is_segment(code));
    code.unwrap_or_default().to_owned()
}

/// An error response, for operators. `cause` explains `code`, if that is known.
fn describe(response: &Response, code: &str, cause: Option<&str>) -> String {
    let cause = cause.unwrap_or(match response.status {
        401 => "the credentials were rejected",
        403 => "access is denied",
        404 => "the key was not found",
        429 => "requests are throttled",
        _ if response.is_transient() => "the service is unavailable",
        _ => "the request was rejected",
    });
    let comma = if code.is_empty() { "" } else { ", " };
    format!("{cause} (status {}{comma}{code})", response.status)
}

fn no_credentials(error: &CredentialsError) -> String {
    format!("no credentials: {error}")
}

/// GET, or POST with a `body`. Throttling and outages are retried; after a 401 the request is repeated once with a new token.
async fn send_with_token<F>(
    url: &str,
    body: Option<Text>,
    token: impl Fn() -> F,
) -> Result<Response, String>
where
    F: Future<Output = Result<Arc<AccessToken>, CredentialsError>>,
{
    let (trust, mut is_repeated) = (Trust::default(), false);
    loop {
        let token = token().await.map_err(|error| no_credentials(&error))?;
        let call = match &body {
            Some(body) => Call::post(url, &trust, "application/json", body.clone()),
            None => Call::get(url, &trust),
        };
        let call = call.bearer(token.reveal()).retrying(Retry::DEFAULT);
        let response = Box::pin(call.at_most(MAX_RESPONSE).send()).await;
        let response = response.map_err(|error| error.to_string())?;
        if response.status == 401 {
            token.invalidate();
        }
        if response.status != 401 || std::mem::replace(&mut is_repeated, true) {
            return Ok(response);
        }
    }
}
