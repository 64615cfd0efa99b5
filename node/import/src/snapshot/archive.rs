//! Reads the snapshot's container: a gzipped tar of `meta.json`, `state.bin`, `SHA256SUMS` and
//! `SHA256SUMS.sealed`.
//!
//! `SpooledState` is the content of `state.bin`: its paths in memory, and its values in a temporary
//! file.

use std::io::{self, BufRead as _, BufReader, Read};

use aws_lc_rs::digest::{Context, SHA256, digest};
use flate2::bufread::MultiGzDecoder;
use serde_json::Value;

use super::{
    errors::{damaged_snapshot, from_read_error},
    state::{self, SpooledState},
};
use crate::ImportError;

pub(super) const META_FILE: &str = "meta.json";
pub(super) const STATE_FILE: &str = "state.bin";
pub(super) const CHECKSUMS_FILE: &str = "SHA256SUMS";
pub(super) const SEALED_CHECKSUMS_FILE: &str = "SHA256SUMS.sealed";
/// The ID that Vault and OpenBao give every snapshot. Consul and Nomad use the same container with
/// other IDs.
const SNAPSHOT_ID: &str = "bolt-snapshot";
/// The first byte of a gzip file.
const GZIP_MAGIC_BYTE: u8 = 0x1f;
/// The maximum size of a member other than `state.bin`.
const MAX_METADATA_BYTES: u64 = 1 << 20;
const READ_BUFFER_BYTES: usize = 256 << 10;

/// A snapshot file whose members match `SHA256SUMS`. That file is in plaintext, so this detects
/// damage but not tampering.
pub(super) struct SourceArchive {
    pub(super) state: SpooledState,
    /// `SHA256SUMS.sealed`: the same checksums, encrypted by the source's seal.
    pub(super) sealed_checksums: Vec<u8>,
    /// The SHA-256 of the whole file, in hexadecimal.
    pub(super) sha256: String,
    /// The modification time of `meta.json`, rounded up.
    pub(super) saved_ms: Option<u64>,
    pub(super) checksums: ArchiveChecksums,
}

/// The lines that `SHA256SUMS` must have.
pub(super) struct ArchiveChecksums([String; 2]);

impl ArchiveChecksums {
    /// Whether `text` lists exactly the checksums of the members. Their order varies.
    pub(super) fn matches(&self, text: &[u8]) -> bool {
        let lines: Vec<_> = str::from_utf8(text).unwrap_or_default().lines().collect();
        let mut sums = self.0.iter();
        lines.len() == self.0.len() && sums.all(|sum| lines.contains(&sum.as_str()))
    }
}

/// Hashes the bytes that are read through it, and reports their running total to `progress`.
struct ProgressHashReader<'p, R> {
    inner: R,
    hash: Context,
    bytes_read: u64,
    progress: &'p mut dyn FnMut(u64),
}

impl<'p, R> ProgressHashReader<'p, R> {
    fn new(inner: R, progress: &'p mut dyn FnMut(u64)) -> Self {
        Self {
            inner,
            hash: Context::new(&SHA256),
            bytes_read: 0,
            progress,
        }
    }

    fn finish(self) -> String {
        hex::encode(self.hash.finish())
    }
}

impl<R: Read> Read for ProgressHashReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.inner.read(buffer)?;
        self.hash.update(buffer.get(..len).unwrap_or_default());
        self.bytes_read += len as u64;
        (self.progress)(self.bytes_read);
        Ok(len)
    }
}

pub(super) fn read(
    file: &mut dyn Read,
    progress: &mut dyn FnMut(u64),
) -> Result<SourceArchive, ImportError> {
    let mut file =
        BufReader::with_capacity(READ_BUFFER_BYTES, ProgressHashReader::new(file, progress));
    if file.fill_buf().map_err(from_read_error)?.first() != Some(&GZIP_MAGIC_BYTE) {
        return Err(not_a_snapshot("it is not a gzip file"));
    }

    let mut tar = MultiGzDecoder::new(file);
    let archive = read_members(&mut tar);
    if !matches!(archive, Err(ImportError::Io(_))) {
        // Reading to the end verifies the gzip trailer. Corruption would explain any other error,
        // so it is reported first.
        let is_padding = is_only_zeros(&mut tar).map_err(from_read_error)?;
        if archive.is_ok() && !is_padding {
            return Err(damaged_snapshot(
                "another snapshot or other data was appended to it",
            ));
        }
    }

    Ok(SourceArchive {
        sha256: tar.into_inner().into_inner().finish(),
        ..archive?
    })
}

