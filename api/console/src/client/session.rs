//! The session cookie: the user's token, encrypted so that only nodes of the cluster can read it.
//!
//! Cookie: base64url of `salt 16 | nonce 12 | ciphertext | tag 16`. The salt is the session's ID.
//! The cookie is encrypted with AES-256-GCM under its own key, which every unsealed node derives
//! from the salt. Plaintext: `expires_at_ms u64 BE | kind u8 | token`.
//!
//! Invariants
//! - A session ends when it or its token expires, and at a successful logout, for every copy of the
//!   cookie ([`session_lifecycle`](super::session_lifecycle)). Until the feature level allows
//!   stored sessions there is one exception, [`SessionKind::UserSuppliedTokenWithoutMarker`].
//! - Scripts cannot read the cookie, and browsers do not send it with another site's form.

use aws_lc_rs::aead::{AES_256_GCM, Aad, Nonce, RandomizedNonceKey};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use http::{HeaderMap, HeaderValue, header};
use zeroize::Zeroizing;

use super::api::ConsoleApi;

/// The cookie's name over HTTPS. Because of the prefix `__Host-`, browsers accept it only from this
/// exact host.
pub(crate) const HTTPS_COOKIE_NAME: &str = "__Host-strongroom";
/// The cookie's name over plain HTTP, as on a development server.
pub(crate) const HTTP_COOKIE_NAME: &str = "strongroom";
/// Binds the ciphertext to its purpose.
const SESSION_COOKIE_AAD: &[u8] = b"strongroom-console-session/1";
/// Browsers do not store longer cookies.
const MAX_COOKIE_LEN: usize = 3_800;
/// The maximum number of sessions read from one request. A browser sends one cookie for HTTPS and
/// one for HTTP.
const MAX_SESSIONS: usize = 4;

/// How a session was created, which determines how it is closed. The first three kinds are used
/// only until the feature level allows stored sessions ([`ConsoleApi::stores_sessions`]).
///
/// A token from a login that cannot revoke itself, such as a batch token, is treated like one that
/// the user supplied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionKind {
    /// The token was issued for this session. A logout revokes it.
    DedicatedToken,
    /// The user logged in with a token that may also be used elsewhere. The session is open while
    /// its marker, an entry in the token's cubbyhole, exists.
    UserSuppliedToken,
    /// The user's token has no usable cubbyhole, and the console must not revoke it. Copies of the
    /// cookie work until they expire.
    UserSuppliedTokenWithoutMarker,
    /// The session is open while the server stores it. The token was issued for it.
    StoredDedicatedToken,
    /// The session is open while the server stores it. The console must not revoke the token.
    StoredUserSuppliedToken,
}

/// The contents of the session cookie.
#[derive(Clone)]
pub(crate) struct ConsoleSession {
    pub(crate) token: Zeroizing<String>,
    pub(crate) kind: SessionKind,
    /// Milliseconds since the Unix epoch.
    pub(crate) expires_at_ms: u64,
    /// Identifies the session, and is the salt of its cookie's key. For a stored session, the
    /// server generates it.
    pub(crate) id: [u8; 16],
}

impl ConsoleSession {
    /// A session with a random ID; `None` if the random number generator fails.
    pub(crate) fn new(token: &str, kind: SessionKind, expires_at_ms: u64) -> Option<Self> {
        Some(Self {
            token: Zeroizing::new(token.to_owned()),
            kind,
            expires_at_ms,
            id: generate_salt()?,
        })
    }

    /// The ID in base64url, as it appears in API requests and in the marker's path.
    pub(crate) fn encoded_id(&self) -> String {
        BASE64.encode(self.id)
    }

    /// The path of the marker of a [`SessionKind::UserSuppliedToken`] session.
    pub(crate) fn cubbyhole_marker_path(&self) -> String {
        format!("cubbyhole/console/{}", self.encoded_id())
    }

    /// The cookie's value.
    fn encrypt(&self, api: &dyn ConsoleApi) -> Option<String> {
        let kind = match self.kind {
            SessionKind::DedicatedToken => 0,
            SessionKind::UserSuppliedToken => 1,
            SessionKind::UserSuppliedTokenWithoutMarker => 2,
            SessionKind::StoredDedicatedToken => 3,
            SessionKind::StoredUserSuppliedToken => 4,
        };
        let expires_at_ms = self.expires_at_ms.to_be_bytes();
        let plaintext =
            Zeroizing::new([&expires_at_ms, [kind].as_slice(), self.token.as_bytes()].concat());
        let value = encrypt_value(api, SESSION_COOKIE_AAD, &self.id, plaintext)?;
        Some(value).filter(|value| value.len() <= MAX_COOKIE_LEN)
    }

