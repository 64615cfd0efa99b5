//! The replication status: the stored state, and what the leader knows from its connections.
//!
//! The names are Vault's: a *WAL* is a log index, and `MerkleSync` a full copy. A position `is_own`
//! if it is this cluster's own demotion.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use strongroom_base::{clock, errors::format_chain};
use strongroom_core::ports::replication::{DrConnection, DrMode, DrPeer, DrState, DrStatus};
use strongroom_dr::{Health, Observation, PrimaryLink, Problem, PromotionBlocker, SecondaryLink};
use strongroom_kit::time::{format_timestamp, saturating_millis};
use strongroom_raft::{LogIndex, RaftId};

use super::{
    primary::{lag, synchronous},
    protocol::{
        error::{ReplicationError, internal},
        position::{self, Position},
        seal_strength,
        wire::{Addresses, VerificationReport},
    },
    secondary::{operation_tokens, readiness, replaced},
    shared::{
        fence,
        links::{LinkToPrimary, LinkToSecondary, Moment},
        state::Replication,
        transition::{PROBE_PERIOD, active_core},
        verification,
    },
};
use crate::{
    handles::ActiveCore,
    keys::replication::{Authority, KnownSecondary, ReplicationState, Upstream},
    net::member_call::{self, MemberCall},
};

pub(crate) const CALL: MemberCall<(), DrStatus> = MemberCall::new("dr-status");
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer that has been silent for this long counts as disconnected.
const MAX_SILENCE: Duration = Duration::from_secs(10);
/// How long after a promotion a former primary postpones rotations. It may be lost permanently.
const MAX_FORMER_PRIMARY_HOLD: Duration = Duration::from_secs(7 * 24 * 3600);

/// The leader's status, if the leader responds.
pub(super) async fn of_leader(dr: &Replication) -> Option<DrStatus> {
    let role = dr.cluster.raft.role();
    if role.is_ready_leader {
        return Box::pin(local(dr)).await.ok();
    }
    let leader = role
        .leader
        .map(RaftId)
        .filter(|leader| *leader != dr.cluster.raft_id)?;
    let deadline = Instant::now() + LEADER_TIMEOUT;
    member_call::send(&dr.cluster.forwarder, leader, &CALL, &(), deadline)
        .await
        .ok()
}

/// The leader's status, or this node's if the leader does not respond.
pub(crate) async fn current(dr: &Replication) -> Option<DrStatus> {
    let role = dr.cluster.raft.role();
    let mut failure = None;
    if !role.is_ready_leader {
        let request = async {
            let _guard = dr.links.status_request.lock().await;
            of_leader(dr).await
        };
        match tokio::time::timeout(LEADER_TIMEOUT, request).await {
            Ok(Some(status)) => return Some(status),
            Ok(None) | Err(_) => {
                failure = Some(
                    "this node cannot reach its leader, so the status may be outdated".to_owned(),
                )
            }
        }
    }

    let mut status = match local(dr).await {
        Ok(status) => status,
        Err(error) => {
            let mut status = DrStatus::default();
            (status.mode, status.last_error) = (
                dr.serving.active_core()?.keys.dr_role().mode,
                format_chain(&error),
            );
            status.fenced = fence::cause(dr).is_some() && !fence::is_cut_off(dr);
            status
        }
    };
    if let Some(failure) = failure {
        if let Some(problems) = &mut status.problems {
            problems.insert(0, failure.clone());
        }
        status.last_error = failure;
        status.promotable = false;
    }
    Some(status)
}

/// This node's status.
pub(crate) async fn local(dr: &Replication) -> Result<DrStatus, ReplicationError> {
    let active = active_core(&dr.serving)?;
    active.keys.catch_up().await.map_err(internal)?;
    if active.keys.replication().authority.is_some() {
        // This node may have just started.
        Box::pin(lag::restore_positions(dr, &active)).await?;
    }
    let mut status = report(dr, &active).await?.status;
    if status.mode != DrMode::Disabled {
        status.replaced_snapshots = replaced::count(&dr.host);
    }
    Ok(status)
}

