//! Accepts the connections of a listener, whatever protocol it serves: determines each client's
//! address, and limits their number.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use strongroom_config::ProxyProtocolPolicy;
use strongroom_core::{
    ApiConnection,
    slots::{FairSlot, FairSlotPool},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
};
use tokio_util::sync::CancellationToken;

use super::{
    handshake::HANDSHAKE_TIMEOUT,
    handshake_failures::{HandshakeError, HandshakeFailureLog},
    prefixed_stream::PrefixedStream,
    proxy,
};

/// A listening socket.
pub(crate) trait ClientListener: Send + Sync {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// Accepts the next connection, and returns it with the peer's address.
    fn next_client(&self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;
}

/// Bytes that the kernel queues for a client beyond its receive window. Without a limit, a socket
/// becomes writable only after megabytes have drained, and a client that reads slowly looks like
/// one that reads nothing.
const MAX_UNSENT_BYTES: u32 = 128 << 10;

impl ClientListener for TcpListener {
    type Stream = TcpStream;

    async fn next_client(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, peer_addr) = self.accept().await?;
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "TCP_NODELAY could not be set");
        }
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES)
        {
            tracing::debug!(%error, "TCP_NOTSENT_LOWAT could not be set");
        }
        Ok((stream, peer_addr))
    }
}

/// Passes each connection and its peer's address to `spawn` until `stop` is cancelled, and then
/// closes the socket.
pub(super) async fn accept_until<L: ClientListener>(
    listener: L,
    stop: &CancellationToken,
    mut spawn: impl FnMut(L::Stream, SocketAddr),
) {
    while let Some(accepted) = stop.run_until_cancelled(listener.next_client()).await {
        match accepted {
            Ok((stream, peer)) => spawn(stream, peer),
            Err(error) => {
                // Usually the process is out of descriptors: wait for a connection to close instead
                // of spinning.
                tracing::warn!(%error, "accepting a client connection failed");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Decides which connections of one listener get as far as their handshake.
pub(super) struct ConnectionGate {
    proxies: Option<ProxyProtocolPolicy>,
    slots: FairSlotPool,
    pub(super) failures: HandshakeFailureLog,
}

impl ConnectionGate {
    /// `listener` is the address or path, for the log and metrics.
    pub(super) fn new(
        listener: String,
        proxies: Option<ProxyProtocolPolicy>,
        slots: FairSlotPool,
    ) -> Self {
        Self {
            proxies,
            slots,
            failures: HandshakeFailureLog::new(listener),
        }
    }

    /// Determines the client's address and acquires a slot for it. Returns `None` if the connection
    /// must be closed.
    pub(super) async fn admit<S: AsyncRead + Unpin>(
        &self,
        stream: S,
        peer: SocketAddr,
    ) -> Option<(PrefixedStream<S>, IpAddr, ApiConnection)> {
        let peer_ip = peer.ip();
        let slot = self.acquire_slot(peer_ip)?;
        let read_address = proxy::read_client_address(stream, peer, self.proxies.as_ref());
        let resolved =
            slot.run_until_evicted(tokio::time::timeout(HANDSHAKE_TIMEOUT, read_address));
        let (client, stream) = match resolved.await {
            Ok(Ok(Ok(resolved))) => resolved,
            Ok(Ok(Err(error))) => {
                // Any other error is a disconnect, such as that of a TCP health check.
                if matches!(
                    error.kind(),
                    io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData
                ) {
                    self.failures.record(peer_ip, &HandshakeError::Proxy(error));
                }
                return None;
            }
            Ok(Err(_)) | Err(_) => return None,
        };

        let client_ip = client.ip();
        let slot = if client_ip == peer_ip {
            slot
        } else {
            // The slot was charged to the load balancer; charge the client instead.
            drop(slot);
            self.acquire_slot(client_ip)?
        };
        let connection = ApiConnection::new(client_ip, Some(slot)).with_port(client.port());
        Some((stream, client_ip, connection))
    }

    fn acquire_slot(&self, address: IpAddr) -> Option<FairSlot> {
        let slot = self.slots.acquire(address);
        if slot.is_none() {
            self.failures
                .record(address, &HandshakeError::TooManyConnections);
        }
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_kernel_queues_less_than_a_mebibyte_for_a_client_that_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (stream, _) = listener.next_client().await.unwrap();
        let mut queued = 0;
        stream.writable().await.unwrap();
        while let Ok(written) = stream.try_write(&[0; 16 << 10]) {
            queued += written;
        }
        assert!((1..1 << 20).contains(&queued), "{queued}");
    }
}
