//! The task that updates [`RaftVitals`] and transfers leadership when this node should not lead.
//!
//! In: free disk space, the log's sync durations, the appended and applied indexes. Out: the
//! updated measurements, and leadership transfers to the voter that [`choose_successor`] picks.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::{task::JoinHandle, time::timeout};

use crate::process::tick::next_tick;
use crate::{
    disk::{
        log::{LogStore, sync_times::SyncHistogramWindow},
        state::RaftState,
    },
    health::{
        drain::{Drained, TransferDrain},
        fetch_health,
        vitals::{
            DiskHeadroom, FreeSpace, RaftVitals, SuccessorCandidate, UnfitToLead, choose_successor,
            classify_free_space, default_reserve, is_near_reserve, unfit_reason,
        },
    },
    net::cluster::ClusterHandle,
    process::{
        metrics::{instruments, seconds},
        runtime::{Instant, spawn_blocking},
    },
    types::{elapsed_since, ids::RaftId},
};

/// How often free space and backlog are polled. A busy node writes tens of megabytes a second.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLLS_PER_SECOND: u32 = 5;

/// How long a node waits before it tries again, after it has transferred leadership or has found no
/// successor.
fn transfer_retry_delay(reason: UnfitToLead) -> Duration {
    Duration::from_secs(match reason {
        UnfitToLead::Damaged | UnfitToLead::DiskFull | UnfitToLead::SyncHung => 5,
        UnfitToLead::SlowSyncs => 60,
    })
}

/// Space on the disk that holds a directory.
struct DiskSpace {
    /// Free bytes that this process may use.
    free_bytes: u64,
    total_bytes: u64,
}

/// The task that monitors this node's health.
pub(crate) struct Watchdog {
    pub(crate) cluster: ClusterHandle,
    pub(crate) vitals: Arc<RaftVitals>,
    pub(crate) drain: TransferDrain,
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
        let mut window = SyncHistogramWindow::default();
        let mut polls = 0u32;
        let mut is_first_poll = true;
        let mut disk_poll = None;
        let mut last_attempt: Option<(UnfitToLead, Instant)> = None;
        let mut drained: Option<(Drained, Instant)> = None;