    fn decrypt(api: &dyn ConsoleApi, value: &str) -> Option<Self> {
        let (salt, plaintext) = decrypt_value(api, SESSION_COOKIE_AAD, value)?;
        let (expires_at_ms, plaintext) = plaintext.split_first_chunk::<8>()?;
        let (kind, token) = plaintext.split_first()?;
        let session = Self {
            token: Zeroizing::new(std::str::from_utf8(token).ok()?.to_owned()),
            kind: match kind {
                0 => SessionKind::DedicatedToken,
                1 => SessionKind::UserSuppliedToken,
                2 => SessionKind::UserSuppliedTokenWithoutMarker,
                3 => SessionKind::StoredDedicatedToken,
                4 => SessionKind::StoredUserSuppliedToken,
                _ => return None,
            },
            expires_at_ms: u64::from_be_bytes(*expires_at_ms),
            id: salt,
        };
        (session.expires_at_ms > api.now_ms()).then_some(session)
    }

    /// The first unexpired session in a request's cookies. It may have been closed.
    pub(crate) fn from_headers(api: &dyn ConsoleApi, headers: &HeaderMap) -> Option<Self> {
        console_cookie_values(headers, "").find_map(|value| Self::decrypt(api, value))
    }

    /// The unexpired sessions in a request's cookies, at most [`MAX_SESSIONS`].
    pub(crate) fn all_from_headers(api: &dyn ConsoleApi, headers: &HeaderMap) -> Vec<Self> {
        let sessions =
            console_cookie_values(headers, "").filter_map(|value| Self::decrypt(api, value));
        sessions.take(MAX_SESSIONS).collect()
    }

    /// The `Set-Cookie` value for this session; `None` if the token is too long for a cookie, or
    /// this node is sealed.
    ///
    /// `headers` are the request's. Its `Origin` shows whether the browser uses HTTPS, even behind
    /// a proxy.
    pub(crate) fn set_cookie_header(
        &self,
        api: &dyn ConsoleApi,
        headers: &HeaderMap,
    ) -> Option<HeaderValue> {
        let value = self.encrypt(api)?;
        let (name, secure_attribute) = cookie_name_and_secure_attribute(headers);
        let cookie = format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{secure_attribute}");
        HeaderValue::from_str(&cookie).ok()
    }
}

/// The values of the cookies of this name.
pub(crate) fn cookie_values(headers: &HeaderMap, name: String) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(header::COOKIE).iter();
    let pairs = lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(';'));
    pairs.filter_map(move |pair| pair.trim().strip_prefix(name.as_str())?.strip_prefix('='))
}

/// The values of the console's cookie whose name ends with `suffix`.
///
/// Any host of the same domain can set the plain HTTP cookie, and so make a user work in the
/// attacker's session (session fixation). That cookie therefore comes last, and is ignored in
/// requests from a console page that was loaded over HTTPS.
pub(crate) fn console_cookie_values<'h>(
    headers: &'h HeaderMap,
    suffix: &str,
) -> impl Iterator<Item = &'h str> {
    let header_starts_with = |name: &str, prefix: &[u8]| {
        headers
            .get(name)
            .is_some_and(|value| value.as_bytes().starts_with(prefix))
    };
    let is_https = header_starts_with("origin", b"https:")
        || (header_starts_with("sec-fetch-site", b"same-origin")
            && header_starts_with("referer", b"https:"));
    let http_values =
        cookie_values(headers, format!("{HTTP_COOKIE_NAME}{suffix}")).filter(move |_| !is_https);
    cookie_values(headers, format!("{HTTPS_COOKIE_NAME}{suffix}")).chain(http_values)
}

/// Generates the random salt that identifies an encrypted value and from which its key is derived.
pub(crate) fn generate_salt() -> Option<[u8; 16]> {
    let mut salt = [0; 16];
    if aws_lc_rs::try_fips_mode().is_ok() {
        aws_lc_rs::rand::fill(&mut salt).ok()?;
    } else {
        getrandom::fill(&mut salt).ok()?;
    }
    Some(salt)
}

/// Encrypts `plaintext` so that only nodes of this cluster can read it, and only for the purpose
/// that `aad` names. `None` if this node is sealed.
pub(crate) fn encrypt_value(
    api: &dyn ConsoleApi,
    aad: &[u8],
    salt: &[u8; 16],
    mut plaintext: Zeroizing<Vec<u8>>,
) -> Option<String> {
    let key = api.cookie_key(salt)?;
    let key = RandomizedNonceKey::new(&AES_256_GCM, key.as_slice()).ok()?;
    let nonce = key
        .seal_in_place_append_tag(Aad::from(aad), &mut *plaintext)
        .ok()?;
    let ciphertext = [salt.as_slice(), nonce.as_ref(), plaintext.as_slice()].concat();
    Some(BASE64.encode(ciphertext))
}

