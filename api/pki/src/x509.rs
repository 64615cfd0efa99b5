//! Certificates, requests and lists of revoked certificates: reading those of others, making our own.
//!
//! Invariant: nothing here decides what may be signed; that was done before ([`names`](mod@crate::names), [`template`](crate::template)).

use strongroom_kit::{Failure, made, pem};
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
    asn1::{self, AltNames, Extension, Known, sequence},
    keys::{self, Kind, PrivateKey, Scheme},
};

/// Bytes of a serial number: 159 bits of them are random, which is as much as fits.
const SERIAL: usize = 20;

/// PEM.
pub(crate) fn pem(what: &str, der: &[u8]) -> String {
    pem::encode(what, der).to_string()
}

/// The first certificate in a PEM text.
pub(crate) fn certificate_of(text: &str) -> Option<Vec<u8>> {
    let der = pem::certificates(text).ok()?.into_iter().next()?;
    X509Certificate::from_der(&der)
        .is_ok()
        .then(|| der.to_vec())
}

/// A new serial number.
pub(crate) fn serial() -> Result<Vec<u8>, Failure> {
    let mut serial = made::bytes(SERIAL)?.to_vec();
    if let Some(first) = serial.first_mut() {
        // Positive, and not shorter.
        *first = (*first & 0x7f).max(1);
    }
    Ok(serial)
}

/// `aa:bb:…`, as Vault writes bytes.
pub(crate) fn colons(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 3);
    for byte in bytes {
        if !text.is_empty() {
            text.push(':');
        }
        text.push_str(&hex::encode([*byte]));
    }
    text
}

/// The certificate in `der`.
pub(crate) fn certificate(der: &[u8]) -> Result<X509Certificate<'_>, Failure> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) | Err(_) => Err(Failure::bad("failed to parse the certificate")),
    }
}

/// Rejects a subject or public key that cannot be copied into something that is signed.
///
/// `x509_parser` ignores trailing bytes inside both, and returns their encoding without these bytes but with the original length. A copy
/// would then extend into the fields that follow it.
pub(crate) fn check_subject_and_key(
    subject: &X509Name<'_>,
    key: &SubjectPublicKeyInfo<'_>,
) -> Result<(), Failure> {
    if !strongroom_kit::ber::lengths_fit(subject.as_raw()) {
        return Err(Failure::bad("the subject is malformed"));
    }
    if !strongroom_kit::ber::lengths_fit(key.raw) {
        return Err(Failure::bad("the public key is malformed"));
    }
    Ok(())
}

/// A certificate's serial number as Vault writes it.
pub(crate) fn serial_of(certificate: &X509Certificate<'_>) -> String {
    let serial = certificate.raw_serial();
    // A zero in front says that it is positive.
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    colons(serial.get(zeros..).unwrap_or_default())
}

/// The name of a certificate's key: what it says itself, or what everybody computes.
pub(crate) fn subject_key_id(certificate: &X509Certificate<'_>) -> Vec<u8> {
    for extension in certificate.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            return id.0.to_vec();
        }
    }
    keys::key_id(certificate.public_key())
}

/// The key ID of a certificate's issuer as Vault writes it; empty if it has none.
pub(crate) fn authority_key_id(der: &[u8]) -> Result<String, Failure> {
    for extension in certificate(der)?.extensions() {
        if let ParsedExtension::AuthorityKeyIdentifier(authority) = extension.parsed_extension()
            && let Some(id) = &authority.key_identifier
        {
            return Ok(colons(id.0));
        }
    }
    Ok(String::new())
}

/// When a certificate expires, in seconds since the Unix epoch.
pub(crate) fn not_after(der: &[u8]) -> Result<i64, Failure> {
    Ok(certificate(der)?.validity().not_after.timestamp())
}

/// Whether a certificate's key usage, if it has one, includes `cRLSign`.
pub(crate) fn may_sign_crls(certificate: &X509Certificate<'_>) -> bool {
    let usage = certificate.key_usage().ok().flatten();
    usage.is_none_or(|usage| usage.value.crl_sign())
}

