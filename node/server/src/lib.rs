//! Internal: the server. It runs a node from a configuration until the node stops, and returns an
//! exit code.
#![allow(missing_docs, reason = "an internal crate")]

mod backup;
mod cluster;
mod failure_log;
mod final_flush;
mod handles;
mod keys;
mod lifecycle;
mod loaded_snapshot;
mod log_hold;
mod net;
mod port;
mod process;
mod registration;
mod reload;
mod replication;
mod restore;
mod rotation;
mod run;
mod shared;
mod stop;
mod tasks;
mod unsealed_node;

#[cfg(any(test, feature = "fuzz"))]
pub use self::replication::fuzz;
pub use self::{
    backup::save::snapshot_meta,
    cluster::{candidate::RestoreCandidate, format0::is_format0, init::bootstrap},
    keys::{
        adapters::{BarrierPort, SealWrapPort},
        bundle::{
            BundlePosition, KEYRING, OpenKeyringError, RECOVERY_KEY, ROOT_KEY, SealBundle,
            decrypt_recovery_record,
        },
        cloud::CloudKmsKey,
        kmip::KmipSealKey,
        seals::{build_seals, in_process_hsm_config},
        transit::TransitSealKey,
    },
    lifecycle::development::DevServerOptions,
    process::{
        files,
        harden::{MemoryLocking, harden},
        hostname, hsm_helper,
        options::cluster_uuid,
        scratch::ScratchDir,
        set_build_time,
    },
    run::run,
};
