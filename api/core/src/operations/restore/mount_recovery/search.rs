//! Finds the last state of the backups that had a mount.
//!
//! A tool such as Terraform disables a mount and enables a new one at the same path, and the
//! operator then wants the old one. So a search without `until` passes over a mount that is still
//! enabled, and takes it only if the cluster's backups have no other.

use std::{sync::Arc, time::Duration};

use strongroom_kit::{Failure, time::UnixMillis};
use strongroom_responses::phrases::MOUNT_NOT_IN_BACKUP;

use super::{report, task::RecoveryTask};
use crate::{
    operations::restore::secret_search::limit_search,
    ports::{BackupStates, OpenedSnapshot},
    state::{loaded_snapshot::LoadedSnapshot, mounts::Mount},
};

/// Where a recovery looks for its mount.
pub(super) enum RecoverySource {
    Snapshot(OpenedSnapshot),
    Backups(Box<dyn BackupStates>),
}

/// A mount, and the state of the backups that has it.
pub(super) struct FoundMount {
    pub(super) state: LoadedSnapshot,
    pub(super) mount: Arc<Mount>,
}

pub(super) async fn find_mount(
    task: &RecoveryTask,
    source: RecoverySource,
) -> Result<FoundMount, Failure> {
    let found = match source {
        RecoverySource::Snapshot(opened) => {
            let found = mount_in(task, opened).await?;
            let found = found.filter(|found| !found.mount.tainted);
            found.ok_or_else(|| not_found(task, Vec::new()))?
        }
        RecoverySource::Backups(mut states) => limit_search(search(task, &mut *states)).await?,
    };
    for warning in &found.state.opened.warnings {
        task.warn(warning.clone());
    }
    let table = task.core()?.mount_table().await?;
    if let Some(path) = live_path(task, &found.mount).await? {
        task.warn(format!(
            "this is a copy of the mount that is still enabled at {path}; for an earlier state or \
             an earlier mount, give a time with -until"
        ));
    } else if let Some(successor) = table.mounts.get(&task.request.source)
        && !successor.tainted
    {
        task.warn(format!(
            "this is a copy of an earlier mount, and not of the one that is enabled at {} now; \
             for a state of that one, give -until with a time after it was enabled",
            successor.path
        ));
    }
    Ok(found)
}

async fn search(task: &RecoveryTask, states: &mut dyn BackupStates) -> Result<FoundMount, Failure> {
    let mut newest_enabled = None;
    let until = task.request.until;
    let mut hint = None;
    let mut has_states = false;
    // The UUID and the log index of the last entry that marks a mount at the path as disabled.
    let mut disabled = None;
    let found = loop {
        let Some(opened) = states.next_older().await? else {
            break newest_enabled;
        };
        has_states = true;
        match mount_in(task, opened).await {
            Ok(Some(found)) if found.mount.tainted => {
                // The deletion of a namespace marks only its `sys/` mount.
                let system_mount = found.state.mounts.system_mount(&found.mount.namespace);
                let deleting = system_mount.filter(|it| it.state.tainted);
                let index = deleting.unwrap_or(&found.mount).written_at();
                disabled = Some((found.mount.uuid.clone(), index));
            }
            Ok(Some(found)) if until.is_some() => break Some(found),
            Ok(Some(found)) if live_path(task, &found.mount).await?.is_none() => {
                if disabled == Some((found.mount.uuid.clone(), found.state.opened.index + 1)) {
                    task.progress.send_modify(|it| it.is_final_state = true);
                } else {
                    task.warn(report::DISABLING_NOT_IN_BACKUP.to_owned());
                }
                break Some(found);
            }
            // The client may have older chains to upload.
            Ok(Some(_)) if task.request.is_uploaded => {}
            Ok(found) => newest_enabled = newest_enabled.or(found),
            // A destination may also hold snapshots of other data.
            Err(Failure::BadRequest(reason)) => hint = Some(reason),
            Err(error) => return Err(error),
        }
    };
    let Some(mut found) = found else {
        if until.is_some() && !has_states {
            hint = Some("no readable backup is as old as that time".to_owned());
        }
        let reasons = hint.into_iter().chain(states.omissions());
        return Err(not_found(task, reasons.collect()));
    };
    found.state.opened.warnings.extend(states.omissions());
    Ok(found)
}

/// The mount at the requested path of one state, even if it is being disabled there.
async fn mount_in(
    task: &RecoveryTask,
    opened: OpenedSnapshot,
) -> Result<Option<FoundMount>, Failure> {
    let core = task.core()?;
    let limits = core.mounts().limits();
    // The state is not put where requests could read it, so it needs no expiry.
    let (now, ttl) = (UnixMillis(0), Duration::ZERO);
    let state = LoadedSnapshot::new(opened, core.storage(), limits, task.term, now, ttl).await?;
    let mount = state.mounts.mounts.get(&task.request.source).cloned();
    // An import that is being loaded or discarded has only a part of each mount.
    let mount = mount.filter(|_| !state.mounts.import_state().is_incomplete());
    Ok(mount.map(|mount| FoundMount { state, mount }))
}

/// The present path of `mount`, unless it has been disabled.
async fn live_path(task: &RecoveryTask, mount: &Mount) -> Result<Option<String>, Failure> {
    let table = task.core()?.mount_table().await?;
    let live = table.find_by_uuid(&mount.uuid).filter(|it| !it.tainted);
    Ok(live.map(|live| live.path.clone()))
}

fn not_found(task: &RecoveryTask, mut reasons: Vec<String>) -> Failure {
    let path = &task.request.source;
    reasons.insert(0, format!("{MOUNT_NOT_IN_BACKUP} at {path}"));
    Failure::BadRequest(reasons.join("; "))
}
