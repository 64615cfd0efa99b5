//! Responses that are returned again to a request with the same ID.
//!
//! A node that retries a request after a failover always gets the response. A client that repeats its own ID gets it only with the same
//! credentials, which are part of the ID, while they are valid, and for [`MAX_AGE`].

use std::time::Duration;

use http::HeaderName;
use serde_json::Map;
use strongroom_kit::Fields;
use zeroize::Zeroizing;

use super::{
    outcome::{Done, Outcome, Replay},
    route::Routed,
};
use crate::message::{error::ApiError, response::Answer};
use crate::sys::access::wrapping;

/// How long a client can get a response with a body again.
const MAX_AGE: Duration = Duration::from_secs(600);
/// When the response was committed, in seconds since the Unix epoch. Remembered as one of its headers, which every version can read.
static COMMITTED_AT: HeaderName = HeaderName::from_static("x-strongroom-committed-at");

impl Replay {
    pub(super) fn outcome(&self) -> Result<Outcome, ApiError> {
        let mut answer = Answer::remembered(&self.remembered)?;
        answer.headers.remove(&COMMITTED_AT);
        let index = self.index;
        Ok(Outcome::Replayed(Done { answer, index }))
    }

    /// Why a client that is still authorized does not get the response again.
    pub(super) async fn refusal(&self, routed: &Routed<'_>) -> Result<Option<ApiError>, ApiError> {
        if is_unwrap(routed) {
            return Ok(Some(wrapping::invalid()));
        }
        // A response that was too long to remember is reported when it is returned.
        let Ok(Answer { headers, body, .. }) = Answer::remembered(&self.remembered) else {
            return Ok(None);
        };
        let committed_at = headers.get(&COMMITTED_AT);
        let committed_at = committed_at.and_then(|value| value.to_str().ok()?.parse().ok());
        let age = committed_at.map(|at| (routed.now_ms / 1000).saturating_sub(at));
        if age.is_some_and(|age| age > MAX_AGE.as_secs()) {
            return Ok(Some(ApiError::BadRequest(format!(
                "a request with this X-Strongroom-Request-Id was executed more than {} minutes ago, and its response has expired",
                MAX_AGE.as_secs() / 60
            ))));
        }
        let body = parse(&body);
        let has = |name: &str| body.get(name).is_some_and(|value| !value.is_null());
        if routed.api.wrap_ttl.is_some() && (has("data") || has("auth")) {
            let why = "a request with this X-Strongroom-Request-Id was executed without response wrapping";
            return Ok(Some(ApiError::bad(why)));
        }
        for (outer, name) in [("auth", "client_token"), ("wrap_info", "token")] {
            let issued = body.get(outer).and_then(|it| it.get(name)?.as_str());
            if let Some(token) = issued.filter(|token| !token.is_empty())
                && routed.core.holder(token, routed.now_ms).await?.is_none()
            {
                let why = "permission denied: the token that was issued under this X-Strongroom-Request-Id is no longer valid";
                return Ok(Some(ApiError::DeniedBecause(why.to_owned())));
            }
        }
        Ok(None)
    }
}

/// Whether the request is to `sys/wrapping/unwrap`, which returns a response once.
pub(super) fn is_unwrap(routed: &Routed<'_>) -> bool {
    routed.namespace.local(&routed.api.path) == "sys/wrapping/unwrap"
}

/// What is committed of `answer`, for a retry.
pub(super) fn to_remember(answer: &mut Answer, routed: &Routed<'_>) -> Zeroizing<Vec<u8>> {
    if !routed.api.has_own_id || answer.body.is_empty() {
        return answer.to_remember();
    }
    answer.header(COMMITTED_AT.clone(), (routed.now_ms / 1000).into());
    let remembered = answer.to_remember();
    answer.headers.remove(&COMMITTED_AT);
    remembered
}

/// The fields of a response body; none if it is no JSON object.
pub(super) fn parse(body: &[u8]) -> Fields {
    Fields::from(serde_json::from_slice::<Map<_, _>>(body).unwrap_or_default())
}
