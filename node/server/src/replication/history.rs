//! Detects a log that has been rewritten. Storage that is reverted to an earlier copy, such as a
//! disk snapshot, keeps its timeline and uses the same indexes again.
//!
//! A [`Point`] therefore carries a hash of the log at its index. A point from version 0.2.0, or one
//! that was stored below feature level 3, has none, and only the times of the changes can tell.

use strongroom_base::clock;
use strongroom_raft::{ChangesError, Raft, is_safeguard_disabled};

use super::wire::Point;

/// How many log entries are searched for the last change before a point without a hash.
const LOOK_BACK: u64 = 16;

/// Sets the hash of a point on this cluster's own timeline, unless the log no longer has it.
pub(super) async fn add_hash(raft: &Raft, point: &mut Point) -> Result<(), ChangesError> {
    if point.log_hash.is_empty() && point.timeline == hex::encode(raft.state().timeline()) {
        point.log_hash = hash_at(raft, point.index).await?;
    }
    Ok(())
}

/// Empty if it is unknown.
async fn hash_at(raft: &Raft, index: u64) -> Result<String, ChangesError> {
    let hash = raft.log_hash(index).await?;
    Ok(hash.map(hex::encode).unwrap_or_default())
}

/// Whether a secondary reached `point`, which is on this cluster's timeline, through log entries
/// that this cluster no longer has.
pub(super) async fn has_diverged(raft: &Raft, point: &Point) -> Result<bool, ChangesError> {
    if is_safeguard_disabled("dr-log-hash") {
        return Ok(false);
    }
    let own = hash_at(raft, point.index).await?;
    if own.is_empty() || point.log_hash.is_empty() {
        return Ok(was_written_later(raft, point).await);
    }
    Ok(own != point.log_hash)
}

/// Whether `point`, which is on an earlier timeline, is in this cluster's log or older than it. The
/// secondary is then behind, and must not be promoted in this cluster's place.
pub(super) async fn is_in_past(raft: &Raft, point: &Point) -> bool {
    if point.index >= raft.state().applied() {
        return false;
    }
    let is_on_timeline = match raft.changes(point.index, 0).await {
        Ok(next) => hex::encode(next.timeline) == point.timeline,
        // The next entry starts a timeline.
        Err(ChangesError::Forked) => true,
        // A recovery purges nothing, so this cluster has many later entries.
        Err(ChangesError::Unavailable) => return true,
        Err(ChangesError::Failed(_)) => false,
    };
    let own = hash_at(raft, point.index).await.unwrap_or_default();
    is_on_timeline && (own.is_empty() || point.log_hash.is_empty() || own == point.log_hash)
}

/// Whether the last change through `point` is newer than the point itself.
async fn was_written_later(raft: &Raft, point: &Point) -> bool {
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
