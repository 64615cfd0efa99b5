//! `sys/storage/raft/feature-level`: reports the status of a rolling upgrade, and finalizes it.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Data, Endpoint, Failure, Placement, Response, read, write};
use strongroom_responses::cluster::{FeatureLevelResponse, MemberFeatureLevels};

use crate::{
    ports::upgrade::FeatureLevels,
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        // Runs on any node, because during an upgrade the leader may run a version without this
        // endpoint.
        read ("storage/raft/feature-level", read_feature_level, "Returns the active feature level and the levels that each node supports"),
        write("storage/raft/feature-level", finalize_upgrade,   "Finalizes an upgrade by raising the feature level, after which older versions cannot start or join")
            .runs_on(Placement::Leader).sudo().response_schema::<FeatureLevelResponse>(),
    ]
}

impl From<&FeatureLevels> for FeatureLevelResponse {
    fn from(levels: &FeatureLevels) -> Self {
        let members = levels.members.iter().map(|member| MemberFeatureLevels {
            node_id: member.node_id.clone(),
            version: member.version.clone(),
            reachable: member.levels.is_some(),
            min_level: member.levels.map(|levels| levels.min),
            max_level: member.levels.map(|levels| levels.max),
            recorded_level: member.levels.map(|levels| levels.recorded),
        });
        Self {
            active: levels.active,
            possible: levels.highest_supported(),
            can_finalize: levels.highest_supported() > levels.active,
            members: members.collect(),
        }
    }
}

async fn read_feature_level(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<FeatureLevelResponse>, Failure> {
    let levels = cx.engine.node.cluster().feature_levels().await?;
    Ok(Data(FeatureLevelResponse::from(&levels)))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct FinalizeUpgradeRequest {
    /// The feature level to raise the cluster to. Defaults to the highest level that the leader
    /// supports.
    level: Option<u32>,
}

async fn finalize_upgrade(
    cx: SysContext<'_>,
    params: FinalizeUpgradeRequest,
) -> Result<Response, Failure> {
    let sys = cx.engine;
    let level = params.level.unwrap_or(strongroom_kit::feature::MAX_LEVEL);
    let levels = sys
        .node
        .cluster()
        .raise_feature_level(level, sys.deadline)
        .await?;
    sys.mark_changed_outside_command();
    let response = Response::from_data(&FeatureLevelResponse::from(&levels))?;
    Ok(match levels.unconfirmed().as_slice() {
        [] => response,
        nodes => response.with_warning(format!(
            "the cluster is at feature level {level}, but these nodes have not confirmed it yet: \
             {}; do not start an older version on them",
            nodes.join(", ")
        )),
    })
}
