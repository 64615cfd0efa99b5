//! The files of one schedule, in a directory or in a bucket: lists them, reads whose they are, and
//! deletes the superseded ones.
//!
//! Invariants
//! - A file that cannot be read or deleted is reported, and does not keep the others from being
//!   deleted.
//! - A new snapshot supersedes nothing until it has been read back intact. Of the others, only the
//!   start is read, once for each version.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use strongroom_backup::{
    chain::store::{BASE_TIMEOUT, within},
    destination::{Client, Listed},
    retention::{
        Ownership,
        snapshots::{ScheduleRetention, SnapshotContent, SnapshotFile},
    },
    snapshot::archive::{self, ArchiveError},
};
use strongroom_base::errors::format_chain;
use strongroom_core::{destination::Destination, snapshot_auto::SnapshotSchedule};

use crate::backup::names::{SUFFIX, taken_at};

/// Enough for `meta.json`, which comes first in a snapshot.
const HEADER_BYTES: usize = 64 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// After this many failed reads or deletions, the rest is left for the next run.
const MAX_FAILURES: usize = 10;

/// What earlier runs have read.
#[derive(Clone, Default)]
pub(super) struct ContentCache(Arc<Mutex<CachedContents>>);

#[derive(Default)]
struct CachedContents {
    /// By URL and version.
    files: HashMap<(String, String), SnapshotContent>,
    /// The URL of the last snapshot that was read back intact.
    verified: String,
}

impl ContentCache {
    fn lock(&self) -> MutexGuard<'_, CachedContents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why files that `retain` may not allow are still there.
#[derive(Debug, thiserror::Error)]
pub(super) enum PruneError {
    #[error("the older snapshots could not be listed")]
    List(#[source] io::Error),
    #[error("it is not in the listing, so no older snapshot was deleted")]
    NewestMissing,
    #[error("it could not be read back, so no older snapshot was deleted")]
    NewestUnreadable(#[source] io::Error),
    #[error("{name} was damaged when it was read back, so no older snapshot was deleted")]
    NewestDamaged {
        name: String,
        #[source]
        source: ArchiveError,
    },
    #[error("{name} is kept, because it cannot be read as a snapshot: {reason}")]
    Unreadable { name: String, reason: String },
    #[error(
        "{name} is kept, because another schedule has the same location or cannot be read; give each schedule its own path_prefix or file_prefix"
    )]
    Ambiguous { name: String },
    #[error("{name} could not be deleted")]
    Delete {
        name: String,
        #[source]
        source: io::Error,
    },
}

/// The files that have one schedule's location and prefix.
pub(super) struct ScheduleFiles {
    pub(super) to: Destination,
    pub(super) client: Client,
    prefix: String,
    cache: ContentCache,
}

/// The destination of a schedule that writes to a directory.
pub(super) fn directory_of(schedule: &SnapshotSchedule) -> Destination {
    Destination {
        path_prefix: schedule.path_prefix.clone(),
        ..Destination::default()
    }
}

impl ScheduleFiles {
    pub(super) async fn open(
        to: Destination,
        schedule: &SnapshotSchedule,
        cache: ContentCache,
    ) -> io::Result<Self> {
        Ok(Self {
            client: Client::open(&to, None).await?,
            to,
            prefix: schedule.file_prefix.clone(),
            cache,
        })
    }

    /// The files that are named like the schedule's, each after the time in its name. The latest
    /// time comes first.
    pub(super) async fn list(&self) -> io::Result<Vec<(u64, Listed)>> {
        let listed = self.client.list(&format!("{}-", self.prefix)).await?;
        let mut found: Vec<_> = listed
            .into_iter()
            .filter_map(|file| Some((taken_at(&file.name, &self.prefix, SUFFIX)?, file)))
            .collect();
        found.sort_by_key(|(named_at, _)| std::cmp::Reverse(*named_at));
        Ok(found)
    }

    /// The size of those of the `listed` files that may be the schedule's.
    pub(super) async fn used_bytes(
        &self,
        listed: &[(u64, Listed)],
        retention: &ScheduleRetention,
    ) -> u64 {
        let files = self.inspect(listed).await;
        let sizes = listed.iter().map(|(_, file)| file.size);
        sizes
            .zip(&files)
            .filter(|(_, file)| retention.ownership(file) != Ownership::Foreign)
            .map(|(size, _)| size)
            .sum()
    }

