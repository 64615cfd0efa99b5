//! The response types for aliases and lists.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Cx, Failure, fields::StringMap, time::rfc3339};

use super::records::AliasRecord;

/// Longer lists omit `key_info`, because each of its entries takes a read.
pub(crate) const MAX_KEY_INFO_ENTRIES: usize = 10_000;

/// `None` for an empty value, which Vault returns as `null`.
pub(crate) fn non_empty<T: Default + PartialEq + Clone>(value: &T) -> Option<T> {
    (*value != T::default()).then(|| value.clone())
}

/// A list, with details of each item.
#[derive(Serialize, JsonSchema)]
pub(crate) struct IdentityListResponse<T> {
    /// IDs or names of the listed items.
    keys: Vec<String>,
    /// Details of each item, by its entry in `keys`. Omitted if there are more than 10,000.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    key_info: BTreeMap<String, T>,
}

impl<T> IdentityListResponse<T> {
    /// Fails with 404 if `keys` is empty.
    pub(crate) fn new(keys: Vec<String>, key_info: BTreeMap<String, T>) -> Result<Self, Failure> {
        if keys.is_empty() {
            return Err(Failure::NotFound);
        }
        Ok(Self { keys, key_info })
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct AliasMountInfo {
    /// Accessor of the auth mount that the alias belongs to.
    mount_accessor: String,
    /// Path of the alias's auth mount. Omitted if the mount was disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    mount_path: Option<String>,
    /// Type of the alias's auth method. Omitted if the mount was disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    mount_type: Option<String>,
}

impl AliasMountInfo {
    fn new(cx: Cx<'_>, alias: &AliasRecord) -> Self {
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
pub(crate) struct AliasSummary {
    /// ID of the alias.
    id: String,
    /// Name by which the auth method identifies the user or group.
    name: String,
    #[serde(flatten)]
    mount: AliasMountInfo,
}

impl AliasSummary {
    pub(crate) fn new(cx: Cx<'_>, alias: &AliasRecord) -> Self {
        Self {
            id: alias.id.clone(),
            name: alias.name.clone(),
            mount: AliasMountInfo::new(cx, alias),
        }
    }
}

/// An alias in a list of aliases.
#[derive(Serialize, JsonSchema)]
pub(crate) struct AliasKeyInfo {
    /// Name by which the auth method identifies the user or group.
    name: String,
    /// ID of the entity or group that the alias belongs to.
    canonical_id: String,
    /// Metadata that the auth method sets at login.
    metadata: Option<StringMap>,
    /// User-defined metadata of the alias.
    custom_metadata: Option<StringMap>,
    /// Always false: aliases are never local to a cluster.
    local: bool,
    #[serde(flatten)]
    mount: AliasMountInfo,
}

impl AliasKeyInfo {
    pub(crate) fn new(cx: Cx<'_>, owner_id: &str, alias: &AliasRecord) -> Self {
        Self {
            name: alias.name.clone(),
            canonical_id: owner_id.to_owned(),
            metadata: non_empty(&alias.metadata),
            custom_metadata: non_empty(&alias.custom_metadata),
            local: false,
            mount: AliasMountInfo::new(cx, alias),
        }
    }
}

/// An alias.
#[derive(Serialize, JsonSchema)]
pub(crate) struct AliasResponse {
    /// ID of the alias.
    id: String,
    #[serde(flatten)]
    info: AliasKeyInfo,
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

impl AliasResponse {
    pub(crate) fn new(cx: Cx<'_>, owner_id: &str, alias: &AliasRecord) -> Self {
        Self {
            id: alias.id.clone(),
            info: AliasKeyInfo::new(cx, owner_id, alias),
            external_id: alias.external_id.clone(),
            issuer: alias.issuer.clone(),
            merged_from_canonical_ids: non_empty(&alias.merged_from),
            creation_time: rfc3339(alias.created),
            last_update_time: rfc3339(alias.updated_ms),
            namespace_id: cx.request.mounts.namespace_id().to_owned(),
        }
    }
}

/// The created or updated alias.
#[derive(Serialize, JsonSchema)]
pub(crate) struct WriteAliasResponse {
    /// ID of the alias.
    pub(crate) id: String,
    /// ID of the entity or group that the alias belongs to.
    pub(crate) canonical_id: String,
}
