//! Verifies the certificate of a client that connects to a listener.
//!
//! `legacy` handles the certificates that webpki rejects and Go accepts: X.509 version 1, and
//! end-entity certificates with `CA:TRUE`.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::danger::HandshakeSignatureValid,
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::{CertificatePurpose, PROVIDER, TlsSetupError, legacy};

/// A [`ClientCertVerifier`]. It always verifies that a client has the key of the certificate that
/// it presents.
#[derive(Debug)]
pub struct ClientVerifier {
    /// Whether any certificate is accepted, without verifying its chain.
    accepts_any: bool,
    trusted: Vec<CertificateDer<'static>>,
    /// The subjects of `trusted`, which are sent to clients to help them choose a certificate.
    subjects: Vec<DistinguishedName>,
    /// `None` if none of `trusted` may issue certificates.
    chain_verifier: Option<Arc<dyn ClientCertVerifier>>,
    is_mandatory: bool,
}

impl ClientVerifier {
    /// Requests a certificate and accepts any, or none: each `cert` auth method verifies it against
    /// its own roles.
    #[must_use]
    pub fn any() -> Self {
        Self {
            accepts_any: true,
            trusted: Vec::new(),
            subjects: Vec::new(),
            chain_verifier: None,
            is_mandatory: false,
        }
    }

    /// Requires a certificate that was issued by one of `trusted`, or is itself one of them.
    /// A certificate with `CA:FALSE` admits only itself.
    pub fn issued_by(trusted: Vec<CertificateDer<'static>>) -> Result<Self, TlsSetupError> {
        let mut parsable = RootCertStore::empty();
        parsable.add_parsable_certificates(trusted.iter().cloned());
        if parsable.is_empty() {
            return Err(TlsSetupError::NoRoots);
        }

        // webpki lets every root issue certificates, so those with `CA:FALSE` must not become
        // roots.
        let cas = trusted
            .iter()
            .filter(|certificate| !legacy::has_ca_false(certificate));
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(cas.cloned());
        let chain_verifier = if roots.is_empty() {
            None
        } else {
            let builder =
                WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&PROVIDER));
            Some(builder.build().map_err(|_| TlsSetupError::NoRoots)?)
        };
        Ok(Self {
            accepts_any: false,
            trusted,
            subjects: parsable.subjects(),
            chain_verifier,
            is_mandatory: true,
        })
    }

    /// Also accepts a client that presents no certificate.
    #[must_use]
    pub fn optional(mut self) -> Self {
        self.is_mandatory = false;
        self
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.accepts_any
            || legacy::is_directly_trusted(end_entity, &self.trusted, now)
            || legacy::direct_issuer(end_entity, &self.trusted, CertificatePurpose::Client, now)
                .is_some()
        {
            return Ok(ClientCertVerified::assertion());
        }
        let Some(chain_verifier) = &self.chain_verifier else {
            return Err(CertificateError::UnknownIssuer.into());
        };
        chain_verifier.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        legacy::verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        legacy::verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER
            .signature_verification_algorithms
            .supported_schemes()
    }
}
