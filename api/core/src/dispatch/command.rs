//! Commits a request's command with its response, and detects whether another request with the same
//! ID was applied first.

use super::{
    DispatchMode,
    outcome::{Replay, RequestOutcome},
    replay,
    route::RoutedRequest,
    token_use::{self, TokenUse},
};
use crate::{
    message::error::{ApiError, HttpErrorMapping as _, Recipient},
    ports::Committed,
    storage::{Batch, Layer, Storage},
};

pub(super) enum RequestCommitOutcome {
    /// The command was applied at this log index.
    Applied(u64),
    /// An earlier request with the same ID was applied at this log index. It stored no response,
    /// because that was empty, as this request's is.
    DuplicateEmpty(u64),
    /// An earlier attempt, or another request with the same ID, was applied first, so its response
    /// is the one to return.
    Duplicate(Replay),
}

pub(super) async fn commit_command(
    routed: &RoutedRequest<'_>,
    storage: &Storage,
    batch: Batch,
    replay_record: &[u8],
    layer: Layer,
) -> Result<RequestCommitOutcome, ApiError> {
    let request = routed.request;
    let commit = storage.commit_response(
        batch,
        &request.request_id,
        replay_record,
        layer,
        request.deadline,
    );
    let Committed {
        index,
        first: original_response,
    } = commit.await?;

    // There is an original response if this ID was applied before. The preconditions of such a
    // duplicate are not checked, so the token that this follower has accepted may be long revoked.
    // The leader decides.
    if original_response.is_some()
        && request.has_client_request_id
        && matches!(routed.mode, DispatchMode::PrepareOnFollower)
    {
        return Err(ApiError::NotLeader);
    }

    let original_response =
        storage.decrypt_original_response(&request.request_id, original_response);
    match original_response.await? {
        None => Ok(RequestCommitOutcome::Applied(index)),
        Some(original_response)
            if original_response.is_empty() && request.has_sent_command_at(index) =>
        {
            Ok(RequestCommitOutcome::Applied(index))
        }
        Some(original_response) if original_response.is_empty() => {
            Ok(RequestCommitOutcome::DuplicateEmpty(index))
        }
        Some(original_response) => {
            let replay = Replay::new(index, original_response);
            if !request.has_sent_command_at(index)
                && let Some(refusal) = Box::pin(replay.refusal(routed)).await?
            {
                return Err(refusal);
            }
            Ok(RequestCommitOutcome::Duplicate(replay))
        }
    }
}

/// Refuses a request. If a use of its token is still to be committed and `error` is a 4xx, commits
/// the use together with the error response, so that a retry is refused in the same way.
pub(super) async fn refuse(
    routed: &RoutedRequest<'_>,
    token_use: &TokenUse<'_>,
    error: ApiError,
) -> Result<RequestOutcome, ApiError> {
    let is_final = error.status().is_client_error()
        && !matches!(error, ApiError::RateLimited(_))
        // A request that fails on a follower may succeed on the leader.
        && !matches!(routed.mode, DispatchMode::PrepareOnFollower);
    if !(is_final && token_use.is_pending()) {
        return Err(error);
    }

    // Requests for a snapshot, metrics and the like are never forwarded to the leader, so this node
    // must be able to commit the use as a follower.
    let row = routed.target.and_then(|target| target.row);
    let is_never_forwarded = row.is_some_and(|row| row.is_never_forwarded());
    let forwarding_storage = is_never_forwarded.then(|| token_use::storage_from_any_node(routed));
    let storage = forwarding_storage.as_ref().unwrap_or(routed.core.storage());

    let mut batch = Batch::default();
    token_use.add_to(storage, None, &mut batch).await?;
    let replay_record =
        replay::to_replay_record(&mut error.clone().into_response(Recipient::Client), routed);
    match commit_command(routed, storage, batch, &replay_record, Layer::Barrier).await? {
        RequestCommitOutcome::Applied(_) | RequestCommitOutcome::DuplicateEmpty(_) => Err(error),
        RequestCommitOutcome::Duplicate(replay) => replay.outcome(),
    }
}
