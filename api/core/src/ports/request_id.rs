//! How a request is named in the replicated log: through all its commands, its repetitions, and changes of leader.
//!
//! Invariants
//! - A command is applied once for each id, so each command of a request has an id of its own. It is derived from the request's:
//!   a retry of the request, on whatever node, names the same commands.
//! - With it goes the log index at which the request was first seen. The log refuses what comes so far behind it that an earlier copy
//!   may be forgotten there.
//! - Whether anything was changed for a request is known at the end of it, whichever of its commands did so.

use std::{
    fmt,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use sha2::{Digest as _, Sha256};
use uuid::Uuid;

/// Names one command of a request. Clones, and ids derived from it, belong to the same request.
#[derive(Clone, Debug)]
pub struct RequestId {
    id: Uuid,
    first_seen_index: u64,
    has_changed_state: Arc<AtomicBool>,
}

impl RequestId {
    /// `seen_at`: what was committed when the request was first seen, before any copy of it was sent on.
    #[must_use]
    pub fn new(id: Uuid, first_seen_index: u64) -> Self {
        Self {
            id,
            first_seen_index,
            has_changed_state: Arc::default(),
        }
    }

    /// For a request that has no id yet. `now_ms`: the wall clock; `seen_at`: as for [`RequestId::new`].
    ///
    /// A hash of a secret seed and a count, which saves a system call. The clocks are in it for a virtual machine that is started twice
    /// from one memory snapshot: a write with the id of another would be taken for its repetition.
    pub(crate) fn generate(now_ms: u64, first_seen_index: u64) -> Self {
        static SEED: LazyLock<(Uuid, Instant)> = LazyLock::new(|| (Uuid::new_v4(), Instant::now()));
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let (seed, seeded_at) = &*SEED;
        let digest = Sha256::new()
            .chain_update(seed)
            .chain_update(COUNT.fetch_add(1, Ordering::Relaxed).to_le_bytes())
            .chain_update(now_ms.to_le_bytes())
            .chain_update(seeded_at.elapsed().as_nanos().to_le_bytes())
            .finalize();
        let mut id = [0; 16];
        id.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
        Self::new(
            uuid::Builder::from_random_bytes(id).into_uuid(),
            first_seen_index,
        )
    }

    /// For a change that no request asks for.
    #[must_use]
    pub fn random() -> Self {
        // There is no other copy, whenever this one comes.
        Self::new(Uuid::new_v4(), u64::MAX)
    }

    /// The id of one of several commands. `name` says which, and what it is about where a repetition may find something else.
    #[must_use]
    pub fn derive_step(&self, name: &str) -> Self {
        let digest = Sha256::new()
            .chain_update(self.id)
            .chain_update(name)
            .finalize();
        let mut id = [0; 16];
        id.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
        Self {
            id: Uuid::from_bytes(id),
            first_seen_index: self.first_seen_index,
            has_changed_state: Arc::clone(&self.has_changed_state),
        }
    }

    /// The id to decide under again when a condition of the command has failed: that outcome stays with this one.
    #[must_use]
    pub fn derive_retry(&self) -> Self {
        self.derive_step("again")
    }

    /// An id that no repetition names: for what may be done twice, or must be.
    #[must_use]
    pub fn derive_unique(&self) -> Self {
        Self {
            has_changed_state: Arc::clone(&self.has_changed_state),
            ..Self::random()
        }
    }

    /// As commands carry it.
    #[must_use]
    pub fn bytes(&self) -> [u8; 16] {
        self.id.into_bytes()
    }

    /// See [`RequestId::new`].
    #[must_use]
    pub fn first_seen_index(&self) -> u64 {
        self.first_seen_index
    }

    /// As one node tells another: `UUID@INDEX`.
    pub(crate) fn to_forwarded(&self) -> String {
        format!("{}@{}", self.id, self.first_seen_index)
    }

    /// The same for the first copy of a request: `UUID@`. It is first seen where it arrives.
    pub(crate) fn to_first_forwarded(&self) -> String {
        format!("{}@", self.id)
    }

    /// Reads what these gave. `now`: what is committed at this moment.
    pub(crate) fn parse_forwarded(text: &str, commit_index: u64) -> Option<Self> {
        let (id, first_seen_index) = text.split_once('@')?;
        let first_seen_index = if first_seen_index.is_empty() {
            commit_index
        } else {
            first_seen_index.parse().ok()?
        };
        Some(Self::new(Uuid::parse_str(id).ok()?, first_seen_index))
    }

    /// To be called when the cluster has agreed to a change that the request asked for.
    pub(crate) fn mark_changed(&self) {
        self.has_changed_state.store(true, Ordering::Relaxed);
    }

    /// Whether anything was changed for the request since this was last asked.
    pub(crate) fn take_changed(&self) -> bool {
        self.has_changed_state.swap(false, Ordering::Relaxed)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repetition_names_the_same_commands_and_each_by_itself() {
        let ids = |request: Uuid| {
            let request = RequestId::new(request, 7);
            [
                request.clone(),
                request.derive_step("a"),
                request.derive_step("b"),
                request.derive_retry(),
                request.derive_retry().derive_retry(),
                request.derive_step("a").derive_retry(),
            ]
            .map(|id| {
                let taken_over = RequestId::parse_forwarded(&id.to_forwarded(), 9).unwrap();
                assert_eq!((taken_over.id, taken_over.first_seen_index), (id.id, 7));
                let first = RequestId::parse_forwarded(&id.to_first_forwarded(), 9).unwrap();
                assert_eq!((first.id, first.first_seen_index), (id.id, 9));
                id.bytes()
            })
        };
        let [one, other] = [Uuid::from_u128(1), Uuid::from_u128(2)];
        assert_eq!(ids(one), ids(one));
        let mut all = [ids(one), ids(other)].concat();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 12);
    }

    #[test]
    fn requests_of_one_moment_have_different_ids() {
        let ids: Vec<_> = (0..1000).map(|_| RequestId::generate(1, 7).id).collect();
        assert!(ids.iter().all(|id| id.get_version_num() == 4));
        assert_eq!(std::collections::BTreeSet::from_iter(ids).len(), 1000);
    }

    #[test]
    fn what_one_command_changes_the_request_has_changed() {
        let request = RequestId::random();
        assert!(!request.take_changed());
        for part in [
            request.derive_step("a").derive_retry(),
            request.derive_unique(),
        ] {
            part.mark_changed();
            assert!(request.take_changed());
            assert!(!request.take_changed());
        }
    }
}
