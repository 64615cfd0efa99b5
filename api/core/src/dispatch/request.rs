//! A decoded request, as it enters the pipeline.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use http::HeaderMap;
use strongroom_identity::MfaPasscodes;
use strongroom_kit::{Operation, RequestFields};
use zeroize::Zeroizing;

use super::Replay;
use crate::{
    message::{
        client::{Certificates, ClientAddr},
        error::ApiError,
        label::RequestLabel,
        upload::UploadBody,
    },
    ports::RequestId,
    state::token::CachedToken,
};

/// A decoded request.
#[derive(Clone)]
pub(crate) struct ApiRequest {
    pub(crate) operation: Operation,
    /// Full path: the namespace that the header names, and the decoded path after `/v1/`; may end with a slash.
    pub(crate) path: String,
    /// How much of it the header has said: that much has to be a namespace.
    pub(crate) namespace_header_len: usize,
    /// Where it was sent, if it has been moved to the namespace of a token or lease.
    pub(crate) moved_from: Option<crate::state::namespaces::Namespace>,
    /// What body or query say.
    pub(crate) fields: RequestFields,
    /// The body as it came, for endpoints that take bytes; empty for others.
    pub(crate) body: Bytes,
    /// The body of a snapshot restore, which is streamed.
    pub(crate) upload: Option<UploadBody>,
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
    pub(crate) cached_token: Option<CachedToken>,
    /// Codes of a second factor that came with a login: `X-Vault-MFA`.
    pub(crate) mfa_credentials: MfaPasscodes,
    /// Who sent it.
    pub(crate) client: ClientAddr,
    /// What it proves itself with.
    pub(crate) certificates: Certificates,
    /// `X-Vault-No-Request-Forwarding: true`.
    pub(crate) no_forwarding: bool,
    /// The listener that the client came through lets recovery shares stand in for a token.
    pub(crate) shares_suffice: bool,
    /// Its client has given it an id, to repeat it.
    pub(crate) has_client_request_id: bool,
    /// The node that received it from the client has sent it before, and does not know the outcome.
    pub(crate) is_retry: bool,
    /// Names it in the log, and in the answer.
    pub(crate) request_id: RequestId,
    pub(crate) deadline: Instant,
    pub(crate) label: Arc<RequestLabel>,
}

impl ApiRequest {
    /// Whether the command at this log index, which has this request's ID, was sent for this very HTTP request. Otherwise the client has
    /// used the ID before.
    pub(super) fn is_own_command(&self, index: u64) -> bool {
        index > self.request_id.first_seen_index() && (self.is_retry || !self.has_client_request_id)
    }
}

/// What the pipeline is to do with a request.
#[derive(Clone, Copy)]
pub(crate) enum DispatchMode<'a> {
    /// Execute it. Only the leader can commit what it changes.
    Execute,
    /// Execute it on a follower and send the command to the leader. Every error is left to the leader to decide again.
    Prepare,
    /// Return the response that was committed under its ID.
    Replay(&'a Replay),
    /// Audit it as refused with this error: it has no valid token, so its body was not read.
    Reject(&'a ApiError),
}
