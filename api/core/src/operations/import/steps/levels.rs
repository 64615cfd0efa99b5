//! Refuses the imported entries that a node of an older version would misread or ignore. The
//! importer converts at the cluster's feature level, and reports such entries instead of sending
//! them. This guards against other clients of `sys/import`.

use serde::Deserialize;
use strongroom_kit::{Failure, Feature, StoredRecord as _, feature, record};

use super::item::ImportedRow;
use crate::state::{mounts::Mount, policy::StoredPolicy, quotas::Quotas};

/// The templates in the stored configuration of an LDAP auth method.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LdapFilterTemplates {
    userfilter: String,
    groupfilter: String,
}

pub(super) fn require_level(mount: &Mount, entry: &ImportedRow, level: u32) -> Result<(), Failure> {
    let Some(value) = &entry.value else {
        return Ok(());
    };
    if level >= feature::MAX_LEVEL {
        return Ok(());
    }
    let path = entry.path.as_str();
    let require = |needed: Feature, subject: &str, is_used: bool| {
        needed.require_for(&format!("{}{subject}", mount.path), is_used, level)
    };
    match (mount.kind.as_str(), path) {
        ("system" | "token", Quotas::FOLDER) => {
            record::decode::<Quotas>(value).map_or(Ok(()), |quotas| quotas.require_level(level))
        }
        ("system", _) if path.starts_with("policy/") => {
            let stored = record::decode::<StoredPolicy>(value).ok();
            let policy = stored.and_then(|stored| stored.parse(path).ok());
            policy.map_or(Ok(()), |policy| policy.require_level(level))
        }
        ("ldap", "config") => {
            let filters: LdapFilterTemplates = serde_json::from_slice(value).unwrap_or_default();
            let is_plain =
                has_only_fields(&filters.userfilter) && has_only_fields(&filters.groupfilter);
            require(Feature::ExtendedSyntax, path, !is_plain)
        }
        ("ldap" | "pki", _) => require(Feature::SourceRules, "", path.starts_with("imported-")),
        _ => Ok(()),
    }
}

/// Whether every action of `template` has the form `{{.Name}}`, the only one that 0.2.0 reads.
fn has_only_fields(template: &str) -> bool {
    template.split("{{").skip(1).all(|part| {
        let action = part.split_once("}}").map(|(action, _)| action.trim());
        matches!(action, Some(".UserAttr" | ".UserDN" | ".Username"))
    })
}
