//! Parses and matches bound CIDRs. Clients write them as blocks, such as `10.0.0.0/8`, or as single
//! IP addresses.

use std::net::IpAddr;

use ipnet::IpNet;

use super::Failure;
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::addresses::*;

/// Parses a CIDR block or a single IP address.
#[must_use]
pub fn parse_cidr(text: &str) -> Option<IpNet> {
    let address = || text.parse::<IpAddr>().ok().map(IpNet::from);
    text.parse().ok().or_else(address)
}

/// Formats a CIDR block as Vault does: a single address has no prefix length.
#[must_use]
pub fn format_cidr(cidr: &IpNet) -> String {
    if cidr.prefix_len() == cidr.max_prefix_len() {
        cidr.addr().to_string()
    } else {
        cidr.to_string()
    }
}

/// Rewrites `cidrs` in Vault's format, so that a client that compares the stored state with its
/// desired state sees no difference. Invalid entries are left unchanged.
pub fn normalize(cidrs: &mut [String]) {
    for text in cidrs {
        if let Some(cidr) = parse_cidr(text) {
            *text = format_cidr(&cidr);
        }
    }
}

/// Returns a 400 that names `field` if any of `cidrs` is neither a CIDR block nor an IP address.
pub fn check(field: &str, cidrs: &[String]) -> Result<(), Failure> {
    if cidrs.iter().all(|text| parse_cidr(text).is_some()) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "{field}: expected IP addresses or CIDR blocks such as 10.0.0.0/8"
    )))
}

/// Whether `client` is in one of `cidrs`. An empty list allows every client.
#[must_use]
pub fn allows(cidrs: &[String], client: IpAddr) -> bool {
    let client = client.to_canonical();
    let contains = |text: &String| parse_cidr(text).is_some_and(|cidr| cidr.contains(&client));
    cidrs.is_empty() || cidrs.iter().any(contains)
}

/// Whether each of `cidrs` is contained in one of `allowed`. An empty `allowed` permits everything.
/// An empty `cidrs` also passes, although [`allows`] treats it as unrestricted.
#[must_use]
pub fn is_subset(cidrs: &[String], allowed: &[String]) -> bool {
    let contains =
        |outer: &String, inner| parse_cidr(outer).is_some_and(|outer| outer.contains(&inner));
    let is_contained = |text: &String| {
        parse_cidr(text).is_some_and(|inner| allowed.iter().any(|outer| contains(outer, inner)))
    };
    allowed.is_empty() || cidrs.iter().all(is_contained)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn single_addresses_are_normalized_without_a_prefix_length() {
        let mut cidrs = texts("127.0.0.1/32 10.1.2.3/8 ::1/128 1.2.3.4 0::/0 nonsense");
        normalize(&mut cidrs);
        assert_eq!(
            cidrs,
            texts("127.0.0.1 10.1.2.3/8 ::1 1.2.3.4 ::/0 nonsense")
        );
    }

    #[test]
    fn only_clients_in_a_bound_cidr_are_allowed() {
        for (cidrs, client, want) in [
            ("", "9.9.9.9", true),
            ("10.1.2.3/8", "10.9.9.9", true),
            ("10.1.2.3/8", "::ffff:10.9.9.9", true),
            ("10.0.0.0/8 9.9.9.9", "9.9.9.9", true),
            ("10.0.0.0/8 9.9.9.9", "9.9.9.8", false),
            ("::1/128", "::1", true),
            ("::/0", "9.9.9.9", false),
            ("nonsense", "9.9.9.9", false),
        ] {
            let admitted = allows(&texts(cidrs), client.parse().unwrap());
            assert_eq!(admitted, want, "{client} in {cidrs:?}");
        }
    }

    #[test]
    fn is_subset_requires_each_cidr_to_be_inside_an_allowed_one() {
        for (cidrs, allowed, want) in [
            ("1.1.1.1 ::1", "", true),
            ("", "10.0.0.0/8", true),
            ("10.1.0.0/16 9.9.9.9", "10.0.0.0/8 9.9.9.9/32", true),
            ("10.0.0.0/8", "10.1.0.0/16", false),
            ("10.1.0.0/16 9.9.9.9", "10.0.0.0/8", false),
            ("10.1.0.0/16", "nonsense", false),
        ] {
            assert_eq!(
                is_subset(&texts(cidrs), &texts(allowed)),
                want,
                "{cidrs:?} in {allowed:?}"
            );
        }
    }
}
