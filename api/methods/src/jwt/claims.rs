//! Applies a role to a token's claims: checks the bound claims, and extracts the user, groups and
//! metadata. Error messages are Vault's.

use serde_json::Value;
use strongroom_kit::{LoginAlias, fields::StringMap, glob};

use super::{
    claim_values::{are_equal, as_list},
    role::JwtRole,
};

/// The entity alias and groups of a token's user.
pub(super) struct JwtIdentity {
    pub(super) alias: LoginAlias,
    pub(super) groups: Vec<String>,
}

/// Finds a non-null claim by name, or by JSON pointer if `name` starts with a slash.
pub(super) fn find_claim<'c>(claims: &'c Value, name: &str) -> Option<&'c Value> {
    let claim = if name.starts_with('/') {
        claims.pointer(name)
    } else {
        claims.get(name)
    };
    claim.filter(|value| !value.is_null())
}

/// Checks `claims` against the role's `bound_claims`.
pub(super) fn check_bound_claims(claims: &Value, role: &JwtRole) -> Result<(), String> {
    let uses_globs = role.bound_claims_type == "glob";
    for (name, bound) in &role.bound_claims {
        let actual =
            find_claim(claims, name).ok_or_else(|| format!("claim {name:?} is missing"))?;
        let not_a_list =
            |side| format!("{side} claim {name:?} must be a string, boolean, integer or list");
        let actual = as_list(actual).ok_or_else(|| not_a_list("received"))?;
        let bound = as_list(bound).ok_or_else(|| not_a_list("bound"))?;

        let is_match = |bound: &Value| {
            actual
                .iter()
                .any(|actual| match (uses_globs, bound, actual) {
                    (true, Value::String(pattern), Value::String(text)) => {
                        glob::matches(pattern, text)
                    }
                    (true, _, _) => false,
                    (false, _, _) => are_equal(bound, actual),
                })
        };
        if !bound.iter().any(is_match) {
            return Err(format!(
                "claim {name:?} does not match any associated bound claim values"
            ));
        }
    }
    Ok(())
}

/// The value of the role's `user_claim`.
pub(super) fn user_claim<'c>(claims: &'c Value, role: &JwtRole) -> Result<&'c str, String> {
    let claim_name = &role.user_claim;
    let claim = if role.user_claim_json_pointer {
        find_claim(claims, claim_name)
    } else {
        claims.get(claim_name).filter(|value| !value.is_null())
    };
    let claim = claim.ok_or_else(|| format!("claim {claim_name:?} not found in token"))?;
    let alias = claim.as_str();
    let alias =
        alias.ok_or_else(|| format!("claim {claim_name:?} could not be converted to string"))?;
    if alias.is_empty() {
        return Err(format!("claim {claim_name:?} is empty"));
    }
    Ok(alias)
}

/// Extracts the user's alias, metadata and groups. `fetched_groups`, if given, replace those in the
/// role's `groups_claim`.
pub(super) fn extract_identity(
    claims: &Value,
    role_name: &str,
    role: &JwtRole,
    fetched_groups: Option<Vec<String>>,
) -> Result<JwtIdentity, String> {
    let alias = user_claim(claims, role)?;
    let mut metadata = StringMap::new();
    for (source, target) in &role.claim_mappings {
        if let Some(value) = find_claim(claims, source) {
            let text = value.as_str();
            let text =
                text.ok_or_else(|| format!("error converting claim '{source}' to string"))?;
            metadata.insert(target.clone(), text.to_owned());
        }
    }
    metadata.insert("role".to_owned(), role_name.to_owned());
    Ok(JwtIdentity {
        alias: LoginAlias {
            name: alias.to_owned(),
            metadata,
        },
        groups: fetched_groups.map_or_else(|| extract_groups(claims, &role.groups_claim), Ok)?,
    })
}

fn extract_groups(claims: &Value, claim_name: &str) -> Result<Vec<String>, String> {
    if claim_name.is_empty() {
        return Ok(Vec::new());
    }
    let missing = || format!("failed to fetch groups: {claim_name:?} claim not found in token");
    let values = as_list(find_claim(claims, claim_name).ok_or_else(missing)?);
    let values = values
        .ok_or_else(|| format!("{claim_name:?} claim could not be converted to string list"))?;
    let group_names = values.iter().map(|group| group.as_str().map(str::to_owned));
    let group_names: Option<Vec<_>> = group_names.collect();
    let mut group_names = group_names
        .ok_or_else(|| "the groups claim has a value that is not a string".to_owned())?;
    group_names.retain(|group| !group.is_empty());
    Ok(group_names)
}
