//! Secrets of another server, with their version numbers and times.
//!
//! The data of each version are a write of their own, so that a long history is never in memory as a whole.

use serde::de::IgnoredAny;
use strongroom_kit::{Cx, Failure, Seconds, Text, Write, fields::Texts};

use super::{
    Key, WRAPPED,
    attribution::{Attribution, Attributions, MAX_ACTOR},
    key::{Settings, place},
    versions::Version,
};

/// The caller that made a change.
#[derive(Debug, Default)]
pub struct KvActor {
    /// Display name of its token.
    pub display_name: String,
    /// Its ID in client counts.
    pub client_id: String,
    /// Empty if it had no entity.
    pub entity_id: String,
    /// Such as `create` or `update`.
    pub operation: String,
}

/// A version without its data. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct KvVersion {
    /// When it was written.
    pub created: u64,
    /// When it was or will be soft-deleted.
    pub deletion: Option<u64>,
    /// Unless this is set, it needs [`kv_version_data`].
    pub destroyed: bool,
    /// Who wrote it.
    pub created_by: Option<KvActor>,
    /// Who deleted it.
    pub deleted_by: Option<KvActor>,
}

/// A secret of KV version 2 without its data. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub struct KvHistory {
    /// Consecutive, and the last is `current_version`.
    pub versions: Vec<KvVersion>,
    /// 0 if it only has metadata.
    pub current_version: u64,
    /// 0 until a version has been pruned.
    pub oldest_version: u64,
    /// When it was created.
    pub created: u64,
    /// When it was last changed.
    pub updated: u64,
    /// Who changed it last.
    pub updated_by: Option<KvActor>,
    /// 0 uses the mount's setting.
    pub max_versions: u32,
    /// Whether writes need `cas`.
    pub cas_required: bool,
    /// Whether metadata updates need `metadata_cas`.
    pub metadata_cas_required: bool,
    /// Counts the metadata updates.
    pub metadata_version: u64,
    /// Seconds; 0 uses the mount's setting.
    pub delete_version_after: u64,
    /// What its users say of it.
    pub custom_metadata: Texts,
}

impl From<KvActor> for Attribution {
    fn from(actor: KvActor) -> Self {
        Self {
            actor: actor.display_name.chars().take(MAX_ACTOR).collect(),
            client_id: actor.client_id,
            entity_id: actor.entity_id,
            operation: actor.operation,
        }
    }
}

/// Reads put the stored text into the response without parsing it.
fn checked(path: String, data: Text) -> Result<Write, Failure> {
    let text = str::from_utf8(&data).unwrap_or_default();
    let is_object = text == "null" || text.trim_start().starts_with('{');
    if !is_object || serde_json::from_str::<IgnoredAny>(text).is_err() {
        return Err(Failure::bad("its data are not a JSON object"));
    }
    Ok(Write {
        path,
        value: Some(data),
        wrapped: WRAPPED,
    })
}

/// The write that stores a secret of KV version 1. `path` is one that a request can name.
pub fn kv_v1_secret(path: &str, data: Text) -> Result<Write, Failure> {
    checked(path.to_owned(), data)
}

/// The write that stores the data of a version. They cannot be read before [`kv_history`] names the version.
pub fn kv_version_data(path: &str, number: u64, data: Text) -> Result<Write, Failure> {
    checked(place(path, number), data)
}

/// Stores `history`. Returns whether it has an attribution: the mount then needs `record_attribution`.
pub fn kv_history(cx: Cx<'_>, path: &str, history: KvHistory) -> Result<bool, Failure> {
    let current = history.current_version;
    let before = current.checked_sub(history.versions.len() as u64);
    let before = before.filter(|_| i64::try_from(current).is_ok());
    let before = before.ok_or_else(|| Failure::bad("its version numbers are invalid"))?;
    let mut key = Key::default();
    key.current_version = current;
    key.oldest_version = history.oldest_version.min(current);
    key.settings_version = history.metadata_version;
    (key.created, key.updated) = (history.created, history.updated);
    key.settings = Settings {
        max_versions: history.max_versions,
        cas_required: history.cas_required,
        metadata_cas_required: history.metadata_cas_required,
        delete_version_after: Seconds(history.delete_version_after),
        custom_metadata: history.custom_metadata,
    };
    let mut attributions = Attributions {
        last_updated_by: history.updated_by.map(Attribution::from),
        ..Attributions::default()
    };
    for (number, given) in (before + 1..).zip(history.versions) {
        let mut version = Version::new(given.created, None, None);
        match given.deletion {
            Some(at) if at <= cx.request.now_ms => {
                version.delete(at);
            }
            later => version.deletion = later,
        }
        version.destroyed = given.destroyed;
        key.versions.push_back(version);
        let numbered = |actor: KvActor| (number, Attribution::from(actor));
        let (created, deleted) = (given.created_by, given.deleted_by);
        attributions.created_by.extend(created.map(numbered));
        attributions.deleted_by.extend(deleted.map(numbered));
    }
    key.save(cx, path)?;
    let is_attributed = attributions.last_updated_by.is_some()
        || !attributions.created_by.is_empty()
        || !attributions.deleted_by.is_empty();
    if is_attributed {
        attributions.save(cx, path, &key)?;
    }
    Ok(is_attributed)
}
