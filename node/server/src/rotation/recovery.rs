//! Verifies operators' shares of the recovery key, replaces that key, and rotates the root key.
//!
//! Invariants
//! - The recovery key is decrypted anew for each check of shares or of their holders' record, and
//!   the comparison takes constant time. It is otherwise decrypted only by a seal key rotation, to
//!   wrap it again or to use it as the unseal key, and by DR replication, which sends it to the
//!   secondaries. A secondary's leader holds the primary's key in memory during a session.
//! - The wrapped key and its share configuration are written by one command, on the condition that
//!   neither has changed. So either the old shares or the new ones are valid.

use std::time::Instant;

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::errors::format_chain;
use strongroom_core::{
    ports::{NewShares, Precondition, RECOVERY_KEY_LEN, ShamirConfig, StoreError, StoredBatch},
    request_id::RequestId,
    storage::StorageError,
};
use strongroom_raft::fail_point;
use strongroom_seal::{
    barrier::core_key,
    config::{SealConfig, ShareConfig},
    constant_time_eq,
    hsm::shared_key,
    keyring::RootKey,
    secret::SecretBytes,
    shares,
};
use zeroize::Zeroizing;

use super::{RequiredSeals, decrypt_stored_keys, keyring_error, wrap_keyring};
use crate::{
    handles::KeyStore,
    keys::{
        adapters,
        bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY, decrypt_recovery_record, wrap_recovery_record},
    },
};

/// Returns `false` if at least one share is wrong. Always calls the HSM, whatever the shares are.
pub(crate) async fn verify_shares(
    key_store: &KeyStore,
    provided_shares: &[Zeroizing<Vec<u8>>],
) -> Result<bool, StorageError> {
    let threshold = read_share_config(key_store).await?.threshold;
    let record = read_recovery_record(key_store).await?;
    let combined = shares::combine(provided_shares, threshold);
    Ok(combined.is_ok_and(|combined| shared_key::matches(&record, &combined)))
}

/// The digest of the current recovery key. Calls the HSM.
pub(crate) async fn current_key_digest(key_store: &KeyStore) -> Result<[u8; 32], StorageError> {
    let record = read_recovery_record(key_store).await?;
    Ok(shared_key::recorded_digest(&record))
}

async fn read_recovery_record(key_store: &KeyStore) -> Result<SecretBytes, StorageError> {
    let (_, wrapped) = read_core_parameter(key_store, RECOVERY_KEY).await?;
    let record = decrypt_recovery_record(&key_store.hsm, &wrapped).await;
    Ok(record.map_err(adapters::hsm_error)?)
}

/// Reads the current share configuration from the state. Just after a rekey, the one in a node's
/// memory may be outdated.
pub(crate) async fn read_share_config(key_store: &KeyStore) -> Result<ShamirConfig, StorageError> {
    let (_, config) = read_seal_config(key_store).await?;
    let ShareConfig { shares, threshold } = config.recovery();
    Ok(ShamirConfig { shares, threshold })
}

/// Generates a new key and its shares. Nothing is stored yet.
pub(crate) fn new_shares(sharing: ShamirConfig) -> Result<NewShares, StorageError> {
    let failed = |error: &dyn std::error::Error| StoreError::Fatal(format_chain(error));
    let key = SecretBytes::random(RECOVERY_KEY_LEN).map_err(|error| failed(&error))?;
    let shares = shares::split(key.as_ref(), sharing.shares, sharing.threshold)
        .map_err(|error| failed(&error))?;
    Ok(NewShares {
        key: key.into_zeroizing(),
        shares,
    })
}

