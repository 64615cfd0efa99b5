//! How far a primary's secondaries are behind, and how much of its log they need.
//!
//! The leader stores their positions periodically, so that every node holds the log for a secondary
//! that is disconnected.

use std::{collections::BTreeMap, time::Instant};

use serde::{Deserialize, Serialize};
use strongroom_base::clock;
use strongroom_core::{
    request_id::RequestId,
    storage::{Batch, Layer, Storage},
};
use strongroom_raft::Raft;

use super::{
    error::{ReplicationError, internal},
    position::Position,
    state::Replication,
};
use crate::{handles::ActiveCore, keys::core_parameters::COMMIT_TIMEOUT};

const PATH: &str = "core/replication/confirmed";
/// A position is stored again when it has advanced by this many log entries.
const STORED_EVERY: u64 = 4096;
/// How long the log is held after a promotion, so that the other clusters can follow without a full
/// copy.
const FORK_HELD_MS: u64 = 3600 * 1000;
/// How much of the log is read to find the oldest change that a secondary lacks.
const PEEK_BYTES: usize = 4 << 10;

#[derive(Default, Serialize, Deserialize)]
struct Confirmed {
    timeline: String,
    /// By the fingerprint of the secondary's certificate.
    indexes: BTreeMap<String, u64>,
}

async fn load(
    storage: &Storage,
    timeline: &str,
) -> Result<BTreeMap<String, u64>, ReplicationError> {
    let Some(stored) = storage.get(PATH, Layer::Barrier).await.map_err(internal)? else {
        return Ok(BTreeMap::new());
    };
    let confirmed: Confirmed = serde_json::from_slice(&stored.value).map_err(internal)?;
    Ok(Some(confirmed.indexes)
        .filter(|_| confirmed.timeline == timeline)
        .unwrap_or_default())
}

/// Whether a secondary has been sent data of the current timeline.
pub(super) async fn has_replicated(
    raft: &Raft,
    storage: &Storage,
) -> Result<bool, ReplicationError> {
    let indexes = load(storage, &hex::encode(raft.state().timeline())).await?;
    Ok(!indexes.is_empty())
}

/// Updates the links to the secondaries. Returns the index after which they need the log.
pub(super) async fn update(
    dr: &Replication,
    active: &ActiveCore,
) -> Result<Option<u64>, ReplicationError> {
    let (raft, state) = (&dr.cluster.raft, active.keys.replication());
    let certificates: Vec<_> = state.activated().map(|(_, it)| &it.certificate).collect();
    dr.links
        .secondaries()
        .retain(|certificate, _| certificates.contains(&certificate));
    if state.authority.is_none() {
        return Ok(None);
    }
    let position = Position::load(raft).await?;
    let is_recent =
        |fork: &&Position| clock::now_ms() < fork.point.time_ms.saturating_add(FORK_HELD_MS);
    let fork = position
        .as_ref()
        .filter(is_recent)
        .map(|fork| fork.written_at);
    let (storage, timeline) = (active.core.storage(), raft.state().timeline());
    let stored = load(storage, &hex::encode(timeline)).await?;
    let last = match position.filter(|_| state.is_secondary()) {
        Some(demotion) => demotion.written_at,
        None => raft.state().applied(),
    };
    let is_leader = raft.role().is_ready_leader;
    let (mut needed, mut is_due) = (BTreeMap::new(), false);
    for certificate in certificates {
        let known = stored.get(certificate).copied().unwrap_or_default();
        let link = dr.links.secondary(certificate, |link| {
            link.enter(timeline);
            // The stored index may be that of a full copy that was never completed.
            if !link.is_connected() && known > link.copied_at {
                link.confirmed = link.confirmed.max(known);
            }
            link.clone()
        });
        let index = link.confirmed.max(link.copied_at);
        if index > 0 {
            needed.insert(certificate.clone(), index);
            is_due |= known == 0 || index >= known + STORED_EVERY;
        }
        let behind = match link.behind {
            _ if !is_leader || link.confirmed >= last => None,
            Some(behind) if link.confirmed <= behind.0 => Some(behind),
            Some(_) | None => oldest_change(&dr.cluster.raft, link.confirmed)
                .await
                .map(|ms| (link.confirmed, ms)),
        };
        dr.links.secondary(certificate, |link| link.behind = behind);
    }
    let held = needed.values().copied().chain(fork).min();
    if is_leader && is_due {
        let confirmed = Confirmed {
            timeline: hex::encode(timeline),
            indexes: needed,
        };
        let mut batch = Batch::default();
        batch.put(
            PATH,
            serde_json::to_vec(&confirmed).map_err(internal)?,
            Layer::Barrier,
        );
        storage
            .commit(batch, &RequestId::random(), Instant::now() + COMMIT_TIMEOUT)
            .await
            .map_err(internal)?;
    }
    Ok(held)
}

/// The time of the first change after `index`, or now if that is unknown; `None`: there is none.
async fn oldest_change(raft: &Raft, index: u64) -> Option<u64> {
    let now = clock::now_ms();
    match raft.changes(index, PEEK_BYTES).await {
        Ok(found)
            if index > 0 && found.changes.is_empty() && found.through >= raft.state().applied() =>
        {
            None
        }
        Ok(found) if index > 0 => {
            let first = found.changes.first().map(|change| change.time_ms);
            Some(first.filter(|ms| *ms > 0).map_or(now, |ms| ms.min(now)))
        }
        Ok(_) | Err(_) => Some(now),
    }
}
