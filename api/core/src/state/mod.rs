//! The state of an unsealed node: [`core::Core`] and the stored records behind it. This module has
//! no request handlers.
//!
//! Each layer uses only those before it:
//! 1. The settings that the mount table holds besides mounts: `namespaces`, `quotas`, `web`,
//!    `import_state`.
//! 2. Records and caches, whose functions take a `Storage`: `mounts`, `effective_policies`,
//!    `token`, `leases`, `loaded_snapshot`, and `mount_storage`, the engines' view of storage.
//! 3. `core`, which owns the caches.
//! 4. Functions that take a `Core`: `callers`, `managed_keys`, `plugins`, `engine_call`,
//!    `revocation`, `bulk_revocation`, `audit_evidence`, `audit_heads`.

mod acl_cache;
pub(crate) mod attempts;
pub(crate) mod audit_budget;
pub(crate) mod audit_evidence;
pub(crate) mod audit_heads;
mod auditing;
pub mod autopilot;
pub(crate) mod bulk_revocation;
pub(crate) mod cache_pruner;
mod callers;
pub mod catalog;
pub(crate) mod control_groups;
pub mod core;
pub(crate) mod effective_policies;
pub(crate) mod engine_call;
pub mod engines;
pub(crate) mod import_state;
pub(crate) mod key_holders;
pub(crate) mod leases;
pub(crate) mod loaded_snapshot;
pub(crate) mod managed_keys;
pub(crate) mod mount_recoveries;
pub(crate) mod mount_storage;
pub mod mounts;
pub mod namespaces;
pub(crate) mod password_policy;
pub(crate) mod plugins;
pub mod policy;
mod policy_names;
mod quota_checks;
pub(crate) mod quotas;
pub(crate) mod response_wrapping;
pub(crate) mod revocation;
pub(crate) mod rewrap;
mod root_token_preload;
pub mod rotation;
pub mod seal_keys;
pub(crate) mod secret_searches;
pub(crate) mod settings;
mod supplied_credentials;
pub mod token;
pub(crate) mod ttl_label;
pub(crate) mod web;
