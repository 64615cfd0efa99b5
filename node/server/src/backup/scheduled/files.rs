//! The files of one schedule, in a directory or in a bucket: lists them, reads whose they are, and
//! deletes the superseded ones.
//!
//! Invariants
//! - A file that cannot be read or deleted is reported, and does not keep the others from being
//!   deleted.
//! - Only the start of a file is read, once for each version of it.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::TryStreamExt as _;
use strongroom_backup::{
    destination::{Client, Listed},
    snapshot::archive::{self, ArchiveError},
};
use strongroom_base::errors::format_chain;
use strongroom_core::{destination::Destination, snapshot_auto::SnapshotSchedule};

use super::retention::{Content, Ownership, Retention, SnapshotFile};
use crate::backup::names::{ENDING, taken_at};

/// Enough for `meta.json`, which comes first in a snapshot.
const HEADER_BYTES: usize = 64 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// After this many failed reads or deletions, the rest is left for the next run.
const MAX_FAILURES: usize = 10;

/// What earlier runs have read, by URL and version.
#[derive(Clone, Default)]
pub(super) struct ContentCache(Arc<Mutex<HashMap<(String, String), Content>>>);

impl ContentCache {
    fn lock(&self) -> MutexGuard<'_, HashMap<(String, String), Content>> {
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

/// See the module's description.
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
            .filter_map(|file| Some((taken_at(&file.name, &self.prefix, ENDING)?, file)))
            .collect();
        found.sort_by_key(|(named_at, _)| std::cmp::Reverse(*named_at));
        Ok(found)
    }

    /// The size of those of the `listed` files that may be the schedule's.
    pub(super) async fn used_bytes(&self, listed: &[(u64, Listed)], retention: &Retention) -> u64 {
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
        retention: &Retention,
        newest: &str,
    ) -> Result<(), PruneError> {
        let listed = self.list().await.map_err(PruneError::List)?;
        if listed.iter().all(|(_, file)| file.name != newest) {
            return Err(PruneError::NewestMissing);
        }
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
            if let Content::Unreadable(reason) = file.content {
                failures.push(PruneError::Unreadable { name, reason });
            } else if is_ambiguous && name != newest {
                failures.push(PruneError::Ambiguous { name });
            }
        }
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    /// One result for each of the `listed` files, in the same order.
    pub(super) async fn inspect(&self, listed: &[(u64, Listed)]) -> Vec<SnapshotFile> {
        let mut earlier = std::mem::take(&mut *self.cache.lock());
        let mut files = Vec::new();
        let mut failures = 0;
        for (named_at, file) in listed {
            let key = (self.to.url(&file.name), file.version.clone());
            let content = match earlier.remove(&key) {
                Some(content) => content,
                None if failures == MAX_FAILURES => {
                    Content::Unreadable("too many other files could not be read".to_owned())
                }
                None => self.read(file).await.unwrap_or_else(|error| {
                    failures += 1;
                    Content::Unreadable(format_chain(&error))
                }),
            };
            if !matches!(content, Content::Unreadable(_)) {
                self.cache.lock().insert(key, content.clone());
            }
            files.push(SnapshotFile {
                name: file.name.clone(),
                named_at: *named_at,
                content,
            });
        }
        files
    }

    async fn read(&self, file: &Listed) -> io::Result<Content> {
        if !file.is_regular {
            return Ok(Content::Foreign);
        }
        let download = async {
            let mut content = self.client.read(&file.name).await?;
            let mut start = Vec::new();
            while start.len() < HEADER_BYTES
                && let Some(piece) = content.try_next().await?
            {
                start.extend_from_slice(&piece);
            }
            io::Result::Ok(start)
        };
        let start = tokio::time::timeout(READ_TIMEOUT, Box::pin(download)).await??;
        Ok(match archive::read_meta(&start) {
            Ok(meta) => Content::Snapshot(meta.into()),
            Err(ArchiveError::Foreign) => Content::Foreign,
            Err(error) => Content::Unreadable(format_chain(&error)),
        })
    }
}
