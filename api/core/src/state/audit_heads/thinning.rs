//! Decides which stored heads to delete, from their names alone.
//!
//! A head covers all earlier records of its chain, so deleting an earlier head of the same run hides
//! nothing. It only widens the range within which a change can be located.
//!
//! Invariant: the last head of a run is deleted only above [`MAX_HEADS`] runs, and a *marker* then
//! records up to which time runs may be unknown.

use std::{collections::HashSet, fmt};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// From each age on, a run keeps one head in each period of this length.
const PERIODS: [(u64, u64); 3] = [
    (400 * DAY_MS, 30 * DAY_MS),
    (7 * DAY_MS, DAY_MS),
    (HOUR_MS, HOUR_MS),
];
/// A busy device of one node has about 650 heads.
const MAX_HEADS: usize = 50_000;
/// Twice what a commit can add, so a backlog shrinks.
pub(super) const MAX_DELETIONS: usize = 64;
const MARKER_RUN_ID: &str = "discarded";

/// The name of a stored head: `RUN-SEQUENCE-TIME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HeadName {
    pub(super) run_id: String,
    pub(super) sequence: u64,
    pub(super) time_ms: u64,
}

impl HeadName {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (run_id, rest) = name.split_once('-')?;
        let (sequence, time_ms) = rest.split_once('-')?;
        Some(Self {
            run_id: run_id.to_owned(),
            sequence: sequence.parse().ok()?,
            time_ms: time_ms.parse().ok()?,
        })
    }

    pub(super) fn is_marker(&self) -> bool {
        self.run_id == MARKER_RUN_ID
    }
}

impl fmt::Display for HeadName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.run_id, self.sequence, self.time_ms)
    }
}

#[derive(Debug, Default)]
pub(super) struct ThinningPlan {
    pub(super) deleted: Vec<HeadName>,
    /// To be stored together with the deletions.
    pub(super) marker: Option<HeadName>,
}

pub(super) fn plan(names: Vec<HeadName>, now_ms: u64) -> ThinningPlan {
    plan_with_limit(names, now_ms, MAX_HEADS)
}

fn plan_with_limit(mut names: Vec<HeadName>, now_ms: u64, max_heads: usize) -> ThinningPlan {
    names.sort_unstable_by(|first, second| second.cmp(first));
    let mut plan = ThinningPlan::default();
    let mut kept = Vec::new();
    for newest_first in names.chunk_by(|first, second| first.run_id == second.run_id) {
        let mut periods = HashSet::new();
        for (position, name) in newest_first.iter().enumerate() {
            let is_last = position == 0;
            let is_first_seen = period_of(name, now_ms).is_none_or(|period| periods.insert(period));
            if !is_last && (name.is_marker() || !is_first_seen) {
                plan.deleted.push(name.clone());
            } else if !name.is_marker() {
                kept.push((is_last, name.time_ms, name));
            }
        }
    }
    plan.deleted.truncate(MAX_DELETIONS);

    let excess = kept.len().saturating_sub(max_heads);
    kept.sort_unstable();
    let count = excess.min(MAX_DELETIONS - plan.deleted.len());
    for (is_last, time_ms, name) in kept.into_iter().take(count) {
        plan.deleted.push(name.clone());
        if is_last {
            plan.marker = Some(HeadName {
                run_id: MARKER_RUN_ID.to_owned(),
                sequence: 0,
                time_ms,
            });
        }
    }
    // The same marker may exist, and deletions are applied after writes.
    plan.deleted.retain(|it| Some(it) != plan.marker.as_ref());
    plan
}

/// The length and the number of the period that keeps one head, or `None` if all are kept.
fn period_of(name: &HeadName, now_ms: u64) -> Option<(u64, u64)> {
    let age_ms = now_ms.saturating_sub(name.time_ms);
    let (_, length) = PERIODS.into_iter().find(|(age, _)| age_ms >= *age)?;
    Some((length, name.time_ms / length))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(run_id: &str, sequence: u64, time_ms: u64) -> HeadName {
        HeadName {
            run_id: run_id.to_owned(),
            sequence,
            time_ms,
        }
    }

    /// Applies plans until one changes nothing.
    fn settle(mut names: Vec<HeadName>, now_ms: u64, max_heads: usize) -> Vec<HeadName> {
        loop {
            let plan = plan_with_limit(names.clone(), now_ms, max_heads);
            assert!(plan.deleted.len() <= MAX_DELETIONS);
            if plan.deleted.is_empty() {
                names.sort();
                return names;
            }
            names.extend(plan.marker);
            names.retain(|name| !plan.deleted.contains(name));
        }
    }

    #[test]
    fn older_heads_are_further_apart_and_each_run_keeps_its_last() {
        let now_ms = 900 * DAY_MS;
        let ages = (0..120).map(|minutes| minutes * 60_000);
        let ages = ages.chain((2..10 * 24).map(|hours| hours * HOUR_MS));
        let times = ages
            .chain((10..900).map(|days| days * DAY_MS))
            .map(|age| now_ms - age);
        let mut names: Vec<_> = times.map(|time| name("busy", time, time)).collect();
        // The clock of this run was set back.
        names.extend([name("gone", 1, 9), name("gone", 2, 7)]);

        let kept = settle(names, now_ms, MAX_HEADS);
        let count = |ages: std::ops::Range<u64>| {
            let busy = kept.iter().filter(|name| name.run_id == "busy");
            busy.filter(|name| ages.contains(&(now_ms - name.time_ms)))
                .count()
        };
        assert_eq!(count(0..HOUR_MS), 60);
        assert_eq!(count(HOUR_MS..7 * DAY_MS), 167);
        assert_eq!(count(7 * DAY_MS..400 * DAY_MS), 393);
        assert_eq!(count(400 * DAY_MS..now_ms), 17);
        assert_eq!(kept.last(), Some(&name("gone", 2, 7)));
        assert!(!kept.contains(&name("gone", 1, 9)));
    }

    #[test]
    fn above_the_limit_last_heads_go_last_and_leave_a_marker() {
        let last_heads = [name("a", 1, 1), name("b", 1, 2), name("c", 2, 4)];
        let mut names = last_heads.to_vec();
        names.push(name("c", 1, 3));
        assert_eq!(settle(names.clone(), 4, 3), last_heads);

        let kept = settle(settle(names, 4, 2), 4, 1);
        assert_eq!(kept, [name("c", 2, 4), name(MARKER_RUN_ID, 0, 2)]);
    }

    #[test]
    fn names_are_parsed_as_they_are_written() {
        let written = name("0a1b", 12, 34);
        assert_eq!(written.to_string(), "0a1b-12-34");
        assert_eq!(HeadName::parse("0a1b-12-34"), Some(written));
        assert_eq!(HeadName::parse("0a1b-12"), None);
    }
}
