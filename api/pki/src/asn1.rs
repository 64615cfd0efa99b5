//! DER encoding of the parts of certificates, CSRs and CRLs: object identifiers, names, times and
//! extensions.
//!
//! Invariant: `yasna` panics on a value that cannot be encoded, so every value that a client can
//! choose is checked here first.

use std::net::IpAddr;

use jiff::Timestamp;
use strongroom_kit::Failure;
use yasna::{DERWriter, DERWriterSeq, Tag, construct_der, models::ObjectIdentifier, tags};

/// The arcs of an object identifier (OID) that is known at compile time.
pub(crate) type StaticOid = &'static [u64];

pub(crate) const COMMON_NAME: StaticOid = &[2, 5, 4, 3];
pub(crate) const SERIAL_NUMBER: StaticOid = &[2, 5, 4, 5];
pub(crate) const COUNTRY: StaticOid = &[2, 5, 4, 6];
pub(crate) const LOCALITY: StaticOid = &[2, 5, 4, 7];
pub(crate) const PROVINCE: StaticOid = &[2, 5, 4, 8];
pub(crate) const STREET_ADDRESS: StaticOid = &[2, 5, 4, 9];
pub(crate) const ORGANIZATION: StaticOid = &[2, 5, 4, 10];
pub(crate) const ORGANIZATIONAL_UNIT: StaticOid = &[2, 5, 4, 11];
pub(crate) const POSTAL_CODE: StaticOid = &[2, 5, 4, 17];
pub(crate) const EMAIL_ADDRESS: StaticOid = &[1, 2, 840, 113_549, 1, 9, 1];
pub(crate) const USER_ID: StaticOid = &[0, 9, 2342, 19200300, 100, 1, 1];

pub(crate) const SUBJECT_KEY_ID: StaticOid = &[2, 5, 29, 14];
pub(crate) const KEY_USAGE: StaticOid = &[2, 5, 29, 15];
pub(crate) const SUBJECT_ALT_NAME: StaticOid = &[2, 5, 29, 17];
pub(crate) const BASIC_CONSTRAINTS: StaticOid = &[2, 5, 29, 19];
pub(crate) const CRL_NUMBER: StaticOid = &[2, 5, 29, 20];
pub(crate) const DELTA_CRL_INDICATOR: StaticOid = &[2, 5, 29, 27];
pub(crate) const NAME_CONSTRAINTS: StaticOid = &[2, 5, 29, 30];
pub(crate) const CRL_DISTRIBUTION_POINTS: StaticOid = &[2, 5, 29, 31];
pub(crate) const CERTIFICATE_POLICIES: StaticOid = &[2, 5, 29, 32];
pub(crate) const AUTHORITY_KEY_ID: StaticOid = &[2, 5, 29, 35];
pub(crate) const EXT_KEY_USAGE: StaticOid = &[2, 5, 29, 37];
pub(crate) const FRESHEST_CRL: StaticOid = &[2, 5, 29, 46];
pub(crate) const AUTHORITY_INFO_ACCESS: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 1, 1];
pub(crate) const ACME_IDENTIFIER: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 1, 31];
const OCSP_ACCESS: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 48, 1];
const CA_ISSUERS_ACCESS: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 48, 2];
const EXTENSION_REQUEST: StaticOid = &[1, 2, 840, 113_549, 1, 9, 14];
const CPS_QUALIFIER: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 2, 1];
const USER_NOTICE_QUALIFIER: StaticOid = &[1, 3, 6, 1, 5, 5, 7, 2, 2];

pub(crate) fn to_oid(id: StaticOid) -> ObjectIdentifier {
    ObjectIdentifier::from_slice(id)
}

/// Parses a dotted OID such as `1.3.6.1`. Returns `None` if it is malformed, or has more than 32
/// arcs or an arc of more than 32 bits.
pub(crate) fn parse_oid(text: &str) -> Option<ObjectIdentifier> {
    let arcs: Option<Vec<u64>> = text.split('.').map(|arc| arc.parse().ok()).collect();
    let arcs = arcs?;
    let first = *arcs.first()?;
    let second = *arcs.get(1)?;
    let is_valid = first < 3 && (first == 2 || second < 40) && arcs.len() <= 32;
    // The first two arcs are encoded as one number, which larger values could overflow.
    let fits = arcs.iter().all(|arc| *arc <= u64::from(u32::MAX));
    (is_valid && fits).then(|| ObjectIdentifier::new(arcs))
}

