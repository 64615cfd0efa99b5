//! The leader's writer, for one configuration and one timeline.
//!
//! Invariants
//! - A chain is extended until it reaches the next chain's base. Bases and retention are tasks of
//!   their own, and end with the writer.
//! - A chain that ends before the recorded status is not continued: its missing changes may need a
//!   destroyed seal key. Nor is any chain without a recorded status.
//! - Retention waits until the current chain has caught up, because the one before it may reach
//!   further.
//! - The backup counts as failing while its time is ahead of the clock, because new changes cannot
//!   be restored by time.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use strongroom_backup::{
    chain::names::{Base, is_ahead},
    destination::{Client, Reserve},
};
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{
    backup::{self, Config, Status},
    core::Core,
    rewrap,
};
use strongroom_raft::ChangesError;
use tokio::task::JoinSet;

use super::{
    Progress, first_news, is_own, retention::EarlierTimelines, state::ContinuousBackup, store,
    tail::Tail, written,
};
use crate::backup::scheduled::STEP;

const FILE_BYTES: usize = 4 << 20;
/// A chain with this many change files gets a successor.
const FULL: usize = 20_000;
/// It is not extended beyond this many, so that it can still be listed.
const MAX_FILES: usize = 90_000;
const TICK: Duration = Duration::from_millis(250);
const RECORD_EVERY: Duration = Duration::from_secs(3);
/// How often retention runs without a new chain, to notice that the current base is gone.
const PRUNE_EVERY: Duration = Duration::from_secs(300);
const MAX_BACKOFF_SECS: u64 = 30;

/// When one kind of work is due, and how it has failed.
#[derive(Default)]
struct Attempts {
    /// The start and length of the pause.
    pause: Option<(Instant, Duration)>,
    errors: u32,
    error: String,
}

impl Attempts {
    fn is_due(&self) -> bool {
        self.pause
            .is_none_or(|(since, length)| since.elapsed() >= length)
    }

    fn note<T>(&mut self, result: io::Result<T>) -> Option<T> {
        match result {
            Ok(value) => {
                *self = Self::default();
                Some(value)
            }
            Err(error) => {
                let error = format_chain(&error);
                if error != self.error {
                    tracing::error!(%error, "continuous backup failed");
                }
                let secs = 2_u64.saturating_pow(self.errors).min(MAX_BACKOFF_SECS);
                *self = Self {
                    pause: Some((Instant::now(), Duration::from_secs(secs))),
                    errors: self.errors.saturating_add(1),
                    error,
                };
                None
            }
        }
    }
}

pub(super) struct Writer {
    backup: Arc<ContinuousBackup>,
    config: Config,
    timeline: [u8; 16],
    progress: Arc<Progress>,
    status: Status,
    /// The status differs from the recorded one.
    is_dirty: bool,
    recorded_at: Option<Instant>,
    /// `None`: the destination has not been read yet.
    client: Option<Arc<Client>>,
    tail: Option<Tail>,
    /// When `tail` became the current chain.
    adopted: Instant,
    /// A chain whose base is whole, and that `tail` has not reached yet.
    next: Option<Tail>,
    needs_pruning: bool,
    /// The chain has caught up at this log index.
    caught_up_at: u64,
    /// The base for which retention was last started, and when.
    pruned: Option<(Base, Instant)>,
    uploads: JoinSet<io::Result<Tail>>,
    prunings: JoinSet<io::Result<Vec<Base>>>,
    shipping: Attempts,
    uploading: Attempts,
    pruning: Attempts,
}

fn finished<T: 'static>(tasks: &mut JoinSet<io::Result<T>>) -> Option<io::Result<T>> {
    Some(
        tasks
            .try_join_next()?
            .unwrap_or_else(|error| Err(error.into())),
    )
}

/// Removes what describes a destination's files. `last_index` stays, since it holds the log.
fn forget_files(status: &mut Status) {
    status.chain.clear();
    (status.base_index, status.base_ms) = (0, 0);
    (status.last_change_ms, status.last_write_ms) = (0, 0);
    (status.oldest_ms, status.chains) = (0, 0);
}

