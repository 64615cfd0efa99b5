//! Keeps the node's role and its directory of members up to date.
//!
//! The *directory* maps the members' Raft IDs to their addresses. A leader is *ready* while its
//! quorum responds, once it has applied an entry of its own term.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;

use crate::process::tick::next_tick;
use crate::{
    disk::state::RaftState,
    net::{
        PeerDirectory,
        cluster::{ClusterHandle, is_quorum_responsive},
        role::RaftRole,
    },
    process::{metrics::instruments, now_ms},
    types::PeerInfo,
};

/// Follows openraft's metrics (its published state), and keeps the directory of members and the
/// role up to date.
pub(super) struct RoleTracker {
    pub(super) cluster: ClusterHandle,
    pub(super) state: Arc<RaftState>,
    pub(super) directory: Arc<PeerDirectory>,
    pub(super) role: watch::Sender<RaftRole>,
    pub(super) leader_since_ms: Arc<AtomicU64>,
}

impl RoleTracker {
    pub(super) async fn run(self) {
        let mut metrics = self.cluster.openraft_handle.server_metrics();
        let mut position = self.state.position();
        let mut newest_leader = self.cluster.newest_leader();
        let mut previous_vote = metrics.borrow_watched().vote.leader_id;
        loop {
            let vote = metrics.borrow_and_update().vote.leader_id;
            if vote != previous_vote && vote.node_id == self.cluster.raft_id {
                instruments().elections.increment(1);
            }
            previous_vote = vote;

            position.mark_unchanged();
            newest_leader.mark_unchanged();
            let role = self.refresh();
            // The applied index matters only while a leader waits for its first entry.
            let awaits_first_entry =
                role.leader == Some(self.cluster.raft_id) && !role.is_ready_leader;

            tokio::select! {
                changed = metrics.changed() => if changed.is_err() {
                    return;
                },
                changed = position.changed(), if awaits_first_entry => if changed.is_err() {
                    return;
                },
                // Cannot fail, since `self` holds the sender.
                _ = newest_leader.changed() => {}
                // A lost quorum raises no event, so it must be polled. Polling also corrects a view
                // that was read while openraft was updating its channels one after the other.
                () = next_tick(self.cluster.timing.heartbeat * 2) => {}
            }
        }
    }

    /// Recomputes and publishes the role and the directory of members.
    pub(super) fn refresh(&self) -> RaftRole {
        let applied = self.state.position().borrow().applied;
        let own_id = self.cluster.raft_id;
        let timing = self.cluster.timing;
        let is_quorum_alive = self
            .cluster
            .metrics(|metrics| is_quorum_responsive(metrics, timing));
        let has_leader = self.cluster.has_leader();
        let newest_leader = *self.cluster.newest_leader().borrow();

        // Read the same watch channel that `run` waits on, because openraft updates its metrics
        // channels one after the other.
        let receiver = self.cluster.openraft_handle.server_metrics();
        let (role, members) = {
            let metrics = receiver.borrow_watched();
            let is_leading = metrics.state.is_leader() && is_quorum_alive;
            let has_applied_own_term =
                applied.is_some_and(|id| id.leader_id == metrics.vote.leader_id);
            let role = if newest_leader > metrics.vote.leader_id {
                // Openraft is waiting for the disk to save its vote, or is about to process the new
                // leader.
                RaftRole {
                    term: newest_leader.term,
                    leader: has_leader.then_some(newest_leader.node_id),
                    is_ready_leader: false,
                }
            } else {
                RaftRole {
                    term: metrics.vote.leader_id.term,
                    // Openraft keeps naming the last known leader until another is elected.
                    leader: metrics.current_leader.filter(|id| {
                        if *id == own_id {
                            is_leading
                        } else {
                            has_leader
                        }
                    }),
                    is_ready_leader: is_leading && metrics.vote.committed && has_applied_own_term,
                }
            };
            let members: BTreeMap<u64, PeerInfo> = metrics
                .membership_config
                .nodes()
                .map(|(id, member)| (*id, member.info.clone()))
                .collect();
            let membership = metrics.membership_config.membership();
            let has_stopped = |id: &u64| {
                membership
                    .get_node(id)
                    .is_some_and(|member| member.stop.is_some())
            };
            self.directory.left.store(Arc::new(
                membership
                    .non_write_voter_ids()
                    .filter(has_stopped)
                    .collect(),
            ));
            (role, members)
        };

        self.directory.replace(members);
        if let Some(links) = &self.cluster.links {
            links.retain_members(&self.directory);
        }

        self.role.send_if_modified(|current| {
            if *current == role {
                return false;
            }
            if role.is_ready_leader && !current.is_ready_leader {
                self.leader_since_ms.store(now_ms(), Ordering::Relaxed);
            }
            let changed =
                current.leader != role.leader || current.is_ready_leader != role.is_ready_leader;
            match role.leader {
                _ if !changed => {}
                Some(leader) if leader != own_id => instruments().became_follower.increment(1),
                Some(_) if role.is_ready_leader => instruments().became_leader.increment(1),
                Some(_) => {}
                None => instruments().lost_leader.increment(1),
            }
            tracing::info!(
                term = role.term,
                leader = ?role.leader,
                ready = role.is_ready_leader,
                "role"
            );
            *current = role;
            true
        });
        role
    }
}
