//! Parses a client's certificate, and checks whether a role trusts it.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rustls_pki_types::{CertificateDer, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use std::time::Duration;
use strongroom_kit::{
    encoding::colon_hex,
    pem,
    tls::{CertificatePurpose, direct_issuer},
};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage, RawPublicKeyEntity};
use x509_parser::{
    asn1_rs::Tag,
    certificate::X509Certificate,
    der_parser::parse_der,
    extensions::{GeneralName, ParsedExtension},
    time::ASN1Time,
    x509::{AttributeTypeAndValue, X509Name},
};

/// Maximum number of intermediate CAs that [`verify_chain_of_v1_or_ca_leaf`] considers.
const MAX_INTERMEDIATES: usize = 8;

/// The certificates in a PEM text. As in Vault, a malformed one is skipped.
pub(super) fn parse_pem_certificates(text: &str) -> Vec<CertificateDer<'static>> {
    let parts = text.split_inclusive("-----END CERTIFICATE-----");
    let certificates = parts.flat_map(|part| pem::certificates(part).unwrap_or_default());
    certificates
        .filter(|certificate| x509_parser::parse_x509_certificate(certificate).is_ok())
        .collect()
}

/// The attributes of a client certificate, or of a CA certificate in its chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CertificateAttributes {
    pub(super) common_name: String,
    pub(super) organizations: Vec<String>,
    pub(super) organizational_units: Vec<String>,
    pub(super) dns_sans: Vec<String>,
    pub(super) email_sans: Vec<String>,
    pub(super) uri_sans: Vec<String>,
    /// The OID and value of each extension whose value is a string.
    pub(super) extensions: Vec<(String, String)>,
    /// The serial number in decimal.
    pub(super) serial: String,
    pub(super) subject_key_id: String,
    pub(super) authority_key_id: String,
    /// The issuer's name in DER.
    pub(super) issuer: Vec<u8>,
}

fn attribute_strings<'a>(
    attributes: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>,
) -> Vec<String> {
    attributes.filter_map(attribute_string).collect()
}

/// Older CAs encode names outside ASCII as `T61String`, which is Latin-1 in practice, or as
/// `BMPString`.
fn attribute_string(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    if value.tag() == Tag::T61String {
        return Some(value.data.iter().copied().map(char::from).collect());
    }
    if value.tag() == Tag::BmpString {
        let (units, rest) = value.data.as_chunks::<2>();
        let units: Vec<_> = units.iter().copied().map(u16::from_be_bytes).collect();
        if !rest.is_empty() {
            return None;
        }
        return String::from_utf16(&units).ok();
    }
    attribute.as_str().ok().map(str::to_owned)
}

fn common_name(name: &X509Name<'_>) -> String {
    attribute_strings(name.iter_common_name())
        .into_iter()
        .next_back()
        .unwrap_or_default()
}

