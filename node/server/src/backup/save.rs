//! Saving a snapshot: the state of this node as a file, streamed to a client or written to a
//! directory.
//!
//! Invariants
//! - Memory does not grow with the data: a RocksDB checkpoint is read twice, because a tar header
//!   needs the length first, and the queue of chunks for the client is bounded.
//! - Nothing is sent before a test encryption has shown that the HSM can encrypt the checksums.
//! - They are encrypted by the seal key that was active at the start, which the snapshot lists. A
//!   restore that removes that key makes the save fail.
//! - Writing the archive takes half a CPU at most for each snapshot, to leave CPU time for
//!   requests.
//! - A client that reads nothing for [`STALL_TIMEOUT`] is disconnected, which releases the
//!   checkpoint.
//!
//! A *row* here is one stored key-value pair. `facts` is the metadata that does not come from the
//! rows, such as the cluster ID. `Meta::stamp` sets the format version.

use std::{
    fs::File,
    io::{self, Write},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use strongroom_backup::{
    snapshot::{
        SEAL_CONFIG,
        archive::{
            self, Configuration, KeyValueSink, Meta, SUMS_PATH, SealKeyName, Server, StrongroomMeta,
        },
        rows,
    },
    timeline::ScheduleTimeline,
};
use strongroom_base::{VERSION, clock, errors::format_chain};
use strongroom_core::ports::{BodyStream, SnapshotError};
use strongroom_raft::{Checkpoint, LogIndex, OfflineState, PeerInfo};
use strongroom_seal::{barrier::core_key, config::SealConfig, hsm::Hsm};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, mpsc},
};

use super::state::Snapshots;
use crate::process::options::cluster_uuid;

/// The maximum number of concurrent snapshots. Each keeps RocksDB from deleting obsolete files.
pub(crate) const AT_ONCE: usize = 2;
/// The longest time that a client may read nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes sent to the reader at a time, and how many such chunks may wait.
const CHUNK_BYTES: usize = 128 << 10;
const MAX_QUEUED_CHUNKS: usize = 4;
/// Longest pause after a chunk.
const MAX_PAUSE: Duration = Duration::from_millis(10);

/// Names the schedule that saves a snapshot. Needs `Feature::BackupRetention`.
pub(crate) struct OwningSchedule {
    pub(crate) name: String,
    pub(crate) timeline: ScheduleTimeline,
}

/// A snapshot that is ready to be written.
pub(crate) struct Snapshot {
    checkpoint: Checkpoint,
    meta: Meta,
    hsm: Hsm,
    /// Version of the seal key for the checksums.
    seal_key: u32,
    _slot: OwnedSemaphorePermit,
}

impl Snapshot {
    /// Takes a snapshot of this node's state as it is now.
    pub(crate) async fn take(snapshots: &Snapshots) -> Result<Self, SnapshotError> {
        let unavailable = |reason: String| SnapshotError::Unavailable(reason);
        let slot = Arc::clone(&snapshots.slots)
            .try_acquire_owned()
            .map_err(|_| unavailable("too many snapshots are being taken; try again".to_owned()))?;

        let bundle = snapshots.key_store.bundle.load_full();
        let hsm = snapshots.host.hsm.bound_to(&bundle.config);
        #[expect(clippy::disallowed_methods, reason = "finds the seal key's version")]
        let probe = hsm
            .wrap_core_with_available_seals(SUMS_PATH, b"probe")
            .await;
        let probe = probe.map_err(|error| unavailable(format_chain(&error)))?;
        let seal_key = strongroom_seal::wrap::wrapped_by(&probe)
            .ok_or_else(|| unavailable("the seal returned a malformed value".to_owned()))?;

        let state = snapshots.cluster.raft.state();
        let facts = StrongroomMeta {
            software: VERSION.to_owned(),
            created: clock::rfc3339(clock::now_ms()),
            cluster_id: cluster_uuid(&snapshots.cluster.id),
            cluster_name: snapshots.cluster.name.clone(),
            seal_type: snapshots.host.seal_kind().to_owned(),
            ..StrongroomMeta::default()
        };

        let taken = tokio::task::spawn_blocking(move || {
            let checkpoint = state.checkpoint().map_err(|error| format_chain(&error))?;
            let meta = snapshot_meta(&checkpoint, facts).map_err(|error| error.to_string())?;
            // This task owns the permit, so that a client that disconnects meanwhile does not
            // release it before the checkpoint is dropped.
            Ok((checkpoint, meta, slot))
        });
        let (checkpoint, meta, slot) = taken
            .await
            .map_err(|error| unavailable(error.to_string()))?
            .map_err(unavailable)?;

        if snapshots.cluster.raft.state().restores() != bundle.restores {
            return Err(unavailable(
                "a restore is replacing the data; try again".to_owned(),
            ));
        }
        Ok(Self {
            checkpoint,
            meta,
            hsm,
            seal_key,
            _slot: slot,
        })
    }

