//! The limits of every request.

/// Largest response body taken, bytes.
pub(crate) const MAX_BODY_BYTES: usize = 64 << 20;
pub(crate) const MAX_REDIRECTS: usize = 10;
