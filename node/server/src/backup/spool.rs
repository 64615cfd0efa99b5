//! Writes a snapshot to an unnamed local file, for an upload.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek as _},
    os::unix::fs::OpenOptionsExt as _,
};

use strongroom_base::{clock, errors::format_chain};
use tokio::runtime::Handle;

use super::{
    save::{ScheduleStamp, Snapshot},
    state::Snapshots,
};

/// A snapshot in an unnamed file, its log index, and a time that none of its changes is later than.
pub(super) async fn spool(
    snapshots: &Snapshots,
    stamp: Option<ScheduleStamp>,
) -> Result<(File, u64, u64), String> {
    let snapshot = Snapshot::take(snapshots)
        .await
        .map_err(|error| format_chain(&error))?
        .stamped(stamp);
    let (index, taken_ms) = (snapshot.meta().index, clock::now_ms());
    let storage = &snapshots.host.config.storage;
    let (data, reserve, runtime) = (
        storage.path.clone(),
        storage.disk_reserve_bytes,
        Handle::current(),
    );
    let write = move || -> io::Result<File> {
        check_room(
            strongroom_raft::free_bytes_above_reserve(&data, reserve)?,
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

/// On the disk of the data directory: a snapshot must not take the room that the node itself needs.
pub(super) fn check_room(room: u64, size: u64) -> io::Result<()> {
    if size > room {
        return Err(io::Error::other(format!(
            "the snapshot needs about {size} bytes, but the data directory's disk has only {room} free above its reserve (`disk_reserve`)"
        )));
    }
    Ok(())
}
