//! Replacing the cluster's keys: on request, and by itself when it is time.
//!
//! One command writes the new keyring, on the condition that the old one is still there; the log orders it among all other writes, which
//! have the same condition. Each node finds it there ([`keys`](crate::keys)).
//!
//! Invariants
//! - Only the leader rotates, and a request rotates once, however often it comes.
//! - A key is in the log, wrapped, before anything is encrypted by it.

pub(crate) mod cluster_ca;
pub(crate) mod discard;
pub(crate) mod failure_log;
pub(crate) mod feature_level;
pub(crate) mod inventory;
pub(crate) mod key_change;
mod key_history;
pub(crate) mod key_report;
pub(crate) mod key_status;
mod member_keys;
pub(crate) mod recovery;
pub(crate) mod seal_key;
pub(crate) mod state;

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

use self::failure_log::FailureLog;
use crate::{
    handles::{ActiveCore, HostHandle, KeyStore, ServingHandle},
    keys::{
        adapters,
        bundle::{KEYRING, OpenKeyringError, SealBundle},
        replication::ReplicationState,
    },
    process::jittered,
};

/// How often the leader checks whether a rotation is due. Some hundred thousand values are encrypted meanwhile, at most.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often the leader polls for values that old keys protect, while there are none.
const REWRAP_IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// For each second of work on it, so many are left to others; and the bounds of one pause.
const REWRAP_PAUSE_FACTOR: u32 = 4;
const MIN_REWRAP_PAUSE: Duration = Duration::from_millis(5);
const MAX_REWRAP_PAUSE: Duration = Duration::from_secs(5);
/// For a rotation that nobody waits for.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Which of several seals must wrap a new keyring.
#[derive(Clone, Copy)]
pub(crate) enum RequiredSeals {
    AllSeals,
    /// The leader wraps it again when the others are back ([`seal_key`]).
    AvailableSeals,
}

