//! Restricts a fenced DR primary to the requests of its operators.
//!
//! See [`DrReplication::wait_for_fence`](crate::ports::replication::DrReplication::wait_for_fence).

use super::{
    ApiRequest,
    secondary::{self, SecondaryAccess},
};
use crate::{
    message::error::ApiError, ports::replication::DrMode, state::core::Core, sys::LocalNode,
};

/// Paths served in addition to those that a DR secondary serves to its operators. Logins are
/// refused, so an operator without a token needs `generate-root`.
const OPERATOR_PREFIXES: &[&str] = &["sys/replication/", "sys/generate-root", "sys/decode-token"];

/// Refuses a client's request if the cluster is fenced, after a short wait for the fence to lift.
pub(super) async fn check(
    node: &dyn LocalNode,
    core: &Core,
    request: &ApiRequest,
) -> Result<(), ApiError> {
    if core.storage().barrier().dr_role().mode != DrMode::Primary {
        return Ok(());
    }
    let Some(dr) = node.dr().filter(|dr| dr.is_fenced()) else {
        return Ok(());
    };
    let path = &request.path;
    if OPERATOR_PREFIXES.iter().any(|it| path.starts_with(it))
        || secondary::endpoint_access(request.operation, path) != SecondaryAccess::Disabled
    {
        return Ok(());
    }
    // A 503 that is not logged: every client gets one, and the node has logged the cause.
    let lifted = dr.wait_for_fence(request.deadline).await;
    lifted.map_err(ApiError::Overloaded)
}
