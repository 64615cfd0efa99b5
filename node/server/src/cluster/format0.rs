//! Recognizes a snapshot file of format 0, the storage format of early builds. The file's layout
//! and metadata are those of format 1, so only its encrypted names distinguish it.
//!
//! `spool_error` reports an I/O error of a temporary file.

use std::{
    fs::File,
    io::{self, Seek as _},
    sync::Arc,
};

use strongroom_backup::snapshot::archive::{self, ArchiveError, Meta};
use strongroom_core::{format0, ports::SnapshotError};
use strongroom_seal::{barrier::Barrier, keyring::Keyring};

use super::snapshot_error::{archive_error, bad_snapshot, spool_error, unavailable};
use crate::keys::adapters::BarrierPort;

/// The version that all builds of format 0 report, as do the first builds of format 1.
const FORMAT0_SOFTWARE_VERSION: &str = "0.1.0";

/// Whether the snapshot in `file` has format 0: it has none of the names that only later formats
/// store. `barrier` has the snapshot's keyring. Blocks.
pub fn is_format0(
    mut file: &File,
    meta: &Meta,
    barrier: &BarrierPort,
) -> Result<bool, ArchiveError> {
    if meta.strongroom.software != FORMAT0_SOFTWARE_VERSION {
        return Ok(false);
    }
    let format1_prefixes = format0::later_key_prefixes(barrier)
        .map_err(|error| ArchiveError::ConsumerIo(io::Error::other(error)))?;
    let mut is_format1 = false;
    file.rewind().map_err(ArchiveError::ConsumerIo)?;
    archive::read(file, |_, row| {
        is_format1 |= format1_prefixes
            .iter()
            .any(|prefix| row.key.starts_with(prefix));
        Ok(())
    })?;
    Ok(!is_format1)
}

/// Rejects a snapshot of format 0, whose root token would not work after a restore. `keyring` is
/// the snapshot's.
pub(crate) async fn reject_format0(
    file: &File,
    meta: &Meta,
    keyring: Keyring,
) -> Result<(), SnapshotError> {
    let file = file.try_clone().map_err(spool_error)?;
    let meta = meta.clone();
    let barrier = BarrierPort::new(Barrier::new(keyring), Arc::default());
    let has_format0 = tokio::task::spawn_blocking(move || is_format0(&file, &meta, &barrier)).await;
    let has_format0 = has_format0.map_err(|error| unavailable(error.to_string()))?;
    if has_format0.map_err(archive_error)? {
        return Err(bad_snapshot(
            "the snapshot has format 0, which this version must convert first; nothing was \
             changed. Run `strongroom operator convert -config=CONFIG -from=SNAPSHOT \
             -to=NEW-SNAPSHOT`, and restore the new file",
        ));
    }
    Ok(())
}
