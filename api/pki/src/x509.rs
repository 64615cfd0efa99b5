//! Parses and builds certificates, CSRs and CRLs.
//!
//! Invariant: nothing here decides which names may be signed. [`name_rules`](crate::name_rules),
//! [`template`](crate::template) and [`constraints`](crate::constraints) do that beforehand.

pub(crate) use strongroom_kit::encoding::colon_hex;
use strongroom_kit::{Failure, pem, random};
use x509_parser::{
    certificate::X509Certificate,
    certification_request::X509CertificationRequest,
    der_parser::ber::Tag as BerTag,
    extensions::{GeneralName, ParsedExtension, X509Extension},
    prelude::{FromDer as _, X509Name},
    x509::{AttributeTypeAndValue, SubjectPublicKeyInfo},
};
use yasna::{Tag, models::ObjectIdentifier};

use crate::{
    asn1::{self, DerExtension, StaticOid, SubjectAltNames, sequence},
    keys::{self, PkiKeyType, PkiPrivateKey, PkiSignatureScheme},
};

/// Length of a serial number in bytes, the most that RFC 5280 allows. It has almost 159 random
/// bits.
const SERIAL_LEN: usize = 20;

/// Encodes `der` as a PEM block.
pub(crate) fn encode_pem(label: &str, der: &[u8]) -> String {
    pem::encode(label, der).to_string()
}

/// The first certificate in a PEM text.
pub(crate) fn first_certificate_der(text: &str) -> Option<Vec<u8>> {
    let der = pem::certificates(text).ok()?.into_iter().next()?;
    if X509Certificate::from_der(&der).is_err() {
        return None;
    }
    Some(der.to_vec())
}

/// Generates a random serial number.
pub(crate) fn generate_serial() -> Result<Vec<u8>, Failure> {
    let mut serial = random::bytes(SERIAL_LEN)?.to_vec();
    if let Some(first) = serial.first_mut() {
        // Clear the sign bit, and keep the first byte nonzero so that the encoding has its full
        // length.
        *first = (*first & 0x7f).max(1);
    }
    Ok(serial)
}

/// Parses a DER-encoded certificate. Trailing bytes are rejected.
pub(crate) fn parse_certificate(der: &[u8]) -> Result<X509Certificate<'_>, Failure> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) | Err(_) => Err(Failure::bad_request("failed to parse the certificate")),
    }
}

/// Rejects a subject or public key that cannot safely be copied into a certificate or CRL.
///
/// `x509_parser` ignores trailing bytes inside both, and returns their encoding without these bytes
/// but with the original length. A copy would then extend into the fields that follow it.
pub(crate) fn check_subject_and_key(
    subject: &X509Name<'_>,
    key: &SubjectPublicKeyInfo<'_>,
) -> Result<(), Failure> {
    if !strongroom_kit::ber::lengths_fit(subject.as_raw()) {
        return Err(Failure::bad_request("the subject is malformed"));
    }
    if !strongroom_kit::ber::lengths_fit(key.raw) {
        return Err(Failure::bad_request("the public key is malformed"));
    }
    Ok(())
}

/// A certificate's serial number as Vault writes it: in colon-separated hexadecimal.
pub(crate) fn serial_number(certificate: &X509Certificate<'_>) -> String {
    let serial = certificate.raw_serial();
    // A leading zero only marks the number as positive.
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    colon_hex(serial.get(zeros..).unwrap_or_default())
}

/// The subject key identifier of a certificate: the one in its extension, or else the one computed
/// from its key.
pub(crate) fn subject_key_id(certificate: &X509Certificate<'_>) -> Vec<u8> {
    for extension in certificate.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            return id.0.to_vec();
        }
    }
    keys::key_identifier(certificate.public_key())
}

/// The authority key identifier of a certificate, in colon-separated hexadecimal; empty if it has
/// none.
pub(crate) fn authority_key_id(der: &[u8]) -> Result<String, Failure> {
    for extension in parse_certificate(der)?.extensions() {
        if let ParsedExtension::AuthorityKeyIdentifier(authority) = extension.parsed_extension()
            && let Some(id) = &authority.key_identifier
        {
            return Ok(colon_hex(id.0));
        }
    }
    Ok(String::new())
}

