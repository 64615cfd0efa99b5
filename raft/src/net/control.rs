//! A connection for calls to one member, dialing side: many concurrent calls, each with its own
//! deadline.
//!
//! In: calls. Out: responses, matched by sequence number, in any order.
//!
//! Invariants
//! - This layer never sends a call twice.
//! - If calls are pending and nothing arrives for [`ControlLink::response_timeout`], counted from
//!   the oldest call or the last response, the connection is closed. Otherwise calls would be sent
//!   on a half-open connection, and lost, for minutes.

use std::{io, sync::Arc, time::Duration};

use futures_sink::Sink;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    frame::{Frame, FrameKind},
    peer::{Dialer, buffer_frame, flush},
    wire::{ConnectionPurpose, PeerCall, PeerCallMessage, PeerReply, PeerReplyMessage},
};
use crate::{
    net::{
        error::PeerError,
        role::{RaftRole, dial_leader},
    },
    process::IdMap,
    types::error::{DialError, error_chain},
};

/// Maximum number of queued calls on one connection, and also of calls in flight.
const MAX_CALLS: usize = 256;
/// No more calls are added to a write that has reached this size: responses are not read during a
/// write, and a write has a timeout.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// Why a call got no response. The peer may have executed it, unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerCallError {
    /// The call was not sent. All calls that waited for the connection share the cause.
    #[error("no connection")]
    Unreachable(#[source] Arc<DialError>),
    #[error("too many calls are waiting for this node; the call was not sent")]
    Busy,
    #[error("the call timed out")]
    TimedOut,
    #[error("the connection was lost")]
    ConnectionLost,
}

type PendingCall = (PeerCall, oneshot::Sender<Result<PeerReply, PeerCallError>>);

/// The connection to one member for one purpose: control messages, or forwarded commands. It is
/// dialed on demand.
pub(crate) struct ControlLink {
    peer_id: u64,
    purpose: ConnectionPurpose,
    dialer: Arc<Dialer>,
    /// How long the peer may be silent while calls are pending.
    response_timeout: Duration,
    closing: CancellationToken,
    role: watch::Receiver<RaftRole>,
    calls: Mutex<Option<mpsc::Sender<PendingCall>>>,
    /// Whether the last connection attempt failed, so that a failure is logged once and not ten
    /// times a second.
    last_dial_failed: Arc<Mutex<bool>>,
}

impl ControlLink {
    pub(crate) fn new(
        id: u64,
        purpose: ConnectionPurpose,
        dialer: Arc<Dialer>,
        response_timeout: Duration,
        closing: CancellationToken,
        role: watch::Receiver<RaftRole>,
    ) -> Self {
        Self {
            peer_id: id,
            purpose,
            dialer,
            response_timeout,
            closing,
            role,
            calls: Mutex::default(),
            last_dial_failed: Arc::default(),
        }
    }

    /// Sends `call` and waits up to `call_timeout` for its response.
    pub(crate) async fn call(
        &self,
        call: PeerCall,
        call_timeout: Duration,
    ) -> Result<PeerReply, PeerCallError> {
        let (tx, rx) = oneshot::channel();
        self.call_queue()
            .try_send((call, tx))
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => PeerCallError::Busy,
                mpsc::error::TrySendError::Closed(_) => PeerCallError::ConnectionLost,
            })?;
        match timeout(call_timeout, rx).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(PeerCallError::ConnectionLost),
            Err(_) => Err(PeerCallError::TimedOut),
        }
    }

    /// The queue of the connection's task, which is spawned if it is not running.
    fn call_queue(&self) -> mpsc::Sender<PendingCall> {
        let mut calls = self.calls.lock();
        if let Some(sender) = calls.as_ref().filter(|sender| !sender.is_closed()) {
            return sender.clone();
        }
        let (sender, receiver) = mpsc::channel(MAX_CALLS);
        let connection = ControlConnection {
            peer_id: self.peer_id,
            purpose: self.purpose,
            dialer: Arc::clone(&self.dialer),
            response_timeout: self.response_timeout,
            role: self.role.clone(),
            last_dial_failed: Arc::clone(&self.last_dial_failed),
        };
        let closing = self.closing.clone();
        tokio::spawn(async move { closing.run_until_cancelled(connection.run(receiver)).await });
        calls.insert(sender).clone()
    }
}

