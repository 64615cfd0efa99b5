//! What all snapshots of an unsealed node share.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::retained::Retained;
use crate::handles::{HostHandle, KeyStore, NodeClusterHandle, ServingHandle};

/// For saving a snapshot, whoever asks for it.
pub(crate) struct Snapshots {
    pub(crate) host: Arc<HostHandle>,
    pub(crate) cluster: Arc<NodeClusterHandle>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<ServingHandle>,
    /// One permit for each snapshot that may be taken at the same time.
    pub(crate) slots: Arc<Semaphore>,
    /// The scheduled snapshots that this node has written.
    pub(crate) retained: Retained,
}
