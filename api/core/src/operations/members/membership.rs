//! The endpoints for leadership transfer, cluster membership and autopilot.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Data, Endpoint, Failure, Placement, Seconds, UntypedParams, duration, read, write,
};
use strongroom_responses::cluster::{
    AutopilotServerResponse, AutopilotStateResponse, AutopilotUpgradeResponse,
    RedundancyZoneResponse,
};

use crate::{
    message::{fields::parse_bool, response::to_json_object},
    ports::{
        AutopilotServer, AutopilotState, ChallengeRequest, JoinAnswerRequest, JoinChallenge,
        JoinGrant, PeerChange,
    },
    state::autopilot::AutopilotConfig,
    sys::{Sys, SysContext},
};

/// The maximum time for a leadership transfer, after which the voters hold a normal election. Also
/// the limit for removing, promoting or demoting a node, which may need a transfer.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time before an unreachable node may be removed as dead.
const MIN_DEAD_THRESHOLD_SECS: u64 = 60;
/// The smallest `min_quorum` with which dead nodes may be removed.
const MIN_CLEANUP_QUORUM: u64 = 3;
/// The smallest `last_contact_threshold`. With a shorter one, a cluster could not tell a healthy
/// node from a dead one.
const MIN_CONTACT_THRESHOLD_SECS: u64 = 1;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    use Placement::Leader;
    vec![
        write("step-down",                            step_down,               "Transfers leadership to another node").runs_on(Leader).sudo().not_idempotent(),
        write("storage/raft/bootstrap/challenge",     join_challenge,          "Issues a challenge to a joining node (used between nodes)").unauthenticated().runs_on(Leader),
        // Not idempotent because it assigns a Raft ID that is never reused: the joining node starts
        // over with a new challenge.
        write("storage/raft/bootstrap/answer",        join_answer,             "Verifies a joining node's answer to its challenge, and adds the node to the cluster (used between nodes)").unauthenticated().runs_on(Leader).not_idempotent(),
        read ("storage/raft/bootstrap/addresses",     read_addresses,          "Returns the cluster addresses of this node and its leader, for members that have lost contact (used between nodes)").unauthenticated().runs_on(Placement::ThisNode),
        write("storage/raft/remove-peer",             remove_peer,             "Removes a node from the cluster").runs_on(Leader),
        write("storage/raft/promote",                 promote,                 "Promotes a non-voter to a voter").runs_on(Leader)
            .vault_equivalents("storage/raft/", &[(Write, "storage/raft/remove-peer")]),
        write("storage/raft/demote",                  demote,                  "Demotes a voter to a non-voter").runs_on(Leader)
            .vault_equivalents("storage/raft/", &[(Write, "storage/raft/remove-peer")]),
        read ("storage/raft/autopilot/configuration", read_autopilot_config,   "Reads the autopilot configuration"),
        write("storage/raft/autopilot/configuration", update_autopilot_config, "Updates the autopilot configuration; omitted fields keep their values").runs_on(Leader),
        read ("storage/raft/autopilot/state",         read_autopilot_state,    "Returns the health of the cluster and of each node, as seen by autopilot").runs_on(Leader),
    ]
}

#[derive(Serialize, JsonSchema)]
struct ClusterAddressesResponse {
    /// This node and its leader. Empty while this node is sealed.
    nodes: Vec<NodeClusterAddress>,
}

#[derive(Serialize, JsonSchema)]
struct NodeClusterAddress {
    /// The number that the node's cluster certificate names.
    raft_id: u64,
    /// The host of the cluster port. Empty if the listener redacts addresses.
    address: String,
    /// The cluster port.
    port: u16,
}

async fn read_addresses(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<ClusterAddressesResponse>, Failure> {
    let addresses = cx.engine.node.cluster().cluster_addresses();
    let nodes = addresses.into_iter().filter_map(|(raft_id, address)| {
        let (host, port) = address.rsplit_once(':')?;
        Some(NodeClusterAddress {
            raft_id,
            address: host.to_owned(),
            port: port.parse().ok()?,
        })
    });
    Ok(Data(ClusterAddressesResponse {
        nodes: nodes.collect(),
    }))
}

async fn join_challenge(
    cx: SysContext<'_>,
    params: ChallengeRequest,
) -> Result<Data<JoinChallenge>, Failure> {
    Ok(Data(cx.engine.node.cluster().join_challenge(params).await?))
}

async fn join_answer(
    cx: SysContext<'_>,
    params: JoinAnswerRequest,
) -> Result<Data<JoinGrant>, Failure> {
    let grant = cx.engine.node.cluster().join_answer(params).await?;
    cx.engine.mark_changed_outside_command();
    Ok(Data(grant))
}

/// A leadership transfer.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct StepDownRequest {
    /// The `node_id` of the node that should become the leader. If empty, the leader chooses one.
    /// Vault does not have this field.
    to: String,
}

