//! What a role makes of a token's claims: who it is, in which groups, and whether the role is for them. Texts are Vault's.

use serde_json::{Map, Value};
use strongroom_kit::{Alias, fields::Texts};

use super::role::Settings;
use strongroom_kit::glob;

/// Who a token is about.
pub(super) struct Identity {
    pub(super) alias: Alias,
    pub(super) groups: Vec<String>,
}

/// The claim of this name, or at this JSON pointer if it begins with a slash.
pub(super) fn find<'c>(claims: &'c Value, name: &str) -> Option<&'c Value> {
    let found = if name.starts_with('/') {
        claims.pointer(name)
    } else {
        claims.get(name)
    };
    found.filter(|value| !value.is_null())
}

/// A single text, number or boolean is as good as a list of one.
fn listed(value: &Value) -> Option<&[Value]> {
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

fn is_same(one: &Value, other: &Value) -> bool {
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

/// Whether `claims` have the values that `role` binds them to.
pub(super) fn check(claims: &Value, role: &Settings) -> Result<(), String> {
    let globs = role.bound_claims_type == "glob";
    for (name, bound) in &role.bound_claims {
        let is = find(claims, name).ok_or_else(|| format!("claim {name:?} is missing"))?;
        let no_list =
            |what| format!("{what} claim {name:?} must be a string, boolean, integer or list");
        let is = listed(is).ok_or_else(|| no_list("received"))?;
        let bound = listed(bound).ok_or_else(|| no_list("bound"))?;
        let fits = |bound: &Value| {
            is.iter().any(|is| match (globs, bound, is) {
                (true, Value::String(pattern), Value::String(text)) => glob::matches(pattern, text),
                (true, _, _) => false,
                (false, _, _) => is_same(bound, is),
            })
        };
        if !bound.iter().any(fits) {
            return Err(format!(
                "claim {name:?} does not match any associated bound claim values"
            ));
        }
    }
    Ok(())
}

/// The value of the role's `user_claim`.
pub(super) fn user<'c>(claims: &'c Value, role: &Settings) -> Result<&'c str, String> {
    let user = &role.user_claim;
    let found = if role.user_claim_json_pointer {
        find(claims, user)
    } else {
        claims.get(user).filter(|value| !value.is_null())
    };
    let found = found.ok_or_else(|| format!("claim {user:?} not found in token"))?;
    let alias = found.as_str();
    let alias = alias.ok_or_else(|| format!("claim {user:?} could not be converted to string"))?;
    if alias.is_empty() {
        return Err(format!("claim {user:?} is empty"));
    }
    Ok(alias)
}

/// Who `claims` are about, for the role of this name. `fetched` are groups that replace those of `groups_claim`.
pub(super) fn identity(
    claims: &Value,
    name: &str,
    role: &Settings,
    fetched: Option<Vec<String>>,
) -> Result<Identity, String> {
    let alias = user(claims, role)?;
    let mut metadata = Texts::new();
    for (source, target) in &role.claim_mappings {
        if let Some(value) = find(claims, source) {
            let text = value.as_str();
            let text =
                text.ok_or_else(|| format!("error converting claim '{source}' to string"))?;
            metadata.insert(target.clone(), text.to_owned());
        }
    }
    metadata.insert("role".to_owned(), name.to_owned());
    Ok(Identity {
        alias: Alias {
            name: alias.to_owned(),
            metadata,
        },
        groups: fetched.map_or_else(|| groups(claims, &role.groups_claim), Ok)?,
    })
}

fn groups(claims: &Value, name: &str) -> Result<Vec<String>, String> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let missing = || format!("failed to fetch groups: {name:?} claim not found in token");
    let found = listed(find(claims, name).ok_or_else(missing)?);
    let found =
        found.ok_or_else(|| format!("{name:?} claim could not be converted to string list"))?;
    let texts = found.iter().map(|group| group.as_str().map(str::to_owned));
    let texts: Option<Vec<_>> = texts.collect();
    let mut texts =
        texts.ok_or_else(|| "the groups claim has a value that is not a string".to_owned())?;
    texts.retain(|group| !group.is_empty());
    Ok(texts)
}