impl Writer {
    pub(super) fn new(
        backup: Arc<ContinuousBackup>,
        config: Config,
        (timeline, mut status): ([u8; 16], Status),
        progress: Arc<Progress>,
    ) -> Self {
        if status.timeline != hex::encode(timeline) {
            status = Status::default();
        }
        if status.revision != config.revision {
            forget_files(&mut status);
        }
        status.timeline = hex::encode(timeline);
        status.revision.clone_from(&config.revision);
        status.node.clone_from(&backup.host.config.storage.node_id);
        Self {
            backup,
            config,
            timeline,
            progress,
            status,
            is_dirty: true,
            recorded_at: None,
            client: None,
            tail: None,
            adopted: Instant::now(),
            next: None,
            needs_pruning: false,
            caught_up_at: 0,
            pruned: None,
            uploads: JoinSet::new(),
            prunings: JoinSet::new(),
            shipping: Attempts::default(),
            uploading: Attempts::default(),
            pruning: Attempts::default(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let mut is_behind = false;
            let leads = self.backup.cluster.raft.watch().borrow().is_ready_leader;
            let is_current = leads && self.backup.cluster.raft.state().timeline() == self.timeline;
            if let Some(core) = self.backup.serving.core().filter(|_| is_current) {
                let is_awaited = self.backup.flush.is_awaited();
                if self.shipping.is_due() || (is_awaited && self.shipping.errors == 0) {
                    let (began, applied) =
                        (Instant::now(), self.backup.cluster.raft.state().applied());
                    let shipped = Box::pin(self.ship(&core)).await;
                    match self.shipping.note(shipped) {
                        Some(true) => is_behind = true,
                        Some(false) => {
                            if self.tail.is_some() {
                                self.caught_up_at = 0;
                                let reached = &self.backup.flush.reached;
                                reached.store(applied, Ordering::Relaxed);
                            }
                            self.shipping.pause =
                                Some((began, Duration::from_secs(self.config.interval)))
                        }
                        None => {}
                    }
                }
                Box::pin(self.renew(&core)).await;
                self.prune();
                Box::pin(self.record(&core)).await;
            }
            if !is_behind {
                tokio::time::sleep(TICK).await;
            }
        }
    }

    /// Finds the chain to continue.
    async fn resume(&mut self, core: &Core) -> io::Result<Arc<Client>> {
        if !is_own(&self.backup.cluster, &self.config) {
            return Err(io::Error::other(
                "the backup configuration was restored from another cluster and is not used; write it again",
            ));
        }
        let storage = &self.backup.host.config.storage;
        let reserve = Reserve {
            data_dir: storage.path.clone(),
            bytes: storage.disk_reserve_bytes,
        };
        let client = Client::open(&self.config.destination, Some(reserve)).await?;
        let mut bases = store::bases(&client, &hex::encode(self.backup.cluster.id)).await?;
        let marked = backup::mark_used(core, &self.config.destination, Instant::now() + STEP);
        Box::pin(marked).await.map_err(io::Error::other)?;
        let remembered = written::remember(&storage.path, &self.config.destination);
        store::within(store::TIMEOUT, Box::pin(remembered)).await?;
        bases.retain(|base| base.timeline == self.status.timeline && self.status.last_index > 0);
        // The newest chain may not have caught up with the one before it yet.
        for _ in 0..2 {
            let Some(base) = bases.pop() else { break };
            let found = Box::pin(Tail::find(&client, base)).await?;
            let usable = self.status.last_index..=self.backup.cluster.raft.state().applied();
            if let Some(tail) = found.filter(|tail| usable.contains(&tail.through)) {
                self.adopt(tail);
                break;
            }
        }
        if self.tail.is_none() && !self.status.chain.is_empty() {
            self.lose_chain();
        }
        Ok(Arc::new(client))
    }

    fn lose_chain(&mut self) {
        tracing::warn!(
            chain = %self.status.chain,
            "the backup chain is missing from the destination or incomplete; starting a new chain"
        );
        metrics::counter!("strongroom.backup.gaps_total").increment(1);
        forget_files(&mut self.status);
        self.tail = None;
        self.is_dirty = true;
    }

    fn adopt(&mut self, tail: Tail) {
        self.status.chain = tail.base.chain();
        (self.status.base_index, self.status.base_ms) = (tail.base.index, tail.base.time_ms);
        self.tail = Some(tail);
        self.adopted = Instant::now();
        self.needs_pruning = true;
        self.caught_up_at = self.backup.cluster.raft.state().applied();
        self.publish();
    }

    fn publish(&mut self) {
        if let Some(tail) = &self.tail {
            (self.status.last_index, self.status.last_change_ms) = (tail.through, tail.last_ms);
            self.progress.shipped.store(tail.through, Ordering::Relaxed);
            self.is_dirty = true;
        }
    }

    /// Writes one change file, if there are changes. Returns whether more are waiting.
    async fn ship(&mut self, core: &Core) -> io::Result<bool> {
        let Some(client) = self.client.clone() else {
            self.client = Some(Box::pin(self.resume(core)).await?);
            return Ok(true);
        };
        let has_reached = |next: &mut Tail| {
            self.tail
                .as_ref()
                .is_none_or(|tail| tail.through >= next.through || tail.files >= MAX_FILES)
        };
        if let Some(next) = self.next.take_if(has_reached) {
            self.adopt(next);
            self.status.last_write_ms = clock::now_ms();
        }
        let Some(tail) = &mut self.tail else {
            return Ok(false);
        };
        if tail.files >= MAX_FILES {
            return Err(io::Error::other(
                "the chain is full and needs a new base snapshot",
            ));
        }
        let applied = self.backup.cluster.raft.state().applied();
        let found = match self
            .backup
            .cluster
            .raft
            .changes(tail.through, FILE_BYTES)
            .await
        {
            Ok(found) => found,
            Err(ChangesError::Failed(why)) => {
                // Only a base that is due anyway gets past it: one for each failure would soon
                // replace all retained chains.
                if self.next.is_some() {
                    self.tail = None;
                }
                return Err(io::Error::other(why));
            }
            Err(ChangesError::Unavailable) => {
                tracing::warn!(
                    after = tail.through,
                    "the log lacks changes that the backup needs; starting a new chain"
                );
                metrics::counter!("strongroom.backup.gaps_total").increment(1);
                self.tail = None;
                return Ok(true);
            }
            Err(ChangesError::Forked) => {
                self.tail = None;
                return Ok(true);
            }
        };
        if found.timeline != self.timeline {
            return Err(io::Error::other("a restore has replaced the data"));
        }
        let is_behind = found.through < applied;
        let status_key = backup::status_key(core).map_err(io::Error::other)?;
        let has_news = first_news(&found.changes, &status_key).is_some();
        // Without a closing file, a restore could not tell an idle period before the next base from
        // a gap.
        let is_closing = self.next.is_some();
        if found.through == tail.through || !(has_news || is_behind || is_closing) {
            // The chain lacks nothing that the next base has.
            if self.next.is_some() {
                self.tail = None;
            }
            return Ok(self.next.is_some());
        }
        Box::pin(tail.extend(&self.backup.serving, &client, found)).await?;
        self.status.last_write_ms = clock::now_ms();
        self.publish();
        Ok(is_behind || self.next.is_some())
    }

    /// Starts the upload of a base when one is due, and collects it.
    async fn renew(&mut self, core: &Core) {
        if let Some(result) = finished(&mut self.uploads) {
            self.next = self.uploading.note(result);
            if self.next.is_some() {
                self.shipping.pause = None;
            }
        }
        if !self.uploads.is_empty() || self.next.is_some() {
            return;
        }
        let Some(client) = self.client.clone().filter(|_| self.uploading.is_due()) else {
            return;
        };
        if let Some(tail) = &self.tail {
            let age_ms = clock::now_ms().saturating_sub(tail.base.time_ms);
            // The clock does not tell the age of a base that is dated in the future.
            let age = self.adopted.elapsed().as_secs().max(age_ms / 1000);
            let is_due = tail.files >= FULL || age >= self.config.base_interval;
            if !is_due && !is_rewrapped_since(core, tail.base.index).await {
                return;
            }
        }
        self.progress.next_base.store(
            self.backup.cluster.raft.state().applied(),
            Ordering::Relaxed,
        );
        let (snapshots, timeline) = (Arc::clone(&self.backup.snapshots), self.timeline);
        let last_change_ms = self.status.last_change_ms;
        self.uploads.spawn(async move {
            Box::pin(Tail::start(&snapshots, &client, timeline, last_change_ms)).await
        });
    }

    /// Starts retention after a change of chain, and collects it.
    fn prune(&mut self) {
        if let Some(result) = finished(&mut self.prunings) {
            match self.pruning.note(result) {
                Some(kept) => {
                    if let (Some((base, _)), Some(tail)) = (&self.pruned, &self.tail)
                        && *base == tail.base
                        && !kept.contains(base)
                    {
                        self.lose_chain();
                    }
                    self.status.chains = u32::try_from(kept.len()).unwrap_or(u32::MAX);
                    self.status.oldest_ms = kept.first().map_or(0, |base| base.time_ms);
                    self.is_dirty = true;
                }
                None => self.needs_pruning = true,
            }
        }
        let pruned = self.pruned.as_ref();
        self.needs_pruning |= pruned.is_some_and(|(_, at)| at.elapsed() >= PRUNE_EVERY);
        if self.needs_pruning
            && self.prunings.is_empty()
            && self.pruning.is_due()
            && let (Some(client), Some(tail)) = (self.client.clone(), &self.tail)
            && tail.through >= self.caught_up_at
        {
            let (base, retain) = (tail.base.clone(), self.config.retain);
            let earlier = if self.config.covers_earlier_timelines(&base.timeline) {
                EarlierTimelines::Counted
            } else {
                EarlierTimelines::Kept
            };
            self.needs_pruning = false;
            self.pruned = Some((base.clone(), Instant::now()));
            self.prunings.spawn(async move {
                Box::pin(store::prune(&client, &base, retain, earlier)).await
            });
        }
    }

    fn clock_error(&self) -> Option<String> {
        let last_ms = self.tail.as_ref()?.last_ms;
        is_ahead(last_ms, clock::now_ms()).then(|| {
            "the backup's time is ahead of the leader's clock, so new changes can be restored by index but not by time; \
             correct the clocks of all nodes, and if one was ahead, write the configuration with another path_prefix"
                .to_owned()
        })
    }

    async fn record(&mut self, core: &Core) {
        let all = [&self.shipping, &self.uploading, &self.pruning];
        let failed = all.into_iter().find(|attempts| attempts.errors > 0);
        let (errors, error) = failed
            .map(|failed| (failed.errors, failed.error.clone()))
            .or_else(|| Some((1, self.clock_error()?)))
            .unwrap_or_default();
        self.progress
            .errors
            .store(u64::from(errors), Ordering::Relaxed);
        let is_urgent = error != self.status.last_error;
        if is_urgent && failed.is_none() && errors > 0 {
            tracing::error!(%error, "continuous backup records wrong times");
        }
        self.is_dirty |= is_urgent || errors != self.status.consecutive_errors;
        (self.status.consecutive_errors, self.status.last_error) = (errors, error);
        let is_due = is_urgent
            || self
                .recorded_at
                .is_none_or(|at| at.elapsed() >= RECORD_EVERY);
        if !self.is_dirty || !is_due {
            return;
        }
        let recorded = Box::pin(backup::record(core, &self.status, Instant::now() + STEP)).await;
        self.recorded_at = Some(Instant::now());
        match recorded {
            Ok(()) => {
                self.is_dirty = false;
                // The status holds the log for the current chain.
                if self.uploads.is_empty() && self.next.is_none() {
                    self.progress.next_base.store(0, Ordering::Relaxed);
                }
            }
            Err(error) => {
                tracing::warn!(error = %format_chain(&error), "the backup status could not be recorded")
            }
        }
    }
}

async fn is_rewrapped_since(core: &Core, index: u64) -> bool {
    let counts = Box::pin(rewrap::value_counts(core.storage())).await;
    counts.is_ok_and(|counts| {
        counts.since > index && counts.of_version(counts.keys.seal_key).is_some()
    })
}
