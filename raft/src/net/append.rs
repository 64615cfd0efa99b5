//! The append stream to one member, dialing side: log entries pipelined over one connection.
//!
//! In: openraft's stream of append requests. Out: the responses, in order. One such stream is a
//! *session*; consecutive sessions share a connection.
//!
//! Invariants
//! - Responses are matched to requests by sequence number; those of an abandoned session are
//!   skipped.
//! - No further request is sent while [`MAX_IN_FLIGHT_REQUESTS`] or [`MAX_IN_FLIGHT_BYTES`] are in
//!   flight.
//! - A log conflict at an entry that the member has acknowledged in this term means that its disk
//!   has lost the entry. It is reported to openraft as an unreachable member: given the conflict,
//!   openraft's leader would stop or, in builds without debug assertions, wait for the member
//!   forever.
//! - If requests are in flight and nothing arrives within the response timeout, the connection is
//!   closed.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::BytesMut;
use futures_sink::Sink;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::{
    errors::{NetworkError, RPCError, Unreachable},
    raft::AppendError,
};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, Sleep};

use super::{
    frame::{self, FLAG_SESSION_START, FrameKind},
    peer::PeerConnection,
    wire::{AppendCall, AppendReply},
};
use crate::{
    net::error::PeerError,
    process::metrics::ReplicationInstruments,
    types::{AppendRequest, AppendResult, RpcError, ids::LogIndex},
};

const MAX_IN_FLIGHT_REQUESTS: usize = 64;
const MAX_IN_FLIGHT_BYTES: usize = 16 << 20;

/// The last entry that a member has acknowledged.
#[derive(Default)]
pub(crate) struct AckedIndex(Mutex<Acknowledgment>);

/// Ordered by term, then by index.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Acknowledgment {
    /// The term of the leader that received it.
    term: u64,
    index: u64,
}

impl AckedIndex {
    fn record(&self, term: u64, LogIndex(index): LogIndex) {
        let mut acked = self.0.lock();
        *acked = (*acked).max(Acknowledgment { term, index });
    }

    fn covers(&self, term: u64, LogIndex(index): LogIndex) -> bool {
        let acked = *self.0.lock();
        acked.term == term && index <= acked.index
    }
}

/// The error for a member that has lost acknowledged entries. Replication to it keeps failing.
pub(crate) const LOST_ENTRIES_MESSAGE: &str = "the node lacks entries that it has acknowledged: its \
    disk was rolled back, or loses synced writes; restart it with an empty data directory";

/// The state that outlives a session: the connection, and the sequence number of the last request.
pub(crate) struct AppendChannel {
    acked: Arc<AckedIndex>,
    pub(crate) connection: Option<PeerConnection>,
    last_seq: u64,
}

impl AppendChannel {
    pub(crate) fn new(acked: Arc<AckedIndex>) -> Self {
        Self {
            acked,
            connection: None,
            last_seq: 0,
        }
    }

    /// Frees the write buffer of an idle connection. It has grown to the largest write so far,
    /// which is megabytes after a burst.
    fn release_buffer(&mut self) {
        let buffer = self
            .connection
            .as_mut()
            .map(PeerConnection::write_buffer_mut);
        if let Some(buffer) = buffer.filter(|buffer| buffer.is_empty()) {
            *buffer = BytesMut::new();
        }
    }
}

/// One stream of append requests and their responses.
pub(crate) struct AppendClientSession<'channel, S> {
    channel: &'channel mut AppendChannel,
    instruments: &'channel ReplicationInstruments,
    input: S,
    input_ended: bool,
    /// Sequence number of the session's first request.
    first_seq: u64,
    /// The term of the leader that sends the requests.
    term: u64,
    in_flight: VecDeque<InFlightAppend>,
    in_flight_bytes: usize,
    response_timeout: Duration,
    deadline: Pin<Box<Sleep>>,
    ended: bool,
}

struct InFlightAppend {
    seq: u64,
    bytes: usize,
    entries: usize,
    sent_at: Instant,
}

