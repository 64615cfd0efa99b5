//! Stores the entities and groups that `operator import` has read from Vault or OpenBao, with their
//! original IDs and times.
//!
//! Nothing here reads storage. The caller ensures that names, aliases and external IDs are unique,
//! and that every group membership refers to an existing group.
//!
//! `has_subgroup_rows` means that a group's subgroups are in an index outside its record.

use std::collections::BTreeSet;

use strongroom_kit::{
    Failure, Transaction, fields::StringMap, store::empty_value, table::is_generic_name,
};

use super::{check, records, subgroups};
pub use super::{mfa::import::*, oidc::import::*};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::import::*;

/// An alias of an entity or a group. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct ImportedAlias {
    /// Its ID.
    pub id: String,
    /// The name that the auth method reports.
    pub name: String,
    /// The auth mount, which need not exist.
    pub mount_accessor: String,
    /// Set by the auth method.
    pub metadata: StringMap,
    /// Set by the operator.
    pub custom_metadata: StringMap,
    /// The user's ID at the identity provider.
    pub external_id: String,
    /// That identity provider.
    pub issuer: String,
    /// The entities that it belonged to before they were merged.
    pub merged_from: Vec<String>,
    /// Creation time.
    pub created: u64,
    /// Time of the last update.
    pub updated: u64,
}

/// An entity. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct ImportedEntity {
    /// Its ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Set by the operator.
    pub metadata: StringMap,
    /// Names of its policies.
    pub policies: Vec<String>,
    /// Whether its logins and tokens are refused.
    pub disabled: bool,
    /// Its ID in another system, or empty.
    pub external_id: String,
    /// Its aliases. If several belong to one mount, identity templates use the first.
    pub aliases: Vec<ImportedAlias>,
    /// IDs of the groups that it is a direct member of.
    pub groups: BTreeSet<String>,
    /// IDs of the entities that were merged into it.
    pub merged: Vec<String>,
    /// Creation time.
    pub created: u64,
    /// Time of the last update.
    pub updated: u64,
}

/// A group. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct ImportedGroup {
    /// Its ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Whether an auth method decides who is a member.
    pub external: bool,
    /// Set by the operator.
    pub metadata: StringMap,
    /// Names of its policies.
    pub policies: Vec<String>,
    /// The alias of an external group.
    pub alias: Option<ImportedAlias>,
    /// IDs of the groups that it is a direct member of.
    pub parents: BTreeSet<String>,
    /// Whether another group names it as a parent.
    pub has_subgroups: bool,
    /// Creation time.
    pub created: u64,
    /// Time of the last update.
    pub updated: u64,
    /// The number of updates.
    pub modify_index: u64,
}

/// Fails for an ID that no request could look up.
pub(super) fn check_id(id: &str) -> Result<(), Failure> {
    if id.len() > 64 || !is_generic_name(id) {
        return Err(Failure::BadRequest(format!("{id:?} is not a valid ID")));
    }
    Ok(())
}

fn to_alias_record(alias: ImportedAlias) -> Result<records::AliasRecord, Failure> {
    check_id(&alias.id)?;
    Ok(records::AliasRecord {
        id: alias.id,
        name: alias.name,
        mount_accessor: alias.mount_accessor,
        metadata: alias.metadata,
        custom_metadata: alias.custom_metadata,
        external_id: alias.external_id,
        issuer: alias.issuer,
        merged_from: alias.merged_from,
        created: alias.created,
        updated_ms: alias.updated,
    })
}

/// Stores an entity with its aliases and memberships.
pub fn entity(store: &Transaction<'_>, entity: ImportedEntity) -> Result<(), Failure> {
    check_id(&entity.id)?;
    entity.merged.iter().try_for_each(|id| check_id(id))?;
    let aliases = entity.aliases.into_iter().map(to_alias_record);
    let stored = records::Entity {
        id: entity.id,
        name: entity.name,
        metadata: entity.metadata,
        policies: check::policies(entity.policies, store.feature_level())?,
        disabled: entity.disabled,
        external_id: entity.external_id,
        aliases: aliases.collect::<Result<_, _>>()?,
        groups: entity.groups,
        merged_entity_ids: entity.merged,
        created: entity.created,
        updated_ms: entity.updated,
    };
    records::save_records(store, &[], &[stored])
}

/// Stores a group with its alias, and adds it to the subgroup index of each of its parents.
pub fn group(store: &Transaction<'_>, group: ImportedGroup) -> Result<(), Failure> {
    check_id(&group.id)?;
    for parent in &group.parents {
        store.write(
            subgroups::link_path(parent, &group.id),
            Some(empty_value()),
            false,
        );
    }
    let stored = records::Group {
        id: group.id,
        name: group.name,
        external: group.external,
        metadata: group.metadata,
        policies: check::policies(group.policies, store.feature_level())?,
        alias: group.alias.map(to_alias_record).transpose()?,
        parents: group.parents,
        inline_subgroup_ids: BTreeSet::new(),
        has_subgroup_rows: group.has_subgroups,
        created: group.created,
        updated_ms: group.updated,
        version: group.modify_index,
    };
    records::save_records(store, &[], &[stored])
}