/// When a certificate expires, in seconds since the Unix epoch.
pub(crate) fn not_after(der: &[u8]) -> Result<i64, Failure> {
    Ok(parse_certificate(der)?.validity().not_after.timestamp())
}

/// Whether a certificate's key usage, if it has one, includes `cRLSign`.
pub(crate) fn may_sign_crls(certificate: &X509Certificate<'_>) -> bool {
    let usage = certificate.key_usage().ok().flatten();
    usage.is_none_or(|usage| usage.value.crl_sign())
}

/// Whether `issuer` has signed `certificate`. `false` if [`keys::verify_signature`] does not
/// support the algorithm, such as SHA-1.
pub(crate) fn is_signed_by(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> bool {
    certificate.issuer().as_raw() == issuer.subject().as_raw()
        && keys::verify_signature(
            issuer.public_key(),
            &certificate.signature_algorithm,
            certificate.tbs_certificate.as_ref(),
            &certificate.signature_value.data,
        )
}

/// The path length constraint of a CA. `None`: the certificate is not a CA's. `Some(None)`: the CA
/// has no limit.
pub(crate) fn ca_path_length(certificate: &X509Certificate<'_>) -> Option<Option<u32>> {
    let constraints = certificate.basic_constraints().ok()??.value;
    constraints.ca.then_some(constraints.path_len_constraint)
}

/// The first value of an attribute type in a name.
pub(crate) fn first_attribute(name: &X509Name<'_>, attribute_oid: StaticOid) -> Option<String> {
    attribute_values(name, attribute_oid).into_iter().next()
}

/// All values of an attribute type in a name.
pub(crate) fn attribute_values(name: &X509Name<'_>, attribute_oid: StaticOid) -> Vec<String> {
    name.iter_attributes()
        .filter(|attribute| keys::oid_equals(attribute.attr_type(), attribute_oid))
        .filter_map(attribute_text)
        .collect()
}

/// The value of an attribute in any string type of X.520. `None` if it is malformed or not a
/// string.
pub(crate) fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        // In practice this is Latin-1.
        BerTag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        BerTag::BmpString => decode_code_points(bytes, 2),
        BerTag::UniversalString => decode_code_points(bytes, 4),
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

/// Decodes big-endian code points of `width` bytes each.
fn decode_code_points(bytes: &[u8], width: usize) -> Option<String> {
    let point = |bytes: &[u8]| {
        if bytes.len() != width {
            return None;
        }
        let number = bytes
            .iter()
            .fold(0, |number, byte| (number << 8) | u32::from(*byte));
        char::from_u32(number)
    };
    bytes.chunks(width).map(point).collect()
}

/// Collects the SANs in the extensions of a certificate or CSR. Name types that [`SubjectAltNames`]
/// lacks are skipped, and so are malformed IP addresses.
pub(crate) fn parse_sans<'a>(
    extensions: impl IntoIterator<Item = &'a ParsedExtension<'a>>,
) -> Result<SubjectAltNames, Failure> {
    let mut names = SubjectAltNames::default();

    for extension in extensions {
        let ParsedExtension::SubjectAlternativeName(san) = extension else {
            continue;
        };
        for name in &san.general_names {
            if let GeneralName::DNSName(name) = name {
                names.dns.push((*name).to_owned());
            } else if let GeneralName::RFC822Name(name) = name {
                names.emails.push((*name).to_owned());
            } else if let GeneralName::URI(name) = name {
                names.uris.push((*name).to_owned());
            } else if let GeneralName::IPAddress(bytes) = name {
                names.ips.extend(ip_from_bytes(bytes));
            } else if let GeneralName::OtherName(id, value) = name {
                let id = id.to_id_string();
                let value = parse_other_name_value(value).ok_or_else(|| {
                    Failure::bad_request(
                        "could not parse requested other SAN: no UTF-8 string found in OtherName",
                    )
                })?;
                names
                    .other_names
                    .extend(asn1::parse_oid(&id).map(|id| (id, value)));
            }
        }
    }

    Ok(names)
}

