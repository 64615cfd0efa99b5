//! Connects the host of external plugins to this core's mounts, storage and leases.
//!
//! Invariants
//! - Plugins run only on the leader of a cluster that may change external systems: not on a DR
//!   secondary, a fenced primary, or before an import or a paused restore is activated.
//! - An instance belongs to one term of one leader, and cannot write after it.
//! - A request reaches a plugin only if it was authorized with the special paths of that very
//!   instance.

pub(crate) mod catalog;
mod databases;
mod instances;
mod leadership;
pub(crate) mod leases;
mod services;
mod supervisor;

pub(crate) use self::instances::server_request;
