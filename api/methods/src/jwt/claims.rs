//! What a role makes of a token's claims: who it is, in which groups, and whether the role is for them. Texts are Vault's.

use serde_json::Value;
use strongroom_kit::{Alias, fields::Texts, glob};

use super::{
    claim_values::{is_same, listed},
    role::Settings,
};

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
