//! Converts wrapped responses whose layer is not that of the mount that produced them: after a change of its seal wrap, an upgrade or an
//! import. A new leader checks all cubbyholes once, which needs no HSM where nothing is to be converted.

use std::time::Instant;

use bytes::Bytes;

use crate::{
    ports::{Expect, RequestId, StoreError},
    state::{
        mounts::{Mount, MountTable},
        rewrap::unreadable::Unreadable,
        wrapped,
    },
    storage::{Batch, Storage, StorageError},
};

/// Stored keys that are listed at once.
const TOGETHER: usize = 256;

/// What calls for another pass when it changes: the count of restores, the state of an import, and each mount's count of changes.
type Cause = (u64, u64, Vec<(String, u64)>);

/// One pass over all cubbyholes.
#[derive(Default)]
pub(super) struct Pass {
    cause: Option<Cause>,
    /// The UUIDs of the cubbyholes that are left. The last one is being checked.
    left: Vec<String>,
    /// The last stored key that was checked in it.
    after: Option<Bytes>,
}

impl Pass {
    /// Takes one bounded step; `false`: the pass is complete.
    pub(super) async fn step(
        &mut self,
        storage: &Storage,
        table: &MountTable,
        deadline: Instant,
    ) -> Result<bool, StorageError> {
        if !wrapped::may_have_seal_wrap(storage) {
            return Ok(false);
        }
        let changes = table.mounts.values();
        let changes = changes.filter_map(|it| Some((it.seal_wrap_changed?.count, it)));
        let changes = changes.map(|(count, mount)| (mount.uuid.clone(), count));
        let restores = storage.barrier().keys_in_use().restores;
        let cause = Some((restores, table.import.0, changes.collect()));
        if self.cause != cause {
            let left = cubbyholes(table).map(|mount| mount.uuid.clone()).collect();
            (self.cause, self.left, self.after) = (cause, left, None);
        }
        let began = Instant::now();
        let budget = deadline.saturating_duration_since(began) / 4;
        while let Some(uuid) = self.left.last() {
            let mut keys = Vec::new();
            if let Some(cubbyhole) = table.with_uuid(uuid) {
                let (folder, after) = (cubbyhole.folder(), self.after.as_deref());
                keys = storage.keys_after(&folder, after, TOGETHER).await?;
                for key in &keys {
                    match convert(storage, table, cubbyhole, key, deadline).await {
                        Err(StorageError::Store(StoreError::CheckFailed)) => return Ok(true),
                        Err(error) => drop(Unreadable::diagnose(storage, key, error).await?),
                        Ok(()) => {}
                    }
                    self.after = Some(key.clone());
                    if began.elapsed() >= budget {
                        return Ok(true);
                    }
                }
            }
            if keys.len() == TOGETHER {
                return Ok(true);
            }
            self.left.pop();
            self.after = None;
        }
        Ok(false)
    }
}

fn cubbyholes(table: &MountTable) -> impl Iterator<Item = &Mount> {
    let mounts = table.mounts.values().map(|mount| &**mount);
    mounts.filter(|mount| mount.kind == "cubbyhole")
}

async fn convert(
    storage: &Storage,
    table: &MountTable,
    cubbyhole: &Mount,
    key: &[u8],
    deadline: Instant,
) -> Result<(), StorageError> {
    let path = storage.barrier().path(key)?.unwrap_or_default();
    let token = wrapped::token_of(storage, cubbyhole, &path).await?;
    let Some(mount) = token.and_then(|token| wrapped::producer(table, &token)) else {
        return Ok(());
    };
    // As for the mount's own values, a suspension unwraps nothing.
    if !mount.is_supported() || mount.seal_wrap_changed.is_some_and(|it| it.suspended) {
        return Ok(());
    }
    let layer = wrapped::layer(storage, mount.data_layer());
    let Some((path, mut entry)) = storage.in_other_layer(key, layer, false).await? else {
        return Ok(());
    };
    let mut batch = Batch::default();
    batch.check_stored(key.to_vec(), Expect::ModIndex(entry.mod_index));
    batch.put(path, std::mem::take(&mut *entry.value), layer);
    table.stays(&mut batch);
    let id = RequestId::random();
    storage.commit_maintenance(batch, &id, deadline).await?;
    Ok(())
}

/// Whether a wrapped response has direct seal wrap. One whose mount was disabled keeps it until its token is gone.
pub(super) async fn any_is_direct(
    storage: &Storage,
    table: &MountTable,
) -> Result<bool, StorageError> {
    let folders: Vec<_> = cubbyholes(table).map(Mount::folder).collect();
    for folder in folders {
        let mut keys = storage.keys_after(&folder, None, TOGETHER).await?;
        while let Some(last) = keys.last().cloned() {
            for key in &keys {
                let stored = storage.stored_value(key).await?;
                if stored.is_some_and(|stored| storage.layer_of(&stored).is_direct()) {
                    return Ok(true);
                }
            }
            keys = storage.keys_after(&folder, Some(&*last), TOGETHER).await?;
        }
    }
    Ok(false)
}
