//! Why a request was not carried out. What HTTP makes of it is decided in one place, behind the engines.

/// One variant for each thing that the caller, or the machinery around the handler, does next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The node is sealed or not initialized.
    #[error("Vault is sealed")]
    Sealed,
    /// The cluster has removed this node.
    #[error("node was removed from the cluster; to rejoin, start it with an empty data directory")]
    Removed,
    /// The caller sent something wrong; the text says what.
    #[error("{0}")]
    BadRequest(String),
    /// A query parameter does not parse; Vault answers without a text.
    #[error("a query parameter is not valid")]
    BadParameter,
    /// A control character in the path; Vault answers with an empty body.
    #[error("the path contains a control character")]
    BadPath,
    /// No token, a wrong one, or one that may not.
    #[error("permission denied")]
    Denied,
    /// As `Denied`, with a text of its own.
    #[error("{0}")]
    DeniedBecause(String),
    /// Nothing is stored there.
    #[error("not found")]
    NotFound,
    /// No such route; the text says which.
    #[error("{0}")]
    NoRoute(String),
    /// The path does not take this method.
    #[error("method not allowed")]
    MethodNotAllowed,
    /// As `MethodNotAllowed`, from an engine: Vault's text differs.
    #[error("1 error occurred:\n\t* unsupported operation\n\n")]
    UnsupportedOperation,
    /// PATCH with a body of another type.
    #[error("PATCH requires Content-Type of application/merge-patch+json")]
    UnsupportedMediaType,
    /// The body is larger than the listener allows.
    #[error("http: request body too large")]
    BodyTooLarge,
    /// The entry is larger than storage takes.
    #[error("{0}")]
    EntryTooLarge(String),
    /// Too many requests of a kind that is limited.
    #[error("{0}")]
    RateLimited(String),
    /// This node is not the leader: the request goes there. Never reaches a client by itself.
    #[error("this node is not the leader")]
    NotLeader,
    /// Nobody leads, or the leader has no quorum; nothing was written.
    #[error("local node not active but active cluster node not found")]
    NoLeader,
    /// It cannot be done now; nothing was written.
    #[error("{0}")]
    Unavailable(String),
    /// Another system, a database for one, refuses what was asked of it; the text is for the client, and not for the log.
    #[error("{0}")]
    Refused(String),
    /// Another system does not answer, whatever it is asked; the text is for the client, and not for the log.
    #[error("{0}")]
    Away(String),
    /// A stale read on a node that is behind what the client has seen.
    #[error("required index state not present")]
    BehindIndex,
    /// Too much is in flight; nothing was written. Counted, not logged: a line each would make it worse.
    #[error("{0}")]
    Overloaded(&'static str),
    /// The disk is nearly full; nothing was written. Counted, and logged by whoever watches the disk.
    #[error("{0}")]
    NoRoom(String),
    /// A condition of the write did not hold; nothing was written.
    #[error("another request changed this first; try again")]
    Overtaken,
    /// The write may have happened.
    #[error(
        "the outcome of this request is unknown: it may have been carried out; read before trying again"
    )]
    OutcomeUnknown,
    /// Details are in the log.
    #[error("internal error")]
    Internal(String),
}

impl Failure {
    /// What is wrong with the request.
    #[must_use]
    pub fn bad_request(reason: &str) -> Self {
        Self::BadRequest(reason.to_owned())
    }

    /// The same in the form that Vault gives to errors of some endpoints.
    #[must_use]
    pub fn bad_request_multierror(reason: &str) -> Self {
        Self::BadRequest(format!("1 error occurred:\n\t* {reason}\n\n"))
    }

    /// Vault's answer to who has a valid token that may not.
    #[must_use]
    pub fn permission_denied() -> Self {
        Self::DeniedBecause("1 error occurred:\n\t* permission denied\n\n".to_owned())
    }

    /// Vault's answer for a path that a mount does not serve.
    #[must_use]
    pub fn unsupported_path() -> Self {
        Self::NoRoute("1 error occurred:\n\t* unsupported path\n\n".to_owned())
    }
}
