//! Checks the data directory and its disk, without opening the databases.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{Access, access};
use strongroom_base::errors::chain;
use strongroom_config::Config;
use strongroom_raft::{Identity, room_above_reserve};

use super::{Report, Status};

const NAME: &str = "Storage";
/// Less room above the reserve is a warning, bytes.
const LOW_ROOM: u64 = 1 << 30;

pub(super) fn check(config: &Config, report: &mut Report) {
    if config.storage.temporary {
        return report.add(
            NAME,
            Status::Warn,
            "storage \"inmem\" loses all data when the server stops",
        );
    }
    let dir = &config.storage.path;
    let nearest = nearest_existing(dir);
    let (status, message) = directory(dir, &nearest);
    report.add(NAME, status, message);
    if status == Status::Fail {
        return;
    }
    if let Err(error) = strongroom_raft::format0::refuse(dir) {
        return report.add(NAME, Status::Fail, chain(&error));
    }
    let node_id = &config.storage.node_id;
    let (status, message) = match Identity::load(dir) {
        Ok(None) => (
            Status::Ok,
            "the node is not initialized and has not joined a cluster".to_owned(),
        ),
        Ok(Some(own)) if own.name == *node_id => {
            (Status::Ok, format!("it has the data of node {node_id}"))
        }
        Ok(Some(own)) => (
            Status::Fail,
            format!(
                "it has the data of node {}, but node_id is {node_id}",
                own.name
            ),
        ),
        Err(error) => (Status::Fail, chain(&error)),
    };
    report.add(NAME, status, message);
    let (status, message) = match room_above_reserve(&nearest, config.storage.disk_reserve) {
        Ok(0) => (
            Status::Fail,
            "free space is below the reserve, so writes are rejected".to_owned(),
        ),
        Ok(room) => (
            if room < LOW_ROOM {
                Status::Warn
            } else {
                Status::Ok
            },
            format!("{} MiB are free above the reserve", room >> 20),
        ),
        Err(error) => (
            Status::Fail,
            format!("reading the free space failed: {error}"),
        ),
    };
    report.add("Disk", status, message);
}

/// Whether a process holds the data directory. The kernel's list is read: trying the lock could make a starting server fail.
pub(super) fn is_locked(config: &Config) -> bool {
    let Ok(lock) = fs::metadata(config.storage.path.join("raft.lock")) else {
        return false;
    };
    // Without the device, which overlay and btrfs report differently there.
    let inode = format!(":{} ", lock.ino());
    let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
    locks
        .lines()
        .any(|line| line.contains("FLOCK") && line.contains(&inode))
}

fn nearest_existing(dir: &Path) -> PathBuf {
    let is_missing = |path: &Path| {
        fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    let found = dir.ancestors().find(|path| !is_missing(path));
    found.unwrap_or(Path::new(".")).to_owned()
}

fn directory(dir: &Path, nearest: &Path) -> (Status, String) {
    let shown = nearest.display();
    let usable = access(nearest, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from);
    let metadata = match fs::metadata(nearest) {
        Ok(metadata) if !metadata.is_dir() => {
            return (Status::Fail, format!("{shown} is not a directory"));
        }
        found => usable.and(found),
    };
    match metadata {
        Err(error) => (
            Status::Fail,
            format!("this user cannot write to {shown}: {error}"),
        ),
        Ok(_) if nearest != dir => (
            Status::Ok,
            format!("the server will create {}", dir.display()),
        ),
        Ok(metadata) if metadata.mode() & 0o022 != 0 => (
            Status::Warn,
            format!(
                "other users can write to {shown} (mode {:o})",
                metadata.mode() & 0o777
            ),
        ),
        Ok(_) => (Status::Ok, format!("{shown} is writable")),
    }
}
