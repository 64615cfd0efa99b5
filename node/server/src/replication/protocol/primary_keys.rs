//! The keys that a primary shares: barrier keys, the recovery key, and with them its epoch and
//! addresses.
//!
//! Seal keys, the root key and the CAs' private keys never leave a cluster. Neither does an unseal
//! key: a Shamir primary sends a digest of it.
//!
//! The *transit key* is exported from the TLS session and encrypts the keyring that is sent; it is
//! unrelated to the transit engine. `kept.by` is the key protector of a seal key, and *pinned*
//! addresses were set by an operator.

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_client::address::host_and_port;
use strongroom_core::ports::RECOVERY_KEY_LEN;
use strongroom_dr::{Announcement, Event};
use strongroom_raft::{Op, Raft};
use strongroom_seal::{
    config::{KeyProtectorKind, SealConfig, SealKey, ShareConfig},
    constant_time_eq,
    hsm::shared_key,
    keyring::{Keyring, RootKey},
};
use zeroize::Zeroizing;

use super::{
    error::{ReplicationError, internal},
    wire::KeysMessage,
};
use crate::{
    handles::KeyStore,
    keys::{
        SharedKeyring,
        bundle::{RECOVERY_KEY, decrypt_recovery_record, wrap_recovery_record},
        core_parameters::{CoreParameterChange, CoreParameters},
        replication::{Authority, ReplicationState},
    },
};

/// The addresses at which secondaries reach this cluster.
pub(crate) fn addresses(
    raft: &Raft,
    authority: Option<&Authority>,
) -> Result<Vec<String>, ReplicationError> {
    if let Some(authority) = authority.filter(|it| !it.cluster_addr.is_empty()) {
        return Ok(vec![
            host_and_port(&authority.cluster_addr).map_err(internal)?,
        ]);
    }
    let members = raft.status().members.into_iter();
    let mut addresses: Vec<_> = members.map(|member| member.info.cluster_addr).collect();
    addresses.sort_unstable();
    Ok(addresses)
}

/// This cluster's keys for a secondary, without the recovery key. Needs no seal.
#[expect(clippy::disallowed_methods, reason = "sends the keyring over TLS")]
pub(crate) fn export(
    raft: &Raft,
    shared: &SharedKeyring,
    transit_key: &RootKey,
    addresses: &[String],
) -> Result<KeysMessage, ReplicationError> {
    let SharedKeyring {
        keyring,
        index,
        state,
    } = shared;
    let rows = CoreParameters::read(raft).map_err(internal)?;
    Ok(KeysMessage {
        keyring: keyring.encrypt(transit_key).map_err(internal)?,
        level: rows.config().map_err(internal)?.level(),
        epoch: state.epoch,
        superseded_by: state.superseded_by,
        addresses: addresses.to_vec(),
        index: *index,
        is_demoted: state.is_secondary(),
        set_id: state.set_id.clone(),
        ..KeysMessage::default()
    })
}

/// Has the seal decrypt the recovery key, which no node keeps in memory, and adds it to `keys`.
pub(crate) async fn add_recovery_key(
    key_store: &KeyStore,
    keys: &mut KeysMessage,
) -> Result<(), ReplicationError> {
    let _guard = key_store.update_lock.lock().await;
    let rows = CoreParameters::read(&key_store.raft).map_err(internal)?;
    let config = rows.config().map_err(internal)?;
    let wrapped = rows.require(RECOVERY_KEY).map_err(internal)?;
    let record = decrypt_recovery_record(&key_store.hsm, wrapped).await;
    let mut record = record.map_err(internal)?;
    if record.len() == RECOVERY_KEY_LEN {
        record = shared_key::record(&config, &record);
    }
    keys.recovery_key = record.to_vec();
    keys.shares = config.recovery().shares.into();
    keys.threshold = config.recovery().threshold.into();
    Ok(())
}

/// Decrypts the keyring in a result of [`export`].
#[expect(clippy::disallowed_methods, reason = "the primary's keyring")]
pub(crate) fn received_keyring(
    keys: &KeysMessage,
    transit_key: &RootKey,
) -> Result<Keyring, ReplicationError> {
    Keyring::decrypt(transit_key, &keys.keyring).map_err(internal)
}

pub(crate) fn terms(keyring: &Keyring) -> Vec<u32> {
    keyring.terms().iter().map(|term| term.term).collect()
}

