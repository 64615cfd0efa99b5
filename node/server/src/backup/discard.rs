//! Deletes the chains and scheduled snapshots that need a retired seal key, at an operator's request.
//!
//! Invariants
//! - Nothing is deleted until the continuous backup and every schedule have a backup that was read
//!   back and does not need the key. At least one of them must be configured.
//! - Only files that this cluster's schedules or continuous backup wrote are deleted, and only if
//!   their content shows that they need the key.
//! - A request works for a limited time, and the next one continues.

use std::{
    io,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use strongroom_backup::{
    chain::{names::BaseSnapshot, store},
    destination::DestinationClient,
    retention::{
        Ownership,
        snapshots::{ScheduleRetention, SnapshotContent, SnapshotFile},
    },
    snapshot::archive,
};
use strongroom_base::errors::format_chain;
use strongroom_core::{
    backup::{self, BackupSeries},
    core::Core,
    destination::Destination,
    ports::SnapshotError,
    seal_keys::{DiscardedBackups, PhysicalKey},
    snapshot_auto, snapshot_locations,
    snapshot_runs::ScheduleHealth,
    storage::StorageError,
};
use strongroom_raft::RaftId;

use super::{
    continuous::{self, needs::RetainedChains, state::ContinuousBackup},
    copies::CopyDetector,
    names::{file_name, taken_at},
    retained::{REPLACED, RetainedSnapshot, ScanError},
    scheduled::{COMMIT_TIMEOUT, HEADER_BYTES, ScheduleMonitor},
    state::Snapshots,
};
use crate::{
    net::member_call::{self, MemberCall},
    process::options::cluster_uuid,
};

/// With this call, each member deletes the files on its own disk.
pub(crate) const CALL: MemberCall<Vec<DiscardedKey>, DiscardedFiles> =
    MemberCall::new("discard-backups");
/// How long one member lists and deletes files for one request.
const WORK_TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies a key as `sys/sealwrap/keys` does.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DiscardedKey {
    seal_type: String,
    label: String,
    id: String,
}

/// What one member has done.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct DiscardedFiles {
    deleted: Vec<String>,
    kept: Vec<String>,
    is_unfinished: bool,
}

#[derive(Debug, thiserror::Error)]
enum DiscardError {
    #[error(
        "the cluster has no continuous backup and no snapshot schedule, so no newer backup \
         exists; configure one first. Nothing was deleted"
    )]
    NoBackup,
    #[error("{0}, so it has no newer backup. Nothing was deleted")]
    Failing(String),
    #[error("{0}")]
    Pending(String),
    #[error("the backups cannot be listed")]
    Scan(#[from] ScanError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

fn needs_any(file: &RetainedSnapshot, keys: &[DiscardedKey]) -> bool {
    file.keys.iter().any(|needed| {
        let name = (&needed.seal_type, &needed.label, &needed.id);
        keys.iter()
            .any(|key| (&key.seal_type, &key.label, &key.id) == name)
    })
}

/// See [`strongroom_core::ports::NodeSnapshots::discard_backups`].
pub(crate) async fn discard(
    backup: &ContinuousBackup,
    schedules: &Arc<ScheduleMonitor>,
    chains: &RetainedChains,
    keys: &[PhysicalKey],
) -> Result<DiscardedBackups, SnapshotError> {
    let identify = |key: &PhysicalKey| DiscardedKey {
        seal_type: key.seal_type.clone(),
        label: key.label.clone(),
        id: key.id.clone(),
    };
    let request = DiscardRequest {
        core: backup.serving.core().ok_or(SnapshotError::NotLeader)?,
        backup,
        schedules,
        chains,
        keys: keys.iter().map(identify).collect(),
    };
    let mut result = DiscardedBackups::default();
    match Box::pin(request.run(&mut result)).await {
        Ok(()) => {}
        Err(error @ (DiscardError::NoBackup | DiscardError::Failing(_))) => {
            return Err(SnapshotError::BadSnapshot(error.to_string()));
        }
        Err(error) => result.waits_for = format_chain(&error),
    }
    Ok(result)
}

/// The leader's part.
struct DiscardRequest<'a> {
    core: Arc<Core>,
    backup: &'a ContinuousBackup,
    schedules: &'a Arc<ScheduleMonitor>,
    chains: &'a RetainedChains,
    keys: Vec<DiscardedKey>,
}

