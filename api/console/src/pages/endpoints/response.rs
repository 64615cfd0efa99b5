//! Renders an API response: secret values masked, times and durations formatted.

use maud::{Markup, html};
use serde_json::{Map, Value};

use super::input::label;
use crate::{
    client::api::{Said, at, text_at},
    layout::{page, text},
    request::user::User,
};

/// Fields that hold a secret in any response, also after a prefix, as `client_token` does.
#[rustfmt::skip]
const SECRET_FIELDS: [&str; 20] = [
    "backup", "barcode", "bindpass", "code", "credentials", "jwt", "keys_base64", "otp", "password", "pem_bundle", "pin", "plaintext",
    "private_key", "random_bytes", "recovery_keys", "secret", "secret_id", "secret_key", "token", "unlock_key",
];
/// Fields that hold a secret only if the request's path contains this text. `*` is every field.
const SECRET_AT: [(&str, &str); 11] = [
    ("/creds/", "key"),
    ("/export/", "keys"),
    ("/byok-export/", "keys"),
    ("/new-eab", "key"),
    ("auth/token/lookup", "id"),
    ("sys/init", "keys"),
    ("sys/rekey", "keys"),
    ("sys/rotate/", "keys"),
    ("sys/wrapping/unwrap", "*"),
    ("/datakey/", "key"),
    ("/derive-key/", "key"),
];
/// Endings of the names of numeric fields that hold seconds.
const DURATIONS: [&str; 7] = [
    "ttl", "period", "duration", "interval", "leeway", "buffer", "window",
];
/// Endings of the names of numeric fields that hold a Unix time.
const TIMES: [&str; 4] = ["expiration", "_time", "not_after", "not_before"];

/// Whether a field of the response to a request for `path` is masked.
fn is_secret(path: &str, name: &str, value: &Value) -> bool {
    let has_secret_name = SECRET_FIELDS.iter().any(|secret| {
        let prefix = name.strip_suffix(secret);
        prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('_'))
    });
    let is_secret_here =
        |(part, field): &(&str, &str)| path.contains(part) && (*field == name || *field == "*");
    match value {
        _ if SECRET_AT.iter().any(is_secret_here) => true,
        // Such as `bind_secret_id`.
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
        _ if has_secret_name => true,
        Value::String(url) if name == "connection_url" && text::has_password(url) => true,
        Value::String(text) => looks_secret(text),
        Value::Array(items) => items.iter().any(|item| is_secret(path, "", item)),
        Value::Object(fields) => any_secret(path, fields),
    }
}

fn any_secret(path: &str, fields: &Map<String, Value>) -> bool {
    let mut fields = fields.iter().filter(|(_, value)| !is_empty(value));
    fields.any(|(name, value)| is_secret(path, name, value))
}

/// A private key, a token, a TOTP URL or a URL with a password, whatever its field is called.
fn looks_secret(text: &str) -> bool {
    let authority = text.split_once("://").map(|(_, rest)| rest);
    let user = authority.and_then(|rest| Some(rest.split('/').next()?.rsplit_once('@')?.0));
    let password = user.and_then(|user| Some(user.split_once(':')?.1));
    let prefixes = ["hvs.", "hvb.", "hvr.", "otpauth://"];
    text.contains("PRIVATE KEY-----")
        || prefixes.iter().any(|prefix| text.starts_with(prefix))
        || password.is_some_and(|password| password != "{{password}}")
}

fn parts(said: &Said) -> impl Iterator<Item = &Map<String, Value>> {
    let names = ["data", "auth", "wrap_info"].into_iter();
    names.filter_map(|name| at(&said.body, name).as_object())
}

/// Whether the response to a request for `path` has a masked field.
pub(super) fn has_secrets(said: &Said, path: &str) -> bool {
    parts(said).any(|part| any_secret(path, part))
}

