//! The client port: accepts connections, speaks TLS, hands requests to a router, and drains at shutdown.
//!
//! Invariants
//! - Connections are bounded. Past [`MAX_CONNECTIONS`] the client that has most of those on which no valid token was shown loses one.
//! - A peer that stalls in the handshake or in the request head is cut off.
//! - Certificates are read again on demand; a pair that does not load leaves the old one in use.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use rustix::process::{Resource, getrlimit};
use rustls::{
    ServerConfig, SupportedProtocolVersion,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
    version::{TLS12, TLS13},
};
use strongroom_config::{ClientAuth, HttpTimeouts, ListenerTls, Proxies, TlsVersion, pem};
use strongroom_core::{Certificates, Connection, Service, places::Places};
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
    activity::Protocol,
    begun::Begun,
    connection::{self, Accepted, Http},
    proxy,
};

/// Open connections per listener. See [`Places`] for who gets them.
const MAX_CONNECTIONS: usize = 8192;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a listener's TLS could not be set up.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ListenTlsError(String);

/// The certificate in use, replaceable while connections are served.
#[derive(Debug)]
pub(crate) struct ReloadableCert {
    settings: ListenerTls,
    current: ArcSwap<CertifiedKey>,
}

impl ReloadableCert {
    /// Reads the pair named by `settings`.
    pub(crate) fn load(settings: ListenerTls) -> Result<Arc<Self>, ListenTlsError> {
        let current = ArcSwap::from_pointee(read_pair(&settings)?);
        Ok(Arc::new(Self { settings, current }))
    }

    /// Reads the pair again; new connections get it.
    pub(crate) fn reload(&self) -> Result<(), ListenTlsError> {
        self.current.store(Arc::new(read_pair(&self.settings)?));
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
        let verifier = |ca_file| pem::client_verifier(ca_file).map_err(ListenTlsError);
        let verifier = match &self.settings.client_auth {
            ClientAuth::Off => None,
            ClientAuth::Asked => Some(ClientVerifier::any()),
            ClientAuth::Optional { ca_file } => Some(verifier(ca_file)?.optional()),
            ClientAuth::Required { ca_file } => Some(verifier(ca_file)?),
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

fn read_pair(settings: &ListenerTls) -> Result<CertifiedKey, ListenTlsError> {
    pem::pair(&settings.cert_file, &settings.key_file)
        .map_err(|problems| ListenTlsError(problems.cert.or(problems.key).unwrap_or_default()))
}

/// A listening socket.
pub(crate) trait Accept: Send + Sync {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// The next connection, and the address of its other end.
    fn next_client(&self) -> impl Future<Output = io::Result<(Self::Stream, IpAddr)>> + Send;
}

/// Bytes that the kernel queues for a client beyond its receive window. Without a limit, a socket becomes writable only after
/// megabytes have drained, and a client that reads slowly looks like one that reads nothing.
const MAX_UNSENT: u32 = 128 << 10;

impl Accept for TcpListener {
    type Stream = TcpStream;

    async fn next_client(&self) -> io::Result<(TcpStream, IpAddr)> {
        let (stream, from) = self.accept().await?;
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "TCP_NODELAY could not be set");
        }
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT) {
            tracing::debug!(%error, "TCP_NOTSENT_LOWAT could not be set");
        }
        Ok((stream, from.ip()))
    }
}

/// Serves `service` on `listener` until `stop`, then closes idle connections and lets open requests end (the caller bounds the wait).
pub(crate) async fn serve(
    listener: impl Accept,
    timeouts: HttpTimeouts,
    proxies: Option<Proxies>,
    tls: Option<Arc<ServerConfig>>,
    service: Service,
    stop: CancellationToken,
) {
    let acceptor = tls.map(TlsAcceptor::from);
    let proxies = Arc::new(proxies);
    let places = Places::new(MAX_CONNECTIONS, "connections");
    let http = Arc::new(Http {
        service,
        timeouts,
        connections: watch::Sender::new(()),
        crowded_above,
    });
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            accepted = accept(&listener) => accepted,
        };
        let Some((stream, from)) = accepted else {
            continue;
        };
        let shutdown = http.connections.subscribe();
        let (acceptor, http, stop) = (acceptor.clone(), Arc::clone(&http), stop.clone());
        let (places, proxies) = (places.clone(), Arc::clone(&proxies));
        tokio::spawn(async move {
            let Some((stream, client)) = identify(stream, from, &proxies, &places).await else {
                return;
            };
            let mut accepted = Accepted {
                client: client.clone(),
                shutdown,
            };
            let serving = Box::pin(async move {
                match handshake(stream, acceptor).await {
                    Some(Either::Plain(stream)) => speak(stream, accepted, http, &stop).await,
                    Some(Either::Tls(stream)) => {
                        accepted.client = accepted.client.showing(shown(&stream));
                        speak(*stream, accepted, http, &stop).await;
                    }
                    None => {}
                }
            });
            if client.hold(serving).await.is_err() {
                tracing::debug!("closed an unauthenticated connection to admit a new one");
            }
        });
    }
    drop(listener);
    http.connections.send_replace(());
    http.connections.closed().await;
}

/// Half of the connections that a listener can have. A connection that has shown a valid token is never evicted, so beyond this number
/// idle ones must not keep their slots and descriptors for `http_idle_timeout`.
fn crowded_above() -> usize {
    let descriptors = getrlimit(Resource::Nofile).current;
    let descriptors = descriptors.and_then(|limit| usize::try_from(limit).ok());
    MAX_CONNECTIONS.min(descriptors.unwrap_or(usize::MAX)) / 2
}

