//! Converts the configuration into the options of the other crates.

use http::HeaderValue;
use strongroom_base::VERSION;
use strongroom_config::{ListenerConfig, LogLevel, ServerConfig};
use strongroom_core::{HttpSettings, RequestLimits, core::ClusterIdentity, http::NodeApiOptions};
use strongroom_raft::{AutopilotIntervals, PeerInfo, RaftIdentity, RaftOptions};

use super::hostname;

/// Bodies are bounded even where the configuration lifts the limit.
pub(crate) const MAX_BODY_BYTES: usize = 1 << 30;

/// The HTTP settings of one client listener.
pub(crate) fn listener_settings(
    config: &ServerConfig,
    listener: &ListenerConfig,
    limits: &RequestLimits,
) -> HttpSettings {
    HttpSettings {
        has_console: config.ui,
        max_request_size: listener.max_request_size.unwrap_or(MAX_BODY_BYTES),
        json: listener.json_limits,
        max_request_duration: listener.max_request_duration,
        metrics: listener.metrics_access,
        hides_replication_status: listener.hides_replication_status,
        // The operations that recovery shares authorize on this listener without a token.
        shares_suffice: listener.unauthenticated_share_access,
        forwarded_for: listener.forwarded_for.clone(),
        limits: limits.clone(),
    }
}

/// The API's options that are the same on all listeners.
pub(crate) fn node_api_options(config: &ServerConfig) -> NodeApiOptions {
    let requests = config.requests;
    let mut options = NodeApiOptions::default();
    if requests.sends_hostname_header {
        options.hostname_header = HeaderValue::from_bytes(hostname().as_bytes()).ok();
    }
    if requests.sends_node_id_header {
        options.node_id_header = HeaderValue::from_bytes(config.storage.node_id.as_bytes()).ok();
    }
    options.log_requests_level = requests.log_level.map(|level| match level {
        LogLevel::Trace => tracing::Level::TRACE,
        LogLevel::Debug => tracing::Level::DEBUG,
        LogLevel::Info => tracing::Level::INFO,
        LogLevel::Warn => tracing::Level::WARN,
        LogLevel::Error => tracing::Level::ERROR,
    });
    options.disable_standby_reads = requests.disable_standby_reads;
    options.has_confined_listener = config
        .all_listeners()
        .any(|listener| listener.api_options.chroot_namespace.is_some());
    options
}

/// The limits that all listeners share. The memory limits among them allow for the largest body
/// that any listener accepts.
pub(crate) fn shared_limits(config: &ServerConfig) -> RequestLimits {
    let listeners = config.all_listeners();
    let max_sizes = listeners.map(|listener| listener.max_request_size.unwrap_or(MAX_BODY_BYTES));
    let node_memory = usize::try_from(super::memory::node_bytes()).unwrap_or(usize::MAX);
    RequestLimits::for_memory(node_memory, max_sizes.max().unwrap_or(0))
}

/// The settings for requests forwarded by other nodes: for each limit, the most permissive of the
/// default and this node's listeners.
pub(crate) fn forwarded_settings(config: &ServerConfig, limits: &RequestLimits) -> HttpSettings {
    let defaults = HttpSettings {
        limits: limits.clone(),
        ..HttpSettings::default()
    };
    let listeners = config.all_listeners();
    listeners.fold(defaults, |widest, listener| {
        let settings = listener_settings(config, listener, limits);
        HttpSettings {
            max_request_size: widest.max_request_size.max(settings.max_request_size),
            json: widest.json.widest(settings.json),
            max_request_duration: widest
                .max_request_duration
                .max(settings.max_request_duration),
            ..widest
        }
    })
}

pub(crate) fn raft_options(config: &ServerConfig, identity: RaftIdentity) -> RaftOptions {
    RaftOptions {
        identity,
        me: peer_info(config),
        multiplier: config.storage.performance_multiplier,
        max_entry_size: config.storage.max_entry_size,
        min_free_disk: config.storage.disk_reserve_bytes,
        snapshots: config.storage.snapshots,
        pace: AutopilotIntervals {
            update: config.storage.autopilot_update_interval,
            reconcile: config.storage.autopilot_reconcile_interval,
        },
    }
}

/// This node's entry in the cluster's membership.
pub(crate) fn peer_info(config: &ServerConfig) -> PeerInfo {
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

/// Formats the cluster ID as clients see it.
pub fn cluster_uuid(cluster_id: &[u8; 16]) -> String {
    uuid::Uuid::from_bytes(*cluster_id).to_string()
}

/// The cluster's name and ID. Without a configured name, one is derived from the ID, so that it is
/// the same on every node.
pub(crate) fn cluster_identity(config: &ServerConfig, cluster_id: &[u8; 16]) -> ClusterIdentity {
    let id = cluster_uuid(cluster_id);
    let short = id.split('-').next().unwrap_or_default();
    let name = config
        .cluster_name
        .clone()
        .unwrap_or_else(|| format!("strongroom-cluster-{short}"));
    ClusterIdentity { name, id }
}
