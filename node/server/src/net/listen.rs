//! The client port: accepts connections, terminates TLS, passes requests to the API, and drains at
//! shutdown.
//!
//! Invariants
//! - Connections are bounded. Beyond [`MAX_CONNECTIONS`], the client with the most unauthenticated
//!   connections (those that have sent no valid token) has one of them closed (*evicted*).
//! - A peer that stalls in the handshake or in the request head is disconnected.
//! - Certificates are reloaded on SIGHUP; if the new pair fails to load, the old one stays in use.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use rustix::process::{Resource, getrlimit};
use rustls::{
    ServerConfig, SupportedProtocolVersion,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
    version::{TLS12, TLS13},
};
use strongroom_config::{
    HttpTimeouts, ListenerTls, ProxyProtocolPolicy, TlsClientAuth, TlsVersion,
    pem::{self, KeyPairError, PemFileError},
};
use strongroom_core::{ApiConnection, Certificates, Service, slots::FairSlotPool};
use strongroom_kit::tls::ClientVerifier;
use strongroom_raft::ReadAhead;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{
    activity::HttpProtocol,
    connection::{self, AcceptedConnection, ListenerContext},
    prefixed_stream::PrefixedStream,
    proxy,
};

/// Open connections per listener. Each holds a slot of a [`FairSlotPool`], which divides them among
/// client addresses.
const MAX_CONNECTIONS: usize = 8192;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a listener's TLS could not be set up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenTlsError {
    #[error(transparent)]
    Certificate(PemFileError),
    #[error(transparent)]
    Key(PemFileError),
    #[error(transparent)]
    ClientCa(PemFileError),
}

impl From<KeyPairError> for ListenTlsError {
    fn from(error: KeyPairError) -> Self {
        match error {
            KeyPairError::Certificate(cert) | KeyPairError::Both { cert, .. } => {
                Self::Certificate(cert)
            }
            KeyPairError::Key(key) => Self::Key(key),
        }
    }
}

/// The certificate in use, replaceable while connections are served.
#[derive(Debug)]
pub(crate) struct ReloadableCert {
    settings: ListenerTls,
    current: ArcSwap<CertifiedKey>,
}

impl ReloadableCert {
    /// Loads the certificate and key that `settings` names.
    pub(crate) fn load(settings: ListenerTls) -> Result<Arc<Self>, ListenTlsError> {
        let current = ArcSwap::from_pointee(read_certified_key(&settings)?);
        Ok(Arc::new(Self { settings, current }))
    }

    /// Reloads the certificate and key; only new connections use them.
    pub(crate) fn reload(&self) -> Result<(), ListenTlsError> {
        self.current
            .store(Arc::new(read_certified_key(&self.settings)?));
        Ok(())
    }

    /// The rustls configuration that serves this certificate.
    pub(crate) fn server_config(self: &Arc<Self>) -> Result<Arc<ServerConfig>, ListenTlsError> {
        let versions: &[&SupportedProtocolVersion] =
            match (self.settings.min_version, self.settings.max_version) {
                (TlsVersion::Tls12, TlsVersion::Tls13) => &[&TLS13, &TLS12],
                (TlsVersion::Tls13, _) => &[&TLS13],
                (TlsVersion::Tls12, TlsVersion::Tls12) => &[&TLS12],
            };
        let builder = ServerConfig::builder_with_protocol_versions(versions);
        let verifier =
            |ca_file| pem::load_client_verifier(ca_file).map_err(ListenTlsError::ClientCa);
        let verifier = match &self.settings.client_auth {
            TlsClientAuth::Off => None,
            TlsClientAuth::Requested => Some(ClientVerifier::any()),
            TlsClientAuth::VerifiedIfGiven { ca_file } => Some(verifier(ca_file)?.optional()),
            TlsClientAuth::Required { ca_file } => Some(verifier(ca_file)?),
        };
        let builder = match verifier {
            Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
            None => builder.with_no_client_auth(),
        };
        let mut config =
            builder.with_cert_resolver(Arc::clone(self) as Arc<dyn ResolvesServerCert>);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

impl ResolvesServerCert for ReloadableCert {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

fn read_certified_key(settings: &ListenerTls) -> Result<CertifiedKey, ListenTlsError> {
    Ok(pem::load_key_pair(&settings.cert_file, &settings.key_file)?)
}

/// A listening socket.
pub(crate) trait ClientListener: Send + Sync {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// Accepts the next connection, and returns it with the peer's address.
    fn next_client(&self) -> impl Future<Output = io::Result<(Self::Stream, IpAddr)>> + Send;
}

/// Bytes that the kernel queues for a client beyond its receive window. Without a limit, a socket
/// becomes writable only after megabytes have drained, and a client that reads slowly looks like
/// one that reads nothing.
const MAX_UNSENT_BYTES: u32 = 128 << 10;

impl ClientListener for TcpListener {
    type Stream = TcpStream;

    async fn next_client(&self) -> io::Result<(TcpStream, IpAddr)> {
        let (stream, peer_addr) = self.accept().await?;
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "TCP_NODELAY could not be set");
        }
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES)
        {
            tracing::debug!(%error, "TCP_NOTSENT_LOWAT could not be set");
        }
        Ok((stream, peer_addr.ip()))
    }
}

