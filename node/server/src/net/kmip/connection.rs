//! Serves the messages of one KMIP client, one after the other.
//!
//! Invariants
//! - Being idle, a revocation and a stop close the connection only between two messages.
//! - Only the pipeline, which audits it, decides that a certificate is no longer valid. This node's
//!   own state may lag, so it only prompts the question.

use std::{
    sync::{
        Once,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};

use http::StatusCode;
use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use strongroom_base::clock;
use strongroom_core::{
    ApiConnection, Certificates,
    http::{KmipMountError, KmipService},
};
use strongroom_kit::{Failure, ZeroizingVec, crypto::Sha256};
use strongroom_kmip::exchange::{self, CLIENT_PATH, ClientName, Pipeline};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::framing::{self, FramingError, MessageMemory};
use crate::net::{
    handshake::{ClientTlsStream, DISCARD_TIMEOUT, discard_input},
    prefixed_stream::PrefixedStream,
};

type KmipStream = ClientTlsStream<PrefixedStream<TcpStream>>;

const CONNECTIONS: &str = "strongroom.kmip.connections";
const MESSAGES: &str = "strongroom.kmip.messages_total";

/// How often the certificate is checked, if this node has applied anything since the last check.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The additional pause after the pipeline has not confirmed a refusal. Each question is audited.
const RECHECK_DELAY: Duration = Duration::from_secs(10);
/// How long a stopping listener waits for a connection's next message. KMIP cannot announce a close,
/// and clients send several messages for one operation of their own.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// State shared by the connections of one listener.
pub(super) struct KmipContext {
    pub(super) service: KmipService,
    pub(super) idle_timeout: Duration,
    pub(super) memory: MessageMemory,
    pub(super) metrics: KmipMetrics,
    /// Cancelled when the listener no longer accepts connections.
    pub(super) stop: CancellationToken,
    /// Cancelled when it no longer accepts messages either.
    pub(super) drain_ended: CancellationToken,
}

pub(super) struct KmipMetrics {
    connections: Gauge,
    executed: Counter,
    denied: Counter,
    failed: Counter,
    malformed: Counter,
}

impl KmipMetrics {
    pub(super) fn register(listener: &str) -> Self {
        describe_gauge!(CONNECTIONS, "Open KMIP connections");
        describe_counter!(MESSAGES, "KMIP request messages, by outcome");
        let messages = |outcome: &'static str| counter!(MESSAGES, "listener" => listener.to_owned(), "outcome" => outcome);
        Self {
            connections: gauge!(CONNECTIONS, "listener" => listener.to_owned()),
            executed: messages("executed"),
            denied: messages("denied"),
            failed: messages("failed"),
            malformed: messages("malformed"),
        }
    }
}

/// Whether the client has a response to read when the server closes the connection.
#[derive(PartialEq, Eq)]
enum Closing {
    Idle,
    AfterResponse,
}

/// A client that has completed the handshake.
struct KmipClient<'c> {
    context: &'c KmipContext,
    connection: ApiConnection,
    /// Only the client's own certificate, because nothing reads the rest of its chain.
    certificates: Certificates,
    authenticated: Once,
    refused: CancellationToken,
}

/// The pipeline, for one message.
struct MessagePipeline<'c> {
    client: &'c KmipClient<'c>,
    /// The status of the last call; 0 before the first.
    status: AtomicU16,
}

/// Serves `stream` until either side closes it.
pub(super) async fn serve(
    mut stream: KmipStream,
    connection: ApiConnection,
    context: &KmipContext,
) {
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificates: Certificates = chain.iter().take(1).map(|leaf| leaf.to_vec()).collect();
    context.metrics.connections.increment(1);
    let client = KmipClient {
        context,
        connection: connection.with_certificates(certificates.clone()),
        certificates,
        authenticated: Once::new(),
        refused: CancellationToken::new(),
    };

    let outcome = tokio::select! {
        outcome = Box::pin(client.serve_messages(&mut stream)) => outcome,
        never = Box::pin(client.watch_certificate()) => match never {},
    };
    match outcome {
        Ok(closing) => {
            let close = async {
                stream.shutdown().await?;
                if closing == Closing::AfterResponse {
                    // Below TLS, so that no request is decrypted.
                    discard_input(stream.get_mut().0).await?;
                }
                std::io::Result::Ok(())
            };
            // The connection is closed whether or not the client cooperates.
            let _ = timeout(DISCARD_TIMEOUT, close).await;
        }
        Err(error) => tracing::debug!(%error, "a KMIP connection closed"),
    }
}

