//! How much of the barrier's key is used up in the whole cluster, so that it is never used past its limit.
//!
//! In: what this node encrypts, and what becomes of it. Out: the count to hold against the limit, and warnings.
//!
//! The state counts the values of applied commands, on every node alike. A value that was encrypted for a command that came to
//! nothing has used up the key too: the node's next command tells of it ([`Command::lost_puts`]).
//!
//! Invariants
//! - The count outlives the process, and every node adds to the same one: it may be short by what is in flight on other nodes, and
//!   by what a node had not told of when it was killed.
//! - Whatever the order of events, a value is counted once in the end; twice if it never got known that its command was applied.
//!
//! [`Command::lost_puts`]: strongroom_raft::Command::lost_puts

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use strongroom_raft::RaftState;
use strongroom_seal::barrier::MAX_ENCRYPTIONS;

/// Where warnings start: the key should have been replaced by itself by then, and with 10,000 writes a second there are seven hours left.
const WARN_THRESHOLD: u64 = MAX_ENCRYPTIONS / 16 * 15;
/// The log says it again after as many more.
const WARN_INTERVAL: u64 = MAX_ENCRYPTIONS / 64;

/// See the module's description.
#[derive(Default)]
pub struct EncryptionCounter {
    /// `None` before there is one.
    state: Option<Arc<RaftState>>,
    /// Values encrypted here that no command has told of, less those that one has told of too early: a command cannot tell its
    /// own values from those of commands that are being put together beside it.
    unreported: AtomicI64,
    /// How many times [`WARN_INTERVAL`] the log has spoken of.
    last_warned_step: AtomicU64,
}

/// A command in flight; dropped without an outcome, what it tells of counts as untold.
pub(crate) struct InFlightEncryptions {
    counter: Arc<EncryptionCounter>,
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

    /// One more value has been encrypted; the active key has encrypted `encryptions` now.
    pub(crate) fn record_encryption(&self, encryptions: u64) {
        self.unreported.fetch_add(1, Ordering::Relaxed);
        let Some(warning) = exhaustion_warning(encryptions) else {
            return;
        };
        let step = encryptions / WARN_INTERVAL;
        if self.last_warned_step.fetch_max(step, Ordering::Relaxed) < step {
            tracing::warn!("{warning}");
        }
    }

    /// A command with so many encrypted values, its answer among them, is about to be proposed.
    pub(crate) fn begin_report(self: &Arc<Self>, puts: usize) -> InFlightEncryptions {
        let puts = i64::try_from(puts).unwrap_or(i64::MAX);
        let remainder = |unreported: i64| Some(unreported.saturating_sub(puts).min(0));
        let (set_order, fetch_order) = (Ordering::Relaxed, Ordering::Relaxed);
        let (Ok(unreported) | Err(unreported)) =
            self.unreported
                .fetch_update(set_order, fetch_order, remainder);
        InFlightEncryptions {
            counter: Arc::clone(self),
            puts,
            lost_puts: unreported.saturating_sub(puts).max(0).unsigned_abs(),
        }
    }
}

impl InFlightEncryptions {
    /// The command was applied, so that the state has counted it.
    pub(crate) fn mark_applied(mut self) {
        (self.puts, self.lost_puts) = (0, 0);
    }

    /// The command is in the log and was not applied, or repeats one that was: the state has counted what it told of, not its own values.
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

/// What to tell an operator about a key that has encrypted so many values; `None` while there is time.
pub(crate) fn exhaustion_warning(encryptions: u64) -> Option<String> {
    (encryptions >= WARN_THRESHOLD).then(|| {
        format!(
            "the barrier key has encrypted {encryptions} values; at {MAX_ENCRYPTIONS}, writes are rejected until it is rotated with \
             `operator rotate`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The count that the state would have, and this node's opinion of the whole.
    #[derive(Default)]
    struct Counted {
        here: Arc<EncryptionCounter>,
        replicated: u64,
    }

    impl Counted {
        fn apply(&mut self, told: InFlightEncryptions) {
            self.replicated += told.lost_puts + told.puts.unsigned_abs();
            told.mark_applied();
        }

        fn total(&self) -> i64 {
            i64::try_from(self.replicated).unwrap() + self.here.unreported.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn every_value_is_counted_once_whatever_becomes_of_its_command() {
        let mut counted = Counted::default();
        let encrypt = |here: &EncryptionCounter, values: u64| {
            (0..values).for_each(|_| here.record_encryption(0))
        };
        // Two commands at a time, of which the second is lost; a value that never gets into one.
        encrypt(&counted.here, 3);
        encrypt(&counted.here, 2);
        let first = counted.here.begin_report(3);
        assert_eq!(first.lost_puts, 2);
        let second = counted.here.begin_report(2);
        assert_eq!(second.lost_puts, 0);
        counted.apply(first);
        drop(second);
        encrypt(&counted.here, 1);
        assert_eq!(counted.total(), 6);
        encrypt(&counted.here, 1);
        let last = counted.here.begin_report(1);
        assert_eq!(last.lost_puts, 1);
        counted.apply(last);
        assert_eq!((counted.replicated, counted.total()), (7, 7));
        // A repetition: what it tells of is counted with it, its own values with the next command.
        encrypt(&counted.here, 3);
        let again = counted.here.begin_report(2);
        assert_eq!(again.lost_puts, 1);
        counted.replicated += again.lost_puts;
        again.mark_not_applied();
        assert_eq!((counted.replicated, counted.total()), (8, 10));
        assert_eq!(counted.here.begin_report(0).lost_puts, 2);
    }

    #[test]
    fn warnings_come_early() {
        assert_eq!(exhaustion_warning(WARN_THRESHOLD - 1), None);
        let text = exhaustion_warning(WARN_THRESHOLD).unwrap();
        assert!(
            text.contains("4026531840") && text.contains("4294967296"),
            "{text}"
        );
    }
}
