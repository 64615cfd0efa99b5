//! Restores a snapshot: turns an upload of any size into the cluster's new data.
//!
//! Steps
//! 1. The upload is spooled to an unlinked file.
//! 2. The file is read to its end and verified.
//! 3. The members prove that they can open the seal keys that the snapshot's values need
//!    ([`checks`]).
//! 4. The snapshot is compared with the current data and amended ([`plan`]). It is then staged:
//!    replicated through the log, without becoming visible. Renewals, and the mounts and
//!    settings that are kept, are staged last ([`carry_over`]).
//! 5. Step 3 is repeated, because staging may take a long time. Writes are then paused, and the
//!    last changes are copied to the staged data and to the continuous backup.
//! 6. One command replaces the data of every node with the staged data.
//!
//! Invariants
//! - Before step 6, no change is visible, and an abort discards the staged data. If the outcome of
//!   step 6 is unknown, "nothing was changed" is reported only if the Raft log has an abort before
//!   any commit of this restore.
//! - A snapshot is never committed if a member reports that it cannot open one of its keys, even
//!   with force. [`member_proofs`] says when a member's proof may be missing.
//! - No node is admitted between steps 5 and 6, and step 6 does nothing if the cluster's keyring or
//!   seal configuration has changed.
//! - The cluster keeps its members, cluster ID, CA and DR replication state, and what the request
//!   names. Everything else comes from the snapshot: tokens, mounts, secrets, the seal configuration
//!   and the recovery key. Only CRL numbers, renewals, the counts of seal key encryptions and
//!   manual snapshots, the heads of the audit logs and the paused state are amended, in the same
//!   step.
//! - No write is applied between the pause and step 6. Any failure ends the pause.
//! - A cluster that a restore has paused stays paused through every later restore.
//! - Memory use does not grow with the snapshot.

pub(crate) mod audit_check;
mod backup_guard;
mod carry_over;
pub(crate) mod checks;
pub(crate) mod key_proof;
mod member_proofs;
pub(crate) mod plan;
mod recovery_keys;
mod rows;
pub(crate) mod state;
pub(crate) mod upload;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_backup::timeline::TimelineId;
use strongroom_base::errors::format_chain;
use strongroom_core::{
    ports::{BodyStream, ClusterError, SnapshotError},
    restore::{RestoreOptions, RestoreOutcome, RestoreRequest, SnapshotReport},
    restore_plan::{self, PresentState},
};
use strongroom_raft::{Raft, RaftId, RestoreEnd, WritePause};
use strongroom_seal::hsm::Hsm;

use self::{
    backup_guard::{FLUSHES_BEFORE_COMMIT, FLUSHES_BEFORE_STAGING},
    carry_over::CarryOver,
    checks::CheckedRestore,
    plan::{CandidateReader, RestorePlan, RunningCluster},
    state::RestoreContext,
    upload::ReceivedUpload,
};
use crate::{
    cluster::{
        candidate::RestoreCandidate,
        snapshot_error::{bad_snapshot, leadership_lost, retryable_error, unavailable},
        staging::{
            self, RESTORE_RETRY_DELAY, RESTORE_STEP_TIMEOUT, RestoreCoordinator, RestoreKind,
            RestoreStepOutcome,
        },
    },
    handles::{NodeClusterHandle, ServingHandle},
    keys::core_parameters::CoreParameters,
    process::jittered,
    rotation::feature_level::FeatureLevelAgreement,
};

/// How long the response waits for this node to serve the new data.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between two checks for an interrupted restore.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for joins that are in progress.
const JOIN_LOCK_TIMEOUT: Duration = Duration::from_secs(15);
/// How long writes may be paused before the commit is proposed.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Attempts to commit while the cluster's keys change; a CA rotation has three steps.
const MAX_COMMIT_ATTEMPTS: usize = 5;

const UNKNOWN_RECOVERY_KEYS_WARNING: &str = "the recovery keys could not be compared; only those \
    of the snapshot's time are valid after the restore";

