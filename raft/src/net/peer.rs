//! Peer identity and dialing: names in certificates, and outgoing connections.
//!
//! Invariants
//! - Node N's certificate names `n<N>.<cluster id in hex>.strongroom`. The dialing side requires
//!   exactly that name, and the accepting side reads the ID from it. A Raft ID that a peer claims
//!   in its first message, the [`Hello`], is not trusted: `server.rs` compares it with the
//!   certificate, and a node in a quorum recovery first dials that ID, which verifies the
//!   certificate.
//! - Every step of establishing a connection has a timeout.

use std::{
    collections::HashMap,
    future::poll_fn,
    io,
    pin::Pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_sink::Sink;
use futures_util::StreamExt;
use parking_lot::Mutex;
use prost::Message;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, TlsStream};
use tokio_util::codec::Framed;
use x509_parser::{extensions::GeneralName, prelude::FromDer};

use super::{
    directory::PeerDirectory,
    frame::{Frame, FrameCodec, FrameKind},
    read_ahead::ReadAhead,
    wire::{ConnectionPurpose, Hello, HelloReply, PROTOCOL},
};
use crate::{
    disk::{
        identity::{RaftIdentity, cluster_id_from_hex, cluster_id_hex},
        log::LogStore,
    },
    net::error::PeerError,
    process::runtime::{Instant, Tcp, TcpStream},
    types::{epoch::Epoch, error::DialError},
};

/// ALPN name of this crate's protocol; the number is the version of framing and handshake.
pub const ALPN: &str = "strongroom-raft/1";

/// A member that has left stays listed for a day. Without this pause, every heartbeat would cost a
/// DNS query, or a TLS handshake with the node that now has its address.
const LEFT_MEMBER_REDIAL_DELAY: Duration = Duration::from_secs(1);

/// A framed connection after the handshake.
pub(crate) type PeerConnection = Framed<PeerStream, FrameCodec>;

/// A mutually authenticated connection between two nodes.
pub type PeerStream = TlsStream<ReadAhead<TcpStream>>;

/// The DNS name in node `raft_id`'s certificate.
pub(crate) fn dns_name(cluster_id: &[u8; 16], raft_id: u64) -> String {
    format!("n{raft_id}.{}.strongroom", cluster_id_hex(cluster_id))
}

/// The inverse of [`dns_name`].
fn parse_dns_name(name: &str) -> Option<([u8; 16], u64)> {
    let (id, rest) = name.strip_prefix('n')?.split_once('.')?;
    let cluster = cluster_id_from_hex(rest.strip_suffix(".strongroom")?)?;
    let id: u64 = id.parse().ok()?;
    // Accept only the canonical spelling.
    (dns_name(&cluster, id) == name).then_some((cluster, id))
}

/// The cluster ID and Raft ID in a certificate that TLS has already verified.
pub(crate) fn certificate_identity(certificate: &CertificateDer<'_>) -> Option<([u8; 16], u64)> {
    let (_, parsed) = x509_parser::certificate::X509Certificate::from_der(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok()??;
    let mut identities = names.value.general_names.iter().filter_map(|name| {
        let GeneralName::DNSName(name) = name else {
            return None;
        };
        parse_dns_name(name)
    });
    let identity = identities.next()?;
    // A certificate that names more than one node is rejected.
    identities.next().is_none().then_some(identity)
}

/// Reports from leaders that this node was removed from the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RemovalNotices {
    /// Time of the first report.
    pub(crate) first_at: Instant,
    /// Time of the latest report.
    pub(crate) last_at: Instant,
    /// The message of the first report.
    pub(crate) reason: String,
}

/// The result of a plain TCP connection attempt to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TcpProbeResult {
    /// The host is up, but no process listens on the port.
    Refused,
    /// A process listens, or did a moment ago.
    Listening,
    /// The probe was inconclusive.
    Unknown,
}

/// Opens connections to members.
pub(crate) struct Dialer {
    identity: RaftIdentity,
    tcp: Tcp,
    pub(crate) directory: Arc<PeerDirectory>,
    /// The caller's configuration; the ALPN name is set per connection.
    client_tls: Arc<rustls::ClientConfig>,
    connectors_by_alpn: Mutex<HashMap<&'static str, TlsConnector>>,
    /// Timeout of each step: TCP connect, TLS handshake, hello.
    step_timeout: Duration,
    removal_notices: Mutex<Option<RemovalNotices>>,
    /// The source of this node's epoch; `None` before Raft runs.
    log: Option<LogStore>,
    /// This node's `cluster_addr`; empty before Raft runs.
    own_address: String,
    /// See [`Dialer::recovery_exclusion_reason`].
    recovery_exclusion_reason: OnceLock<String>,
}

