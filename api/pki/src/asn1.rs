//! Small parts of what is signed, in DER: object identifiers, names, times, extensions.
//!
//! Invariant: `yasna` panics when it is given what cannot be encoded, so whatever a client can choose is checked here first.

use std::net::IpAddr;

use jiff::Timestamp;
use strongroom_kit::Failure;
use yasna::{DERWriter, DERWriterSeq, Tag, construct_der, models::ObjectIdentifier, tags};

/// An object identifier that is known here.
pub(crate) type Known = &'static [u64];

pub(crate) const COMMON_NAME: Known = &[2, 5, 4, 3];
pub(crate) const SERIAL_NUMBER: Known = &[2, 5, 4, 5];
pub(crate) const COUNTRY: Known = &[2, 5, 4, 6];
pub(crate) const LOCALITY: Known = &[2, 5, 4, 7];
pub(crate) const PROVINCE: Known = &[2, 5, 4, 8];
pub(crate) const STREET: Known = &[2, 5, 4, 9];
pub(crate) const ORGANIZATION: Known = &[2, 5, 4, 10];
pub(crate) const UNIT: Known = &[2, 5, 4, 11];
pub(crate) const POSTAL_CODE: Known = &[2, 5, 4, 17];
pub(crate) const EMAIL_ADDRESS: Known = &[1, 2, 840, 113_549, 1, 9, 1];
pub(crate) const USER_ID: Known = &[0, 9, 2342, 19200300, 100, 1, 1];

pub(crate) const SUBJECT_KEY_ID: Known = &[2, 5, 29, 14];
pub(crate) const KEY_USAGE: Known = &[2, 5, 29, 15];
pub(crate) const ALT_NAMES: Known = &[2, 5, 29, 17];
pub(crate) const BASIC_CONSTRAINTS: Known = &[2, 5, 29, 19];
pub(crate) const CRL_NUMBER: Known = &[2, 5, 29, 20];
pub(crate) const DELTA_CRL: Known = &[2, 5, 29, 27];
pub(crate) const NAME_CONSTRAINTS: Known = &[2, 5, 29, 30];
pub(crate) const CRL_POINTS: Known = &[2, 5, 29, 31];
pub(crate) const POLICIES: Known = &[2, 5, 29, 32];
pub(crate) const AUTHORITY_KEY_ID: Known = &[2, 5, 29, 35];
pub(crate) const EXT_KEY_USAGE: Known = &[2, 5, 29, 37];
pub(crate) const FRESHEST_CRL: Known = &[2, 5, 29, 46];
pub(crate) const AUTHORITY_ACCESS: Known = &[1, 3, 6, 1, 5, 5, 7, 1, 1];
pub(crate) const ACME_IDENTIFIER: Known = &[1, 3, 6, 1, 5, 5, 7, 1, 31];
const OCSP_ACCESS: Known = &[1, 3, 6, 1, 5, 5, 7, 48, 1];
const ISSUER_ACCESS: Known = &[1, 3, 6, 1, 5, 5, 7, 48, 2];
const EXTENSION_REQUEST: Known = &[1, 2, 840, 113_549, 1, 9, 14];
const CPS_QUALIFIER: Known = &[1, 3, 6, 1, 5, 5, 7, 2, 1];
const NOTICE_QUALIFIER: Known = &[1, 3, 6, 1, 5, 5, 7, 2, 2];

pub(crate) fn known(id: Known) -> ObjectIdentifier {
    ObjectIdentifier::from_slice(id)
}

/// `1.3.6.1` as an identifier that can be encoded; `None`: it is none.
pub(crate) fn oid(text: &str) -> Option<ObjectIdentifier> {
    let parts: Option<Vec<u64>> = text.split('.').map(|part| part.parse().ok()).collect();
    let parts = parts?;
    let (first, second) = (*parts.first()?, *parts.get(1)?);
    let is_sound = first < 3 && (first == 2 || second < 40) && parts.len() <= 32;
    // Beyond that the first two do not fit into one number.
    let fits = parts.iter().all(|part| *part <= u64::from(u32::MAX));
    (is_sound && fits).then(|| ObjectIdentifier::new(parts))
}

