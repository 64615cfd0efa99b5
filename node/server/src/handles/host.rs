//! This node's configuration and seals.

use std::sync::Arc;

use strongroom_config::{SealStanzas, ServerConfig};
use strongroom_seal::hsm::Hsm;
use tokio::sync::watch;

/// What a node has in every phase.
pub(crate) struct HostHandle {
    pub(crate) config: Arc<ServerConfig>,
    /// Those of `config`, or what a reload has put in their place.
    pub(crate) seals: watch::Sender<SealStanzas>,
    pub(crate) hsm: Hsm,
}

impl HostHandle {
    /// Of the first seal, as clients know it.
    pub(crate) fn seal_kind(&self) -> &'static str {
        self.seals.borrow().first.seal.seal_type()
    }
}
