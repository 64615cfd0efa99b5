//! The functions of address templates: sources, filters, sorting and output.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use regex::Regex;
use strongroom_kit::addresses;

use super::{
    interfaces::{self, InterfaceAddress},
    ranges,
};

/// An argument or result of a template function. Numbers are represented as text.
pub(super) enum SockaddrValue {
    Text(String),
    Addresses(Vec<InterfaceAddress>),
}

/// Calls a template function. It is a pipeline function if its last argument is an address list,
/// and a source function otherwise.
pub(super) fn call(
    function: &str,
    mut arguments: Vec<SockaddrValue>,
    host_addresses: &[InterfaceAddress],
) -> Result<SockaddrValue, String> {
    let input = arguments.pop_if(|last| matches!(last, SockaddrValue::Addresses(_)));
    let text_arguments = arguments.iter().map(|argument| match argument {
        SockaddrValue::Text(text) => Ok(text.as_str()),
        SockaddrValue::Addresses(_) => Err(unsupported_function(function)),
    });
    let text_arguments = text_arguments.collect::<Result<Vec<_>, _>>()?;
    match input {
        Some(SockaddrValue::Addresses(input)) => {
            call_pipeline_function(function, &text_arguments, input)
        }
        Some(SockaddrValue::Text(_)) | None => {
            call_source_function(function, &text_arguments, host_addresses.to_vec())
        }
    }
}

fn unsupported_function(function: &str) -> String {
    format!("{function} is not a supported function, or has the wrong arguments")
}

fn call_source_function(
    function: &str,
    arguments: &[&str],
    mut list: Vec<InterfaceAddress>,
) -> Result<SockaddrValue, String> {
    let is_forwardable = |address: &InterfaceAddress| ranges::is_forwardable(&address.net);
    let order = match (function, arguments) {
        ("GetAllInterfaces", []) => return Ok(SockaddrValue::Addresses(list)),
        ("GetDefaultInterfaces", []) => {
            list.retain(|address| address.has_default_route);
            return Ok(SockaddrValue::Addresses(list));
        }
        ("GetPrivateInterfaces" | "GetPrivateIP" | "GetPublicInterfaces" | "GetPublicIP", []) => {
            list.retain(|address| is_forwardable(address) && address.flags & interfaces::UP != 0);
            "default,type,size"
        }
        ("GetPrivateIPs" | "GetPublicIPs", []) | ("GetInterfaceIP", [_]) => {
            list.retain(is_forwardable);
            "type,size"
        }
        ("GetInterfaceIPs", [_]) => "type,size",
        _ => return Err(unsupported_function(function)),
    };

    let selected = match arguments {
        [name] => filter(list, "name", name, FilterMode::Include)?,
        _ if function.starts_with("GetPrivate") => {
            filter(list, "rfc", "6890", FilterMode::Include)?
        }
        _ => filter(list, "rfc", "6890", FilterMode::Exclude)?,
    };
    let list = sorted(selected, order)?;

    if function.ends_with("IP") {
        call_pipeline_function("attr", &["address"], list)
    } else if function.ends_with("IPs") {
        call_pipeline_function("join", &["address", " "], list)
    } else {
        Ok(SockaddrValue::Addresses(list))
    }
}

