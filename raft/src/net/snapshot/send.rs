//! Sends a snapshot to a member.
//!
//! A *push* is a message to the receiver. The first is the *offer*: the leader's vote, and the
//! snapshot's metadata and list of files.

use std::{io, path::Path, sync::Arc};

use bytes::{Bytes, BytesMut};
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    CHUNK_BYTES, ExistingFiles, IDLE_TIMEOUT, MAX_BUFFERED_CHUNKS, OfferedFile, ReusedFiles,
    SnapshotConnection, SnapshotOffer, SnapshotPush, SnapshotReply, data_frame, decode_reply,
    file_sha256, is_database_file, push_frame,
};
use crate::{
    disk::state::snapshot::{LocalSnapshot, SnapshotCounters, increment, run_blocking_io},
    net::{error::PeerError, peer::Dialer, wire::ConnectionPurpose},
    process::runtime::spawn_file_io,
    types::{
        Vote,
        damage::{Damage, damage_reason, is_damage_detection_enabled},
        error::DialError,
    },
};

/// Why a snapshot was not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotSendError {
    /// Retry later.
    #[error(transparent)]
    Blocked(#[from] SnapshotSendObstacle),
    /// The transfer failed. Retry at once.
    #[error("sending the snapshot failed")]
    Io(#[from] io::Error),
}

/// Why a snapshot cannot be sent now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotSendObstacle {
    #[error(transparent)]
    Dial(DialError),
    #[error("{0}")]
    Damaged(Damage),
    #[error("the member rejected the snapshot: {0}")]
    Rejected(String),
    #[error("the member is receiving another snapshot")]
    Busy,
}

/// Sends `snapshot` to member `id` on behalf of the leader with `vote`, and returns the vote that
/// the member responds with.
pub(crate) async fn send(
    dialer: &Dialer,
    id: u64,
    vote: Vote,
    snapshot: Arc<LocalSnapshot>,
    counters: &SnapshotCounters,
) -> Result<Vote, SnapshotSendError> {
    check_not_damaged(&snapshot)?;
    let opened = dialer
        .open_raft_connection(id, ConnectionPurpose::Snapshot)
        .await;
    let connection = opened.map_err(SnapshotSendObstacle::Dial)?;
    send_on_connection(SnapshotConnection(connection), vote, snapshot, counters).await
}

fn check_not_damaged(snapshot: &LocalSnapshot) -> Result<(), SnapshotSendError> {
    match snapshot.damage() {
        Some(damage) => Err(SnapshotSendObstacle::Damaged(damage).into()),
        None => Ok(()),
    }
}

/// Verifies the checksums of `snapshot`, and marks it if it is damaged.
async fn verify_checksums(snapshot: Arc<LocalSnapshot>) -> io::Result<()> {
    let cancelled = CancellationToken::new();
    let _cancel = cancelled.clone().drop_guard();
    run_blocking_io(move || {
        snapshot.scrub(&mut |_| {
            if cancelled.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            Ok(())
        })
    })
    .await
}

/// As [`send`], on an open connection.
pub(super) async fn send_on_connection(
    mut stream: SnapshotConnection,
    vote: Vote,
    snapshot: Arc<LocalSnapshot>,
    counters: &SnapshotCounters,
) -> Result<Vote, SnapshotSendError> {
    let path = snapshot.path.clone();
    let files = run_blocking_io(move || list_files(&path)).await;
    let files = files.inspect_err(|error| {
        if error.kind() == io::ErrorKind::NotFound || damage_reason(error).is_some() {
            snapshot.mark_damaged(error.to_string());
        }
    })?;

    let offer = SnapshotOffer {
        vote,
        meta: snapshot.meta.clone(),
        files,
    };
    stream
        .send(push_frame(SnapshotPush::Offer((&offer).into())))
        .await?;
    let reply = next_reply(&mut stream).await?;
    let SnapshotReply::Existing(existing) = reply else {
        return reply_to_result(reply);
    };

    if is_damage_detection_enabled() {
        let verifying = verify_checksums(Arc::clone(&snapshot));
        let verified = stream
            .with_keepalive(|| push_frame(SnapshotPush::Keepalive(true)), verifying)
            .await?;
        check_not_damaged(&snapshot)?;
        verified?;
    }

    let comparing = identical_files(Arc::clone(&snapshot), offer.files.clone(), existing);
    let reuse = stream
        .with_keepalive(|| push_frame(SnapshotPush::Keepalive(true)), comparing)
        .await??;
    let mut chunks = read_files(snapshot, &offer.files, &reuse);
    stream
        .send(push_frame(SnapshotPush::Reuse(ReusedFiles { reuse })))
        .await?;

    // The timeout keeps a hung disk from blocking the transfer forever.
    while let Some(chunk) = timeout(IDLE_TIMEOUT, chunks.recv())
        .await
        .map_err(io::Error::from)?
    {
        let frame = match chunk? {
            OutgoingFileChunk::Data(bytes) => {
                increment(
                    &counters.sent_bytes,
                    u64::try_from(bytes.len()).unwrap_or(0),
                );
                data_frame(bytes)
            }
            OutgoingFileChunk::End(crc) => push_frame(SnapshotPush::FileEnd(crc)),
        };
        if let Some(reply) = stream.send_or_receive_reply(frame).await? {
            return reply_to_result(reply);
        }
    }

    if let Some(reply) = stream
        .send_or_receive_reply(push_frame(SnapshotPush::Done(true)))
        .await?
    {
        return reply_to_result(reply);
    }
    reply_to_result(next_reply(&mut stream).await?)
}

