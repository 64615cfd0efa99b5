//! Imports secrets from Vault or OpenBao, preserving their version numbers and timestamps.
//!
//! The data of each version is a separate write, so that a long history is never in memory as a
//! whole.

use serde::de::IgnoredAny;
use strongroom_kit::{Cx, Failure, Seconds, StorageWrite, ZeroizingVec, fields::StringMap};

use super::{
    KvKeyMetadata, SEAL_WRAPPED,
    attribution::{KvAttribution, KvAttributions, MAX_ACTOR_CHARS},
    key::{KvSecretSettings, version_data_path},
    versions::KvVersionRecord,
};

/// The caller that made a change.
#[derive(Debug, Default)]
pub struct KvActor {
    /// Display name of the caller's token.
    pub display_name: String,
    /// The ID under which Vault counts the caller as a client.
    pub client_id: String,
    /// The caller's entity ID. Empty if it had no entity.
    pub entity_id: String,
    /// Type of change, such as `create` or `update`.
    pub operation: String,
}

/// A version without its data. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct KvVersion {
    /// Creation time.
    pub created: u64,
    /// Time at which the version was or will be soft-deleted.
    pub deletion: Option<u64>,
    /// Whether the data was destroyed. If not, it must be stored with [`kv_version_data`].
    pub destroyed: bool,
    /// The caller that wrote the version.
    pub created_by: Option<KvActor>,
    /// The caller that deleted the version.
    pub deleted_by: Option<KvActor>,
}

/// A secret of KV version 2 without its data. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct KvHistory {
    /// Consecutive versions, oldest first. The last one has the number `current_version`.
    pub versions: Vec<KvVersion>,
    /// Number of the latest version. 0 if the secret only has metadata.
    pub current_version: u64,
    /// Number of the oldest retained version. 0 until the secret has reached its maximum number of
    /// versions.
    pub oldest_version: u64,
    /// Creation time of the secret.
    pub created: u64,
    /// Time of the last change.
    pub updated: u64,
    /// The caller that made the last change.
    pub updated_by: Option<KvActor>,
    /// Number of versions to keep. 0 uses the mount's setting.
    pub max_versions: u32,
    /// Whether writes need `cas`.
    pub cas_required: bool,
    /// Whether metadata updates need `metadata_cas`.
    pub metadata_cas_required: bool,
    /// Counts the metadata updates.
    pub metadata_version: u64,
    /// Age in seconds at which versions are soft-deleted. 0 uses the mount's setting.
    pub delete_version_after: u64,
    /// User-defined metadata of the secret.
    pub custom_metadata: StringMap,
}

impl From<KvActor> for KvAttribution {
    fn from(actor: KvActor) -> Self {
        Self {
            actor: actor.display_name.chars().take(MAX_ACTOR_CHARS).collect(),
            client_id: actor.client_id,
            entity_id: actor.entity_id,
            operation: actor.operation,
        }
    }
}

/// Returns the write that stores `data`, which must be a JSON object or `null`: reads put the
/// stored text into the response without parsing it.
fn validated_write(path: String, data: ZeroizingVec) -> Result<StorageWrite, Failure> {
    let text = str::from_utf8(&data).unwrap_or_default();
    let is_object = text == "null" || text.trim_start().starts_with('{');
    if !is_object || serde_json::from_str::<IgnoredAny>(text).is_err() {
        return Err(Failure::bad_request("its data are not a JSON object"));
    }
    Ok(StorageWrite {
        path,
        value: Some(data),
        wrapped: SEAL_WRAPPED,
    })
}

/// Returns the write that stores a secret of KV version 1. `path` must be valid as the path of a
/// secret in a request.
pub fn kv_v1_secret(path: &str, data: ZeroizingVec) -> Result<StorageWrite, Failure> {
    validated_write(path.to_owned(), data)
}

/// Returns the write that stores the data of a version. The data is unreadable until [`kv_history`]
/// has stored metadata that lists the version.
pub fn kv_version_data(
    path: &str,
    number: u64,
    data: ZeroizingVec,
) -> Result<StorageWrite, Failure> {
    validated_write(version_data_path(path, number), data)
}

/// Stores `history` as the metadata of the secret at `path`. Returns whether it has any
/// attribution, in which case the mount needs `record_attribution`.
pub fn kv_history(cx: Cx<'_>, path: &str, history: KvHistory) -> Result<bool, Failure> {
    let current_version = history.current_version;
    let pruned_count = match current_version.checked_sub(history.versions.len() as u64) {
        Some(count) if i64::try_from(current_version).is_ok() => count,
        _ => return Err(Failure::bad_request("its version numbers are invalid")),
    };

    let mut metadata = KvKeyMetadata::default();
    metadata.current_version = current_version;
    metadata.oldest_version = history.oldest_version.min(current_version);
    metadata.settings_version = history.metadata_version;
    metadata.created = history.created;
    metadata.updated = history.updated;
    metadata.settings = KvSecretSettings {
        max_versions: history.max_versions,
        cas_required: history.cas_required,
        metadata_cas_required: history.metadata_cas_required,
        delete_version_after: Seconds(history.delete_version_after),
        custom_metadata: history.custom_metadata,
    };

    let mut attributions = KvAttributions {
        last_updated_by: history.updated_by.map(KvAttribution::from),
        ..KvAttributions::default()
    };
    for (number, imported) in (pruned_count + 1..).zip(history.versions) {
        let mut version = KvVersionRecord::new(imported.created, None);
        match imported.deletion {
            Some(deletion_ms) if deletion_ms <= cx.request.now_ms => {
                version.delete(deletion_ms);
            }
            scheduled => version.deletion = scheduled,
        }
        version.destroyed = imported.destroyed;
        metadata.versions.push_back(version);

        let numbered = |actor: KvActor| (number, KvAttribution::from(actor));
        attributions
            .created_by
            .extend(imported.created_by.map(numbered));
        attributions
            .deleted_by
            .extend(imported.deleted_by.map(numbered));
    }
    metadata.save(cx, path)?;

    let is_attributed = attributions.last_updated_by.is_some()
        || !attributions.created_by.is_empty()
        || !attributions.deleted_by.is_empty();
    if is_attributed {
        attributions.save(cx, path, &metadata)?;
    }
    Ok(is_attributed)
}
