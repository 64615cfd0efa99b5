//! The request pipeline: route → authenticate → authorize → audit → handle → commit.
//!
//! Each stage takes the type that the one before it returns, and only that stage can construct it.
//! So a handler, a snapshot stream or a replayed response cannot be reached without passing every
//! earlier stage, and its response passes through [`AuditedRequest::finish`]. Four things bypass
//! the stages: the endpoints that work on a sealed node ([`serve_node_local`]), metrics on a
//! listener that serves them without a token, a restore into a node that has no cluster, and what
//! a KMIP listener [reads for itself](crate::http::LocalKmipMount).
//!
//! A request that a [control group](control_group) must approve is [held](hold) instead of handled.
//! Completing or unwrapping it [releases](release) it into the pipeline again.
//!
//! A request that is executed again under its ID, after a conflict or a change of leader, makes
//! several *attempts*. A *replay* returns the response that an earlier attempt has committed.
//!
//! Invariants
//! - What the handler wrote to its transaction, an issued token and a wrapped response are one
//!   command, which is applied only if nothing that the transaction read has changed. Other
//!   commands can come before it: a use of the token, an [early
//!   commit](crate::state::leases::EarlyCommit) before an external system is changed, and those of
//!   `sys/` handlers that work in steps.
//! - The response is committed with the command, unless it is too long, so a retry gets the same
//!   one. A stored copy has the encryption layer of its [`origin`], unless it is only metadata.
//!   The empty response of an engine's write that read nothing is not stored, unless the command
//!   also counts a use of the token.
//! - A use of the caller's token is in that command, or is committed before the handler runs if the
//!   handler has other effects.
//! - With audit devices, no handler starts before a device has written the request record, and no
//!   response is sent before one has written the response record. The exceptions: a read without
//!   side effects may run while its request record is being written; `sys/metrics` is served even
//!   without records; requests without a valid token that change nothing are recorded only within a
//!   budget; a refusal by a rate limit quota is recorded only if that is configured; and a failure
//!   before the audit stage, such as overload or a failed read, has no record. A node without
//!   devices uses those of another node, if any has one.
//! - The writes of an external [`plugin`] are not part of that command: it commits each by itself.
//! - A command prepared on a follower is also conditional on the token, the mount table, the
//!   policies and every other value that was read.
//! - A DR secondary executes and replays only what [`secondary`] lists, and a fenced primary only
//!   what [`fence`] lists.
//!
//! A future is as large as its largest branch, so branches that most requests do not take are
//! boxed. A box that most requests need is made by `box_in_place`, which avoids copying the future.

mod audit;
mod audit_trail;
mod authenticate;
mod authorize;
mod command;
mod commit;
mod conditional;
mod context;
mod control_group;
mod control_group_audit;
pub(crate) mod failover;
mod fence;
mod forwarded_audit;
mod handle;
mod hold;
mod import;
mod kmip;
mod loaded_snapshot;
mod login;
mod namespace_boundary;
mod node_local;
mod origin;
mod outcome;
mod plugin;
mod rate_limit;
mod release;
mod replay;
mod request;
mod request_metrics;
mod route;
pub(crate) mod secondary;
mod self_init;
mod synchronous;
mod token_use;
mod unknown_fields;
mod wrap;

use std::{sync::Arc, time::Instant};

use futures_util::future::BoxFuture;

use self::{
    audit::AuditedRequest,
    authenticate::authenticate,
    authorize::{AuthorizationDecision, ResponseSource, authorize},
    handle::Execution,
    outcome::RequestOutcome,
    route::RouteTarget,
    token_use::TokenUse,
};
pub(crate) use self::{
    context::serve_node_local,
    forwarded_audit::audit_forwarding,
    kmip::KMIP_MOUNT_TYPE,
    loaded_snapshot::unsupported_error as snapshot_unsupported_error,
    namespace_boundary::root_only_error,
    outcome::{FinalResponse, Replay},
    plugin::was_executed_by_plugin,
    rate_limit::enforce_rate_limit,
    request::{ApiRequest, DispatchMode, READ_SNAPSHOT_ID, RECOVER_SNAPSHOT_ID, SnapshotAccess},
    route::{EndpointProperties, endpoint_properties, leaves_namespace},
};
use crate::{message::error::ApiError, state::core::Core, sys::LocalNode};

