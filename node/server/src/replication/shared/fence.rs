//! Keeps this node's [`Fence`], and exchanges it with the other members.
//!
//! Invariants
//! - A node lifts the fence only as the leader, and otherwise adopts the newest fence of another
//!   member. A change is sent to all members at once, and a fenced node keeps exchanging its fence
//!   with them.
//! - Nothing here needs the seal or a quorum, except [`check`], which runs on the leader.
//! - Every read of the fence first checks whether the node was *absent* (suspended, or without a
//!   quorum), so it does not matter which task wakes first.

use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use strongroom_base::clock;
use strongroom_dr::{Fence, FenceCause, FenceEvent, FormerPrimaryState, Mode, VersionedFence};
use strongroom_raft::next_tick;

use super::{
    node_fence::{Presence, uptime_ms},
    state::Replication,
};
use crate::net::member_call::{MemberCall, MemberCallError};

pub(crate) const CALL: MemberCall<VersionedFence, VersionedFence> = MemberCall::new("dr-fence");
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long requests wait for the fence to be lifted instead of being refused, counted from when a
/// node that has just started first sees a leader. A running secondary connects within two seconds.
const HOLD: Duration = Duration::from_secs(5);
/// How long a silent former primary is waited for, unless `dr_startup_wait` is unlimited. It is
/// short, because that site is normally down after a failover.
const FORMER_PRIMARY_WAIT: Duration = Duration::from_secs(3);

pub(crate) fn current(dr: &Replication) -> Fence {
    versioned(dr).fence()
}

fn versioned(dr: &Replication) -> VersionedFence {
    if !dr.links.fence.was_present(uptime_ms()) {
        record_presence(dr);
    }
    *dr.links.fence.current.borrow()
}

fn record_presence(dr: &Replication) {
    let dir = &dr.host.config.storage.path;
    dr.links.fence.update(dir, presence(dr), |own| own);
}

fn presence(dr: &Replication) -> Presence {
    Presence {
        uptime_ms: uptime_ms(),
        has_quorum: has_quorum(dr),
        replicates: mode(dr) != Some(Mode::Disabled),
    }
}

fn has_quorum(dr: &Replication) -> bool {
    dr.cluster.raft.role().is_ready_leader || dr.cluster.raft.has_confirmed_leader()
}

fn mode(dr: &Replication) -> Option<Mode> {
    Some(dr.serving.active_core()?.keys.replication().role().mode)
}

/// Whether this node served clients until it lost its quorum, and has not regained it. The rest of
/// the cluster may still serve.
pub(crate) fn is_cut_off(dr: &Replication) -> bool {
    current(dr) == Fence::Starting && dr.links.fence.wait.lock().is_cut_off
}

/// The fence for the status and the metrics, in which a node that is cut off raises no alert for
/// its whole site.
pub(crate) fn reported(dr: &Replication) -> Fence {
    if is_cut_off(dr) {
        Fence::Lifted
    } else {
        current(dr)
    }
}

/// Whether a message that arrives now may have waited in a socket while this node was absent.
pub(crate) fn was_interrupted(dr: &Replication) -> bool {
    current(dr) != Fence::Lifted && dr.links.fence.wait.lock().was_interrupted
}

/// On the leader: the result of the last call to the former primary.
pub(crate) fn former_primary(dr: &Replication) -> FormerPrimaryState {
    dr.links.fence.wait.lock().former_primary
}

/// Records the result of a call to the former primary, unless it began before an absence.
pub(crate) fn record_former_primary(dr: &Replication, began: Instant, state: FormerPrimaryState) {
    let mut wait = dr.links.fence.wait.lock();
    if Some(began) >= wait.absent_at {
        wait.former_primary = state;
    }
}

/// Why this node must not serve clients.
pub(crate) fn cause(dr: &Replication) -> Option<FenceCause> {
    let fence = current(dr);
    if fence == Fence::Lifted {
        return None;
    }
    let state = dr.serving.active_core()?.keys.replication();
    fence.cause(state.role(), state.activated().count())
}

/// Whether the leader may expire leases and rotate credentials. Stricter than [`cause`], because a
/// node that has just started may not use the newest replication state yet.
pub(crate) fn allows_background_work(dr: &Replication) -> bool {
    current(dr) == Fence::Lifted && mode(dr) != Some(Mode::Secondary)
}

/// Like [`cause`], but after a start or an absence, first waits for the fence to be lifted.
pub(crate) async fn wait(dr: &Replication, deadline: Instant) -> Option<FenceCause> {
    if cause(dr) == Some(FenceCause::Starting) {
        let since = dr.links.fence.wait.lock().since;
        let until = deadline.min(since.unwrap_or_else(Instant::now) + HOLD);
        let mut changes = dr.links.fence.current.subscribe();
        let changed = changes.wait_for(|it| it.fence() != Fence::Starting);
        // A timeout needs no handling: `cause` reads the fence again.
        drop(tokio::time::timeout_at(until.into(), changed).await);
    }
    cause(dr)
}