impl DiscardRequest<'_> {
    async fn run(&self, result: &mut DiscardedBackups) -> Result<(), DiscardError> {
        let deadline = Instant::now() + WORK_TIMEOUT;
        let mut newer = list_files(&self.backup.snapshots, self.chains, deadline).await?;
        newer.retain(|file| file.error.is_none() && !needs_any(file, &self.keys));
        let has_chain = Box::pin(self.require_newer_chain(&newer)).await?;
        let has_schedule = Box::pin(self.require_newer_snapshots(&newer)).await?;
        if !has_chain && !has_schedule {
            return Err(DiscardError::NoBackup);
        }

        // One member at a time, because they may share their directories.
        let cluster = &self.backup.cluster;
        for member in cluster.raft.status().members {
            let deadline = Instant::now() + 2 * WORK_TIMEOUT;
            // Fails without a quorum, and after a restore, which may need the key again.
            self.core.storage().linearize(deadline).await?;
            let (raft_id, node) = (RaftId(member.raft_id), member.info.name);
            let files = if raft_id == cluster.raft_id {
                delete_files(&self.backup.snapshots, self.chains, self.keys.clone()).await?
            } else {
                let forwarder = &cluster.forwarder;
                match member_call::send(forwarder, raft_id, &CALL, &self.keys, deadline).await {
                    Ok(files) => files,
                    Err(member_call::MemberCallError::Unsupported) => {
                        let reason =
                            format!("any files on {node}'s own disk: it runs an older version");
                        result.kept.push(reason);
                        continue;
                    }
                    Err(error) => return Err(DiscardError::Pending(format!("{node}: {error}"))),
                }
            };
            result.deleted.extend(files.deleted);
            result.kept.extend(files.kept);
            if files.is_unfinished {
                return Err(DiscardError::Pending(format!(
                    "{node} has more files to delete"
                )));
            }
        }
        result.kept.sort();
        result.kept.dedup();
        self.backup.needs_inventory.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns `false` without a continuous backup. `newer` are the files that do not need the key.
    async fn require_newer_chain(&self, newer: &[RetainedSnapshot]) -> Result<bool, DiscardError> {
        let core = &self.core;
        if backup::config_version(core).await?.is_none() {
            return Ok(false);
        }
        let status = backup::status(core).await?;
        if status.consecutive_errors > 0 {
            let reason = format!("the continuous backup fails ({})", status.last_error);
            return Err(DiscardError::Failing(reason));
        }
        let is_current = |file: &RetainedSnapshot| {
            let base = BaseSnapshot::parse(file_name(&file.path));
            base.is_some_and(|base| base.chain() == status.chain)
        };
        if newer.iter().any(is_current) {
            let inventory = self.backup.inventory.load_full();
            if inventory.is_some_and(|inventory| inventory.verified_index >= status.base_index)
                && continuous::flush(self.backup, 1).await
            {
                return Ok(true);
            }
        } else {
            // A change of keys without a rewrap, such as a rekey, starts no chain by itself.
            let requested = backup::new_chain_requested_at(core).await?;
            let since_base = status.base_index.saturating_add(1)..=core.storage().applied();
            if !requested.is_some_and(|index| since_base.contains(&index)) {
                backup::request_new_chain(core, Instant::now() + COMMIT_TIMEOUT).await?;
            }
        }
        let reason = "the continuous backup has no verified chain without the key yet";
        Err(DiscardError::Pending(reason.to_owned()))
    }

    /// Returns `false` without a schedule.
    async fn require_newer_snapshots(
        &self,
        newer: &[RetainedSnapshot],
    ) -> Result<bool, DiscardError> {
        let schedules = snapshot_auto::schedules(&self.core).await?;
        for (name, _, status) in &schedules {
            let url = &status.last_url;
            let is_newer = newer
                .iter()
                .any(|file| file_name(&file.path) == file_name(url));
            if is_newer && self.schedules.health(name, url).await == ScheduleHealth::Healthy {
                continue;
            }
            if status.consecutive_errors > 0 && !status.has_only_retention_failed() {
                let reason = format!("the schedule {name} fails ({})", status.last_error);
                return Err(DiscardError::Failing(reason));
            }
            return Err(DiscardError::Pending(format!(
                "the schedule {name} has no verified snapshot without the key yet"
            )));
        }
        Ok(!schedules.is_empty())
    }
}

