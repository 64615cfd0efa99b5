//! Turns the completion of an approved request, or the unwrapping of its token, into that request.
//!
//! Invariants
//! - The released request passes every stage again, with a token of the requester.
//! - It consumes the only [use](super::token_use) of the wrapping token, so it is executed once.
//! - It has the ID of the releasing request, whose retry after a failover gets its response.

use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
};

use serde_json::Value;
use strongroom_kit::{Capabilities, Operation, Response, encoding};
use strongroom_responses::phrases::APPROVAL_PENDING;
use zeroize::Zeroizing;

use super::{
    ApiRequest,
    authorize::AuthorizedRequest,
    outcome::{FinalResponse, PipelineResponse, RequestOutcome},
    replay,
    request::RequestApproval,
    route::RoutedRequest,
};
use crate::{
    message::error::{ApiError, is_unauthenticated},
    state::{
        control_groups::{self, HeldRequest, HeldRequestSecrets, enabled_identity},
        token::CachedToken,
    },
    sys::access::{
        control_groups::{invalid_accessor, is_denied},
        wrapping::invalid_wrapping_token,
    },
};

/// The request that `releasing` releases. `None` leaves it to the endpoint's handler.
pub(super) async fn approved_request(
    releasing: &AuthorizedRequest<'_>,
) -> Result<Option<ApiRequest>, ApiError> {
    let routed = releasing.routed;
    let RoutedRequest {
        core,
        request,
        mounts,
        ..
    } = *routed;
    let (Some(caller), Some(mut cached_token)) =
        (releasing.caller, token_to_release(releasing).await?)
    else {
        return Ok(None);
    };
    let is_unwrap = replay::is_unwrap(routed);
    let not_found = if is_unwrap {
        invalid_wrapping_token
    } else {
        invalid_accessor
    };

    // A handler with side effects uses up the token first. Only a write conflict on this node lets
    // it run again. The retry after an unknown outcome is refused, and the outcome stays unknown.
    let has_used_token = request.shared.has_used_token.load(Ordering::Relaxed);
    if cached_token.entry.is_used_up() && has_used_token && !request.is_retry {
        cached_token = cached_token.before_use();
    }
    let holder = core.caller_for_token(cached_token, routed.now_ms).await?;
    let holder = holder.ok_or_else(not_found)?;
    let entry = Arc::clone(&holder.cached_token.entry);
    let held = HeldRequest::load(core.storage(), mounts, &entry).await?;
    let held = held.ok_or_else(not_found)?;

    let caller = &caller.cached_token.entry;
    let identity =
        enabled_identity(core.storage(), mounts, &caller.namespace, &caller.entity_id).await?;
    let is_requester = caller.namespace == entry.namespace
        && identity.is_some_and(|identity| held.is_requested_by(&identity));
    if !is_unwrap && !is_requester {
        return Ok(None);
    }
    let timeline = routed.node.snapshots().timeline();
    held.require_valid(mounts, &entry.path, timeline.as_deref())?;
    if !held.is_approved() {
        return Err(ApiError::bad_request(APPROVAL_PENDING));
    }

    let secrets = HeldRequestSecrets::read(core.storage(), mounts, &entry).await?;
    let secrets = secrets.ok_or_else(not_found)?;
    let mut audited = Box::new(held.to_audit(&entry));
    audited.completed_by = match caller.entity_id.as_str() {
        "" => "wrapping-token".to_owned(),
        id => id.to_owned(),
    };
    let mut released = ApiRequest {
        operation: held.record.parse_operation()?,
        path: entry.path.clone(),
        namespace_header_len: 0,
        moved_from: None,
        fields: secrets.parse_fields()?,
        authorization: None,
        cached_token: None,
        certificates: Arc::default(),
        approval: Some(Arc::new(RequestApproval {
            holder,
            approvers: held.approvers,
            creates: held.record.creates(),
            audited,
            wrap_ttl: secrets.wrap_ttl,
        })),
        ..request.clone()
    };

    // Unwrapping acts with the token that made the request, unless that is no longer valid and the
    // requester presents a new one.
    let original = secrets.requester_token.reveal();
    if is_unwrap
        && (!is_requester
            || core
                .authenticate_token(original, routed.now_ms)
                .await?
                .is_some())
    {
        let client = secrets.client_address.parse::<IpAddr>();
        released.client = client.map_err(|_| control_groups::malformed())?.into();
        released.token = Some(Zeroizing::new(original.to_owned()));
    }
    Ok(Some(released))
}

/// The wrapping token of the held request, if the caller's policies let it name that.
async fn token_to_release(
    releasing: &AuthorizedRequest<'_>,
) -> Result<Option<CachedToken>, ApiError> {
    let routed = releasing.routed;
    let RoutedRequest {
        core,
        request,
        namespace,
        ..
    } = *routed;
    if request.operation != Operation::Write || request.wants_help || request.snapshot.is_some() {
        return Ok(None);
    }
    if !replay::is_unwrap(routed) {
        let caller = releasing.caller.ok_or(ApiError::Denied)?;
        if is_denied(caller, namespace, "complete", Operation::Write) {
            return Ok(None);
        }
        return token_named_by_accessor(releasing).await;
    }
    let Some(token) = token_to_unwrap(releasing) else {
        return Ok(None);
    };
    let found = core.tokens().lookup(core.storage(), token).await?;
    Ok(found.filter(|found| {
        found.entry.requester_id().is_some() && found.entry.namespace == *namespace
    }))
}

/// The wrapping token of the held request that the field `accessor` names.
pub(super) async fn token_named_by_accessor(
    authorized: &AuthorizedRequest<'_>,
) -> Result<Option<CachedToken>, ApiError> {
    let routed = authorized.routed;
    let accessor = routed
        .request
        .fields
        .get("accessor")
        .and_then(Value::as_str);
    let Some((caller, accessor)) = authorized.caller.zip(accessor) else {
        return Ok(None);
    };
    control_groups::find_wrapping_token(
        routed.core.storage(),
        routed.namespace,
        &caller.cached_token.entry.namespace,
        encoding::trimmed(accessor),
    )
    .await
}

fn token_to_unwrap<'a>(unwrap: &AuthorizedRequest<'a>) -> Option<&'a str> {
    let request = unwrap.routed.request;
    match request.fields.get("token") {
        Some(token) if !token.is_null() && token != "" => {
            let is_allowed = unwrap.capabilities()?.contains(Capabilities::UPDATE);
            is_allowed.then_some(encoding::trimmed(token.as_str()?))
        }
        Some(_) | None => request.token.as_ref().map(|token| token.as_str()),
    }
}

/// The outcome of the releasing request. The released request has its own audit records, so this
/// one's response record has no data.
pub(super) fn outcome(
    released: &ApiRequest,
    result: Result<FinalResponse, ApiError>,
) -> Result<RequestOutcome, ApiError> {
    let final_response = match result {
        // Otherwise it would be reported as an invalid wrapping token.
        Err(error) if is_unauthenticated(&error) => {
            let reason = "permission denied: the requester's token or entity is no longer valid; \
                          the requester can log in again and use sys/control-group/complete";
            return Err(ApiError::DeniedBecause(reason.to_owned()));
        }
        result => result?,
    };
    let approval = released.approval.as_ref();
    let audited = PipelineResponse {
        handler_response: Response::default(),
        control_group: approval.map(|approval| approval.audited.clone()),
        key_holders: Vec::new(),
        issued_token: None,
        wrap_info: None,
    };
    Ok(RequestOutcome::Handled(audited, Some(final_response)))
}
