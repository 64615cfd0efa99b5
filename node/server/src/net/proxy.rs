//! The PROXY protocol, versions 1 and 2: a load balancer that cannot read the traffic sends the
//! client's address in a header at the start of the connection.
//!
//! Invariants
//! - With a list of authorized addresses, only those peers are trusted. The header of any other
//!   peer is stripped and ignored, or with `deny_unauthorized` its connection is closed. With
//!   `use_always`, every peer is trusted.
//! - As in Vault, a connection without the header comes directly from a client.
//! - No data after the header is lost, and at most [`MAX_HEADER_BYTES`] bytes are read for the
//!   header.
//!
//! Source: <https://www.haproxy.org/download/2.8/doc/proxy-protocol.txt>

use std::{io, net::SocketAddr};

use proxy_header::{Error, ParseConfig, ProxyHeader};
use strongroom_config::ProxyProtocolPolicy;
use strongroom_core::is_in_networks;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::prefixed_stream::PrefixedStream;

/// Version 2 allows 64 KiB, but load balancers add only a few hundred bytes to the addresses.
const MAX_HEADER_BYTES: usize = 4096;
const V1_SIGNATURE: &[u8] = b"PROXY ";
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Returns the client's address, and the stream after the PROXY header if there is one. `peer`
/// is the address of the TCP peer.
///
/// # Errors
/// The peer is not allowed, or the header is malformed or truncated. The connection must be closed.
pub(crate) async fn read_client_address<S: AsyncRead + Unpin>(
    mut stream: S,
    peer: SocketAddr,
    proxies: Option<&ProxyProtocolPolicy>,
) -> io::Result<(SocketAddr, PrefixedStream<S>)> {
    let is_trusted = match proxies {
        None => return Ok((peer, PrefixedStream::new(Vec::new(), stream))),
        Some(ProxyProtocolPolicy::UseAlways) => true,
        Some(ProxyProtocolPolicy::Authorized {
            addresses,
            deny_unauthorized,
        }) => {
            let is_listed = is_in_networks(addresses, peer.ip());
            if *deny_unauthorized && !is_listed {
                let reason = "the address is not in proxy_protocol_authorized_addrs";
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
            }
            is_listed
        }
    };

    let mut buffer = Vec::with_capacity(128);
    loop {
        match parse_header(&buffer)? {
            ProxyHeaderState::Incomplete => {
                let capacity_left = (MAX_HEADER_BYTES - buffer.len()) as u64;
                let bytes_read = (&mut stream)
                    .take(capacity_left)
                    .read_buf(&mut buffer)
                    .await?;
                if bytes_read == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            ProxyHeaderState::Absent => return Ok((peer, PrefixedStream::new(buffer, stream))),
            ProxyHeaderState::Complete { client, length } => {
                let client = if is_trusted {
                    client.unwrap_or(peer)
                } else {
                    peer
                };
                let rest = buffer.split_off(length);
                return Ok((client, PrefixedStream::new(rest, stream)));
            }
        }
    }
}

/// The result of parsing the first bytes of a connection.
#[derive(Debug, PartialEq, Eq)]
enum ProxyHeaderState {
    /// More bytes are needed.
    Incomplete,
    Absent,
    Complete {
        /// `None` for the load balancer's own connection, such as a health check.
        client: Option<SocketAddr>,
        length: usize,
    },
}

fn parse_header(buffer: &[u8]) -> io::Result<ProxyHeaderState> {
    let may_match =
        |signature: &[u8]| buffer.starts_with(signature) || signature.starts_with(buffer);
    if !may_match(V1_SIGNATURE) && !may_match(V2_SIGNATURE) {
        return Ok(ProxyHeaderState::Absent);
    }
    let addresses_only = ParseConfig {
        include_tlvs: false,
        ..ParseConfig::default()
    };
    match ProxyHeader::parse(buffer, addresses_only) {
        Ok((header, length)) => Ok(ProxyHeaderState::Complete {
            client: header.proxied_address().map(|addresses| addresses.source),
            length,
        }),
        Err(Error::BufferTooShort) if buffer.len() < MAX_HEADER_BYTES => {
            Ok(ProxyHeaderState::Incomplete)
        }
        Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::prelude::*;
    use proxy_header::ProxiedAddress;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

    fn v2_header(client: &str) -> Vec<u8> {
        let client = client.parse().unwrap();
        let header = ProxyHeader::with_address(ProxiedAddress::stream(client, client));
        let mut bytes = vec![0; 256];
        let length = header.encode_to_slice_v2(&mut bytes).unwrap();
        bytes.truncate(length);
        bytes
    }

    fn authorized(network: &str, deny: bool) -> Option<ProxyProtocolPolicy> {
        Some(ProxyProtocolPolicy::Authorized {
            addresses: vec![network.parse().unwrap()],
            deny_unauthorized: deny,
        })
    }

    /// The client address that is determined for a connection from 10.0.0.9 that begins with
    /// `prefix`.
    async fn client_ip(prefix: &[u8], proxies: Option<ProxyProtocolPolicy>) -> io::Result<IpAddr> {
        let (mut sender, receiver) = tokio::io::duplex(8192);
        sender.write_all(prefix).await.unwrap();
        sender.write_all(b"GET / HTTP/1.1").await.unwrap();
        drop(sender);
        // The IPv4-mapped address that a dual-stack socket reports.
        let from = "[::ffff:10.0.0.9]:1".parse().unwrap();
        let (client, mut stream) = read_client_address(receiver, from, proxies.as_ref()).await?;
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).await.unwrap();
        assert!(rest.ends_with(b"GET / HTTP/1.1"));
        // If the PROXY protocol is disabled, the header is passed on as the client's data.
        assert_eq!(
            rest.len(),
            14 + if proxies.is_none() { prefix.len() } else { 0 }
        );
        Ok(client.ip().to_canonical())
    }

    #[tokio::test]
    async fn only_the_header_of_a_trusted_peer_sets_the_client_address() {
        let v2 = v2_header("1.2.3.4:5");
        let v6 = v2_header("[2001:db8::1]:5");
        let text = b"PROXY TCP4 1.2.3.4 10.0.0.1 56324 443\r\n";
        let peer_ip = "10.0.0.9";
        let header_ip = "1.2.3.4";
        for (prefix, proxies, want) in [
            (&v2[..], None, Some(peer_ip)),
            (&v2, Some(ProxyProtocolPolicy::UseAlways), Some(header_ip)),
            (&v2, authorized("10.0.0.9/32", true), Some(header_ip)),
            (&v2, authorized("10.0.0.0/8", false), Some(header_ip)),
            (&v2, authorized("10.0.0.8/32", false), Some(peer_ip)),
            (&v2, authorized("10.0.0.8/32", true), None),
            (b"", authorized("10.0.0.8/32", true), None),
            (text, authorized("10.0.0.9/32", true), Some(header_ip)),
            (&v6, authorized("10.0.0.9/32", true), Some("2001:db8::1")),
            (LOCAL, authorized("10.0.0.9/32", true), Some(peer_ip)),
            (
                b"PROXY UNKNOWN\r\n",
                authorized("10.0.0.9/32", true),
                Some(peer_ip),
            ),
            (b"", authorized("10.0.0.9/32", true), Some(peer_ip)),
            (
                b"PROXY TCP4 1.2.3.4\r\n",
                Some(ProxyProtocolPolicy::UseAlways),
                None,
            ),
        ] {
            let case = format!("{} {proxies:?}", prefix.escape_ascii());
            let client_ip = client_ip(prefix, proxies).await.ok();
            assert_eq!(client_ip, want.map(|want| want.parse().unwrap()), "{case}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_parsed_or_rejected_without_a_panic(
            start in 0_usize..4,
            bytes in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            let start = [&b""[..], V1_SIGNATURE, V2_SIGNATURE, b"PROXY TCP4 "][start];
            let buffer = [start, &bytes].concat();
            match parse_header(&buffer) {
                Ok(ProxyHeaderState::Complete { length, .. }) => prop_assert!(length <= buffer.len()),
                Ok(ProxyHeaderState::Absent) => prop_assert!(start.is_empty()),
                Ok(ProxyHeaderState::Incomplete) | Err(_) => {}
            }
        }

        #[test]
        fn a_header_is_incomplete_until_its_last_byte(address: [u8; 4], port: u16) {
            let client = SocketAddr::from((address, port));
            let whole = v2_header(&client.to_string());
            for length in 0..whole.len() {
                prop_assert_eq!(parse_header(&whole[..length]).unwrap(), ProxyHeaderState::Incomplete);
            }
            let found = ProxyHeaderState::Complete { client: Some(client), length: whole.len() };
            prop_assert_eq!(parse_header(&whole).unwrap(), found);
        }
    }
}
