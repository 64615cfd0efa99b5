//! Stands in for the crate of this name, which the driver for MySQL brings along: Mozilla's
//! certificate authorities, compiled in. Here it is the operator who says whom to trust, or the
//! system; and that list comes under a licence that is none of ours.

use rustls_pki_types::TrustAnchor;

/// None.
pub const TLS_SERVER_ROOTS: &[TrustAnchor<'static>] = &[];
