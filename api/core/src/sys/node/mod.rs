//! The node around the API, as small traits that the server implements.
//!
//! The pipeline holds a [`LocalNode`]. A handler asks it for the trait of its subject ([`NodeParts`]), which costs no allocation.

mod cluster;
mod diagnostics;
mod health;
mod key_management;
mod lifecycle;
mod local;
mod parts;
mod shares;
mod snapshots;

pub use self::{
    cluster::NodeCluster,
    diagnostics::NodeDiagnostics,
    health::NodeHealth,
    key_management::NodeKeyManagement,
    lifecycle::NodeLifecycle,
    local::LocalNode,
    parts::NodeParts,
    shares::NodeShares,
    snapshots::{Health, NodeSnapshots},
};
