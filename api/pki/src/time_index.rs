//! Indexes of records by the time at which tidy must examine them. The *backfill* adds the entries
//! of records that were stored before feature level 2.
//!
//! An entry is an empty value at `expiry/INDEX/A/B/C/D/NAME,TIME`. The time is in seconds since the
//! Unix epoch. A folder `A` spans about 12 days, a folder `B` about 68 minutes, and a folder `C` 16
//! seconds. Stored names are encrypted and have no order, so the folders are what limits a search
//! to what is due. `D` is the first two characters of the name, which distributes records that have
//! the same time over several folders.
//!
//! Invariants
//! - From feature level 2 on, a new record's entry is written in the same command as the record.
//! - An entry only marks a record as a candidate: tidy decides by the record itself. The exception
//!   is the index of the records of which ACME account ordered a certificate: their time is the
//!   certificate's expiry, which cannot change.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Feature, StoredRecord, store::empty_value};

use crate::cpu_work;

/// The folder of all indexes. Renaming it orphans the stored entries.
const FOLDER: &str = "expiry";
/// The low bits of a time that each level of folders leaves out. Changing them orphans the stored
/// entries.
const FORMAT_SHIFTS: [u32; 3] = [20, 12, 4];
/// The number of records that one command of a backfill indexes.
const BACKFILL_BATCH_SIZE: usize = 200;

/// Whether the cluster's feature level allows the indexes.
pub(crate) fn is_enabled(cx: Cx<'_>) -> bool {
    cx.store.feature_level() >= Feature::VaultSettings.level()
}

/// An index, by its stored name.
#[derive(Clone, Copy)]
pub(crate) struct TimeIndex(pub(crate) &'static str);

impl TimeIndex {
    fn entry_path(self, name: &str, time_secs: i64) -> String {
        let [first, second, third] = FORMAT_SHIFTS.map(|shift| time_secs >> shift);
        let shard = name.get(..2).unwrap_or("-");
        format!(
            "{FOLDER}/{}/{first}/{second}/{third}/{shard}/{name},{time_secs}",
            self.0
        )
    }

    /// Adds an entry, if the feature level allows it. `name` has no slash.
    pub(crate) fn add(self, cx: Cx<'_>, name: &str, time_secs: i64) {
        if is_enabled(cx) {
            cx.store
                .write(self.entry_path(name, time_secs), Some(empty_value()), false);
        }
    }

    /// Removes an entry, if there is one.
    pub(crate) fn remove(self, cx: Cx<'_>, name: &str, time_secs: i64) {
        if is_enabled(cx) {
            cx.store
                .write(self.entry_path(name, time_secs), None, false);
        }
    }

    /// The entries whose time is before `cutoff`.
    pub(crate) fn entries_before(self, cutoff: i64) -> TimeIndexCursor {
        TimeIndexCursor {
            cutoff,
            folders: vec![(format!("{FOLDER}/{}", self.0), 0)],
            entries: Vec::new(),
        }
    }
}

/// A cursor over the entries before a cutoff, oldest folder first. It lists each folder once.
pub(crate) struct TimeIndexCursor {
    cutoff: i64,
    /// Paths and depths of the folders that are still to be listed.
    folders: Vec<(String, usize)>,
    /// Names and times of the listed entries that have not been returned yet.
    entries: Vec<(String, i64)>,
}

impl TimeIndexCursor {
    /// The name and time of the next entry.
    pub(crate) async fn next(&mut self, cx: Cx<'_>) -> Result<Option<(String, i64)>, Failure> {
        cpu_work::yield_periodically().await;
        let cutoff = self.cutoff;
        while self.entries.is_empty()
            && let Some((folder, depth)) = self.folders.pop()
        {
            let names = cx.store.list(&folder).await?;
            if let Some(shift) = FORMAT_SHIFTS.get(depth) {
                let last_bucket = cutoff.saturating_sub(1) >> shift;
                let buckets = names
                    .iter()
                    .filter_map(|name| name.strip_suffix('/')?.parse().ok());
                let mut buckets: Vec<i64> =
                    buckets.filter(|bucket| *bucket <= last_bucket).collect();
                buckets.sort_unstable();
                let newest_first = buckets.iter().rev();
                self.folders
                    .extend(newest_first.map(|bucket| (format!("{folder}/{bucket}"), depth + 1)));
            } else if depth == FORMAT_SHIFTS.len() {
                let shards = names.iter().rev().filter_map(|name| name.strip_suffix('/'));
                self.folders
                    .extend(shards.map(|shard| (format!("{folder}/{shard}"), depth + 1)));
            } else {
                self.entries.extend(names.iter().filter_map(|name| {
                    let (name, time_secs) = name.rsplit_once(',')?;
                    let time_secs = time_secs
                        .parse::<i64>()
                        .ok()
                        .filter(|time_secs| *time_secs < cutoff)?;
                    Some((name.to_owned(), time_secs))
                }));
            }
        }
        Ok(self.entries.pop())
    }
}

/// The stored progress of the backfill of one index.
#[derive(Default, Serialize, Deserialize)]
struct BackfillProgress {
    /// The last name that was indexed.
    after: String,
    is_complete: bool,
}

impl StoredRecord for BackfillProgress {
    const FOLDER: &str = "expiry-backfill";
}

/// One round of a backfill, which visits names in sorted order and commits its progress in steps.
pub(crate) struct TimeIndexBackfill {
    index_name: &'static str,
    progress: BackfillProgress,
    indexed_count: usize,
    limit: usize,
}

impl TimeIndexBackfill {
    /// Resumes the backfill of `index_name` for up to `limit` records. Returns `None` if it is
    /// complete.
    pub(crate) async fn resume(
        cx: Cx<'_>,
        index_name: &'static str,
        limit: usize,
    ) -> Result<Option<Self>, Failure> {
        let progress = cx
            .store
            .get::<BackfillProgress>(index_name)
            .await?
            .unwrap_or_default();
        if progress.is_complete {
            return Ok(None);
        }
        Ok(Some(Self {
            index_name,
            progress,
            indexed_count: 0,
            limit,
        }))
    }

    /// Marks the backfill of `index_name` as complete.
    pub(crate) fn mark_complete(cx: Cx<'_>, index_name: &str) -> Result<(), Failure> {
        let progress = BackfillProgress {
            is_complete: true,
            ..BackfillProgress::default()
        };
        cx.store.put(index_name, &progress)
    }

    /// The last name that was indexed.
    pub(crate) fn last_indexed_name(&self) -> &str {
        &self.progress.after
    }

    /// Records that `name` is indexed. Returns `false` if the round has reached its limit.
    pub(crate) async fn advance(&mut self, cx: Cx<'_>, name: &str) -> Result<bool, Failure> {
        cpu_work::yield_periodically().await;
        name.clone_into(&mut self.progress.after);
        self.indexed_count += 1;
        let has_room = self.indexed_count < self.limit;
        if !has_room || self.indexed_count.is_multiple_of(BACKFILL_BATCH_SIZE) {
            cx.store.put(self.index_name, &self.progress)?;
            cx.store.commit_now().await?;
        }
        Ok(has_room)
    }

    /// Commits that all records are indexed.
    pub(crate) async fn finish(self, cx: Cx<'_>) -> Result<(), Failure> {
        Self::mark_complete(cx, self.index_name)?;
        cx.store.commit_now().await
    }
}
