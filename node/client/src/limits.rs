//! The limits of every request.

/// Largest response body taken, bytes.
pub(crate) const MAX_BODY: usize = 64 << 20;
pub(crate) const MAX_REDIRECTS: usize = 10;
