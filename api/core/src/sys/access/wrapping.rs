//! Response wrapping: a response that can be read exactly once.
//!
//! Any request can ask for wrapping with `X-Vault-Wrap-TTL`. The pipeline then stores the response
//! in the cubbyhole of a new token that can be used for nothing else. This module has the endpoints
//! for such tokens. Removing the response and revoking the token are one command.
//!
//! Here, `rewrap` moves a response to a new wrapping token, and `Envelope::None` makes `data` the
//! whole response body; neither concerns seal wrap.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    AuthRequirement, Capabilities, Data, Endpoint, Envelope, Failure, Operation, Response, Secret,
    UntypedParams, ZeroizingVec, read, write,
};
use zeroize::Zeroizing;

use crate::{
    ports::Precondition,
    state::{
        response_wrapping::{self, ResponseOrigin},
        token::{self, AuthenticatedCaller},
    },
    storage::Batch,
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("wrapping/wrap",   wrap,   "Wraps the request body in a response-wrapping token"),
        write("wrapping/unwrap", unwrap, "Returns a wrapped response and revokes its wrapping token").auth(AuthRequirement::AnyToken),
        write("wrapping/rewrap", rewrap, "Moves a wrapped response to a new wrapping token with the same TTL"),
        write("wrapping/lookup", lookup, "Returns the creation path, creation time and TTL of a wrapping token").auth(AuthRequirement::ValidIfPresent).read_only(),
        read ("wrapping/lookup", lookup, "Returns the creation path, creation time and TTL of a wrapping token").auth(AuthRequirement::ValidIfPresent),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct WrappingTokenRequest {
    /// The wrapping token. Defaults to the calling token.
    token: Secret,
}

async fn wrap(
    cx: SysContext<'_>,
    _: UntypedParams,
) -> Result<Data<serde_json::Map<String, serde_json::Value>>, Failure> {
    if cx.engine.wrap_ttl.is_none() {
        return Err(Failure::bad_request(
            "endpoint requires response wrapping to be used",
        ));
    }
    Ok(Data((**cx.request.fields).clone()))
}

/// The error for a token that wraps nothing, or was already unwrapped. It differs from "permission
/// denied" so that a client can tell that another party may have unwrapped the response first.
pub(crate) fn invalid_wrapping_token() -> Failure {
    Failure::bad_request("wrapping token is not valid or does not exist")
}

/// Whether the request unwraps, rewraps or looks up a wrapping token and has a client token, which
/// may be that wrapping token.
pub(crate) fn presents_wrapping_token<B>(request: &http::Request<B>) -> bool {
    let is_wrapping_endpoint = |(folder, name): (&str, &str)| {
        matches!(name, "unwrap" | "rewrap" | "lookup") && folder.ends_with("/sys/wrapping")
    };
    request
        .uri()
        .path()
        .rsplit_once('/')
        .is_some_and(is_wrapping_endpoint)
        && crate::message::fields::client_token(request.headers()).is_some()
}

/// The wrapping token that the request refers to: the `token` field, or else the calling token.
/// This does not authorize anything: the pipeline does so for a rewrap, [`unwrap`] does so itself,
/// and a lookup needs only the wrapping token.
async fn resolve_wrapping_token(
    cx: SysContext<'_>,
    params: &WrappingTokenRequest,
) -> Result<AuthenticatedCaller, Failure> {
    let own_token = cx.engine.token.as_ref().map_or("", |token| token.as_str());
    let token = match params.token.reveal() {
        "" => own_token,
        token => token,
    };
    let wrapping_token = cx.engine.caller_for_token(token, cx.request.now_ms).await?;
    let is_wrapping = |wrapping_token: &AuthenticatedCaller| {
        response_wrapping::is_wrapping_token(&wrapping_token.cached_token.entry)
    };
    wrapping_token
        .filter(is_wrapping)
        .ok_or_else(invalid_wrapping_token)
}

/// Returns the response in the token's cubbyhole. The request's command deletes it and revokes the
/// token.
async fn take_wrapped_response(
    cx: SysContext<'_>,
    wrapping_token: &AuthenticatedCaller,
) -> Result<ZeroizingVec, Failure> {
    // The pipeline unwraps such a token itself. A new one would outlive the control group's TTL.
    if wrapping_token.cached_token.entry.requester_id().is_some() {
        return Err(Failure::bad_request(
            "the wrapping token of a control group request cannot be rewrapped",
        ));
    }
    let core = cx.engine.core()?;
    let storage = core.storage();
    let mounts = core.mounts().current(storage).await?;
    let cubbyhole = mounts
        .in_namespace(&cx.engine.namespace)
        .get("cubbyhole/")
        .ok_or_else(invalid_wrapping_token)?;

    let cached_token = &wrapping_token.cached_token;
    let path = response_wrapping::response_path(storage, cubbyhole, &cached_token.entry);
    let origin =
        ResponseOrigin::for_wrapped_response(storage, &mounts, &cached_token.entry, &path).await?;
    let key = storage.stored_key(&path)?;
    let stored = storage.read_uncached(&path, &key, None).await?;
    let stored = stored.ok_or_else(invalid_wrapping_token)?;
    cx.engine.shared.reserve_value(stored.value.len())?;
    let wrapped: response_wrapping::WrappedResponseRecord =
        strongroom_kit::record::decode(&stored.value).map_err(|_| {
            Failure::Internal("the stored wrapped response is malformed".to_owned())
        })?;

    let mut batch = Batch::default();
    // Only one request can get the response, and none after the token was revoked.
    batch.check(&path, Precondition::ModIndex(stored.mod_index));
    if let Some(key) = &cached_token.stored_key {
        batch.check_stored(key.to_vec(), Precondition::ModIndex(cached_token.mod_index));
    }
    batch.delete(path);
    if token::revoke(storage, &cached_token.id, &cached_token.entry, &mut batch).await? {
        cx.engine.mark_policies_changed();
    }

    cx.engine.commit_with_response(batch);
    cx.engine.set_response_origin(origin);
    Ok(Zeroizing::new(
        wrapped.response.reveal().as_bytes().to_vec(),
    ))
}

async fn unwrap(cx: SysContext<'_>, params: WrappingTokenRequest) -> Result<Response, Failure> {
    // A wrapping token may unwrap itself. To unwrap another one, the caller's policies must allow
    // the request.
    let required = Capabilities::for_operation(Operation::Write);
    let is_allowed = cx
        .request
        .rights
        .is_some_and(|capabilities| capabilities.contains(required));
    if !params.token.reveal().is_empty() && !is_allowed {
        return Err(Failure::permission_denied());
    }
    let wrapping_token = resolve_wrapping_token(cx, &params).await?;
    Ok(Response {
        data: Some(take_wrapped_response(cx, &wrapping_token).await?),
        envelope: Envelope::None,
        ..Response::default()
    })
}

async fn rewrap(cx: SysContext<'_>, params: WrappingTokenRequest) -> Result<Response, Failure> {
    let wrapping_token = resolve_wrapping_token(cx, &params).await?;
    let entry = &wrapping_token.cached_token.entry;
    let response_body = take_wrapped_response(cx, &wrapping_token).await?;
    cx.engine
        .set_rewrapped(response_body, entry.path.clone(), entry.creation_ttl);
    Ok(Response::default())
}

/// The properties of a wrapping token.
#[derive(Serialize, JsonSchema)]
struct WrappingLookupResponse {
    /// The path of the request whose response was wrapped.
    creation_path: String,
    /// When the wrapping token was created, in RFC 3339 format.
    creation_time: Option<String>,
    /// The TTL of the wrapping token at creation, in seconds.
    creation_ttl: u64,
}

async fn lookup(
    cx: SysContext<'_>,
    params: WrappingTokenRequest,
) -> Result<Data<WrappingLookupResponse>, Failure> {
    let wrapping_token = resolve_wrapping_token(cx, &params).await?;
    let entry = &wrapping_token.cached_token.entry;
    Ok(Data(WrappingLookupResponse {
        creation_path: cx.engine.original_namespace.display_path(&entry.path),
        creation_time: token::format_timestamp(entry.issued_ms),
        creation_ttl: entry.creation_ttl,
    }))
}
