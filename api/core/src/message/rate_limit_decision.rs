//! What a rate limit quota decided about a request, and how the response shows it.

use http::{HeaderName, HeaderValue, header};
use metrics::counter;

use super::{error::ApiError, response::HttpResponse};

/// The decision of a rate limit quota about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RateLimitDecision {
    pub(crate) is_rejected: bool,
    /// Whether the fields below are sent as `X-Ratelimit-*` headers.
    pub(crate) sends_headers: bool,
    pub(crate) limit: u64,
    pub(crate) remaining: u64,
    /// Seconds until the quota allows more requests.
    pub(crate) reset_secs: u64,
}

impl RateLimitDecision {
    /// The error for a request to `path`, if it is rejected.
    pub(crate) fn to_error(self, path: &str) -> Option<ApiError> {
        if !self.is_rejected {
            return None;
        }
        counter!("strongroom.refused_total", "why" => "rate").increment(1);
        Some(ApiError::RateLimited(format!(
            "request path {path:?}: rate limit quota exceeded"
        )))
    }

    /// Adds `Retry-After` to a rejection, and the `X-Ratelimit-*` headers if they are enabled.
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
