//! The caller's identity for templated policies: `{{identity.entity.name}}` and the like.

use serde::{Deserialize, Serialize};
use strongroom_identity::{EntityFacts, GroupFacts, Standing};

/// Whoever a token belongs to. The default is nobody.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Subject {
    /// `identity.entity.…`
    pub entity: Option<EntityFacts>,
    /// `identity.groups.…`: all that the entity is in, directly or through others.
    pub groups: Vec<GroupFacts>,
}

impl From<Standing> for Subject {
    fn from(standing: Standing) -> Self {
        Self {
            entity: Some(standing.entity),
            groups: standing.groups,
        }
    }
}

impl Subject {
    /// `template` with everything between braces replaced; `None`: something of it is not known.
    pub(crate) fn fill(&self, template: &str) -> Option<String> {
        let mut parts = template.split("{{");
        let mut filled = parts.next()?.to_owned();
        for part in parts {
            let (selector, text) = part.split_once("}}")?;
            filled.push_str(self.value(selector.trim())?);
            filled.push_str(text);
        }
        Some(filled)
    }

    /// What `selector` (the text between the braces) stands for. Something empty is nothing: it would make a path shorter than its
    /// author thought.
    pub(super) fn value(&self, selector: &str) -> Option<&str> {
        self.value_or_empty(selector)
            .filter(|value| !value.is_empty())
    }

    /// What `selector` stands for, even if that is empty.
    pub(super) fn value_or_empty(&self, selector: &str) -> Option<&str> {
        let value = match selector.strip_prefix("identity.entity.") {
            Some(field) => of_entity(self.entity.as_ref()?, field),
            None => of_group(&self.groups, selector.strip_prefix("identity.groups.")?),
        };
        value.map(String::as_str)
    }
}

fn of_entity<'e>(entity: &'e EntityFacts, field: &str) -> Option<&'e String> {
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

/// `ids.ID.name`, `names.NAME.id` and the like.
fn of_group<'g>(groups: &'g [GroupFacts], selector: &str) -> Option<&'g String> {
    let (by, selector) = selector.split_once('.')?;
    let (wanted, field) = selector.split_once('.')?;
    let group = groups.iter().find(|group| match by {
        "ids" => group.id == wanted,
        "names" => group.name == wanted,
        _ => false,
    })?;
    match field {
        "id" => Some(&group.id),
        "name" => Some(&group.name),
        _ => group.metadata.get(field.strip_prefix("metadata.")?),
    }
}
