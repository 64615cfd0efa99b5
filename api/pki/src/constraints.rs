//! Name constraints (RFC 5280 §4.2.1.10): the extension of a new CA, and their enforcement when a certificate is issued.
//!
//! Names match as in Go's `crypto/x509`, which Vault uses. Constraints on directory names and other names are left to relying parties.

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
    asn1::{self, AltNames, Extension},
    name_syntax::{is_host, uri_host},
    x509,
};

/// The `permitted_*` or the `excluded_*` fields of a request.
#[derive(Clone, Copy)]
pub(crate) struct Subtrees<'a> {
    pub(crate) dns_domains: &'a [String],
    pub(crate) ip_ranges: &'a [String],
    pub(crate) email_addresses: &'a [String],
    pub(crate) uri_domains: &'a [String],
}

/// The name constraints extension; `None` if there are no constraints.
pub(crate) fn extension(
    permitted: Subtrees<'_>,
    excluded: Subtrees<'_>,
) -> Result<Option<Extension>, Failure> {
    excluded.check_exclusions()?;
    let lists = [
        (0, permitted.general_names("permitted")?),
        (1, excluded.general_names("excluded")?),
    ];
    if lists.iter().all(|(_, names)| names.is_empty()) {
        return Ok(None);
    }
    let value = asn1::sequence(|der| {
        for (list, names) in lists.iter().filter(|(_, names)| !names.is_empty()) {
            der.next()
                .write_tagged_implicit(Tag::context(*list), |der| {
                    der.write_sequence(|der| {
                        for (tag, name) in names {
                            der.next()
                                .write_sequence(|der| asn1::bytes(der.next(), *tag, name));
                        }
                    });
                });
        }
    });
    Ok(Some(Extension::new(asn1::NAME_CONSTRAINTS, true, value)))
}

