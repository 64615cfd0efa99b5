//! The container: gzip around a tar of `meta.json`, `state.bin`, `SHA256SUMS` and `SHA256SUMS.sealed`.

use std::io::{self, BufRead as _, BufReader, Read};

use aws_lc_rs::digest::{Context, SHA256, digest};
use flate2::bufread::MultiGzDecoder;
use serde_json::Value;

use super::{
    errors::{damaged, unreadable},
    state::{self, State},
};
use crate::Error;

pub(super) const META: &str = "meta.json";
pub(super) const STATE: &str = "state.bin";
pub(super) const SUMS: &str = "SHA256SUMS";
pub(super) const SEALED_SUMS: &str = "SHA256SUMS.sealed";
/// What Vault and OpenBao call every snapshot. Consul and Nomad use the same container with other IDs.
const SNAPSHOT_ID: &str = "bolt-snapshot";
/// The first byte of a gzip file.
const GZIP: u8 = 0x1f;
/// Bytes of a member other than `state.bin`.
const MAX_SMALL: u64 = 1 << 20;
const BUFFER: usize = 256 << 10;

/// A file whose checksums match.
pub(super) struct Archive {
    pub(super) state: State,
    pub(super) sealed_sums: Vec<u8>,
    /// Of the whole file.
    pub(super) sha256: String,
    /// The lines that `SHA256SUMS` must have.
    sums: [String; 2],
}

impl Archive {
    /// Whether `text` lists exactly the checksums of the members. Their order varies.
    pub(super) fn has_sums(&self, text: &[u8]) -> bool {
        let lines: Vec<_> = str::from_utf8(text).unwrap_or_default().lines().collect();
        let mut sums = self.sums.iter();
        lines.len() == self.sums.len() && sums.all(|sum| lines.contains(&sum.as_str()))
    }
}

/// Hashes and counts what is read through it.
struct Hashed<'p, R> {
    inner: R,
    hash: Context,
    count: u64,
    progress: &'p mut dyn FnMut(u64),
}

impl<'p, R> Hashed<'p, R> {
    fn new(inner: R, progress: &'p mut dyn FnMut(u64)) -> Self {
        Self {
            inner,
            hash: Context::new(&SHA256),
            count: 0,
            progress,
        }
    }

    fn finish(self) -> String {
        hex::encode(self.hash.finish())
    }
}

impl<R: Read> Read for Hashed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.inner.read(buffer)?;
        self.hash.update(buffer.get(..len).unwrap_or_default());
        self.count += len as u64;
        (self.progress)(self.count);
        Ok(len)
    }
}

pub(super) fn read(file: &mut dyn Read, progress: &mut dyn FnMut(u64)) -> Result<Archive, Error> {
    let mut file = BufReader::with_capacity(BUFFER, Hashed::new(file, progress));
    if file.fill_buf().map_err(unreadable)?.first() != Some(&GZIP) {
        return Err(no_snapshot("it is not a gzip file"));
    }
    let mut tar = MultiGzDecoder::new(file);
    let archive = members(&mut tar);
    if !matches!(archive, Err(Error::Io(_))) {
        // Verifies the gzip trailer. Damage explains any other error, so it is reported first.
        let is_padding = is_only_zeros(&mut tar).map_err(unreadable)?;
        if archive.is_ok() && !is_padding {
            return Err(damaged("another snapshot or other data was appended to it"));
        }
    }
    Ok(Archive {
        sha256: tar.into_inner().into_inner().finish(),
        ..archive?
    })
}

/// Reads `rest` to its end.
fn is_only_zeros(rest: &mut dyn Read) -> io::Result<bool> {
    let (mut rest, mut is_zero) = (BufReader::new(rest), true);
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

fn members(tar: &mut dyn Read) -> Result<Archive, Error> {
    let mut tar = tar::Archive::new(tar);
    // Raw, because extension headers would be read into memory whatever their size.
    let mut members = tar.entries().map_err(unreadable)?.raw(true);

    let first = members.next().and_then(Result::ok);
    let first = first.filter(|member| *member.path_bytes() == *META.as_bytes());
    let meta = small(first.ok_or_else(|| no_snapshot("it does not start with meta.json"))?)?;
    require_known(&meta)?;

    let mut next = |name: &str| match members.next().transpose().map_err(unreadable)? {
        Some(member) if *member.path_bytes() == *name.as_bytes() => Ok(member),
        Some(member) if member.header().entry_type().is_pax_local_extensions() => {
            Err(Error::Unsupported(
                "the snapshot is larger than 8 GiB or was repacked, which is not supported"
                    .to_owned(),
            ))
        }
        Some(_) | None => Err(damaged(&format!("{name} is missing"))),
    };
    let mut no_progress = |_: u64| {};
    let mut records = Hashed::new(next(STATE)?, &mut no_progress);
    let state = state::read(&mut BufReader::with_capacity(BUFFER, &mut records))?;
    let sums = [
        format!("{}  {META}", hex::encode(digest(&SHA256, &meta))),
        format!("{}  {STATE}", records.finish()),
    ];
    let listed = small(next(SUMS)?)?;
    let archive = Archive {
        state,
        sealed_sums: small(next(SEALED_SUMS)?)?,
        sha256: String::new(),
        sums,
    };
    if !archive.has_sums(&listed) {
        return Err(damaged("its contents do not match SHA256SUMS"));
    }
    if members.next().is_some() {
        return Err(damaged("it has data after SHA256SUMS.sealed"));
    }
    Ok(archive)
}

fn small(member: impl Read) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let len = member.take(MAX_SMALL + 1).read_to_end(&mut bytes);
    if len.map_err(unreadable)? as u64 > MAX_SMALL {
        return Err(damaged("its metadata is larger than 1 MiB"));
    }
    Ok(bytes)
}

fn require_known(meta: &[u8]) -> Result<(), Error> {
    let meta: Value =
        serde_json::from_slice(meta).map_err(|_| no_snapshot("its meta.json is not JSON"))?;
    if meta.get("Strongroom").is_some() {
        return Err(Error::Unsupported(
            "the file is a Strongroom snapshot: use `strongroom operator raft snapshot restore`"
                .to_owned(),
        ));
    }
    match meta.get("Version").and_then(Value::as_u64) {
        Some(1) => {}
        Some(version) => {
            return Err(Error::Unsupported(format!(
                "the snapshot has archive version {version}; only version 1 is supported"
            )));
        }
        None => return Err(no_snapshot("its meta.json has no version")),
    }
    if meta.get("ID").and_then(Value::as_str) != Some(SNAPSHOT_ID) {
        return Err(no_snapshot(
            "it looks like a Consul or Nomad snapshot. Move Consul storage to Raft with `vault operator migrate`, then run \
             `vault operator raft snapshot save`",
        ));
    }
    Ok(())
}

fn no_snapshot(why: &str) -> Error {
    Error::Damaged(format!(
        "the file is not a Raft snapshot of Vault or OpenBao: {why}"
    ))
}
