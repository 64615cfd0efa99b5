//! The API's interface to the node, as small traits that the server implements.
//!
//! The pipeline holds a [`LocalNode`]. A handler gets the trait that it needs from it through
//! [`NodeParts`], without an allocation.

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
    shares::{NodeShares, ShareDigests},
    snapshots::{BackupInventory, Health, NodeSnapshots, RestorableRange, ScheduleHealth},
};
