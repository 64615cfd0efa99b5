//! The task that updates [`Vitals`] and transfers leadership when this node should not lead.
//!
//! In: room on the disk, times of the log's syncs, what was appended and applied. Out: the vitals, and transfers of
//! leadership to a voter that says it is fitter.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::{task::JoinHandle, time::timeout};

use crate::{
    disk::{
        log::{LogStore, times::SyncWindow},
        state::State,
    },
    health::{
        health_of,
        vitals::{Candidate, Room, Unfit, Vitals, default_reserve, room, successor, unfit},
    },
    net::cluster::Cluster,
    process::{
        metrics::{instruments, seconds},
        runtime::{Instant, spawn_blocking},
    },
    types::age,
};

/// How often room and backlog are looked at: a busy node writes tens of megabytes a second.
const LOOK: Duration = Duration::from_millis(200);
/// Looks in a second.
const LOOKS: u32 = 5;

/// A node that has given leadership away, or has found nobody to take it, waits this long before it tries again.
fn patience(why: Unfit) -> Duration {
    Duration::from_secs(match why {
        Unfit::Damaged | Unfit::NoRoom | Unfit::Hangs => 5,
        Unfit::Slow => 60,
    })
}

/// What the task works on.
pub(crate) struct Watchdog {
    pub(crate) cluster: Cluster,
    pub(crate) vitals: Arc<Vitals>,
    pub(crate) state: Arc<State>,
    pub(crate) log: LogStore,
    /// The data directory.
    pub(crate) dir: PathBuf,
    /// Bytes to keep free; `None`: [`default_reserve`].
    pub(crate) reserve: Option<u64>,
}

