//! Compares the values of claims with a role's bound claims.

use serde_json::{Map, Value};

/// A single text, number or boolean is as good as a list of one.
pub(super) fn listed(value: &Value) -> Option<&[Value]> {
    match value {
        Value::Array(values) => Some(values),
        Value::String(_) | Value::Bool(_) | Value::Number(_) => Some(std::slice::from_ref(value)),
        Value::Null | Value::Object(_) => None,
    }
}

/// A JSON number as sign, significant digits and power of ten. Equal for equal numbers, however they are written; floats would round.
fn decimal(text: &str) -> Option<(bool, String, i64)> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole.trim_start_matches('-'), fraction].concat();
    let digits = all.trim_end_matches('0');
    if digits.is_empty() {
        return Some((false, String::new(), 0));
    }
    let shift =
        i64::try_from(all.len() - digits.len()).ok()? - i64::try_from(fraction.len()).ok()?;
    let exponent = exponent.parse::<i64>().ok()?.checked_add(shift)?;
    let digits = digits.trim_start_matches('0').to_owned();
    Some((whole.starts_with('-'), digits, exponent))
}

pub(super) fn is_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => {
            let exact = decimal(&one.to_string());
            one == other || (exact.is_some() && exact == decimal(&other.to_string()))
        }
        _ => one == other,
    }
}

/// Whether the values that a role binds claims to can be compared with anything.
pub(super) fn check_bound(bound: &Map<String, Value>, globs: bool) -> Result<(), String> {
    for (name, value) in bound {
        let Some(values) = listed(value) else {
            return Err(format!("claim is not a string or list: {name}"));
        };
        if globs && !values.iter().all(Value::is_string) {
            return Err(format!("claim is not a string: {name}"));
        }
    }
    Ok(())
}
