//! Printing what the server answered: one field, a table, or the whole as JSON or YAML.

use serde::Serialize;
use serde_json::{Value, json};

use super::{
    Context, Failure,
    output::{Format, Ordered, human_seconds, key_values, plain, structured},
};

/// What Vault's command line keeps of an answer, in its order.
const ENVELOPE: &[&str] = &[
    "request_id",
    "lease_id",
    "lease_duration",
    "renewable",
    "data",
    "warnings",
];

const AUTH: &[&str] = &[
    "client_token",
    "accessor",
    "policies",
    "token_policies",
    "identity_policies",
    "metadata",
    "orphan",
    "entity_id",
    "lease_duration",
    "renewable",
    "mfa_requirement",
];

const WRAP_INFO: &[&str] = &[
    "token",
    "accessor",
    "ttl",
    "creation_time",
    "creation_path",
    "wrapped_accessor",
];

/// Of a warning, characters.
const WIDTH: usize = 78;

/// The answer in the order Vault's command line prints it; `auth` and `wrap_info` only when there.
pub(crate) fn envelope(answer: &Value) -> Ordered {
    let mut fields = Ordered::default();
    for name in ENVELOPE {
        fields.push(name, answer.get(name).cloned().unwrap_or_default());
    }
    for name in ["auth", "wrap_info"] {
        if let Some(value) = answer.get(name).filter(|value| !value.is_null()) {
            let mut value = value.clone();
            if let Some(auth) = value.as_object_mut().filter(|_| *name == *"auth") {
                auth.entry("identity_policies").or_insert(Value::Null);
            }
            fields.push(name, value);
        }
    }
    fields.arrange("auth", AUTH);
    fields.arrange("wrap_info", WRAP_INFO);
    fields
}

/// Whether there is anything to print: Vault takes an answer without data and warnings for none.
pub(crate) fn is_empty(answer: &Value) -> bool {
    ["data", "warnings", "auth", "wrap_info"]
        .iter()
        .all(|name| answer.get(name).is_none_or(Value::is_null))
}

/// Puts a response that has no envelope, such as that of `identity/oidc/introspect`, into one: its fields become the data.
pub(crate) fn with_envelope(response: Value) -> Value {
    let is_bare = response.as_object().is_some_and(|fields| {
        let has = |name: &&str| fields.contains_key(*name);
        !["request_id", "lease_id", "data", "auth", "wrap_info"]
            .iter()
            .any(has)
            && fields
                .keys()
                .any(|name| name != "errors" && name != "warnings")
    });
    if !is_bare {
        return response;
    }
    json!({
        "request_id": "",
        "lease_id": "",
        "lease_duration": 0,
        "renewable": false,
        "warnings": response.get("warnings"),
        "data": response,
    })
}

/// Prints an answer as the flags ask.
///
/// # Errors
/// The field is not there.
pub(crate) fn print(cx: &mut Context<'_>, answer: &Value) -> Result<(), Failure> {
    if let Some(field) = cx.field.clone() {
        return print_field(cx, answer, &field);
    }
    match cx.format {
        Format::Table => {
            print_warnings(cx, answer);
            let pairs = rows(answer);
            if !pairs.is_empty() {
                cx.print(&key_values(&pairs))?;
            }
            Ok(())
        }
        format @ (Format::Json | Format::Yaml) => cx.print(&structured(&envelope(answer), format)),
    }
}

/// Warnings go to standard error, so that a table can still be read by a program.
pub(crate) fn print_warnings(cx: &mut Context<'_>, answer: &Value) {
    let warnings = answer.get("warnings").and_then(Value::as_array);
    let Some(warnings) = warnings.filter(|warnings| !warnings.is_empty()) else {
        return;
    };
    cx.complain("WARNING! The following warnings were returned from the server:\n");
    for warning in warnings {
        cx.complain(&format!("{}\n", wrapped(&plain(warning))));
    }
}

/// An item of a list, in lines of at most [`WIDTH`] characters.
fn wrapped(text: &str) -> String {
    let mut lines = vec!["  *".to_owned()];
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            Some(_) | None => lines.push(format!("  {word}")),
        }
    }
    lines.join("\n")
}

/// One field of the data, or of the lease, the authentication or the wrapping.
///
/// # Errors
/// It is not there.
pub(crate) fn print_field(
    cx: &mut Context<'_>,
    answer: &Value,
    field: &str,
) -> Result<(), Failure> {
    let found = match field {
        "wrapping_token" => answer.pointer("/wrap_info/token"),
        "wrapping_accessor" => answer.pointer("/wrap_info/accessor"),
        "token" => answer.pointer("/auth/client_token"),
        "token_accessor" => answer.pointer("/auth/accessor"),
        "token_duration" => answer.pointer("/auth/lease_duration"),
        "token_renewable" => answer.pointer("/auth/renewable"),
        "token_policies" => answer.pointer("/auth/token_policies"),
        "policies" => answer.pointer("/auth/policies"),
        "refresh_interval" => answer.get("lease_duration"),
        "data" => answer.get("data"),
        _ => None,
    };
    let found = found
        .or_else(|| answer.get("data").and_then(|data| data.get(field)))
        .or_else(|| answer.pointer(envelope_pointer(field)?))
        .filter(|value| !value.is_null());
    match found {
        Some(value) => print_value(cx, value),
        None => Err(Failure::Local(format!(
            "Field {field:?} not present in secret"
        ))),
    }
}

