//! This node's health measurements (its *vitals*): free disk space, sync latency, apply backlog;
//! and the decisions based on them, as pure functions.
//!
//! Invariants
//! - The check before a proposal reads two atomics and takes no lock.
//! - A node that is low on disk space accepts no proposals; one that has almost none accepts no
//!   commands either. No data is lost by that, because a refused write was not acknowledged.
//! - Leadership moves only to a node that reports better health, except that a leader with a nearly
//!   full disk also transfers it to a node that does not report its health. A node waits before it
//!   transfers leadership again for the same reason (`watchdog.rs`): two slow nodes do not pass it
//!   back and forth.

use std::{
    sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering},
    time::Duration,
};

use crate::disk::{level::FEATURE_LEVELS, log::sync_times::micros};

/// Maximum number of unapplied entries in the log before proposals are refused.
pub(crate) const MAX_BACKLOG_ENTRIES: u64 = 200_000;
/// After free space has fallen below a limit, it must exceed the limit by a quarter to recover.
const HYSTERESIS_DIVISOR: u64 = 4;
/// A disk counts as hung once one sync has been in flight for this long, however fast the others
/// were.
const HUNG_SYNC_THRESHOLD: Duration = Duration::from_secs(1);
/// A successor must sync at least this many times faster than the leader.
const SUCCESSOR_SPEEDUP_FACTOR: u64 = 4;
/// Maximum number of entries by which a successor may lag.
const MAX_SUCCESSOR_LAG_ENTRIES: u64 = 1000;

/// Free space on the data directory's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FreeSpace {
    /// At or above the *reserve*, the number of bytes to keep free.
    #[default]
    Sufficient,
    /// Below the reserve: the node avoids leading, and accepts no proposals.
    Low,
    /// Below half of the reserve: it accepts no commands from a leader either, and campaigns late.
    Critical,
}

impl FreeSpace {
    pub(crate) fn to_u32(self) -> u32 {
        match self {
            Self::Sufficient => 0,
            Self::Low => 1,
            Self::Critical => 2,
        }
    }

    /// An unknown number, from a newer version, counts as `Critical`.
    pub(crate) fn from_u32(number: u32) -> Self {
        match number {
            0 => Self::Sufficient,
            1 => Self::Low,
            _ => Self::Critical,
        }
    }
}

/// The bytes that are free on a disk, and those that should stay free.
pub(crate) struct DiskHeadroom {
    pub(crate) free: u64,
    pub(crate) reserve: u64,
}

/// Classifies `headroom`, with hysteresis from the `previous` class.
pub(crate) fn classify_free_space(previous: FreeSpace, headroom: DiskHeadroom) -> FreeSpace {
    let DiskHeadroom { free, reserve } = headroom;
    let is_below = |limit: u64, was_below: bool| {
        let margin = if was_below {
            limit / HYSTERESIS_DIVISOR
        } else {
            0
        };
        free < limit.saturating_add(margin)
    };
    if is_below(reserve / 2, previous == FreeSpace::Critical) {
        FreeSpace::Critical
    } else if is_below(reserve, previous >= FreeSpace::Low) {
        FreeSpace::Low
    } else {
        FreeSpace::Sufficient
    }
}

/// Default bytes to keep free on a disk of `size` bytes: 2 %, at least 96 MiB and at most 1 GiB.
/// Half of the minimum is enough for the pending writes of log and state: full memtables are 40
/// MiB.
pub(crate) fn default_reserve(size: u64) -> u64 {
    (size / 50).clamp(96 << 20, 1 << 30)
}

/// Whether an operator should be warned before the disk of `size` bytes reaches its reserve: less
/// than a default reserve is left above it. A reserve below the default does not delay the warning.
pub(crate) fn is_near_reserve(size: u64, headroom: &DiskHeadroom) -> bool {
    let margin = default_reserve(size);
    headroom.free < headroom.reserve.max(margin).saturating_add(margin)
}

/// Why a proposal is refused before it reaches the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backpressure {
    /// Too many entries wait to be applied.
    Backlog,
    /// Free disk space is below the reserve.
    DiskFull,
}

