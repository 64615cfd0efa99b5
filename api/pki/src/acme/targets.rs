//! Decides which addresses challenge validation may connect to. An unauthenticated client chooses
//! them, by its DNS records and redirects.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use strongroom_kit::{Cx, Failure, addresses::parse_cidr, store::empty_value};

use super::settings::AcmeConfig;

/// Loopback, link-local, multicast and broadcast addresses, and cloud metadata services.
const LOCAL_NETWORKS: [&str; 13] = [
    "0.0.0.0/8",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "224.0.0.0/4",
    "255.255.255.255",
    // Loopback, and the deprecated IPv4-compatible addresses.
    "::/96",
    "fe80::/10",
    "ff00::/8",
    // Cloud metadata services outside the link-local ranges: Alibaba, Azure, Oracle, AWS, Google.
    "100.100.100.200",
    "168.63.129.16",
    "192.0.0.192",
    "fd00:ec2::/32",
    "fd20:ce::254",
];

/// The storage path whose presence means [`LocalNetworkPolicy::OnlyIfPermitted`]. Version 0.2.0
/// never reads it, so it is written at every feature level.
fn marker_path() -> String {
    "acme-refuses-local".to_owned()
}

/// How a mount treats addresses in [`LOCAL_NETWORKS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalNetworkPolicy {
    /// They are treated like any other address, because ACME was configured by version 0.2.0 or
    /// earlier.
    Allowed,
    /// They must be in `challenge_permitted_ip_ranges`.
    OnlyIfPermitted,
}

impl LocalNetworkPolicy {
    pub(super) async fn load(cx: Cx<'_>) -> Result<Self, Failure> {
        Ok(if cx.store.exists(&marker_path(), false).await? {
            Self::OnlyIfPermitted
        } else {
            Self::Allowed
        })
    }

    /// Selects [`Self::OnlyIfPermitted`] if ACME has never been configured. Must be called before
    /// the settings are stored.
    pub(super) async fn restrict_on_first_acme_config(cx: Cx<'_>) -> Result<(), Failure> {
        if !cx.store.contains::<AcmeConfig>("").await? {
            cx.store.write(marker_path(), Some(empty_value()), false);
        }
        Ok(())
    }
}

/// The addresses that a mount allows challenge validation to connect to.
pub(super) struct ChallengeTargetPolicy {
    /// `challenge_permitted_ip_ranges`. Empty permits all, subject to `local_policy`.
    permitted: Vec<IpNet>,
    /// `challenge_excluded_ip_ranges`, which take precedence.
    excluded: Vec<IpNet>,
    local_policy: LocalNetworkPolicy,
}

impl ChallengeTargetPolicy {
    pub(super) fn new(config: &AcmeConfig, local_policy: LocalNetworkPolicy) -> Self {
        let parse_ranges = |texts: &[String]| {
            texts
                .iter()
                .filter_map(|range| parse_cidr(range.trim()))
                .collect()
        };
        Self {
            permitted: parse_ranges(&config.challenge_permitted_ip_ranges),
            excluded: parse_ranges(&config.challenge_excluded_ip_ranges),
            local_policy,
        }
    }

    pub(super) fn allows(&self, address: IpAddr) -> bool {
        let target = effective_destination(address);
        let is_in = |ranges: &[IpNet]| {
            let mut ranges = ranges.iter();
            ranges.any(|range| range.contains(&address) || range.contains(&target))
        };
        // The unspecified address connects to this machine.
        if target.is_unspecified() || is_in(&self.excluded) {
            return false;
        }
        let mut local_networks = LOCAL_NETWORKS.into_iter().filter_map(parse_cidr);
        if self.local_policy == LocalNetworkPolicy::OnlyIfPermitted
            && local_networks.any(|range| range.contains(&target))
        {
            // An IPv6 range does not permit the IPv4 addresses that can be embedded in it.
            return self.permitted.iter().any(|range| range.contains(&target));
        }
        self.permitted.is_empty() || is_in(&self.permitted)
    }
}

/// The address that a connection reaches: IPv4-mapped and NAT64 (RFC 6052) addresses lead to the
/// embedded IPv4 address.
fn effective_destination(address: IpAddr) -> IpAddr {
    if let IpAddr::V6(address) = address
        && let [0, 0x64, 0xff, 0x9b, 0, 0, 0, 0, 0, 0, 0, 0, ipv4 @ ..] = address.octets()
    {
        return Ipv4Addr::from(ipv4).into();
    }
    address.to_canonical()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(
        local_networks: LocalNetworkPolicy,
        permitted: &str,
        excluded: &str,
        address: &str,
    ) -> bool {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let settings = AcmeConfig {
            challenge_permitted_ip_ranges: list(permitted),
            challenge_excluded_ip_ranges: list(excluded),
            ..AcmeConfig::default()
        };
        ChallengeTargetPolicy::new(&settings, local_networks).allows(address.parse().unwrap())
    }

    #[test]
    fn local_addresses_are_refused_by_default_on_new_mounts_only() {
        assert!(
            LOCAL_NETWORKS
                .iter()
                .all(|range| parse_cidr(range).is_some())
        );
        let local = "127.0.0.1 127.9.9.9 ::1 ::ffff:127.0.0.1 ::127.0.0.1 0.0.0.1 169.254.1.1 ::ffff:169.254.1.1 64:ff9b::169.254.1.1 \
                     fe80::1 224.0.0.1 ff02::1 255.255.255.255 fd00:ec2::1";
        for address in local.split_whitespace() {
            assert!(
                !allows(LocalNetworkPolicy::OnlyIfPermitted, "", "", address),
                "{address}"
            );
            assert!(
                allows(LocalNetworkPolicy::Allowed, "", "", address),
                "{address}"
            );
        }
        for address in [
            "10.0.0.1",
            "192.0.2.1",
            "::ffff:192.0.2.1",
            "2001:db8::1",
            "fd12::1",
        ] {
            assert!(
                allows(LocalNetworkPolicy::OnlyIfPermitted, "", "", address),
                "{address}"
            );
        }
    }

    #[test]
    fn a_local_address_must_be_permitted_and_not_excluded() {
        for (permitted, excluded, address, want) in [
            ("127.0.0.0/8", "", "127.0.0.1", true),
            ("127.0.0.1", "", "::ffff:127.0.0.1", true),
            ("127.0.0.1", "", "::1", false),
            ("127.0.0.1", "", "192.0.2.1", false),
            ("::/0", "", "::ffff:127.0.0.1", false),
            ("127.0.0.0/8", "127.0.0.1", "::ffff:127.0.0.1", false),
            ("0.0.0.0/0", "", "0.0.0.0", false),
        ] {
            let got = allows(
                LocalNetworkPolicy::OnlyIfPermitted,
                permitted,
                excluded,
                address,
            );
            assert_eq!(got, want, "{permitted}; {excluded}; {address}");
        }
    }
}