/// Encodes a DER `SEQUENCE`.
pub(crate) fn sequence(write: impl FnOnce(&mut DERWriterSeq<'_>)) -> Vec<u8> {
    construct_der(|der| der.write_sequence(write))
}

/// The attributes of a distinguished name, in the order in which they are encoded. Empty values are
/// omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DistinguishedName(pub(crate) Vec<(StaticOid, Vec<String>)>);

impl DistinguishedName {
    /// Whether the name has no attribute with a value.
    pub(crate) fn is_empty(&self) -> bool {
        let mut values = self.0.iter().flat_map(|(_, values)| values);
        values.all(String::is_empty)
    }

    /// The same attributes in the order in which version 0.1.0 wrote them.
    pub(crate) fn in_legacy_order(&self) -> Self {
        let order = [
            COUNTRY,
            ORGANIZATION,
            ORGANIZATIONAL_UNIT,
            LOCALITY,
            PROVINCE,
            STREET_ADDRESS,
            POSTAL_CODE,
        ];
        let mut attributes = self.0.clone();
        attributes.sort_by_key(|(attribute_oid, _)| {
            order
                .iter()
                .position(|candidate| candidate == attribute_oid)
                .unwrap_or(order.len())
        });
        Self(attributes)
    }

    /// Encodes the name. Values of one attribute type share a `SET`, as in certificates that Vault
    /// issues.
    pub(crate) fn to_der(&self) -> Vec<u8> {
        sequence(|name| {
            for (attribute_oid, values) in &self.0 {
                let values = values.iter().filter(|value| !value.is_empty());
                let values: Vec<_> = values.collect();
                if values.is_empty() {
                    continue;
                }
                name.next().write_set_of(|set| {
                    for value in values {
                        set.next().write_sequence(|pair| {
                            pair.next().write_oid(&to_oid(attribute_oid));
                            write_directory_string(pair.next(), value);
                        });
                    }
                });
            }
        })
    }
}

/// Writes a `PrintableString` if the text allows it, and a `UTF8String` otherwise.
fn write_directory_string(der: DERWriter<'_>, text: &str) {
    let is_printable = |byte: u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?".contains(&byte);
    if text.bytes().all(is_printable) {
        der.write_tagged_implicit(tags::TAG_PRINTABLESTRING, |der| {
            der.write_bytes(text.as_bytes());
        });
    } else {
        der.write_utf8_string(text);
    }
}

/// Times from this one until before [`YEAR_2050_UNIX_SECS`] are encoded as `UTCTime`.
const YEAR_1950_UNIX_SECS: i64 = -631_152_000;
const YEAR_2050_UNIX_SECS: i64 = 2_524_608_000;

/// A time outside the range of `jiff`, which ends just before the last day of the year 9999,
/// becomes the last second of that year. That means no expiration (RFC 5280 §4.1.2.5).
fn format_time(seconds: i64, pattern: &str) -> String {
    match Timestamp::from_second(seconds) {
        Ok(time) => time.strftime(pattern).to_string(),
        Err(_) => "99991231235959Z".to_owned(),
    }
}

/// Writes a time given in seconds since the Unix epoch. As RFC 5280 requires, it is a `UTCTime`
/// from 1950 to 2049, and a `GeneralizedTime` otherwise.
pub(crate) fn write_time(der: DERWriter<'_>, seconds: i64) {
    if !(YEAR_1950_UNIX_SECS..YEAR_2050_UNIX_SECS).contains(&seconds) {
        return write_generalized_time(der, seconds);
    }
    let text = format_time(seconds, "%y%m%d%H%M%SZ");
    der.write_tagged_implicit(tags::TAG_UTCTIME, |der| der.write_bytes(text.as_bytes()));
}

/// Writes a `GeneralizedTime`, given in seconds since the Unix epoch.
pub(crate) fn write_generalized_time(der: DERWriter<'_>, seconds: i64) {
    let text = format_time(seconds, "%Y%m%d%H%M%SZ");
    der.write_tagged_implicit(tags::TAG_GENERALIZEDTIME, |der| {
        der.write_bytes(text.as_bytes());
    });
}

/// An extension of a certificate, a CSR or a CRL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DerExtension {
    pub(crate) oid: ObjectIdentifier,
    pub(crate) critical: bool,
    /// The DER-encoded value.
    pub(crate) value: Vec<u8>,
}

impl DerExtension {
    pub(crate) fn critical(id: StaticOid, value: Vec<u8>) -> Self {
        Self::new(id, true, value)
    }

    pub(crate) fn non_critical(id: StaticOid, value: Vec<u8>) -> Self {
        Self::new(id, false, value)
    }

    pub(crate) fn new(id: StaticOid, critical: bool, value: Vec<u8>) -> Self {
        Self {
            oid: to_oid(id),
            critical,
            value,
        }
    }

    pub(crate) fn write(&self, der: DERWriter<'_>) {
        der.write_sequence(|der| {
            der.next().write_oid(&self.oid);
            if self.critical {
                der.next().write_bool(true);
            }
            der.next().write_bytes(&self.value);
        });
    }
}

