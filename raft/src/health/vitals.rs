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

use crate::disk::{level::FEATURE_LEVELS, log::times::micros};

/// Entries, and their bytes, that may be in the log and not applied before proposals are refused.
pub(crate) const MAX_BACKLOG: u64 = 200_000;
/// Free room counts as enough again only this much above the limit it fell below: a quarter.
const SPARE: u64 = 4;
/// A disk on which one sync has been running this long hangs, however quick the others were.
const HANGING: Duration = Duration::from_secs(1);
/// A better node syncs in less than this part of the time.
const BETTER: u64 = 4;
/// Entries by which a node that is to lead may lag.
const MAX_LAG: u64 = 1000;

/// Room on the data directory's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Room {
    /// Enough.
    #[default]
    Plenty,
    /// Below the reserve: the node does not lead if it can help it, and takes no proposals.
    Low,
    /// Below half of the reserve: it takes no entries from a leader either, and does not stand for election.
    Critical,
}

impl Room {
    pub(crate) fn number(self) -> u32 {
        match self {
            Self::Plenty => 0,
            Self::Low => 1,
            Self::Critical => 2,
        }
    }

    /// An unknown number, of a newer version, is no recommendation.
    pub(crate) fn of(number: u32) -> Self {
        match number {
            0 => Self::Plenty,
            1 => Self::Low,
            _ => Self::Critical,
        }
    }
}

/// What `free` bytes mean after `before`, with `reserve` bytes to keep free.
pub(crate) fn room(before: Room, free: u64, reserve: u64) -> Room {
    let below = |limit: u64, was_below: bool| {
        let spare = if was_below { limit / SPARE } else { 0 };
        free < limit.saturating_add(spare)
    };
    if below(reserve / 2, before == Room::Critical) {
        Room::Critical
    } else if below(reserve, before >= Room::Low) {
        Room::Low
    } else {
        Room::Plenty
    }
}

/// Bytes to keep free on a disk of `size` bytes when the operator has not said: 2 %, at least 96 MiB (half of it takes what log and
/// state may still have to write: full memtables are 40 MiB), at most 1 GiB.
pub(crate) fn default_reserve(size: u64) -> u64 {
    (size / 50).clamp(96 << 20, 1 << 30)
}

/// Why a proposal is refused before it is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Too many entries wait to be applied.
    Backlog,
    /// The disk has no room.
    Room,
}

/// Shared by those who watch and those who act on it.
#[derive(Debug, Default)]
pub(crate) struct Vitals {
    room: AtomicU8,
    backlog: AtomicU8,
    /// Median time of a sync over the last seconds, microseconds; 0: not known.
    sync_us: AtomicU64,
    /// Age of the sync that runs, microseconds; 0: none does.
    running_us: AtomicU64,
    stopping: AtomicBool,
    damaged: AtomicBool,
    recorded_level: AtomicU32,
}

