//! Reports which keys under a prefix have changed, so that a reader can keep a listing current
//! without walking the keys again.
//!
//! Invariants
//! - A batch is recorded after it is written and before its index is published as applied. So a
//!   reader that starts a watch and then walks the keys misses nothing, and one that has waited for
//!   an index gets all changes up to it.
//! - A watch is complete or *lost*, in which case the reader must walk the keys again. It is lost
//!   when too many changes are pending in it, and when a snapshot replaces the state's database
//!   (its *generation*).
//! - Without a watch, a batch costs one uncontended lock.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use super::{RaftState, apply::StateChange};
use crate::types::error::StateError;

/// Memory limit for the pending changes of one watch.
const MAX_PENDING_BYTES: usize = 4 << 20;
/// Approximate memory of a change in addition to its key.
const CHANGE_OVERHEAD_BYTES: usize = 48;

/// A key that was written or deleted, and whether it exists afterwards.
pub type KeyChange = (Vec<u8>, bool);

/// The watches of a generation.
#[derive(Default)]
pub(super) struct PrefixWatches(Mutex<Vec<Weak<WatchedPrefix>>>);

struct WatchedPrefix {
    prefix: Vec<u8>,
    /// `None` once the watch is lost.
    pending: Mutex<Option<PendingKeyChanges>>,
}

#[derive(Default)]
struct PendingKeyChanges {
    /// Whether each key exists after its last change.
    keys: HashMap<Vec<u8>, bool>,
    bytes: usize,
}

/// Records changes until it is dropped; see [`RaftState::watch`].
pub struct PrefixWatch {
    state: Arc<RaftState>,
    restores: u64,
    /// Identifies the generation.
    watches: Arc<PrefixWatches>,
    watched: Arc<WatchedPrefix>,
}

impl PrefixWatches {
    /// Call after `changes` are written. `live` is the family that was live before them.
    pub(super) fn record(&self, changes: &[StateChange], live: &str) {
        self.0.lock().retain(|watched| {
            let watched = watched.upgrade();
            watched.is_some_and(|watched| watched.record(changes, live))
        });
    }
}

impl WatchedPrefix {
    /// Returns whether the watch is still complete.
    fn record(&self, changes: &[StateChange], live: &str) -> bool {
        let mut slot = self.pending.lock();
        let Some(pending) = slot.as_mut() else {
            return false;
        };
        for change in changes {
            if let StateChange::Put { family, key, .. } | StateChange::Delete { family, key } =
                change
                && key.starts_with(&self.prefix)
                && *family == live
            {
                let exists = matches!(change, StateChange::Put { .. });
                // Copy the key: sharing it would keep its whole log entry in memory.
                if pending.keys.insert(key.to_vec(), exists).is_none() {
                    pending.bytes += key.len() + CHANGE_OVERHEAD_BYTES;
                }
                if pending.bytes > MAX_PENDING_BYTES {
                    *slot = None;
                    return false;
                }
            }
        }
        true
    }
}

impl RaftState {
    /// Starts recording which keys that start with `prefix` are written or deleted, for a reader
    /// that expects the restore count to be `restores`.
    ///
    /// # Errors
    /// Those of [`RaftState::get_at`].
    pub fn watch(
        self: &Arc<Self>,
        restores: u64,
        prefix: &[u8],
    ) -> Result<PrefixWatch, StateError> {
        let watches =
            self.read_live_family(Some(restores), |live, _| Ok(Arc::clone(&live.watches)))?;
        let watched = Arc::new(WatchedPrefix {
            prefix: prefix.to_vec(),
            pending: Mutex::new(Some(PendingKeyChanges::default())),
        });
        let mut registered = watches.0.lock();
        registered.retain(|other| other.strong_count() > 0);
        registered.push(Arc::downgrade(&watched));
        drop(registered);
        Ok(PrefixWatch {
            state: Arc::clone(self),
            restores,
            watches,
            watched,
        })
    }
}

impl PrefixWatch {
    /// The keys that have changed since the last call. `None`: the watch is permanently lost.
    ///
    /// # Errors
    /// Those of [`RaftState::get_at`].
    pub fn changes(&self) -> Result<Option<Vec<KeyChange>>, StateError> {
        let is_live = self
            .state
            .read_live_family(Some(self.restores), |live, _| {
                Ok(Arc::ptr_eq(&live.watches, &self.watches))
            })?;
        let pending = self.watched.pending.lock().as_mut().map(std::mem::take);
        if !is_live {
            return Ok(None);
        }
        Ok(pending.map(|pending| pending.keys.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::{
            Stores,
            state::{
                snapshot::install_empty,
                tests::{apply, command, identity, put, restore},
            },
        },
        types::command::Op,
    };

    #[tokio::test]
    async fn a_watch_reports_the_last_change_of_each_key_under_its_prefix_once() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        apply(&stores, vec![put(0, "a0")]).await;
        let watch = stores.state().watch(0, b"a").unwrap();
        let delete = command(4, vec![Op::Delete { key: "a2".into() }], 0);
        apply(
            &stores,
            vec![put(1, "a1"), put(2, "a2"), put(3, "b"), delete],
        )
        .await;
        let mut changes = watch.changes().unwrap().unwrap();
        changes.sort();
        assert_eq!(changes, [(b"a1".to_vec(), true), (b"a2".to_vec(), false)]);
        assert_eq!(watch.changes().unwrap(), Some(Vec::new()));
        let watches = Arc::clone(&watch.watches);
        drop(watch);
        apply(&stores, vec![put(5, "a1")]).await;
        assert!(watches.0.lock().is_empty());
        stores.close().await;
    }

    #[tokio::test]
    async fn a_watch_is_lost_after_too_many_changes_or_when_the_generation_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        let state = stores.state();
        let [full, other] = [b"a", b"b"].map(|prefix| state.watch(0, prefix).unwrap());
        let deletes = (0..=MAX_PENDING_BYTES / 4000).map(|n| Op::Delete {
            key: format!("a{n:04000}").into(),
        });
        apply(&stores, vec![command(0, deletes.collect(), 0)]).await;
        for _ in 0..2 {
            assert_eq!(full.changes().unwrap(), None);
        }
        assert_eq!(other.changes().unwrap(), Some(Vec::new()));
        install_empty(&state).unwrap();
        assert_eq!(other.changes().unwrap(), None);
        stores.close().await;
    }

    #[tokio::test]
    async fn a_restore_supersedes_a_watch() {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        let watch = stores.state().watch(0, b"a").unwrap();
        apply(&stores, restore(0, [1; 16], vec![("a".into(), "v".into())])).await;
        assert!(matches!(watch.changes(), Err(StateError::Superseded)));
        stores.close().await;
    }
}
