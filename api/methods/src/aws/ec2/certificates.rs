//! The certificates that verify instance identity documents: AWS's own, and those of
//! `config/certificate`.
//!
//! A certificate serves only as the container of a public key. Its validity period is not checked:
//! AWS renews certificates without changing their keys.

use std::sync::LazyLock;

use aws_lc_rs::{
    digest,
    signature::{RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY, UnparsedPublicKey},
};
use dsa::{pkcs8::DecodePublicKey as _, signature::hazmat::PrehashVerifier as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, PartialUpdate, StoredRecord, encoding, pem};
use x509_parser::public_key::PublicKey;

use crate::check::require;

pub(super) const BUILT_IN_PEM: &str = include_str!("certificates.pem");
pub(super) static BUILT_IN_VERIFIERS: LazyLock<Vec<Ec2DocumentVerifier>> = LazyLock::new(|| {
    let all = pem::certificates(BUILT_IN_PEM).unwrap_or_default();
    all.iter()
        .filter_map(|der| Ec2DocumentVerifier::from_der(der))
        .collect()
});

enum Ec2SigningKey {
    Dsa(Box<dsa::VerifyingKey>),
    /// A PKCS #1 public key in DER.
    Rsa(Vec<u8>),
}

/// The public key and serial number of a certificate.
pub(super) struct Ec2DocumentVerifier {
    pub(super) serial_number: Vec<u8>,
    key: Ec2SigningKey,
}

impl Ec2DocumentVerifier {
    pub(super) fn from_der(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let info = certificate.public_key();
        let key = match info.parsed() {
            Ok(PublicKey::RSA(_)) => Ec2SigningKey::Rsa(info.subject_public_key.data.to_vec()),
            _ => Ec2SigningKey::Dsa(
                dsa::VerifyingKey::from_public_key_der(info.raw)
                    .ok()?
                    .into(),
            ),
        };
        Some(Self {
            serial_number: certificate.raw_serial().to_vec(),
            key,
        })
    }

    /// Whether `signature` is valid for `message`. RSA is accepted only with SHA-256.
    pub(super) fn verifies(
        &self,
        algorithm: &'static digest::Algorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        match &self.key {
            Ec2SigningKey::Dsa(key) => dsa::Signature::try_from(signature).is_ok_and(|signature| {
                let hash = digest::digest(algorithm, message);
                key.verify_prehash(hash.as_ref(), &signature).is_ok()
            }),
            Ec2SigningKey::Rsa(key) => {
                let key =
                    UnparsedPublicKey::new(&RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY, key);
                *algorithm == digest::SHA256 && key.verify(message, signature).is_ok()
            }
        }
    }
}

/// A further certificate with which AWS signs instance identity documents.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(in crate::aws) struct AwsPublicCertificate {
    /// One certificate with a DSA or RSA key in PEM format, which can be base64-encoded. Required.
    aws_public_cert: String,
    /// What the certificate verifies: the `pkcs7` of a login, or its `identity` and `signature`.
    #[schemars(extend("enum" = ["pkcs7", "identity"], "default" = "pkcs7"))]
    r#type: String,
}

impl StoredRecord for AwsPublicCertificate {
    const FOLDER: &str = "certificate";
    // A login lists these records, and commits only if that listing is unchanged.
    const VERSIONED: bool = true;
}

impl AwsPublicCertificate {
    fn verifier(&self) -> Option<Ec2DocumentVerifier> {
        match pem::certificates(&self.aws_public_cert).ok()?.as_slice() {
            [der] => Ec2DocumentVerifier::from_der(der),
            _ => None,
        }
    }
}

pub(in crate::aws) async fn write_certificate(
    cx: Cx<'_>,
    change: PartialUpdate<AwsPublicCertificate>,
) -> Result<(), Failure> {
    let mut certificate = change.apply_to(cx.store.get(&change.name).await?)?;
    match certificate.r#type.as_str() {
        "" => "pkcs7".clone_into(&mut certificate.r#type),
        "pkcs7" | "identity" => {}
        _ => {
            return Err(Failure::bad_request(
                "invalid certificate type: must be pkcs7 or identity",
            ));
        }
    }

    require(
        !certificate.aws_public_cert.is_empty(),
        "missing aws_public_cert",
    )?;
    if let Ok(decoded) = encoding::base64(&certificate.aws_public_cert) {
        certificate.aws_public_cert = String::from_utf8_lossy(&decoded).into_owned();
    }
    let verifier = certificate.verifier().ok_or_else(|| {
        Failure::bad_request("aws_public_cert must be one PEM certificate with a DSA or RSA key")
    })?;
    require(
        certificate.r#type == "pkcs7" || matches!(verifier.key, Ec2SigningKey::Rsa(_)),
        "a certificate of type identity must have an RSA key",
    )?;

    cx.store.put(&change.name, &certificate)
}

/// Whether a built-in certificate, or a configured one of `certificate_type`, satisfies
/// `predicate`.
pub(super) async fn any_verifier_matches(
    cx: Cx<'_>,
    certificate_type: &str,
    predicate: impl Fn(&Ec2DocumentVerifier) -> bool,
) -> Result<bool, Failure> {
    if BUILT_IN_VERIFIERS.iter().any(&predicate) {
        return Ok(true);
    }
    for name in cx.store.names::<AwsPublicCertificate>("").await? {
        let stored = cx.store.get::<AwsPublicCertificate>(&name).await?;
        let verifier = stored
            .filter(|certificate| certificate.r#type == certificate_type)
            .and_then(|certificate| certificate.verifier());
        if verifier.is_some_and(|verifier| predicate(&verifier)) {
            return Ok(true);
        }
    }
    Ok(false)
}
