//! The state that the seal key rotation task shares with operators' requests.
//!
//! The *reporter* asks the members which seal keys their configuration and `seal.json` use.

use std::{sync::Arc, time::Instant};

use arc_swap::ArcSwapOption;
use strongroom_seal::config::EstablishedKey;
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
    /// The key that this node prepared last, with its warnings.
    pub(crate) last_prepared: ArcSwapOption<EstablishedKey>,
    /// When and why the last key that was to be generated in an HSM was rejected.
    pub(crate) failed_generation: ArcSwapOption<(Instant, String)>,
}
