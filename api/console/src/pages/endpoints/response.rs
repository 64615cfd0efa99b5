//! Renders an API response: secret values masked, times and durations formatted.

use maud::{Html, html};
use serde_json::{Map, Value};
use strongroom_responses::envelope::field_names;

use super::input::field_label;
use crate::{
    client::api::{ApiResponse, json_field, json_str},
    layout::{page, text},
    request::user::ConsoleUser,
};

/// Fields that hold a secret in any response, also with a prefix in their name, such as
/// `client_token`.
#[rustfmt::skip]
const SECRET_FIELDS: [&str; 20] = [
    "backup", "barcode", "bindpass", "code", "credentials", "jwt", "keys_base64", "otp", "password",
    "pem_bundle", "pin", "plaintext", "private_key", "random_bytes", "recovery_keys", "secret",
    "secret_id", "secret_key", "token", "unlock_key",
];
/// Fields that hold a secret only if the request's path contains this text. `*` is every field.
const SECRET_FIELDS_BY_PATH: [(&str, &str); 12] = [
    ("/creds/", "key"),
    ("/export/", "keys"),
    ("/byok-export/", "keys"),
    ("/new-eab", "key"),
    ("auth/token/lookup", "id"),
    ("sys/init", "keys"),
    ("sys/rekey", "keys"),
    ("sys/rotate/", "keys"),
    ("sys/control-group/complete", "*"),
    ("sys/wrapping/unwrap", "*"),
    ("/datakey/", "key"),
    ("/derive-key/", "key"),
];
/// Endings of the names of numeric fields that hold seconds.
const DURATION_SUFFIXES: [&str; 7] = [
    "ttl", "period", "duration", "interval", "leeway", "buffer", "window",
];
/// Endings of the names of numeric fields that hold a Unix time.
const TIME_SUFFIXES: [&str; 4] = ["expiration", "_time", "not_after", "not_before"];

/// Whether a field of the response to a request for `path` is masked.
fn is_secret(path: &str, name: &str, value: &Value) -> bool {
    let has_secret_name = SECRET_FIELDS.iter().any(|secret| {
        let prefix = name.strip_suffix(secret);
        prefix.is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('_'))
    });
    let is_secret_for_path = |(path_fragment, field): &(&str, &str)| {
        path.contains(path_fragment) && (*field == name || *field == "*")
    };
    match value {
        _ if SECRET_FIELDS_BY_PATH.iter().any(is_secret_for_path) => true,
        // Such as `bind_secret_id`.
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
        _ if has_secret_name => true,
        Value::String(url) if name == "connection_url" && text::has_password_parameter(url) => true,
        Value::String(text) => looks_secret(text),
        Value::Array(items) => items.iter().any(|item| is_secret(path, "", item)),
        Value::Object(fields) => has_secret_field(path, fields),
    }
}

fn has_secret_field(path: &str, fields: &Map<String, Value>) -> bool {
    let mut fields = fields.iter().filter(|(_, value)| !is_empty(value));
    fields.any(|(name, value)| is_secret(path, name, value))
}

/// A private key, a token, a TOTP URL or a URL with a password, whatever its field is called.
fn looks_secret(text: &str) -> bool {
    let authority = text.split_once("://").map(|(_, rest)| rest);
    let userinfo = authority.and_then(|rest| Some(rest.split('/').next()?.rsplit_once('@')?.0));
    let password = userinfo.and_then(|userinfo| Some(userinfo.split_once(':')?.1));
    let prefixes = ["hvs.", "hvb.", "hvr.", "otpauth://"];
    text.contains("PRIVATE KEY-----")
        || prefixes.iter().any(|prefix| text.starts_with(prefix))
        || password.is_some_and(|password| password != "{{password}}")
}

fn response_sections(response: &ApiResponse) -> impl Iterator<Item = &Map<String, Value>> {
    let names = [field_names::DATA, field_names::AUTH, field_names::WRAP_INFO].into_iter();
    names.filter_map(|name| json_field(&response.body, name).as_object())
}

/// Whether the response to a request for `path` has a masked field.
pub(super) fn has_secrets(response: &ApiResponse, path: &str) -> bool {
    response_sections(response).any(|section| has_secret_field(path, section))
}

/// A response whose secrets are recognized by field name and value alone.
pub(crate) fn render_response(user: &ConsoleUser, response: &ApiResponse) -> Html {
    render_response_for_path(user, response, "")
}

/// The response to a request for `path`. A field that holds the session's own token is left out,
/// because the token may outlive the session.
pub(super) fn render_response_for_path(
    user: &ConsoleUser,
    response: &ApiResponse,
    path: &str,
) -> Html {
    let mut sections: Vec<_> = response_sections(response).cloned().collect();
    if sections.is_empty() {
        sections.extend(response.body.as_object().cloned());
    }
    for section in &mut sections {
        section.retain(|name, value| {
            *value != *user.session.token && !is_empty(value) && name != field_names::WARNINGS
        });
    }

    let lease_id = json_str(&response.body, field_names::LEASE_ID);
    let ttl = json_field(&response.body, field_names::LEASE_DURATION)
        .as_u64()
        .unwrap_or_default();

    html! {
        (page::warnings(&response.body))
        @for section in sections.iter().filter(|section| !section.is_empty()) {
            dl.properties.gap-above {
                @for (name, value) in section {
                    dt { (field_label(name)) } dd { (render_value(path, name, value)) }
                }
            }
        }
        @if !lease_id.is_empty() {
            p.muted.gap-above {
                "Lease " span.mono { (lease_id) } " expires in "
                (text::format_rounded_duration(ttl)) "."
            }
        }
    }
}

pub(super) fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value == ""
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(Map::is_empty)
}

/// The value of one field.
pub(super) fn render_value(path: &str, name: &str, value: &Value) -> Html {
    if is_secret(path, name, value) {
        return page::masked_value(name, &text::format_value(value));
    }

    let has_suffix = |suffixes: &[&str]| suffixes.iter().any(|suffix| name.ends_with(suffix));
    let is_flat = |items: &[Value]| !items.iter().any(|item| item.is_object() || item.is_array());
    match (value, value.as_u64()) {
        (_, Some(seconds)) if has_suffix(&DURATION_SUFFIXES) => {
            html! { span.mono { (text::format_exact_duration(seconds)) } }
        }
        // A smaller number, which would be a date before 2001, is not shown as a time.
        (_, Some(seconds @ 1_000_000_000..)) if has_suffix(&TIME_SUFFIXES) => {
            text::render_unix_ms(seconds.saturating_mul(1_000))
        }
        (Value::Bool(flag), _) => html! { @if *flag { "Yes" } @else { "No" } },
        (Value::Array(items), _) if is_flat(items) => {
            let lines: Vec<_> = items.iter().map(text::format_value).collect();
            html! { span.mono.multiline { (lines.join("\n")) } }
        }
        (Value::String(text), _) if text::parse_unix_ms(text).is_some() => text::render_time(text),
        (Value::Null | Value::Number(_) | Value::String(_), _) => {
            html! {
                span.mono.multiline data-copy[value.as_str().is_some_and(|text| text.len() > 16)] {
                    (text::format_value(value))
                }
            }
        }
        (Value::Array(_) | Value::Object(_), _) => {
            html! { pre.mono.multiline { (text::format_value(value)) } }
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
