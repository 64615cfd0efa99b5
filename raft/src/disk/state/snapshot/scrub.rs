//! Verifies a snapshot: its block checksums, and that its content matches its metadata.

use std::{io, path::Path};

use super::{LocalSnapshot, RaftSnapshotMeta};
use crate::{
    disk::{state::scrub::verify_database, throttle::ReadThrottle},
    types::damage::damage_reason,
};

impl LocalSnapshot {
    /// Verifies the snapshot, and marks it if it is damaged. Blocks.
    pub(crate) fn scrub(&self, throttle: ReadThrottle<'_>) -> io::Result<()> {
        verify_snapshot(&self.path, &self.meta, throttle).inspect_err(|error| {
            if let Some(reason) = damage_reason(error) {
                self.mark_damaged(reason);
            }
        })
    }
}

/// Verifies the snapshot in `path`, and that its last applied entry and membership match `meta`.
/// Blocks.
pub(super) fn verify_snapshot(
    path: &Path,
    meta: &RaftSnapshotMeta,
    throttle: ReadThrottle<'_>,
) -> io::Result<()> {
    let position = verify_database(path, throttle)?;
    if position.applied != meta.last_log_id || position.membership != meta.last_membership {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the snapshot does not match its metadata",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::{
        Stores,
        state::{
            snapshot,
            tests::{append, apply, identity, put},
        },
    };

    /// Covers data blocks, filter, index, properties and footer.
    #[tokio::test]
    async fn a_flipped_bit_anywhere_in_a_snapshot_is_damage() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        append(&stores.log, vec![put(0, "a"), put(1, "b")]).await;
        apply(&stores, vec![put(0, "a"), put(1, "b")]).await;
        let local_snapshot = snapshot::build(&stores.state).unwrap();
        // Verify it the way the receiver of a snapshot does.
        let verify =
            || snapshot::prepare(&stores.state, &local_snapshot.meta, &local_snapshot.path);
        let mut flipped = 0;
        for entry in fs::read_dir(&local_snapshot.path).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "sst") {
                continue;
            }
            let intact = fs::read(&path).unwrap();
            for at in (0..intact.len()).rev().step_by(47) {
                let mut bytes = intact.clone();
                bytes[at] ^= 1 << (at % 8);
                fs::write(&path, bytes).unwrap();
                let error = verify().expect_err(&format!("byte {at} of {}", intact.len()));
                assert!(damage_reason(&error).is_some(), "byte {at}: {error:?}");
                flipped += 1;
            }
            fs::write(&path, intact).unwrap();
        }
        assert!(flipped > 50, "{flipped}");
        drop(verify().unwrap());
        stores.close().await;
    }
}