impl Dialer {
    pub(crate) fn new(
        identity: RaftIdentity,
        directory: Arc<PeerDirectory>,
        client_tls: Arc<rustls::ClientConfig>,
        step_timeout: Duration,
    ) -> Self {
        Self {
            identity,
            directory,
            client_tls,
            tcp: Tcp::new(),
            connectors_by_alpn: Mutex::default(),
            step_timeout,
            removal_notices: Mutex::default(),
            log: None,
            own_address: String::new(),
            recovery_exclusion_reason: OnceLock::new(),
        }
    }

    /// Sets the log and the address of a node that runs Raft.
    pub(crate) fn for_running_node(mut self, log: LogStore, own_address: String) -> Self {
        self.own_address = own_address;
        self.log = Some(log);
        self
    }

    pub(super) fn log(&self) -> Option<&LogStore> {
        self.log.as_ref()
    }

    /// The message with which a member of a recovered cluster reported that its `peers.json`
    /// excluded this node, if one did.
    pub(crate) fn recovery_exclusion_reason(&self) -> Option<&String> {
        self.recovery_exclusion_reason.get()
    }

    /// The reports of this node's removal. They are discarded if a leader was in contact after the
    /// first one.
    pub(crate) fn removal_notices(&self, last_leader_contact: Instant) -> Option<RemovalNotices> {
        let mut removals = self.removal_notices.lock();
        if removals
            .as_ref()
            .is_some_and(|notices| notices.first_at < last_leader_contact)
        {
            *removals = None;
        }
        removals.clone()
    }

    fn record_removal(&self, reason: &str) {
        let now = Instant::now();
        let mut removals = self.removal_notices.lock();
        let notices = removals.get_or_insert_with(|| RemovalNotices {
            first_at: now,
            last_at: now,
            reason: reason.to_owned(),
        });
        notices.last_at = now;
    }

    fn connector(&self, alpn: &'static str) -> TlsConnector {
        let mut by_alpn = self.connectors_by_alpn.lock();
        let connector = by_alpn.entry(alpn).or_insert_with(|| {
            let mut config = (*self.client_tls).clone();
            config.alpn_protocols = vec![alpn.as_bytes().to_vec()];
            TlsConnector::from(Arc::new(config))
        });
        connector.clone()
    }

    /// Checks whether a process listens at member `id`'s address. `Refused` only if every address
    /// that its name resolves to refuses.
    pub(crate) async fn probe_tcp(&self, id: u64, probe_timeout: Duration) -> TcpProbeResult {
        let Some(addr) = self.directory.address(id) else {
            return TcpProbeResult::Unknown;
        };
        let Ok(Ok(addresses)) = timeout(probe_timeout, tokio::net::lookup_host(addr)).await else {
            return TcpProbeResult::Unknown;
        };

        let mut outcome = TcpProbeResult::Unknown;
        for address in addresses {
            match timeout(probe_timeout, self.tcp.connect(address)).await {
                Ok(Ok(_)) => return TcpProbeResult::Listening,
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    outcome = TcpProbeResult::Refused;
                }
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionReset => {
                    return TcpProbeResult::Listening;
                }
                Ok(Err(_)) | Err(_) => return TcpProbeResult::Unknown,
            }
        }
        outcome
    }

    /// Connects to member `id` with mutual TLS, for protocol `alpn`.
    pub(crate) async fn connect_tls(
        &self,
        id: u64,
        alpn: &'static str,
    ) -> Result<PeerStream, DialError> {
        // This node has voted in a recovered epoch but has none of its entries yet, so the
        // directory still holds the members from before the recovery.
        if self
            .log
            .as_ref()
            .is_some_and(LogStore::awaits_recovered_membership)
        {
            return Err(DialError::UnknownMember(id));
        }
        let addr = self
            .directory
            .address(id)
            .ok_or(DialError::UnknownMember(id))?;
        let connected = self.connect_tls_at(id, addr, alpn).await;
        if connected.is_err() && self.directory.left.load().contains(&id) {
            tokio::time::sleep(LEFT_MEMBER_REDIAL_DELAY).await;
        }
        connected
    }

    /// Dials node `id` at `address` from now on, if its certificate is presented there.
    pub(crate) async fn discover(&self, id: u64, address: &str) -> Result<(), DialError> {
        self.connect_tls_at(id, address.to_owned(), ALPN).await?;
        self.directory.set_discovered(id, address);
        Ok(())
    }

    async fn connect_tls_at(
        &self,
        id: u64,
        addr: String,
        alpn: &'static str,
    ) -> Result<PeerStream, DialError> {
        let connect_error = |source| DialError::Connect {
            id,
            addr: addr.clone(),
            source,
        };
        let name = ServerName::try_from(dns_name(&self.identity.cluster_id, id))
            .map_err(|error| connect_error(io::Error::other(error)))?;

        let tcp = timeout(self.step_timeout, self.tcp.connect(&addr))
            .await
            .map_err(|_| DialError::TimedOut(id))?
            .map_err(connect_error)?;
        tcp.set_nodelay(true).map_err(connect_error)?;

        let tcp = ReadAhead::new(tcp);
        let tls = timeout(self.step_timeout, self.connector(alpn).connect(name, tcp))
            .await
            .map_err(|_| DialError::TimedOut(id))?
            .map_err(connect_error)?;
        if tls.get_ref().1.alpn_protocol() != Some(alpn.as_bytes()) {
            return Err(connect_error(io::Error::other(PeerError::AlpnNotAgreed(
                alpn,
            ))));
        }
        Ok(tls.into())
    }

    /// Connects to member `id` for this crate's own protocol, and exchanges the hello.
    pub(crate) async fn open_raft_connection(
        &self,
        id: u64,
        purpose: ConnectionPurpose,
    ) -> Result<PeerConnection, DialError> {
        let identity = &self.identity;
        let epoch = self.log.as_ref().map(LogStore::epoch).unwrap_or_default();
        let hello = Hello {
            purpose: purpose.to_u32(),
            epoch: Some(epoch.0),
            cluster_addr: self.own_address.clone(),
            ..new_hello(identity, id)
        };
        let (connection, hello_reply) = self.handshake(id, &hello).await?;
        if hello_reply.refused.is_empty() {
            return Ok(connection);
        }

        // A removal notice counts only from this node's epoch or one with more recoveries, not from
        // a former member.
        match hello_reply.epoch.map_or(epoch, Epoch) {
            peer_epoch if hello_reply.removed && peer_epoch == epoch => {
                self.record_removal(&hello_reply.refused)
            }
            peer_epoch if hello_reply.removed && peer_epoch.supersedes(epoch) => {
                self.recovery_exclusion_reason
                    .get_or_init(|| hello_reply.refused.clone());
            }
            _ => {}
        }

        Err(DialError::Refused {
            id,
            reason: hello_reply.refused,
        })
    }

    /// Connects to member `id`, sends `hello` and reads the reply.
    pub(super) async fn handshake(
        &self,
        id: u64,
        hello: &Hello,
    ) -> Result<(PeerConnection, HelloReply), DialError> {
        let mut connection = Framed::new(self.connect_tls(id, ALPN).await?, FrameCodec);
        let hello_reply = timeout(self.step_timeout, exchange_hello(&mut connection, hello))
            .await
            .map_err(|_| DialError::TimedOut(id))?
            .map_err(|source| DialError::Connect {
                id,
                addr: self.directory.address(id).unwrap_or_default(),
                source,
            })?;
        Ok((connection, hello_reply))
    }
}

