//! One scheduled snapshot to a bucket.
//!
//! Invariant: the snapshot is first written to an unnamed local file, so a slow bucket holds
//! neither a checkpoint nor a download slot.

use std::{
    io,
    time::{Duration, Instant},
};

use strongroom_backup::destination::Client;
use strongroom_base::clock;
use strongroom_core::{
    destination::Destination, snapshot_auto::SnapshotSchedule, snapshot_locations,
};
use tokio::sync::Mutex;

use super::STEP;
use crate::{
    backup::{retained::buckets, save::ScheduleStamp, spool::spool, state::Snapshots},
    handles::{HostHandle, ServingHandle},
};

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Uploads a snapshot as `name`. `turn` is held with the checkpoint.
pub(super) async fn save(
    snapshots: &Snapshots,
    turn: &Mutex<()>,
    client: &Client,
    name: &str,
    stamp: Option<ScheduleStamp>,
) -> io::Result<()> {
    let my_turn = turn.lock().await;
    let _writing = snapshots
        .retained
        .begin_writing(snapshots.cluster.raft.state().applied());
    let spooled = Box::pin(spool(snapshots, stamp)).await;
    let (file, _, _) = spooled.map_err(io::Error::other)?;
    drop(my_turn);
    let upload = Box::pin(client.write(name, tokio::fs::File::from_std(file)));
    let uploaded = tokio::time::timeout(UPLOAD_TIMEOUT, upload).await;
    uploaded.unwrap_or_else(|_| Err(io::Error::other("the upload timed out")))
}

/// Makes the location count for the seal keys: in the state, and on this node's disk, which a
/// restore does not replace.
pub(super) async fn announce(
    host: &HostHandle,
    serving: &ServingHandle,
    schedule: &SnapshotSchedule,
    to: &Destination,
) -> io::Result<()> {
    let sealed = || io::Error::other("the node is sealed");
    let core = serving.core().ok_or_else(sealed)?;
    let (id, url) = (schedule.location.clone(), to.url(""));
    let marked = snapshot_locations::mark_used(&core, &id, Instant::now() + STEP);
    marked.await.map_err(io::Error::other)?;
    let data = host.config.storage.path.clone();
    let remember = move || buckets::remember(&data, id, url, clock::now_ms() / 1000);
    tokio::task::spawn_blocking(remember).await?
}
