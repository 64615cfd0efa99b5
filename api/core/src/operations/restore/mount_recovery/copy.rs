//! Copies a mount's values from a backup into a new mount, as ordinary writes.
//!
//! The new mount is first stored as *staged*: tainted, at a path of its own. No request reaches it,
//! and any leader deletes it like a disabled mount once this task no longer holds its lock. The last
//! command gives it its real path.
//!
//! Invariants
//! - Every command is conditional on the mount still being staged, and its removal first ends that
//!   state. So a late command neither leaves values behind nor enables a partly deleted mount.
//! - A value keeps the layer that it has in the backup. The HSM therefore never vouches for a value
//!   that it had not encrypted before.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use strongroom_kit::{Failure, backoff::backoff_delay};
use strongroom_responses::{
    events::SystemEvent, phrases::PATH_IN_USE, recovery::MountRecoveryStatus,
};
use tokio::task::coop::consume_budget;

use super::{
    report,
    search::FoundMount,
    task::{RecoveryTask, mount_uuid},
};
use crate::{
    ports::{BarrierError, RequestId},
    state::{
        catalog::catalog,
        core::Core,
        mounts::{Mount, MountChange, MountError, MountTable},
    },
    storage::{Batch, Layer, LayerRule, layer::decrypt_row},
};

/// The size of the stored keys and values from which a command is complete.
const COMMAND_BYTES: usize = 256 << 10;
/// With two, one is prepared while the other is replicated.
const CONCURRENT_COMMANDS: usize = 2;
/// Values that were written one at a time each need an HSM call. More concurrent calls would delay
/// those of clients.
const CONCURRENT_UNWRAPS: usize = 2;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a command is prepared again if the leader is busy, or a key rotation interferes.
const MAX_RETRIES: u32 = 8;
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Stored keys with their encrypted values.
type Rows = Vec<(Bytes, Bytes)>;

struct MountCopy<'a> {
    task: &'a RecoveryTask,
    found: &'a FoundMount,
    staged: Mount,
}

/// Fails unless a mount can be created at the full path `target`.
pub(super) fn check_target(table: &MountTable, target: &str) -> Result<(), Failure> {
    table.import_state().require_complete()?;
    let reason = match table.conflict(target) {
        _ if !table.exists_and_not_deleting(table.namespace_of(target)) => {
            format!("the namespace of {target} is being deleted")
        }
        None => return Ok(()),
        Some(mount) if mount.tainted => format!(
            "the path is {PATH_IN_USE} by {}, which is still being disabled; try again when its \
             data is deleted, or recover to another path with -to=NEW_PATH",
            mount.path
        ),
        Some(mount) => format!(
            "the path is {PATH_IN_USE} by the mount {}, and a recovery changes nothing that \
             exists; recover to another path with -to=NEW_PATH",
            mount.path
        ),
    };
    Err(Failure::BadRequest(reason))
}

pub(super) async fn copy_mount(task: &RecoveryTask, found: &FoundMount) -> Result<(), Failure> {
    let core = task.core()?;
    let mount = new_mount(task, &core, found).await?;
    let staged = mount.to_staged();
    let _removal_lock = core.revocation_lock(&staged.folder()).await;
    confirm_with_secondaries(&core, &mount).await?;
    change_table(task, Batch::default(), |table| {
        check_target(table, &mount.path)?;
        let has_room = table.check_mount_limit(&mount.namespace, 1);
        has_room.map_err(Failure::BadRequest)?;
        if table.has_accessor_collision(&mount) || !table.exists_and_not_deleting(&mount.namespace)
        {
            return Err(Failure::Overtaken);
        }
        Ok(staged.clone())
    })
    .await?;
    drop(core);

    let opened = &found.state.opened;
    tracing::info!(kind = %mount.kind, index = opened.index, "copying a mount from a backup");
    task.progress.send_modify(|progress| {
        progress.report.status = MountRecoveryStatus::Copying;
        progress.report.snapshot_index = opened.index;
        progress.report.snapshot_time.clone_from(&opened.time);
    });
    let copy = MountCopy {
        task,
        found,
        staged,
    };
    copy.copy_values().await?;
    copy.enable(&mount).await
}