/// The status, and what only the metrics show.
#[derive(Default)]
pub(super) struct StatusReport {
    pub(super) status: DrStatus,
    pub(super) lacks_promotable_copy: bool,
}

pub(super) async fn report(
    dr: &Replication,
    active: &ActiveCore,
) -> Result<StatusReport, ReplicationError> {
    let raft = &dr.cluster.raft;
    let state = active.keys.replication();
    if state.mode == DrMode::Disabled {
        return Ok(StatusReport::default());
    }
    let mut status = DrStatus::default();
    status.mode = state.mode;
    status.cluster_id.clone_from(&state.set_id);
    status.epoch = state.epoch;
    if let Some(former) = &state.former {
        // To undo the promotion, this ID is revoked at the former primary.
        status
            .secondary_id
            .clone_from(&former.upstream.secondary_id);
    }
    status.seal_protection = seal_strength::of(&dr.key_store.bundle.load().config);
    status.last_wal = raft.state().applied();
    status.lacks_audit_device = active.core.audit().coverage().is_missing();
    if let Some(authority) = &state.authority {
        let recovery_key_index = lag::recovery_key_index(raft).await?;
        add_secondaries(&mut status, dr, authority, recovery_key_index);
    }
    add_verification(&mut status, &verification::reports(dr, &state));

    // Read the link before the position, so that the position is at least as new as the reported
    // link state.
    let link = dr.links.primary.lock().clone();
    let stream = link.stream(Instant::now());
    // A new leader, or one with new credentials, has not loaded the last verification's result yet,
    // so read it from storage. `None`: it is unreadable.
    let is_different = match &state.upstream {
        Some(upstream) if !link.verification.is_result_known => {
            Box::pin(verification::has_stored_mismatch(active, upstream))
                .await
                .ok()
        }
        Some(_) | None => Some(stream.is_different),
    };
    let mut position = None;
    let mut primary = PrimaryLink::Disconnected;
    if state.is_secondary() {
        position = Position::load(raft).await?;
        let (is_demoted, is_fenced) = (link.is_demoted, link.is_fenced);
        add_own_copy(&mut status, &state, link, position.as_ref());
        primary = match status.state {
            DrState::MerkleSync => PrimaryLink::Copying,
            DrState::StreamWals if is_demoted => PrimaryLink::Demoted,
            DrState::StreamWals if is_fenced => PrimaryLink::Fenced,
            DrState::StreamWals => PrimaryLink::Streaming,
            DrState::Connecting if stream.is_ahead => PrimaryLink::Ahead,
            DrState::Running | DrState::Idle | DrState::Connecting => PrimaryLink::Disconnected,
        };
    } else {
        status.state = DrState::Running;
    }

    let links = dr.links.secondaries.lock().clone();
    let secondaries = secondary_links(&status, &links, &state);
    let blockers = readiness::blockers(dr, active);
    let observation = Observation {
        role: state.role(),
        fence: fence::reported(dr),
        former_primary: fence::former_primary(dr),
        copy: position::local_copy(raft, position.as_ref()),
        is_different: is_different == Some(true),
        has_seal: readiness::has_seal(dr),
        blockers: &blockers,
        lag: Duration::from_millis(status.lag_ms),
        primary,
        secondaries: &secondaries,
    };
    let health = observation.health();
    add_health(&mut status, &health);
    status.promotable &= is_different.is_some();
    if !state.is_secondary() && blockers.contains(&PromotionBlocker::AuditMissing) {
        let problems = status.problems.get_or_insert_default();
        problems.push(PromotionBlocker::AuditMissing.to_string());
    }
    let promoted_at = state.former.as_ref().map(|it| it.until_ms - PROBE_PERIOD);
    let since_promotion = promoted_at.map(|time| clock::now().saturating_duration_since(time));
    status.rotations_postponed = rotation_hold(&health, since_promotion.unwrap_or_default());
    if let Some(problem) = synchronous::problem(active).await {
        let problems = status.problems.get_or_insert_default();
        problems.push(problem.to_owned());
    }
    Ok(StatusReport {
        status,
        lacks_promotable_copy: health.lacks_promotable_copy,
    })
}

