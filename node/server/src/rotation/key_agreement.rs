//! The steps of a seal key change that depend on every member's configuration, and cancelling a change.
//!
//! Invariants
//! - A static key replaces another only after every member has named it and has decrypted the seal key with it.
//! - The cluster returns to an earlier key only when every member names it: during a rollout, old and new configurations lead in turn.
//! - A prepared key or an intent is given up only on request, or when every member has reported that it names another key.

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_core::{ports::ClusterError, request_id::RequestId};
use strongroom_raft::Raft;
use strongroom_seal::{
    config::{SealConfig, SealKey},
    physical::are_alike,
};

use super::{
    key_report::{KeyQuery, KeyReporter, Member, configured_labels, labels, survey},
    state::SealKeyRotation,
};
use crate::{
    keys::{
        bundle::SEAL_INTENT,
        rows::{Change, Rows, STEP, failed},
    },
    net::member_call::CallError,
};

/// How often a cancellation is tried while the change takes further steps.
const CANCEL_ATTEMPTS: usize = 4;

/// What the leader's configuration leads to, where it names another key than the active one.
pub(super) enum Step {
    /// The members do not agree yet.
    Waits(String),
    /// The seal key is encrypted by the configured static or transit key now.
    Done,
    /// The cluster needs this new key.
    Intent(Box<SealKey>),
}

/// The next step towards the configured keys; `None`: they are in use.
pub(super) async fn follow_configuration(
    reporter: &KeyReporter,
    rows: &Rows,
    config: &SealConfig,
) -> Result<Option<Step>, String> {
    let hsm = &reporter.host.hsm;
    let own = hsm.configured_keys();
    if config.is_as_configured(&own) || hsm.has_other_seals(config) || hsm.moves(config) {
        return Ok(None);
    }
    let anew = hsm.kept_anew(config).await.map_err(failed)?;
    let changed = anew.iter().flat_map(SealConfig::active_parts);
    let is_changed = |part: &&SealKey| config.active_parts().all(|old| old.kept != part.kept);
    let query = KeyQuery {
        prove: changed.filter(is_changed).cloned().collect(),
        ..KeyQuery::default()
    };
    let objection = |Member { name, report }: Member| match report {
        Ok(report) if !are_alike(&own, &report.configured) => Some(format!(
            "{name}, which is configured for {}",
            configured_labels(&report.configured)
        )),
        Ok(report) => report.unproven.map(|why| format!("{name}: {why}")),
        Err(CallError::Unsupported) => Some(format!("{name}, which must be upgraded first")),
        Err(CallError::Failed(_)) => Some(format!("{name}, which is unreachable or sealed")),
    };
    let members = survey(reporter, &query).await;
    let objections: Vec<_> = members.into_iter().filter_map(objection).collect();
    if !objections.is_empty() {
        return Ok(Some(Step::Waits(format!(
            "the cluster uses {}, and changes to {} when every node is configured for it; waiting for {}",
            labels(&config.active_keys()),
            configured_labels(&own),
            objections.join("; ")
        ))));
    }
    if let Some(anew) = anew {
        rows.put_config(&reporter.cluster.raft, &anew).await?;
        tracing::info!("the seal key is now protected by the configured seal");
        return Ok(Some(Step::Done));
    }
    let intent = hsm.plan_configured(config).await.map_err(failed)?;
    Ok(intent.map(|intent| Step::Intent(Box::new(intent))))
}

/// Whether every member names another key than `next`.
pub(super) async fn is_abandoned(
    reporter: &KeyReporter,
    config: &SealConfig,
    next: &SealKey,
) -> bool {
    if config.is_wanted(next, &reporter.host.hsm.configured_keys()) {
        return false;
    }
    let members = reporter.brief_survey().await;
    members.iter().all(|member| {
        let report = member.report.as_ref();
        report.is_ok_and(|report| !config.is_wanted(next, &report.configured))
    })
}

/// Members that have recorded that they found `next`, and cannot open it now. Those that do not respond are taken at their word.
pub(super) async fn members_that_lost(reporter: &KeyReporter, next: &SealKey) -> Vec<String> {
    let query = KeyQuery {
        prove: next.parts().cloned().collect(),
        ..KeyQuery::default()
    };
    let members = survey(reporter, &query).await.into_iter();
    let lost = members.filter_map(|Member { name, report }| {
        let why = report.ok()?.unproven?;
        Some(format!("{name} ({why})"))
    });
    lost.collect()
}

/// Drops the intent and the prepared key. That key stays on record, so that no other gets its version.
pub(super) async fn give_up(raft: &Raft, rows: &Rows, config: &SealConfig) -> Result<(), String> {
    let mut change = Change {
        checks: vec![SEAL_CONFIG, SEAL_INTENT],
        puts: Vec::new(),
        deletes: vec![SEAL_INTENT],
    };
    if config.prepared().is_some() {
        let json = config.given_up().to_json().map_err(failed)?;
        change.puts.push((SEAL_CONFIG, json));
    }
    rows.commit(raft, change, &RequestId::random(), STEP).await
}

/// See [`strongroom_core::ports::NodeKeyManagement::cancel_seal_key_change`].
pub(crate) async fn cancel(rotation: &SealKeyRotation) -> Result<Vec<String>, ClusterError> {
    let mut outcome = Ok(Vec::new());
    for _ in 0..CANCEL_ATTEMPTS {
        if !rotation.cluster.raft.role().is_ready_leader {
            return Err(ClusterError::NotLeader);
        }
        outcome = try_cancel(rotation).await;
        if outcome.is_ok() {
            break;
        }
    }
    outcome.map_err(ClusterError::Unavailable)
}

async fn try_cancel(rotation: &SealKeyRotation) -> Result<Vec<String>, String> {
    let rows = Rows::read(&rotation.cluster.raft)?;
    let config = rows.config()?;
    let active = labels(&config.active_keys());
    let mut warnings = Vec::new();
    if let Some(next) = config.prepared().cloned().or(rows.intent()?) {
        give_up(&rotation.cluster.raft, &rows, &config).await?;
        rotation.trouble.store(None);
        tracing::info!(
            version = next.version,
            label = next.label,
            "the seal key rotation was canceled"
        );
    } else {
        warnings.push(format!(
            "no seal key rotation is pending; the cluster uses {active}"
        ));
    }
    let members = rotation.reporter.brief_survey().await;
    warnings.extend(members.iter().filter_map(|Member { name, report }| {
        let configured = &report.as_ref().ok()?.configured;
        (!config.is_as_configured(configured)).then(|| {
            format!(
                "{name} is configured for {}, which can start the change again; to prevent that, configure {active} there, \
                 and reload or restart the node",
                configured_labels(configured)
            )
        })
    }));
    Ok(warnings)
}
