//! Why an import stops, and why one record is left out.

use strongroom_kit::Failure;

/// Stops the import.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file is no snapshot, or is truncated or damaged.
    #[error("{0}")]
    Damaged(String),
    /// The shares or the seal do not open it.
    #[error("{0}")]
    WrongKey(String),
    /// It has a version, a seal or a feature that cannot be imported.
    #[error("{0}")]
    Unsupported(String),
    /// A local file cannot be read or written.
    #[error("{0}")]
    Io(String),
    /// The [`Sink`](crate::Sink) takes no more.
    #[error("the import was stopped")]
    Stopped,
}

/// Why a record was not converted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// The import goes on without it. The text is for the report, and contains no secret value.
    Record(String),
    Fatal(Error),
}

impl Problem {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self::Record(reason.into())
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        Self::Fatal(error)
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        if let Failure::Internal(details) = failure {
            return Self::Record(details);
        }
        let text = failure.to_string();
        let text = text.trim_start_matches("1 error occurred:\n\t* ");
        Self::new(text.trim())
    }
}

impl From<prost::DecodeError> for Problem {
    fn from(_: prost::DecodeError) -> Self {
        Self::new("the record is not the expected protobuf message")
    }
}

/// serde's own text may quote a value.
impl From<serde_json::Error> for Problem {
    fn from(error: serde_json::Error) -> Self {
        Self::Record(format!(
            "the record is not the expected JSON (at byte {})",
            error.column()
        ))
    }
}