impl<'channel, S> AppendClientSession<'channel, S>
where
    S: Stream<Item = AppendRequest> + Unpin,
{
    /// Starts a session on `channel`, whose connection must be open.
    pub(crate) fn new(
        channel: &'channel mut AppendChannel,
        instruments: &'channel ReplicationInstruments,
        input: S,
        response_timeout: Duration,
    ) -> Self {
        let first_seq = channel.last_seq + 1;
        Self {
            channel,
            instruments,
            input,
            input_ended: false,
            first_seq,
            term: 0,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            response_timeout,
            deadline: Box::pin(tokio::time::sleep(response_timeout)),
            ended: false,
        }
    }

    /// Sends the available requests, up to the in-flight limits.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(connection) = self.channel.connection.as_mut() else {
            return Err(io::Error::from(io::ErrorKind::NotConnected));
        };

        while !self.input_ended
            && self.in_flight.len() < MAX_IN_FLIGHT_REQUESTS
            && self.in_flight_bytes < MAX_IN_FLIGHT_BYTES
        {
            match Pin::new(&mut *connection).poll_ready(cx)? {
                Poll::Pending => break,
                Poll::Ready(()) => {}
            }
            match self.input.poll_next_unpin(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => self.input_ended = true,
                Poll::Ready(Some(request)) => {
                    self.channel.last_seq += 1;
                    self.term = request.vote.leader_id.term;
                    let seq = self.channel.last_seq;
                    let body = AppendCall::from(&request);
                    let length = body.encoded_len();

                    if self.in_flight.is_empty() {
                        self.deadline
                            .as_mut()
                            .reset(Instant::now() + self.response_timeout);
                    }
                    self.in_flight.push_back(InFlightAppend {
                        seq,
                        bytes: length,
                        entries: request.entries.len(),
                        sent_at: Instant::now(),
                    });
                    self.in_flight_bytes += length;

                    let flags = if seq == self.first_seq {
                        FLAG_SESSION_START
                    } else {
                        0
                    };
                    // Written directly, since a `Frame` would copy the entries once more.
                    let buffer = connection.write_buffer_mut();
                    frame::write_header(FrameKind::Append, flags, seq, length, buffer)?;
                    body.encode(buffer)?;
                }
            }
        }

        match Pin::new(connection).poll_flush(cx)? {
            Poll::Ready(()) | Poll::Pending => Ok(()),
        }
    }

    /// Polls for the response to the oldest request in flight.
    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<AppendResult>> {
        loop {
            let Some(connection) = self.channel.connection.as_mut() else {
                return Poll::Ready(Err(io::Error::from(io::ErrorKind::NotConnected)));
            };
            let frame = match connection.poll_next_unpin(cx)? {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(None) => {
                    return Poll::Ready(Err(io::Error::from(io::ErrorKind::UnexpectedEof)));
                }
                Poll::Ready(Some(frame)) => frame,
            };

            if frame.kind != FrameKind::AppendReply {
                return Poll::Ready(Err(io::Error::other(PeerError::UnexpectedMessage(
                    "a reply to an append",
                ))));
            }
            // A response that belongs to an abandoned session.
            if frame.seq < self.first_seq {
                continue;
            }

            let Some(append) = self.in_flight.pop_front() else {
                return Poll::Ready(Err(io::Error::other(PeerError::OutOfOrder)));
            };
            if append.seq != frame.seq {
                return Poll::Ready(Err(io::Error::other(PeerError::OutOfOrder)));
            }
            self.in_flight_bytes -= append.bytes;
            self.instruments.append.record(append.sent_at.elapsed());
            self.deadline
                .as_mut()
                .reset(Instant::now() + self.response_timeout);

            let reply = AppendReply::decode(frame.body).map_err(io::Error::other)?;
            let result = reply.into_result().map_err(io::Error::other)?;
            if result.is_ok() {
                self.instruments.entries.increment(append.entries as u64);
            }
            return Poll::Ready(Ok(result));
        }
    }

    fn poll_session(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<AppendResult>>> {
        if let Err(error) = self.poll_send(cx) {
            return Poll::Ready(Some(Err(error)));
        }
        if let Poll::Ready(response) = self.poll_response(cx) {
            return Poll::Ready(Some(response));
        }
        if self.in_flight.is_empty() {
            if self.input_ended {
                return Poll::Ready(None);
            }
            if self.deadline.poll_unpin(cx).is_ready() {
                self.channel.release_buffer();
            }
            return Poll::Pending;
        }
        match self.deadline.poll_unpin(cx) {
            Poll::Ready(()) => Poll::Ready(Some(Err(io::Error::from(io::ErrorKind::TimedOut)))),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S> Stream for AppendClientSession<'_, S>
where
    S: Stream<Item = AppendRequest> + Unpin,
{
    type Item = Result<AppendResult, RpcError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.ended {
            return Poll::Ready(None);
        }

        match this.poll_session(cx) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(None) => {
                this.ended = true;
                Poll::Ready(None)
            }
            Poll::Ready(Some(Ok(Err(AppendError::Conflict {
                log_id: id,
                hint: _,
            }))))
                if this.channel.acked.covers(this.term, LogIndex(id.index)) =>
            {
                this.ended = true;
                this.channel.connection = None;
                tracing::error!(index = id.index, "{LOST_ENTRIES_MESSAGE}");
                Poll::Ready(Some(Err(RPCError::Unreachable(Unreachable::from_string(
                    LOST_ENTRIES_MESSAGE,
                )))))
            }
            Poll::Ready(Some(Ok(response))) => {
                if let Ok(Some(id)) = &response {
                    this.channel.acked.record(this.term, LogIndex(id.index));
                }
                // After a conflict or a higher vote, the peer accepts no more requests in this
                // session.
                this.ended = response.is_err();
                Poll::Ready(Some(Ok(response)))
            }
            Poll::Ready(Some(Err(error))) => {
                this.ended = true;
                this.channel.connection = None;
                Poll::Ready(Some(Err(RPCError::Network(NetworkError::new(&error)))))
            }
        }
    }
}
