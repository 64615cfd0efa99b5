//! Accessors that give a handler the one node trait that it uses.

use super::{
    NodeCluster, NodeDiagnostics, NodeHealth, NodeKeyManagement, NodeLifecycle, NodeShares,
    NodeSnapshots,
};

/// Views of the node as each of its traits. Implemented for every type that implements them all.
pub trait NodeParts {
    /// See [`NodeCluster`].
    fn cluster(&self) -> &dyn NodeCluster;
    /// See [`NodeDiagnostics`].
    fn diagnostics(&self) -> &dyn NodeDiagnostics;
    /// See [`NodeHealth`].
    fn health(&self) -> &dyn NodeHealth;
    /// See [`NodeKeyManagement`].
    fn key_management(&self) -> &dyn NodeKeyManagement;
    /// See [`NodeLifecycle`].
    fn lifecycle(&self) -> &dyn NodeLifecycle;
    /// See [`NodeShares`].
    fn shares(&self) -> &dyn NodeShares;
    /// See [`NodeSnapshots`].
    fn snapshots(&self) -> &dyn NodeSnapshots;
}

impl<T> NodeParts for T
where
    T: NodeCluster
        + NodeDiagnostics
        + NodeHealth
        + NodeKeyManagement
        + NodeLifecycle
        + NodeShares
        + NodeSnapshots,
{
    fn cluster(&self) -> &dyn NodeCluster {
        self
    }

    fn diagnostics(&self) -> &dyn NodeDiagnostics {
        self
    }

    fn health(&self) -> &dyn NodeHealth {
        self
    }

    fn key_management(&self) -> &dyn NodeKeyManagement {
        self
    }

    fn lifecycle(&self) -> &dyn NodeLifecycle {
        self
    }

    fn shares(&self) -> &dyn NodeShares {
        self
    }

    fn snapshots(&self) -> &dyn NodeSnapshots {
        self
    }
}
