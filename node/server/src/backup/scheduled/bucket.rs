//! One scheduled snapshot to a bucket.
//!
//! Invariant: the snapshot is first written to an unnamed local file, so a slow bucket holds neither a checkpoint nor a download slot.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek as _},
    os::unix::fs::OpenOptionsExt as _,
    time::{Duration, Instant},
};

use strongroom_backup::destination::Client;
use strongroom_base::{clock, errors::chain};
use strongroom_core::{destination::Destination, snapshot_auto::Schedule, snapshot_locations};
use tokio::{runtime::Handle, sync::Mutex};

use super::{STEP, folder::check_room};
use crate::{
    backup::{
        retained::buckets,
        save::{ScheduleStamp, Snapshot},
    },
    shared::{Running, Shared},
};

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Uploads a snapshot as `name`. `turn` is held with the checkpoint.
pub(super) async fn save(
    shared: &Shared,
    running: &Running,
    turn: &Mutex<()>,
    client: &Client,
    name: &str,
    stamp: Option<ScheduleStamp>,
) -> io::Result<()> {
    let my_turn = turn.lock().await;
    let _writing = running
        .retained
        .begin_writing(running.raft.state().applied());
    let spooled = Box::pin(spool(shared, running, stamp)).await;
    let (file, _, _) = spooled.map_err(io::Error::other)?;
    drop(my_turn);
    let upload = Box::pin(client.write(name, tokio::fs::File::from_std(file)));
    let uploaded = tokio::time::timeout(UPLOAD_TIMEOUT, upload).await;
    uploaded.unwrap_or_else(|_| Err(io::Error::other("the upload timed out")))
}

/// Makes the location count for the seal keys: in the state, and on this node's disk, which a restore does not replace.
pub(super) async fn announce(
    shared: &Shared,
    running: &Running,
    schedule: &Schedule,
    to: &Destination,
) -> io::Result<()> {
    let sealed = || io::Error::other("the node is sealed");
    let core = running.core().ok_or_else(sealed)?;
    let (id, url) = (schedule.location.clone(), to.url(""));
    let marked = snapshot_locations::mark_used(&core, &id, Instant::now() + STEP);
    marked.await.map_err(io::Error::other)?;
    let data = shared.config.storage.path.clone();
    let remember = move || buckets::remember(&data, id, url, clock::now_ms() / 1000);
    tokio::task::spawn_blocking(remember).await?
}

/// A snapshot in an unnamed file, its log index, and a time that none of its changes is later than.
pub(crate) async fn spool(
    shared: &Shared,
    running: &Running,
    stamp: Option<ScheduleStamp>,
) -> Result<(File, u64, u64), String> {
    let snapshot = Snapshot::take(shared, running)
        .await
        .map_err(|error| chain(&error))?
        .stamped(stamp);
    let (index, taken_ms) = (snapshot.meta().index, clock::now_ms());
    let storage = &shared.config.storage;
    let (data, reserve, runtime) = (
        storage.path.clone(),
        storage.disk_reserve,
        Handle::current(),
    );
    let write = move || -> io::Result<File> {
        check_room(
            strongroom_raft::room_above_reserve(&data, reserve)?,
            snapshot.meta().size,
        )?;
        let path = data.join(format!("snapshot-upload-{:x}", rand::random::<u64>()));
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        fs::remove_file(&path)?;
        let out = snapshot.write(io::BufWriter::with_capacity(256 << 10, file), &runtime)?;
        let mut file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;
        Ok(file)
    };
    let written = tokio::task::spawn_blocking(write).await;
    written
        .map_err(|error| error.to_string())?
        .map(|file| (file, index, taken_ms))
        .map_err(|error| format!("the local copy for the upload: {error}"))
}
