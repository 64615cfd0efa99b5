//! The snapshot file: gzip around a tar of `meta.json`, `state.bin`, `SHA256SUMS` and
//! `SHA256SUMS.sealed`.
//!
//! `write` builds the file from the rows of a state and their metadata. `read` parses untrusted
//! bytes back into rows.
//!
//! Invariants
//! - Memory does not grow with the data: rows are streamed both ways.
//! - A file that was read is complete: the gzip checksum, both SHA-256 sums, the rows' own trailer
//!   and the end of the tar are verified before [`read`] returns.
//! - It has no secret in plaintext: rows are copied as they are stored, encrypted except for the
//!   few that are read before unseal, such as the seal configuration. `meta.json` is not encrypted.
//!
//! The layout and names are Vault's, so that its tools can save the file; what is in `state.bin` is
//! our own.
//!
//! A *row* is one stored key with its value and `mod_index`. The *sealed* sums are encrypted by the
//! seal, which authenticates the file.

use std::io::{self, Read, Write};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use strongroom_raft::RowSum;
use tar::{Builder, EntryType, Header};

use super::rows::{self, Row, RowsError};

/// The format version. Increment it for a change that older versions could not read.
const FORMAT: u32 = 1;
const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";
const SEALED: &str = "SHA256SUMS.sealed";
/// The associated data with which the sums are encrypted.
pub const SUMS_PATH: &str = "core/snapshot/SHA256SUMS";
/// Largest `meta.json`, and largest file of sums.
const MAX_META_OR_SUMS_BYTES: u64 = 1 << 20;
/// Ciphertext does not compress: gzip is used only because Vault's tools expect it.
const LEVEL: Compression = Compression::none();

/// `meta.json`: the first fields are those of Vault and Consul.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Meta {
    /// The version of the metadata format, as in HashiCorp's Raft library. Always 1.
    pub version: u32,
    /// Names the snapshot.
    #[serde(rename = "ID")]
    pub id: String,
    /// Log index the state is at.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// The cluster's members at that index. Only informational.
    pub configuration: Configuration,
    /// Log index of that configuration.
    pub configuration_index: u64,
    /// Bytes of `state.bin`.
    pub size: u64,
    /// What Vault's snapshots do not have.
    pub strongroom: StrongroomMeta,
}

/// Members of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Configuration {
    pub servers: Vec<Server>,
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Server {
    /// 0: votes; 1: does not.
    pub suffrage: u32,
    #[serde(rename = "ID")]
    pub id: String,
    pub address: String,
}

/// The metadata that Strongroom adds to Vault's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StrongroomMeta {
    /// 0: not a Strongroom snapshot.
    pub format: u32,
    /// Version of the software.
    pub software: String,
    /// RFC 3339.
    pub created: String,
    pub cluster_id: String,
    pub cluster_name: String,
    /// The type of the node's preferred seal, such as `pkcs11` or `shamir`. Empty if the snapshot
    /// was saved from a stopped node.
    pub seal_type: String,
    /// Labels and fingerprints of the HSM keys, so that one can tell which HSM is needed.
    pub seal_keys: Vec<SealKeyName>,
    pub rows: u64,
    /// The put count: the number of values ever encrypted, which limits the use of a barrier key.
    pub puts: u64,
    /// The schedule that saved it; empty if none did, or below feature level 3.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub schedule: String,
    /// The timeline as that schedule records it: a `ScheduleTimeline`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub schedule_timeline: String,
}

/// Identifies an HSM key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SealKeyName {
    pub version: u32,
    pub label: String,
    pub fingerprint: String,
}

impl Meta {
    /// Sets the format versions that this software writes.
    pub fn stamp(mut self) -> Self {
        self.version = 1;
        self.strongroom.format = FORMAT;
        self
    }
}

/// Starts the error for a body that is not a snapshot. The CLI recognizes it, also from released
/// servers.
pub const DECOMPRESSION_FAILED: &str = "failed to decompress snapshot";

