//! Records which callers wrote and deleted the versions of a secret: `created_by`, `deleted_by` and
//! `last_updated_by` in its metadata.
//!
//! Attribution costs a read and a write per change, so it is a separate record that exists only in
//! mounts with `record_attribution`.
//!
//! Invariant: that setting cannot be disabled, so no later write, deletion or undeletion of a
//! version goes unrecorded. Destroying a version and updating the metadata are not attributed, and
//! only the newest [`MAX_ATTRIBUTED_VERSIONS`] attributions of each kind are kept.
//!
//! `settings_version` counts the updates of a secret's metadata.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Operation, StoredRecord};
use strongroom_responses::engines::KvAttributionResponse;

use super::{KvConfig, KvKeyMetadata};

/// Maximum number of versions in each map of [`KvAttributions`]. The record must fit in a Raft
/// entry: without a bound, a high `max_versions` would make a secret unwritable.
const MAX_ATTRIBUTED_VERSIONS: usize = 500;
/// Display names are truncated to this many characters.
pub(super) const MAX_ACTOR_CHARS: usize = 128;

/// The caller that made a change.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct KvAttribution {
    /// Display name of the token that made the change.
    pub(super) actor: String,
    /// Entity ID of the token that made the change. Omitted if it has no entity.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) client_id: String,
    /// Entity ID of the token that made the change. Omitted if it has no entity.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) entity_id: String,
    /// Type of change: `create`, `update`, `patch`, `delete` or `undelete`.
    pub(super) operation: String,
}

impl From<&KvAttribution> for KvAttributionResponse {
    fn from(stored: &KvAttribution) -> Self {
        Self {
            actor: stored.actor.clone(),
            client_id: stored.client_id.clone(),
            entity_id: stored.entity_id.clone(),
            operation: stored.operation.clone(),
        }
    }
}

/// The attributions of one secret. The maps are keyed by version number.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KvAttributions {
    pub(super) last_updated_by: Option<KvAttribution>,
    pub(super) created_by: BTreeMap<u64, KvAttribution>,
    pub(super) deleted_by: BTreeMap<u64, KvAttribution>,
}

impl StoredRecord for KvAttributions {
    const FOLDER: &str = "./attribution";
}

/// A change that a request made to the versions of a secret.
#[derive(Clone, Copy)]
pub(super) enum KvVersionEvent<'a> {
    /// The request added the current version.
    Created,
    Deleted(&'a [u64]),
    Undeleted(&'a [u64]),
}

impl KvAttributions {
    /// Loads the attributions of a secret. Returns `None` if the mount does not record them.
    pub(super) async fn load(
        cx: Cx<'_>,
        config: &KvConfig,
        path: &str,
    ) -> Result<Option<Self>, Failure> {
        if !config.record_attribution {
            return Ok(None);
        }
        Ok(Some(cx.store.get(path).await?.unwrap_or_default()))
    }

    /// Stores the record, without the attributions of pruned versions and of those beyond the
    /// newest [`MAX_ATTRIBUTED_VERSIONS`].
    pub(super) fn save(
        mut self,
        cx: Cx<'_>,
        path: &str,
        metadata: &KvKeyMetadata,
    ) -> Result<(), Failure> {
        for by_version in [&mut self.created_by, &mut self.deleted_by] {
            by_version.retain(|number, _| *number >= metadata.oldest_version);
            while by_version.len() > MAX_ATTRIBUTED_VERSIONS {
                by_version.pop_first();
            }
        }
        cx.store.put(path, &self)
    }
}

/// Attributes `event` to the caller. The request must already have saved the secret's metadata.
pub(super) async fn record_event(
    cx: Cx<'_>,
    path: &str,
    event: KvVersionEvent<'_>,
) -> Result<(), Failure> {
    let metadata: KvKeyMetadata = cx.store.get_or_not_found(path).await?;
    let mut attributions: KvAttributions = cx.store.get(path).await?.unwrap_or_default();

    let is_new = metadata.current_version == 1 && metadata.settings_version == 0;
    let operation = match (event, cx.request.operation) {
        (KvVersionEvent::Undeleted(_), _) => "undelete",
        (_, Operation::Patch) => "patch",
        (_, Operation::Delete) => "delete",
        (KvVersionEvent::Created, _) if is_new => "create",
        _ => "update",
    };

    let caller = cx.request.caller;
    let entity_id = caller.map_or("", |caller| caller.entity_id);
    let actor = caller.map_or("", |caller| caller.display_name);
    let attribution = KvAttribution {
        actor: actor.chars().take(MAX_ACTOR_CHARS).collect(),
        client_id: entity_id.to_owned(),
        entity_id: entity_id.to_owned(),
        operation: operation.to_owned(),
    };

    match event {
        KvVersionEvent::Created => {
            attributions
                .created_by
                .insert(metadata.current_version, attribution.clone());
        }
        KvVersionEvent::Deleted(version_numbers) => {
            attributions.deleted_by.extend(
                version_numbers
                    .iter()
                    .map(|number| (*number, attribution.clone())),
            );
        }
        KvVersionEvent::Undeleted(version_numbers) => {
            for number in version_numbers {
                attributions.deleted_by.remove(number);
            }
        }
    }

    attributions.last_updated_by = Some(attribution);
    attributions.save(cx, path, &metadata)
}
