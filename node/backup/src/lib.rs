//! Internal: the formats of snapshots and continuous backups, the destinations that hold their
//! files, and the retention and verification of those files.
#![allow(missing_docs, reason = "an internal crate")]

pub mod chain;
pub mod destination;
pub mod maintenance;
pub mod retention;
pub mod snapshot;
pub mod timeline;

pub use strongroom_raft::LogIndex;
