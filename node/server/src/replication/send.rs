//! Produces what a primary sends to one secondary: its changes as they are applied, or a full copy.
//!
//! Invariants
//! - The secondary's authorization and the cluster's mode are checked after data is read, and
//!   before it is sent.
//! - Keys are sent before the values that need them. A value whose key is gone ends the changes; a
//!   full copy does not need it.
//! - A demoted primary sends nothing past its demotion.
//! - A point's time is not before that of its last change; see [`history`].

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::clock;
use strongroom_raft::{AppliedChange, ChangesError};
use strongroom_seal::{
    barrier::{core_key, term_of},
    keyring::RootKey,
};
use tokio::sync::mpsc;

use super::{
    credentials::known,
    dial, history,
    position::{self, Position},
    primary_keys, protection,
    rows::{Layers, LocalKeys, OpenError, key_of, read_batches},
    state::Replication,
    verification::PrimaryVerifier,
    wire::{BATCH_BYTES, Changes, Copied, Down, HEARTBEAT, Point, Rows, Stop},
};
use crate::{
    handles::ActiveCore,
    keys::{
        bundle::{KEYRING, RECOVERY_KEY},
        core_parameters::error_text,
    },
};

/// How long changes are collected before they are sent.
const COLLECT: Duration = Duration::from_millis(50);
const GONE: &str = "the connection has ended";

/// The point at `index`, which is the last one as of now.
pub(super) fn head(timeline: [u8; 16], index: u64) -> Point {
    Point {
        timeline: hex::encode(timeline),
        index,
        time_ms: clock::now_ms(),
        ..Point::default()
    }
}

/// What the last keys that were sent depend on.
#[derive(Default, PartialEq)]
struct Sent {
    keyring_at: Option<u64>,
    recovery_key_at: Option<u64>,
    /// It has the feature level.
    seal_config_at: Option<u64>,
    addresses: Vec<String>,
}

/// See the module's description.
pub(super) struct Sender<'s> {
    dr: &'s Replication,
    served: Arc<ActiveCore>,
    certificate: &'s str,
    timeline: [u8; 16],
    transit_key: RootKey,
    queue: mpsc::Sender<Down>,
    local: Arc<LocalKeys>,
    sent: Sent,
    /// The terms of the last keyring that was sent.
    terms: Vec<u32>,
    /// This cluster's seal when the secondary was accepted.
    has_hsm: bool,
}

impl<'s> Sender<'s> {
    pub(super) fn new(
        dr: &'s Replication,
        served: Arc<ActiveCore>,
        (certificate, timeline): (&'s str, [u8; 16]),
        transit_key: RootKey,
        queue: mpsc::Sender<Down>,
    ) -> Result<Self, String> {
        Ok(Self {
            local: Arc::new(LocalKeys::new(&served.keys.barrier)?),
            dr,
            served,
            certificate,
            timeline,
            transit_key,
            queue,
            sent: Sent::default(),
            terms: Vec::new(),
            has_hsm: protection::has_hsm(&dr.key_store.bundle.load().config),
        })
    }

    /// Sends the changes `after` a log index until that fails, or else a full copy.
    pub(super) async fn run(mut self, after: Option<u64>) {
        let ended = match after {
            Some(after) => self.changes(after).await,
            None => self.full_copy().await,
        };
        if let Err(stop) = ended {
            // Nobody is left to tell if it fails.
            let _ = self.queue.send(stop.into()).await;
        }
    }

    async fn send(&self, message: Down) -> Result<(), Stop> {
        self.queue.send(message).await.map_err(|_| GONE.into())
    }

    fn layers(&self) -> Layers<'_> {
        Layers {
            barrier: &self.served.keys.barrier,
            wrapper: &self.served.keys.seal_wrapper,
        }
    }