/// `sys/step-down`: returns once another node is the leader, or immediately if there is no other
/// node.
async fn step_down(cx: SysContext<'_>, params: StepDownRequest) -> Result<(), Failure> {
    let to = Some(params.to).filter(|name| !name.is_empty());
    // In Vault, the only node of a cluster steps down and becomes active again, so staying the
    // leader has the same result.
    if to.is_none() && cx.engine.node.cluster().members().0.len() == 1 {
        tracing::info!(
            "step-down was requested; this node stays the leader because it is the only one"
        );
        return Ok(());
    }
    let deadline = cx
        .engine
        .deadline
        .min(Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT);
    cx.engine.node.cluster().step_down(to, deadline).await?;
    cx.engine.mark_changed_outside_command();
    Ok(())
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RaftPeerRequest {
    /// The `node_id` of the node.
    server_id: String,
}

async fn remove_peer(cx: SysContext<'_>, params: RaftPeerRequest) -> Result<(), Failure> {
    change_peer(cx, params, PeerChange::Remove).await
}

async fn promote(cx: SysContext<'_>, params: RaftPeerRequest) -> Result<(), Failure> {
    change_peer(cx, params, PeerChange::Promote).await
}

async fn demote(cx: SysContext<'_>, params: RaftPeerRequest) -> Result<(), Failure> {
    change_peer(cx, params, PeerChange::Demote).await
}

async fn change_peer(
    cx: SysContext<'_>,
    params: RaftPeerRequest,
    change: PeerChange,
) -> Result<(), Failure> {
    if params.server_id.is_empty() {
        return Err(Failure::bad_request("no server id provided"));
    }
    let deadline = cx
        .engine
        .deadline
        .min(Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT);
    cx.engine
        .node
        .cluster()
        .change_peer(change, &params.server_id, deadline)
        .await?;
    cx.engine.mark_changed_outside_command();
    Ok(())
}

/// The autopilot configuration.
#[derive(Serialize, JsonSchema)]
struct AutopilotConfigResponse {
    /// Whether dead nodes are removed from the cluster automatically.
    cleanup_dead_servers: bool,
    /// How long a node must be unreachable to count as dead, as a duration string.
    dead_server_last_contact_threshold: String,
    /// Whether automated upgrade migration is disabled, so that nodes of a newer version are
    /// treated like all others.
    disable_upgrade_migration: bool,
    /// How long a node can be unreachable before it is unhealthy, as a duration string.
    last_contact_threshold: String,
    /// How many log entries a node can be behind the leader before it is unhealthy.
    max_trailing_logs: u64,
    /// The minimum number of voters that must remain when dead nodes are removed.
    min_quorum: u64,
    /// How long a new node must be healthy before it becomes a voter, as a duration string.
    server_stabilization_time: String,
}

async fn read_autopilot_config(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<AutopilotConfigResponse>, Failure> {
    let (config, _) = AutopilotConfig::load(cx.engine.core()?.storage()).await?;
    let format_duration = |seconds| duration::format_go(Duration::from_secs(seconds));
    Ok(Data(AutopilotConfigResponse {
        cleanup_dead_servers: config.cleanup_dead_servers,
        dead_server_last_contact_threshold: format_duration(
            config.dead_server_last_contact_threshold,
        ),
        disable_upgrade_migration: config.disable_upgrade_migration,
        last_contact_threshold: format_duration(config.last_contact_threshold),
        max_trailing_logs: config.max_trailing_logs,
        min_quorum: config.min_quorum,
        server_stabilization_time: format_duration(config.server_stabilization_time),
    }))
}

/// The autopilot settings to change. Omitted fields keep their values.
#[derive(JsonSchema)]
#[expect(
    dead_code,
    reason = "only describes the schema: `apply_autopilot_fields` reads the raw fields"
)]
struct UpdateAutopilotConfigRequest {
    /// Whether dead nodes are removed from the cluster automatically. Requires a `min_quorum` of at
    /// least 3.
    #[schemars(extend("default" = false))]
    cleanup_dead_servers: Option<bool>,
    /// How long a node must be unreachable to count as dead. At least 1 minute.
    #[schemars(extend("default" = 86_400))]
    dead_server_last_contact_threshold: Option<Seconds>,
    /// Whether automated upgrade migration is disabled, so that nodes of a newer version are
    /// treated like all others.
    #[schemars(extend("default" = false))]
    disable_upgrade_migration: Option<bool>,
    /// How long a node can be unreachable before it is unhealthy. At least 1 second.
    #[schemars(extend("default" = 10))]
    last_contact_threshold: Option<Seconds>,
    /// How many log entries a node can be behind the leader before it is unhealthy.
    #[schemars(extend("default" = 1000))]
    max_trailing_logs: Option<u64>,
    /// The minimum number of voters that must remain when dead nodes are removed.
    min_quorum: Option<u64>,
    /// How long a new node must be healthy before it becomes a voter.
    #[schemars(extend("default" = 10))]
    server_stabilization_time: Option<Seconds>,
}