/// Serves `service` on `listener` until `stop` is cancelled, then closes idle connections and lets
/// requests in flight finish. The caller bounds that wait.
pub(crate) async fn serve(
    listener: impl ClientListener,
    timeouts: HttpTimeouts,
    proxies: Option<ProxyProtocolPolicy>,
    tls: Option<Arc<ServerConfig>>,
    service: Service,
    stop: CancellationToken,
) {
    let acceptor = tls.map(TlsAcceptor::from);
    let proxies = Arc::new(proxies);
    let slots = FairSlotPool::new(MAX_CONNECTIONS, "connections");
    let context = Arc::new(ListenerContext {
        service,
        timeouts,
        shutdown_sender: watch::Sender::new(()),
        idle_close_threshold,
    });

    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            accepted = accept(&listener) => accepted,
        };
        let Some((stream, peer_ip)) = accepted else {
            continue;
        };

        let shutdown = context.shutdown_sender.subscribe();
        let acceptor = acceptor.clone();
        let context = Arc::clone(&context);
        let stop = stop.clone();
        let slots = slots.clone();
        let proxies = Arc::clone(&proxies);
        tokio::spawn(async move {
            let Some((stream, client)) = admit_connection(stream, peer_ip, &proxies, &slots).await
            else {
                return;
            };

            let mut accepted = AcceptedConnection {
                client: client.clone(),
                shutdown,
            };
            let serving = Box::pin(async move {
                match handshake(stream, acceptor).await {
                    Some(MaybeTlsStream::Plain(stream)) => {
                        serve_http(stream, accepted, context, &stop).await
                    }
                    Some(MaybeTlsStream::Tls(stream)) => {
                        accepted.client = accepted
                            .client
                            .with_certificates(client_certificates(&stream));
                        serve_http(*stream, accepted, context, &stop).await;
                    }
                    None => {}
                }
            });

            if client.run_until_evicted(serving).await.is_err() {
                tracing::debug!("closed an unauthenticated connection to admit a new one");
            }
        });
    }

    // Stop accepting, signal every connection, and wait until all have closed.
    drop(listener);
    context.shutdown_sender.send_replace(());
    context.shutdown_sender.closed().await;
}

/// Half of the connections that a listener can have. An authenticated connection is never evicted,
/// so beyond this number idle ones must not keep their slots and descriptors for
/// `http_idle_timeout`.
fn idle_close_threshold() -> usize {
    let descriptors = getrlimit(Resource::Nofile).current;
    let descriptors = descriptors.and_then(|limit| usize::try_from(limit).ok());
    MAX_CONNECTIONS.min(descriptors.unwrap_or(usize::MAX)) / 2
}

/// Detects the HTTP version from the client's first bytes, and serves the connection.
async fn serve_http<S>(
    stream: S,
    accepted: AcceptedConnection,
    context: Arc<ListenerContext>,
    stop: &CancellationToken,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Some(stream) = read_preface(stream, context.timeouts.read_header, stop).await else {
        return;
    };
    let protocol = if stream.prefix == HTTP2_PREFACE {
        HttpProtocol::Http2
    } else {
        HttpProtocol::Http1
    };
    Box::pin(connection::serve(stream, protocol, accepted, context)).await;
}

/// Determines the client's address and acquires a slot for it. Returns `None` if the connection
/// must be closed.
async fn admit_connection<S: AsyncRead + Unpin>(
    stream: S,
    peer_ip: IpAddr,
    proxies: &Option<ProxyProtocolPolicy>,
    slots: &FairSlotPool,
) -> Option<(PrefixedStream<S>, ApiConnection)> {
    let slot = slots.acquire(peer_ip)?;
    let read_address = proxy::read_client_address(stream, peer_ip, proxies.as_ref());
    let resolved = slot.run_until_evicted(tokio::time::timeout(HANDSHAKE_TIMEOUT, read_address));
    let (client, stream) = match resolved.await {
        Ok(Ok(Ok(resolved))) => resolved,
        Ok(Ok(Err(error))) => {
            tracing::debug!(%error, "rejected a connection: PROXY protocol");
            return None;
        }
        Ok(Err(_)) | Err(_) => return None,
    };

    let slot = if client == peer_ip {
        slot
    } else {
        // The slot was charged to the load balancer; charge the client instead.
        drop(slot);
        slots.acquire(client)?
    };
    Some((stream, ApiConnection::new(client, Some(slot))))
}

