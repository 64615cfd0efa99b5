//! Every way a request can fail, and the one place where that becomes an HTTP status.
//!
//! Invariants
//! - No text holds a secret, a key, a token or a stored value; details of internal failures go to the log only.
//! - Every variant says what it means in [`meaning`]; there is no default.

use http::{HeaderValue, StatusCode, header};
use serde_json::json;

use super::{
    headers::{NOT_LEADER, NOTHING_DONE, UNKNOWN},
    hsm_outage,
    response::Answer,
};
use crate::{
    ports::{
        BarrierError, ClusterError, InitError, JoinError, SnapshotError, StoreError, UnsealError,
    },
    storage::StorageError,
};

/// Why a request is not answered with what it asked for.
pub type ApiError = strongroom_kit::Failure;

/// Vault's error for a token that is unknown, expired or revoked. Vault Agent and Proxy log in again when they find `invalid token` in a
/// 403, so no other refusal may contain these words.
pub(crate) fn invalid_token() -> ApiError {
    let text = "2 errors occurred:\n\t* permission denied\n\t* invalid token\n\n";
    ApiError::DeniedBecause(text.to_owned())
}

/// Whether the request was refused because its token is missing, invalid, or cannot be used by this client.
pub(crate) fn is_unauthenticated(error: &ApiError) -> bool {
    *error == ApiError::Denied || *error == invalid_token()
}

/// What HTTP makes of an [`ApiError`].
pub(crate) trait OverHttp {
    /// The status.
    fn status(&self) -> StatusCode;

    /// The answer a client gets, or a follower. What is our fault is logged here, once; the caller's mistakes are not, nor what a
    /// follower settles by sending the request again.
    fn into_answer(self, to_follower: bool) -> Answer;
}

impl OverHttp for ApiError {
    fn status(&self) -> StatusCode {
        meaning(self).0
    }

