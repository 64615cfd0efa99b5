//! The recovery key: verifies operators' shares, and replaces it.
//!
//! Invariants
//! - The key itself is in memory only while it is compared or made; comparing takes the same time whatever the shares are.
//! - The wrapped key and how it is shared are written by one command, on the condition that neither has changed meanwhile: the old shares
//!   are valid, or the new ones.

use std::time::Instant;

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::errors::chain;
use strongroom_core::{
    ports::{Expect, NewShares, RECOVERY_KEY_LEN, Sharing, StoreError, StoredBatch},
    request_id::RequestId,
    storage::StorageError,
};
use strongroom_raft::fail_point;
use strongroom_seal::{
    barrier::core_key,
    config::{Recovery, SealConfig},
    constant_time_eq,
    hsm::shared_key,
    keyring::{KeyringError, RootKey},
    secret::SecretBytes,
    shares,
};
use zeroize::Zeroizing;

use crate::{
    handles::KeyStore,
    keys::{
        bundle::{KEYRING, OpenKeyringError, RECOVERY_KEY, ROOT_KEY, SealBundle},
        wire,
    },
};

/// `false`: at least one share is wrong. Asks the HSM, whatever the shares are.
pub(crate) async fn is_key(
    key_store: &KeyStore,
    given: &[Zeroizing<Vec<u8>>],
) -> Result<bool, StorageError> {
    let (_, wrapped) = row(key_store, RECOVERY_KEY).await?;
    let threshold = sharing(key_store).await?.threshold;
    let record = key_store
        .hsm
        .unwrap_core(RECOVERY_KEY, &wrapped)
        .await
        .map_err(wire::hsm_error)?;
    let made = shares::combine(given, threshold);
    Ok(made.is_ok_and(|made| shared_key::matches(&record, &made)))
}

/// How the key is shared now: nodes that have just heard of new shares may have older ones in mind.
pub(crate) async fn sharing(key_store: &KeyStore) -> Result<Sharing, StorageError> {
    let (_, config) = seal_config(key_store).await?;
    let Recovery { shares, threshold } = config.recovery();
    Ok(Sharing { shares, threshold })
}

/// A new key, which counts for nothing yet.
pub(crate) fn new_shares(sharing: Sharing) -> Result<NewShares, StorageError> {
    let failed = |error: &dyn std::error::Error| StoreError::Fatal(chain(error));
    let key = SecretBytes::random(RECOVERY_KEY_LEN).map_err(|error| failed(&error))?;
    let shares = shares::split(key.as_ref(), sharing.shares, sharing.threshold)
        .map_err(|error| failed(&error))?;
    Ok(NewShares {
        key: key.into_zeroizing(),
        shares,
    })
}

