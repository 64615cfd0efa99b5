//! This node's configuration and seals.

use std::sync::Arc;

use strongroom_config::{SealStanzas, ServerConfig};
use strongroom_core::{
    audit::NodeAuditConfig,
    evidence::{AuditChains, SystemEventQueue},
};
use strongroom_seal::hsm::Hsm;
use tokio::sync::watch;

/// The configuration and seals, which a node has in every phase.
pub(crate) struct HostHandle {
    pub(crate) config: Arc<ServerConfig>,
    /// The seals of `config`, or those that a reload has replaced them with.
    pub(crate) seals: watch::Sender<SealStanzas>,
    /// The audit settings of `config`, or those of the latest reload.
    pub(crate) audit: watch::Sender<NodeAuditConfig>,
    pub(crate) audit_chains: Arc<AuditChains>,
    pub(crate) system_events: Arc<SystemEventQueue>,
    pub(crate) hsm: Hsm,
}

impl HostHandle {
    /// The type of the first seal, as reported to clients.
    pub(crate) fn seal_kind(&self) -> &'static str {
        self.seals.borrow().preferred.seal.seal_type()
    }
}