/// Why bytes are not a snapshot, or not one that can be used.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("{DECOMPRESSION_FAILED}: gzip: invalid header")]
    NotGzip,
    #[error("failed to read snapshot file: it is truncated or damaged")]
    Broken(#[source] io::Error),
    #[error("failed to read snapshot file: {0}")]
    Layout(String),
    #[error(
        "failed to read snapshot file: it is not a Strongroom snapshot; Vault and OpenBao snapshots are not supported here, use `strongroom operator import`"
    )]
    Foreign,
    #[error(
        "failed to read snapshot file: it has format {0}, but this version supports {FORMAT}; use a newer version"
    )]
    Format(u32),
    #[error("failed to read snapshot file: {0}")]
    Rows(#[source] RowsError),
    #[error("failed checking integrity of snapshot: hash check failed for {0:?}")]
    Hash(&'static str),
    /// The I/O of the code that consumes the archive failed; the archive itself may be intact.
    #[error("the snapshot could not be used")]
    ConsumerIo(#[source] io::Error),
}

impl From<RowsError> for ArchiveError {
    fn from(error: RowsError) -> Self {
        match error {
            RowsError::Io(error) => Self::Broken(error),
            RowsError::Foreign => Self::Foreign,
            error @ RowsError::Damaged(_) => Self::Rows(error),
        }
    }
}

/// A snapshot that has been read to its end and matches its checksums.
#[derive(Clone, Debug)]
pub struct VerifiedArchive {
    pub meta: Meta,
    /// Content of `SHA256SUMS`, which was verified.
    pub sums: Vec<u8>,
    /// `sums`, encrypted by the seal of the cluster that wrote the snapshot; not verified here.
    /// Empty if the snapshot was saved from a stopped node.
    pub sealed: Vec<u8>,
    pub rows: RowSum,
}

/// Receives one row per call: key, log index of its last write, value.
pub type KeyValueSink<'a> = dyn FnMut(&[u8], u64, &[u8]) -> io::Result<()> + 'a;

/// Writes a snapshot of `size` bytes of rows (see [`rows::Length`]), which `each` passes to the
/// sink in key order; `seal` encrypts the sums.
pub fn write<W: Write>(
    out: W,
    meta: &Meta,
    each: impl FnOnce(&mut KeyValueSink<'_>) -> io::Result<()>,
    seal: impl FnOnce(&[u8]) -> io::Result<Vec<u8>>,
) -> io::Result<W> {
    let mut tar = Builder::new(GzEncoder::new(out, LEVEL));
    let meta_json = serde_json::to_vec(meta)?;
    tar.append(&header(META, meta_json.len() as u64)?, &meta_json[..])?;

    // The tar builder needs a reader, but rows are pushed to a writer. So the entry is written
    // directly: header, content, padding.
    tar.get_mut()
        .write_all(header(STATE, meta.size)?.as_bytes())?;
    let (written, state_sum) = write_rows(tar.get_mut(), each)?;
    if written != meta.size {
        return Err(io::Error::other(
            "the size of the entries differs from the computed size",
        ));
    }
    let padding = usize::try_from(written.next_multiple_of(512) - written).unwrap_or(0);
    tar.get_mut()
        .write_all([0; 512].get(..padding).unwrap_or_default())?;

    let sums = sums(&Sha256::digest(&meta_json), &state_sum);
    tar.append(&header(SUMS, sums.len() as u64)?, &sums[..])?;
    let sealed = seal(&sums)?;
    tar.append(&header(SEALED, sealed.len() as u64)?, &sealed[..])?;
    tar.into_inner()?.finish()
}

/// Bytes written, and their SHA-256.
fn write_rows(
    out: impl Write,
    each: impl FnOnce(&mut KeyValueSink<'_>) -> io::Result<()>,
) -> io::Result<(u64, Vec<u8>)> {
    let mut state = HashingStream::new(io::BufWriter::with_capacity(256 << 10, out));
    let mut writer = rows::Writer::new(&mut state)?;
    each(&mut |key, mod_index, value| writer.row(key, mod_index, value))?;
    writer.finish()?;
    state.flush()?;
    Ok((state.len, state.hash.finalize().to_vec()))
}

fn header(name: &str, size: u64) -> io::Result<Header> {
    let mut header = Header::new_ustar();
    header.set_path(name)?;
    header.set_size(size);
    header.set_mode(0o600);
    header.set_mtime(0);
    header.set_entry_type(EntryType::Regular);
    header.set_cksum();
    Ok(header)
}

fn sums(meta: &[u8], state: &[u8]) -> Vec<u8> {
    let line = |sum: &[u8], name: &str| format!("{}  {name}\n", hex::encode(sum));
    format!("{}{}", line(meta, META), line(state, STATE)).into_bytes()
}

/// Reads a snapshot to its end, calling `each` for every row.
///
/// The rows that `each` receives are unverified until this returns successfully.
///
/// # Errors
/// See [`ArchiveError`]; `ConsumerIo` for an error of `each`.
pub fn read(
    input: impl Read,
    mut each: impl FnMut(&Meta, Row) -> io::Result<()>,
) -> Result<VerifiedArchive, ArchiveError> {
    let mut input = io::BufReader::with_capacity(256 << 10, input);
    is_gzip(&mut input)?;
    let mut tar = tar::Archive::new(GzDecoder::new(input));
    // Raw mode ignores tar extensions, which could make the parser allocate without limit. `write`
    // uses none.
    let mut entries = tar.entries().map_err(ArchiveError::Broken)?.raw(true);

    let meta_json = read_metadata_file(&mut entries, META)?;
    let meta = parse_meta(&meta_json)?;

    let (rows, state_sum) = {
        let mut state = HashingStream::new(next(&mut entries, STATE)?);
        let mut reader = rows::Reader::new(&mut state)?;
        while let Some(row) = reader.next()? {
            each(&meta, row).map_err(ArchiveError::ConsumerIo)?;
        }
        (reader.sum(), state.hash.finalize())
    };

    let given = read_metadata_file(&mut entries, SUMS)?;
    let sealed = read_metadata_file(&mut entries, SEALED)?;
    if let Some(more) = entries.next() {
        more.map_err(ArchiveError::Broken)?;
        return Err(ArchiveError::Layout(
            "it contains unexpected files".to_owned(),
        ));
    }
    verify_end_of_gzip(tar.into_inner())?;
    let expected = sums(&Sha256::digest(&meta_json), &state_sum);
    if given != expected {
        let meta_line = format!("{}  {META}", hex::encode(Sha256::digest(&meta_json)));
        let meta_sum_matches = given
            .split(|byte| *byte == b'\n')
            .any(|line| line == meta_line.as_bytes());
        return Err(ArchiveError::Hash(if meta_sum_matches {
            STATE
        } else {
            META
        }));
    }
    Ok(VerifiedArchive {
        meta,
        sums: given,
        sealed,
        rows,
    })
}

/// The `meta.json` in the first bytes of a snapshot. Nothing is verified.
pub fn read_meta(mut start: &[u8]) -> Result<Meta, ArchiveError> {
    is_gzip(&mut start)?;
    let mut tar = tar::Archive::new(GzDecoder::new(start));
    let mut entries = tar.entries().map_err(ArchiveError::Broken)?.raw(true);
    parse_meta(&read_metadata_file(&mut entries, META)?)
}

fn parse_meta(json: &[u8]) -> Result<Meta, ArchiveError> {
    let meta: Meta = serde_json::from_slice(json)
        .map_err(|_| ArchiveError::Layout(format!("{META} cannot be parsed")))?;
    match meta.strongroom.format {
        FORMAT => Ok(meta),
        0 => Err(ArchiveError::Foreign),
        newer => Err(ArchiveError::Format(newer)),
    }
}

fn is_gzip(input: &mut impl io::BufRead) -> Result<(), ArchiveError> {
    let start = input.fill_buf().map_err(ArchiveError::Broken)?;
    if start.starts_with(&[0x1f, 0x8b]) {
        Ok(())
    } else {
        Err(ArchiveError::NotGzip)
    }
}

/// The next file, which must be `name`.
fn next<'a, R: Read + 'a>(
    entries: &mut impl Iterator<Item = io::Result<tar::Entry<'a, R>>>,
    name: &'static str,
) -> Result<tar::Entry<'a, R>, ArchiveError> {
    let entry = entries
        .next()
        .ok_or_else(|| ArchiveError::Layout(format!("{name} is missing")))?
        .map_err(ArchiveError::Broken)?;
    if *entry.path_bytes() != *name.as_bytes() {
        return Err(if name == META {
            ArchiveError::Foreign
        } else {
            ArchiveError::Layout(format!("{name} is not at the expected position"))
        });
    }
    Ok(entry)
}

fn read_metadata_file<'a, R: Read + 'a>(
    entries: &mut impl Iterator<Item = io::Result<tar::Entry<'a, R>>>,
    name: &'static str,
) -> Result<Vec<u8>, ArchiveError> {
    let entry = next(entries, name)?;
    let size = entry.size();
    if size > MAX_META_OR_SUMS_BYTES {
        return Err(ArchiveError::Layout(format!("{name} is too large")));
    }
    let mut content = Vec::new();
    entry
        .take(MAX_META_OR_SUMS_BYTES)
        .read_to_end(&mut content)
        .map_err(ArchiveError::Broken)?;
    if content.len() as u64 != size {
        return Err(ArchiveError::Broken(io::ErrorKind::UnexpectedEof.into()));
    }
    Ok(content)
}

/// Reads on to the end of the gzip stream, whose checksum is verified there; only the tar's own
/// padding may follow.
fn verify_end_of_gzip(mut gzip: impl Read) -> Result<(), ArchiveError> {
    let mut rest = Vec::new();
    (&mut gzip)
        .take(MAX_META_OR_SUMS_BYTES)
        .read_to_end(&mut rest)
        .map_err(ArchiveError::Broken)?;
    if rest.len() as u64 == MAX_META_OR_SUMS_BYTES || rest.iter().any(|byte| *byte != 0) {
        return Err(ArchiveError::Layout("it has trailing data".to_owned()));
    }
    Ok(())
}

/// Passes bytes through, and remembers how many and their SHA-256.
struct HashingStream<T> {
    inner: T,
    hash: Sha256,
    len: u64,
}

impl<T> HashingStream<T> {
    fn new(inner: T) -> Self {
        Self {
            inner,
            hash: Sha256::new(),
            len: 0,
        }
    }

    fn note(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.len += bytes.len() as u64;
    }
}

impl<T: Write> Write for HashingStream<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.note(bytes.get(..written).unwrap_or_default());
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for HashingStream<T> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(out)?;
        self.note(out.get(..read).unwrap_or_default());
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn row(n: u64) -> Row {
        Row {
            key: format!("key-{n:04}").into_bytes(),
            mod_index: n,
            value: vec![u8::try_from(n % 251).unwrap(); 100],
        }
    }

    /// A snapshot of `count` rows, whose sums are "sealed" by reversing their bytes.
    fn snapshot(count: u64) -> Vec<u8> {
        let mut length = rows::Length::empty();
        (0..count)
            .map(row)
            .for_each(|row| length.add(&row.key, &row.value));
        let meta = Meta {
            id: "2-9-1".to_owned(),
            index: 9,
            size: length.0,
            ..Meta::default()
        };
        let each = |put: &mut KeyValueSink<'_>| {
            (0..count)
                .map(row)
                .try_for_each(|row| put(&row.key, row.mod_index, &row.value))
        };
        let seal = |sums: &[u8]| Ok(sums.iter().rev().copied().collect());
        write(Vec::new(), &meta.stamp(), each, seal).unwrap()
    }

    fn read_all(bytes: &[u8]) -> Result<(VerifiedArchive, Vec<Row>), ArchiveError> {
        let mut rows = Vec::new();
        let archive = read(bytes, |_, row| {
            rows.push(row);
            Ok(())
        })?;
        Ok((archive, rows))
    }

    #[test]
    fn a_snapshot_is_read_as_it_was_written() {
        for count in [0, 1, 3000] {
            let (archive, rows) = read_all(&snapshot(count)).unwrap();
            assert_eq!(rows, (0..count).map(row).collect::<Vec<_>>());
            assert_eq!(archive.rows.rows, count);
            assert_eq!((archive.meta.index, archive.meta.version), (9, 1));
            let reversed: Vec<u8> = archive.sealed.iter().rev().copied().collect();
            assert_eq!(reversed, archive.sums);
        }
    }

    #[test]
    fn the_file_is_a_gzipped_tar_with_vaults_file_names() {
        let bytes = snapshot(3);
        let mut tar = tar::Archive::new(GzDecoder::new(&bytes[..]));
        let names: Vec<String> = tar
            .entries()
            .unwrap()
            .map(|entry| entry.unwrap().path().unwrap().display().to_string())
            .collect();
        assert_eq!(names, [META, STATE, SUMS, SEALED]);
    }

    #[test]
    fn every_truncation_is_refused() {
        let bytes = snapshot(20);
        for at in 0..bytes.len() {
            assert!(read_all(&bytes[..at]).is_err(), "truncated at {at}");
        }
    }

    /// A few bits are not covered by any checksum: times and names in the gzip header, padding
    /// before a stored block.
    #[test]
    fn a_flipped_bit_is_refused_or_changes_nothing() {
        let bytes = snapshot(20);
        let (archive, rows) = read_all(&bytes).unwrap();
        let mut refused = 0;
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 1 << (at % 8);
            match read_all(&bad) {
                Err(_) => refused += 1,
                Ok((found, found_rows)) => {
                    assert_eq!(found_rows, rows, "flip at {at}");
                    assert_eq!(found.meta, archive.meta, "flip at {at}");
                    assert_eq!(found.sums, archive.sums, "flip at {at}");
                    assert_eq!(found.sealed, archive.sealed, "flip at {at}");
                }
            }
        }
        assert!(
            refused > bytes.len() - 50,
            "only {refused} of {} bit flips were detected",
            bytes.len()
        );
    }

    #[test]
    fn each_kind_of_invalid_file_gets_its_own_error() {
        let gz = |content: &[u8]| {
            let mut gzip = GzEncoder::new(Vec::new(), LEVEL);
            gzip.write_all(content).unwrap();
            gzip.finish().unwrap()
        };
        let tar = |name: &str, content: &[u8]| {
            let mut tar = Builder::new(Vec::new());
            tar.append(&header(name, content.len() as u64).unwrap(), content)
                .unwrap();
            tar.into_inner().unwrap()
        };
        for (bytes, want) in [
            (b"no gzip".to_vec(), "gzip: invalid header"),
            (Vec::new(), "gzip: invalid header"),
            (gz(b"short"), "truncated or damaged"),
            (gz(&tar("other", b"")), "not a Strongroom snapshot"),
            (gz(&tar(META, b"{}")), "not a Strongroom snapshot"),
            (gz(&tar(META, b"[")), "cannot be parsed"),
            (
                gz(&tar(META, br#"{"Strongroom":{"format":9}}"#)),
                "it has format 9",
            ),
            (
                gz(&tar(META, br#"{"Strongroom":{"format":1}}"#)),
                "state.bin is missing",
            ),
        ] {
            let error = read_all(&bytes).unwrap_err().to_string();
            assert!(error.contains(want), "{error}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..2000)) {
            let _ = read_all(&bytes);
            let mut gzip = GzEncoder::new(Vec::new(), LEVEL);
            gzip.write_all(&bytes).unwrap();
            let _ = read_all(&gzip.finish().unwrap());
        }
    }
}
