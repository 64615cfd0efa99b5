//! Reads one chain back from the destination, a limited number of files per call, and compares each
//! file with the digest in its name. Needs no key.
//!
//! Invariants
//! - An empty file, or a complete download with another digest, is damage. A failed download is an
//!   error.
//! - A file that was found to be damaged counts as such until it has been read back intact.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    time::{Duration, Instant},
};

use strongroom_raft::LogIndex;

use super::ranges::{ChainDamage, ChainPoint, ChainSummary};
use crate::{
    chain::{
        file::sha256_of_stream,
        names::BaseSnapshot,
        store::{self, BASE_TIMEOUT, ChainFileVersion, TIMEOUT, with_timeout},
    },
    destination::DestinationClient,
};

/// A chain that has been read to its end is read again after this time.
const REVERIFY_AFTER: Duration = Duration::from_secs(24 * 3600);
/// A call of [`ChainVerifier::advance`] starts no further download once it has read for this long.
pub(super) const MAX_READING_TIME: Duration = Duration::from_secs(60);

/// How far a chain must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpectedEnd {
    /// The leader is still adding files, and had reached this index before the listing. A later gap
    /// is not damage: a listing can miss a new file and still include the next one.
    AtLeast(LogIndex),
    /// A newer chain exists, so this one is complete, and each of its files must be reachable from
    /// the base.
    LastFile,
}

/// A file in the gapless sequence that starts at a chain's base.
struct ChainFile {
    name: String,
    version: ChainFileVersion,
    /// The SHA-256 in hex, or its start.
    digest: String,
    end: ChainPoint,
}

/// The progress of one chain's verification.
#[derive(Default)]
pub(super) struct ChainVerifier {
    /// The version of the base's file in the last listing.
    pub(super) base_version: ChainFileVersion,
    pub(super) summary: ChainSummary,
    /// The chain has been listed after a newer one began, so all its files are known.
    pub(super) is_closed: bool,
    /// When a pass last selected it as the older chain to verify.
    pub(super) last_turn_at: Option<Instant>,
    /// The number of files that were read back intact, the base included.
    verified_files: usize,
    /// A hash of the names and versions of those files. If it changes, verification starts over.
    fingerprint: u64,
    started_at: Option<Instant>,
    damaged_file: Option<String>,
}

impl ChainVerifier {
    /// Whether the chain has unread files, and the last attempt to read it did not fail.
    pub(super) fn has_backlog(&self) -> bool {
        !self.summary.is_verified && self.summary.read_error.is_none()
    }

    /// Lists the chain, reads up to `max_files` of the files that are not verified yet, and updates
    /// the summary.
    pub(super) async fn advance(
        &mut self,
        client: &DestinationClient,
        base: &BaseSnapshot,
        expected: ExpectedEnd,
        max_files: usize,
        now: Instant,
    ) -> io::Result<()> {
        let (files, last_listed) = self.list(client, base).await?;
        let is_stale = max_files > 0
            && (self.verified_files == files.len() || self.damaged_file.is_some())
            && self
                .started_at
                .is_some_and(|at| now.duration_since(at) >= REVERIFY_AFTER);
        if is_stale || self.fingerprint != fingerprint(&files, self.verified_files) {
            self.verified_files = 0;
        }
        if self.verified_files == 0 {
            self.started_at = Some(now);
        }
        let read = self.read(client, &files, max_files).await;
        self.fingerprint = fingerprint(&files, self.verified_files);

        self.is_closed = expected == ExpectedEnd::LastFile;
        let expected = match expected {
            ExpectedEnd::AtLeast(index) => index,
            ExpectedEnd::LastFile => last_listed,
        };
        self.summarize(base, &files, expected);
        read
    }

    /// The gapless sequence of files from the base, and the highest index in any of the chain's
    /// files.
    async fn list(
        &self,
        client: &DestinationClient,
        base: &BaseSnapshot,
    ) -> io::Result<(Vec<ChainFile>, LogIndex)> {
        let mut versions = store::links(client, base).await?;
        let last_listed = versions.keys().map(|link| link.through).max();
        let mut files = vec![ChainFile {
            name: base.name(),
            version: self.base_version.clone(),
            digest: base.sha256.clone(),
            end: ChainPoint {
                index: base.index,
                time_ms: base.time_ms,
            },
        }];
        for link in base.select(versions.keys().cloned().collect()) {
            files.push(ChainFile {
                name: base.name_of(&link),
                version: versions.remove(&link).unwrap_or_default(),
                end: ChainPoint {
                    index: link.through,
                    time_ms: link.last_ms,
                },
                digest: link.own,
            });
        }
        Ok((files, last_listed.unwrap_or(base.index)))
    }

    async fn read(
        &mut self,
        client: &DestinationClient,
        files: &[ChainFile],
        max_files: usize,
    ) -> io::Result<()> {
        let started = Instant::now();
        for file in files.iter().skip(self.verified_files).take(max_files) {
            let timeout = if self.verified_files == 0 {
                BASE_TIMEOUT
            } else {
                TIMEOUT
            };
            let download = client.read_with(&file.name, |content| sha256_of_stream(content));
            if !with_timeout(timeout, Box::pin(download))
                .await??
                .starts_with(&file.digest)
            {
                self.damaged_file = Some(file.name.clone());
                break;
            }
            self.damaged_file.take_if(|name| *name == file.name);
            self.verified_files += 1;
            if started.elapsed() >= MAX_READING_TIME {
                break;
            }
        }
        Ok(())
    }

    fn summarize(&mut self, base: &BaseSnapshot, files: &[ChainFile], expected_index: LogIndex) {
        let is_damaged = |file: &ChainFile| {
            file.version.is_empty || self.damaged_file.as_ref() == Some(&file.name)
        };
        let intact = files.iter().take_while(|file| !is_damaged(file));
        let end = intact.last().map(|file| file.end);
        let damage = match (files.iter().find(|file| is_damaged(file)), end) {
            (Some(file), _) => Some(ChainDamage::File(file.name.clone())),
            (None, Some(end)) if end.index < expected_index => Some(ChainDamage::MissingFile {
                chain: base.chain(),
                after: end.index,
            }),
            (None, _) => None,
        };
        let verified = files.iter().take(self.verified_files).next_back();
        self.summary.verified_index = verified.map_or(LogIndex::ZERO, |file| file.end.index);
        self.summary.is_verified = files.get(self.verified_files).is_none_or(is_damaged);
        self.summary.end = end;
        self.summary.damage = damage;
    }
}

fn fingerprint(files: &[ChainFile], count: usize) -> u64 {
    let mut hasher = DefaultHasher::new();
    for file in files.iter().take(count) {
        (&file.name, &file.version).hash(&mut hasher);
    }
    hasher.finish()
}
