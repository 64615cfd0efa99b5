//! The special-purpose address blocks that templates select by.

use ipnet::IpNet;

/// RFC 6890's blocks that routers do not forward.
const NOT_FORWARDABLE: &str = "0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 192.0.0.0/24 192.0.2.0/24 \
    198.51.100.0/24 203.0.113.0/24 240.0.0.0/4 ::1/128 ::/128 ::ffff:0:0/96 2001:db8::/32 \
    2001:10::/28 fe80::/10";
/// RFC 6890's remaining blocks.
const FORWARDABLE: &str = "10.0.0.0/8 100.64.0.0/10 172.16.0.0/12 192.88.99.0/24 192.168.0.0/16 \
    198.18.0.0/15 64:ff9b::/96 100::/64 2001::/23 2002::/16 fc00::/7";

pub(super) fn is_forwardable(net: &IpNet) -> bool {
    !is_in_blocks(NOT_FORWARDABLE, net)
}

/// Whether RFC 6890 lists `net`, which is go-sockaddr's definition of private.
pub(super) fn is_private(net: &IpNet) -> bool {
    is_in_blocks(FORWARDABLE, net) || is_in_blocks(NOT_FORWARDABLE, net)
}

/// Whether the RFC with this number reserves `net`.
pub(super) fn is_in_rfc(number: &str, net: &IpNet) -> Result<bool, String> {
    let blocks = match number {
        "6890" => return Ok(is_private(net)),
        "1122" => "0.0.0.0/8 127.0.0.0/8",
        "1918" => "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16",
        "2544" => "198.18.0.0/15",
        "3849" => "2001:db8::/32",
        "3927" => "169.254.0.0/16",
        "4193" => "fc00::/7",
        "5737" => "192.0.2.0/24 198.51.100.0/24 203.0.113.0/24",
        "6598" => "100.64.0.0/10",
        _ => {
            return Err(format!(
                "RFC {number:?} is not supported; select by \"network\""
            ));
        }
    };
    Ok(is_in_blocks(blocks, net))
}

fn is_in_blocks(blocks: &str, net: &IpNet) -> bool {
    let mut blocks = blocks.split_whitespace().flat_map(str::parse::<IpNet>);
    blocks.any(|block| block.contains(net))
}
