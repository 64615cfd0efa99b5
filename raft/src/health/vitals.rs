//! This node's health: free disk space, sync latency, apply backlog; and the decisions based on it, as pure functions.
//!
//! Invariants
//! - The check before a proposal reads one atomic number.
//! - A node that is short of room takes no proposals; one that has almost none takes no entries either. Neither ever
//!   loses anything by that: what was refused was not acknowledged.
//! - Leadership moves only to a node that is known to be better, and a node that gave it away waits before it does so
//!   again: two slow nodes do not pass it back and forth.

use std::{
    sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering},
    time::Duration,
};

use crate::disk::{level::FEATURE_LEVELS, log::sync_times::micros};

/// Entries, and their bytes, that may be in the log and not applied before proposals are refused.
pub(crate) const MAX_BACKLOG_ENTRIES: u64 = 200_000;
/// Free room counts as enough again only this much above the limit it fell below: a quarter.
const HYSTERESIS_DIVISOR: u64 = 4;
/// A disk on which one sync has been running this long hangs, however quick the others were.
const HUNG_SYNC_THRESHOLD: Duration = Duration::from_secs(1);
/// A better node syncs in less than this part of the time.
const SUCCESSOR_SPEEDUP_FACTOR: u64 = 4;
/// Entries by which a node that is to lead may lag.
const MAX_SUCCESSOR_LAG_ENTRIES: u64 = 1000;

/// Room on the data directory's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FreeSpace {
    /// Enough.
    #[default]
    Sufficient,
    /// Below the reserve: the node does not lead if it can help it, and takes no proposals.
    Low,
    /// Below half of the reserve: it takes no entries from a leader either, and does not stand for election.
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

    /// An unknown number, of a newer version, is no recommendation.
    pub(crate) fn from_u32(number: u32) -> Self {
        match number {
            0 => Self::Sufficient,
            1 => Self::Low,
            _ => Self::Critical,
        }
    }
}

/// What `free` bytes mean after `before`, with `reserve` bytes to keep free.
pub(crate) fn classify_free_space(previous: FreeSpace, free: u64, reserve: u64) -> FreeSpace {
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

/// Bytes to keep free on a disk of `size` bytes when the operator has not said: 2 %, at least 96 MiB (half of it takes what log and
/// state may still have to write: full memtables are 40 MiB), at most 1 GiB.
pub(crate) fn default_reserve(size: u64) -> u64 {
    (size / 50).clamp(96 << 20, 1 << 30)
}

/// Why a proposal is refused before it is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backpressure {
    /// Too many entries wait to be applied.
    Backlog,
    /// The disk has no room.
    DiskFull,
}

/// Shared by those who watch and those who act on it.
#[derive(Debug, Default)]
pub(crate) struct RaftVitals {
    free_space: AtomicU8,
    is_backlogged: AtomicU8,
    /// Median time of a sync over the last seconds, microseconds; 0: not known.
    median_sync_us: AtomicU64,
    /// Age of the sync that runs, microseconds; 0: none does.
    in_flight_sync_us: AtomicU64,
    stopping: AtomicBool,
    damaged: AtomicBool,
    recorded_level: AtomicU32,
}

impl RaftVitals {
    /// `None`: go on.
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

    pub(crate) fn set_backlog(&self, entries: u64) {
        let full = u8::from(entries > MAX_BACKLOG_ENTRIES);
        self.is_backlogged.store(full, Ordering::Relaxed);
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
        }
    }
}

/// How fit a node says it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReportedHealth {
    pub(crate) free_space: FreeSpace,
    /// Median time of its log's syncs, microseconds.
    pub(crate) median_sync_us: Option<u64>,
    /// Age of the sync that runs, microseconds; 0: none does.
    pub(crate) in_flight_sync_us: u64,
    /// It is about to shut down, and must not become the leader.
    pub(crate) stopping: bool,
    /// It has found damage in its data, and should not lead until that is repaired.
    pub(crate) damaged: bool,
    /// The feature levels that it supports, and the one on record in its data directory; 0: not reported.
    pub(crate) min_level: u32,
    pub(crate) max_level: u32,
    pub(crate) recorded_level: u32,
}

