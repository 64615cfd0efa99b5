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
        AppendError, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
        VoteResponse,
    },
};

use super::{
    append::{AppendChannel, AppendClientSession, LOST_ENTRIES_MESSAGE},
    control::PeerCallError,
    links::PeerLinks,
    snapshot::{SnapshotSendError, send},
    wire::{AppendCall, ConnectionPurpose, PeerCall, PeerReply, TransferResult},
};
use crate::{
    disk::{log::LogStore, state::SnapshotDir},
    process::{metrics::ReplicationInstruments, runtime::Instant},
    types::{
        AppendRequest, AppendResult, Member, RpcError, TypeConfig, Vote,
        error::error_chain,
        ids::{LogIndex, RaftId},
    },
};

/// Creates clients for openraft. Holds `None` on a node without a network, which has no other
/// members either.
#[derive(Clone)]
pub(crate) struct PeerClientFactory(pub(crate) Option<Arc<PeerLinks>>);

/// openraft's client to one member.
pub(crate) struct RaftPeerClient {
    peer_id: u64,
    links: Option<Arc<PeerLinks>>,
    channel: PeerChannel,
    instruments: ReplicationInstruments,
}

enum PeerChannel {
    /// Log entries use a connection of their own.
    Append(Box<AppendChannel>),
    /// Heartbeats use the control connection, so that they never queue behind log entries.
    Heartbeat,
}

impl RaftNetworkFactory<TypeConfig> for PeerClientFactory {
    type Network = RaftPeerClient;

    async fn new_client(&mut self, target: u64, node: &Member) -> RaftPeerClient {
        let acked = self.0.as_ref().map(|links| links.acked(target));
        let channel = AppendChannel::new(acked.unwrap_or_default());
        self.client(target, node, PeerChannel::Append(Box::new(channel)))
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> RaftPeerClient {
        self.client(target, node, PeerChannel::Heartbeat)
    }
}

impl PeerClientFactory {
    fn client(&self, id: u64, info: &Member, channel: PeerChannel) -> RaftPeerClient {
        if let Some(links) = &self.0 {
            links.dialer.directory.add_pending(id, info);
        }
        RaftPeerClient {
            peer_id: id,
            links: self.0.clone(),
            channel,
            instruments: ReplicationInstruments::register(&info.info.name),
        }
    }
}

#[expect(
    clippy::result_large_err,
    reason = "openraft's traits require its error type"
)]
impl RaftPeerClient {
    async fn call(
        &self,
        action: RPCTypes,
        call: PeerCall,
        option: &RPCOption,
    ) -> Result<PeerReply, RpcError> {
        let links = self.links.as_ref().ok_or_else(no_network_error)?;
        let rpc_timeout = option.hard_ttl();
        let link = links.control_link(self.peer_id);
        match link.call(call, rpc_timeout).await {
            Ok(PeerReply::Failed(reason)) => Err(network_error(&reason)),
            Ok(reply) => Ok(reply),
            Err(PeerCallError::TimedOut) => Err(RPCError::Timeout(Timeout {
                action,
                id: links.raft_id,
                target: self.peer_id,
                timeout: rpc_timeout,
            })),
            Err(error @ PeerCallError::Unreachable(_)) => {
                Err(unreachable_error(&error_chain(&error)))
            }
            Err(error @ (PeerCallError::Busy | PeerCallError::ConnectionLost)) => {
                Err(network_error(&error.to_string()))
            }
        }
    }

    async fn heartbeat(
        &self,
        request: AppendRequest,
        option: &RPCOption,
    ) -> Result<AppendResult, RpcError> {
        if let Some(links) = &self.links {
            links.record_sent_commit_index(request.leader_commit.map(|id| id.index));
        }
        let call = PeerCall::Append(AppendCall::from(&request));
        let sent_at = Instant::now();
        let PeerReply::Append(reply) = self.call(RPCTypes::AppendEntries, call, option).await?
        else {
            return Err(unexpected_response_error());
        };
        self.instruments.heartbeat.record(sent_at.elapsed());
        match reply.into_result() {
            // A heartbeat refers to an entry that the member has acknowledged, so a conflict means
            // that the member has lost it. Openraft must not see that conflict; see `append.rs`.
            Ok(Err(AppendError::Conflict {
                log_id: id,
                hint: _,
            })) => {
                tracing::error!(
                    node = self.peer_id,
                    index = id.index,
                    "{LOST_ENTRIES_MESSAGE}"
                );
                Err(unreachable_error(LOST_ENTRIES_MESSAGE))
            }
            Ok(result) => Ok(result),
            Err(error) => Err(network_error(&error.to_string())),
        }
    }
}

fn unreachable_error(reason: &str) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(reason))
}

fn network_error(reason: &str) -> RpcError {
    RPCError::Network(NetworkError::from_string(reason))
}

fn no_network_error() -> RpcError {
    unreachable_error("this node has no cluster network")
}

