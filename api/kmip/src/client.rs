//! The scope, role and serial number that a client certificate names.

use serde::Serialize;
use x509_parser::{
    certificate::X509Certificate, prelude::FromDer as _, x509::AttributeTypeAndValue,
};

/// What a certificate claims. Only its stored credential makes that true.
#[derive(Serialize)]
pub struct ClientName {
    /// The subject's organizational unit.
    pub scope: String,
    /// The subject's common name.
    pub role: String,
    /// In decimal, as in Vault.
    pub serial_number: String,
}

impl ClientName {
    /// Returns `None` if `der` is not a certificate with these names.
    #[must_use]
    pub fn from_certificate(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let text = |part: &AttributeTypeAndValue<'_>| part.as_str().ok().map(str::to_owned);
        let scope = text(certificate.subject().iter_organizational_unit().next()?)?;
        let role = text(certificate.subject().iter_common_name().next()?)?;
        let serial_number = certificate.serial.to_string();
        Some(Self {
            scope,
            role,
            serial_number,
        })
    }
}
