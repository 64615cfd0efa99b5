//! Converts the configuration into the options of the other crates.

use strongroom_base::VERSION;
use strongroom_config::{Config, Listener};
use strongroom_core::{HttpSettings, Limits, core::ClusterIdentity};
use strongroom_raft::{Identity, Options, Pace, PeerInfo};

use super::hostname;

/// Bodies are bounded even where the configuration lifts the limit.
pub(crate) const LARGEST_BODY: usize = 1 << 30;
/// Limits of one client listener.
pub(crate) fn listener_settings(
    config: &Config,
    listener: &Listener,
    limits: &Limits,
) -> HttpSettings {
    HttpSettings {
        has_console: config.ui,
        max_request_size: listener.max_request_size.unwrap_or(LARGEST_BODY),
        json: listener.json_limits,
        max_request_duration: listener.max_request_duration,
        metrics: listener.metrics,
        hides_replication_status: listener.hides_replication_status,
        shares_suffice: listener.shares_suffice,
        forwarded_for: listener.forwarded_for.clone(),
        limits: limits.clone(),
    }
}

/// What all listeners together take: the largest body any of them takes must find room.
pub(crate) fn limits(config: &Config) -> Limits {
    let bodies = config.all_listeners();
    let largest = bodies.map(|listener| listener.max_request_size.unwrap_or(LARGEST_BODY));
    Limits::for_bodies(largest.max().unwrap_or(0))
}

/// Limits for requests that came in on any node: the widest of this node's listeners.
pub(crate) fn forwarded_settings(config: &Config, limits: &Limits) -> HttpSettings {
    let narrowest = HttpSettings {
        limits: limits.clone(),
        ..HttpSettings::default()
    };
    let listeners = config.all_listeners();
    listeners.fold(narrowest, |widest, listener| {
        let one = listener_settings(config, listener, limits);
        HttpSettings {
            max_request_size: widest.max_request_size.max(one.max_request_size),
            json: widest.json.widest(one.json),
            max_request_duration: widest.max_request_duration.max(one.max_request_duration),
            ..widest
        }
    })
}

pub(crate) fn raft_options(config: &Config, identity: Identity) -> Options {
    Options {
        identity,
        me: peer_info(config),
        multiplier: config.storage.performance_multiplier,
        max_entry_size: config.storage.max_entry_size,
        min_free_disk: config.storage.disk_reserve,
        snapshots: config.storage.snapshots,
        pace: Pace {
            update: config.storage.autopilot_update_interval,
            reconcile: config.storage.autopilot_reconcile_interval,
        },
    }
}

/// What the cluster keeps on record about this node.
pub(crate) fn peer_info(config: &Config) -> PeerInfo {
    PeerInfo {
        name: config.storage.node_id.clone(),
        cluster_addr: config.cluster_host_port(),
        api_addr: config.api_addr.clone(),
        hostname: hostname(),
        version: VERSION.to_owned(),
        non_voter: config.storage.retry_join_as_non_voter,
        leader_ineligible: config.storage.leader_ineligible,
        upgrade_version: config.storage.autopilot_upgrade_version.clone(),
        redundancy_zone: config.storage.autopilot_redundancy_zone.clone(),
    }
}

/// How clients see the cluster's id.
pub fn cluster_uuid(cluster_id: &[u8; 16]) -> String {
    uuid::Uuid::from_bytes(*cluster_id).to_string()
}

/// The name in the configuration, or one made from the id, the same on every node.
pub(crate) fn cluster_identity(config: &Config, cluster_id: &[u8; 16]) -> ClusterIdentity {
    let id = cluster_uuid(cluster_id);
    let short = id.split('-').next().unwrap_or_default();
    let name = config
        .cluster_name
        .clone()
        .unwrap_or_else(|| format!("strongroom-cluster-{short}"));
    ClusterIdentity { name, id }
}