/// Encodes a `SEQUENCE` of extensions.
pub(crate) fn encode_extensions(extensions: &[DerExtension]) -> Vec<u8> {
    sequence(|der| {
        for extension in extensions {
            extension.write(der.next());
        }
    })
}

/// Writes the `[0]` attributes of a CSR, with an `extensionRequest` attribute if there are
/// extensions.
pub(crate) fn write_extension_request(der: DERWriter<'_>, requested_extensions: &[DerExtension]) {
    der.write_tagged_implicit(Tag::context(0), |der| {
        der.write_set_of(|set| {
            if requested_extensions.is_empty() {
                return;
            }
            set.next().write_sequence(|der| {
                der.next().write_oid(&to_oid(EXTENSION_REQUEST));
                der.next().write_set_of(|set| {
                    set.next()
                        .write_der(&encode_extensions(requested_extensions))
                });
            });
        });
    });
}

/// Subject alternative names (SANs).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SubjectAltNames {
    pub(crate) dns: Vec<String>,
    pub(crate) emails: Vec<String>,
    pub(crate) ips: Vec<IpAddr>,
    pub(crate) uris: Vec<String>,
    /// The type OID and UTF-8 value of each `otherName`.
    pub(crate) other_names: Vec<(ObjectIdentifier, String)>,
}

impl SubjectAltNames {
    /// Encodes the SAN extension. Returns `None` if there are no names.
    pub(crate) fn to_extension(&self, critical: bool) -> Result<Option<DerExtension>, Failure> {
        let Self {
            dns,
            emails,
            ips,
            uris,
            other_names: others,
        } = self;
        if dns.is_empty()
            && emails.is_empty()
            && ips.is_empty()
            && uris.is_empty()
            && others.is_empty()
        {
            return Ok(None);
        }

        let mut texts = dns.iter().chain(emails).chain(uris);
        if !texts.all(|text| text.is_ascii()) {
            return Err(Failure::bad_request(
                "SANs must contain only ASCII characters",
            ));
        }

        // The tags of `GeneralName`: 0 is `otherName`, 1 email, 2 DNS, 6 URI and 7 IP address.
        let value = sequence(|der| {
            for (id, text) in others {
                der.next().write_tagged_implicit(Tag::context(0), |der| {
                    der.write_sequence(|der| {
                        der.next().write_oid(id);
                        der.next()
                            .write_tagged(Tag::context(0), |der| der.write_utf8_string(text));
                    });
                });
            }
            for (tag, names) in [(2, dns), (1, emails)] {
                for name in names {
                    write_tagged_bytes(der.next(), tag, name.as_bytes());
                }
            }
            for ip in ips {
                match ip {
                    IpAddr::V4(ip) => write_tagged_bytes(der.next(), 7, &ip.octets()),
                    IpAddr::V6(ip) => write_tagged_bytes(der.next(), 7, &ip.octets()),
                }
            }
            for uri in uris {
                write_tagged_bytes(der.next(), 6, uri.as_bytes());
            }
        });
        Ok(Some(DerExtension::new(SUBJECT_ALT_NAME, critical, value)))
    }
}

/// Writes `bytes` with the implicit context-specific tag `[tag]`.
pub(crate) fn write_tagged_bytes(der: DERWriter<'_>, tag: u64, bytes: &[u8]) {
    der.write_tagged_implicit(Tag::context(tag), |der| der.write_bytes(bytes));
}

/// The key usage extension. Bit 0 of RFC 5280, `digitalSignature`, is the most significant bit of
/// `usage`.
pub(crate) fn key_usage(usage: u16) -> DerExtension {
    let len = 16 - usize::try_from(usage.trailing_zeros()).unwrap_or_default();
    let [high, low] = usage.to_be_bytes();
    let used_bytes: &[u8] = if len > 8 { &[high, low] } else { &[high] };
    let value = construct_der(|der| der.write_bitvec_bytes(used_bytes, len));
    DerExtension::critical(KEY_USAGE, value)
}

/// The basic constraints extension. `ca` is `None` for a leaf certificate; for a CA it holds the
/// optional maximum path length.
pub(crate) fn basic_constraints(ca: Option<Option<u32>>) -> DerExtension {
    let value = sequence(|der| {
        if let Some(path_length) = ca {
            der.next().write_bool(true);
            if let Some(length) = path_length {
                der.next().write_u32(length);
            }
        }
    });
    DerExtension::critical(BASIC_CONSTRAINTS, value)
}

/// The authority key identifier extension, which identifies the signing key.
pub(crate) fn authority_key_id(id: &[u8]) -> DerExtension {
    let value = sequence(|der| write_tagged_bytes(der.next(), 0, id));
    DerExtension::non_critical(AUTHORITY_KEY_ID, value)
}

