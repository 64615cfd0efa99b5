//! Rules about the quorum, upgrades and activation.

use std::collections::BTreeSet;

use strongroom_kit::Operation;
use strongroom_responses::cluster::{AutopilotStateResponse, FeatureLevelResponse};

use super::fixes::{self, CLUSTER};
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::Findings,
    },
    state::{import_state::ImportState, namespaces::ROOT},
};

pub(super) async fn load_autopilot(
    cluster: &Inspector<'_>,
    _: &mut Findings,
) -> Result<AutopilotStateResponse, NotChecked> {
    cluster.status("sys/storage/raft/autopilot/state").await
}

pub(super) fn quorum_at_risk(state: &AutopilotStateResponse, findings: &mut Findings) {
    let fix = if state.healthy {
        "strongroom operator raft join -address=NEW_NODE_URL LEADER_URL  # until three nodes vote"
    } else {
        "systemctl start strongroom  # on each node that is down"
    };
    match state.failure_tolerance {
        Some(0) => findings.add(
            CLUSTER,
            "The loss of one voter would stop the cluster.",
            fix,
        ),
        Some(_) => {}
        None => findings.not_checked("the failure tolerance is unknown"),
    }
}

pub(super) fn unhealthy(state: &AutopilotStateResponse, findings: &mut Findings) {
    for (name, server) in &state.servers {
        // It has stopped gracefully and has no vote, like the old nodes of an immutable upgrade.
        if server.node_status == "left" {
            continue;
        }
        if server.node_status != "alive" {
            findings.add(
                name,
                "The node is stopped, sealed or unreachable, so it cannot take over.",
                format!(
                    "systemctl restart strongroom  # on {name}; if it is gone, use remove-peer"
                ),
            );
        } else if !server.healthy {
            let risk = "The node does not keep up with the leader, so it cannot take over.";
            findings.add(name, risk, fixes::diagnose(name));
        }
    }
}

pub(super) async fn load_levels(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<FeatureLevelResponse, NotChecked> {
    let levels: FeatureLevelResponse = cluster.status("sys/storage/raft/feature-level").await?;
    for member in levels.members.iter().filter(|member| !member.reachable) {
        findings.not_checked(&format!("{} did not report its version", member.node_id));
    }
    Ok(levels)
}

pub(super) fn versions_differ(levels: &FeatureLevelResponse, findings: &mut Findings) {
    let members = levels.members.iter().filter(|member| member.reachable);
    let builds: BTreeSet<_> = members
        .clone()
        .map(|it| (&it.version, it.max_level))
        .collect();
    if builds.len() > 1 {
        let versions: Vec<_> = members
            .map(|it| format!("{}: {}", it.node_id, it.version))
            .collect();
        findings.add(
            CLUSTER,
            format!(
                "The nodes run different versions ({}), so some lack fixes.",
                versions.join(", ")
            ),
            fixes::restart("each older node in turn", "install the new version"),
        );
    }
}

pub(super) fn not_finalized(levels: &FeatureLevelResponse, findings: &mut Findings) {
    if levels.can_finalize {
        let FeatureLevelResponse {
            active, possible, ..
        } = levels;
        findings.add(
            CLUSTER,
            format!("The cluster runs at feature level {active}, without the safeguards of level {possible}."),
            "strongroom operator upgrade finalize  # DR secondaries first; rules out a rollback",
        );
    }
}

pub(super) async fn load_import(
    cluster: &Inspector<'_>,
    _: &mut Findings,
) -> Result<ImportState, NotChecked> {
    // This status shows a pause too, and `sys/import` would need a root token.
    cluster.require(&ROOT, Operation::Read, "sys/storage/raft/backup/status")?;
    Ok(cluster.sys()?.mounts().await?.import_state().clone())
}

pub(super) fn paused(state: &ImportState, findings: &mut Findings) {
    if state.is_unactivated() {
        findings.add(
            CLUSTER,
            format!(
                "No credential is revoked or rotated, because {}.",
                state.pause_reason()
            ),
            "strongroom operator import -activate  # with a root token, after you stop the source; never in a drill",
        );
    }
}
