//! The errors of the storage layer.

use crate::ports::{BarrierError, StoreError};

/// The maximum number of names in one listing. A larger listing fails instead of being truncated.
pub const MAX_LISTED: usize = 1_000_000;

/// Why a value was not read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// See [`StoreError`].
    #[error(transparent)]
    Store(#[from] StoreError),
    /// See [`BarrierError`].
    #[error(transparent)]
    Barrier(#[from] BarrierError),
    /// A stored entry does not parse.
    #[error("a stored entry of kind `{0}` is malformed, or was written by a newer version")]
    Malformed(&'static str),
    /// A folder holds more names than one listing may return.
    #[error("cannot list more than {MAX_LISTED} keys")]
    TooManyNames,
}
