//! Snapshot transfer to a member. It uses a connection of its own, so that neither heartbeats nor
//! log entries wait for it.
//!
//! ```text
//! sender                                    receiver
//! Offer: vote, metadata, files ───────────►
//!                                  ◄─────── Existing: digests of its files of that name and size
//! Reuse: those that are identical ────────►
//! per file: data …, FileEnd(crc32c) ──────►  written, checked, synced
//! Done ───────────────────────────────────►  verified, opened as a database, installed
//!                                  ◄─────── Vote: its vote
//! ```
//! Either side sends `Keepalive` while the other waits for it. The receiver may end the
//! transfer with `Refused` or `Busy` at any time.
//!
//! Invariants
//! - A file name from a peer is used in a path only if it is a name that RocksDB itself gives to
//!   files.
//! - There is an idle timeout but no overall one: the transfer may take any time while it makes
//!   progress.
//! - File contents in memory are bounded by a few chunks, whatever the size of the snapshot.
//! - Both sides verify every RocksDB block checksum: the sender before `Reuse`, since a receiver of
//!   an older version does not, and the receiver before it installs.
//! - A name does not identify content: different table files of two nodes have the same names. A
//!   file is reused only if its SHA-256 matches the sender's.

#[cfg(any(test, feature = "fuzz"))]
pub(super) mod fuzz;
mod receive;
mod repair;
mod send;

