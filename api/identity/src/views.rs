//! How aliases and lists are shown.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Cx, Failure, fields::Texts};

use super::records::Alias;
use crate::time::rfc3339 as time;

/// Lists that are longer have names only: what stands beside them takes a read each.
pub(crate) const MOST_DETAILS: usize = 10_000;

/// `None` if there is nothing, as in Vault.
pub(crate) fn filled<T: Default + PartialEq + Clone>(value: &T) -> Option<T> {
    (*value != T::default()).then(|| value.clone())
}

/// A list, with details of each item.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Listed<T> {
    /// IDs or names of the listed items.
    keys: Vec<String>,
    /// Details of each item, by its entry in `keys`. Omitted if there are more than 10,000.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    key_info: BTreeMap<String, T>,
}

impl<T> Listed<T> {
    /// 404 if there are none.
    pub(crate) fn new(keys: Vec<String>, key_info: BTreeMap<String, T>) -> Result<Self, Failure> {
        if keys.is_empty() {
            return Err(Failure::NotFound);
        }
        Ok(Self { keys, key_info })
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct MountView {
    /// Accessor of the auth mount that the alias belongs to.
    mount_accessor: String,
    /// Path of the alias's auth mount. Omitted if the mount was disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    mount_path: Option<String>,
    /// Type of the alias's auth method. Omitted if the mount was disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    mount_type: Option<String>,
}

impl MountView {
    fn of(cx: Cx<'_>, alias: &Alias) -> Self {
        let mount = cx.request.mounts.by_accessor(&alias.mount_accessor);
        let (mount_path, mount_type) = mount.unzip();
        Self {
            mount_accessor: alias.mount_accessor.clone(),
            mount_path,
            mount_type,
        }
    }
}

/// An alias in a list of entities or groups.
#[derive(Serialize, JsonSchema)]
pub(crate) struct AliasName {
    /// ID of the alias.
    id: String,
    /// Name by which the auth method identifies the user or group.
    name: String,
    #[serde(flatten)]
    mount: MountView,
}

impl AliasName {
    pub(crate) fn of(cx: Cx<'_>, alias: &Alias) -> Self {
        Self {
            id: alias.id.clone(),
            name: alias.name.clone(),
            mount: MountView::of(cx, alias),
        }
    }
}

/// An alias in a list of aliases.
#[derive(Serialize, JsonSchema)]
pub(crate) struct AliasInfo {
    /// Name by which the auth method identifies the user or group.
    name: String,
    /// ID of the entity or group that the alias belongs to.
    canonical_id: String,
    /// Metadata that the auth method sets at login.
    metadata: Option<Texts>,
    /// User-defined metadata of the alias.
    custom_metadata: Option<Texts>,
    /// Always false: aliases are never local to a cluster.
    local: bool,
    #[serde(flatten)]
    mount: MountView,
}

impl AliasInfo {
    pub(crate) fn of(cx: Cx<'_>, owner: &str, alias: &Alias) -> Self {
        Self {
            name: alias.name.clone(),
            canonical_id: owner.to_owned(),
            metadata: filled(&alias.metadata),
            custom_metadata: filled(&alias.custom_metadata),
            local: false,
            mount: MountView::of(cx, alias),
        }
    }
}

/// An alias.
#[derive(Serialize, JsonSchema)]
pub(crate) struct AliasView {
    /// ID of the alias.
    id: String,
    #[serde(flatten)]
    info: AliasInfo,
    /// The user's ID at the identity provider.
    #[serde(skip_serializing_if = "String::is_empty")]
    external_id: String,
    /// The identity provider that issued `external_id`.
    #[serde(skip_serializing_if = "String::is_empty")]
    issuer: String,
    /// IDs of the entities that the alias belonged to before they were merged.
    merged_from_canonical_ids: Option<Vec<String>>,
    /// Creation time, in RFC 3339 format.
    creation_time: String,
    /// Time of the last update, in RFC 3339 format.
    last_update_time: String,
    /// ID of the namespace.
    namespace_id: String,
}

impl AliasView {
    pub(crate) fn of(cx: Cx<'_>, owner: &str, alias: &Alias) -> Self {
        Self {
            id: alias.id.clone(),
            info: AliasInfo::of(cx, owner, alias),
            external_id: alias.external_id.clone(),
            issuer: alias.issuer.clone(),
            merged_from_canonical_ids: filled(&alias.merged_from),
            creation_time: time(alias.created),
            last_update_time: time(alias.changed),
            namespace_id: cx.request.mounts.namespace_id().to_owned(),
        }
    }
}

/// The created or updated alias.
#[derive(Serialize, JsonSchema)]
pub(crate) struct AliasMade {
    /// ID of the alias.
    pub(crate) id: String,
    /// ID of the entity or group that the alias belongs to.
    pub(crate) canonical_id: String,
}
