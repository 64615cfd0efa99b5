//! The certificates of the CA, the server and its clients.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SerialNumber,
};
use strongroom_kit::{Failure, crypto::Sha256, pem, random};

use super::keys::failed;
use crate::records::Settings;

/// How long before its issue a certificate is valid, for peers whose clock is behind.
const BACKDATE_SECS: u64 = 300;
/// The longest common name that X.509 allows.
const MAX_COMMON_NAME_LEN: usize = 64;

/// A validity period, in seconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(super) struct Validity {
    pub(super) issued_at: u64,
    pub(super) not_after: u64,
}

fn parameters(common_name: &str, validity: Validity) -> Result<CertificateParams, Failure> {
    let time = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    let mut parameters = CertificateParams::default();
    parameters.not_before = time(validity.issued_at.saturating_sub(BACKDATE_SECS));
    parameters.not_after = time(validity.not_after);
    parameters.serial_number = Some(SerialNumber::from_slice(&random::bytes(19)?));
    parameters.distinguished_name = DistinguishedName::new();
    parameters
        .distinguished_name
        .push(DnType::CommonName, common_name);
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    Ok(parameters)
}

pub(super) fn to_pem(der: &[u8]) -> String {
    pem::encode("CERTIFICATE", der).trim_end().to_owned()
}

/// The CA's name follows from its key, so that a renewed certificate has the same one, and the CAs
/// of two mounts differ in a client's trust store.
pub(super) fn ca(key: &KeyPair, validity: Validity) -> Result<String, Failure> {
    let fingerprint = hex::encode(Sha256::digest(key.public_key_raw()).split_at(4).0);
    let mut parameters = parameters(&format!("Strongroom KMIP CA {fingerprint}"), validity)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(to_pem(parameters.self_signed(key).map_err(failed)?.der()))
}

/// Signs the certificates of the server and its clients.
pub(super) struct Signer(Issuer<'static, KeyPair>);

impl Signer {
    pub(super) fn new(ca_certificate: &str, key: KeyPair) -> Result<Self, Failure> {
        Issuer::from_ca_cert_pem(ca_certificate, key)
            .map(Self)
            .map_err(failed)
    }

    fn sign(
        &self,
        mut parameters: CertificateParams,
        purpose: ExtendedKeyUsagePurpose,
        key: &impl PublicKeyData,
    ) -> Result<Vec<u8>, Failure> {
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.extended_key_usages = vec![purpose];
        parameters.use_authority_key_identifier_extension = true;
        Ok(parameters
            .signed_by(key, &self.0)
            .map_err(failed)?
            .der()
            .to_vec())
    }

    pub(super) fn server(
        &self,
        settings: &Settings,
        key: &KeyPair,
        validity: Validity,
    ) -> Result<String, Failure> {
        let hostnames = settings.server_hostnames.iter().map(String::as_str);
        let common_name = hostnames
            .clone()
            .next()
            .filter(|name| name.len() <= MAX_COMMON_NAME_LEN);
        let mut parameters = parameters(common_name.unwrap_or("Strongroom KMIP server"), validity)?;
        let addresses = settings.server_ips.iter().map(String::as_str);
        let mut names: Vec<_> = hostnames.chain(addresses).map(str::to_owned).collect();
        for loopback in ["127.0.0.1", "::1"].map(str::to_owned) {
            if !names.contains(&loopback) {
                names.push(loopback);
            }
        }
        parameters.subject_alt_names = CertificateParams::new(names)
            .map_err(failed)?
            .subject_alt_names;
        Ok(to_pem(&self.sign(
            parameters,
            ExtendedKeyUsagePurpose::ServerAuth,
            key,
        )?))
    }

    /// Returns DER. [`crate::client::ClientName`] reads the subject.
    pub(super) fn client(
        &self,
        (scope, role): (&str, &str),
        key: &impl PublicKeyData,
        validity: Validity,
    ) -> Result<Vec<u8>, Failure> {
        let mut parameters = parameters(role, validity)?;
        parameters
            .distinguished_name
            .push(DnType::OrganizationalUnitName, scope);
        self.sign(parameters, ExtendedKeyUsagePurpose::ClientAuth, key)
    }
}