async fn update_autopilot_config(
    cx: SysContext<'_>,
    _: UntypedParams<(), UpdateAutopilotConfigRequest>,
) -> Result<(), Failure> {
    let sys = cx.engine;
    let storage = sys.core()?.storage();
    let (current, precondition) = AutopilotConfig::load(storage).await?;
    let config = apply_autopilot_fields(current, cx.request.fields).map_err(Failure::BadRequest)?;
    storage
        .commit(config.to_batch(precondition), &sys.request_id, sys.deadline)
        .await?;
    // Read the stored configuration back: this request may be a retry, and later requests may have
    // changed it.
    let (config, _) = AutopilotConfig::load(storage).await?;
    sys.node.cluster().autopilot_changed(&config);
    Ok(())
}

fn apply_autopilot_fields(
    mut config: AutopilotConfig,
    fields: &Map<String, Value>,
) -> Result<AutopilotConfig, String> {
    let flag = |name: &str, current: bool| match fields.get(name) {
        None | Some(Value::Null) => Ok(current),
        Some(Value::Bool(value)) => Ok(*value),
        Some(other) => other
            .as_str()
            .and_then(parse_bool)
            .ok_or_else(|| format!("{name} must be true or false")),
    };
    let number = |name: &str, current: u64| match fields.get(name) {
        None | Some(Value::Null) => Ok(current),
        Some(value) => value
            .as_u64()
            .or_else(|| value.as_str().and_then(|text| text.parse().ok()))
            .ok_or_else(|| format!("{name} must be a non-negative integer")),
    };
    let parse_duration = |name: &str, current: u64| match fields.get(name) {
        None | Some(Value::Null) => Ok(current),
        Some(value) => duration::from_json(value)
            .ok_or_else(|| format!("{name} must be a duration, such as 10s or 24h")),
    };

    config.cleanup_dead_servers = flag("cleanup_dead_servers", config.cleanup_dead_servers)?;
    config.disable_upgrade_migration = flag(
        "disable_upgrade_migration",
        config.disable_upgrade_migration,
    )?;
    config.max_trailing_logs = number("max_trailing_logs", config.max_trailing_logs)?;
    config.min_quorum = number("min_quorum", config.min_quorum)?;
    config.last_contact_threshold =
        parse_duration("last_contact_threshold", config.last_contact_threshold)?;
    config.server_stabilization_time = parse_duration(
        "server_stabilization_time",
        config.server_stabilization_time,
    )?;
    config.dead_server_last_contact_threshold = parse_duration(
        "dead_server_last_contact_threshold",
        config.dead_server_last_contact_threshold,
    )?;

    if config.dead_server_last_contact_threshold < MIN_DEAD_THRESHOLD_SECS {
        return Err(format!(
            "dead_server_last_contact_threshold must be at least 1m, not {}",
            config.dead_server_last_contact_threshold
        ));
    }
    if config.last_contact_threshold < MIN_CONTACT_THRESHOLD_SECS {
        return Err("last_contact_threshold must be at least 1s".to_owned());
    }
    if config.cleanup_dead_servers && config.min_quorum < MIN_CLEANUP_QUORUM {
        return Err(format!(
            "cleanup_dead_servers needs a min_quorum of at least 3, not {}",
            config.min_quorum
        ));
    }
    Ok(config)
}

