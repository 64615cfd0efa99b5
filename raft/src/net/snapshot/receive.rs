//! Receives a snapshot from the leader.
//!
//! Invariants
//! - One snapshot is received at a time. An offer from the same leader or a newer one cancels the
//!   transfer in flight.
//! - Files that were received completely before a connection broke are kept for this process's next
//!   attempt.
//! - Until all files are received, verified and synced, the new ones exist only in the receive
//!   directory ([`RECEIVE_DIR`]), which the next start removes.
//!
//! A *push* is a message from the sender. The first is its *offer*: its vote, and the snapshot's
//! metadata and list of files.

use std::{
    collections::HashMap,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinHandle,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    ExistingFile, ExistingFiles, IDLE_TIMEOUT, KEEPALIVE_INTERVAL, MAX_BUFFERED_CHUNKS,
    OfferedFile, ReusedFiles, SnapshotConnection, SnapshotOffer, SnapshotPush, SnapshotPushMessage,
    SnapshotReply, file_sha256, reply_frame,
};
use crate::{
    disk::{
        keys::RECEIVE_DIR,
        state::{
            RaftState, SnapshotDir, snapshot,
            snapshot::{OpenraftSnapshot, ReceivedSnapshot, increment, run_blocking_io, sync_dir},
        },
    },
    net::{
        cluster::ClusterHandle,
        error::PeerError,
        frame::{Frame, FrameKind},
        peer::PeerConnection,
    },
    process::{fail, runtime::spawn_file_io},
    types::{Fatal, Vote, damage::damage_reason},
};

/// Disk space that must remain free after the snapshot is received.
const MIN_FREE_BYTES: u64 = 64 << 20;

/// The state that snapshot transfers to this node share.
pub(crate) struct IncomingSnapshot {
    /// Has one permit, which grants the use of the receive directory.
    receive_lock: Arc<Semaphore>,
    /// The sender's vote and the cancellation token of the latest transfer.
    current_transfer: Mutex<Option<(Vote, CancellationToken)>>,
    /// Files in the receive directory that were received completely, with their sizes.
    complete_files: Arc<Mutex<HashMap<String, u64>>>,
}

impl Default for IncomingSnapshot {
    fn default() -> Self {
        Self {
            receive_lock: Arc::new(Semaphore::new(1)),
            current_transfer: Mutex::default(),
            complete_files: Arc::default(),
        }
    }
}

impl IncomingSnapshot {
    /// Acquires the exclusive permit to receive, and a token that cancels the transfer. Returns
    /// `None` while a newer leader's snapshot is being received, or if the previous transfer does
    /// not release the permit in time.
    pub(super) async fn acquire(
        &self,
        vote: Vote,
    ) -> Option<(Arc<OwnedSemaphorePermit>, CancellationToken)> {
        let token = CancellationToken::new();
        {
            let mut current = self.current_transfer.lock();
            if let Some((current_vote, in_flight)) = &*current {
                if *current_vote > vote && !in_flight.is_cancelled() {
                    return None;
                }
                in_flight.cancel();
            }
            *current = Some((vote, token.clone()));
        }
        let acquired = timeout(
            IDLE_TIMEOUT / 2,
            Arc::clone(&self.receive_lock).acquire_owned(),
        )
        .await;
        let permit = acquired.ok()?.ok()?;
        Some((Arc::new(permit), token))
    }
}

/// Why a snapshot was not received.
pub(super) enum SnapshotReceiveError {
    /// The connection failed, or the peer violated the protocol.
    Peer(io::Error),
    /// A failure on this node. Its message is sent to the peer.
    Local(SnapshotInstallError),
}

/// Why this node cannot install a snapshot.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotInstallError {
    #[error("the disk of the data directory has {} MiB free; {} MiB are needed", free_bytes >> 20, needed_bytes >> 20)]
    DiskFull { free_bytes: u64, needed_bytes: u64 },
    /// Holds the result of [`damage_reason`].
    #[error("the snapshot is damaged: {0}")]
    Damaged(String),
    #[error(transparent)]
    Io(io::Error),
    #[error(transparent)]
    RaftStopped(Box<Fatal>),
}

impl From<io::Error> for SnapshotReceiveError {
    fn from(error: io::Error) -> Self {
        Self::Peer(error)
    }
}