    /// Deletes what the snapshot named `newest` supersedes.
    pub(super) async fn prune(
        &self,
        retention: &ScheduleRetention,
        newest: &str,
    ) -> Result<(), PruneError> {
        let listed = self.list().await.map_err(PruneError::List)?;
        let saved = listed.iter().find(|(_, file)| file.name == newest);
        let (_, saved) = saved.ok_or(PruneError::NewestMissing)?;
        Box::pin(self.verify(saved)).await?;
        if u32::try_from(listed.len()).is_ok_and(|count| count <= retention.retain) {
            return Ok(());
        }
        let files = self.inspect(&listed).await;

        let mut failures = Vec::new();
        for name in retention.superseded(&files, newest) {
            if let Err(source) = self.client.delete(name).await {
                let name = name.to_owned();
                failures.push(PruneError::Delete { name, source });
            }
            if failures.len() == MAX_FAILURES {
                break;
            }
        }

        for file in files {
            let is_ambiguous = retention.ownership(&file) == Ownership::Ambiguous;
            let name = file.name;
            if let SnapshotContent::Unreadable(reason) = file.content {
                failures.push(PruneError::Unreadable { name, reason });
            } else if is_ambiguous && name != newest {
                failures.push(PruneError::Ambiguous { name });
            }
        }
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    /// Reads the whole snapshot and verifies its checksums.
    async fn verify(&self, file: &Listed) -> Result<(), PruneError> {
        let url = self.to.url(&file.name);
        if self.cache.lock().verified == url {
            return Ok(());
        }
        let download = self
            .client
            .read_with(&file.name, |content| archive::read(content, |_, _| Ok(())));
        let read = within(BASE_TIMEOUT, Box::pin(download)).await;
        if let Err(source) = read.map_err(PruneError::NewestUnreadable)? {
            // Its start may be intact, and it must not count for `retain`.
            let content = SnapshotContent::Unreadable(format_chain(&source));
            self.cache
                .lock()
                .files
                .insert((url, file.version.clone()), content);
            return Err(PruneError::NewestDamaged {
                name: file.name.clone(),
                source,
            });
        }
        self.cache.lock().verified = url;
        Ok(())
    }

    /// One result for each of the `listed` files, in the same order.
    pub(super) async fn inspect(&self, listed: &[(u64, Listed)]) -> Vec<SnapshotFile> {
        let mut earlier = std::mem::take(&mut self.cache.lock().files);
        let mut files = Vec::new();
        let mut failures = 0;
        for (named_at, file) in listed {
            let key = (self.to.url(&file.name), file.version.clone());
            let was_cached = earlier.contains_key(&key);
            let content = match earlier.remove(&key) {
                Some(content) => content,
                None if failures == MAX_FAILURES => {
                    SnapshotContent::Unreadable("too many other files could not be read".to_owned())
                }
                None => self.read(file).await.unwrap_or_else(|error| {
                    failures += 1;
                    SnapshotContent::Unreadable(format_chain(&error))
                }),
            };
            if was_cached || !matches!(content, SnapshotContent::Unreadable(_)) {
                self.cache.lock().files.insert(key, content.clone());
            }
            files.push(SnapshotFile {
                name: file.name.clone(),
                named_at: *named_at,
                content,
            });
        }
        files
    }

    async fn read(&self, file: &Listed) -> io::Result<SnapshotContent> {
        if !file.is_regular {
            return Ok(SnapshotContent::Foreign);
        }
        let download = self.client.read_start(&file.name, HEADER_BYTES);
        let start = tokio::time::timeout(READ_TIMEOUT, Box::pin(download)).await??;
        Ok(match archive::read_meta(&start) {
            Ok(meta) => SnapshotContent::Snapshot(meta.into()),
            Err(ArchiveError::Foreign) => SnapshotContent::Foreign,
            Err(error) => SnapshotContent::Unreadable(format_chain(&error)),
        })
    }
}
