//! The outcome of a request: a handler's response or a replayed one, and its HTTP form.

use strongroom_kit::Response;
use strongroom_responses::envelope::WrapInfo;
use zeroize::Zeroizing;

use crate::{
    audit::{AuditControlGroup, AuditKeyHolder},
    message::{
        error::{ApiError, HttpErrorMapping as _, Recipient},
        response,
    },
    ports::RequestId,
    state::token::IssuedToken,
};

/// The outcome of a request, before its response record is written.
#[allow(
    clippy::large_enum_variant,
    reason = "nearly every request is handled, so a box would only add an allocation"
)]
pub(super) enum RequestOutcome {
    /// A handler's response, with its HTTP form if that is already fixed because it was committed
    /// or is streamed.
    Handled(PipelineResponse, Option<FinalResponse>),
    /// The response that an earlier request with the same ID has committed.
    Replayed(FinalResponse),
}

/// A handler's response, with what the pipeline has added.
pub(super) struct PipelineResponse {
    pub(super) handler_response: Response,
    pub(super) issued_token: Option<Box<IssuedToken>>,
    /// The wrapping token that is returned in its place.
    pub(super) wrap_info: Option<Box<WrapInfo>>,
    /// For the response record: the held request that was approved or executed.
    pub(super) control_group: Option<Box<AuditControlGroup>>,
    /// For the response record: whose key shares the request has used.
    pub(super) key_holders: Vec<AuditKeyHolder>,
}

impl RequestOutcome {
    /// Whether this execution returns a secret with a lease.
    pub(super) fn has_lease(&self) -> bool {
        matches!(self, Self::Handled(response, _) if response.handler_response.lease.is_some())
    }
}

/// A response that may be sent.
pub(crate) struct FinalResponse {
    pub(crate) response: response::HttpResponse,
    /// Log index of the request's command; 0 if it had none.
    pub(crate) index: u64,
}

impl PipelineResponse {
    /// Renders a copy as an HTTP response.
    pub(super) fn render(&self, request_id: &str) -> Result<response::HttpResponse, ApiError> {
        match (&self.handler_response.refusal, &self.wrap_info) {
            // The handler's writes, such as a count of wrong passwords, are still committed.
            (Some(failure), _) => {
                let rendered = ApiError::clone(failure).into_response(Recipient::Client);
                Ok(rendered.with_parts_of_plugin(&self.handler_response))
            }
            (None, Some(wrap_info)) => {
                let Response {
                    data,
                    auth,
                    warnings,
                    ..
                } = &self.handler_response;
                // The warnings of a response with content are wrapped with it.
                let has_content = data.is_some() || auth.is_some();
                let warnings = if has_content {
                    &[]
                } else {
                    warnings.as_slice()
                };
                response::HttpResponse::from_wrap_info(wrap_info, warnings)
            }
            (None, None) => {
                response::HttpResponse::from_response(&self.handler_response, request_id)
            }
        }
    }

    /// Like [`Self::render`] for a response that was not committed, but moves large data instead of
    /// copying it.
    pub(super) fn take_final_response(
        &mut self,
        request_id: &RequestId,
        mount_type: Option<&str>,
    ) -> Result<FinalResponse, ApiError> {
        let id = request_id.to_string();
        let rendered = if self.handler_response.refusal.is_some() || self.wrap_info.is_some() {
            self.render(&id)?
        } else {
            response::HttpResponse::from_response_zero_copy(
                &mut self.handler_response,
                &id,
                mount_type,
            )?
        };
        Ok(FinalResponse {
            response: rendered,
            index: 0,
        })
    }
}

/// A response that was stored with an earlier command under the same request ID.
pub(crate) struct Replay {
    /// Log index of its command.
    pub(super) index: u64,
    /// The response, encoded by `HttpResponse::to_idempotency_record`.
    pub(super) record: Zeroizing<Vec<u8>>,
}

impl Replay {
    pub(crate) fn new(index: u64, record: Zeroizing<Vec<u8>>) -> Self {
        Self { index, record }
    }
}
