//! One scheduled snapshot to a bucket.
//!
//! Invariants
//! - The snapshot is first written to an unnamed local file, so a slow bucket holds neither a checkpoint nor a download slot.
//! - Only the schedule's own files are deleted, only after a new one is whole, and never the new one.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek as _},
    os::unix::fs::OpenOptionsExt as _,
    time::{Duration, Instant},
};

use strongroom_api::{snapshot_auto::Schedule, snapshot_locations};
use tokio::{runtime::Handle, sync::Mutex};

use crate::{
    clock,
    destination::{Client, Reserve},
    server::{
        process::chain,
        shared::{Running, Shared},
        unsealed::{
            auto::{ENDING, STEP, check_room, taken_at},
            retained_buckets,
            save::Snapshot,
        },
    },
};

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Returns the URL of the new snapshot. Retention leaves files from before `spare_before_ms` alone.
pub(super) async fn take(
    shared: &Shared,
    running: &Running,
    turn: &Mutex<()>,
    schedule: &Schedule,
    spare_before_ms: u64,
) -> Result<String, String> {
    let core = running.core().ok_or("the node is sealed")?;
    let location = Box::pin(snapshot_locations::get(&core, &schedule.location)).await;
    let location = location.map_err(|error| chain(&error))?;
    drop(core);
    let to = location
        .ok_or("the schedule's location is missing; write the schedule again")?
        .destination;
    let about = |error: io::Error| format!("{}: {error}", to.url(""));
    let storage = &shared.config.storage;
    let reserve = Reserve {
        data_dir: storage.path.clone(),
        bytes: storage.disk_reserve,
    };
    let client = Client::open(&to, Some(reserve)).await.map_err(about)?;
    let prefix = &schedule.file_prefix;
    // First, so that a bucket that is down costs no snapshot.
    let earlier = client.list(&format!("{prefix}-")).await.map_err(about)?;
    Box::pin(announce(shared, running, &schedule.location, to.url(""))).await?;

    let my_turn = turn.lock().await;
    let _writing = running
        .retained
        .begin_writing(running.raft.state().applied());
    let (file, _, _) = Box::pin(spool(shared, running)).await?;
    let name = format!("{prefix}-{}000000{ENDING}", clock::now_ms());
    drop(my_turn);
    let upload = Box::pin(client.write(&name, tokio::fs::File::from_std(file)));
    let uploaded = tokio::time::timeout(UPLOAD_TIMEOUT, upload).await;
    uploaded
        .unwrap_or_else(|_| Err(io::Error::other("the upload timed out")))
        .map_err(about)?;

    let names = earlier
        .into_iter()
        .map(|file| file.name)
        .filter(|old| *old != name);
    for old in expired(names.collect(), prefix, schedule.retain, spare_before_ms) {
        let deleted = client.delete(&old).await;
        deleted.map_err(|error| {
            format!(
                "{} was saved, but {old} could not be deleted: {error}",
                to.url(&name)
            )
        })?;
    }
    Ok(to.url(&name))
}

/// Makes the location count for the seal keys: in the state, and on this node's disk, which a restore does not replace.
async fn announce(shared: &Shared, running: &Running, id: &str, url: String) -> Result<(), String> {
    let core = running.core().ok_or("the node is sealed")?;
    let marked = snapshot_locations::mark_used(&core, id, Instant::now() + STEP);
    marked.await.map_err(|error| chain(&error))?;
    let (data, id) = (shared.config.storage.path.clone(), id.to_owned());
    let remember = move || retained_buckets::remember(&data, id, url, clock::now_ms() / 1000);
    let remembered = tokio::task::spawn_blocking(remember).await;
    remembered
        .map_err(|error| error.to_string())?
        .map_err(|error| format!("the list of snapshot buckets: {error}"))
}

/// Those of the `earlier` files that one new snapshot replaces.
fn expired(earlier: Vec<String>, prefix: &str, retain: u32, spare_before_ms: u64) -> Vec<String> {
    let mut own: Vec<_> = earlier
        .into_iter()
        .filter_map(|name| Some((taken_at(&name, prefix, ENDING)?, name)))
        .filter(|(nanos, _)| nanos / 1_000_000 >= spare_before_ms)
        .collect();
    own.sort();
    let kept = usize::try_from(retain.saturating_sub(1)).unwrap_or(usize::MAX);
    own.truncate(own.len().saturating_sub(kept));
    own.into_iter().map(|(_, name)| name).collect()
}

/// A snapshot in an unnamed file, its log index, and a time that none of its changes is later than.
pub(super) async fn spool(shared: &Shared, running: &Running) -> Result<(File, u64, u64), String> {
    let snapshot = Snapshot::take(shared, running)
        .await
        .map_err(|error| chain(&error))?;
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

#[cfg(test)]
mod tests {
    use super::expired;

    #[test]
    fn retention_spares_other_files_and_those_from_before_a_restore() {
        let names = [
            "a-3000000.snap",
            "a-1000000.snap",
            "a-2000000.snap",
            "a-b-1.snap",
            "a-1.txt",
        ];
        let deleted = |retain, spare| expired(names.map(String::from).to_vec(), "a", retain, spare);
        assert_eq!(deleted(2, 0), ["a-1000000.snap", "a-2000000.snap"]);
        assert_eq!(deleted(1, 3), ["a-3000000.snap"]);
        assert!(deleted(4, 0).is_empty());
    }
}
