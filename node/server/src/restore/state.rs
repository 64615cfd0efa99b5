//! The handles that a restore uses in a running cluster.
//!
//! The *prover* checks that this node could decrypt the snapshot after a restart.

use std::sync::Arc;

use super::key_proof::KeyProver;
use crate::{
    backup::continuous::state::ContinuousBackup,
    handles::{KeyStore, NodeClusterHandle, ServingHandle},
};

/// The handles of a restore on the leader.
pub(crate) struct RestoreContext {
    pub(crate) cluster: Arc<NodeClusterHandle>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<ServingHandle>,
    pub(crate) prover: KeyProver,
    pub(crate) backup: Arc<ContinuousBackup>,
}
