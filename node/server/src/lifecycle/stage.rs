//! The stages of the lifecycle, each with the data that it owns.

use std::path::PathBuf;

use strongroom_raft::{RaftIdentity, Stores};

use crate::keys::bundle::SealBundle;

/// Why the node cannot go on at all.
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
    /// The cluster goes on without this node.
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
    /// Already open, if something had to be read from them: opening replays the log, so once is enough.
    pub(super) stores: Option<Stores>,
}

impl From<SealedNode> for LifecycleStage {
    fn from(node: SealedNode) -> Self {
        Self::Sealed(Box::new(node))
    }
}

/// Why Raft was not started.
pub(crate) enum NodeStartError {
    Fatal(FatalError),
    /// The node was told to stop; its stores are closed.
    Stopped,
    /// The cause may go away: a port in use, for one.
    Retry {
        reason: String,
        stores: Option<Stores>,
    },
}
