//! Identifies a request in the replicated log, across its commands, its retries and changes of
//! leader.
//!
//! Invariants
//! - A command is applied at most once per ID, so each command of a request has its own ID. It is
//!   derived from the request's ID, so a retry on any node derives the same command IDs.
//! - An ID carries the log index at which the request was first seen. The log rejects a command
//!   that arrives so long after that index that the stored outcome of an earlier attempt may have
//!   been dropped.
//! - All IDs that are derived from a request's ID share one flag, which shows at the end of the
//!   request whether a command with any of them was committed.

use std::{
    fmt,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use strongroom_kit::{crypto::Sha256, time::UnixMillis};
use uuid::Uuid;

/// Identifies one command of a request. Clones and derived IDs belong to the same request.
#[derive(Clone, Debug)]
pub struct RequestId {
    id: Uuid,
    /// What `id` would be without [`RequestId::derive_retry`], if that was used.
    first_attempt: Option<Uuid>,
    first_seen_index: u64,
    has_changed_state: Arc<AtomicBool>,
}

impl RequestId {
    /// Creates a request ID. `first_seen_index` is the commit index when the request was first
    /// seen, before any copy was forwarded.
    #[must_use]
    pub fn new(id: Uuid, first_seen_index: u64) -> Self {
        Self {
            id,
            first_attempt: None,
            first_seen_index,
            has_changed_state: Arc::default(),
        }
    }

    /// Generates an ID for a request that has none. `now_ms` is the wall clock time. For
    /// `first_seen_index`, see [`RequestId::new`].
    ///
    /// The ID is a hash of a secret seed and a counter, which saves a system call. The hash
    /// includes both clocks in case a virtual machine is started twice from one memory snapshot: a
    /// write with the ID of another would be mistaken for its retry.
    pub(crate) fn generate(UnixMillis(now_ms): UnixMillis, first_seen_index: u64) -> Self {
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

    /// Generates an ID that belongs to no request, for a command that is never sent again under the
    /// same ID.
    #[must_use]
    pub fn random() -> Self {
        // No earlier copy exists, so the command can never arrive too late.
        Self::new(Uuid::new_v4(), u64::MAX)
    }

    /// Derives the ID of one of a request's commands. `name` identifies the step. It must also name
    /// the item that the step acts on, if a retry could select a different item.
    #[must_use]
    pub fn derive_step(&self, name: &str) -> Self {
        let derive = |parent: Uuid| {
            let digest = Sha256::new()
                .chain_update(parent)
                .chain_update(name)
                .finalize();
            let mut id = [0; 16];
            id.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
            Uuid::from_bytes(id)
        };
        Self {
            id: derive(self.id),
            first_attempt: self.first_attempt.map(derive),
            first_seen_index: self.first_seen_index,
            has_changed_state: Arc::clone(&self.has_changed_state),
        }
    }

    /// Derives the ID for the next attempt after a failed precondition. The log remembers the
    /// failure under the current ID.
    #[must_use]
    pub fn derive_retry(&self) -> Self {
        Self {
            first_attempt: self.first_attempt.or(Some(self.id)),
            ..self.derive_step("again")
        }
    }

    /// The ID before any retry. A step that is derived from it keeps its ID when a later command
    /// of the request fails a precondition.
    pub(crate) fn first_attempt(&self) -> Self {
        Self {
            id: self.first_attempt.unwrap_or(self.id),
            ..self.clone()
        }
    }

    /// Derives an ID that no retry will derive again, for a command that may or must be applied on
    /// every attempt.
    #[must_use]
    pub fn derive_unique(&self) -> Self {
        Self {
            has_changed_state: Arc::clone(&self.has_changed_state),
            ..Self::random()
        }
    }

    /// Whether it comes from [`RequestId::random`] or [`RequestId::derive_unique`].
    pub(crate) fn is_unique(&self) -> bool {
        self.first_seen_index == u64::MAX
    }

    /// The ID in the form that commands carry.
    #[must_use]
    pub fn bytes(&self) -> [u8; 16] {
        self.id.into_bytes()
    }

    /// The commit index when the request was first seen.
    #[must_use]
    pub fn first_seen_index(&self) -> u64 {
        self.first_seen_index
    }

    /// Formats the ID for a forwarded request, as `UUID@INDEX`.
    pub(crate) fn to_forwarded(&self) -> String {
        format!("{}@{}", self.id, self.first_seen_index)
    }

    /// Formats the ID for the first forwarded copy of a request, as `UUID@`. The receiver supplies
    /// the first-seen index.
    pub(crate) fn to_first_forwarded(&self) -> String {
        format!("{}@", self.id)
    }

    /// Parses either forwarded form. `commit_index` is the current commit index, which replaces a
    /// missing first-seen index.
    pub(crate) fn parse_forwarded(text: &str, commit_index: u64) -> Option<Self> {
        let (id, first_seen_index) = text.split_once('@')?;
        let first_seen_index = if first_seen_index.is_empty() {
            commit_index
        } else {
            first_seen_index.parse().ok()?
        };
        Some(Self::new(Uuid::parse_str(id).ok()?, first_seen_index))
    }

    /// Records that the request has changed something: by a commit, or outside the request's
    /// command, such as the cluster's membership. Its response then needs no confirmation by a
    /// quorum.
    pub(crate) fn mark_changed(&self) {
        self.has_changed_state.store(true, Ordering::Relaxed);
    }

    /// Returns whether the request has changed anything since the last call, and resets the flag.
    pub(crate) fn take_state_changed_flag(&self) -> bool {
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
    fn derived_ids_are_deterministic_distinct_and_survive_forwarding() {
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
                let forwarded = RequestId::parse_forwarded(&id.to_forwarded(), 9).unwrap();
                assert_eq!((forwarded.id, forwarded.first_seen_index), (id.id, 7));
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
    fn ids_generated_in_the_same_millisecond_differ() {
        let ids: Vec<_> = (0..1000)
            .map(|_| RequestId::generate(UnixMillis(1), 7).id)
            .collect();
        assert!(ids.iter().all(|id| id.get_version_num() == 4));
        assert_eq!(std::collections::BTreeSet::from_iter(ids).len(), 1000);
    }

    #[test]
    fn derived_ids_share_the_state_changed_flag() {
        let request = RequestId::random();
        assert!(!request.take_state_changed_flag());
        for derived in [
            request.derive_step("a").derive_retry(),
            request.derive_unique(),
        ] {
            derived.mark_changed();
            assert!(request.take_state_changed_flag());
            assert!(!request.take_state_changed_flag());
        }
    }
}
