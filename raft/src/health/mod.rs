//! This node's health, and its reactions: refusing writes, transferring leadership, compacting the log.

pub(crate) mod compaction;
pub(crate) mod vitals;
pub(crate) mod watchdog;

use std::time::Duration;

use self::vitals::{Health, Room};
use crate::net::{Call, HealthReply, Reply, cluster::Cluster};

/// How fit member `id` says it is; `None`: it does not say.
pub(crate) async fn health_of(cluster: &Cluster, id: u64, limit: Duration) -> Option<Health> {
    let link = cluster.links.as_ref()?.control(id);
    match link.call(Call::Health(true), limit).await {
        Ok(Reply::Health(health)) => Some(health.into()),
        Ok(_) | Err(_) => None,
    }
}

impl From<Health> for HealthReply {
    fn from(health: Health) -> Self {
        Self {
            room: health.room.number(),
            sync_us: health.sync_us.unwrap_or(0),
            running_us: health.running_us,
            // All that keeps a leader of version 0.1.0 from transferring leadership to this node.
            stopping: health.stopping || health.damaged,
            min_level: health.min_level,
            max_level: health.max_level,
            recorded_level: health.recorded_level,
            damaged: health.damaged,
        }
    }
}

impl From<HealthReply> for Health {
    fn from(reply: HealthReply) -> Self {
        Self {
            room: Room::of(reply.room),
            sync_us: Some(reply.sync_us).filter(|time| *time != 0),
            running_us: reply.running_us,
            stopping: reply.stopping && !reply.damaged,
            min_level: reply.min_level,
            max_level: reply.max_level,
            recorded_level: reply.recorded_level,
            damaged: reply.damaged,
        }
    }
}
