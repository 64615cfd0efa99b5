//! Every way a request can fail, and the one place where that becomes an HTTP status.
//!
//! Invariants
//! - The details of an internal error go to the server log only. Other messages go to the client,
//!   and may quote its request or an external system, so the audit log shows only fixed phrases of
//!   them.
//! - Every variant is listed in [`http_mapping`]; there is no default.
//!
//! `BehindIndex` means that this node has not applied the log index that the client requires, and
//! `Removed` that it was removed from the cluster.

use http::{HeaderValue, StatusCode, header};
use serde_json::json;
use strongroom_responses::envelope::field_names::ERRORS;

use super::{
    headers::{NOT_LEADER, NOTHING_DONE, OUTCOME_UNKNOWN},
    hsm_outage,
    response::HttpResponse,
};
use crate::{
    ports::{
        BarrierError, ClusterError, InitError, JoinError, SnapshotError, StoreError, UnsealError,
    },
    storage::StorageError,
};

/// The error of a request.
pub type ApiError = strongroom_kit::Failure;

/// Vault's error for a token that is unknown, expired or revoked. Vault Agent and Proxy log in
/// again when they find `invalid token` in a 403, so no other refusal may contain these words.
pub(crate) fn invalid_token() -> ApiError {
    let text = "2 errors occurred:\n\t* permission denied\n\t* invalid token\n\n";
    ApiError::DeniedBecause(text.to_owned())
}

/// Whether the request was refused because its token is missing, invalid, or cannot be used by this
/// client.
pub(crate) fn is_unauthenticated(error: &ApiError) -> bool {
    *error == ApiError::Denied || *error == invalid_token()
}

/// Who receives a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recipient {
    Client,
    /// The node that has forwarded the request.
    Follower,
}

/// Maps an [`ApiError`] to HTTP.
pub(crate) trait HttpErrorMapping {
    /// The HTTP status of the error.
    fn status(&self) -> StatusCode;

    /// The response for a client or a follower. Errors are logged here, once, at the level in
    /// [`http_mapping`]. Client errors are not, nor are failures of external systems, overload, and
    /// errors that a follower resolves by retrying.
    fn into_response(self, recipient: Recipient) -> HttpResponse;
}

impl HttpErrorMapping for ApiError {
    fn status(&self) -> StatusCode {
        http_mapping(self).0
    }