impl Subtrees<'_> {
    /// A wildcard or a URL in the place of a domain matches no name, so it would exclude nothing.
    fn check_exclusions(self) -> Result<(), Failure> {
        for (field, values) in [
            ("dns_domains", self.dns_domains),
            ("email_addresses", self.email_addresses),
            ("uri_domains", self.uri_domains),
        ] {
            if let Some(value) = values.iter().find(|value| value.contains(['*', '/', ':'])) {
                return Err(Failure::BadRequest(format!(
                    "invalid excluded_{field} value {value:?}: a name constraint cannot contain a wildcard, scheme or port; use example.com, or .example.com for its subdomains only"
                )));
            }
        }
        Ok(())
    }

    /// The tag and content of each `GeneralName`.
    fn general_names(self, prefix: &str) -> Result<Vec<(u64, Vec<u8>)>, Failure> {
        type Encode = fn(&str) -> Option<Vec<u8>>;
        let domain = "a domain in ASCII, such as example.com or .example.com";
        let fields: [(_, _, _, Encode, _); 4] = [
            ("dns_domains", self.dns_domains, 2, domain_bytes, domain),
            (
                "ip_ranges",
                self.ip_ranges,
                7,
                range_bytes,
                "a CIDR range, such as 10.0.0.0/8",
            ),
            (
                "email_addresses",
                self.email_addresses,
                1,
                email_bytes,
                "an email address or a domain",
            ),
            ("uri_domains", self.uri_domains, 6, uri_domain_bytes, domain),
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

/// An empty domain matches every name.
fn domain_bytes(text: &str) -> Option<Vec<u8>> {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    let domain = text.strip_prefix('.').unwrap_or(text);
    (domain.is_empty() || domain.split('.').all(is_label)).then(|| text.into())
}

fn range_bytes(text: &str) -> Option<Vec<u8>> {
    Some(match text.parse().ok()? {
        IpNet::V4(range) => [range.network().octets(), range.netmask().octets()].concat(),
        IpNet::V6(range) => [range.network().octets(), range.netmask().octets()].concat(),
    })
}

fn email_bytes(text: &str) -> Option<Vec<u8>> {
    match text.split_once('@') {
        Some((local, host)) => {
            (!local.is_empty() && local.is_ascii() && is_host(host)).then(|| text.into())
        }
        None => domain_bytes(text),
    }
}

fn uri_domain_bytes(text: &str) -> Option<Vec<u8>> {
    domain_bytes(text).filter(|_| text.parse::<IpAddr>().is_err())
}

/// Rejects a new certificate whose names violate the constraints on every path from its issuer, the first of `chain`, upwards.
pub(crate) fn check(
    chain: &[Vec<u8>],
    subject: &[u8],
    extensions: &[Extension],
) -> Result<(), Failure> {
    let chain = chain.iter().map(|der| x509::certificate(der));
    let chain = chain.collect::<Result<Vec<_>, _>>()?;
    if chain
        .iter()
        .all(|ca| matches!(ca.name_constraints(), Ok(None)))
    {
        return Ok(());
    }
    let names = names_in(subject, extensions)?;
    let mut violation = None;
    let (mut pending, mut seen) = (Vec::from_iter(chain.first()), vec![0]);
    while let Some(ca) = pending.pop() {
        if let Err(why) = check_ca(ca, &names) {
            violation.get_or_insert(why);
            continue;
        }
        let parents = chain.iter().enumerate();
        let parents: Vec<_> = parents
            .filter(|(_, parent)| x509::is_signed_by(ca, parent))
            .collect();
        if parents.is_empty() || x509::is_signed_by(ca, ca) {
            return Ok(());
        }
        for (at, parent) in parents {
            if !seen.contains(&at) {
                seen.push(at);
                pending.push(parent);
            }
        }
    }
    violation.map_or(Ok(()), |why| {
        Err(Failure::BadRequest(format!(
            "the name constraints of the CA chain forbid this name: {why}"
        )))
    })
}

/// The names to which relying parties apply constraints.
fn names_in(subject: &[u8], extensions: &[Extension]) -> Result<AltNames, Failure> {
    let malformed = || Failure::bad("the subject or its alternative names are malformed");
    let find = |id| extensions.iter().find(|one| x509::is(&one.id, id));
    let mut names = AltNames::default();
    if let Some(extension) = find(asn1::ALT_NAMES) {
        let (_, parsed) = <_>::from_der(&extension.value).map_err(|_| malformed())?;
        names = x509::alt_names([&ParsedExtension::SubjectAlternativeName(parsed)])?;
    }
    let (_, subject) = X509Name::from_der(subject).map_err(|_| malformed())?;
    names
        .emails
        .extend(x509::parts(&subject, asn1::EMAIL_ADDRESS));
    let is_leaf = find(asn1::BASIC_CONSTRAINTS)
        .is_none_or(|one| one.value == asn1::basic_constraints(None).value);
    if is_leaf && names.dns.is_empty() {
        // Clients such as OpenSSL then take the common name for the host name.
        names.dns = x509::parts(&subject, asn1::COMMON_NAME);
        names
            .dns
            .retain(|name| name.contains('.') && is_host(name) && name.parse::<IpAddr>().is_err());
    }
    Ok(names)
}

fn check_ca(ca: &X509Certificate<'_>, names: &AltNames) -> Result<(), String> {
    let constraints = ca.name_constraints();
    let Some(constraints) = constraints.map_err(|_| "its name constraints are malformed")? else {
        return Ok(());
    };
    let dns = names.dns.iter().map(|name| Name::Dns(name));
    let emails = names.emails.iter().map(|name| Name::Email(name));
    let uris = names.uris.iter().map(|name| Name::Uri(name));
    let ips = names.ips.iter().map(|ip| Name::Ip(ip.to_canonical()));
    let mut all = dns.chain(emails).chain(uris).chain(ips);
    all.try_for_each(|name| name.check(constraints.value))
}

#[derive(Clone, Copy)]
enum Name<'a> {
    Dns(&'a str),
    Email(&'a str),
    Uri(&'a str),
    Ip(IpAddr),
}

/// How a name relates to a subtree of its own type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Relation {
    Inside,
    Outside,
    /// A wildcard that covers a part of the subtree, or a name without a domain to compare. It satisfies no constraint.
    Ambiguous,
}

impl Name<'_> {
    fn check(self, constraints: &NameConstraints<'_>) -> Result<(), String> {
        let relations = |subtrees: &Option<Vec<GeneralSubtree<'_>>>| -> Vec<Relation> {
            let subtrees = subtrees.iter().flatten();
            subtrees
                .filter_map(|subtree| self.relation_to(&subtree.base))
                .collect()
        };
        let permitted = relations(&constraints.permitted_subtrees);
        let excluded = relations(&constraints.excluded_subtrees);
        let why = if excluded.iter().any(|one| *one != Relation::Outside) {
            "is excluded by a name constraint"
        } else if !permitted.is_empty() && !permitted.contains(&Relation::Inside) {
            "is not permitted by any name constraint"
        } else {
            return Ok(());
        };
        Err(match self {
            Self::Dns(name) => format!("DNS name {name:?} {why}"),
            Self::Email(name) => format!("email address {name:?} {why}"),
            Self::Uri(name) => format!("URI {name:?} {why}"),
            Self::Ip(ip) => format!("IP address \"{ip}\" {why}"),
        })
    }

    /// `None`: the subtree is of another type.
    fn relation_to(self, base: &GeneralName<'_>) -> Option<Relation> {
        let is_inside = match (self, base) {
            (Self::Dns(name), GeneralName::DNSName(domain)) => {
                let is_inside = is_in_domain(name, domain);
                (is_inside || !wildcard_covers(name, domain)).then_some(is_inside)
            }
            (Self::Email(address), GeneralName::RFC822Name(constraint)) => address
                .trim_end_matches('.')
                .rsplit_once('@')
                .map(|(local, host)| match constraint.rsplit_once('@') {
                    Some((only, domain)) => local == only && host.eq_ignore_ascii_case(domain),
                    None => is_in_domain(host, constraint),
                }),
            (Self::Uri(uri), GeneralName::URI(domain)) => {
                let host =
                    uri_host(uri).filter(|host| is_host(host) && host.parse::<IpAddr>().is_err());
                host.map(|host| is_in_domain(host, domain))
            }
            (Self::Ip(ip), GeneralName::IPAddress(range)) => Some(match ip {
                IpAddr::V4(ip) => is_in_range(&ip.octets(), range),
                IpAddr::V6(ip) => is_in_range(&ip.octets(), range),
            }),
            _ => return None,
        };
        Some(match is_inside {
            Some(true) => Relation::Inside,
            Some(false) => Relation::Outside,
            None => Relation::Ambiguous,
        })
    }
}

/// `example.com` matches itself and its subdomains, `.example.com` only the subdomains.
fn is_in_domain(name: &str, domain: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let Some(front) = name.strip_suffix(&domain.to_ascii_lowercase()) else {
        return false;
    };
    domain.is_empty() || domain.starts_with('.') || front.is_empty() || front.ends_with('.')
}

/// Whether a wildcard `name` is valid for the host `domain`.
fn wildcard_covers(name: &str, domain: &str) -> bool {
    let [name, domain] = [name, domain].map(|text| text.trim_end_matches('.').to_ascii_lowercase());
    name.split_once('.')
        .zip(domain.split_once('.'))
        .is_some_and(|((pattern, parent), (label, other))| {
            !label.is_empty() && parent == other && strongroom_kit::glob::matches(pattern, label)
        })
}

/// `range` is an address followed by its mask.
fn is_in_range(ip: &[u8], range: &[u8]) -> bool {
    let (network, mask) = range.split_at(range.len() / 2);
    let mut bytes = ip.iter().zip(network).zip(mask);
    ip.len() == network.len() && bytes.all(|((ip, network), mask)| ip & mask == network & mask)
}
