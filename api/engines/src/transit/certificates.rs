//! Certificates for keys that stay here: a request to have one signed, and the certificates that come back.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, ber::lengths_fit, pem};
use x509_parser::{
    certification_request::X509CertificationRequest, parse_x509_certificate, prelude::FromDer as _,
};

use super::{
    crypto::failed,
    kind::Kind,
    manner::{Manner, Salt},
    material::Material,
    ring::{Key, Ring},
};

/// One DER value: what it is, and what it is made of. Nothing here is longer than 65,535 bytes.
fn der(tag: u8, parts: &[&[u8]]) -> Result<Vec<u8>, Failure> {
    let inside = parts.concat();
    let len = u16::try_from(inside.len()).map_err(failed)?;
    let [high, low] = len.to_be_bytes();
    let head = match len {
        0..0x80 => vec![tag, low],
        0x80..0x100 => vec![tag, 0x81, low],
        0x100.. => vec![tag, 0x82, high, low],
    };
    Ok([head, inside].concat())
}

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
/// Version 0, the only one (RFC 2986).
const VERSION: &[u8] = &[0x02, 0x01, 0x00];
const NO_NAME: &[u8] = &[SEQUENCE, 0];
const NO_ATTRIBUTES: &[u8] = &[0xa0, 0];

/// What a certificate calls the way in which a type of key signs, and the hash for it.
fn algorithm(kind: Kind) -> Result<(Vec<u8>, &'static str), Failure> {
    let ecdsa = |last| vec![6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, last];
    let nist = |last| vec![6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 3, last];
    let (identifier, hash) = match kind {
        Kind::P256 => (ecdsa(2), "sha2-256"),
        Kind::P384 => (ecdsa(3), "sha2-384"),
        Kind::P521 => (ecdsa(4), "sha2-512"),
        Kind::Ed25519 => (vec![6, 3, 0x2b, 0x65, 0x70], "none"),
        Kind::MlDsa44 => (nist(17), "none"),
        Kind::MlDsa65 => (nist(18), "none"),
        Kind::MlDsa87 => (nist(19), "none"),
        // With parameters that say nothing (RFC 4055).
        Kind::Rsa2048 | Kind::Rsa3072 | Kind::Rsa4096 => (
            vec![6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 11, 5, 0],
            "sha2-256",
        ),
        Kind::Aes128
        | Kind::Aes256
        | Kind::ChaCha20
        | Kind::XChaCha20
        | Kind::MlKem512
        | Kind::MlKem768
        | Kind::MlKem1024
        | Kind::Hmac => {
            return Err(failed(()));
        }
    };
    Ok((der(SEQUENCE, &[&identifier])?, hash))
}

/// Subject and attributes of a request, as they stand there.
fn of_template(text: &str) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    if text.is_empty() {
        return Ok((NO_NAME.to_vec(), NO_ATTRIBUTES.to_vec()));
    }
    let template = pem::first(text).ok_or_else(|| Failure::bad("could not decode PEM CSR"))?;
    let malformed = || Failure::bad("the CSR is malformed");
    let (_, request) = X509CertificationRequest::from_der(&template).map_err(|_| malformed())?;
    let info = &request.certification_request_info;
    let subject = info.subject.as_raw();
    // The parser cuts trailing bytes off both, and leaves their lengths as they were.
    if !lengths_fit(subject) || !lengths_fit(info.subject_pki.raw) {
        return Err(malformed());
    }
    // Attributes stand last.
    let head = match info.raw.get(1) {
        Some(len @ 0x80..) => 2 + usize::from(len & 0x7f),
        _ => 2,
    };
    let before = head + VERSION.len() + subject.len() + info.subject_pki.raw.len();
    let attributes = info.raw.get(before..).ok_or_else(malformed)?;
    let attributes = if attributes.is_empty() {
        NO_ATTRIBUTES
    } else {
        attributes
    };
    Ok((subject.to_vec(), attributes.to_vec()))
}

fn signed_request(key: &Material<'_>, template: &str) -> Result<Vec<u8>, Failure> {
    let (algorithm, hash) = algorithm(key.kind)?;
    let manner = Manner {
        hash: hash.to_owned(),
        prehashed: false,
        pkcs1: true,
        salt: Salt::Hash,
        jws: false,
    };
    let (subject, attributes) = of_template(template)?;
    let public = key.public_der()?;
    let info = der(SEQUENCE, &[VERSION, &subject, &public, &attributes])?;
    let signature = der(BIT_STRING, &[&[0], &key.sign(&info, &manner)?])?;
    der(SEQUENCE, &[&info, &algorithm, &signature])
}

/// A key that can have certificates.
async fn ring(cx: Cx<'_>, name: &str) -> Result<Ring, Failure> {
    let ring = Ring::of(cx, name).await?;
    let ring = ring
        .ok_or_else(|| Failure::BadRequest(format!("key with provided name '{name}' not found")))?;
    if !ring.key.kind.signs() {
        return Err(Failure::BadRequest(format!(
            "key type '{}' does not support signing",
            ring.key.kind.name()
        )));
    }
    if ring.key.derived {
        return Err(Failure::bad(
            "operation not supported for keys with derivation enabled",
        ));
    }
    Ok(ring)
}

