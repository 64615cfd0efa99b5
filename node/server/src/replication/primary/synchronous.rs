//! The leader's task that releases the changes of mounts with `dr_synchronous` as the secondaries
//! confirm them. [`SynchronousRule`] decides, and [`ReleaseQueue`] has the changes.

use std::time::{Duration, Instant};

use metrics::{describe_gauge, gauge};
use strongroom_backup::timeline::TimelineId;
use strongroom_core::{
    request_id::RequestId,
    storage::{
        StorageError,
        synchronous::{ReleaseQueue, SynchronousSettings, SynchronousState},
    },
};
use strongroom_dr::{RequiredSecondary, SynchronousRule};
use strongroom_kit::Feature;
use strongroom_raft::{LogIndex, next_tick};

use crate::{
    handles::ActiveCore,
    keys::{core_parameters::COMMIT_TIMEOUT, replication::ReplicationState},
    replication::shared::state::Replication,
};

const BLOCKED: &str = "strongroom.replication.synchronous_blocked";
const UNPROTECTED: &str = "strongroom.replication.synchronous_unprotected";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A secondary that is silent or behind for this long is not streaming.
const MAX_DELAY: Duration = Duration::from_secs(3);

/// An activated secondary, as of one round.
struct Secondary<'s> {
    id: &'s str,
    certificate: &'s String,
    progress: RequiredSecondary,
}

/// Runs while the node is unsealed.
pub(crate) async fn run(dr: &Replication) {
    describe_gauge!(
        BLOCKED,
        "1 on the leader while mounts with dr_synchronous refuse changes, because a DR secondary does not confirm them"
    );
    describe_gauge!(
        UNPROTECTED,
        "1 on the leader while mounts with dr_synchronous accept changes without a DR secondary"
    );
    loop {
        if let Some(active) = dr.serving.active_core()
            && dr.cluster.raft.role().is_ready_leader
            && active.core.storage().feature_level() >= Feature::SynchronousDr.level()
            && let Err(error) = lead(dr, &active).await
        {
            tracing::debug!(%error, "releasing the changes of synchronous mounts was interrupted");
        }
        next_tick(POLL_INTERVAL).await;
    }
}

/// Runs rounds until one fails, as it does after a loss of leadership or a restore.
async fn lead(dr: &Replication, active: &ActiveCore) -> Result<(), StorageError> {
    let storage = active.core.storage();
    let mut queue = ReleaseQueue::open(storage).await?;
    loop {
        let awaited = LogIndex(queue.poll().await?);
        dr.links.awaited.send_replace(awaited);
        let state = release(dr, active, &mut queue).await?;
        queue.publish(state);
        let is_idle = awaited == LogIndex::ZERO && state == SynchronousState::Active;
        tokio::select! {
            () = storage.release_round_requested() => {}
            () = dr.links.acknowledged.notified(), if !is_idle => {}
            () = next_tick(POLL_INTERVAL) => {}
        }
    }
}

async fn release(
    dr: &Replication,
    active: &ActiveCore,
    queue: &mut ReleaseQueue,
) -> Result<SynchronousState, StorageError> {
    let storage = active.core.storage();
    let deadline = Instant::now() + COMMIT_TIMEOUT;
    active.keys.catch_up().await?;
    let state = active.keys.replication();
    let secondaries = observe(dr, &state, queue);
    let (stored, mut settings_index) = SynchronousSettings::load(storage).await?;
    let settings = match state.authority {
        None => SynchronousSettings::default(),
        // A demoted primary still releases what its secondaries confirm, and nothing else.
        Some(_) if state.is_secondary() => stored.clone(),
        Some(_) => updated(stored.clone(), state.epoch, &secondaries),
    };
    if settings != stored {
        let batch = settings.to_batch(settings_index)?;
        settings_index = Some(
            storage
                .commit(batch, &RequestId::random(), deadline)
                .await?,
        );
    }

    let is_suspended = settings.is_suspended(storage);
    let rule = SynchronousRule {
        is_enforced: !is_suspended && !settings.caught_up.is_empty(),
        secondaries: &required(&settings, &secondaries),
    };
    queue.release(rule.releases_through(), deadline).await?;
    // Changes from before the settings may have been released without these secondaries.
    let has_earlier_changes = Some(rule.releases_through()) >= settings_index;
    Ok(if state.authority.is_none() {
        SynchronousState::Disabled
    } else if is_suspended {
        SynchronousState::Suspended
    } else if !rule.accepts_changes() {
        SynchronousState::Blocked
    } else if rule.is_enforced && has_earlier_changes {
        SynchronousState::Active
    } else {
        SynchronousState::Waiting
    })
}

