//! Forwards commands from a follower to the leader.
//!
//! In: a command, on any node. Out: the outcome that the leader's own caller would get, except that
//! the leader's `Fatal` becomes `Unknown`.
//!
//! Invariants
//! - A command is sent once. If the connection breaks afterwards, the outcome is unknown; no second
//!   copy is sent.
//! - The leader accepts a forwarded command only if it can decode it: any other would stop the
//!   nodes that cannot apply it, including the leader.
//!
//! Among the outcomes, `Superseded` means that a restore has replaced the data, and `Expired` that
//! the request is too old to be deduplicated.

use std::time::Duration;

use crate::{
    net::{
        FailedPrecondition, PeerCall, PeerCallError, PeerReply, ProposeCall, ProposeOutcome,
        ProposeReply,
    },
    process::{
        metrics::{instruments, seconds},
        runtime::Instant,
    },
    types::{
        command::{Applied, ApplyOutcome, Command, EncodedCommand},
        error::ProposeError,
    },
    writes::CommandProposer,
};

impl CommandProposer {
    /// Proposes `command` here if this node is the leader, and otherwise forwards it to the leader.
    pub(crate) async fn propose_or_forward(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        let role = *self.role.borrow();
        let own_id = self.cluster.raft_id;
        if role.is_ready_leader {
            return self.propose(command, deadline).await;
        }

        command.check_response_size()?;
        let leader = role.leader.filter(|leader| *leader != own_id);
        let (Some(leader), Some(links)) = (leader, &self.cluster.links) else {
            return Err(ProposeError::NotLeader { leader });
        };

        let (encoded, time_ms) = self.encode(command);
        let len = encoded.len_without_timestamp(time_ms);
        let max = self.max_entry_size;
        if len > max {
            return Err(ProposeError::TooLarge { len, max });
        }

        let wait = deadline.saturating_duration_since(Instant::now());
        let call = PeerCall::Propose(ProposeCall {
            command: encoded.0,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        });
        let started_at = Instant::now();
        let response = links.forwarding_link(leader).call(call, wait).await;
        match &response {
            Ok(PeerReply::Proposed(_)) => instruments()
                .forwarded_command
                .record(seconds(started_at.elapsed())),
            Ok(_) | Err(_) => instruments().forwarded_command_failed.increment(1),
        }

        match response {
            Ok(PeerReply::Proposed(reply)) => reply_to_result(reply, len),
            Ok(PeerReply::Failed(_) | PeerReply::NotLeader(_))
            | Err(PeerCallError::Unreachable(_)) => Err(ProposeError::NotLeader {
                leader: Some(leader),
            }),
            Err(PeerCallError::Busy) => Err(ProposeError::Busy),
            Ok(_) | Err(PeerCallError::TimedOut | PeerCallError::ConnectionLost) => {
                Err(ProposeError::Unknown)
            }
        }
    }

    /// The leader's side of [`crate::Raft::propose_or_forward`].
    pub(crate) async fn handle_propose(&self, call: ProposeCall) -> ProposeReply {
        let encoded = EncodedCommand(call.command);
        let deadline = Instant::now() + Duration::from_millis(call.wait_ms).min(MAX_FORWARDED_WAIT);
        let outcome = match Command::decode_timed(&encoded) {
            // Presumably the command of a newer version. It can succeed only once a node that can
            // decode it is the leader.
            Err(_) => Err(ProposeError::NotLeader { leader: None }),
            Ok((command, time_ms)) => {
                let encoded = if time_ms == 0 {
                    self.encode(command)
                } else {
                    (encoded, time_ms)
                };
                let max = self.max_entry_size;
                self.propose_encoded(encoded, max, deadline).await
            }
        };

        let mut original_response = None;
        let outcome = match outcome {
            Ok(applied) => {
                original_response = applied.first_answer;
                let index = applied.index;
                match applied.outcome {
                    ApplyOutcome::Applied => ProposeOutcome::Applied(index),
                    ApplyOutcome::CheckFailed { op } => {
                        ProposeOutcome::CheckFailed(FailedPrecondition { index, op })
                    }
                    ApplyOutcome::Superseded => ProposeOutcome::Superseded(index),
                    ApplyOutcome::Expired => ProposeOutcome::Expired(index),
                }
            }
            Err(ProposeError::NotLeader { .. }) => ProposeOutcome::NotLeader(true),
            Err(ProposeError::NoQuorum) => ProposeOutcome::NoQuorum(true),
            Err(ProposeError::Busy) => ProposeOutcome::Busy(true),
            Err(ProposeError::NoRoom) => ProposeOutcome::DiskFull(true),
            Err(ProposeError::TooLarge { max, .. }) => {
                ProposeOutcome::TooLarge(u64::try_from(max).unwrap_or(u64::MAX))
            }
            // Even a node that has failed may have written the command.
            Err(ProposeError::Unknown | ProposeError::Fatal(_)) => ProposeOutcome::Unknown(true),
        };

        ProposeReply {
            outcome: Some(outcome),
            original_response,
        }
    }
}

/// Upper bound on the wait for a forwarded command, whatever the peer requests.
const MAX_FORWARDED_WAIT: Duration = Duration::from_secs(600);

fn reply_to_result(reply: ProposeReply, len: usize) -> Result<Applied, ProposeError> {
    let original_response = reply.original_response;
    let applied = |index, outcome| {
        Ok(Applied {
            index,
            outcome,
            first_answer: original_response,
        })
    };
    match reply.outcome {
        Some(ProposeOutcome::Applied(index)) => applied(index, ApplyOutcome::Applied),
        Some(ProposeOutcome::CheckFailed(FailedPrecondition { index, op })) => {
            applied(index, ApplyOutcome::CheckFailed { op })
        }
        Some(ProposeOutcome::Superseded(index)) => applied(index, ApplyOutcome::Superseded),
        Some(ProposeOutcome::Expired(index)) => applied(index, ApplyOutcome::Expired),
        Some(ProposeOutcome::NotLeader(_)) => Err(ProposeError::NotLeader { leader: None }),
        Some(ProposeOutcome::NoQuorum(_)) => Err(ProposeError::NoQuorum),
        Some(ProposeOutcome::Busy(_)) => Err(ProposeError::Busy),
        Some(ProposeOutcome::DiskFull(_)) => Err(ProposeError::NoRoom),
        Some(ProposeOutcome::TooLarge(max)) => Err(ProposeError::TooLarge {
            len,
            max: usize::try_from(max).unwrap_or(usize::MAX),
        }),
        // `None` is an outcome of a newer version, which could mean anything.
        Some(ProposeOutcome::Unknown(_)) | None => Err(ProposeError::Unknown),
    }
}
