//! Sends a whole request to the leader.

use std::time::Instant;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header};

use super::{Server, certificate, request, timeouts::hold, write::is_temporary};
use crate::{
    dispatch::ApiRequest,
    message::{
        client::CLIENT,
        error::ApiError,
        headers::{NOT_LEADER, NOTHING_DONE, OWN_ID},
        response::Answer,
    },
    ports::{ForwardError, RequestId, Role},
};

impl Server {
    /// The leader's answer to a read that this node would have to wait for.
    ///
    /// # Errors
    /// `OutcomeUnknown`: it may have written something there. Others: there is no answer, or this node leads.
    pub(super) async fn read_at_leader(
        &self,
        api: &ApiRequest,
        body: &Bytes,
    ) -> Result<Answer, ApiError> {
        if api.no_forwarding || !matches!(self.node.role(), Role::Follower { .. }) {
            return Err(ApiError::NotLeader);
        }
        // Should it write something there and come back unanswered: it is the same request then.
        let id = RequestId::passed_on;
        let answer = self.forward(api, body, id, hold(api.deadline)).await?;
        // A leader that cannot answer now is no better than this node.
        if is_temporary(answer.status) {
            return Err(ApiError::NotLeader);
        }
        Ok(answer)
    }

    /// Sends the request to the leader, with its id as `id` writes it. `NotLeader`, `NoLeader`: nothing was written.
    pub(super) async fn forward(
        &self,
        api: &ApiRequest,
        body: &Bytes,
        id: fn(&RequestId) -> String,
        until: Instant,
    ) -> Result<Answer, ApiError> {
        let mut headers = api.headers.clone();
        headers.insert(request::REQUEST_ID, header_value(&id(&api.request_id))?);
        headers.remove(&OWN_ID);
        if api.has_own_id {
            let attempt = if api.is_retry { "retry" } else { "first" };
            headers.insert(&OWN_ID, HeaderValue::from_static(attempt));
        }
        headers.insert(&CLIENT, api.client.header()?);
        certificate::pass_on(&api.certificates, &mut headers)?;
        let mut request = Request::new(body.clone());
        *request.method_mut() = api.label.method.clone();
        *request.uri_mut() = api.label.uri.clone();
        *request.headers_mut() = headers;
        forwarded(self.node.forward(request, until).await)
    }
}

/// What a leader's answer means here. `NotLeader`, `NoLeader`: nothing was written.
pub(super) fn forwarded(
    outcome: Result<Response<Bytes>, ForwardError>,
) -> Result<Answer, ApiError> {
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
            Ok(Answer {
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