/// Whether `provided_shares` combine to `key`.
pub(crate) fn shares_match_key(provided_shares: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool {
    let threshold = u8::try_from(provided_shares.len()).unwrap_or_default();
    shares::combine(provided_shares, threshold)
        .is_ok_and(|combined| constant_time_eq(&combined, key))
}

/// Builds the batch that makes `key` the cluster's recovery key.
pub(crate) async fn recovery_key_replacement_batch(
    key_store: &KeyStore,
    key: &[u8],
    sharing: ShamirConfig,
) -> Result<StoredBatch, StorageError> {
    let (config_index, config) = read_seal_config(key_store).await?;
    let (key_index, _) = read_core_parameter(key_store, RECOVERY_KEY).await?;
    let recovery = ShareConfig {
        shares: sharing.shares,
        threshold: sharing.threshold,
    };
    let rekeyed_config = config.after_rekey(recovery);

    let record = shared_key::record(&rekeyed_config, key);
    // If operators unseal the cluster, the new key also becomes the unseal key.
    let new_config = key_store
        .hsm
        .with_unseal_key(&rekeyed_config, key)
        .map_err(adapters::hsm_error)?;
    let config_json = new_config
        .to_json()
        .map_err(|error| StoreError::Fatal(format_chain(&error)))?;

    let _guard = key_store.update_lock.lock().await;
    let wrapped = wrap_recovery_record(&key_store.hsm, &rekeyed_config, &record).await;
    let wrapped = wrapped.map_err(adapters::hsm_error)?;
    fail_point("shares-wrapped");

    Ok(StoredBatch {
        checks: vec![
            (core_key(SEAL_CONFIG), Precondition::ModIndex(config_index)),
            (core_key(RECOVERY_KEY), Precondition::ModIndex(key_index)),
        ],
        puts: vec![
            (core_key(SEAL_CONFIG), config_json.into()),
            (core_key(RECOVERY_KEY), wrapped.into()),
        ],
        ..StoredBatch::default()
    })
}

/// Re-encrypts the keyring with a new root key. The keys in the keyring do not change.
pub(crate) async fn rotate_root_key(
    key_store: &KeyStore,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<(), StorageError> {
    let mut id = request_id.derive_step("root key");
    loop {
        let guard = key_store.update_lock.lock().await;
        // Read the indexes before the keys, so that a concurrent replacement fails the checks.
        let (keyring_index, _) = read_core_parameter(key_store, KEYRING).await?;
        let (root_key_index, _) = read_core_parameter(key_store, ROOT_KEY).await?;
        let hsm = &key_store.hsm;
        let (stored, _, keyring) = decrypt_stored_keys(&key_store.raft, hsm).await?;

        let root_key = RootKey::generate().map_err(|error| keyring_error(error.into()))?;
        #[expect(clippy::disallowed_methods, reason = "wraps the new root key")]
        let wrapped_root_key = hsm.wrap_core(ROOT_KEY, root_key.as_ref()).await;
        let wrapped_root_key = wrapped_root_key.map_err(adapters::hsm_error)?;
        let wrapped_keyring =
            wrap_keyring(hsm, &root_key, &keyring, RequiredSeals::AllSeals).await?;
        drop(guard);

        let mut command = adapters::to_command(StoredBatch {
            request_id: id.bytes(),
            seen_at: id.first_seen_index(),
            checks: vec![
                (core_key(KEYRING), Precondition::ModIndex(keyring_index)),
                (core_key(ROOT_KEY), Precondition::ModIndex(root_key_index)),
            ],
            puts: vec![
                (core_key(ROOT_KEY), wrapped_root_key.into()),
                (core_key(KEYRING), wrapped_keyring.into()),
            ],
            ..StoredBatch::default()
        });
        command.restores = stored.restores;

        let applied = key_store.raft.propose_maintenance(command, deadline).await;
        match adapters::to_committed(applied.map_err(adapters::propose_error)?) {
            // The keys changed concurrently, or an earlier copy of this request already failed this
            // check.
            Err(StoreError::CheckFailed) if Instant::now() < deadline => id = id.derive_retry(),
            Err(error) => return Err(error.into()),
            Ok(_) => {
                fail_point("root-key-replaced");
                tracing::info!("the root key was replaced");
                return Ok(());
            }
        }
    }
}

async fn read_seal_config(key_store: &KeyStore) -> Result<(u64, SealConfig), StorageError> {
    let (index, json) = read_core_parameter(key_store, SEAL_CONFIG).await?;
    let config =
        SealConfig::from_json(&json).map_err(|error| StoreError::Fatal(format_chain(&error)))?;
    Ok((index, config))
}

async fn read_core_parameter(
    key_store: &KeyStore,
    name: &'static str,
) -> Result<(u64, Vec<u8>), StorageError> {
    let restores = key_store.bundle.load().restores;
    let stored = key_store.raft.get_at(restores, &core_key(name)).await;
    let stored = stored.map_err(adapters::state_error)?;
    let (index, value) = stored.ok_or_else(|| missing_parameter_error(name))?;
    Ok((index, value.to_vec()))
}

fn missing_parameter_error(name: &str) -> StoreError {
    StoreError::Fatal(format!("{name} is missing from storage"))
}
