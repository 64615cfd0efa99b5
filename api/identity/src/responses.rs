//! Builds the responses for aliases and lists.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Cx, Failure, time::rfc3339};
use strongroom_responses::access::{
    AliasKeyInfo, AliasMountInfo, AliasResponse, AliasSummary, IdentityListResponse,
};

use super::records::AliasRecord;

/// Longer lists omit `key_info`, because each of its entries takes a read.
pub(crate) const MAX_KEY_INFO_ENTRIES: usize = 10_000;

/// `None` for an empty value, which Vault returns as `null`.
pub(crate) fn non_empty<T: Default + PartialEq + Clone>(value: &T) -> Option<T> {
    (*value != T::default()).then(|| value.clone())
}

/// Fails with 404 if `keys` is empty.
pub(crate) fn list_or_not_found<T>(
    keys: Vec<String>,
    key_info: BTreeMap<String, T>,
) -> Result<IdentityListResponse<T>, Failure> {
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    Ok(IdentityListResponse { keys, key_info })
}

fn alias_mount_info(cx: Cx<'_>, alias: &AliasRecord) -> AliasMountInfo {
    let mount = cx.request.mounts.by_accessor(&alias.mount_accessor);
    let (mount_path, mount_type) = mount.unzip();
    AliasMountInfo {
        mount_accessor: alias.mount_accessor.clone(),
        mount_path,
        mount_type,
    }
}

pub(crate) fn alias_summary(cx: Cx<'_>, alias: &AliasRecord) -> AliasSummary {
    AliasSummary {
        id: alias.id.clone(),
        name: alias.name.clone(),
        mount: alias_mount_info(cx, alias),
    }
}

pub(crate) fn alias_key_info(cx: Cx<'_>, owner_id: &str, alias: &AliasRecord) -> AliasKeyInfo {
    AliasKeyInfo {
        name: alias.name.clone(),
        canonical_id: owner_id.to_owned(),
        metadata: non_empty(&alias.metadata),
        custom_metadata: non_empty(&alias.custom_metadata),
        local: false,
        mount: alias_mount_info(cx, alias),
    }
}

pub(crate) fn describe_alias(cx: Cx<'_>, owner_id: &str, alias: &AliasRecord) -> AliasResponse {
    AliasResponse {
        id: alias.id.clone(),
        info: alias_key_info(cx, owner_id, alias),
        external_id: alias.external_id.clone(),
        issuer: alias.issuer.clone(),
        merged_from_canonical_ids: non_empty(&alias.merged_from),
        creation_time: rfc3339(alias.created),
        last_update_time: rfc3339(alias.updated_ms),
        namespace_id: cx.request.mounts.namespace_id().to_owned(),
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
