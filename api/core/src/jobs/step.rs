//! One step of the expiry sweep or the token cleanup: its bounds, its reads of tokens, and its command.

use std::time::{Duration, Instant};

use crate::{
    message::error::ApiError,
    ports::{BarrierError, RequestId},
    state::token,
    storage::{Batch, Storage, StorageError},
};

/// For a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// What one command ends or removes.
pub(super) const BATCH_SIZE: usize = 100;
/// Steps after which something else has its turn.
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

/// A token's entry; `None` too if nobody will ever be able to read it.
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
