//! The address and the certificates of a request's client.

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use http::{HeaderName, HeaderValue};

use super::error::ApiError;

/// The client's address, on a request forwarded by another node.
pub(crate) static CLIENT_ADDR_HEADER: HeaderName = HeaderName::from_static("x-strongroom-client");

/// The address of a client. An IPv4-mapped IPv6 address is converted to IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClientAddr(IpAddr);

impl ClientAddr {
    /// The value of [`CLIENT_ADDR_HEADER`].
    pub(crate) fn to_header_value(self) -> Result<HeaderValue, ApiError> {
        let text = self.0.to_string();
        HeaderValue::from_str(&text).map_err(|error| ApiError::Internal(error.to_string()))
    }

    /// The IP address.
    #[must_use]
    pub fn ip(self) -> IpAddr {
        self.0
    }
}

impl From<IpAddr> for ClientAddr {
    fn from(address: IpAddr) -> Self {
        Self(address.to_canonical())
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
