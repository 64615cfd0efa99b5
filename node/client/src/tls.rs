//! How a client verifies a server and proves itself: certificate authorities, client certificate, name.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{AlertDescription, CertificateError, ClientConfig, Error, sign::CertifiedKey};
use rustls_pki_types::CertificateDer;
use strongroom_kit::{
    pem::{self, PemError},
    tls::{self, ServerVerifier, Verification},
};
use zeroize::Zeroizing;

/// PEM text, by path or given as such. The text is wiped on drop, since it may be a key.
#[derive(Clone, PartialEq)]
pub enum Pem {
    /// A file, read when it is used.
    File(PathBuf),
    /// The text itself.
    Inline(Arc<Zeroizing<Vec<u8>>>),
}

/// Leaves the text out.
impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Inline(_) => f.write_str("inline PEM"),
        }
    }
}

/// How to verify a server, and what to show it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsParameters {
    /// Certificate authorities; the system's when there is neither this nor a directory.
    pub ca: Option<Pem>,
    /// Directory of PEM files with certificate authorities.
    pub ca_dir: Option<PathBuf>,
    /// Certificate chain and key of the client.
    pub client: Option<(Pem, Pem)>,
    /// Expected name of the server, when it is not the host of the address.
    pub server_name: Option<String>,
    /// Take any certificate. Dangerous.
    pub skip_verify: bool,
}