async fn exchange_hello(connection: &mut PeerConnection, hello: &Hello) -> io::Result<HelloReply> {
    send_frame(connection, message_frame(FrameKind::Hello, hello)).await?;
    let response = connection
        .next()
        .await
        .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))??;
    if response.kind != FrameKind::Welcome {
        return Err(io::Error::other(PeerError::UnexpectedMessage("a welcome")));
    }
    HelloReply::decode(response.body).map_err(io::Error::other)
}

/// The first message from the node `sender` to node `to`, with no purpose set.
pub(crate) fn new_hello(sender: &RaftIdentity, to: u64) -> Hello {
    Hello {
        protocol: PROTOCOL,
        cluster_id: sender.cluster_id.to_vec(),
        from: sender.raft_id,
        to,
        ..Hello::default()
    }
}

/// Sends one frame and flushes the connection.
pub(crate) async fn send_frame(connection: &mut PeerConnection, frame: Frame) -> io::Result<()> {
    buffer_frame(connection, frame).await?;
    flush(connection).await
}

/// Buffers one frame, so that several are written together; see [`flush`].
pub(crate) async fn buffer_frame(
    connection: &mut (impl Sink<Frame, Error = io::Error> + Unpin),
    frame: Frame,
) -> io::Result<()> {
    poll_fn(|cx| Pin::new(&mut *connection).poll_ready(cx)).await?;
    Pin::new(&mut *connection).start_send(frame)
}

/// Writes all buffered frames.
pub(crate) async fn flush(
    connection: &mut (impl Sink<Frame, Error = io::Error> + Unpin),
) -> io::Result<()> {
    poll_fn(|cx| Pin::new(&mut *connection).poll_flush(cx)).await
}

/// A frame without flags or sequence number.
pub(crate) fn message_frame(kind: FrameKind, body: &impl Message) -> Frame {
    Frame {
        kind,
        flags: 0,
        seq: 0,
        body: body.encode_to_vec().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_name_has_one_spelling() {
        let cluster = [0xa1; 16];
        let good = dns_name(&cluster, 42);
        assert_eq!(parse_dns_name(&good), Some((cluster, 42)));
        for bad in [
            "",
            "n42",
            "n42.strongroom",
            &good.to_uppercase(),
            &good.replace("n42", "n042"),
            &good.replace("n42", "n+42"),
            &good.replace("n42", "42"),
            &good.replace("n42", "n99999999999999999999"),
            &good.replace("a1a1", "a1"),
            &format!("{good}."),
            &format!("x.{good}"),
        ] {
            assert_eq!(parse_dns_name(bad), None, "{bad}");
        }
    }
}
