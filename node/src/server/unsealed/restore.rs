//! Restoring a snapshot: from an upload of any size to the cluster's new data.
//!
//! Steps: (1) the upload is spooled to a file without a name, (2) read to its end and verified, (3) its checksums are
//! compared with those that the HSM sealed, (4) its keyring is opened by this cluster's HSM, given this cluster's CA, and
//! wrapped again, (5) its rows are staged through the log, (6) one command makes them the data of every node.
//!
//! Invariants
//! - Before step 6 nothing has changed for anybody; what was staged is forgotten. "Nothing was changed" is said of step 6 only when
//!   an abort came before it in the log.
//! - A state whose keys this HSM cannot open is never committed, whatever is forced.
//! - The cluster stays itself: members, cluster id and CA are those from before. Everything behind the barrier is the
//!   snapshot's: tokens, mounts, secrets, recovery key.
//! - Memory does not grow with the snapshot.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_api::ports::{ClusterError, SnapshotError, Stream};
use strongroom_raft::RestoreEnd;
use tokio::sync::oneshot;

use crate::server::{
    cluster::{
        candidate::{Candidate, bad, lost, unavailable},
        staging::{PAUSE, STEP, commit},
    },
    keys::rows::Rows,
    process::{chain, jittered},
    rotation::feature_level::Agreement,
    shared::{Order, Running, Shared},
    unsealed::serving,
};

/// How long the answer waits for this node to serve the new data.
const SERVES: Duration = Duration::from_secs(10);
/// Pause between looks for a restore that was left unfinished.
const TIDY: Duration = Duration::from_secs(5);

/// Carries out a restore on the leader of a running cluster. To be run to its end, whether somebody waits or not.
pub(crate) async fn restore(
    shared: &Shared,
    running: &Running,
    upload: Stream,
    force: bool,
) -> Result<(), SnapshotError> {
    let turn = shared.restorer.turn()?;
    let candidate = Candidate::receive(upload, &shared.config.storage).await?;
    if !force {
        candidate.check_seal(&shared.hsm).await?;
    }
    let agreement = agree_on_level(running, &candidate).await?;
    let keyring = take_keys(shared, running, &candidate).await?;
    tracing::warn!(
        snapshot = %candidate.whole.meta.id,
        cluster = %candidate.whole.meta.strongroom.cluster_id,
        force,
        "restoring a snapshot: all data will be replaced"
    );
    let raft = &running.raft;
    let before = raft.state().restores();
    let may_commit = || {
        let checked = agreement.as_ref().map_or(Ok(()), Agreement::check);
        checked.map_err(|_| lost())
    };
    let carried_out = commit(raft, turn.id, &candidate, keyring, may_commit).await;
    drop(agreement);
    if let Err(error) = &carried_out {
        tracing::error!(%error, "the restore was not carried out");
        return carried_out;
    }
    tracing::warn!(snapshot = %candidate.whole.meta.id, "the snapshot is restored");
    let deadline = Instant::now() + SERVES;
    while Instant::now() < deadline && !serves_after(running, before) {
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// A restore brings the snapshot's feature level. If that is higher, every member must support it, as for finalizing an upgrade.
async fn agree_on_level<'r>(
    running: &'r Running,
    candidate: &Candidate,
) -> Result<Option<Agreement<'r>>, SnapshotError> {
    let level = candidate.bundle.config.level();
    let active = Rows::read(running).and_then(|rows| rows.config());
    if level <= active.map_err(unavailable)?.level() {
        return Ok(None);
    }
    match Agreement::reach(running, level).await {
        Ok(agreement) => Ok(Some(agreement)),
        Err(ClusterError::Refused(why)) => Err(bad(format!(
            "the snapshot is at feature level {level}, and nothing was changed; {why}"
        ))),
        Err(ClusterError::NotLeader) => Err(lost()),
        Err(ClusterError::Unavailable(why) | ClusterError::Failed(why)) => Err(unavailable(why)),
    }
}

/// Has the lifecycle make a new cluster of a snapshot, on a node that is in none.
pub(crate) async fn create_cluster(
    shared: &Shared,
    upload: Stream,
    force: bool,
) -> Result<(), SnapshotError> {
    let turn = shared.restorer.turn()?;
    let candidate = Candidate::receive(upload, &shared.config.storage).await?;
    let (reply, answer) = oneshot::channel();
    let order = Order::Restore {
        candidate: Box::new(candidate),
        id: turn.id,
        force,
        reply,
    };
    shared
        .orders
        .try_send(order)
        .map_err(|_| unavailable("an initialization or a join is in progress".to_owned()))?;
    answer
        .await
        .unwrap_or_else(|_| Err(unavailable("the node is shutting down".to_owned())))
}

fn serves_after(running: &Running, restores: u64) -> bool {
    let state = running.raft.state();
    let served = running.core.load();
    state.restores() > restores && served.as_ref().is_some_and(|s| s.is_on(&state))
}

/// The snapshot's keyring with this cluster's CA, wrapped by the HSM; proof that the HSM opens the snapshot's keys.
async fn take_keys(
    shared: &Shared,
    running: &Running,
    candidate: &Candidate,
) -> Result<Vec<u8>, SnapshotError> {
    // Nobody may have the HSM look at other keys meanwhile.
    let _turn = running.keys_turn.lock().await;
    let bundle = running.bundle.load_full();
    let own = bundle
        .open(&shared.hsm)
        .await
        .map_err(|error| unavailable(chain(&error)))?;
    // The HSM looks at one configuration at a time: requests wait, and the cluster's own is put back in any case.
    let same = candidate.bundle.config.at_level(bundle.config.level()) == bundle.config;
    let _paused = (!same).then(|| serving::Pause::of(running));
    let keyring = candidate.wrap_keyring(&shared.hsm, &own).await;
    // Until it is, nothing may be wrapped: it could be by a key that the other nodes do not have.
    while !same && let Err(error) = shared.hsm.open(&bundle.config).await {
        tracing::error!(error = %chain(&error), "going back to the cluster's own seal keys");
        tokio::time::sleep(PAUSE * 20).await;
    }
    // A request that was in flight may have had a data key wrapped meanwhile.
    if !same && let Some(served) = running.core.load_full() {
        served.keys.wrapper.clear().await;
    }
    keyring
}

/// Clears up after a leader that went away in the middle of a restore. Runs as long as the node.
pub(crate) async fn tidy(shared: Arc<Shared>, running: Arc<Running>) {
    loop {
        tokio::time::sleep(jittered(TIDY)).await;
        let (raft, leads) = (&running.raft, running.raft.watch().borrow().is_ready_leader);
        let before = raft.state().restores();
        let Some(id) = raft.state().staged_restore().filter(|_| leads) else {
            continue;
        };
        let own = *shared.restorer.lock();
        if own == Some(id) {
            continue;
        }
        match raft.end_restore(id, before, Instant::now() + STEP).await {
            RestoreEnd::Aborted => {
                tracing::warn!("a restore that was cut off is cleared; it has changed nothing");
            }
            RestoreEnd::Committed | RestoreEnd::Unknown => {}
        }
    }
}
