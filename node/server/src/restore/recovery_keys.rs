//! Compares the snapshot's recovery keys with the cluster's, and keeps the cluster's on request.
//!
//! The stored *record* is the recovery key, or a digest of it.

use strongroom_base::errors::format_chain;
use strongroom_core::ports::SnapshotError;
use strongroom_seal::{
    config::{SealConfig, ShareConfig},
    constant_time_eq,
    hsm::{Hsm, HsmError, shared_key},
    secret::SecretBytes,
};

use crate::{
    cluster::{
        candidate::{RestoreCandidate, is_transient},
        snapshot_error::{bad_snapshot, unavailable},
        staging,
    },
    handles::KeyStore,
    keys::{
        bundle::{RECOVERY_KEY, decrypt_recovery_record},
        core_parameters::{CoreParameterError, CoreParameters},
    },
};

/// The cluster's recovery key, which differs from the snapshot's.
struct ChangedKey {
    record: SecretBytes,
    sharing: ShareConfig,
    /// The shares of one of the two keys also decrypt a seal key, so they cannot be exchanged.
    is_unseal_key: bool,
}

/// Whether the restore invalidates recovery keys that [`keep`] would preserve. `hsm` uses the
/// snapshot's seal keys.
pub(super) async fn are_lost(
    key_store: &KeyStore,
    candidate: &RestoreCandidate,
    hsm: &Hsm,
) -> Result<bool, SnapshotError> {
    let changed = changed_key(key_store, candidate, hsm).await?;
    Ok(changed.is_some_and(|key| !key.is_unseal_key && key.sharing.shares > 0))
}

/// Gives `candidate` the cluster's recovery key, wrapped by the snapshot's seal key.
pub(super) async fn keep(
    key_store: &KeyStore,
    candidate: &mut RestoreCandidate,
    hsm: &Hsm,
) -> Result<(), SnapshotError> {
    let Some(key) = changed_key(key_store, candidate, hsm).await? else {
        return Ok(());
    };
    if key.is_unseal_key {
        return Err(bad_snapshot(
            "cannot keep recovery-keys: the cluster or the snapshot has a Shamir seal, whose \
             unseal keys belong to its data; rekey after the restore instead; nothing was changed",
        ));
    }
    let hsm = hsm.waiting_for_all_seals();
    #[expect(clippy::disallowed_methods, reason = "keeps the key in a restore")]
    let wrapped = hsm
        .wrap_core_with_available_seals(RECOVERY_KEY, &key.record)
        .await;
    let wrapped = wrapped.map_err(|error| hsm_error(&error))?;
    candidate
        .core_parameters
        .insert(RECOVERY_KEY, wrapped.into());
    let config = candidate.bundle.config.after_rekey(key.sharing);
    staging::set_seal_config(candidate, config)
}

async fn changed_key(
    key_store: &KeyStore,
    candidate: &RestoreCandidate,
    hsm: &Hsm,
) -> Result<Option<ChangedKey>, SnapshotError> {
    let unreadable = |error: CoreParameterError| unavailable(format_chain(&error));
    let parameters = CoreParameters::read(&key_store.raft).map_err(unreadable)?;
    let config = parameters.config().map_err(unreadable)?;
    let wrapped = parameters.require(RECOVERY_KEY).map_err(unreadable)?;
    let record = decrypt_recovery_record(&key_store.hsm, wrapped).await;
    let record = record.map_err(|error| hsm_error(&error))?;

    if let Some(wrapped) = candidate.core_parameters.get(RECOVERY_KEY) {
        let restored = decrypt_recovery_record(hsm, wrapped).await;
        let restored = restored.map_err(|error| hsm_error(&error))?;
        if constant_time_eq(&record, &restored)
            || shared_key::matches(&record, &restored)
            || shared_key::matches(&restored, &record)
        {
            return Ok(None);
        }
    }
    Ok(Some(ChangedKey {
        record,
        sharing: config.recovery(),
        is_unseal_key: is_shamir(&config) || is_shamir(&candidate.bundle.config),
    }))
}

/// Whether the seal is Shamir, or will be when a seal migration has ended.
fn is_shamir(config: &SealConfig) -> bool {
    let mut keys = config.active().into_iter().chain(config.prepared());
    keys.any(|key| key.seals() == ["shamir/shamir"])
}

fn hsm_error(error: &HsmError) -> SnapshotError {
    let message = format!(
        "cannot keep recovery-keys: {}; nothing was changed",
        format_chain(error)
    );
    if is_transient(error) {
        unavailable(message)
    } else {
        bad_snapshot(message)
    }
}
