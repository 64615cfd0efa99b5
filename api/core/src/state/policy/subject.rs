//! The caller's identity for templated policies: `{{identity.entity.name}}` and the like.

use serde::{Deserialize, Serialize};
use strongroom_identity::{EntityAttributes, GroupAttributes, ResolvedIdentity};

/// The entity and groups of a token. The default is a token without an entity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicySubject {
    /// The source of `identity.entity.…` values.
    pub entity: Option<EntityAttributes>,
    /// The source of `identity.groups.…` values: all groups that the entity belongs to, directly or
    /// indirectly.
    pub groups: Vec<GroupAttributes>,
}

impl From<ResolvedIdentity> for PolicySubject {
    fn from(resolved: ResolvedIdentity) -> Self {
        Self {
            entity: Some(resolved.entity),
            groups: resolved.groups,
        }
    }
}

impl PolicySubject {
    /// Expands every `{{…}}` in `template`. Returns `None` if one has no value.
    pub(crate) fn expand(&self, template: &str) -> Option<String> {
        let mut parts = template.split("{{");
        let mut expanded = parts.next()?.to_owned();
        for part in parts {
            let (selector, text) = part.split_once("}}")?;
            expanded.push_str(self.value(selector.trim())?);
            expanded.push_str(text);
        }
        Some(expanded)
    }

    /// The value of `selector`, the text between the braces. An empty value counts as missing,
    /// because it would make a path shorter than its author intended.
    pub(super) fn value(&self, selector: &str) -> Option<&str> {
        self.value_or_empty(selector)
            .filter(|value| !value.is_empty())
    }

    /// The value of `selector`, even if it is empty.
    pub(super) fn value_or_empty(&self, selector: &str) -> Option<&str> {
        let value = match selector.strip_prefix("identity.entity.") {
            Some(field) => entity_field(self.entity.as_ref()?, field),
            None => group_field(&self.groups, selector.strip_prefix("identity.groups.")?),
        };
        value.map(String::as_str)
    }
}

fn entity_field<'e>(entity: &'e EntityAttributes, field: &str) -> Option<&'e String> {
    match field {
        "id" => return Some(&entity.id),
        "name" => return Some(&entity.name),
        _ => {}
    }
    if let Some(key) = field.strip_prefix("metadata.") {
        return entity.metadata.get(key);
    }
    let (mount_accessor, field) = field.strip_prefix("aliases.")?.split_once('.')?;
    let alias = entity.aliases.get(mount_accessor)?;
    match field {
        "id" => Some(&alias.id),
        "name" => Some(&alias.name),
        _ => match field.strip_prefix("metadata.") {
            Some(key) => alias.metadata.get(key),
            None => alias
                .custom_metadata
                .get(field.strip_prefix("custom_metadata.")?),
        },
    }
}

/// Resolves selectors such as `ids.ID.name` and `names.NAME.id`.
fn group_field<'g>(groups: &'g [GroupAttributes], selector: &str) -> Option<&'g String> {
    let (lookup_by, selector) = selector.split_once('.')?;
    let (id_or_name, field) = selector.split_once('.')?;
    let group = groups.iter().find(|group| match lookup_by {
        "ids" => group.id == id_or_name,
        "names" => group.name == id_or_name,
        _ => false,
    })?;
    match field {
        "id" => Some(&group.id),
        "name" => Some(&group.name),
        _ => group.metadata.get(field.strip_prefix("metadata.")?),
    }
}