fn local_error(error: io::Error) -> SnapshotReceiveError {
    SnapshotReceiveError::Local(SnapshotInstallError::Io(error))
}

/// Receives and installs snapshots. It also sends one to a damaged member that requests it
/// (`repair.rs`).
#[derive(Clone)]
pub(crate) struct SnapshotReceiver {
    pub(crate) cluster: ClusterHandle,
    pub(crate) state: Arc<RaftState>,
    pub(crate) incoming: Arc<IncomingSnapshot>,
}

impl SnapshotReceiver {
    /// Receives and installs the snapshot that node `from` offers on `connection`.
    pub(crate) async fn serve(&self, connection: PeerConnection, from: u64) -> io::Result<()> {
        let mut stream = SnapshotConnection(connection);
        let Some(SnapshotPush::Offer(proto)) = decode_push(stream.next_frame().await?)? else {
            return Err(io::Error::other(PeerError::UnexpectedMessage(
                "an offer of a snapshot",
            )));
        };
        let offer = match SnapshotOffer::try_from(proto) {
            Ok(offer) => offer,
            Err(error) => {
                tracing::warn!(node = from, %error, "rejected a snapshot");
                return stream
                    .send(reply_frame(SnapshotReply::Refused(error.to_string())))
                    .await;
            }
        };

        if let Some(vote) = self.vote_if_not_needed(&offer) {
            return stream
                .send(reply_frame(SnapshotReply::Vote((&vote).into())))
                .await;
        }
        let Some((permit, cancelled)) = self.incoming.acquire(offer.vote).await else {
            return stream.send(reply_frame(SnapshotReply::Busy(true))).await;
        };
        // Marks the transfer as finished, however this function returns.
        let _cancel_on_drop = cancelled.clone().drop_guard();

        let index = offer.meta.last_log_id.map_or(0, |id| id.index);
        tracing::info!(node = from, index, "receiving a snapshot");
        let receiving = self.receive(&mut stream, offer, permit);
        let outcome = cancelled.run_until_cancelled(Box::pin(receiving)).await;

        let counters = &self.state.counters;
        let reply = match outcome {
            Some(Ok(vote)) => {
                increment(&counters.received, 1);
                tracing::info!(node = from, index, "installed a snapshot");
                SnapshotReply::Vote((&vote).into())
            }
            Some(Err(SnapshotReceiveError::Local(error))) => {
                let reason = error.to_string();
                increment(&counters.receive_failures, 1);
                tracing::warn!(node = from, index, "failed to install a snapshot: {reason}");
                SnapshotReply::Refused(reason)
            }
            Some(Err(SnapshotReceiveError::Peer(error))) => {
                increment(&counters.receive_failures, 1);
                tracing::warn!(node = from, index, %error, "failed to receive a snapshot");
                return Err(error);
            }
            None => SnapshotReply::Busy(true),
        };

        stream.send(reply_frame(reply)).await?;
        // Drain the connection before closing it: a close with unread data resets it, and the
        // sender could lose the response.
        drop(
            timeout(KEEPALIVE_INTERVAL, async {
                while let Ok(frame) = stream.next_frame().await {
                    drop(frame)
                }
            })
            .await,
        );
        Ok(())
    }

    /// The vote to respond with if no transfer is needed, because the offer is from an older leader
    /// or the state is already up to date.
    fn vote_if_not_needed(&self, offer: &SnapshotOffer) -> Option<Vote> {
        let own_vote = self.cluster.metrics(|metrics| metrics.vote);
        if own_vote > offer.vote {
            return Some(own_vote);
        }
        let applied = self.state.position().borrow().applied;
        (applied >= offer.meta.last_log_id).then_some(offer.vote)
    }

