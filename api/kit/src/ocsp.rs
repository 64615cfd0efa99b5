//! Internal to Strongroom: what the OCSP client of `cert` and the responder of `pki` must agree on
//! (RFC 6960, section 4).

use aws_lc_rs::digest::{self, Algorithm, Digest};
use x509_parser::certificate::X509Certificate;

/// id-pkix-ocsp-basic.
pub const BASIC_RESPONSE_OID: &[u64] = &[1, 3, 6, 1, 5, 5, 7, 48, 1, 1];
/// Every responder supports SHA-1 in a `CertID`, where it only identifies certificates and protects
/// nothing.
pub const SHA1_OID: &[u64] = &[1, 3, 14, 3, 2, 26];

/// The values of `OCSPResponseStatus`.
pub mod response_status {
    pub const SUCCESSFUL: i64 = 0;
    pub const MALFORMED_REQUEST: i64 = 1;
    pub const INTERNAL_ERROR: i64 = 2;
    pub const TRY_LATER: i64 = 3;
    pub const UNAUTHORIZED: i64 = 6;
}

/// The `issuerNameHash` and `issuerKeyHash` of a `CertID`.
#[must_use]
pub fn issuer_hashes(algorithm: &'static Algorithm, issuer: &X509Certificate<'_>) -> [Digest; 2] {
    let key: &[u8] = &issuer.public_key().subject_public_key.data;
    [issuer.subject().as_raw(), key].map(|part| digest::digest(algorithm, part))
}
