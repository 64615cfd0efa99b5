//! The point in a primary's history that this cluster's data equals.
//!
//! It is a core parameter, so no rewrap writes it again. Its own log index therefore keeps its
//! meaning: the data at that index was the primary's at that point. After a promotion it is the
//! fork, at which other clusters can continue.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use strongroom_base::clock;
use strongroom_raft::{KeyPrecondition, Op, Raft};
use strongroom_seal::barrier::core_key;

use super::wire::Point;
use crate::keys::{core_parameters::error_text, replication::ReplicationState};

const PATH: &str = "core/replication-position";
/// How many log entries are searched for the last change before a point.
const LOOK_BACK: u64 = 16;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredPosition {
    timeline: String,
    /// `None`: the log index of this row, which the cluster's demotion has written.
    index: Option<u64>,
    time_ms: u64,
    is_final: bool,
    /// ID of the restore that the row was written with or after. A row that comes with a snapshot
    /// has another one, and is void.
    restore: String,
}

/// See the module's description.
#[derive(Clone)]
pub(super) struct Position {
    pub(super) point: Point,
    /// The index in this cluster's log.
    pub(super) written_at: u64,
    /// The point is this cluster's own demotion.
    pub(super) is_own: bool,
}

fn key() -> Bytes {
    core_key(PATH).into()
}

fn restore_name(id: Option<[u8; 16]>) -> String {
    id.map(hex::encode).unwrap_or_default()
}

impl Position {
    /// `None`: the cluster has no complete copy.
    pub(super) async fn load(raft: &Raft) -> Result<Option<Self>, String> {
        let state = raft.state();
        let (restores, restore) = (state.restores(), restore_name(state.last_restore()));
        let Some((written_at, json)) = raft.get_at(restores, &key()).await.map_err(error_text)?
        else {
            return Ok(None);
        };
        let stored: StoredPosition =
            serde_json::from_slice(&json).map_err(|error| format!("{PATH} is damaged: {error}"))?;
        Ok((stored.restore == restore).then(|| Self {
            is_own: stored.index.is_none(),
            written_at,
            point: Point {
                timeline: stored.timeline,
                index: stored.index.unwrap_or(written_at),
                time_ms: stored.time_ms,
                is_final: stored.is_final,
            },
        }))
    }

    /// The condition that it is still stored.
    pub(super) fn unchanged(&self) -> Op {
        Op::Check {
            key: key(),
            expect: KeyPrecondition::ModIndex(self.written_at),
        }
    }
}

/// The end of this cluster's own history. `None`: it is not demoted.
pub(super) async fn demotion(
    raft: &Raft,
    state: &ReplicationState,
) -> Result<Option<Position>, String> {
    if !state.is_secondary() {
        return Ok(None);
    }
    match Position::load(raft).await? {
        Some(position) if position.is_own => Ok(Some(position)),
        Some(_) | None => Err("the cluster has another primary".to_owned()),
    }
}

/// Whether another cluster has been promoted, and this one's data is from before that.
///
/// A former primary's data is so until its position has left its own timeline, whatever the state
/// says: the new primary's keys arrive before its changes, and version 0.2.0 resets the state at
/// `update-primary`.
pub(super) fn is_superseded(
    raft: &Raft,
    state: &ReplicationState,
    position: Option<&Position>,
) -> bool {
    let own = hex::encode(raft.state().timeline());
    let has_own_data = position.is_some_and(|position| position.point.timeline == own);
    state.superseded_by > 0 || (state.upstream.is_some() && has_own_data)
}

/// Stores `point` in the data that `restore` has brought.
pub(super) fn put(point: &Point, restore: Option<[u8; 16]>) -> Result<Op, String> {
    put_stored(&StoredPosition {
        timeline: point.timeline.clone(),
        index: Some(point.index),
        time_ms: point.time_ms,
        is_final: point.is_final,
        restore: restore_name(restore),
    })
}

/// Stores that this cluster's own history ends with this command.
pub(super) fn put_demotion(raft: &Raft) -> Result<Op, String> {
    let state = raft.state();
    put_stored(&StoredPosition {
        timeline: hex::encode(state.timeline()),
        index: None,
        time_ms: clock::now_ms(),
        is_final: true,
        restore: restore_name(state.last_restore()),
    })
}

fn put_stored(stored: &StoredPosition) -> Result<Op, String> {
    let value = serde_json::to_vec(stored).map_err(error_text)?.into();
    Ok(Op::Put { key: key(), value })
}

pub(super) fn delete() -> Op {
    Op::Delete { key: key() }
}

/// How a secondary's data relates to this cluster's.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// It equals the data at this index of this cluster's log.
    At(u64),
    /// It is an earlier state that this cluster's log does not have.
    Behind,
    /// It may have writes that this cluster lacks.
    Diverged,
}

/// `head`: the last point of this cluster's log. `fork`: its own position.
pub(super) fn relate(theirs: Option<&Point>, head: &Point, fork: Option<&Position>) -> Relation {
    let Some(theirs) = theirs else {
        return Relation::Diverged;
    };
    if theirs.timeline == head.timeline && theirs.index <= head.index {
        return Relation::At(theirs.index);
    }
    match fork.filter(|fork| fork.point.timeline == theirs.timeline) {
        Some(fork) if theirs.index == fork.point.index => Relation::At(fork.written_at),
        Some(fork) if theirs.index < fork.point.index => Relation::Behind,
        Some(_) | None => Relation::Diverged,
    }
}

/// Whether this cluster wrote its log at `point` after a secondary had reached that point. Storage
/// that is reverted to an earlier copy, such as a disk snapshot, keeps its timeline and uses the
/// same indexes again.
pub(super) async fn is_rewritten(raft: &Raft, point: &Point) -> bool {
    for after in (point.index.saturating_sub(LOOK_BACK)..point.index).rev() {
        let Ok(entry) = raft.changes(after, 0).await else {
            return false;
        };
        if let Some(change) = entry.changes.first().filter(|change| change.time_ms > 0) {
            // A time in the future is from a wrong clock, and would cause one full copy after
            // another.
            return change.time_ms > point.time_ms && change.time_ms <= clock::now_ms();
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secondary_continues_on_the_same_timeline_or_exactly_at_the_fork() {
        let point = |timeline: &str, index| Point {
            timeline: timeline.to_owned(),
            index,
            ..Point::default()
        };
        let fork = Position {
            point: point("old", 50),
            written_at: 7,
            is_own: false,
        };
        for (theirs, relation) in [
            (None, Relation::Diverged),
            (Some(point("new", 20)), Relation::At(20)),
            (Some(point("new", 21)), Relation::Diverged),
            (Some(point("old", 49)), Relation::Behind),
            (Some(point("old", 50)), Relation::At(7)),
            (Some(point("old", 51)), Relation::Diverged),
            (Some(point("other", 7)), Relation::Diverged),
        ] {
            assert_eq!(
                relate(theirs.as_ref(), &point("new", 20), Some(&fork)),
                relation
            );
        }
    }
}
