//! An uploaded chain of a continuous backup, and the snapshot that it makes. Needs no key; everything here blocks.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufReader, BufWriter, Seek as _, Write as _},
    path::PathBuf,
};

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use strongroom_backup::{
    chain::{
        bundle::{Reader, Until},
        file::{ChangeFile, Header, MAX_FILE, sha256},
        merge::Overlay,
        names::is_ahead,
    },
    snapshot::{archive, rows::Length},
};
use strongroom_base::clock;
use strongroom_core::{ports::SnapshotError, restore::RestoredPointInTime};
use strongroom_raft::AppliedChange;
use strongroom_seal::{config::SealConfig, needs::Wrapping};

use super::{
    candidate::{RestoreCandidate, create_unlinked_file, require_free_space},
    snapshot_error::{bad_snapshot, spool_error},
};

/// Bytes of changes that are sorted in memory.
const RUN: u64 = 64 << 20;
/// Change files that are decrypted concurrently, and the size at which no more are added.
const BATCH_FILES: usize = 16;
const BATCH_BYTES: usize = 16 << 20;

/// Where temporary files go.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) dir: PathBuf,
    pub(crate) reserve: Option<u64>,
}

impl Disk {
    fn file(&self, bytes: u64) -> Result<File, SnapshotError> {
        let room = strongroom_raft::free_bytes_above_reserve(&self.dir, self.reserve);
        require_free_space(room.map_err(spool_error)?, bytes)?;
        create_unlinked_file(&self.dir).map_err(spool_error)
    }
}

pub(crate) fn refused(what: &str, why: impl std::fmt::Display) -> SnapshotError {
    bad_snapshot(format!("{what}: {why}; nothing was changed"))
}

fn read_error(what: &str, error: io::Error) -> SnapshotError {
    if error.kind() == io::ErrorKind::InvalidData {
        return refused(what, error);
    }
    spool_error(error)
}

/// Names a change file in errors. `at` starts at 1.
pub(crate) fn position(at: u64, header: &Header) -> String {
    let (after, through) = (header.after, header.through);
    format!("change file {at} (after index {after}, through {through})")
}

/// Reads change file `at`, and returns its bytes too.
fn next_file(
    reader: &mut Reader<BufReader<File>>,
    at: u64,
) -> Result<(ChangeFile, Bytes), SnapshotError> {
    let failed = |error| read_error(&format!("change file {at}"), error);
    let mut bytes = Vec::new();
    let read = reader.file(MAX_FILE as u64, |piece| bytes.write_all(piece));
    read.map_err(failed)?;
    let bytes = Bytes::from(bytes);
    Ok((ChangeFile::parse(&bytes).map_err(failed)?, bytes))
}

fn start(upload: &File) -> Result<Reader<BufReader<File>>, SnapshotError> {
    let mut file = upload.try_clone().map_err(spool_error)?;
    file.rewind().map_err(spool_error)?;
    Reader::new(BufReader::new(file)).map_err(|error| read_error("the backup", error))
}

/// Copies the base out of the upload and verifies it. Returns its SHA-256 too.
fn read_base(
    reader: &mut Reader<BufReader<File>>,
    mut file: File,
) -> Result<(RestoreCandidate, String), SnapshotError> {
    let mut hash = Sha256::new();
    let copied = reader.file(u64::MAX, |piece| {
        hash.update(piece);
        file.write_all(piece)
    });
    copied.map_err(|error| read_error("the base snapshot", error))?;
    match RestoreCandidate::verify(file) {
        Ok(base) => Ok((base, hex::encode(hash.finalize()))),
        Err(SnapshotError::BadSnapshot(why)) => Err(refused("the base snapshot", why)),
        Err(error) => Err(error),
    }
}

/// A verified base whose change files link up. They are not authenticated yet.
pub(crate) struct Chain {
    pub(crate) base: RestoreCandidate,
    /// The newest seal configuration. Keys stay on record, so it lists those of all files.
    pub(crate) seal: SealConfig,
    /// How the change files are wrapped.
    pub(crate) wrappings: BTreeSet<Wrapping>,
    reader: Reader<BufReader<File>>,
    /// Files that [`Chain::next_batch`] has returned.
    read: u64,
    disk: Disk,
    overlay: Overlay,
    /// The point that the overlay has reached.
    point: RestoredPointInTime,
    time_ms: u64,
    term: u64,
    puts: u64,
    /// Whether a change after the requested point was seen.
    is_cut: bool,
}