/// The mount that the recovery creates. Fails if the found one cannot be recovered here.
async fn new_mount(task: &RecoveryTask, core: &Core, found: &FoundMount) -> Result<Mount, Failure> {
    report::check_engine(&found.mount)?;
    if found.mount.uses_direct_wrap()
        && let Some(reason) = core.storage().direct_unsupported_reason()
    {
        return Err(Failure::BadRequest(format!(
            "the mount has direct seal wrap, which is no longer possible: {reason}"
        )));
    }

    // Otherwise the data would fall to the administrators of a namespace that nobody has named.
    let target = &task.request.target;
    let table = core.mount_table().await?;
    let namespace = table.namespace_of(target);
    let former = found.state.mounts.namespace_of(target).path();
    if former.len() > namespace.path().len() {
        return Err(Failure::BadRequest(format!(
            "the namespace {former} no longer exists; create it again, or recover to a path \
             outside it with -to=NEW_PATH"
        )));
    }
    if *target == found.mount.path && former != namespace.path() {
        return Err(Failure::BadRequest(format!(
            "{target} now lies in the namespace {}, which the mount did not belong to; recover to \
             another path with -to=NEW_PATH",
            namespace.path()
        )));
    }
    if *namespace != found.mount.namespace {
        task.warn(report::OTHER_NAMESPACE.to_owned());
    }
    let uuid = mount_uuid(core, task.id, &task.request);
    Ok(found.mount.copy_to(target, namespace, uuid))
}

/// For a mount with `dr_synchronous`, waits until the DR secondaries have all committed changes.
async fn confirm_with_secondaries(core: &Core, mount: &Mount) -> Result<(), Failure> {
    if !mount.dr_synchronous {
        return Ok(());
    }
    let deadline = Instant::now() + COMMIT_TIMEOUT;
    Box::pin(core.storage().flush_to_secondaries(deadline)).await
}

/// Stores the mount that `decide` returns for the current table, together with `batch`.
async fn change_table(
    task: &RecoveryTask,
    batch: Batch,
    decide: impl Fn(&MountTable) -> Result<Mount, Failure>,
) -> Result<(), Failure> {
    let core = task.core()?;
    let decide = |table: &MountTable| match decide(table) {
        Ok(mount) => Ok(Some((mount, MountChange::Write))),
        Err(failure) => Err(MountError::Refused(failure.to_string())),
    };
    let (id, deadline) = (RequestId::random(), Instant::now() + COMMIT_TIMEOUT);
    let mounts = core.mounts();
    let changed = mounts.change_with(core.storage(), &id, deadline, decide, || batch.clone());
    Ok(changed.await?)
}

