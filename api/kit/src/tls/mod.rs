//! TLS for connections with outside parties: one verifier for servers, one for clients. The MySQL
//! driver has its own.
//!
//! They verify as rustls does, and also accept what Vault accepts and the usual OpenSSL commands
//! produce: a certificate that is itself listed as trusted, an X.509 version 1 certificate, and an
//! end-entity certificate with `CA:TRUE`.

mod clients;
mod extensions;
mod legacy;
mod servers;
#[cfg(test)]
mod tests;

use std::sync::{Arc, LazyLock};

use rustls::{
    ClientConfig, Error, InconsistentKeys,
    client::danger::ServerCertVerifier,
    crypto::{CryptoProvider, aws_lc_rs},
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

pub use self::{
    clients::ClientVerifier,
    legacy::{CertificatePurpose, direct_issuer},
    servers::{ServerVerificationMode, ServerVerifier},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::tls::*;

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(aws_lc_rs::default_provider()));

/// Why TLS cannot be set up.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsSetupError {
    /// None of the CA certificates can be parsed.
    #[error("no usable CA certificate was found")]
    NoRoots,
    /// A name to verify is neither a DNS name nor an IP address.
    #[error("{0:?} is not a valid TLS server name")]
    ServerName(String),
    /// Our own certificate cannot be parsed.
    #[error("the certificate cannot be parsed")]
    Certificate,
    /// rustls does not support the type of our own key.
    #[error("the type of the private key is not supported")]
    KeyType,
    /// Our own key and certificate are not a pair.
    #[error("the private key does not belong to the certificate")]
    KeyMismatch,
    /// The crypto provider supports no TLS version.
    #[error("no TLS version is available")]
    Versions,
}

/// The system's CA certificates. Reading them takes milliseconds.
#[must_use]
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// Pairs our own certificate chain with its private key, and checks that they match.
pub fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, TlsSetupError> {
    let key = PROVIDER.key_provider.load_private_key(key);
    let pair = CertifiedKey::new(chain, key.map_err(|_| TlsSetupError::KeyType)?);
    let keys_match = match (
        pair.keys_match(),
        pair.cert.first().and_then(legacy::version_1_key),
    ) {
        (_, Some(public)) => pair
            .key
            .public_key()
            .is_none_or(|derived| derived == public),
        (Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)), None) => true,
        (Err(Error::InconsistentKeys(_)), None) => false,
        (Err(_), None) => return Err(TlsSetupError::Certificate),
    };
    if !keys_match {
        return Err(TlsSetupError::KeyMismatch);
    }
    Ok(pair)
}

/// Builds a client configuration for TLS 1.2 and 1.3, without ALPN. `identity` is the client
/// certificate, if any.
pub fn client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    identity: Option<CertifiedKey>,
) -> Result<ClientConfig, TlsSetupError> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()
        .map_err(|_| TlsSetupError::Versions)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(match identity {
        Some(identity) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        }
        None => builder.with_no_client_auth(),
    })
}
