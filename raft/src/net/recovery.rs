//! The cluster port before Raft runs, while nodes with a `peers.json` compare their logs.
//!
//! An *inquiry* requests another node's [`PeerRecoveryReport`]. It is a [`Hello`] with `inquiry`
//! set and no purpose. The connection is always refused, and the refusal carries the report.
//! Version 0.1.0 refuses it without one.
//!
//! Invariant: no frame is read from a peer before TLS has authenticated it as a node of this
//! cluster.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures_util::{StreamExt, future::select_all, stream::FuturesUnordered};
use prost::Message;
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::codec::Framed;

use super::{
    cluster::ClusterHandle,
    directory::PeerDirectory,
    error::PeerError,
    frame::{FrameCodec, FrameKind},
    handshakes::{HandshakeLimiter, HandshakePermit},
    peer::{Dialer, certificate_identity, message_frame, new_hello, send_frame},
    read_ahead::ReadAhead,
    wire::{Hello, HelloReply, PeerRecoveryReport},
};
use crate::{
    disk::identity::RaftIdentity,
    process::runtime::{TcpListener, TcpStream},
    types::{
        PeerInfo,
        epoch::Epoch,
        error::DialError,
        proto::{log_id_from_proto, log_id_to_proto},
    },
};

/// The refusal that both Raft connections and inquiries get during a recovery.
const RECOVERING_MESSAGE: &str = "this node is being recovered with raft/peers.json";

/// An order-independent digest of a set of members, each given as name, address and whether it
/// votes.
pub(crate) fn members_digest<'a>(
    members: impl Iterator<Item = (&'a str, &'a str, bool)>,
) -> Vec<u8> {
    let line = |(name, address, is_voter)| format!("{name}\0{address}\0{is_voter}\n");
    let mut lines: Vec<String> = members.map(line).collect();
    lines.sort();
    Sha256::digest(lines.concat()).to_vec()
}

/// The response to an inquiry on a node that already runs Raft.
pub(super) async fn running_node_recovery_report(
    cluster: &ClusterHandle,
    inquiry: &Hello,
) -> io::Result<HelloReply> {
    let log = &cluster.log;
    let lacks_committed = match log_id_from_proto(inquiry.committed) {
        Some(id) => !log.awaits_recovered_membership() && log.lacks_entry(id).await?,
        None => false,
    };
    let membership_digest = cluster.metrics(|metrics| {
        let membership = &metrics.membership_config;
        members_digest(membership.nodes().map(|(id, info)| {
            let is_voter = membership.voter_ids().any(|voter| voter == *id);
            (info.name.as_str(), info.cluster_addr.as_str(), is_voter)
        }))
    });

    Ok(HelloReply {
        refused: "this node is running".to_owned(),
        report: Some(PeerRecoveryReport {
            members: membership_digest,
            epoch: log.epoch().0,
            last: log_id_to_proto(log.last_log_id().as_ref()),
            lacks_committed,
            is_running: true,
            has_leader: cluster.leader().is_some() && cluster.has_leader(),
            ..PeerRecoveryReport::default()
        }),
        ..HelloReply::default()
    })
}

/// Why a node listed in `peers.json` gave no report.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InquiryError {
    #[error("no member in this node's log has that node_id")]
    NotMember,
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("it runs a version that does not support peers.json")]
    Unsupported,
}

/// This node's side of the exchange of recovery reports.
pub(crate) struct RecoveryPort<'a> {
    pub(crate) identity: &'a RaftIdentity,
    pub(crate) listeners: &'a [TcpListener],
    pub(crate) server_tls: &'a Arc<rustls::ServerConfig>,
    pub(crate) client_tls: &'a Arc<rustls::ClientConfig>,
    /// Timeout of each step of a connection.
    pub(crate) step_timeout: Duration,
}

