//! Internal: the formats of snapshots and continuous backups, and the destinations that hold their files.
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