    fn into_answer(self, to_follower: bool) -> Answer {
        let (status, log, body, for_follower) = meaning(&self);
        match log {
            Log::Error(details) => tracing::error!(%details, "a request failed"),
            Log::Warn if !(to_follower && for_follower.is_some()) => {
                tracing::warn!(status = status.as_u16(), why = %self, "a request could not be completed");
            }
            Log::Warn | Log::No => {}
        }
        let mut answer = match body {
            Body::Text => Answer::json(status, &json!({ "errors": [self.to_string()] })),
            Body::NoText => Answer::json(status, &json!({ "errors": [] })),
            Body::Empty => Answer::empty(status),
        };
        if passes(status) {
            answer.header(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if let Some(outcome) = for_follower {
            answer.header(NOT_LEADER.clone(), HeaderValue::from_static(outcome));
        }
        answer
    }
}

/// Whether another try may succeed without anybody doing anything: a sealed node unseals itself.
fn passes(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
    )
}

/// Whether an error is logged.
enum Log<'a> {
    No,
    Warn,
    Error(&'a str),
}

/// What the client reads: `errors` with the error's text, `errors` empty, or nothing.
enum Body {
    Text,
    NoText,
    Empty,
}

/// Status, log level, body, and what a follower that sent the request is told of its outcome.
#[rustfmt::skip]
fn meaning(error: &ApiError) -> (StatusCode, Log<'_>, Body, Option<&'static str>) {
    use {ApiError as E, StatusCode as S};
    match error {
        E::BadRequest(_)                      => (S::BAD_REQUEST,            Log::No,   Body::Text,   None),
        E::BadParameter                       => (S::BAD_REQUEST,            Log::No,   Body::NoText, None),
        E::BadPath                            => (S::BAD_REQUEST,            Log::No,   Body::Empty,  None),
        E::Denied | E::DeniedBecause(_)       => (S::FORBIDDEN,              Log::No,   Body::Text,   None),
        E::NotFound                           => (S::NOT_FOUND,              Log::No,   Body::NoText, None),
        E::NoRoute(_)                         => (S::NOT_FOUND,              Log::No,   Body::Text,   None),
        E::MethodNotAllowed                   => (S::METHOD_NOT_ALLOWED,     Log::No,   Body::NoText, None),
        E::UnsupportedOperation               => (S::METHOD_NOT_ALLOWED,     Log::No,   Body::Text,   None),
        E::UnsupportedMediaType               => (S::UNSUPPORTED_MEDIA_TYPE, Log::No,   Body::Text,   None),
        E::BodyTooLarge | E::EntryTooLarge(_) => (S::PAYLOAD_TOO_LARGE,      Log::No,   Body::Text,   None),
        E::RateLimited(_)                     => (S::TOO_MANY_REQUESTS,      Log::No,   Body::Text,   None),
        E::BehindIndex                        => (S::PRECONDITION_FAILED,    Log::No,   Body::Text,   None),
        E::Sealed | E::Removed                => (S::SERVICE_UNAVAILABLE,    Log::No,   Body::Text,   None),
        E::Overloaded(_) | E::NoRoom(_)       => (S::SERVICE_UNAVAILABLE,    Log::No,   Body::Text,   None),
        E::Unavailable(_) | E::Overtaken      => (S::SERVICE_UNAVAILABLE,    Log::Warn, Body::Text,   None),
        E::NotLeader                          => (S::SERVICE_UNAVAILABLE,    Log::No,   Body::Text,   Some(NOTHING_DONE)),
        E::NoLeader                           => (S::SERVICE_UNAVAILABLE,    Log::Warn, Body::Text,   Some(NOTHING_DONE)),
        E::OutcomeUnknown                     => (S::INTERNAL_SERVER_ERROR,  Log::Warn, Body::Text,   Some(UNKNOWN)),
        E::Refused(_) | E::Away(_)            => (S::INTERNAL_SERVER_ERROR,  Log::No,   Body::Text,   None),
        E::Internal(details)                  => (S::INTERNAL_SERVER_ERROR,  Log::Error(details), Body::Text,   None),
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
            BarrierError::Path(why) => Self::BadRequest(why.to_owned()),
            BarrierError::HsmUnavailable(_) => hsm_outage::error(error.to_string()),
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
            // Init has no secrets to give away yet, and its caller is the operator who must act.
            InitError::Failed(why) => {
                tracing::error!(%why, "initialization failed");
                Self::Unavailable(format!("initialization failed: {why}"))
            }
        }
    }
}

impl From<ClusterError> for ApiError {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::NotLeader => Self::NotLeader,
            ClusterError::Refused(why) => Self::BadRequest(why),
            ClusterError::Unavailable(why) => Self::Unavailable(why),
            ClusterError::Failed(why) => Self::Internal(why),
        }
    }
}

impl From<SnapshotError> for ApiError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::BadSnapshot(why) => Self::BadRequest(why),
            SnapshotError::OtherSeal => Self::BadRequest(error.to_string()),
            SnapshotError::NotLeader => Self::NotLeader,
            SnapshotError::Unavailable(why) => Self::Unavailable(why),
            SnapshotError::NoRoom(why) => Self::NoRoom(why),
            SnapshotError::Unknown => Self::OutcomeUnknown,
        }
    }
}

impl From<UnsealError> for ApiError {
    fn from(error: UnsealError) -> Self {
        match error {
            UnsealError::Refused(why) => Self::BadRequest(why),
            UnsealError::Unavailable(why) => Self::Unavailable(why),
        }
    }
}

impl From<JoinError> for ApiError {
    fn from(error: JoinError) -> Self {
        match error {
            JoinError::BadRequest(why) => Self::BadRequest(why),
            JoinError::Refused(why) => Self::DeniedBecause(why),
            JoinError::Unavailable(why) | JoinError::Failed(why) => Self::Unavailable(why),
        }
    }
}
