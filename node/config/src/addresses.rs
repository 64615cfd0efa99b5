//! Parses the addresses that a node binds and advertises.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use super::sockaddr;

/// Expands the address templates in `text` and parses the result. A parse error includes the
/// expansion.
pub(super) fn expand_and_parse<T>(
    text: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, String> {
    let expansion = sockaddr::expand(text)?;
    parse(&expansion).map_err(|reason| {
        if expansion == text {
            reason
        } else {
            format!("{reason}; its template evaluates to {expansion:?}")
        }
    })
}

/// Returns the `scheme://host:port` part of a URL.
pub fn without_path(url: &str) -> &str {
    let third_slash = url.match_indices('/').nth(2);
    third_slash
        .and_then(|(index, _)| url.get(..index))
        .unwrap_or(url)
}

/// Parses `host:port`, `[v6]:port`, or `:port` for all interfaces.
pub(super) fn parse_bind_address(text: &str) -> Result<SocketAddr, String> {
    if let Some(port) = text.strip_prefix(':') {
        let port = parse_port(port).ok_or("has no valid port")?;
        return Ok(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port));
    }
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok(address);
    }
    let (host, port) = split_host_port(text)?;
    // A host name, usually "localhost", is resolved only once, here.
    (host, port)
        .to_socket_addrs()
        .ok()
        .and_then(|mut resolved| resolved.next())
        .ok_or_else(|| "does not resolve to an address".to_owned())
}

/// Splits `host:port`. The port is required, and an IPv6 address must be in brackets.
pub(super) fn split_host_port(text: &str) -> Result<(&str, u16), String> {
    let (host, port) = text
        .rsplit_once(':')
        .ok_or("must be host:port; the port is missing")?;
    if host.is_empty() || (host.contains(':') && !(host.starts_with('[') && host.ends_with(']'))) {
        return Err("must be host:port, with an IPv6 address in brackets".to_owned());
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._[]:%".contains(c);
    if !host.chars().all(is_allowed) {
        return Err("must be host:port; the host name is not valid".to_owned());
    }
    let port = parse_port(port).ok_or("must be host:port; the port is not valid")?;
    Ok((host, port))
}

fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0)
}

/// A URL that a node advertises.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NodeUrl {
    pub(super) scheme: String,
    pub(super) host: String,
    pub(super) port: u16,
    /// Empty, or with a leading slash and no trailing one.
    pub(super) path: String,
}

impl std::fmt::Display for NodeUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{}://{}:{}{}",
            self.scheme, self.host, self.port, self.path
        )
    }
}

impl NodeUrl {
    /// Parses `http://` or `https://`, followed by a host, an optional port and an optional path.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text
            .split_once("://")
            .ok_or("must be a URL such as https://host:8200")?;
        let scheme = scheme.to_ascii_lowercase();
        let default_port = match scheme.as_str() {
            "https" => 443,
            "http" => 80,
            _ => return Err("must start with https:// or http://".to_owned()),
        };

        if rest.contains(['?', '#', '@']) {
            return Err("must have no user, query or fragment".to_owned());
        }
        let (rest, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("has a path with a character that must be percent-encoded".to_owned());
        }

        let has_port = rest
            .rsplit_once(':')
            .is_some_and(|(_, port)| !port.ends_with(']'));
        let (host, port) = if has_port {
            split_host_port(rest)?
        } else {
            let with_port = format!("{rest}:{default_port}");
            split_host_port(&with_port)?;
            (rest, default_port)
        };

        Ok(Self {
            scheme,
            host: host.to_owned(),
            port,
            path: path.trim_end_matches('/').to_owned(),
        })
    }

    pub(super) fn from_socket_addr(scheme: &str, address: SocketAddr) -> Self {
        let host = match address.ip() {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        Self {
            scheme: scheme.to_owned(),
            host,
            port: address.port(),
            path: String::new(),
        }
    }

    /// Vault's default cluster address for this API address: the next port, always with TLS.
    pub(super) fn default_cluster_url(&self) -> Option<Self> {
        Some(Self {
            scheme: "https".to_owned(),
            host: self.host.clone(),
            port: self.port.checked_add(1)?,
            path: String::new(),
        })
    }
}

/// The source address of this host's default route. It only queries the routing table and sends no
/// packet.
pub(super) fn default_route_ip() -> Option<IpAddr> {
    // Documentation addresses (RFC 5737, RFC 3849) match the default route and belong to no host.
    let v4 = (
        IpAddr::from(Ipv4Addr::UNSPECIFIED),
        IpAddr::from(Ipv4Addr::new(192, 0, 2, 1)),
    );
    let v6 = (
        IpAddr::from(Ipv6Addr::UNSPECIFIED),
        IpAddr::from(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
    );
    [v4, v6].into_iter().find_map(|(from, to)| {
        let socket = UdpSocket::bind((from, 0)).ok()?;
        socket.connect((to, 9)).ok()?;
        let ip = socket.local_addr().ok()?.ip();
        (!ip.is_unspecified() && !ip.is_loopback()).then_some(ip)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_addresses() {
        for (text, want) in [
            ("127.0.0.1:8200", Some("127.0.0.1:8200")),
            ("[::1]:8200", Some("[::1]:8200")),
            (":8200", Some("[::]:8200")),
            ("127.0.0.1", None),
            ("127.0.0.1:99999", None),
            ("::1:8200", None),
            ("", None),
        ] {
            let got = parse_bind_address(text)
                .ok()
                .map(|address| address.to_string());
            assert_eq!(got.as_deref(), want, "{text:?}");
        }
    }

    #[test]
    fn urls() {
        for (text, want) in [
            ("https://a:8200", Some("https://a:8200")),
            ("https://a:8200/", Some("https://a:8200")),
            ("https://a", Some("https://a:443")),
            ("http://[::1]", Some("http://[::1]:80")),
            ("http://[::1]:82", Some("http://[::1]:82")),
            ("a:8200", None),
            ("ftp://a:1", None),
            ("HTTPS://a/vault/", Some("https://a:443/vault")),
            ("https://a:8200/a b", None),
            ("https://a:8200/?a", None),
            ("https://u@a:8200", None),
            ("https://:8200", None),
            ("https://", None),
            ("https://a:0", None),
            ("https://a b:1", None),
        ] {
            let got = NodeUrl::parse(text).ok().map(|url| url.to_string());
            assert_eq!(got.as_deref(), want, "{text:?}");
        }
        for url in ["https://a:1", "https://a:1/", "https://a:1/b/c"] {
            assert_eq!(without_path(url), "https://a:1");
        }
        let last = NodeUrl::parse("https://a:65535").unwrap();
        assert_eq!(last.default_cluster_url(), None);
    }
}
