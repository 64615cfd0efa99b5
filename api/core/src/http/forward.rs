//! Sends a whole request to the leader.

use std::time::Instant;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};

use super::{HttpServer, certificate, request, timeouts::leader_wait_deadline};
use crate::{
    dispatch::{ApiRequest, audit_forwarding},
    message::{
        error::{ApiError, is_retryable_status},
        headers::{CLIENT_CHOSEN_ID, NOT_LEADER, NOTHING_DONE},
        response::HttpResponse,
    },
    ports::{ForwardError, NodeRole, RequestId},
    state::core::Core,
};

impl HttpServer {
    /// Forwards a read that this node would have to wait for, and returns the leader's response.
    ///
    /// # Errors
    /// `OutcomeUnknown` if the request may have written something there. Any other error means that
    /// there is no usable response, that this node leads, or that its audit devices have failed.
    pub(super) async fn read_at_leader(
        &self,
        core: &Core,
        request: &ApiRequest,
        body: &Bytes,
    ) -> Result<HttpResponse, ApiError> {
        if request.no_forwarding || !matches!(self.node.role(), NodeRole::Follower { .. }) {
            return Err(ApiError::NotLeader);
        }
        // If it writes something there and the response is lost, a retry must be recognized as the
        // same request.
        let encode_id = RequestId::to_forwarded;
        let response = self
            .forward(
                core,
                request,
                body,
                encode_id,
                leader_wait_deadline(request.deadline),
            )
            .await?;
        // The leader is temporarily unable to serve the read, so this node serves it after catching
        // up.
        if is_retryable_status(response.status) {
            return Err(ApiError::NotLeader);
        }
        Ok(response)
    }

    /// Sends the request to the leader, with its ID formatted by `encode_id`. After `NotLeader` or
    /// `NoLeader`, nothing was written.
    pub(super) async fn forward(
        &self,
        core: &Core,
        request: &ApiRequest,
        body: &Bytes,
        encode_id: fn(&RequestId) -> String,
        deadline: Instant,
    ) -> Result<HttpResponse, ApiError> {
        let mut headers = request.headers.clone();
        headers.insert(
            request::REQUEST_ID,
            header_value(&encode_id(&request.request_id))?,
        );
        headers.remove(&CLIENT_CHOSEN_ID);
        if request.has_client_request_id {
            let attempt = if request.is_retry { "retry" } else { "first" };
            headers.insert(&CLIENT_CHOSEN_ID, HeaderValue::from_static(attempt));
        }
        request.client.encode(&mut headers)?;
        certificate::add_forwarding_header(&request.certificates, &mut headers)?;
        let mut forwarded = Request::new(body.clone());
        *forwarded.method_mut() = request.shared.method.clone();
        *forwarded.uri_mut() = request.shared.uri.clone();
        *forwarded.headers_mut() = headers;
        let send = async { from_leader_response(self.node.forward(forwarded, deadline).await) };
        audit_forwarding(&*self.node, core, request, send).await
    }
}

/// Converts the outcome of forwarding to a response or an error. After `NotLeader` or `NoLeader`,
/// nothing was written.
pub(super) fn from_leader_response(
    outcome: Result<Response<Bytes>, ForwardError>,
) -> Result<HttpResponse, ApiError> {
    match outcome {
        Ok(response) => {
            let (head, body) = response.into_parts();
            match head.headers.get(&NOT_LEADER) {
                None => {}
                Some(outcome) if outcome == NOTHING_DONE => return Err(ApiError::NotLeader),
                Some(_) => return Err(ApiError::OutcomeUnknown),
            }
            let mut headers = head.headers;
            headers.remove(header::CONTENT_LENGTH);
            headers.remove(header::DATE);
            Ok(HttpResponse {
                status: head.status,
                headers,
                body,
                stream: None,
            })
        }
        Err(ForwardError::NotSent(_)) => Err(ApiError::NotLeader),
        Err(ForwardError::NoLeader) => Err(ApiError::NoLeader),
        Err(ForwardError::Unknown(_)) => Err(ApiError::OutcomeUnknown),
    }
}

pub(super) fn header_value(text: &str) -> Result<HeaderValue, ApiError> {
    HeaderValue::from_str(text).map_err(|error| ApiError::Internal(error.to_string()))
}