/// Whether `issuer` has signed `certificate`.
pub(crate) fn is_signed_by(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> bool {
    certificate.issuer().as_raw() == issuer.subject().as_raw()
        && keys::verifies(
            issuer.public_key(),
            &certificate.signature_algorithm,
            certificate.tbs_certificate.as_ref(),
            &certificate.signature_value.data,
        )
}

/// How many authorities may follow one: `None`: it is no authority.
pub(crate) fn authority(certificate: &X509Certificate<'_>) -> Option<Option<u32>> {
    let constraints = certificate.basic_constraints().ok()??.value;
    constraints.ca.then_some(constraints.path_len_constraint)
}

/// The first value of a kind in a name.
pub(crate) fn part(name: &X509Name<'_>, kind: Known) -> Option<String> {
    parts(name, kind).into_iter().next()
}

/// All values of a kind in a name.
pub(crate) fn parts(name: &X509Name<'_>, kind: Known) -> Vec<String> {
    name.iter_attributes()
        .filter(|attribute| keys::is(attribute.attr_type(), kind))
        .filter_map(text_of)
        .collect()
}

/// The value of an attribute in any string type of X.520; `None`: it is malformed, or no string.
pub(crate) fn text_of(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        // In practice Latin-1.
        BerTag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        BerTag::BmpString => code_points(bytes, 2),
        BerTag::UniversalString => code_points(bytes, 4),
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

/// Text of big-endian code points of `width` bytes each.
fn code_points(bytes: &[u8], width: usize) -> Option<String> {
    let point = |bytes: &[u8]| {
        let number = bytes
            .iter()
            .fold(0, |number, byte| (number << 8) | u32::from(*byte));
        char::from_u32(number).filter(|_| bytes.len() == width)
    };
    bytes.chunks(width).map(point).collect()
}

/// Names in an extension of a certificate or a request. What others there are is left out.
pub(crate) fn alt_names<'a>(
    extensions: impl IntoIterator<Item = &'a ParsedExtension<'a>>,
) -> Result<AltNames, Failure> {
    let mut names = AltNames::default();
    for extension in extensions {
        let ParsedExtension::SubjectAlternativeName(all) = extension else {
            continue;
        };
        for name in &all.general_names {
            if let GeneralName::DNSName(name) = name {
                names.dns.push((*name).to_owned());
            } else if let GeneralName::RFC822Name(name) = name {
                names.emails.push((*name).to_owned());
            } else if let GeneralName::URI(name) = name {
                names.uris.push((*name).to_owned());
            } else if let GeneralName::IPAddress(bytes) = name {
                names.ips.extend(address(bytes));
            } else if let GeneralName::OtherName(id, value) = name {
                let id = id.to_id_string();
                let value = utf8(value).ok_or_else(|| {
                    Failure::bad(
                        "could not parse requested other SAN: no UTF-8 string found in OtherName",
                    )
                })?;
                names.others.extend(asn1::oid(&id).map(|id| (id, value)));
            }
        }
    }
    Ok(names)
}

/// A text inside `[0]`.
fn utf8(der: &[u8]) -> Option<String> {
    if !strongroom_kit::ber::lengths_fit(der) {
        return None;
    }
    yasna::parse_der(der, |der| {
        der.read_tagged(Tag::context(0), |der| der.read_utf8string())
    })
    .ok()
}

fn address(bytes: &[u8]) -> Option<std::net::IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(Into::into);
    let v6 = || <[u8; 16]>::try_from(bytes).map(Into::into);
    v4.or_else(|_| v6()).ok()
}

/// A request whose signature is right.
pub(crate) struct Csr<'a> {
    inside: X509CertificationRequest<'a>,
}

impl<'a> Csr<'a> {
    /// Of the DER in a PEM block. Errors are Vault's.
    pub(crate) fn read(der: &'a [u8]) -> Result<Self, Failure> {
        let Ok(([], inside)) = X509CertificationRequest::from_der(der) else {
            return Err(Failure::bad("certificate request could not be parsed"));
        };
        let csr = Self { inside };
        let info = &csr.inside.certification_request_info;
        check_subject_and_key(&info.subject, &info.subject_pki)?;
        if csr.kind().is_none() {
            return Err(Failure::bad("the key type of the CSR is not supported"));
        }
        let is_proved = keys::proves_possession(
            &info.subject_pki,
            &csr.inside.signature_algorithm,
            info.raw,
            &csr.inside.signature_value.data,
        );
        if !is_proved {
            return Err(Failure::bad(match csr.kind() {
                Some(Kind::Rsa(..2048)) => "RSA keys < 2048 bits are unsafe and not supported",
                _ => "request signature invalid",
            }));
        }
        Ok(csr)
    }