fn rotation_hold(health: &Health<'_>, since_promotion: Duration) -> Option<String> {
    let problem = health.rotation_hold?;
    let has_expired = matches!(problem, Problem::FormerPrimaryUnconfirmed)
        && since_promotion >= MAX_FORMER_PRIMARY_HOLD;
    (!has_expired).then(|| problem.to_string())
}

fn secondary_links<'s>(
    status: &DrStatus,
    links: &'s HashMap<String, LinkToSecondary>,
    state: &'s ReplicationState,
) -> Vec<SecondaryLink<'s>> {
    let now = Instant::now();
    let link = |(id, known): (&'s str, &KnownSecondary)| {
        let peer = status.secondaries.iter().find(|peer| peer.node_id == id)?;
        let link = links.get(&known.certificate);
        let last_message_at = link.and_then(|link| link.last_message_at);
        let silence = last_message_at.map_or(Duration::ZERO, |at| at.instant.elapsed());
        let following = link.filter(|link| link.is_following(now));
        Some(SecondaryLink {
            id,
            blocker: following.and_then(|link| link.promotion_blocker.as_deref()),
            lag: Duration::from_millis(peer.lag_ms).max(silence),
            is_connected: peer.connection_status == DrConnection::Connected,
            has_copy: peer.last_remote_wal > 0
                && link.is_none_or(|link| !link.verification.is_different),
            has_recovery_keys: !peer.recovery_keys_unconfirmed,
            is_outdated: link.is_some_and(|link| link.is_outdated(now)),
            is_promoted: link.is_some_and(|link| link.is_promoted(now)),
        })
    };
    state.activated().filter_map(link).collect()
}

fn add_health(status: &mut DrStatus, health: &Health<'_>) {
    status.fenced = health.is_fenced;
    status.superseded = health.is_superseded;
    status.promotable = health.is_promotable;
    status.former_primary_unconfirmed =
        health.problems.contains(&Problem::FormerPrimaryUnconfirmed);
    let errors = [&status.last_error, &status.verification_error];
    let errors = errors.into_iter().filter(|it| !it.is_empty()).cloned();
    let problems = health.problems.iter().map(Problem::to_string);
    status.problems = Some(problems.chain(errors).collect());
    status.recommended_action = health.remedy.map(|it| it.to_string()).unwrap_or_default();
}

fn add_own_copy(
    status: &mut DrStatus,
    state: &ReplicationState,
    link: LinkToPrimary,
    position: Option<&Position>,
) {
    status.operation_tokens = operation_tokens::list(state, clock::now()).len() as u64;
    if let Some(position) = position {
        status.last_remote_wal = position.point.index;
        status.drained =
            position.point.is_final && !position.is_own && !link.verification.needs_full_copy;
        if position.is_own {
            status.last_wal = position.mod_index.0;
        }
    }
    "idle".clone_into(&mut status.connection_state);
    if let Some(upstream) = &state.upstream {
        add_primary(status, link, upstream, position);
    }
}

/// With several secondaries, the top-level fields of `status` show the worst of their reports.
fn add_verification(status: &mut DrStatus, reports: &[(String, VerificationReport)]) {
    let time = |ms: Option<u64>| ms.and_then(format_timestamp).unwrap_or_default();
    status.last_verified = time(reports.iter().map(|(_, it)| it.verified_ms).min());
    status.last_mismatch = time(reports.iter().map(|(_, it)| it.mismatch_ms).max());
    for (id, report) in reports {
        status.verifying |= report.is_verifying;
        if !report.error.is_empty() {
            status.verification_error = format!(
                "comparing the data of the secondary {id:?} failed: {}",
                report.error
            );
        }
        if report.is_different {
            status.last_error = format!(
                "the data of the secondary {id:?} differed from the primary's; a full copy replaces it, and is then verified"
            );
        }
        if let Some(peer) = status.secondaries.iter_mut().find(|it| it.node_id == *id) {
            peer.last_verified = time(Some(report.verified_ms));
        }
    }
}

