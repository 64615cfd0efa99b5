//! Saves states, and goes back to them: with a snapshot or the continuous backup, and for the whole
//! cluster or one secret.

use std::{collections::BTreeSet, fs, path::PathBuf};

use rand::{RngExt as _, seq::IndexedRandom as _};

use super::{
    Failure, Outcome, clocks,
    counts::Event,
    destinations::{BackupKind::Continuous, Retention},
    ensure,
    procedures::Operator,
    saved::{Point, SavedState, Snapshot},
    site::describe,
};
use crate::dr;

pub(super) const RESTORE: [&str; 4] = ["operator", "raft", "snapshot", "restore"];
/// How often a command that must succeed is run: an election or a repair can interrupt it.
const ATTEMPTS: usize = 4;
/// The refusal of a file whose seal key a restore has removed from the cluster's records.
const UNKNOWN_KEY: &str = "could not verify hash file";

impl Operator {
    pub(super) fn saved_state(&self) -> SavedState {
        let rewrap = self.site.get(1, "sys/sealwrap/rewrap").unwrap_or_default();
        SavedState {
            model: self.model.clone(),
            shares: self.site.shares.last().unwrap().clone(),
            epoch: (rewrap["data"]["fully_wrapped"] == true).then_some(self.site.epoch),
        }
    }

    pub(super) fn snapshot(&mut self) -> Outcome {
        let node = self.any_node();
        let state = self.saved_state();
        let response = self.site.wait("a snapshot", |site| {
            site.request(node, "GET", "sys/storage/raft/snapshot", None)
        })?;
        self.keep_snapshot(&response.body, state);
        Ok(())
    }

    pub(super) fn keep_snapshot(&mut self, content: &[u8], state: SavedState) {
        let number = self.snapshots.len();
        let file = self.site.cluster.dir().join(format!("{number}.snap"));
        fs::write(&file, content).expect("snapshot file");
        println!("    saved snapshot {number}");
        self.snapshots.push(Snapshot { file, state });
    }

    pub(super) fn record_point(&mut self) -> Outcome {
        let status = self.site.wait_for_chain()?;
        self.points.push(Point {
            timeline: status["timeline"].as_str().unwrap().to_owned(),
            time: clocks::time_in(0),
            index: dr::applied_index(&self.site.cluster),
            state: self.saved_state(),
        });
        Ok(())
    }

    pub(super) fn restore(&mut self) -> Outcome {
        let which = self.random.random_range(0..self.snapshots.len());
        let action = ["snapshot", "snapshot-force"][self.random.random_range(0..2)];
        println!("    restoring snapshot {which}");
        let Snapshot { file, state } = self.snapshots[which].clone();
        let file = fs::read(file).expect("snapshot file");
        let backups = self.site.destinations.files();
        let (response, killed) =
            self.send_and_maybe_kill(&format!("sys/storage/raft/{action}"), &file)?;

        let status = response.as_ref().map(|response| response.status);
        let message = describe(response.as_ref());
        let is_rejected = matches!(status, Some(400..500));
        let reported = reported_effect(status == Some(204), is_rejected, &message);
        if self.check_restore(&state, reported, backups)? {
            self.site.counts.add(Event::SnapshotRestored, 1);
            return Ok(());
        }
        let may_be_rejected = killed
            || state.epoch != Some(self.site.epoch)
            || message.contains("backup lacks the latest changes");
        ensure(!is_rejected || may_be_rejected, || {
            format!("a snapshot with the current keys was refused: {message}")
        })
    }

    /// Restores a point that the status calls restorable, by its time or its index.
    pub(super) fn restore_point(&mut self) -> Outcome {
        let node = self.any_node();
        let mut by_time = self.random.random() && !self.site.clocks.was_behind;
        let point = self.restorable_point()?;
        let mut force = false;
        for _ in 0..ATTEMPTS {
            let mut flags = self.point_flags(&point, by_time);
            flags.extend(force.then(|| "-force".to_owned()));
            let backups = self.site.destinations.files();
            let output = self.site.command(node, &RESTORE, &flags);
            let reported = reported_effect(output.code == 0, output.code == 1, &output.stderr);
            if self.check_restore(&point.state, reported, backups)? {
                self.site.counts.add(Event::PointRestored, 1);
                return Ok(());
            }
            if !force && output.stderr.contains(UNKNOWN_KEY) {
                force = true;
            } else if by_time
                && (self.site.clocks.were_stepped()
                    || !point.is_restorable_by_time(&self.wait_backed_up()?))
            {
                by_time = false;
            } else if self.site.has_withdrawn_key {
                return Ok(());
            }
        }
        Err(Failure::Violation(format!(
            "the status calls index {} of timeline {} restorable, but it is refused",
            point.index, point.timeline
        )))
    }