/// Reads `rest` to its end, and returns whether all its bytes are zero.
fn is_only_zeros(rest: &mut dyn Read) -> io::Result<bool> {
    let mut rest = BufReader::new(rest);
    let mut is_zero = true;
    loop {
        let bytes = rest.fill_buf()?;
        let len = bytes.len();
        if len == 0 {
            return Ok(is_zero);
        }
        is_zero = is_zero && bytes.iter().all(|byte| *byte == 0);
        rest.consume(len);
    }
}

fn read_members(tar: &mut dyn Read) -> Result<SourceArchive, ImportError> {
    let mut tar = tar::Archive::new(tar);
    // Raw mode, because the tar crate would otherwise read extension headers of any size into
    // memory.
    let mut members = tar.entries().map_err(from_read_error)?.raw(true);

    let first = members.next().and_then(Result::ok);
    let first = first.filter(|member| *member.path_bytes() == *META_FILE.as_bytes());
    let first = first.ok_or_else(|| not_a_snapshot("it does not start with meta.json"))?;
    let saved = first.header().mtime().ok().filter(|seconds| *seconds != 0);
    let meta = read_metadata_member(first)?;
    require_supported_meta(&meta)?;

    let mut next_member = |name: &str| match members.next().transpose().map_err(from_read_error)? {
        Some(member) if *member.path_bytes() == *name.as_bytes() => Ok(member),
        Some(member) if member.header().entry_type().is_pax_local_extensions() => {
            Err(ImportError::Unsupported(
                "the snapshot is larger than 8 GiB or was repacked, which is not supported"
                    .to_owned(),
            ))
        }
        Some(_) | None => Err(damaged_snapshot(&format!("{name} is missing"))),
    };

    let mut no_progress = |_: u64| {};
    let mut records = ProgressHashReader::new(next_member(STATE_FILE)?, &mut no_progress);
    let state = state::read(&mut BufReader::with_capacity(
        READ_BUFFER_BYTES,
        &mut records,
    ))?;

    let checksum_lines = [
        format!("{}  {META_FILE}", hex::encode(digest(&SHA256, &meta))),
        format!("{}  {STATE_FILE}", records.finish()),
    ];
    let stored_checksums = read_metadata_member(next_member(CHECKSUMS_FILE)?)?;
    let archive = SourceArchive {
        state,
        sealed_checksums: read_metadata_member(next_member(SEALED_CHECKSUMS_FILE)?)?,
        sha256: String::new(),
        saved_ms: saved.map(|seconds| seconds.saturating_add(1).saturating_mul(1000)),
        checksums: ArchiveChecksums(checksum_lines),
    };

    if !archive.checksums.matches(&stored_checksums) {
        return Err(damaged_snapshot("its contents do not match SHA256SUMS"));
    }
    if members.next().is_some() {
        return Err(damaged_snapshot("it has data after SHA256SUMS.sealed"));
    }
    Ok(archive)
}

fn read_metadata_member(member: impl Read) -> Result<Vec<u8>, ImportError> {
    let mut bytes = Vec::new();
    let len = member.take(MAX_METADATA_BYTES + 1).read_to_end(&mut bytes);
    if len.map_err(from_read_error)? as u64 > MAX_METADATA_BYTES {
        return Err(damaged_snapshot("its metadata is larger than 1 MiB"));
    }
    Ok(bytes)
}

fn require_supported_meta(meta: &[u8]) -> Result<(), ImportError> {
    let meta: Value =
        serde_json::from_slice(meta).map_err(|_| not_a_snapshot("its meta.json is not JSON"))?;
    if meta.get("Strongroom").is_some() {
        return Err(ImportError::Unsupported(
            "the file is a Strongroom snapshot: use `strongroom operator raft snapshot restore`"
                .to_owned(),
        ));
    }
    match meta.get("Version").and_then(Value::as_u64) {
        Some(1) => {}
        Some(version) => {
            return Err(ImportError::Unsupported(format!(
                "the snapshot has archive version {version}; only version 1 is supported"
            )));
        }
        None => return Err(not_a_snapshot("its meta.json has no version")),
    }
    if meta.get("ID").and_then(Value::as_str) != Some(SNAPSHOT_ID) {
        return Err(not_a_snapshot(
            "it looks like a Consul or Nomad snapshot. Copy Consul storage to a storage \"file\" \
             with `vault operator migrate`, and import that directory",
        ));
    }
    Ok(())
}

fn not_a_snapshot(reason: &str) -> ImportError {
    ImportError::Damaged(format!(
        "the file is not a Raft snapshot of Vault or OpenBao: {reason}"
    ))
}
