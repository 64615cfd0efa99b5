//! Who sent a request: address and certificates.

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use http::{HeaderName, HeaderValue};

use super::error::ApiError;

/// The client's address, on a request from another node.
pub(crate) static CLIENT_ADDR_HEADER: HeaderName = HeaderName::from_static("x-strongroom-client");

/// Address of a client, an IPv4 one always as such.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClientAddr(IpAddr);

impl ClientAddr {
    /// As a node tells it another.
    pub(crate) fn to_header_value(self) -> Result<HeaderValue, ApiError> {
        let text = self.0.to_string();
        HeaderValue::from_str(&text).map_err(|error| ApiError::Internal(error.to_string()))
    }

    /// The bare address.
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

/// The certificates that a client has shown, in DER, its own first; none: it has shown none.
pub type Certificates = Arc<[Vec<u8>]>;

/// What counts as one client.
pub(crate) fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            let network = address.to_bits() & !u128::from(u64::MAX);
            IpAddr::V6(Ipv6Addr::from_bits(network))
        }
    }
}
