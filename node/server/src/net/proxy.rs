//! The PROXY protocol, versions 1 and 2: a load balancer that cannot read what passes says at the start of a connection for whom it
//! makes it.
//!
//! Invariants
//! - Only load balancers that the configuration lists are believed; of others the prefix is taken off and means nothing.
//! - As in Vault, a connection without the prefix is a client's own.
//! - What follows the prefix is not lost, and no more than [`MAX_HEADER_BYTES`] bytes are read for it.
//!
//! Source: <https://www.haproxy.org/download/2.8/doc/proxy-protocol.txt>

use std::{io, net::IpAddr};

use proxy_header::{Error, ParseConfig, ProxyHeader};
use strongroom_config::ProxyProtocolPolicy;
use strongroom_core::is_in_networks;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::prefixed_stream::PrefixedStream;

/// Longest prefix, bytes. Version 2 can be 64 KiB; what load balancers add to the addresses is some hundred.
const MAX_HEADER_BYTES: usize = 4096;
/// How version 1 begins.
const V1_SIGNATURE: &[u8] = b"PROXY ";
/// How version 2 begins.
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// The client at the other end of `stream`, and the stream behind the prefix, if there is one. `from` is at the other end of TCP.
///
/// # Errors
/// The connection must be closed: it is not allowed, or the prefix is damaged or cut off.
pub(crate) async fn read_client_address<S: AsyncRead + Unpin>(
    mut stream: S,
    peer_ip: IpAddr,
    proxies: Option<&ProxyProtocolPolicy>,
) -> io::Result<(IpAddr, PrefixedStream<S>)> {
    let is_trusted = match proxies {
        None => return Ok((peer_ip, PrefixedStream::new(Vec::new(), stream))),
        Some(ProxyProtocolPolicy::UseAlways) => true,
        Some(ProxyProtocolPolicy::Authorized {
            addresses,
            deny_unauthorized: only,
        }) => {
            let is_listed = is_in_networks(addresses, peer_ip);
            if *only && !is_listed {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            is_listed
        }
    };
    let mut buffer = Vec::with_capacity(128);
    loop {
        match parse_header(&buffer)? {
            ProxyHeaderState::Incomplete => {
                let capacity_left = (MAX_HEADER_BYTES - buffer.len()) as u64;
                if (&mut stream)
                    .take(capacity_left)
                    .read_buf(&mut buffer)
                    .await?
                    == 0
                {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            ProxyHeaderState::Absent => return Ok((peer_ip, PrefixedStream::new(buffer, stream))),
            ProxyHeaderState::Complete { client, length } => {
                let client = client.filter(|_| is_trusted).unwrap_or(peer_ip);
                let rest = buffer.split_off(length);
                return Ok((client, PrefixedStream::new(rest, stream)));
            }
        }
    }
}

/// What the first bytes of a connection are.
#[derive(Debug, PartialEq, Eq)]
enum ProxyHeaderState {
    /// More is needed to tell.
    Incomplete,
    Absent,
    Complete {
        /// `None`: the load balancer speaks for itself, as for a health check.
        client: Option<IpAddr>,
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
            client: header
                .proxied_address()
                .map(|addresses| addresses.source.ip()),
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
    use proptest::prelude::*;
    use proxy_header::ProxiedAddress;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

    fn binary(client: &str) -> Vec<u8> {
        let client = client.parse().unwrap();
        let header = ProxyHeader::with_address(ProxiedAddress::stream(client, client));
        let mut bytes = vec![0; 256];
        let length = header.encode_to_slice_v2(&mut bytes).unwrap();
        bytes.truncate(length);
        bytes
    }

    fn at(network: &str, only: bool) -> Option<ProxyProtocolPolicy> {
        Some(ProxyProtocolPolicy::Authorized {
            addresses: vec![network.parse().unwrap()],
            deny_unauthorized: only,
        })
    }

    /// The client that is taken for the one behind a connection from 10.0.0.9 that begins with `prefix`.
    async fn taken(prefix: &[u8], proxies: Option<ProxyProtocolPolicy>) -> io::Result<IpAddr> {
        let (mut sender, receiver) = tokio::io::duplex(8192);
        sender.write_all(prefix).await.unwrap();
        sender.write_all(b"GET / HTTP/1.1").await.unwrap();
        drop(sender);
        // As a socket that takes both versions of IP shows it.
        let from = "::ffff:10.0.0.9".parse().unwrap();
        let (client, mut stream) = read_client_address(receiver, from, proxies.as_ref()).await?;
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).await.unwrap();
        assert!(rest.ends_with(b"GET / HTTP/1.1"));
        // Without a setting for it the prefix is the client's own.
        assert_eq!(
            rest.len(),
            14 + if proxies.is_none() { prefix.len() } else { 0 }
        );
        Ok(client.to_canonical())
    }

    #[tokio::test]
    async fn listed_load_balancers_are_believed() {
        let (v2, v6) = (binary("1.2.3.4:5"), binary("[2001:db8::1]:5"));
        let text = b"PROXY TCP4 1.2.3.4 10.0.0.1 56324 443\r\n";
        let (own, named) = ("10.0.0.9", "1.2.3.4");
        for (prefix, proxies, want) in [
            (&v2[..], None, Some(own)),
            (&v2, Some(ProxyProtocolPolicy::UseAlways), Some(named)),
            (&v2, at("10.0.0.9/32", true), Some(named)),
            (&v2, at("10.0.0.0/8", false), Some(named)),
            (&v2, at("10.0.0.8/32", false), Some(own)),
            (&v2, at("10.0.0.8/32", true), None),
            (b"", at("10.0.0.8/32", true), None),
            (text, at("10.0.0.9/32", true), Some(named)),
            (&v6, at("10.0.0.9/32", true), Some("2001:db8::1")),
            (LOCAL, at("10.0.0.9/32", true), Some(own)),
            (b"PROXY UNKNOWN\r\n", at("10.0.0.9/32", true), Some(own)),
            (b"", at("10.0.0.9/32", true), Some(own)),
            (
                b"PROXY TCP4 1.2.3.4\r\n",
                Some(ProxyProtocolPolicy::UseAlways),
                None,
            ),
        ] {
            let case = format!("{} {proxies:?}", prefix.escape_ascii());
            let taken = taken(prefix, proxies).await.ok();
            assert_eq!(taken, want.map(|want| want.parse().unwrap()), "{case}");
        }
    }

    proptest! {
        #[test]
        fn whatever_comes_is_taken_or_refused(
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
        fn a_prefix_is_whole_at_its_last_byte(address: [u8; 4], port: u16) {
            let client = std::net::SocketAddr::from((address, port));
            let whole = binary(&client.to_string());
            for length in 0..whole.len() {
                prop_assert_eq!(parse_header(&whole[..length]).unwrap(), ProxyHeaderState::Incomplete);
            }
            let found = ProxyHeaderState::Complete { client: Some(client.ip()), length: whole.len() };
            prop_assert_eq!(parse_header(&whole).unwrap(), found);
        }
    }
}
