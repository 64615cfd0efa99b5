//! Rules about the seal and the key shares.

use futures_util::future::join_all;
use strongroom_kit::{Failure, Operation};
use strongroom_responses::{
    key_holders::KeyHoldersResponse, keys::RewrapStatusResponse, seal::SealStatus,
    seal_report::SealReportPage,
};

use super::fixes::{self, CLUSTER};
use crate::{
    operations::{
        check::{
            inspector::{Inspector, NotChecked},
            rule::Findings,
        },
        members::nodes::UnsealTrialResponse,
    },
    state::namespaces::ROOT,
    sys::seal::shares::holders,
};

const REPORT_PATH: &str = "sys/sealwrap/report";
const REWRAP: &str = "strongroom write -f -wait sys/sealwrap/rewrap";

pub(super) async fn load_trials(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<Vec<(String, UnsealTrialResponse)>, NotChecked> {
    let mut trials = Vec::new();
    for member in cluster.members()? {
        let name = member.name.clone();
        trials.push(async move {
            let path = format!("sys/nodes/{name}/unseal-trial");
            cluster
                .status::<UnsealTrialResponse>(&path)
                .await
                .map(|trial| (name, trial))
        });
    }
    let trials = join_all(trials).await.into_iter();
    Ok(trials.filter_map(|trial| findings.checked(trial)).collect())
}

pub(super) fn cannot_unseal(trials: &[(String, UnsealTrialResponse)], findings: &mut Findings) {
    for (name, trial) in trials {
        if let Some(obstacle) = &trial.obstacle {
            let risk = format!("The node would stay sealed after a restart: {obstacle}.");
            findings.add(name, risk, fixes::diagnose(name));
        }
    }
}

pub(super) async fn load_status(
    cluster: &Inspector<'_>,
    _: &mut Findings,
) -> Result<SealStatus, NotChecked> {
    cluster.status("sys/seal-status").await
}

fn rekey(status: &SealStatus) -> String {
    let target = if status.recovery_seal {
        "recovery"
    } else {
        "barrier"
    };
    format!(
        "strongroom operator rotate-keys -target={target} -init -verify -key-shares=5 -key-threshold=3"
    )
}

pub(super) fn no_recovery_keys(status: &SealStatus, findings: &mut Findings) {
    if status.n == 0 {
        let risk = "Without recovery keys, a lost administrator login locks you out permanently.";
        findings.add(CLUSTER, risk, rekey(status));
    }
}

pub(super) fn single_key_holder(status: &SealStatus, findings: &mut Findings) {
    if status.t == 1 {
        let risk = "The key threshold is 1, so one person can generate a root token.";
        findings.add(CLUSTER, risk, rekey(status));
    }
}

/// The finding has only counts, so the capability for the seal report suffices. A policy that was
/// written before this rule then still allows a complete check.
pub(super) async fn load_key_holders(
    cluster: &Inspector<'_>,
    _: &mut Findings,
) -> Result<KeyHoldersResponse, NotChecked> {
    let require = |path| cluster.require(&ROOT, Operation::Read, path);
    require(REPORT_PATH).or_else(|_| require("sys/key-holders"))?;
    Ok(holders::status(cluster.sys()?, cluster.now_ms()).await?)
}

pub(super) fn unverified_shares(status: &KeyHoldersResponse, findings: &mut Findings) {
    if status.overdue {
        let risk = format!(
            "Only {} of the {} key shares that an emergency needs were verified within a year, so \
             the others may be lost.",
            status.verified, status.threshold
        );
        let fix = "strongroom operator verify-key  # by each holder";
        findings.add(CLUSTER, risk, fix);
    }
}

pub(super) async fn load_rewrap(
    cluster: &Inspector<'_>,
    _: &mut Findings,
) -> Result<RewrapStatusResponse, NotChecked> {
    cluster.status("sys/sealwrap/rewrap").await
}

pub(super) fn rewrap_incomplete(status: &RewrapStatusResponse, findings: &mut Findings) {
    const RISK: &str = "Removing a seal or an old key now could lose data";
    if let Some(cause) = &status.waits_for {
        let fix = "strongroom read -wait sys/sealwrap/rewrap  # after you correct the cause";
        findings.add(CLUSTER, format!("{RISK}: {cause}."), fix);
    } else if !status.fully_wrapped {
        findings.add(
            CLUSTER,
            format!("{RISK}: not every value is rewrapped."),
            REWRAP,
        );
    }
}

pub(super) struct BreakGlassKey {
    pub(super) exists: bool,
}

pub(super) async fn load_break_glass(
    cluster: &Inspector<'_>,
    _: &mut Findings,
) -> Result<BreakGlassKey, NotChecked> {
    cluster.require(&ROOT, Operation::Read, REPORT_PATH)?;
    let inventory = cluster.sys()?.node.key_management().seal_inventory(None);
    let exists = inventory.await.map_err(Failure::from)?.has_break_glass_key;
    Ok(BreakGlassKey { exists })
}

pub(super) fn break_glass_key(key: &BreakGlassKey, findings: &mut Findings) {
    if key.exists {
        findings.add(
            CLUSTER,
            "The break-glass shares decrypt any disk or backup without the seal, and cannot be revoked.",
            "strongroom operator check -ignore=break-glass-key  # if they are kept apart from backups",
        );
    }
}

pub(super) async fn report(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let mut next_cursor = Some(String::new());
    while let Some(cursor) = next_cursor {
        let parameters = [("cursor", cursor.as_str())];
        let page =
            cluster.query::<SealReportPage>(&ROOT, Operation::Read, REPORT_PATH, &parameters);
        let page = page.await?.ok_or(Failure::NotFound)?;
        report_page(&page, findings);
        next_cursor = page.next_cursor;
    }
    Ok(())
}

pub(super) fn report_page(page: &SealReportPage, findings: &mut Findings) {
    for finding in &page.findings {
        let fix = match finding.code.as_str() {
            "weak_key" | "encryption_limit" => "strongroom operator seal rotate".to_owned(),
            "seal_wrap_disabled" => fixes::restart("each node in turn", "remove disable_sealwrap"),
            "missing_seal" | "missing_key" => {
                format!("{REWRAP}  # after you restore the seal or key")
            }
            "unrecognized" => "strongroom operator raft verify -wait".to_owned(),
            _ => "strongroom operator seal report -verify".to_owned(),
        };
        let risk = format!(
            "Data lacks its protection ({}): {}.",
            finding.code, finding.message
        );
        findings.add(&finding.subject, risk, fix);
    }
    for node in &page.nodes {
        let keys = node.seals.iter().flat_map(|seal| &seal.keys);
        let keys = keys.filter(|key| key.state == "active");
        let mut limits = keys
            .clone()
            .filter_map(|key| key.max_input_bytes.zip(key.recorded_max_input_bytes));
        if limits.any(|(own, recorded)| own < recorded) {
            findings.add(
                &node.node_id,
                "The node's HSM has a lower size limit than the others, so it cannot decrypt large values.",
                "strongroom operator seal rotate  # after you make that node the leader",
            );
        }
        let key_errors = keys.flat_map(|key| &key.error);
        for error in node.error.iter().chain(key_errors) {
            findings.not_checked(&format!(
                "{} did not report its keys: {error}",
                node.node_id
            ));
        }
    }
}
