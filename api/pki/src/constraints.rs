//! Name constraints (RFC 5280 §4.2.1.10): the extension of a new CA, and their enforcement when a
//! certificate is issued.
//!
//! Names match as in Go's `crypto/x509`, which Vault uses. Constraints on `directoryName` and
//! `otherName` are left to relying parties.

use std::net::IpAddr;

use ipnet::IpNet;
use strongroom_kit::Failure;
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, GeneralSubtree, NameConstraints, ParsedExtension},
    prelude::{FromDer as _, X509Name},
};
use yasna::Tag;

use crate::{
    asn1::{self, DerExtension, SubjectAltNames},
    name_syntax::{is_hostname, uri_host},
    x509,
};

/// The `permitted_*` or the `excluded_*` fields of a request.
#[derive(Clone, Copy)]
pub(crate) struct NameConstraintSubtrees<'a> {
    pub(crate) dns_domains: &'a [String],
    pub(crate) ip_ranges: &'a [String],
    pub(crate) email_addresses: &'a [String],
    pub(crate) uri_domains: &'a [String],
}

/// The name constraints extension; `None` if there are no constraints.
pub(crate) fn name_constraints_extension(
    permitted: NameConstraintSubtrees<'_>,
    excluded: NameConstraintSubtrees<'_>,
) -> Result<Option<DerExtension>, Failure> {
    excluded.check_exclusions()?;
    let lists = [
        (0, permitted.to_general_names("permitted")?),
        (1, excluded.to_general_names("excluded")?),
    ];
    if lists.iter().all(|(_, names)| names.is_empty()) {
        return Ok(None);
    }

    let value = asn1::sequence(|der| {
        for (list_tag, names) in lists.iter().filter(|(_, names)| !names.is_empty()) {
            der.next()
                .write_tagged_implicit(Tag::context(*list_tag), |der| {
                    der.write_sequence(|der| {
                        for (tag, name) in names {
                            der.next().write_sequence(|der| {
                                asn1::write_tagged_bytes(der.next(), *tag, name)
                            });
                        }
                    });
                });
        }
    });
    Ok(Some(DerExtension::critical(asn1::NAME_CONSTRAINTS, value)))
}

impl NameConstraintSubtrees<'_> {
    /// Rejects a wildcard or a URL in the place of an excluded domain: it matches no name, so it
    /// would exclude nothing.
    fn check_exclusions(self) -> Result<(), Failure> {
        for (field, values) in [
            ("dns_domains", self.dns_domains),
            ("email_addresses", self.email_addresses),
            ("uri_domains", self.uri_domains),
        ] {
            if let Some(value) = values.iter().find(|value| value.contains(['*', '/', ':'])) {
                return Err(Failure::BadRequest(format!(
                    "invalid excluded_{field} value {value:?}: a name constraint cannot contain a \
                     wildcard, scheme or port; use example.com, or .example.com for its subdomains \
                     only"
                )));
            }
        }
        Ok(())
    }

    /// The tag and content of each `GeneralName`. `prefix` is `permitted` or `excluded`, for error
    /// messages.
    fn to_general_names(self, prefix: &str) -> Result<Vec<(u64, Vec<u8>)>, Failure> {
        type Encode = fn(&str) -> Option<Vec<u8>>;
        let domain = "a domain in ASCII, such as example.com or .example.com";
        let fields: [(_, _, _, Encode, _); 4] = [
            ("dns_domains", self.dns_domains, 2, encode_domain, domain),
            (
                "ip_ranges",
                self.ip_ranges,
                7,
                encode_ip_range,
                "a CIDR range, such as 10.0.0.0/8",
            ),
            (
                "email_addresses",
                self.email_addresses,
                1,
                encode_email,
                "an email address or a domain",
            ),
            (
                "uri_domains",
                self.uri_domains,
                6,
                encode_uri_domain,
                domain,
            ),
        ];

        let mut names = Vec::new();
        for (field, values, tag, encode, expected) in fields {
            for value in values {
                let invalid =
                    || format!("invalid {prefix}_{field} value {value:?}: expected {expected}");
                names.push((
                    tag,
                    encode(value).ok_or_else(|| Failure::BadRequest(invalid()))?,
                ));
            }
        }
        Ok(names)
    }
}

/// Returns `None` for an invalid domain. An empty one is valid, and matches every name.
fn encode_domain(text: &str) -> Option<Vec<u8>> {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    let domain = text.strip_prefix('.').unwrap_or(text);
    (domain.is_empty() || domain.split('.').all(is_label)).then(|| text.into())
}

