//! Reads the PEM files of a listener: during validation, at startup, and on SIGHUP.

use std::path::Path;

use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use strongroom_kit::{
    pem::{self, PemError},
    tls::{self, ClientVerifier, TlsSetupError},
};
use zeroize::Zeroizing;

use crate::limited_file::read_limited_file;

/// Far more than a bundle of all public CAs.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// Errors in a certificate and its key, separated so that each is reported at the setting that
/// specifies its file.
#[derive(Default)]
pub struct KeyPairErrors {
    pub cert: Option<String>,
    pub key: Option<String>,
}

/// Loads a certificate chain and its private key, and checks that they match.
pub fn load_key_pair(cert_file: &Path, key_file: &Path) -> Result<CertifiedKey, KeyPairErrors> {
    let (chain, key) = match (read_certificates(cert_file), read_private_key(key_file)) {
        (Ok(chain), Ok(key)) => (chain, key),
        (chain, key) => {
            return Err(KeyPairErrors {
                cert: chain.err(),
                key: key.err(),
            });
        }
    };

    let cert_file = cert_file.display();
    let key_file = key_file.display();
    tls::identity(chain, key).map_err(|error| {
        let mut errors = KeyPairErrors::default();
        if error == TlsSetupError::KeyMismatch {
            let message = format!("{key_file} is not the key of the certificate in {cert_file}");
            errors.key = Some(message);
        } else if error == TlsSetupError::KeyType {
            errors.key = Some(format!("{key_file}: {error}"));
        } else {
            errors.cert = Some(format!("{cert_file}: {error}"));
        }
        errors
    })
}

/// Builds a verifier that requires client certificates issued by a CA in `ca_file`.
pub fn load_client_verifier(ca_file: &Path) -> Result<ClientVerifier, String> {
    ClientVerifier::issued_by(read_certificates(ca_file)?)
        .map_err(|error| format!("{}: {error}", ca_file.display()))
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    pem::certificates(&read_pem_file(path)?).map_err(|error| describe_pem_error(path, error))
}

fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    pem::private_key(&read_pem_file(path)?).map_err(|error| describe_pem_error(path, error))
}

fn describe_pem_error(path: &Path, error: PemError) -> String {
    let path = path.display();
    if error == PemError::NoCertificate {
        format!("{path} contains no PEM certificate")
    } else if error == PemError::NoPrivateKey {
        format!("{path} contains no unencrypted PEM private key")
    } else {
        format!("{path}: {error}")
    }
}

/// Decodes lossily, because text between PEM blocks, such as bag attributes, may be in any
/// encoding.
fn read_pem_file(path: &Path) -> Result<Zeroizing<String>, String> {
    let bytes = read_limited_file(path, MAX_FILE_BYTES)
        .map_err(|reason| format!("{} {reason}", path.display()))?;
    Ok(Zeroizing::new(String::from_utf8_lossy(&bytes).into_owned()))
}
