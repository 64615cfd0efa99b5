//! Internal: the node's configuration. Files and environment in, one checked structure out.
//!
//! Names and defaults are Vault's, so that its files work here. Every mistake is reported at once, each with file, line
//! and column and in the operator's own key names; what Vault knows and this server does not need is a warning; what
//! neither knows is a mistake.
//!
//! Invariants
//! - Nothing is written and nothing is connected to; only files that are named are read.
//! - No input panics. The PIN is wiped on drop and is in no message.
//!
//! Source: the configuration pages of Vault 1.21 and OpenBao 2.7.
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

mod addresses;
mod aws_seal;
mod azure_seal;
mod check;
mod cloud_seal;
mod config;
pub mod discovery;
mod entropy;
mod google_seal;
mod ignored_settings;
mod json_limits;
mod kms;
mod listener;
mod load;
mod log;
mod model;
pub mod pem;
mod pkcs11_seal;
mod pkcs11_settings;
mod pkcs11_uri;
mod report;
mod sanitized;
mod seal;
mod seal_reader;
mod seals;
mod section;
mod setting;
mod sockaddr;
mod source_seal;
mod static_seal;
mod storage;
mod syntax;
mod telemetry;
mod transit_seal;
mod unix_listener;
mod values;

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

pub use self::{
    addresses::without_path,
    config::ServerConfig,
    load::{LoadedConfig, load, load_development},
    model::*,
    report::{ConfigDiagnostic, ServerConfigError},
    seals::{NamedSealSettings, SealStanzas},
    source_seal::load_source_seal,
    telemetry::TelemetryConfig,
    transit_seal::TransitSealConfig,
    unix_listener::{SocketFile, UnixListenerConfig},
    values::parse_duration,
};
