//! Reads header and query values that handlers need too.

use http::{HeaderMap, HeaderValue, header};
use zeroize::Zeroizing;

/// The first value of the header with this lower-case name.
///
/// A request has few headers, and most lookups are for absent ones, so a scan is faster than
/// parsing and hashing the name.
pub(crate) fn first_header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h HeaderValue> {
    headers.get(
        headers
            .keys()
            .find(|header_name| header_name.as_str() == name)?,
    )
}

/// The spellings of a boolean that Vault's clients use. An empty string is invalid.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    if text.is_empty() {
        return None;
    }
    strongroom_kit::fields::parse_bool(text)
}

/// The token from `X-Vault-Token`, or else from `Authorization: Bearer`.
pub(crate) fn client_token(headers: &HeaderMap) -> Option<Zeroizing<String>> {
    let vault_token = first_header(headers, "x-vault-token")
        .and_then(|value| value.to_str().ok())
        .filter(|value| !value.is_empty());
    // A proxy may have added a header with another scheme.
    let bearer = || {
        headers
            .get_all(header::AUTHORIZATION)
            .iter()
            .find_map(bearer_token)
    };
    vault_token
        .or_else(bearer)
        .map(|token| Zeroizing::new(token.to_owned()))
}

fn bearer_token(authorization: &HeaderValue) -> Option<&str> {
    let (scheme, token) = authorization.to_str().ok()?.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
}