impl Watchdog {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut ticks = tokio::time::interval(LOOK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut window, mut looks) = (SyncWindow::default(), 0u32);
        let mut looking = None;
        let mut tried: Option<(Unfit, Instant)> = None;
        loop {
            ticks.tick().await;
            self.look_at_backlog();
            self.look_at_disk(&mut looking).await;
            let (vitals, times) = (&self.vitals, self.log.sync_times());
            vitals.set_running_us(times.running_us());
            looks += 1;
            if looks == LOOKS {
                looks = 0;
                vitals.set_sync_us(window.second(times));
                self.sample_contact();
            }
            let heartbeat = self.cluster.timing.heartbeat;
            if let Some(why) = unfit(vitals.health(), heartbeat)
                && tried.is_none_or(|(before, at)| before != why || at.elapsed() >= patience(why))
                && self.cluster.leads()
            {
                self.transfer_leadership(why).await;
                tried = Some((why, Instant::now()));
            }
        }
    }

    fn look_at_backlog(&self) {
        let last = self.log.last().map_or(0, |id| id.index);
        let waiting = last.saturating_sub(self.state.applied());
        // A halted state would apply no proposal, so none is taken.
        let is_halted = self.state.is_halted();
        self.vitals
            .set_backlog(if is_halted { u64::MAX } else { waiting });
    }

    fn sample_contact(&self) {
        let acked = self.cluster.metrics(|metrics| {
            let leads = metrics.state.is_leader();
            metrics
                .last_quorum_acked
                .filter(|_| leads)
                .map(|at| age(&at))
        });
        if let Some(acked) = acked {
            instruments().leader_contact.record(seconds(acked));
        }
    }

    /// `looking`: the look that is in flight.
    async fn look_at_disk(&self, looking: &mut Option<JoinHandle<io::Result<(u64, u64)>>>) {
        let dir = self.dir.clone();
        // A disk that hangs must hold neither an async thread nor this task, which transfers leadership because of it.
        let asked = looking.get_or_insert_with(|| spawn_blocking(move || disk(&dir)));
        let Ok(asked) = timeout(LOOK, asked).await else {
            return;
        };
        *looking = None;
        let (free, size) = match asked {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => {
                tracing::debug!(%error, "failed to determine the free disk space");
                return;
            }
            Err(error) => {
                tracing::debug!(%error, "the free disk space check did not run");
                return;
            }
        };
        let reserve = self.reserve.unwrap_or_else(|| default_reserve(size));
        let vitals = &self.vitals;
        let (before, now) = (vitals.room(), room(vitals.room(), free, reserve));
        if before == now {
            return;
        }
        // See [`crate::members::standing`] for what follows of it for elections.
        vitals.set_room(now);
        let (free_mib, reserve_mib) = (free >> 20, reserve >> 20);
        match now {
            Room::Plenty => tracing::info!(
                free_mib,
                "enough disk space is free again; the node resumes normal operation"
            ),
            Room::Low => tracing::error!(
                free_mib,
                reserve_mib,
                "the disk is nearly full: this node rejects writes and transfers leadership; free up disk space"
            ),
            Room::Critical => tracing::error!(
                free_mib,
                reserve_mib,
                "the disk is full except for the last reserve: this node rejects log entries and falls behind; free up disk space"
            ),
        }
    }

    async fn transfer_leadership(&self, why: Unfit) {
        let own = self.vitals.health();
        let candidates = self.candidates().await;
        let Some(to) = successor(why, own, &candidates) else {
            tracing::warn!(
                ?why,
                sync_us = own.sync_us,
                running_us = own.running_us,
                "this node is unfit to lead, but no other voter is known to be healthier"
            );
            return;
        };
        tracing::warn!(
            ?why,
            sync_us = own.sync_us,
            running_us = own.running_us,
            to,
            "this node is unfit to lead; another voter takes over"
        );
        if let Err(error) = self.cluster.core.trigger().transfer_leader(to).await {
            tracing::debug!(%error, "leadership transfer failed");
        }
    }

    /// The other voters that have answered lately, and what they say of themselves.
    async fn candidates(&self) -> Vec<Candidate> {
        let limit = self.cluster.timing.election_max;
        let is_log_damaged = self.log.damage().is_some();
        let fresh: Vec<(u64, u64)> = self.cluster.metrics(|metrics| {
            let last = metrics.last_log_index.unwrap_or(0);
            let uncommitted = last.saturating_sub(metrics.local_committed.map_or(0, |id| id.index));
            let acks = metrics.heartbeat.as_ref();
            let matched = metrics.replication.as_ref();
            metrics
                .membership_config
                .voter_ids()
                .filter(|id| *id != metrics.id)
                .filter(|id| {
                    let info = metrics.membership_config.get_node(id);
                    info.is_some_and(|info| !info.leader_ineligible)
                })
                .filter(|id| {
                    let acked = acks.and_then(|acks| acks.get(id).copied().flatten());
                    acked.is_some_and(|at| age(&at) <= limit)
                })
                .map(|id| {
                    let on_it = matched.and_then(|matched| matched.get(&id).copied().flatten());
                    (id, last.saturating_sub(on_it.map_or(0, |id| id.index)))
                })
                // An offer stops all writes until it is taken, which a node that lacks a damaged entry cannot do.
                .filter(|(_, lag)| !is_log_damaged || *lag <= uncommitted)
                .collect()
        });
        let asked = fresh.into_iter().map(|(id, lag)| async move {
            Candidate {
                id,
                lag,
                health: health_of(&self.cluster, id, limit).await,
            }
        });
        join_all(asked).await
    }
}

/// Bytes that can be written to the disk of `dir` before a node there takes no more writes; `reserve` as in
/// [`Options::min_free_disk`](crate::Options::min_free_disk).
///
/// # Errors
/// What the system says of that disk.
pub fn room_above_reserve(dir: &std::path::Path, reserve: Option<u64>) -> io::Result<u64> {
    let (free, size) = disk(dir)?;
    Ok(free.saturating_sub(reserve.unwrap_or_else(|| default_reserve(size))))
}

/// Free bytes that this process may use, and size, of the disk that holds `dir`.
fn disk(dir: &std::path::Path) -> io::Result<(u64, u64)> {
    let stat = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Ok((bytes(stat.f_bavail), bytes(stat.f_blocks)))
}
