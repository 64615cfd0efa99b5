//! Messages between nodes.
//!
//! A *vote* is openraft's: a term and the Raft ID of the candidate voted for, which is also how it
//! identifies a leader. A `bool` in a variant is only a placeholder that protobuf requires, and its
//! value is ignored.
//!
//! Invariants
//! - A message that lacks a required field is an error. It closes an append connection, and fails
//!   the call on a control connection.
//! - A `Hello` with another version than [`PROTOCOL`] is refused. Anything that is added within one
//!   protocol version must be safe to ignore.

use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use prost::Message;

use crate::types::{
    AppendRequest, AppendResult, TypeConfig, Vote,
    proto::{
        EntryProto, LogIdProto, PeerProto, ProtoError, VoteProto, entry_from_proto,
        log_id_from_proto, log_id_to_proto, vote_from_proto,
    },
};

/// Version of the messages under ALPN `strongroom-raft/1`.
pub(crate) const PROTOCOL: u32 = 1;

/// The failure with which every version responds to a call that it does not know. Peers compare it,
/// so it is part of the protocol.
pub(crate) const UNKNOWN_CALL_MESSAGE: &str = "a call of unknown kind";

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionPurpose {
    /// A pipelined stream of log entries.
    Append,
    /// Heartbeats, votes, leadership transfers, read indexes: small and urgent.
    Control,
    /// One snapshot.
    Snapshot,
    /// Commands forwarded to the leader: numerous, and up to the maximum entry size.
    Propose,
    /// One snapshot from the accepting node to the dialing one, which is damaged.
    Repair,
}

impl ConnectionPurpose {
    pub(crate) fn to_u32(self) -> u32 {
        match self {
            Self::Append => 1,
            Self::Control => 2,
            Self::Snapshot => 3,
            Self::Propose => 4,
            Self::Repair => 5,
        }
    }

    pub(crate) fn from_u32(number: u32) -> Option<Self> {
        match number {
            1 => Some(Self::Append),
            2 => Some(Self::Control),
            3 => Some(Self::Snapshot),
            4 => Some(Self::Propose),
            5 => Some(Self::Repair),
            _ => None,
        }
    }
}

/// The first message of the dialing side.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Hello {
    #[prost(uint32, tag = "1")]
    pub(crate) protocol: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) cluster_id: Vec<u8>,
    /// The sender's Raft ID.
    #[prost(uint64, tag = "3")]
    pub(crate) from: u64,
    /// The Raft ID of the node that the sender means to reach.
    #[prost(uint64, tag = "4")]
    pub(crate) to: u64,
    /// A [`ConnectionPurpose`].
    #[prost(uint32, tag = "5")]
    pub(crate) purpose: u32,
    /// The [`Epoch`](crate::types::epoch::Epoch) of the sender's vote. Absent in an inquiry, and
    /// from version 0.1.0.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) epoch: Option<u64>,
    /// The sender has a `peers.json`, and only requests a [`PeerRecoveryReport`].
    #[prost(bool, tag = "7")]
    pub(crate) inquiry: bool,
    /// In an inquiry: the sender's last committed entry.
    #[prost(message, optional, tag = "8")]
    pub(crate) committed: Option<LogIdProto>,
    /// The sender's current `cluster_addr`. Absent in an inquiry, and before version 0.4.0.
    #[prost(string, tag = "9")]
    pub(crate) cluster_addr: String,
}

/// Response to a [`Hello`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HelloReply {
    /// A human-readable reason for refusing the connection; empty if it is accepted.
    #[prost(string, tag = "1")]
    pub(crate) refused: String,
    /// The refused node is certainly not a member: it was removed, according to a leader with a
    /// quorum, or left out of a recovery.
    #[prost(bool, tag = "2")]
    pub(crate) removed: bool,
    /// In a refusal: the [`Epoch`](crate::types::epoch::Epoch) of the refusing node's vote. Absent
    /// from version 0.1.0.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) epoch: Option<u64>,
    /// In the response to an inquiry.
    #[prost(message, optional, tag = "4")]
    pub(crate) report: Option<PeerRecoveryReport>,
}

