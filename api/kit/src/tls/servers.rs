//! Verifies the certificate of a server that we connect to.
//!
//! `legacy` handles version 1 and `CA:TRUE` certificates, which webpki rejects. A *relaxed*
//! certificate is a copy in which the ignored extensions are not marked critical.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    server::ParsedCertificate,
};
use rustls_pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};

use super::{CertificatePurpose, PROVIDER, TlsSetupError, extensions::RelaxedCertificates, legacy};

/// How much of a server's certificate is verified. Possession of its private key is always
/// verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerVerificationMode {
    /// Neither the chain nor the name: `tls_skip_verify`, `sslmode=require`.
    None,
    /// The chain, but not the name: `sslmode=verify-ca`.
    Chain,
    /// The chain and the name.
    Full,
}

/// A [`ServerCertVerifier`] that also accepts directly trusted, version 1 and `CA:TRUE`
/// certificates.
#[derive(Debug)]
pub struct ServerVerifier {
    verification: ServerVerificationMode,
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    names: Vec<ServerName<'static>>,
    ignored_extensions: Vec<String>,
}

impl ServerVerifier {
    /// Creates a verifier. `trusted` holds CA certificates or servers' own certificates. If it is
    /// empty, every chain verification fails.
    ///
    /// # Errors
    /// `NoRoots` if `trusted` has certificates, and none can be parsed.
    pub fn new(
        verification: ServerVerificationMode,
        trusted: Vec<CertificateDer<'static>>,
    ) -> Result<Self, TlsSetupError> {
        let mut roots = RootCertStore::empty();
        // webpki lets every root issue certificates, so those with `CA:FALSE` must not become
        // roots.
        let (end_entities, cas): (Vec<_>, Vec<_>) = trusted
            .iter()
            .partition(|certificate| legacy::has_ca_false(certificate));
        roots.add_parsable_certificates(cas.into_iter().cloned());
        if roots.is_empty() && end_entities.is_empty() && !trusted.is_empty() {
            return Err(TlsSetupError::NoRoots);
        }
        Ok(Self {
            verification,
            trusted,
            roots,
            names: Vec::new(),
            ignored_extensions: Vec::new(),
        })
    }

    /// Accepts a certificate for any of `names`, instead of the name that was connected to. As in
    /// Go, `*.example.com` requires a certificate with that wildcard.
    pub fn with_names(mut self, names: &[String]) -> Result<Self, TlsSetupError> {
        let names = names.iter().map(|name| Self::server_name(name));
        self.names = names.collect::<Result<_, _>>()?;
        Ok(self)
    }

    /// Accepts certificates with these unknown critical extensions, given as OIDs in dotted decimal
    /// notation.
    #[must_use]
    pub fn ignoring_extensions(mut self, oids: &[String]) -> Self {
        self.ignored_extensions = oids.to_vec();
        self
    }

    /// Parses a configured server name. A leading `*` is replaced by the DNS label `_wildcard`, so
    /// that only a wildcard certificate matches.
    pub fn server_name(name: &str) -> Result<ServerName<'static>, TlsSetupError> {
        let host = name
            .strip_prefix("*.")
            .map_or_else(|| name.to_owned(), |domain| format!("_wildcard.{domain}"));
        ServerName::try_from(host).map_err(|_| TlsSetupError::ServerName(name.to_owned()))
    }

    fn verify_chain(
        &self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if legacy::direct_issuer_with_algorithms(
            algorithms,
            end_entity,
            &self.trusted,
            CertificatePurpose::Server,
            now,
        )
        .is_some()
        {
            return Ok(());
        }
        if legacy::version_1_key(end_entity).is_some() {
            return Err(CertificateError::UnknownIssuer.into());
        }

        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )
    }

    fn verify_name(
        &self,
        end_entity: &CertificateDer<'_>,
        requested: &ServerName<'_>,
    ) -> Result<(), Error> {
        if legacy::version_1_key(end_entity).is_some() {
            return Err(Error::General(
                "the server's certificate is X.509 version 1, so it has no subject alternative \
                 name to verify"
                    .to_owned(),
            ));
        }

        let parsed = ParsedCertificate::try_from(end_entity)?;
        let Some((last, others)) = self.names.split_last() else {
            return verify_server_name(&parsed, requested);
        };
        if others
            .iter()
            .any(|name| verify_server_name(&parsed, name).is_ok())
        {
            return Ok(());
        }
        verify_server_name(&parsed, last)
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut relaxed = RelaxedCertificates::default();
        let leaf = relaxed.relax(end_entity, &self.ignored_extensions);

        if self.verification != ServerVerificationMode::None
            && !legacy::is_directly_trusted(end_entity, &self.trusted, now)
        {
            let intermediates: Vec<_> = intermediates
                .iter()
                .map(|certificate| relaxed.relax(certificate, &self.ignored_extensions))
                .collect();
            relaxed.with_algorithms(|algorithms| {
                self.verify_chain(algorithms, &leaf, &intermediates, now)
            })?;
        }

        if self.verification == ServerVerificationMode::Full {
            self.verify_name(&leaf, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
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