    /// Records in the file which schedule owns it.
    pub(crate) fn stamped(mut self, stamp: Option<OwningSchedule>) -> Self {
        if let Some(stamp) = stamp {
            self.meta.strongroom.schedule = stamp.name;
            stamp
                .timeline
                .as_str()
                .clone_into(&mut self.meta.strongroom.schedule_timeline);
        }
        self
    }

    /// The content of its `meta.json`.
    pub(crate) fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Writes the file. Blocks, and needs the runtime for the HSM.
    pub(crate) fn write<W: Write>(&self, out: W, runtime: &Handle) -> io::Result<W> {
        let each = |put: &mut KeyValueSink<'_>| self.checkpoint.each_row(put);
        #[expect(clippy::disallowed_methods, reason = "authenticates the snapshot")]
        let seal = |sums: &[u8]| {
            runtime
                .block_on(
                    self.hsm
                        .waiting_for_all_seals()
                        .wrap_core_with_available_seals_and_key_version(
                            self.seal_key,
                            SUMS_PATH,
                            sums,
                        ),
                )
                .map_err(io::Error::other)
        };
        archive::write(out, &self.meta, each, seal)
    }

    /// Like [`Snapshot::write`], with a buffer. Does not sync the file.
    pub(super) fn write_file(&self, file: File, runtime: &Handle) -> io::Result<File> {
        let out = self.write(io::BufWriter::with_capacity(256 << 10, file), runtime)?;
        out.into_inner().map_err(io::IntoInnerError::into_error)
    }

    /// Streams the file while a blocking task writes it.
    pub(crate) fn stream(self) -> BodyStream {
        let (chunks, mut taken) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let runtime = Handle::current();
        tokio::task::spawn_blocking(move || {
            let out = ChannelWriter {
                chunks: chunks.clone(),
                runtime: runtime.clone(),
                chunk: BytesMut::with_capacity(CHUNK_BYTES),
            };
            let written = self.write(out, &runtime).and_then(|mut out| out.flush());
            if let Err(error) = written {
                tracing::warn!(%error, "a snapshot download did not complete");
                // The reader must not mistake a partial snapshot for a complete one.
                let _ =
                    runtime.block_on(tokio::time::timeout(STALL_TIMEOUT, chunks.send(Err(error))));
            }
        });
        BodyStream::from_stream(futures_util::stream::poll_fn(move |context| {
            taken.poll_recv(context)
        }))
    }
}

/// Pauses for as long as it has worked, so that a snapshot leaves CPU time for requests.
struct Throttle {
    bytes: usize,
    since: Instant,
}

impl Throttle {
    fn new() -> Self {
        Self {
            bytes: 0,
            since: Instant::now(),
        }
    }

    /// Counts `bytes`, and sleeps if they complete a chunk.
    fn record(&mut self, bytes: usize) {
        if let Some(pause) = self.pause(bytes, Instant::now()) {
            std::thread::sleep(pause);
            self.since = Instant::now();
        }
    }

    fn pause(&mut self, bytes: usize, now: Instant) -> Option<Duration> {
        self.bytes += bytes;
        if self.bytes < CHUNK_BYTES {
            return None;
        }
        self.bytes = 0;
        // Time beyond `MAX_PAUSE` is assumed to be waiting for the reader or the disk, not work.
        Some((now - self.since).min(MAX_PAUSE))
    }
}

/// How far the log has been applied to a [`Source`].
pub struct SourcePosition {
    /// The index of the last entry.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: u64,
    /// The number of puts ever applied.
    pub puts: u64,
}

/// The data that a snapshot is made of.
pub trait Source {
    /// The log position of the state that the rows are read from.
    fn position(&self) -> SourcePosition;

    /// The members, whether each votes, and the log index of that membership.
    fn membership(&self) -> (Vec<(PeerInfo, bool)>, u64);

