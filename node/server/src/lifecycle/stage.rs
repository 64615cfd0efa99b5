//! The stages of the lifecycle, each with the data that it owns, and the errors that end a stage.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use strongroom_client::ClientTlsError;
use strongroom_core::ports::InitError;
use strongroom_raft::{IdentityError, OpenError, RaftIdentity, RaftStartError, Stores};
use strongroom_seal::config::SealConfigError;

use crate::{
    keys::bundle::{BundleError, SealBundle},
    net::cluster_tls::ClusterTlsError,
    tasks::startup_files::StartupFileError,
};

/// An error after which the node must exit.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FatalError {
    #[error("the data directory {} cannot be used", dir.display())]
    DataDirectory {
        dir: PathBuf,
        source: DataDirectoryError,
    },
    /// With the reason that Raft has reported.
    #[error("storage failed: {0}")]
    Storage(String),
    #[error("this version cannot stay in the cluster")]
    FeatureLevel(#[source] SealConfigError),
    #[error("the critical task {0} panicked")]
    Task(&'static str),
    #[error("the development server could not be prepared")]
    Development(#[source] DevServerError),
}

impl FatalError {
    pub(crate) fn data_directory(dir: &Path, source: impl Into<DataDirectoryError>) -> Self {
        Self::DataDirectory {
            dir: dir.to_owned(),
            source: source.into(),
        }
    }
}

/// Why the node cannot start on its data directory until an operator has intervened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataDirectoryError {
    #[error(
        "it belongs to node_id {stored:?}, but the configuration specifies {configured:?}; a data \
         directory keeps its node_id, even on another host"
    )]
    OtherNodeId { stored: String, configured: String },
    #[error(
        "it has raft/peers.json but no data to recover. Check the storage path and that its volume \
         is mounted; a node that joins with an empty data directory does not need this file"
    )]
    NothingToRecover,
    #[error("recovery with raft/peers.json")]
    Recovery(#[source] io::Error),
    #[error("retry_join")]
    RetryJoin(#[source] ClientTlsError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// The feature level could not be written to `node.json`.
    #[error(transparent)]
    RecordLevel(#[from] StartupFileError),
    #[error(transparent)]
    OpenStores(#[from] OpenError),
    #[error(transparent)]
    InterruptedInit(#[from] InitError),
    #[error(transparent)]
    StartRaft(#[from] RaftStartError),
}

/// Why a development server could not be prepared.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DevServerError {
    #[error(transparent)]
    Init(#[from] InitError),
    #[error("mounting secret/")]
    Mount(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// With the body of the API's response.
    #[error("mounting secret/: {0}")]
    MountRefused(String),
}

/// Why the cluster port could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterPortError {
    #[error("cluster certificates")]
    Certificates(#[from] ClusterTlsError),
    #[error("cluster address {address}")]
    Bind {
        address: SocketAddr,
        source: io::Error,
    },
}

/// The state of the lifecycle task. Unlike a [`NodePhase`](crate::shared::NodePhase), which the
/// listeners read, a stage owns the node's identity and stores. There is no unsealed stage: the
/// task unseals the node and serves requests while it runs the `Sealed` stage.
pub(crate) enum LifecycleStage {
    Uninitialized,
    Sealed(Box<SealedNode>),
    /// The cluster has removed this node.
    Removed {
        bundle: Box<SealBundle>,
        reason: String,
    },
    /// Sealed by request. With auto-unseal, the node stays sealed until its next start.
    SealedUntilRestart,
    Stopped,
}

/// A member of a cluster whose keys are still wrapped.
pub(crate) struct SealedNode {
    pub(super) identity: RaftIdentity,
    pub(super) bundle: SealBundle,
    /// Set if the stores are already open. Opening them replays the log, so it is done only once.
    pub(super) stores: Option<Stores>,
}

impl From<SealedNode> for LifecycleStage {
    fn from(node: SealedNode) -> Self {
        Self::Sealed(Box::new(node))
    }
}

/// The reason that Raft was not started.
pub(crate) enum NodeStartError {
    Fatal(FatalError),
    /// The node is stopping; its stores are closed.
    Stopped,
    /// The cause may be temporary, such as a port in use.
    Retry {
        error: ClusterPortError,
        stores: Option<Stores>,
    },
}
