//! The steps of a seal key change that depend on every member's configuration, and the cancellation
//! of a change. [`seal_key`](super::seal_key) explains the *intent* and the *prepared* key.
//!
//! Invariants
//! - A static key replaces another only after every member is configured for it and has decrypted
//!   the seal key with it.
//! - The cluster returns to an earlier key only when every member is configured for it, because
//!   nodes with old and new configurations take turns leading during a rollout.
//!   [`retired_key`](super::retired_key) must also allow it.
//! - A prepared key or an intent is abandoned only on request, or when every member has reported
//!   that it is configured for another key.

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_core::{ports::ClusterError, request_id::RequestId};
use strongroom_raft::Raft;
use strongroom_seal::{
    config::{SealConfig, SealKey},
    physical::have_same_seals,
};

use super::{
    error::RotationStepError,
    key_report::{
        KeyReportQuery, KeyReporter, MemberKeyReport, collect_reports, format_configured_labels,
        format_labels,
    },
    state::SealKeyRotation,
};
use crate::{
    keys::{
        bundle::SEAL_INTENT,
        core_parameters::{
            COMMIT_TIMEOUT, CoreParameterChange, CoreParameterError, CoreParameters,
        },
    },
    net::member_call::MemberCallError,
};

/// A cancellation is retried, because the change may take another step concurrently.
const MAX_CANCEL_ATTEMPTS: usize = 4;

/// The next step when the leader is configured for a key other than the active one.
pub(super) enum KeyChangeStep {
    /// The members do not agree yet, for this reason.
    Waiting(String),
    /// The seal key is now encrypted with the configured static or transit key.
    Rewrapped,
    /// The cluster needs this new key, which the caller records as the intent.
    Intent(Box<SealKey>),
}

/// Returns the next step towards the configured keys, or `None` if they are already in use.
pub(super) async fn plan_next_step(
    reporter: &KeyReporter,
    parameters: &CoreParameters,
    config: &SealConfig,
) -> Result<Option<KeyChangeStep>, RotationStepError> {
    let hsm = &reporter.host.hsm;
    let configured = hsm.configured_keys();
    if config.is_as_configured(&configured)
        || hsm.has_other_seals(config)
        || hsm.is_migration(config)
    {
        return Ok(None);
    }

    // Every member must be configured for the new keys, and must open each rewrapped part: each
    // whose encrypted key material has changed.
    let rewrapped = hsm.rewrap_active_key(config).await?;
    let changed = rewrapped.iter().flat_map(SealConfig::active_parts);
    let is_changed = |part: &&SealKey| {
        config
            .active_parts()
            .all(|old| old.protected_key() != part.protected_key())
    };
    let query = KeyReportQuery {
        parts_to_prove: changed.filter(is_changed).cloned().collect(),
        ..KeyReportQuery::default()
    };

    let objection = |MemberKeyReport { name, report, .. }: MemberKeyReport| match report {
        Ok(report) if !have_same_seals(&configured, &report.configured) => Some(format!(
            "{name}, which is configured for {}",
            format_configured_labels(&report.configured)
        )),
        Ok(report) => report.proof_error.map(|reason| format!("{name}: {reason}")),
        Err(MemberCallError::Unsupported) => Some(format!("{name}, which must be upgraded first")),
        Err(MemberCallError::Failed(_)) => Some(format!("{name}, which is unreachable or sealed")),
    };
    let members = collect_reports(reporter, &query).await;
    let objections: Vec<_> = members.into_iter().filter_map(objection).collect();
    if !objections.is_empty() {
        return Ok(Some(KeyChangeStep::Waiting(format!(
            "the cluster uses {}, and changes to {} when every node is configured for it; waiting \
             for {}",
            format_labels(&config.active_keys()),
            format_configured_labels(&configured),
            objections.join("; ")
        ))));
    }

    if let Some(rewrapped) = rewrapped {
        parameters
            .put_config(&reporter.cluster.raft, &rewrapped)
            .await?;
        tracing::info!("the seal key is now protected by the configured seal");
        return Ok(Some(KeyChangeStep::Rewrapped));
    }
    let intent = hsm.plan_configured(config).await?;
    Ok(intent.map(|intent| KeyChangeStep::Intent(Box::new(intent))))
}

