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

use strongroom_raft::State;
use strongroom_seal::barrier::MAX_ENCRYPTIONS;

/// Where warnings start: the key should have been replaced by itself by then, and with 10,000 writes a second there are seven hours left.
const WARN_FROM: u64 = MAX_ENCRYPTIONS / 16 * 15;
/// The log says it again after as many more.
const WARN_EVERY: u64 = MAX_ENCRYPTIONS / 64;

/// See the module's description.
#[derive(Default)]
pub struct KeyUse {
    /// `None` before there is one.
    state: Option<Arc<State>>,
    /// Values encrypted here that no command has told of, less those that one has told of too early: a command cannot tell its
    /// own values from those of commands that are being put together beside it.
    untold: AtomicI64,
    /// How many times [`WARN_EVERY`] the log has spoken of.
    warned: AtomicU64,
}

/// A command in flight; dropped without an outcome, what it tells of counts as untold.
pub(crate) struct Told {
    to: Arc<KeyUse>,
    puts: i64,
    /// For [`strongroom_raft::Command::lost_puts`].
    pub(crate) lost: u64,
}

impl KeyUse {
    pub fn new(state: Arc<State>) -> Self {
        Self {
            state: Some(state),
            ..Self::default()
        }
    }

    /// Values encrypted in the cluster so far, under all keys.
    pub fn puts(&self) -> u64 {
        let replicated = self.state.as_ref().map_or(0, |state| state.put_count());
        let untold = self.untold.load(Ordering::Relaxed).max(0);
        replicated.saturating_add(untold.unsigned_abs())
    }

    /// One more value has been encrypted; the active key has encrypted `encryptions` now.
    pub(crate) fn encrypted(&self, encryptions: u64) {
        self.untold.fetch_add(1, Ordering::Relaxed);
        let Some(warning) = warning(encryptions) else {
            return;
        };
        let step = encryptions / WARN_EVERY;
        if self.warned.fetch_max(step, Ordering::Relaxed) < step {
            tracing::warn!("{warning}");
        }
    }

    /// A command with so many encrypted values, its answer among them, is about to be proposed.
    pub(crate) fn tell(self: &Arc<Self>, puts: usize) -> Told {
        let puts = i64::try_from(puts).unwrap_or(i64::MAX);
        let rest = |untold: i64| Some(untold.saturating_sub(puts).min(0));
        let (set, read) = (Ordering::Relaxed, Ordering::Relaxed);
        let (Ok(untold) | Err(untold)) = self.untold.fetch_update(set, read, rest);
        Told {
            to: Arc::clone(self),
            puts,
            lost: untold.saturating_sub(puts).max(0).unsigned_abs(),
        }
    }
}

impl Told {
    /// The command was applied, so that the state has counted it.
    pub(crate) fn applied(mut self) {
        (self.puts, self.lost) = (0, 0);
    }

    /// The command is in the log and was not applied, or repeats one that was: the state has counted what it told of, not its own values.
    pub(crate) fn changed_nothing(mut self) {
        self.lost = 0;
    }
}

impl Drop for Told {
    fn drop(&mut self) {
        let lost = i64::try_from(self.lost).unwrap_or(i64::MAX);
        let back = self.puts.saturating_add(lost);
        self.to.untold.fetch_add(back, Ordering::Relaxed);
    }
}

/// What to tell an operator about a key that has encrypted so many values; `None` while there is time.
pub(crate) fn warning(encryptions: u64) -> Option<String> {
    (encryptions >= WARN_FROM).then(|| {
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
        here: Arc<KeyUse>,
        replicated: u64,
    }

    impl Counted {
        fn apply(&mut self, told: Told) {
            self.replicated += told.lost + told.puts.unsigned_abs();
            told.applied();
        }

        fn total(&self) -> i64 {
            i64::try_from(self.replicated).unwrap() + self.here.untold.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn every_value_is_counted_once_whatever_becomes_of_its_command() {
        let mut counted = Counted::default();
        let encrypt = |here: &KeyUse, values: u64| (0..values).for_each(|_| here.encrypted(0));
        // Two commands at a time, of which the second is lost; a value that never gets into one.
        encrypt(&counted.here, 3);
        encrypt(&counted.here, 2);
        let first = counted.here.tell(3);
        assert_eq!(first.lost, 2);
        let second = counted.here.tell(2);
        assert_eq!(second.lost, 0);
        counted.apply(first);
        drop(second);
        encrypt(&counted.here, 1);
        assert_eq!(counted.total(), 6);
        encrypt(&counted.here, 1);
        let last = counted.here.tell(1);
        assert_eq!(last.lost, 1);
        counted.apply(last);
        assert_eq!((counted.replicated, counted.total()), (7, 7));
        // A repetition: what it tells of is counted with it, its own values with the next command.
        encrypt(&counted.here, 3);
        let again = counted.here.tell(2);
        assert_eq!(again.lost, 1);
        counted.replicated += again.lost;
        again.changed_nothing();
        assert_eq!((counted.replicated, counted.total()), (8, 10));
        assert_eq!(counted.here.tell(0).lost, 2);
    }

    #[test]
    fn warnings_come_early() {
        assert_eq!(warning(WARN_FROM - 1), None);
        let text = warning(WARN_FROM).unwrap();
        assert!(
            text.contains("4026531840") && text.contains("4294967296"),
            "{text}"
        );
    }
}
