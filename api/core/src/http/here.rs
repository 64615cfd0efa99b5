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

use super::read::vault_index;
use crate::{
    dispatch::{self, ApiRequest, Mode},
    message::{error::ApiError, response::Answer},
    state::core::Core,
    sys::LocalNode,
};

/// What came of an attempt.
pub(super) enum Here {
    /// Done.
    Answered(Answer),
    /// Nothing was written under this id: have the leader do it.
    Leader,
    /// Nothing was written, and the id is used up: have the leader do it under another one.
    LeaderUnderAnotherId,
    /// It may be applied: have the leader do it under the same id.
    Unknown,
}

/// Carries the write out if its endpoint says that any node can.
pub(super) async fn attempt(node: &Arc<dyn LocalNode>, core: &Arc<Core>, api: &ApiRequest) -> Here {
    // Whoever makes the mistake hears of it from the leader.
    if api.path.ends_with('/') || api.wants_help {
        return Here::Leader;
    }
    match Box::pin(dispatch::execute(node, core, api, Mode::Prepare)).await {
        Ok(done) if done.index > 0 => {
            let mut answer = done.answer;
            // This node may not have applied the write yet; whoever waits for the index waits for it.
            let index = done.index.max(core.storage().applied());
            if let Some(value) = vault_index(core, index) {
                answer.headers.insert("x-vault-index", value);
            }
            Here::Answered(answer)
        }
        // Without a command nothing has checked what was looked at.
        Ok(_) => Here::Leader,
        Err(ApiError::Overtaken) => Here::LeaderUnderAnotherId,
        Err(ApiError::OutcomeUnknown | ApiError::Internal(_)) => Here::Unknown,
        // What is wrong here may be right where the newest state is.
        Err(_) => Here::Leader,
    }
}
