//! How aliases and lists are shown.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Cx, Failure, fields::Texts};

use super::records::Alias;
use crate::time;

/// Lists that are longer have names only: what stands beside them takes a read each.
pub(crate) const MOST_DETAILS: usize = 10_000;

/// `None` if there is nothing, as in Vault.
pub(crate) fn filled<T: Default + PartialEq + Clone>(value: &T) -> Option<T> {
    (*value != T::default()).then(|| value.clone())
}

/// Names, and what they stand for.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Listed<T> {
    keys: Vec<String>,
    /// By key. Left out when there are more than 10,000.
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
    /// Names the auth method that the alias belongs to.
    mount_accessor: String,
    /// Where it is mounted; not there when it is no more.
    #[serde(skip_serializing_if = "Option::is_none")]
    mount_path: Option<String>,
    /// Its type.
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
    id: String,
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
    name: String,
    /// The entity or group that it belongs to.
    canonical_id: String,
    /// What the auth method says of who logs in.
    metadata: Option<Texts>,
    /// What operators say.
    custom_metadata: Option<Texts>,
    /// Whether it stays on one cluster; always false.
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
    id: String,
    #[serde(flatten)]
    info: AliasInfo,
    /// The user's ID at the identity provider.
    #[serde(skip_serializing_if = "String::is_empty")]
    external_id: String,
    /// The identity provider that issued `external_id`.
    #[serde(skip_serializing_if = "String::is_empty")]
    issuer: String,
    /// Entities that it belonged to before they were merged.
    merged_from_canonical_ids: Option<Vec<String>>,
    creation_time: String,
    last_update_time: String,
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

/// What making or changing an alias answers.
#[derive(Serialize, JsonSchema)]
pub(crate) struct AliasMade {
    /// The alias.
    pub(crate) id: String,
    /// The entity or group that it belongs to.
    pub(crate) canonical_id: String,
}
