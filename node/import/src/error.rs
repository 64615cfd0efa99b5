//! The errors that stop an import, and those that leave out one record.

use strongroom_kit::Failure;

/// An error that stops the import.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The file is not a snapshot, or is truncated or corrupt.
    #[error("{0}")]
    Damaged(String),
    /// The unseal keys or the seal's key do not decrypt the snapshot.
    #[error("{0}")]
    WrongKey(String),
    /// The snapshot has a version, a seal or a feature that cannot be imported.
    #[error("{0}")]
    Unsupported(String),
    /// A local file cannot be read or written.
    #[error("{0}")]
    Io(String),
    /// A running source is unavailable, refuses a request, or keeps changing.
    #[error("{0}")]
    Source(String),
    /// The [`ImportSink`](crate::ImportSink) accepts no more items.
    #[error("the import was stopped")]
    Stopped,
}

/// Why a record was not converted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConversionError {
    /// The import continues without the record. The text is for the report, and contains no secret
    /// value.
    Skipped(String),
    /// The import stops.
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

/// Drops serde's own message, because it may quote a secret value.
impl From<serde_json::Error> for ConversionError {
    fn from(error: serde_json::Error) -> Self {
        Self::Skipped(format!(
            "the record is not the expected JSON (at byte {})",
            error.column()
        ))
    }
}
