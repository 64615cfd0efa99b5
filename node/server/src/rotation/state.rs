//! The state that the seal key rotation task shares with operators' requests.
//!
//! The *reporter* asks the members which seal keys their configuration and `seal.json` use.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::sync::Notify;

use super::key_report::KeyReporter;
use crate::handles::{HostHandle, KeyStore, NodeClusterHandle, ServingHandle};

/// The state of a seal key change on this node, and the handles that it uses.
pub(crate) struct SealKeyRotation {
    pub(crate) host: Arc<HostHandle>,
    pub(crate) cluster: Arc<NodeClusterHandle>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<ServingHandle>,
    pub(crate) reporter: Arc<KeyReporter>,
    /// Wakes the task when a request is waiting for a new seal key, or the keys have changed.
    pub(crate) wakeup: Arc<Notify>,
    /// What the change is waiting for, or why its last step failed.
    pub(crate) blocked_reason: ArcSwapOption<String>,
}
