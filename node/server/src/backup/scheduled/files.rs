//! The files of one schedule, in a directory or in a bucket: lists them, reads which cluster and
//! schedule wrote each, and deletes those that newer snapshots supersede.
//!
//! Invariants
//! - A file that cannot be read or deleted is reported, and does not keep the others from being
//!   deleted.
//! - No older snapshot is deleted in favor of one that has not been read back intact. Only success
//!   is cached, so a faulty download is not mistaken for a damaged file.
//!
//! `Foreign` marks a file of another cluster, schedule or product. `retain` is the number of
//! snapshots to keep, and `to` is their destination.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use strongroom_backup::{
    chain::store::{BASE_TIMEOUT, with_timeout},
    destination::{DestinationClient, ListedFile},
    retention::{
        Ownership,
        snapshots::{ScheduleRetention, SnapshotContent, SnapshotFile, UnixNanos},
    },
    snapshot::archive::{self, ArchiveError},
};
use strongroom_base::errors::format_chain;
use strongroom_core::{
    core::Core, destination::Destination, snapshot_auto::SnapshotSchedule, snapshot_locations,
    storage::StorageError,
};

use super::keys::SnapshotKeys;
use crate::backup::{
    copies::{CopyDetector, SharedWithCopy},
    names::taken_at,
};

/// Enough for `meta.json`, which comes first in a snapshot.
pub(in crate::backup) const HEADER_BYTES: usize = 64 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// After this many failed reads or deletions, the rest is left for the next run.
const MAX_FAILURES: usize = 10;

/// The metadata and verification results that earlier attempts of the schedule have read.
#[derive(Clone, Default)]
pub(super) struct ContentCache(Arc<Mutex<CachedContents>>);

/// A file's URL and version.
type FileVersion = (String, String);

#[derive(Default)]
struct CachedContents {
    files: HashMap<FileVersion, SnapshotContent>,
    /// The snapshots that were read back intact.
    verified: HashMap<FileVersion, Arc<SnapshotKeys>>,
}

/// Why more than `retain` snapshots may remain.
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
    #[error(transparent)]
    Shared(SharedWithCopy),
    #[error("{name} could not be deleted")]
    Delete {
        name: String,
        #[source]
        source: io::Error,
    },
}

/// The result of [`ScheduleFiles::plan`].
#[derive(Default)]
pub(super) struct PrunePlan {
    /// The names of the files to delete, oldest first.
    expired: Vec<String>,
    /// Why a file is kept although it may be in excess of `retain`.
    problem: Option<PruneError>,
}

/// The files that have one schedule's location and prefix.
pub(super) struct ScheduleFiles {
    pub(super) to: Destination,
    pub(super) client: DestinationClient,
    pub(super) prefix: String,
    pub(super) cache: ContentCache,
}

/// The destination of a schedule that writes to a directory.
pub(super) fn directory_of(schedule: &SnapshotSchedule) -> Destination {
    Destination {
        path_prefix: schedule.directory().to_owned(),
        ..Destination::default()
    }
}

/// The directory or bucket of a schedule. `None` if the record of its bucket is missing.
pub(crate) async fn destination_of(
    core: &Core,
    schedule: &SnapshotSchedule,
) -> Result<Option<Destination>, StorageError> {
    if schedule.location.is_empty() {
        return Ok(Some(directory_of(schedule)));
    }
    let location = Box::pin(snapshot_locations::get(core, &schedule.location)).await?;
    Ok(location.map(|location| location.destination))
}

impl ScheduleFiles {
    /// The files that are named like the schedule's, each paired with the time in its name. The
    /// latest time comes first.
    pub(super) async fn list(&self) -> io::Result<Vec<(UnixNanos, ListedFile)>> {
        let listed = self.client.list(&format!("{}-", self.prefix)).await?;
        let mut found: Vec<_> = listed
            .into_iter()
            .filter_map(|file| Some((taken_at(&file.name, &self.prefix)?, file)))
            .collect();
        found.sort_by_key(|(name_time, _)| std::cmp::Reverse(*name_time));
        Ok(found)
    }