fn call_pipeline_function(
    function: &str,
    arguments: &[&str],
    mut list: Vec<InterfaceAddress>,
) -> Result<SockaddrValue, String> {
    Ok(SockaddrValue::Addresses(match (function, arguments) {
        ("attr", [name]) => {
            let first = list.first().map(|first| attribute(first, name));
            return Ok(SockaddrValue::Text(first.transpose()?.unwrap_or_default()));
        }
        ("join", [name, separator]) => {
            let values = list.iter().map(|address| attribute(address, name));
            let values = values.collect::<Result<Vec<_>, _>>()?;
            return Ok(SockaddrValue::Text(values.join(separator)));
        }
        ("include", [selector, included]) => filter(list, selector, included, FilterMode::Include)?,
        ("exclude", [selector, excluded]) => filter(list, selector, excluded, FilterMode::Exclude)?,
        ("sort", [order]) => sorted(list, order)?,
        ("limit", [count]) => list.into_iter().take(parse_number(count)?).collect(),
        ("offset", [offset]) => {
            let offset: isize = parse_number(offset)?;
            let from = if offset < 0 { list.len() } else { 0 };
            let rest = from
                .checked_add_signed(offset)
                .and_then(|start| list.get(start..));
            rest.ok_or("offset is beyond the last address")?.to_vec()
        }
        ("unique", [name]) if name.eq_ignore_ascii_case("name") => {
            list.dedup_by(|a, b| a.name == b.name);
            list
        }
        ("unique", [name]) if name.eq_ignore_ascii_case("address") => {
            list.dedup_by_key(|address| address.net);
            list
        }
        ("math", [operation, operand]) => {
            for address in &mut list {
                address.net = math(address.net, operation, parse_number(operand)?)?;
            }
            list
        }
        _ => return Err(unsupported_function(function)),
    }))
}

fn parse_number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| format!("{text:?} is not a valid number here"))
}

fn attribute(address: &InterfaceAddress, name: &str) -> Result<String, String> {
    let net = &address.net;
    Ok(match name.to_ascii_lowercase().as_str() {
        "address" | "host" => net.addr().to_string(),
        "string" => addresses::format_cidr(net),
        "name" => address.name.clone(),
        "network" => net.network().to_string(),
        "netmask" => net.netmask().to_string(),
        "broadcast" => net.broadcast().to_string(),
        "mask_bits" => net.prefix_len().to_string(),
        _ => return Err(format!("the attribute {name:?} is not supported")),
    })
}

#[derive(Clone, Copy)]
enum FilterMode {
    Include,
    Exclude,
}

/// Includes or excludes the addresses that match `selector` with `parameter`.
fn filter(
    list: Vec<InterfaceAddress>,
    selector: &str,
    parameter: &str,
    mode: FilterMode,
) -> Result<Vec<InterfaceAddress>, String> {
    let selector = selector.to_ascii_lowercase();
    let regex = if matches!(selector.as_str(), "name" | "address") {
        let regex = Regex::new(parameter)
            .map_err(|_| format!("{parameter:?} is not a valid regular expression"))?;
        Some(regex)
    } else {
        None
    };

    let mut selected = Vec::new();
    for address in list {
        let is_match = match (selector.as_str(), &regex) {
            ("name", Some(regex)) => regex.is_match(&address.name),
            (_, Some(regex)) => regex.is_match(&addresses::format_cidr(&address.net)),
            ("flag" | "flags", None) => has_flags(&address, parameter)?,
            (_, None) => parameter.split('|').try_fold(false, |any, alternative| {
                matches_selector(&address.net, &selector, alternative)
                    .map(|is_match| any || is_match)
            })?,
        };
        let is_selected = match mode {
            FilterMode::Include => is_match,
            FilterMode::Exclude => !is_match,
        };
        if is_selected {
            selected.push(address);
        }
    }
    Ok(selected)
}

fn matches_selector(net: &IpNet, selector: &str, parameter: &str) -> Result<bool, String> {
    match (selector, parameter.to_ascii_lowercase().as_str()) {
        ("network", block) => addresses::parse_cidr(block)
            .map(|block| block.contains(net))
            .ok_or_else(|| format!("{parameter:?} is not a network such as 10.0.0.0/8")),
        ("rfc" | "rfcs", rfc) => ranges::is_in_rfc(rfc, net),
        ("size", bits) => Ok(net.prefix_len() == parse_number::<u8>(bits)?),
        ("type", "ip") => Ok(true),
        ("type", "ipv4") => Ok(net.addr().is_ipv4()),
        ("type", "ipv6") => Ok(net.addr().is_ipv6()),
        ("type", "unix") => Ok(false),
        _ => Err(format!(
            "the selector {selector:?} {parameter:?} is not supported"
        )),
    }
}

