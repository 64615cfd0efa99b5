//! Vault's fields for loaded snapshots, which the engines refuse.

use strongroom_kit::Unsupported;

const NO_SNAPSHOTS: &str = "reading or recovering from a loaded snapshot is not supported";
pub(crate) const READ_SNAPSHOT: &[Unsupported] =
    &[Unsupported::refused("read_snapshot_id", NO_SNAPSHOTS)];
pub(crate) const RECOVER_SNAPSHOT: &[Unsupported] =
    &[Unsupported::refused("recover_snapshot_id", NO_SNAPSHOTS)];
