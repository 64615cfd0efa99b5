//! Implements the API's node traits: [`LocalNode`] here, and each of its parts in a file.
//!
//! The traits document their methods. On a node that is not unsealed, most fail with `NotLeader` or
//! `Superseded`; the latter otherwise means that a restore has replaced the data.

mod cluster;
mod diagnostics;
mod gauges;
mod health;
mod host_facts;
mod integrity;
mod key_management;
mod lifecycle;
pub(crate) mod member_calls;
mod replication;
mod restart_check;
mod seal_evidence;
mod seal_report;
mod shares;
mod snapshots;
pub(crate) mod unseal;
mod vitals;

use std::{
    sync::{Arc, LazyLock, atomic::Ordering},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use metrics::{Counter, counter, describe_counter};
use strongroom_base::{VERSION, clock};
use strongroom_core::{
    core::Core,
    ports::{BodyStream, ForwardError, LocalNode, NodeRole, SealFailover, SealStatus},
};
use strongroom_raft::RaftId;

use crate::{
    process::{BUILD_DATE, options::cluster_uuid},
    shared::{NodePhase, SharedNodeState},
};

/// Implements [`LocalNode`] and its component traits on the shared node state.
pub(crate) struct NodePort(pub(crate) Arc<SharedNodeState>);

#[async_trait]
impl LocalNode for NodePort {
    fn core(&self) -> Option<Arc<Core>> {
        self.0.unsealed().and_then(|unsealed| unsealed.core())
    }

    /// Returns the core, waiting until `deadline` if one is expected shortly.
    async fn core_soon(&self, deadline: Instant) -> Option<Arc<Core>> {
        let mut has_waited = false;
        loop {
            let changed = self.0.core_changed.notified();
            if let Some(core) = self.core() {
                return Some(core);
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() || !self.0.expects_core_soon() {
                return None;
            }
            if !std::mem::replace(&mut has_waited, true) {
                held_requests_counter().increment(1);
            }
            tokio::select! {
                () = changed => {}
                () = self.0.stop.cancelled() => {}
                // Poll as well: `expects_core_soon` can become false without a notification.
                () = tokio::time::sleep(remaining.min(CORE_POLL_INTERVAL)) => {}
            }
        }
    }

    fn dr(&self) -> Option<&dyn strongroom_core::ports::replication::DrReplication> {
        Some(self)
    }

    fn role(&self) -> NodeRole {
        let Some(unsealed) = self.0.unsealed() else {
            return NodeRole::NoLeader;
        };
        // Called for every write: the role is cheap to read, but the whole status is not.
        let role = unsealed.raft.role();
        if role.is_ready_leader {
            return NodeRole::Leader;
        }
        let leader = role
            .leader
            .filter(|leader| RaftId(*leader) != unsealed.cluster.raft_id);
        match leader.and_then(|leader| unsealed.raft.api_addr(leader)) {
            // As in Vault, a redirect omits the path of `api_addr`.
            Some(url) => NodeRole::Follower {
                leader_api_addr: strongroom_config::without_path(&url).to_owned(),
            },
            None => NodeRole::NoLeader,
        }
    }

    fn seal_status(&self) -> SealStatus {
        let phase = self.0.phase.load();
        let recovery = match &**phase {
            NodePhase::Starting | NodePhase::Uninitialized { .. } => None,
            NodePhase::Joining { config, .. }
            | NodePhase::Sealed { config, .. }
            | NodePhase::Removed { config } => self
                .0
                .hsm
                .awaits_break_glass(config)
                .or(Some(config.recovery())),
            NodePhase::Unsealed(unsealed) => Some(unsealed.key_store.share_config()),
        };

        let unsealed = self.0.unsealed();
        let sealed = self.core().is_none();
        let serving_node = if sealed { None } else { unsealed.as_ref() };
        let (progress, nonce) = self.0.unseal_attempt.progress();
        let is_manual_unseal = self.0.config.seal.needs_unseal_keys();

        SealStatus {
            seal_type: self.0.host().seal_kind().to_owned(),
            initialized: recovery.is_some(),
            sealed,
            t: recovery.map_or(0, |recovery| u32::from(recovery.threshold)),
            n: recovery.map_or(0, |recovery| u32::from(recovery.shares)),
            progress,
            nonce,
            version: VERSION.to_owned(),
            build_date: BUILD_DATE.get().cloned().unwrap_or_default(),
            migration: self.0.migration_state().is_some(),
            cluster_name: serving_node.map(|node| node.cluster.name.clone()),
            cluster_id: serving_node.map(|node| cluster_uuid(&node.cluster.id)),
            recovery_seal: !is_manual_unseal,
            recovery_seal_type: if is_manual_unseal { "" } else { "shamir" }.to_owned(),
            storage_type: "raft".to_owned(),
            removed_from_cluster: matches!(&**phase, NodePhase::Removed { .. }),
            opens_without_hsm: self
                .0
                .config
                .other_seals
                .iter()
                .any(|other| !other.disabled && other.seal.seal_type() != "pkcs11"),
            fips_mode: strongroom_kit::fips::ENABLED,
            fips_module: strongroom_kit::fips::module(),
            warnings: self.0.conditions_in(&phase).warnings(),
        }
    }

    fn strict_policies(&self) -> Option<bool> {
        // An upgrade was finalized if the level recorded in the data directory says so. Unlike the
        // active level, that does not fall when an older snapshot is restored.
        let was_finalized = || {
            let level = self.0.unsealed()?.raft.recorded_level();
            (level >= strongroom_kit::Feature::StrictPolicies.level()).then_some(true)
        };
        self.0.config.strict_policies.or_else(was_finalized)
    }

    async fn forward(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        match self.0.unsealed() {
            Some(unsealed) => unsealed.cluster.forwarder.forward(request, deadline).await,
            None => Err(ForwardError::NotSent("this node is sealed".to_owned())),
        }
    }

    async fn forward_stream(
        &self,
        request: http::Request<BodyStream>,
        send_deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        match self.0.unsealed() {
            Some(unsealed) => {
                unsealed
                    .cluster
                    .forwarder
                    .forward_stream(request, send_deadline)
                    .await
            }
            None => Err(ForwardError::NotSent("this node is sealed".to_owned())),
        }
    }

    fn falls_behind(&self) -> bool {
        self.0.unsealed().is_some_and(|unsealed| {
            unsealed.raft.is_falling_behind()
                || unsealed.key_store.keys_are_stale.load(Ordering::Relaxed)
        })
    }

    fn has_lost_seal(&self) -> bool {
        let unsealed = self.0.unsealed();
        unsealed.is_some_and(|unsealed| unsealed.seal_failover.is_lost())
    }

    async fn fail_over_seal(&self, deadline: Instant) -> SealFailover {
        match self.0.unsealed() {
            Some(unsealed) => unsealed.seal_failover.request(deadline).await,
            None => SealFailover::OtherLeader,
        }
    }

    fn now_ms(&self) -> u64 {
        clock::now_ms()
    }

    fn system_time_ms(&self) -> u64 {
        clock::system_ms()
    }
}

/// Counts requests that waited for a core. Registered at startup, so that the first increment shows
/// in a rate.
pub(crate) fn held_requests_counter() -> &'static Counter {
    static HELD: LazyLock<Counter> = LazyLock::new(|| {
        describe_counter!(
            "strongroom.requests_held_total",
            "Requests that waited for this node to become ready after startup or a restore"
        );
        counter!("strongroom.requests_held_total")
    });
    &HELD
}

/// The longest delay between two checks for a core.
const CORE_POLL_INTERVAL: Duration = Duration::from_millis(100);
