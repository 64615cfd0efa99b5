//! The state that all attempts of a request on this node share.

use std::{
    any::Any,
    net::IpAddr,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use http::{Method, Uri};
use tracing::{Span, field};
use uuid::Uuid;

use super::{
    error::ApiError,
    memory::{Refusal, RequestMemory},
    rate_limit_decision::RateLimitDecision,
};

/// Describes a request for log lines, metrics, forwarding and `sys/in-flight-req`, and records what
/// its attempts on this node have done.
pub(crate) struct SharedRequestState {
    pub(crate) method: Method,
    /// Never written to the server log: names of secrets are secrets.
    pub(crate) uri: Uri,
    pub(crate) started_at: Instant,
    pub(crate) client: OnceLock<IpAddr>,
    pub(crate) id: OnceLock<Uuid>,
    /// The decision of the rate limit quota that applies, if any.
    pub(crate) rate_limit: OnceLock<RateLimitDecision>,
    /// The type of the request's mount. The mount's path is not logged, because users choose it.
    pub(crate) mount_type: OnceLock<&'static str>,
    /// Whether the request is a login. Set only if this node executes it.
    pub(crate) is_login: OnceLock<bool>,
    /// Set once the request is admitted, unless it is for the node's status or from a KMIP listener.
    pub(crate) memory: OnceLock<RequestMemory>,
    /// A use of the request's token was committed, in any attempt.
    pub(crate) has_used_token: AtomicBool,
    /// This node has written the request record that precedes forwarding.
    pub(crate) has_forwarding_record: AtomicBool,
    /// What an external plugin has done for the request. Only `dispatch/plugin.rs` knows the type.
    pub(crate) plugin_call: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl SharedRequestState {
    /// See [`RequestMemory::reserve_value`]. A request that has used up its token cannot try again.
    pub(crate) fn reserve_value(&self, bytes: usize) -> Result<(), ApiError> {
        let refusal = if self.has_used_token.load(Ordering::Relaxed) {
            Refusal::Forbidden
        } else {
            Refusal::Allowed
        };
        let memory = self.memory.get();
        memory.map_or(Ok(()), |memory| memory.reserve_value(bytes, refusal))
    }

    /// The span for log lines about the request. Created on demand, because most requests log
    /// nothing.
    pub(crate) fn span(&self) -> Span {
        tracing::info_span!(
            "request",
            id = self.id.get().map(field::display),
            method = %self.method,
            mount = self.mount_type.get(),
        )
    }
}
