//! The accepting side of the cluster port.
//!
//! In: TCP connections. Out: Raft messages handed to openraft, answers; whole streams of other protocols handed to
//! their owner by ALPN name.
//!
//! Invariants
//! - Nothing is read from a peer before TLS has proved which node of this cluster it is. Guests (`guest.rs`) never reach Raft.
//! - Handshakes, connections and calls in flight are bounded, each step has a time limit. An unauthenticated client takes
//!   nothing that a node of the cluster needs (`handshakes.rs`).
//! - Raft's own messages are taken from every node of the cluster, even one this node does not know *yet*: a node that
//!   is behind must not refuse a leader that was elected without it. Only a leader with a fresh quorum knows the
//!   membership for certain, and it refuses non-members; streams of other protocols are for known members only.
//! - Members from before a recovery are refused by every node (`fence.rs`).

use std::{
    collections::{HashMap, VecDeque},
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{FutureExt, Stream, StreamExt, stream, stream::FuturesUnordered};
use openraft::raft::{AppendEntriesResponse, StreamAppendError, TransferLeaderRequest};
use prost::Message;
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_util::{codec::Framed, sync::CancellationToken};

use super::{
    fence,
    frame::{FIRST, Frame, FrameCodec, Kind},
    guest::{self, Guests},
    handshakes::{Handshakes, Place},
    peer::{
        ALPN, Connection, Directory, PeerStream, certificate_identity, feed, flush, frame, send,
    },
    recovery::running_report,
    snapshot::Receiver,
    wire::{
        Append, AppendReply, Call, CallMessage, Hello, PROTOCOL, Purpose, Reply, ReplyMessage,
        UNKNOWN_CALL, Welcome, is_contiguous,
    },
};
use crate::{
    disk::{identity::Identity, state::Core},
    net::{cluster::Cluster, error::PeerError},
    process::{
        lock,
        runtime::{Instant, TcpListener, TcpStream},
        tasks::Tasks,
    },
    types::{AppendRequest, AppendResult, TypeConfig, epoch::Epoch},
};

/// Connections of nodes that have proved themselves.
const MAX_CONNECTIONS: usize = 512;
/// Append requests taken from one connection and not answered yet.
const MAX_APPENDS: usize = 64;
/// Before a leader is told that there is no room for its entries.
const NO_ROOM_PAUSE: Duration = Duration::from_millis(500);
/// Calls of one connection in flight.
const MAX_CALLS: usize = 256;

/// A connection of another protocol than Raft's, from a member.
pub struct IncomingStream {
    /// The member's Raft id, proved by its certificate.
    pub from: u64,
    /// The connection, after the TLS handshake.
    pub stream: PeerStream,
}

impl std::fmt::Debug for IncomingStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IncomingStream(from {})", self.from)
    }
}

/// What the cluster port needs of the node behind it.
pub(crate) trait Host: Send + Sync + 'static {
    /// Whether the disk has room for log entries.
    fn takes_entries(&self) -> bool;

    /// Whether the node is about to shut down.
    fn is_stopping(&self) -> bool;

    /// A connection from member `from` has ended.
    fn connection_ended(&self, from: u64);

    /// Answers a call that is not one of Raft's own.
    fn answer(&self, call: Call, from: u64) -> impl Future<Output = Reply> + Send;
}

/// Everything the accepting side needs.
pub(crate) struct Server<H> {
    pub(crate) identity: Identity,
    pub(crate) cluster: Cluster,
    pub(crate) host: H,
    pub(crate) directory: Arc<Directory>,
    pub(crate) tls: Arc<rustls::ServerConfig>,
    pub(crate) guests: Guests,
    pub(crate) streams: HashMap<&'static str, mpsc::Sender<IncomingStream>>,
    /// For each step of a handshake, and for an answer to be taken.
    pub(crate) step: Duration,
    pub(crate) tasks: Tasks,
    /// The connection that each peer uses now, by purpose.
    pub(crate) newest: Mutex<HashMap<(u64, u32), CancellationToken>>,
    pub(crate) snapshots: Receiver,
    /// Refusals that were logged: when, and in which words.
    pub(crate) refused: Mutex<HashMap<u64, (Instant, String)>>,
}

