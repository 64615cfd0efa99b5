//! Internal: loads and validates the node's configuration from files and environment variables.
//!
//! Names and defaults are Vault's, so that its configuration files work unchanged. All errors are
//! reported together, each with its file, line and column and the key name that the operator wrote.
//! A Vault setting that this server does not need is a warning, and an unknown setting is an error.
//!
//! Invariants
//! - Loading writes nothing and contacts no server, except to resolve a listener's host name. It
//!   reads the files that are specified, the stored node ID, and where a setting needs them, the
//!   host's users, groups, interfaces and routes.
//! - No input causes a panic. The PIN is zeroized on drop, and no message contains it.
//!
//! Source: the configuration pages of Vault 1.21 and OpenBao 2.7.
#![allow(missing_docs, reason = "an internal crate")]

mod addresses;
mod audit;
mod aws_seal;
mod azure_seal;
mod check;
mod cloud_seal;
mod cluster_ciphers;
mod config;
pub mod discovery;
mod entropy;
mod google_seal;
mod ignored_settings;
mod initialize;
mod json_limits;
mod kmip_listener;
mod kmip_seal;
mod kms;
mod limited_file;
mod listener;
mod listener_algorithms;
mod listener_api;
mod listener_tls;
mod load;
mod log;
mod model;
pub mod pem;
mod pkcs11_seal;
mod pkcs11_settings;
mod pkcs11_uri;
mod plugins;
mod protected_paths;
mod report;
mod requests;
mod sanitized;
mod seal;
mod seal_health;
mod seal_reader;
mod seals;
mod section;
mod service_registration;
mod setting;
mod sockaddr;
mod source_seal;
mod static_seal;
mod storage;
mod syntax;
mod telemetry;
mod transit_seal;
mod unix_listener;
mod user_lockout;
mod values;
mod written_seal;

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

pub use self::{
    addresses::without_path,
    config::ServerConfig,
    initialize::{InitializePlan, InvalidPlanError, PlanEvaluationError, PlanRun, PlannedRequest},
    limited_file::FileError,
    load::{
        LoadedConfig, NodeFiles, find_node_files, load, load_development, load_seals_alone,
        load_without_seals,
    },
    model::*,
    plugins::PluginConfig,
    report::{ConfigDiagnostic, SecretFile, ServerConfigError},
    requests::RequestHandlingConfig,
    seal_health::SealHealthCheck,
    seal_reader::SecretFileError,
    seals::{NamedSealSettings, SealStanzas},
    service_registration::{ConsulService, RegistryEntry, ServiceRegistration},
    source_seal::load_source_seal,
    telemetry::TelemetryConfig,
    transit_seal::TransitSealConfig,
    unix_listener::{SocketFile, UnixListenerConfig},
    values::parse_duration,
    written_seal::WrittenSeal,
};