fn unexpected_response_error() -> RpcError {
    network_error("the response does not match the call")
}

impl NetStreamAppend<TypeConfig> for RaftPeerClient {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if matches!(self.channel, PeerChannel::Heartbeat) {
                let client: &'s Self = self;
                return Ok(client.heartbeat_stream(input, option));
            }

            let links = self.links.clone().ok_or_else(no_network_error)?;
            let PeerChannel::Append(channel) = &mut self.channel else {
                return Err(unexpected_response_error());
            };
            if channel.connection.is_none() {
                let connection = links
                    .dialer
                    .open_raft_connection(self.peer_id, ConnectionPurpose::Append)
                    .await
                    .map_err(|error| unreachable_error(&error_chain(&error)))?;
                channel.connection = Some(connection);
            }

            let response_timeout = links.response_timeout;
            let is_blocked = Arc::new(AtomicBool::new(false));
            let blocked_flag = Arc::clone(&is_blocked);
            let input = input.take_while(move |request| {
                links.record_sent_commit_index(request.leader_commit.map(|id| id.index));
                let is_unreadable = links
                    .dialer
                    .log()
                    .is_some_and(|log| is_blocked_by_damage(log, request));
                blocked_flag.store(is_unreadable, Ordering::Relaxed);
                ready(!is_unreadable)
            });

            // Only an error makes openraft release the entries in flight, so that they can be
            // purged and a snapshot sent instead.
            let failure = stream::iter([()]).filter_map(move |()| {
                if !is_blocked.load(Ordering::Relaxed) {
                    return ready(None);
                }
                ready(Some(Err(unreachable_error(
                    "the log entries that the member needs are damaged on this node",
                ))))
            });

            let session =
                AppendClientSession::new(channel, &self.instruments, input, response_timeout);
            let responses: BoxStream<'s, _> = Box::pin(session.chain(failure));
            Ok(responses)
        })
    }
}

/// Whether `request` is empty because the entries that it should carry could not be read.
fn is_blocked_by_damage(log: &LogStore, request: &AppendRequest) -> bool {
    request.entries.is_empty() && log.damage().is_some() && request.prev_log_id < log.last_log_id()
}

impl RaftPeerClient {
    /// Sends the requests one at a time. The stream ends after the first one that is not accepted.
    fn heartbeat_stream<'s, S>(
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
                let response = self.heartbeat(request, &option).await;
                let should_continue = matches!(response, Ok(Ok(_)));
                Some((response, should_continue.then_some(input)))
            }
        }))
    }
}

impl NetVote<TypeConfig> for RaftPeerClient {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let call = PeerCall::Vote((&rpc).into());
        let PeerReply::Vote(reply) = self.call(RPCTypes::Vote, call, &option).await? else {
            return Err(unexpected_response_error());
        };
        reply.try_into().map_err(|_| unexpected_response_error())
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let call = PeerCall::PreVote((&rpc).into());
        let PeerReply::Vote(reply) = self.call(RPCTypes::Vote, call, &option).await? else {
            return Err(unexpected_response_error());
        };
        reply.try_into().map_err(|_| unexpected_response_error())
    }
}

impl NetTransferLeader<TypeConfig> for RaftPeerClient {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let call = PeerCall::Transfer((&request).into());
        let response = self.call(RPCTypes::TransferLeader, call, &option).await?;
        let PeerReply::Transfer(reply) = response else {
            return Err(unexpected_response_error());
        };
        TransferResult::try_from(reply).map_err(|_| unexpected_response_error())
    }
}

impl NetSnapshot<TypeConfig> for RaftPeerClient {
    type SnapshotData = SnapshotDir;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotDir>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotDir::Local(local_snapshot) = snapshot.snapshot else {
            return Err(unexpected_response_error().into());
        };
        let links = self.links.clone().ok_or_else(no_network_error)?;
        let send_guard =
            links.begin_snapshot_send(RaftId(self.peer_id), LogIndex(local_snapshot.index()));
        links.record_sent_commit_index(Some(local_snapshot.index()));
        let sent = tokio::select! {
            sent = Box::pin(send(&links.dialer, self.peer_id, vote, local_snapshot, &links.counters)) => sent,
            closed = cancel => return Err(closed.into()),
        };
        send_guard.record_result(&sent);
        match sent {
            Ok(vote) => Ok(SnapshotResponse { vote }),
            Err(SnapshotSendError::Blocked(obstacle)) => {
                Err(unreachable_error(&error_chain(&obstacle)).into())
            }
            Err(SnapshotSendError::Io(error)) => Err(network_error(&error.to_string()).into()),
        }
    }
}

impl NetBackoff<TypeConfig> for RaftPeerClient {
    fn backoff(&self) -> Option<Backoff> {
        let steps = [50, 100, 200, 500].map(Duration::from_millis);
        let last = Duration::from_secs(1);
        Some(Backoff::new(
            steps.into_iter().chain(std::iter::repeat(last)),
        ))
    }
}
