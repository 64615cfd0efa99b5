//! Counts what a run has really done, so that a run that tests nothing shows in its summary.

use std::{collections::BTreeMap, fmt};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    KeyDestroyed,
    SnapshotRestored,
    PointRestored,
    RestoreRefused,
    SecretRecovered,
    ChainExpired,
    SnapshotExpired,
    Comparison,
    Switchover,
    Failover,
    PromotionUndone,
    MistakeRefused,
    ClockForward,
    ClockBack,
}

const LABELS: [(Event, &str); 14] = [
    (Event::KeyDestroyed, "keys destroyed"),
    (Event::SnapshotRestored, "snapshots restored"),
    (Event::PointRestored, "points in time restored"),
    (Event::RestoreRefused, "restores refused"),
    (Event::SecretRecovered, "secrets recovered"),
    (Event::ChainExpired, "chains expired"),
    (Event::SnapshotExpired, "scheduled snapshots expired"),
    (Event::Comparison, "site comparisons"),
    (Event::Switchover, "switchovers"),
    (Event::Failover, "failovers"),
    (Event::PromotionUndone, "promotions undone"),
    (Event::MistakeRefused, "mistakes refused"),
    (Event::ClockForward, "clock steps forward"),
    (Event::ClockBack, "clock steps back"),
];

#[derive(Default)]
pub(super) struct Counts(BTreeMap<Event, usize>);

impl Counts {
    pub(super) fn add(&mut self, event: Event, count: usize) {
        *self.0.entry(event).or_default() += count;
    }

    pub(super) fn get(&self, event: Event) -> usize {
        self.0.get(&event).copied().unwrap_or_default()
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (event, count) in &other.0 {
            self.add(*event, *count);
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = LABELS.map(|(event, label)| format!("{} {label}", self.get(event)));
        f.write_str(&parts.join(", "))
    }
}
