//! openraft's network traits: which connection carries which message.

use std::{
    future::{Future, ready},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream};
use openraft::{
    OptionalSend, RPCTypes,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{
        Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
        RaftNetworkFactory,
    },
    raft::{
        SnapshotResponse, StreamAppendError, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
};

use super::{
    append::{Lane, SET_BACK, Session},
    control::{CallError, chain},
    links::Links,
    snapshot::{SendError, send},
    wire::{Append, Call, Purpose, Reply, TransferResult},
};
use crate::{
    disk::{log::LogStore, state::SnapshotDir},
    types::{AppendRequest, AppendResult, PeerInfo, RpcError, TypeConfig, Vote},
};

/// Makes clients for openraft. `None`: a node without a network, which has no other member either.
#[derive(Clone)]
pub(crate) struct Factory(pub(crate) Option<Arc<Links>>);

/// openraft's client to one member.
pub(crate) struct Client {
    id: u64,
    links: Option<Arc<Links>>,
    lane: LaneKind,
}

enum LaneKind {
    /// Log entries: a connection of its own.
    Append(Box<Lane>),
    /// Heartbeats: the control connection, never behind log entries.
    Heartbeat,
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &PeerInfo) -> Client {
        let acked = self.0.as_ref().map(|links| links.acked(target));
        let lane = Lane::new(acked.unwrap_or_default());
        self.client(target, node, LaneKind::Append(Box::new(lane)))
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &PeerInfo) -> Client {
        self.client(target, node, LaneKind::Heartbeat)
    }
}

impl Factory {
    fn client(&self, id: u64, info: &PeerInfo, lane: LaneKind) -> Client {
        if let Some(links) = &self.0 {
            links.dialer.directory.note(id, info);
        }
        Client {
            id,
            links: self.0.clone(),
            lane,
        }
    }
}

impl Client {
    async fn call(
        &self,
        action: RPCTypes,
        call: Call,
        option: &RPCOption,
    ) -> Result<Reply, RpcError> {
        let links = self.links.as_ref().ok_or_else(no_network)?;
        let limit = option.hard_ttl();
        let link = links.control(self.id);
        match link.call(call, limit).await {
            Ok(Reply::Failed(why)) => Err(network(&why)),
            Ok(reply) => Ok(reply),
            Err(CallError::TimedOut) => Err(RPCError::Timeout(Timeout {
                action,
                id: links.raft_id,
                target: self.id,
                timeout: limit,
            })),
            Err(error @ CallError::Unreachable(_)) => Err(unreachable(&error.to_string())),
            Err(error @ (CallError::Busy | CallError::Broken)) => Err(network(&error.to_string())),
        }
    }

    async fn heartbeat(
        &self,
        request: AppendRequest,
        option: &RPCOption,
    ) -> Result<AppendResult, RpcError> {
        if let Some(links) = &self.links {
            links.tell(request.leader_commit.map(|id| id.index));
        }
        let call = Call::Append(Append::from(&request));
        let Reply::Append(reply) = self.call(RPCTypes::AppendEntries, call, option).await? else {
            return Err(wrong_answer());
        };
        match reply.into_result() {
            // What a heartbeat names was acknowledged. Openraft must not hear that it is gone: see `append.rs`.
            Ok(Err(StreamAppendError::Conflict(id))) => {
                tracing::error!(node = self.id, index = id.index, "{SET_BACK}");
                Err(unreachable(SET_BACK))
            }
            Ok(result) => Ok(result),
            Err(why) => Err(network(&why)),
        }
    }
}

fn unreachable(why: &str) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(why))
}

fn network(why: &str) -> RpcError {
    RPCError::Network(NetworkError::from_string(why))
}

fn no_network() -> RpcError {
    unreachable("this node has no cluster network")
}

fn wrong_answer() -> RpcError {
    network("the response does not match the call")
}

