//! Refuses, or warns about, a restore to a time that a wrong clock has made ambiguous.
//!
//! Times in a backup never decrease. So after the cluster's clock was ahead, later changes all get
//! its wrong time, until the real time catches up. A restore to a time in that interval would omit
//! changes that were made before the requested time.

use std::time::Duration;

use strongroom_backup::{LogIndex, chain::names::is_future_dated};
use strongroom_base::clock::rfc3339;
use strongroom_kit::time::UnixMillis;

/// How far the clock of the destination, which stores the backup, may be behind the cluster's.
const MAX_STORAGE_SKEW: Duration = Duration::from_secs(60);

/// A base snapshot or a change file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DatedFile {
    /// The time of its last change, from its name.
    pub(super) recorded_at: UnixMillis,
    /// The log index of that change.
    pub(super) index: LogIndex,
    /// When the destination stored it.
    pub(super) stored_at: UnixMillis,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "a clock was wrong: the change at index {} is dated {}, but it may have been made before the requested time. \
     Give -until a log index instead; the times are correct through index {last_correct}",
    .file.index,
    rfc3339(.file.recorded_at.0)
)]
pub(super) struct MisdatedError {
    file: DatedFile,
    last_correct: LogIndex,
}

/// The point in time to restore (`-until`), and the current time.
#[derive(Clone, Copy)]
pub(super) struct RestoreTimes {
    pub(super) until: UnixMillis,
    pub(super) now: UnixMillis,
}

/// Checks the times of `files`, those of the timeline to restore. Fails if the cluster's clock was
/// ahead. Returns a warning if the wrong clock may instead be the destination's, which is harmless.
pub(super) fn check(
    mut files: Vec<DatedFile>,
    RestoreTimes { until, now }: RestoreTimes,
) -> Result<Option<MisdatedError>, MisdatedError> {
    files.sort();
    let (earlier, later) = files.split_at(files.partition_point(|file| file.recorded_at <= until));
    let in_the_future = later
        .first()
        .filter(|next| is_future_dated(next.recorded_at, now));

    // Once the wrong time is no longer in the future, one sign of it remains: a file has the same
    // time as its predecessor, and the destination stored it well before that time.
    let oldest = files.first().map_or(UnixMillis(0), |file| file.recorded_at);
    let stored_early = || {
        let mut pairs = later.iter().zip(later.iter().skip(1));
        pairs.find_map(|(before, file)| {
            let is_misdated = file.recorded_at == before.recorded_at
                && (oldest..=until).contains(&file.stored_at)
                && file.recorded_at > file.stored_at + MAX_STORAGE_SKEW;
            is_misdated.then_some(file)
        })
    };

    // A change from before the requested time can be in a file that was stored after it.
    let stored_in_time = oldest..=until + MAX_STORAGE_SKEW;
    let suspect = later.iter().find(|file| {
        stored_in_time.contains(&file.stored_at)
            && is_future_dated(file.recorded_at, file.stored_at)
    });

    let misdated = |file: &DatedFile| MisdatedError {
        file: *file,
        last_correct: earlier.last().map_or(LogIndex::ZERO, |file| file.index),
    };
    match in_the_future.or_else(stored_early) {
        Some(file) => Err(misdated(file)),
        None => Ok(suspect.map(misdated)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_clock_step_causes_a_warning() {
        // In seconds: recorded, stored. At second 100, the clock was briefly at second 130.
        let stepped = [(1, 2), (98, 99), (130, 101), (130, 103), (140, 141)];
        let ordinary = [(1, 2), (98, 99), (103, 101), (103, 103), (140, 141)];
        for (times, until, is_warned_of) in [
            (stepped, 100, true),
            (stepped, 102, true),
            (stepped, 30, false),
            (stepped, 130, false),
            (ordinary, 102, false),
        ] {
            let files = (1..)
                .zip(times)
                .map(|(index, (recorded, stored))| DatedFile {
                    recorded_at: UnixMillis(recorded * 1000),
                    index: LogIndex(index),
                    stored_at: UnixMillis(stored * 1000),
                });
            let request = RestoreTimes {
                until: UnixMillis(until * 1000),
                now: UnixMillis(200_000),
            };
            let warning = check(files.collect(), request).unwrap();
            assert_eq!(warning.is_some(), is_warned_of, "{times:?} {until}");
        }
    }

    #[test]
    fn only_times_after_a_clock_was_ahead_are_refused() {
        // In minutes: recorded, stored. At minute 3, the clock was briefly at minute 50.
        let stepped = [(1, 1), (2, 2), (50, 3), (50, 4), (50, 20), (51, 51)];
        let idle = [(1, 1), (2, 2), (50, 50)];
        let slow_storage = [(10, 5), (20, 15), (30, 25)];
        let without_dates = [(1, 0), (50, 0), (50, 0)];
        for (times, until, now, is_allowed) in [
            (&stepped[..5], 1, 30, true),
            (&stepped[..5], 2, 30, false),
            (&stepped[..5], 10, 30, false),
            (&stepped[..], 10, 99, false),
            (&stepped[..], 1, 99, true),
            (&stepped[..], 50, 99, true),
            (&idle[..], 10, 50, true),
            (&slow_storage[..], 16, 99, true),
            (&without_dates[..], 10, 99, true),
        ] {
            let files = (1..)
                .zip(times)
                .map(|(index, (recorded, stored))| DatedFile {
                    recorded_at: UnixMillis(recorded * 60_000),
                    index: LogIndex(index),
                    stored_at: UnixMillis(stored * 60_000),
                });
            let request = RestoreTimes {
                until: UnixMillis(until * 60_000),
                now: UnixMillis(now * 60_000),
            };
            let checked = check(files.collect(), request);
            assert_eq!(checked.is_ok(), is_allowed, "{times:?} {until} {now}");
        }
    }
}
