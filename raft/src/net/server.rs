//! The accepting side of the cluster port.
//!
//! In: TCP connections. Out: Raft messages passed to openraft, and their responses; connections of
//! other protocols passed to their handler by ALPN name.
//!
//! Invariants
//! - No frame is read from a peer before TLS has authenticated it as a node of this cluster.
//!   Guests, such as DR secondaries (`guest.rs`), never reach Raft.
//! - Handshakes, connections and calls in flight are bounded; a connection of another protocol
//!   counts only until its handler has it. Each step of a handshake, and each write of a response,
//!   has a timeout. Unauthenticated clients hold nothing but handshake permits, which
//!   `handshakes.rs` evicts for newer connections.
//! - This crate's own protocol is accepted from every node with a certificate of the cluster, even
//!   one that this node does not know *yet*: a node that is behind must not refuse a leader that
//!   was elected without it. Only a leader that a quorum has confirmed within an election timeout
//!   knows the membership for certain, and it refuses non-members. Connections of other protocols
//!   are accepted from known members only.
//! - After a quorum recovery, every recovered node refuses the members that were left out
//!   (`epoch_check.rs`). They can still fetch its recovery report (`recovery.rs`).

use std::{
    collections::{HashMap, VecDeque},
    io,
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, Stream, StreamExt, stream, stream::FuturesUnordered};
use openraft::{
    EntryPayload,
    errors::RaftError,
    raft::{AppendError, TransferLeaderRequest},
};
use parking_lot::Mutex;
use prost::Message;
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_util::{codec::Framed, sync::CancellationToken};

use super::{
    directory::PeerDirectory,
    divergence, epoch_check,
    frame::{FLAG_SESSION_START, Frame, FrameCodec, FrameKind},
    guest::{self, SharedGuestProtocol},
    handshakes::{HandshakeLimiter, HandshakePermit},
    peer::{
        ALPN, PeerConnection, PeerStream, buffer_frame, certificate_identity, flush, message_frame,
        send_frame,
    },
    recovery::running_node_recovery_report,
    snapshot::SnapshotReceiver,
    wire::{
        AppendCall, AppendReply, ConnectionPurpose, Hello, HelloReply, PROTOCOL, PeerCall,
        PeerCallMessage, PeerReply, PeerReplyMessage, UNKNOWN_CALL_MESSAGE, is_contiguous,
    },
};
use crate::{
    disk::{
        identity::RaftIdentity,
        state::{OpenraftHandle, RaftState},
    },
    net::{apply_backlog, cluster::ClusterHandle, error::PeerError},
    process::{
        metrics::instruments,
        runtime::{Instant, TcpListener, TcpStream},
        tasks::TaskSupervisor,
    },
    types::{
        AppendRequest, AppendResult, Fatal, TypeConfig, epoch::Epoch, error::error_chain,
        proto::ProtoError,
    },
};

/// Maximum number of authenticated connections, and of nodes whose rejection is remembered.
const MAX_CONNECTIONS: usize = 512;
/// Maximum number of append requests in flight on one connection.
const MAX_IN_FLIGHT_APPENDS: usize = 64;
/// Delay before an append is rejected because the disk is full.
const DISK_FULL_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of calls in flight on one connection.
const MAX_IN_FLIGHT_CALLS: usize = 256;

/// A connection from a member for a protocol other than Raft's.
pub struct IncomingStream {
    /// The member's Raft ID, from its certificate.
    pub from: u64,
    /// The connection, after the TLS handshake.
    pub stream: PeerStream,
}

impl std::fmt::Debug for IncomingStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IncomingStream(from {})", self.from)
    }
}

/// The cluster port's interface to the rest of the node.
pub(crate) trait ClusterPortHandler: Send + Sync + 'static {
    /// Whether the disk has space for log entries.
    fn has_space_for_entries(&self) -> bool;

    /// Whether the node is about to shut down.
    fn is_stopping(&self) -> bool;

    /// Called when a connection from member `from` has closed.
    fn connection_ended(&self, from: u64);

    /// Handles a call that is not one of Raft's own.
    fn handle_call(&self, call: PeerCall, from: u64) -> impl Future<Output = PeerReply> + Send;
}