async fn read_autopilot_state(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<Map<String, Value>>, Failure> {
    let state = cx
        .engine
        .node
        .cluster()
        .autopilot()
        .ok_or(Failure::NotLeader)?;
    let has_left = |name: &str| cx.engine.node.cluster().has_left(name);
    Ok(Data(to_json_object(&describe_state(state, has_left))?))
}

fn describe_state(
    state: AutopilotState,
    has_left: impl Fn(&str) -> bool,
) -> AutopilotStateResponse {
    let servers = &state.servers;
    let (mut voters, mut non_voters) = (Vec::new(), Vec::new());
    for server in servers {
        let names = if server.voter {
            &mut voters
        } else {
            &mut non_voters
        };
        names.push(server.name.clone());
    }
    voters.sort_unstable();
    non_voters.sort_unstable();

    let zone_standbys = servers
        .iter()
        .filter(|server| server.healthy && is_zone_standby(server));
    let leader = servers.iter().find(|server| server.leader);
    AutopilotStateResponse {
        healthy: !servers.is_empty()
            && servers
                .iter()
                .all(|server| server.healthy || has_left(&server.name)),
        failure_tolerance: Some(state.failure_tolerance),
        optimistic_failure_tolerance: state.failure_tolerance + zone_standbys.count(),
        leader: leader.map(|server| server.name.clone()).unwrap_or_default(),
        voters,
        non_voters: (!non_voters.is_empty()).then_some(non_voters),
        // If two servers have the same name, as after a wiped node has rejoined, the newer one
        // comes later and replaces the older.
        servers: servers
            .iter()
            .map(|server| {
                (
                    server.name.clone(),
                    describe_server(server, has_left(&server.name)),
                )
            })
            .collect(),
        redundancy_zones: describe_zones(servers),
        upgrade_info: AutopilotUpgradeResponse {
            status: state.upgrade.status,
            target_version: state.upgrade.target_version,
            target_version_voters: state.upgrade.target_voters,
            target_version_non_voters: state.upgrade.target_non_voters,
            other_version_voters: state.upgrade.other_voters,
            other_version_non_voters: state.upgrade.other_non_voters,
            redundancy_zones: Map::new(),
        },
    }
}

/// Whether the server is a learner that is promoted when the voter of its redundancy zone fails: it
/// has no vote now (`voter`), and is not a permanent non-voter (`non_voter`).
fn is_zone_standby(server: &AutopilotServer) -> bool {
    !server.voter && !server.non_voter && !server.redundancy_zone.is_empty()
}

fn describe_server(server: &AutopilotServer, has_left: bool) -> AutopilotServerResponse {
    let has_zone = !server.redundancy_zone.is_empty();
    let node_type = match (server.non_voter, has_zone, server.voter) {
        (true, _, _) => "read-replica",
        (false, false, _) => "voter",
        (false, true, true) => "zone-voter",
        (false, true, false) => "zone-standby",
    };
    let status = match (server.leader, server.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "non-voter",
    };

    AutopilotServerResponse {
        id: server.name.clone(),
        name: server.name.clone(),
        address: server.cluster_addr.clone(),
        node_status: match (has_left, server.alive) {
            (true, _) => "left",
            (false, true) => "alive",
            (false, false) => "failed",
        }
        .to_owned(),
        last_contact: duration::format_go(server.last_contact),
        last_term: Some(server.last_term),
        last_index: Some(server.last_index),
        healthy: server.healthy,
        stable_since: server.stable_since.clone(),
        status: status.to_owned(),
        version: Some(server.version.clone()),
        upgrade_version: server.upgrade_version.clone(),
        node_type: node_type.to_owned(),
        read_replica: server.non_voter,
        redundancy_zone: has_zone.then(|| server.redundancy_zone.clone()),
    }
}

fn describe_zones(servers: &[AutopilotServer]) -> BTreeMap<String, RedundancyZoneResponse> {
    let mut zones = BTreeMap::new();
    for server in servers {
        let zone = &server.redundancy_zone;
        if zone.is_empty() || zones.contains_key(zone) {
            continue;
        }
        let zone_servers = || {
            servers
                .iter()
                .filter(|member| member.redundancy_zone == *zone)
        };
        let voters = zone_servers().filter(|member| member.voter);
        let may_vote = zone_servers()
            .filter(|member| member.healthy && !member.non_voter)
            .count();
        let summary = RedundancyZoneResponse {
            servers: zone_servers().map(|member| member.name.clone()).collect(),
            voters: voters.map(|member| member.name.clone()).collect(),
            failure_tolerance: may_vote.saturating_sub(1),
        };
        zones.insert(zone.clone(), summary);
    }
    zones
}
