//! Who is logged in: a token in a cookie that only nodes of the cluster can open.
//!
//! Cookie: base64url of `salt 16 | nonce 12 | ciphertext | tag 16`, AES-256-GCM under a key of its own, which every unsealed node makes
//! of the salt. Inside: `until u64 BE, ms | kind u8 | token`.
//!
//! Invariants
//! - A session ends with its token, at its own time, and at logout, whoever has a copy of the cookie then ([`lifecycle`](super::lifecycle)).
//!   At feature level 1 there is one exception, [`Kind::Unmarked`].
//! - No script reads the cookie, and no other site's form brings it along.

use aws_lc_rs::aead::{AES_256_GCM, Aad, Nonce, RandomizedNonceKey};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use http::{HeaderMap, HeaderValue, header};
use zeroize::Zeroizing;

use super::api::Api;

/// Over HTTPS. The prefix has browsers refuse it from anybody but this very host.
pub(crate) const SECURE: &str = "__Host-strongroom";
/// Over plain HTTP, as of a development server.
pub(crate) const PLAIN: &str = "strongroom";
/// Binds the ciphertext to what it is for.
const PURPOSE: &[u8] = b"strongroom-console-session/1";
/// Browsers keep no longer cookies.
const LONGEST: usize = 3_800;
/// Sessions that are read from one request; a browser sends one cookie for HTTPS and one for HTTP.
const MAX_SESSIONS: usize = 4;

/// How a session came to be, which says how it ends. The first three are created only at feature level 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Its token was made for it.
    Own,
    /// Its token is used elsewhere too. It is open while there is a mark in the token's cubbyhole.
    Lent,
    /// Its token has no cubbyhole to use, and is not the console's to revoke: copies of the cookie end by time only.
    Unmarked,
    /// It is open while the server stores it. Its token was made for it.
    StoredOwn,
    /// It is open while the server stores it. Its token is not the console's to revoke.
    StoredLent,
}

/// What the cookie holds.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) token: Zeroizing<String>,
    pub(crate) kind: Kind,
    /// Milliseconds since the Unix epoch.
    pub(crate) until: u64,
    /// Names it; the server generates that of a stored session.
    pub(crate) salt: [u8; 16],
}

impl Session {
    /// A new one.
    pub(crate) fn new(token: &str, kind: Kind, until: u64) -> Option<Self> {
        Some(Self {
            token: Zeroizing::new(token.to_owned()),
            kind,
            until,
            salt: salt()?,
        })
    }

    /// What the server knows it by.
    pub(crate) fn id(&self) -> String {
        BASE64.encode(self.salt)
    }

    /// Where the mark of a [`Kind::Lent`] session is.
    pub(crate) fn mark(&self) -> String {
        format!("cubbyhole/console/{}", self.id())
    }

    /// The cookie's value.
    fn seal(&self, api: &dyn Api) -> Option<String> {
        let kind = match self.kind {
            Kind::Own => 0,
            Kind::Lent => 1,
            Kind::Unmarked => 2,
            Kind::StoredOwn => 3,
            Kind::StoredLent => 4,
        };
        let until = self.until.to_be_bytes();
        let text = Zeroizing::new([&until, [kind].as_slice(), self.token.as_bytes()].concat());
        let value = seal(api, PURPOSE, &self.salt, text)?;
        Some(value).filter(|value| value.len() <= LONGEST)
    }

    fn open(api: &dyn Api, value: &str) -> Option<Self> {
        let (salt, text) = open(api, PURPOSE, value)?;
        let (until, text) = text.split_first_chunk::<8>()?;
        let (kind, token) = text.split_first()?;
        let session = Self {
            token: Zeroizing::new(std::str::from_utf8(token).ok()?.to_owned()),
            kind: match kind {
                0 => Kind::Own,
                1 => Kind::Lent,
                2 => Kind::Unmarked,
                3 => Kind::StoredOwn,
                4 => Kind::StoredLent,
                _ => return None,
            },
            until: u64::from_be_bytes(*until),
            salt,
        };
        (session.until > api.now_ms()).then_some(session)
    }

    /// The session that a request's cookies say. It may have been closed.
    pub(crate) fn of(api: &dyn Api, headers: &HeaderMap) -> Option<Self> {
        ours(headers, "").find_map(|value| Self::open(api, value))
    }

    /// All sessions that a request's cookies say.
    pub(crate) fn all_of(api: &dyn Api, headers: &HeaderMap) -> Vec<Self> {
        let sessions = ours(headers, "").filter_map(|value| Self::open(api, value));
        sessions.take(MAX_SESSIONS).collect()
    }

    /// The header that gives the browser the cookie; `None`: the token is too long for one, or this node is sealed.
    ///
    /// `headers` are those of the request, whose `Origin` says how the browser reaches this server, whatever stands between.
    pub(crate) fn cookie(&self, api: &dyn Api, headers: &HeaderMap) -> Option<HeaderValue> {
        let value = self.seal(api)?;
        let (name, secure) = name(headers);
        let text = format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{secure}");
        HeaderValue::from_str(&text).ok()
    }
}

/// The values of the cookies of this name.
pub(crate) fn cookies(headers: &HeaderMap, name: String) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(header::COOKIE).iter();
    let pairs = lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(';'));
    pairs.filter_map(move |pair| pair.trim().strip_prefix(name.as_str())?.strip_prefix('='))
}