/// The next reply that is not a keepalive.
async fn next_reply(stream: &mut SnapshotConnection) -> io::Result<SnapshotReply> {
    loop {
        let reply = decode_reply(stream.next_frame().await?)?;
        if !matches!(reply, SnapshotReply::Keepalive(_)) {
            return Ok(reply);
        }
    }
}

fn reply_to_result(reply: SnapshotReply) -> Result<Vote, SnapshotSendError> {
    match reply {
        SnapshotReply::Vote(vote) => Ok(vote.into()),
        SnapshotReply::Refused(reason) => Err(SnapshotSendObstacle::Rejected(reason).into()),
        SnapshotReply::Busy(_) => Err(SnapshotSendObstacle::Busy.into()),
        SnapshotReply::Existing(_) | SnapshotReply::Keepalive(_) => Err(SnapshotSendError::Io(
            io::Error::other(PeerError::OutOfOrder),
        )),
    }
}

/// The files to send. Omits those that are not part of the database, such as RocksDB's info log.
fn list_files(path: &Path) -> io::Result<Vec<OfferedFile>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if let Some(name) = entry
            .file_name()
            .to_str()
            .filter(|name| is_database_file(name))
        {
            files.push(OfferedFile {
                name: name.to_owned(),
                size: entry.metadata()?.len(),
            });
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// The positions of the offered files of which the peer has an identical copy.
async fn identical_files(
    snapshot: Arc<LocalSnapshot>,
    files: Vec<OfferedFile>,
    existing: ExistingFiles,
) -> io::Result<Vec<u32>> {
    run_blocking_io(move || {
        let mut identical = Vec::new();
        for peer_file in existing.files {
            let position = usize::try_from(peer_file.position).unwrap_or(usize::MAX);
            let file = files
                .get(position)
                .ok_or_else(|| io::Error::other(PeerError::NotOffered))?;
            if file_sha256(&snapshot.path.join(&file.name))? == peer_file.digest {
                identical.push(peer_file.position);
            }
        }
        Ok(identical)
    })
    .await
}

enum OutgoingFileChunk {
    Data(Bytes),
    /// CRC-32C of the file that ends here.
    End(u32),
}

/// Spawns a task that reads the files to send in order, a few chunks ahead of the consumer.
fn read_files(
    snapshot: Arc<LocalSnapshot>,
    files: &[OfferedFile],
    reuse: &[u32],
) -> mpsc::Receiver<io::Result<OutgoingFileChunk>> {
    let (tx, rx) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    let to_send: Vec<OfferedFile> = (0u32..)
        .zip(files)
        .filter(|(position, _)| !reuse.contains(position))
        .map(|(_, file)| file.clone())
        .collect();
    spawn_file_io(async move {
        for file in to_send {
            if let Err(error) = read_file(&snapshot.path, &file, &tx).await {
                // Sending fails if the transfer has already ended.
                drop(tx.send(Err(error)).await);
                return;
            }
        }
    });
    rx
}

async fn read_file(
    dir: &Path,
    file: &OfferedFile,
    tx: &mpsc::Sender<io::Result<OutgoingFileChunk>>,
) -> io::Result<()> {
    let broken_pipe = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    let mut input = std::fs::File::open(dir.join(&file.name))?;
    let mut crc = 0;
    let mut remaining = file.size;
    while remaining > 0 {
        let mut chunk =
            BytesMut::zeroed(CHUNK_BYTES.min(usize::try_from(remaining).unwrap_or(CHUNK_BYTES)));
        io::Read::read_exact(&mut input, &mut chunk)?;
        remaining -= u64::try_from(chunk.len()).unwrap_or(remaining);
        crc = crc32c::crc32c_append(crc, &chunk);
        tx.send(Ok(OutgoingFileChunk::Data(chunk.freeze())))
            .await
            .map_err(broken_pipe)?;
    }
    tx.send(Ok(OutgoingFileChunk::End(crc)))
        .await
        .map_err(broken_pipe)
}
