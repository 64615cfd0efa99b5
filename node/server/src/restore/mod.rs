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
    ports::{ClusterError, SnapshotError, Stream},
    restore::{RestoreOptions, SnapshotReport},
};
use strongroom_raft::{Raft, RestoreEnd};

use self::{state::Restores, upload::Received};
use crate::{
    backup::continuous,
    cluster::{
        candidate::Candidate,
        snapshot_error::{bad, lost, unavailable},
        staging::{self, Id, PAUSE, Restorer, STEP},
    },
    handles::{Cluster, Serving},
    keys::rows::Rows,
    process::jittered,
    rotation::feature_level::Agreement,
};

/// How long the answer waits for this node to serve the new data.
const SERVES: Duration = Duration::from_secs(10);
/// Pause between looks for a restore that was left unfinished.
const TIDY: Duration = Duration::from_secs(5);
/// How long joins that are in progress are waited for.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(15);
/// Attempts to commit while the cluster's keys change; a CA rotation has three steps.
const COMMIT_ATTEMPTS: usize = 5;

/// Carries out a restore on the leader of a running cluster. To be run to its end, whether somebody waits or not.
pub(crate) async fn restore(
    restores: &Restores,
    upload: Stream,
    options: RestoreOptions,
) -> Result<SnapshotReport, SnapshotError> {
    let force = options.force;
    let turn = restores.prover.restorer.turn(options.verify_only)?;
    let options = RestoreOptions {
        creates_cluster: false,
        ..options
    };
    let received = Box::pin(upload::receive(&restores.prover, upload, options)).await?;
    let Received::Ready(candidate) = received else {
        return Err(changed("the backup needs unseal keys"));
    };
    let checked = check(restores, &candidate, force).await;
    if options.verify_only {
        return checked;
    }
    let mut report = checked.inspect_err(|error| tracing::info!(%error, "rejected a restore"))?;
    tracing::warn!(
        snapshot = %candidate.whole.meta.id,
        cluster = %candidate.whole.meta.strongroom.cluster_id,
        force,
        "restoring a snapshot: all data will be replaced"
    );
    let raft = &restores.cluster.raft;
    let before = raft.state().restores();
    let steps = Box::pin(async {
        staging::stage(raft, turn.id, &candidate).await?;
        Box::pin(continuous::flush(&restores.backup)).await;
        report = commit(restores, turn.id, &candidate, force).await?;
        Ok(())
    });
    let carried_out = staging::or_abort(raft, turn.id, steps).await;
    carried_out.inspect_err(|error| tracing::error!(%error, "the restore failed"))?;
    tracing::warn!(snapshot = %candidate.whole.meta.id, "the snapshot is restored");
    let deadline = Instant::now() + SERVES;
    while Instant::now() < deadline && !serves_after(&restores.serving, before) {
        tokio::time::sleep(PAUSE).await;
    }
    Ok(report)
}

/// Step 3.
async fn check(
    restores: &Restores,
    candidate: &Candidate,
    force: bool,
) -> Result<SnapshotReport, SnapshotError> {
    drop(agree_on_level(&restores.cluster, candidate).await?);
    let checked = Box::pin(checks::in_cluster(restores, candidate, force)).await?;
    candidate.check_format(&checked.hsm).await?;
    Ok(checked.report)
}

/// Steps 5 and 6.
async fn commit(
    restores: &Restores,
    id: Id,
    candidate: &Candidate,
    force: bool,
) -> Result<SnapshotReport, SnapshotError> {
    let raft = &restores.cluster.raft;
    let term = raft.role().term;
    for _ in 0..COMMIT_ATTEMPTS {
        // An agreement holds the admissions itself.
        let agreement = agree_on_level(&restores.cluster, candidate).await?;
        let _admissions = match &agreement {
            Some(_) => None,
            None => Some(
                tokio::time::timeout(ADMISSION_TIMEOUT, restores.cluster.admissions.write())
                    .await
                    .map_err(|_| changed("a join is in progress"))?,
            ),
        };
        let checked = checks::in_cluster(restores, candidate, force).await?;
        let (keyring, asked) = (checked.keyring, checked.members);
        let may_commit = || {
            let status = raft.status();
            if !status.is_ready_leader || status.term != term {
                return Err(lost());
            }
            let was_asked =
                |member: &strongroom_raft::MemberStatus| asked.contains(&member.raft_id);
            let are_all_asked = status.members.iter().all(was_asked);
            are_all_asked
                .then_some(())
                .ok_or_else(|| changed("a node has joined during the restore"))
        };
        if staging::finish(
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
    Err(changed("the cluster's keys keep changing"))
}

pub(crate) fn changed(what: &str) -> SnapshotError {
    unavailable(format!("{what}; nothing was changed, try again"))
}

/// A restore brings the snapshot's feature level. If that is higher, every member must support it, as for finalizing an upgrade.
async fn agree_on_level<'r>(
    cluster: &'r Cluster,
    candidate: &Candidate,
) -> Result<Option<Agreement<'r>>, SnapshotError> {
    let level = candidate.bundle.config.level();
    let active = Rows::read(&cluster.raft).and_then(|rows| rows.config());
    if level <= active.map_err(unavailable)?.level() {
        return Ok(None);
    }
    match Agreement::reach(cluster, level).await {
        Ok(agreement) => Ok(Some(agreement)),
        Err(ClusterError::Refused(why)) => Err(bad(format!(
            "the snapshot is at feature level {level}, and nothing was changed; {why}"
        ))),
        Err(ClusterError::NotLeader) => Err(lost()),
        Err(ClusterError::Unavailable(why) | ClusterError::Failed(why)) => Err(unavailable(why)),
    }
}

fn serves_after(serving: &Serving, restores: u64) -> bool {
    let state = serving.raft.state();
    let served = serving.current.load();
    state.restores() > restores && served.as_ref().is_some_and(|s| s.is_on(&state))
}

/// Clears up after a leader that went away in the middle of a restore. Runs as long as the node.
pub(crate) async fn tidy(raft: Raft, restorer: Arc<Restorer>) {
    loop {
        tokio::time::sleep(jittered(TIDY)).await;
        let leads = raft.watch().borrow().is_ready_leader;
        let before = raft.state().restores();
        let Some(id) = raft.state().staged_restore().filter(|_| leads) else {
            continue;
        };
        let own = *restorer.lock();
        if own == Some(id) {
            continue;
        }
        match raft.end_restore(id, before, Instant::now() + STEP).await {
            RestoreEnd::Aborted => {
                tracing::warn!("cleaned up an interrupted restore; it had changed nothing");
            }
            RestoreEnd::Committed | RestoreEnd::Unknown => {}
        }
    }
}
