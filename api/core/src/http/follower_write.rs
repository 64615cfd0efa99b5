//! Writes that a follower executes itself, instead of forwarding the whole request to the leader.
//!
//! The follower authenticates, routes, runs the engine and encrypts; only the finished command goes
//! to the leader. That halves what a forwarded write costs the cluster.
//!
//! Invariants
//! - What the follower has read may be stale. The command carries the index at which each value was
//!   written, and is applied only if those are unchanged. So the decision is equivalent to one made
//!   on the leader at that moment.
//! - Unless the command is committed, the leader decides again, on the whole request. The request
//!   keeps its ID, unless the command is known to have failed its preconditions.

use std::sync::Arc;

use strongroom_kit::future::box_in_place;

use super::read::vault_index_header;
use crate::{
    dispatch::{self, ApiRequest, DispatchMode},
    message::{error::ApiError, response::HttpResponse},
    state::core::Core,
    sys::LocalNode,
};

/// The outcome of executing a write on a follower.
pub(super) enum FollowerWriteOutcome {
    /// The leader has committed the command.
    Committed(HttpResponse),
    /// This attempt has written nothing: forward the request to the leader under the same ID. An
    /// earlier request with a client-chosen ID may have been applied; the leader then replays its
    /// response.
    Forward,
    /// The command has failed its preconditions, and the log remembers that under its ID: forward
    /// the request under a new one.
    ForwardWithNewId,
    /// The command may have been applied: forward the request under the same ID.
    OutcomeUnknown,
}

/// Executes the write here if its endpoint can run on any node.
pub(super) async fn try_on_follower(
    node: &Arc<dyn LocalNode>,
    core: &Arc<Core>,
    request: &ApiRequest,
) -> FollowerWriteOutcome {
    // The leader handles a path with a trailing slash, which is usually an error, and requests for
    // help.
    if request.path.ends_with('/') || request.wants_help {
        return FollowerWriteOutcome::Forward;
    }
    match box_in_place(|| dispatch::execute(node, core, request, DispatchMode::PrepareOnFollower))
        .await
    {
        Ok(final_response) if final_response.index > 0 => {
            let mut response = final_response.response;
            // This node may not have applied the write yet. A read that waits for this index sees
            // it.
            let index = final_response.index.max(core.storage().applied());
            if let Some(value) = vault_index_header(core, index) {
                response.headers.insert("x-vault-index", value);
            }
            FollowerWriteOutcome::Committed(response)
        }
        // Without a command, nothing has verified that the reads were current.
        Ok(_) => FollowerWriteOutcome::Forward,
        Err(ApiError::Overtaken) => FollowerWriteOutcome::ForwardWithNewId,
        Err(ApiError::OutcomeUnknown | ApiError::Internal(_)) => {
            FollowerWriteOutcome::OutcomeUnknown
        }
        // A request that fails here may succeed on the leader's newer state.
        Err(_) => FollowerWriteOutcome::Forward,
    }
}