    async fn receive(
        &self,
        stream: &mut SnapshotConnection,
        offer: SnapshotOffer,
        permit: Arc<OwnedSemaphorePermit>,
    ) -> Result<Vote, SnapshotReceiveError> {
        let leader = offer.vote.leader_id;
        crate::net::divergence::check(
            &self.cluster.log,
            &self.state,
            leader,
            offer.meta.last_log_id,
        )?;
        let received = self.fetch_and_prepare(stream, &offer, permit).await?;
        let snapshot = OpenraftSnapshot {
            meta: offer.meta,
            snapshot: SnapshotDir::Received(Box::new(received)),
        };
        let raft_handle = &self.cluster.openraft_handle;
        let installing = raft_handle.install_full_snapshot(offer.vote, snapshot);
        match stream.with_keepalive(keepalive_frame, installing).await? {
            Ok(response) => Ok(response.vote),
            Err(fatal) => Err(SnapshotReceiveError::Local(
                SnapshotInstallError::RaftStopped(Box::new(fatal)),
            )),
        }
    }

    /// Receives and verifies the files of `offer`, and opens them as a database that is ready to
    /// replace the live state.
    pub(super) async fn fetch_and_prepare(
        &self,
        stream: &mut SnapshotConnection,
        offer: &SnapshotOffer,
        permit: Arc<OwnedSemaphorePermit>,
    ) -> Result<ReceivedSnapshot, SnapshotReceiveError> {
        fail::point("receive-begin");
        let dir = self.state.data_path(RECEIVE_DIR);
        let reuse = self.negotiate_files(stream, offer, &dir).await?;

        let expected = files_to_receive(&offer.files, &reuse);
        let (chunks, writer) = write_files(
            dir.clone(),
            expected,
            Arc::clone(&self.incoming.complete_files),
            Arc::clone(&permit),
        );
        self.receive_files(stream, chunks, writer).await?;
        fail::point("receive-whole");

        self.incoming.complete_files.lock().clear();
        let state = Arc::clone(&self.state);
        let meta = offer.meta.clone();
        let preparing = run_blocking_io(move || {
            sync_dir(&dir)?;
            let prepared = snapshot::prepare(&state, &meta, &dir)?;
            Ok(ReceivedSnapshot::new(dir, prepared, permit))
        });
        let received = stream.with_keepalive(keepalive_frame, preparing).await?;
        received.map_err(|error| match damage_reason(&error) {
            Some(reason) => SnapshotReceiveError::Local(SnapshotInstallError::Damaged(reason)),
            None => local_error(error),
        })
    }

    /// Agrees with the sender which local files are reused, and removes all others from `dir`.
    /// Returns the positions of the reused files in the offer.
    async fn negotiate_files(
        &self,
        stream: &mut SnapshotConnection,
        offer: &SnapshotOffer,
        dir: &Path,
    ) -> Result<Vec<u32>, SnapshotReceiveError> {
        let state = Arc::clone(&self.state);
        let files = offer.files.clone();
        let target = dir.to_owned();
        let complete_files = Arc::clone(&self.incoming.complete_files);
        let search =
            run_blocking_io(move || find_reusable_files(&state, &complete_files, &files, &target));
        let existing = stream.with_keepalive(keepalive_frame, search).await?;
        let existing = existing.map_err(local_error)?;
        check_free_space(dir, offer, &existing)?;

        let positions: Vec<u32> = existing.iter().map(|file| file.position).collect();
        let existing_files = ExistingFiles { files: existing };
        stream
            .send(reply_frame(SnapshotReply::Existing(existing_files)))
            .await?;

        let ReusedFiles { reuse } = loop {
            match decode_push(stream.next_frame().await?)? {
                Some(SnapshotPush::Reuse(reused)) => break reused,
                Some(SnapshotPush::Keepalive(_)) => {}
                _ => {
                    return Err(SnapshotReceiveError::Peer(io::Error::other(
                        PeerError::OutOfOrder,
                    )));
                }
            }
        };
        if !reuse.iter().all(|position| positions.contains(position)) {
            return Err(SnapshotReceiveError::Peer(io::Error::other(
                PeerError::NotOffered,
            )));
        }

        // The remaining files differ from the sender's, and will be received.
        for position in positions {
            if reuse.contains(&position) {
                continue;
            }
            if let Some(file) = usize::try_from(position)
                .ok()
                .and_then(|position| offer.files.get(position))
            {
                self.incoming.complete_files.lock().remove(&file.name);
                fs::remove_file(dir.join(&file.name)).map_err(local_error)?;
            }
        }
        Ok(reuse)
    }