fn encode_ip_range(text: &str) -> Option<Vec<u8>> {
    Some(match text.parse().ok()? {
        IpNet::V4(range) => [range.network().octets(), range.netmask().octets()].concat(),
        IpNet::V6(range) => [range.network().octets(), range.netmask().octets()].concat(),
    })
}

fn encode_email(text: &str) -> Option<Vec<u8>> {
    match text.split_once('@') {
        Some((local, host)) => {
            (!local.is_empty() && local.is_ascii() && is_hostname(host)).then(|| text.into())
        }
        None => encode_domain(text),
    }
}

fn encode_uri_domain(text: &str) -> Option<Vec<u8>> {
    if text.parse::<IpAddr>().is_ok() {
        return None;
    }
    encode_domain(text)
}

/// Checks the names of a new certificate against `chain`, which starts with its issuer.
/// Cross-signed CAs give several certification paths, and it is enough that one of them allows all
/// names.
pub(crate) fn check_chain(
    chain: &[Vec<u8>],
    subject: &[u8],
    extensions: &[DerExtension],
) -> Result<(), Failure> {
    let chain = chain.iter().map(|der| x509::parse_certificate(der));
    let chain = chain.collect::<Result<Vec<_>, _>>()?;
    if chain
        .iter()
        .all(|ca| matches!(ca.name_constraints(), Ok(None)))
    {
        return Ok(());
    }

    let names = constrained_names(subject, extensions)?;
    let mut violation = None;
    let mut unvisited = Vec::from_iter(chain.first());
    let mut seen_indexes = vec![0];
    while let Some(ca) = unvisited.pop() {
        if let Err(reason) = check_ca_constraints(ca, &names) {
            violation.get_or_insert(reason);
            continue;
        }
        let parents = chain.iter().enumerate();
        let parents: Vec<_> = parents
            .filter(|(_, parent)| x509::is_signed_by(ca, parent))
            .collect();
        if parents.is_empty() || x509::is_signed_by(ca, ca) {
            return Ok(());
        }
        for (index, parent) in parents {
            if !seen_indexes.contains(&index) {
                seen_indexes.push(index);
                unvisited.push(parent);
            }
        }
    }
    violation.map_or(Ok(()), |reason| {
        Err(Failure::BadRequest(format!(
            "the name constraints of the CA chain forbid this name: {reason}"
        )))
    })
}

/// The names to which relying parties apply constraints.
fn constrained_names(
    subject: &[u8],
    extensions: &[DerExtension],
) -> Result<SubjectAltNames, Failure> {
    let malformed = || Failure::bad_request("the subject or its alternative names are malformed");
    let find = |id| {
        extensions
            .iter()
            .find(|candidate| x509::oid_equals(&candidate.oid, id))
    };
    let mut names = SubjectAltNames::default();
    if let Some(extension) = find(asn1::SUBJECT_ALT_NAME) {
        let (_, parsed) = <_>::from_der(&extension.value).map_err(|_| malformed())?;
        names = x509::parse_sans([&ParsedExtension::SubjectAlternativeName(parsed)])?;
    }

    let (_, subject) = X509Name::from_der(subject).map_err(|_| malformed())?;
    names
        .emails
        .extend(x509::attribute_values(&subject, asn1::EMAIL_ADDRESS));

    let is_leaf = find(asn1::BASIC_CONSTRAINTS)
        .is_none_or(|candidate| candidate.value == asn1::basic_constraints(None).value);
    if is_leaf && names.dns.is_empty() {
        // Without DNS SANs, clients such as OpenSSL use the common name as the host name.
        names.dns = x509::attribute_values(&subject, asn1::COMMON_NAME);
        names.dns.retain(|name| {
            name.contains('.') && is_hostname(name) && name.parse::<IpAddr>().is_err()
        });
    }
    Ok(names)
}

fn check_ca_constraints(ca: &X509Certificate<'_>, names: &SubjectAltNames) -> Result<(), String> {
    let constraints = ca.name_constraints();
    let Some(constraints) = constraints.map_err(|_| "its name constraints are malformed")? else {
        return Ok(());
    };
    let dns = names.dns.iter().map(|name| ConstrainedName::Dns(name));
    let emails = names.emails.iter().map(|name| ConstrainedName::Email(name));
    let uris = names.uris.iter().map(|name| ConstrainedName::Uri(name));
    let ips = names
        .ips
        .iter()
        .map(|ip| ConstrainedName::Ip(ip.to_canonical()));
    let mut all_names = dns.chain(emails).chain(uris).chain(ips);
    all_names.try_for_each(|name| name.check(constraints.value))
}