impl<H: Host> Server<H> {
    /// Accepts on every listener until closing.
    pub(crate) fn spawn(self, listeners: Vec<TcpListener>) {
        let server = Arc::new(self);
        let handshakes = Arc::<Handshakes>::default();
        let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        for listener in listeners {
            let accepting = Arc::clone(&server).accept(
                listener,
                Arc::clone(&handshakes),
                Arc::clone(&connections),
            );
            server.tasks.spawn_critical("cluster port", accepting);
        }
    }

    async fn accept(
        self: Arc<Self>,
        listener: TcpListener,
        handshakes: Arc<Handshakes>,
        connections: Arc<Semaphore>,
    ) {
        loop {
            match listener.accept().await {
                Ok((tcp, from)) => {
                    let (server, connections) = (Arc::clone(&self), Arc::clone(&connections));
                    let place = handshakes.enter(from.ip());
                    self.tasks.spawn_connection(async move {
                        if let Err(error) = Box::pin(server.handle(tcp, place, &connections)).await
                        {
                            tracing::debug!(%error, "a connection on the cluster port closed");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on the cluster port");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    async fn handle(
        &self,
        tcp: TcpStream,
        place: Place,
        connections: &Semaphore,
    ) -> io::Result<()> {
        tcp.set_nodelay(true)?;
        let handshake = async {
            // A peer speaks at once.
            timeout(self.step / 3, tcp.peek(&mut [0])).await??;
            timeout(self.step, guest::accept(tcp, &self.tls, &self.guests)).await?
        };
        let Some(tls) = place.hold(handshake).await? else {
            return Ok(());
        };
        let (_, session) = tls.get_ref();
        let proved = session
            .peer_certificates()
            .and_then(<[_]>::first)
            .and_then(certificate_identity);
        let from = match proved {
            Some((cluster, from)) if cluster == self.identity.cluster_id => from,
            _ => return Err(io::Error::other(PeerError::ForeignCertificate)),
        };
        let Ok(_connection) = connections.try_acquire() else {
            return Err(io::Error::other(PeerError::Overloaded));
        };
        let alpn = session.alpn_protocol().unwrap_or_default().to_vec();
        if alpn != ALPN.as_bytes() {
            return self.pass_on(from, &alpn, tls.into()).await;
        }
        let mut connection = Framed::new(tls.into(), FrameCodec);
        let greeted = timeout(self.step, self.greet(&mut connection, from)).await??;
        let Some(purpose) = greeted else {
            return Ok(());
        };
        // Before the welcome: after it the peer may connect again, and this connection must not end that newer one.
        let replaced = self.supersede(from, purpose);
        let serving = async {
            // In here, so that a failure is reported: the former connection no longer reports its end.
            timeout(self.step, self.welcome(&mut connection, from)).await??;
            match purpose {
                Purpose::Append => self.serve_append(connection).await,
                Purpose::Snapshot => self.snapshots.serve(connection, from).await,
                Purpose::Repair => self.snapshots.supply(connection, from).await,
                Purpose::Control | Purpose::Propose => self.serve_control(connection, from).await,
            }
        };
        let Some(ended) = replaced.run_until_cancelled(serving).await else {
            return Ok(());
        };
        self.host.connection_ended(from);
        ended
    }

    /// Ends the peer's former connection for the same purpose: a peer uses one at a time, so the former one is dead, and
    /// may never say so if the network swallowed its end.
    fn supersede(&self, from: u64, purpose: Purpose) -> CancellationToken {
        let token = CancellationToken::new();
        let former = lock(&self.newest).insert((from, purpose.number()), token.clone());
        former.inspect(CancellationToken::cancel);
        token
    }

    async fn pass_on(&self, from: u64, alpn: &[u8], stream: PeerStream) -> io::Result<()> {
        if !self.is_member(from) {
            tracing::warn!(
                node = from,
                "rejected a connection from a node that is not a member"
            );
            return Err(io::Error::other(PeerError::NotMember));
        }
        let owner = self
            .streams
            .iter()
            .find(|(name, _)| name.as_bytes() == alpn);
        let Some((_, owner)) = owner else {
            return Err(io::Error::other(PeerError::NoHandler(
                alpn.escape_ascii().to_string(),
            )));
        };
        timeout(self.step, owner.send(IncomingStream { from, stream }))
            .await?
            .map_err(|_| io::Error::other(PeerError::NoHandler(alpn.escape_ascii().to_string())))
    }

    /// Checks the hello; `None`: refused, and the peer has been told why.
    async fn greet(&self, connection: &mut Connection, from: u64) -> io::Result<Option<Purpose>> {
        let hello = connection
            .next()
            .await
            .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))??;
        if hello.kind != Kind::Hello {
            return Err(io::Error::other(PeerError::Expected("a hello")));
        }
        let hello = Hello::decode(hello.body).map_err(io::Error::other)?;
        if hello.inquiry {
            let report = running_report(&self.cluster, &hello).await?;
            send(connection, frame(Kind::Welcome, &report)).await?;
            return Ok(None);
        }
        let (refused, removed) = match self.fence(&hello, from) {
            Some(refusal) => refusal,
            None => match self.check(&hello, from) {
                Ok(purpose) => return Ok(Some(purpose)),
                Err(why) => (why, self.knows_as_removed(from)),
            },
        };
        self.log_refusal(from, &refused);
        let refusal = Welcome {
            refused,
            removed,
            epoch: Some(self.cluster.log.epoch().0),
            report: None,
        };
        send(connection, frame(Kind::Welcome, &refusal)).await?;
        Ok(None)
    }

    /// Why a node of another epoch is refused, and whether it is certainly no member.
    fn fence(&self, hello: &Hello, from: u64) -> Option<(String, bool)> {
        let log = &self.cluster.log;
        let is_voted_for = log.vote().is_some_and(|it| it.leader_id.node_id == from);
        let is_known = self.is_member(from) || is_voted_for;
        if fence::accepts(log.epoch(), hello.epoch.map(Epoch), is_known) {
            return None;
        }
        let is_out = !is_known && !log.awaits_epoch() && self.cluster.leader().is_some();
        Some((fence::refusal(from, is_out), is_out))
    }

    /// Whether `from` is in this node's membership, unless that is from before a recovery.
    fn is_member(&self, from: u64) -> bool {
        self.directory.contains(from) && !self.cluster.log.awaits_epoch()
    }

    /// Tells the peer that its hello was accepted.
    async fn welcome(&self, connection: &mut Connection, from: u64) -> io::Result<()> {
        send(connection, frame(Kind::Welcome, &Welcome::default())).await?;
        self.cluster.peer_is_back(from).await;
        Ok(())
    }

    /// Whether `from` is no member, and this node leads with a fresh quorum, so that it knows.
    fn knows_as_removed(&self, from: u64) -> bool {
        !self.directory.contains(from) && self.cluster.leads_with_quorum()
    }

    /// A node that was removed asks again and again: once an hour is enough.
    fn log_refusal(&self, from: u64, why: &str) {
        const HOUR: Duration = Duration::from_secs(3600);
        let now = Instant::now();
        let mut refused = lock(&self.refused);
        refused.retain(|_, (said, _)| now.duration_since(*said) < HOUR);
        let known = refused.get(&from).is_some_and(|(_, known)| known == why);
        if !known && refused.len() < MAX_CONNECTIONS {
            refused.insert(from, (now, why.to_owned()));
            tracing::warn!(node = from, "rejected a connection: {why}");
        }
    }

    fn check(&self, hello: &Hello, from: u64) -> Result<Purpose, String> {
        let own = &self.identity;
        if hello.protocol != PROTOCOL {
            return Err(format!(
                "protocol {} is not supported; this node uses protocol {PROTOCOL}",
                hello.protocol
            ));
        }
        if hello.cluster_id != own.cluster_id {
            return Err("this node belongs to another cluster".to_owned());
        }
        if hello.from != from {
            return Err(format!("the certificate belongs to node {from}"));
        }
        if hello.to != own.raft_id {
            return Err(format!("this is node {}", own.raft_id));
        }
        if self.knows_as_removed(from) {
            return Err(format!(
                "node {from} is not a member of the cluster: it was removed or replaced, and must \
                 rejoin with an empty data directory"
            ));
        }
        Purpose::of(hello.purpose).ok_or_else(|| {
            format!(
                "connection purpose {} is not supported by this node",
                hello.purpose
            )
        })
    }

    async fn serve_append(&self, mut connection: Connection) -> io::Result<()> {
        let mut session: Option<AppendSession> = None;
        loop {
            let room = session.as_ref().is_none_or(AppendSession::has_room);
            tokio::select! {
                frame = connection.next(), if room => {
                    let Some(frame) = frame.transpose()? else {
                        return Ok(());
                    };
                    if !self.host.takes_entries() {
                        // Not at once: the leader would only ask again.
                        tokio::time::sleep(NO_ROOM_PAUSE).await;
                        return Err(io::Error::other(PeerError::DiskFull));
                    }
                    take_append(&self.cluster, &mut session, frame)?;
                }
                (seq, result) = next_result(&mut session) => {
                    let (reply, goes_on) = match &result {
                        Some(Ok(result)) => (AppendReply::from(result), result.is_ok()),
                        Some(Err(why)) => (AppendReply::failed(why.clone()), false),
                        None => (AppendReply::failed("the stream ended".to_owned()), false),
                    };
                    if !goes_on {
                        session = None;
                    }
                    let frame = Frame {
                        kind: Kind::AppendReply,
                        flags: 0,
                        seq,
                        body: reply.encode_to_vec().into(),
                    };
                    timeout(self.step, send(&mut connection, frame)).await??;
                }
            }
        }
    }

    async fn serve_control(&self, mut connection: Connection, from: u64) -> io::Result<()> {
        let mut in_flight = FuturesUnordered::new();
        loop {
            tokio::select! {
                frame = connection.next(), if in_flight.len() < MAX_CALLS => {
                    let Some(frame) = frame.transpose()? else {
                        return Ok(());
                    };
                    if frame.kind != Kind::Call {
                        return Err(io::Error::other(PeerError::Expected("a call")));
                    }
                    // It learns of it when it connects again.
                    if self.knows_as_removed(from) {
                        return Err(io::Error::other(PeerError::NotMember));
                    }
                    let message = CallMessage::decode(frame.body).map_err(io::Error::other)?;
                    in_flight.push(async move { (frame.seq, self.answer(message.call, from).await) });
                }
                Some((seq, reply)) = in_flight.next() => {
                    // What is ready too goes out in the same write.
                    let sending = async {
                        let mut next = Some((seq, reply));
                        while let Some((seq, reply)) = next {
                            feed(&mut connection, reply_frame(seq, reply)).await?;
                            next = in_flight.next().now_or_never().flatten();
                        }
                        flush(&mut connection).await
                    };
                    timeout(self.step, sending).await??;
                }
            }
        }
    }

    async fn answer(&self, call: Option<Call>, from: u64) -> Reply {
        let answered = match call {
            None => Err(UNKNOWN_CALL.to_owned()),
            Some(Call::Append(append)) => self.heartbeat(append).await,
            Some(Call::Vote(vote)) => match vote.try_into() {
                Err(error) => Err(format!("{error}")),
                Ok(request) => match self.cluster.core.vote(request).await {
                    Ok(response) => Ok(Reply::Vote((&response).into())),
                    Err(error) => Err(error.to_string()),
                },
            },
            Some(Call::PreVote(vote)) => match vote.try_into() {
                Err(error) => Err(format!("{error}")),
                Ok(request) => match self.cluster.core.pre_vote(request).await {
                    Ok(response) => Ok(Reply::Vote((&response).into())),
                    Err(error) => Err(error.to_string()),
                },
            },
            Some(Call::Transfer(transfer)) => match TransferLeaderRequest::try_from(transfer) {
                Err(error) => Err(format!("{error}")),
                Ok(request)
                    if *request.to_node_id() == self.identity.raft_id
                        && self.host.is_stopping() =>
                {
                    Err("this node is stopping".to_owned())
                }
                Ok(request) => match self.cluster.core.handle_transfer_leader(request).await {
                    Ok(result) => Ok(Reply::Transfer((&result).into())),
                    Err(error) => Err(error.to_string()),
                },
            },
            Some(call) => Ok(self.host.answer(call, from).await),
        };
        answered.unwrap_or_else(Reply::Failed)
    }

    async fn heartbeat(&self, append: Append) -> Result<Reply, String> {
        let request = AppendRequest::try_from(append).map_err(|error| error.to_string())?;
        if !is_contiguous(&request) {
            return Err("the log entries are not contiguous".to_owned());
        }
        self.cluster.heard_from(request.vote.leader_id);
        let prev = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        let response = self.cluster.core.append_entries(request).await;
        let response = response.map_err(|error| error.to_string())?;
        let result: AppendResult = match response {
            AppendEntriesResponse::Success => Ok(last),
            AppendEntriesResponse::PartialSuccess(matched) => Ok(matched),
            AppendEntriesResponse::HigherVote(vote) => Err(StreamAppendError::HigherVote(vote)),
            AppendEntriesResponse::Conflict => match prev {
                // A heartbeat names what this node has acknowledged to this very leader.
                Some(prev) => {
                    self.cluster.log.set_back(prev.index);
                    Err(StreamAppendError::Conflict(prev))
                }
                None => {
                    return Err("a log conflict was reported without a previous entry".to_owned());
                }
            },
        };
        Ok(Reply::Append((&result).into()))
    }
}

fn reply_frame(seq: u64, reply: Reply) -> Frame {
    let message = ReplyMessage { reply: Some(reply) };
    Frame {
        kind: Kind::Reply,
        flags: 0,
        seq,
        body: message.encode_to_vec().into(),
    }
}

type Results =
    Pin<Box<dyn Stream<Item = Result<AppendResult, openraft::errors::Fatal<TypeConfig>>> + Send>>;

/// One session on an append connection: requests handed to openraft, answers awaited in order.
struct AppendSession {
    requests: mpsc::Sender<AppendRequest>,
    results: Results,
    /// Numbers of the requests in flight.
    in_flight: VecDeque<u64>,
}

impl AppendSession {
    fn new(core: &Core) -> Self {
        let (requests, receiver) = mpsc::channel(MAX_APPENDS);
        let input = stream::unfold(
            receiver,
            |mut receiver: mpsc::Receiver<AppendRequest>| async {
                receiver.recv().await.map(|request| (request, receiver))
            },
        );
        Self {
            requests,
            results: Box::pin(core.stream_append(Box::pin(input))),
            in_flight: VecDeque::new(),
        }
    }

    fn has_room(&self) -> bool {
        self.in_flight.len() < MAX_APPENDS
    }
}

fn take_append(
    cluster: &Cluster,
    session: &mut Option<AppendSession>,
    frame: Frame,
) -> io::Result<()> {
    if frame.kind != Kind::Append {
        return Err(io::Error::other(PeerError::Expected("an append")));
    }
    let message = Append::decode(frame.body).map_err(io::Error::other)?;
    let request = AppendRequest::try_from(message).map_err(io::Error::other)?;
    if !is_contiguous(&request) {
        return Err(io::Error::other(PeerError::Expected("contiguous entries")));
    }
    cluster.heard_from(request.vote.leader_id);
    if frame.flags & FIRST != 0 {
        *session = Some(AppendSession::new(&cluster.core));
    }
    // No session: requests that were on their way when the last one ended; the dialing side knows.
    if let Some(session) = session {
        session.in_flight.push_back(frame.seq);
        session
            .requests
            .try_send(request)
            .map_err(|_| io::Error::other(PeerError::Overloaded))?;
    }
    Ok(())
}

/// Waits for the next reply and its sequence number. Pending while no request is in flight.
async fn next_result(
    session: &mut Option<AppendSession>,
) -> (u64, Option<Result<AppendResult, String>>) {
    let Some(session) = session else {
        return std::future::pending().await;
    };
    let Some(seq) = session.in_flight.front().copied() else {
        return std::future::pending().await;
    };
    let result = session.results.next().await;
    session.in_flight.pop_front();
    (
        seq,
        result.map(|result| result.map_err(|fatal| fatal.to_string())),
    )
}