/// Serves the version of HTTP that the client begins with.
async fn speak<S>(stream: S, accepted: Accepted, http: Arc<Http>, stop: &CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Some(stream) = first_bytes(stream, http.timeouts.read_header, stop).await else {
        return;
    };
    let protocol = if stream.head == PREFACE {
        Protocol::Http2
    } else {
        Protocol::Http1
    };
    Box::pin(connection::serve(stream, protocol, accepted, http)).await;
}

/// Who connects, and a place for it; `None`: it is closed.
async fn identify<S: AsyncRead + Unpin>(
    stream: S,
    from: IpAddr,
    proxies: &Option<Proxies>,
    places: &Places,
) -> Option<(Begun<S>, Connection)> {
    let place = places.enter(from)?;
    let named = proxy::client(stream, from, proxies.as_ref());
    let named = place.hold(tokio::time::timeout(HANDSHAKE_TIMEOUT, named));
    let (client, stream) = match named.await {
        Ok(Ok(Ok(named))) => named,
        Ok(Ok(Err(error))) => {
            tracing::debug!(%error, "rejected a connection: PROXY protocol");
            return None;
        }
        Ok(Err(_)) | Err(_) => return None,
    };
    let place = if client == from {
        place
    } else {
        // It was the load balancer's until now.
        drop(place);
        places.enter(client)?
    };
    Some((stream, Connection::new(client, Some(place))))
}

/// What an HTTP/2 client sends first. Source: RFC 9113, section 3.4.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The stream once it is clear which version of HTTP is spoken on it; the connection's timeouts start only then, so a client that
/// says nothing, or stops within the preface, would hold its place for ever. A silent one is also let go at `stop`.
async fn first_bytes<S>(
    mut stream: S,
    head_timeout: Duration,
    stop: &CancellationToken,
) -> Option<Begun<S>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut head = Vec::with_capacity(PREFACE.len());
    let spoke = tokio::select! {
        () = stop.cancelled() => false,
        read = tokio::time::timeout(head_timeout, read_version(&mut stream, &mut head)) => {
            matches!(read, Ok(Ok(())))
        }
    };
    spoke.then(|| Begun::new(head, stream))
}

/// Reads until `head` is the preface, or something else.
async fn read_version(stream: &mut (impl AsyncRead + Unpin), head: &mut Vec<u8>) -> io::Result<()> {
    while PREFACE.starts_with(head) && head.len() < PREFACE.len() {
        let missing = (PREFACE.len() - head.len()) as u64;
        if stream.take(missing).read_buf(head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

/// The certificates that a client has shown.
fn shown<S>(stream: &tokio_rustls::server::TlsStream<S>) -> Certificates {
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    chain.iter().map(|one| one.to_vec()).collect()
}

enum Either<S> {
    Plain(Begun<S>),
    Tls(Box<tokio_rustls::server::TlsStream<ReadAhead<Begun<S>>>>),
}

async fn accept<L: Accept>(listener: &L) -> Option<(L::Stream, IpAddr)> {
    match listener.next_client().await {
        Ok(accepted) => Some(accepted),
        Err(error) => {
            // Out of descriptors, usually: wait for some connection to end instead of spinning.
            tracing::warn!(%error, "accepting a client connection failed");
            tokio::time::sleep(Duration::from_millis(100)).await;
            None
        }
    }
}

async fn handshake<S>(stream: Begun<S>, acceptor: Option<TlsAcceptor>) -> Option<Either<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let Some(acceptor) = acceptor else {
        return Some(Either::Plain(stream));
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(ReadAhead::new(stream))).await {
        Ok(Ok(stream)) => Some(Either::Tls(Box::new(stream))),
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
    async fn a_silent_client_is_let_go_and_a_speaking_one_loses_nothing() {
        let (soon, stop) = (Duration::from_millis(50), CancellationToken::new());
        let (silent, server) = tokio::io::duplex(64);
        assert!(first_bytes(server, soon, &stop).await.is_none());
        drop(silent);

        // One that stops where it could still become HTTP/2.
        for start in [&b"P"[..], b"PRI * HT"] {
            let (mut stopping, server) = tokio::io::duplex(64);
            stopping.write_all(start).await.unwrap();
            assert!(first_bytes(server, soon, &stop).await.is_none());
            drop(stopping);
        }

        let longer = [PREFACE, b"and more"].concat();
        for whole in [&b"GET"[..], b"PUT /v1/a", PREFACE, &longer] {
            let (mut speaking, server) = tokio::io::duplex(64);
            // In pieces: the version shows only with the last of them.
            let (first, rest) = whole.split_at(1);
            speaking.write_all(first).await.unwrap();
            let begun = tokio::spawn(async move {
                first_bytes(server, Duration::from_secs(60), &CancellationToken::new()).await
            });
            speaking.write_all(rest).await.unwrap();
            let mut stream = begun.await.unwrap().unwrap();
            let mut read = vec![0; whole.len()];
            stream.read_exact(&mut read).await.unwrap();
            assert_eq!(read, whole);
        }

        let (silent, server) = tokio::io::duplex(64);
        stop.cancel();
        let long = Duration::from_secs(3600);
        assert!(first_bytes(server, long, &stop).await.is_none());
        drop(silent);
    }

    #[tokio::test]
    async fn a_slow_client_does_not_hide_behind_the_send_buffer() {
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