/// Executes a restore on the leader of a running cluster. The caller must run it to completion,
/// even if the client disconnects.
pub(crate) async fn restore(
    context: &RestoreContext,
    upload: BodyStream,
    mut request: RestoreRequest,
    keep: &[String],
) -> Result<RestoreOutcome, SnapshotError> {
    let options = request.options;
    let permit = context
        .prover
        .restore_coordinator
        .try_acquire(RestoreKind::from_options(options))?;
    let options = RestoreOptions {
        creates_cluster: false,
        ..options
    };
    request.paused |= checks::is_cluster_paused(context, options).await?;

    let received = Box::pin(upload::receive(&context.prover, upload, options)).await?;
    let ReceivedUpload::Ready(mut candidate) = received else {
        return Err(retryable_error("the backup needs unseal keys"));
    };

    let core = context.serving.core();
    let core = core.ok_or_else(|| retryable_error("the node is reloading its data"))?;
    if !keep.is_empty() {
        // Kept values may have any format of the current level.
        plan::raise_level(&mut candidate, core.storage().feature_level(), "-keep")?;
    }
    let checked = check(context, &mut candidate, request).await;
    let checked = checked.inspect_err(|error| tracing::info!(%error, "rejected a snapshot"))?;
    let raft = &context.cluster.raft;
    let cluster = RunningCluster {
        raft,
        core: &core,
        keep,
    };
    let mut plan = Box::pin(prepare(
        context,
        &mut candidate,
        &checked.hsm,
        request,
        cluster,
    ))
    .await?;
    let mut report = checked.report;
    let reader = CandidateReader::open(&candidate, &checked.hsm).await?;
    let present = PresentState {
        core: &core,
        source: reader.source(),
        plan: &plan.keep,
        staged: &|key| carry_over::read_staged(raft.state(), key),
    };
    if plan.is_snapshot_paused && !request.paused {
        Box::pin(checks::check_paused_snapshot(context, options.force)).await?;
        // Set the flag, so that `commit` repeats this check.
        request.paused = true;
    }
    if options.verify_only {
        Box::pin(carry_over::verify(present)).await?;
        let warning = backup_guard::warn_unless_backed_up(&context.backup).await;
        report.warnings.extend(warning);
        return Ok(outcome(report, plan));
    }

    if !options.force {
        // Check before staging, which takes long, and adds log entries that Raft cannot purge while
        // the backup is failing.
        let backed_up = backup_guard::require_backed_up(&context.backup, FLUSHES_BEFORE_STAGING);
        Box::pin(backed_up).await?;
    }

    tracing::warn!(
        snapshot = %candidate.verified_archive.meta.id,
        cluster = %candidate.verified_archive.meta.strongroom.cluster_id,
        force = options.force,
        paused = request.paused,
        "restoring a snapshot: all data will be replaced"
    );

    let undo_from = Box::pin(backup_guard::location(&core)).await;
    let undo_timeline = undo_from
        .as_ref()
        .map(|_| TimelineId::of(&raft.state()).to_string());
    let restores_before = raft.state().restores();
    let steps = Box::pin(async {
        let is_replaced = |key: &[u8]| present.plan.replaces(present.source.barrier, key);
        let staged = staging::stage(raft, permit.id, &candidate, &is_replaced).await?;
        let mut carry_over = CarryOver::start(context, present, staged, &mut plan.impact).await?;
        report = Box::pin(commit(context, &mut carry_over, &mut candidate, request)).await?;
        Ok(())
    });
    let result = staging::run_or_abort(raft, permit.id, steps).await;
    result.inspect_err(|error| tracing::error!(%error, "the restore failed"))?;
    tracing::warn!(snapshot = %candidate.verified_archive.meta.id, "the snapshot is restored");

    let deadline = Instant::now() + READY_TIMEOUT;
    while Instant::now() < deadline && !serves_restored_data(&context.serving, restores_before) {
        tokio::time::sleep(RESTORE_RETRY_DELAY).await;
    }
    let mut outcome = outcome(report, plan);
    // A backup that lacks changes would return to some earlier state instead of undoing this.
    if !outcome
        .report
        .warnings
        .iter()
        .any(|it| it == backup_guard::LOST_CHANGES_WARNING)
    {
        (outcome.undo_from, outcome.undo_timeline) = (undo_from, undo_timeline);
    }
    Ok(outcome)
}

