//! Critical certificate extensions that an operator has chosen to ignore.
//!
//! webpki has no such setting. It is therefore given *relaxed* copies of the certificates, in which
//! only the `critical` flag of those extensions is cleared, and algorithms that verify a copy's
//! signature over the original bytes. webpki still performs every check itself, and enforces an
//! extension that it knows, such as name constraints, with or without the flag.

use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

use super::{PROVIDER, legacy};

/// `BOOLEAN TRUE` in DER. It follows the OID of a critical extension.
const CRITICAL: [u8; 3] = [0x01, 0x01, 0xff];
const NOT_CRITICAL: [u8; 3] = [0x01, 0x01, 0x00];

/// The certificates that were copied with a `critical` flag cleared.
#[derive(Debug, Default)]
pub(super) struct RelaxedCertificates(Vec<TbsPair>);

/// The `tbsCertificate` of a relaxed copy and of its original.
#[derive(Debug)]
struct TbsPair {
    relaxed: Vec<u8>,
    original: Vec<u8>,
}

impl RelaxedCertificates {
    /// Returns `certificate` with the extensions in `oids` marked as not critical.
    pub(super) fn relax<'c>(
        &mut self,
        certificate: &CertificateDer<'c>,
        oids: &[String],
    ) -> CertificateDer<'c> {
        self.relaxed_copy(certificate, oids)
            .unwrap_or_else(|| certificate.clone())
    }

    fn relaxed_copy(
        &mut self,
        certificate: &CertificateDer<'_>,
        oids: &[String],
    ) -> Option<CertificateDer<'static>> {
        if oids.is_empty() {
            return None;
        }

        let parsed = legacy::parse(certificate)?;
        // The parsed slices point into `certificate`, so their addresses yield their offsets.
        let offset = |part: &[u8]| {
            part.as_ptr()
                .addr()
                .checked_sub(certificate.as_ptr().addr())
        };

        let mut copy = certificate.to_vec();
        for extension in parsed.extensions() {
            if extension.critical && oids.contains(&extension.oid.to_id_string()) {
                let oid = extension.oid.as_bytes();
                let rest = copy.get_mut(offset(oid)?..)?.get_mut(oid.len()..)?;
                let flag = rest.first_chunk_mut::<3>()?;
                if *flag != CRITICAL {
                    return None;
                }
                *flag = NOT_CRITICAL;
            }
        }

        let original: &[u8] = parsed.tbs_certificate.as_ref();
        let relaxed = copy.get(offset(original)?..)?.get(..original.len())?;
        self.0.push(TbsPair {
            relaxed: relaxed.to_vec(),
            original: original.to_vec(),
        });
        Some(copy.into())
    }

    /// Calls `verify` with the signature algorithms for the copies.
    pub(super) fn with_algorithms<T>(
        &self,
        verify: impl FnOnce(&[&dyn SignatureVerificationAlgorithm]) -> T,
    ) -> T {
        let supported = PROVIDER.signature_verification_algorithms.all;
        if self.0.is_empty() {
            return verify(supported);
        }
        let wrapped: Vec<_> = supported
            .iter()
            .map(|inner| OriginalTbsVerifier(*inner, self))
            .collect();
        let mut algorithms: Vec<&dyn SignatureVerificationAlgorithm> = Vec::new();
        for algorithm in &wrapped {
            algorithms.push(algorithm);
        }
        verify(&algorithms)
    }
}

/// Wraps a signature algorithm so that it verifies the original `tbsCertificate` in place of a
/// relaxed copy's.
#[derive(Debug)]
struct OriginalTbsVerifier<'o>(
    &'static dyn SignatureVerificationAlgorithm,
    &'o RelaxedCertificates,
);

impl SignatureVerificationAlgorithm for OriginalTbsVerifier<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let Self(algorithm, RelaxedCertificates(pairs)) = self;
        let pair = pairs.iter().find(|pair| pair.relaxed == message);
        let signed = pair.map_or(message, |pair| &pair.original);
        algorithm.verify_signature(public_key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
