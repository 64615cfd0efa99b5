//! Converts the storage of Vault or OpenBao into Strongroom's records. Only
//! `strongroom operator import` uses it.
//!
//! In: a [snapshot] or a storage directory with the key of its seal, or a running [server]. Out:
//! [`ImportItem`]s for the server, and a [`ConversionReport`].
//!
//! The *source* is the Vault or OpenBao server that wrote the snapshot, and a *record* is one
//! key-value pair of its storage. A *finding* is an entry of the report: a difference from the
//! source.
//!
//! Invariants
//! - Every record of the snapshot is converted, known to be unneeded, or reported.
//! - If Strongroom cannot enforce a restriction, the restricted object is disabled, or the import
//!   stops. The few exceptions, such as the quota of a moved mount, are reported.
//! - No decrypted value is written to disk, and no report or error contains a secret value.
//! - Once the snapshot is open, converting needs no cluster and calls no other system, so a dry run
//!   reports the same as an import at the same feature level.
#![cfg_attr(test, allow(clippy::wildcard_enum_match_arm))]

mod compat;
mod convert;
mod differences;
mod engines;
mod error;
mod expiries;
mod identity;
mod job;
mod ldap_connection;
mod methods;
mod missing_files;
#[cfg(test)]
mod old_version_tests;
mod plugin_records;
mod plugins;
mod report;
mod root_rotation;
#[cfg(test)]
mod root_rotation_tests;
pub mod server;
pub mod snapshot;
mod source;
mod storable_path;
mod system;
#[cfg(test)]
mod testing;
mod tokens;

pub use strongroom_api::import::ImportItem;

pub use self::{
    convert::{ConversionOptions, convert, convert_with_plugins},
    error::ImportError,
    expiries::{ExpiringCredentials, SourceExpiries},
    job::ImportSink,
    plugins::{PluginMapping, PluginOptions},
    report::{ConversionReport, FindingEffect, ImportFinding, ImportRecordCounts},
    source::{SourceProduct, SourceSnapshot},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::root::*;
