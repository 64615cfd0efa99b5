//! Claims templates of roles and scopes: JSON objects with placeholders for an entity's attributes,
//! such as `{{identity.entity.name}}`. Values are inserted as JSON, with their own quotes and
//! escapes. Where a placeholder stands for a whole JSON value, no name or metadata of an entity,
//! alias or group can therefore change the other claims.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Map, Value, json};
use strongroom_kit::{Failure, duration, fields::StringMap};

use crate::{AliasAttributes, ResolvedIdentity};

/// The claims that only the server sets.
const RESERVED_CLAIMS: [&str; 10] = [
    "iat",
    "aud",
    "exp",
    "iss",
    "sub",
    "namespace",
    "nonce",
    "auth_time",
    "at_hash",
    "c_hash",
];

/// Converts a request's template, which may be base64, to the form that is stored.
pub(crate) fn decode(text: &str) -> String {
    let bytes = BASE64_STANDARD.decode(text).ok();
    let decoded = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    let text = decoded.as_deref().unwrap_or(text);
    text.trim_start_matches('\u{feff}').to_owned()
}

/// Rejects a template that cannot be rendered or that sets a reserved claim.
pub(crate) fn validate(template: &str) -> Result<(), Failure> {
    let claims = render(template, &ResolvedIdentity::default(), 0)?;
    match claims
        .keys()
        .find(|name| RESERVED_CLAIMS.contains(&name.as_str()))
    {
        Some(name) => Err(Failure::BadRequest(format!(
            "top level key {name:?} not allowed. Restricted keys: {}",
            RESERVED_CLAIMS.join(", ")
        ))),
        None => Ok(()),
    }
}

/// Rejects a time offset that version 0.1.0 cannot parse, unless `feature_level` allows it.
pub(crate) fn require_level(template: &str, feature_level: u32) -> Result<(), Failure> {
    let placeholders = template
        .split("{{")
        .skip(1)
        .filter_map(|part| part.split_once("}}"));
    let mut offsets = placeholders.filter_map(|(placeholder, _)| {
        placeholder
            .trim()
            .strip_prefix("time.now.")?
            .split_once('.')
    });
    offsets
        .try_for_each(|(_, offset)| duration::require_level("a time offset", offset, feature_level))
}

/// Renders the template's claims for `identity`. `now` is in seconds.
pub(crate) fn render_claims(
    template: &str,
    identity: &ResolvedIdentity,
    now: u64,
) -> Result<Map<String, Value>, Failure> {
    let mut claims = render(template, identity, now)?;
    // `validate` cannot see a claim whose name comes from the entity's data.
    claims.retain(|name, _| !RESERVED_CLAIMS.contains(&name.as_str()));
    Ok(claims)
}

fn render(
    template: &str,
    identity: &ResolvedIdentity,
    now: u64,
) -> Result<Map<String, Value>, Failure> {
    if template.is_empty() {
        return Ok(Map::new());
    }
    let mut parts = template.split("{{");
    let mut json = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (placeholder, rest) = part.split_once("}}").ok_or_else(|| {
            Failure::bad_request("error parsing template: unbalanced templating characters")
        })?;
        let value = placeholder_value(placeholder.trim(), identity, now).ok_or_else(|| {
            Failure::bad_request("error parsing template: a placeholder has no value")
        })?;
        json.push_str(&value.to_string());
        json.push_str(rest);
    }
    serde_json::from_str(&json).map_err(|_| {
        Failure::bad_request("error parsing template JSON: the template must be a JSON object")
    })
}

fn placeholder_value(placeholder: &str, identity: &ResolvedIdentity, now: u64) -> Option<Value> {
    if let Some(time) = placeholder.strip_prefix("time.now") {
        let time = match time.split_once('.') {
            None if time.is_empty() => now,
            Some(("", adjustment)) => match adjustment.split_once('.')? {
                ("plus", offset) => now.saturating_add(duration::parse(offset)?),
                ("minus", offset) => now.saturating_sub(duration::parse(offset)?),
                _ => return None,
            },
            _ => return None,
        };
        return Some(time.into());
    }

    let entity = &identity.entity;
    match placeholder.strip_prefix("identity.entity.")? {
        "id" => Some(json!(entity.id)),
        "name" => Some(json!(entity.name)),
        "groups.ids" => Some(
            identity
                .groups
                .iter()
                .map(|group| json!(group.id))
                .collect(),
        ),
        "groups.names" => Some(
            identity
                .groups
                .iter()
                .map(|group| json!(group.name))
                .collect(),
        ),
        rest => match rest.strip_prefix("aliases.") {
            Some(rest) => {
                let (mount, field) = rest.split_once('.')?;
                let empty_alias = AliasAttributes::default();
                let alias = entity.aliases.get(mount).unwrap_or(&empty_alias);
                match field {
                    "id" => Some(json!(alias.id)),
                    "name" => Some(json!(alias.name)),
                    field => metadata_value(field, "custom_metadata", &alias.custom_metadata)
                        .or_else(|| metadata_value(field, "metadata", &alias.metadata)),
                }
            }
            None => metadata_value(rest, "metadata", &entity.metadata),
        },
    }
}