/// A node's report to a peer that has a `peers.json`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PeerRecoveryReport {
    /// Digest of the members in the node's own `peers.json` or, if it is running, in its
    /// membership.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) members: Vec<u8>,
    /// The [`Epoch`](crate::types::epoch::Epoch) of the node's vote.
    #[prost(uint64, tag = "2")]
    pub(crate) epoch: u64,
    /// The node runs Raft, so its log may change.
    #[prost(bool, tag = "3")]
    pub(crate) is_running: bool,
    #[prost(bool, tag = "4")]
    pub(crate) has_leader: bool,
    /// The last entry of the node's log.
    #[prost(message, optional, tag = "5")]
    pub(crate) last: Option<LogIdProto>,
    /// The last entry that the node knows to be committed. A running node omits it.
    #[prost(message, optional, tag = "6")]
    pub(crate) committed: Option<LogIdProto>,
    /// The node's state awaits a repair.
    #[prost(bool, tag = "7")]
    pub(crate) is_damaged: bool,
    /// The node is running, and its log lacks [`Hello::committed`].
    #[prost(bool, tag = "8")]
    pub(crate) lacks_committed: bool,
}

/// Raft's AppendEntries request. A heartbeat is one without entries.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AppendCall {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteProto>,
    /// The entry that precedes `entries`.
    #[prost(message, optional, tag = "2")]
    prev: Option<LogIdProto>,
    #[prost(message, optional, tag = "3")]
    leader_commit: Option<LogIdProto>,
    #[prost(message, repeated, tag = "4")]
    entries: Vec<EntryProto>,
}

impl From<&AppendRequest> for AppendCall {
    fn from(request: &AppendRequest) -> Self {
        Self {
            vote: Some((&request.vote).into()),
            prev: log_id_to_proto(request.prev_log_id.as_ref()),
            leader_commit: log_id_to_proto(request.leader_commit.as_ref()),
            entries: request.entries.iter().map(EntryProto::from).collect(),
        }
    }
}

impl TryFrom<AppendCall> for AppendRequest {
    type Error = ProtoError;

    fn try_from(append: AppendCall) -> Result<Self, ProtoError> {
        let entries: Result<Vec<_>, _> = append.entries.into_iter().map(entry_from_proto).collect();
        Ok(AppendEntriesRequest {
            vote: vote_from_proto(append.vote)?,
            prev_log_id: log_id_from_proto(append.prev),
            entries: entries?,
            leader_commit: log_id_from_proto(append.leader_commit),
        })
    }
}

/// Whether the entries have consecutive indexes, starting directly after `prev_log_id`.
pub(crate) fn is_contiguous(request: &AppendRequest) -> bool {
    let mut next_index = request
        .prev_log_id
        .map_or(0, |id| id.index.saturating_add(1));
    request.entries.iter().all(|entry| {
        let is_next = entry.log_id.index == next_index;
        next_index = next_index.saturating_add(1);
        is_next
    })
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct AppendReply {
    #[prost(oneof = "AppendOutcome", tags = "1, 2, 3, 4, 5")]
    outcome: Option<AppendOutcome>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum AppendOutcome {
    /// All entries up to this one are durable.
    #[prost(message, tag = "1")]
    Matched(LogIdProto),
    /// The request had no entries and no previous entry.
    #[prost(bool, tag = "2")]
    MatchedNothing(bool),
    /// The node's log does not contain this entry, the request's `prev`.
    #[prost(message, tag = "3")]
    Conflict(LogIdProto),
    /// The node has voted for a newer candidate than the sender.
    #[prost(message, tag = "4")]
    HigherVote(VoteProto),
    /// The node cannot process the request; the leader closes the connection.
    #[prost(string, tag = "5")]
    Failed(String),
}

/// Why the reply to an append has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppendReplyError {
    /// The peer did not process the request, for this reason.
    #[error("{0}")]
    Failed(String),
    #[error("a response of an unknown type")]
    UnknownType,
}

impl AppendReply {
    pub(crate) fn failed(reason: String) -> Self {
        Self {
            outcome: Some(AppendOutcome::Failed(reason)),
        }
    }

    pub(crate) fn into_result(self) -> Result<AppendResult, AppendReplyError> {
        match self.outcome {
            Some(AppendOutcome::Matched(id)) => Ok(Ok(Some(id.into()))),
            Some(AppendOutcome::MatchedNothing(_)) => Ok(Ok(None)),
            Some(AppendOutcome::Conflict(id)) => Ok(Err(AppendError::Conflict {
                log_id: id.into(),
                hint: None,
            })),
            Some(AppendOutcome::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(vote.into()))),
            Some(AppendOutcome::Failed(reason)) => Err(AppendReplyError::Failed(reason)),
            None => Err(AppendReplyError::UnknownType),
        }
    }
}

