//! Forwards commands from a follower to the leader.
//!
//! In: a command, on any node. Out: the outcome that the leader's own caller would get.
//!
//! Invariants
//! - A command is sent once: a connection that breaks behind it makes the outcome unknown, never a second copy.
//! - The leader takes only what it understands itself: what it cannot decode would stop every node that applies it.

use std::time::Duration;

use crate::{
    net::{Call, CallError, FailedCheck, ProposeCall, ProposeReply, Proposed, Reply},
    process::{
        metrics::{instruments, seconds},
        runtime::Instant,
    },
    types::{
        command::{Applied, Command, Encoded, Outcome},
        error::ProposeError,
    },
    writes::Writes,
};

impl Writes {
    /// See [`crate::Raft::propose_anywhere`].
    pub(crate) async fn propose_anywhere(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Applied, ProposeError> {
        let (role, own) = (*self.role.borrow(), self.cluster.raft_id);
        if role.is_ready_leader {
            return self.propose(command, deadline).await;
        }
        command.check_answer()?;
        let leader = role.leader.filter(|leader| *leader != own);
        let (Some(leader), Some(links)) = (leader, &self.cluster.links) else {
            return Err(ProposeError::NotLeader { leader });
        };
        let (encoded, time_ms) = self.encode(command);
        let (len, max) = (encoded.len_without(time_ms), self.max_entry_size);
        if len > max {
            return Err(ProposeError::TooLarge { len, max });
        }
        let wait = deadline.saturating_duration_since(Instant::now());
        let call = Call::Propose(ProposeCall {
            command: encoded.0,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        });
        let began = Instant::now();
        let answer = links.propose(leader).call(call, wait).await;
        match &answer {
            Ok(Reply::Proposed(_)) => instruments().sent_command.record(seconds(began.elapsed())),
            Ok(_) | Err(_) => instruments().sent_command_failed.increment(1),
        }
        match answer {
            Ok(Reply::Proposed(reply)) => outcome_of(reply, len),
            Ok(Reply::Failed(_) | Reply::NotLeader(_)) | Err(CallError::Unreachable(_)) => {
                Err(ProposeError::NotLeader {
                    leader: Some(leader),
                })
            }
            Err(CallError::Busy) => Err(ProposeError::Busy),
            Ok(_) | Err(CallError::TimedOut | CallError::Broken) => Err(ProposeError::Unknown),
        }
    }

    /// The leader's side of [`crate::Raft::propose_anywhere`].
    pub(crate) async fn answer_propose(&self, call: ProposeCall) -> ProposeReply {
        let encoded = Encoded(call.command);
        let deadline = Instant::now() + Duration::from_millis(call.wait_ms).min(LONGEST);
        let outcome = match Command::decode_timed(&encoded) {
            // Of a newer version: it can wait until this node does not lead any more.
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
        let mut first_answer = None;
        let outcome = match outcome {
            Ok(applied) => {
                first_answer = applied.first_answer;
                let index = applied.index;
                match applied.outcome {
                    Outcome::Applied => Proposed::Applied(index),
                    Outcome::CheckFailed { op } => Proposed::CheckFailed(FailedCheck { index, op }),
                    Outcome::Superseded => Proposed::Superseded(index),
                    Outcome::Expired => Proposed::Expired(index),
                }
            }
            Err(ProposeError::NotLeader { .. }) => Proposed::NotLeader(true),
            Err(ProposeError::NoQuorum) => Proposed::NoQuorum(true),
            Err(ProposeError::Busy) => Proposed::Busy(true),
            Err(ProposeError::NoRoom) => Proposed::NoRoom(true),
            Err(ProposeError::TooLarge { max, .. }) => {
                Proposed::TooLarge(u64::try_from(max).unwrap_or(u64::MAX))
            }
            // Stopped as it is, it may have written the command.
            Err(ProposeError::Unknown | ProposeError::Fatal(_)) => Proposed::Unknown(true),
        };
        ProposeReply {
            outcome: Some(outcome),
            first_answer,
        }
    }
}

/// Nobody waits longer for a command, whatever a peer says.
const LONGEST: Duration = Duration::from_secs(600);

fn outcome_of(reply: ProposeReply, len: usize) -> Result<Applied, ProposeError> {
    let first_answer = reply.first_answer;
    let applied = |index, outcome| {
        Ok(Applied {
            index,
            outcome,
            first_answer,
        })
    };
    match reply.outcome {
        Some(Proposed::Applied(index)) => applied(index, Outcome::Applied),
        Some(Proposed::CheckFailed(FailedCheck { index, op })) => {
            applied(index, Outcome::CheckFailed { op })
        }
        Some(Proposed::Superseded(index)) => applied(index, Outcome::Superseded),
        Some(Proposed::Expired(index)) => applied(index, Outcome::Expired),
        Some(Proposed::NotLeader(_)) => Err(ProposeError::NotLeader { leader: None }),
        Some(Proposed::NoQuorum(_)) => Err(ProposeError::NoQuorum),
        Some(Proposed::Busy(_)) => Err(ProposeError::Busy),
        Some(Proposed::NoRoom(_)) => Err(ProposeError::NoRoom),
        Some(Proposed::TooLarge(max)) => Err(ProposeError::TooLarge {
            len,
            max: usize::try_from(max).unwrap_or(usize::MAX),
        }),
        // An answer that a newer version gives: it may stand for anything.
        Some(Proposed::Unknown(_)) | None => Err(ProposeError::Unknown),
    }
}