/// A sequence.
pub(crate) fn sequence(write: impl FnOnce(&mut DERWriterSeq<'_>)) -> Vec<u8> {
    construct_der(|der| der.write_sequence(write))
}

/// The parts of a subject, in the order in which they are written. An empty value is left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subject(pub(crate) Vec<(Known, Vec<String>)>);

impl Subject {
    /// Whether it has no attribute.
    pub(crate) fn is_empty(&self) -> bool {
        let mut values = self.0.iter().flat_map(|(_, values)| values);
        values.all(String::is_empty)
    }

    /// The same attributes in the order in which version 0.1.0 wrote them.
    pub(crate) fn in_legacy_order(&self) -> Self {
        let order = [
            COUNTRY,
            ORGANIZATION,
            UNIT,
            LOCALITY,
            PROVINCE,
            STREET,
            POSTAL_CODE,
        ];
        let mut parts = self.0.clone();
        parts.sort_by_key(|(kind, _)| {
            order
                .iter()
                .position(|known| known == kind)
                .unwrap_or(order.len())
        });
        Self(parts)
    }

    /// A name. Values of one kind share a set, as in certificates that Vault makes.
    pub(crate) fn der(&self) -> Vec<u8> {
        sequence(|name| {
            for (kind, values) in &self.0 {
                let values = values.iter().filter(|value| !value.is_empty());
                let values: Vec<_> = values.collect();
                if values.is_empty() {
                    continue;
                }
                name.next().write_set_of(|set| {
                    for value in values {
                        set.next().write_sequence(|pair| {
                            pair.next().write_oid(&known(kind));
                            string(pair.next(), value);
                        });
                    }
                });
            }
        })
    }
}

/// The simplest type of string that can hold it.
fn string(der: DERWriter<'_>, text: &str) {
    let is_printable = |byte: u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?".contains(&byte);
    if text.bytes().all(is_printable) {
        der.write_tagged_implicit(tags::TAG_PRINTABLESTRING, |der| {
            der.write_bytes(text.as_bytes());
        });
    } else {
        der.write_utf8_string(text);
    }
}

/// First seconds of the years between which a time has the short form.
const YEAR_1950: i64 = -631_152_000;
const YEAR_2050: i64 = 2_524_608_000;

/// Nothing later than the year 9999 has a form; its end means that there is none (RFC 5280 §4.1.2.5).
fn formatted(seconds: i64, form: &str) -> String {
    match Timestamp::from_second(seconds) {
        Ok(time) => time.strftime(form).to_string(),
        Err(_) => "99991231235959Z".to_owned(),
    }
}

/// A time: seconds since the Unix epoch. From 1950 to 2049 in the short form, as RFC 5280 wants it.
pub(crate) fn time(der: DERWriter<'_>, seconds: i64) {
    if !(YEAR_1950..YEAR_2050).contains(&seconds) {
        return long_time(der, seconds);
    }
    let text = formatted(seconds, "%y%m%d%H%M%SZ");
    der.write_tagged_implicit(tags::TAG_UTCTIME, |der| der.write_bytes(text.as_bytes()));
}

/// The same, always in the long form.
pub(crate) fn long_time(der: DERWriter<'_>, seconds: i64) {
    let text = formatted(seconds, "%Y%m%d%H%M%SZ");
    der.write_tagged_implicit(tags::TAG_GENERALIZEDTIME, |der| {
        der.write_bytes(text.as_bytes());
    });
}

/// An extension of a certificate, a request or a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Extension {
    pub(crate) id: ObjectIdentifier,
    pub(crate) critical: bool,
    /// DER.
    pub(crate) value: Vec<u8>,
}

impl Extension {
    pub(crate) fn new(id: Known, critical: bool, value: Vec<u8>) -> Self {
        Self {
            id: known(id),
            critical,
            value,
        }
    }

    pub(crate) fn write(&self, der: DERWriter<'_>) {
        der.write_sequence(|der| {
            der.next().write_oid(&self.id);
            if self.critical {
                der.next().write_bool(true);
            }
            der.next().write_bytes(&self.value);
        });
    }
}

/// A list of extensions.
pub(crate) fn extensions(all: &[Extension]) -> Vec<u8> {
    sequence(|der| {
        for extension in all {
            extension.write(der.next());
        }
    })
}

/// The attributes of a certificate request, as `[0]` of it: what extensions it asks for.
pub(crate) fn requested(der: DERWriter<'_>, extensions_wanted: &[Extension]) {
    der.write_tagged_implicit(Tag::context(0), |der| {
        der.write_set_of(|set| {
            if extensions_wanted.is_empty() {
                return;
            }
            set.next().write_sequence(|der| {
                der.next().write_oid(&known(EXTENSION_REQUEST));
                der.next()
                    .write_set_of(|set| set.next().write_der(&extensions(extensions_wanted)));
            });
        });
    });
}

/// Names besides the subject.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AltNames {
    pub(crate) dns: Vec<String>,
    pub(crate) emails: Vec<String>,
    pub(crate) ips: Vec<IpAddr>,
    pub(crate) uris: Vec<String>,
    /// Type and value.
    pub(crate) others: Vec<(ObjectIdentifier, String)>,
}

impl AltNames {
    /// `None`: there are none.
    pub(crate) fn extension(&self, critical: bool) -> Result<Option<Extension>, Failure> {
        let Self {
            dns,
            emails,
            ips,
            uris,
            others,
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
            return Err(Failure::bad("SANs must contain only ASCII characters"));
        }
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
                    bytes(der.next(), tag, name.as_bytes());
                }
            }
            for ip in ips {
                match ip {
                    IpAddr::V4(ip) => bytes(der.next(), 7, &ip.octets()),
                    IpAddr::V6(ip) => bytes(der.next(), 7, &ip.octets()),
                }
            }
            for uri in uris {
                bytes(der.next(), 6, uri.as_bytes());
            }
        });
        Ok(Some(Extension::new(ALT_NAMES, critical, value)))
    }
}

