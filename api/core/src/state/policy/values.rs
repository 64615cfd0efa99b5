//! Compares a parameter's value with the values that a rule allows or denies.
//!
//! A rule does not know the parameter's type, and handlers accept one value in several forms
//! (`strongroom_kit::fields`). So a value is allowed only if every interpretation of it is allowed,
//! and denied if any interpretation is denied.

use serde_json::Value;
use strongroom_kit::{case::case_insensitive_chars, duration, fields::parse_bool};
use zeroize::Zeroizing;

/// Whether `value` is in `allowed`, or is a list (an array or a comma-separated string) whose items
/// all are.
pub(super) fn is_allowed(allowed: &[Value], value: &Value) -> bool {
    match value {
        Value::String(text) => is_allowed_text(allowed, text),
        Value::Array(items) => {
            is_listed(allowed, value) || items.iter().all(|item| is_listed(allowed, item))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => {
            is_listed(allowed, value)
        }
    }
}

fn is_allowed_text(allowed: &[Value], text: &str) -> bool {
    let patterns = || allowed.iter().filter_map(Value::as_str);
    let is_listed = |item: &str| patterns().any(|pattern| matches_glob(pattern, item));
    let commas = |text: &str| text.matches(',').count();
    // Handlers split lists at commas and skip empty items, so a pattern's `*` must not match across
    // a comma and thereby allow a further item.
    let matches_whole = |pattern: &str| {
        matches_glob(pattern, text)
            && (commas(pattern) == commas(text)
                || split_items(text).all(|item| item.is_empty() || is_listed(item)))
    };
    text.is_empty() || patterns().any(matches_whole) || split_items(text).all(is_listed)
}

/// Whether `value`, taken as a whole, is among `allowed`.
pub(super) fn is_listed(allowed: &[Value], value: &Value) -> bool {
    allowed.iter().any(|allowed| match (allowed, value) {
        (Value::String(pattern), Value::String(text)) => matches_glob(pattern, text),
        _ => allowed == value && is_comparable(allowed),
    })
}

/// In Vault, a number or a nested object in a rule never equals a value in a request.
fn is_comparable(value: &Value) -> bool {
    match value {
        Value::Number(_) => false,
        Value::Array(items) => items.iter().all(is_comparable),
        Value::Object(fields) => fields.values().all(|v| !v.is_object() && is_comparable(v)),
        Value::Null | Value::Bool(_) | Value::String(_) => true,
    }
}

/// Whether `value` equals or contains `denied` in any form. If `denied` is a list or an object,
/// `value` must contain all of its items.
pub(super) fn is_denied(denied: &Value, value: &Value) -> bool {
    // Handlers read `null` as `false`, 0 or an empty string.
    if value.is_null() && is_denied(denied, &Value::from("")) {
        return true;
    }
    if denied == "*" || contains_value(value, denied) || is_empty(denied) && is_empty(value) {
        return true;
    }
    let contains_pair = |(name, item): (&String, &Value)| {
        format_pair(name, item).is_some_and(|pair| contains_text(value, &pair))
    };
    match denied {
        Value::Array(items) => !items.is_empty() && items.iter().all(|item| is_denied(item, value)),
        Value::Object(fields) => !fields.is_empty() && fields.iter().all(contains_pair),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            scalar_text(denied).is_some_and(|denied| contains_text(value, &denied))
        }
    }
}

/// Whether handlers treat `value` as missing or empty.
pub(super) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

fn contains_value(value: &Value, expected: &Value) -> bool {
    value == expected
        || value
            .as_array()
            .is_some_and(|items| items.contains(expected))
}

fn contains_text(value: &Value, pattern: &str) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| contains_text(item, pattern)),
        Value::Object(fields) => {
            let mut pairs = fields
                .iter()
                .filter_map(|(name, item)| format_pair(name, item));
            pattern.contains('=')
                && pairs.any(|pair| matches_glob(&fold_case(pattern), &fold_case(&pair)))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => scalar_text(value)
            .is_some_and(|text| {
                let folded_pattern = fold_case(pattern);
                let folded_text = fold_case(&text);
                matches_glob(&folded_pattern, &folded_text)
                    || split_items(&folded_text).any(|item| matches_glob(&folded_pattern, item))
                    || is_same_scalar(pattern, text.trim())
                    || split_items(&text)
                        .any(|item| !item.is_empty() && is_same_scalar(pattern, item))
            }),
    }
}

/// Whether both are the same boolean, number or duration. Handlers read an empty string as `false`
/// or 0.
fn is_same_scalar(denied: &str, text: &str) -> bool {
    fn parse_equal<T: PartialEq>(
        parse: impl Fn(&str) -> Option<T>,
        left: &str,
        right: &str,
    ) -> bool {
        parse(left).is_some_and(|left| parse(right) == Some(left))
    }
    let text = if text.is_empty() { "0" } else { text };
    !denied.is_empty()
        && (parse_equal(parse_bool, denied, text)
            || parse_equal(duration::parse, denied, text)
            || parse_equal(|text| text.parse::<f64>().ok(), denied, text))
}

fn split_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim)
}

/// A scalar as handlers read it into a string.
fn scalar_text(value: &Value) -> Option<Zeroizing<String>> {
    match value {
        Value::String(text) => Some(text.clone().into()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string().into()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// A field of an object in the form `name=value`, which handlers accept too.
fn format_pair(name: &str, value: &Value) -> Option<Zeroizing<String>> {
    Some([name, "=", &scalar_text(value)?].concat().into())
}

fn fold_case(text: &str) -> Zeroizing<String> {
    let mut folded = Zeroizing::new(String::with_capacity(text.len()));
    folded.extend(case_insensitive_chars(text));
    folded
}

/// A pattern may begin or end with `*`. As in Vault, a lone `*` is a literal character.
fn matches_glob(pattern: &str, text: &str) -> bool {
    if pattern.len() < 2 {
        return pattern == text;
    }
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), Some(_)) => text.contains(end.strip_suffix('*').unwrap_or(end)),
        (Some(end), None) => text.ends_with(end),
        (None, Some(start)) => text.starts_with(start),
        (None, None) => pattern == text,
    }
}
