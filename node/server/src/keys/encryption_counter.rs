//! Counts the encryptions of the whole cluster, so that writes are rejected when the barrier key
//! reaches its usage limit, and warns before that.
//!
//! The state counts the values of applied commands, identically on every node. A value that was
//! encrypted for a command that was never applied has used the key too. Such values are called
//! *lost puts*, and the node's next command reports them ([`Command::lost_puts`]).
//!
//! Invariants
//! - The count outlives the process, and is shared by all nodes. It lacks the encryptions in flight
//!   on other nodes, and those that a node had not reported when it was killed.
//! - Whatever the order of events, a value is eventually counted once; twice if the node never
//!   learned that its command was applied.
//!
//! [`Command::lost_puts`]: strongroom_raft::Command::lost_puts

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use strongroom_raft::RaftState;
use strongroom_seal::barrier::MAX_ENCRYPTIONS;

/// The count at which warnings start. The key should have been rotated automatically by then, and
/// at 10,000 writes a second there are seven hours left.
const WARN_THRESHOLD: u64 = MAX_ENCRYPTIONS / 16 * 15;
/// The warning is logged again after this many more encryptions.
const WARN_INTERVAL: u64 = MAX_ENCRYPTIONS / 64;

/// This node's view of the number of values that the cluster has encrypted.
#[derive(Default)]
pub struct EncryptionCounter {
    /// `None` before the node has a Raft state.
    state: Option<Arc<RaftState>>,
    /// The values encrypted here that no command has reported, minus those that a command has
    /// reported too early: a command cannot distinguish its own values from those of commands that
    /// are being built concurrently.
    unreported: AtomicI64,
    /// The count at the last logged warning, divided by [`WARN_INTERVAL`].
    last_warned_interval: AtomicU64,
}

/// The encryptions that a command in flight reports. If it is dropped without an outcome, they
/// count as unreported again.
pub(crate) struct InFlightEncryptions {
    counter: Arc<EncryptionCounter>,
    /// The number of the command's own values.
    puts: i64,
    /// For [`strongroom_raft::Command::lost_puts`].
    pub(crate) lost_puts: u64,
}

impl EncryptionCounter {
    pub fn new(state: Arc<RaftState>) -> Self {
        Self {
            state: Some(state),
            ..Self::default()
        }
    }

    /// Values encrypted in the cluster so far, under all keys.
    pub fn total(&self) -> u64 {
        let replicated = self.state.as_ref().map_or(0, |state| state.put_count());
        let unreported = self.unreported.load(Ordering::Relaxed).max(0);
        replicated.saturating_add(unreported.unsigned_abs())
    }

    /// Counts one encrypted value. `encryptions` is the active key's new total, which may trigger a
    /// warning.
    pub(crate) fn record_encryption(&self, encryptions: u64) {
        self.unreported.fetch_add(1, Ordering::Relaxed);
        let Some(warning) = exhaustion_warning(encryptions) else {
            return;
        };
        let step = encryptions / WARN_INTERVAL;
        if self.last_warned_interval.fetch_max(step, Ordering::Relaxed) < step {
            tracing::warn!("{warning}");
        }
    }

    /// Assigns the unreported encryptions to a command that is about to be proposed. `puts` is the
    /// number of its encrypted values, including its stored response.
    pub(crate) fn count_for_command(self: &Arc<Self>, puts: usize) -> InFlightEncryptions {
        let puts = i64::try_from(puts).unwrap_or(i64::MAX);
        let remainder = |unreported: i64| Some(unreported.saturating_sub(puts).min(0));
        let (Ok(unreported) | Err(unreported)) =
            self.unreported
                .try_update(Ordering::Relaxed, Ordering::Relaxed, remainder);
        InFlightEncryptions {
            counter: Arc::clone(self),
            puts,
            lost_puts: unreported.saturating_sub(puts).max(0).unsigned_abs(),
        }
    }
}

impl InFlightEncryptions {
    /// Records that the command was applied, so the state has counted everything.
    pub(crate) fn mark_applied(mut self) {
        self.puts = 0;
        self.lost_puts = 0;
    }

    /// Records that the command is in the log but was not applied, or repeats one that was. The
    /// state has counted its `lost_puts`, but not its own values.
    pub(crate) fn mark_not_applied(mut self) {
        self.lost_puts = 0;
    }
}

impl Drop for InFlightEncryptions {
    fn drop(&mut self) {
        let lost_puts = i64::try_from(self.lost_puts).unwrap_or(i64::MAX);
        let unreported = self.puts.saturating_add(lost_puts);
        self.counter
            .unreported
            .fetch_add(unreported, Ordering::Relaxed);
    }
}

/// Returns the operator's warning for a key that has encrypted `encryptions` values, or `None`
/// below the threshold.
pub(crate) fn exhaustion_warning(encryptions: u64) -> Option<String> {
    if encryptions < WARN_THRESHOLD {
        return None;
    }
    Some(format!(
        "the barrier key has encrypted {encryptions} values; at {MAX_ENCRYPTIONS}, writes are \
         rejected until it is rotated with `operator rotate`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node's counter, and a simulation of the count in the replicated state.
    #[derive(Default)]
    struct SimulatedCluster {
        counter: Arc<EncryptionCounter>,
        replicated: u64,
    }

    impl SimulatedCluster {
        fn apply(&mut self, in_flight: InFlightEncryptions) {
            self.replicated += in_flight.lost_puts + in_flight.puts.unsigned_abs();
            in_flight.mark_applied();
        }

        fn total(&self) -> i64 {
            i64::try_from(self.replicated).unwrap()
                + self.counter.unreported.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn every_value_is_counted_once_whatever_becomes_of_its_command() {
        let mut counted = SimulatedCluster::default();
        let encrypt = |counter: &EncryptionCounter, values: u64| {
            (0..values).for_each(|_| counter.record_encryption(0))
        };
        // Two concurrent commands, of which the second is never applied; then a value that is
        // encrypted but never put into a command.
        encrypt(&counted.counter, 3);
        encrypt(&counted.counter, 2);
        let first = counted.counter.count_for_command(3);
        assert_eq!(first.lost_puts, 2);
        let second = counted.counter.count_for_command(2);
        assert_eq!(second.lost_puts, 0);
        counted.apply(first);
        drop(second);
        encrypt(&counted.counter, 1);
        assert_eq!(counted.total(), 6);
        encrypt(&counted.counter, 1);
        let last = counted.counter.count_for_command(1);
        assert_eq!(last.lost_puts, 1);
        counted.apply(last);
        assert_eq!((counted.replicated, counted.total()), (7, 7));
        // A duplicate of an applied command: the state counts its `lost_puts`, and the next command
        // reports its own values.
        encrypt(&counted.counter, 3);
        let again = counted.counter.count_for_command(2);
        assert_eq!(again.lost_puts, 1);
        counted.replicated += again.lost_puts;
        again.mark_not_applied();
        assert_eq!((counted.replicated, counted.total()), (8, 10));
        assert_eq!(counted.counter.count_for_command(0).lost_puts, 2);
    }

    #[test]
    fn the_warning_starts_at_its_threshold_and_names_the_limit() {
        assert_eq!(exhaustion_warning(WARN_THRESHOLD - 1), None);
        let text = exhaustion_warning(WARN_THRESHOLD).unwrap();
        assert!(
            text.contains("4026531840") && text.contains("4294967296"),
            "{text}"
        );
    }
}
