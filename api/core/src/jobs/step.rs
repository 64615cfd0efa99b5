//! One step of the expiry sweep or the token cleanup: its bounds, its reads of tokens, and its
//! command.

use std::time::{Duration, Instant};

use crate::{
    message::error::ApiError,
    ports::{BarrierError, RequestId},
    state::token,
    storage::{Batch, Storage, StorageError},
};

/// Timeout for committing one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of entries that one command revokes or removes.
pub(super) const BATCH_SIZE: usize = 100;
/// Number of steps after which a job yields to the others.
pub(super) const MAX_STEPS_PER_ROUND: usize = 100;

pub(super) fn step_deadline() -> Instant {
    Instant::now() + STEP_TIMEOUT
}

pub(super) async fn commit_step(storage: &Storage, batch: Batch) -> Result<(), ApiError> {
    storage
        .commit_maintenance(batch, &RequestId::random(), step_deadline())
        .await?;
    Ok(())
}

/// Reads a token's entry. Also returns `None` if the entry is permanently unreadable.
pub(super) async fn read_token_if_intact(
    storage: &Storage,
    id: &str,
) -> Result<Option<token::StoredToken>, StorageError> {
    match token::read(storage, id).await {
        Err(StorageError::Malformed(_) | StorageError::Barrier(BarrierError::Damaged)) => {
            tracing::warn!(
                "the entry of an expired or revoked token is damaged and cannot be cleaned up"
            );
            Ok(None)
        }
        other => other,
    }
}