/// The snapshots and chains that this node can read.
async fn list_files(
    snapshots: &Snapshots,
    chains: &RetainedChains,
    deadline: Instant,
) -> Result<Vec<RetainedSnapshot>, ScanError> {
    let core = snapshots.serving.core();
    let core = core.ok_or(ScanError::NotServing("backup configuration"))?;
    let data_dir = &snapshots.host.config.storage.path;
    let mut files = Box::pin(snapshots.list_retained(deadline)).await?;
    files.extend(
        chains
            .list(snapshots, &core, data_dir, deadline)
            .await?
            .chains,
    );
    Ok(files)
}

/// Deletes the files that this node can read, and that need one of `keys`.
pub(crate) async fn delete_files(
    snapshots: &Snapshots,
    chains: &RetainedChains,
    keys: Vec<DiscardedKey>,
) -> Result<DiscardedFiles, ScanError> {
    let deadline = Instant::now() + WORK_TIMEOUT;
    let mut result = DiscardedFiles::default();
    for file in list_files(snapshots, chains, deadline).await? {
        let path = &file.path;
        if !needs_any(&file, &keys) {
            let unreadable = file
                .error
                .map(|error| format!("{path}: it cannot be read ({error})"));
            result.kept.extend(unreadable);
            continue;
        }
        let deletion = Box::pin(delete_file(snapshots, path));
        match tokio::time::timeout_at(deadline.into(), deletion).await {
            Ok(Ok(())) => {
                tracing::warn!(
                    file = path,
                    "deleted a backup of a retired seal key, as requested"
                );
                result.deleted.push(file.path);
            }
            Ok(Err(error)) => result
                .kept
                .push(format!("{path}: {}", format_chain(&error))),
            Err(_elapsed) => {
                result.is_unfinished = true;
                break;
            }
        }
    }
    Ok(result)
}

/// Deletes the snapshot, or the chain of the base, at a path or URL.
async fn delete_file(snapshots: &Snapshots, path: &str) -> io::Result<()> {
    let core = snapshots.core()?;
    let destination = destination_of_file(&core, path).await;
    let destination = destination.map_err(io::Error::other)?;
    let destination = destination.ok_or_else(|| io::Error::other("its location is unknown"))?;
    if Path::new(&destination.path_prefix) == snapshots.host.config.storage.path.join(REPLACED) {
        return Err(io::Error::other(
            "it may be the only copy of writes that DR has replaced",
        ));
    }
    let client = DestinationClient::open(&destination, None).await?;
    let name = file_name(path);
    let chains = CopyDetector::for_chains(snapshots, &destination);
    if let Some(base) = BaseSnapshot::parse(name) {
        chains.require_unshared().await?;
        return store::delete_chain(&client, &base).await;
    }

    let start = client.read_start(name, HEADER_BYTES).await?;
    let meta = archive::read_meta(&start).map_err(io::Error::other)?;
    let any_own_schedule = ScheduleRetention {
        cluster_id: cluster_uuid(&snapshots.cluster.id),
        schedule: meta.strongroom.schedule.clone(),
        ..ScheduleRetention::default()
    };
    let name_time = name
        .rsplit_once('-')
        .and_then(|(prefix, _)| taken_at(name, prefix));
    let file = name_time.map(|name_time| SnapshotFile {
        name: name.to_owned(),
        name_time,
        content: SnapshotContent::Snapshot(meta.into()),
    });
    if file.is_none_or(|file| any_own_schedule.ownership(&file) != Ownership::Own) {
        return Err(io::Error::other("no schedule of this cluster has saved it"));
    }
    let series = BackupSeries::Schedule(&any_own_schedule.schedule);
    let schedule = CopyDetector { series, ..chains };
    schedule.require_unshared().await?;
    client.delete(name).await
}

async fn destination_of_file(core: &Core, path: &str) -> Result<Option<Destination>, StorageError> {
    if !path.contains("://") {
        return Ok(path.rsplit_once('/').map(|(directory, _)| Destination {
            path_prefix: directory.to_owned(),
            ..Destination::default()
        }));
    }
    let name = file_name(path);
    let mut known = Vec::new();
    if BaseSnapshot::parse(name).is_some() {
        known = backup::destinations(core).await?;
    } else {
        for id in snapshot_locations::ids(core).await? {
            if let Some(location) = snapshot_locations::get(core, &id).await?
                && taken_at(name, &location.file_prefix).is_some()
            {
                known.push(location.destination);
            }
        }
    }
    Ok(known
        .into_iter()
        .find(|destination| destination.url(name) == path))
}
