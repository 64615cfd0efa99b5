//! Compares two responses with settings, which the products format differently.

use std::collections::BTreeSet;

use serde_json::Value;
use strongroom_kit::{case::Case as _, time};

use crate::migrate::{server::MigratedFields, settings::is_unset};

/// Fields that a source omits while they are empty, besides those that start with `token_`,
/// `allowed_` or `bound_`. Any other missing field is one that it does not have.
const OMITTED_WHEN_EMPTY: [&str; 13] = [
    "audit_non_hmac_request_keys",
    "audit_non_hmac_response_keys",
    "disabled_reason",
    "identity_policies",
    "listing_visibility",
    "passthrough_request_headers",
    "period",
    "role",
    "rotation_period",
    "rotation_schedule",
    "rotation_window",
    "user_lockout_config",
    "username_template",
];
/// Fields that a source returns as empty if a record is older than they are. The target returns its
/// default.
const EMPTY_IN_OLD_RECORDS: [&str; 11] = [
    "alias_name_source",
    "connection_timeout",
    "dereference_aliases",
    "max_crl_entries",
    "ocsp_cache_size",
    "request_timeout",
    "role_id",
    "serial_number_source",
    "signature_bits",
    "userfilter",
    "verify_connection",
];
/// Maps whose keys and values are the user's.
const USER_MAPS: [&str; 12] = [
    "alias_metadata",
    "allowed_user_key_lengths",
    "bound_claims",
    "claim_mappings",
    "custom_metadata",
    "default_critical_options",
    "default_extensions",
    "meta",
    "metadata",
    "serials",
    "vhost_topics",
    "vhosts",
];
/// The headers that Vault audits by default.
const DEFAULT_AUDITED_HEADERS: [&str; 3] = ["correlation-id", "user-agent", "x-correlation-id"];

/// The outcome for one object.
#[derive(Default)]
pub(super) struct FieldComparison {
    /// Top-level fields. Deeper names can be the user's.
    pub(super) different: Vec<String>,
    /// Top-level fields that the source's product or version does not have.
    pub(super) only_on_target: Vec<String>,
}

pub(super) fn compare(
    source: &MigratedFields,
    target: &MigratedFields,
    ignored: &[&str],
) -> FieldComparison {
    let mut comparison = FieldComparison::default();
    let names: BTreeSet<&String> = source.keys().chain(target.keys()).collect();
    for name in names
        .into_iter()
        .filter(|name| !ignored.contains(&name.as_str()))
    {
        let new = target.get(name).unwrap_or(&Value::Null);
        if is_same(name, source.get(name).unwrap_or(&Value::Null), new) {
            continue;
        }
        let may_be_omitted = OMITTED_WHEN_EMPTY.contains(&name.as_str())
            || USER_MAPS.contains(&name.as_str())
            || ["token_", "allowed_", "bound_"]
                .iter()
                .any(|prefix| name.starts_with(prefix));
        let was_never_stored =
            |old: &Value| is_unset(old) && EMPTY_IN_OLD_RECORDS.contains(&name.as_str());
        if source.get(name).is_some_and(|old| !was_never_stored(old)) || may_be_omitted {
            comparison.different.push(name.clone());
        } else {
            comparison.only_on_target.push(name.clone());
        }
    }
    comparison
}

/// A text field; empty if it is missing.
pub(super) fn text<'f>(fields: &'f MigratedFields, name: &str) -> &'f str {
    fields.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// The current name of a type of mount.
pub(super) fn canonical_type(kind: &str) -> &str {
    match kind {
        "aws-ec2" => "aws",
        "generic" => "kv",
        _ => kind.strip_prefix("ns_").unwrap_or(kind),
    }
}

