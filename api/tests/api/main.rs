//! The API on a cluster in memory. One binary, so that `support` is compiled and the API is linked
//! once.
//!
//! Under `cargo test` these tests share a process: none may depend on being alone in it.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test may stop at the first surprise"
)]

mod added_endpoints;
mod audit;
mod audit_evidence;
mod backup;
mod body_paths;
mod bulk;
mod check_mounts;
mod clients;
mod cluster;
mod compat;
mod control_groups;
mod credential_engines;
mod deposed;
mod direct_wrap;
#[path = "../endpoints/mod.rs"]
mod endpoints;
mod fields;
mod follower_writes;
mod format0;
mod generate_root;
mod idempotency;
mod identity_growth;
mod import;
mod invalid_token;
mod key_holders;
mod kmip_product;
mod large;
mod layers;
mod leases;
mod level_1;
mod limits;
mod listener_options;
mod loaded_snapshot;
mod login_rules;
mod mount_recovery;
mod mounts;
mod name_case;
#[path = "../oracle/mod.rs"]
mod oracle;
mod pages;
mod pipeline;
mod policies;
mod policy_warnings;
mod rekey;
mod restore_keep;
mod restore_plan;
mod revocation;
mod revocation_by_owner;
mod rewrap;
mod seal_report;
mod self_init;
mod snapshot;
mod snapshot_buckets;
mod stages;
mod store;
mod stored_responses;
mod support;
mod synchronous;
mod sys;
mod token_limits;
mod tokens;
mod unknown_fields;
mod unknown_mounts;
mod vectors;
mod who_can;