/// This node's current health, shared between the tasks that measure it and those that act on it.
#[derive(Debug, Default)]
pub(crate) struct RaftVitals {
    free_space: AtomicU8,
    /// See [`is_near_reserve`].
    is_near_reserve: AtomicBool,
    is_backlogged: AtomicU8,
    /// Median sync duration over the last seconds, in microseconds; 0: unknown.
    median_sync_us: AtomicU64,
    /// Age of the sync in flight, in microseconds; 0: there is none.
    in_flight_sync_us: AtomicU64,
    stopping: AtomicBool,
    damaged: AtomicBool,
    /// The feature level on record in `node.json`.
    recorded_level: AtomicU32,
    leader_penalty: AtomicU32,
}

impl RaftVitals {
    /// The reason to refuse proposals now, if there is one.
    pub(crate) fn backpressure(&self) -> Option<Backpressure> {
        if self.free_space() != FreeSpace::Sufficient {
            return Some(Backpressure::DiskFull);
        }
        (self.is_backlogged.load(Ordering::Relaxed) != 0).then_some(Backpressure::Backlog)
    }

    pub(crate) fn free_space(&self) -> FreeSpace {
        FreeSpace::from_u32(self.free_space.load(Ordering::Relaxed).into())
    }

    pub(crate) fn set_free_space(&self, free_space: FreeSpace) {
        let number = u8::try_from(free_space.to_u32()).unwrap_or(u8::MAX);
        self.free_space.store(number, Ordering::Relaxed);
    }

    pub(crate) fn is_near_reserve(&self) -> bool {
        self.is_near_reserve.load(Ordering::Relaxed)
    }

    pub(crate) fn set_near_reserve(&self, is_near: bool) {
        self.is_near_reserve.store(is_near, Ordering::Relaxed);
    }

    pub(crate) fn set_backlog(&self, entries: u64) {
        let is_backlogged = u8::from(entries > MAX_BACKLOG_ENTRIES);
        self.is_backlogged.store(is_backlogged, Ordering::Relaxed);
    }

    pub(crate) fn set_in_flight_sync_us(&self, age: u64) {
        self.in_flight_sync_us.store(age, Ordering::Relaxed);
    }

    pub(crate) fn set_median_sync_us(&self, time: Option<u64>) {
        self.median_sync_us
            .store(time.unwrap_or(0), Ordering::Relaxed);
    }

    pub(crate) fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_damaged(&self, damaged: bool) {
        self.damaged.store(damaged, Ordering::Relaxed);
    }

    pub(crate) fn set_recorded_level(&self, level: u32) {
        self.recorded_level.store(level, Ordering::Relaxed);
    }

    pub(crate) fn set_leader_penalty(&self, penalty: u32) {
        self.leader_penalty.store(penalty, Ordering::Relaxed);
    }

    pub(crate) fn health(&self) -> ReportedHealth {
        ReportedHealth {
            free_space: self.free_space(),
            median_sync_us: Some(self.median_sync_us.load(Ordering::Relaxed))
                .filter(|time| *time != 0),
            in_flight_sync_us: self.in_flight_sync_us.load(Ordering::Relaxed),
            stopping: self.stopping.load(Ordering::Relaxed),
            damaged: self.damaged.load(Ordering::Relaxed),
            min_level: *FEATURE_LEVELS.start(),
            max_level: *FEATURE_LEVELS.end(),
            recorded_level: self.recorded_level.load(Ordering::Relaxed),
            leader_penalty: self.leader_penalty.load(Ordering::Relaxed),
        }
    }
}

/// The health that a node reports to other members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReportedHealth {
    pub(crate) free_space: FreeSpace,
    /// Median duration of its log's syncs, in microseconds.
    pub(crate) median_sync_us: Option<u64>,
    /// Age of the sync in flight, in microseconds; 0: there is none.
    pub(crate) in_flight_sync_us: u64,
    /// It is about to shut down, and must not become the leader.
    pub(crate) stopping: bool,
    /// It has found damage in its data, and should not lead until that is repaired.
    pub(crate) damaged: bool,
    /// The feature levels that it supports, and the one on record in its data directory; 0: not
    /// reported.
    pub(crate) min_level: u32,
    pub(crate) max_level: u32,
    pub(crate) recorded_level: u32,
    /// Of two nodes that can lead, the one with the lower penalty is preferred.
    pub(crate) leader_penalty: u32,
}

