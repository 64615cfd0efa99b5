//! Internal: the formats of snapshots and continuous backups, and the destinations that hold their
//! files.
#![allow(missing_docs, reason = "an internal crate")]
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

pub mod chain;
pub mod destination;
pub mod snapshot;
