//! Converts values to the type that a setting or an `eval_type` requires.

use serde_json::{Map, Number, Value};
use strongroom_base::environment::parse_bool;

use super::error::PlanProblem;

pub(super) type PlanFields = Map<String, Value>;
pub(super) type ValueConversion = fn(&Value) -> Option<Value>;

pub(super) fn to_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// A single value counts as a list of one.
pub(super) fn to_texts(value: &Value) -> Option<Vec<String>> {
    match value.as_array() {
        Some(items) => items.iter().map(to_text).collect(),
        None => Some(vec![to_text(value)?]),
    }
}

pub(super) fn to_bool(value: &Value) -> Option<bool> {
    parse_bool(to_text(value)?.trim())
}

/// HCL that was converted to JSON has a list of objects for a block.
pub(super) fn to_map(value: &Value) -> Option<PlanFields> {
    let Some(items) = value.as_array() else {
        return value.as_object().cloned();
    };
    let mut merged = Map::new();
    for item in items {
        merged.extend(item.as_object()?.clone());
    }
    Some(merged)
}

fn to_number(value: &Value) -> Option<Number> {
    match to_text(value)?.trim() {
        "" => Some(0.into()),
        text => text.parse().ok(),
    }
}

pub(super) fn conversion(eval_type: &str) -> Result<ValueConversion, PlanProblem> {
    let convert: ValueConversion = match eval_type {
        "string" => |value| to_text(value).map(Value::from),
        "int" => |value| to_number(value)?.as_i64().map(Value::from),
        "float64" => |value| to_number(value).map(Value::from),
        "bool" => |value| to_bool(value).map(Value::from),
        "[]string" => |value| to_texts(value).map(Value::from),
        "map" | "map[string]any" | "map[string]interface{}" => {
            |value| to_map(value).map(Value::from)
        }
        "any" | "interface{}" => |value| Some(value.clone()),
        _ => {
            return Err(PlanProblem::Expected(
                "eval_type",
                "string, int, float64, bool, []string, map or any",
            ));
        }
    };
    Ok(convert)
}

pub(super) fn required_text(fields: &PlanFields, key: &'static str) -> Result<String, PlanProblem> {
    let value = fields.get(key).ok_or(PlanProblem::Missing(key))?;
    to_text(value).ok_or(PlanProblem::Expected(key, "a string"))
}

pub(super) fn flag(fields: &PlanFields, key: &'static str) -> Result<bool, PlanProblem> {
    fields
        .get(key)
        .map_or(Some(false), to_bool)
        .ok_or(PlanProblem::Expected(key, "true or false"))
}

pub(super) fn map_or_empty(
    fields: &PlanFields,
    key: &'static str,
) -> Result<PlanFields, PlanProblem> {
    fields
        .get(key)
        .map_or(Some(Map::new()), to_map)
        .ok_or(PlanProblem::Expected(key, "a map"))
}

/// Follows `path` through objects and lists.
pub(super) fn select<'v>(
    fields: &'v PlanFields,
    path: &[String],
) -> Result<&'v Value, PlanProblem> {
    let child = |value: &'v Value, key: &String| {
        value
            .get(key)
            .or_else(|| value.get(key.parse::<usize>().ok()?))
    };
    path.split_first()
        .and_then(|(first, rest)| rest.iter().try_fold(fields.get(first)?, child))
        .ok_or_else(|| PlanProblem::NoSuchField(path.join(".")))
}

/// Requires all of `required`, and allows only `optional` besides.
pub(super) fn check_keys(
    fields: &PlanFields,
    required: &[&'static str],
    optional: &[&str],
) -> Result<(), PlanProblem> {
    for key in fields.keys() {
        if !required.contains(&key.as_str()) && !optional.contains(&key.as_str()) {
            return Err(PlanProblem::UnknownSetting(key.clone()));
        }
    }
    match required.iter().find(|key| !fields.contains_key(**key)) {
        Some(key) => Err(PlanProblem::Missing(key)),
        None => Ok(()),
    }
}
