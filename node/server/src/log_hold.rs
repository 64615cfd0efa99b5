//! Keeps Raft from purging log entries that a reader of the change stream (the effects of committed
//! commands) still needs. Raft has a single such hold, so the needs of continuous backup and DR
//! replication are combined here.

use std::sync::{Mutex, PoisonError};

use strongroom_raft::Raft;

/// A reader of the change stream.
#[derive(Clone, Copy)]
pub(crate) enum ChangeStreamConsumer {
    Backup,
    Replication,
}

/// Keeps the log entries that any consumer still needs.
#[derive(Default)]
pub(crate) struct LogHold(Mutex<ConsumerHolds>);

/// The index after which each consumer needs the log.
#[derive(Default)]
struct ConsumerHolds {
    backup: Option<u64>,
    replication: Option<u64>,
}

impl LogHold {
    /// Keeps the entries after index `after` for `consumer`. `None` releases its hold.
    pub(crate) fn set(&self, raft: &Raft, consumer: ChangeStreamConsumer, after: Option<u64>) {
        let mut holds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match consumer {
            ChangeStreamConsumer::Backup => holds.backup = after,
            ChangeStreamConsumer::Replication => holds.replication = after,
        }
        raft.hold_changes(holds.backup.into_iter().chain(holds.replication).min());
    }
}
