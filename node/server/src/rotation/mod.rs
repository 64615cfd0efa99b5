//! Rotates the cluster's keys, on request and automatically.
//!
//! One command writes the new keyring, on the condition that the old one is unchanged. The log
//! orders it among all other writes, which have the same condition. Each node then loads the
//! keyring from the state ([`keys`](crate::keys)). Afterwards the leader *rewraps* (re-encrypts)
//! the values under old keys in the background.
//!
//! Invariants
//! - Only the leader rotates, and a request rotates only once, however often it is retried.
//! - A key is in the log, wrapped, before anything is encrypted with it.

pub(crate) mod cluster_ca;
mod error;
pub(crate) mod feature_level;
pub(crate) mod inventory;
pub(crate) mod key_change;
mod key_history;
pub(crate) mod key_report;
pub(crate) mod key_status;
mod member_keys;
pub(crate) mod recovery;
pub(crate) mod retired_key;
pub(crate) mod seal_key;
pub(crate) mod seal_removal;
pub(crate) mod state;
pub(crate) mod unreadable_value;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{
    ports::StoreError, request_id::RequestId, rewrap, rotation::RotationConfig,
    seal_wrap::SealWrapConverter, storage::StorageError,
};
use strongroom_raft::{Command, KeyPrecondition, Op, Raft, fail_point};
use strongroom_seal::{
    barrier::core_key,
    hsm::Hsm,
    keyring::{Keyring, KeyringError, RootKey},
};

use crate::{
    failure_log::FailureLog,
    handles::{ActiveCore, HostHandle, KeyStore, ServingHandle},
    keys::{
        adapters,
        bundle::{KEYRING, OpenKeyringError, SealBundle},
        replication::ReplicationState,
    },
    process::jittered,
};

/// How often the leader checks whether a rotation is due. At most a few hundred thousand values are
/// encrypted in between.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often the leader polls for values that old keys protect, while there are none.
const REWRAP_IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// After a rewrap step, the task pauses for this multiple of the time in which the step did not wait
/// for the seal, within the bounds below.
const REWRAP_PAUSE_FACTOR: u32 = 4;
const MIN_REWRAP_PAUSE: Duration = Duration::from_millis(5);
const MAX_REWRAP_PAUSE: Duration = Duration::from_secs(5);
/// Timeout for a background rotation or rewrap step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Which of several seals must wrap a new keyring.
#[derive(Clone, Copy)]
pub(crate) enum RequiredSeals {
    AllSeals,
    /// The leader wraps the keyring again when the other seals are available ([`seal_key`]).
    AvailableSeals,
}

/// What a step of the rewrap task leaves to do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RewrapBacklog {
    /// No values are left to re-encrypt, or another node continues the work.
    Drained,
    MorePending,
}