impl Vitals {
    /// `None`: go on.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        if self.room() != Room::Plenty {
            return Some(Refusal::Room);
        }
        (self.backlog.load(Ordering::Relaxed) != 0).then_some(Refusal::Backlog)
    }

    pub(crate) fn room(&self) -> Room {
        Room::of(self.room.load(Ordering::Relaxed).into())
    }

    pub(crate) fn set_room(&self, room: Room) {
        let number = u8::try_from(room.number()).unwrap_or(u8::MAX);
        self.room.store(number, Ordering::Relaxed);
    }

    pub(crate) fn set_backlog(&self, entries: u64) {
        let full = u8::from(entries > MAX_BACKLOG);
        self.backlog.store(full, Ordering::Relaxed);
    }

    pub(crate) fn set_running_us(&self, age: u64) {
        self.running_us.store(age, Ordering::Relaxed);
    }

    pub(crate) fn set_sync_us(&self, time: Option<u64>) {
        self.sync_us.store(time.unwrap_or(0), Ordering::Relaxed);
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

    pub(crate) fn health(&self) -> Health {
        Health {
            room: self.room(),
            sync_us: Some(self.sync_us.load(Ordering::Relaxed)).filter(|time| *time != 0),
            running_us: self.running_us.load(Ordering::Relaxed),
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
pub(crate) struct Health {
    pub(crate) room: Room,
    /// Median time of its log's syncs, microseconds.
    pub(crate) sync_us: Option<u64>,
    /// Age of the sync that runs, microseconds; 0: none does.
    pub(crate) running_us: u64,
    /// It is about to shut down, and must not become the leader.
    pub(crate) stopping: bool,
    /// It has found damage in its data, and should not lead until that is repaired.
    pub(crate) damaged: bool,
    /// The feature levels that it supports, and the one on record in its data directory; 0: not reported.
    pub(crate) min_level: u32,
    pub(crate) max_level: u32,
    pub(crate) recorded_level: u32,
}

impl Health {
    /// Whether it may start an election. On a full disk a new leader's first entry would not fit.
    pub(crate) fn may_campaign(&self) -> bool {
        !self.stopping && self.room != Room::Critical
    }

    /// Whether its disk hangs.
    pub(crate) fn hangs(&self) -> bool {
        self.running_us >= micros(HANGING)
    }

    /// What the next sync may take, microseconds; `None`: nobody knows.
    fn next_sync_us(&self) -> Option<u64> {
        self.sync_us
            .max(Some(self.running_us).filter(|age| *age != 0))
    }
}

/// Why a leader would rather not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unfit {
    /// See [`Health::damaged`].
    Damaged,
    /// See [`Room`].
    NoRoom,
    /// One sync does not end.
    Hangs,
    /// Its syncs take longer than a heartbeat.
    Slow,
}

/// Whether a leader in this state should look for another one.
pub(crate) fn unfit(own: Health, heartbeat: Duration) -> Option<Unfit> {
    if own.damaged {
        return Some(Unfit::Damaged);
    }
    if own.room != Room::Plenty {
        return Some(Unfit::NoRoom);
    }
    if own.hangs() {
        return Some(Unfit::Hangs);
    }
    own.sync_us
        .is_some_and(|time| time > micros(heartbeat))
        .then_some(Unfit::Slow)
}

/// Another voter, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) id: u64,
    /// Entries of the leader's log that are not known to be on it.
    pub(crate) lag: u64,
    /// `None`: it does not say; an older version does not.
    pub(crate) health: Option<Health>,
}

/// Who should lead instead of a node that is `why` unfit. `candidates` have answered the leader lately.
pub(crate) fn successor(why: Unfit, own: Health, candidates: &[Candidate]) -> Option<u64> {
    let fits = |candidate: &&Candidate| match (why, candidate.health) {
        (_, Some(health)) if health.stopping || health.damaged => false,
        (Unfit::Damaged, health) => {
            candidate.lag <= MAX_LAG && health.is_some_and(|health| health.room == Room::Plenty)
        }
        (Unfit::NoRoom, health) => health.is_none_or(|health| health.room == Room::Plenty),
        (Unfit::Hangs | Unfit::Slow, None) => false,
        (Unfit::Hangs | Unfit::Slow, Some(health)) => {
            let own = own.next_sync_us().unwrap_or(0);
            let quick = |time: u64| time.saturating_mul(BETTER) <= own;
            // One that has had little to sync is better than one that cannot.
            let unknown = why == Unfit::Hangs;
            health.room == Room::Plenty
                && candidate.lag <= MAX_LAG
                && health.next_sync_us().map_or(unknown, quick)
        }
    };
    let rank = |candidate: &&Candidate| {
        let known = candidate.health.is_some();
        let sync = candidate.health.and_then(|health| health.sync_us);
        // A damaged leader may be unable to bring its successor up to date.
        let sync = sync.filter(|_| why != Unfit::Damaged);
        (
            !known,
            candidate.lag > MAX_LAG,
            sync.unwrap_or(0),
            candidate.lag,
            candidate.id,
        )
    };
    candidates
        .iter()
        .filter(fits)
        .min_by_key(rank)
        .map(|candidate| candidate.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_ends_below_the_reserve_and_comes_back_a_quarter_above() {
        use Room::{Critical, Low, Plenty};
        for (before, free, want) in [
            (Plenty, 1000, Plenty),
            (Plenty, 100, Plenty),
            (Plenty, 99, Low),
            (Low, 100, Low),
            (Low, 124, Low),
            (Low, 125, Plenty),
            (Low, 50, Low),
            (Low, 49, Critical),
            (Plenty, 0, Critical),
            (Critical, 50, Critical),
            (Critical, 61, Critical),
            (Critical, 62, Low),
            (Critical, 124, Low),
            (Critical, 125, Plenty),
        ] {
            assert_eq!(room(before, free, 100), want, "{before:?} {free}");
        }
        assert_eq!(room(Plenty, 0, 0), Plenty, "a reserve of nothing");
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
        let vitals = Vitals::default();
        assert_eq!(vitals.refusal(), None);
        vitals.set_backlog(MAX_BACKLOG);
        assert_eq!(vitals.refusal(), None);
        vitals.set_backlog(MAX_BACKLOG + 1);
        assert_eq!(vitals.refusal(), Some(Refusal::Backlog));
        vitals.set_room(Room::Low);
        assert_eq!(vitals.refusal(), Some(Refusal::Room));
        vitals.set_room(Room::Plenty);
        vitals.set_backlog(0);
        assert_eq!(vitals.refusal(), None);
    }

    fn health(room: Room, sync_us: u64) -> Health {
        Health {
            room,
            sync_us: Some(sync_us).filter(|time| *time != 0),
            ..Health::default()
        }
    }

    #[test]
    fn a_stopping_node_is_no_successor() {
        for why in [Unfit::NoRoom, Unfit::Hangs, Unfit::Slow] {
            for (stopping, want) in [(false, Some(2)), (true, None)] {
                let own = health(Room::Low, 1_000_000);
                let health = Some(Health {
                    stopping,
                    ..health(Room::Plenty, 100)
                });
                let only = Candidate {
                    id: 2,
                    lag: 0,
                    health,
                };
                assert_eq!(successor(why, own, &[only]), want, "{why:?}");
            }
        }
    }

    fn syncing(sync_us: u64, running_us: u64) -> Health {
        Health {
            running_us,
            ..health(Room::Plenty, sync_us)
        }
    }

    #[test]
    fn who_is_unfit() {
        use Room::{Critical, Low, Plenty};
        let beat = Duration::from_millis(100);
        for (own, want) in [
            (health(Plenty, 0), None),
            (health(Plenty, 100_000), None),
            (health(Plenty, 131_072), Some(Unfit::Slow)),
            (health(Low, 10), Some(Unfit::NoRoom)),
            (health(Critical, 131_072), Some(Unfit::NoRoom)),
            // However quick the others were.
            (syncing(10, 999_999), None),
            (syncing(10, 1_000_000), Some(Unfit::Hangs)),
        ] {
            assert_eq!(unfit(own, beat), want, "{own:?}");
        }
    }

    #[test]
    fn who_takes_over() {
        use Room::{Critical, Low, Plenty};
        let candidate = |id, lag, health| Candidate { id, lag, health };
        let slow = health(Plenty, 1 << 18);
        let quick = Some(health(Plenty, 1 << 10));
        let full = health(Low, 1 << 10);
        for (case, why, own, candidates, want) in [
            ("nobody", Unfit::Slow, slow, vec![], None),
            (
                "the quick one",
                Unfit::Slow,
                slow,
                vec![candidate(2, 0, Some(slow)), candidate(3, 5, quick)],
                Some(3),
            ),
            (
                "all are slow: it stays",
                Unfit::Slow,
                slow,
                vec![
                    candidate(2, 0, Some(slow)),
                    candidate(3, 0, Some(health(Plenty, 1 << 17))),
                ],
                None,
            ),
            (
                "four times better is better",
                Unfit::Slow,
                slow,
                vec![candidate(2, 0, Some(health(Plenty, 1 << 16)))],
                Some(2),
            ),
            (
                "unknown is not better",
                Unfit::Slow,
                slow,
                vec![
                    candidate(2, 0, None),
                    candidate(3, 0, Some(health(Plenty, 0))),
                ],
                None,
            ),
            (
                "quick, but far behind",
                Unfit::Slow,
                slow,
                vec![candidate(2, 5000, quick)],
                None,
            ),
            (
                "quick, but full",
                Unfit::Slow,
                slow,
                vec![candidate(2, 0, Some(health(Low, 1 << 10)))],
                None,
            ),
            (
                "it hangs: one that has had nothing to sync will do",
                Unfit::Hangs,
                syncing(10, 1_000_000),
                vec![
                    candidate(2, 0, None),
                    candidate(3, 0, Some(health(Plenty, 0))),
                ],
                Some(3),
            ),
            (
                "all hang, one of them a little later: it stays",
                Unfit::Hangs,
                syncing(10, 1_000_000),
                vec![candidate(2, 0, Some(syncing(10, 800_000)))],
                None,
            ),
            (
                "room first",
                Unfit::NoRoom,
                full,
                vec![candidate(2, 0, Some(full)), candidate(3, 9, Some(slow))],
                Some(3),
            ),
            (
                "known before unknown",
                Unfit::NoRoom,
                full,
                vec![candidate(2, 0, None), candidate(3, 0, quick)],
                Some(3),
            ),
            (
                "an older version will do",
                Unfit::NoRoom,
                full,
                vec![candidate(2, 0, None)],
                Some(2),
            ),
            (
                "the nearest of equals",
                Unfit::NoRoom,
                full,
                vec![candidate(2, 9, quick), candidate(3, 1, quick)],
                Some(3),
            ),
            (
                "all are full: it stays",
                Unfit::NoRoom,
                full,
                vec![candidate(2, 0, Some(health(Critical, 1)))],
                None,
            ),
        ] {
            assert_eq!(successor(why, own, &candidates), want, "{case}");
        }
    }
}
