//! The task that updates [`RaftVitals`] and transfers leadership when this node should not lead.
//!
//! In: room on the disk, times of the log's syncs, what was appended and applied. Out: the vitals, and transfers of
//! leadership to a voter that says it is fitter.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::{task::JoinHandle, time::timeout};

use crate::{
    disk::{
        log::{LogStore, sync_times::SyncWindow},
        state::RaftState,
    },
    health::{
        fetch_health,
        vitals::{
            FreeSpace, RaftVitals, SuccessorCandidate, UnfitToLead, choose_successor,
            classify_free_space, default_reserve, unfit_reason,
        },
    },
    net::cluster::ClusterHandle,
    process::{
        metrics::{instruments, seconds},
        runtime::{Instant, spawn_blocking},
    },
    types::age,
};

/// How often room and backlog are looked at: a busy node writes tens of megabytes a second.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Looks in a second.
const POLLS_PER_SECOND: u32 = 5;

/// A node that has given leadership away, or has found nobody to take it, waits this long before it tries again.
fn transfer_retry_delay(reason: UnfitToLead) -> Duration {
    Duration::from_secs(match reason {
        UnfitToLead::Damaged | UnfitToLead::NoRoom | UnfitToLead::Hangs => 5,
        UnfitToLead::Slow => 60,
    })
}

/// What the task works on.
pub(crate) struct Watchdog {
    pub(crate) cluster: ClusterHandle,
    pub(crate) vitals: Arc<RaftVitals>,
    pub(crate) state: Arc<RaftState>,
    pub(crate) log: LogStore,
    /// The data directory.
    pub(crate) dir: PathBuf,
    /// Bytes to keep free; `None`: [`default_reserve`].
    pub(crate) reserve_bytes: Option<u64>,
}