/// Options for generating a CSR.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Ask {
    /// Name of the key.
    name: String,
    /// Version of the key. Defaults to the latest version.
    version: Option<u32>,
    /// Template CSR in PEM format, whose subject and attributes are copied. Empty generates a CSR with an empty subject.
    csr: String,
}

/// A CSR for a key.
#[derive(Serialize, JsonSchema)]
pub(super) struct Request {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// CSR signed by the key, in PEM format.
    csr: String,
}

/// Makes and signs one.
pub(super) async fn csr(cx: Cx<'_>, ask: Ask) -> Result<Data<Request>, Failure> {
    let mut ring = ring(cx, &ask.name).await?;
    let kind = ring.key.type_name();
    let number = ask.version.unwrap_or(ring.key.latest());
    if !ring.key.made.contains_key(&number) {
        return Err(Failure::bad(
            "could not create the csr: no such key version",
        ));
    }
    ring.load(cx, &ask.name, vec![number]).await?;
    let template = ask.csr;
    let made = ring.once(move |ring| signed_request(&ring.whole(number)?, &template));
    let csr = pem::encode("CERTIFICATE REQUEST", &made.await?).to_string();
    Ok(Data(Request {
        name: ask.name,
        kind,
        csr,
    }))
}

/// A certificate chain to store with a key version.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Chain {
    /// Name of the key.
    name: String,
    /// Version of the key. Defaults to the latest version.
    version: Option<u32>,
    /// Certificate chain in PEM format, starting with the leaf certificate of the key.
    certificate_chain: String,
}

/// The stored certificate chain.
#[derive(Serialize, JsonSchema)]
pub(super) struct Kept {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// Certificate chain in PEM format, starting with the leaf certificate of the key.
    certificate_chain: String,
}

/// Checks that the first is one of this key, and gives each as it is stored.
fn checked(text: &str, key: &Material<'_>) -> Result<Vec<String>, Failure> {
    let refused =
        |why: &str| Failure::BadRequest(format!("failed to persist certificate chain: {why}"));
    let mut certificates = Vec::new();
    let invalid = || Failure::bad("could not decode a PEM block in the certificate chain");
    for block in pem::blocks(text).map_err(|_| invalid())? {
        if block.label != "CERTIFICATE" {
            return Err(invalid());
        }
        let certificate = parse_x509_certificate(&block.der);
        let (_, certificate) = certificate.map_err(|_| refused("a certificate is malformed"))?;
        if certificates.is_empty() {
            if certificate.is_ca() {
                return Err(refused("the chain must begin with a leaf certificate"));
            }
            if certificate.public_key().raw != key.public_der()? {
                return Err(refused(
                    "the leaf certificate is not for this version of the key",
                ));
            }
        }
        let text = pem::encode("CERTIFICATE", &block.der);
        certificates.push(text.trim_end().to_owned());
    }
    if certificates.is_empty() {
        return Err(Failure::bad(if text.is_empty() {
            "certificate_chain has no valid certificate in PEM format"
        } else {
            "could not decode a PEM block in the certificate chain"
        }));
    }
    Ok(certificates)
}

/// Keeps them.
pub(super) async fn set(cx: Cx<'_>, ask: Chain) -> Result<Data<Kept>, Failure> {
    let mut ring = ring(cx, &ask.name).await?;
    let number = ask.version.unwrap_or(ring.key.latest());
    if !ring.key.made.contains_key(&number) {
        return Err(Failure::bad(
            "failed to persist certificate chain: no such key version",
        ));
    }
    ring.load(cx, &ask.name, vec![number]).await?;
    let certificates = checked(&ask.certificate_chain, &ring.whole(number)?)?;
    let mut version = Key::secrets(cx.store, &ask.name, number).await?;
    version.certificates = certificates;
    ring.key
        .store_with(cx.store, &ask.name, [(number, &version)])?;
    Ok(Data(Kept {
        name: ask.name,
        kind: ring.key.type_name(),
        certificate_chain: ask.certificate_chain,
    }))
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, prelude::BASE64_STANDARD};

    use super::*;

    #[test]
    fn a_template_with_trailing_bytes_in_its_subject_is_rejected() {
        let template = |subject: &[u8]| {
            let (algorithm, _) = algorithm(Kind::Ed25519).unwrap();
            let bits = der(BIT_STRING, &[&[0; 33]]).unwrap();
            let key = der(SEQUENCE, &[&algorithm, &bits]).unwrap();
            let info = der(SEQUENCE, &[VERSION, subject, &key, NO_ATTRIBUTES]).unwrap();
            let text = BASE64_STANDARD.encode(der(SEQUENCE, &[&info, &algorithm, &bits]).unwrap());
            of_template(&format!(
                "-----BEGIN CERTIFICATE REQUEST-----\n{text}\n-----END CERTIFICATE REQUEST-----\n"
            ))
        };
        assert!(template(NO_NAME).is_ok());
        let malformed = Failure::bad("the CSR is malformed");
        assert_eq!(template(&[SEQUENCE, 2, 5, 0]), Err(malformed));
    }
}
