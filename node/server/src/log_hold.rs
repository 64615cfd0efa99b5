//! Combines what the consumers of the change stream need into Raft's one hold on the log.

use std::sync::{Mutex, PoisonError};

use strongroom_raft::Raft;

/// Who reads the change stream.
#[derive(Clone, Copy)]
pub(crate) enum ChangeStreamConsumer {
    Backup,
    Replication,
}

/// The index after which each consumer needs the log.
#[derive(Default)]
pub(crate) struct LogHold(Mutex<(Option<u64>, Option<u64>)>);

impl LogHold {
    /// `None`: the consumer needs nothing.
    pub(crate) fn set(&self, raft: &Raft, consumer: ChangeStreamConsumer, after: Option<u64>) {
        let mut holds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match consumer {
            ChangeStreamConsumer::Backup => holds.0 = after,
            ChangeStreamConsumer::Replication => holds.1 = after,
        }
        raft.hold_changes(holds.0.into_iter().chain(holds.1).min());
    }
}
