//! One scheduled snapshot to a bucket.
//!
//! Invariant: the snapshot is first written to an unnamed local file, so a slow bucket holds
//! neither a checkpoint nor a download slot.

use std::{io, time::Instant};

use strongroom_backup::{
    chain::store::{BASE_TIMEOUT, within},
    destination::Client,
};
use strongroom_core::{
    destination::Destination, snapshot_auto::SnapshotSchedule, snapshot_locations,
};
use tokio::sync::Mutex;

use super::COMMIT_TIMEOUT;
use crate::backup::{locations::LocationKind, save::ScheduleStamp, spool::spool, state::Snapshots};

/// Uploads a snapshot as `name`. `checkpoint_lock` is held with the checkpoint.
pub(super) async fn save(
    snapshots: &Snapshots,
    checkpoint_lock: &Mutex<()>,
    client: &Client,
    name: &str,
    stamp: Option<ScheduleStamp>,
) -> io::Result<()> {
    let guard = checkpoint_lock.lock().await;
    let _writing = snapshots
        .retained
        .begin_writing(snapshots.cluster.raft.state().applied());
    let file = Box::pin(spool(snapshots, stamp)).await?.file;
    drop(guard);
    let upload = Box::pin(client.write(name, tokio::fs::File::from_std(file)));
    within(BASE_TIMEOUT, upload).await
}

/// Makes the location count for the seal keys: in the state, and on this node's disk, which a
/// restore does not replace.
pub(super) async fn record_location(
    snapshots: &Snapshots,
    schedule: &SnapshotSchedule,
    destination: &Destination,
) -> io::Result<()> {
    let core = snapshots
        .serving
        .core()
        .ok_or_else(|| io::Error::other("the node is sealed"))?;
    let id = schedule.location.clone();
    let marked = snapshot_locations::mark_used(&core, &id, Instant::now() + COMMIT_TIMEOUT);
    marked.await.map_err(io::Error::other)?;
    let data_dir = &snapshots.host.config.storage.path;
    LocationKind::SnapshotBucket
        .remember(data_dir, id, destination)
        .await
}
