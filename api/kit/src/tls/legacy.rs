//! Verifies end-entity certificates that webpki rejects and Go accepts: X.509 version 1
//! (`openssl x509 -req` without extensions), and those with `CA:TRUE` (`openssl req -x509`).
//!
//! Such a certificate is accepted only if it is itself trusted, or a trusted CA has signed it
//! directly. Only webpki builds longer paths.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, PeerMisbehaved,
    client::danger::HandshakeSignatureValid, crypto,
};
use rustls_pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use webpki::{EndEntityCert, RawPublicKeyEntity};
use x509_parser::{certificate::X509Certificate, time::ASN1Time, x509::X509Version};

use super::PROVIDER;

/// The extended key usage that a certificate must allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificatePurpose {
    /// `serverAuth`.
    Server,
    /// `clientAuth`.
    Client,
}

/// Returns the certificate in `trusted` that has signed `certificate`, if the latter is a version 1
/// or `CA:TRUE` certificate that is valid at `now` for `usage`. Returns `None` for every other
/// certificate. A CA with name constraints is never accepted, because they are not evaluated here.
#[must_use]
pub fn direct_issuer<'t>(
    certificate: &CertificateDer<'_>,
    trusted: &'t [CertificateDer<'t>],
    usage: CertificatePurpose,
    now: UnixTime,
) -> Option<&'t CertificateDer<'t>> {
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    direct_issuer_with_algorithms(algorithms, certificate, trusted, usage, now)
}

/// Like [`direct_issuer`], with the given signature algorithms.
pub(super) fn direct_issuer_with_algorithms<'t>(
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    certificate: &CertificateDer<'_>,
    trusted: &'t [CertificateDer<'t>],
    usage: CertificatePurpose,
    now: UnixTime,
) -> Option<&'t CertificateDer<'t>> {
    let leaf = parse(certificate)?;
    // `EndEntityCert::try_from` rejects unknown critical extensions.
    let is_legacy =
        is_version_1(&leaf) || (leaf.is_ca() && EndEntityCert::try_from(certificate).is_ok());
    if !is_legacy || !is_valid_for_purpose(&leaf, usage, now) {
        return None;
    }

    let message = leaf.tbs_certificate.as_ref();
    let signature = &leaf.signature_value.data;
    trusted.iter().find(|issuer| {
        parse(issuer).is_some_and(|issuer| {
            issuer.subject().as_raw() == leaf.issuer().as_raw()
                && (issuer.is_ca() || is_version_1(&issuer))
                && is_valid_for_purpose(&issuer, usage, now)
                && matches!(issuer.name_constraints(), Ok(None))
                && issuer
                    .key_usage()
                    .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
                && is_valid_signature(
                    &issuer.public_key().raw.into(),
                    algorithms,
                    message,
                    signature,
                )
        })
    })
}

/// Whether `certificate` is itself one of `trusted`, and valid at `now`.
pub(super) fn is_directly_trusted(
    certificate: &CertificateDer<'_>,
    trusted: &[CertificateDer<'_>],
    now: UnixTime,
) -> bool {
    trusted
        .iter()
        .any(|candidate| candidate.as_ref() == certificate.as_ref())
        && parse(certificate).is_some_and(|parsed| is_valid_at(&parsed, now))
}

/// Whether `certificate` has `CA:FALSE`.
pub(super) fn has_ca_false(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_some_and(|parsed| {
        matches!(parsed.basic_constraints(), Ok(Some(constraints)) if !constraints.value.ca)
    })
}

/// The public key of a version 1 certificate, or `None` for any other certificate.
pub(super) fn version_1_key<'c>(
    certificate: &'c CertificateDer<'_>,
) -> Option<SubjectPublicKeyInfoDer<'c>> {
    let parsed = parse(certificate).filter(is_version_1)?;
    Some(parsed.tbs_certificate.subject_pki.raw.into())
}

/// The public key of a certificate that webpki does not parse: version 1, or with an unknown
/// critical extension, as in `tls-alpn-01`. It is used only to verify possession of the private
/// key. Whether the certificate is trusted is decided elsewhere.
fn key_of_unparsable_certificate<'c>(
    certificate: &'c CertificateDer<'_>,
) -> Option<SubjectPublicKeyInfoDer<'c>> {
    let error = EndEntityCert::try_from(certificate).err();
    if matches!(error, Some(webpki::Error::UnsupportedCriticalExtension)) {
        return Some(parse(certificate)?.tbs_certificate.subject_pki.raw.into());
    }
    version_1_key(certificate)
}

pub(super) fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let supported = &PROVIDER.signature_verification_algorithms;
    let Some(key) = key_of_unparsable_certificate(certificate) else {
        return crypto::verify_tls12_signature(message, certificate, signed, supported);
    };
    let mapping = supported
        .mapping
        .iter()
        .find(|(scheme, _)| *scheme == signed.scheme);
    let (_, algorithms) =
        mapping.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if is_valid_signature(&key, algorithms, message, signed.signature()) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

pub(super) fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let supported = &PROVIDER.signature_verification_algorithms;
    match key_of_unparsable_certificate(certificate) {
        Some(key) => crypto::verify_tls13_signature_with_raw_key(message, &key, signed, supported),
        None => crypto::verify_tls13_signature(message, certificate, signed, supported),
    }
}

pub(super) fn parse<'c>(certificate: &'c CertificateDer<'_>) -> Option<X509Certificate<'c>> {
    let (rest, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    rest.is_empty().then_some(parsed)
}

fn is_version_1(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() == X509Version::V1 && certificate.extensions().is_empty()
}

fn is_valid_at(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    let now = i64::try_from(now.as_secs()).ok();
    let now = now.and_then(|now| ASN1Time::from_timestamp(now).ok());
    now.is_some_and(|now| certificate.validity().is_valid_at(now))
}

/// Whether `certificate` is valid at `now`, and its extended key usage, if it has one, allows
/// `usage`.
fn is_valid_for_purpose(
    certificate: &X509Certificate<'_>,
    usage: CertificatePurpose,
    now: UnixTime,
) -> bool {
    let allows_usage = certificate.extended_key_usage().is_ok_and(|extension| {
        extension.is_none_or(|extension| {
            extension.value.any
                || match usage {
                    CertificatePurpose::Server => extension.value.server_auth,
                    CertificatePurpose::Client => extension.value.client_auth,
                }
        })
    });
    allows_usage && is_valid_at(certificate, now)
}

fn is_valid_signature(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    RawPublicKeyEntity::try_from(key).is_ok_and(|key| {
        algorithms
            .iter()
            .any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}
