//! OAuth 2.0 access tokens of the server itself: requests to token endpoints, and the cache that
//! the credentials of all clouds share.
//!
//! Invariants
//! - A token is cached under a hash of the settings that obtained it: the secrets, or the path of a
//!   certificate or token file. Only a caller with the same settings gets it.
//! - No error holds a key, a token, or free text of a response.
//!
//! In `CacheMaxAges`, a token older than `fresh` is fetched again; if that fails, it still serves
//! until it is older than `usable`.

use std::{
    io,
    sync::{Arc, LazyLock, OnceLock},
    time::{Duration, Instant},
};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use strongroom_kit::{
    Secret,
    crypto::Sha256,
    encoding, external_json,
    fetch_cache::{CacheMaxAges, FetchCache},
    remote::{OutboundRequest, Retry, ServerTrust},
};
use tokio::io::AsyncReadExt as _;
use url::form_urlencoded::Serializer;
use zeroize::Zeroizing;

use crate::source::CredentialsError::{self, Misconfigured, Unavailable};

/// The size limit of a token endpoint's response. Of a credential file, only this much is read.
const MAX_INPUT_BYTES: usize = 64 << 10;
/// A token is replaced this long before it expires, or after half of its lifetime if that is later.
const EARLY_REFRESH: Duration = Duration::from_secs(5 * 60);
/// A token is not used when it has less time left.
const EXPIRY_MARGIN: Duration = Duration::from_secs(15);
/// The lifetime of a token whose response states none.
const DEFAULT_LIFETIME_SECS: u64 = 5 * 60;
/// Only one retry: outside a cloud, every attempt to reach its metadata service waits for the
/// connection timeout.
const METADATA_RETRY: Retry = Retry {
    max_retries: 1,
    ..Retry::DEFAULT
};

static TOKEN_CACHE: LazyLock<FetchCache<AccessToken, CredentialsError>> =
    LazyLock::new(|| FetchCache::new(1_000));

/// A bearer token for a cloud's API.
#[derive(Debug)]
pub struct AccessToken {
    secret: Secret,
    validity: Validity,
}

impl AccessToken {
    pub fn new(secret: Secret, lifetime_secs: u64) -> Self {
        Self {
            secret,
            validity: Validity::new(Some(lifetime_secs)),
        }
    }

    /// The token's text, for an `Authorization` header.
    #[must_use]
    pub fn reveal(&self) -> &str {
        self.secret.reveal()
    }

    /// Makes the next caller fetch a new token. Call it after a 401.
    pub fn invalidate(&self) {
        self.validity.invalidate();
    }
}

/// How long a cached credential may be used.
#[derive(Debug)]
pub(crate) struct Validity {
    lifetime: Duration,
    invalidated_at: OnceLock<Instant>,
}

impl Validity {
    pub(crate) fn new(lifetime_secs: Option<u64>) -> Self {
        Self {
            lifetime: Duration::from_secs(lifetime_secs.unwrap_or(DEFAULT_LIFETIME_SECS)),
            invalidated_at: OnceLock::new(),
        }
    }

    pub(crate) fn invalidate(&self) {
        self.invalidated_at.get_or_init(Instant::now);
    }

    fn max_ages(&self) -> CacheMaxAges {
        if let Some(invalidated) = self.invalidated_at.get() {
            // Accept only a token that was fetched after the invalidation.
            let age = invalidated.elapsed();
            return CacheMaxAges {
                fresh: age,
                usable: age,
            };
        }
        let usable = self.lifetime.saturating_sub(EXPIRY_MARGIN);
        let fresh = self.lifetime.saturating_sub(EARLY_REFRESH);
        CacheMaxAges {
            fresh: fresh.max(self.lifetime / 2).min(usable),
            usable,
        }
    }
}

/// A SHA-256 hash of `parts`, for a cache key that does not reveal the secrets among them.
pub(crate) fn fingerprint(parts: &[&str]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(Sha256::digest(part));
    }
    hex::encode(hash.finalize())
}

/// Returns the token that is cached for `key`, or else runs `fetch`. If an early refresh fails, the
/// old token is used until [`EXPIRY_MARGIN`] before it expires.
pub(crate) async fn get_or_fetch(
    key: &[&str],
    fetch: impl Future<Output = Result<AccessToken, CredentialsError>>,
) -> Result<Arc<AccessToken>, CredentialsError> {
    get_or_fetch_in(&TOKEN_CACHE, |token| &token.validity, key, fetch).await
}

/// Like [`get_or_fetch`], for any kind of credential.
pub(crate) async fn get_or_fetch_in<T>(
    cache: &FetchCache<T, CredentialsError>,
    validity: fn(&T) -> &Validity,
    key: &[&str],
    fetch: impl Future<Output = Result<T, CredentialsError>>,
) -> Result<Arc<T>, CredentialsError> {
    let max_age = |age| CacheMaxAges {
        fresh: age,
        usable: age,
    };
    let key = fingerprint(key);
    let cached_token = cache.get_fresh(&key, max_age(Duration::MAX));
    // If no token is cached, concurrent callers share the one that the first of them fetches.
    let max_ages = cached_token.map_or(max_age(EXPIRY_MARGIN), |token| validity(&token).max_ages());
    cache.get_or_fetch(&key, max_ages, fetch).await
}

/// RFC 6749, section 5.1. Azure's managed identity endpoints send numbers as strings, and some send
/// only `expires_on`.
#[derive(Deserialize)]
struct TokenResponse {
    access_token: Secret,
    #[serde(default)]
    expires_in: Value,
    #[serde(default)]
    expires_on: Value,
}