/// Whether `given` are shares of `key`.
pub(crate) fn add_up_to(given: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool {
    let threshold = u8::try_from(given.len()).unwrap_or_default();
    shares::combine(given, threshold).is_ok_and(|made| constant_time_eq(&made, key))
}

/// What puts `key` in the place of the cluster's.
pub(crate) async fn rows(
    key_store: &KeyStore,
    key: &[u8],
    sharing: Sharing,
) -> Result<StoredBatch, StorageError> {
    let (config_at, config) = seal_config(key_store).await?;
    let (key_at, _) = row(key_store, RECOVERY_KEY).await?;
    let recovery = Recovery {
        shares: sharing.shares,
        threshold: sharing.threshold,
    };
    let config = config.shared_as(recovery);
    // This node may not have heard yet that another seal key has taken over.
    let version = config.active().map_or(0, |key| key.version);
    let record = shared_key::record(&config, key);
    // If it is the operators who open the seal, the new key has to do that.
    let config = key_store
        .hsm
        .with_shared_key(&config, key)
        .map_err(wire::hsm_error)?;
    let config = config
        .to_json()
        .map_err(|error| StoreError::Fatal(chain(&error)))?;
    let _turn = key_store.turn.lock().await;
    let wrapped = key_store
        .hsm
        .wrap_core_by(version, RECOVERY_KEY, &record)
        .await
        .map_err(wire::hsm_error)?;
    fail_point("shares-wrapped");
    Ok(StoredBatch {
        checks: vec![
            (core_key(SEAL_CONFIG), Expect::ModIndex(config_at)),
            (core_key(RECOVERY_KEY), Expect::ModIndex(key_at)),
        ],
        puts: vec![
            (core_key(SEAL_CONFIG), config.into()),
            (core_key(RECOVERY_KEY), wrapped.into()),
        ],
        ..StoredBatch::default()
    })
}

/// Encrypts the keyring by a new root key. The keys in it stay.
pub(crate) async fn rotate_root_key(
    key_store: &KeyStore,
    request: &RequestId,
    deadline: Instant,
) -> Result<(), StorageError> {
    let mut id = request.step("root key");
    loop {
        let turn = key_store.turn.lock().await;
        // Before the keys are read: whoever replaces them meanwhile is noticed.
        let (keyring_at, _) = row(key_store, KEYRING).await?;
        let (root_key_at, _) = row(key_store, ROOT_KEY).await?;
        let stored = SealBundle::from_state(&key_store.raft.state())
            .map_err(|error| StoreError::Fatal(chain(&error)))?
            .ok_or_else(|| missing(KEYRING))?;
        let (_, keyring) = stored
            .open_whole(&key_store.hsm)
            .await
            .map_err(open_error)?;
        let root_key = RootKey::generate().map_err(|error| keyring_error(error.into()))?;
        let encrypted = keyring.encrypt(&root_key).map_err(keyring_error)?;
        let wrap = |name, plaintext| key_store.hsm.wrap_core(name, plaintext);
        let wrapped_root_key = wrap(ROOT_KEY, root_key.as_ref()).await;
        let wrapped_keyring = wrap(KEYRING, &encrypted).await;
        drop(turn);
        let mut command = wire::command(StoredBatch {
            request_id: id.bytes(),
            seen_at: id.seen_at(),
            checks: vec![
                (core_key(KEYRING), Expect::ModIndex(keyring_at)),
                (core_key(ROOT_KEY), Expect::ModIndex(root_key_at)),
            ],
            puts: vec![
                (
                    core_key(ROOT_KEY),
                    wrapped_root_key.map_err(wire::hsm_error)?.into(),
                ),
                (
                    core_key(KEYRING),
                    wrapped_keyring.map_err(wire::hsm_error)?.into(),
                ),
            ],
            ..StoredBatch::default()
        });
        command.restores = stored.restores;
        let applied = key_store.raft.propose_maintenance(command, deadline).await;
        match wire::committed(applied.map_err(wire::propose_error)?) {
            // Somebody else has changed it, or an earlier copy of this request had to decide again.
            Err(StoreError::CheckFailed) if Instant::now() < deadline => id = id.again(),
            Err(error) => return Err(error.into()),
            Ok(_) => {
                fail_point("root-key-replaced");
                tracing::info!("the root key was replaced");
                return Ok(());
            }
        }
    }
}

async fn seal_config(key_store: &KeyStore) -> Result<(u64, SealConfig), StorageError> {
    let (index, json) = row(key_store, SEAL_CONFIG).await?;
    let config = SealConfig::from_json(&json).map_err(|error| StoreError::Fatal(chain(&error)))?;
    Ok((index, config))
}

async fn row(key_store: &KeyStore, name: &'static str) -> Result<(u64, Vec<u8>), StorageError> {
    let restores = key_store.bundle.load().restores;
    let stored = key_store.raft.get_at(restores, &core_key(name)).await;
    let stored = stored.map_err(wire::state_error)?;
    let (index, value) = stored.ok_or_else(|| missing(name))?;
    Ok((index, value.to_vec()))
}

fn missing(name: &str) -> StoreError {
    StoreError::Fatal(format!("{name} is missing from storage"))
}

fn open_error(error: OpenKeyringError) -> StorageError {
    match error {
        OpenKeyringError::Hsm(error) => wire::hsm_error(error).into(),
        error @ (OpenKeyringError::Keyring(_) | OpenKeyringError::Damaged(_)) => {
            StoreError::Fatal(chain(&error)).into()
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn keyring_error(error: KeyringError) -> StorageError {
    StoreError::Fatal(chain(&error)).into()
}
