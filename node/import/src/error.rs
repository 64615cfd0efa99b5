//! Why an import stops, and why one record is left out.

use strongroom_kit::Failure;

/// Stops the import.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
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
    /// The [`ImportSink`](crate::ImportSink) takes no more.
    #[error("the import was stopped")]
    Stopped,
}

/// Why a record was not converted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConversionError {
    /// The import goes on without it. The text is for the report, and contains no secret value.
    Skipped(String),
    Fatal(ImportError),
}

impl ConversionError {
    pub(crate) fn skipped(reason: impl Into<String>) -> Self {
        Self::Skipped(reason.into())
    }
}

impl From<ImportError> for ConversionError {
    fn from(error: ImportError) -> Self {
        Self::Fatal(error)
    }
}

impl From<Failure> for ConversionError {
    fn from(failure: Failure) -> Self {
        if let Failure::Internal(details) = failure {
            return Self::Skipped(details);
        }
        let text = failure.to_string();
        let text = text.trim_start_matches("1 error occurred:\n\t* ");
        Self::skipped(text.trim())
    }
}

impl From<prost::DecodeError> for ConversionError {
    fn from(_: prost::DecodeError) -> Self {
        Self::skipped("the record is not the expected protobuf message")
    }
}

/// serde's own text may quote a value.
impl From<serde_json::Error> for ConversionError {
    fn from(error: serde_json::Error) -> Self {
        Self::Skipped(format!(
            "the record is not the expected JSON (at byte {})",
            error.column()
        ))
    }
}
