//! Extracts a token's ID from the longer formats of Vault, in which imported tokens may be sent.
//!
//! The server-side consistent form is `hvs.` and the base64url of the protobuf message
//! `{1 version, 2 MAC, 3 {1 token ID, 2 index, 3 epoch}}`. The MAC is not checked: it only protects
//! the index and the epoch, which mean nothing here, and Vault also accepts the ID without it.
//!
//! A wrapping token can be a JWT whose `jti` is the ID. Its signature is not checked either:
//! whoever holds the JWT can read the ID.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL};
use serde::Deserialize;
use strongroom_kit::Secret;
use zeroize::Zeroizing;

use super::{SERVICE_PREFIX, TOKEN_LEN};

/// In characters. Vault's long tokens have at most 120.
const MAX_LONG_FORM_LEN: usize = 200;
const MAC_LEN: u8 = 32;
/// `{"alg":"ES512",`. The rest of the header depends on Vault's version.
const JWT_PREFIX: &str = "eyJhbGciOiJFUzUxMiIs";
/// In characters. Vault's JWTs have about 450.
const MAX_JWT_LEN: usize = 2048;

#[derive(Deserialize)]
struct WrappingTokenClaims {
    jti: Secret,
    r#type: String,
}

/// The token ID in a wrapping token in JWT format.
fn id_from_wrapping_jwt(jwt: &str) -> Option<Zeroizing<String>> {
    let (_header, rest) = jwt.split_once('.')?;
    let (claims, _signature) = rest.split_once('.')?;
    let claims = Zeroizing::new(BASE64_URL.decode(claims).ok()?);
    let claims: WrappingTokenClaims = serde_json::from_slice(&claims).ok()?;
    if claims.r#type != "wrapping" {
        return None;
    }
    Some(Zeroizing::new(claims.jti.reveal().to_owned()))
}

/// The token ID inside `token`, or `None` if `token` is not in a long form.
pub(super) fn extract_token_id(token: &str) -> Option<Zeroizing<String>> {
    if token.starts_with(JWT_PREFIX) && token.len() <= MAX_JWT_LEN {
        return id_from_wrapping_jwt(token);
    }

    if token.len() <= TOKEN_LEN || token.len() > MAX_LONG_FORM_LEN {
        return None;
    }
    let message = Zeroizing::new(
        BASE64_URL
            .decode(token.strip_prefix(SERVICE_PREFIX)?)
            .ok()?,
    );

    let signed = message.strip_prefix(&[0x08, 1, 0x12, MAC_LEN])?;
    let [0x1a, len, inner @ ..] = signed.get(usize::from(MAC_LEN)..)? else {
        return None;
    };
    let [0x0a, id_len, rest @ ..] = inner else {
        return None;
    };
    let id = std::str::from_utf8(rest.get(..usize::from(*id_len))?).ok()?;
    (inner.len() == usize::from(*len) && id.starts_with(SERVICE_PREFIX))
        .then(|| Zeroizing::new(id.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From a development server of Vault 2.0.1.
    const LONG: &str = "hvs.CAESINZ2R7gkcQgIQUp5eVTrP3W3w1A_wZ8H7FGyY2awq4WjGh4KHGh2cy5laGMyYXRWWVBYcXFCYUNDdGJobllXWmw";

    #[test]
    fn an_id_is_extracted_only_from_a_jwt_of_type_wrapping() {
        let header = BASE64_URL.encode(r#"{"alg":"ES512","kid":"","typ":"JWT"}"#);
        let jwt = |claims: &str| format!("{header}.{}.c2ln", BASE64_URL.encode(claims));
        let id = extract_token_id(&jwt(r#"{"addr":"","jti":"hvs.a","type":"wrapping"}"#));
        assert_eq!(id.unwrap().as_str(), "hvs.a");
        assert_eq!(
            extract_token_id(&jwt(r#"{"jti":"hvs.a","type":"other"}"#)),
            None
        );
        assert_eq!(extract_token_id(&jwt("[")), None);
    }

    #[test]
    fn no_id_is_extracted_from_a_short_truncated_or_extended_token() {
        let id = extract_token_id(LONG).unwrap();
        assert_eq!(id.as_str(), "hvs.ehc2atVYPXqqBaCCtbhnYWZl");
        assert_eq!(extract_token_id(&id), None);
        assert_eq!(extract_token_id(&format!("{LONG}A")), None);
        for end in 0..LONG.len() {
            assert_eq!(extract_token_id(&LONG[..end]), None, "{end}");
        }
    }
}
