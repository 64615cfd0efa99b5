//! The ways in which a new cluster gets its data: from Vault or OpenBao, from a data directory of
//! format 0, or from the requests of a self-initialization.

pub(super) mod endpoints;
pub mod format0;
pub mod items;
pub(super) mod migration_journal;
pub mod self_init;
pub(super) mod steps;