fn is_same(name: &str, source: &Value, target: &Value) -> bool {
    if source == target || (is_unset(source) && is_unset(target)) {
        return true;
    }
    match (name, source, target) {
        _ if USER_MAPS.contains(&name) => false,
        // The defaults of the two servers.
        ("max_crl_entries", _, _) => *source == 100_000 && *target == -1,
        // 0 selects the default, which a source fills in when it reads an old role.
        ("signature_bits", _, _) => *source == 256 && *target == 0,
        ("rate", _, _) => is_same_when_rounded(source, target),
        ("authorization_code", Value::Bool(true), Value::Null) => true,
        ("headers", Value::Object(old), Value::Object(new)) => {
            let is_kept = |name: &String| {
                new.contains_key(name) || DEFAULT_AUDITED_HEADERS.contains(&name.as_str())
            };
            old.keys().all(is_kept) && new.iter().all(|(name, value)| old.get(name) == Some(value))
        }
        (_, Value::Object(old), Value::Object(new)) => {
            let inner = compare(old, new, &[]);
            let may_have_more = !matches!(name, "keys" | "versions" | "options");
            inner.different.is_empty() && (may_have_more || inner.only_on_target.is_empty())
        }
        (_, Value::Array(old), Value::Array(new)) => {
            let is_ordered = name.ends_with("statements") || name.ends_with("chain");
            !is_ordered && to_set(name, old) == to_set(name, new)
        }
        (_, Value::String(old), Value::String(new)) => is_same_text(name, old, new),
        _ => false,
    }
}

/// Whether two values are identical once their numbers are rounded to 64-bit floats.
pub(super) fn is_same_when_rounded(source: &Value, target: &Value) -> bool {
    match (source, target) {
        (Value::Number(old), Value::Number(new)) => {
            old.as_f64().is_some() && old.as_f64() == new.as_f64()
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len()
                && old
                    .iter()
                    .zip(new)
                    .all(|(old, new)| is_same_when_rounded(old, new))
        }
        (Value::Object(old), Value::Object(new)) => {
            old.len() == new.len()
                && old.iter().all(|(name, old)| {
                    new.get(name)
                        .is_some_and(|new| is_same_when_rounded(old, new))
                })
        }
        _ => source == target,
    }
}

fn to_set(name: &str, items: &[Value]) -> BTreeSet<String> {
    let to_text = |item: &Value| match item.as_str() {
        Some(kind) if name == "auth_method_types" => canonical_type(kind).to_owned(),
        // Capitals do not distinguish policies, and not every response keeps them.
        Some(policy) if matches!(name, "policies" | "identity_policies") => policy.fold_case(),
        _ => item.to_string(),
    };
    items.iter().map(to_text).collect()
}

fn is_same_text(name: &str, source: &str, target: &str) -> bool {
    match name {
        "type" | "mount_type" => canonical_type(source) == canonical_type(target),
        "token_type" => source == "default" && target == "default-service",
        "format" => source.eq_ignore_ascii_case(target),
        "certificate" | "public_key" => source.trim_end() == target.trim_end(),
        // Times are imported to the millisecond, and in UTC.
        _ => time::parse_ms(source).is_some_and(|ms| time::parse_ms(target) == Some(ms)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formats_may_differ_and_meanings_may_not() {
        let time = json!("2026-01-01T01:00:00.1239+01:00");
        for (name, source, target, expected) in [
            ("policies", json!(["a", "b"]), json!(["b", "a"]), true),
            ("policies", json!(null), json!([]), true),
            ("policies", json!(null), json!(["a"]), false),
            (
                "renew_statements",
                json!(["a", "b"]),
                json!(["b", "a"]),
                false,
            ),
            (
                "expire_time",
                time.clone(),
                json!("2026-01-01T00:00:00.123Z"),
                true,
            ),
            (
                "expire_time",
                time,
                json!("2026-01-01T00:00:01.123Z"),
                false,
            ),
            ("bound_claims", json!({ "a": false }), json!({}), false),
            ("password", json!("a "), json!("a"), false),
            ("config", json!({}), json!({ "newer": 1 }), true),
            ("config", json!({ "lost": 1 }), json!({}), false),
            ("config", json!({}), json!({ "token_num_uses": 1 }), false),
        ] {
            assert_eq!(
                is_same(name, &source, &target),
                expected,
                "{name}: {target}"
            );
        }
    }
}
