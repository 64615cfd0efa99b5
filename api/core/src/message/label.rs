//! What log lines and `sys/in-flight-req` show of a request.

use std::{
    net::IpAddr,
    sync::{OnceLock, atomic::AtomicBool},
    time::Instant,
};

use http::{Method, Uri};
use tracing::{Span, field};
use uuid::Uuid;

use super::rate_limit_decision::RateLimitDecision;

/// What others are told of a request: log lines, and who asks what this node is at.
pub(crate) struct RequestLabel {
    pub(crate) method: Method,
    /// Never logged: names of secrets are secrets.
    pub(crate) uri: Uri,
    pub(crate) started_at: Instant,
    pub(crate) client: OnceLock<IpAddr>,
    pub(crate) id: OnceLock<Uuid>,
    /// What a quota says of it.
    pub(crate) rate_limit: OnceLock<RateLimitDecision>,
    /// Type of the engine it went to: the mount's path is the user's.
    pub(crate) mount_type: OnceLock<&'static str>,
    /// Set if this node executes it: whether it is a login.
    pub(crate) is_login: OnceLock<bool>,
    /// A use of its token was committed for it, in whichever attempt.
    pub(crate) has_used_token: AtomicBool,
}

impl RequestLabel {
    /// Where what is logged about the request is logged in. Made only then: most requests log nothing.
    pub(crate) fn span(&self) -> Span {
        tracing::info_span!(
            "request",
            id = self.id.get().map(field::display),
            method = %self.method,
            mount = self.mount_type.get(),
        )
    }
}
