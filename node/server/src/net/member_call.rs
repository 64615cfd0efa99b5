//! Calls from one member to another that need no token: JSON over the connection that forwards
//! requests.
//!
//! Invariants
//! - Only members can call: the cluster port requires mutual TLS, and a client's request is
//!   forwarded only if it has an API path, so never with [`PATH_PREFIX`].
//! - A member that runs version 0.1.0 responds to every call with 404, without any effect.

use std::{borrow::Borrow, marker::PhantomData, sync::Arc, time::Instant};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use serde::{Serialize, de::DeserializeOwned};
use strongroom_base::errors::format_chain;
use strongroom_core::{HttpResponseBody, ports::ForwardError};
use strongroom_raft::RaftId;

use super::forward::Forwarder;

const PATH_PREFIX: &str = "/member/";
const MAX_REQUEST_BYTES: usize = 8 << 20;

/// A call, with the types of its request and its response.
pub(crate) struct MemberCall<Req, Resp> {
    name: &'static str,
    types: PhantomData<fn(Req) -> Resp>,
}

impl<Req, Resp> MemberCall<Req, Resp> {
    /// `name` is sent to members that may run another release, so it must never change.
    pub(crate) const fn new(name: &'static str) -> Self {
        Self {
            name,
            types: PhantomData,
        }
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MemberCallError {
    /// The member does not know this call.
    #[error("it runs an older version")]
    Unsupported,
    /// The member is unreachable, or the call failed there.
    #[error("{0}")]
    Failed(String),
}

/// Takes the name and the JSON body of a call, and returns the JSON response.
pub(crate) type MemberCallHandler = Arc<
    dyn Fn(String, Bytes) -> BoxFuture<'static, Result<Vec<u8>, MemberCallError>> + Send + Sync,
>;

/// Sends `call` to the member with this Raft ID.
pub(crate) async fn send<Req: Borrow<Body>, Resp: DeserializeOwned, Body: Serialize + ?Sized>(
    forwarder: &Forwarder,
    member: RaftId,
    call: &MemberCall<Req, Resp>,
    request: &Body,
    deadline: Instant,
) -> Result<Resp, MemberCallError> {
    let body = serde_json::to_vec(request).map_err(call_error)?;
    let request = Request::post(format!("{PATH_PREFIX}{}", call.name)).body(Bytes::from(body));
    let response = forwarder.send_to_member(member, request.map_err(call_error)?, deadline);
    let response = response.await.map_err(send_error)?;
    match response.status() {
        StatusCode::OK => serde_json::from_slice(response.body()).map_err(call_error),
        StatusCode::NOT_FOUND => Err(MemberCallError::Unsupported),
        _ => Err(MemberCallError::Failed(
            String::from_utf8_lossy(response.body()).trim().to_owned(),
        )),
    }
}

/// A call that this node has received. It is offered to each handler in turn.
pub(crate) struct ReceivedCall<'a> {
    name: &'a str,
    body: &'a [u8],
    /// The JSON response, or [`MemberCallError::Unsupported`] until a handler has run.
    pub(crate) outcome: Result<Vec<u8>, MemberCallError>,
}

impl<'a> ReceivedCall<'a> {
    pub(crate) fn new(name: &'a str, body: &'a [u8]) -> Self {
        Self {
            name,
            body,
            outcome: Err(MemberCallError::Unsupported),
        }
    }

    /// Runs `handle` if this is `call`.
    pub(crate) async fn on<Req: DeserializeOwned, Resp: Serialize, F: Future<Output = Resp>>(
        &mut self,
        call: &MemberCall<Req, Resp>,
        handle: impl FnOnce(Req) -> F,
    ) {
        self.try_on(call, |request| handle(request).map(Ok::<_, !>))
            .await;
    }

    /// Like [`Self::on`], for a handler that can fail. The caller receives the error as text.
    pub(crate) async fn try_on<Req: DeserializeOwned, Resp: Serialize, E, F>(
        &mut self,
        call: &MemberCall<Req, Resp>,
        handle: impl FnOnce(Req) -> F,
    ) where
        E: Into<Box<dyn std::error::Error>>,
        F: Future<Output = Result<Resp, E>>,
    {
        if self.name != call.name {
            return;
        }
        self.outcome = match serde_json::from_slice(self.body) {
            Ok(request) => match handle(request).await {
                Ok(response) => serde_json::to_vec(&response).map_err(call_error),
                Err(error) => Err(MemberCallError::Failed(format_chain(&*error.into()))),
            },
            Err(error) => Err(call_error(error)),
        };
    }
}

/// The name of the call, if `request` is a member call.
pub(super) fn call_name<B>(request: &Request<B>) -> Option<String> {
    let name = request.uri().path().strip_prefix(PATH_PREFIX)?;
    Some(name.to_owned())
}

/// Runs `handler` for the call `name`, and builds the HTTP response.
pub(super) async fn respond(
    handler: &MemberCallHandler,
    name: String,
    body: Incoming,
) -> Response<HttpResponseBody> {
    let outcome = match Limited::new(body, MAX_REQUEST_BYTES).collect().await {
        Ok(body) => handler(name, body.to_bytes()).await,
        Err(error) => Err(MemberCallError::Failed(error.to_string())),
    };
    let (status, body) = match outcome {
        Ok(json) => (StatusCode::OK, json),
        Err(MemberCallError::Unsupported) => (StatusCode::NOT_FOUND, Vec::new()),
        Err(MemberCallError::Failed(reason)) => {
            (StatusCode::SERVICE_UNAVAILABLE, reason.into_bytes())
        }
    };
    let mut response = Response::new(HttpResponseBody::Whole(Full::new(body.into())));
    *response.status_mut() = status;
    response
}

/// The messages of `ForwardError` name the leader, which the member need not be.
fn send_error(error: ForwardError) -> MemberCallError {
    MemberCallError::Failed(match error {
        ForwardError::NoLeader => "no leader".to_owned(),
        ForwardError::NotSent(reason) => format!("it could not be reached: {reason}"),
        ForwardError::Unknown(reason) => {
            format!("the connection broke after the request was sent: {reason}")
        }
    })
}

fn call_error(error: impl std::error::Error + 'static) -> MemberCallError {
    MemberCallError::Failed(format_chain(&error))
}