impl From<&AppendResult> for AppendReply {
    fn from(result: &AppendResult) -> Self {
        Self {
            outcome: Some(match result {
                Ok(Some(id)) => AppendOutcome::Matched(id.into()),
                Ok(None) => AppendOutcome::MatchedNothing(true),
                Err(AppendError::Conflict {
                    log_id: id,
                    hint: _,
                }) => AppendOutcome::Conflict(id.into()),
                Err(AppendError::HigherVote(vote)) => AppendOutcome::HigherVote(vote.into()),
            }),
        }
    }
}

/// Request on a control connection.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PeerCallMessage {
    #[prost(
        oneof = "PeerCall",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14"
    )]
    pub(crate) call: Option<PeerCall>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum PeerCall {
    /// A heartbeat. Log entries use the append connection.
    #[prost(message, tag = "1")]
    Append(AppendCall),
    #[prost(message, tag = "2")]
    Vote(VoteCall),
    #[prost(message, tag = "3")]
    PreVote(VoteCall),
    /// The leader starts a leadership transfer.
    #[prost(message, tag = "4")]
    Transfer(TransferCall),
    /// Requests the index to wait for before a linearizable read. Carries the caller's vote, or an
    /// empty one if it has none.
    #[prost(message, tag = "5")]
    ReadIndex(VoteProto),
    /// Sends the caller's current addresses and version to the leader.
    #[prost(message, tag = "6")]
    Announce(PeerProto),
    /// Asks the leader to remove the caller from the cluster.
    #[prost(bool, tag = "7")]
    Leave(bool),
    /// Tells the called node that an operator named it as the next leader although nodes of a newer
    /// version exist, so that its autopilot does not transfer leadership to one of them at once.
    #[prost(bool, tag = "8")]
    ChosenByOperator(bool),
    /// A vote query: requests the node's current vote, with which a leader confirms its leadership
    /// for a read. It is not an election request, and changes nothing.
    #[prost(bool, tag = "9")]
    CurrentVote(bool),
    /// Queries the node's health.
    #[prost(bool, tag = "10")]
    Health(bool),
    /// Forwards a command for the leader to propose.
    #[prost(message, tag = "11")]
    Propose(ProposeCall),
    /// Starts an integrity check (`integrity/`).
    #[prost(message, tag = "12")]
    StartCheck(StartIntegrityCheckCall),
    /// Polls an integrity check, or ends it.
    #[prost(message, tag = "13")]
    PollCheck(PollIntegrityCheckCall),
    /// Asks the leader whether the caller, which is stopping, may exit. The reply is `Done`, or
    /// `Failed` while its vote is still being transferred.
    #[prost(bool, tag = "14")]
    TransferVote(bool),
}

/// Response on a control connection.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PeerReplyMessage {
    #[prost(oneof = "PeerReply", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    pub(crate) reply: Option<PeerReply>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum PeerReply {
    #[prost(message, tag = "1")]
    Append(AppendReply),
    #[prost(message, tag = "2")]
    Vote(VoteReply),
    #[prost(message, tag = "3")]
    Transfer(TransferReply),
    #[prost(uint64, tag = "4")]
    ReadIndex(u64),
    /// The addresses and version in a [`PeerCall::Announce`] are now in the membership.
    #[prost(bool, tag = "5")]
    Announced(bool),
    /// The call needs the leader, and this node is not the leader or has no quorum.
    #[prost(bool, tag = "6")]
    NotLeader(bool),
    /// The call failed; a human-readable reason. A membership change that failed for lack of a
    /// quorum may still take effect.
    #[prost(string, tag = "7")]
    Failed(String),
    /// The call succeeded and has no result.
    #[prost(bool, tag = "8")]
    Done(bool),
    /// The node's current vote, in response to [`PeerCall::CurrentVote`].
    #[prost(message, tag = "9")]
    CurrentVote(VoteProto),
    #[prost(message, tag = "10")]
    Health(HealthReply),
    #[prost(message, tag = "11")]
    Proposed(ProposeReply),
    /// The state of an integrity check.
    #[prost(message, tag = "12")]
    Check(IntegrityCheckReply),
}

