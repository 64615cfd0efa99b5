//! The replication status: the stored state, and what the leader knows from its connections.

use std::time::{Duration, Instant};

use strongroom_base::clock;
use strongroom_core::ports::replication::{DrConnection, DrMode, DrPeer, DrState, DrStatus};
use strongroom_kit::time::format_timestamp;

use super::{
    links::Uplink,
    operation_tokens,
    position::{self, Position},
    protection,
    state::Replication,
    state_change::served,
    verification,
    wire::{Addresses, HEARTBEAT, VerificationReport},
};
use crate::{
    handles::ActiveCore,
    keys::{
        core_parameters::error_text,
        replication::{Authority, Upstream},
    },
    net::member_call,
};

/// The name of the call between members.
pub(crate) const CALL: &str = "dr-status";
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer that has been silent for this long counts as disconnected.
const SILENT_MS: u64 = 10_000;

/// The leader's status, or this node's if the leader does not respond.
pub(crate) async fn current(dr: &Replication) -> Option<DrStatus> {
    let role = dr.cluster.raft.role();
    let mut failure = None;
    if !role.is_ready_leader {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        let ask = async {
            let leader = role.leader.filter(|leader| *leader != dr.cluster.raft_id)?;
            let _one = dr.links.asking.lock().await;
            member_call::call(&dr.cluster.forwarder, leader, CALL, &(), deadline)
                .await
                .ok()
        };
        match tokio::time::timeout_at(deadline.into(), ask).await {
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
        Err(why) => {
            let mut status = DrStatus::default();
            (status.mode, status.last_error) = (dr.serving.active_core()?.keys.dr_role().mode, why);
            status
        }
    };
    status.last_error = failure.unwrap_or(status.last_error);
    Some(status)
}

/// This node's status.
pub(crate) async fn local(dr: &Replication) -> Result<DrStatus, String> {
    let served = served(&dr.serving)?;
    served.keys.catch_up().await.map_err(error_text)?;
    of(dr, &served).await
}

pub(super) async fn of(dr: &Replication, served: &ActiveCore) -> Result<DrStatus, String> {
    let state = served.keys.replication();
    let mut status = DrStatus::default();
    if state.mode == DrMode::Disabled {
        return Ok(status);
    }
    status.mode = state.mode;
    status.cluster_id.clone_from(&state.set_id);
    status.epoch = state.epoch;
    status.seal_protection = protection::of(&dr.key_store.bundle.load().config);
    status.last_wal = dr.cluster.raft.state().applied();
    status.former_primary_unconfirmed = state.former.is_some();
    if let Some(authority) = &state.authority {
        add_secondaries(&mut status, dr, authority);
    }
    add_verification(&mut status, &verification::reports(dr, &state));
    if !state.is_secondary() {
        status.state = DrState::Running;
        return Ok(status);
    }
    status.operation_tokens = operation_tokens::list(&state, clock::now_ms()).len() as u64;
    // Before the position, which must be at least as new as the state that is reported.
    let link = dr.links.primary().clone();
    let position = Position::load(&dr.cluster.raft).await?;
    status.superseded = position::is_superseded(&dr.cluster.raft, &state, position.as_ref());
    if let Some(position) = &position {
        status.promotable = !status.superseded;
        status.last_remote_wal = position.point.index;
        status.drained =
            position.point.is_final && !position.is_own && !link.verification.needs_full_copy;
        if position.is_own {
            status.last_wal = position.written_at;
        }
    }
    "idle".clone_into(&mut status.connection_state);
    if let Some(upstream) = &state.upstream {
        add_primary(&mut status, link, upstream, position.as_ref());
    }
    Ok(status)
}

/// With several secondaries, the cluster's own fields show the worst of their reports.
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

fn peer(node: Addresses, is_connected: bool, heard_ms: u64) -> DrPeer {
    let mut peer = DrPeer::default();
    (peer.api_address, peer.cluster_address) = (node.api, node.cluster);
    if is_connected && clock::now_ms().saturating_sub(heard_ms) < SILENT_MS {
        peer.connection_status = DrConnection::Connected;
    }
    if heard_ms > 0 {
        peer.last_heartbeat = clock::rfc3339(heard_ms);
    }
    peer
}

fn add_secondaries(status: &mut DrStatus, dr: &Replication, authority: &Authority) {
    let now = clock::now_ms();
    status
        .primary_cluster_addr
        .clone_from(&authority.cluster_addr);
    for (id, known) in &authority.secondaries {
        let link = dr
            .links
            .secondaries()
            .get(&known.certificate)
            .cloned()
            .unwrap_or_default();
        let mut peer = peer(link.node.clone(), link.is_connected(), link.heard_ms);
        peer.node_id.clone_from(id);
        peer.seal_protection = link.seal;
        peer.has_weaker_seal = protection::is_weaker(link.seal, status.seal_protection);
        peer.last_remote_wal = link.confirmed;
        peer.lag_ms = link
            .behind
            .map_or(0, |(_, since)| now.saturating_sub(since));
        if known.is_active() {
            status.known_secondaries.push(id.clone());
        } else if now < known.expires_ms {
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
    link: Uplink,
    upstream: &Upstream,
    position: Option<&Position>,
) {
    let now = clock::now_ms();
    let mut peer = peer(link.node, link.is_connected, link.heard_ms);
    let is_connected = peer.connection_status == DrConnection::Connected;
    status.lag_ms = match (&link.reached, position) {
        // Between two messages, the last measurement holds.
        (Some((point, at_ms)), _)
            if Duration::from_millis(now.saturating_sub(*at_ms)) <= HEARTBEAT =>
        {
            at_ms.saturating_sub(point.time_ms)
        }
        (Some((point, _)), _) | (None, Some(Position { point, .. })) if point.time_ms > 0 => {
            now.saturating_sub(point.time_ms)
        }
        _ => 0,
    };
    (peer.last_remote_wal, peer.lag_ms) = (status.last_remote_wal, status.lag_ms);
    status.state = match link.copied_rows {
        Some(_) => DrState::MerkleSync,
        None if is_connected && link.error.is_empty() && link.reached.is_some() => {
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
