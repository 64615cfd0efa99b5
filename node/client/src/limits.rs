//! Limits that apply to every request.

/// Maximum size of a buffered response body.
pub(crate) const MAX_BODY_BYTES: usize = 64 << 20;
pub(crate) const MAX_REDIRECTS: usize = 10;