    /// Forwards the incoming chunks to the writer task, and waits until everything is written.
    async fn receive_files(
        &self,
        stream: &mut SnapshotConnection,
        chunks: mpsc::Sender<ReceivedFileChunk>,
        writer: JoinHandle<io::Result<()>>,
    ) -> Result<(), SnapshotReceiveError> {
        loop {
            let frame = stream.next_frame().await?;
            let chunk = if frame.kind == FrameKind::SnapshotData {
                let bytes = u64::try_from(frame.body.len()).unwrap_or(0);
                increment(&self.state.counters.received_bytes, bytes);
                ReceivedFileChunk::Data(frame.body)
            } else {
                match decode_push(frame)? {
                    Some(SnapshotPush::FileEnd(crc)) => ReceivedFileChunk::End(crc),
                    Some(SnapshotPush::Done(_)) => break,
                    Some(SnapshotPush::Keepalive(_)) => continue,
                    _ => {
                        return Err(SnapshotReceiveError::Peer(io::Error::other(
                            PeerError::OutOfOrder,
                        )));
                    }
                }
            };

            if forward_chunk(stream, &chunks, chunk).await? == ChunkDelivery::WriterStopped {
                // The writer's result has the reason.
                let write_result = writer.await.map_err(io::Error::other);
                return write_result.and_then(|result| result).map_err(local_error);
            }
        }

        drop(chunks);
        let write_result = stream.with_keepalive(keepalive_frame, writer).await?;
        let write_result = write_result
            .map_err(io::Error::other)
            .and_then(|result| result);
        write_result.map_err(local_error)
    }
}

fn keepalive_frame() -> Frame {
    reply_frame(SnapshotReply::Keepalive(true))
}

pub(super) fn decode_push(frame: Frame) -> io::Result<Option<SnapshotPush>> {
    if frame.kind != FrameKind::Snapshot {
        return Err(io::Error::other(PeerError::UnexpectedMessage(
            "a part of a snapshot",
        )));
    }
    let message = SnapshotPushMessage::decode(frame.body).map_err(io::Error::other)?;
    Ok(message.push)
}

#[derive(PartialEq, Eq)]
enum ChunkDelivery {
    Queued,
    WriterStopped,
}

/// Queues `chunk` for the writer task. While the queue is full nothing is read from the connection,
/// and the waiting sender gets keepalives.
async fn forward_chunk(
    stream: &mut SnapshotConnection,
    chunks: &mpsc::Sender<ReceivedFileChunk>,
    chunk: ReceivedFileChunk,
) -> io::Result<ChunkDelivery> {
    loop {
        match timeout(KEEPALIVE_INTERVAL, chunks.reserve()).await {
            Ok(Ok(slot)) => {
                slot.send(chunk);
                return Ok(ChunkDelivery::Queued);
            }
            Ok(Err(_)) => return Ok(ChunkDelivery::WriterStopped),
            Err(_) => stream.send(keepalive_frame()).await?,
        }
    }
}

/// Finds the offered files that exist on this disk with the same name and size, links them into
/// `dir`, and returns their digests. Everything else in `dir` is removed. Blocks.
fn find_reusable_files(
    state: &RaftState,
    complete_files: &Mutex<HashMap<String, u64>>,
    files: &[OfferedFile],
    dir: &Path,
) -> io::Result<Vec<ExistingFile>> {
    fs::create_dir_all(dir)?;
    let is_complete =
        |file: &OfferedFile| complete_files.lock().get(&file.name) == Some(&file.size);
    let retained: HashMap<&str, &OfferedFile> = files
        .iter()
        .filter(|file| is_complete(file))
        .map(|file| (file.name.as_str(), file))
        .collect();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry
            .file_name()
            .to_str()
            .is_some_and(|name| retained.contains_key(name))
        {
            fs::remove_file(entry.path())?;
        }
    }

    let mut existing = Vec::new();
    for (position, file) in (0u32..).zip(files) {
        let path = dir.join(&file.name);
        if !path.exists() {
            complete_files.lock().remove(&file.name);
            // Only table files are immutable, and so safe to link.
            if !file.name.ends_with(".sst") || !link_local_file(state, file, &path) {
                continue;
            }
        }
        if let Ok(digest) = file_sha256(&path) {
            existing.push(ExistingFile { position, digest });
        } else {
            // The file may be damaged, so it is received instead.
            complete_files.lock().remove(&file.name);
            fs::remove_file(&path)?;
        }
    }
    Ok(existing)
}

