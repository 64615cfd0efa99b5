//! What a restore uses in a running cluster.

use std::sync::Arc;

use super::key_proof::Prover;
use crate::{
    backup::continuous::state::ContinuousBackup,
    handles::{Cluster, KeyStore, Serving},
};

/// The handles of a restore on the leader.
pub(crate) struct Restores {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<Serving>,
    pub(crate) prover: Prover,
    pub(crate) backup: Arc<ContinuousBackup>,
}
