//! The key pairs of the CA, the server and its clients.

use aws_lc_rs::{
    encoding::{AsDer as _, EcPrivateKeyRfc5915Der},
    signature::{self, EcdsaKeyPair},
};
use rcgen::{KeyPair, RsaKeySize, SubjectPublicKeyInfo};
use strongroom_kit::{Failure, Secret, ZeroizingVec, cpu_pool, pem};
use x509_parser::{certification_request::X509CertificationRequest, prelude::FromDer as _};
use zeroize::Zeroizing;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyKind {
    P256,
    P384,
    P521,
    Rsa(RsaKeySize),
}

pub(super) fn failed<E>(_: E) -> Failure {
    Failure::Internal("failed to generate a KMIP key or certificate".to_owned())
}

impl KeyKind {
    /// The size for a key type that was chosen without one.
    pub(super) fn default_bits(key_type: &str) -> u64 {
        if key_type == "rsa" { 2048 } else { 521 }
    }

    /// `fields` is the prefix of the two fields' names, for the error.
    pub(super) fn parse(fields: &str, key_type: &str, bits: u64) -> Result<Self, Failure> {
        Ok(match (key_type, bits) {
            ("ec", 256) => Self::P256,
            ("ec", 384) => Self::P384,
            ("ec", 521) => Self::P521,
            ("rsa", 2048) => Self::Rsa(RsaKeySize::_2048),
            ("rsa", 3072) => Self::Rsa(RsaKeySize::_3072),
            ("rsa", 4096) => Self::Rsa(RsaKeySize::_4096),
            _ => {
                return Err(Failure::BadRequest(format!(
                    "{fields}_type and {fields}_bits must be ec with 256, 384 or 521, or rsa with \
                     2048, 3072 or 4096; they are {key_type:.20} and {bits}"
                )));
            }
        })
    }

    /// What a server with this key also needs, for clients that lack its algorithm or its curve.
    /// The first is the most widely supported.
    pub(super) fn alternatives(self) -> &'static [Self] {
        match self {
            Self::P521 => &[Self::Rsa(RsaKeySize::_2048), Self::P256],
            Self::P256 | Self::P384 => &[Self::Rsa(RsaKeySize::_2048)],
            Self::Rsa(_) => &[Self::P256],
        }
    }

    pub(super) async fn generate(self) -> Result<KeyPair, Failure> {
        let generated = match self {
            Self::P256 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
            Self::P384 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384),
            Self::P521 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512),
            Self::Rsa(size) => {
                cpu_pool::run_long(move || KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, size))
                    .await?
            }
        };
        generated.map_err(failed)
    }

    /// The PEM label and the DER of a private key in the form of its own algorithm, as Vault
    /// returns it.
    pub(super) fn export(self, key: &KeyPair) -> Result<(&'static str, ZeroizingVec), Failure> {
        let algorithm = match self {
            Self::P256 => &signature::ECDSA_P256_SHA256_ASN1_SIGNING,
            Self::P384 => &signature::ECDSA_P384_SHA384_ASN1_SIGNING,
            Self::P521 => &signature::ECDSA_P521_SHA512_ASN1_SIGNING,
            Self::Rsa(_) => {
                let pkcs1 = crate::rsa::pkcs1_from_pkcs8(key.serialized_der());
                return Ok(("RSA PRIVATE KEY", pkcs1.ok_or_else(|| failed(()))?));
            }
        };
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, key.serialized_der()).map_err(failed)?;
        let der: EcPrivateKeyRfc5915Der<'_> = pair.private_key().as_der().map_err(failed)?;
        Ok(("EC PRIVATE KEY", Zeroizing::new(der.as_ref().to_vec())))
    }
}

pub(super) fn to_stored(key: &KeyPair) -> Secret {
    pem::encode("PRIVATE KEY", key.serialized_der()).into()
}

pub(super) fn from_stored(key: &Secret) -> Result<KeyPair, Failure> {
    KeyPair::from_pem(key.reveal()).map_err(failed)
}

/// The key of a CSR in PEM, with its type and size. Nothing else of the CSR is used.
pub(super) fn key_of_csr(csr: &str) -> Result<(SubjectPublicKeyInfo, &'static str, u64), Failure> {
    let unreadable = || Failure::bad_request("csr is not a certificate signing request in PEM");
    let der = pem::first(csr).ok_or_else(unreadable)?;
    let (_, request) = X509CertificationRequest::from_der(&der).map_err(|_| unreadable())?;
    let Some((key_type @ ("rsa" | "ec"), bits)) = strongroom_pki::csr::key_type(&request) else {
        return Err(Failure::bad_request(
            "the key of the CSR must be RSA, or on P-256, P-384 or P-521",
        ));
    };
    // A modulus may be a few bits longer than its nominal size.
    let bits = u64::from(if key_type == "rsa" {
        bits / 8 * 8
    } else {
        bits
    });
    KeyKind::parse("the CSR's key", key_type, bits)?;
    if !strongroom_pki::csr::proves_possession(&request) {
        return Err(Failure::bad_request(
            "the signature of the CSR is not valid, or its algorithm is not supported",
        ));
    }
    let key = &request.certification_request_info.subject_pki;
    let key = SubjectPublicKeyInfo::from_der(key.raw).map_err(|_| unreadable())?;
    Ok((key, key_type, bits))
}