use std::{
    collections::HashSet,
    future::poll_fn,
    io,
    path::Path,
    pin::Pin,
    task::{Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_sink::Sink;
use futures_util::StreamExt;
use prost::Message;
use sha2::{Digest, Sha256};
use tokio::time::timeout;

pub(crate) use self::{
    receive::SnapshotReceiver,
    send::{SnapshotSendError, send},
};
use super::{
    frame::{Frame, FrameKind},
    peer::{self, PeerConnection},
};
use crate::{
    disk::{keys::FORMAT, state::snapshot::RaftSnapshotMeta},
    net::error::PeerError,
    types::{
        Vote,
        proto::{
            LogIdProto, ProtoError, StoredMembershipProto, VoteProto, log_id_from_proto,
            log_id_to_proto, vote_from_proto,
        },
    },
};

/// How long the peer may be silent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between `Keepalive` messages.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes of a file in one frame.
const CHUNK_BYTES: usize = 512 << 10;
/// Chunks buffered between disk and network.
const MAX_BUFFERED_CHUNKS: usize = 4;
/// Maximum number of files in a snapshot: 6 TB at 64 MiB each.
const MAX_FILES: usize = 100_000;

/// One file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
struct OfferedFile {
    name: String,
    size: u64,
}

/// The sender's description of a snapshot.
#[derive(Clone, Debug, PartialEq)]
struct SnapshotOffer {
    vote: Vote,
    meta: RaftSnapshotMeta,
    files: Vec<OfferedFile>,
}

/// Why an offer is rejected.
#[derive(Debug, thiserror::Error)]
enum SnapshotOfferError {
    #[error(transparent)]
    Proto(#[from] ProtoError),
    #[error("the snapshot has layout {0}, which this version does not support")]
    UnsupportedLayout(u32),
    #[error("the snapshot contains an invalid file name")]
    InvalidFileName,
    #[error("the snapshot's file list is invalid")]
    InvalidFileList,
}

#[derive(Clone, PartialEq, Message)]
struct OfferedFileProto {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    size: u64,
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotOfferProto {
    #[prost(message, optional, tag = "1")]
    vote: Option<VoteProto>,
    /// [`FORMAT`] of the database.
    #[prost(uint32, tag = "2")]
    format: u32,
    /// The last log entry that the snapshot covers.
    #[prost(message, optional, tag = "3")]
    last: Option<LogIdProto>,
    #[prost(message, optional, tag = "4")]
    membership: Option<StoredMembershipProto>,
    #[prost(message, repeated, tag = "5")]
    files: Vec<OfferedFileProto>,
}

impl From<&SnapshotOffer> for SnapshotOfferProto {
    fn from(offer: &SnapshotOffer) -> Self {
        let file = |file: &OfferedFile| OfferedFileProto {
            name: file.name.clone(),
            size: file.size,
        };
        Self {
            vote: Some((&offer.vote).into()),
            format: FORMAT,
            last: log_id_to_proto(offer.meta.last_log_id.as_ref()),
            membership: Some((&offer.meta.last_membership).into()),
            files: offer.files.iter().map(file).collect(),
        }
    }
}

impl TryFrom<SnapshotOfferProto> for SnapshotOffer {
    type Error = SnapshotOfferError;

    fn try_from(proto: SnapshotOfferProto) -> Result<Self, SnapshotOfferError> {
        if proto.format != FORMAT {
            return Err(SnapshotOfferError::UnsupportedLayout(proto.format));
        }
        let membership = proto
            .membership
            .ok_or(ProtoError::MissingField("membership"))?;

        let names: HashSet<_> = proto.files.iter().map(|file| file.name.as_str()).collect();
        if !names.iter().all(|name| is_database_file(name)) {
            return Err(SnapshotOfferError::InvalidFileName);
        }
        let total = proto
            .files
            .iter()
            .try_fold(0u64, |total, file| total.checked_add(file.size));
        let is_well_formed = names.len() == proto.files.len() && names.contains("CURRENT");
        if !is_well_formed || names.len() > MAX_FILES || total.is_none() {
            return Err(SnapshotOfferError::InvalidFileList);
        }

        let file = |file: OfferedFileProto| OfferedFile {
            name: file.name,
            size: file.size,
        };
        Ok(Self {
            vote: vote_from_proto(proto.vote)?,
            meta: RaftSnapshotMeta {
                last_log_id: log_id_from_proto(proto.last),
                last_membership: membership.try_into()?,
            },
            files: proto.files.into_iter().map(file).collect(),
        })
    }
}

/// Whether `name` is one that RocksDB gives to files. Such a name is ASCII, with no path separator
/// and at most one dot.
fn is_database_file(name: &str) -> bool {
    let is_number =
        |text: &str| (1..=20).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_digit());
    let numbered = ["MANIFEST-", "OPTIONS-"]
        .iter()
        .filter_map(|prefix| name.strip_prefix(prefix))
        .chain(
            [".sst", ".log"]
                .iter()
                .filter_map(|suffix| name.strip_suffix(suffix)),
        )
        .any(is_number);
    numbered || matches!(name, "CURRENT" | "IDENTITY")
}

/// From sender to receiver, in frames of kind [`FrameKind::Snapshot`].
#[derive(Clone, PartialEq, Message)]
struct SnapshotPushMessage {
    #[prost(oneof = "SnapshotPush", tags = "1, 2, 3, 4, 5")]
    push: Option<SnapshotPush>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum SnapshotPush {
    #[prost(message, tag = "1")]
    Offer(SnapshotOfferProto),
    /// The files of `Existing` that are identical to the sender's, and that the receiver is to
    /// reuse.
    #[prost(message, tag = "2")]
    Reuse(ReusedFiles),
    /// The file is complete; CRC-32C of its content.
    #[prost(fixed32, tag = "3")]
    FileEnd(u32),
    /// All files are complete.
    #[prost(bool, tag = "4")]
    Done(bool),
    #[prost(bool, tag = "5")]
    Keepalive(bool),
}

/// Positions, in the offer, of the files that are not sent because the receiver has them.
#[derive(Clone, PartialEq, Message)]
struct ReusedFiles {
    #[prost(uint32, repeated, tag = "1")]
    reuse: Vec<u32>,
}

/// From receiver to sender, in frames of kind [`FrameKind::SnapshotReply`].
#[derive(Clone, PartialEq, Message)]
struct SnapshotReplyMessage {
    /// The reply; `None` if it is of a type that this version does not know.
    #[prost(oneof = "SnapshotReply", tags = "1, 2, 3, 4, 5")]
    reply: Option<SnapshotReply>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum SnapshotReply {
    /// The offered files that the receiver may already have.
    #[prost(message, tag = "1")]
    Existing(ExistingFiles),
    #[prost(bool, tag = "2")]
    Keepalive(bool),
    /// The receiver's vote. The snapshot is installed, or not needed, or from an older leader.
    #[prost(message, tag = "3")]
    Vote(VoteProto),
    /// The snapshot was not installed; a human-readable reason.
    #[prost(string, tag = "4")]
    Refused(String),
    /// Another snapshot is being received.
    #[prost(bool, tag = "5")]
    Busy(bool),
}

#[derive(Clone, PartialEq, Message)]
struct ExistingFiles {
    #[prost(message, repeated, tag = "1")]
    files: Vec<ExistingFile>,
}

#[derive(Clone, PartialEq, Message)]
struct ExistingFile {
    /// Position in the offer.
    #[prost(uint32, tag = "1")]
    position: u32,
    /// SHA-256.
    #[prost(bytes = "vec", tag = "2")]
    digest: Vec<u8>,
}

fn push_frame(push: SnapshotPush) -> Frame {
    peer::message_frame(
        FrameKind::Snapshot,
        &SnapshotPushMessage { push: Some(push) },
    )
}

fn data_frame(body: Bytes) -> Frame {
    Frame {
        kind: FrameKind::SnapshotData,
        flags: 0,
        seq: 0,
        body,
    }
}

fn reply_frame(reply: SnapshotReply) -> Frame {
    let reply = Some(reply);
    peer::message_frame(FrameKind::SnapshotReply, &SnapshotReplyMessage { reply })
}

fn decode_reply(frame: Frame) -> io::Result<SnapshotReply> {
    if frame.kind != FrameKind::SnapshotReply {
        return Err(io::Error::other(PeerError::UnexpectedMessage("a reply")));
    }
    let message = SnapshotReplyMessage::decode(frame.body).map_err(io::Error::other)?;
    // An unknown reply from a newer version is an error, not a reason to keep waiting.
    message
        .reply
        .ok_or_else(|| io::Error::other(PeerError::UnexpectedMessage("a reply of a known kind")))
}

/// SHA-256 of a file. Blocks.
fn file_sha256(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = std::fs::File::open(path)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let read = io::Read::read(&mut file, &mut buffer)?;
        match buffer.get(..read) {
            Some([]) | None => return Ok(hash.finalize().to_vec()),
            Some(bytes) => hash.update(bytes),
        }
    }
}

/// A connection with an idle timeout.
struct SnapshotConnection(PeerConnection);

impl SnapshotConnection {
    async fn next_frame(&mut self) -> io::Result<Frame> {
        timeout(IDLE_TIMEOUT, self.0.next())
            .await?
            .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?
    }

    async fn send(&mut self, frame: Frame) -> io::Result<()> {
        timeout(IDLE_TIMEOUT, peer::send_frame(&mut self.0, frame)).await?
    }

    /// Sends `frame` while reading from the peer. Returns early with any reply other than a
    /// keepalive.
    async fn send_or_receive_reply(&mut self, frame: Frame) -> io::Result<Option<SnapshotReply>> {
        let mut frame = Some(frame);
        loop {
            let connection = &mut self.0;
            let step = poll_fn(|cx| {
                match connection.poll_next_unpin(cx)? {
                    Poll::Ready(Some(received)) => return Poll::Ready(Ok(Some(received))),
                    Poll::Ready(None) => {
                        return Poll::Ready(Err(io::Error::from(io::ErrorKind::UnexpectedEof)));
                    }
                    Poll::Pending => {}
                }
                if frame.is_some() {
                    ready!(Pin::new(&mut *connection).poll_ready(cx))?;
                    if let Some(frame) = frame.take() {
                        Pin::new(&mut *connection).start_send(frame)?;
                    }
                }
                ready!(Pin::new(&mut *connection).poll_flush(cx))?;
                Poll::Ready(Ok(None))
            });

            let received = timeout(IDLE_TIMEOUT, step).await??;
            let reply = received.map(decode_reply).transpose()?;
            if !matches!(reply, Some(SnapshotReply::Keepalive(_))) {
                return Ok(reply);
            }
        }
    }

    /// Awaits `work`, sending keepalives meanwhile. The peer may send nothing but keepalives during
    /// that time.
    async fn with_keepalive<T>(
        &mut self,
        keepalive: impl Fn() -> Frame,
        work: impl Future<Output = T>,
    ) -> io::Result<T> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                output = &mut work => return Ok(output),
                received = self.0.next() => match received {
                    Some(frame) => expect_keepalive(&frame?)?,
                    None => return Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
                },
                () = tokio::time::sleep(KEEPALIVE_INTERVAL) => self.send(keepalive()).await?,
            }
        }
    }
}

fn expect_keepalive(frame: &Frame) -> io::Result<()> {
    let push = SnapshotPushMessage {
        push: Some(SnapshotPush::Keepalive(true)),
    };
    let reply = SnapshotReplyMessage {
        reply: Some(SnapshotReply::Keepalive(true)),
    };
    let is_keepalive = match frame.kind {
        FrameKind::Snapshot => frame.body == push.encode_to_vec(),
        FrameKind::SnapshotReply => frame.body == reply.encode_to_vec(),
        FrameKind::SnapshotData
        | FrameKind::Hello
        | FrameKind::Welcome
        | FrameKind::Append
        | FrameKind::AppendReply
        | FrameKind::Call
        | FrameKind::Reply => false,
    };
    if is_keepalive {
        Ok(())
    } else {
        Err(io::Error::other(PeerError::OutOfOrder))
    }
}

#[cfg(test)]
mod tests;