#[derive(Clone, Copy)]
enum ConstrainedName<'a> {
    Dns(&'a str),
    Email(&'a str),
    Uri(&'a str),
    Ip(IpAddr),
}

/// How a name relates to a subtree of its own type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SubtreeRelation {
    Inside,
    Outside,
    /// A wildcard that covers a part of the subtree, or a name without a domain to compare. It
    /// counts as excluded, and not as permitted.
    Ambiguous,
}

impl ConstrainedName<'_> {
    fn check(self, constraints: &NameConstraints<'_>) -> Result<(), String> {
        let relations = |subtrees: &Option<Vec<GeneralSubtree<'_>>>| -> Vec<SubtreeRelation> {
            let subtrees = subtrees.iter().flatten();
            subtrees
                .filter_map(|subtree| self.relation_to(&subtree.base))
                .collect()
        };

        let permitted = relations(&constraints.permitted_subtrees);
        let excluded = relations(&constraints.excluded_subtrees);
        let reason = if excluded
            .iter()
            .any(|relation| *relation != SubtreeRelation::Outside)
        {
            "is excluded by a name constraint"
        } else if !permitted.is_empty() && !permitted.contains(&SubtreeRelation::Inside) {
            "is not permitted by any name constraint"
        } else {
            return Ok(());
        };
        Err(match self {
            Self::Dns(name) => format!("DNS name {name:?} {reason}"),
            Self::Email(name) => format!("email address {name:?} {reason}"),
            Self::Uri(name) => format!("URI {name:?} {reason}"),
            Self::Ip(ip) => format!("IP address \"{ip}\" {reason}"),
        })
    }

    /// How the name relates to the subtree `base`. `None`: the subtree is for another type of name.
    fn relation_to(self, base: &GeneralName<'_>) -> Option<SubtreeRelation> {
        let is_inside = match (self, base) {
            (Self::Dns(name), GeneralName::DNSName(domain)) => {
                let is_inside = is_in_domain(name, domain);
                (is_inside || !wildcard_covers(name, domain)).then_some(is_inside)
            }
            (Self::Email(address), GeneralName::RFC822Name(constraint)) => address
                .trim_end_matches('.')
                .rsplit_once('@')
                .map(|(local, host)| match constraint.rsplit_once('@') {
                    Some((required_local, domain)) => {
                        local == required_local && host.eq_ignore_ascii_case(domain)
                    }
                    None => is_in_domain(host, constraint),
                }),
            (Self::Uri(uri), GeneralName::URI(domain)) => {
                let host = uri_host(uri)
                    .filter(|host| is_hostname(host) && host.parse::<IpAddr>().is_err());
                host.map(|host| is_in_domain(host, domain))
            }
            (Self::Ip(ip), GeneralName::IPAddress(range)) => Some(match ip {
                IpAddr::V4(ip) => is_in_range(&ip.octets(), range),
                IpAddr::V6(ip) => is_in_range(&ip.octets(), range),
            }),
            _ => return None,
        };

        Some(match is_inside {
            Some(true) => SubtreeRelation::Inside,
            Some(false) => SubtreeRelation::Outside,
            None => SubtreeRelation::Ambiguous,
        })
    }
}

/// `example.com` matches itself and its subdomains, `.example.com` only the subdomains.
fn is_in_domain(name: &str, domain: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let Some(prefix) = name.strip_suffix(&domain.to_ascii_lowercase()) else {
        return false;
    };
    domain.is_empty() || domain.starts_with('.') || prefix.is_empty() || prefix.ends_with('.')
}

/// Whether a wildcard `name` is valid for the host `domain`.
fn wildcard_covers(name: &str, domain: &str) -> bool {
    let [name, domain] = [name, domain].map(|text| text.trim_end_matches('.').to_ascii_lowercase());
    name.split_once('.')
        .zip(domain.split_once('.'))
        .is_some_and(|((pattern, parent), (label, domain_parent))| {
            !label.is_empty()
                && parent == domain_parent
                && strongroom_kit::glob::matches(pattern, label)
        })
}

/// `range` is an address followed by its mask.
fn is_in_range(ip: &[u8], range: &[u8]) -> bool {
    let (network, mask) = range.split_at(range.len() / 2);
    let mut bytes = ip.iter().zip(network).zip(mask);
    ip.len() == network.len() && bytes.all(|((ip, network), mask)| ip & mask == network & mask)
}