/// Parses the value of an `otherName`: a `UTF8String` with the explicit tag `[0]`.
fn parse_other_name_value(der: &[u8]) -> Option<String> {
    if !strongroom_kit::ber::lengths_fit(der) {
        return None;
    }
    yasna::parse_der(der, |der| {
        der.read_tagged(Tag::context(0), |der| der.read_utf8string())
    })
    .ok()
}

fn ip_from_bytes(bytes: &[u8]) -> Option<std::net::IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(Into::into);
    let v6 = || <[u8; 16]>::try_from(bytes).map(Into::into);
    v4.or_else(|_| v6()).ok()
}

/// A CSR whose signature has been verified.
pub(crate) struct VerifiedCsr<'a> {
    request: X509CertificationRequest<'a>,
}

impl<'a> VerifiedCsr<'a> {
    /// Parses a DER-encoded CSR and verifies its signature. The errors follow Vault's.
    pub(crate) fn parse_and_verify(der: &'a [u8]) -> Result<Self, Failure> {
        let Ok(([], request)) = X509CertificationRequest::from_der(der) else {
            return Err(Failure::bad_request(
                "certificate request could not be parsed",
            ));
        };
        let csr = Self { request };
        let info = &csr.request.certification_request_info;
        check_subject_and_key(&info.subject, &info.subject_pki)?;
        if csr.key_type().is_none() {
            return Err(Failure::bad_request(
                "the key type of the CSR is not supported",
            ));
        }

        let is_signature_valid = keys::verify_csr_signature(
            &info.subject_pki,
            &csr.request.signature_algorithm,
            info.raw,
            &csr.request.signature_value.data,
        );
        if !is_signature_valid {
            return Err(Failure::bad_request(match csr.key_type() {
                Some(PkiKeyType::Rsa(..2048)) => {
                    "RSA keys < 2048 bits are unsafe and not supported"
                }
                _ => "request signature invalid",
            }));
        }
        Ok(csr)
    }

    pub(crate) fn subject(&self) -> &X509Name<'a> {
        &self.request.certification_request_info.subject
    }

    pub(crate) fn public_key(&self) -> &SubjectPublicKeyInfo<'a> {
        &self.request.certification_request_info.subject_pki
    }

    pub(crate) fn key_type(&self) -> Option<PkiKeyType> {
        PkiKeyType::from_spki(self.public_key())
    }

    pub(crate) fn sans(&self) -> Result<SubjectAltNames, Failure> {
        parse_sans(
            self.extensions()
                .iter()
                .map(|extension| extension.parsed_extension()),
        )
    }

    /// The requested key usage, with bit 0 of RFC 5280 as the most significant. 0 if there is none.
    pub(crate) fn key_usage(&self) -> u16 {
        for extension in self.extensions() {
            if let ParsedExtension::KeyUsage(usage) = extension.parsed_extension() {
                return usage.flags.reverse_bits();
            }
        }
        0
    }

    /// The requested extensions.
    pub(crate) fn extensions(&self) -> &[X509Extension<'_>] {
        let info = &self.request.certification_request_info;
        for attribute in info.attributes() {
            if let x509_parser::cri_attributes::ParsedCriAttribute::ExtensionRequest(request) =
                attribute.parsed_attribute()
            {
                return &request.extensions;
            }
        }
        &[]
    }
}

/// Converts a parsed extension for encoding. Returns `None` if [`asn1::parse_oid`] rejects its OID.
pub(crate) fn copy_extension(extension: &X509Extension<'_>) -> Option<DerExtension> {
    Some(DerExtension {
        oid: asn1::parse_oid(&extension.oid.to_id_string())?,
        critical: extension.critical,
        value: extension.value.to_vec(),
    })
}

/// The contents of a certificate that is to be signed (TBS).
pub(crate) struct TbsCertificate<'a> {
    pub(crate) serial: &'a [u8],
    /// The DER-encoded issuer name.
    pub(crate) issuer: &'a [u8],
    /// The DER-encoded subject name.
    pub(crate) subject: &'a [u8],
    /// Seconds since the Unix epoch.
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    /// DER of the `SubjectPublicKeyInfo`.
    pub(crate) public_key_der: &'a [u8],
    pub(crate) extensions: &'a [DerExtension],
}