/// The whole metadata map, or one value of it (`metadata.team`). A missing value is an empty
/// string.
fn metadata_value(placeholder: &str, name: &str, entries: &StringMap) -> Option<Value> {
    match placeholder.strip_prefix(name)? {
        "" => Some(json!(entries)),
        key => {
            let text = entries.get(key.strip_prefix('.')?);
            Some(text.cloned().unwrap_or_default().into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EntityAttributes, GroupAttributes};

    #[test]
    fn a_template_may_be_base64_and_have_a_byte_order_mark() {
        for text in ["{}", "e30=", "\u{feff}{}", "77u/e30="] {
            assert_eq!(decode(text), "{}");
        }
    }

    #[test]
    fn placeholders_are_replaced_by_json_values() {
        let team_metadata = |value: &str| StringMap::from([("team".to_owned(), value.to_owned())]);
        let alias = AliasAttributes {
            name: "bob".to_owned(),
            metadata: team_metadata("m"),
            custom_metadata: team_metadata("c"),
            ..AliasAttributes::default()
        };
        let identity = ResolvedIdentity {
            entity: EntityAttributes {
                name: r#"Bob","admin":"yes"#.to_owned(),
                metadata: team_metadata("t"),
                aliases: [("a1".to_owned(), alias)].into(),
                ..EntityAttributes::default()
            },
            groups: vec![GroupAttributes {
                name: "dev".to_owned(),
                ..GroupAttributes::default()
            }],
            policies: Vec::new(),
        };
        let no_value_error = || Err("a placeholder has no value");
        for (template, want) in [
            ("", Ok(json!({}))),
            (r#"{"a":1}"#, Ok(json!({ "a": 1 }))),
            (
                r#"{"a":{{identity.entity.name}}}"#,
                Ok(json!({ "a": "Bob\",\"admin\":\"yes" })),
            ),
            (
                r#"{"a":{"b":{{ identity.entity.metadata.team }}}}"#,
                Ok(json!({ "a": { "b": "t" } })),
            ),
            (
                r#"{"a":{{identity.entity.metadata}}}"#,
                Ok(json!({ "a": { "team": "t" } })),
            ),
            (
                r#"{"a":{{identity.entity.metadata.none}}}"#,
                Ok(json!({ "a": "" })),
            ),
            (
                r#"{"a":{{identity.entity.groups.names}}}"#,
                Ok(json!({ "a": ["dev"] })),
            ),
            (
                r#"{"a":{{identity.entity.aliases.a1.name}}}"#,
                Ok(json!({ "a": "bob" })),
            ),
            (
                r#"{"a":{{identity.entity.aliases.a1.metadata.team}}}"#,
                Ok(json!({ "a": "m" })),
            ),
            (
                r#"{"a":{{identity.entity.aliases.a1.custom_metadata.team}}}"#,
                Ok(json!({ "a": "c" })),
            ),
            (
                r#"{"a":{{identity.entity.aliases.no.name}}}"#,
                Ok(json!({ "a": "" })),
            ),
            (
                r#"{"a":{{time.now}},"b":{{time.now.plus.1h}},"c":{{time.now.minus.10s}}}"#,
                Ok(json!({ "a": 100, "b": 3700, "c": 90 })),
            ),
            (r#"{"a":{{time.now.plus}}}"#, no_value_error()),
            (r#"{"a":{{time.nowhere}}}"#, no_value_error()),
            (r#"{"a":{{identity.nope}}}"#, no_value_error()),
            (r#"{"a":{{identity.entity.metadatax}}}"#, no_value_error()),
            (r#"{"a":{{identity.entity.name}"#, Err("unbalanced")),
            ("[1]", Err("must be a JSON object")),
        ] {
            match (render_claims(template, &identity, 100), want) {
                (Ok(got), Ok(want)) => assert_eq!(Value::Object(got), want, "{template}"),
                (Err(got), Err(want)) => {
                    assert!(got.to_string().contains(want), "{template}: {got}")
                }
                (got, want) => panic!("{template}: {got:?}, not {want:?}"),
            }
        }
        assert!(validate(r#"{"sub":"x"}"#).is_err() && validate(r#"{"a":{"sub":"x"}}"#).is_ok());
    }
}
