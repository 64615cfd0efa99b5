//! Restoring a snapshot: from an upload of any size to the cluster's new data.
//!
//! Steps: (1) the upload is spooled to a file without a name, (2) read to its end and verified, (3) every member proves that it
//! opens the keys that its rows need ([`checks`]), (4) its rows are staged through the log, (5) step 3 is repeated, since
//! staging may take long, (6) one command makes them the data of every node.
//!
//! Invariants
//! - Before step 6 nothing has changed for anybody; what was staged is forgotten. "Nothing was changed" is said of step 6 only when
//!   an abort came before it in the log.
//! - A state with a key that a member reports it cannot open is never committed, whatever is forced.
//! - No node is admitted between steps 5 and 6, and step 6 does nothing if the cluster's keyring or seal configuration has changed.
//! - The cluster stays itself: members, cluster id and CA are those from before. Everything behind the barrier is the
//!   snapshot's: tokens, mounts, secrets, recovery key.
//! - Memory does not grow with the snapshot.

pub(crate) mod checks;
pub(crate) mod key_proof;
mod member_proofs;
pub(crate) mod state;
pub(crate) mod upload;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_core::{
    ports::{BodyStream, ClusterError, SnapshotError},
    restore::{RestoreOptions, SnapshotReport},
};
use strongroom_raft::{Raft, RestoreEnd};

use self::{state::RestoreContext, upload::ReceivedUpload};
use crate::{
    backup::continuous,
    cluster::{
        candidate::RestoreCandidate,
        snapshot_error::{bad_snapshot, leadership_lost, unavailable},
        staging::{self, RESTORE_RETRY_DELAY, RESTORE_STEP_TIMEOUT, RestoreCoordinator, RestoreId},
    },
    handles::{NodeClusterHandle, ServingHandle},
    keys::core_rows::CoreRows,
    process::jittered,
    rotation::feature_level::FeatureLevelAgreement,
};

/// How long the answer waits for this node to serve the new data.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between looks for a restore that was left unfinished.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
/// How long joins that are in progress are waited for.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(15);
/// Attempts to commit while the cluster's keys change; a CA rotation has three steps.
const MAX_COMMIT_ATTEMPTS: usize = 5;

/// Carries out a restore on the leader of a running cluster. To be run to its end, whether somebody waits or not.
pub(crate) async fn restore(
    context: &RestoreContext,
    upload: BodyStream,
    options: RestoreOptions,
) -> Result<SnapshotReport, SnapshotError> {
    let force = options.force;
    let permit = context.prover.restorer.try_acquire(options.verify_only)?;
    let options = RestoreOptions {
        creates_cluster: false,
        ..options
    };
    let received = Box::pin(upload::receive(&context.prover, upload, options)).await?;
    let ReceivedUpload::Ready(candidate) = received else {
        return Err(retryable_error("the backup needs unseal keys"));
    };
    let checked = check(context, &candidate, force).await;
    if options.verify_only {
        return checked;
    }
    let mut report = checked.inspect_err(|error| tracing::info!(%error, "rejected a restore"))?;
    tracing::warn!(
        snapshot = %candidate.verified.meta.id,
        cluster = %candidate.verified.meta.strongroom.cluster_id,
        force,
        "restoring a snapshot: all data will be replaced"
    );
    let raft = &context.cluster.raft;
    let restores_before = raft.state().restores();
    let steps = Box::pin(async {
        staging::stage(raft, permit.id, &candidate).await?;
        Box::pin(continuous::flush(&context.backup)).await;
        report = commit(context, permit.id, &candidate, force).await?;
        Ok(())
    });
    let result = staging::run_or_abort(raft, permit.id, steps).await;
    result.inspect_err(|error| tracing::error!(%error, "the restore failed"))?;
    tracing::warn!(snapshot = %candidate.verified.meta.id, "the snapshot is restored");
    let deadline = Instant::now() + READY_TIMEOUT;
    while Instant::now() < deadline && !serves_restored_data(&context.serving, restores_before) {
        tokio::time::sleep(RESTORE_RETRY_DELAY).await;
    }
    Ok(report)
}

/// Step 3.
async fn check(
    context: &RestoreContext,
    candidate: &RestoreCandidate,
    force: bool,
) -> Result<SnapshotReport, SnapshotError> {
    drop(agree_on_level(&context.cluster, candidate).await?);
    let checked = Box::pin(checks::check_in_cluster(context, candidate, force)).await?;
    candidate.check_format(&checked.hsm).await?;
    Ok(checked.report)
}

/// Steps 5 and 6.
async fn commit(
    context: &RestoreContext,
    id: RestoreId,
    candidate: &RestoreCandidate,
    force: bool,
) -> Result<SnapshotReport, SnapshotError> {
    let raft = &context.cluster.raft;
    let term = raft.role().term;
    for _ in 0..MAX_COMMIT_ATTEMPTS {
        // An agreement holds the admissions itself.
        let agreement = agree_on_level(&context.cluster, candidate).await?;
        let _admission_guard = match &agreement {
            Some(_) => None,
            None => Some(
                tokio::time::timeout(ADMISSION_TIMEOUT, context.cluster.admission_lock.write())
                    .await
                    .map_err(|_| retryable_error("a join is in progress"))?,
            ),
        };
        let checked = checks::check_in_cluster(context, candidate, force).await?;
        let (keyring, proven_members) = (checked.keyring, checked.members);
        let may_commit = || {
            let status = raft.status();
            if !status.is_ready_leader || status.term != term {
                return Err(leadership_lost());
            }
            let has_proven = |member: &strongroom_raft::RaftMemberStatus| {
                proven_members.contains(&member.raft_id)
            };
            let have_all_proven = status.members.iter().all(has_proven);
            have_all_proven
                .then_some(())
                .ok_or_else(|| retryable_error("a node has joined during the restore"))
        };
        if staging::commit_staged(
            raft,
            id,
            candidate,
            &keyring,
            checked.conditions,
            may_commit,
        )
        .await?
        {
            return Ok(checked.report);
        }
        tracing::info!("the cluster's keys have changed during the restore; checking again");
    }
    Err(retryable_error("the cluster's keys keep changing"))
}

pub(crate) fn retryable_error(reason: &str) -> SnapshotError {
    unavailable(format!("{reason}; nothing was changed, try again"))
}

/// A restore brings the snapshot's feature level. If that is higher, every member must support it, as for finalizing an upgrade.
async fn agree_on_level<'r>(
    cluster: &'r NodeClusterHandle,
    candidate: &RestoreCandidate,
) -> Result<Option<FeatureLevelAgreement<'r>>, SnapshotError> {
    let level = candidate.bundle.config.level();
    let active = CoreRows::read(&cluster.raft).and_then(|rows| rows.config());
    if level <= active.map_err(unavailable)?.level() {
        return Ok(None);
    }
    match FeatureLevelAgreement::reach(cluster, level).await {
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
            .is_some_and(|s| s.matches_state(&state))
}

/// Clears up after a leader that went away in the middle of a restore. Runs as long as the node.
pub(crate) async fn clean_up_interrupted_restores(raft: Raft, restorer: Arc<RestoreCoordinator>) {
    loop {
        tokio::time::sleep(jittered(CLEANUP_INTERVAL)).await;
        let is_leader = raft.watch().borrow().is_ready_leader;
        let restores_before = raft.state().restores();
        let Some(id) = raft.state().staged_restore().filter(|_| is_leader) else {
            continue;
        };
        let local_restore = *restorer.lock_current_restore();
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
