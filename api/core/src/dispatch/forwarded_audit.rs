//! Audits the requests that a node with `audit` stanzas forwards to the leader.
//!
//! The leader has every stored device, but it may have no stanza, or be of a version that ignores
//! stanzas. This node cannot know, so it always records what it forwards.

use std::sync::atomic::Ordering;

use strongroom_kit::AuthRequirement;

use super::{
    ApiRequest,
    audit_trail::{AuditSubject, AuditTrail},
    endpoint_properties,
    rate_limit::current_mounts,
};
use crate::{
    message::{error::ApiError, hsm_outage, response::HttpResponse},
    state::{core::Core, token::AuthenticatedCaller},
    sys::LocalNode,
};

/// Runs `send` between the request record and the response record, if this node must write them.
pub(crate) async fn audit_forwarding(
    node: &dyn LocalNode,
    core: &Core,
    request: &ApiRequest,
    send: impl Future<Output = Result<HttpResponse, ApiError>>,
) -> Result<HttpResponse, ApiError> {
    if core.audit().has_declared_devices() {
        Box::pin(send_with_records(node, core, request, send)).await
    } else {
        send.await
    }
}

async fn send_with_records(
    node: &dyn LocalNode,
    core: &Core,
    request: &ApiRequest,
    send: impl Future<Output = Result<HttpResponse, ApiError>>,
) -> Result<HttpResponse, ApiError> {
    let now_ms = node.now_ms();
    let mounts = current_mounts(core).await?;
    mounts.configure_audit(core.audit());
    let caller = known_caller(core, request, now_ms).await?;
    let mount = mounts.route(&request.path).map(|(mount, _)| &**mount);
    let endpoint = endpoint_properties(Some(core), request.operation, &request.path);
    let subject = AuditSubject {
        request,
        namespace: mounts.namespace_of(&request.path),
        mount,
        caller: caller.as_ref(),
        creates: false,
        is_login: endpoint.auth == AuthRequirement::None && mount.is_some_and(|it| it.is_auth()),
        now_ms,
        node,
    };
    let is_system_endpoint = subject.mount.is_some_and(|mount| mount.kind == "system");
    let Some(trail) = AuditTrail::for_execution(core, subject, is_system_endpoint) else {
        return send.await;
    };

    // During an election, a request is sent many times.
    let is_recorded = &request.shared.has_forwarding_record;
    if !is_recorded.load(Ordering::Relaxed) {
        trail.log_forwarded_request().await?;
        is_recorded.store(true, Ordering::Relaxed);
    }
    let outcome = send.await;
    match &outcome {
        Ok(response) => {
            let (status, body) = (response.status, &response.body);
            trail.log_forwarded_response(status, body).await?;
        }
        Err(ApiError::NotLeader | ApiError::NoLeader) => {}
        Err(error) => {
            // An audit error must not hide that the request may have been applied.
            let _ = trail.log_error(error).await;
        }
    }
    outcome
}

/// The caller as this node knows it. Only the leader decides whether the token is valid.
async fn known_caller(
    core: &Core,
    request: &ApiRequest,
    now_ms: u64,
) -> Result<Option<AuthenticatedCaller>, ApiError> {
    let Some(token) = &request.cached_token else {
        return Ok(None);
    };
    let policies = match core.effective_policies(token, now_ms).await {
        // That may be why the request is forwarded.
        Err(error) if hsm_outage::take_retryable_failure(&error) => None,
        policies => policies?,
    };
    Ok(policies.map(|effective_policies| AuthenticatedCaller {
        cached_token: token.clone(),
        effective_policies,
    }))
}
