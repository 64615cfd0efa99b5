//! A node's role, and Raft's timeouts.

use std::time::Duration;

use tokio::sync::watch;

use crate::types::error::DialError;

/// This node's role in the cluster; [`crate::Raft::watch`] reports changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftRole {
    /// Current term.
    pub term: u64,
    /// The leader's Raft ID, if known.
    pub leader: Option<u64>,
    /// This node is the leader, its quorum responds, and it has applied the first entry of its own
    /// term, so its state holds every earlier write.
    pub is_ready_leader: bool,
}

/// Awaits `dialing`, but fails as soon as `role` shows that `leader` is no longer the leader. A
/// leader that has vanished may never respond, while its successor responds at once.
pub(crate) async fn dial_leader<T>(
    mut role: watch::Receiver<RaftRole>,
    leader: u64,
    dialing: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    tokio::select! {
        biased;
        dialed = dialing => dialed,
        // An error means that this node is stopping.
        _ = role.wait_for(|role| role.leader != Some(leader)) => {
            Err(DialError::LeadsNoMore(leader))
        }
    }
}

/// Raft's timeouts, all derived from `performance_multiplier`. As a unit of time, "an election
/// timeout" in this crate means `election_max`.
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

    /// Timeout of each step of establishing a connection.
    pub(crate) fn connect_step_timeout(&self) -> Duration {
        self.election_max * 3
    }
}
