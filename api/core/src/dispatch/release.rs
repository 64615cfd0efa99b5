//! Turns the unwrapping of a held request's token into that request, once it is approved.
//!
//! Invariants
//! - The released request passes every stage again, with the requester's token.
//! - It consumes the only [use](super::token_use) of the wrapping token, so it is executed once.
//! - It has the ID of the unwrap request, whose retry after a failover gets its response.

use std::{
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
};

use serde_json::{Map, Value};
use strongroom_kit::{Capabilities, Operation, Response, encoding};
use zeroize::Zeroizing;

use super::{
    ApiRequest,
    authorize::AuthorizedRequest,
    outcome::{FinalResponse, PipelineResponse, RequestOutcome},
    request::RequestApproval,
    route::RoutedRequest,
};
use crate::{
    audit,
    message::error::{ApiError, is_unauthenticated},
    state::{
        control_groups::{HeldRequest, HeldRequestSecrets},
        response_wrapping,
        token::TokenEntry,
    },
    storage::StorageError,
    sys::access::wrapping::invalid_wrapping_token,
};

/// The request that an unwrap request releases, or `None` if its token holds none.
pub(super) async fn approved_request(
    unwrap: &AuthorizedRequest<'_>,
) -> Result<Option<ApiRequest>, ApiError> {
    let routed = unwrap.routed;
    let RoutedRequest {
        core,
        request,
        mounts,
        ..
    } = *routed;
    let Some(token) = token_to_unwrap(unwrap) else {
        return Ok(None);
    };
    let found = core.tokens().lookup(core.storage(), token).await?;
    let Some(mut cached_token) = found.filter(|found| {
        found.entry.requester_id().is_some() && found.entry.namespace == *routed.namespace
    }) else {
        return Ok(None);
    };

    // A handler with side effects uses up the token first. Only a write conflict on this node lets
    // it run again. The retry after an unknown outcome is refused, and the outcome stays unknown.
    let has_used_token = request.shared.has_used_token.load(Ordering::Relaxed);
    if cached_token.entry.is_used_up() && has_used_token && !request.is_retry {
        cached_token = cached_token.before_use();
    }
    let holder = core.caller_for_token(cached_token, routed.now_ms).await?;
    let holder = holder.ok_or_else(invalid_wrapping_token)?;
    let entry = Arc::clone(&holder.cached_token.entry);
    let held = HeldRequest::load(core.storage(), mounts, &entry).await?;
    let held = held.ok_or_else(invalid_wrapping_token)?;
    let timeline = routed.node.snapshots().timeline();
    held.require_valid(mounts, &entry.path, timeline.as_deref())?;
    if !held.is_approved() {
        return Err(ApiError::bad_request("request needs further approval"));
    }

    let operation = parse_operation(&held.record.operation).ok_or_else(malformed)?;
    let secrets = read_secrets(routed, &entry).await?;
    let fields = serde_json::from_str::<Map<String, Value>>(secrets.fields.reveal());
    let client = secrets.client_address.parse::<IpAddr>();
    Ok(Some(ApiRequest {
        operation,
        path: entry.path.clone(),
        namespace_header_len: 0,
        moved_from: None,
        fields: fields.map_err(|_| malformed())?.into(),
        token: Some(Zeroizing::new(secrets.requester_token.reveal().to_owned())),
        authorization: None,
        cached_token: None,
        client: client.map_err(|_| malformed())?.into(),
        certificates: Arc::default(),
        approval: Some(Arc::new(RequestApproval {
            wrapping_token: Zeroizing::new(token.to_owned()),
            holder,
            approvers: held.approvers,
            wrap_ttl: secrets.wrap_ttl,
        })),
        ..request.clone()
    }))
}

/// `None` leaves the request to the endpoint's handler, which releases nothing.
fn token_to_unwrap<'a>(unwrap: &AuthorizedRequest<'a>) -> Option<&'a str> {
    let request = unwrap.routed.request;
    if request.operation != Operation::Write || request.wants_help || request.snapshot.is_some() {
        return None;
    }
    match request.fields.get("token") {
        Some(token) if !token.is_null() && token != "" => {
            let is_allowed = unwrap.capabilities()?.contains(Capabilities::UPDATE);
            is_allowed.then_some(encoding::trimmed(token.as_str()?))
        }
        Some(_) | None => request.token.as_ref().map(|token| token.as_str()),
    }
}

fn parse_operation(name: &str) -> Option<Operation> {
    let mut operations = Operation::ALL.into_iter();
    operations.find(|operation| audit::operation(*operation, name == "create") == name)
}

fn malformed() -> ApiError {
    StorageError::Malformed("held request").into()
}

async fn read_secrets(
    routed: &RoutedRequest<'_>,
    entry: &TokenEntry,
) -> Result<HeldRequestSecrets, ApiError> {
    let storage = routed.core.storage();
    let cubbyhole = routed
        .mounts
        .in_namespace(&entry.namespace)
        .get("cubbyhole/");
    let cubbyhole = cubbyhole.ok_or_else(invalid_wrapping_token)?;
    let path = response_wrapping::response_path(storage, cubbyhole, entry);
    let key = storage.stored_key(&path)?;
    let stored = storage.read_uncached(&path, &key, None).await?;
    Ok(stored
        .ok_or_else(invalid_wrapping_token)?
        .to_record("held request")?)
}

/// The outcome of the unwrap request. The released request has its own audit records, so this one's
/// response record only names the approvers.
pub(super) fn unwrap_outcome(
    released: &ApiRequest,
    result: Result<FinalResponse, ApiError>,
) -> Result<RequestOutcome, ApiError> {
    let final_response = match result {
        // Otherwise it would be reported as an invalid wrapping token.
        Err(error) if is_unauthenticated(&error) => {
            let reason = "permission denied: the requester's token or entity is no longer valid";
            return Err(ApiError::DeniedBecause(reason.to_owned()));
        }
        result => result?,
    };
    let approvers = released
        .approval
        .iter()
        .flat_map(|approval| &approval.approvers);
    let ids: Vec<_> = approvers
        .map(|approver| approver.entity.id.as_str())
        .collect();
    let note = format!("control group: approved by the entities {}", ids.join(", "));
    let audited = PipelineResponse {
        handler_response: Response::default().with_warning(note),
        issued_token: None,
        wrap_info: None,
    };
    Ok(RequestOutcome::Handled(audited, Some(final_response)))
}
