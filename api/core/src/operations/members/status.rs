//! The endpoints that name the leader and list the members.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};
use strongroom_kit::{Data, Endpoint, Failure, Placement, PlainJson, TopLevelData, read, write};

use crate::{
    message::response::to_json_object,
    ports::LeaderStatus,
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Placement::{ThisNode, Leader};
    vec![
        read ("leader",                     read_leader,             "Returns the address of the leader, and whether this node is the leader").unauthenticated().runs_on(ThisNode),
        read ("ha-status",                  read_ha_status,          "Lists the nodes of the cluster with their addresses and versions").runs_on(Leader),
        read ("storage/raft/configuration", read_raft_configuration, "Lists the Raft peers and whether each is a voter").runs_on(Leader),
        write("storage/raft/configuration", read_raft_configuration, "Lists the Raft peers; on a DR secondary, the body can carry `dr_operation_token`").read_only().runs_on(Leader),
    ]
}

async fn read_leader(cx: SysContext<'_>, (): ()) -> Result<PlainJson<LeaderStatus>, Failure> {
    cx.engine.core()?;
    Ok(PlainJson(cx.engine.node.health().leader_status()))
}

#[derive(Serialize, JsonSchema)]
struct HaStatusResponse {
    /// The nodes of the cluster.
    nodes: Vec<HaNode>,
}

#[derive(Serialize, JsonSchema)]
struct HaNode {
    /// The host name of the node.
    hostname: String,
    /// The API address of the node.
    api_address: String,
    /// The cluster address of the node.
    cluster_address: String,
    /// Whether the node is the leader.
    active_node: bool,
    /// When the leader last heard from the node, in RFC 3339 format.
    last_echo: Option<String>,
    /// The Strongroom version of the node.
    version: String,
    /// The version that autopilot uses for the node in upgrade migrations.
    upgrade_version: String,
    /// The redundancy zone of the node. Omitted if it has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    redundancy_zone: String,
}

async fn read_ha_status(
    cx: SysContext<'_>,
    (): (),
) -> Result<TopLevelData<HaStatusResponse>, Failure> {
    let (members, _) = cx.engine.node.cluster().members();
    let nodes = members.into_iter().map(|member| HaNode {
        hostname: member.hostname,
        api_address: member.api_addr,
        cluster_address: format!("https://{}", member.cluster_addr),
        active_node: member.leader,
        last_echo: member.last_echo,
        version: member.version,
        upgrade_version: member.upgrade_version,
        redundancy_zone: member.redundancy_zone,
    });
    Ok(TopLevelData(HaStatusResponse {
        nodes: nodes.collect(),
    }))
}

async fn read_raft_configuration(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<Map<String, Value>>, Failure> {
    let (members, index) = cx.engine.node.cluster().all_members();
    let servers: Vec<Value> = members
        .iter()
        .map(|member| {
            json!({
                "node_id": member.name,
                "address": member.cluster_addr,
                "leader": member.leader,
                "protocol_version": "3",
                "voter": member.voter,
            })
        })
        .collect();
    let config = json!({ "config": { "servers": servers, "index": index } });
    Ok(Data(to_json_object(&config)?))
}
