//! Internal: runs unchanged plugin binaries of Vault and OpenBao as confined child processes.
//!
//! ```text
//! core ─► PluginHost ─► Backend or database channel ─► Process ─► gRPC ─► plugin
//!   ▲                                                                       │
//!   └────────────── MountServices ◄─ a socket for each mount ◄──────────────┘
//! ```
//!
//! Invariants
//! - A plugin gets only what the [launcher] grants it, and what arrives over its sockets.
//! - Both ends of each socket are checked to be the plugin's processes, which replaces the mutual
//!   TLS that Vault uses.
//! - Every call, message and stream of output has a limit. A fault ends only that plugin's process.
//!
//! Source: the wire protocols of HashiCorp's go-plugin and of Vault's SDK.

pub mod backend;
mod binary;
mod catalog;
mod drain;
mod error;
mod grpc;
mod host;
mod instance;
pub mod launcher;
mod process;
pub mod records;
mod sandbox;

pub use self::{
    catalog::{CatalogEntry, PluginType, canonical_version},
    drain::{DrainGuard, RequestTicket},
    error::{HandshakeError, PluginError},
    host::PluginHost,
    records::MountPlugin,
    sandbox::{Confinement, HostSettings, confinement},
};