fn peer(node: Addresses, is_connected: bool, last_message_at: Option<Moment>) -> DrPeer {
    let mut peer = DrPeer::default();
    (peer.api_address, peer.cluster_address) = (node.api, node.cluster);
    if let Some(at) = last_message_at {
        peer.last_heartbeat = clock::rfc3339(at.wall.0);
        if is_connected && at.instant.elapsed() < MAX_SILENCE {
            peer.connection_status = DrConnection::Connected;
        }
    }
    peer
}

/// `recovery_key_index`: the log index of the recovery key, which is sent before any later change.
fn add_secondaries(
    status: &mut DrStatus,
    dr: &Replication,
    authority: &Authority,
    recovery_key_index: LogIndex,
) {
    let now = Moment::now();
    status
        .primary_cluster_addr
        .clone_from(&authority.cluster_addr);
    for (id, known) in &authority.secondaries {
        let link = dr
            .links
            .secondaries
            .lock()
            .get(&known.certificate)
            .cloned()
            .unwrap_or_default();
        let mut peer = peer(link.node.clone(), link.is_connected(), link.last_message_at);
        peer.node_id.clone_from(id);
        peer.seal_protection = link.seal;
        peer.has_weaker_seal = seal_strength::is_weaker(link.seal, status.seal_protection);
        peer.lacks_audit_device = link.lacks_audit_device;
        peer.last_remote_wal = link.confirmed.0;
        if let Some(backlog) = link.backlog {
            peer.lag_ms = saturating_millis(backlog.age.at(now.instant));
        }

        if known.is_active() {
            peer.recovery_keys_unconfirmed =
                link.confirmed < recovery_key_index || link.is_recovery_key_unsent;
            status.known_secondaries.push(id.clone());
        } else if now.wall < known.expires_ms {
            peer.connection_status = DrConnection::Pending;
        } else {
            continue;
        }
        status.lag_ms = status.lag_ms.max(peer.lag_ms);
        status.secondaries.push(peer);
    }
}

fn add_primary(
    status: &mut DrStatus,
    link: LinkToPrimary,
    upstream: &Upstream,
    position: Option<&Position>,
) {
    let now = Moment::now();
    let mut peer = peer(link.node, link.is_connected, link.last_message_at);
    let is_connected = peer.connection_status == DrConnection::Connected;
    status.lag_ms = match (link.freshness, position) {
        (Some(freshness), _) => saturating_millis(freshness.lag(now.instant)),
        // Before this leader's first session, the offset between the clocks is unknown.
        (None, Some(Position { point, .. })) if point.time_ms > 0 => {
            now.wall.0.saturating_sub(point.time_ms)
        }
        (None, _) => 0,
    };
    (peer.last_remote_wal, peer.lag_ms) = (status.last_remote_wal, status.lag_ms);

    status.state = match link.copied_rows {
        Some(_) => DrState::MerkleSync,
        None if is_connected && link.error.is_empty() && link.freshness.is_some() => {
            DrState::StreamWals
        }
        None => DrState::Connecting,
    };
    if is_connected {
        "ready"
    } else {
        "transient_failure"
    }
    .clone_into(&mut status.connection_state);

    status.synced_records = link.copied_rows.unwrap_or_default();
    status.secondary_id.clone_from(&upstream.secondary_id);
    let addresses = upstream.addresses.iter();
    status.known_primary_cluster_addrs = addresses
        .map(|address| format!("https://{address}"))
        .collect();
    peer.last_verified.clone_from(&status.last_verified);
    status.primaries.push(peer);
    if !link.error.is_empty() {
        status.last_error = link.error;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hold_for_a_former_primary_expires() {
        for (problem, expires) in [
            (Problem::FormerPrimaryUnconfirmed, true),
            (Problem::SecondaryDisconnected("b"), false),
        ] {
            let health = Health {
                rotation_hold: Some(problem),
                ..Health::default()
            };
            assert!(rotation_hold(&health, MAX_FORMER_PRIMARY_HOLD / 2).is_some());
            assert_eq!(
                rotation_hold(&health, MAX_FORMER_PRIMARY_HOLD).is_none(),
                expires
            );
        }
    }
}