    /// Checks that what has been read so far may be sent. Returns the cluster's demotion, if it has
    /// been demoted.
    async fn check(&self) -> Result<Option<Position>, Stop> {
        let raft = &self.dr.cluster.raft;
        if !raft.role().is_ready_leader {
            return Err("the leader has changed".into());
        }
        self.served.keys.catch_up().await.map_err(error_text)?;
        let state = self.served.keys.replication();
        known(&state, self.certificate)?;
        dial::check_seal(&self.dr.key_store, self.has_hsm)?;
        let demotion = position::demotion(raft, &state).await;
        if !self.served.matches_state(&raft.state()) || raft.state().timeline() != self.timeline {
            return Err("a restore has replaced the data".into());
        }
        Ok(demotion?)
    }

    async fn current_keys(&self) -> Result<Sent, Stop> {
        let raft = &self.dr.cluster.raft;
        let state = self.served.keys.replication();
        Ok(Sent {
            keyring_at: raft
                .mod_index(&core_key(KEYRING))
                .await
                .map_err(error_text)?,
            recovery_key_at: raft
                .mod_index(&core_key(RECOVERY_KEY))
                .await
                .map_err(error_text)?,
            seal_config_at: raft
                .mod_index(&core_key(SEAL_CONFIG))
                .await
                .map_err(error_text)?,
            addresses: primary_keys::addresses(&self.dr.cluster.raft, state.authority.as_ref())?,
        })
    }

    /// Sends the keys, unless the secondary has them.
    async fn keys(&mut self) -> Result<(), Stop> {
        let current = self.current_keys().await?;
        if current == self.sent {
            return Ok(());
        }
        let export =
            primary_keys::export(&self.dr.key_store, &self.transit_key, &current.addresses);
        let (keys, terms) = Box::pin(export).await?;
        self.check().await?;
        (self.sent, self.terms) = (current, terms);
        self.send(Down::Keys(keys)).await
    }

    async fn changes(&mut self, mut after: u64) -> Result<(), Stop> {
        let raft = &self.dr.cluster.raft;
        let mut sent_at: Option<Instant> = None;
        let mut verifier = PrimaryVerifier::default();
        loop {
            let (now_ms, applied) = (clock::now_ms(), raft.state().applied());
            // Earlier than the writer would report that nothing comes.
            if applied == after && sent_at.is_some_and(|at| at.elapsed() < HEARTBEAT / 2) {
                tokio::time::sleep(COLLECT).await;
                continue;
            }
            let read = raft.changes(after, BATCH_BYTES).await;
            let demotion = self.check().await?;
            let mut read = match read {
                Ok(read) if read.timeline == self.timeline => read,
                Err(ChangesError::Failed(why)) => return Err(why.into()),
                Ok(_) | Err(ChangesError::Unavailable | ChangesError::Forked) => match &demotion {
                    // It has everything, however long ago that was.
                    Some(demotion) if after >= demotion.written_at => {
                        self.keys().await?;
                        self.send_changes(Vec::new(), final_point(demotion, now_ms))
                            .await?;
                        tokio::time::sleep(HEARTBEAT / 2).await;
                        continue;
                    }
                    Some(_) | None => {
                        let why =
                            "the primary's log no longer has the changes that this cluster lacks";
                        return Err(Stop::NeedsFullCopy(why.to_owned()));
                    }
                },
            };
            if let Some(boundary) = verifier.boundary().filter(|index| *index < read.through) {
                read.changes.retain(|change| change.index <= boundary);
                read.through = boundary;
            }
            let mut through = Point {
                time_ms: match read.changes.last() {
                    Some(last) if read.through < applied => last.time_ms,
                    Some(_) | None => now_ms,
                },
                ..head(self.timeline, read.through)
            };
            if let Some(demotion) = demotion.filter(|it| it.written_at <= read.through) {
                read.changes
                    .retain(|change| change.index <= demotion.written_at);
                through = final_point(&demotion, now_ms);
            }
            if let Some(last) = read.changes.last() {
                through.time_ms = through.time_ms.max(last.time_ms);
            }
            self.keys().await?;
            self.send_changes(read.changes, through.clone()).await?;
            (after, sent_at) = (read.through, Some(Instant::now()));
            let request_id = self
                .dr
                .links
                .secondary(self.certificate, |link| link.verification.request_id);
            let next = verifier.next_message(self.dr, &self.served, request_id, (after, through));
            if let Some(message) = Box::pin(next).await {
                self.send(message).await?;
            }
            if after >= applied {
                tokio::time::sleep(COLLECT).await;
            }
        }
    }