/// Adds a barrier key, which the whole cluster then encrypts with. See
/// [`strongroom_core::ports::NodeKeyManagement::rotate_barrier_key`].
pub(crate) async fn rotate_barrier_key(
    key_store: &KeyStore,
    serving: &ServingHandle,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<(), StorageError> {
    let active_core = serving.active_core().ok_or(StoreError::Superseded)?;
    let add_key_unless_secondary = |keyring: &mut Keyring| {
        if ReplicationState::of(keyring)?.is_secondary() {
            return Err(StoreError::Secondary.into());
        }
        add_barrier_key(&active_core, keyring)
    };
    change_keyring_with_retry(
        key_store,
        serving,
        request_id,
        deadline,
        add_key_unless_secondary,
    )
    .await?;
    tracing::info!("rotated the barrier key");
    Ok(())
}

/// Adds a barrier key, with the next key term, to `keyring`. Not for a DR secondary, which gets its
/// barrier keys from its primary.
pub(crate) fn add_barrier_key(
    active_core: &ActiveCore,
    keyring: &mut Keyring,
) -> Result<(), StorageError> {
    let puts = active_core.core.storage().barrier().status().puts;
    keyring.rotate(clock::now_ms(), puts).map_err(keyring_error)
}

/// Applies `change` to the keyring once per `request_id`, retrying after concurrent changes. On
/// success, this node uses the new keyring.
pub(crate) async fn change_keyring_with_retry(
    key_store: &KeyStore,
    serving: &ServingHandle,
    request_id: &RequestId,
    deadline: Instant,
    change: impl Fn(&mut Keyring) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut id = request_id.clone();
    loop {
        match change_keyring(key_store, &id, deadline, &change).await {
            // The keyring changed concurrently, or an earlier copy of this request already failed
            // this check.
            Err(StorageError::Store(StoreError::CheckFailed)) if Instant::now() < deadline => {
                id = id.derive_retry();
            }
            Err(error) => return Err(error),
            Ok(()) => {
                let active_core = serving.active_core().ok_or(StoreError::Superseded)?;
                return Ok(active_core.keys.catch_up().await?);
            }
        }
    }
}

/// Applies `change` to the stored keyring. Fails if the keyring changes concurrently.
pub(crate) async fn change_keyring(
    key_store: &KeyStore,
    id: &RequestId,
    deadline: Instant,
    change: impl FnOnce(&mut Keyring) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let without_ops =
        |keyring: &mut Keyring| change(keyring).map(|()| (Vec::new(), RequiredSeals::AllSeals));
    change_keyring_with_ops(key_store, id, deadline, without_ops).await
}

/// Like [`change_keyring`], and commits the operations that `change` returns in the same command.
pub(crate) async fn change_keyring_with_ops<E: From<StorageError>>(
    key_store: &KeyStore,
    id: &RequestId,
    deadline: Instant,
    change: impl FnOnce(&mut Keyring) -> Result<(Vec<Op>, RequiredSeals), E>,
) -> Result<(), E> {
    let guard = key_store.update_lock.lock().await;
    let (stored, root_key, mut keyring) =
        decrypt_stored_keys(&key_store.raft, &key_store.hsm).await?;
    let (mut ops, required_seals) = change(&mut keyring)?;
    let wrapped = wrap_keyring(&key_store.hsm, &root_key, &keyring, required_seals).await?;
    drop(guard);

    let key = Bytes::from(core_key(KEYRING));
    ops.push(Op::Check {
        key: key.clone(),
        expect: KeyPrecondition::ModIndex(stored.keyring_at.0),
    });
    ops.push(Op::Put {
        key,
        value: wrapped.into(),
    });
    let command = Command {
        request_id: id.bytes(),
        seen_at: id.first_seen_index(),
        restores: stored.restores,
        ops,
        ..Command::default()
    };

    let applied = key_store.raft.propose_maintenance(command, deadline).await;
    let committed = applied
        .map_err(adapters::propose_error)
        .and_then(adapters::to_committed);
    committed.map_err(StorageError::from)?;
    fail_point("keyring-changed");
    Ok(())
}

/// Decrypts the root key and the keyring that the state holds. The caller must hold
/// [`KeyStore::update_lock`].
pub(crate) async fn decrypt_stored_keys(
    raft: &Raft,
    hsm: &Hsm,
) -> Result<(SealBundle, RootKey, Keyring), StorageError> {
    let stored = SealBundle::from_state(&raft.state())
        .map_err(|error| StoreError::Fatal(format_chain(&error)))?
        .ok_or_else(|| StoreError::Fatal("the keys are missing from storage".to_owned()))?;
    let (root_key, keyring) = stored.open_with_root_key(hsm).await.map_err(open_error)?;
    Ok((stored, root_key, keyring))
}

/// Encrypts `keyring` with `root_key` and seal-wraps it for storage.
#[expect(clippy::disallowed_methods, reason = "stores a changed keyring")]
pub(crate) async fn wrap_keyring(
    hsm: &Hsm,
    root_key: &RootKey,
    keyring: &Keyring,
    required_seals: RequiredSeals,
) -> Result<Vec<u8>, StorageError> {
    let encrypted = keyring.encrypt(root_key).map_err(keyring_error)?;
    let wrapped = match required_seals {
        RequiredSeals::AllSeals => hsm.wrap_core(KEYRING, &encrypted).await,
        RequiredSeals::AvailableSeals => {
            hsm.waiting_for_all_seals()
                .wrap_core_with_available_seals(KEYRING, &encrypted)
                .await
        }
    };
    Ok(wrapped.map_err(adapters::hsm_error)?)
}

fn open_error(error: OpenKeyringError) -> StorageError {
    match error {
        OpenKeyringError::Hsm(error) => adapters::hsm_error(error).into(),
        error @ (OpenKeyringError::Keyring(_) | OpenKeyringError::Damaged(_)) => {
            StoreError::Fatal(format_chain(&error)).into()
        }
    }
}

fn keyring_error(error: KeyringError) -> StorageError {
    fatal_error(&error)
}

pub(crate) fn fatal_error(error: &(dyn std::error::Error + 'static)) -> StorageError {
    StoreError::Fatal(format_chain(error)).into()
}

/// While this node leads, re-encrypts values under old keys and mounts whose seal wrap setting has
/// changed, and retires keys that no value needs. Runs while the node is unsealed.
pub(crate) async fn run_rewrap(
    host: Arc<HostHandle>,
    key_store: Arc<KeyStore>,
    serving: Arc<ServingHandle>,
) {
    let mut pause = REWRAP_IDLE_INTERVAL;
    let mut converter = SealWrapConverter::default();
    let mut retries = rewrap::RewrapRetries::default();
    let mut failure_log = FailureLog::ignoring_elections();
    loop {
        tokio::time::sleep(pause).await;
        let is_leader = key_store.raft.watch().borrow().is_ready_leader;
        let active_core = if is_leader {
            serving.active_core()
        } else {
            None
        };
        let Some(active_core) = active_core else {
            pause = REWRAP_IDLE_INTERVAL;
            failure_log.clear();
            continue;
        };

        let started = Instant::now();
        let seal_wrap_backlog = match converter
            .step(
                &active_core.core,
                host.config.disable_sealwrap,
                started + STEP_TIMEOUT,
            )
            .await
        {
            // Not a failure: another node leads, this one is stopping, or a restore has replaced
            // the data.
            Err(_) if serving.active_core().is_none() || !key_store.raft.role().is_ready_leader => {
                Ok(RewrapBacklog::Drained)
            }
            Err(error) => Err(error),
            Ok(true) => Ok(RewrapBacklog::MorePending),
            Ok(false) => Ok(RewrapBacklog::Drained),
        };
        let backlog = match rewrap_step(&key_store, &active_core, &mut retries).await {
            Ok(RewrapBacklog::Drained) => seal_wrap_backlog,
            rewrapped => rewrapped,
        };
        if matches!(backlog, Ok(RewrapBacklog::MorePending)) {
            fail_point("rewrap-step");
        }

        let seal_wait = active_core.core.storage().take_seal_wait();
        let worked = started.elapsed().saturating_sub(seal_wait);
        pause = match backlog {
            Ok(RewrapBacklog::MorePending) => {
                (worked * REWRAP_PAUSE_FACTOR).clamp(MIN_REWRAP_PAUSE, MAX_REWRAP_PAUSE)
            }
            Ok(RewrapBacklog::Drained) => REWRAP_IDLE_INTERVAL,
            Err(_) => MAX_REWRAP_PAUSE,
        };
        let failure = backlog.err().map(|error| format_chain(&error));
        if let Some(reason) = failure_log.failure_to_report(failure) {
            tracing::warn!("re-encrypting data protected by old keys: {reason}");
        }
    }
}

/// Rewraps one batch of values or, when none are left, retires old barrier keys: removes them from
/// the keyring.
async fn rewrap_step(
    key_store: &KeyStore,
    active_core: &ActiveCore,
    retries: &mut rewrap::RewrapRetries,
) -> Result<RewrapBacklog, StorageError> {
    let storage = active_core.core.storage();
    let deadline = Instant::now() + STEP_TIMEOUT;
    let stepped = match rewrap::step(storage, clock::now_ms(), deadline).await {
        Ok(false) => {
            retries
                .step(storage, Instant::now(), clock::now_ms(), deadline)
                .await
        }
        stepped => stepped,
    };
    match stepped {
        Ok(true) => return Ok(RewrapBacklog::MorePending),
        Ok(false) => {}
        // The new leader continues the rewrap.
        Err(StorageError::Store(StoreError::NotLeader)) => return Ok(RewrapBacklog::Drained),
        Err(error) => return Err(error),
    }

    let terms = active_core.keys.barrier.terms();
    // A secondary retires only the keys that its primary has retired.
    if terms.len() < 2
        || active_core.keys.dr_role().is_secondary()
        || !rewrap::status(storage).await?.is_complete
    {
        return Ok(RewrapBacklog::Drained);
    }

    let config = RotationConfig::load(storage).await?;
    let installed: Vec<_> = terms
        .iter()
        .map(|term| (term.term, term.install_time_ms))
        .collect();
    let retired = config.retired(&installed, clock::now_ms());
    if retired.is_empty() {
        return Ok(RewrapBacklog::Drained);
    }

    let change = |keyring: &mut Keyring| {
        // A restore may since have installed other data that needs these key terms.
        if active_core.matches_state(&key_store.raft.state())
            && !ReplicationState::of(keyring)?.is_secondary()
        {
            keyring.retire(&retired);
        }
        Ok(())
    };
    change_keyring(key_store, &RequestId::random(), deadline, change).await?;
    tracing::info!(terms = ?retired, "removed old barrier keys that no stored data needs");
    Ok(RewrapBacklog::Drained)
}

/// Rotates the barrier key whenever a rotation is due and this node leads. Runs while the node is
/// unsealed.
pub(crate) async fn run_auto_rotation(key_store: Arc<KeyStore>, serving: Arc<ServingHandle>) {
    let mut failure_log = FailureLog::ignoring_elections();
    loop {
        tokio::time::sleep(jittered(ROTATION_CHECK_INTERVAL)).await;
        let failure = rotate_if_due(&key_store, &serving).await.err();
        if let Some(reason) =
            failure_log.failure_to_report(failure.map(|error| format_chain(&error)))
        {
            tracing::error!("rotating the barrier key failed: {reason}");
        }
    }
}

async fn rotate_if_due(key_store: &KeyStore, serving: &ServingHandle) -> Result<(), StorageError> {
    if !key_store.raft.watch().borrow().is_ready_leader {
        return Ok(());
    }
    let Some(active_core) = serving.active_core() else {
        return Ok(());
    };
    if active_core.keys.dr_role().is_secondary() {
        return Ok(());
    }
    let storage = active_core.core.storage();
    let config = RotationConfig::load(storage).await?;
    let Some(reason) = config.rotation_reason(&storage.barrier().status(), clock::now_ms()) else {
        return Ok(());
    };
    tracing::info!("rotating the barrier key because of {reason}");
    let deadline = Instant::now() + STEP_TIMEOUT;
    match rotate_barrier_key(key_store, serving, &RequestId::random(), deadline).await {
        // The new leader will rotate instead.
        Err(StorageError::Store(StoreError::NotLeader)) => Ok(()),
        outcome => outcome,
    }
}
