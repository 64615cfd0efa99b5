//! The real binary, three times on loopback with a software HSM each, seen from outside: by HTTP,
//! by the command lines `strongroom` and `bao`, by hvac, and by whoever steals the disks.
//!
//! One module per theme. A test starts its own cluster, which cases that inject no fault may share
//! (`run_cases!`).
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops at the first surprise"
)]

mod allocator;
mod at_rest;
mod audit_coverage;
mod audit_evidence;
mod audit_health;
mod autopilot;
mod backup_safeguards;
mod bad_input;
mod cli_wait;
mod clock;
mod cloud_seals;
mod conditions;
mod configuration;
mod connections;
mod continuous_backup;
mod crash;
mod cut_off;
mod database;
mod development;
mod diagnose;
mod direct_wrap;
mod disk;
mod failover;
mod feature_level;
mod five;
mod format0;
mod forwarding;
mod health;
mod hsm;
mod hsm_failover;
mod hvac;
mod import;
mod init;
mod integrity;
mod interrupted;
mod join;
mod key_holders;
mod kmip;
mod limits;
mod loaded_snapshot;
mod managed_keys;
mod members;
mod misconfigured;
mod mount_search;
mod multiseal;
mod namespaces;
mod plugins;
mod point_in_time;
mod qualify;
mod recovery;
mod rekey;
mod replace;
mod replication;
mod restore_effects;
mod restore_foreign;
mod restore_keep;
mod restore_memory;
mod restore_proof;
mod retention;
mod root_token_children;
mod rotation;
mod schedule_health;
mod seal_key_usage;
mod seal_keys;
mod seal_proof;
mod seal_report;
mod seals;
mod secret_search;
mod self_init;
mod service;
mod shared_cluster;
mod snapshot;
mod snapshots;
mod starting;
mod stopping;
mod strangers;
mod strict_policies;
mod top_level_settings;
mod tutorial;
mod upgrade;
mod values;
mod walkthrough;

/// The binary under test.
const BINARY: &str = env!("CARGO_BIN_EXE_strongroom");