/// Accepts and serves connections on the cluster port.
pub(crate) struct ClusterPortServer<H> {
    pub(crate) identity: RaftIdentity,
    pub(crate) cluster: ClusterHandle,
    pub(crate) handler: H,
    pub(crate) directory: Arc<PeerDirectory>,
    pub(crate) tls: Arc<rustls::ServerConfig>,
    pub(crate) guest_protocol: SharedGuestProtocol,
    /// The handlers of other protocols, by ALPN name.
    pub(crate) stream_handlers: HashMap<&'static str, mpsc::Sender<IncomingStream>>,
    /// Timeout of each step of a handshake, and of sending a response.
    pub(crate) step_timeout: Duration,
    pub(crate) tasks: TaskSupervisor,
    /// The tokens that cancel each peer's current connections, by Raft ID and connection purpose.
    pub(crate) current_connections: Mutex<HashMap<(u64, u32), CancellationToken>>,
    pub(crate) snapshot_receiver: SnapshotReceiver,
    /// The last logged rejection of each node, by Raft ID.
    pub(crate) logged_rejections: Mutex<HashMap<u64, LoggedRejection>>,
    /// When a failed TLS handshake was last logged.
    pub(crate) tls_failure_logged_at: Mutex<Option<Instant>>,
}

/// A rejection that is not logged again for an hour.
pub(crate) struct LoggedRejection {
    logged_at: Instant,
    reason: String,
}

