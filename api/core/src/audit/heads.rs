//! Tracks how far each device of this node has written its hash chain, and which of that progress
//! the cluster does not know yet.
//!
//! A *run* is what one writer appends to a chain, and a *head* is the number and hash of a record.
//!
//! Invariants
//! - A head is taken only from a line that the device has accepted.
//! - Progress stays pending until it is [confirmed](AuditChains::confirm), also if the commit is
//!   cancelled, or a restore replaces the core.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{chain::ChainLink, hash::hex_as_str};

/// The number of runs above which the oldest closed one is forgotten. They accumulate only while
/// heads cannot be stored.
const MAX_RUNS: usize = 1024;

/// A record's position in its chain, and when it was written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainHead {
    pub(crate) number: u64,
    pub(crate) hash: String,
    pub(crate) time_ms: u64,
}

/// What a node stores about one run with one commit. It needs no earlier commit to be understood,
/// so those can be deleted or lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunProgress {
    pub(crate) node: String,
    /// The device's path, without a trailing slash.
    pub(crate) device: String,
    /// The run's first record.
    pub(crate) start: ChainHead,
    /// The first record since the previous commit, or `last` if there is none. It shows how long
    /// the device was idle.
    pub(crate) resumed: ChainHead,
    pub(crate) last: ChainHead,
    pub(crate) is_closed: bool,
}

/// A [`RunProgress`] that is about to be committed.
pub(crate) struct PendingProgress {
    /// Identifies the run in the cluster.
    pub(crate) run_id: String,
    /// Counts the run's attempts to commit.
    pub(crate) sequence: u64,
    pub(crate) progress: RunProgress,
    key: u64,
}

#[derive(Clone, Copy)]
struct WrittenLink {
    link: ChainLink,
    time_ms: u64,
}

impl From<WrittenLink> for ChainHead {
    fn from(WrittenLink { link, time_ms }: WrittenLink) -> Self {
        Self {
            number: link.number,
            hash: hex_as_str(&link.hash).to_owned(),
            time_ms,
        }
    }
}

#[derive(Default)]
struct Run {
    id: String,
    device: String,
    sequence: u64,
    /// The first and the last record.
    written: Option<(WrittenLink, WrittenLink)>,
    /// The first record that the cluster does not know.
    first_unconfirmed: Option<WrittenLink>,
    /// The first record since the last call of [`AuditChains::pending`].
    first_since_attempt: Option<WrittenLink>,
    /// Whether the cluster has any head of it.
    is_known: bool,
    is_closed: bool,
}

impl Run {
    fn is_pending(&self) -> bool {
        self.first_unconfirmed.is_some() || (self.is_closed && self.written.is_some())
    }
}

/// The chains of one node. They outlive its cores.
pub struct AuditChains {
    node: String,
    now_ms: fn() -> u64,
    runs: Mutex<Runs>,
    became_pending: Notify,
    /// Held from [`AuditChains::pending`] to [`AuditChains::confirm`].
    pub(crate) commit_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Runs {
    /// In the order in which they were started.
    by_key: BTreeMap<u64, Run>,
    next_key: u64,
}

impl AuditChains {
    /// `node` is the node ID, and `now_ms` reads the wall clock.
    #[must_use]
    pub fn new(node: &str, now_ms: fn() -> u64) -> Self {
        Self {
            node: node.to_owned(),
            now_ms,
            runs: Mutex::default(),
            became_pending: Notify::new(),
            commit_lock: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.now_ms)()
    }

    /// Whether a chain has progress that the cluster does not know.
    #[must_use]
    pub fn has_pending(&self) -> bool {
        self.runs.lock().by_key.values().any(Run::is_pending)
    }

    /// Waits until [`AuditChains::has_pending`].
    pub async fn wait_for_pending(&self) {
        while !self.has_pending() {
            self.became_pending.notified().await;
        }
    }

    /// Waits until a run of which the cluster has no head yet has written a record.
    pub async fn wait_for_unknown_run(&self) {
        let is_unknown = |run: &Run| run.is_pending() && !run.is_known;
        while !self.runs.lock().by_key.values().any(is_unknown) {
            self.became_pending.notified().await;
        }
    }

    /// Declares that no device writes another record, because the process is about to exit.
    pub fn close_all(&self) {
        for run in self.runs.lock().by_key.values_mut() {
            run.is_closed = true;
        }
    }

    pub(super) fn start_run(self: &Arc<Self>, device: &str) -> RunTracker {
        let mut runs = self.runs.lock();
        if runs.by_key.len() >= MAX_RUNS {
            let mut closed = runs.by_key.extract_if(.., |_, run| run.is_closed);
            closed.next();
        }
        let key = runs.next_key;
        runs.next_key += 1;
        let run = Run {
            id: uuid::Uuid::new_v4().simple().to_string(),
            device: device.to_owned(),
            ..Run::default()
        };
        runs.by_key.insert(key, run);
        RunTracker {
            chains: Arc::clone(self),
            key,
        }
    }

