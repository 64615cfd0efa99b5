//! Limits that apply to every request.

/// Maximum size of a buffered response body.
pub(crate) const MAX_BODY_BYTES: usize = 64 << 20;
/// The same for bulk reads, whose listings may name ten million records.
pub(crate) const MAX_BULK_BODY_BYTES: usize = 1 << 30;
pub(crate) const MAX_REDIRECTS: usize = 10;