impl NetStreamAppend<TypeConfig> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if matches!(self.lane, LaneKind::Heartbeat) {
                let client: &'s Self = self;
                return Ok(client.heartbeats(input, option));
            }
            let links = self.links.clone().ok_or_else(no_network)?;
            let LaneKind::Append(lane) = &mut self.lane else {
                return Err(wrong_answer());
            };
            if lane.connection.is_none() {
                match links.dialer.open(self.id, Purpose::Append).await {
                    Ok(connection) => lane.connected(connection),
                    Err(error) => {
                        // openraft's back-off sits in `input`, which is not read before there is a connection.
                        tokio::time::sleep(lane.pause_after_failure()).await;
                        return Err(unreachable(&chain(&error)));
                    }
                }
            }
            let silence = links.silence;
            let is_blocked = Arc::new(AtomicBool::new(false));
            let blocks = Arc::clone(&is_blocked);
            let input = input.take_while(move |request| {
                links.tell(request.leader_commit.map(|id| id.index));
                let is_stuck = links
                    .dialer
                    .log()
                    .is_some_and(|log| meets_damage(log, request));
                blocks.store(is_stuck, Ordering::Relaxed);
                ready(!is_stuck)
            });
            // Only an error has openraft release the entries in flight, so that they can be purged and a snapshot is sent instead.
            let failure = stream::iter([()]).filter_map(move |()| {
                let failure = || {
                    unreachable("the log entries that the member needs are damaged on this node")
                };
                ready(is_blocked.load(Ordering::Relaxed).then(failure).map(Err))
            });
            let answers: BoxStream<'s, _> =
                Box::pin(Session::new(lane, input, silence).chain(failure));
            Ok(answers)
        })
    }
}

/// Whether `request` is empty because the entries that it should carry could not be read.
fn meets_damage(log: &LogStore, request: &AppendRequest) -> bool {
    request.entries.is_empty() && log.damage().is_some() && request.prev_log_id < log.last()
}

impl Client {
    /// One request after the other; ends with the first that is not simply accepted.
    fn heartbeats<'s, S>(
        &'s self,
        input: S,
        option: RPCOption,
    ) -> BoxStream<'s, Result<AppendResult, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        Box::pin(stream::unfold(Some(input), move |input| {
            let option = option.clone();
            async move {
                let mut input = input?;
                let request = input.next().await?;
                let answer = self.heartbeat(request, &option).await;
                let goes_on = matches!(answer, Ok(Ok(_)));
                Some((answer, goes_on.then_some(input)))
            }
        }))
    }
}

impl NetVote<TypeConfig> for Client {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let call = Call::Vote((&rpc).into());
        let Reply::Vote(reply) = self.call(RPCTypes::Vote, call, &option).await? else {
            return Err(wrong_answer());
        };
        reply.try_into().map_err(|_| wrong_answer())
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let call = Call::PreVote((&rpc).into());
        let Reply::Vote(reply) = self.call(RPCTypes::Vote, call, &option).await? else {
            return Err(wrong_answer());
        };
        reply.try_into().map_err(|_| wrong_answer())
    }
}

impl NetTransferLeader<TypeConfig> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let call = Call::Transfer((&request).into());
        let answer = self.call(RPCTypes::TransferLeader, call, &option).await?;
        let Reply::Transfer(reply) = answer else {
            return Err(wrong_answer());
        };
        TransferResult::try_from(reply).map_err(|_| wrong_answer())
    }
}

impl NetSnapshot<TypeConfig> for Client {
    type SnapshotData = SnapshotDir;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotDir>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotDir::Kept(kept) = snapshot.snapshot else {
            return Err(wrong_answer().into());
        };
        let links = self.links.clone().ok_or_else(no_network)?;
        let sending = links.begin_sending(self.id, kept.index());
        links.tell(Some(kept.index()));
        let sent = tokio::select! {
            sent = Box::pin(send(&links.dialer, self.id, vote, kept, &links.counters)) => sent,
            closed = cancel => return Err(closed.into()),
        };
        sending.ended(&sent);
        match sent {
            Ok(vote) => Ok(SnapshotResponse { vote }),
            Err(SendError::Unreachable(why)) => Err(unreachable(&why).into()),
            Err(SendError::Broken(error)) => Err(network(&error.to_string()).into()),
        }
    }
}

impl NetBackoff<TypeConfig> for Client {
    fn backoff(&self) -> Option<Backoff> {
        let steps = [50, 100, 200, 500].map(Duration::from_millis);
        let last = Duration::from_secs(1);
        Some(Backoff::new(
            steps.into_iter().chain(std::iter::repeat(last)),
        ))
    }
}
