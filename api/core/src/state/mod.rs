//! What an unsealed node knows: [`core::Core`] and the stored records behind it. No handlers.

pub(crate) mod attempts;
pub(crate) mod audit_budget;
pub mod autopilot;
pub mod catalog;
mod compiled;
pub mod core;
pub mod engines;
pub(crate) mod import;
pub(crate) mod leases;
pub(crate) mod managed_keys;
pub mod mounts;
pub mod namespaces;
pub(crate) mod password_policy;
pub mod policy;
mod policy_names;
pub(crate) mod quotas;
pub(crate) mod rewrap;
pub(crate) mod rights;
pub mod rotation;
pub mod seal_keys;
pub(crate) mod seal_report;
pub mod token;
pub mod usage;
pub(crate) mod web;
pub(crate) mod wrapped;
