//! A node's active keys, and how it switches to new ones after a rotation while it serves.
//!
//! The wrapped keys are values of the replicated state ([`bundle`]), so the log determines the
//! index from which new keys apply. Every node polls the stored keys periodically, and checks
//! immediately when it finds evidence of newer keys: a value with an unknown key term, or a write
//! that was rejected because it was encrypted with an old keyring.
//!
//! Invariants
//! - A node never uses keys that are not committed. It returns to older keys only in a restore,
//!   which replaces the data too.
//! - A node whose HSM cannot decrypt the newest keys lets other nodes serve its reads, and
//!   transfers leadership if another voter can decrypt them.
//!
//! `KeysInUse::since` and `keyring_at` are the log index at which the keyring was written.

pub(crate) mod adapters;
pub(crate) mod bundle;
pub(crate) mod cloud;
pub(crate) mod core_parameters;
pub(crate) mod encryption_counter;
pub(crate) mod kmip;
pub(crate) mod kms;
pub(crate) mod replication;
pub(crate) mod seals;
pub(crate) mod snapshot_keys;
pub(crate) mod transit;
pub(crate) mod trial;
pub(crate) mod unseal_attempt;
pub(crate) mod usage;

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use strongroom_base::errors::format_chain;
use strongroom_core::ports::{BarrierError, KeysInUse, replication::DrRole};
use strongroom_raft::Raft;
use strongroom_seal::{
    barrier::{Barrier, core_key},
    hsm::Hsm,
    keyring::Keyring,
    wrap::SealWrapper,
};
use tokio::sync::{Notify, watch};

use self::{
    bundle::{KEYRING, SealBundle},
    replication::ReplicationState,
};

/// How long a request waits for newer keys.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The decrypted keys that a core encrypts with. They are replaced when the cluster rotates them.
pub(crate) struct NodeKeys {
    pub(crate) barrier: Arc<Barrier>,
    pub(crate) seal_wrapper: Arc<SealWrapper>,
    raft: Raft,
    /// Identifies the keys that `barrier` and `seal_wrapper` use.
    in_use: watch::Sender<KeysInUse>,
    replication: ArcSwap<VersionedReplicationState>,
    /// Notified when a request is waiting for newer keys.
    pub(crate) refresh_requested: Notify,
}

/// The DR replication state of the keyring in use.
struct VersionedReplicationState {
    state: Arc<ReplicationState>,
    /// How often the keyring has been replaced by one that has a replication state.
    generation: u64,
    shared: Option<Arc<SharedKeyring>>,
}

/// The keys that a DR primary sends to its secondaries. The barrier uses the same ones; this copy
/// lets the primary replicate without its seal.
pub(crate) struct SharedKeyring {
    pub(crate) keyring: Keyring,
    /// The log index at which the keyring was written.
    pub(crate) index: u64,
    pub(crate) state: Arc<ReplicationState>,
}

impl VersionedReplicationState {
    fn new(keyring: &Keyring, index: u64, generation: u64) -> Self {
        let state = Arc::new(ReplicationState::parse_or_secondary(keyring));
        let shared = state.authority.is_some().then(|| {
            Arc::new(SharedKeyring {
                keyring: keyring.copy_for_secondary(),
                index,
                state: Arc::clone(&state),
            })
        });
        Self {
            state,
            generation,
            shared,
        }
    }
}

impl NodeKeys {
    /// `keyring` is the decrypted keyring of `bundle`, whose seal keys `hsm` has open.
    pub(crate) fn new(raft: Raft, keyring: Keyring, hsm: &Hsm, bundle: &SealBundle) -> Self {
        let in_use = keys_in_use(&keyring, bundle);
        Self {
            replication: ArcSwap::from_pointee(VersionedReplicationState::new(
                &keyring,
                in_use.since,
                0,
            )),
            barrier: Arc::new(Barrier::new(keyring)),
            seal_wrapper: Arc::new(SealWrapper::new(hsm.bound_to(&bundle.config)).with_spare_key()),
            raft,
            in_use: watch::Sender::new(in_use),
            refresh_requested: Notify::new(),
        }
    }

    /// Identifies the current keys. Values encrypted after this call use these keys or newer ones.
    pub(crate) fn in_use(&self) -> KeysInUse {
        *self.in_use.borrow()
    }

    /// Returns the replication state, which is at least as new as [`NodeKeys::in_use`].
    pub(crate) fn replication(&self) -> Arc<ReplicationState> {
        Arc::clone(&self.replication.load().state)
    }

    /// `None` unless the cluster accepts DR secondaries.
    pub(crate) fn shared_keyring(&self) -> Option<Arc<SharedKeyring>> {
        self.replication.load().shared.clone()
    }

    /// See [`strongroom_core::ports::Barrier::dr_role`].
    pub(crate) fn dr_role(&self) -> DrRole {
        let replication = self.replication.load();
        DrRole {
            mode: replication.state.mode,
            generation: replication.generation,
        }
    }

    /// Waits until this node uses the newest keyring in its state. See
    /// [`strongroom_core::ports::Barrier::catch_up`].
    pub(crate) async fn catch_up(&self) -> Result<(), BarrierError> {
        let stored_index = self.raft.mod_index(&core_key(KEYRING)).await;
        let stored_index =
            stored_index.map_err(|error| BarrierError::HsmUnavailable(format_chain(&error)))?;
        let Some(stored_index) =
            stored_index.filter(|stored_index| *stored_index > self.in_use().since)
        else {
            return Ok(());
        };

        let mut in_use = self.in_use.subscribe();
        self.refresh_requested.notify_one();
        let state = self.raft.state();
        let caught_up = async {
            tokio::select! {
                _ = in_use.wait_for(|in_use| in_use.since >= stored_index) => {}
                // After a restore, these keys are no longer updated, and the core that uses them is
                // replaced.
                _ = state.wait_for_restore(self.in_use().restores) => {}
            }
        };

        match tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await {
            Ok(()) => Ok(()),
            Err(_) => Err(BarrierError::HsmUnavailable(
                "the cluster's keys were rotated, and this node's HSM has not decrypted the new \
                 keys yet"
                    .to_owned(),
            )),
        }
    }

    /// Switches to `keyring`, the decrypted keyring of `bundle`.
    pub(crate) fn replace(&self, keyring: Keyring, bundle: &SealBundle) {
        let in_use = keys_in_use(&keyring, bundle);
        let generation = self.dr_role().generation + u64::from(!keyring.replication().is_empty());
        let replication = VersionedReplicationState::new(&keyring, in_use.since, generation);
        self.barrier.replace_keyring(keyring);
        self.replication.store(Arc::new(replication));
        // Updated last: a write that read `in_use` before this may be encrypted with either
        // keyring, and is rejected.
        self.in_use.send_replace(in_use);
    }
}

fn keys_in_use(keyring: &Keyring, bundle: &SealBundle) -> KeysInUse {
    KeysInUse {
        term: keyring.active_term(),
        seal_key: bundle.config.active().map_or(0, |key| key.version),
        since: bundle.keyring_at.0,
        restores: bundle.restores,
    }
}
