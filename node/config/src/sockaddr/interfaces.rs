//! Lists the addresses of this host's network interfaces. IPv6 link-local addresses are omitted,
//! because they cannot be used without a zone.

use std::{fs, io};

use if_addrs::{IfAddr, Interface};
use ipnet::IpNet;

// Interface flags. Source: netdevice(7).
pub(super) const UP: u32 = 0x1;
pub(super) const BROADCAST: u32 = 0x2;
pub(super) const LOOPBACK: u32 = 0x8;
pub(super) const POINT_TO_POINT: u32 = 0x10;
pub(super) const MULTICAST: u32 = 0x1000;

/// One address of one interface.
#[derive(Clone, Debug)]
pub(super) struct InterfaceAddress {
    /// The interface's name.
    pub(super) name: String,
    /// The address, with the prefix length of its network.
    pub(super) net: IpNet,
    pub(super) flags: u32,
    /// Whether the default route uses this interface.
    pub(super) has_default_route: bool,
}

/// Lists the addresses in order of interface index, as Go does.
pub(super) fn list_addresses() -> io::Result<Vec<InterfaceAddress>> {
    let mut interfaces = if_addrs::get_if_addrs()?;
    interfaces.sort_by_key(|interface| interface.index);
    // Not /proc/net, which systemd's `ProcSubset=pid` hides.
    let routes = fs::read_to_string("/proc/self/net/route").unwrap_or_default();
    let default = default_interface(&routes);
    let addresses = interfaces.iter().filter_map(|interface| {
        let prefix_len = match &interface.addr {
            IfAddr::V4(address) => address.prefixlen,
            IfAddr::V6(address) => address.prefixlen,
        };
        // `eth0:1` is a label of an address of `eth0`.
        let name = interface.name.split(':').next()?;
        Some(InterfaceAddress {
            name: name.to_owned(),
            net: IpNet::new(interface.ip(), prefix_len).ok()?,
            flags: read_sysfs_flags(name).unwrap_or_else(|| flags_without_sysfs(interface)),
            has_default_route: default == Some(name),
        })
    });
    Ok(addresses.collect())
}

fn read_sysfs_flags(name: &str) -> Option<u32> {
    let text = fs::read_to_string(format!("/sys/class/net/{name}/flags")).ok()?;
    u32::from_str_radix(text.trim().strip_prefix("0x")?, 16).ok()
}

fn flags_without_sysfs(interface: &Interface) -> u32 {
    let candidates = [
        (interface.is_oper_up(), UP),
        (interface.is_loopback(), LOOPBACK),
        (interface.is_p2p(), POINT_TO_POINT),
    ];
    let set = candidates.into_iter().filter(|(is_set, _)| *is_set);
    set.map(|(_, flag)| flag).sum()
}

/// The interface of the IPv4 default route with the lowest metric.
pub(super) fn default_interface(routes: &str) -> Option<&str> {
    let defaults =
        routes.lines().filter_map(
            |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
                [name, "00000000", _, _, _, _, metric, "00000000", ..] => {
                    Some((metric.parse::<u32>().ok()?, name))
                }
                _ => None,
            },
        );
    let (_, name) = defaults.min_by_key(|(metric, _)| *metric)?;
    Some(name)
}