/// A node's report of its own health.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct HealthReply {
    /// The node's `FreeSpace` on disk: 0 is sufficient, 1 low, 2 critical.
    #[prost(uint32, tag = "1")]
    pub(crate) free_space: u32,
    /// Median duration of a log sync in microseconds; 0 if unknown.
    #[prost(uint64, tag = "2")]
    pub(crate) median_sync_us: u64,
    /// How long the log sync in flight has been running, in microseconds; 0 if there is none.
    #[prost(uint64, tag = "3")]
    pub(crate) in_flight_sync_us: u64,
    /// The node is about to shut down. Also set with `damaged`, which version 0.1.0 does not know.
    #[prost(bool, tag = "4")]
    pub(crate) stopping: bool,
    /// The lowest feature level that the node supports. In this field and the next two, 0 (absent)
    /// means 1.
    #[prost(uint32, tag = "5")]
    pub(crate) min_level: u32,
    /// The highest feature level that the node supports.
    #[prost(uint32, tag = "6")]
    pub(crate) max_level: u32,
    /// The feature level recorded in the node's data directory.
    #[prost(uint32, tag = "7")]
    pub(crate) recorded_level: u32,
    /// The node has found damage in its data, and has not repaired it yet.
    #[prost(bool, tag = "8")]
    pub(crate) damaged: bool,
    /// The node is both damaged and about to shut down.
    #[prost(bool, tag = "9")]
    pub(crate) stopping_while_damaged: bool,
    /// The node's rank as a leader: one with a lower penalty is preferred.
    #[prost(uint32, tag = "10")]
    pub(crate) leader_penalty: u32,
}

/// Starts an integrity check: the node computes the digest of its state as of a command that is yet
/// to be proposed, so that all nodes use the same log index.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StartIntegrityCheckCall {
    /// The ID of the check, which is also that command's request ID.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) verification_id: Vec<u8>,
    /// Also verify all checksums.
    #[prost(bool, tag = "2")]
    pub(crate) scrub: bool,
    /// Limit the rate of disk reads.
    #[prost(bool, tag = "3")]
    pub(crate) throttled: bool,
}

/// Requests the result of a [`StartIntegrityCheckCall`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PollIntegrityCheckCall {
    /// The ID of the check: [`StartIntegrityCheckCall::verification_id`].
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) verification_id: Vec<u8>,
    /// Log index of the command; 0 if it was not committed.
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    /// Ends the check.
    #[prost(message, optional, tag = "3")]
    pub(crate) verdict: Option<IntegrityCheckVerdict>,
}

/// The result of comparing all members' digests.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct IntegrityCheckVerdict {
    /// The digest that a majority of voters reported; empty if there is none.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) digest: Vec<u8>,
    /// The voters that reported that digest.
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) voters: Vec<u64>,
    /// The digests differ, and none has a majority.
    #[prost(bool, tag = "3")]
    pub(crate) undecided: bool,
    /// Unconfirmed copies with this digest are now confirmed. Absent before version 0.4.0.
    #[prost(bool, tag = "4")]
    pub(crate) confirms_copies: bool,
}