        loop {
            // The first poll is at once, so that no write precedes the check of the free space.
            if !std::mem::take(&mut is_first_poll) {
                next_tick(POLL_INTERVAL).await;
            }
            let timeout = self.cluster.timing.election_max;
            drained.take_if(|(_, since)| !self.cluster.is_leading() || since.elapsed() >= timeout);
            self.update_backlog();
            self.update_free_space(&mut disk_poll).await;

            let vitals = &self.vitals;
            let times = self.log.sync_times();
            vitals.set_in_flight_sync_us(times.in_flight_us());
            polls += 1;
            if polls == POLLS_PER_SECOND {
                polls = 0;
                vitals.set_median_sync_us(window.advance_and_median_us(times));
                self.record_quorum_ack_metric();
            }

            let heartbeat = self.cluster.timing.heartbeat;
            if let Some(reason) = unfit_reason(vitals.health(), heartbeat)
                && last_attempt.is_none_or(|(previous_reason, attempted_at)| {
                    previous_reason != reason
                        || attempted_at.elapsed() >= transfer_retry_delay(reason)
                })
                && self.cluster.is_leading()
            {
                let guard = self.transfer_leadership(reason).await;
                drained = guard.map(|guard| (guard, Instant::now()));
                last_attempt = Some((reason, Instant::now()));
            }
        }
    }

    fn update_backlog(&self) {
        let last = self.log.last_log_id().map_or(0, |id| id.index);
        let unapplied = last.saturating_sub(self.state.applied());
        // A state that is halted until a repair would apply no proposal, so report a full backlog
        // to refuse them.
        let is_halted = self.state.is_apply_halted();
        self.vitals
            .set_backlog(if is_halted { u64::MAX } else { unapplied });
    }

    fn record_quorum_ack_metric(&self) {
        let acked = self.cluster.metrics(|metrics| {
            if !metrics.state.is_leader() {
                return None;
            }
            metrics
                .last_quorum_acked
                .map(|acked_at| elapsed_since(&acked_at))
        });
        if let Some(acked) = acked {
            instruments().leader_contact.record(seconds(acked));
        }
    }

    /// Polls the free disk space. `in_flight` carries a poll that has not finished over to the next
    /// call.
    async fn update_free_space(&self, in_flight: &mut Option<JoinHandle<io::Result<DiskSpace>>>) {
        let dir = self.dir.clone();
        // A hung disk must block neither an async thread nor this task, which has to transfer
        // leadership because of it.
        let poll = in_flight.get_or_insert_with(|| spawn_blocking(move || disk_space(&dir)));
        let Ok(poll) = timeout(POLL_INTERVAL, poll).await else {
            return;
        };
        *in_flight = None;
        let space = match poll {
            Ok(Ok(space)) => space,
            Ok(Err(error)) => {
                tracing::debug!(%error, "failed to determine the free disk space");
                return;
            }
            Err(error) => {
                tracing::debug!(%error, "the free disk space check did not run");
                return;
            }
        };

        let reserve = self
            .reserve_bytes
            .unwrap_or_else(|| default_reserve(space.total_bytes));
        let vitals = &self.vitals;
        let previous = vitals.free_space();
        let free = space.free_bytes;
        let headroom = DiskHeadroom { free, reserve };
        vitals.set_near_reserve(is_near_reserve(space.total_bytes, &headroom));
        let current = classify_free_space(previous, headroom);
        if previous == current {
            return;
        }

        // See `members::candidacy` for the effect on elections.
        vitals.set_free_space(current);
        let free_mib = space.free_bytes >> 20;
        let reserve_mib = reserve >> 20;
        match current {
            FreeSpace::Sufficient => tracing::info!(
                free_mib,
                "enough disk space is free again; the node resumes normal operation"
            ),
            FreeSpace::Low => tracing::error!(
                free_mib,
                reserve_mib,
                "the disk is nearly full: this node rejects writes and transfers leadership; free \
                 up disk space"
            ),
            FreeSpace::Critical => tracing::error!(
                free_mib,
                reserve_mib,
                "the disk is full except for the last reserve: this node rejects log entries and \
                 falls behind; free up disk space"
            ),
        }
    }

    /// Begins a transfer, and returns what must be held until it has ended.
    async fn transfer_leadership(&self, why: UnfitToLead) -> Option<Drained> {
        let own = self.vitals.health();
        let candidates = self.candidates().await;
        let Some(to) = choose_successor(why, own, &candidates) else {
            tracing::warn!(
                ?why,
                sync_us = own.median_sync_us,
                running_us = own.in_flight_sync_us,
                "this node is unfit to lead, but no other voter is known to be healthier"
            );
            return None;
        };
        tracing::warn!(
            ?why,
            sync_us = own.median_sync_us,
            running_us = own.in_flight_sync_us,
            to,
            "this node is unfit to lead; another voter takes over"
        );
        // Work that cannot be stored would only prolong the outage.
        let drained = match why {
            UnfitToLead::DiskFull | UnfitToLead::SlowSyncs => self.drain.run().await,
            UnfitToLead::Damaged | UnfitToLead::SyncHung => None,
        };
        if let Err(error) = self
            .cluster
            .openraft_handle
            .trigger()
            .transfer_leader(to)
            .await
        {
            tracing::debug!(%error, "leadership transfer failed");
        }
        drained
    }

    /// The other eligible voters that have responded recently, with the health that they report.
    async fn candidates(&self) -> Vec<SuccessorCandidate> {
        let max_ack_age = self.cluster.timing.election_max;
        let is_log_damaged = self.log.damage().is_some();
        let responsive: Vec<(RaftId, u64)> = self.cluster.metrics(|metrics| {
            let committed = metrics.local_committed.map_or(0, |id| id.index);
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
                    acked.is_some_and(|acked_at| elapsed_since(&acked_at) <= max_ack_age)
                })
                .map(|id| {
                    let matched_log_id =
                        matched.and_then(|matched| matched.get(&id).copied().flatten());
                    let lag = committed.saturating_sub(matched_log_id.map_or(0, |id| id.index));
                    (RaftId(id), lag)
                })
                // A transfer blocks all writes until the target takes over, which it cannot do if
                // it lacks an entry that is damaged in this node's log.
                .filter(|(_, lag)| !is_log_damaged || *lag == 0)
                .collect()
        });

        let queries = responsive.into_iter().map(|(RaftId(id), lag)| async move {
            SuccessorCandidate {
                id,
                lag,
                health: fetch_health(&self.cluster, id, max_ack_age).await,
            }
        });
        join_all(queries).await
    }
}

/// Bytes that can be written to the disk of `dir` before a node there stops accepting writes.
/// `reserve` is as in [`RaftOptions::min_free_disk`](crate::RaftOptions::min_free_disk).
///
/// # Errors
/// When the file system cannot be queried.
pub fn free_bytes_above_reserve(dir: &std::path::Path, reserve: Option<u64>) -> io::Result<u64> {
    let space = disk_space(dir)?;
    let reserve = reserve.unwrap_or_else(|| default_reserve(space.total_bytes));
    Ok(space.free_bytes.saturating_sub(reserve))
}

fn disk_space(dir: &std::path::Path) -> io::Result<DiskSpace> {
    let stat = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Ok(DiskSpace {
        free_bytes: bytes(stat.f_bavail),
        total_bytes: bytes(stat.f_blocks),
    })
}
