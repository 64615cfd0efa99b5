//! The CSRs of the KMIP and transit engines, which share this engine's checks and encodings. Not a
//! stable interface.

use strongroom_kit::{Failure, pem};
use x509_parser::{
    certification_request::X509CertificationRequest, prelude::FromDer as _,
    x509::SubjectPublicKeyInfo,
};

use crate::{
    asn1::sequence,
    keys::{self, PkiKeyType},
    x509::check_subject_and_key,
};

const EMPTY_SUBJECT: &[u8] = &[0x30, 0];
const EMPTY_ATTRIBUTES: &[u8] = &[0xa0, 0];

/// The type and size of a CSR's key, under Vault's names. `None` if the type is not supported.
#[must_use]
pub fn key_type(csr: &X509CertificationRequest<'_>) -> Option<(&'static str, u32)> {
    let key_type = PkiKeyType::from_spki(&csr.certification_request_info.subject_pki)?;
    Some((key_type.name(), key_type.bits()))
}

/// Whether the signature of a client's CSR proves the possession of its key.
#[must_use]
pub fn proves_possession(csr: &X509CertificationRequest<'_>) -> bool {
    let info = &csr.certification_request_info;
    let (algorithm, signature) = (&csr.signature_algorithm, &csr.signature_value.data);
    keys::verify_client_csr_signature(&info.subject_pki, algorithm, info.raw, signature)
}

/// Builds a CSR in DER for the `SubjectPublicKeyInfo` in `public_key`, with the subject and the
/// attributes of a template CSR. Both are empty if `template_pem` is.
///
/// `sign` must use PKCS #1 v1.5 with SHA-256 for an RSA key, and the curve's own hash for an EC key.
///
/// # Errors
/// If the template is malformed, the key's type is not supported, or `sign` fails.
pub fn from_template(
    template_pem: &str,
    public_key: &[u8],
    sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, Failure>,
) -> Result<Vec<u8>, Failure> {
    let (subject, attributes) = subject_and_attributes(template_pem)?;
    let key_type = SubjectPublicKeyInfo::from_der(public_key)
        .ok()
        .and_then(|(_, key)| PkiKeyType::from_spki(&key))
        .ok_or_else(|| Failure::Internal("a CSR cannot have a key of this type".to_owned()))?;
    let tbs = sequence(|der| {
        der.next().write_u8(0);
        der.next().write_der(&subject);
        der.next().write_der(public_key);
        der.next().write_der(&attributes);
    });
    let use_pss = false;
    let scheme = key_type.signature_scheme(0, use_pss);
    Ok(keys::encode_signed(&tbs, scheme, &sign(&tbs)?))
}

/// Returns the raw DER of the subject and the attributes of a template. Its signature is not
/// verified, because its key is not used.
fn subject_and_attributes(template_pem: &str) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    if template_pem.is_empty() {
        return Ok((EMPTY_SUBJECT.to_vec(), EMPTY_ATTRIBUTES.to_vec()));
    }

    let template =
        pem::first(template_pem).ok_or_else(|| Failure::bad_request("could not decode PEM CSR"))?;
    let malformed = || Failure::bad_request("the CSR is malformed");
    let (_, csr) = X509CertificationRequest::from_der(&template).map_err(|_| malformed())?;
    let info = &csr.certification_request_info;
    check_subject_and_key(&info.subject, &info.subject_pki).map_err(|_| malformed())?;

    // The attributes are the last field, after the version of three bytes, the subject and the key.
    let header_len = match info.raw.get(1) {
        Some(len @ 0x80..) => 2 + usize::from(len & 0x7f),
        _ => 2,
    };
    let subject = info.subject.as_raw();
    let attributes_offset = header_len + 3 + subject.len() + info.subject_pki.raw.len();
    let attributes = match info.raw.get(attributes_offset..).ok_or_else(malformed)? {
        [] => EMPTY_ATTRIBUTES,
        attributes => attributes,
    };
    Ok((subject.to_vec(), attributes.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{PkiPrivateKey, PkiSignatureScheme};

    #[tokio::test]
    async fn a_template_with_trailing_bytes_in_its_subject_is_rejected() {
        let key = PkiPrivateKey::generate(PkiKeyType::Ed25519).await.unwrap();
        let template = |subject: &[u8]| {
            let tbs = sequence(|der| {
                der.next().write_u8(0);
                der.next().write_der(subject);
                der.next().write_der(&key.public_key_der().unwrap());
                der.next().write_der(EMPTY_ATTRIBUTES);
            });
            let csr = keys::encode_signed(&tbs, PkiSignatureScheme::Ed25519, &[0; 64]);
            subject_and_attributes(&pem::encode("CERTIFICATE REQUEST", &csr))
        };
        assert!(template(EMPTY_SUBJECT).is_ok());
        let malformed = Failure::bad_request("the CSR is malformed");
        assert_eq!(template(&[0x30, 2, 5, 0]), Err(malformed));
    }
}
