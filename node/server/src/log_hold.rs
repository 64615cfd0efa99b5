//! Combines what the consumers of the change stream need into Raft's one hold on the log.

use std::sync::{Mutex, PoisonError};

use strongroom_raft::Raft;

/// Who reads the change stream.
#[derive(Clone, Copy)]
pub(crate) enum Consumer {
    Backup,
    Replication,
}

/// The index after which each consumer needs the log.
#[derive(Default)]
pub(crate) struct LogHold(Mutex<(Option<u64>, Option<u64>)>);

impl LogHold {
    /// `None`: the consumer needs nothing.
    pub(crate) fn set(&self, raft: &Raft, consumer: Consumer, after: Option<u64>) {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match consumer {
            Consumer::Backup => held.0 = after,
            Consumer::Replication => held.1 = after,
        }
        raft.hold_changes(held.0.into_iter().chain(held.1).min());
    }
}