/// Why TLS could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file or directory cannot be read.
    #[error("{} cannot be read", path.display())]
    Read {
        /// Which.
        path: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// The text is no certificate.
    #[error("{0} contains no usable PEM certificate")]
    Certificate(String, #[source] Box<dyn std::error::Error + Send + Sync>),
    /// The text is no private key.
    #[error("{0} contains no usable, unencrypted PEM private key")]
    Key(String, #[source] PemError),
    /// Certificate and key do not fit.
    #[error("the client certificate and its key cannot be used together")]
    Pair(#[source] tls::TlsError),
    /// Another setting cannot be used, such as the server name.
    #[error(transparent)]
    Setting(#[from] tls::TlsError),
    /// The directory has no certificate.
    #[error("{} contains no PEM certificate", .0.display())]
    EmptyDirectory(PathBuf),
    /// The system has no certificate authorities and none were named.
    #[error("the system has no trusted CA certificates; specify one with -ca-cert or VAULT_CACERT")]
    NoRoots,
}

impl TlsParameters {
    /// From PEM texts as they come over the API; the empty text is none.
    ///
    /// # Errors
    /// A text that is no certificate or key.
    pub fn from_pem(
        ca: &str,
        client_cert: &str,
        client_key: &str,
        server_name: &str,
    ) -> Result<Self, TlsError> {
        let inline = |text: &str| Pem::Inline(Arc::new(Zeroizing::new(text.as_bytes().to_vec())));
        let parameters = Self {
            ca: (!ca.is_empty()).then(|| inline(ca)),
            client: (!client_cert.is_empty() || !client_key.is_empty())
                .then(|| (inline(client_cert), inline(client_key))),
            server_name: (!server_name.is_empty()).then(|| server_name.to_owned()),
            ..Self::default()
        };
        parameters.check()?;
        Ok(parameters)
    }

    /// Reads and parses everything that is named, so that mistakes show before the first connection.
    ///
    /// # Errors
    /// The first thing that cannot be used.
    pub fn check(&self) -> Result<(), TlsError> {
        if let Some(ca) = &self.ca {
            trusting(ca)?;
        }
        if let Some(name) = &self.server_name {
            ServerVerifier::server_name(name)?;
        }
        self.identity().map(drop)
    }

    /// The rustls configuration; offers HTTP/1.1 only.
    ///
    /// # Errors
    /// As [`TlsParameters::check`], or no certificate authority at all.
    pub(crate) fn client_config(&self) -> Result<ClientConfig, TlsError> {
        let verifier = self.verifier()?.with_names(self.server_name.as_slice())?;
        let mut config = tls::client_config(Arc::new(verifier), self.identity()?)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }

    /// For plain HTTP, where reqwest still needs a configuration: it reads no file and trusts no server.
    pub(super) fn unused_config() -> Result<ClientConfig, TlsError> {
        let verifier = ServerVerifier::new(Verification::Full, Vec::new())?;
        Ok(tls::client_config(Arc::new(verifier), None)?)
    }

    fn verifier(&self) -> Result<ServerVerifier, TlsError> {
        if self.skip_verify {
            return Ok(ServerVerifier::new(Verification::None, Vec::new())?);
        }
        let (trusted, if_empty) = match (&self.ca, &self.ca_dir) {
            (Some(ca), _) => return trusting(ca),
            (None, Some(dir)) => (directory(dir)?, TlsError::EmptyDirectory(dir.clone())),
            (None, None) => (tls::system_roots(), TlsError::NoRoots),
        };
        if trusted.is_empty() {
            return Err(if_empty);
        }
        Ok(ServerVerifier::new(Verification::Full, trusted)?)
    }

    fn identity(&self) -> Result<Option<CertifiedKey>, TlsError> {
        let Some((cert, key)) = &self.client else {
            return Ok(None);
        };
        let chain = certificates(cert)?;
        let parsed = pem::private_key(&read(key)?);
        let parsed = parsed.map_err(|error| TlsError::Key(format!("{key:?}"), error))?;
        tls::identity(chain, parsed)
            .map(Some)
            .map_err(TlsError::Pair)
    }
}

/// What a refused handshake means. rustls prints several of its errors as Rust values.
pub(super) fn explain(error: &Error) -> String {
    let why = if let Error::InvalidCertificate(problem) = error {
        let Some(why) = certificate_problem(problem) else {
            return error.to_string();
        };
        return format!("invalid peer certificate: {why}");
    } else if matches!(error, Error::InvalidMessage(_)) {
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
    format!("{why} ({error})")
}

fn certificate_problem(problem: &CertificateError) -> Option<&'static str> {
    if matches!(problem, CertificateError::UnknownIssuer) {
        Some("it is signed by an unknown authority; check the configured CA certificate")
    } else if matches!(problem, CertificateError::BadSignature) {
        Some(
            "it is not signed by the configured CA certificate, although that has its issuer's name",
        )
    } else if matches!(problem, CertificateError::BadEncoding) {
        Some("it cannot be parsed")
    } else if format!("{problem:?}").contains("CaUsedAsEndEntity") {
        Some(
            "it is a CA certificate that is neither configured as trusted nor signed directly by one that is",
        )
    } else {
        None
    }
}

/// Text between the blocks may be in any encoding.
fn text(bytes: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(String::from_utf8_lossy(bytes).into_owned())
}

fn read(pem: &Pem) -> Result<Zeroizing<String>, TlsError> {
    match pem {
        Pem::Inline(bytes) => Ok(text(bytes)),
        Pem::File(path) => read_file(path),
    }
}

fn read_file(path: &Path) -> Result<Zeroizing<String>, TlsError> {
    std::fs::read(path)
        .map(|bytes| text(&Zeroizing::new(bytes)))
        .map_err(|source| TlsError::Read {
            path: path.to_owned(),
            source,
        })
}

fn certificates(source: &Pem) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::certificates(&read(source)?)
        .map_err(|error| TlsError::Certificate(format!("{source:?}"), error.into()))
}

fn trusting(ca: &Pem) -> Result<ServerVerifier, TlsError> {
    ServerVerifier::new(Verification::Full, certificates(ca)?)
        .map_err(|error| TlsError::Certificate(format!("{ca:?}"), error.into()))
}

/// The certificates of every file in a directory; other files are ignored.
fn directory(dir: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let unreadable = |source| TlsError::Read {
        path: dir.to_owned(),
        source,
    };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.is_file() {
            found.extend(pem::certificates(&read_file(&path)?).unwrap_or_default());
        }
    }
    Ok(found)
}
