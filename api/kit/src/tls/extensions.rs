//! Critical certificate extensions that an operator has chosen to ignore.
//!
//! webpki has no such setting. So it is given copies of the certificates in which only the `critical` flag of those extensions is cleared,
//! and algorithms that verify the signature of a copy over the original bytes. It makes every check itself, and an extension that it knows,
//! such as name constraints, is enforced with or without the flag.

use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

use super::{PROVIDER, legacy};

/// `BOOLEAN TRUE` in DER. It follows the OID of a critical extension.
const CRITICAL: [u8; 3] = [0x01, 0x01, 0xff];
const NOT_CRITICAL: [u8; 3] = [0x01, 0x01, 0x00];

/// The `tbsCertificate` of each copy, with that of its original.
#[derive(Debug, Default)]
pub(super) struct RelaxedCertificates(Vec<(Vec<u8>, Vec<u8>)>);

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
        // The parser borrows from the certificate.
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
        self.0.push((relaxed.to_vec(), original.to_vec()));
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
        let Self(algorithm, RelaxedCertificates(originals)) = self;
        let entry = originals.iter().find(|(relaxed, _)| relaxed == message);
        let signed = entry.map_or(message, |(_, original)| original);
        algorithm.verify_signature(public_key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
