//! Checks the data directory and its disk, without opening the databases.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rustix::fs::{Access, access};
use strongroom_base::errors::format_chain;
use strongroom_config::ServerConfig;
use strongroom_raft::{RaftIdentity, free_bytes_above_reserve};

use super::{CheckStatus, DiagnoseReport};
use crate::foreign_storage::reject_foreign_storage;

const CHECK_NAME: &str = "Storage";
/// Less free space than this, beyond the configured `disk_reserve`, causes a warning.
const LOW_SPACE_BYTES: u64 = 1 << 30;

pub(super) fn check(config: &ServerConfig, report: &mut DiagnoseReport) {
    if config.storage.is_temporary {
        return report.add(
            CHECK_NAME,
            CheckStatus::Warn,
            "storage \"inmem\" loses all data when the server stops",
        );
    }

    let dir = &config.storage.path;
    let nearest = nearest_existing_ancestor(dir);
    let (status, message) = check_directory(dir, &nearest);
    report.add(CHECK_NAME, status, message);
    if status == CheckStatus::Fail {
        return;
    }
    if let Err(error) = reject_foreign_storage(dir) {
        return report.add(CHECK_NAME, CheckStatus::Fail, format_chain(&error));
    }
    if let Err(error) = strongroom_raft::format0::reject_if_format0(dir) {
        return report.add(CHECK_NAME, CheckStatus::Fail, format_chain(&error));
    }

    let node_id = &config.storage.node_id;
    let (status, message) = match RaftIdentity::load(dir) {
        Ok(None) => (
            CheckStatus::Ok,
            "the node is not initialized and has not joined a cluster".to_owned(),
        ),
        Ok(Some(identity)) if identity.name == *node_id => (
            CheckStatus::Ok,
            format!("it has the data of node {node_id}"),
        ),
        Ok(Some(identity)) => (
            CheckStatus::Fail,
            format!(
                "it has the data of node {}, but node_id is {node_id}",
                identity.name
            ),
        ),
        Err(error) => (CheckStatus::Fail, format_chain(&error)),
    };
    report.add(CHECK_NAME, status, message);

    let (status, message) =
        match free_bytes_above_reserve(&nearest, config.storage.disk_reserve_bytes) {
            Ok(0) => (
                CheckStatus::Fail,
                "free space is below the reserve, so writes are rejected".to_owned(),
            ),
            Ok(free_bytes) => (
                if free_bytes < LOW_SPACE_BYTES {
                    CheckStatus::Warn
                } else {
                    CheckStatus::Ok
                },
                format!("{} MiB are free above the reserve", free_bytes >> 20),
            ),
            Err(error) => (
                CheckStatus::Fail,
                format!("reading the free space failed: {error}"),
            ),
        };
    report.add("Disk", status, message);
}

/// Whether a process has locked the data directory. This reads the kernel's list of locks, because
/// trying the lock could make a starting server fail.
pub(super) fn is_data_directory_locked(config: &ServerConfig) -> bool {
    let Ok(lock) = fs::metadata(config.storage.path.join("raft.lock")) else {
        return false;
    };
    // Match only the inode: overlay and btrfs report a different device in `/proc/locks`.
    let inode = format!(":{} ", lock.ino());
    let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
    locks
        .lines()
        .any(|line| line.contains("FLOCK") && line.contains(&inode))
}

/// Returns `dir` or, if that does not exist, its closest ancestor that does.
fn nearest_existing_ancestor(dir: &Path) -> PathBuf {
    let is_missing = |path: &Path| {
        fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    let ancestor = dir.ancestors().find(|path| !is_missing(path));
    ancestor.unwrap_or(Path::new(".")).to_owned()
}

fn check_directory(dir: &Path, nearest: &Path) -> (CheckStatus, String) {
    let display_path = nearest.display();
    let access_result =
        access(nearest, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from);
    let metadata = match fs::metadata(nearest) {
        Ok(metadata) if !metadata.is_dir() => {
            return (
                CheckStatus::Fail,
                format!("{display_path} is not a directory"),
            );
        }
        result => access_result.and(result),
    };

    match metadata {
        Err(error) => (
            CheckStatus::Fail,
            format!("this user cannot write to {display_path}: {error}"),
        ),
        Ok(_) if nearest != dir => (
            CheckStatus::Ok,
            format!("the server will create {}", dir.display()),
        ),
        Ok(metadata) if metadata.mode() & 0o022 != 0 => (
            CheckStatus::Warn,
            format!(
                "other users can write to {display_path} (mode {:o})",
                metadata.mode() & 0o777
            ),
        ),
        Ok(_) => (CheckStatus::Ok, format!("{display_path} is writable")),
    }
}
