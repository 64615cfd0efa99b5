//! A stub for `webpki-roots`, a dependency of the MySQL driver, which compiles in Mozilla's root
//! CAs. Strongroom trusts only the CAs that the operator configures, or the operating system's; and
//! Mozilla's list has a license that this project does not accept for dependencies.

use rustls_pki_types::TrustAnchor;

/// Empty, so that no CA is trusted by default.
pub const TLS_SERVER_ROOTS: &[TrustAnchor<'static>] = &[];
