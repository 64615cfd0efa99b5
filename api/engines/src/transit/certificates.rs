//! Certificates for transit keys: generates CSRs, and stores the certificate chains that a CA
//! issues for them.
//!
//! `lengths_fit` checks that every DER value ends inside its enclosing value.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, ber::lengths_fit, pem};
use x509_parser::{
    certification_request::X509CertificationRequest, parse_x509_certificate, prelude::FromDer as _,
};

use super::{
    crypto::crypto_failure,
    key_type::TransitKeyType,
    material::TransitKeyMaterial,
    named_key::{LoadedTransitKey, TransitKeyMetadata},
    signature_options::{PssSaltLength, TransitSignatureOptions},
};

/// Encodes a DER value whose content is the concatenation of `parts`. The content is limited to
/// 65,535 bytes.
fn encode_der(tag: u8, parts: &[&[u8]]) -> Result<Vec<u8>, Failure> {
    let content = parts.concat();
    let len = u16::try_from(content.len()).map_err(crypto_failure)?;
    let [high, low] = len.to_be_bytes();
    let header = match len {
        0..0x80 => vec![tag, low],
        0x80..0x100 => vec![tag, 0x81, low],
        0x100.. => vec![tag, 0x82, high, low],
    };
    Ok([header, content].concat())
}

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
/// Version 0, the only one (RFC 2986).
const CSR_VERSION: &[u8] = &[0x02, 0x01, 0x00];
const EMPTY_SUBJECT: &[u8] = &[SEQUENCE, 0];
const EMPTY_ATTRIBUTES: &[u8] = &[0xa0, 0];

/// Returns the X.509 `AlgorithmIdentifier` of a key type's signatures, and the name of the hash to
/// sign with.
fn signature_algorithm(kind: TransitKeyType) -> Result<(Vec<u8>, &'static str), Failure> {
    // DER-encoded OIDs: 1.2.840.10045.4.3.N (ECDSA with SHA-2) and 2.16.840.1.101.3.4.3.N (NIST's
    // signature algorithms).
    let ecdsa_oid = |last_arc| vec![6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, last_arc];
    let nist_signature_oid = |last_arc| vec![6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 3, last_arc];
    let (identifier, hash) = match kind {
        TransitKeyType::P256 => (ecdsa_oid(2), "sha2-256"),
        TransitKeyType::P384 => (ecdsa_oid(3), "sha2-384"),
        TransitKeyType::P521 => (ecdsa_oid(4), "sha2-512"),
        TransitKeyType::Ed25519 => (vec![6, 3, 0x2b, 0x65, 0x70], "none"),
        TransitKeyType::MlDsa44 => (nist_signature_oid(17), "none"),
        TransitKeyType::MlDsa65 => (nist_signature_oid(18), "none"),
        TransitKeyType::MlDsa87 => (nist_signature_oid(19), "none"),
        // sha256WithRSAEncryption, whose parameters must be NULL (RFC 4055).
        TransitKeyType::Rsa2048 | TransitKeyType::Rsa3072 | TransitKeyType::Rsa4096 => (
            vec![6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 11, 5, 0],
            "sha2-256",
        ),
        TransitKeyType::Aes128
        | TransitKeyType::Aes256
        | TransitKeyType::ChaCha20
        | TransitKeyType::XChaCha20
        | TransitKeyType::MlKem512
        | TransitKeyType::MlKem768
        | TransitKeyType::MlKem1024
        | TransitKeyType::Hmac => {
            return Err(crypto_failure(()));
        }
    };

    Ok((encode_der(SEQUENCE, &[&identifier])?, hash))
}

