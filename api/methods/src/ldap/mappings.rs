//! Local mappings of the directory's groups and users to policies and additional groups.
//!
//! A name has several lower-case *forms*, because Vault and version 0.2.0 differ on `İ` and a final
//! `Σ`. The feature level decides which one is written.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, KeyList, NamePath, PartialUpdate, StoredRecord, case::Case as _,
    settings::normalize_policies,
};

use super::config::LdapAuthConfig;
use crate::check::require;

const MAX_NAME_BYTES: usize = 256;

/// The policy mapping of an LDAP group.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct LdapGroupMapping {
    /// Policies assigned to members of the group.
    pub(super) policies: Vec<String>,
}

impl StoredRecord for LdapGroupMapping {
    const FOLDER: &str = "group";
}

/// The policies and additional groups of an LDAP user.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct LdapUserMapping {
    /// Comma-separated groups that the user belongs to in addition to those in the directory.
    pub(super) groups: String,
    /// Policies assigned to the user.
    pub(super) policies: Vec<String>,
}

impl StoredRecord for LdapUserMapping {
    const FOLDER: &str = "user";
}

/// Whether `name` is valid as a storage key.
pub(super) fn is_storable_name(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES
        && !name.contains(char::is_control)
        && name.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

pub(super) async fn find_mapping<T: StoredRecord>(
    cx: Cx<'_>,
    config: &LdapAuthConfig,
    name: &str,
) -> Result<Option<T>, Failure> {
    for form in config.mapping_name_forms(name) {
        if is_storable_name(&form)
            && let Some(mapping) = cx.store.get(&form).await?
        {
            return Ok(Some(mapping));
        }
    }
    Ok(None)
}

/// Where the mapping for `name` is stored, or would be.
async fn storage_key<T: StoredRecord>(cx: Cx<'_>, name: &str) -> Result<String, Failure> {
    let config = LdapAuthConfig::load_or_default(cx).await?;
    for form in config.mapping_name_forms(name) {
        if is_storable_name(&form) && cx.store.contains::<T>(&form).await? {
            return Ok(form);
        }
    }
    let name = if config.case_sensitive_names {
        name.to_owned()
    } else {
        name.lowercase_at_level(cx.store.feature_level())
    };
    require(is_storable_name(&name), "invalid name")?;
    Ok(name)
}

/// Lists full names, including those that contain slashes.
pub(super) async fn list_mappings<T: StoredRecord>(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(cx.store.tree_page::<T>("", &cx.page()?).await?)
}

pub(super) async fn read_mapping<T: StoredRecord + JsonSchema>(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<T>, Failure> {
    cx.store
        .get_or_not_found(&storage_key::<T>(cx, &name).await?)
        .await
        .map(Data)
}

pub(super) async fn write_group(
    cx: Cx<'_>,
    change: PartialUpdate<LdapGroupMapping>,
) -> Result<(), Failure> {
    let mut group = change.apply_to(None)?;
    normalize_policies(&mut group.policies);
    cx.store.put(
        &storage_key::<LdapGroupMapping>(cx, &change.name).await?,
        &group,
    )
}

/// The policies and additional groups of an LDAP user.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct WriteLdapUserRequest {
    /// The LDAP username.
    name: String,
    /// Groups that the user belongs to in addition to those in the directory.
    groups: Vec<String>,
    /// Policies assigned to the user.
    policies: Vec<String>,
}

pub(super) async fn write_user(
    cx: Cx<'_>,
    WriteLdapUserRequest {
        name,
        groups,
        mut policies,
    }: WriteLdapUserRequest,
) -> Result<(), Failure> {
    let config = LdapAuthConfig::load_or_default(cx).await?;
    let groups = groups.iter().filter(|group| !group.is_empty());
    let groups: BTreeSet<_> = groups.map(|group| config.normalized_name(group)).collect();
    normalize_policies(&mut policies);
    let user = LdapUserMapping {
        groups: Vec::from_iter(groups).join(","),
        policies,
    };
    cx.store
        .put(&storage_key::<LdapUserMapping>(cx, &name).await?, &user)
}

pub(super) async fn delete_mapping<T: StoredRecord>(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    cx.store.remove::<T>(&storage_key::<T>(cx, &name).await?);
    Ok(())
}

/// Stores a group's mapping under exactly this name. A name with uppercase letters is then found
/// only with `case_sensitive_names`, as on the source server.
pub fn import_group(cx: Cx<'_>, name: &str, mut policies: Vec<String>) -> Result<(), Failure> {
    require(
        is_storable_name(name),
        "its name is not valid in Strongroom",
    )?;
    normalize_policies(&mut policies);
    cx.store.put(name, &LdapGroupMapping { policies })
}

/// Stores a user's mapping under exactly this name.
pub fn import_user(
    cx: Cx<'_>,
    name: &str,
    mut groups: Vec<String>,
    mut policies: Vec<String>,
) -> Result<(), Failure> {
    require(
        is_storable_name(name),
        "its name is not valid in Strongroom",
    )?;
    normalize_policies(&mut policies);
    groups.retain(|group| !group.is_empty());
    let groups = groups.join(",");
    cx.store.put(name, &LdapUserMapping { groups, policies })
}
