//! What a node does while its keys are open.

pub(crate) mod auto;
mod auto_bucket;
pub(crate) mod autopilot;
pub(crate) mod backup;
pub(crate) mod feature_level;
pub(crate) mod key_proof;
pub(crate) mod keyring;
pub(crate) mod log_hold;
pub(crate) mod measure;
pub(crate) mod member_proofs;
pub(crate) mod readiness;
pub(crate) mod restore;
pub(crate) mod restore_checks;
pub(crate) mod restore_upload;
pub(crate) mod retained;
mod retained_buckets;
pub(crate) mod save;
pub(crate) mod seal_failover;
pub(crate) mod serving;
mod startup_files;
pub(crate) mod stop;
pub(crate) mod sweep;
pub(crate) mod unseal_trial;