/// Returns the raw DER of the subject and the attributes of a template CSR. Both are empty without
/// a template.
fn subject_and_attributes(template_pem: &str) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    if template_pem.is_empty() {
        return Ok((EMPTY_SUBJECT.to_vec(), EMPTY_ATTRIBUTES.to_vec()));
    }

    let template =
        pem::first(template_pem).ok_or_else(|| Failure::bad_request("could not decode PEM CSR"))?;
    let malformed = || Failure::bad_request("the CSR is malformed");
    let (_, csr) = X509CertificationRequest::from_der(&template).map_err(|_| malformed())?;
    let info = &csr.certification_request_info;
    let subject = info.subject.as_raw();
    // The parser drops trailing bytes from both values without adjusting their encoded lengths.
    if !lengths_fit(subject) || !lengths_fit(info.subject_pki.raw) {
        return Err(malformed());
    }

    // The attributes are the last field, after the version, the subject and the public key.
    let header_len = match info.raw.get(1) {
        Some(len @ 0x80..) => 2 + usize::from(len & 0x7f),
        _ => 2,
    };
    let attributes_offset =
        header_len + CSR_VERSION.len() + subject.len() + info.subject_pki.raw.len();
    let attributes = info.raw.get(attributes_offset..).ok_or_else(malformed)?;
    let attributes = if attributes.is_empty() {
        EMPTY_ATTRIBUTES
    } else {
        attributes
    };
    Ok((subject.to_vec(), attributes.to_vec()))
}

fn build_csr(key: &TransitKeyMaterial<'_>, template: &str) -> Result<Vec<u8>, Failure> {
    let (algorithm, hash) = signature_algorithm(key.kind)?;
    let options = TransitSignatureOptions {
        hash: hash.to_owned(),
        prehashed: false,
        pkcs1: true,
        salt_length: PssSaltLength::HashLength,
        jws: false,
    };
    let (subject, attributes) = subject_and_attributes(template)?;
    let public = key.public_key_der()?;
    let info = encode_der(SEQUENCE, &[CSR_VERSION, &subject, &public, &attributes])?;
    let signature = encode_der(BIT_STRING, &[&[0], &key.sign(&info, &options)?])?;
    encode_der(SEQUENCE, &[&info, &algorithm, &signature])
}

/// Loads a key that can have certificates: a signing key without derivation.
async fn load_signing_key(cx: Cx<'_>, name: &str) -> Result<LoadedTransitKey, Failure> {
    let loaded_key = LoadedTransitKey::find(cx, name).await?;
    let loaded_key = loaded_key
        .ok_or_else(|| Failure::BadRequest(format!("key with provided name '{name}' not found")))?;
    if !loaded_key.metadata.kind.supports_signing() {
        return Err(Failure::BadRequest(format!(
            "key type '{}' does not support signing",
            loaded_key.metadata.kind.name()
        )));
    }
    if loaded_key.metadata.derived {
        return Err(Failure::bad_request(
            "operation not supported for keys with derivation enabled",
        ));
    }
    Ok(loaded_key)
}

/// Options for generating a CSR.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct GenerateTransitCsrRequest {
    /// Name of the key.
    name: String,
    /// Version of the key. Defaults to the latest version.
    version: Option<u32>,
    /// Template CSR in PEM format, whose subject and attributes are copied. Empty generates a CSR
    /// with an empty subject.
    csr: String,
}

/// A CSR for a key.
#[derive(Serialize, JsonSchema)]
pub(super) struct TransitCsrResponse {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// CSR signed by the key, in PEM format.
    csr: String,
}

pub(super) async fn generate_csr(
    cx: Cx<'_>,
    params: GenerateTransitCsrRequest,
) -> Result<Data<TransitCsrResponse>, Failure> {
    let mut loaded_key = load_signing_key(cx, &params.name).await?;
    let type_name = loaded_key.metadata.type_name();
    let version = params
        .version
        .unwrap_or(loaded_key.metadata.latest_version());
    if !loaded_key
        .metadata
        .version_creation_ms
        .contains_key(&version)
    {
        return Err(Failure::bad_request(
            "could not create the csr: no such key version",
        ));
    }

    loaded_key
        .load_versions(cx, &params.name, vec![version])
        .await?;
    let template = params.csr;
    let csr_der = loaded_key.run_operation(move |loaded_key| {
        build_csr(&loaded_key.underived_material(version)?, &template)
    });
    let csr = pem::encode("CERTIFICATE REQUEST", &csr_der.await?).to_string();
    Ok(Data(TransitCsrResponse {
        name: params.name,
        kind: type_name,
        csr,
    }))
}

/// A certificate chain to store with a key version.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct SetTransitCertificateRequest {
    /// Name of the key.
    name: String,
    /// Version of the key. Defaults to the latest version.
    version: Option<u32>,
    /// Certificate chain in PEM format, starting with the leaf certificate of the key.
    certificate_chain: String,
}