/// Where the envelope has `field`. Unlike in Vault, a data field of the same name takes precedence, so that it stays readable.
fn envelope_pointer(field: &str) -> Option<&'static str> {
    Some(match field {
        "request_id" => "/request_id",
        "lease_id" => "/lease_id",
        "lease_duration" => "/lease_duration",
        "renewable" | "lease_renewable" => "/renewable",
        "identity_policies" => "/auth/identity_policies",
        "wrapping_token_ttl" => "/wrap_info/ttl",
        "wrapping_token_creation_time" => "/wrap_info/creation_time",
        "wrapping_token_creation_path" => "/wrap_info/creation_path",
        "wrapped_accessor" => "/wrap_info/wrapped_accessor",
        _ => return None,
    })
}

/// A bare value: text as it is and without a line break unless a person reads it; `-format=json` quotes it.
pub(crate) fn print_value(cx: &mut Context<'_>, value: &Value) -> Result<(), Failure> {
    let format = cx.format;
    let text = match (format, value) {
        (Format::Json | Format::Yaml, _) => structured(value, format).trim_end().to_owned(),
        (Format::Table, Value::Object(_) | Value::Array(_)) => plain(value),
        (Format::Table, Value::String(text)) => text.clone(),
        (Format::Table, Value::Null | Value::Bool(_) | Value::Number(_)) => plain(value),
    };
    cx.print(&text)?;
    if cx.is_terminal {
        cx.print("\n")?;
    }
    Ok(())
}

/// Anything else, as JSON or YAML.
pub fn print_structured<T: Serialize>(cx: &mut Context<'_>, value: &T) -> Result<(), Failure> {
    let format = cx.format;
    cx.print(&structured(value, format))
}

/// A field in a table: numbers under a name that speaks of time are durations.
pub(crate) fn shown(name: &str, value: &Value) -> String {
    let is_time = matches!(name, "period" | "lease_max" | "ttl_max")
        || ["ttl", "duration", "period"].iter().any(|word| {
            name.strip_suffix(word)
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('_'))
        });
    match value.as_i64() {
        Some(seconds) if is_time => human_seconds(seconds),
        _ => plain(value),
    }
}

fn rows(answer: &Value) -> Vec<(String, String)> {
    let mut pairs = Vec::new();
    let mut add = |name: &str, value: String| pairs.push((name.to_owned(), value));
    let lease = answer
        .get("lease_duration")
        .and_then(Value::as_i64)
        .unwrap_or(0);
    let lease_id = answer.get("lease_id").and_then(Value::as_str).unwrap_or("");
    if lease > 0 {
        if lease_id.is_empty() {
            add("refresh_interval", human_seconds(lease));
        } else {
            add("lease_id", lease_id.to_owned());
            add("lease_duration", human_seconds(lease));
            add(
                "lease_renewable",
                plain(answer.get("renewable").unwrap_or(&Value::Null)),
            );
        }
    }
    if let Some(wrap) = answer.get("wrap_info").filter(|wrap| !wrap.is_null()) {
        let field = |name: &str| plain(wrap.get(name).unwrap_or(&Value::Null));
        add("wrapping_token:", field("token"));
        add("wrapping_accessor:", field("accessor"));
        let ttl = wrap.get("ttl").and_then(Value::as_i64).unwrap_or(0);
        add("wrapping_token_ttl:", human_seconds(ttl));
        // As Go prints a time.
        let created = field("creation_time");
        let created = match created.strip_suffix('Z') {
            Some(utc) => format!("{} +0000 UTC", utc.replace('T', " ")),
            None => created,
        };
        add("wrapping_token_creation_time:", created);
        add("wrapping_token_creation_path:", field("creation_path"));
        let wrapped = wrap.get("wrapped_accessor").and_then(Value::as_str);
        if let Some(accessor) = wrapped.filter(|accessor| !accessor.is_empty()) {
            add("wrapped_accessor:", accessor.to_owned());
        }
    }
    if let Some(auth) = answer.get("auth").filter(|auth| !auth.is_null()) {
        auth_rows(auth, &mut add);
    }
    if let Some(Value::Object(data)) = answer.get("data") {
        let mut fields: Vec<_> = data.iter().collect();
        fields.sort_by_key(|(name, _)| *name);
        for (name, value) in fields {
            add(name, shown(name, value));
        }
    }
    pairs
}

fn auth_rows(auth: &Value, add: &mut dyn FnMut(&str, String)) {
    let field = |name: &str| auth.get(name).unwrap_or(&Value::Null);
    add("token", plain(field("client_token")));
    add("token_accessor", plain(field("accessor")));
    let duration = match field("lease_duration").as_i64() {
        None | Some(0) => "∞".to_owned(),
        Some(seconds) => human_seconds(seconds),
    };
    add("token_duration", duration);
    add("token_renewable", plain(field("renewable")));
    for name in ["token_policies", "identity_policies", "policies"] {
        let empty = Vec::new();
        let policies = field(name).as_array().unwrap_or(&empty);
        let quoted: Vec<String> = policies.iter().map(Value::to_string).collect();
        add(name, format!("[{}]", quoted.join(" ")));
    }
    let metadata = field("metadata").as_object();
    for (name, value) in metadata.into_iter().flatten() {
        add(&format!("token_meta_{name}"), plain(value));
    }
}
