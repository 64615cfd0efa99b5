//! Converts wrapped responses whose layer is not that of the mount that produced them: after a
//! change of its seal wrap, an upgrade or an import. A new leader checks all cubbyholes once, which
//! needs no HSM where nothing is to be converted. A pass that has skipped a response is repeated
//! with backoff.

use std::time::Instant;

use bytes::Bytes;

use super::backoff::RetryBackoff;
use crate::{
    ports::{PageLimit, StoreError, StoredEntry},
    state::{
        mounts::{Mount, MountTable},
        response_wrapping,
        rewrap::unreadable::RewrapFailure,
    },
    storage::{ConversionScope, FolderCursor, RequiredSeals, Storage, StorageError},
};

/// Stored keys that are listed at once.
const KEYS_PER_PAGE: usize = 256;

/// The state whose change requires another pass.
#[derive(PartialEq, Eq)]
struct ConversionTrigger {
    restore_count: u64,
    /// Log index of the import's state.
    import_version: u64,
    /// The UUID and the number of seal wrap changes of each mount that has had one.
    mount_changes: Vec<(String, u64)>,
}

/// One pass over all cubbyholes.
#[derive(Default)]
pub(super) struct WrappedResponsePass {
    trigger: Option<ConversionTrigger>,
    /// The UUIDs of the cubbyholes that are left. The last one is being checked.
    remaining_cubbyholes: Vec<String>,
    /// The last stored key that was checked in it.
    last_key: Option<Bytes>,
    /// The number of responses that this pass could not convert.
    skipped: u64,
    backoff: RetryBackoff,
}

impl WrappedResponsePass {
    /// Takes one bounded step. Returns `false` when the pass is complete.
    pub(super) async fn step(
        &mut self,
        storage: &Storage,
        table: &MountTable,
        deadline: Instant,
    ) -> Result<bool, StorageError> {
        if !response_wrapping::may_have_seal_wrap(storage) {
            return Ok(false);
        }

        let mount_changes = table
            .mounts
            .values()
            .filter_map(|mount| Some((mount.seal_wrap_changed?.count, mount)))
            .map(|(count, mount)| (mount.uuid.clone(), count));
        let trigger = Some(ConversionTrigger {
            restore_count: storage.barrier().keys_in_use().restores,
            import_version: table.import.mod_index,
            mount_changes: mount_changes.collect(),
        });
        if self.trigger != trigger {
            self.trigger = trigger;
            self.backoff = RetryBackoff::default();
            self.restart(table);
        }
        if !self.backoff.is_due(Instant::now()) {
            return Ok(false);
        }

        let started_at = Instant::now();
        let time_budget = deadline.saturating_duration_since(started_at) / 4;
        while let Some(uuid) = self.remaining_cubbyholes.last() {
            if let Some(cubbyhole) = table.find_by_uuid(uuid) {
                let (folder, after) = (cubbyhole.folder(), self.last_key.as_deref());
                let limit = PageLimit::of_values(KEYS_PER_PAGE);
                let entries = storage.entries_after(&folder, after, limit).await?;
                for entry @ (key, _) in &entries {
                    match convert_response(storage, table, cubbyhole, entry, deadline).await {
                        Err(StorageError::Store(StoreError::CheckFailed)) => return Ok(true),
                        Err(error) => {
                            let failure =
                                RewrapFailure::diagnose(storage, key, error, RequiredSeals::Any);
                            let is_skipped = failure.await?.is_some();
                            self.skipped += u64::from(is_skipped);
                        }
                        Ok(()) => {}
                    }
                    self.last_key = Some(key.clone());
                    if started_at.elapsed() >= time_budget {
                        return Ok(true);
                    }
                }
                match entries.len() {
                    0 => {}
                    KEYS_PER_PAGE => return Ok(true),
                    _ => continue,
                }
            }
            self.remaining_cubbyholes.pop();
            self.last_key = None;
        }

        if self.skipped > 0 {
            tracing::warn!(
                skipped = self.skipped,
                "some wrapped responses could not be converted to the seal wrap of their mounts; \
                 the leader retries them until their tokens are used, revoked or expired"
            );
            self.backoff.record_failure(Instant::now());
            self.restart(table);
        }
        Ok(false)
    }

    fn restart(&mut self, table: &MountTable) {
        self.remaining_cubbyholes = cubbyholes(table).map(|mount| mount.uuid.clone()).collect();
        self.last_key = None;
        self.skipped = 0;
    }
}

fn cubbyholes(table: &MountTable) -> impl Iterator<Item = &Mount> {
    let mounts = table.mounts.values().map(|mount| &**mount);
    mounts.filter(|mount| mount.kind == "cubbyhole")
}

async fn convert_response(
    storage: &Storage,
    table: &MountTable,
    cubbyhole: &Mount,
    (key, stored): &StoredEntry,
    deadline: Instant,
) -> Result<(), StorageError> {
    let path = storage.barrier().path(key)?.unwrap_or_default();
    let token = response_wrapping::wrapping_token_at(storage, cubbyhole, &path).await?;
    let Some(mount) = token.and_then(|token| response_wrapping::origin_mount(table, &token)) else {
        return Ok(());
    };
    // `disable_sealwrap` affects only new writes: a stored response keeps its seal wrap, as the
    // mount's own values do.
    if !mount.is_supported()
        || mount
            .seal_wrap_changed
            .is_some_and(|change| change.suspended)
    {
        return Ok(());
    }

    let layer = response_wrapping::response_layer(storage, mount.data_layer());
    let converted = storage.convert(key, stored.clone(), layer, ConversionScope::All);
    let Some(converted) = converted.await? else {
        return Ok(());
    };
    let mut batch = storage.batch_of_converted(vec![converted]);
    table.require_unchanged(&mut batch);
    storage.commit_reencrypted(batch, deadline).await?;
    Ok(())
}

/// Whether a wrapped response has direct seal wrap. One whose mount was disabled keeps it until its
/// wrapping token is used, revoked or expired.
pub(super) async fn any_has_direct_wrap(
    storage: &Storage,
    table: &MountTable,
) -> Result<bool, StorageError> {
    let folders: Vec<_> = cubbyholes(table).map(Mount::folder).collect();
    for folder in folders {
        let mut cursor = FolderCursor::default();
        loop {
            let entries = cursor.next_entries(storage, &folder, KEYS_PER_PAGE).await?;
            if entries.is_empty() {
                break;
            }
            if entries
                .iter()
                .any(|(_, stored)| storage.layer_of(&stored.value).is_direct())
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
