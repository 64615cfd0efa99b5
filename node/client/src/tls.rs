//! Client TLS settings: trusted CAs, the client certificate and the expected server name.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, Error, SupportedCipherSuite,
    crypto::{CryptoProvider, aws_lc_rs},
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::CertificateDer;
use strongroom_kit::{
    pem::{self, PemError},
    tls::{self, ServerVerificationMode, ServerVerifier},
};
use zeroize::Zeroizing;

/// PEM text, in a file or inline. Inline text is zeroized on drop, since it may be a key.
#[derive(Clone, PartialEq)]
pub enum PemSource {
    /// A file, read when it is used.
    File(PathBuf),
    /// The text itself.
    Inline(Arc<Zeroizing<Vec<u8>>>),
}

/// Omits inline text, which may be a key.
impl std::fmt::Debug for PemSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Inline(_) => f.write_str("inline PEM"),
        }
    }
}

/// How to verify a server, and which client certificate to present to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientTlsSettings {
    /// Trusted CA certificates. The system's are used if neither this nor `ca_dir` is set.
    pub ca: Option<PemSource>,
    /// Directory of PEM files with trusted CA certificates. Ignored if `ca` is set.
    pub ca_dir: Option<PathBuf>,
    /// Certificate chain and key of the client.
    pub client_identity: Option<(PemSource, PemSource)>,
    /// Expected name of the server, when it is not the host of the address.
    pub server_name: Option<String>,
    /// Accept any server certificate. Insecure.
    pub skip_verify: bool,
}