    /// Attributes the open run of the device `from` to the device that has taken over its file.
    pub(super) fn rename_device(&self, from: &str, to: &str) {
        let mut runs = self.runs.lock();
        for run in runs.by_key.values_mut() {
            if !run.is_closed && run.device == from {
                to.clone_into(&mut run.device);
            }
        }
    }

    /// The progress of each run that has changed since its last confirmed commit.
    pub(crate) fn pending(&self) -> Vec<PendingProgress> {
        let mut all = Vec::new();
        for (key, run) in &mut self.runs.lock().by_key {
            if run.is_pending()
                && let Some((start, last)) = run.written
            {
                run.sequence += 1;
                run.first_since_attempt = None;
                all.push(PendingProgress {
                    run_id: run.id.clone(),
                    sequence: run.sequence,
                    progress: RunProgress {
                        node: self.node.clone(),
                        device: run.device.clone(),
                        start: start.into(),
                        resumed: run.first_unconfirmed.unwrap_or(last).into(),
                        last: last.into(),
                        is_closed: run.is_closed,
                    },
                    key: *key,
                });
            }
        }
        all
    }

    /// Records that the cluster has stored `committed`.
    pub(crate) fn confirm(&self, committed: &[PendingProgress]) {
        let mut runs = self.runs.lock();
        for PendingProgress { key, progress, .. } in committed {
            if progress.is_closed {
                runs.by_key.remove(key);
            } else if let Some(run) = runs.by_key.get_mut(key) {
                run.first_unconfirmed = run.first_since_attempt;
                run.is_known = true;
            }
        }
    }
}

/// A writer's handle to its run, which is closed when the handle is dropped.
pub(super) struct RunTracker {
    chains: Arc<AuditChains>,
    key: u64,
}

impl RunTracker {
    /// Records that the lines from `first` to `last` were written.
    pub(super) fn advance(&self, first: ChainLink, last: ChainLink) {
        let time_ms = self.chains.now_ms();
        let [first, last] = [first, last].map(|link| WrittenLink { link, time_ms });
        let mut runs = self.chains.runs.lock();
        let Some(run) = runs.by_key.get_mut(&self.key) else {
            return;
        };
        run.written = Some((run.written.map_or(first, |(start, _)| start), last));
        run.first_since_attempt.get_or_insert(first);
        if run.first_unconfirmed.is_none() {
            run.first_unconfirmed = Some(first);
            self.chains.became_pending.notify_one();
        }
    }
}

impl Drop for RunTracker {
    fn drop(&mut self) {
        let mut runs = self.chains.runs.lock();
        match runs.by_key.get_mut(&self.key) {
            Some(run) if run.written.is_some() => {
                run.is_closed = true;
                self.chains.became_pending.notify_one();
            }
            Some(_) | None => drop(runs.by_key.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(number: u64) -> ChainLink {
        ChainLink {
            number,
            ..ChainLink::GENESIS
        }
    }

    fn numbers(pending: &[PendingProgress]) -> Vec<(u64, u64, u64, bool)> {
        let all = pending.iter().map(|it| &it.progress);
        all.map(|it| {
            (
                it.start.number,
                it.resumed.number,
                it.last.number,
                it.is_closed,
            )
        })
        .collect()
    }

    #[test]
    fn progress_is_pending_until_it_is_confirmed() {
        let chains = Arc::new(AuditChains::new("a", || 1));
        drop(chains.start_run("unused"));
        let tracker = chains.start_run("file");
        assert!(!chains.has_pending());

        tracker.advance(link(5), link(7));
        assert_eq!(numbers(&chains.pending()), [(5, 5, 7, false)]);
        // That commit has failed, and records are written during the next.
        tracker.advance(link(8), link(8));
        let pending = chains.pending();
        assert_eq!(numbers(&pending), [(5, 5, 8, false)]);
        tracker.advance(link(9), link(10));
        chains.confirm(&pending);

        let pending = chains.pending();
        assert_eq!(numbers(&pending), [(5, 9, 10, false)]);
        chains.confirm(&pending);
        assert!(!chains.has_pending());

        drop(tracker);
        let pending = chains.pending();
        assert_eq!(numbers(&pending), [(5, 10, 10, true)]);
        chains.confirm(&pending);
        assert!(chains.runs.lock().by_key.is_empty());
    }

    #[test]
    fn closed_runs_do_not_accumulate_while_nothing_is_committed() {
        let chains = Arc::new(AuditChains::new("a", || 1));
        let open = chains.start_run("open");
        open.advance(link(1), link(1));
        for _ in 0..2 * MAX_RUNS {
            chains.start_run("closed").advance(link(1), link(1));
        }
        let pending = chains.pending();
        assert_eq!(pending.len(), MAX_RUNS);
        assert_eq!(pending[0].progress.device, "open");
    }
}
