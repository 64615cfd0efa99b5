//! The errors of ACME requests (RFC 8555 §6.7).

use serde_json::{Value, json};
use strongroom_kit::{Failure, Response};

/// The error types of RFC 8555 §6.7.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AcmeProblemType {
    AccountDoesNotExist,
    AlreadyRevoked,
    BadCsr,
    BadNonce,
    BadPublicKey,
    BadSignatureAlgorithm,
    Connection,
    Dns,
    ExternalAccountRequired,
    IncorrectResponse,
    Malformed,
    OrderNotReady,
    RejectedIdentifier,
    Tls,
    Unauthorized,
    UnsupportedContact,
    UnsupportedIdentifier,
}

impl AcmeProblemType {
    pub(super) fn name_and_status(self) -> (&'static str, u16) {
        match self {
            Self::AccountDoesNotExist => ("accountDoesNotExist", 400),
            Self::AlreadyRevoked => ("alreadyRevoked", 400),
            Self::BadCsr => ("badCSR", 400),
            Self::BadNonce => ("badNonce", 400),
            Self::BadPublicKey => ("badPublicKey", 400),
            Self::BadSignatureAlgorithm => ("badSignatureAlgorithm", 400),
            Self::Connection => ("connection", 400),
            Self::Dns => ("dns", 400),
            Self::ExternalAccountRequired => ("externalAccountRequired", 401),
            Self::IncorrectResponse => ("incorrectResponse", 403),
            Self::Malformed => ("malformed", 400),
            Self::OrderNotReady => ("orderNotReady", 403),
            Self::RejectedIdentifier => ("rejectedIdentifier", 400),
            Self::Tls => ("tls", 400),
            Self::Unauthorized => ("unauthorized", 401),
            Self::UnsupportedContact => ("unsupportedContact", 400),
            Self::UnsupportedIdentifier => ("unsupportedIdentifier", 400),
        }
    }
}

/// A problem document: why a request is rejected, or why a challenge failed.
#[derive(Clone, Debug)]
pub(super) struct AcmeProblem {
    pub(super) kind: AcmeProblemType,
    detail: String,
}

impl AcmeProblem {
    pub(super) fn new(kind: AcmeProblemType, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { kind, detail }
    }

    pub(super) fn to_json(&self) -> Value {
        let (name, status) = self.kind.name_and_status();
        let type_urn = format!("urn:ietf:params:acme:error:{name}");
        json!({ "type": type_urn, "detail": self.detail, "status": status })
    }
}

/// The error of an ACME handler.
pub(super) enum AcmeError {
    /// Returned to the client as a problem document.
    Problem(AcmeProblem),
    /// Returned as an ordinary API error, except `BadRequest`, which becomes a `malformed` problem.
    Failure(Failure),
}

impl From<AcmeProblem> for AcmeError {
    fn from(problem: AcmeProblem) -> Self {
        Self::Problem(problem)
    }
}

impl From<Failure> for AcmeError {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

/// The result of an ACME handler.
pub(super) type AcmeResult = Result<Response, AcmeError>;