/// Why TLS could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum ClientTlsError {
    /// A file or directory cannot be read.
    #[error("{} cannot be read", path.display())]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The PEM source contains no usable certificate.
    #[error("{0} contains no usable PEM certificate")]
    InvalidCertificate(String, #[source] Box<dyn std::error::Error + Send + Sync>),
    /// The PEM source contains no usable private key.
    #[error("{0} contains no usable, unencrypted PEM private key")]
    InvalidKey(String, #[source] PemError),
    /// The client certificate and key cannot be used together.
    #[error("the client certificate and its key cannot be used together")]
    InvalidKeyPair(#[source] tls::TlsSetupError),
    /// Another setting cannot be used, such as the server name.
    #[error(transparent)]
    InvalidSetting(#[from] tls::TlsSetupError),
    /// The directory has no certificate.
    #[error("{} contains no PEM certificate", .0.display())]
    EmptyDirectory(PathBuf),
    /// No CA is configured, and the system has none.
    #[error("the system has no trusted CA certificates; specify one with -ca-cert or VAULT_CACERT")]
    NoRoots,
}

impl ClientTlsSettings {
    /// Builds settings from PEM strings received through the API. An empty string means unset.
    ///
    /// # Errors
    /// A certificate, the key or the server name is invalid.
    pub fn from_pem(
        ca: &str,
        client_cert: &str,
        client_key: &str,
        server_name: &str,
    ) -> Result<Self, ClientTlsError> {
        let inline =
            |text: &str| PemSource::Inline(Arc::new(Zeroizing::new(text.as_bytes().to_vec())));
        let settings = Self {
            ca: (!ca.is_empty()).then(|| inline(ca)),
            client_identity: (!client_cert.is_empty() || !client_key.is_empty())
                .then(|| (inline(client_cert), inline(client_key))),
            server_name: (!server_name.is_empty()).then(|| server_name.to_owned()),
            ..Self::default()
        };
        settings.validate()?;
        Ok(settings)
    }

    /// Checks `ca` (but not `ca_dir`), the server name and the client identity, so that errors
    /// surface before the first connection.
    ///
    /// # Errors
    /// The first setting that is unreadable or invalid.
    pub fn validate(&self) -> Result<(), ClientTlsError> {
        if let Some(ca) = &self.ca {
            verifier_for_ca(ca)?;
        }
        if let Some(name) = &self.server_name {
            ServerVerifier::server_name(name)?;
        }
        self.identity().map(drop)
    }

    /// Builds the rustls configuration, which offers only HTTP/1.1.
    ///
    /// # Errors
    /// As [`ClientTlsSettings::validate`], or there is no trusted CA.
    pub(crate) fn client_config(&self) -> Result<ClientConfig, ClientTlsError> {
        let verifier = self.verifier()?.with_names(self.server_name.as_slice())?;
        let mut config = tls::client_config(Arc::new(verifier), self.identity()?)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }

    /// Builds the rustls configuration for a protocol other than HTTP.
    ///
    /// # Errors
    /// As [`ClientTlsSettings::validate`], or there is no trusted CA.
    pub fn config_with_cipher_suites(
        &self,
        cipher_suites: &[SupportedCipherSuite],
    ) -> Result<ClientConfig, ClientTlsError> {
        let verifier = self.verifier()?.with_names(self.server_name.as_slice())?;
        let provider = CryptoProvider {
            cipher_suites: cipher_suites.to_vec(),
            ..aws_lc_rs::default_provider()
        };
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .map_err(|_| tls::TlsSetupError::Versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(match self.identity()? {
            Some(identity) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            None => builder.with_no_client_auth(),
        })
    }

    /// Reads the client's certificate chain, which is empty if there is none.
    ///
    /// # Errors
    /// The chain is unreadable or invalid.
    pub fn client_chain(&self) -> Result<Vec<CertificateDer<'static>>, ClientTlsError> {
        let identity = self.client_identity.as_ref();
        identity.map_or(Ok(Vec::new()), |(chain, _)| read_certificates(chain))
    }

    /// A configuration for plain HTTP, where reqwest still requires one. It reads no file and
    /// trusts no server.
    pub(super) fn placeholder_config() -> Result<ClientConfig, ClientTlsError> {
        let verifier = ServerVerifier::new(ServerVerificationMode::Full, Vec::new())?;
        Ok(tls::client_config(Arc::new(verifier), None)?)
    }

    fn verifier(&self) -> Result<ServerVerifier, ClientTlsError> {
        if self.skip_verify {
            return Ok(ServerVerifier::new(
                ServerVerificationMode::None,
                Vec::new(),
            )?);
        }
        let (roots, error_if_empty) = match (&self.ca, &self.ca_dir) {
            (Some(ca), _) => return verifier_for_ca(ca),
            (None, Some(dir)) => (
                read_ca_directory(dir)?,
                ClientTlsError::EmptyDirectory(dir.clone()),
            ),
            (None, None) => (tls::system_roots(), ClientTlsError::NoRoots),
        };
        if roots.is_empty() {
            return Err(error_if_empty);
        }
        Ok(ServerVerifier::new(ServerVerificationMode::Full, roots)?)
    }

    fn identity(&self) -> Result<Option<CertifiedKey>, ClientTlsError> {
        let Some((cert, key)) = &self.client_identity else {
            return Ok(None);
        };
        let chain = read_certificates(cert)?;
        let private_key = pem::private_key(&read_pem(key)?)
            .map_err(|error| ClientTlsError::InvalidKey(format!("{key:?}"), error))?;
        tls::identity(chain, private_key)
            .map(Some)
            .map_err(ClientTlsError::InvalidKeyPair)
    }
}

/// Explains a handshake failure to the user. rustls prints several of its errors as Rust values.
#[must_use]
pub fn describe_handshake_error(error: &Error) -> String {
    if let Error::InvalidCertificate(certificate_error) = error {
        let Some(reason) = describe_certificate_error(certificate_error) else {
            return error.to_string();
        };
        return format!("invalid peer certificate: {reason}");
    }

    let reason = if matches!(error, Error::InvalidMessage(_)) {
        "the response is not TLS; if the server has tls_disable, use an http:// address"
    } else if *error == Error::AlertReceived(AlertDescription::CertificateRequired) {
        "the server requires a client certificate"
    } else if matches!(
        error,
        Error::AlertReceived(
            AlertDescription::BadCertificate
                | AlertDescription::UnknownCA
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
        )
    ) {
        "the server rejected the client certificate"
    } else {
        return error.to_string();
    };
    format!("{reason} ({error})")
}

fn describe_certificate_error(error: &CertificateError) -> Option<&'static str> {
    if matches!(error, CertificateError::UnknownIssuer) {
        Some("it is signed by an unknown authority; check the configured CA certificate")
    } else if matches!(error, CertificateError::BadSignature) {
        Some(
            "it is not signed by the configured CA certificate, although that has its issuer's \
             name",
        )
    } else if matches!(error, CertificateError::BadEncoding) {
        Some("it cannot be parsed")
    } else if matches!(webpki_cause(error), Some(webpki::Error::CaUsedAsEndEntity)) {
        Some(
            "it is a CA certificate that is neither configured as trusted nor signed directly by \
             one that is",
        )
    } else {
        None
    }
}

/// The verifier's own error, if rustls has no variant for it.
fn webpki_cause(error: &CertificateError) -> Option<&webpki::Error> {
    let CertificateError::Other(other) = error else {
        return None;
    };
    other.0.downcast_ref()
}

/// Decodes lossily, because text between PEM blocks may be in any encoding.
fn decode_lossy(bytes: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(String::from_utf8_lossy(bytes).into_owned())
}

fn read_pem(pem: &PemSource) -> Result<Zeroizing<String>, ClientTlsError> {
    match pem {
        PemSource::Inline(bytes) => Ok(decode_lossy(bytes)),
        PemSource::File(path) => read_file(path),
    }
}

fn read_file(path: &Path) -> Result<Zeroizing<String>, ClientTlsError> {
    std::fs::read(strongroom_base::files::redirected(path))
        .map(|bytes| decode_lossy(&Zeroizing::new(bytes)))
        .map_err(|source| ClientTlsError::Read {
            path: path.to_owned(),
            source,
        })
}

fn read_certificates(source: &PemSource) -> Result<Vec<CertificateDer<'static>>, ClientTlsError> {
    pem::certificates(&read_pem(source)?)
        .map_err(|error| ClientTlsError::InvalidCertificate(format!("{source:?}"), error.into()))
}

fn verifier_for_ca(ca: &PemSource) -> Result<ServerVerifier, ClientTlsError> {
    ServerVerifier::new(ServerVerificationMode::Full, read_certificates(ca)?)
        .map_err(|error| ClientTlsError::InvalidCertificate(format!("{ca:?}"), error.into()))
}

/// Reads the certificates of every file in a directory. Files without certificates are ignored.
fn read_ca_directory(dir: &Path) -> Result<Vec<CertificateDer<'static>>, ClientTlsError> {
    let read_error = |source| ClientTlsError::Read {
        path: dir.to_owned(),
        source,
    };
    let mut roots = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(read_error)? {
        let path = entry.map_err(read_error)?.path();
        if path.is_file() {
            roots.extend(pem::certificates(&read_file(&path)?).unwrap_or_default());
        }
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_certificate_used_by_a_server_is_recognized_by_the_type_of_the_error() {
        let describe = |cause: webpki::Error| {
            let other = rustls::OtherError(Arc::new(cause));
            describe_certificate_error(&CertificateError::Other(other))
        };
        assert!(describe(webpki::Error::CaUsedAsEndEntity).is_some());
        assert!(describe(webpki::Error::EndEntityUsedAsCa).is_none());
    }
}