    /// Recovers one deleted or overwritten secret. No other may change.
    pub(super) fn recover_secret(&mut self) -> Outcome {
        let (node, delete) = (self.any_node(), self.random.random());
        let (mut flags, source, may_fail) = if self.random.random() {
            let point = self.restorable_point()?;
            let may_fail = self.site.has_withdrawn_key;
            (self.point_flags(&point, false), point.state, may_fail)
        } else {
            let Snapshot { file, state } = self.snapshots.choose(&mut self.random).unwrap().clone();
            let may_fail = state.epoch != Some(self.site.epoch);
            (
                vec![format!("-snapshot={}", file.display())],
                state,
                may_fail,
            )
        };
        let changed = self.model.changed_since(&source.model);
        let (path, value) = changed.choose(&mut self.random).unwrap().clone();
        if delete {
            self.site.wait("a deletion", |site| {
                site.request(node, "DELETE", &path, None)
            })?;
            self.model.secrets.remove(&path);
        } else {
            flags.push("-overwrite".to_owned());
        }
        flags.push(path.clone());

        for _ in 0..ATTEMPTS {
            let output = self.site.command(node, &["kv", "recover"], &flags);
            if output.code == 0 {
                self.model.secrets.insert(path, value);
                self.site.counts.add(Event::SecretRecovered, 1);
                return self.model.check_changes(&mut self.site, node);
            }
            if output.stderr.contains("Loaded the data") {
                // The write may have taken effect.
                flags.retain(|flag| flag != "-overwrite");
                flags.insert(0, "-overwrite".to_owned());
            } else if may_fail || output.stderr.contains(UNKNOWN_KEY) {
                return self.model.check_changes(&mut self.site, node);
            }
            self.site.wait_healthy()?;
        }
        Err(Failure::Violation(format!("{path} cannot be recovered")))
    }

    /// Finds out whether a restore took effect, and checks all data. `backups` are the files from
    /// before it.
    fn check_restore(
        &mut self,
        state: &SavedState,
        reported: Option<bool>,
        backups: BTreeSet<PathBuf>,
    ) -> Outcome<bool> {
        // Nodes may need the restored shares before the outcome is known.
        self.site.shares.insert(0, state.shares.clone());
        self.site.wait_healthy()?;
        let is_restored = !self.model.is_current(&mut self.site)?;
        ensure(reported != Some(!is_restored), || {
            let effect = if is_restored { "changed" } else { "unchanged" };
            format!("the data is {effect}, contrary to the restore's response")
        })?;

        if is_restored {
            self.model = state.model.clone();
            self.site.shares.rotate_left(1);
            self.site.destinations.protected = backups;
            // The restore has brought the configuration of its time, or none.
            self.site.configure_backups(Retention::ALL)?;
        } else {
            self.site.counts.add(Event::RestoreRefused, 1);
        }
        let node = self.any_node();
        self.model.check(&mut self.site, node)?;
        Ok(is_restored)
    }

    /// A random point before the current state, on any timeline.
    fn restorable_point(&mut self) -> Outcome<Point> {
        self.start_backup()?;
        for _ in 0..ATTEMPTS {
            let earlier = self.points.len();
            self.write(1)?;
            let status = self.wait_backed_up()?;
            let points = self.points[..earlier].iter();
            let points = Vec::from_iter(points.filter(|point| point.is_restorable(&status)));
            if let Some(point) = points.choose(&mut self.random) {
                return Ok(Point::clone(point));
            }
        }
        let why = "the backup is healthy, but no recent write is restorable";
        Err(Failure::Violation(why.to_owned()))
    }

    fn point_flags(&self, point: &Point, by_time: bool) -> Vec<String> {
        let index = point.index.to_string();
        vec![
            format!("-from={}", self.site.destinations.dir(Continuous).display()),
            format!("-timeline={}", point.timeline),
            format!("-until={}", if by_time { &point.time } else { &index }),
        ]
    }
}

/// Whether a response says that the restore took effect. `None` if it leaves that open.
fn reported_effect(has_succeeded: bool, is_rejected: bool, message: &str) -> Option<bool> {
    let is_certain = has_succeeded || is_rejected || message.contains("nothing was changed");
    is_certain.then_some(has_succeeded)
}