/// Decrypts the output of [`encrypt_value`], and returns the salt and the plaintext.
pub(crate) fn decrypt_value(
    api: &dyn ConsoleApi,
    aad: &[u8],
    value: &str,
) -> Option<([u8; 16], Zeroizing<Vec<u8>>)> {
    let ciphertext = BASE64.decode(value).ok()?;
    let (salt, ciphertext) = ciphertext.split_first_chunk::<16>()?;
    let (nonce, ciphertext) = ciphertext.split_first_chunk::<12>()?;
    let key = api.cookie_key(salt)?;
    let key = RandomizedNonceKey::new(&AES_256_GCM, key.as_slice()).ok()?;
    let mut plaintext = Zeroizing::new(ciphertext.to_vec());
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let len = key
        .open_in_place(nonce, Aad::from(aad), &mut plaintext)
        .ok()?
        .len();
    plaintext.truncate(len);
    Some((*salt, plaintext))
}

/// The `Set-Cookie` value that deletes the session cookie.
pub(crate) fn clear_cookie_header(headers: &HeaderMap) -> Option<HeaderValue> {
    let (name, secure_attribute) = cookie_name_and_secure_attribute(headers);
    let cookie = format!("{name}=; Path=/; Max-Age=0; HttpOnly; SameSite=Lax{secure_attribute}");
    HeaderValue::from_str(&cookie).ok()
}

/// The cookie's name, and its `Secure` attribute unless the request's origin is plain HTTP.
pub(crate) fn cookie_name_and_secure_attribute(
    headers: &HeaderMap,
) -> (&'static str, &'static str) {
    let origin = headers
        .get(header::ORIGIN)
        .and_then(|origin| origin.to_str().ok());
    match origin.is_some_and(|origin| origin.starts_with("http://")) {
        true => (HTTP_COOKIE_NAME, ""),
        false => (HTTPS_COOKIE_NAME, "; Secure"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MockConsoleApi;

    fn set_cookie_and_request_headers(
        session: &ConsoleSession,
        api: &dyn ConsoleApi,
        origin: &'static str,
    ) -> (String, HeaderMap) {
        let origin = HeaderMap::from_iter([(header::ORIGIN, HeaderValue::from_static(origin))]);
        let cookie = session.set_cookie_header(api, &origin).unwrap();
        let cookie = cookie.to_str().unwrap().to_owned();
        let pair = cookie.split(';').next().unwrap();
        let value = format!("other=1; {pair}").parse().unwrap();
        (cookie, HeaderMap::from_iter([(header::COOKIE, value)]))
    }

    #[test]
    fn a_session_round_trips_through_its_cookie() {
        let api = MockConsoleApi::default();
        for kind in [
            SessionKind::DedicatedToken,
            SessionKind::UserSuppliedToken,
            SessionKind::UserSuppliedTokenWithoutMarker,
            SessionKind::StoredDedicatedToken,
            SessionKind::StoredUserSuppliedToken,
        ] {
            let session = ConsoleSession::new("hvs.secret", kind, 1_000).unwrap();
            let (cookie, headers) = set_cookie_and_request_headers(&session, &api, "https://a");
            assert!(cookie.starts_with("__Host-strongroom="));
            assert!(cookie.ends_with("; Path=/; HttpOnly; SameSite=Lax; Secure"));
            assert!(!cookie.contains("secret"));
            let decrypted = ConsoleSession::from_headers(&api, &headers).unwrap();
            assert_eq!(*decrypted.token, "hvs.secret");
            assert_eq!(
                (decrypted.kind, decrypted.expires_at_ms, decrypted.id),
                (kind, 1_000, session.id)
            );
        }
        let session = ConsoleSession::new("t", SessionKind::DedicatedToken, 1_000).unwrap();
        assert!(
            set_cookie_and_request_headers(&session, &api, "http://a")
                .0
                .starts_with("strongroom=")
        );
    }

    #[test]
    fn modified_expired_and_oversized_cookies_are_rejected() {
        let api = MockConsoleApi::default();
        let session =
            ConsoleSession::new("hvs.secret", SessionKind::DedicatedToken, 1_000).unwrap();
        let ciphertext = session.encrypt(&api).unwrap();
        assert!(ConsoleSession::decrypt(&api, &ciphertext).is_some());
        let bytes = BASE64.decode(&ciphertext).unwrap();
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert!(
                ConsoleSession::decrypt(&api, &BASE64.encode(changed)).is_none(),
                "{index}"
            );
            assert!(ConsoleSession::decrypt(&api, &BASE64.encode(&bytes[..index])).is_none());
        }
        let expired = ConsoleSession::new("hvs.secret", SessionKind::DedicatedToken, 0).unwrap();
        assert!(ConsoleSession::decrypt(&api, &expired.encrypt(&api).unwrap()).is_none());
        let long =
            ConsoleSession::new(&"x".repeat(4_000), SessionKind::DedicatedToken, 1_000).unwrap();
        assert!(long.encrypt(&api).is_none());
    }
}
