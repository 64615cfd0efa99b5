//! This node's configuration and seals.

use std::sync::Arc;

use strongroom_config::{Config, Seals};
use strongroom_seal::hsm::Hsm;
use tokio::sync::watch;

/// What a node has in every phase.
pub(crate) struct Host {
    pub(crate) config: Arc<Config>,
    /// Those of `config`, or what a reload has put in their place.
    pub(crate) seals: watch::Sender<Seals>,
    pub(crate) hsm: Hsm,
}

impl Host {
    /// Of the first seal, as clients know it.
    pub(crate) fn seal_kind(&self) -> &'static str {
        self.seals.borrow().first.seal.kind()
    }
}
