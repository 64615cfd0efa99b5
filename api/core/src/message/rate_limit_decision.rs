//! What a rate limit quota decided about a request, and how the response shows it.

use http::{HeaderName, HeaderValue, header};
use metrics::counter;

use super::{error::ApiError, response::HttpResponse};

/// What a rate says of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RateLimitDecision {
    pub(crate) is_rejected: bool,
    /// Whether clients are told the rest.
    pub(crate) sends_headers: bool,
    pub(crate) limit: u64,
    pub(crate) remaining: u64,
    /// Seconds until there are more.
    pub(crate) reset_secs: u64,
}

impl RateLimitDecision {
    /// The answer to a request to `path`, if it is too much.
    pub(crate) fn to_error(self, path: &str) -> Option<ApiError> {
        self.is_rejected.then(|| {
            counter!("strongroom.refused_total", "why" => "rate").increment(1);
            ApiError::RateLimited(format!("request path {path:?}: rate limit quota exceeded"))
        })
    }

    /// Says in the answer when there are more, and how many are left.
    pub(crate) fn set_headers(self, response: &mut HttpResponse) {
        if self.is_rejected {
            response.set_header(header::RETRY_AFTER, self.reset_secs.max(1).into());
        }
        if !self.sends_headers {
            return;
        }
        for (name, value) in [
            ("x-ratelimit-limit", self.limit),
            ("x-ratelimit-remaining", self.remaining),
            ("x-ratelimit-reset", self.reset_secs),
        ] {
            response.set_header(HeaderName::from_static(name), HeaderValue::from(value));
        }
    }
}
