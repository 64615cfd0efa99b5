//! The wrapped keys of an unsealed node.

use std::sync::{Arc, atomic::AtomicBool};

use arc_swap::ArcSwap;
use strongroom_raft::Raft;
use strongroom_seal::{
    config::ShareConfig,
    hsm::{Hsm, SealHealth},
};
use tokio::sync::Mutex;

use crate::{
    keys::{bundle::SealBundle, core_parameters::CoreParameters},
    net::cluster_tls::NodeTlsIdentity,
};

/// The seal bundle in use, the Raft state in which a rotation stores a newer one, and the seal that
/// decrypts them.
pub(crate) struct KeyStore {
    pub(crate) raft: Raft,
    pub(crate) hsm: Hsm,
    /// The seal configuration, and the wrapped root key and keyring, that this node uses.
    pub(crate) bundle: ArcSwap<SealBundle>,
    /// This node's certificate for the cluster port, and the CAs that it trusts. They are updated
    /// when the CAs in the keyring change.
    pub(crate) tls_identity: Arc<NodeTlsIdentity>,
    /// Held while the HSM decrypts a root key and keyring, or while those in use are replaced.
    pub(crate) update_lock: Mutex<()>,
    /// Set while the state may have newer keys than those in use, and this node cannot read or
    /// decrypt them. Other nodes should then serve the reads.
    pub(crate) keys_are_stale: AtomicBool,
}

impl KeyStore {
    /// The number of shares and their threshold. `bundle` follows a rekey only once the HSM has
    /// decrypted its successor, so if it has no shares, the state may already have the first ones.
    /// Otherwise the state is not read: status requests must not wait for the disk.
    pub(crate) fn share_config(&self) -> ShareConfig {
        let in_use = self.bundle.load().config.recovery();
        if in_use.shares > 0 {
            return in_use;
        }
        let stored = CoreParameters::read(&self.raft).and_then(|stored| stored.config());
        stored.map_or(in_use, |config| config.recovery())
    }

    /// A warning if this node's seals name other keys than the active ones. It unseals regardless,
    /// so a misspelled label would otherwise go unnoticed.
    pub(crate) fn key_mismatch_warning(&self) -> Option<&'static str> {
        let config = &self.bundle.load().config;
        let configured = self.hsm.configured_keys();
        if config.configured_retired_key(&configured, &[]).is_some()
            && !self.hsm.is_migration(config)
        {
            return Some(
                "this node is configured for a seal key that is not the active one, but a retired \
                 one; unless you are returning to it, correct the seal stanza, also in the node's \
                 image. `strongroom operator seal keys` shows the active key",
            );
        }
        let is_expected = config.is_as_configured(&configured)
            || self.hsm.has_other_seals(config)
            || self.hsm.is_migration(config);
        (!is_expected).then_some(
            "this node is configured for a seal key that is not the active one; unless you are \
             changing the key, compare its key_label or key ID with `strongroom operator seal keys`",
        )
    }

    /// The health of the seal that decrypts `bundle`.
    pub(crate) fn seal_health(&self) -> SealHealth {
        self.hsm.health_for(Some(&self.bundle.load().config))
    }

    /// Whether the seal key decrypts, but encrypts in none of its seals.
    pub(crate) fn seal_cannot_encrypt(&self) -> bool {
        self.hsm.cannot_encrypt(&self.bundle.load().config)
    }

    /// Returns the reason if the seal key has failed its proof: the seal responds, but does not
    /// decrypt with the cluster's key.
    pub(crate) fn seal_proof_failure(&self) -> Option<String> {
        self.hsm.failed_proof(&self.bundle.load().config)
    }
}
