//! The address and the certificates of a request's client.

use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use http::{HeaderMap, HeaderName, HeaderValue};

use super::error::ApiError;

/// The client's address, on a request forwarded by another node. A second value is its port. Nodes
/// up to 0.4.0 read only the first value, and replace all that a client has sent.
pub(crate) static CLIENT_ADDR_HEADER: HeaderName = HeaderName::from_static("x-strongroom-client");

/// Precedes the address of a KMIP client in [`CLIENT_ADDR_HEADER`]. Nodes of every release overwrite
/// that header, whereas an older node would forward a new one as its client has sent it.
const KMIP_PREFIX: &str = "kmip ";

/// The address of a client. An IPv4-mapped IPv6 address is converted to IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClientAddr {
    ip: IpAddr,
    /// 0 if unknown.
    port: u16,
    is_kmip: bool,
}

impl ClientAddr {
    /// Sets [`CLIENT_ADDR_HEADER`].
    pub(crate) fn encode(self, headers: &mut HeaderMap) -> Result<(), ApiError> {
        let prefix = if self.is_kmip { KMIP_PREFIX } else { "" };
        let address = HeaderValue::from_str(&format!("{prefix}{}", self.ip))
            .map_err(|error| ApiError::Internal(error.to_string()))?;
        headers.insert(&CLIENT_ADDR_HEADER, address);
        headers.append(&CLIENT_ADDR_HEADER, self.port.into());
        Ok(())
    }

    /// Parses [`CLIENT_ADDR_HEADER`], which must come from another node.
    pub(crate) fn decode(headers: &HeaderMap) -> Option<Self> {
        let values = headers.get_all(&CLIENT_ADDR_HEADER).iter();
        let mut values = values.map(|value| value.to_str().unwrap_or_default());
        let text = values.next()?;
        let port = values.next().and_then(|port| port.parse().ok());
        let parse = |text: &str| text.parse::<IpAddr>().ok().map(Self::from);
        let client = match text.strip_prefix(KMIP_PREFIX) {
            Some(address) => parse(address)?.for_kmip(),
            None => parse(text)?,
        };
        Some(client.with_port(port.unwrap_or_default()))
    }

    pub(crate) fn with_port(self, port: u16) -> Self {
        Self { port, ..self }
    }

    /// The IP address and the port, which is 0 if unknown.
    pub(crate) fn socket_addr(self) -> SocketAddr {
        SocketAddr::new(self.ip, self.port)
    }

    /// Marks the client as one whose certificate a KMIP listener has verified.
    pub(crate) fn for_kmip(self) -> Self {
        Self {
            is_kmip: true,
            ..self
        }
    }

    /// Whether the client is connected to a KMIP listener, of this node or of the forwarding one.
    pub(crate) fn is_kmip(self) -> bool {
        self.is_kmip
    }

    /// The IP address.
    #[must_use]
    pub fn ip(self) -> IpAddr {
        self.ip
    }
}

impl From<IpAddr> for ClientAddr {
    fn from(address: IpAddr) -> Self {
        Self {
            ip: address.to_canonical(),
            port: 0,
            is_kmip: false,
        }
    }
}

/// The certificates that a client has presented, in DER, its own first; empty if it has presented
/// none.
pub type Certificates = Arc<[Vec<u8>]>;

/// The network that counts as one client for limits: an IPv4 address, or an IPv6 /64.
pub(crate) fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            let network = address.to_bits() & !u128::from(u64::MAX);
            IpAddr::V6(Ipv6Addr::from_bits(network))
        }
    }
}
