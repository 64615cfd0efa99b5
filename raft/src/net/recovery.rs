//! The cluster port before Raft runs, while nodes with a `peers.json` compare their logs.
//!
//! An inquiry is a [`Hello`] with `inquiry` set and no purpose. It is always refused, and the refusal carries a [`Report`]. Version
//! 0.1.0 refuses it without one.
//!
//! Invariant: nothing is read from a peer before TLS has proved which node of this cluster it is.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures_util::{StreamExt, future::select_all, stream::FuturesUnordered};
use prost::Message;
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::codec::Framed;

use super::{
    cluster::Cluster,
    control::chain,
    error::PeerError,
    frame::{FrameCodec, Kind},
    handshakes::{Handshakes, Place},
    peer::{Dialer, Directory, certificate_identity, frame, hello, send},
    read_ahead::ReadAhead,
    wire::{Hello, Report, Welcome},
};
use crate::{
    disk::identity::Identity,
    process::runtime::{TcpListener, TcpStream},
    types::{
        PeerInfo,
        epoch::Epoch,
        proto::{log_id_of, log_id_proto},
    },
};

/// Why a connection for Raft's own messages is refused, and what an inquiry is refused with.
const RECOVERING: &str = "this node is being recovered with raft/peers.json";

/// Identifies a set of members, each as name, address and whether it votes, in any order.
pub(crate) fn members_digest<'a>(
    members: impl Iterator<Item = (&'a str, &'a str, bool)>,
) -> Vec<u8> {
    let line = |(name, address, votes)| format!("{name}\0{address}\0{votes}\n");
    let mut lines: Vec<String> = members.map(line).collect();
    lines.sort();
    Sha256::digest(lines.concat()).to_vec()
}

/// The response to an inquiry of a node that runs Raft.
pub(super) async fn running_report(cluster: &Cluster, inquiry: &Hello) -> io::Result<Welcome> {
    let log = &cluster.log;
    let lacks_committed = match log_id_of(inquiry.committed) {
        Some(id) => !log.awaits_epoch() && log.lacks(id).await?,
        None => false,
    };
    let members = cluster.metrics(|metrics| {
        let stored = &metrics.membership_config;
        members_digest(stored.nodes().map(|(id, info)| {
            let votes = stored.voter_ids().any(|voter| voter == *id);
            (info.name.as_str(), info.cluster_addr.as_str(), votes)
        }))
    });
    Ok(Welcome {
        refused: "this node is running".to_owned(),
        report: Some(Report {
            members,
            epoch: log.epoch().0,
            last: log_id_proto(log.last().as_ref()),
            lacks_committed,
            is_running: true,
            has_leader: cluster.leader().is_some() && cluster.has_leader(),
            ..Report::default()
        }),
        ..Welcome::default()
    })
}

/// One node's end of the comparison.
pub(crate) struct RecoveryPort<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) listeners: &'a [TcpListener],
    pub(crate) server_tls: &'a Arc<rustls::ServerConfig>,
    pub(crate) client_tls: &'a Arc<rustls::ClientConfig>,
    /// Timeout of each step of a connection.
    pub(crate) step: Duration,
}

impl RecoveryPort<'_> {
    /// The report of node `id` at `address`, or why there is none.
    pub(crate) async fn inquire(
        &self,
        id: u64,
        address: &str,
        own_report: &Report,
    ) -> Result<Report, String> {
        let directory = Arc::<Directory>::default();
        let info = PeerInfo {
            cluster_addr: address.to_owned(),
            ..PeerInfo::default()
        };
        directory.replace(BTreeMap::from([(id, info)]));
        let (own, tls) = (self.identity, Arc::clone(self.client_tls));
        let dialer = Dialer::new(own.clone(), directory, tls, self.step);
        let inquiry = Hello {
            inquiry: true,
            committed: own_report.committed,
            ..hello(&own.cluster_id, own.raft_id, id)
        };
        let greeted = dialer.greet(id, &inquiry).await;
        let (_, welcome) = greeted.map_err(|error| chain(&error))?;
        let old = "it runs a version that does not support peers.json";
        welcome.report.ok_or_else(|| old.to_owned())
    }

    /// Responds to inquiries with `report`, until a running node of an epoch that `is_wanted` connects. Returns its Raft id and epoch.
    pub(crate) async fn serve(
        &self,
        report: &Report,
        is_wanted: impl Fn(Epoch) -> bool,
    ) -> (u64, Epoch) {
        if self.listeners.is_empty() {
            return std::future::pending().await;
        }
        let handshakes = Arc::<Handshakes>::default();
        let mut connections = FuturesUnordered::new();
        loop {
            let accepting = self.listeners.iter().map(|it| Box::pin(it.accept()));
            tokio::select! {
                (accepted, ..) = select_all(accepting) => match accepted {
                    Ok((tcp, from)) => {
                        let place = handshakes.enter(from.ip());
                        connections.push(Box::pin(self.respond(tcp, place, report)));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a connection on the cluster port");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                },
                Some(ended) = connections.next() => match ended {
                    Ok(Some((from, epoch))) if is_wanted(epoch) => return (from, epoch),
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "a connection on the cluster port closed"),
                },
            }
        }
    }

    /// Returns the Raft id and the epoch of a peer that runs Raft and takes this node for a member.
    async fn respond(
        &self,
        tcp: TcpStream,
        place: Place,
        report: &Report,
    ) -> io::Result<Option<(u64, Epoch)>> {
        let exchange = async {
            let acceptor = TlsAcceptor::from(Arc::clone(self.server_tls));
            let tls = acceptor.accept(ReadAhead::new(tcp)).await?;
            let certificate = tls.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let cluster = certificate.and_then(certificate_identity).map(|it| it.0);
            if cluster != Some(self.identity.cluster_id) {
                return Err(io::Error::other(PeerError::ForeignCertificate));
            }
            let mut connection = Framed::new(tls.into(), FrameCodec);
            let first = connection.next().await.transpose()?;
            let first = first.filter(|first| first.kind == Kind::Hello);
            let first = first.ok_or_else(|| io::Error::other(PeerError::Expected("a hello")))?;
            let hello = Hello::decode(first.body).map_err(io::Error::other)?;
            let welcome = Welcome {
                refused: RECOVERING.to_owned(),
                report: hello.inquiry.then(|| report.clone()),
                ..Welcome::default()
            };
            send(&mut connection, frame(Kind::Welcome, &welcome)).await?;
            let is_for_member = !hello.inquiry && hello.to == self.identity.raft_id;
            Ok(hello
                .epoch
                .filter(|_| is_for_member)
                .map(|epoch| (hello.from, Epoch(epoch))))
        };
        let exchange = Box::pin(exchange);
        place
            .hold(async { timeout(self.step, exchange).await? })
            .await
    }
}
