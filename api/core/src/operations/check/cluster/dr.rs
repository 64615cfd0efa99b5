//! Rules about DR replication.

use serde::Deserialize;
use strongroom_responses::replication::{DrMode, DrStatus};

use super::fixes::CLUSTER;
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::{Findings, quoted, strongroom},
    },
    state::mounts::Mount,
};

const SYNCHRONOUS_PATH: &str = "sys/replication/dr/primary/synchronous";
const SHOW_STATUS: &str = "strongroom operator dr status  # at both sites";
const ADD_SECONDARY: &str =
    "strongroom operator dr rejoin -secondary-address=URL -secondary-token=-";
/// The engines that generate keys or rotate root credentials, which nobody could enter again.
const KEY_ENGINES: [&str; 9] = [
    "aws", "database", "kmip", "ldap", "openldap", "pki", "ssh", "totp", "transit",
];

pub(super) async fn load(
    cluster: &Inspector<'_>,
    _: &mut Findings,
) -> Result<DrStatus, NotChecked> {
    // A listener can hide this status from clients, so it is shown only to those who may see nodes.
    cluster.members()?;
    let status: serde_json::Value = cluster.status("sys/replication/dr/status").await?;
    DrStatus::deserialize(status)
        .map_err(|_| NotChecked::Other("the DR mode is unknown".to_owned()))
}

pub(super) fn disabled(status: &DrStatus, findings: &mut Findings) {
    if status.mode == DrMode::Disabled {
        let risk = "DR replication is disabled, so no other site can take over.";
        findings.add(CLUSTER, risk, ADD_SECONDARY);
    }
}

pub(super) fn unhealthy(status: &DrStatus, findings: &mut Findings) {
    if status.mode == DrMode::Disabled {
        return;
    }
    let Some(problems) = &status.problems else {
        return findings.not_checked("the health of DR replication is unknown");
    };
    let mut problems = problems.join("; ");
    if problems.is_empty() && status.mode == DrMode::Secondary && !status.promotable {
        problems.push_str("this secondary is not promotable");
    }
    if !problems.is_empty() {
        // The command prints the recommended action, which depends on both sites.
        let risk = format!("A failover could fail or lose data: {problems}.");
        findings.add(CLUSTER, risk, SHOW_STATUS);
    } else if status.mode == DrMode::Primary && status.known_secondaries.is_empty() {
        let risk = "The primary has no secondary, so no other site can take over.";
        findings.add(CLUSTER, risk, ADD_SECONDARY);
    }
}

pub(super) fn replaced_data(status: &DrStatus, findings: &mut Findings) {
    if status.replaced_snapshots > 0 {
        findings.add(
            CLUSTER,
            "Snapshots in replaced/ hold old secrets, and possibly writes that the primary lacks.",
            "rm -i DATA_DIRECTORY/replaced/*  # on every node, after you recover what you need",
        );
    }
}

pub(super) async fn load_replicated_mounts<'a>(
    cluster: &'a Inspector<'_>,
    findings: &mut Findings,
) -> Result<Vec<&'a Mount>, NotChecked> {
    if load(cluster, findings).await?.mode == DrMode::Disabled {
        return Ok(Vec::new());
    }
    cluster.visible_mounts(findings, false)
}

pub(super) fn asynchronous_keys(mounts: &[&Mount], findings: &mut Findings) {
    for mount in mounts {
        if KEY_ENGINES.contains(&mount.kind.as_str()) && !mount.dr_synchronous {
            let tune = strongroom(&mount.namespace, "secrets tune");
            findings.add(
                &mount.path,
                "A failover can lose a new key or root credential that is already in use.",
                format!("{tune} -dr-synchronous -- {}", quoted(mount.local_path())),
            );
        }
    }
}

#[derive(Deserialize)]
pub(super) struct SynchronousStatus {
    state: String,
    mounts: Vec<String>,
}

pub(super) async fn load_synchronous(
    cluster: &Inspector<'_>,
    _: &mut Findings,
) -> Result<SynchronousStatus, NotChecked> {
    cluster.status(SYNCHRONOUS_PATH).await
}

pub(super) fn synchronous_inactive(status: &SynchronousStatus, findings: &mut Findings) {
    let state = status.state.as_str();
    if status.mounts.is_empty() || state == "active" {
        return;
    }
    let resume = format!("strongroom write {SYNCHRONOUS_PATH} suspended=false");
    let (effect, fix) = match state {
        "blocked" => ("refuse changes", SHOW_STATUS),
        "suspended" => ("are not protected", resume.as_str()),
        _ => ("are not protected", ADD_SECONDARY),
    };
    findings.add(
        CLUSTER,
        format!("Synchronous DR is {state}, so its mounts {effect}."),
        fix,
    );
}
