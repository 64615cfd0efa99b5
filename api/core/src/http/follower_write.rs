//! Writes that a follower carries out itself, instead of sending the whole request to the leader.
//!
//! It authenticates, routes, runs the engine and encrypts; only the finished command goes to the leader. That halves what
//! a forwarded write costs the cluster.
//!
//! Invariants
//! - What the follower looked at may be old; the command carries where it was written, and is applied only if that is still so. So the
//!   decision is as good as one made on the leader at that moment.
//! - Whatever is not a plain success is decided again by the leader, on the whole request. The same id is used if the
//!   command may have been written; another one if it is known not to have been.

use std::sync::Arc;

use super::read::vault_index_header;
use crate::{
    dispatch::{self, ApiRequest, DispatchMode},
    message::{error::ApiError, response::HttpResponse},
    state::core::Core,
    sys::LocalNode,
};

/// What came of an attempt.
pub(super) enum FollowerWriteOutcome {
    /// Done.
    Committed(HttpResponse),
    /// Nothing was written under this id: have the leader do it.
    Forward,
    /// Nothing was written, and the id is used up: have the leader do it under another one.
    ForwardWithNewId,
    /// It may be applied: have the leader do it under the same id.
    OutcomeUnknown,
}

/// Carries the write out if its endpoint says that any node can.
pub(super) async fn try_on_follower(
    node: &Arc<dyn LocalNode>,
    core: &Arc<Core>,
    api: &ApiRequest,
) -> FollowerWriteOutcome {
    // Whoever makes the mistake hears of it from the leader.
    if api.path.ends_with('/') || api.wants_help {
        return FollowerWriteOutcome::Forward;
    }
    match Box::pin(dispatch::execute(node, core, api, DispatchMode::Prepare)).await {
        Ok(finished) if finished.index > 0 => {
            let mut response = finished.response;
            // This node may not have applied the write yet; whoever waits for the index waits for it.
            let index = finished.index.max(core.storage().applied());
            if let Some(value) = vault_index_header(core, index) {
                response.headers.insert("x-vault-index", value);
            }
            FollowerWriteOutcome::Committed(response)
        }
        // Without a command nothing has checked what was looked at.
        Ok(_) => FollowerWriteOutcome::Forward,
        Err(ApiError::Overtaken) => FollowerWriteOutcome::ForwardWithNewId,
        Err(ApiError::OutcomeUnknown | ApiError::Internal(_)) => {
            FollowerWriteOutcome::OutcomeUnknown
        }
        // What is wrong here may be right where the newest state is.
        Err(_) => FollowerWriteOutcome::Forward,
    }
}