fn outcome(mut report: SnapshotReport, plan: RestorePlan) -> RestoreOutcome {
    report.warnings.extend(plan.warnings);
    let mut outcome = RestoreOutcome::new(report, plan.impact);
    outcome.kept = plan.keep.names();
    outcome
}

/// Plans the restore, and checks what it does to the audit devices and recovery keys. `hsm` uses
/// the snapshot's seal keys.
async fn prepare(
    context: &RestoreContext,
    candidate: &mut RestoreCandidate,
    hsm: &Hsm,
    request: RestoreRequest,
    cluster: RunningCluster<'_>,
) -> Result<RestorePlan, SnapshotError> {
    let mut plan = Box::pin(plan::prepare(candidate, hsm, request, Some(cluster))).await?;
    if let Some(devices) = &plan.changed_audit_devices {
        let checked = audit_check::check_in_cluster(context, devices, request.options.force);
        plan.warnings.extend(checked.await?);
    }
    if plan.keep.keeps_recovery_keys() {
        recovery_keys::keep(&context.key_store, candidate, hsm).await?;
        return Ok(plan);
    }
    match recovery_keys::are_lost(&context.key_store, candidate, hsm).await {
        Ok(true) => restore_plan::report_lost_recovery_keys(cluster.core, &mut plan.impact),
        Ok(false) => {}
        Err(_) => plan.warnings.push(UNKNOWN_RECOVERY_KEYS_WARNING.to_owned()),
    }
    Ok(plan)
}

/// Step 3: checks that the members support the snapshot's feature level and can open its keys.
async fn check(
    context: &RestoreContext,
    candidate: &mut RestoreCandidate,
    request: RestoreRequest,
) -> Result<CheckedRestore, SnapshotError> {
    if request.paused {
        plan::raise_level_for_pause(candidate)?;
    }
    drop(require_feature_level_support(&context.cluster, candidate).await?);
    let checked = Box::pin(checks::check_in_cluster(context, candidate, request)).await?;
    candidate.reject_if_format0(&checked.hsm).await?;
    Ok(checked)
}

/// Steps 5 and 6: repeats the checks and commits the staged data. Retries if the cluster's keys
/// change in between.
async fn commit(
    context: &RestoreContext,
    carry_over: &mut CarryOver<'_>,
    candidate: &mut RestoreCandidate,
    request: RestoreRequest,
) -> Result<SnapshotReport, SnapshotError> {
    let raft = &context.cluster.raft;
    let term = raft.role().term;
    for _ in 0..MAX_COMMIT_ATTEMPTS {
        // A `FeatureLevelAgreement` already holds the join lock, which keeps nodes from
        // joining.
        let agreement = require_feature_level_support(&context.cluster, candidate).await?;
        let _admission_guard = match &agreement {
            Some(_) => None,
            None => Some(
                tokio::time::timeout(JOIN_LOCK_TIMEOUT, context.cluster.join_lock.write())
                    .await
                    .map_err(|_| retryable_error("a join is in progress"))?,
            ),
        };

        let checked = checks::check_in_cluster(context, candidate, request).await?;
        if carry_over.present.plan.keeps_recovery_keys() {
            // A later rekey fails the conditions of `checked`.
            recovery_keys::keep(&context.key_store, candidate, &checked.hsm).await?;
        }
        let ended = end_timeline(context, carry_over, request.options.force);
        let (_pause, backup_warning) = Box::pin(ended).await?;

        let keyring = checked.keyring;
        let proven_members = checked.proven_members;
        let may_commit = || {
            let status = raft.status();
            if !status.is_ready_leader || status.term != term {
                return Err(leadership_lost());
            }
            let has_proven = |member: &strongroom_raft::RaftMemberStatus| {
                proven_members.contains(&RaftId(member.raft_id))
            };
            if !raft.status().members.iter().all(has_proven) {
                return Err(retryable_error("a node has joined during the restore"));
            }
            Ok(())
        };

        let outcome = staging::commit_staged(
            raft,
            &carry_over.staged,
            candidate,
            &keyring,
            checked.conditions,
            may_commit,
        )
        .await?;
        if outcome == RestoreStepOutcome::Applied {
            let mut report = checked.report;
            report.warnings.extend(backup_warning);
            return Ok(report);
        }
        tracing::info!("the cluster's keys have changed during the restore; checking again");
    }
    Err(retryable_error("the cluster's keys keep changing"))
}

