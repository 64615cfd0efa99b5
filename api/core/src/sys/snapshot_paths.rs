//! The paths below `sys/` whose request or response is a snapshot, which `http` streams.

use strongroom_kit::Operation;

pub(crate) const SNAPSHOT_PATH: &str = "storage/raft/snapshot";
pub(crate) const FORCE_RESTORE_PATH: &str = "storage/raft/snapshot-force";
// The following are paths instead of parameters, because an older version would ignore a parameter
// and run an ordinary restore.
pub(crate) const VERIFY_PATH: &str = "storage/raft/snapshot-verify";
pub(crate) const PAUSED_RESTORE_PATH: &str = "storage/raft/snapshot-paused";
pub(crate) const FORCE_PAUSED_RESTORE_PATH: &str = "storage/raft/snapshot-force-paused";
pub(crate) const KEEP_RESTORE_PATH: &str = "storage/raft/snapshot-keep";
pub(crate) const FORCE_KEEP_RESTORE_PATH: &str = "storage/raft/snapshot-force-keep";
pub(crate) const LOAD_PATH: &str = "storage/raft/snapshot-load";
pub(crate) const RECOVER_MOUNT_PATH: &str = "storage/raft/snapshot-recover-mount";

/// Whether this request to a path below `sys/` has a snapshot as its body or as its response.
pub(crate) fn is_streamed(operation: Operation, path: &str) -> bool {
    match operation {
        Operation::Read => path == SNAPSHOT_PATH,
        Operation::Write => matches!(
            path,
            SNAPSHOT_PATH
                | FORCE_RESTORE_PATH
                | PAUSED_RESTORE_PATH
                | FORCE_PAUSED_RESTORE_PATH
                | KEEP_RESTORE_PATH
                | FORCE_KEEP_RESTORE_PATH
                | VERIFY_PATH
                | LOAD_PATH
                | RECOVER_MOUNT_PATH
        ),
        Operation::List | Operation::Patch | Operation::Delete => false,
    }
}
