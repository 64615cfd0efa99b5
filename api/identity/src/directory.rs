//! Entities and groups one by one, for a report that examines all of them. These reads bypass the
//! cache of parsed records, which requests depend on.

use strongroom_kit::{Failure, StoredRecord, Transaction};

use super::{
    effective_policies::{AliasAttributes, EntityAttributes, GroupAttributes},
    records::{Entity, Group},
};

/// The folder that has exactly one storage entry for each group.
pub const GROUP_FOLDER: &str = Group::FOLDER;

/// An entity, without what it inherits.
pub struct DirectoryEntity {
    /// What policy templates can use.
    pub attributes: EntityAttributes,
    /// All aliases, each with the accessor of its mount.
    pub aliases: Vec<(String, AliasAttributes)>,
    /// Its own policies. The names may have capitals.
    pub policies: Vec<String>,
    /// The groups that it is a direct member of. They may have been deleted.
    pub group_ids: Vec<String>,
}

/// A group, without what it inherits.
pub struct DirectoryGroup {
    /// What policy templates can use.
    pub attributes: GroupAttributes,
    /// Whether an auth method decides the members at login.
    pub is_external: bool,
    /// Its own policies. The names may have capitals.
    pub policies: Vec<String>,
    /// The groups that it is a direct member of. They may have been deleted.
    pub parent_ids: Vec<String>,
}

/// Reads the entity with an ID from a listing.
pub async fn read_entity(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<DirectoryEntity>, Failure> {
    Ok(store.get::<Entity>(id).await?.map(|mut entity| {
        let aliases = entity.aliases.iter().cloned();
        let aliases = aliases.map(|alias| (alias.mount_accessor.clone(), alias.into()));
        DirectoryEntity {
            aliases: aliases.collect(),
            policies: std::mem::take(&mut entity.policies),
            group_ids: Vec::from_iter(std::mem::take(&mut entity.groups)),
            attributes: entity.into(),
        }
    }))
}

/// Reads the group with an ID from a listing.
pub async fn read_group(
    store: &Transaction<'_>,
    id: &str,
) -> Result<Option<DirectoryGroup>, Failure> {
    Ok(store.get::<Group>(id).await?.map(|group| DirectoryGroup {
        attributes: GroupAttributes::from(&group),
        is_external: group.external,
        policies: group.policies,
        parent_ids: Vec::from_iter(group.parents),
    }))
}