/// Takes a request through all stages on this node.
///
/// # Errors
/// `NotLeader` and `Overtaken` (a write conflict) mean that this attempt's command has changed
/// nothing, and that the request is to be executed again.
pub(crate) async fn execute(
    node: &Arc<dyn LocalNode>,
    core: &Arc<Core>,
    request: &ApiRequest,
    mode: DispatchMode<'_>,
) -> Result<FinalResponse, ApiError> {
    let fence_refusal = fence::check(&**node, core, request).await.err();
    let mode = match (&fence_refusal, mode) {
        (None, _) => mode,
        // The leader decides again, and audits its refusal.
        (Some(_), DispatchMode::PrepareOnFollower) => return Err(ApiError::NotLeader),
        (Some(error), _) => DispatchMode::Reject(error),
    };
    let on_secondary = secondary::is_dr_secondary(core, request).await?;
    let resolved = route::resolve(core, request, on_secondary).await?;
    let routed = resolved.route(node, core, request, mode)?;
    plugin::admit(&routed)?;
    request_metrics::record_routed(&routed);

    let timer_guard = request_metrics::CHECK_TOKEN.start();
    let authenticated = authenticate(&routed).await?;
    let decision = authorize(&authenticated).await?;
    drop(timer_guard);
    let authorized = match decision {
        AuthorizationDecision::Allowed(authorized) => authorized,
        AuthorizationDecision::Refused(refused) => {
            return Box::pin(audit::log_refusal(refused)).await;
        }
    };

    failover::reroute_if_hsm_may_fail(&authorized).await?;
    let audited = audit::log_request(&authorized).await?;
    let mut outcome = match authorized.source {
        ResponseSource::Handler(target) if replay::may_release(&routed) => {
            release_or_handle(&audited, target).await
        }
        ResponseSource::Handler(target) => handle_and_commit(&audited, target).await,
        ResponseSource::Hold(target) => Box::pin(hold_and_commit(&audited, target)).await,
        ResponseSource::Replay(replay) => replay.outcome(),
    };
    if let Ok(RequestOutcome::Replayed(FinalResponse { index, .. })) = outcome {
        let released = Box::pin(synchronous::await_replayed(&routed, index)).await;
        outcome = released.and(outcome);
    }
    if !authorized.unmet_factors.is_empty() {
        outcome =
            outcome.and_then(|outcome| control_group::refuse_unapproved_replay(&routed, outcome));
    }
    // Rerouted before the response record, which is left to the node that executes the request.
    let outcome = match outcome {
        Err(error) => Err(failover::reroute_on_hsm_error(&**node, request, error).await),
        Ok(outcome) => Ok(outcome),
    };
    audited.finish(outcome).await
}

/// Executes the held request that is completed or unwrapped, or else the endpoint's handler. The
/// future's type is erased because it is recursive.
fn release_or_handle<'a>(
    audited: &'a AuditedRequest<'a>,
    target: RouteTarget<'a>,
) -> BoxFuture<'a, Result<RequestOutcome, ApiError>> {
    Box::pin(async move {
        let Some(released) = release::approved_request(audited.authorized).await? else {
            return handle_and_commit(audited, target).await;
        };
        let routed = audited.authorized.routed;
        let core = routed.core;
        let endpoint = endpoint_properties(Some(core), released.operation, &released.path);
        let _permit = if endpoint.changes_mounts {
            Some(core.mounts().acquire_change_permit().await)
        } else {
            None
        };
        let result = Box::pin(execute(routed.node, core, &released, DispatchMode::Execute)).await;
        release::outcome(&released, result)
    })
}

async fn hold_and_commit(
    audited: &AuditedRequest<'_>,
    target: RouteTarget<'_>,
) -> Result<RequestOutcome, ApiError> {
    let authorized = audited.authorized;
    let token_use = TokenUse::in_request_command(authorized.routed, authorized.caller);
    let execution = Execution::new(audited, target, &token_use, None);
    match execution.hold(authorized).await {
        Ok(held) => execution.commit(held).await,
        Err(error) => execution.refuse(error).await,
    }
}

/// The handle and commit stages.
async fn handle_and_commit(
    audited: &AuditedRequest<'_>,
    target: RouteTarget<'_>,
) -> Result<RequestOutcome, ApiError> {
    let started_at = Instant::now();
    let authorized = audited.authorized;
    let token_use = TokenUse::begin(authorized.routed, authorized.caller, target).await?;
    let read_set_storage = handle::storage_with_read_set(audited)?;
    let execution = Execution::new(audited, target, &token_use, read_set_storage.as_ref());

    let mut issue_started_at = started_at;
    let handled = fence::guard(authorized.routed, std::pin::pin!(execution.handle())).await;
    if let Some(row) = target.row {
        failover::record_side_effects(
            row,
            handled.is_ok() || execution.early_commit.has_committed(),
        );
    }

    let outcome = match handled {
        Ok(handled) => {
            // The metric of token creation excludes the time that an auth method takes to check
            // credentials.
            if target.mount.is_auth() {
                issue_started_at = Instant::now();
            }
            execution.commit(handled).await
        }
        Err(error) => Box::pin(execution.refuse(error)).await,
    };
    let outcome = match outcome {
        Err(error @ (ApiError::Refused(_) | ApiError::Unavailable(_)))
            if target.mount.dr_synchronous =>
        {
            Box::pin(execution.retry_without_rotation(error)).await
        }
        outcome => outcome,
    };

    let routed = authorized.routed;
    request_metrics::record_execution(
        routed,
        target,
        authorized.creates,
        &outcome,
        started_at,
        issue_started_at,
    );

    if outcome.as_ref().is_ok_and(RequestOutcome::has_lease) {
        plugin::confirm_lease(routed.request);
    } else if execution.early_commit.revoke_provisional_lease().await {
        routed.core.request_sweep();
    }

    if token_use.took_last_use()
        && let Some(replay_record) = commit::last_use_replay_record(routed, &outcome)
    {
        Box::pin(token_use.remove_token(routed, &replay_record)).await;
    }
    outcome
}