impl Chain {
    pub(crate) fn verify(upload: &File, disk: Disk) -> Result<Self, SnapshotError> {
        let mut reader = start(upload)?;
        let size = upload.metadata().map_err(spool_error)?.len();
        let (base, mut previous) = read_base(&mut reader, disk.file(size)?)?;
        let meta = &base.verified.meta;
        let cluster = meta.strongroom.cluster_id.replace('-', "");
        let (mut last, mut wrappings) = (None::<Header>, BTreeSet::new());
        for at in 1..=reader.change_files {
            let (file, bytes) = next_file(&mut reader, at)?;
            let header = &file.header;
            let refuse = |why: &str| refused(&position(at, header), why);
            let end = last.as_ref().map_or(meta.index, |last| last.through);
            if header.cluster != cluster {
                return Err(refuse("it belongs to another cluster than the base"));
            }
            if last
                .as_ref()
                .is_some_and(|last| last.timeline != header.timeline || last.chain != header.chain)
            {
                return Err(refuse("it belongs to another timeline or chain"));
            }
            if header.after != end {
                return Err(refuse(&format!(
                    "there is a gap or an overlap, since the file before it ends at index {end}"
                )));
            }
            if header.previous != previous {
                return Err(refuse(
                    "the file before it is damaged or belongs to another chain (SHA-256 mismatch)",
                ));
            }
            let wrapping = Wrapping::from_stored(file.sealed());
            wrappings.insert(wrapping.ok_or_else(|| refuse("it is damaged"))?);
            previous = sha256(&bytes);
            last = Some(file.header);
        }
        let until = reader.until;
        let finished = reader.finish();
        finished.map_err(|error| read_error("the backup", error))?;

        let created = meta.strongroom.created.parse::<jiff::Timestamp>().ok();
        let time_ms = created.and_then(|time| u64::try_from(time.as_millisecond()).ok());
        let time_ms =
            time_ms.ok_or_else(|| refused("the base snapshot", "its creation time is invalid"))?;
        let end = last.as_ref().map_or(meta.index, |last| last.through);
        match until {
            Until::Index(index) if !(meta.index..=end).contains(&index) => {
                let why = format!("the backup covers indexes {} to {end}", meta.index);
                return Err(refused(&format!("index {index} cannot be restored"), why));
            }
            Until::TimeMs(ms) if ms < time_ms => {
                let why = format!("the base was taken at {}", clock::rfc3339(time_ms));
                let what = format!("{} cannot be restored", clock::rfc3339(ms));
                return Err(refused(&what, why));
            }
            Until::End | Until::Index(_) | Until::TimeMs(_) => {}
        }

        let mut reader = start(upload)?;
        reader.file(u64::MAX, |_| Ok(())).map_err(spool_error)?;
        Ok(Self {
            seal: last.map_or_else(|| base.bundle.config.clone(), |last| last.seal),
            wrappings,
            reader,
            read: 0,
            disk,
            overlay: Overlay::default(),
            point: RestoredPointInTime {
                index: meta.index,
                ..RestoredPointInTime::default()
            },
            time_ms,
            term: meta.term,
            puts: meta.strongroom.puts,
            is_cut: false,
            base,
        })
    }

    /// The next change files with their positions; empty at the end.
    pub(crate) fn next_batch(&mut self) -> Result<Vec<(u64, ChangeFile)>, SnapshotError> {
        let (mut batch, mut size) = (Vec::new(), 0);
        while self.read < self.reader.change_files
            && batch.len() < BATCH_FILES
            && size < BATCH_BYTES
        {
            self.read += 1;
            let (file, bytes) = next_file(&mut self.reader, self.read)?;
            size += bytes.len();
            batch.push((self.read, file));
        }
        Ok(batch)
    }

