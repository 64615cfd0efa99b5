//! The address and the certificates of a request's client.

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use http::{HeaderName, HeaderValue};

use super::error::ApiError;

/// The client's address, on a request forwarded by another node.
pub(crate) static CLIENT_ADDR_HEADER: HeaderName = HeaderName::from_static("x-strongroom-client");

/// Precedes the address of a KMIP client in [`CLIENT_ADDR_HEADER`]. Nodes of every release overwrite
/// that header, whereas an older node would forward a new one as its client has sent it.
const KMIP_PREFIX: &str = "kmip ";

/// The address of a client. An IPv4-mapped IPv6 address is converted to IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClientAddr {
    ip: IpAddr,
    is_kmip: bool,
}

impl ClientAddr {
    /// The value of [`CLIENT_ADDR_HEADER`].
    pub(crate) fn to_header_value(self) -> Result<HeaderValue, ApiError> {
        let prefix = if self.is_kmip { KMIP_PREFIX } else { "" };
        let text = format!("{prefix}{}", self.ip);
        HeaderValue::from_str(&text).map_err(|error| ApiError::Internal(error.to_string()))
    }

    /// Parses the value of [`CLIENT_ADDR_HEADER`], which must come from another node.
    pub(crate) fn from_header_value(value: &HeaderValue) -> Option<Self> {
        let text = value.to_str().ok()?;
        let parse = |text: &str| text.parse::<IpAddr>().ok().map(Self::from);
        match text.strip_prefix(KMIP_PREFIX) {
            Some(address) => parse(address).map(Self::for_kmip),
            None => parse(text),
        }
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