impl ReportedHealth {
    /// Whether a quorum can rely on it.
    pub(crate) fn is_available(&self) -> bool {
        !self.stopping && !self.damaged && self.free_space != FreeSpace::Critical
    }

    /// Whether a sync has been in flight for [`HUNG_SYNC_THRESHOLD`] or longer.
    pub(crate) fn is_disk_hung(&self) -> bool {
        self.in_flight_sync_us >= micros(HUNG_SYNC_THRESHOLD)
    }

    /// Expected duration of the next sync, in microseconds; `None`: unknown.
    fn expected_sync_us(&self) -> Option<u64> {
        self.median_sync_us
            .max(Some(self.in_flight_sync_us).filter(|age| *age != 0))
    }
}

/// Why a leader should transfer leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnfitToLead {
    /// See [`ReportedHealth::damaged`].
    Damaged,
    /// Its disk is nearly full; see [`FreeSpace`].
    DiskFull,
    /// A sync has been in flight for too long.
    SyncHung,
    /// Its median sync takes longer than the heartbeat interval.
    SlowSyncs,
}

/// The reason why a leader with this health should transfer leadership, if there is one.
pub(crate) fn unfit_reason(own: ReportedHealth, heartbeat: Duration) -> Option<UnfitToLead> {
    if own.damaged {
        return Some(UnfitToLead::Damaged);
    }
    if own.free_space != FreeSpace::Sufficient {
        return Some(UnfitToLead::DiskFull);
    }
    if own.is_disk_hung() {
        return Some(UnfitToLead::SyncHung);
    }
    if own
        .median_sync_us
        .is_some_and(|time| time > micros(heartbeat))
    {
        return Some(UnfitToLead::SlowSyncs);
    }
    None
}

/// Another voter, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SuccessorCandidate {
    pub(crate) id: u64,
    /// Number of committed entries that are not known to be replicated to it. Later entries do not
    /// count, because under heavy writes every voter lacks many of those.
    pub(crate) lag: u64,
    /// `None`: not reported, for example by an older version.
    pub(crate) health: Option<ReportedHealth>,
}

