//! A decoded request, as it enters the pipeline.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use http::HeaderMap;
use strongroom_engines::identity::Shown;
use strongroom_kit::{Fields, Operation};
use zeroize::Zeroizing;

use crate::{
    message::{
        client::{Certificates, ClientAddr},
        label::Label,
    },
    ports::RequestId,
    state::token::Remembered,
};

/// A decoded request.
#[derive(Clone)]
pub(crate) struct ApiRequest {
    pub(crate) operation: Operation,
    /// Full path: the namespace that the header names, and the decoded path after `/v1/`; may end with a slash.
    pub(crate) path: String,
    /// How much of it the header has said: that much has to be a namespace.
    pub(crate) header_len: usize,
    /// Where it was sent, if it has been moved to the namespace of a token or lease.
    pub(crate) moved_from: Option<crate::state::namespaces::Namespace>,
    /// What body or query say.
    pub(crate) fields: Fields,
    /// The body as it came, for endpoints that take bytes; empty for others.
    pub(crate) body: Bytes,
    /// For the leader and for audit devices.
    pub(crate) headers: HeaderMap,
    /// `?help=1`.
    pub(crate) wants_help: bool,
    /// Seconds for which the answer shall be wrapped: `X-Vault-Wrap-TTL`.
    pub(crate) wrap_ttl: Option<u64>,
    pub(crate) token: Option<Zeroizing<String>>,
    /// As it came, whether there is a token in it or something else.
    pub(crate) authorization: Option<Zeroizing<String>>,
    /// Whose token it is, as far as this node knew when the request came in: to be looked up again before anything is done.
    pub(crate) caller: Option<Remembered>,
    /// Codes of a second factor that came with a login: `X-Vault-MFA`.
    pub(crate) second_factor: Shown,
    /// Who sent it.
    pub(crate) client: ClientAddr,
    /// What it proves itself with.
    pub(crate) certificates: Certificates,
    /// `X-Vault-No-Request-Forwarding: true`.
    pub(crate) no_forwarding: bool,
    /// The listener that the client came through lets recovery shares stand in for a token.
    pub(crate) shares_suffice: bool,
    /// Its client has given it an id, to repeat it.
    pub(crate) has_own_id: bool,
    /// Names it in the log, and in the answer.
    pub(crate) request_id: RequestId,
    pub(crate) deadline: Instant,
    pub(crate) label: Arc<Label>,
}