impl MountCopy<'_> {
    async fn copy_values(&self) -> Result<(), Failure> {
        let barrier = &self.found.state.opened.barrier;
        let prefix = barrier.prefix(&self.found.mount.folder())?;
        stream::try_unfold(prefix.clone(), |from| self.read_rows(prefix.clone(), from))
            .try_for_each_concurrent(CONCURRENT_COMMANDS, |rows| self.copy_with_retries(rows))
            .await
    }

    /// The rows of one command that start with `prefix` and are not before `from`, and the key at
    /// which the next command starts. `None` if there are no more.
    async fn read_rows(
        &self,
        prefix: Vec<u8>,
        mut from: Vec<u8>,
    ) -> Result<Option<(Rows, Vec<u8>)>, Failure> {
        let entries = Arc::clone(&self.found.state.opened.entries);
        let read = move || -> io::Result<_> {
            let (mut rows, mut bytes) = (Rows::new(), 0);
            while bytes < COMMAND_BYTES {
                let before = rows.len();
                let page = entries.entries_from(&from)?.into_iter();
                for (key, stored) in page.take_while(|(key, _)| key.starts_with(&prefix)) {
                    bytes += key.len() + stored.value.len();
                    rows.push((key, stored.value));
                }
                match rows.last() {
                    Some((key, _)) if rows.len() > before => from = [key.as_ref(), &[0]].concat(),
                    Some(_) | None => break,
                }
            }
            Ok((!rows.is_empty()).then_some((rows, from)))
        };
        let rows = tokio::task::spawn_blocking(read).await;
        let rows = rows.map_err(io::Error::other).flatten();
        rows.map_err(|error| Failure::Unavailable(format!("reading the backup failed: {error}")))
    }

    async fn copy_with_retries(&self, rows: Rows) -> Result<(), Failure> {
        let mut retries = 0;
        loop {
            match self.copy_rows(&rows).await {
                Err(
                    Failure::Overtaken
                    | Failure::Overloaded(_)
                    | Failure::Unavailable(_)
                    | Failure::OutcomeUnknown,
                ) if retries < MAX_RETRIES => {}
                outcome => return outcome,
            }
            tokio::time::sleep(backoff_delay(FIRST_RETRY_DELAY, MAX_RETRY_DELAY, retries)).await;
            retries += 1;
        }
    }

    async fn copy_rows(&self, rows: &Rows) -> Result<(), Failure> {
        let values = stream::iter(rows.clone()).map(|(key, stored)| self.convert(key, stored));
        let values: Vec<_> = values.buffered(CONCURRENT_UNWRAPS).try_collect().await?;
        let count = values.iter().filter(|value| value.has_changes()).count();
        let mut batch = Batch::default();
        values.into_iter().for_each(|value| batch.append(value));

        let core = self.task.core()?;
        let storage = core.storage();
        let table = core.mount_table().await?;
        let staged = self.find_staged(&table)?;
        staged.require_same_state(storage, &mut batch).await?;
        let (id, deadline) = (RequestId::random(), Instant::now() + COMMIT_TIMEOUT);
        storage.commit_maintenance(batch, &id, deadline).await?;
        let progress = &self.task.progress;
        progress.send_modify(|progress| progress.report.values += count as u64);
        Ok(())
    }

    /// The write that copies one row of the backup. It is empty for a value that is left out.
    async fn convert(&self, key: Bytes, stored: Bytes) -> Result<Batch, Failure> {
        consume_budget().await;
        let FoundMount { state, mount } = self.found;
        let barrier = &*state.opened.barrier;
        let path = barrier.path(&key).ok().flatten().unwrap_or_default();
        let name = path.strip_prefix(&mount.folder()).unwrap_or_default();
        let damaged = || {
            Failure::BadRequest(format!(
                "the backup's value \"{}\" of the mount is damaged; select an earlier state with \
                 -until, or another backup",
                name.trim_start_matches('/')
            ))
        };
        let (_, relative_path) = name.split_once('/').ok_or_else(damaged)?;
        let (folder, _) = relative_path.split_once('/').unwrap_or_default();

        let mut batch = Batch::default();
        // A one-time password may have been used since.
        if mount.kind == "ssh" && folder == "otp" {
            return Ok(batch);
        }
        let seal_wrap = &*state.opened.seal_wrap;
        let decrypted = decrypt_row(barrier, seal_wrap, (&path, stored), LayerRule::AnyOfMounts);
        let (mut layer, mut value) = match decrypted.await {
            Err(BarrierError::Damaged | BarrierError::UnknownTerm(_)) => return Err(damaged()),
            decrypted => decrypted?,
        };
        // The stored form does not say whether the value may be cached.
        if layer.has_same_stored_form_as(mount.data_layer()) {
            layer = mount.data_layer();
        }

        let counters = catalog().monotonic_records(&mount.kind);
        if let Some(counters) = counters.filter(|counters| counters.folder == folder) {
            // The original may still be enabled, and may have published higher numbers.
            let core = self.task.core()?;
            let live = core.storage().get(&path, Layer::Barrier).await.ok();
            let live = live.flatten().map(|entry| entry.value);
            let now_ms = self.task.now_ms()?;
            let advanced = (counters.advance)(&value, live.as_deref().map(Vec::as_slice), now_ms);
            *value = advanced.ok_or_else(damaged)?;
        }
        let path = [&self.staged.folder(), name].concat();
        batch.put(path, std::mem::take(&mut *value), layer);
        Ok(batch)
    }

    /// The staged mount, if the recovery can still succeed.
    fn find_staged<'t>(&self, table: &'t MountTable) -> Result<&'t Mount, Failure> {
        check_target(table, &self.task.request.target)?;
        let staged = table.find_by_uuid(&self.staged.uuid);
        let namespace = table.namespace_of(&self.task.request.target);
        match staged {
            Some(staged) if staged.is_staged && *namespace == staged.namespace => Ok(staged),
            Some(_) | None => Err(Failure::bad_request(
                "the namespace of the new mount has changed during the recovery",
            )),
        }
    }

    /// Replaces the staged mount with `mount`.
    async fn enable(&self, mount: &Mount) -> Result<(), Failure> {
        let core = self.task.core()?;
        confirm_with_secondaries(&core, mount).await?;
        let mut batch = Batch::default();
        batch.report([SystemEvent::MountRecovered {
            recovery_id: self.task.id.to_string(),
            mount_point: mount.path.clone(),
            mount_type: mount.kind.clone(),
            source: self.found.mount.path.clone(),
            snapshot_time: self.found.state.opened.time.clone(),
        }]);
        let decide = |table: &MountTable| self.find_staged(table).map(|_| mount.clone());
        change_table(self.task, batch, decide).await?;
        tracing::info!(kind = %mount.kind, "recovered a mount from a backup");

        if let Err(error) = confirm_with_secondaries(&core, mount).await {
            self.task.warn(format!(
                "the DR secondaries have not confirmed the new mount yet: {error}"
            ));
        }
        Ok(())
    }
}
