//! Why an operation has failed, and typed access to the fields of a request.

use strongroom_kit::{Failure, random::RandomError};

use crate::{
    spec::reason,
    ttlv::{Tag, Value},
};

/// A failure that the client receives as the result of a batch item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The Result Reason.
    pub(crate) reason: u32,
    /// The Result Message. It never holds key material.
    pub(crate) message: String,
}

impl Refusal {
    pub(crate) fn new(reason: u32, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { reason, message }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(reason::INVALID_FIELD, message)
    }

    pub(crate) fn denied(message: impl Into<String>) -> Self {
        Self::new(reason::PERMISSION_DENIED, message)
    }

    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::new(reason::FEATURE_NOT_SUPPORTED, message)
    }
}

#[derive(Debug)]
pub(crate) enum Error {
    /// One operation has failed.
    Refused(Refusal),
    /// This node cannot execute the message. The pipeline decides whether another one does.
    Server(Failure),
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::Server(failure)
    }
}

impl From<RandomError> for Error {
    fn from(error: RandomError) -> Self {
        Self::Server(error.into())
    }
}

/// Reads a field with an accessor of [`Value`]. A field of another type, or a repeated one, is
/// refused: ignoring it could drop a filter or select another object than the client meant.
pub(crate) fn optional<'v, T>(
    structure: &'v Value,
    tag: Tag,
    read: impl FnOnce(&'v Value) -> Option<T>,
) -> Result<Option<T>, Refusal> {
    let mut values = structure.all(tag);
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(Refusal::invalid(format!(
            "the field with tag {tag:?} is repeated"
        )));
    }
    let wrong_type = || Refusal::invalid(format!("the field with tag {tag:?} has the wrong type"));
    read(value).map(Some).ok_or_else(wrong_type)
}

/// Like [`optional`], for a field that must be present.
pub(crate) fn required<'v, T>(
    structure: &'v Value,
    tag: Tag,
    read: impl FnOnce(&'v Value) -> Option<T>,
) -> Result<T, Refusal> {
    optional(structure, tag, read)?.ok_or_else(|| {
        let message = format!("the required field with tag {tag:?} is missing");
        Refusal::new(reason::INVALID_MESSAGE, message)
    })
}

/// The accessor for a field that is a structure.
pub(crate) fn structure(value: &Value) -> Option<&Value> {
    value.as_structure().map(|_| value)
}