/// The stored certificate chain.
#[derive(Serialize, JsonSchema)]
pub(super) struct SetTransitCertificateResponse {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// Certificate chain in PEM format, starting with the leaf certificate of the key.
    certificate_chain: String,
}

/// Checks that the chain begins with a leaf certificate for `key`, and returns each certificate in
/// normalized PEM. No signature is verified.
fn validate_chain(text: &str, key: &TransitKeyMaterial<'_>) -> Result<Vec<String>, Failure> {
    let rejection = |reason: &str| {
        Failure::BadRequest(format!("failed to persist certificate chain: {reason}"))
    };
    let mut certificates = Vec::new();
    let invalid = || Failure::bad_request("could not decode a PEM block in the certificate chain");

    for block in pem::blocks(text).map_err(|_| invalid())? {
        if block.label != "CERTIFICATE" {
            return Err(invalid());
        }
        let certificate = parse_x509_certificate(&block.der);
        let (_, certificate) = certificate.map_err(|_| rejection("a certificate is malformed"))?;
        if certificates.is_empty() {
            if certificate.is_ca() {
                return Err(rejection("the chain must begin with a leaf certificate"));
            }
            if certificate.public_key().raw != key.public_key_der()? {
                return Err(rejection(
                    "the leaf certificate is not for this version of the key",
                ));
            }
        }
        let text = pem::encode("CERTIFICATE", &block.der);
        certificates.push(text.trim_end().to_owned());
    }

    if certificates.is_empty() {
        return Err(Failure::bad_request(if text.is_empty() {
            "certificate_chain has no valid certificate in PEM format"
        } else {
            "could not decode a PEM block in the certificate chain"
        }));
    }
    Ok(certificates)
}

/// Stores the certificate chain of a key version.
pub(super) async fn set_certificate(
    cx: Cx<'_>,
    params: SetTransitCertificateRequest,
) -> Result<Data<SetTransitCertificateResponse>, Failure> {
    let mut loaded_key = load_signing_key(cx, &params.name).await?;
    let version_number = params
        .version
        .unwrap_or(loaded_key.metadata.latest_version());
    if !loaded_key
        .metadata
        .version_creation_ms
        .contains_key(&version_number)
    {
        return Err(Failure::bad_request(
            "failed to persist certificate chain: no such key version",
        ));
    }
    loaded_key
        .load_versions(cx, &params.name, vec![version_number])
        .await?;

    let certificates = validate_chain(
        &params.certificate_chain,
        &loaded_key.underived_material(version_number)?,
    )?;
    let mut version =
        TransitKeyMetadata::load_version(cx.store, &params.name, version_number).await?;
    version.certificates = certificates;
    loaded_key.metadata.store_with_versions(
        cx.store,
        &params.name,
        [(version_number, &version)],
    )?;
    Ok(Data(SetTransitCertificateResponse {
        name: params.name,
        kind: loaded_key.metadata.type_name(),
        certificate_chain: params.certificate_chain,
    }))
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, prelude::BASE64_STANDARD};

    use super::*;

    #[test]
    fn a_template_with_trailing_bytes_in_its_subject_is_rejected() {
        let template = |subject: &[u8]| {
            let (algorithm, _) = signature_algorithm(TransitKeyType::Ed25519).unwrap();
            let bits = encode_der(BIT_STRING, &[&[0; 33]]).unwrap();
            let key = encode_der(SEQUENCE, &[&algorithm, &bits]).unwrap();
            let info =
                encode_der(SEQUENCE, &[CSR_VERSION, subject, &key, EMPTY_ATTRIBUTES]).unwrap();
            let text =
                BASE64_STANDARD.encode(encode_der(SEQUENCE, &[&info, &algorithm, &bits]).unwrap());
            subject_and_attributes(&format!(
                "-----BEGIN CERTIFICATE REQUEST-----\n{text}\n-----END CERTIFICATE REQUEST-----\n"
            ))
        };
        assert!(template(EMPTY_SUBJECT).is_ok());
        let malformed = Failure::bad_request("the CSR is malformed");
        assert_eq!(template(&[SEQUENCE, 2, 5, 0]), Err(malformed));
    }
}
