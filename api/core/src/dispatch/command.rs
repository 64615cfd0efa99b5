//! Sends a request's command with its response, and finds out whether another copy of the request came first.

use super::{
    Mode,
    outcome::{Outcome, Replay},
    replay,
    route::Routed,
    token_use::{self, TokenUse},
};
use crate::{
    message::error::{ApiError, OverHttp as _},
    storage::{Batch, Layer, Storage},
};

pub(super) enum Sent {
    /// At this log index.
    Applied(u64),
    /// An earlier request with the same ID was applied at this log index, and had the same, empty response.
    Repeated(u64),
    /// Another copy of the request was applied first, and its response is what has happened.
    Before(Replay),
}

pub(super) async fn send(
    routed: &Routed<'_>,
    storage: &Storage,
    batch: Batch,
    remembered: &[u8],
    layer: Layer,
) -> Result<Sent, ApiError> {
    let api = routed.api;
    let committed =
        storage.commit_response(batch, &api.request_id, remembered, layer, api.deadline);
    let committed = committed.await?;
    // The conditions of a repeated command are not checked, so this follower's token may be long revoked.
    if committed.first.is_some() && api.has_own_id && matches!(routed.mode, Mode::Prepare) {
        return Err(ApiError::NotLeader);
    }
    let first = storage.first_response(&api.request_id, committed.first);
    match (committed.index, first.await?) {
        (index, None) => Ok(Sent::Applied(index)),
        (index, Some(first)) if first.is_empty() && api.has_sent(index) => Ok(Sent::Applied(index)),
        (index, Some(first)) if first.is_empty() => Ok(Sent::Repeated(index)),
        (index, Some(first)) => {
            let replay = Replay::new(index, first);
            if !api.has_sent(index)
                && let Some(refusal) = Box::pin(replay.refusal(routed)).await?
            {
                return Err(refusal);
            }
            Ok(Sent::Before(replay))
        }
    }
}

/// Refuses a request. If that is the client's fault it costs a use of the token, and a retry is refused in the same way.
pub(super) async fn refuse(
    routed: &Routed<'_>,
    token_use: &TokenUse<'_>,
    error: ApiError,
) -> Result<Outcome, ApiError> {
    let is_decided = error.status().is_client_error()
        && !matches!(error, ApiError::RateLimited(_))
        // What is wrong on a follower may be right on the leader.
        && !matches!(routed.mode, Mode::Prepare);
    if !(is_decided && token_use.is_pending()) {
        return Err(error);
    }
    // A snapshot, metrics and the like are never sent on to the leader.
    let row = routed.target.and_then(|target| target.row);
    let is_local = row.is_some_and(|row| row.has_effects && row.only_reads);
    let anywhere = is_local.then(|| token_use::anywhere(routed));
    let storage = anywhere.as_ref().unwrap_or(routed.core.storage());
    let mut batch = Batch::default();
    token_use.add_to(storage, None, &mut batch).await?;
    let remembered = replay::to_remember(&mut error.clone().into_answer(false), routed);
    match send(routed, storage, batch, &remembered, Layer::Barrier).await? {
        Sent::Applied(_) | Sent::Repeated(_) => Err(error),
        Sent::Before(replay) => replay.outcome(),
    }
}
