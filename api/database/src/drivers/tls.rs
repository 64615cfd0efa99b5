//! Reads a connection's certificates and keys, and builds its TLS configuration with
//! [`strongroom_kit::tls`].

use std::sync::Arc;

use rustls::{ClientConfig, sign::CertifiedKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use strongroom_kit::{
    Failure, pem,
    tls::{self, ServerVerificationMode, ServerVerifier},
};

/// PEM text, and the name of the setting that it came from.
#[derive(Clone, Copy)]
pub(super) struct PemSetting<'p> {
    setting: &'static str,
    text: &'p str,
}

impl<'p> PemSetting<'p> {
    /// `None` for an empty field, which clients send for one that they do not use.
    pub(super) fn from_field(setting: &'static str, text: Option<&'p str>) -> Option<Self> {
        let text = text.filter(|text| !text.is_empty())?;
        Some(Self { setting, text })
    }

    /// Unlike an empty field, an empty file fails when it is parsed: it must not select the
    /// system's CAs.
    pub(super) fn from_file(setting: &'static str, text: &'p str) -> Self {
        Self { setting, text }
    }

    fn invalid(self, reason: impl std::fmt::Display) -> Failure {
        Failure::BadRequest(format!("{}: {reason}", self.setting))
    }

    pub(super) fn certificates(self) -> Result<Vec<CertificateDer<'static>>, Failure> {
        pem::certificates(self.text).map_err(|error| self.invalid(error))
    }

    pub(super) fn private_key(self) -> Result<PrivateKeyDer<'static>, Failure> {
        pem::private_key(self.text).map_err(|error| self.invalid(error))
    }
}

/// A client certificate with its key.
pub(super) fn certified_key(
    chain: PemSetting<'_>,
    key: PemSetting<'_>,
) -> Result<CertifiedKey, Failure> {
    tls::identity(chain.certificates()?, key.private_key()?).map_err(|error| key.invalid(error))
}

/// Without `ca`, the system's CAs are trusted.
pub(super) fn client_config(
    verification: ServerVerificationMode,
    ca: Option<PemSetting<'_>>,
    identity: Option<CertifiedKey>,
) -> Result<ClientConfig, Failure> {
    let trusted = match ca {
        _ if verification == ServerVerificationMode::None => Vec::new(),
        Some(ca) => ca.certificates()?,
        None => tls::system_roots(),
    };
    ServerVerifier::new(verification, trusted)
        .and_then(|verifier| tls::client_config(Arc::new(verifier), identity))
        .map_err(|error| Failure::BadRequest(format!("failed to configure TLS: {error}")))
}
