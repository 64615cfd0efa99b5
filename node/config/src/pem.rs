//! Reads the PEM files of a listener: during validation, at startup, and at each reload.

use std::path::{Path, PathBuf};

use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use strongroom_kit::{
    pem::{self, PemError},
    tls::{self, ClientVerifier, TlsSetupError},
};
use zeroize::Zeroizing;

use crate::limited_file::{FileError, read_limited_file};

/// Far more than a bundle of all public CAs.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// Why a PEM file is unusable. As with [`FileError`], the message includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum PemFileError {
    #[error("{} {source}", path.display())]
    File { path: PathBuf, source: FileError },
    #[error("{}: {source}", path.display())]
    Syntax { path: PathBuf, source: PemError },
    #[error("{}: {source}", path.display())]
    Tls {
        path: PathBuf,
        source: TlsSetupError,
    },
    #[error("{} is not the key of the certificate in {}", key.display(), cert.display())]
    KeyMismatch { cert: PathBuf, key: PathBuf },
}

/// Errors in a certificate and its key, separated so that each is reported at the setting that
/// specifies its file.
#[derive(Debug)]
pub enum KeyPairError {
    Certificate(PemFileError),
    Key(PemFileError),
    Both {
        cert: PemFileError,
        key: PemFileError,
    },
}

/// Loads a certificate chain and its private key, and checks that they match.
pub fn load_key_pair(cert_file: &Path, key_file: &Path) -> Result<CertifiedKey, KeyPairError> {
    let (chain, key) = match (read_certificates(cert_file), read_private_key(key_file)) {
        (Ok(chain), Ok(key)) => (chain, key),
        (Err(cert), Ok(_)) => return Err(KeyPairError::Certificate(cert)),
        (Ok(_), Err(key)) => return Err(KeyPairError::Key(key)),
        (Err(cert), Err(key)) => return Err(KeyPairError::Both { cert, key }),
    };

    tls::identity(chain, key).map_err(|source| {
        let (cert, key) = (cert_file.to_owned(), key_file.to_owned());
        if source == TlsSetupError::KeyMismatch {
            KeyPairError::Key(PemFileError::KeyMismatch { cert, key })
        } else if source == TlsSetupError::KeyType {
            KeyPairError::Key(PemFileError::Tls { path: key, source })
        } else {
            KeyPairError::Certificate(PemFileError::Tls { path: cert, source })
        }
    })
}

/// Loads the CAs in `ca_file`, with a verifier that requires client certificates issued by them.
pub fn load_client_cas(
    ca_file: &Path,
) -> Result<(Vec<CertificateDer<'static>>, ClientVerifier), PemFileError> {
    let cas = read_certificates(ca_file)?;
    let verifier = ClientVerifier::issued_by(cas.clone()).map_err(|source| PemFileError::Tls {
        path: ca_file.to_owned(),
        source,
    })?;
    Ok((cas, verifier))
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemFileError> {
    pem::certificates(&read_pem_file(path)?).map_err(|error| to_file_error(path, error))
}

fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, PemFileError> {
    pem::private_key(&read_pem_file(path)?).map_err(|error| to_file_error(path, error))
}

fn to_file_error(path: &Path, source: PemError) -> PemFileError {
    let path = path.to_owned();
    let source = if source == PemError::NoCertificate {
        FileError::Lacks("PEM certificate")
    } else if source == PemError::NoPrivateKey {
        FileError::Lacks("unencrypted PEM private key")
    } else {
        return PemFileError::Syntax { path, source };
    };
    PemFileError::File { path, source }
}

/// Decodes lossily, because text between PEM blocks, such as bag attributes, may be in any
/// encoding.
fn read_pem_file(path: &Path) -> Result<Zeroizing<String>, PemFileError> {
    let bytes = read_limited_file(path, MAX_FILE_BYTES).map_err(|source| PemFileError::File {
        path: path.to_owned(),
        source,
    })?;
    Ok(Zeroizing::new(String::from_utf8_lossy(&bytes).into_owned()))
}