impl ReportedHealth {
    /// Whether it may start an election. On a full disk a new leader's first entry would not fit.
    pub(crate) fn may_campaign(&self) -> bool {
        !self.stopping && self.free_space != FreeSpace::Critical
    }

    /// Whether its disk hangs.
    pub(crate) fn is_disk_hung(&self) -> bool {
        self.in_flight_sync_us >= micros(HUNG_SYNC_THRESHOLD)
    }

    /// What the next sync may take, microseconds; `None`: nobody knows.
    fn expected_sync_us(&self) -> Option<u64> {
        self.median_sync_us
            .max(Some(self.in_flight_sync_us).filter(|age| *age != 0))
    }
}

/// Why a leader would rather not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnfitToLead {
    /// See [`ReportedHealth::damaged`].
    Damaged,
    /// See [`Room`].
    NoRoom,
    /// One sync does not end.
    Hangs,
    /// Its syncs take longer than a heartbeat.
    Slow,
}

/// Whether a leader in this state should look for another one.
pub(crate) fn unfit_reason(own: ReportedHealth, heartbeat: Duration) -> Option<UnfitToLead> {
    if own.damaged {
        return Some(UnfitToLead::Damaged);
    }
    if own.free_space != FreeSpace::Sufficient {
        return Some(UnfitToLead::NoRoom);
    }
    if own.is_disk_hung() {
        return Some(UnfitToLead::Hangs);
    }
    own.median_sync_us
        .is_some_and(|time| time > micros(heartbeat))
        .then_some(UnfitToLead::Slow)
}

/// Another voter, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SuccessorCandidate {
    pub(crate) id: u64,
    /// Entries of the leader's log that are not known to be on it.
    pub(crate) lag: u64,
    /// `None`: it does not say; an older version does not.
    pub(crate) health: Option<ReportedHealth>,
}