impl<H: ClusterPortHandler> ClusterPortServer<H> {
    /// Spawns a task for each listener that accepts connections until the node shuts down.
    pub(crate) fn spawn(self, listeners: Vec<TcpListener>) {
        let server = Arc::new(self);
        let handshakes = Arc::<HandshakeLimiter>::default();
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
        handshakes: Arc<HandshakeLimiter>,
        connections: Arc<Semaphore>,
    ) {
        loop {
            match listener.accept().await {
                Ok((tcp, from)) => {
                    let server = Arc::clone(&self);
                    let connections = Arc::clone(&connections);
                    let permit = handshakes.acquire(from.ip());
                    self.tasks.spawn_connection(async move {
                        if let Err(error) =
                            Box::pin(server.handle_connection(tcp, from.ip(), permit, &connections))
                                .await
                        {
                            let error = error_chain(&error);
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

    async fn handle_connection(
        &self,
        tcp: TcpStream,
        client: IpAddr,
        permit: HandshakePermit,
        connections: &Semaphore,
    ) -> io::Result<()> {
        tcp.set_nodelay(true)?;
        let handshake = async {
            // A node sends its TLS ClientHello at once, so a silent client gets a shorter timeout.
            timeout(self.step_timeout / 3, tcp.peek(&mut [0])).await??;
            timeout(
                self.step_timeout,
                guest::accept(tcp, &self.tls, &self.guest_protocol),
            )
            .await?
            .inspect_err(|error| self.log_tls_failure(client, error))
        };
        let Some(tls) = permit.run(handshake).await? else {
            return Ok(());
        };

        let (_, session) = tls.get_ref();
        let peer_identity = session
            .peer_certificates()
            .and_then(<[_]>::first)
            .and_then(certificate_identity);
        let from = match peer_identity {
            Some((cluster, from)) if cluster == self.identity.cluster_id => from,
            _ => return Err(io::Error::other(PeerError::ForeignCertificate)),
        };
        let Ok(_connection_permit) = connections.try_acquire() else {
            return Err(io::Error::other(PeerError::Overloaded));
        };

        let alpn = session.alpn_protocol().unwrap_or_default().to_vec();
        if alpn != ALPN.as_bytes() {
            return self.dispatch_other_protocol(from, &alpn, tls.into()).await;
        }

        let mut connection = Framed::new(tls.into(), FrameCodec);
        let accepted_purpose =
            timeout(self.step_timeout, self.read_hello(&mut connection, from)).await??;
        let Some(purpose) = accepted_purpose else {
            return Ok(());
        };

        // This must precede the reply to the hello: after it the peer may reconnect, and this
        // connection must not cancel that newer one.
        let replaced = self.replace_connection(from, purpose);
        let serving = async {
            // Inside `serving`, so that a failure reaches `connection_ended`: the replaced
            // connection no longer reports its own end.
            timeout(self.step_timeout, self.accept_hello(&mut connection, from)).await??;
            match purpose {
                ConnectionPurpose::Append => self.serve_append(connection).await,
                ConnectionPurpose::Snapshot => self.snapshot_receiver.serve(connection, from).await,
                ConnectionPurpose::Repair => {
                    self.snapshot_receiver.serve_repair(connection, from).await
                }
                ConnectionPurpose::Control | ConnectionPurpose::Propose => {
                    self.serve_control(connection, from).await
                }
            }
        };
        let Some(result) = replaced.run_until_cancelled(serving).await else {
            return Ok(());
        };
        self.handler.connection_ended(from);
        result
    }

    /// Cancels the peer's previous connection for the same purpose. A peer uses one at a time, so
    /// the previous one is dead, although this node may never notice if its FIN or RST was lost.
    fn replace_connection(&self, from: u64, purpose: ConnectionPurpose) -> CancellationToken {
        let token = CancellationToken::new();
        let previous = self
            .current_connections
            .lock()
            .insert((from, purpose.to_u32()), token.clone());
        previous.inspect(CancellationToken::cancel);
        token
    }

    /// Passes a connection of another protocol to its handler.
    async fn dispatch_other_protocol(
        &self,
        from: u64,
        alpn: &[u8],
        stream: PeerStream,
    ) -> io::Result<()> {
        if !self.is_member(from) {
            tracing::warn!(
                node = from,
                "rejected a connection from a node that is not a member"
            );
            return Err(io::Error::other(PeerError::NotMember));
        }
        let handler = self
            .stream_handlers
            .iter()
            .find(|(name, _)| name.as_bytes() == alpn);
        let Some((_, handler)) = handler else {
            return Err(io::Error::other(PeerError::NoHandler(
                alpn.escape_ascii().to_string(),
            )));
        };
        timeout(
            self.step_timeout,
            handler.send(IncomingStream { from, stream }),
        )
        .await?
        .map_err(|_| io::Error::other(PeerError::NoHandler(alpn.escape_ascii().to_string())))
    }

    /// Reads and checks the hello. Returns `None` if the connection was refused and the peer has
    /// been told why, or if the hello only requested this node's recovery report.
    async fn read_hello(
        &self,
        connection: &mut PeerConnection,
        from: u64,
    ) -> io::Result<Option<ConnectionPurpose>> {
        let hello = connection
            .next()
            .await
            .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))??;
        if hello.kind != FrameKind::Hello {
            return Err(io::Error::other(PeerError::UnexpectedMessage("a hello")));
        }
        let hello = Hello::decode(hello.body).map_err(io::Error::other)?;

        if hello.inquiry {
            let report = running_node_recovery_report(&self.cluster, &hello).await?;
            send_frame(connection, message_frame(FrameKind::Welcome, &report)).await?;
            return Ok(None);
        }

        let Rejection { reason, is_removed } = match self.check_epoch(&hello, from) {
            Some(rejection) => rejection,
            None => match self.validate_hello(&hello, from) {
                Ok(purpose) => {
                    self.directory.set_discovered(from, &hello.cluster_addr);
                    return Ok(Some(purpose));
                }
                Err(error) => Rejection {
                    reason: error.to_string(),
                    is_removed: self.is_known_removed(from),
                },
            },
        };

        self.log_rejection(from, &reason);
        let refusal = HelloReply {
            refused: reason,
            removed: is_removed,
            epoch: Some(self.cluster.log.epoch().0),
            report: None,
        };
        send_frame(connection, message_frame(FrameKind::Welcome, &refusal)).await?;
        Ok(None)
    }

    /// Returns a rejection if the peer's epoch is not acceptable.
    fn check_epoch(&self, hello: &Hello, from: u64) -> Option<Rejection> {
        let log = &self.cluster.log;
        let is_voted_for = log
            .vote()
            .is_some_and(|vote| vote.leader_id.node_id == from);
        let is_known = self.is_member(from) || is_voted_for;
        if epoch_check::accepts_peer_epoch(log.epoch(), hello.epoch.map(Epoch), is_known) {
            return None;
        }
        let is_removed =
            !is_known && !log.awaits_recovered_membership() && self.cluster.leader().is_some();
        Some(Rejection {
            reason: epoch_check::rejection_message(from, is_removed),
            is_removed,
        })
    }

    /// Whether `from` is in this node's membership. A membership from before a recovery does not
    /// count.
    fn is_member(&self, from: u64) -> bool {
        self.directory.contains(from) && !self.cluster.log.awaits_recovered_membership()
    }

    /// Tells the peer that its hello was accepted. Since the peer is evidently up, a leader retries
    /// replication to it at once.
    async fn accept_hello(&self, connection: &mut PeerConnection, from: u64) -> io::Result<()> {
        send_frame(
            connection,
            message_frame(FrameKind::Welcome, &HelloReply::default()),
        )
        .await?;
        self.cluster.reset_backoff(from).await;
        Ok(())
    }

    /// Whether `from` is certainly not a member. Only a leader that a quorum has recently confirmed
    /// can know that.
    fn is_known_removed(&self, from: u64) -> bool {
        !self.directory.contains(from) && self.cluster.is_leading_with_quorum()
    }

    /// Logs at a bounded rate. A disconnect, as by a TCP health check, is not a failure.
    fn log_tls_failure(&self, client: IpAddr, error: &io::Error) {
        const PAUSE: Duration = Duration::from_secs(10);
        if !error
            .get_ref()
            .is_some_and(|cause| cause.is::<rustls::Error>())
        {
            return;
        }
        let now = Instant::now();
        let mut logged_at = self.tls_failure_logged_at.lock();
        if logged_at.is_none_or(|logged_at| now.duration_since(logged_at) >= PAUSE) {
            *logged_at = Some(now);
            tracing::info!(%client, "a handshake on the cluster port failed: {error}");
        }
    }

    /// Logs a rejection at most once an hour for each node and reason, since a removed node keeps
    /// reconnecting.
    fn log_rejection(&self, from: u64, reason: &str) {
        const HOUR: Duration = Duration::from_secs(3600);
        let now = Instant::now();
        let mut rejections = self.logged_rejections.lock();
        rejections.retain(|_, rejection| now.duration_since(rejection.logged_at) < HOUR);
        let already_logged = rejections
            .get(&from)
            .is_some_and(|rejection| rejection.reason == reason);
        if !already_logged && rejections.len() < MAX_CONNECTIONS {
            let rejection = LoggedRejection {
                logged_at: now,
                reason: reason.to_owned(),
            };
            rejections.insert(from, rejection);
            tracing::warn!(node = from, "rejected a connection: {reason}");
        }
    }

    fn validate_hello(&self, hello: &Hello, from: u64) -> Result<ConnectionPurpose, HelloError> {
        let identity = &self.identity;
        if hello.protocol != PROTOCOL {
            return Err(HelloError::UnsupportedProtocol(hello.protocol));
        }
        if hello.cluster_id != identity.cluster_id {
            return Err(HelloError::OtherCluster);
        }
        if hello.from != from {
            return Err(HelloError::WrongSender { certified_id: from });
        }
        if hello.to != identity.raft_id {
            return Err(HelloError::WrongRecipient {
                own_id: identity.raft_id,
            });
        }

        if self.is_known_removed(from) {
            return Err(HelloError::Removed(from));
        }
        ConnectionPurpose::from_u32(hello.purpose)
            .ok_or(HelloError::UnsupportedPurpose(hello.purpose))
    }

    async fn serve_append(&self, mut connection: PeerConnection) -> io::Result<()> {
        // The leader reconnects when its entries get no response, and may begin with older ones.
        self.wait_for_disk().await?;
        let mut session: Option<AppendServerSession> = None;
        loop {
            let has_capacity = session
                .as_ref()
                .is_none_or(AppendServerSession::has_capacity);
            let next_frame = async {
                apply_backlog::wait_for_apply(&self.cluster).await;
                connection.next().await
            };
            tokio::select! {
                frame = next_frame, if has_capacity => {
                    let Some(frame) = frame.transpose()? else {
                        return Ok(());
                    };

                    let request = decode_append(&frame)?;
                    if !self.handler.has_space_for_entries()
                        && has_new_commands(&self.cluster, &request)
                    {
                        // Delayed, since the leader would retry immediately.
                        tokio::time::sleep(DISK_FULL_DELAY).await;
                        return Err(io::Error::other(PeerError::DiskFull));
                    }

                    let state = &self.snapshot_receiver.state;
                    submit_append(&self.cluster, state, &mut session, &frame, request)?;
                }
                (seq, result) = next_append_result(&mut session) => {
                    let (reply, should_continue) = match &result {
                        Some(Ok(result)) => (AppendReply::from(result), result.is_ok()),
                        Some(Err(fatal)) => (AppendReply::failed(fatal.to_string()), false),
                        None => (AppendReply::failed("the stream ended".to_owned()), false),
                    };
                    if !should_continue {
                        session = None;
                    }

                    let frame = Frame {
                        kind: FrameKind::AppendReply,
                        flags: 0,
                        seq,
                        body: reply.encode_to_vec().into(),
                    };
                    timeout(self.step_timeout, send_frame(&mut connection, frame)).await??;
                }
            }
        }
    }

    async fn serve_control(&self, mut connection: PeerConnection, from: u64) -> io::Result<()> {
        let mut in_flight = FuturesUnordered::new();
        loop {
            tokio::select! {
                frame = connection.next(), if in_flight.len() < MAX_IN_FLIGHT_CALLS => {
                    let Some(frame) = frame.transpose()? else {
                        return Ok(());
                    };

                    if frame.kind != FrameKind::Call {
                        return Err(io::Error::other(PeerError::UnexpectedMessage("a call")));
                    }
                    // The peer learns of its removal when it reconnects.
                    if self.is_known_removed(from) {
                        return Err(io::Error::other(PeerError::NotMember));
                    }

                    let message = PeerCallMessage::decode(frame.body).map_err(io::Error::other)?;
                    in_flight.push(async move { (frame.seq, self.handle_call(message.call, from).await) });
                }
                Some((seq, reply)) = in_flight.next() => {
                    // Other responses that are ready go out in the same write.
                    let sending = async {
                        let mut next = Some((seq, reply));
                        while let Some((seq, reply)) = next {
                            buffer_frame(&mut connection, reply_frame(seq, reply)).await?;
                            next = in_flight.next().now_or_never().flatten();
                        }
                        flush(&mut connection).await
                    };
                    timeout(self.step_timeout, sending).await??;
                }
            }
        }
    }

    async fn handle_call(&self, call: Option<PeerCall>, from: u64) -> PeerReply {
        let outcome = self.try_handle_call(call, from).await;
        outcome.unwrap_or_else(|error| PeerReply::Failed(error.to_string()))
    }

    async fn try_handle_call(
        &self,
        call: Option<PeerCall>,
        from: u64,
    ) -> Result<PeerReply, RaftCallError> {
        let openraft_handle = &self.cluster.openraft_handle;
        let received_at = Instant::now();
        match call {
            None => Err(RaftCallError::UnknownCall),
            Some(PeerCall::Append(append)) => {
                let reply = self.handle_heartbeat(append).await?;
                instruments().handle_heartbeat.record(received_at.elapsed());
                Ok(reply)
            }
            Some(PeerCall::Vote(vote)) => {
                let request = vote.into_request(self.cluster.log.vote())?;
                let response = openraft_handle.vote(request).await?;
                instruments().handle_vote.record(received_at.elapsed());
                Ok(PeerReply::Vote((&response).into()))
            }
            Some(PeerCall::PreVote(vote)) => {
                let response = openraft_handle.pre_vote(vote.into_request(None)?).await?;
                Ok(PeerReply::Vote((&response).into()))
            }
            Some(PeerCall::Transfer(transfer)) => {
                let request = TransferLeaderRequest::try_from(transfer)?;
                if *request.to_node_id() == self.identity.raft_id && self.handler.is_stopping() {
                    return Err(RaftCallError::Stopping);
                }
                let result = openraft_handle.handle_transfer_leader(request).await?;
                Ok(PeerReply::Transfer((&result).into()))
            }
            Some(call) => Ok(self.handler.handle_call(call, from).await),
        }
    }

    async fn handle_heartbeat(&self, append: AppendCall) -> Result<PeerReply, RaftCallError> {
        let request = AppendRequest::try_from(append)?;
        if !is_contiguous(&request) {
            return Err(RaftCallError::NotContiguous);
        }

        self.cluster.record_contact_from(request.vote.leader_id);
        let result = self.cluster.openraft_handle.append_entries(request).await?;
        // A heartbeat refers to an entry that this node has acknowledged to the same leader, so a
        // conflict means that this node's disk has lost that entry. That is fatal to this node.
        if let Err(AppendError::Conflict { log_id, hint: _ }) = &result {
            self.cluster.log.mark_entries_lost(log_id.index);
        }
        if result.is_ok() {
            self.wait_for_disk().await?;
        }
        Ok(PeerReply::Append((&result).into()))
    }

    /// Waits until all entries of the log are durable. A node whose disk hangs must appear silent,
    /// so that the leader does not count on it for a quorum. openraft waits only for the entries
    /// that a request refers to.
    async fn wait_for_disk(&self) -> io::Result<()> {
        let last_index = self.cluster.log.last_log_id().map_or(0, |id| id.index);
        self.cluster.log.wait_durable(last_index).await
    }
}

/// What is wrong with a peer's hello. The message is sent to the peer.
#[derive(Debug, thiserror::Error)]
enum HelloError {
    #[error("protocol {0} is not supported; this node uses protocol {PROTOCOL}")]
    UnsupportedProtocol(u32),
    #[error("this node belongs to another cluster")]
    OtherCluster,
    #[error("the certificate belongs to node {certified_id}")]
    WrongSender { certified_id: u64 },
    #[error("this is node {own_id}")]
    WrongRecipient { own_id: u64 },
    #[error(
        "node {0} is not a member of the cluster: it was removed or replaced, and must rejoin \
         with an empty data directory"
    )]
    Removed(u64),
    #[error("connection purpose {0} is not supported by this node")]
    UnsupportedPurpose(u32),
}

/// Why one of Raft's own calls failed. The message is sent to the peer.
#[derive(Debug, thiserror::Error)]
enum RaftCallError {
    #[error("{UNKNOWN_CALL_MESSAGE}")]
    UnknownCall,
    #[error(transparent)]
    Malformed(#[from] ProtoError),
    #[error("the log entries are not contiguous")]
    NotContiguous,
    #[error("this node is stopping")]
    Stopping,
    #[error("the log cannot be written: {0}")]
    Log(#[from] io::Error),
    #[error(transparent)]
    Raft(#[from] RaftError<TypeConfig>),
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// Why a peer's hello is refused.
struct Rejection {
    reason: String,
    /// The peer is certainly not a member.
    is_removed: bool,
}

fn reply_frame(seq: u64, reply: PeerReply) -> Frame {
    let message = PeerReplyMessage { reply: Some(reply) };
    Frame {
        kind: FrameKind::Reply,
        flags: 0,
        seq,
        body: message.encode_to_vec().into(),
    }
}

type AppendResultStream = Pin<Box<dyn Stream<Item = Result<AppendResult, Fatal>> + Send>>;

/// One session on an append connection: passes requests to openraft, and awaits the responses in
/// order.
struct AppendServerSession {
    requests: mpsc::Sender<AppendRequest>,
    results: AppendResultStream,
    /// The sequence number and arrival time of each request in flight.
    in_flight: VecDeque<(u64, Instant)>,
}

impl AppendServerSession {
    fn new(raft_handle: &OpenraftHandle) -> Self {
        let (requests, receiver) = mpsc::channel(MAX_IN_FLIGHT_APPENDS);
        let input = stream::unfold(
            receiver,
            |mut receiver: mpsc::Receiver<AppendRequest>| async {
                receiver.recv().await.map(|request| (request, receiver))
            },
        );
        Self {
            requests,
            results: Box::pin(raft_handle.stream_append(Box::pin(input))),
            in_flight: VecDeque::new(),
        }
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < MAX_IN_FLIGHT_APPENDS
    }
}

fn decode_append(frame: &Frame) -> io::Result<AppendRequest> {
    if frame.kind != FrameKind::Append {
        return Err(io::Error::other(PeerError::UnexpectedMessage("an append")));
    }
    let message = AppendCall::decode(frame.body.clone()).map_err(io::Error::other)?;
    let request = AppendRequest::try_from(message).map_err(io::Error::other)?;
    if !is_contiguous(&request) {
        return Err(io::Error::other(PeerError::UnexpectedMessage(
            "contiguous entries",
        )));
    }
    Ok(request)
}

/// A full disk refuses only commands that extend the log. A new leader serves no reads until its
/// first, empty entry is committed, and resends old entries to find where the logs match.
fn has_new_commands(cluster: &ClusterHandle, request: &AppendRequest) -> bool {
    let last_index = cluster.log.last_log_id().map_or(0, |id| id.index);
    request.entries.iter().any(|entry| {
        entry.log_id.index > last_index && matches!(entry.payload, EntryPayload::Normal(_))
    })
}

/// Passes `request` to the current session, or to a new one if its `frame` starts one.
fn submit_append(
    cluster: &ClusterHandle,
    state: &RaftState,
    session: &mut Option<AppendServerSession>,
    frame: &Frame,
    request: AppendRequest,
) -> io::Result<()> {
    let entries = request.entries.iter().map(|entry| entry.log_id);
    let log_ids = entries.chain(request.prev_log_id);
    divergence::check(&cluster.log, state, request.vote.leader_id, log_ids)?;

    cluster.record_contact_from(request.vote.leader_id);
    if frame.flags & FLAG_SESSION_START != 0 {
        *session = Some(AppendServerSession::new(&cluster.openraft_handle));
    }
    // Without a session, the request was in flight when the last session ended, and the dialing
    // side expects no response.
    if let Some(session) = session {
        session.in_flight.push_back((frame.seq, Instant::now()));
        session
            .requests
            .try_send(request)
            .map_err(|_| io::Error::other(PeerError::Overloaded))?;
    }
    Ok(())
}

/// Waits for the next reply and its sequence number. Pending while no request is in flight.
async fn next_append_result(
    session: &mut Option<AppendServerSession>,
) -> (u64, Option<Result<AppendResult, Fatal>>) {
    let Some(session) = session else {
        return std::future::pending().await;
    };
    let Some((seq, received_at)) = session.in_flight.front().copied() else {
        return std::future::pending().await;
    };
    let result = session.results.next().await;
    session.in_flight.pop_front();
    instruments().handle_append.record(received_at.elapsed());
    (seq, result)
}
