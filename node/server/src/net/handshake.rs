//! The TLS handshake of a client, and the detection of clients that speak another protocol.

use std::{io, sync::Arc, time::Duration};

use rustls::ServerConfig;
use strongroom_raft::ReadAhead;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use super::{handshake_failures::HandshakeError, prefixed_stream::PrefixedStream};

pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The length of a TLS record's header, which is enough to tell the protocols apart.
const OPENING_BYTES: usize = 5;
/// How long, and how much of, the input is discarded after the last response.
pub(super) const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_DISCARDED_BYTES: u64 = 32 << 20;
/// Clients and scripts match on "HTTP request to an HTTPS server".
const PLAIN_HTTP_BODY: &str =
    "{\"errors\":[\"this is an HTTP request to an HTTPS server; use https:// in the address\"]}\n";

pub(super) type ClientTlsStream<S> = TlsStream<PrefixedStream<ReadAhead<S>>>;

/// What the first bytes of a connection look like.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OpeningProtocol {
    Tls,
    Proxy,
    Http,
    Unknown,
}

impl OpeningProtocol {
    pub(super) fn detect(opening: &[u8]) -> Self {
        match opening {
            [0x16, 0x03, ..] => Self::Tls,
            _ if opening.starts_with(b"PROXY") || opening.starts_with(b"\r\n\r\n\0") => Self::Proxy,
            [
                b'A'..=b'Z',
                b'A'..=b'Z',
                b'A'..=b'Z',
                b'A'..=b'Z' | b' ',
                ..,
            ] => Self::Http,
            _ => Self::Unknown,
        }
    }
}

/// Performs the handshake. Returns `None` for a client that sends nothing, as a TCP health check
/// does. `config` is awaited only for a client that may speak TLS.
pub(super) async fn accept_tls<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    config: impl Future<Output = Result<Arc<ServerConfig>, HandshakeError>>,
) -> Result<Option<ClientTlsStream<S>>, HandshakeError> {
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let mut stream = PrefixedStream::new(Vec::new(), ReadAhead::new(stream));
    let peeking = stream.peek_until(|opening| opening.len() >= OPENING_BYTES);
    let read = timeout_at(deadline, peeking).await;
    if stream.prefix.is_empty() {
        return Ok(None);
    }
    read.map_err(|_| HandshakeError::Timeout)?
        .map_err(HandshakeError::Disconnected)?;

    match OpeningProtocol::detect(&stream.prefix) {
        OpeningProtocol::Proxy => Err(HandshakeError::UnexpectedProxyHeader),
        OpeningProtocol::Http => {
            // The failure is the same whether or not the client reads the response.
            let _ = timeout(DISCARD_TIMEOUT, reject_plain_http(stream)).await;
            Err(HandshakeError::PlainHttp)
        }
        OpeningProtocol::Tls | OpeningProtocol::Unknown => {
            // Waiting for the configuration does not count against the client's time.
            let remaining = deadline.saturating_duration_since(Instant::now());
            let accepting = TlsAcceptor::from(config.await?).accept(stream);
            let accepted = timeout(remaining, accepting)
                .await
                .map_err(|_| HandshakeError::Timeout)?;
            accepted.map(Some).map_err(HandshakeError::from_tls)
        }
    }
}

async fn reject_plain_http(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<u64> {
    let response = format!(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{PLAIN_HTTP_BODY}",
        PLAIN_HTTP_BODY.len()
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    discard_input(stream).await
}

/// Reads until the client closes its side. Closing a socket with unread input resets it, and the
/// client could lose the last response.
pub(super) async fn discard_input(stream: impl AsyncRead + Unpin) -> io::Result<u64> {
    tokio::io::copy(
        &mut stream.take(MAX_DISCARDED_BYTES),
        &mut tokio::io::sink(),
    )
    .await
}