    fn into_response(self, recipient: Recipient) -> HttpResponse {
        let (status, log_level, body, follower_outcome) = http_mapping(&self);
        match log_level {
            ErrorLogLevel::Error(details) => tracing::error!(%details, "a request failed"),
            ErrorLogLevel::Warn if recipient == Recipient::Client || follower_outcome.is_none() => {
                tracing::warn!(status = status.as_u16(), why = %self, "a request could not be completed");
            }
            ErrorLogLevel::Warn | ErrorLogLevel::None => {}
        }

        let mut response = match body {
            ErrorBody::Message => {
                HttpResponse::json(status, &json!({ ERRORS: [self.to_string()] }))
            }
            ErrorBody::EmptyErrorList => HttpResponse::json(status, &json!({ ERRORS: [] })),
            ErrorBody::Empty => HttpResponse::empty(status),
        };
        if is_retryable_status(status) {
            response.set_header(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if let Some(outcome) = follower_outcome {
            response.set_header(NOT_LEADER.clone(), HeaderValue::from_static(outcome));
        }
        response
    }
}

/// Whether a status means that nothing was done, and that a retry may succeed without any
/// intervention: a sealed node unseals itself.
pub(crate) fn is_retryable_status(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
    )
}

/// The level at which an error is logged.
enum ErrorLogLevel<'a> {
    None,
    Warn,
    Error(&'a str),
}

/// The response body: `errors` with the error's text, an empty `errors`, or nothing.
enum ErrorBody {
    Message,
    EmptyErrorList,
    Empty,
}

/// The status, log level and body of an error, and the value of [`NOT_LEADER`] that tells a
/// forwarding follower the outcome.
///
/// `Overtaken` is a write conflict, `NoRoom` a nearly full disk. `Refused` and `Away` mean that an
/// external system has rejected a call or is unreachable.
#[rustfmt::skip]
fn http_mapping(error: &ApiError) -> (StatusCode, ErrorLogLevel<'_>, ErrorBody, Option<&'static str>) {
    use {ApiError as E, StatusCode as S};
    match error {
        E::BadRequest(_)                      => (S::BAD_REQUEST,            ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::BadParameter                       => (S::BAD_REQUEST,            ErrorLogLevel::None,   ErrorBody::EmptyErrorList, None),
        E::BadPath                            => (S::BAD_REQUEST,            ErrorLogLevel::None,   ErrorBody::Empty,  None),
        E::Denied | E::DeniedBecause(_)       => (S::FORBIDDEN,              ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::NotFound                           => (S::NOT_FOUND,              ErrorLogLevel::None,   ErrorBody::EmptyErrorList, None),
        E::NoRoute(_)                         => (S::NOT_FOUND,              ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::MethodNotAllowed                   => (S::METHOD_NOT_ALLOWED,     ErrorLogLevel::None,   ErrorBody::EmptyErrorList, None),
        E::UnsupportedOperation               => (S::METHOD_NOT_ALLOWED,     ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::UnsupportedMediaType               => (S::UNSUPPORTED_MEDIA_TYPE, ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::BodyTooLarge | E::EntryTooLarge(_) => (S::PAYLOAD_TOO_LARGE,      ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::RateLimited(_)                     => (S::TOO_MANY_REQUESTS,      ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::BehindIndex                        => (S::PRECONDITION_FAILED,    ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::Sealed | E::Removed                => (S::SERVICE_UNAVAILABLE,    ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::Overloaded(_) | E::NoRoom(_)       => (S::SERVICE_UNAVAILABLE,    ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::Unavailable(_) | E::Overtaken      => (S::SERVICE_UNAVAILABLE,    ErrorLogLevel::Warn, ErrorBody::Message,   None),
        E::NotLeader                          => (S::SERVICE_UNAVAILABLE,    ErrorLogLevel::None,   ErrorBody::Message,   Some(NOTHING_DONE)),
        E::NoLeader                           => (S::SERVICE_UNAVAILABLE,    ErrorLogLevel::Warn, ErrorBody::Message,   Some(NOTHING_DONE)),
        E::OutcomeUnknown                     => (S::INTERNAL_SERVER_ERROR,  ErrorLogLevel::Warn, ErrorBody::Message,   Some(OUTCOME_UNKNOWN)),
        E::Refused(_) | E::Away(_)            => (S::INTERNAL_SERVER_ERROR,  ErrorLogLevel::None,   ErrorBody::Message,   None),
        E::Internal(details)                  => (S::INTERNAL_SERVER_ERROR,  ErrorLogLevel::Error(details), ErrorBody::Message,   None),
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NotLeader => Self::NotLeader,
            StoreError::NoQuorum => Self::NoLeader,
            StoreError::Busy => Self::Overloaded("the server is busy; try again"),
            StoreError::NoRoom => Self::NoRoom(error.to_string()),
            StoreError::TooLarge { .. } => Self::EntryTooLarge(error.to_string()),
            StoreError::CheckFailed => Self::Overtaken,
            StoreError::Superseded => Self::Unavailable(format!("{error}; try again")),
            StoreError::Secondary => Self::Unavailable(error.to_string()),
            StoreError::Unknown => Self::OutcomeUnknown,
            StoreError::Fatal(details) => Self::Internal(details),
        }
    }
}

impl From<BarrierError> for ApiError {
    fn from(error: BarrierError) -> Self {
        match error {
            BarrierError::Path(reason) => Self::BadRequest(reason.to_owned()),
            BarrierError::HsmUnavailable(_) => hsm_outage::record_failure(error.to_string()),
            BarrierError::Exhausted => Self::Unavailable(error.to_string()),
            BarrierError::Damaged
            | BarrierError::UnknownTerm(_)
            | BarrierError::EncryptionFailed => Self::Internal(error.to_string()),
        }
    }
}

impl From<StorageError> for ApiError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Store(error) => error.into(),
            StorageError::Barrier(error) => error.into(),
            StorageError::Malformed(_) => Self::Internal(error.to_string()),
            StorageError::TooManyNames => Self::BadRequest(error.to_string()),
        }
    }
}

impl From<InitError> for ApiError {
    fn from(error: InitError) -> Self {
        match error {
            InitError::AlreadyInitialized | InitError::BadRequest(_) => {
                Self::BadRequest(error.to_string())
            }
            InitError::InProgress
            | InitError::Elsewhere(_)
            | InitError::Undecided(_)
            | InitError::Hsm(_) => Self::Unavailable(error.to_string()),
            // The reason can be returned: there are no secrets yet, and the caller is the operator
            // who must act.
            InitError::Failed(reason) => {
                tracing::error!(why = %reason, "initialization failed");
                Self::Unavailable(format!("initialization failed: {reason}"))
            }
        }
    }
}

impl From<ClusterError> for ApiError {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::NotLeader => Self::NotLeader,
            ClusterError::Refused(reason) => Self::BadRequest(reason),
            ClusterError::Unavailable(reason) => Self::Unavailable(reason),
            ClusterError::Failed(reason) => Self::Internal(reason),
        }
    }
}

impl From<SnapshotError> for ApiError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::BadSnapshot(reason) => Self::BadRequest(reason),
            SnapshotError::OtherSeal => Self::BadRequest(error.to_string()),
            SnapshotError::NotLeader => Self::NotLeader,
            SnapshotError::Unavailable(reason) => Self::Unavailable(reason),
            SnapshotError::NoRoom(reason) => Self::NoRoom(reason),
            SnapshotError::Unknown => Self::OutcomeUnknown,
        }
    }
}

impl From<UnsealError> for ApiError {
    fn from(error: UnsealError) -> Self {
        match error {
            UnsealError::Refused(reason) => Self::BadRequest(reason),
            UnsealError::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

impl From<JoinError> for ApiError {
    fn from(error: JoinError) -> Self {
        match error {
            JoinError::BadRequest(reason) => Self::BadRequest(reason),
            JoinError::Refused(reason) => Self::DeniedBecause(reason),
            JoinError::Unavailable(reason) | JoinError::Failed(reason) => Self::Unavailable(reason),
        }
    }
}
