//! What the task that replaces the seal key shares with operators' requests.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::sync::Notify;

use super::key_report::KeyReporter;
use crate::handles::{Cluster, Host, KeyStore, Serving};

/// The state of a seal key change on this node, and the handles that it uses.
pub(crate) struct SealKeyRotation {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<Serving>,
    pub(crate) reporter: Arc<KeyReporter>,
    /// Wakes the task: a request waits for a new seal key, or the keys have changed.
    pub(crate) wanted: Arc<Notify>,
    /// What the change waits for.
    pub(crate) trouble: ArcSwapOption<String>,
}