impl TokenResponse {
    fn into_access_token(self, now: u64) -> AccessToken {
        let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
        let remaining_secs = number(&self.expires_on).map(|expiry| expiry.saturating_sub(now));
        let lifetime_secs = remaining_secs
            .into_iter()
            .chain(number(&self.expires_in))
            .min();
        AccessToken::new(
            self.access_token,
            lifetime_secs.unwrap_or(DEFAULT_LIFETIME_SECS),
        )
    }
}

/// Posts the `fields` of an OAuth 2.0 grant to the token endpoint at `url`. Empty fields are
/// omitted. `source_name` names the endpoint in errors.
pub(crate) async fn fetch_with_grant(
    source_name: &str,
    url: &str,
    fields: &[(&str, &str)],
    now: u64,
) -> Result<AccessToken, CredentialsError> {
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    let form = Serializer::new(String::new()).extend_pairs(fields).finish();
    let trust = ServerTrust::default();
    let content_type = "application/x-www-form-urlencoded";
    let request = OutboundRequest::post(url, &trust, content_type, form.into_bytes().into());
    let response: TokenResponse =
        fetch_json(source_name, request.with_retry(Retry::DEFAULT)).await?;
    Ok(response.into_access_token(now))
}

/// Gets a token from a metadata service, never through a proxy.
pub(crate) async fn fetch_from_metadata(
    source_name: &str,
    url: &str,
    (header, value): (&str, &str),
    now: u64,
) -> Result<AccessToken, CredentialsError> {
    let trust = ServerTrust::default();
    let request = OutboundRequest::get(url, &trust)
        .header(header, value)
        .no_proxy();
    let response: TokenResponse =
        fetch_json(source_name, request.with_retry(METADATA_RETRY)).await?;
    Ok(response.into_access_token(now))
}

/// Sends a request to a service that issues credentials, and parses its JSON response.
pub(crate) async fn fetch_json<T: DeserializeOwned>(
    source_name: &str,
    request: OutboundRequest<'_>,
) -> Result<T, CredentialsError> {
    let response = Box::pin(request.max_response_bytes(MAX_INPUT_BYTES).send()).await;
    let response = response.map_err(|error| Unavailable(format!("{source_name}: {error}")))?;
    if response.is_success() {
        let malformed = |_| Unavailable(format!("{source_name}: malformed response"));
        return external_json::decode(&response.body).map_err(malformed);
    }
    let reason = format!(
        "{source_name}: status {}{}",
        response.status,
        error_codes(&response.body)
    );
    Err(if response.is_transient() {
        Unavailable(reason)
    } else {
        Misconfigured(reason)
    })
}

/// The codes in an error response of Google or Azure, each after a comma. Descriptions are left
/// out, because they can quote the request.
pub fn error_codes(body: &[u8]) -> String {
    let body: Value = external_json::decode(body).unwrap_or_default();
    let is_code = |code: &&str| {
        code.len() <= 64
            && code
                .bytes()
                .all(|byte| byte.is_ascii_alphabetic() || byte == b'_')
    };
    let codes = ["/error", "/error/code", "/error/status"].into_iter();
    let codes = codes.filter_map(|pointer| body.pointer(pointer)?.as_str());
    let entra_code = body.pointer("/error_codes/0").and_then(Value::as_u64);
    codes
        .filter(is_code)
        .map(|code| format!(", {code}"))
        .chain(entra_code.map(|number| format!(", AADSTS{number}")))
        .collect()
}

/// Reads a credential or token file, and trims the surrounding white space.
pub(crate) async fn read_file(path: &str) -> Result<Secret, CredentialsError> {
    let read = async {
        // Opening a pipe would block.
        if !tokio::fs::metadata(path).await?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let mut text = Zeroizing::new(String::with_capacity(MAX_INPUT_BYTES));
        let file = tokio::fs::File::open(path).await?;
        file.take(MAX_INPUT_BYTES as u64)
            .read_to_string(&mut text)
            .await?;
        Ok(encoding::trimmed(&text).to_owned().into())
    };
    // A very long "path" may be the secret itself, such as a base64 key that was configured in
    // place of a file name, so the error omits it.
    let name = if path.len() <= 255 { path } else { "a file" };
    read.await
        .map_err(|error| Misconfigured(format!("reading {name} failed: {error}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_token_is_refreshed_before_it_expires() {
        for (mut response, fresh, usable) in [
            (json!({"expires_in": 3600}), 3300, 3585),
            (
                json!({"expires_in": "86400", "expires_on": "1120"}),
                60,
                105,
            ),
            (json!({"expires_on": 900}), 0, 0),
            (json!({}), 150, 285),
        ] {
            response["access_token"] = json!("t");
            let response: TokenResponse = serde_json::from_value(response).unwrap();
            let ages = response.into_access_token(1000).validity.max_ages();
            assert_eq!(
                (ages.fresh.as_secs(), ages.usable.as_secs()),
                (fresh, usable)
            );
        }
    }

    #[tokio::test]
    async fn a_token_is_cached_until_it_expires_or_is_invalidated() {
        let get = async |key: &str, text: &str, seconds| {
            let token = AccessToken::new(text.to_owned().into(), seconds);
            get_or_fetch(&["test", key], async { Ok(token) })
                .await
                .unwrap()
        };
        assert_eq!(get("a", "expired", 0).await.reveal(), "expired");
        let first = get("a", "first", 3600).await;
        assert_eq!(get("a", "second", 3600).await.reveal(), "first");
        assert_eq!(get("b", "other", 3600).await.reveal(), "other");
        first.invalidate();
        assert_eq!(get("a", "third", 3600).await.reveal(), "third");
        first.invalidate();
        assert_eq!(get("a", "fourth", 3600).await.reveal(), "third");
    }
}
