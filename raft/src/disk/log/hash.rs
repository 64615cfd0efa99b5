//! A hash that identifies a log's history through one index.
//!
//! A term and an index do not identify it: a cluster whose disks are reverted to an earlier copy
//! reuses both for different entries. A command is unique, because it contains its proposer's time
//! and random bytes. So the hash covers the entries back to the last command.

use std::io;

use openraft::EntryPayload;
use sha2::{Digest as _, Sha256};

use super::LogStore;

/// The most entries that a hash covers.
const MAX_ENTRIES: usize = 64;

impl LogStore {
    /// Hashes the entries from index `last` back to the nearest command; `None` if one is missing.
    /// DR secondaries store the result, so the derivation must not change.
    pub(crate) async fn hash_through(&self, last: u64) -> io::Result<Option<[u8; 32]>> {
        let mut hash = Sha256::new_with_prefix(b"strongroom log");
        for index in (0..=last).rev().take(MAX_ENTRIES) {
            let entries = self.read(index..index.saturating_add(1), 0).await?;
            let Some(entry) = entries.first() else {
                return Ok(None);
            };
            hash.update(entry.log_id.leader_id.term.to_be_bytes());
            hash.update(index.to_be_bytes());
            if let EntryPayload::Normal(command) = &entry.payload {
                hash.update(&command.0);
                break;
            }
        }
        Ok(Some(hash.finalize().into()))
    }
}