/// Applies `event`, and tells the other members if that changes the fence.
pub(crate) async fn apply(dr: &Replication, event: FenceEvent) {
    if update(dr, |own| own.apply(event, clock::now_ms())) {
        Box::pin(exchange_with_members(dr)).await;
    }
}

/// Handles [`CALL`]: keeps the newer of this node's fence and the caller's, and returns it.
pub(crate) fn exchange(dr: &Replication, theirs: VersionedFence) -> VersionedFence {
    update(dr, |own| own.max(theirs));
    versioned(dr)
}

/// Returns whether the fence has changed.
fn update(dr: &Replication, next: impl FnOnce(VersionedFence) -> VersionedFence) -> bool {
    let dir = &dr.host.config.storage.path;
    let before = cause(dr);
    let has_changed = dr.links.fence.update(dir, presence(dr), next);
    match cause(dr) {
        after if after == before => {}
        Some(cause) => tracing::error!("{cause}"),
        None => tracing::info!("this DR primary serves clients"),
    }
    has_changed
}

async fn exchange_with_members(dr: &Replication) {
    // Without replication the fence has no effect, and a follower fetches the other members' fence
    // once replication is enabled.
    if mode(dr).is_none_or(|mode| mode == Mode::Disabled) {
        return;
    }
    let own = versioned(dr);
    let deadline = Instant::now() + CALL_TIMEOUT;
    let members = dr.cluster.raft.status().members;
    let mut calls =
        FuturesUnordered::from_iter(dr.cluster.ask_others(members, &CALL, &own, deadline));
    while let Some((_, response)) = calls.next().await {
        match response {
            // A late response may be from before a suspension of all members.
            Ok(theirs) if Instant::now() < deadline => drop(exchange(dr, theirs)),
            Err(MemberCallError::Unsupported) => {
                update(dr, |own| own.apply(FenceEvent::MemberWithoutFence, 0));
            }
            Ok(_) | Err(MemberCallError::Failed(_)) => {}
        }
    }
}

/// On the leader, lifts the fence if nothing requires it any longer.
pub(crate) async fn check(dr: &Replication) {
    if current(dr) == Fence::Lifted || !dr.cluster.raft.role().is_ready_leader {
        return;
    }
    let Some(active) = dr.serving.active_core() else {
        return;
    };
    if active.keys.catch_up().await.is_err() {
        return;
    }

    let state = active.keys.replication();
    let wait = *dr.links.fence.wait.lock();
    let now = Instant::now();
    let (mut connected, mut promoted) = (0, 0);
    for (_, known) in state.activated() {
        dr.links.secondary(&known.certificate, |link| {
            link.forget_calls_before(wait.absent_at);
            connected += usize::from(link.is_following(now) || link.is_outdated(now));
            promoted += usize::from(link.is_promoted(now));
        });
    }

    let secondaries = state.activated().count();
    let mut limit = dr.host.config.dr_startup_wait;
    if secondaries == 0 && wait.former_primary == FormerPrimaryState::Unknown {
        limit = limit.map(|limit| limit.min(FORMER_PRIMARY_WAIT));
    }
    let event = FenceEvent::Checked {
        role: state.role(),
        secondaries,
        connected,
        promoted,
        former_primary: wait.former_primary,
        is_overdue: wait
            .since
            .zip(limit)
            .is_some_and(|(since, limit)| since.elapsed() >= limit),
    };
    let has_changed = update(dr, |own| {
        let was_absent_meanwhile = dr.links.fence.wait.lock().absent_at != wait.absent_at;
        if was_absent_meanwhile {
            own
        } else {
            own.apply(event, clock::now_ms())
        }
    });
    if has_changed {
        Box::pin(exchange_with_members(dr)).await;
    }
}

/// Runs while the node is unsealed.
pub(crate) async fn run(dr: &Replication) {
    // A separate loop, so that waiting for a member or the seal does not count as an absence.
    let stay_present = async {
        loop {
            record_presence(dr);
            next_tick(POLL_INTERVAL).await;
        }
    };
    tokio::join!(stay_present, lift_when_possible(dr));
}

async fn lift_when_possible(dr: &Replication) {
    let mut warned_about = None;
    loop {
        let Some(active) = dr.serving.active_core() else {
            // Poll faster, because requests wait for the fence as soon as there is a core.
            tokio::time::sleep(POLL_INTERVAL / 10).await;
            continue;
        };
        let has_ca = active.keys.replication().authority.is_some();
        drop(active);
        if has_quorum(dr) && current(dr) != Fence::Lifted {
            if has_ca {
                dr.links
                    .fence
                    .wait
                    .lock()
                    .since
                    .get_or_insert_with(Instant::now);
            }
            // Exchange before the check: a leader that has restarted alone must not lift a fence
            // that the other members hold.
            Box::pin(exchange_with_members(dr)).await;
            check(dr).await;
            let since = dr.links.fence.wait.lock().since;
            if warned_about != since
                && since.is_some_and(|since| since.elapsed() >= HOLD)
                && let Some(cause @ (FenceCause::Starting | FenceCause::SecondaryAhead)) = cause(dr)
            {
                warned_about = since;
                tracing::warn!("{cause}");
            }
        }
        next_tick(POLL_INTERVAL).await;
    }
}
