//! The error type of handlers. The core maps it to an HTTP status in one place, outside the
//! engines.

/// Why a request failed. There is one variant for each way in which the client or the dispatcher
/// reacts.
///
/// "Nothing was written" refers to the failed transaction. What the request has committed earlier,
/// with [`Transaction::commit_now`](crate::Transaction::commit_now), remains.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The node is sealed or not initialized.
    #[error("Vault is sealed")]
    Sealed,
    /// The cluster has removed this node.
    #[error("node was removed from the cluster; to rejoin, start it with an empty data directory")]
    Removed,
    /// The request is invalid. The message says why.
    #[error("{0}")]
    BadRequest(String),
    /// A query parameter cannot be parsed. Vault responds without a message.
    #[error("a query parameter is not valid")]
    BadParameter,
    /// The path contains a control character. Vault responds with an empty body.
    #[error("the path contains a control character")]
    BadPath,
    /// The token is missing, invalid or not authorized.
    #[error("permission denied")]
    Denied,
    /// Like `Denied`, with a specific message.
    #[error("{0}")]
    DeniedBecause(String),
    /// Nothing is stored at the path.
    #[error("not found")]
    NotFound,
    /// No route matches the path. The message has the details.
    #[error("{0}")]
    NoRoute(String),
    /// The path does not support the HTTP method.
    #[error("method not allowed")]
    MethodNotAllowed,
    /// An engine's path does not support the operation. Vault's message differs from that of
    /// `MethodNotAllowed`.
    #[error("1 error occurred:\n\t* unsupported operation\n\n")]
    UnsupportedOperation,
    /// A PATCH request has the wrong content type.
    #[error("PATCH requires Content-Type of application/merge-patch+json")]
    UnsupportedMediaType,
    /// The body is larger than the listener allows.
    #[error("http: request body too large")]
    BodyTooLarge,
    /// A storage entry exceeds the size limit.
    #[error("{0}")]
    EntryTooLarge(String),
    /// The request exceeds a rate limit or another quota.
    #[error("{0}")]
    RateLimited(String),
    /// This node is not the leader, so the request must go to the leader. Never returned to a
    /// client as it is.
    #[error("this node is not the leader")]
    NotLeader,
    /// There is no leader, or the leader has no quorum. Nothing was written.
    #[error("local node not active but active cluster node not found")]
    NoLeader,
    /// The request cannot be served at the moment. Nothing was written.
    #[error("{0}")]
    Unavailable(String),
    /// An external system, such as a database, rejected or failed this call, or the server could
    /// not complete it. The message is for the client and must not be logged.
    #[error("{0}")]
    Refused(String),
    /// An external system is unreachable, so every call to it fails. The message is for the client
    /// and must not be logged.
    #[error("{0}")]
    Away(String),
    /// A stale read reached a node that has not yet applied the index that the client has seen.
    #[error("required index state not present")]
    BehindIndex,
    /// Too much work is in flight. Nothing was written. Counted in a metric but not logged, because
    /// a log line per request would add to the load.
    #[error("{0}")]
    Overloaded(&'static str),
    /// The disk is nearly full. Nothing was written. Each rejected request is counted in a metric;
    /// only the task that monitors disk space logs the condition.
    #[error("{0}")]
    NoRoom(String),
    /// A write conflict: a precondition of the commit failed because of a concurrent change.
    /// Nothing was written.
    #[error("another request changed this first; try again")]
    Overtaken,
    /// The write may or may not have been committed.
    #[error(
        "the outcome of this request is unknown: it may have been carried out; read before trying again"
    )]
    OutcomeUnknown,
    /// An internal error. The details are logged and not sent to the client.
    #[error("internal error")]
    Internal(String),
}

impl Failure {
    /// Creates a [`Failure::BadRequest`].
    #[must_use]
    pub fn bad_request(reason: &str) -> Self {
        Self::BadRequest(reason.to_owned())
    }

    /// Creates a [`Failure::BadRequest`] in the multierror format that Vault uses on some
    /// endpoints.
    #[must_use]
    pub fn bad_request_multierror(reason: &str) -> Self {
        Self::BadRequest(format!("1 error occurred:\n\t* {reason}\n\n"))
    }

    /// Vault's error for a valid token that lacks the required capability.
    #[must_use]
    pub fn permission_denied() -> Self {
        Self::DeniedBecause("1 error occurred:\n\t* permission denied\n\n".to_owned())
    }

    /// Vault's error for a path that the mount does not serve.
    #[must_use]
    pub fn unsupported_path() -> Self {
        Self::NoRoute("1 error occurred:\n\t* unsupported path\n\n".to_owned())
    }
}
