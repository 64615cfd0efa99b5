//! The stages of the lifecycle, each with the data that it owns.

use std::path::PathBuf;

use strongroom_raft::{RaftIdentity, Stores};

use crate::keys::bundle::SealBundle;

/// An error after which the node must exit.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FatalError {
    #[error("the data directory {} cannot be used: {reason}", dir.display())]
    DataDirectory { dir: PathBuf, reason: String },
    #[error("storage failed: {0}")]
    Storage(String),
    #[error("this version cannot stay in the cluster: {0}")]
    FeatureLevel(String),
    #[error("the critical task {0} panicked")]
    Task(&'static str),
    #[error("the development server could not be prepared: {0}")]
    Development(String),
}

pub(crate) enum LifecycleStage {
    Uninitialized,
    Sealed(Box<SealedNode>),
    /// The cluster has removed this node.
    Removed {
        bundle: Box<SealBundle>,
        reason: String,
    },
    /// Sealed by request, until the next start.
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
        reason: String,
        stores: Option<Stores>,
    },
}