impl RecoveryPort<'_> {
    /// Fetches the report of node `id` at `address`.
    pub(crate) async fn fetch_report(
        &self,
        id: u64,
        address: &str,
        own_report: &PeerRecoveryReport,
    ) -> Result<PeerRecoveryReport, InquiryError> {
        let directory = Arc::<PeerDirectory>::default();
        let info = PeerInfo {
            cluster_addr: address.to_owned(),
            ..PeerInfo::default()
        };
        directory.replace(BTreeMap::from([(id, info)]));
        let identity = self.identity;
        let tls = Arc::clone(self.client_tls);
        let dialer = Dialer::new(identity.clone(), directory, tls, self.step_timeout);

        let inquiry = Hello {
            inquiry: true,
            committed: own_report.committed,
            ..new_hello(identity, id)
        };
        let (_, hello_reply) = dialer.handshake(id, &inquiry).await?;
        hello_reply.report.ok_or(InquiryError::Unsupported)
    }

    /// Responds to inquiries with `report` until a running node connects whose epoch satisfies
    /// `accepts_epoch`. Returns that node's Raft ID and epoch.
    pub(crate) async fn serve(
        &self,
        report: &PeerRecoveryReport,
        accepts_epoch: impl Fn(Epoch) -> bool,
    ) -> (u64, Epoch) {
        if self.listeners.is_empty() {
            return std::future::pending().await;
        }

        let handshakes = Arc::<HandshakeLimiter>::default();
        let mut connections = FuturesUnordered::new();
        loop {
            let accepting = self
                .listeners
                .iter()
                .map(|listener| Box::pin(listener.accept()));
            tokio::select! {
                (accepted, ..) = select_all(accepting) => match accepted {
                    Ok((tcp, from)) => {
                        let permit = handshakes.acquire(from.ip());
                        connections.push(Box::pin(self.respond(tcp, permit, report)));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a connection on the cluster port");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                },
                Some(result) = connections.next() => match result {
                    Ok(Some((from, epoch))) if accepts_epoch(epoch) => return (from, epoch),
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(%error, "a connection on the cluster port closed");
                    }
                },
            }
        }
    }

    /// Handles one connection. If the peer runs Raft and has dialed this node as a member, returns
    /// the Raft ID and epoch that its hello claims.
    async fn respond(
        &self,
        tcp: TcpStream,
        permit: HandshakePermit,
        report: &PeerRecoveryReport,
    ) -> io::Result<Option<(u64, Epoch)>> {
        let exchange = async {
            let acceptor = TlsAcceptor::from(Arc::clone(self.server_tls));
            let tls = acceptor.accept(ReadAhead::new(tcp)).await?;
            let certificate = tls.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let cluster = certificate
                .and_then(certificate_identity)
                .map(|peer_identity| peer_identity.0);
            if cluster != Some(self.identity.cluster_id) {
                return Err(io::Error::other(PeerError::ForeignCertificate));
            }

            let mut connection = Framed::new(tls.into(), FrameCodec);
            let first = connection.next().await.transpose()?;
            let Some(frame) = first.filter(|frame| frame.kind == FrameKind::Hello) else {
                return Err(io::Error::other(PeerError::UnexpectedMessage("a hello")));
            };
            let hello = Hello::decode(frame.body).map_err(io::Error::other)?;

            let hello_reply = HelloReply {
                refused: RECOVERING_MESSAGE.to_owned(),
                report: hello.inquiry.then(|| report.clone()),
                ..HelloReply::default()
            };
            send_frame(
                &mut connection,
                message_frame(FrameKind::Welcome, &hello_reply),
            )
            .await?;

            if hello.inquiry || hello.to != self.identity.raft_id {
                return Ok(None);
            }
            Ok(hello.epoch.map(|epoch| (hello.from, Epoch(epoch))))
        };

        let exchange = Box::pin(exchange);
        permit
            .run(async { timeout(self.step_timeout, exchange).await? })
            .await
    }
}
