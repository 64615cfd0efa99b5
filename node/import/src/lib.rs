//! Converts a Raft snapshot of Vault or OpenBao into Strongroom's records. Only `strongroom operator import` uses it.
//!
//! In: a snapshot, and the key of its seal. Out: [`ImportItem`]s for the server, and a [`ConversionReport`].
//!
//! Invariants
//! - Every record of the snapshot is converted, known to be unneeded, or reported.
//! - A restriction that cannot be carried over disables what it guards.
//! - Plaintext stays in memory, and no report or error contains a secret value.
//! - Converting needs no cluster and calls no other system, so a dry run reports the same as an import.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::wildcard_enum_match_arm
    )
)]

mod compat;
mod convert;
mod engines;
mod error;
mod identity;
mod job;
mod methods;
mod report;
pub mod snapshot;
mod source;
mod system;
#[cfg(test)]
mod testing;
mod tokens;

pub use strongroom_api::import::ImportItem;

pub use self::{
    convert::{ConversionOptions, convert},
    error::ImportError,
    job::ImportSink,
    report::{ConversionReport, FindingEffect, ImportFinding, ImportRecordCounts},
    source::{SourceProduct, SourceSnapshot},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::root::*;