    /// The size of those of the `listed` files that may be the schedule's.
    pub(super) async fn used_bytes(
        &self,
        listed: &[(UnixNanos, ListedFile)],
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

    /// Finds the files that may be deleted now that the snapshot `newest` is saved. Without
    /// `newest`, the last intact snapshot takes its place. This can take long, and deletes nothing.
    pub(super) async fn plan(
        &self,
        retention: &ScheduleRetention,
        newest: Option<&str>,
        copies: &CopyDetector<'_>,
    ) -> Result<PrunePlan, PruneError> {
        let listed = self.list().await.map_err(PruneError::List)?;
        let versions: HashSet<_> = listed
            .iter()
            .map(|(_, file)| self.version_of(file))
            .collect();
        self.cache
            .0
            .lock()
            .verified
            .retain(|version, _| versions.contains(version));

        if let Some(newest) = newest {
            let saved = listed.iter().find(|(_, file)| file.name == newest);
            let (_, saved) = saved.ok_or(PruneError::NewestMissing)?;
            let verified = Box::pin(self.verify(saved)).await;
            if let Err(source) = verified.map_err(PruneError::NewestUnreadable)? {
                let name = newest.to_owned();
                return Err(PruneError::NewestDamaged { name, source });
            }
        }

        let mut files = self.inspect(&listed).await;
        let own: Vec<_> = files
            .iter()
            .filter(|file| retention.is_named_in(file))
            .map(|file| (file.name_time.to_millis(), file.name.clone()))
            .collect();
        let verdict = copies.examine(&own).await.map_err(PruneError::List)?;
        if let Some(shared) = verdict.shared {
            return Err(PruneError::Shared(shared));
        }
        if u32::try_from(listed.len()).is_ok_and(|count| count <= retention.retain) {
            return Ok(PrunePlan::default());
        }

        let mut expired = Box::pin(self.expired(retention, newest, &listed, &mut files)).await;
        expired.retain(|name| {
            taken_at(name, &self.prefix).map(UnixNanos::to_millis) > verdict.inherited_through
        });
        let problem = files.into_iter().find_map(|file| {
            let is_ambiguous = retention.ownership(&file) == Ownership::Ambiguous;
            let name = file.name;
            if let SnapshotContent::Unreadable(reason) = file.content {
                return Some(PruneError::Unreadable { name, reason });
            }
            (is_ambiguous && Some(name.as_str()) != newest)
                .then_some(PruneError::Ambiguous { name })
        });
        Ok(PrunePlan { expired, problem })
    }

    /// Executes `plan`, and returns its first failure or problem.
    pub(super) async fn prune(&self, plan: PrunePlan) -> Result<(), PruneError> {
        let mut failures = Vec::new();
        for name in plan.expired {
            if let Err(source) = self.client.delete(&name).await {
                failures.push(PruneError::Delete { name, source });
            }
            if failures.len() == MAX_FAILURES {
                break;
            }
        }
        failures
            .into_iter()
            .next()
            .or(plan.problem)
            .map_or(Ok(()), Err)
    }

    /// The names of the `files` that intact snapshots supersede. A snapshot that would be kept but
    /// cannot be read back is marked as unreadable in `files`, and an older one is kept as well.
    async fn expired(
        &self,
        retention: &ScheduleRetention,
        newest: Option<&str>,
        listed: &[(UnixNanos, ListedFile)],
        files: &mut [SnapshotFile],
    ) -> Vec<String> {
        let mut failures = 0;
        loop {
            let superseded = match newest {
                Some(newest) => retention.superseded(files, newest),
                None => retention.superseded_without_new(files),
            };
            let expired: Vec<String> = superseded.into_iter().map(str::to_owned).collect();
            if expired.is_empty() {
                return expired;
            }

            let earlier_failures = failures;
            for ((_, stored), file) in listed.iter().zip(files.iter_mut()) {
                if retention.ownership(file) != Ownership::Own || expired.contains(&file.name) {
                    continue;
                }
                let reason = match Box::pin(self.verify(stored)).await {
                    Ok(Ok(_)) => continue,
                    Ok(Err(damage)) => format_chain(&damage),
                    Err(error) => format_chain(&error),
                };
                file.content = SnapshotContent::Unreadable(reason);
                failures += 1;
                if failures == MAX_FAILURES {
                    return Vec::new();
                }
            }
            if failures == earlier_failures {
                return expired;
            }
        }
    }

    /// Reads the whole snapshot and verifies its checksums. The outer error is the download's.
    pub(super) async fn verify(
        &self,
        file: &ListedFile,
    ) -> io::Result<Result<Arc<SnapshotKeys>, ArchiveError>> {
        let version = self.version_of(file);
        if let Some(keys) = self.cache.0.lock().verified.get(&version) {
            return Ok(Ok(Arc::clone(keys)));
        }
        let download = self.client.read_with(&file.name, SnapshotKeys::read);
        let keys = with_timeout(BASE_TIMEOUT, Box::pin(download))
            .await?
            .map(Arc::new);
        if let Ok(keys) = &keys {
            self.cache
                .0
                .lock()
                .verified
                .insert(version, Arc::clone(keys));
        }
        Ok(keys)
    }

    fn version_of(&self, file: &ListedFile) -> FileVersion {
        (self.to.url(&file.name), file.version.clone())
    }

    /// Reads the metadata of each of the `listed` files. The results are in the same order.
    pub(super) async fn inspect(&self, listed: &[(UnixNanos, ListedFile)]) -> Vec<SnapshotFile> {
        let mut earlier = std::mem::take(&mut self.cache.0.lock().files);
        let mut files = Vec::new();
        let mut failures = 0;
        for (name_time, file) in listed {
            let key = self.version_of(file);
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
            if !matches!(content, SnapshotContent::Unreadable(_)) {
                self.cache.0.lock().files.insert(key, content.clone());
            }
            files.push(SnapshotFile {
                name: file.name.clone(),
                name_time: *name_time,
                content,
            });
        }
        files
    }

    async fn read(&self, file: &ListedFile) -> io::Result<SnapshotContent> {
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