/// `[tag] bytes`.
pub(crate) fn bytes(der: DERWriter<'_>, tag: u64, bytes: &[u8]) {
    der.write_tagged_implicit(Tag::context(tag), |der| der.write_bytes(bytes));
}

/// Bits of a key usage, the first in the highest place.
pub(crate) fn key_usage(usage: u16) -> Extension {
    let len = 16 - usize::try_from(usage.trailing_zeros()).unwrap_or_default();
    let [high, low] = usage.to_be_bytes();
    let used: &[u8] = if len > 8 { &[high, low] } else { &[high] };
    let value = construct_der(|der| der.write_bitvec_bytes(used, len));
    Extension::new(KEY_USAGE, true, value)
}

/// `ca`: whether it is an authority, and how many may follow it.
pub(crate) fn basic_constraints(ca: Option<Option<u32>>) -> Extension {
    let value = sequence(|der| {
        if let Some(path_length) = ca {
            der.next().write_bool(true);
            if let Some(length) = path_length {
                der.next().write_u32(length);
            }
        }
    });
    Extension::new(BASIC_CONSTRAINTS, true, value)
}

/// The key that signs.
pub(crate) fn authority_key_id(id: &[u8]) -> Extension {
    let value = sequence(|der| bytes(der.next(), 0, id));
    Extension::new(AUTHORITY_KEY_ID, false, value)
}

/// Where its issuer, and word about its revocation, are found.
pub(crate) fn authority_access(ocsp: &[String], issuers: &[String]) -> Extension {
    let value = sequence(|der| {
        for (kind, urls) in [(OCSP_ACCESS, ocsp), (ISSUER_ACCESS, issuers)] {
            for url in urls {
                der.next().write_sequence(|der| {
                    der.next().write_oid(&known(kind));
                    bytes(der.next(), 6, url.as_bytes());
                });
            }
        }
    });
    Extension::new(AUTHORITY_ACCESS, false, value)
}

/// Where lists of revoked certificates are. `id`: of complete ones, or of deltas.
pub(crate) fn crl_points(id: Known, urls: &[String]) -> Extension {
    let value = sequence(|der| {
        for url in urls {
            der.next().write_sequence(|der| {
                der.next().write_tagged(Tag::context(0), |der| {
                    der.write_tagged(Tag::context(0), |der| bytes(der, 6, url.as_bytes()));
                });
            });
        }
    });
    Extension::new(id, false, value)
}

/// A policy that a certificate was issued under.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) id: ObjectIdentifier,
    /// Where it can be read.
    pub(crate) cps: String,
    /// A word about it.
    pub(crate) notice: String,
}

pub(crate) fn policies(all: &[Policy]) -> Extension {
    let value = sequence(|der| {
        for policy in all {
            der.next().write_sequence(|der| {
                der.next().write_oid(&policy.id);
                let has_cps = !policy.cps.is_empty() && policy.cps.is_ascii();
                if !has_cps && policy.notice.is_empty() {
                    return;
                }
                der.next().write_sequence(|der| {
                    if has_cps {
                        der.next().write_sequence(|der| {
                            der.next().write_oid(&known(CPS_QUALIFIER));
                            der.next().write_ia5_string(&policy.cps);
                        });
                    }
                    if !policy.notice.is_empty() {
                        der.next().write_sequence(|der| {
                            der.next().write_oid(&known(NOTICE_QUALIFIER));
                            der.next().write_sequence(|der| {
                                der.next().write_utf8_string(&policy.notice);
                            });
                        });
                    }
                });
            });
        }
    });
    Extension::new(POLICIES, false, value)
}

/// What a key may be used for besides.
pub(crate) fn ext_key_usage(usages: &[ObjectIdentifier]) -> Extension {
    let value = sequence(|der| {
        for usage in usages {
            der.next().write_oid(usage);
        }
    });
    Extension::new(EXT_KEY_USAGE, false, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_that_cannot_be_encoded_are_none() {
        for (text, is_one) in [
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
            let found = oid(text);
            assert_eq!(found.is_some(), is_one, "{text}");
            if let Some(id) = found {
                construct_der(|der| der.write_oid(&id));
            }
        }
    }

    #[test]
    fn times_have_the_form_of_their_century() {
        let der = |seconds| construct_der(|der| time(der, seconds));
        assert_eq!(der(0), b"\x17\x0d700101000000Z");
        assert_eq!(der(-631_152_001), b"\x18\x0f19491231235959Z");
        assert_eq!(der(2_524_608_000), b"\x18\x0f20500101000000Z");
        assert_eq!(der(i64::MAX), b"\x18\x0f99991231235959Z");
    }

    #[test]
    fn key_usages_are_as_long_as_they_must_be() {
        // Digital signature, key encipherment, key agreement; then certificates and lists.
        for (usage, want) in [
            (0b1010_1000_0000_0000, [3, 2, 3, 0xa8].as_slice()),
            (0b0000_0110_0000_0000, &[3, 2, 1, 6]),
            (0b0000_0000_1000_0000, &[3, 3, 7, 0, 0x80]),
        ] {
            assert_eq!(key_usage(usage).value, want);
        }
    }
}
