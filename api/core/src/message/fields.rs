//! Reads header and query values that handlers need too.

use http::{HeaderMap, HeaderValue, header};
use zeroize::Zeroizing;

/// The first value of the header with this lower-case name.
///
/// A request has few headers, and most that are asked for are absent: a scan is quicker than parsing and hashing the name.
pub(crate) fn first_header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h HeaderValue> {
    headers.get(
        headers
            .keys()
            .find(|header_name| header_name.as_str() == name)?,
    )
}

/// The spellings of a boolean that Vault's clients use.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// The token, from Vault's header or a bearer authorisation.
pub(crate) fn client_token(headers: &HeaderMap) -> Option<Zeroizing<String>> {
    let vault_token = first_header(headers, "x-vault-token")
        .and_then(|value| value.to_str().ok())
        .filter(|value| !value.is_empty());
    let bearer = || {
        let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
        let (scheme, token) = value.split_once(' ')?;
        scheme
            .eq_ignore_ascii_case("bearer")
            .then(|| token.trim())
            .filter(|token| !token.is_empty())
    };
    vault_token
        .or_else(bearer)
        .map(|token| Zeroizing::new(token.to_owned()))
}