/// Response to a [`PollIntegrityCheckCall`]. Empty until the check is done.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct IntegrityCheckReply {
    #[prost(bool, tag = "1")]
    pub(crate) done: bool,
    /// Log index of the digest.
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    /// SHA-256 of the state; empty if none was computed.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) digest: Vec<u8>,
    #[prost(uint64, tag = "4")]
    pub(crate) scrubbed_bytes: u64,
    /// A description of the node's damage; empty if it has none.
    #[prost(string, tag = "5")]
    pub(crate) damage: String,
    /// The damage is a divergence that an earlier check found.
    #[prost(bool, tag = "6")]
    pub(crate) diverged: bool,
    /// Why the digest or the scrub is incomplete, if it is.
    #[prost(string, tag = "7")]
    pub(crate) error: String,
    /// The state came from a snapshot, and no comparison has confirmed it since. Absent before
    /// version 0.4.0.
    #[prost(bool, tag = "8")]
    pub(crate) is_unconfirmed_copy: bool,
}

/// A command that a follower forwards to the leader.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProposeCall {
    /// An encoded command.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) command: bytes::Bytes,
    /// How long the proposer waits for the outcome.
    #[prost(uint64, tag = "2")]
    pub(crate) wait_ms: u64,
}

/// Response to a [`ProposeCall`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProposeReply {
    #[prost(oneof = "ProposeOutcome", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    pub(crate) outcome: Option<ProposeOutcome>,
    /// Set if the command repeats a request: the stored response of the first copy. See
    /// [`crate::Applied::first_answer`].
    #[prost(bytes = "bytes", optional, tag = "11")]
    pub(crate) original_response: Option<bytes::Bytes>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum ProposeOutcome {
    /// Log index of the command that took effect.
    #[prost(uint64, tag = "1")]
    Applied(u64),
    /// The command is committed, but a precondition did not hold, so it changed nothing.
    #[prost(message, tag = "2")]
    CheckFailed(FailedPrecondition),
    /// Nothing was written: look up the current leader and retry there.
    #[prost(bool, tag = "3")]
    NotLeader(bool),
    /// Nothing was written.
    #[prost(bool, tag = "4")]
    NoQuorum(bool),
    /// Nothing was written.
    #[prost(bool, tag = "5")]
    Busy(bool),
    /// The command may or may not be applied.
    #[prost(bool, tag = "6")]
    Unknown(bool),
    /// Nothing was written: the command exceeds this size limit, in bytes.
    #[prost(uint64, tag = "7")]
    TooLarge(u64),
    /// Log index of the command, which was for data that a restore has replaced.
    #[prost(uint64, tag = "8")]
    Superseded(u64),
    /// Nothing was written: the leader's disk is full.
    #[prost(bool, tag = "9")]
    DiskFull(bool),
    /// Log index of the command, which had no effect: its request is so old that the outcome of an
    /// earlier copy, if there was one, may no longer be stored.
    #[prost(uint64, tag = "10")]
    Expired(u64),
}

/// A command's failed precondition (`Op::Check`); unrelated to integrity checks.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct FailedPrecondition {
    /// Log index of the command.
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    /// Position of the precondition in the command's operations.
    #[prost(uint32, tag = "2")]
    pub(crate) op: u32,
}

/// Raft's RequestVote request, or a pre-vote.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct VoteCall {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteProto>,
    /// The last entry of the candidate's log.
    #[prost(message, optional, tag = "2")]
    last: Option<LogIdProto>,
    /// The election results from a leadership transfer.
    #[prost(bool, tag = "3")]
    transfer: bool,
}