fn observe<'s>(
    dr: &Replication,
    state: &'s ReplicationState,
    queue: &ReleaseQueue,
) -> Vec<Secondary<'s>> {
    let timeline = TimelineId::of(&dr.cluster.raft.state());
    let now = Instant::now();
    let secondaries = state.activated().map(|(id, known)| {
        let progress = dr.links.secondary(&known.certificate, |link| {
            let is_current = link.is_connected() && link.timeline == timeline;
            let confirmed = if is_current { link.confirmed.0 } else { 0 };
            let silence = link.last_message_at.map(|at| at.instant.elapsed());
            let lag = match link.backlog {
                Some(backlog) if backlog.after_index >= link.confirmed => backlog.age.at(now),
                Some(_) | None => Duration::ZERO,
            };
            let delay = queue.delay_after(confirmed).max(lag);
            RequiredSecondary {
                is_streaming: confirmed > 0 && silence.is_some_and(|it| it.max(delay) < MAX_DELAY),
                confirmed,
            }
        });
        Secondary {
            id,
            certificate: &known.certificate,
            progress,
        }
    });
    secondaries.collect()
}

/// Starts anew after a promotion, and adds the secondaries that have caught up. Revoked ones are
/// removed only then, so that revoking the last one does not lift the rule.
fn updated(
    mut settings: SynchronousSettings,
    epoch: u64,
    secondaries: &[Secondary<'_>],
) -> SynchronousSettings {
    if settings.epoch != epoch {
        settings = SynchronousSettings::default();
        settings.epoch = epoch;
    }
    let caught_up = &mut settings.caught_up;
    for secondary in secondaries {
        if secondary.progress.is_streaming && !caught_up.contains(secondary.certificate) {
            caught_up.retain(|known| secondaries.iter().any(|it| it.certificate == known));
            caught_up.push(secondary.certificate.clone());
        }
    }
    settings
}

fn required(
    settings: &SynchronousSettings,
    secondaries: &[Secondary<'_>],
) -> Vec<RequiredSecondary> {
    // The selected secondary may have been revoked, or have rejoined under another ID.
    let has_selection = secondaries.iter().any(|it| it.id == settings.secondary);
    secondaries
        .iter()
        .filter(|it| settings.caught_up.contains(it.certificate))
        .filter(|it| !has_selection || settings.secondary == it.id)
        .map(|it| it.progress)
        .collect()
}

/// `None` unless this node leads a cluster that serves a mount with `dr_synchronous`.
async fn state_of_mounts(active: &ActiveCore) -> Option<SynchronousState> {
    let storage = active.core.storage();
    let state = storage.synchronous_state()?;
    if active.keys.replication().is_secondary() {
        return None;
    }
    let mounts = active.core.mounts().current(storage).await.ok()?;
    mounts.synchronous().next().and(Some(state))
}

/// The entry for the `problems` of the DR status. A missing secondary has its own.
pub(crate) async fn problem(active: &ActiveCore) -> Option<&'static str> {
    match state_of_mounts(active).await? {
        SynchronousState::Blocked => Some(
            "mounts with dr_synchronous refuse changes, because a required secondary does not \
             confirm them; see sys/replication/dr/primary/synchronous",
        ),
        SynchronousState::Suspended => Some(
            "mounts with dr_synchronous are not protected; write suspended=false to \
             sys/replication/dr/primary/synchronous",
        ),
        SynchronousState::Disabled | SynchronousState::Waiting | SynchronousState::Active => None,
    }
}

pub(crate) async fn record_metrics(active: &ActiveCore) {
    let (blocked, unprotected) = match state_of_mounts(active).await {
        None | Some(SynchronousState::Active) => (0, 0),
        Some(SynchronousState::Blocked) => (1, 0),
        Some(
            SynchronousState::Disabled | SynchronousState::Waiting | SynchronousState::Suspended,
        ) => (0, 1),
    };
    gauge!(BLOCKED).set(blocked);
    gauge!(UNPROTECTED).set(unprotected);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secondary_is_required_from_when_it_has_caught_up_until_a_promotion() {
        let [b, c] = ["b", "c"].map(str::to_owned);
        let secondary = |certificate, is_streaming| Secondary {
            id: String::as_str(certificate),
            certificate,
            progress: RequiredSecondary {
                is_streaming,
                confirmed: 1,
            },
        };
        let c_copies = [secondary(&b, true), secondary(&c, false)];
        let settings = updated(SynchronousSettings::default(), 1, &c_copies);
        assert_eq!(required(&settings, &c_copies), [c_copies[0].progress]);

        let b_is_lost = [secondary(&b, false), secondary(&c, true)];
        let mut settings = updated(settings, 1, &b_is_lost);
        assert_eq!(required(&settings, &b_is_lost).len(), 2);
        settings.secondary.clone_from(&c);
        assert_eq!(required(&settings, &b_is_lost), [b_is_lost[1].progress]);
        let c_is_revoked = [secondary(&b, true)];
        assert_eq!(required(&settings, &c_is_revoked).len(), 1);

        assert_eq!(updated(settings.clone(), 1, &[]), settings, "all revoked");
        assert!(updated(settings, 2, &[]).caught_up.is_empty());
    }
}