/// Hard-links a file from this node's own state or snapshots, where it may be deleted at any
/// moment. Returns whether it was linked.
fn link_local_file(state: &RaftState, file: &OfferedFile, to: &Path) -> bool {
    // A damaged state supplies no files: one may be bad on the disk and still intact in the page
    // cache, from which its digest is read.
    if state.damage().is_some() {
        return false;
    }
    let local_paths = state
        .table_dirs()
        .into_iter()
        .map(|dir| dir.join(&file.name));
    let has_same_size =
        |path: &PathBuf| fs::metadata(path).is_ok_and(|metadata| metadata.len() == file.size);
    local_paths
        .filter(has_same_size)
        .any(|path| fs::hard_link(path, to).is_ok())
}

/// The offered files that are not reused.
fn files_to_receive(files: &[OfferedFile], reuse: &[u32]) -> Vec<OfferedFile> {
    (0u32..)
        .zip(files)
        .filter(|(position, _)| !reuse.contains(position))
        .map(|(_, file)| file.clone())
        .collect()
}

fn check_free_space(
    dir: &Path,
    offer: &SnapshotOffer,
    existing: &[ExistingFile],
) -> Result<(), SnapshotReceiveError> {
    let positions: Vec<u32> = existing
        .iter()
        .map(|existing_file| existing_file.position)
        .collect();
    let needed: u64 = files_to_receive(&offer.files, &positions)
        .iter()
        .map(|file| file.size)
        .sum();
    let free = rustix::fs::statvfs(dir)
        .map(|stat| stat.f_bavail.saturating_mul(stat.f_frsize))
        .map_err(|error| local_error(error.into()))?;
    let needed_bytes = needed.saturating_add(MIN_FREE_BYTES);
    if needed_bytes > free {
        return Err(SnapshotReceiveError::Local(
            SnapshotInstallError::DiskFull {
                free_bytes: free,
                needed_bytes,
            },
        ));
    }
    Ok(())
}

enum ReceivedFileChunk {
    Data(Bytes),
    /// CRC-32C of the file that ends here.
    End(u32),
}

/// Spawns a task that writes the chunks into `files` in order, and syncs each file. It fails unless
/// all files are complete.
fn write_files(
    dir: PathBuf,
    files: Vec<OfferedFile>,
    complete_files: Arc<Mutex<HashMap<String, u64>>>,
    permit: Arc<OwnedSemaphorePermit>,
) -> (mpsc::Sender<ReceivedFileChunk>, JoinHandle<io::Result<()>>) {
    let (tx, mut rx) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    let writer = spawn_file_io(async move {
        // No other transfer may use the directory until this task exits.
        let _receiving = permit;
        for file in files {
            write_file(&dir, &file, &mut rx).await?;
            complete_files.lock().insert(file.name, file.size);
            fail::point("receive-file");
        }
        match rx.recv().await {
            None => Ok(()),
            Some(_) => Err(io::Error::other(PeerError::NotOffered)),
        }
    });
    (tx, writer)
}

async fn write_file(
    dir: &Path,
    file: &OfferedFile,
    chunks: &mut mpsc::Receiver<ReceivedFileChunk>,
) -> io::Result<()> {
    let bad_file = |problem: &'static str| {
        io::Error::other(PeerError::BadFile {
            name: file.name.clone(),
            problem,
        })
    };

    let mut output = fs::File::create_new(dir.join(&file.name))?;
    let mut crc = 0;
    let mut remaining = file.size;
    loop {
        match chunks.recv().await {
            None => return Err(bad_file("the transfer is incomplete")),
            Some(ReceivedFileChunk::Data(bytes)) => {
                let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
                remaining = remaining
                    .checked_sub(length)
                    .ok_or_else(|| bad_file("it is larger than its declared size"))?;
                crc = crc32c::crc32c_append(crc, &bytes);
                output.write_all(&bytes)?;
            }
            Some(ReceivedFileChunk::End(sender_crc)) if remaining == 0 && sender_crc == crc => {
                return output.sync_all();
            }
            Some(ReceivedFileChunk::End(_)) => {
                return Err(bad_file("its checksum or size does not match"));
            }
        }
    }
}
