//! A black-box test harness that runs real `strongroom` processes, each with its own software HSM.
//!
//! In: the path of a `strongroom` binary. Out: clusters that a test starts, breaks and queries;
//! histories of client operations, and a verdict on them.
//!
//! Invariants
//! - Nothing here links to the server: a test sees only what a client, an operator or a thief can
//!   see.
//! - Certificates, tokens, configurations, commands and initialization come from
//!   `deploy/launcher/`, which also starts the demo. This crate owns the processes and the faults.
//! - Servers listen on 127.0.0.1 or in their own network namespaces. They exit with the [`Cluster`]
//!   that started them, even if a test panics.
//! - At most one cluster per core runs at a time (but at least two may), with any test runner. More
//!   would cause spurious failures.
//!
//! The harness panics at its first setup error, such as a missing SoftHSM or no free port. A test
//! that cannot be set up has failed, and must not appear to pass.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "linked into tests only, where a surprise must end the test at the place where it happened"
)]

pub mod autoscaler;
pub mod backup;
pub mod bit_flip;
pub mod cases;
pub mod chaos;
pub mod cli;
pub mod client;
pub mod cloud_kms;
pub mod cluster;
pub mod config;
pub mod disk;
pub mod dr;
mod estate;
pub mod fixture;
pub mod haproxy;
pub mod history;
pub mod hsm;
mod launcher;
pub mod logs;
pub mod machine;
pub mod nemesis;
pub mod network;
pub mod nginx;
pub mod openloop;
pub mod operator;
pub mod process;
pub mod run;
pub mod shared;
pub mod stranger;
pub mod suite;
pub mod tls;
pub mod upgrade;
pub mod verdict;
pub mod wgl;
pub mod workload;
pub mod zones;

pub use cli::Output;
pub use client::{Client, RequestError, Response};
pub use cluster::{Cluster, Options};