/// Pauses writes, and brings the continuous backup and the staged data up to the last one. With
/// `force`, a backup that stays behind causes only a warning.
async fn end_timeline(
    context: &RestoreContext,
    carry_over: &mut CarryOver<'_>,
    force: bool,
) -> Result<(WritePause, Option<String>), SnapshotError> {
    // Both catch up before the pause too, so that it is short, and a failing backup causes none.
    let backup = &context.backup;
    let mut warning = None;
    if force {
        warning = backup_guard::warn_of_lost_changes(backup).await;
    } else {
        backup_guard::require_backed_up(backup, FLUSHES_BEFORE_COMMIT).await?;
    }
    carry_over.catch_up().await?;

    let deadline = Instant::now() + PAUSE_TIMEOUT;
    let steps = Box::pin(async move {
        let pause = context.cluster.raft.pause_writes(deadline).await;
        let pause =
            pause.map_err(|error| retryable_error(&format!("pausing writes failed: {error}")))?;
        tracing::info!("writes are refused until the restore is committed");
        carry_over.catch_up().await?;
        if warning.is_none() {
            warning =
                backup_guard::store_last_changes(backup, carry_over.present.core, force).await?;
        }
        Ok((pause, warning))
    });
    let ended = tokio::time::timeout_at(deadline.into(), steps).await;
    ended.unwrap_or_else(|_| Err(retryable_error("copying the last writes took too long")))
}

/// A restore also restores the snapshot's feature level. If that is higher than the cluster's,
/// every member must support it, as when an upgrade is finalized.
async fn require_feature_level_support<'r>(
    cluster: &'r NodeClusterHandle,
    candidate: &RestoreCandidate,
) -> Result<Option<FeatureLevelAgreement<'r>>, SnapshotError> {
    let level = candidate.bundle.config.level();
    let active = CoreParameters::read(&cluster.raft).and_then(|parameters| parameters.config());
    let active = active.map_err(|error| unavailable(format_chain(&error)))?;
    if level <= active.level() {
        return Ok(None);
    }
    match FeatureLevelAgreement::verify_and_lock(cluster, level).await {
        Ok(agreement) => Ok(Some(agreement)),
        Err(ClusterError::Refused(reason)) => Err(bad_snapshot(format!(
            "the snapshot is at feature level {level}, and nothing was changed; {reason}"
        ))),
        Err(ClusterError::NotLeader) => Err(leadership_lost()),
        Err(ClusterError::Unavailable(reason) | ClusterError::Failed(reason)) => {
            Err(unavailable(reason))
        }
    }
}

fn serves_restored_data(serving: &ServingHandle, restores_before: u64) -> bool {
    let state = serving.raft.state();
    let active_core = serving.current.load();
    state.restores() > restores_before
        && active_core
            .as_ref()
            .is_some_and(|core| core.matches_state(&state))
}

/// Aborts a staged restore that a former leader left unfinished. Runs while the node is unsealed.
pub(crate) async fn clean_up_interrupted_restores(
    raft: Raft,
    restore_coordinator: Arc<RestoreCoordinator>,
) {
    loop {
        tokio::time::sleep(jittered(CLEANUP_INTERVAL)).await;
        if !raft.watch().borrow().is_ready_leader {
            continue;
        }
        let restores_before = raft.state().restores();
        let Some(id) = raft.state().staged_restore() else {
            continue;
        };
        let local_restore = *restore_coordinator.lock_current_restore();
        if local_restore == Some(id) {
            continue;
        }

        match raft
            .end_restore(id, restores_before, Instant::now() + RESTORE_STEP_TIMEOUT)
            .await
        {
            RestoreEnd::Aborted => {
                tracing::warn!("cleaned up an interrupted restore; it had changed nothing");
            }
            RestoreEnd::Committed | RestoreEnd::Unknown => {}
        }
    }
}