/// Chooses the successor of a leader that is unfit for `reason`. `candidates` must have responded
/// to the leader recently.
pub(crate) fn choose_successor(
    reason: UnfitToLead,
    own: ReportedHealth,
    candidates: &[SuccessorCandidate],
) -> Option<u64> {
    let is_eligible = |candidate: &&SuccessorCandidate| match (reason, candidate.health) {
        (_, Some(health)) if health.stopping || health.damaged => false,
        (UnfitToLead::Damaged, health) => {
            candidate.lag <= MAX_SUCCESSOR_LAG_ENTRIES
                && health.is_some_and(|health| health.free_space == FreeSpace::Sufficient)
        }
        (UnfitToLead::DiskFull, health) => {
            health.is_none_or(|health| health.free_space == FreeSpace::Sufficient)
        }
        (UnfitToLead::SyncHung | UnfitToLead::SlowSyncs, None) => false,
        (UnfitToLead::SyncHung | UnfitToLead::SlowSyncs, Some(health)) => {
            let own = own.expected_sync_us().unwrap_or(0);
            let is_fast_enough = |time: u64| time.saturating_mul(SUCCESSOR_SPEEDUP_FACTOR) <= own;
            // A node with too few syncs to measure is still better than one whose disk hangs.
            let accept_unknown = reason == UnfitToLead::SyncHung;
            health.free_space == FreeSpace::Sufficient
                && candidate.lag <= MAX_SUCCESSOR_LAG_ENTRIES
                && health
                    .expected_sync_us()
                    .map_or(accept_unknown, is_fast_enough)
        }
    };

    let rank = |candidate: &&SuccessorCandidate| {
        let has_health = candidate.health.is_some();
        // A damaged leader may be unable to bring its successor up to date, so lag decides instead
        // of sync speed.
        let sync = if reason == UnfitToLead::Damaged {
            None
        } else {
            candidate.health.and_then(|health| health.median_sync_us)
        };
        (
            !has_health,
            candidate.lag > MAX_SUCCESSOR_LAG_ENTRIES,
            candidate.health.map(|health| health.leader_penalty),
            sync.unwrap_or(0),
            candidate.lag,
            candidate.id,
        )
    };

    candidates
        .iter()
        .filter(is_eligible)
        .min_by_key(rank)
        .map(|candidate| candidate.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_low_below_the_reserve_and_recovers_a_quarter_above_it() {
        use FreeSpace::{Critical, Low, Sufficient};
        for (before, free, want) in [
            (Sufficient, 1000, Sufficient),
            (Sufficient, 100, Sufficient),
            (Sufficient, 99, Low),
            (Low, 100, Low),
            (Low, 124, Low),
            (Low, 125, Sufficient),
            (Low, 50, Low),
            (Low, 49, Critical),
            (Sufficient, 0, Critical),
            (Critical, 50, Critical),
            (Critical, 61, Critical),
            (Critical, 62, Low),
            (Critical, 124, Low),
            (Critical, 125, Sufficient),
        ] {
            assert_eq!(
                classify_free_space(before, DiskHeadroom { free, reserve: 100 }),
                want,
                "{before:?} {free}"
            );
        }
        assert_eq!(
            classify_free_space(
                Sufficient,
                DiskHeadroom {
                    free: 0,
                    reserve: 0
                }
            ),
            Sufficient,
            "a reserve of zero is always met"
        );
    }

    #[test]
    fn the_warning_precedes_the_configured_reserve() {
        for (reserve, free, want) in [
            (1, 2, false),
            (1, 1, true),
            (0, 1, true),
            (10, 10, true),
            (10, 11, false),
        ] {
            let headroom = DiskHeadroom {
                free: free << 30,
                reserve: reserve << 30,
            };
            assert_eq!(
                is_near_reserve(100 << 30, &headroom),
                want,
                "{reserve} {free}"
            );
        }
    }

    #[test]
    fn the_default_reserve_is_proportional_to_the_disk_size_within_bounds() {
        for (size, want) in [
            (0, 96 << 20),
            (10 << 30, (10u64 << 30) / 50),
            (1 << 40, 1 << 30),
        ] {
            assert_eq!(default_reserve(size), want);
        }
    }

    #[test]
    fn proposals_are_refused_for_low_disk_space_or_an_apply_backlog() {
        let vitals = RaftVitals::default();
        assert_eq!(vitals.backpressure(), None);
        vitals.set_backlog(MAX_BACKLOG_ENTRIES);
        assert_eq!(vitals.backpressure(), None);
        vitals.set_backlog(MAX_BACKLOG_ENTRIES + 1);
        assert_eq!(vitals.backpressure(), Some(Backpressure::Backlog));
        vitals.set_free_space(FreeSpace::Low);
        assert_eq!(vitals.backpressure(), Some(Backpressure::DiskFull));
        vitals.set_free_space(FreeSpace::Sufficient);
        vitals.set_backlog(0);
        assert_eq!(vitals.backpressure(), None);
    }

    fn health(free_space: FreeSpace, sync_us: u64) -> ReportedHealth {
        ReportedHealth {
            free_space,
            median_sync_us: Some(sync_us).filter(|time| *time != 0),
            ..ReportedHealth::default()
        }
    }

    #[test]
    fn a_stopping_node_is_no_successor() {
        for reason in [
            UnfitToLead::DiskFull,
            UnfitToLead::SyncHung,
            UnfitToLead::SlowSyncs,
        ] {
            for (stopping, want) in [(false, Some(2)), (true, None)] {
                let own = health(FreeSpace::Low, 1_000_000);
                let health = Some(ReportedHealth {
                    stopping,
                    ..health(FreeSpace::Sufficient, 100)
                });
                let only = SuccessorCandidate {
                    id: 2,
                    lag: 0,
                    health,
                };
                assert_eq!(choose_successor(reason, own, &[only]), want, "{reason:?}");
            }
        }
    }

    fn syncing(sync_us: u64, running_us: u64) -> ReportedHealth {
        ReportedHealth {
            in_flight_sync_us: running_us,
            ..health(FreeSpace::Sufficient, sync_us)
        }
    }

    #[test]
    fn a_full_hung_or_slow_disk_makes_a_leader_unfit() {
        use FreeSpace::{Critical, Low, Sufficient};
        let heartbeat = Duration::from_millis(100);
        for (own, want) in [
            (health(Sufficient, 0), None),
            (health(Sufficient, 100_000), None),
            (health(Sufficient, 131_072), Some(UnfitToLead::SlowSyncs)),
            (health(Low, 10), Some(UnfitToLead::DiskFull)),
            (health(Critical, 131_072), Some(UnfitToLead::DiskFull)),
            // A hung sync counts even if the median sync is fast.
            (syncing(10, 999_999), None),
            (syncing(10, 1_000_000), Some(UnfitToLead::SyncHung)),
        ] {
            assert_eq!(unfit_reason(own, heartbeat), want, "{own:?}");
        }
    }

    #[test]
    fn an_unfit_leader_chooses_a_healthier_successor() {
        use FreeSpace::{Critical, Low, Sufficient};
        let candidate = |id, lag, health| SuccessorCandidate { id, lag, health };
        let slow = health(Sufficient, 1 << 18);
        let quick = Some(health(Sufficient, 1 << 10));
        let full = health(Low, 1 << 10);
        for (case, reason, own, candidates, want) in [
            ("no candidates", UnfitToLead::SlowSyncs, slow, vec![], None),
            (
                "the candidate with fast syncs is chosen",
                UnfitToLead::SlowSyncs,
                slow,
                vec![candidate(2, 0, Some(slow)), candidate(3, 5, quick)],
                Some(3),
            ),
            (
                "all candidates are slow: no transfer",
                UnfitToLead::SlowSyncs,
                slow,
                vec![
                    candidate(2, 0, Some(slow)),
                    candidate(3, 0, Some(health(Sufficient, 1 << 17))),
                ],
                None,
            ),
            (
                "syncs that are four times as fast suffice",
                UnfitToLead::SlowSyncs,
                slow,
                vec![candidate(2, 0, Some(health(Sufficient, 1 << 16)))],
                Some(2),
            ),
            (
                "an unknown sync time does not count as faster",
                UnfitToLead::SlowSyncs,
                slow,
                vec![
                    candidate(2, 0, None),
                    candidate(3, 0, Some(health(Sufficient, 0))),
                ],
                None,
            ),
            (
                "fast syncs, but the log is far behind",
                UnfitToLead::SlowSyncs,
                slow,
                vec![candidate(2, 5000, quick)],
                None,
            ),
            (
                "fast syncs, but low disk space",
                UnfitToLead::SlowSyncs,
                slow,
                vec![candidate(2, 0, Some(health(Low, 1 << 10)))],
                None,
            ),
            (
                "hung sync: a candidate without sync samples qualifies",
                UnfitToLead::SyncHung,
                syncing(10, 1_000_000),
                vec![
                    candidate(2, 0, None),
                    candidate(3, 0, Some(health(Sufficient, 0))),
                ],
                Some(3),
            ),
            (
                "the candidate's sync also hangs, since a little later: no transfer",
                UnfitToLead::SyncHung,
                syncing(10, 1_000_000),
                vec![candidate(2, 0, Some(syncing(10, 800_000)))],
                None,
            ),
            (
                "free disk space outranks sync time and lag",
                UnfitToLead::DiskFull,
                full,
                vec![candidate(2, 0, Some(full)), candidate(3, 9, Some(slow))],
                Some(3),
            ),
            (
                "known vitals outrank unknown ones",
                UnfitToLead::DiskFull,
                full,
                vec![candidate(2, 0, None), candidate(3, 0, quick)],
                Some(3),
            ),
            (
                "an older version that reports no vitals qualifies",
                UnfitToLead::DiskFull,
                full,
                vec![candidate(2, 0, None)],
                Some(2),
            ),
            (
                "with equal vitals, the smallest lag wins",
                UnfitToLead::DiskFull,
                full,
                vec![candidate(2, 9, quick), candidate(3, 1, quick)],
                Some(3),
            ),
            (
                "all disks are full: no transfer",
                UnfitToLead::DiskFull,
                full,
                vec![candidate(2, 0, Some(health(Critical, 1)))],
                None,
            ),
        ] {
            assert_eq!(choose_successor(reason, own, &candidates), want, "{case}");
        }
    }
}