impl TbsCertificate<'_> {
    /// Signs the certificate and returns it in DER.
    pub(crate) async fn sign(
        &self,
        issuer_key: &PkiPrivateKey,
        scheme: PkiSignatureScheme,
    ) -> Result<Vec<u8>, Failure> {
        let tbs = sequence(|der| {
            // Version 3 is encoded as 2.
            der.next()
                .write_tagged(Tag::context(0), |der| der.write_u8(2));
            der.next().write_bigint_bytes(self.serial, true);
            scheme.write_algorithm_identifier(der.next());
            der.next().write_der(self.issuer);
            der.next().write_sequence(|der| {
                asn1::write_time(der.next(), self.not_before);
                asn1::write_time(der.next(), self.not_after);
            });
            der.next().write_der(self.subject);
            der.next().write_der(self.public_key_der);
            if !self.extensions.is_empty() {
                der.next().write_tagged(Tag::context(3), |der| {
                    der.write_der(&asn1::encode_extensions(self.extensions));
                });
            }
        });
        issuer_key.sign_tbs(scheme, tbs).await
    }
}

/// Builds and signs a CSR, and returns it in DER.
pub(crate) async fn build_csr(
    subject: &[u8],
    extensions: &[DerExtension],
    key: &PkiPrivateKey,
    scheme: PkiSignatureScheme,
) -> Result<Vec<u8>, Failure> {
    let public_key_der = key.public_key_der()?;
    let tbs = sequence(|der| {
        der.next().write_u8(0);
        der.next().write_der(subject);
        der.next().write_der(&public_key_der);
        asn1::write_extension_request(der.next(), extensions);
    });
    key.sign_tbs(scheme, tbs).await
}

/// An entry of a CRL.
pub(crate) struct RevokedCertificateEntry {
    pub(crate) serial: Vec<u8>,
    /// Seconds since the Unix epoch.
    pub(crate) revoked_at_secs: i64,
    pub(crate) extensions: Vec<DerExtension>,
}

impl RevokedCertificateEntry {
    /// Encodes the entry.
    pub(crate) fn to_der(&self) -> Vec<u8> {
        sequence(|der| {
            der.next().write_bigint_bytes(&self.serial, true);
            asn1::write_time(der.next(), self.revoked_at_secs);
            if !self.extensions.is_empty() {
                der.next()
                    .write_der(&asn1::encode_extensions(&self.extensions));
            }
        })
    }
}

/// A CRL without its entries.
pub(crate) struct CrlHeader {
    /// The DER-encoded issuer name.
    pub(crate) issuer: Vec<u8>,
    /// Seconds since the Unix epoch.
    pub(crate) this_update: i64,
    pub(crate) next_update: i64,
    pub(crate) extensions: Vec<DerExtension>,
}

impl CrlHeader {
    /// Encodes the `TBSCertList`. `entries` is the concatenated output of
    /// [`RevokedCertificateEntry::to_der`].
    pub(crate) fn tbs_der(&self, scheme: PkiSignatureScheme, entries: &[u8]) -> Vec<u8> {
        sequence(|der| {
            // Version 2 is encoded as 1.
            der.next().write_u8(1);
            scheme.write_algorithm_identifier(der.next());
            der.next().write_der(&self.issuer);
            asn1::write_time(der.next(), self.this_update);
            asn1::write_time(der.next(), self.next_update);
            if !entries.is_empty() {
                der.next()
                    .write_sequence(|der| der.next().write_der(entries));
            }
            if !self.extensions.is_empty() {
                der.next().write_tagged(Tag::context(0), |der| {
                    der.write_der(&asn1::encode_extensions(&self.extensions));
                });
            }
        })
    }
}

/// The value of the CRL number extension, or of the delta CRL indicator.
pub(crate) fn encode_crl_number(number: u64) -> Vec<u8> {
    yasna::construct_der(|der| der.write_u64(number))
}

/// Whether `id` equals `expected`.
pub(crate) fn oid_equals(id: &ObjectIdentifier, expected: StaticOid) -> bool {
    id.components() == expected
}
