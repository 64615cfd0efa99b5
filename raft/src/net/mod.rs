//! The cluster port: length-prefixed frames over mutual TLS 1.3.
//!
//! Each pair of nodes has, in each direction, up to one connection for each purpose: the append
//! stream; control messages, so that a heartbeat never waits behind log entries; forwarded
//! commands; a leader's snapshot; and a snapshot that repairs a damaged node. Other protocols share
//! the port by ALPN name.

mod append;
pub(crate) mod apply_backlog;
pub(crate) mod cluster;
mod control;
mod directory;
mod divergence;
mod epoch_check;
mod error;
mod frame;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
pub(crate) mod guest;
mod handshakes;
mod links;
mod network;
mod peer;
mod read_ahead;
mod recovery;
pub(crate) mod role;
mod server;
mod snapshot;
mod wire;

pub(crate) use self::{
    control::PeerCallError,
    directory::PeerDirectory,
    links::PeerLinks,
    network::PeerClientFactory,
    peer::{Dialer, TcpProbeResult},
    recovery::{InquiryError, RecoveryPort, members_digest},
    server::{ClusterPortHandler, ClusterPortServer},
    snapshot::SnapshotReceiver,
    wire::PeerRecoveryReport,
    wire::{
        FailedPrecondition, HealthReply, IntegrityCheckReply, IntegrityCheckVerdict, PeerCall,
        PeerReply, PollIntegrityCheckCall, ProposeCall, ProposeOutcome, ProposeReply,
        StartIntegrityCheckCall, UNKNOWN_CALL_MESSAGE,
    },
};
pub use self::{
    peer::{ALPN, PeerStream},
    read_ahead::ReadAhead,
    server::IncomingStream,
};
