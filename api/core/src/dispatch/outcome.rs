//! What a request leads to: a handler's response or a remembered one, and the HTTP response that it becomes.

use strongroom_kit::Answer;
use zeroize::Zeroizing;

use crate::{
    message::{
        error::{ApiError, OverHttp as _},
        response::{self, Wrapped},
    },
    ports::RequestId,
    state::token::Issued,
};

/// What a request has led to, before that is recorded.
pub(super) enum Outcome {
    /// With the HTTP response, if that is fixed already: it was committed, or is streamed.
    Handled(Response, Option<Done>),
    /// The response that an earlier copy of the request committed.
    Replayed(Done),
}

/// A handler's response, with what the pipeline has added.
pub(super) struct Response {
    pub(super) answer: Answer,
    pub(super) issued: Option<Box<Issued>>,
    /// The wrapping token that is returned in its place.
    pub(super) wrapped: Option<Box<Wrapped>>,
}

impl Outcome {
    /// Whether this execution returns a secret with a lease.
    pub(super) fn has_lease(&self) -> bool {
        matches!(self, Self::Handled(response, _) if response.answer.lease.is_some())
    }
}

/// A response that may be sent.
pub(crate) struct Done {
    pub(crate) answer: response::Answer,
    /// Log index of its command; 0: it had none.
    pub(crate) index: u64,
}

impl Response {
    /// The HTTP response, as a copy.
    pub(super) fn render(&self, request_id: &str) -> Result<response::Answer, ApiError> {
        match (&self.answer.refusal, &self.wrapped) {
            // What it has written, wrong passwords for one, is kept all the same.
            (Some(failure), _) => Ok(ApiError::clone(failure).into_answer(false)),
            (None, Some(wrapped)) => response::Answer::wrapped(wrapped),
            (None, None) => response::Answer::of(&self.answer, request_id),
        }
    }

    /// The same for a response that was not committed: long data are moved into it.
    pub(super) fn take_done(&mut self, request_id: &RequestId) -> Result<Done, ApiError> {
        let id = request_id.to_string();
        let answer = if self.answer.refusal.is_some() || self.wrapped.is_some() {
            self.render(&id)?
        } else {
            response::Answer::taking(&mut self.answer, &id)?
        };
        Ok(Done { answer, index: 0 })
    }
}

/// A remembered response.
pub(crate) struct Replay {
    /// Log index of its command.
    pub(super) index: u64,
    pub(super) remembered: Zeroizing<Vec<u8>>,
}

impl Replay {
    pub(crate) fn new(index: u64, remembered: Zeroizing<Vec<u8>>) -> Self {
        Self { index, remembered }
    }
}