/// What an HTTP/2 client sends first. Source: RFC 9113, section 3.4.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Reads until the HTTP version is known. The connection's timeouts start only afterwards, so
/// without `head_timeout` a client that sends nothing, or stops within the preface, would hold its
/// slot forever. Such a client is also disconnected at `stop`.
async fn read_preface<S>(
    mut stream: S,
    head_timeout: Duration,
    stop: &CancellationToken,
) -> Option<PrefixedStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut head = Vec::with_capacity(HTTP2_PREFACE.len());
    let has_data = tokio::select! {
        () = stop.cancelled() => false,
        read = tokio::time::timeout(head_timeout, read_until_http_version_known(&mut stream, &mut head)) => {
            matches!(read, Ok(Ok(())))
        }
    };
    has_data.then(|| PrefixedStream::new(head, stream))
}

/// Reads until `head` is the complete HTTP/2 preface or differs from it.
async fn read_until_http_version_known(
    stream: &mut (impl AsyncRead + Unpin),
    head: &mut Vec<u8>,
) -> io::Result<()> {
    while HTTP2_PREFACE.starts_with(head) && head.len() < HTTP2_PREFACE.len() {
        let missing = (HTTP2_PREFACE.len() - head.len()) as u64;
        if stream.take(missing).read_buf(head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

/// The certificate chain that the client presented.
fn client_certificates<S>(stream: &tokio_rustls::server::TlsStream<S>) -> Certificates {
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    chain
        .iter()
        .map(|certificate| certificate.to_vec())
        .collect()
}

enum MaybeTlsStream<S> {
    Plain(PrefixedStream<S>),
    Tls(Box<tokio_rustls::server::TlsStream<ReadAhead<PrefixedStream<S>>>>),
}

async fn accept<L: ClientListener>(listener: &L) -> Option<(L::Stream, IpAddr)> {
    match listener.next_client().await {
        Ok(accepted) => Some(accepted),
        Err(error) => {
            // Usually the process is out of descriptors: wait for a connection to close instead of
            // spinning.
            tracing::warn!(%error, "accepting a client connection failed");
            tokio::time::sleep(Duration::from_millis(100)).await;
            None
        }
    }
}

async fn handshake<S>(
    stream: PrefixedStream<S>,
    acceptor: Option<TlsAcceptor>,
) -> Option<MaybeTlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let Some(acceptor) = acceptor else {
        return Some(MaybeTlsStream::Plain(stream));
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(ReadAhead::new(stream))).await {
        Ok(Ok(stream)) => Some(MaybeTlsStream::Tls(Box::new(stream))),
        Ok(Err(error)) => {
            tracing::debug!(%error, "a client's TLS handshake failed");
            None
        }
        Err(_elapsed) => {
            tracing::debug!("a client's TLS handshake timed out");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn reading_the_preface_disconnects_a_stalled_client_and_loses_no_bytes() {
        let short_timeout = Duration::from_millis(50);
        let stop = CancellationToken::new();
        let (silent, server) = tokio::io::duplex(64);
        assert!(read_preface(server, short_timeout, &stop).await.is_none());
        drop(silent);

        // A client that stalls within the HTTP/2 preface.
        for start in [&b"P"[..], b"PRI * HT"] {
            let (mut stalled, server) = tokio::io::duplex(64);
            stalled.write_all(start).await.unwrap();
            assert!(read_preface(server, short_timeout, &stop).await.is_none());
            drop(stalled);
        }

        let longer = [HTTP2_PREFACE, b"and more"].concat();
        for whole in [&b"GET"[..], b"PUT /v1/a", HTTP2_PREFACE, &longer] {
            let (mut client, server) = tokio::io::duplex(64);
            // Send the first byte separately: the version may not be known until the rest arrives.
            let (first, rest) = whole.split_at(1);
            client.write_all(first).await.unwrap();
            let reading = tokio::spawn(async move {
                read_preface(server, Duration::from_secs(60), &CancellationToken::new()).await
            });
            client.write_all(rest).await.unwrap();
            let mut stream = reading.await.unwrap().unwrap();
            let mut read = vec![0; whole.len()];
            stream.read_exact(&mut read).await.unwrap();
            assert_eq!(read, whole);
        }

        let (silent, server) = tokio::io::duplex(64);
        stop.cancel();
        let long = Duration::from_secs(3600);
        assert!(read_preface(server, long, &stop).await.is_none());
        drop(silent);
    }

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

    #[test]
    fn an_unreadable_certificate_is_reported_first_and_with_its_cause_once() {
        let dir = tempfile::tempdir().unwrap();
        let cert_file = dir.path().join("cert.pem");
        let error = pem::load_key_pair(&cert_file, &dir.path().join("key.pem")).unwrap_err();
        let error = ListenTlsError::from(error);
        assert!(matches!(error, ListenTlsError::Certificate(_)));

        let cause = std::fs::read(&cert_file).unwrap_err();
        assert_eq!(
            strongroom_base::errors::format_chain(&error),
            format!("{} cannot be read: {cause}", cert_file.display())
        );
    }
}
