//! Continuous backup and the snapshot schedule: their retention, and whether their status is true.

use std::{collections::BTreeSet, fs, path::PathBuf};

use rand::RngExt as _;
use serde_json::{Value, json};

use super::{
    Outcome, clocks,
    counts::Event,
    destinations::{
        BackupKind::{self, Continuous, Scheduled},
        Retention,
    },
    ensure,
    procedures::Operator,
};
use crate::{backup, dr};

const NEW_CHAIN: &str = "sys/storage/raft/backup/new-chain";
const SCHEDULE_STATUS: &str = "sys/storage/raft/snapshot-auto/status/regular";

impl Operator {
    pub(super) fn start_backup(&mut self) -> Outcome {
        if self.site.has_backup(Continuous) {
            return Ok(());
        }
        self.site.configure_backup(Continuous, Retention::ALL)?;
        self.write(1)
    }

    /// Starts a chain, and lowers `retain` until the older chains are deleted.
    pub(super) fn expire_chains(&mut self) -> Outcome {
        self.start_backup()?;
        let former = self.site.wait_for_chain()?["chain"].take();
        let (response, _) = self.send_and_maybe_kill(NEW_CHAIN, b"{}")?;
        if response.is_none_or(|response| response.status != 204) {
            self.site.put(1, NEW_CHAIN, &json!({}))?;
        }
        let is_new = |status: &Value| status["chain"] != former && status["chain"] != "";
        let status = self
            .site
            .wait_data("a new chain", 1, backup::STATUS, is_new)?;
        let timeline = status["timeline"].as_str().unwrap();

        let before = self.site.destinations.snapshots(Continuous);
        let retention = self.lower_retention(Continuous, (before.len() - 1).clamp(1, 2))?;
        let counted = |bases: &BTreeSet<PathBuf>| {
            let counts = |base: &&PathBuf| {
                retention.delete_earlier_timelines || base.to_string_lossy().contains(timeline)
            };
            bases.iter().filter(counts).count()
        };
        let after = self.site.wait("the retention of chains", |site| {
            let status = site.get(1, backup::STATUS)?["data"].take();
            let bases = site.destinations.snapshots(Continuous);
            if counted(&bases) > retention.retain || status["chains"] != bases.len() {
                return Err(format!("{bases:?}, with the status {status}"));
            }
            Ok(bases)
        })?;
        // Names sort in the order of creation.
        let newest_deleted = before.difference(&after).last();
        let newer = after.iter().filter(|base| Some(*base) > newest_deleted);
        ensure(newer.count() >= retention.retain, || {
            format!("{retention:?} has left {after:?} of {before:?}")
        })?;
        let expired = before.difference(&after).count();
        self.site.counts.add(Event::ChainExpired, expired);
        self.site.configure_backup(Continuous, Retention::ALL)
    }

    /// Runs the schedule until it has deleted a new snapshot, and keeps its last one for restores.
    pub(super) fn expire_snapshots(&mut self) -> Outcome {
        let state = self.saved_state();
        let mut seen = self.site.destinations.snapshots(Scheduled);
        let retention = self.lower_retention(Scheduled, 2)?;
        let first = self.next_scheduled_snapshot(&mut seen)?;
        let older = seen.clone();
        for _ in 0..retention.retain {
            self.next_scheduled_snapshot(&mut seen)?;
        }
        self.site.configure_backup(Scheduled, Retention::ALL)?;

        let kept = self.site.destinations.snapshots(Scheduled);
        let is_applied = kept.difference(&older).count() >= retention.retain
            && !kept.contains(&first)
            && (!retention.delete_earlier_timelines || kept.is_disjoint(&older));
        ensure(is_applied, || {
            format!("{retention:?} has left {kept:?} of {seen:?}")
        })?;
        let expired = seen.difference(&kept).count();
        self.site.counts.add(Event::SnapshotExpired, expired);

        let file = self
            .site
            .wait("the file in the schedule's status", |site| {
                let path = last_snapshot(&site.get(1, SCHEDULE_STATUS)?["data"]).ok_or("none")?;
                fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))
            })?;
        self.keep_snapshot(&file, state);
        Ok(())
    }

    /// Waits until the backup has every acknowledged write and a true status, and returns that.
    pub(super) fn wait_backed_up(&mut self) -> Outcome<Value> {
        let index = dr::applied_index(&self.site.cluster);
        // The entry at `index` may be the status itself, which causes no file.
        self.site
            .put(1, "cubbyhole/backup", &json!({ "after": index }))?;
        let were_stepped = self.site.clocks.were_stepped();
        let future = clocks::time_in(self.site.clocks.max_offset() + 2);
        let has_caught_up = |status: &Value| {
            let has_index = |range: &Value| {
                range["timeline"] == status["timeline"]
                    && range["until_index"].as_u64() >= Some(index)
            };
            let is_health_true = if status["failing"] == true {
                were_stepped && status["last_error"].to_string().contains("is ahead")
            } else {
                status["restorable_until"].as_str() < Some(&future)
            };
            let mut ranges = status["restorable_ranges"].as_array().into_iter().flatten();
            ranges.any(has_index) && is_health_true && status["verification_errors"] == json!([])
        };
        let what = format!("a healthy backup through index {index}");
        self.site.wait_data(&what, 1, backup::STATUS, has_caught_up)
    }

    /// Both kinds of backup must still run, whatever the clocks have done.
    pub(super) fn check_backups(&mut self) -> Outcome {
        if self.site.has_backup(Continuous) {
            self.wait_backed_up()?;
        }
        if self.site.has_backup(Scheduled) {
            let mut seen = self.site.destinations.snapshots(Scheduled);
            let retention = Retention {
                retain: 1,
                delete_earlier_timelines: false,
            };
            self.site.configure_backup(Scheduled, retention)?;
            self.next_scheduled_snapshot(&mut seen)?;
        }
        self.check_earlier_timelines()
    }

    pub(super) fn check_earlier_timelines(&self) -> Outcome {
        let mut files = self.site.destinations.protected.iter();
        files.try_for_each(|file| {
            ensure(file.exists(), || {
                format!("{} of an earlier timeline was deleted", file.display())
            })
        })
    }

    fn lower_retention(&mut self, kind: BackupKind, max_retain: usize) -> Outcome<Retention> {
        let retention = Retention {
            retain: self.random.random_range(1..=max_retain),
            delete_earlier_timelines: self.random.random_ratio(1, 3),
        };
        println!("    {retention:?}");
        self.site.configure_backup(kind, retention)?;
        Ok(retention)
    }

    /// Waits until the schedule reports success with a file that is not in `seen`, and adds it.
    fn next_scheduled_snapshot(&mut self, seen: &mut BTreeSet<PathBuf>) -> Outcome<PathBuf> {
        let is_new = |status: &Value| {
            status["consecutive_errors"] == 0
                && last_snapshot(status).is_some_and(|file| file.exists() && !seen.contains(&file))
        };
        let status = self
            .site
            .wait_data("a scheduled snapshot", 1, SCHEDULE_STATUS, is_new)?;
        let file = last_snapshot(&status).unwrap();
        seen.insert(file.clone());
        Ok(file)
    }
}

fn last_snapshot(status: &Value) -> Option<PathBuf> {
    let url = status["last_snapshot_url"].as_str()?;
    url.strip_prefix("file://").map(PathBuf::from)
}
