//! What a rate limit quota decided about a request, and how the response shows it.

use http::{HeaderName, HeaderValue, header};
use metrics::counter;

use super::{error::ApiError, response::Answer};

/// What a rate says of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) is_refused: bool,
    /// Whether clients are told the rest.
    pub(crate) is_shown: bool,
    pub(crate) limit: u64,
    pub(crate) remaining: u64,
    /// Seconds until there are more.
    pub(crate) reset: u64,
}

impl Verdict {
    /// The answer to a request to `path`, if it is too much.
    pub(crate) fn refusal(self, path: &str) -> Option<ApiError> {
        self.is_refused.then(|| {
            counter!("strongroom.refused_total", "why" => "rate").increment(1);
            ApiError::RateLimited(format!("request path {path:?}: rate limit quota exceeded"))
        })
    }

    /// Says in the answer when there are more, and how many are left.
    pub(crate) fn mark(self, answer: &mut Answer) {
        if self.is_refused {
            answer.header(header::RETRY_AFTER, self.reset.max(1).into());
        }
        if !self.is_shown {
            return;
        }
        for (name, value) in [
            ("x-ratelimit-limit", self.limit),
            ("x-ratelimit-remaining", self.remaining),
            ("x-ratelimit-reset", self.reset),
        ] {
            answer.header(HeaderName::from_static(name), HeaderValue::from(value));
        }
    }
}
