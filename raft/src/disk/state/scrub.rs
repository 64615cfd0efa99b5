//! Verifies every block checksum of the state or a snapshot, reading from the disk and not from a cache.
//!
//! In: a database directory that nobody writes to. Out: the position that it holds, or the error of the first bad block.

use std::{io, path::Path};

use super::{
    State,
    checkpoint::HeldDir,
    stored::{Position, damaged, read_position},
};
use crate::disk::{meter::Meter, rocks};

impl State {
    /// Verifies the live state through a checkpoint, and marks it if it is damaged. Blocks.
    pub(crate) fn scrub(&self, meter: Meter<'_>) -> io::Result<()> {
        // Before the generation: a newer one is never behind it.
        let applied = self.position.borrow().applied;
        let generation = self.generation().map_err(io::Error::other)?;
        let condition = std::sync::Arc::clone(&generation.condition);
        condition.check_readable()?;
        let held = HeldDir::of(self, &generation.db);
        drop(generation);
        let verified = held.and_then(|held| {
            // RocksDB takes a damaged last record of the manifest for a torn one, and opens the state before it.
            if verify(held.path(), meter)?.applied < applied {
                return Err(damaged("the manifest"));
            }
            Ok(())
        });
        verified.inspect_err(|error| {
            condition.observe(error);
        })
    }
}

/// Verifies the database in `path`. Blocks.
pub(super) fn verify(path: &Path, meter: Meter<'_>) -> io::Result<Position> {
    let db = rocks::read_every_block(path, meter)?;
    read_position(&db)
}