impl Watchdog {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut window, mut polls) = (SyncWindow::default(), 0u32);
        let mut disk_poll = None;
        let mut last_attempt: Option<(UnfitToLead, Instant)> = None;
        loop {
            ticks.tick().await;
            self.update_backlog();
            self.update_free_space(&mut disk_poll).await;
            let (vitals, times) = (&self.vitals, self.log.sync_times());
            vitals.set_in_flight_sync_us(times.in_flight_us());
            polls += 1;
            if polls == POLLS_PER_SECOND {
                polls = 0;
                vitals.set_median_sync_us(window.advance_and_median_us(times));
                self.record_leader_contact();
            }
            let heartbeat = self.cluster.timing.heartbeat;
            if let Some(reason) = unfit_reason(vitals.health(), heartbeat)
                && last_attempt.is_none_or(|(previous_reason, attempted_at)| {
                    previous_reason != reason
                        || attempted_at.elapsed() >= transfer_retry_delay(reason)
                })
                && self.cluster.is_leading()
            {
                self.transfer_leadership(reason).await;
                last_attempt = Some((reason, Instant::now()));
            }
        }
    }

    fn update_backlog(&self) {
        let last = self.log.last_log_id().map_or(0, |id| id.index);
        let unapplied = last.saturating_sub(self.state.applied());
        // A halted state would apply no proposal, so none is taken.
        let is_halted = self.state.is_halted();
        self.vitals
            .set_backlog(if is_halted { u64::MAX } else { unapplied });
    }

    fn record_leader_contact(&self) {
        let acked = self.cluster.metrics(|metrics| {
            let is_leader = metrics.state.is_leader();
            metrics
                .last_quorum_acked
                .filter(|_| is_leader)
                .map(|acked_at| age(&acked_at))
        });
        if let Some(acked) = acked {
            instruments().leader_contact.record(seconds(acked));
        }
    }

    /// `looking`: the look that is in flight.
    async fn update_free_space(&self, in_flight: &mut Option<JoinHandle<io::Result<(u64, u64)>>>) {
        let dir = self.dir.clone();
        // A disk that hangs must hold neither an async thread nor this task, which transfers leadership because of it.
        let poll =
            in_flight.get_or_insert_with(|| spawn_blocking(move || free_and_total_bytes(&dir)));
        let Ok(poll) = timeout(POLL_INTERVAL, poll).await else {
            return;
        };
        *in_flight = None;
        let (free, size) = match poll {
            Ok(Ok(sizes)) => sizes,
            Ok(Err(error)) => {
                tracing::debug!(%error, "failed to determine the free disk space");
                return;
            }
            Err(error) => {
                tracing::debug!(%error, "the free disk space check did not run");
                return;
            }
        };
        let reserve = self.reserve_bytes.unwrap_or_else(|| default_reserve(size));
        let vitals = &self.vitals;
        let (previous, current) = (
            vitals.free_space(),
            classify_free_space(vitals.free_space(), free, reserve),
        );
        if previous == current {
            return;
        }
        // See [`crate::members::candidacy`] for what follows of it for elections.
        vitals.set_free_space(current);
        let (free_mib, reserve_mib) = (free >> 20, reserve >> 20);
        match current {
            FreeSpace::Sufficient => tracing::info!(
                free_mib,
                "enough disk space is free again; the node resumes normal operation"
            ),
            FreeSpace::Low => tracing::error!(
                free_mib,
                reserve_mib,
                "the disk is nearly full: this node rejects writes and transfers leadership; free up disk space"
            ),
            FreeSpace::Critical => tracing::error!(
                free_mib,
                reserve_mib,
                "the disk is full except for the last reserve: this node rejects log entries and falls behind; free up disk space"
            ),
        }
    }

    async fn transfer_leadership(&self, why: UnfitToLead) {
        let own = self.vitals.health();
        let candidates = self.candidates().await;
        let Some(to) = choose_successor(why, own, &candidates) else {
            tracing::warn!(
                ?why,
                sync_us = own.median_sync_us,
                running_us = own.in_flight_sync_us,
                "this node is unfit to lead, but no other voter is known to be healthier"
            );
            return;
        };
        tracing::warn!(
            ?why,
            sync_us = own.median_sync_us,
            running_us = own.in_flight_sync_us,
            to,
            "this node is unfit to lead; another voter takes over"
        );
        if let Err(error) = self.cluster.raft_core.trigger().transfer_leader(to).await {
            tracing::debug!(%error, "leadership transfer failed");
        }
    }

    /// The other voters that have answered lately, and what they say of themselves.
    async fn candidates(&self) -> Vec<SuccessorCandidate> {
        let max_ack_age = self.cluster.timing.election_max;
        let is_log_damaged = self.log.damage().is_some();
        let responsive: Vec<(u64, u64)> = self.cluster.metrics(|metrics| {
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
                    acked.is_some_and(|acked_at| age(&acked_at) <= max_ack_age)
                })
                .map(|id| {
                    let matched_log_id =
                        matched.and_then(|matched| matched.get(&id).copied().flatten());
                    (
                        id,
                        last.saturating_sub(matched_log_id.map_or(0, |id| id.index)),
                    )
                })
                // An offer stops all writes until it is taken, which a node that lacks a damaged entry cannot do.
                .filter(|(_, lag)| !is_log_damaged || *lag <= uncommitted)
                .collect()
        });
        let queries = responsive.into_iter().map(|(id, lag)| async move {
            SuccessorCandidate {
                id,
                lag,
                health: fetch_health(&self.cluster, id, max_ack_age).await,
            }
        });
        join_all(queries).await
    }
}

/// Bytes that can be written to the disk of `dir` before a node there takes no more writes; `reserve` as in
/// [`Options::min_free_disk`](crate::Options::min_free_disk).
///
/// # Errors
/// What the system says of that disk.
pub fn free_bytes_above_reserve(dir: &std::path::Path, reserve: Option<u64>) -> io::Result<u64> {
    let (free, size) = free_and_total_bytes(dir)?;
    Ok(free.saturating_sub(reserve.unwrap_or_else(|| default_reserve(size))))
}

/// Free bytes that this process may use, and size, of the disk that holds `dir`.
fn free_and_total_bytes(dir: &std::path::Path) -> io::Result<(u64, u64)> {
    let stat = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Ok((bytes(stat.f_bavail), bytes(stat.f_blocks)))
}
