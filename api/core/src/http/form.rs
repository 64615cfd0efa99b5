//! Form-encoded text: query strings, and request bodies sent by `curl -d key=value`.
//!
//! `curl -d` labels every body as a form, JSON included, so the content decides. Almost any text is
//! a valid form with one long field name. Read that way, a request would run without its
//! parameters, and the audit log, which hashes values but not names, would hold the whole body in
//! clear text. So a body is a form only if it cannot be JSON with a syntax error.

use std::borrow::Cow;

use serde_json::{Map, Value};

use crate::message::error::ApiError;

/// The parameters of a query string. One that is not valid UTF-8 is left out.
pub(super) fn parse_query(text: &str) -> Vec<(String, String)> {
    pairs(text)
        .filter_map(|(name, value)| {
            Some((
                percent_decode(name)?,
                percent_decode(value.unwrap_or_default())?,
            ))
        })
        .collect()
}

/// Whether a body that is labelled as a form goes to the JSON parser instead.
pub(super) fn is_json(body: &[u8]) -> bool {
    matches!(
        body.trim_ascii(),
        [] | [b'{' | b'[' | b'"', ..] | b"null" | b"true" | b"false"
    )
}

/// The fields of a form body. The values of a repeated field are joined with commas, as in Vault.
pub(super) fn parse_fields(text: &str) -> Result<Map<String, Value>, ApiError> {
    let mut fields = Map::new();
    for (position, (name, value)) in (1..).zip(pairs(text.trim_ascii_start())) {
        let invalid = |cause: &str| {
            ApiError::BadRequest(format!(
                "the request body is neither a JSON object nor a form: field {position} {cause}"
            ))
        };
        // Ignores the line break at the end of a file.
        let name = value.map_or(name.trim_ascii_end(), |_| name);
        if name.is_empty() && value.is_none() {
            continue;
        }
        let (Some(decoded), Some(text)) = (
            percent_decode(name),
            percent_decode(value.unwrap_or_default()),
        ) else {
            return Err(invalid("is not valid UTF-8"));
        };

        // Text that is not a form is recognized by its first field.
        let is_first = position == 1;
        if is_first && value.is_none() && !is_flag(name) {
            return Err(invalid("has no \"=\""));
        }
        if !is_field_name(name) || (is_first && name.contains(['{', '}'])) || is_json_text(&decoded)
        {
            return Err(invalid(
                "has braces, quotes, control characters or surrounding white space in its name",
            ));
        }

        match fields.get_mut(&decoded) {
            Some(Value::String(joined)) => {
                joined.push(',');
                joined.push_str(&text);
            }
            Some(_) | None => {
                fields.insert(decoded, Value::String(text));
            }
        }
    }
    Ok(fields)
}

/// Names and values, still percent-encoded.
fn pairs(text: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    text.split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| match pair.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (pair, None),
        })
}

fn percent_decode(text: &str) -> Option<String> {
    percent_encoding::percent_decode_str(&text.replace('+', " "))
        .decode_utf8()
        .ok()
        .map(Cow::into_owned)
}

/// Whether `name` may appear without a value, as in `curl -d force`. Excludes what a script prints
/// for a variable that it failed to set.
fn is_flag(name: &str) -> bool {
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let unset = ["null", "nil", "none", "undefined", "nan"];
    name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.bytes().all(is_name)
        && !unset.iter().any(|word| name.eq_ignore_ascii_case(word))
}

/// Whether `encoded` can be the name of a form field. A form encoder escapes all of the rejected
/// characters, so only other kinds of text have them.
fn is_field_name(encoded: &str) -> bool {
    let is_forbidden = |c: char| c.is_control() || matches!(c, '"' | '“' | '”');
    encoded.trim() == encoded
        && !encoded.starts_with('\'')
        && !encoded.contains(is_forbidden)
        && !encoded.contains(": ")
}

/// Whether the name of a field is really a JSON text that the client has form-encoded.
fn is_json_text(decoded: &str) -> bool {
    let is_prefix = |c: char| c.is_whitespace() || matches!(c, '\'' | '"' | '\u{feff}');
    decoded
        .trim_start_matches(is_prefix)
        .starts_with(['{', '['])
}