/// The Authority Information Access (AIA) extension: URLs of OCSP responders and of the issuer's
/// certificate.
pub(crate) fn authority_info_access(ocsp: &[String], issuers: &[String]) -> DerExtension {
    let value = sequence(|der| {
        for (access_method, urls) in [(OCSP_ACCESS, ocsp), (CA_ISSUERS_ACCESS, issuers)] {
            for url in urls {
                der.next().write_sequence(|der| {
                    der.next().write_oid(&to_oid(access_method));
                    write_tagged_bytes(der.next(), 6, url.as_bytes());
                });
            }
        }
    });
    DerExtension::non_critical(AUTHORITY_INFO_ACCESS, value)
}

/// An extension with CRL URLs. `id` is [`CRL_DISTRIBUTION_POINTS`] for complete CRLs, or
/// [`FRESHEST_CRL`] for delta CRLs.
pub(crate) fn crl_distribution_points(id: StaticOid, urls: &[String]) -> DerExtension {
    let value = sequence(|der| {
        for url in urls {
            der.next().write_sequence(|der| {
                der.next().write_tagged(Tag::context(0), |der| {
                    der.write_tagged(Tag::context(0), |der| {
                        write_tagged_bytes(der, 6, url.as_bytes())
                    });
                });
            });
        }
    });
    DerExtension::non_critical(id, value)
}

/// A policy that a certificate was issued under.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificatePolicy {
    pub(crate) oid: ObjectIdentifier,
    /// URL of the certification practice statement (CPS). Empty if there is none.
    pub(crate) cps_uri: String,
    /// Text of the user notice. Empty if there is none.
    pub(crate) user_notice: String,
}

pub(crate) fn certificate_policies(policies: &[CertificatePolicy]) -> DerExtension {
    let value = sequence(|der| {
        for policy in policies {
            der.next().write_sequence(|der| {
                der.next().write_oid(&policy.oid);
                let has_cps = !policy.cps_uri.is_empty() && policy.cps_uri.is_ascii();
                if !has_cps && policy.user_notice.is_empty() {
                    return;
                }
                der.next().write_sequence(|der| {
                    if has_cps {
                        der.next().write_sequence(|der| {
                            der.next().write_oid(&to_oid(CPS_QUALIFIER));
                            der.next().write_ia5_string(&policy.cps_uri);
                        });
                    }
                    if !policy.user_notice.is_empty() {
                        der.next().write_sequence(|der| {
                            der.next().write_oid(&to_oid(USER_NOTICE_QUALIFIER));
                            der.next().write_sequence(|der| {
                                der.next().write_utf8_string(&policy.user_notice);
                            });
                        });
                    }
                });
            });
        }
    });
    DerExtension::non_critical(CERTIFICATE_POLICIES, value)
}

/// The extended key usage extension.
pub(crate) fn ext_key_usage(usages: &[ObjectIdentifier]) -> DerExtension {
    let value = sequence(|der| {
        for usage in usages {
            der.next().write_oid(usage);
        }
    });
    DerExtension::non_critical(EXT_KEY_USAGE, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_oid_rejects_oids_that_cannot_be_encoded() {
        for (text, is_valid) in [
            ("1.3.6.1", true),
            ("2.999", true),
            ("1", false),
            ("", false),
            ("3.1", false),
            ("1.40", false),
            ("1.2.", false),
            ("1.-2", false),
            ("2.18446744073709551615", false),
        ] {
            let found = parse_oid(text);
            assert_eq!(found.is_some(), is_valid, "{text}");
            if let Some(id) = found {
                construct_der(|der| der.write_oid(&id));
            }
        }
    }

    #[test]
    fn times_are_utc_time_from_1950_to_2049_and_generalized_time_otherwise() {
        let der = |seconds| construct_der(|der| write_time(der, seconds));
        assert_eq!(der(0), b"\x17\x0d700101000000Z");
        assert_eq!(der(-631_152_001), b"\x18\x0f19491231235959Z");
        assert_eq!(der(2_524_608_000), b"\x18\x0f20500101000000Z");
        assert_eq!(der(i64::MAX), b"\x18\x0f99991231235959Z");
    }

    #[test]
    fn key_usage_omits_trailing_zero_bits() {
        // The rows are: `digitalSignature`, `keyEncipherment` and `keyAgreement`; `keyCertSign` and
        // `cRLSign`; `decipherOnly`.
        for (usage, want) in [
            (0b1010_1000_0000_0000, [3, 2, 3, 0xa8].as_slice()),
            (0b0000_0110_0000_0000, &[3, 2, 1, 6]),
            (0b0000_0000_1000_0000, &[3, 3, 7, 0, 0x80]),
        ] {
            assert_eq!(key_usage(usage).value, want);
        }
    }
}