impl From<&VoteRequest<TypeConfig>> for VoteCall {
    fn from(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: Some((&request.vote).into()),
            last: log_id_to_proto(request.last_log_id.as_ref()),
            transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl VoteCall {
    /// The request for a voter whose current vote is `own_vote`.
    ///
    /// A transfer overrides the lease of whichever leader the voter follows, as it does on members
    /// of earlier releases. openraft could limit that to the leader that asked for the transfer,
    /// which only protects reads that rely on a lease, and this crate has none.
    pub(crate) fn into_request(
        self,
        own_vote: Option<Vote>,
    ) -> Result<VoteRequest<TypeConfig>, ProtoError> {
        Ok(VoteRequest {
            vote: vote_from_proto(self.vote)?,
            last_log_id: log_id_from_proto(self.last),
            leadership_transfer_from: own_vote.filter(|_| self.transfer),
        })
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct VoteReply {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteProto>,
    #[prost(bool, tag = "2")]
    granted: bool,
    /// The last entry of the voter's log.
    #[prost(message, optional, tag = "3")]
    last: Option<LogIdProto>,
}

impl From<&VoteResponse<TypeConfig>> for VoteReply {
    fn from(response: &VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: Some((&response.vote).into()),
            granted: response.vote_granted,
            last: log_id_to_proto(response.last_log_id.as_ref()),
        }
    }
}

impl TryFrom<VoteReply> for VoteResponse<TypeConfig> {
    type Error = ProtoError;

    fn try_from(reply: VoteReply) -> Result<Self, ProtoError> {
        Ok(Self {
            vote: vote_from_proto(reply.vote)?,
            vote_granted: reply.granted,
            last_log_id: log_id_from_proto(reply.last),
        })
    }
}

/// A leadership transfer from the leader with vote `from`, whose log ends with `last`, to the node
/// with Raft ID `to`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct TransferCall {
    #[prost(message, optional, tag = "1")]
    from: Option<VoteProto>,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(message, optional, tag = "3")]
    last: Option<LogIdProto>,
}

impl From<&TransferLeaderRequest<TypeConfig>> for TransferCall {
    fn from(request: &TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: Some(request.from_leader().into()),
            to: *request.to_node_id(),
            last: log_id_to_proto(request.last_log_id()),
        }
    }
}

impl TryFrom<TransferCall> for TransferLeaderRequest<TypeConfig> {
    type Error = ProtoError;

    fn try_from(call: TransferCall) -> Result<Self, ProtoError> {
        Ok(Self::new(
            vote_from_proto(call.from)?,
            call.to,
            log_id_from_proto(call.last),
        ))
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TransferReply {
    #[prost(oneof = "TransferOutcome", tags = "1, 2, 3")]
    outcome: Option<TransferOutcome>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum TransferOutcome {
    #[prost(bool, tag = "1")]
    Accepted(bool),
    #[prost(message, tag = "2")]
    VoteChanged(VoteChanged),
    #[prost(message, tag = "3")]
    LogNotFlushed(LogNotFlushed),
}

#[derive(Clone, Copy, PartialEq, Message)]
struct VoteChanged {
    #[prost(message, optional, tag = "1")]
    expected: Option<VoteProto>,
    #[prost(message, optional, tag = "2")]
    actual: Option<VoteProto>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct LogNotFlushed {
    #[prost(message, optional, tag = "1")]
    expected: Option<LogIdProto>,
    #[prost(message, optional, tag = "2")]
    actual: Option<LogIdProto>,
}

pub(crate) type TransferResult = Result<(), TransferLeaderError<TypeConfig>>;

impl From<&TransferResult> for TransferReply {
    fn from(result: &TransferResult) -> Self {
        Self {
            outcome: Some(match result {
                Ok(()) => TransferOutcome::Accepted(true),
                Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                    TransferOutcome::VoteChanged(VoteChanged {
                        expected: Some(expected.into()),
                        actual: Some(actual.into()),
                    })
                }
                Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                    TransferOutcome::LogNotFlushed(LogNotFlushed {
                        expected: log_id_to_proto(expected.as_ref()),
                        actual: log_id_to_proto(actual.as_ref()),
                    })
                }
            }),
        }
    }
}

impl TryFrom<TransferReply> for TransferResult {
    type Error = ProtoError;

    fn try_from(reply: TransferReply) -> Result<Self, ProtoError> {
        Ok(
            match reply.outcome.ok_or(ProtoError::MissingField("outcome"))? {
                TransferOutcome::Accepted(_) => Ok(()),
                TransferOutcome::VoteChanged(votes) => Err(TransferLeaderError::VoteChanged {
                    expected: vote_from_proto(votes.expected)?,
                    actual: vote_from_proto(votes.actual)?,
                }),
                TransferOutcome::LogNotFlushed(ids) => Err(TransferLeaderError::LogNotFlushed {
                    expected: log_id_from_proto(ids.expected),
                    actual: log_id_from_proto(ids.actual),
                }),
            },
        )
    }
}