    pub(crate) fn subject(&self) -> &X509Name<'a> {
        &self.inside.certification_request_info.subject
    }

    pub(crate) fn public(&self) -> &SubjectPublicKeyInfo<'a> {
        &self.inside.certification_request_info.subject_pki
    }

    pub(crate) fn kind(&self) -> Option<Kind> {
        Kind::of_public(self.public())
    }

    pub(crate) fn names(&self) -> Result<AltNames, Failure> {
        alt_names(self.extensions().iter().map(|one| one.parsed_extension()))
    }

    /// The requested key usage, the first bit in the highest place.
    pub(crate) fn key_usage(&self) -> u16 {
        for extension in self.extensions() {
            if let ParsedExtension::KeyUsage(usage) = extension.parsed_extension() {
                return usage.flags.reverse_bits();
            }
        }
        0
    }

    /// What it asks for.
    pub(crate) fn extensions(&self) -> &[X509Extension<'_>] {
        let info = &self.inside.certification_request_info;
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

/// An extension of others as one of ours; `None`: its identifier cannot be written.
pub(crate) fn taken_over(extension: &X509Extension<'_>) -> Option<Extension> {
    Some(Extension {
        id: asn1::oid(&extension.oid.to_id_string())?,
        critical: extension.critical,
        value: extension.value.to_vec(),
    })
}

/// What a certificate will say.
pub(crate) struct Certificate<'a> {
    pub(crate) serial: &'a [u8],
    /// DER of the name.
    pub(crate) issuer: &'a [u8],
    /// DER of the name.
    pub(crate) subject: &'a [u8],
    /// Seconds since the Unix epoch.
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    /// DER of the `SubjectPublicKeyInfo`.
    pub(crate) public: &'a [u8],
    pub(crate) extensions: &'a [Extension],
}

impl Certificate<'_> {
    /// The certificate.
    pub(crate) async fn signed(&self, by: &PrivateKey, scheme: Scheme) -> Result<Vec<u8>, Failure> {
        let inside = sequence(|der| {
            der.next()
                .write_tagged(Tag::context(0), |der| der.write_u8(2));
            der.next().write_bigint_bytes(self.serial, true);
            scheme.write(der.next());
            der.next().write_der(self.issuer);
            der.next().write_sequence(|der| {
                asn1::time(der.next(), self.not_before);
                asn1::time(der.next(), self.not_after);
            });
            der.next().write_der(self.subject);
            der.next().write_der(self.public);
            if !self.extensions.is_empty() {
                der.next().write_tagged(Tag::context(3), |der| {
                    der.write_der(&asn1::extensions(self.extensions));
                });
            }
        });
        by.signed(scheme, inside).await
    }
}

/// A request for a certificate.
pub(crate) async fn request(
    subject: &[u8],
    extensions: &[Extension],
    key: &PrivateKey,
    scheme: Scheme,
) -> Result<Vec<u8>, Failure> {
    let public = key.public()?;
    let inside = sequence(|der| {
        der.next().write_u8(0);
        der.next().write_der(subject);
        der.next().write_der(&public);
        asn1::requested(der.next(), extensions);
    });
    key.signed(scheme, inside).await
}

/// A revoked certificate in a list.
pub(crate) struct Revoked {
    pub(crate) serial: Vec<u8>,
    /// Seconds since the Unix epoch.
    pub(crate) at: i64,
    pub(crate) extensions: Vec<Extension>,
}

impl Revoked {
    /// Its entry in a CRL.
    pub(crate) fn der(&self) -> Vec<u8> {
        sequence(|der| {
            der.next().write_bigint_bytes(&self.serial, true);
            asn1::time(der.next(), self.at);
            if !self.extensions.is_empty() {
                der.next().write_der(&asn1::extensions(&self.extensions));
            }
        })
    }
}

/// A CRL without its entries.
pub(crate) struct Crl {
    /// DER of the name.
    pub(crate) issuer: Vec<u8>,
    /// Seconds since the Unix epoch.
    pub(crate) this_update: i64,
    pub(crate) next_update: i64,
    pub(crate) extensions: Vec<Extension>,
}

impl Crl {
    /// What is signed. `entries` are results of [`Revoked::der`], one after the other.
    pub(crate) fn unsigned(&self, scheme: Scheme, entries: &[u8]) -> Vec<u8> {
        sequence(|der| {
            der.next().write_u8(1);
            scheme.write(der.next());
            der.next().write_der(&self.issuer);
            asn1::time(der.next(), self.this_update);
            asn1::time(der.next(), self.next_update);
            if !entries.is_empty() {
                der.next()
                    .write_sequence(|der| der.next().write_der(entries));
            }
            if !self.extensions.is_empty() {
                der.next().write_tagged(Tag::context(0), |der| {
                    der.write_der(&asn1::extensions(&self.extensions));
                });
            }
        })
    }
}

/// Number of a list.
pub(crate) fn number(id: Known, critical: bool, number: u64) -> Extension {
    let value = yasna::construct_der(|der| der.write_u64(number));
    Extension::new(id, critical, value)
}

/// Whether the identifier is this one.
pub(crate) fn is(id: &ObjectIdentifier, known: Known) -> bool {
    id.components() == known
}