/// The task that dials and runs one connection of a [`ControlLink`].
struct ControlConnection {
    peer_id: u64,
    purpose: ConnectionPurpose,
    dialer: Arc<Dialer>,
    response_timeout: Duration,
    role: watch::Receiver<RaftRole>,
    last_dial_failed: Arc<Mutex<bool>>,
}

impl ControlConnection {
    async fn run(self, mut calls: mpsc::Receiver<PendingCall>) {
        let opened = match self.purpose {
            // Commands are forwarded only to the leader, so dialing stops when the peer is no
            // longer the leader.
            ConnectionPurpose::Propose => {
                let opening = self.dialer.open_raft_connection(self.peer_id, self.purpose);
                dial_leader(self.role.clone(), self.peer_id, opening).await
            }
            ConnectionPurpose::Append
            | ConnectionPurpose::Control
            | ConnectionPurpose::Snapshot
            | ConnectionPurpose::Repair => {
                self.dialer
                    .open_raft_connection(self.peer_id, self.purpose)
                    .await
            }
        };

        let connection = match opened {
            Ok(connection) => connection,
            Err(error) => {
                let reason = error_chain(&error);
                if !std::mem::replace(&mut *self.last_dial_failed.lock(), true) {
                    tracing::warn!(node = self.peer_id, "no connection to a member: {reason}");
                }
                let error = Arc::new(error);
                calls.close();
                while let Some((_, tx)) = calls.recv().await {
                    // The caller may have given up waiting.
                    drop(tx.send(Err(PeerCallError::Unreachable(Arc::clone(&error)))));
                }
                return;
            }
        };

        if std::mem::replace(&mut *self.last_dial_failed.lock(), false) {
            tracing::info!(node = self.peer_id, "reconnected to a member");
        }
        if let Err(error) = self.serve(connection, &mut calls).await {
            tracing::debug!(node = self.peer_id, %error, "a control connection closed");
        }
    }

    async fn serve(
        &self,
        mut connection: impl Stream<Item = io::Result<Frame>> + Sink<Frame, Error = io::Error> + Unpin,
        calls: &mut mpsc::Receiver<PendingCall>,
    ) -> io::Result<()> {
        let mut in_flight: IdMap<oneshot::Sender<Result<PeerReply, PeerCallError>>> =
            IdMap::default();
        let mut seq = 0u64;
        // Start of the current wait for a response. A caller that gives up does not reset it.
        let mut waiting_since: Option<Instant> = None;

        loop {
            let deadline = waiting_since.map(|since| since + self.response_timeout);
            in_flight.retain(|_, tx| !tx.is_closed());
            tokio::select! {
                // Responses first: one that arrived during a long write proves that the peer is
                // alive.
                biased;
                frame = connection.next() => {
                    let Some(frame) = frame.transpose()? else {
                        return Ok(());
                    };
                    let (seq, reply) = decode_reply(frame)?;
                    if let Some(tx) = in_flight.remove(&seq) {
                        // The caller may have given up waiting.
                        drop(tx.send(Ok(reply)));
                    }
                    waiting_since = if in_flight.is_empty() {
                        None
                    } else {
                        Some(Instant::now())
                    };
                }
                call = calls.recv(), if in_flight.len() < MAX_CALLS => {
                    let Some(mut next) = call else {
                        return Ok(());
                    };
                    waiting_since.get_or_insert_with(Instant::now);
                    // Calls that are already queued go out in the same write.
                    let sending = async {
                        let mut bytes = 0;
                        loop {
                            let (call, tx) = next;
                            seq += 1;
                            in_flight.insert(seq, tx);
                            let frame = call_frame(seq, call);
                            bytes += frame.body.len();
                            buffer_frame(&mut connection, frame).await?;
                            if in_flight.len() >= MAX_CALLS || bytes >= MAX_WRITE_BYTES {
                                break;
                            }
                            match calls.try_recv() {
                                Ok(queued) => next = queued,
                                Err(_) => break,
                            }
                        }
                        flush(&mut connection).await
                    };
                    timeout(self.response_timeout, sending)
                        .await
                        .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
                }
                () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    return Err(io::Error::from(io::ErrorKind::TimedOut));
                }
            }
        }
    }
}