    /// Applies the next authenticated file, up to the requested point.
    pub(crate) fn apply(
        &mut self,
        header: &Header,
        changes: &[AppliedChange],
    ) -> Result<(), SnapshotError> {
        // Counting too many uses of the barrier key is safe, and the later ones did happen.
        self.puts = self.puts.max(header.put_count);
        let (until, before) = (self.reader.until, self.point.index);
        for change in changes {
            if !self.is_cut
                && matches!(until, Until::TimeMs(ms) if change.time_ms > ms)
                && is_ahead(change.time_ms, clock::now_ms())
            {
                let what = format!(
                    "the change at index {} is dated in the future",
                    change.index
                );
                let why = "a clock was wrong, so it may precede the requested time; restore to a log index instead";
                return Err(refused(&what, why));
            }
            self.is_cut |= match until {
                Until::End => false,
                Until::Index(index) => change.index > index,
                Until::TimeMs(ms) => change.time_ms > ms,
            };
            if self.is_cut {
                break;
            }
            self.overlay.add(change);
            self.point.changes += 1;
            (self.point.index, self.time_ms) = (change.index, change.time_ms);
            if self.overlay.pending_bytes() >= RUN {
                self.spill()?;
            }
        }
        if let Until::Index(index) = until {
            self.point.index = index.min(header.through);
        } else if !self.is_cut {
            self.point.index = header.through;
        }
        if self.point.index > before {
            self.point.files += 1;
            self.term = header.term;
        }
        Ok(())
    }

    fn spill(&mut self) -> Result<(), SnapshotError> {
        let file = self.disk.file(self.overlay.pending_bytes())?;
        self.overlay.spill(file).map_err(spool_error)
    }

    /// The snapshot as of the point reached. The caller has authenticated the base and all files, or the restore is forced.
    pub(crate) fn into_candidate(mut self) -> Result<RestoreCandidate, SnapshotError> {
        self.spill()?;
        let until = self.reader.until;
        // Frees the upload's disk space.
        drop(self.reader);
        let (overlay, base) = (&self.overlay, &self.base.file);
        let (mut length, mut rows) = (Length::empty(), 0);
        let counted = merge(overlay, base, &mut |key, _, value| {
            length.add(key, value);
            rows += 1;
            Ok(())
        });
        counted.map_err(spool_error)?;

        let mut point = self.point;
        point.time = clock::rfc3339(self.time_ms);
        let mut meta = self.base.verified.meta.clone();
        meta.id = format!("{}-{}-{}", self.term, point.index, self.time_ms);
        (meta.index, meta.term, meta.size) = (point.index, self.term, length.0);
        (meta.strongroom.rows, meta.strongroom.puts) = (rows, self.puts);
        meta.strongroom.created.clone_from(&point.time);
        // The base's. Only a check of the sealed checksums reads them, and this file has none.
        meta.strongroom.seal_keys.clear();
        let out = BufWriter::new(self.disk.file(length.0)?);
        let written = archive::write(
            out,
            &meta,
            |put| merge(overlay, base, put),
            |_| Ok(Vec::new()),
        );
        let file = written.and_then(|out| out.into_inner().map_err(io::IntoInnerError::into_error));
        let mut candidate = match RestoreCandidate::verify(file.map_err(spool_error)?) {
            Err(SnapshotError::BadSnapshot(why)) => {
                return Err(refused(&format!("the data at index {}", point.index), why));
            }
            verified => verified?,
        };
        if !self.is_cut && matches!(until, Until::TimeMs(ms) if ms > self.time_ms) {
            candidate.warnings.push(format!(
                "the backup ends before the requested time, at index {} ({}): either the cluster was idle, or later changes are missing",
                point.index, point.time
            ));
        }
        candidate.point_in_time = Some(point);
        Ok(candidate)
    }
}

fn merge(overlay: &Overlay, mut base: &File, put: &mut archive::PutRow<'_>) -> io::Result<()> {
    base.rewind()?;
    overlay.apply(
        |each| match archive::read(base, |_, row| each(row)) {
            Ok(_) => Ok(()),
            Err(archive::ArchiveError::Caller(error)) => Err(error),
            Err(error) => Err(io::Error::other(error)),
        },
        put,
    )
}