    async fn send_changes(
        &self,
        mut changes: Vec<AppliedChange>,
        mut through: Point,
    ) -> Result<(), Stop> {
        history::add_hash(&self.dr.cluster.raft, &mut through)
            .await
            .map_err(error_text)?;
        let (mut effects, mut counts) = (Vec::new(), Vec::new());
        for change in &mut changes {
            change
                .effects
                .retain(|effect| !self.local.contains(key_of(effect)));
            counts.push(change.effects.len());
            effects.append(&mut change.effects);
        }
        let rows = self
            .layers()
            .open_all(effects)
            .await
            .map_err(|error| match error {
                OpenError {
                    why,
                    is_lasting: true,
                } => Stop::NeedsFullCopy(format!(
                    "the primary can no longer open an earlier value: {why}"
                )),
                OpenError { why, .. } => Stop::Failed(why),
            })?;
        if rows
            .iter()
            .filter_map(|row| term_of(&row.value))
            .any(|term| !self.terms.contains(&term))
        {
            let why = "the primary has retired the barrier key of changes that this cluster lacks";
            return Err(Stop::NeedsFullCopy(why.to_owned()));
        }
        let mut rows = rows.into_iter();
        let commands = changes.iter().zip(counts).filter(|(_, count)| *count > 0);
        let commands = commands.map(|(change, count)| Rows {
            rows: rows.by_ref().take(count).collect(),
            index: change.index,
            time_ms: change.time_ms,
        });
        let changes = Changes {
            commands: commands.collect(),
            through: Some(through),
            wants_verification: self
                .dr
                .links
                .secondary(self.certificate, |link| link.wants_verification),
        };
        self.send(Down::Changes(changes)).await
    }

    async fn full_copy(&mut self) -> Result<(), Stop> {
        self.keys().await?;
        let state = self.dr.cluster.raft.state();
        let (applied, links) = (state.applied(), &self.dr.links);
        links.secondary(self.certificate, |link| link.copied_at = applied);
        let checkpoint = tokio::task::spawn_blocking(move || state.checkpoint()).await;
        let checkpoint = checkpoint.map_err(error_text)?.map_err(error_text)?;
        let mut at = head(self.timeline, checkpoint.index());
        let demotion = self.check().await?;
        if self.current_keys().await? != self.sent {
            return Err("the keys have just changed".into());
        }
        if let Some(demotion) = demotion {
            at = final_point(&demotion, at.time_ms);
        }
        let puts = checkpoint.put_count();
        history::add_hash(&self.dr.cluster.raft, &mut at)
            .await
            .map_err(error_text)?;
        let (mut read, reading) = read_batches(checkpoint, Arc::clone(&self.local));
        let mut count = 0;
        while let Some(batch) = read.recv().await {
            count += batch.len() as u64;
            let rows = self.layers().open_all(batch).await.map_err(|error| match error {
                OpenError { why, is_lasting: true } => {
                    format!("a value is unreadable ({why}); start a rewrap, and delete the values that sys/sealwrap/rewrap lists")
                }
                OpenError { why, .. } => why,
            })?;
            self.check().await?;
            self.send(Down::Rows(Rows {
                rows,
                ..Rows::default()
            }))
            .await?;
        }
        reading.await.map_err(error_text)?.map_err(error_text)?;
        let copied = Copied {
            at: Some(at),
            rows: count,
            puts,
        };
        self.send(Down::Copied(copied)).await
    }
}

fn final_point(demotion: &Position, now_ms: u64) -> Point {
    Point {
        time_ms: now_ms,
        ..demotion.point.clone()
    }
}
