//! Internal crate: the commands that only call a server, and the code that all commands share. The
//! command table is in `node/bin`.
//!
//! The output follows that of Vault's and OpenBao's CLIs.
#![allow(missing_docs, reason = "an internal crate")]

pub mod api;
pub mod audit;
pub mod auth;
mod autopilot;
pub mod check;
pub mod connection;
mod context;
pub mod debug;
pub mod dr;
pub mod exec;
mod failure;
pub mod flag_syntax;
mod flag_values;
pub mod generate_root;
mod hcl;
pub mod init;
mod json_fields;
pub mod key_holders;
mod key_value_args;
pub mod kv;
pub mod leases;
pub mod loaded_snapshot;
pub mod logical;
pub mod login;
pub mod migrate;
pub mod monitor;
mod mount_recovery;
mod mounts;
pub mod namespaces;
mod oidc;
pub mod operator;
pub mod options;
pub mod output;
mod owner_revocation;
mod pgp;
pub mod plugins;
mod point_in_time;
pub mod policy;
pub mod progress;
pub mod raft;
mod readable;
pub mod rekey;
pub mod replace;
pub mod response;
mod seal_keys;
mod seal_report;
mod seal_requirements;
pub mod secrets;
pub mod server_info;
pub mod signals;
pub mod snapshot;
pub mod status;
mod text_input;
pub mod token_storage;
pub mod tokens;
pub mod unseal;
pub mod upgrade;
mod verify;
mod wait;

pub use self::{context::CommandContext, failure::CliError};
