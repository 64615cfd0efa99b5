//! Checks that the last snapshot of each schedule exists, is intact, and has usable, current keys.
//!
//! Invariants
//! - The file is the only evidence, so a new leader reaches the same result without stored state.
//! - A schedule has at most one check in flight, however many callers wait and however long its
//!   destination hangs. An intact file is downloaded again only if it changes.
//! - A failed check causes no snapshot: only a file that is known to be lost or outdated does.

use std::{
    collections::HashMap,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use strongroom_backup::chain::store::{TIMEOUT, with_timeout};
use strongroom_base::errors::format_chain;
use strongroom_core::{
    rewrap,
    snapshot_auto::{self, SnapshotSchedule},
    snapshot_runs::ScheduleHealth,
};
use strongroom_kit::backoff::backoff_delay;
use tokio::{sync::OwnedMutexGuard, task::JoinHandle};
use tracing::Instrument as _;

use super::{
    files::{ContentCache, ScheduleFiles, destination_of},
    keys::KeyGeneration,
};
use crate::{
    backup::{names::file_name, state::Snapshots},
    keys::core_parameters::CoreParameters,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a caller waits for a check, which then continues in the background.
const CHECK_WAIT: Duration = Duration::from_secs(5);
/// The pause after an early snapshot. It doubles until the next regular one or the next change of
/// keys, so that a destination from which every file disappears is not flooded.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(5);

/// The result of a check.
#[derive(Clone)]
pub(super) struct SnapshotVerdict {
    pub(super) health: ScheduleHealth,
    pub(super) needs_replacement: bool,
}

impl From<ScheduleHealth> for SnapshotVerdict {
    fn from(health: ScheduleHealth) -> Self {
        Self {
            needs_replacement: matches!(health, ScheduleHealth::Lost(_)),
            health,
        }
    }
}

fn pending(reason: &str) -> ScheduleHealth {
    ScheduleHealth::Pending(reason.to_owned())
}

/// The cluster's keys, and the progress of the rewrap.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct LiveKeys {
    generation: KeyGeneration,
    is_rewrapping: bool,
    is_rewrapped: bool,
}

struct FinishedCheck {
    url: String,
    keys: LiveKeys,
    ended_at: Instant,
    verdict: SnapshotVerdict,
}

/// The early snapshots since the last regular one, under one generation of keys.
#[derive(Default)]
pub(super) struct Replacements {
    generation: KeyGeneration,
    count: u32,
    not_before: Option<Instant>,
}

impl Replacements {
    /// Counts an early snapshot, unless the previous one was too recent.
    pub(super) fn admit(&mut self, keys: &LiveKeys, now: Instant) -> bool {
        const MAX_DELAY: Duration = Duration::from_secs(24 * 3600);
        if self.generation != keys.generation {
            self.generation.clone_from(&keys.generation);
            self.count = 0;
        } else if self.not_before.is_some_and(|not_before| now < not_before) {
            return false;
        }
        self.not_before = Some(now + backoff_delay(REPLACEMENT_DELAY, MAX_DELAY, self.count));
        self.count = self.count.saturating_add(1);
        true
    }
}

/// What the checks and the jobs of one schedule share.
#[derive(Default)]
pub(super) struct WatchedSchedule {
    pub(super) cache: ContentCache,
    /// Held by a job while its retention may delete the snapshot that the status still names.
    pub(super) pruning: tokio::sync::Mutex<()>,
    pub(super) replacements: Mutex<Replacements>,
    checking: Arc<tokio::sync::Mutex<()>>,
    last_check: Mutex<Option<FinishedCheck>>,
}

/// The leader's knowledge about the snapshots of all schedules.
pub(crate) struct ScheduleMonitor {
    pub(super) snapshots: Arc<Snapshots>,
    schedules: Mutex<HashMap<String, Arc<WatchedSchedule>>>,
}

impl ScheduleMonitor {
    pub(crate) fn new(snapshots: Arc<Snapshots>) -> Arc<Self> {
        Arc::new(Self {
            snapshots,
            schedules: Mutex::default(),
        })
    }

    pub(super) fn watch(&self, name: &str) -> Arc<WatchedSchedule> {
        Arc::clone(self.schedules.lock().entry(name.to_owned()).or_default())
    }

    pub(super) fn retain(&self, is_run: impl Fn(&str) -> bool) {
        self.schedules.lock().retain(|name, _| is_run(name));
    }

    pub(super) async fn live_keys(&self) -> io::Result<LiveKeys> {
        let parameters = CoreParameters::read(&self.snapshots.cluster.raft);
        let generation = parameters.and_then(|parameters| KeyGeneration::of(&parameters));
        let generation = generation.map_err(io::Error::other)?;
        let core = self.snapshots.core()?;
        // The rewrap for new keys is reported only once this node has loaded them.
        let caught_up = core.storage().barrier().catch_up().await;
        let rewrap = rewrap::status(core.storage()).await;
        let rewrap = rewrap.map_err(io::Error::other)?;
        Ok(LiveKeys {
            generation,
            is_rewrapping: rewrap.is_running || caught_up.is_err(),
            is_rewrapped: rewrap.is_complete,
        })
    }

    /// Checks the snapshot at `url` now.
    pub(crate) async fn health(self: &Arc<Self>, name: &str, url: &str) -> ScheduleHealth {
        if url.is_empty() {
            return pending("the schedule has not saved a snapshot yet");
        }
        let check = async {
            let turn = Arc::clone(&self.watch(name).checking).lock_owned().await;
            self.start_check(name, url, turn).await
        };
        match tokio::time::timeout(CHECK_WAIT, check).await {
            Ok(Ok(health)) => health,
            Ok(Err(_)) | Err(_) => pending("the leader is reading the last snapshot"),
        }
    }

    /// The last result for the snapshot at `url`. Starts another check if one is due.
    pub(super) fn poll(
        self: &Arc<Self>,
        name: &str,
        url: &str,
        keys: &LiveKeys,
    ) -> Option<SnapshotVerdict> {
        let watched = self.watch(name);
        let last = watched.last_check.lock();
        let last = last.as_ref().filter(|check| check.url == url);
        let is_due = last
            .is_none_or(|check| check.keys != *keys || check.ended_at.elapsed() >= CHECK_INTERVAL);
        if is_due && let Ok(turn) = Arc::clone(&watched.checking).try_lock_owned() {
            self.start_check(name, url, turn);
        }
        last.map(|check| check.verdict.clone())
    }

    fn start_check(
        self: &Arc<Self>,
        name: &str,
        url: &str,
        turn: OwnedMutexGuard<()>,
    ) -> JoinHandle<ScheduleHealth> {
        let (monitor, name, url) = (Arc::clone(self), name.to_owned(), url.to_owned());
        let check = async move {
            let _turn = turn;
            let Ok(keys) = monitor.live_keys().await else {
                return pending("the leader cannot read the cluster's keys yet");
            };
            let verdict = Box::pin(monitor.check(&name, &url, &keys)).await;
            let verdict = verdict.unwrap_or_else(|error| {
                let cause = format_chain(&error);
                ScheduleHealth::Unreadable(format!("{url} cannot be read: {cause}")).into()
            });
            let health = verdict.health.clone();
            let check = FinishedCheck {
                url,
                keys,
                ended_at: Instant::now(),
                verdict,
            };
            let previous = monitor.watch(&name).last_check.lock().replace(check);
            // The status shows the loss only until the replacement is saved.
            if let ScheduleHealth::Lost(reason) = &health
                && previous.is_none_or(|previous| previous.verdict.health != health)
            {
                tracing::warn!(
                    schedule = name,
                    reason,
                    "a scheduled snapshot must be replaced"
                );
            }
            health
        };
        tokio::spawn(check.in_current_span())
    }

    /// The schedule, as long as its last snapshot is the one at `url`.
    async fn schedule_of(&self, name: &str, url: &str) -> io::Result<Option<SnapshotSchedule>> {
        let schedules = snapshot_auto::schedules(&*self.snapshots.core()?).await;
        let mut schedules = schedules.map_err(io::Error::other)?.into_iter();
        let found = schedules.find(|(other, _, status)| other == name && status.last_url == url);
        Ok(found.map(|(_, schedule, _)| schedule))
    }

    async fn check(&self, name: &str, url: &str, keys: &LiveKeys) -> io::Result<SnapshotVerdict> {
        let watched = self.watch(name);
        if let Some(schedule) = self.schedule_of(name, url).await? {
            let verdict = self.inspect(&watched, schedule, url, keys).await;
            let is_healthy = |verdict: &SnapshotVerdict| verdict.health == ScheduleHealth::Healthy;
            let is_pruning = watched.pruning.try_lock().is_err();
            if verdict.as_ref().is_ok_and(is_healthy)
                || (!is_pruning && self.schedule_of(name, url).await?.is_some())
            {
                return verdict;
            }
        }
        Ok(pending("a newer snapshot is replacing the last one").into())
    }

    async fn inspect(
        &self,
        watched: &WatchedSchedule,
        schedule: SnapshotSchedule,
        url: &str,
        live: &LiveKeys,
    ) -> io::Result<SnapshotVerdict> {
        let to = destination_of(&*self.snapshots.core()?, &schedule).await;
        let to = to.map_err(io::Error::other)?;
        let to = to.ok_or_else(|| io::Error::other("the schedule's location is missing"))?;
        let files = ScheduleFiles {
            client: self.snapshots.open_destination(&to).await?,
            to,
            prefix: schedule.file_prefix,
            cache: watched.cache.clone(),
        };
        let listed = with_timeout(TIMEOUT, Box::pin(files.client.find(file_name(url)))).await?;
        let Some(file) = listed.filter(|file| file.is_regular) else {
            let reason = format!("{url} is missing (if a script moves it, let that copy it)");
            return Ok(ScheduleHealth::Lost(reason).into());
        };
        let keys = match Box::pin(files.verify(&file)).await? {
            Ok(keys) => keys,
            Err(damage) => {
                return Ok(ScheduleHealth::Lost(format!("{url} is damaged ({damage})")).into());
            }
        };

        let is_outdated = keys.generation != live.generation
            || (keys.needs_earlier_key() && (live.is_rewrapped || live.is_rewrapping));
        let health = match Box::pin(keys.prove(&self.snapshots.host.hsm)).await {
            Ok(()) if is_outdated => pending(
                "the keys have changed, and a new snapshot follows when the rewrap has ended",
            ),
            Ok(()) => ScheduleHealth::Healthy,
            Err(error) if is_outdated => {
                ScheduleHealth::Lost(format!("{url} cannot be decrypted ({error})"))
            }
            // A new snapshot would have the same keys.
            Err(error) => ScheduleHealth::Unreadable(format!("{url} cannot be decrypted: {error}")),
        };
        let mut verdict = SnapshotVerdict::from(health);
        verdict.needs_replacement |= is_outdated && !live.is_rewrapping;
        Ok(verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_snapshots_under_the_same_keys_become_rarer() {
        let mut replacements = Replacements::default();
        let (keys, start) = (LiveKeys::default(), Instant::now());
        let admitted: Vec<u64> = (0..100)
            .filter(|second| replacements.admit(&keys, start + Duration::from_secs(*second)))
            .collect();
        assert_eq!(admitted, [0, 5, 15, 35, 75]);
    }
}