impl KmipClient<'_> {
    async fn serve_messages(&self, stream: &mut KmipStream) -> Result<Closing, FramingError> {
        let KmipContext {
            memory, metrics, ..
        } = self.context;
        while let Some(first_byte) = self.next_message(stream).await? {
            let request = match framing::read_request(stream, first_byte, memory, now()).await {
                Ok(request) => request,
                Err(FramingError::InvalidHeader(response)) => {
                    metrics.malformed.increment(1);
                    framing::write_response(stream, &response.0, memory).await?;
                    return Ok(Closing::AfterResponse);
                }
                Err(error) => return Err(error),
            };
            let reply = Box::pin(self.execute(&request.bytes)).await;
            drop(request);
            framing::write_response(stream, &reply.message, memory).await?;
            if reply.closes || self.context.drain_ended.is_cancelled() {
                return Ok(Closing::AfterResponse);
            }
        }
        Ok(Closing::Idle)
    }

    /// Waits for the first byte of a message. Returns `None` if the connection is to be closed.
    async fn next_message(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<Option<u8>, FramingError> {
        let context = self.context;
        let drain_deadline = Instant::now() + DRAIN_IDLE_TIMEOUT;
        let drained = async {
            context.stop.cancelled().await;
            sleep_until(drain_deadline).await;
        };
        tokio::select! {
            biased;
            () = self.refused.cancelled() => Ok(None),
            first_byte = stream.read_u8() => Ok(Some(first_byte?)),
            () = drained => Ok(None),
            () = sleep(context.idle_timeout) => Ok(None),
        }
    }

    async fn execute(&self, message: &[u8]) -> exchange::Reply {
        let KmipContext {
            service, metrics, ..
        } = self.context;
        let pipeline = MessagePipeline {
            client: self,
            status: AtomicU16::new(0),
        };
        let mut reply = exchange::exchange(&pipeline, self.leaf(), message, now()).await;
        match pipeline.status.into_inner() {
            0 => metrics.malformed.increment(1),
            200 => {
                metrics.executed.increment(1);
                self.mark_authenticated();
            }
            403 => metrics.denied.increment(1),
            _ => {
                metrics.failed.increment(1);
                // Such a node will not serve the next message either. A load balancer moves only
                // new connections.
                reply.closes |= matches!(
                    service.local_mount().await,
                    Err(KmipMountError::Sealed | KmipMountError::DrSecondary)
                );
            }
        }
        reply
    }

    /// Cancels `refused` once the certificate is revoked, or its role, scope or mount is gone.
    async fn watch_certificate(&self) -> ! {
        let mut valid_at = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            if !self.is_refused_locally(&mut valid_at).await {
                continue;
            }
            if self.is_refused_by_pipeline().await {
                self.refused.cancel();
                std::future::pending::<!>().await;
            }
            sleep(RECHECK_DELAY).await;
        }
    }

    /// `valid_at` is the log index at which the certificate was last found valid.
    async fn is_refused_locally(&self, valid_at: &mut Option<u64>) -> bool {
        let mount = match self.context.service.local_mount().await {
            Ok(mount) if *valid_at == Some(mount.applied()) => return false,
            Ok(mount) => mount,
            Err(error) => return matches!(error, KmipMountError::NotMounted(_)),
        };
        match mount.read(CLIENT_PATH, &self.certificates).await {
            Ok(_) => {
                *valid_at = Some(mount.applied());
                self.mark_authenticated();
                false
            }
            Err(error) => matches!(error, Failure::Denied | Failure::DeniedBecause(_)),
        }
    }

    async fn is_refused_by_pipeline(&self) -> bool {
        // The engine ignores the query, which names the client in audit records.
        let name = ClientName::from_certificate(self.leaf());
        let query = name.as_ref().map_or_else(Vec::new, |name| {
            vec![
                ("scope", name.scope.as_str()),
                ("role", name.role.as_str()),
                ("serial_number", name.serial_number.as_str()),
            ]
        });
        let service = &self.context.service;
        let (status, _) = service.get(&self.connection, CLIENT_PATH, &query).await;
        status == StatusCode::FORBIDDEN
    }

    fn mark_authenticated(&self) {
        self.authenticated.call_once(|| {
            let fingerprint = hex::encode(Sha256::digest(self.leaf()));
            self.connection.mark_authenticated_as(&fingerprint);
        });
    }

    fn leaf(&self) -> &[u8] {
        self.certificates.first().map_or(&[], Vec::as_slice)
    }
}

impl Drop for KmipClient<'_> {
    fn drop(&mut self) {
        self.context.metrics.connections.decrement(1);
    }
}

impl Pipeline for MessagePipeline<'_> {
    async fn call(&self, path: &'static str, body: ZeroizingVec) -> (u16, impl AsRef<[u8]> + Send) {
        let service = &self.client.context.service;
        let (status, body) = service.post(&self.client.connection, path, body).await;
        self.status.store(status.as_u16(), Ordering::Relaxed);
        (status.as_u16(), body)
    }
}

/// Seconds since the Unix epoch.
fn now() -> u64 {
    clock::now_ms() / 1000
}