/// Who should lead instead of a node that is `why` unfit. `candidates` have answered the leader lately.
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
        (UnfitToLead::NoRoom, health) => {
            health.is_none_or(|health| health.free_space == FreeSpace::Sufficient)
        }
        (UnfitToLead::Hangs | UnfitToLead::Slow, None) => false,
        (UnfitToLead::Hangs | UnfitToLead::Slow, Some(health)) => {
            let own = own.expected_sync_us().unwrap_or(0);
            let is_fast_enough = |time: u64| time.saturating_mul(SUCCESSOR_SPEEDUP_FACTOR) <= own;
            // One that has had little to sync is better than one that cannot.
            let accept_unknown = reason == UnfitToLead::Hangs;
            health.free_space == FreeSpace::Sufficient
                && candidate.lag <= MAX_SUCCESSOR_LAG_ENTRIES
                && health
                    .expected_sync_us()
                    .map_or(accept_unknown, is_fast_enough)
        }
    };
    let rank = |candidate: &&SuccessorCandidate| {
        let has_health = candidate.health.is_some();
        let sync = candidate.health.and_then(|health| health.median_sync_us);
        // A damaged leader may be unable to bring its successor up to date.
        let sync = sync.filter(|_| reason != UnfitToLead::Damaged);
        (
            !has_health,
            candidate.lag > MAX_SUCCESSOR_LAG_ENTRIES,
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
    fn room_ends_below_the_reserve_and_comes_back_a_quarter_above() {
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
                classify_free_space(before, free, 100),
                want,
                "{before:?} {free}"
            );
        }
        assert_eq!(
            classify_free_space(Sufficient, 0, 0),
            Sufficient,
            "a reserve of nothing"
        );
    }

    #[test]
    fn the_reserve_follows_the_disk_within_bounds() {
        for (size, want) in [
            (0, 96 << 20),
            (10 << 30, (10u64 << 30) / 50),
            (1 << 40, 1 << 30),
        ] {
            assert_eq!(default_reserve(size), want);
        }
    }

    #[test]
    fn proposals_are_refused_by_room_and_by_backlog() {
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

    fn health(room: FreeSpace, sync_us: u64) -> ReportedHealth {
        ReportedHealth {
            free_space: room,
            median_sync_us: Some(sync_us).filter(|time| *time != 0),
            ..ReportedHealth::default()
        }
    }

    #[test]
    fn a_stopping_node_is_no_successor() {
        for reason in [UnfitToLead::NoRoom, UnfitToLead::Hangs, UnfitToLead::Slow] {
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
    fn who_is_unfit() {
        use FreeSpace::{Critical, Low, Sufficient};
        let beat = Duration::from_millis(100);
        for (own, want) in [
            (health(Sufficient, 0), None),
            (health(Sufficient, 100_000), None),
            (health(Sufficient, 131_072), Some(UnfitToLead::Slow)),
            (health(Low, 10), Some(UnfitToLead::NoRoom)),
            (health(Critical, 131_072), Some(UnfitToLead::NoRoom)),
            // However quick the others were.
            (syncing(10, 999_999), None),
            (syncing(10, 1_000_000), Some(UnfitToLead::Hangs)),
        ] {
            assert_eq!(unfit_reason(own, beat), want, "{own:?}");
        }
    }

    #[test]
    fn who_takes_over() {
        use FreeSpace::{Critical, Low, Sufficient};
        let candidate = |id, lag, health| SuccessorCandidate { id, lag, health };
        let slow = health(Sufficient, 1 << 18);
        let quick = Some(health(Sufficient, 1 << 10));
        let full = health(Low, 1 << 10);
        for (case, reason, own, candidates, want) in [
            ("nobody", UnfitToLead::Slow, slow, vec![], None),
            (
                "the quick one",
                UnfitToLead::Slow,
                slow,
                vec![candidate(2, 0, Some(slow)), candidate(3, 5, quick)],
                Some(3),
            ),
            (
                "all are slow: it stays",
                UnfitToLead::Slow,
                slow,
                vec![
                    candidate(2, 0, Some(slow)),
                    candidate(3, 0, Some(health(Sufficient, 1 << 17))),
                ],
                None,
            ),
            (
                "four times better is better",
                UnfitToLead::Slow,
                slow,
                vec![candidate(2, 0, Some(health(Sufficient, 1 << 16)))],
                Some(2),
            ),
            (
                "unknown is not better",
                UnfitToLead::Slow,
                slow,
                vec![
                    candidate(2, 0, None),
                    candidate(3, 0, Some(health(Sufficient, 0))),
                ],
                None,
            ),
            (
                "quick, but far behind",
                UnfitToLead::Slow,
                slow,
                vec![candidate(2, 5000, quick)],
                None,
            ),
            (
                "quick, but full",
                UnfitToLead::Slow,
                slow,
                vec![candidate(2, 0, Some(health(Low, 1 << 10)))],
                None,
            ),
            (
                "it hangs: one that has had nothing to sync will do",
                UnfitToLead::Hangs,
                syncing(10, 1_000_000),
                vec![
                    candidate(2, 0, None),
                    candidate(3, 0, Some(health(Sufficient, 0))),
                ],
                Some(3),
            ),
            (
                "all hang, one of them a little later: it stays",
                UnfitToLead::Hangs,
                syncing(10, 1_000_000),
                vec![candidate(2, 0, Some(syncing(10, 800_000)))],
                None,
            ),
            (
                "room first",
                UnfitToLead::NoRoom,
                full,
                vec![candidate(2, 0, Some(full)), candidate(3, 9, Some(slow))],
                Some(3),
            ),
            (
                "known before unknown",
                UnfitToLead::NoRoom,
                full,
                vec![candidate(2, 0, None), candidate(3, 0, quick)],
                Some(3),
            ),
            (
                "an older version will do",
                UnfitToLead::NoRoom,
                full,
                vec![candidate(2, 0, None)],
                Some(2),
            ),
            (
                "the nearest of equals",
                UnfitToLead::NoRoom,
                full,
                vec![candidate(2, 9, quick), candidate(3, 1, quick)],
                Some(3),
            ),
            (
                "all are full: it stays",
                UnfitToLead::NoRoom,
                full,
                vec![candidate(2, 0, Some(health(Critical, 1)))],
                None,
            ),
        ] {
            assert_eq!(choose_successor(reason, own, &candidates), want, "{case}");
        }
    }
}