/// A response whose secrets are recognized by field name and value alone.
pub(crate) fn answer(user: &User, said: &Said) -> Markup {
    answer_at(user, said, "")
}

/// The response to a request for `path`. The session's own token is left out: it would outlive the session.
pub(super) fn answer_at(user: &User, said: &Said, path: &str) -> Markup {
    let mut parts: Vec<_> = parts(said).cloned().collect();
    if parts.is_empty() {
        parts.extend(said.body.as_object().cloned());
    }
    for part in &mut parts {
        part.retain(|name, value| {
            *value != *user.session.token && !is_empty(value) && name != "warnings"
        });
    }
    let lease = text_at(&said.body, "lease_id");
    let ttl = at(&said.body, "lease_duration")
        .as_u64()
        .unwrap_or_default();
    html! {
        (page::warnings(&said.body))
        @for part in parts.iter().filter(|part| !part.is_empty()) {
            dl.facts.after { @for (name, value) in part { dt { (label(name)) } dd { (field(path, name, value)) } } }
        }
        @if !lease.is_empty() { p.soft.after { "Lease " span.path { (lease) } " expires in " (text::seconds(ttl)) "." } }
    }
}

pub(super) fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value == ""
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(Map::is_empty)
}

/// The value of one field.
pub(super) fn field(path: &str, name: &str, value: &Value) -> Markup {
    if is_secret(path, name, value) {
        return page::masked(name, &text::value(value));
    }
    let ends = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    let is_flat = |items: &[Value]| !items.iter().any(|item| item.is_object() || item.is_array());
    match (value, value.as_u64()) {
        (_, Some(seconds)) if ends(&DURATIONS) => html! { span.path { (text::duration(seconds)) } },
        // Anything before 2001 is not a time.
        (_, Some(seconds @ 1_000_000_000..)) if ends(&TIMES) => {
            text::moment(seconds.saturating_mul(1_000))
        }
        (Value::Bool(yes), _) => html! { @if *yes { "Yes" } @else { "No" } },
        (Value::Array(items), _) if is_flat(items) => {
            let lines: Vec<_> = items.iter().map(text::value).collect();
            html! { span.path.lines { (lines.join("\n")) } }
        }
        (Value::String(text), _) if text::millis(text).is_some() => text::time(text),
        (Value::Null | Value::Number(_) | Value::String(_), _) => {
            html! { span.path.lines data-copy[value.as_str().is_some_and(|text| text.len() > 16)] { (text::value(value)) } }
        }
        (Value::Array(_) | Value::Object(_), _) => {
            html! { pre.path.lines { (text::value(value)) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_recognized_by_name_path_and_value() {
        #[rustfmt::skip]
        let cases = [
            ("", "password", json!("x"), true),
            ("", "client_token", json!("x"), true),
            ("", "batch_results", json!([{ "plaintext": "x" }]), true),
            ("", "certificate", json!("-----BEGIN EC PRIVATE KEY-----"), true),
            ("", "url", json!("otpauth://totp/a?secret=x"), true),
            ("", "details", json!({ "url": "postgres://a:x@db/app" }), true),
            ("", "details", json!({ "connection_url": "host=db password=x" }), true),
            ("", "connection_url", json!("host=db password={{password}}"), false),
            ("transit/export/hmac-key/a", "keys", json!({ "1": "x" }), true),
            ("sys/wrapping/unwrap", "anything", json!(1234), true),
            ("transit/keys/a", "keys", json!({ "1": 5 }), false),
            ("", "url", json!("postgres://{{username}}:{{password}}@db/app"), false),
            ("", "url", json!("https://a:8200/b@c"), false),
            ("", "bind_secret_id", json!(true), false),
            ("", "secret_id_accessor", json!("x"), false),
            ("", "private_key_type", json!("ec"), false),
        ];
        for (path, name, value, expected) in cases {
            assert_eq!(is_secret(path, name, &value), expected, "{name}: {value}");
        }
    }
}