/// As in go-sockaddr: the interface has all of the named flags, or the address has one of the named
/// properties.
fn has_flags(address: &InterfaceAddress, names: &str) -> Result<bool, String> {
    let ip = address.net.addr();
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let is_special = ip.is_loopback() || ip.is_multicast() || ip.is_unspecified() || is_link_local;

    let mut flags = 0;
    let mut has_property = false;
    for name in names.to_ascii_lowercase().split('|') {
        match name {
            "up" => flags |= interfaces::UP,
            "broadcast" => flags |= interfaces::BROADCAST,
            "loopback" => flags |= interfaces::LOOPBACK,
            "multicast" => flags |= interfaces::MULTICAST,
            "point-to-point" => flags |= interfaces::POINT_TO_POINT,
            "down" => has_property |= address.flags & interfaces::UP == 0,
            "forwardable" => has_property |= ranges::is_forwardable(&address.net),
            "global unicast" => has_property |= !is_special,
            "link-local unicast" => has_property |= is_link_local,
            "unspecified" => has_property |= ip.is_unspecified(),
            // No interface lists a multicast group among its addresses.
            "interface-local multicast" | "link-local multicast" => {}
            _ => return Err(format!("the flag {name:?} is not supported")),
        }
    }
    Ok(has_property || (flags != 0 && address.flags & flags == flags))
}

/// Sorts by the comma-separated keys in `order`. A leading `-` reverses a key.
fn sorted(mut list: Vec<InterfaceAddress>, order: &str) -> Result<Vec<InterfaceAddress>, String> {
    // Apply stable sorts, starting with the least significant key.
    for key in order.to_ascii_lowercase().rsplit(',').map(str::trim) {
        let compare: fn(&InterfaceAddress, &InterfaceAddress) -> std::cmp::Ordering =
            match key.trim_start_matches(['+', '-']) {
                "address" => |a, b| a.net.addr().cmp(&b.net.addr()),
                "default" => |a, b| b.has_default_route.cmp(&a.has_default_route),
                "name" => |a, b| a.name.cmp(&b.name),
                "private" => |a, b| ranges::is_private(&b.net).cmp(&ranges::is_private(&a.net)),
                "size" => |a, b| a.net.prefix_len().cmp(&b.net.prefix_len()),
                "type" => |a, b| a.net.addr().is_ipv6().cmp(&b.net.addr().is_ipv6()),
                // Interface addresses have no port.
                "port" => continue,
                _ => return Err(format!("sorting by {key:?} is not supported")),
            };
        if key.starts_with('-') {
            list.sort_by(|a, b| compare(b, a));
        } else {
            list.sort_by(compare);
        }
    }
    Ok(list)
}

/// The `math` function. `address` adds `operand` to the address. `network` counts from the
/// network's first address, or back from its end if `operand` is negative.
fn math(net: IpNet, operation: &str, operand: i128) -> Result<IpNet, String> {
    let to_integer = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let result = match operation.to_ascii_lowercase().as_str() {
        "address" => to_integer(net.addr()).wrapping_add_signed(operand),
        "network" => {
            to_integer(net.network()) | (operand.cast_unsigned() & to_integer(net.hostmask()))
        }
        _ => return Err(format!("math {operation:?} is not supported")),
    };
    let ip = match net {
        // Wraps around, as in go-sockaddr.
        IpNet::V4(_) => IpAddr::V4(Ipv4Addr::from_bits(result as u32)),
        IpNet::V6(_) => IpAddr::V6(Ipv6Addr::from_bits(result)),
    };
    IpNet::new(ip, net.prefix_len()).map_err(|error| error.to_string())
}