/// Whether the cluster's shares unseal it, or will when a seal migration has ended.
fn is_unsealed_by_shares(config: &SealConfig) -> bool {
    let keys = config.active().into_iter().chain(config.prepared());
    keys.flat_map(SealKey::parts)
        .filter_map(|part| part.kept.as_ref())
        .any(|kept| kept.by == KeyProtectorKind::Shares)
}

fn announcement(keys: &KeysMessage) -> Event {
    Event::PrimaryAnnounced(Announcement {
        epoch: keys.epoch,
        superseded_by: keys.superseded_by,
    })
}

/// The keys of a primary, on a secondary.
pub(crate) struct PrimaryKeys {
    transit_key: RootKey,
    message: KeysMessage,
    recovery_key: Zeroizing<Vec<u8>>,
    pub(crate) terms: Vec<u32>,
}

impl PrimaryKeys {
    /// Refuses the keys of a primary that this cluster must not follow.
    pub(crate) fn accept(
        mut message: KeysMessage,
        transit_key: RootKey,
        key_store: &KeyStore,
        state: &ReplicationState,
    ) -> Result<Self, ReplicationError> {
        let level = key_store.bundle.load().config.level();
        if message.level > level {
            return Err(ReplicationError::FeatureLevel {
                primary: message.level,
                own: level,
            });
        }
        state.role().apply(announcement(&message))?;
        Ok(Self {
            terms: terms(&received_keyring(&message, &transit_key)?),
            recovery_key: Zeroizing::new(std::mem::take(&mut message.recovery_key)),
            transit_key,
            message,
        })
    }

    pub(crate) fn keyring(&self) -> Result<Keyring, ReplicationError> {
        received_keyring(&self.message, &self.transit_key)
    }

    /// See [`KeysMessage::index`].
    pub(crate) fn index(&self) -> u64 {
        self.message.index
    }

    /// Records the primary's epoch and addresses in `state`. Returns whether that changes it.
    pub(crate) fn update(&self, state: &mut ReplicationState) -> Result<bool, ReplicationError> {
        let role = state.role().apply(announcement(&self.message))?.role;
        let mut has_changed = role != state.role();
        state.set_role(role);
        let addresses = &self.message.addresses;
        if let Some(upstream) = state
            .upstream
            .as_mut()
            .filter(|it| !it.is_pinned && !addresses.is_empty())
        {
            has_changed |= upstream.addresses != *addresses;
            upstream.addresses.clone_from(addresses);
        }
        Ok(has_changed)
    }

    /// Returns the core parameters to write so that the primary's recovery shares are valid on this
    /// cluster. Empty if they already are, if the primary has sent none, or if this cluster's own
    /// shares unseal it.
    pub(crate) async fn recovery_key_puts(
        &self,
        key_store: &KeyStore,
        rows: &CoreParameters,
    ) -> Result<Vec<(&'static str, Vec<u8>)>, ReplicationError> {
        let config = rows.config().map_err(internal)?;
        if self.message.shares == 0 || is_unsealed_by_shares(&config) {
            return Ok(Vec::new());
        }
        let recovery = ShareConfig {
            shares: self.message.shares.try_into().map_err(internal)?,
            threshold: self.message.threshold.try_into().map_err(internal)?,
        };

        let _guard = key_store.update_lock.lock().await;
        let own = rows.require(RECOVERY_KEY).map_err(internal)?;
        let own = decrypt_recovery_record(&key_store.hsm, own).await;
        if constant_time_eq(&own.map_err(internal)?, &self.recovery_key)
            && config.recovery() == recovery
        {
            return Ok(Vec::new());
        }

        let json = config.after_rekey(recovery).to_json().map_err(internal)?;
        SealConfig::from_json(&json).map_err(internal)?;
        let wrapped = wrap_recovery_record(&key_store.hsm, &config, &self.recovery_key).await;
        Ok(vec![
            (SEAL_CONFIG, json),
            (RECOVERY_KEY, wrapped.map_err(internal)?),
        ])
    }

    /// [`PrimaryKeys::recovery_key_puts`] as conditional operations.
    pub(crate) async fn recovery_key_ops(
        &self,
        key_store: &KeyStore,
    ) -> Result<Vec<Op>, ReplicationError> {
        let rows = CoreParameters::read(&key_store.raft).map_err(internal)?;
        let puts = self.recovery_key_puts(key_store, &rows).await?;
        let checks = puts.iter().map(|(name, _)| *name).collect();
        Ok(rows.to_raft_ops(CoreParameterChange {
            checks,
            puts,
            deletes: Vec::new(),
        }))
    }
}
