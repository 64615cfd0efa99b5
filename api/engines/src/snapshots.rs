//! Vault Enterprise's request fields for reading or recovering from a snapshot that is loaded
//! beside the live data. The SSH engine refuses them.

use strongroom_kit::UnsupportedField;

const NO_SNAPSHOTS_REASON: &str = "this engine does not support loaded snapshots";
pub(crate) const READ_SNAPSHOT_FIELDS: &[UnsupportedField] = &[UnsupportedField::refused(
    "read_snapshot_id",
    NO_SNAPSHOTS_REASON,
)];
pub(crate) const RECOVER_SNAPSHOT_FIELDS: &[UnsupportedField] = &[UnsupportedField::refused(
    "recover_snapshot_id",
    NO_SNAPSHOTS_REASON,
)];
