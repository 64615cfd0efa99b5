//! The KMIP port: accepts connections with mutual TLS, and passes each message to the API.
//!
//! Invariants
//! - The port is open for as long as those of the HTTP listeners, whatever the state of its mount.
//! - Connections are bounded. One can be evicted until its certificate is known to be a valid
//!   credential, and if that certificate has more than its share of them.

mod connection;
mod framing;
mod identity;
mod resolver;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use socket2::{SockRef, TcpKeepalive};
use strongroom_config::KmipListenerConfig;
use strongroom_core::{http::KmipService, slots::FairSlotPool};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::identity::is_own_certificate;
use self::{
    connection::{KmipContext, KmipMetrics},
    framing::MessageMemory,
    identity::ServerIdentity,
};
use super::{
    accept::{ConnectionGate, accept_until},
    handshake::accept_tls,
};

/// Detects a peer that has vanished within two and a half minutes, with Linux's nine probes, and
/// keeps firewalls from forgetting a connection that is idle for hours.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(10));
/// How long a stopping listener serves clients that keep sending messages.
const BUSY_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

struct KmipAcceptor {
    gate: ConnectionGate,
    identity: ServerIdentity,
    context: KmipContext,
}

/// Opens the port of a KMIP listener.
pub(crate) async fn bind(config: &KmipListenerConfig) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(config.address).await?;
    // Accepted sockets inherit it.
    SockRef::from(&listener).set_tcp_keepalive(&KEEPALIVE)?;
    Ok(listener)
}

/// Serves `service` on `listener` until `stop` is cancelled, then closes each connection between
/// two messages. The caller bounds that wait.
pub(crate) async fn serve(
    listener: TcpListener,
    config: KmipListenerConfig,
    service: KmipService,
    stop: CancellationToken,
) {
    let name = config.address.to_string();
    let slots = FairSlotPool::new(config.max_connections, "kmip_connections");
    let acceptor = Arc::new(KmipAcceptor {
        context: KmipContext {
            service,
            idle_timeout: config.idle_timeout,
            memory: MessageMemory::default(),
            metrics: KmipMetrics::register(&name),
            stop: stop.clone(),
            drain_ended: CancellationToken::new(),
        },
        identity: ServerIdentity::new(name.clone()),
        gate: ConnectionGate::new(name, config.proxy_protocol, slots),
    });

    let preloading = Arc::clone(&acceptor).preload_identity();
    tokio::spawn(stop.clone().run_until_cancelled_owned(preloading));
    let connections = TaskTracker::new();
    accept_until(listener, &stop, |stream, peer| {
        connections.spawn(Arc::clone(&acceptor).serve_client(stream, peer));
    })
    .await;

    connections.close();
    let _ = tokio::time::timeout(BUSY_DRAIN_TIMEOUT, connections.wait()).await;
    acceptor.context.drain_ended.cancel();
    connections.wait().await;
}

impl KmipAcceptor {
    async fn preload_identity(self: Arc<Self>) {
        self.identity.keep_loaded(&self.context.service).await;
    }

    async fn serve_client(self: Arc<Self>, stream: TcpStream, peer: SocketAddr) {
        let context = &self.context;
        let admission = self.gate.admit(stream, peer);
        let admitted = context.drain_ended.run_until_cancelled(admission).await;
        let Some((stream, client_ip, client)) = admitted.flatten() else {
            return;
        };

        let serving = Box::pin(async {
            let config = async {
                context.service.catch_up().await;
                Ok(self.identity.current(&context.service).await?)
            };
            let handshake = Box::pin(accept_tls(stream, config));
            match context.drain_ended.run_until_cancelled(handshake).await {
                Some(Ok(Some(stream))) => {
                    Box::pin(connection::serve(stream, client.clone(), context)).await;
                }
                Some(Err(error)) => self.gate.failures.record(client_ip, &error),
                Some(Ok(None)) | None => {}
            }
        });
        if client.run_until_evicted(serving).await.is_err() {
            tracing::debug!("closed a KMIP connection to admit a new one");
        }
    }
}
