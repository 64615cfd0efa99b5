//! The state's *scrub*: verifies every block checksum of the state or a snapshot, reading from the
//! disk and not from a cache.
//!
//! In: a database directory that is not being written. Out: its last applied entry, membership and
//! counters, or the error of the first bad block.

use std::{io, path::Path};

use super::{
    RaftState,
    checkpoint::CheckpointDir,
    stored::{StatePosition, damaged_error, read_position},
};
use crate::disk::{rocks, throttle::ReadThrottle};

impl RaftState {
    /// Verifies a checkpoint of the live state, and marks the state as damaged if a check fails.
    /// Blocks.
    pub(crate) fn scrub(&self, throttle: ReadThrottle<'_>) -> io::Result<()> {
        // Read the applied entry first: a generation that is loaded later is never behind it.
        let applied = self.position.borrow().applied;
        let generation = self.generation().map_err(io::Error::other)?;
        let health = std::sync::Arc::clone(&generation.health);
        health.check_readable()?;
        let checkpoint_dir = CheckpointDir::create(self, &generation.db);
        drop(generation);
        let verified = checkpoint_dir.and_then(|checkpoint_dir| {
            // RocksDB treats a damaged last record of the manifest as torn, and opens the state
            // from before it.
            if verify_database(checkpoint_dir.path(), throttle)?.applied < applied {
                return Err(damaged_error("the manifest"));
            }
            Ok(())
        });
        verified.inspect_err(|error| {
            health.mark_if_damage(error);
        })
    }
}

/// Verifies the database in `path`. Blocks.
pub(super) fn verify_database(
    path: &Path,
    throttle: ReadThrottle<'_>,
) -> io::Result<StatePosition> {
    let db = rocks::read_every_block(path, throttle)?;
    read_position(&db)
}