    /// Visits every row in key order. Blocks.
    fn each_row(&self, put: &mut KeyValueSink<'_>) -> io::Result<()>;
}

impl Source for Checkpoint {
    fn position(&self) -> SourcePosition {
        SourcePosition {
            index: LogIndex(self.index()),
            term: self.term(),
            puts: self.put_count(),
        }
    }

    fn membership(&self) -> (Vec<(PeerInfo, bool)>, u64) {
        self.members()
    }

    fn each_row(&self, put: &mut KeyValueSink<'_>) -> io::Result<()> {
        let mut throttle = Throttle::new();
        for row in self.rows()? {
            let (key, mod_index, value) = row?;
            put(&key, mod_index, &value)?;
            throttle.record(key.len() + value.len());
        }
        Ok(())
    }
}

impl Source for OfflineState {
    fn position(&self) -> SourcePosition {
        SourcePosition {
            index: LogIndex(self.index()),
            term: self.term(),
            puts: self.put_count(),
        }
    }

    fn membership(&self) -> (Vec<(PeerInfo, bool)>, u64) {
        self.members()
    }

    fn each_row(&self, put: &mut KeyValueSink<'_>) -> io::Result<()> {
        self.for_each_row(put)
    }
}

/// Computes the content of `meta.json` in one pass over the rows.
pub fn snapshot_meta(source: &impl Source, facts: StrongroomMeta) -> io::Result<Meta> {
    let mut length = rows::Length::empty();
    let mut count = 0;
    let seal_config = core_key(SEAL_CONFIG);
    let mut seal_keys = Vec::new();
    source.each_row(&mut |key, _, value| {
        length.add(key, value);
        count += 1;
        if *key == *seal_config {
            let config = SealConfig::from_json(value).map_err(io::Error::other)?;
            let name = |key: &strongroom_seal::config::SealKey| SealKeyName {
                version: key.version,
                label: key.label.clone(),
                fingerprint: key.fingerprint.clone().unwrap_or_default(),
            };
            seal_keys = config.keys().iter().map(name).collect();
        }
        Ok(())
    })?;

    let (members, configuration_index) = source.membership();
    let server = |(info, voter): (PeerInfo, bool)| Server {
        suffrage: u32::from(!voter),
        id: info.name,
        address: info.cluster_addr,
    };
    let SourcePosition { index, term, puts } = source.position();
    let meta = Meta {
        id: format!("{term}-{index}-{}", clock::now_ms()),
        index: index.0,
        term,
        configuration: Configuration {
            servers: members.into_iter().map(server).collect(),
        },
        configuration_index,
        size: length.0,
        strongroom: StrongroomMeta {
            seal_keys,
            rows: count,
            puts,
            ..facts
        },
        ..Meta::default()
    };
    Ok(meta.stamp())
}

/// Sends bytes to an async reader through a channel. Fails if the channel stays full for
/// [`STALL_TIMEOUT`].
struct ChannelWriter {
    chunks: mpsc::Sender<io::Result<Bytes>>,
    runtime: Handle,
    chunk: BytesMut,
}

impl Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = self.chunk.split().freeze();
        let sending = self.chunks.send(Ok(chunk));
        match self
            .runtime
            .block_on(async { tokio::time::timeout(STALL_TIMEOUT, sending).await })
        {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the client disconnected",
            )),
            Err(_elapsed) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the client stopped reading",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_after_a_chunk_equals_its_work_time_up_to_a_limit() {
        let mut throttle = Throttle::new();
        let after = |ms| throttle.since + Duration::from_millis(ms);
        let (soon, late) = (after(3), after(3000));
        assert_eq!(throttle.pause(CHUNK_BYTES - 1, soon), None);
        assert_eq!(throttle.pause(1, soon), Some(Duration::from_millis(3)));
        assert_eq!(throttle.pause(CHUNK_BYTES - 1, late), None);
        assert_eq!(throttle.pause(9 * CHUNK_BYTES, late), Some(MAX_PAUSE));
    }

    #[tokio::test]
    async fn a_write_fails_after_the_reader_has_disconnected() {
        let (chunks, taken) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let mut out = ChannelWriter {
            chunks,
            runtime: Handle::current(),
            chunk: BytesMut::new(),
        };
        drop(taken);
        let written = tokio::task::spawn_blocking(move || out.write(&[0; CHUNK_BYTES + 1]));
        let error = written.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }
}
