//! Compares the values of claims with a role's bound claims.

use serde_json::{Map, Value};

/// Returns a list's elements. A single string, number or boolean is treated as a list of one.
pub(super) fn as_list(value: &Value) -> Option<&[Value]> {
    match value {
        Value::Array(values) => Some(values),
        Value::String(_) | Value::Bool(_) | Value::Number(_) => Some(std::slice::from_ref(value)),
        Value::Null | Value::Object(_) => None,
    }
}

/// A JSON number in a form that is the same however it is written. A float would round.
#[derive(Default, PartialEq, Eq)]
struct NormalizedDecimal {
    is_negative: bool,
    /// The significant digits; none for zero.
    digits: String,
    /// The power of ten.
    exponent: i64,
}

fn normalize_decimal(text: &str) -> Option<NormalizedDecimal> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all_digits = [whole.trim_start_matches('-'), fraction].concat();
    let digits = all_digits.trim_end_matches('0');
    if digits.is_empty() {
        return Some(NormalizedDecimal::default());
    }
    let shift = i64::try_from(all_digits.len() - digits.len()).ok()?
        - i64::try_from(fraction.len()).ok()?;
    let exponent = exponent.parse::<i64>().ok()?.checked_add(shift)?;
    let digits = digits.trim_start_matches('0').to_owned();
    Some(NormalizedDecimal {
        is_negative: whole.starts_with('-'),
        digits,
        exponent,
    })
}

pub(super) fn are_equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => {
            let exact = normalize_decimal(&left.to_string());
            left == right || (exact.is_some() && exact == normalize_decimal(&right.to_string()))
        }
        _ => left == right,
    }
}

/// Checks that each value of `bound_claims` has a type that can be compared with a claim.
pub(super) fn validate_bound_claims(
    bound_claims: &Map<String, Value>,
    uses_globs: bool,
) -> Result<(), String> {
    for (name, value) in bound_claims {
        let Some(values) = as_list(value) else {
            return Err(format!("claim is not a string or list: {name}"));
        };
        if uses_globs && !values.iter().all(Value::is_string) {
            return Err(format!("claim is not a string: {name}"));
        }
    }
    Ok(())
}
