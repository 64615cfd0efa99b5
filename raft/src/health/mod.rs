//! This node's health, and its reactions: refusing writes, transferring leadership, compacting the
//! log.
//!
//! A node reports the range of feature levels that it supports, and `recorded_level`, the one in
//! its `node.json`.

pub(crate) mod compaction;
pub(crate) mod drain;
pub(crate) mod vitals;
pub(crate) mod watchdog;

use std::time::Duration;

use self::vitals::{FreeSpace, ReportedHealth};
use crate::net::{HealthReply, PeerCall, PeerReply, cluster::ClusterHandle};

/// Requests the health of member `id`; `None` if it does not report it.
pub(crate) async fn fetch_health(
    cluster: &ClusterHandle,
    id: u64,
    timeout: Duration,
) -> Option<ReportedHealth> {
    let link = cluster.links.as_ref()?.control_link(id);
    match link.call(PeerCall::Health(true), timeout).await {
        Ok(PeerReply::Health(health)) => Some(health.into()),
        Ok(_) | Err(_) => None,
    }
}

impl From<ReportedHealth> for HealthReply {
    fn from(health: ReportedHealth) -> Self {
        Self {
            free_space: health.free_space.to_u32(),
            median_sync_us: health.median_sync_us.unwrap_or(0),
            in_flight_sync_us: health.in_flight_sync_us,
            // Version 0.1.0 does not know `damaged`, so only `stopping` keeps a leader of that
            // version from transferring leadership to a damaged node.
            stopping: health.stopping || health.damaged,
            min_level: health.min_level,
            max_level: health.max_level,
            recorded_level: health.recorded_level,
            damaged: health.damaged,
            stopping_while_damaged: health.stopping && health.damaged,
            leader_penalty: health.leader_penalty,
        }
    }
}

impl From<HealthReply> for ReportedHealth {
    fn from(reply: HealthReply) -> Self {
        Self {
            free_space: FreeSpace::from_u32(reply.free_space),
            median_sync_us: Some(reply.median_sync_us).filter(|time| *time != 0),
            in_flight_sync_us: reply.in_flight_sync_us,
            stopping: reply.stopping && (!reply.damaged || reply.stopping_while_damaged),
            min_level: reply.min_level,
            max_level: reply.max_level,
            recorded_level: reply.recorded_level,
            damaged: reply.damaged,
            leader_penalty: reply.leader_penalty,
        }
    }
}