impl CertificateAttributes {
    /// Returns `None` if the certificate is malformed.
    pub(super) fn from_der(der: &[u8]) -> Option<Self> {
        let (rest, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        if !rest.is_empty() {
            return None;
        }

        let mut attributes = Self {
            common_name: common_name(certificate.subject()),
            organizations: attribute_strings(certificate.subject().iter_organization()),
            organizational_units: attribute_strings(
                certificate.subject().iter_organizational_unit(),
            ),
            serial: certificate.serial.to_string(),
            issuer: certificate.issuer().as_raw().to_vec(),
            ..Self::default()
        };

        for extension in certificate.extensions() {
            let parsed = extension.parsed_extension();
            if let ParsedExtension::SubjectKeyIdentifier(id) = parsed {
                attributes.subject_key_id = colon_hex(id.0);
            } else if let ParsedExtension::AuthorityKeyIdentifier(id) = parsed {
                let id = id.key_identifier.as_ref();
                attributes.authority_key_id = id.map_or_else(String::new, |id| colon_hex(id.0));
            } else if let ParsedExtension::SubjectAlternativeName(names) = parsed {
                attributes.add_subject_alt_names(&names.general_names);
            } else if matches!(parsed, ParsedExtension::ParseError { .. }) {
                return None;
            }

            let text = parse_der(extension.value).ok();
            if let Some(text) = text.as_ref().and_then(|(_, value)| value.as_str().ok()) {
                attributes
                    .extensions
                    .push((extension.oid.to_id_string(), text.to_owned()));
            }
        }
        Some(attributes)
    }

    fn add_subject_alt_names(&mut self, names: &[GeneralName<'_>]) {
        for name in names {
            if let GeneralName::DNSName(text) = name {
                self.dns_sans.push((*text).to_owned());
            } else if let GeneralName::RFC822Name(text) = name {
                self.email_sans.push((*text).to_owned());
            } else if let GeneralName::URI(text) = name {
                self.uri_sans.push((*text).to_owned());
            }
        }
    }
}

fn is_valid_at(certificate: &X509Certificate<'_>, now: u64) -> bool {
    let now = i64::try_from(now).ok();
    let now = now.and_then(|now| ASN1Time::from_timestamp(now).ok());
    now.is_some_and(|now| certificate.validity().is_valid_at(now))
}

pub(super) fn is_ca(certificate: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.is_ca())
}

/// Whether the key of `signer` has signed `data`. It complements the verification of `x509_parser`,
/// which has SHA-1, but lacks P-521, ECDSA with SHA-512, and ML-DSA.
pub(super) fn is_signature_of(signer: &X509Certificate<'_>, data: &[u8], signature: &[u8]) -> bool {
    let info = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    RawPublicKeyEntity::try_from(&info).is_ok_and(|key| {
        let mut algorithms = ALL_VERIFICATION_ALGS.iter();
        algorithms.any(|algorithm| key.verify_signature(*algorithm, data, signature).is_ok())
    })
}

/// Finds the issuer of a client certificate that a role trusts directly, among the `configured`
/// certificates and those `presented` by the client.
pub(super) fn find_issuer(
    leaf: &[u8],
    configured: &[CertificateDer<'_>],
    presented: &[Vec<u8>],
) -> Option<Vec<u8>> {
    let key_id = CertificateAttributes::from_der(leaf)?.authority_key_id;
    let (_, parsed) = x509_parser::parse_x509_certificate(leaf).ok()?;

    // An attacker can compute another public key that verifies a given signature. So a presented
    // certificate is accepted only if its key hashes to the authority key ID in `leaf`.
    let matches_key_id = |candidate: &&[u8]| {
        x509_parser::parse_x509_certificate(candidate).is_ok_and(|(_, candidate)| {
            let key = &candidate.public_key().subject_public_key.data;
            colon_hex(digest(&SHA1_FOR_LEGACY_USE_ONLY, key).as_ref()) == key_id
        })
    };
    let has_issued = |candidate: &&[u8]| {
        x509_parser::parse_x509_certificate(candidate).is_ok_and(|(_, candidate)| {
            let (data, signature) = (
                parsed.tbs_certificate.as_ref(),
                &parsed.signature_value.data,
            );
            candidate.subject().as_raw() == parsed.issuer().as_raw()
                && (parsed
                    .verify_signature(Some(candidate.public_key()))
                    .is_ok()
                    || is_signature_of(&candidate, data, signature))
        })
    };

    let presented = presented.iter().map(Vec::as_slice).filter(matches_key_id);
    let mut candidates = configured
        .iter()
        .map(|certificate| &**certificate)
        .chain(presented);
    candidates.find(has_issued).map(<[u8]>::to_vec)
}

/// Returns the chain from the client's certificate up to one of `trusted`, or `None` if there is no
/// valid chain. `now` is in seconds since the Unix epoch.
pub(super) fn verify_chain(
    presented: &[Vec<u8>],
    trusted: &[CertificateDer<'_>],
    now: u64,
) -> Option<Vec<Vec<u8>>> {
    let (leaf, intermediates) = presented.split_first()?;
    if trusted
        .iter()
        .any(|certificate| certificate.as_ref() == leaf)
        && (is_ca(trusted.first()?) || !is_ca(leaf))
    {
        // The role trusts this exact certificate.
        let (_, parsed) = x509_parser::parse_x509_certificate(leaf).ok()?;
        return is_valid_at(&parsed, now).then(|| vec![leaf.clone()]);
    }
    if !is_ca(trusted.first()?) {
        // The role is for individual certificates. Their CA is listed for revocation checks, not to
        // admit its other clients.
        return None;
    }

    let leaf_der = CertificateDer::from(leaf.as_slice());
    let intermediates: Vec<_> = intermediates
        .iter()
        .map(|certificate| CertificateDer::from(certificate.as_slice()))
        .collect();
    if let Some(chain) = verify_chain_of_v1_or_ca_leaf(&leaf_der, &intermediates, trusted, now) {
        return Some(chain);
    }

    let end_entity = EndEntityCert::try_from(&leaf_der).ok()?;
    trusted.iter().find_map(|root| {
        let (_, parsed) = x509_parser::parse_x509_certificate(root).ok()?;
        if !parsed.is_ca() || !is_valid_at(&parsed, now) {
            return None;
        }
        let anchor: TrustAnchor<'_> = webpki::anchor_from_trusted_cert(root).ok()?;
        let anchors = [anchor];
        let path = end_entity.verify_for_usage(
            ALL_VERIFICATION_ALGS,
            &anchors,
            &intermediates,
            UnixTime::since_unix_epoch(Duration::from_secs(now)),
            KeyUsage::client_auth(),
            None,
            None,
        );
        let path = path.ok()?;
        let path_intermediates = path
            .intermediate_certificates()
            .map(|certificate| certificate.der().to_vec());
        Some(
            [leaf.clone()]
                .into_iter()
                .chain(path_intermediates)
                .chain([root.to_vec()])
                .collect(),
        )
    })
}

/// Like [`verify_chain`], for an X.509 version 1 or `CA:TRUE` certificate, which webpki rejects as
/// an end entity.
fn verify_chain_of_v1_or_ca_leaf(
    leaf: &CertificateDer<'_>,
    presented: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
    now: u64,
) -> Option<Vec<Vec<u8>>> {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
    let presented = presented.get(..MAX_INTERMEDIATES).unwrap_or(presented);
    let mut chain = vec![leaf.to_vec()];
    for intermediates in 0..=presented.len() {
        let issuer_among = |candidates: &[CertificateDer<'_>]| {
            let last = CertificateDer::from(chain.last()?.as_slice());
            let cas = candidates.iter().filter(|ca| may_issue(ca, intermediates));
            let cas: Vec<_> = cas.map(|ca| CertificateDer::from(ca.as_ref())).collect();
            direct_issuer(&last, &cas, CertificatePurpose::Client, now)
                .map(|issuer| issuer.to_vec())
        };
        if let Some(root) = issuer_among(trusted) {
            chain.push(root);
            return Some(chain);
        }
        let next = issuer_among(presented).filter(|next| !chain.contains(next))?;
        chain.push(next);
    }
    None
}

/// Whether `certificate` is a CA whose path length constraint allows this many `intermediates`
/// below it.
fn may_issue(certificate: &[u8], intermediates: usize) -> bool {
    x509_parser::parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| {
        let constraints = parsed.basic_constraints().ok().flatten();
        constraints.is_some_and(|extension| {
            let allows = |max_path_length: u32| {
                usize::try_from(max_path_length)
                    .is_ok_and(|max_path_length| intermediates <= max_path_length)
            };
            extension.value.ca && extension.value.path_len_constraint.is_none_or(allows)
        })
    })
}