/// The values of our cookie whose name ends with `suffix`. Any host of the same domain can set the plain one, and so slip its own session
/// under somebody: it comes last, and does not count for what comes from a page of ours that was loaded by HTTPS.
pub(crate) fn ours<'h>(headers: &'h HeaderMap, suffix: &str) -> impl Iterator<Item = &'h str> {
    let begins = |name: &str, with: &[u8]| {
        headers
            .get(name)
            .is_some_and(|value| value.as_bytes().starts_with(with))
    };
    let is_https = begins("origin", b"https:")
        || (begins("sec-fetch-site", b"same-origin") && begins("referer", b"https:"));
    let plain = cookies(headers, format!("{PLAIN}{suffix}")).filter(move |_| !is_https);
    cookies(headers, format!("{SECURE}{suffix}")).chain(plain)
}

/// Random bytes that name something sealed, and make its key.
pub(crate) fn salt() -> Option<[u8; 16]> {
    let mut salt = [0; 16];
    if aws_lc_rs::try_fips_mode().is_ok() {
        aws_lc_rs::rand::fill(&mut salt).ok()?;
    } else {
        getrandom::fill(&mut salt).ok()?;
    }
    Some(salt)
}

/// Encrypts `text` so that only nodes of this cluster can read it, for `purpose` and nothing else. `None`: this node is sealed.
pub(crate) fn seal(
    api: &dyn Api,
    purpose: &[u8],
    salt: &[u8; 16],
    mut text: Zeroizing<Vec<u8>>,
) -> Option<String> {
    let key = api.cookie_key(salt)?;
    let key = RandomizedNonceKey::new(&AES_256_GCM, key.as_slice()).ok()?;
    let nonce = key
        .seal_in_place_append_tag(Aad::from(purpose), &mut *text)
        .ok()?;
    let sealed = [salt.as_slice(), nonce.as_ref(), text.as_slice()].concat();
    Some(BASE64.encode(sealed))
}

/// The salt and the text of what [`seal`] gave.
pub(crate) fn open(
    api: &dyn Api,
    purpose: &[u8],
    value: &str,
) -> Option<([u8; 16], Zeroizing<Vec<u8>>)> {
    let sealed = BASE64.decode(value).ok()?;
    let (salt, sealed) = sealed.split_first_chunk::<16>()?;
    let (nonce, sealed) = sealed.split_first_chunk::<12>()?;
    let key = api.cookie_key(salt)?;
    let key = RandomizedNonceKey::new(&AES_256_GCM, key.as_slice()).ok()?;
    let mut text = Zeroizing::new(sealed.to_vec());
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let len = key
        .open_in_place(nonce, Aad::from(purpose), &mut text)
        .ok()?
        .len();
    text.truncate(len);
    Some((*salt, text))
}

/// The header that takes the cookie away.
pub(crate) fn no_cookie(headers: &HeaderMap) -> Option<HeaderValue> {
    let (name, secure) = name(headers);
    let text = format!("{name}=; Path=/; Max-Age=0; HttpOnly; SameSite=Lax{secure}");
    HeaderValue::from_str(&text).ok()
}

/// What the cookie is called, and its attribute `Secure` if it has one.
pub(crate) fn name(headers: &HeaderMap) -> (&'static str, &'static str) {
    let origin = headers
        .get(header::ORIGIN)
        .and_then(|origin| origin.to_str().ok());
    match origin.is_some_and(|origin| origin.starts_with("http://")) {
        true => (PLAIN, ""),
        false => (SECURE, "; Secure"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Canned;

    fn given(session: &Session, api: &dyn Api, origin: &'static str) -> (String, HeaderMap) {
        let origin = HeaderMap::from_iter([(header::ORIGIN, HeaderValue::from_static(origin))]);
        let cookie = session.cookie(api, &origin).unwrap();
        let cookie = cookie.to_str().unwrap().to_owned();
        let pair = cookie.split(';').next().unwrap();
        let value = format!("other=1; {pair}").parse().unwrap();
        (cookie, HeaderMap::from_iter([(header::COOKIE, value)]))
    }

    #[test]
    fn a_cookie_gives_the_session_back() {
        let api = Canned::default();
        for kind in [
            Kind::Own,
            Kind::Lent,
            Kind::Unmarked,
            Kind::StoredOwn,
            Kind::StoredLent,
        ] {
            let session = Session::new("hvs.secret", kind, 1_000).unwrap();
            let (cookie, headers) = given(&session, &api, "https://a");
            assert!(cookie.starts_with("__Host-strongroom="));
            assert!(cookie.ends_with("; Path=/; HttpOnly; SameSite=Lax; Secure"));
            assert!(!cookie.contains("secret"));
            let back = Session::of(&api, &headers).unwrap();
            assert_eq!(*back.token, "hvs.secret");
            assert_eq!(
                (back.kind, back.until, back.salt),
                (kind, 1_000, session.salt)
            );
        }
        let session = Session::new("t", Kind::Own, 1_000).unwrap();
        assert!(
            given(&session, &api, "http://a")
                .0
                .starts_with("strongroom=")
        );
    }

    #[test]
    fn a_cookie_that_was_changed_or_is_over_is_none() {
        let api = Canned::default();
        let session = Session::new("hvs.secret", Kind::Own, 1_000).unwrap();
        let sealed = session.seal(&api).unwrap();
        assert!(Session::open(&api, &sealed).is_some());
        let bytes = BASE64.decode(&sealed).unwrap();
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert!(
                Session::open(&api, &BASE64.encode(changed)).is_none(),
                "{index}"
            );
            assert!(Session::open(&api, &BASE64.encode(&bytes[..index])).is_none());
        }
        let over = Session::new("hvs.secret", Kind::Own, 0).unwrap();
        assert!(Session::open(&api, &over.seal(&api).unwrap()).is_none());
        let long = Session::new(&"x".repeat(4_000), Kind::Own, 1_000).unwrap();
        assert!(long.seal(&api).is_none());
    }
}