fn call_frame(seq: u64, call: PeerCall) -> Frame {
    let message = PeerCallMessage { call: Some(call) };
    Frame {
        kind: FrameKind::Call,
        flags: 0,
        seq,
        body: message.encode_to_vec().into(),
    }
}

fn decode_reply(frame: Frame) -> io::Result<(u64, PeerReply)> {
    if frame.kind != FrameKind::Reply {
        return Err(io::Error::other(PeerError::UnexpectedMessage("a reply")));
    }
    let message = PeerReplyMessage::decode(frame.body).map_err(io::Error::other)?;
    // `None` is a response type that this version does not know.
    let reply = message
        .reply
        .unwrap_or_else(|| PeerReply::Failed("a response of an unknown type".to_owned()));
    Ok((frame.seq, reply))
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;
    use tokio_util::codec::Framed;

    use super::*;
    use crate::{
        disk::identity::RaftIdentity,
        net::{PeerDirectory, ProposeCall, frame::FrameCodec},
    };

    const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    type ReplyReceiver = oneshot::Receiver<Result<PeerReply, PeerCallError>>;

    /// A connection on which the test acts as the peer.
    struct TestConnection {
        calls: mpsc::Sender<PendingCall>,
        peer: Framed<DuplexStream, FrameCodec>,
        serving: tokio::task::JoinHandle<io::Result<()>>,
    }

    impl TestConnection {
        fn new() -> Self {
            let (ours, theirs) = tokio::io::duplex(64 << 10);
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            let tls = rustls::ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(rustls::RootCertStore::empty())
                .with_no_client_auth();
            let identity = RaftIdentity {
                cluster_id: [0; 16],
                raft_id: 1,
                name: String::new(),
            };
            let dialer = Dialer::new(
                identity,
                Arc::<PeerDirectory>::default(),
                Arc::new(tls),
                LONG_TIMEOUT,
            );
            let running = ControlConnection {
                peer_id: 2,
                purpose: ConnectionPurpose::Control,
                dialer: Arc::new(dialer),
                response_timeout: RESPONSE_TIMEOUT,
                role: watch::channel(RaftRole::default()).1,
                last_dial_failed: Arc::default(),
            };
            let (calls, mut receiver) = mpsc::channel(MAX_CALLS);
            let serving = tokio::spawn(async move {
                let connection = Framed::new(ours, FrameCodec);
                running.serve(connection, &mut receiver).await
            });
            Self {
                calls,
                peer: Framed::new(theirs, FrameCodec),
                serving,
            }
        }

        fn send_call(&self, call: PeerCall) -> ReplyReceiver {
            let (tx, rx) = oneshot::channel();
            self.calls.try_send((call, tx)).unwrap();
            rx
        }

        async fn receive_call(&mut self) -> u64 {
            self.peer.next().await.unwrap().unwrap().seq
        }

        async fn reply(&mut self, seq: u64) {
            let message = PeerReplyMessage {
                reply: Some(PeerReply::Done(true)),
            };
            let frame = Frame {
                kind: FrameKind::Reply,
                flags: 0,
                seq,
                body: message.encode_to_vec().into(),
            };
            buffer_frame(&mut self.peer, frame).await.unwrap();
            flush(&mut self.peer).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_times_out_when_no_further_response_arrives() {
        let mut link = TestConnection::new();
        let answered = link.send_call(PeerCall::CurrentVote(true));
        let lost = link.send_call(PeerCall::CurrentVote(true));
        let first = link.receive_call().await;
        link.receive_call().await;
        tokio::time::sleep(RESPONSE_TIMEOUT / 2).await;
        let last = Instant::now();
        link.reply(first).await;
        assert!(matches!(answered.await, Ok(Ok(PeerReply::Done(true)))));
        // This response restarts the response timeout, and no other follows.
        let Ok(lost) = timeout(LONG_TIMEOUT, lost).await else {
            panic!("the second call did not time out");
        };
        assert!(lost.is_err());
        assert!((RESPONSE_TIMEOUT..RESPONSE_TIMEOUT * 2).contains(&last.elapsed()));
        let ended = link.serving.await.unwrap();
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn dialing_an_unresponsive_leader_stops_when_it_loses_leadership() {
        let leads = |leader| RaftRole {
            leader,
            ..RaftRole::default()
        };
        let (role, receiver) = watch::channel(leads(Some(2)));
        let dialing = std::future::pending::<Result<(), DialError>>();
        let mut dialing = std::pin::pin!(dial_leader(receiver, 2, dialing));
        assert!(timeout(RESPONSE_TIMEOUT / 10, &mut dialing).await.is_err());
        role.send_replace(leads(None));
        let given_up = timeout(LONG_TIMEOUT, dialing)
            .await
            .expect("dialing stops before the timeout");
        assert!(matches!(given_up, Err(DialError::LeadsNoMore(2))));
    }

    #[tokio::test(start_paused = true)]
    async fn any_response_resets_the_timeout_and_an_idle_connection_has_none() {
        let mut link = TestConnection::new();
        let mut slow = link.send_call(PeerCall::Leave(true));
        let slow_seq = link.receive_call().await;
        for _ in 0..4 {
            let quick = link.send_call(PeerCall::CurrentVote(true));
            let seq = link.receive_call().await;
            tokio::time::sleep(RESPONSE_TIMEOUT / 2).await;
            link.reply(seq).await;
            assert!(quick.await.unwrap().is_ok());
        }
        assert!(slow.try_recv().is_err());
        link.reply(slow_seq).await;
        assert!(slow.await.unwrap().is_ok());
        // No call is pending, so the response timeout does not apply.
        tokio::time::sleep(RESPONSE_TIMEOUT * 2).await;
        let after = link.send_call(PeerCall::CurrentVote(true));
        let seq = link.receive_call().await;
        link.reply(seq).await;
        assert!(after.await.unwrap().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_received_response_takes_precedence_over_an_expired_timeout() {
        let mut link = TestConnection::new();
        let pending = link.send_call(PeerCall::CurrentVote(true));
        let seq = link.receive_call().await;
        link.reply(seq).await;
        // As after a long write, the response and the timeout become ready together.
        tokio::time::advance(RESPONSE_TIMEOUT * 2).await;
        assert!(pending.await.unwrap().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_are_large_do_not_all_go_out_in_one_write() {
        let mut link = TestConnection::new();
        let large = || {
            PeerCall::Propose(ProposeCall {
                command: vec![0; MAX_WRITE_BYTES / 2].into(),
                wait_ms: 0,
            })
        };
        let replies: Vec<ReplyReceiver> = (0..12).map(|_| link.send_call(large())).collect();
        for _ in 0..replies.len() {
            // A slow network: two calls are read in half the write timeout.
            tokio::time::sleep(RESPONSE_TIMEOUT / 4).await;
            let seq = link.receive_call().await;
            link.reply(seq).await;
        }
        for reply in replies {
            assert!(reply.await.unwrap().is_ok());
        }
    }
}