/// Adds a barrier key and has the whole cluster encrypt by it; see [`strongroom_core::ports::NodeKeyManagement::rotate_barrier_key`].
pub(crate) async fn rotate_barrier_key(
    key_store: &KeyStore,
    serving: &ServingHandle,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<(), StorageError> {
    let active_core = serving.active_core().ok_or(StoreError::Superseded)?;
    let add_key = |keyring: &mut Keyring| {
        if ReplicationState::of(keyring)?.is_secondary() {
            return Err(StoreError::Secondary.into());
        }
        add_term(&active_core, keyring)
    };
    change_keyring_with_retry(key_store, serving, request_id, deadline, add_key).await?;
    tracing::info!("rotated the barrier key");
    Ok(())
}

/// Adds a barrier key to `keyring`. A secondary gets its terms from its primary instead.
pub(crate) fn add_term(
    active_core: &ActiveCore,
    keyring: &mut Keyring,
) -> Result<(), StorageError> {
    let puts = active_core.core.storage().barrier().status().puts;
    keyring.rotate(clock::now_ms(), puts).map_err(keyring_error)
}

/// Has `change` change the keyring once for each `request`, whoever else changes it. When it returns, this node works by the new one.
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
            // Somebody else has changed it, or an earlier copy of this request had to decide again.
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

/// Has `change` change the keyring that is stored now.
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

/// As [`change_keyring`], in one command with the operations that `change` returns.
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
        expect: KeyPrecondition::ModIndex(stored.keyring_at),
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

/// Opens the keys in the state. The caller holds [`KeyStore::update_lock`].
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

/// The stored form of `keyring`.
pub(crate) async fn wrap_keyring(
    hsm: &Hsm,
    root_key: &RootKey,
    keyring: &Keyring,
    required_seals: RequiredSeals,
) -> Result<Vec<u8>, StorageError> {
    let encrypted = keyring.encrypt(root_key).map_err(keyring_error)?;
    let wrapped = match required_seals {
        RequiredSeals::AllSeals => hsm.wrap_core(KEYRING, &encrypted).await,
        RequiredSeals::AvailableSeals => hsm.wrap_core_by_any(KEYRING, &encrypted).await,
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

/// Encrypts anew what old keys protect, or a mount whose seal wrap was changed, and forgets keys that protect nothing any more, while this node leads. Runs as long as the node.
pub(crate) async fn run_rewrap(
    host: Arc<HostHandle>,
    key_store: Arc<KeyStore>,
    serving: Arc<ServingHandle>,
) {
    let mut pause = REWRAP_IDLE_INTERVAL;
    let mut converter = SealWrapConverter::default();
    let mut failure_log = FailureLog::default();
    loop {
        tokio::time::sleep(pause).await;
        let is_leader = key_store.raft.watch().borrow().is_ready_leader;
        let Some(active_core) = serving.active_core().filter(|_| is_leader) else {
            (pause, failure_log) = (REWRAP_IDLE_INTERVAL, FailureLog::default());
            continue;
        };
        let started = Instant::now();
        let converted = match converter
            .step(
                &active_core.core,
                host.config.disable_sealwrap,
                started + STEP_TIMEOUT,
            )
            .await
        {
            // Another node leads, this one stops, or a restore has come.
            Err(_) if serving.active_core().is_none() || !key_store.raft.role().is_ready_leader => {
                Ok(false)
            }
            outcome => outcome,
        };
        let has_more_work = match rewrap_step(&key_store, &active_core).await {
            Ok(false) => converted,
            rewrapped => rewrapped,
        };
        if matches!(has_more_work, Ok(true)) {
            fail_point("rewrap-step");
        }
        pause = match has_more_work {
            Ok(true) => {
                (started.elapsed() * REWRAP_PAUSE_FACTOR).clamp(MIN_REWRAP_PAUSE, MAX_REWRAP_PAUSE)
            }
            Ok(false) => REWRAP_IDLE_INTERVAL,
            Err(_) => MAX_REWRAP_PAUSE,
        };
        let failure = has_more_work.err().map(|error| format_chain(&error));
        if let Some(reason) = failure_log.failure_to_report(failure, Instant::now()) {
            tracing::warn!("re-encrypting data protected by old keys: {reason}");
        }
    }
}

/// `true`: there may be more to do.
async fn rewrap_step(key_store: &KeyStore, active_core: &ActiveCore) -> Result<bool, StorageError> {
    let storage = active_core.core.storage();
    let deadline = Instant::now() + STEP_TIMEOUT;
    match rewrap::step(storage, clock::now_ms(), deadline).await {
        Ok(false) => {}
        // Another node leads, and goes on.
        Err(StorageError::Store(StoreError::NotLeader)) => return Ok(false),
        outcome => return outcome,
    }
    let terms = active_core.keys.barrier.terms();
    // A secondary retires what its primary has retired.
    if terms.len() < 2
        || active_core.keys.dr_role().is_secondary()
        || !rewrap::status(storage).await?.is_complete
    {
        return Ok(false);
    }
    let config = RotationConfig::load(storage).await?;
    let installed: Vec<_> = terms
        .iter()
        .map(|term| (term.term, term.install_time_ms))
        .collect();
    let retired = config.retired(&installed, clock::now_ms());
    if retired.is_empty() {
        return Ok(false);
    }
    let change = |keyring: &mut Keyring| {
        // A restore may have brought other data since, which need the same terms.
        if active_core.matches_state(&key_store.raft.state())
            && !ReplicationState::of(keyring)?.is_secondary()
        {
            keyring.retire(&retired);
        }
        Ok(())
    };
    change_keyring(key_store, &RequestId::random(), deadline, change).await?;
    tracing::info!(terms = ?retired, "removed old barrier keys that no stored data needs");
    Ok(false)
}

/// Rotates whenever it is time and this node leads. Runs as long as the node.
pub(crate) async fn run_auto_rotation(key_store: Arc<KeyStore>, serving: Arc<ServingHandle>) {
    let mut failure_log = FailureLog::default();
    loop {
        tokio::time::sleep(jittered(ROTATION_CHECK_INTERVAL)).await;
        let failure = rotate_if_due(&key_store, &serving).await.err();
        if let Some(reason) =
            failure_log.failure_to_report(failure.map(|error| format_chain(&error)), Instant::now())
        {
            tracing::error!("rotating the barrier key failed: {reason}");
        }
    }
}

async fn rotate_if_due(key_store: &KeyStore, serving: &ServingHandle) -> Result<(), StorageError> {
    let is_leader = key_store.raft.watch().borrow().is_ready_leader;
    let Some(active_core) = serving.active_core().filter(|_| is_leader) else {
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
        // Another node leads, and looks after it.
        Err(StorageError::Store(StoreError::NotLeader)) => Ok(()),
        outcome => outcome,
    }
}