/// Whether every member is configured for a key other than `next`.
pub(super) async fn is_configured_on_no_member(
    reporter: &KeyReporter,
    config: &SealConfig,
    next: &SealKey,
) -> bool {
    if config.is_acceptable_next_key(next, &reporter.host.hsm.configured_keys()) {
        return false;
    }
    let members = reporter.collect_basic_reports().await;
    members.iter().all(|member| {
        let report = member.report.as_ref();
        report.is_ok_and(|report| !config.is_acceptable_next_key(next, &report.configured))
    })
}

/// Returns the members that cannot open `next` now, although all have recorded that they found it
/// in their HSM. For a member that does not respond, its record is trusted.
pub(super) async fn members_failing_proof(reporter: &KeyReporter, next: &SealKey) -> Vec<String> {
    let query = KeyReportQuery {
        parts_to_prove: next.parts().cloned().collect(),
        ..KeyReportQuery::default()
    };
    let members = collect_reports(reporter, &query).await.into_iter();
    let failing = members.filter_map(|MemberKeyReport { name, report, .. }| {
        let reason = report.ok()?.proof_error?;
        Some(format!("{name} ({reason})"))
    });
    failing.collect()
}

/// Drops the intent and the prepared key. A prepared key stays in the seal configuration as
/// decrypt-only, so that its version is not reused.
pub(super) async fn drop_pending_key(
    raft: &Raft,
    parameters: &CoreParameters,
    config: &SealConfig,
) -> Result<(), CoreParameterError> {
    let mut change = CoreParameterChange {
        checks: vec![SEAL_CONFIG, SEAL_INTENT],
        puts: Vec::new(),
        deletes: vec![SEAL_INTENT],
    };
    if config.prepared().is_some() {
        let json = config.with_prepared_key_abandoned().to_json()?;
        change.puts.push((SEAL_CONFIG, json));
    }
    parameters
        .commit(raft, change, &RequestId::random(), COMMIT_TIMEOUT)
        .await
}

/// See [`strongroom_core::ports::NodeKeyManagement::cancel_seal_key_change`].
pub(crate) async fn cancel(rotation: &SealKeyRotation) -> Result<Vec<String>, ClusterError> {
    let mut outcome = Ok(Vec::new());
    for _ in 0..MAX_CANCEL_ATTEMPTS {
        if !rotation.cluster.raft.role().is_ready_leader {
            return Err(ClusterError::NotLeader);
        }
        outcome = try_cancel(rotation).await;
        if outcome.is_ok() {
            break;
        }
    }
    Ok(outcome?)
}

async fn try_cancel(rotation: &SealKeyRotation) -> Result<Vec<String>, CoreParameterError> {
    let parameters = CoreParameters::read(&rotation.cluster.raft)?;
    let config = parameters.config()?;

    let active = format_labels(&config.active_keys());
    let mut warnings = Vec::new();
    if let Some(next) = config.prepared().cloned().or(parameters.intent()?) {
        drop_pending_key(&rotation.cluster.raft, &parameters, &config).await?;
        rotation.blocked_reason.store(None);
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

    let members = rotation.reporter.collect_basic_reports().await;
    warnings.extend(members.iter().filter_map(|MemberKeyReport { name, report, .. }| {
        let configured = &report.as_ref().ok()?.configured;
        if config.is_as_configured(configured) {
            return None;
        }
        Some(format!(
            "{name} is configured for {}, which can start the change again; to prevent that, \
             configure {active} there, and reload or restart the node",
            format_configured_labels(configured)
        ))
    }));
    Ok(warnings)
}
