//! Reroutes a request that needs this node's unavailable HSM, so that a node with a working HSM
//! executes it.
//!
//! The request ends here with `NotLeader`, and takes the path of any write: a follower forwards it,
//! and a leader transfers leadership first. Its ID, its token use and its audit records are
//! therefore treated as in any other change of leader.
//!
//! Invariants
//! - A request that may have changed an external system is not rerouted, and neither is one about
//!   this node ([`is_node_local`]).
//! - A leader that no node can replace returns the HSM's error, so no request is rerouted in a
//!   loop.

use strongroom_kit::Row;

pub(crate) use super::node_local::is_node_local;
use super::{
    ApiRequest,
    authorize::{AuthorizedRequest, ResponseSource},
};
use crate::{
    message::{error::ApiError, hsm_outage},
    ports::{NodeRole, SealFailover},
    sys::LocalNode,
};

/// Reroutes the request before its audit record is written, if it is likely to fail for lack of the
/// HSM.
pub(super) async fn reroute_if_hsm_may_fail(
    authorized: &AuthorizedRequest<'_>,
) -> Result<(), ApiError> {
    let ResponseSource::Handler(target) = authorized.source else {
        return Ok(());
    };
    let Some(row) = target.row else {
        return Ok(());
    };

    let node = &**authorized.routed.node;
    let request = authorized.routed.request;
    let is_seal_wrapped = !target.mount.was_never_seal_wrapped();
    let needs_hsm =
        is_seal_wrapped && !(row.only_reads && target.mount.data_layer().may_be_cached());
    // A failure after an external system was changed cannot be retried, so the HSM is tested before
    // such a request even if no outage is known.
    let may_fail_without_hsm = (needs_hsm && changes_external_system(row))
        || ((needs_hsm || !row.is_idempotent()) && node.has_lost_seal());
    if !may_fail_without_hsm || is_node_local(request.operation, &request.path, &request.headers) {
        return Ok(());
    }

    if Box::pin(defer_to_node_with_hsm(node, request)).await == SealFailover::OtherLeader {
        hsm_outage::mark_rerouted();
        return Err(ApiError::NotLeader);
    }
    Ok(())
}

/// Forbids a retry if the handler may have had side effects. `has_progressed` means that the
/// handler has succeeded, or has made the early commit that precedes a change to an external
/// system.
pub(super) fn record_side_effects(row: &Row, has_progressed: bool) {
    if !row.is_idempotent() || (changes_external_system(row) && has_progressed) {
        hsm_outage::forbid_retry();
    }
}

/// Returns `NotLeader` in place of `error` if the HSM has caused it and another attempt can
/// succeed.
pub(crate) async fn reroute_on_hsm_error(
    node: &dyn LocalNode,
    request: &ApiRequest,
    error: ApiError,
) -> ApiError {
    if !hsm_outage::take_retryable_failure(&error)
        || is_node_local(request.operation, &request.path, &request.headers)
    {
        return error;
    }
    match Box::pin(defer_to_node_with_hsm(node, request)).await {
        SealFailover::Impossible => error,
        // The outage may have just ended. A second failure has another cause, such as a missing
        // key.
        SealFailover::SealWorks if hsm_outage::was_rerouted() => error,
        SealFailover::SealWorks | SealFailover::OtherLeader => {
            hsm_outage::mark_rerouted();
            ApiError::NotLeader
        }
    }
}

/// Whether the endpoint changes an external system. Excludes the rotation of an engine's key, whose
/// row also has `changes_other_system`, but which has no effect outside its transaction.
fn changes_external_system(row: &Row) -> bool {
    row.changes_other_system && row.has_effects
}

async fn defer_to_node_with_hsm(node: &dyn LocalNode, request: &ApiRequest) -> SealFailover {
    match node.role() {
        NodeRole::Leader => node.fail_over_seal(request.deadline).await,
        NodeRole::Follower { .. } | NodeRole::NoLeader => SealFailover::OtherLeader,
    }
}
