//! A node's role, and Raft's time-outs.

use std::time::Duration;

use tokio::sync::watch;

use crate::types::error::DialError;

/// What part this node plays; changes are announced by [`crate::Raft::watch`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftRole {
    /// Current term.
    pub term: u64,
    /// The leader's Raft id, if known.
    pub leader: Option<u64>,
    /// This node leads, has applied the first entry of its own term, so that its state holds every earlier write, and its
    /// quorum answers.
    pub is_ready_leader: bool,
}

/// What comes of `dialing`, unless `leader` leads no more as far as `role` says: one that has vanished may never answer, and
/// its successor does at once.
pub(crate) async fn dial_leader<T>(
    mut role: watch::Receiver<RaftRole>,
    leader: u64,
    dialing: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    tokio::select! {
        biased;
        dialed = dialing => dialed,
        // An error means that this node stops.
        _ = role.wait_for(|role| role.leader != Some(leader)) => Err(DialError::LeadsNoMore(leader)),
    }
}

/// Every time-out, from one multiplier.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftTimeouts {
    pub(crate) heartbeat: Duration,
    pub(crate) election_min: Duration,
    pub(crate) election_max: Duration,
}

impl RaftTimeouts {
    pub(crate) fn new(multiplier: u32) -> Self {
        Self {
            heartbeat: Duration::from_millis(100) * multiplier,
            election_min: Duration::from_millis(500) * multiplier,
            election_max: Duration::from_millis(1000) * multiplier,
        }
    }

    /// For each step of connecting.
    pub(crate) fn connect_step_timeout(&self) -> Duration {
        self.election_max * 3
    }
}
