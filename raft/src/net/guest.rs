//! A protocol on the cluster port for *guests*: peers that are not members, such as the nodes of a
//! DR secondary.
//!
//! Invariant: the ALPN name in the client's hello selects either the members' TLS configuration or
//! the guests', never both. So a guest's certificate cannot pass for a member's.

use std::{io, sync::Arc};

use arc_swap::ArcSwapOption;
use rustls::{ServerConfig, server::Acceptor};
use tokio::sync::mpsc;
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use super::{peer::PeerStream, read_ahead::ReadAhead};
use crate::process::runtime::TcpStream;

/// See [`crate::Raft::set_guest_protocol`].
#[derive(Debug)]
pub struct GuestProtocol {
    alpn: &'static str,
    tls: Arc<ServerConfig>,
    handler: mpsc::Sender<PeerStream>,
}

impl GuestProtocol {
    /// Connections that offer `alpn` are authenticated by `tls` and sent to `handler`, or closed if
    /// that channel is full.
    #[must_use]
    pub fn new(
        alpn: &'static str,
        tls: Arc<ServerConfig>,
        handler: mpsc::Sender<PeerStream>,
    ) -> Self {
        Self { alpn, tls, handler }
    }
}

/// The guest protocol in effect.
pub(crate) type SharedGuestProtocol = Arc<ArcSwapOption<GuestProtocol>>;

/// Completes the TLS handshake. Returns `None` for a guest, whose connection has been passed to its
/// handler.
pub(super) async fn accept(
    tcp: TcpStream,
    member_tls: &Arc<ServerConfig>,
    guests: &SharedGuestProtocol,
) -> io::Result<Option<TlsStream<ReadAhead<TcpStream>>>> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), ReadAhead::new(tcp)).await?;
    let guest = guests.load_full().filter(|guest| {
        let hello = start.client_hello();
        let mut offered = hello.alpn().into_iter().flatten();
        offered.any(|name| name == guest.alpn.as_bytes())
    });
    let Some(guest) = guest else {
        return start.into_stream(Arc::clone(member_tls)).await.map(Some);
    };
    let stream = start.into_stream(Arc::clone(&guest.tls)).await?;
    let sent = guest.handler.try_send(stream.into());
    sent.map_err(|_| io::Error::other("too many guest connections"))?;
    Ok(None)
}
