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
pub(crate) mod feature_level;
mod found;
pub(crate) mod inventory;
pub(crate) mod key_agreement;
mod key_history;
pub(crate) mod key_report;
pub(crate) mod key_status;
pub(crate) mod recovery;
pub(crate) mod seal_key;
pub(crate) mod setback;
pub(crate) mod state;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use strongroom_base::{clock, errors::chain};
use strongroom_core::{
    ports::StoreError, request_id::RequestId, rewrap, rotation::RotationConfig,
    seal_wrap::Converter, storage::StorageError,
};
use strongroom_raft::{Command, Expect, Op, Raft, fail_point};
use strongroom_seal::{
    barrier::core_key,
    hsm::Hsm,
    keyring::{Keyring, KeyringError, RootKey},
};

use self::setback::Setback;
use crate::{
    handles::{Host, KeyStore, Served, Serving},
    keys::{
        bundle::{KEYRING, OpenKeyringError, SealBundle},
        replication::ReplicationState,
        wire,
    },
    process::jittered,
};

/// How often the leader checks whether a rotation is due. Some hundred thousand values are encrypted meanwhile, at most.
const POLL: Duration = Duration::from_secs(10);
/// How often the leader polls for values that old keys protect, while there are none.
const IDLE: Duration = Duration::from_secs(1);
/// For each second of work on it, so many are left to others; and the bounds of one pause.
const OTHERS: u32 = 4;
const SHORTEST: Duration = Duration::from_millis(5);
const LONGEST: Duration = Duration::from_secs(5);
/// For a rotation that nobody waits for.
const STEP: Duration = Duration::from_secs(60);

/// Which of several seals must wrap a new keyring.
#[derive(Clone, Copy)]
pub(crate) enum WrappedBy {
    AllSeals,
    /// The leader wraps it again when the others are back ([`seal_key`]).
    AvailableSeals,
}

/// Adds a barrier key and has the whole cluster encrypt by it; see [`strongroom_core::ports::NodeKeyManagement::rotate_barrier_key`].
pub(crate) async fn rotate(
    key_store: &KeyStore,
    serving: &Serving,
    request: &RequestId,
    deadline: Instant,
) -> Result<(), StorageError> {
    let served = serving.served().ok_or(StoreError::Superseded)?;
    let add_key = |keyring: &mut Keyring| {
        if ReplicationState::of(keyring)?.is_secondary() {
            return Err(StoreError::Secondary.into());
        }
        add_term(&served, keyring)
    };
    change(key_store, serving, request, deadline, add_key).await?;
    tracing::info!("rotated the barrier key");
    Ok(())
}

/// Adds a barrier key to `keyring`. A secondary gets its terms from its primary instead.
pub(crate) fn add_term(served: &Served, keyring: &mut Keyring) -> Result<(), StorageError> {
    let puts = served.core.storage().barrier().status().puts;
    keyring.rotate(clock::now_ms(), puts).map_err(keyring_error)
}

/// Has `change` change the keyring once for each `request`, whoever else changes it. When it returns, this node works by the new one.
pub(crate) async fn change(
    key_store: &KeyStore,
    serving: &Serving,
    request: &RequestId,
    deadline: Instant,
    change: impl Fn(&mut Keyring) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut id = request.clone();
    loop {
        match change_keyring(key_store, &id, deadline, &change).await {
            // Somebody else has changed it, or an earlier copy of this request had to decide again.
            Err(StorageError::Store(StoreError::CheckFailed)) if Instant::now() < deadline => {
                id = id.again();
            }
            Err(error) => return Err(error),
            Ok(()) => {
                let served = serving.served().ok_or(StoreError::Superseded)?;
                return Ok(served.keys.catch_up().await?);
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
    let alone = |keyring: &mut Keyring| change(keyring).map(|()| (Vec::new(), WrappedBy::AllSeals));
    change_keyring_with(key_store, id, deadline, alone).await
}

/// As [`change_keyring`], in one command with the operations that `change` returns.
pub(crate) async fn change_keyring_with<E: From<StorageError>>(
    key_store: &KeyStore,
    id: &RequestId,
    deadline: Instant,
    change: impl FnOnce(&mut Keyring) -> Result<(Vec<Op>, WrappedBy), E>,
) -> Result<(), E> {
    let turn = key_store.turn.lock().await;
    let (stored, root_key, mut keyring) = open_stored(&key_store.raft, &key_store.hsm).await?;
    let (mut ops, by) = change(&mut keyring)?;
    let wrapped = wrap(&key_store.hsm, &root_key, &keyring, by).await?;
    drop(turn);
    let key = Bytes::from(core_key(KEYRING));
    ops.push(Op::Check {
        key: key.clone(),
        expect: Expect::ModIndex(stored.keyring_at),
    });
    ops.push(Op::Put {
        key,
        value: wrapped.into(),
    });
    let command = Command {
        request_id: id.bytes(),
        seen_at: id.seen_at(),
        restores: stored.restores,
        ops,
        ..Command::default()
    };
    let applied = key_store.raft.propose_maintenance(command, deadline).await;
    let committed = applied
        .map_err(wire::propose_error)
        .and_then(wire::committed);
    committed.map_err(StorageError::from)?;
    fail_point("keyring-changed");
    Ok(())
}

/// Opens the keys in the state. The caller holds [`KeyStore::turn`].
pub(crate) async fn open_stored(
    raft: &Raft,
    hsm: &Hsm,
) -> Result<(SealBundle, RootKey, Keyring), StorageError> {
    let stored = SealBundle::from_state(&raft.state())
        .map_err(|error| StoreError::Fatal(chain(&error)))?
        .ok_or_else(|| StoreError::Fatal("the keys are missing from storage".to_owned()))?;
    let (root_key, keyring) = stored.open_whole(hsm).await.map_err(open_error)?;
    Ok((stored, root_key, keyring))
}

/// The stored form of `keyring`.
pub(crate) async fn wrap(
    hsm: &Hsm,
    root_key: &RootKey,
    keyring: &Keyring,
    by: WrappedBy,
) -> Result<Vec<u8>, StorageError> {
    let encrypted = keyring.encrypt(root_key).map_err(keyring_error)?;
    let wrapped = match by {
        WrappedBy::AllSeals => hsm.wrap_core(KEYRING, &encrypted).await,
        WrappedBy::AvailableSeals => hsm.wrap_core_by_any(KEYRING, &encrypted).await,
    };
    Ok(wrapped.map_err(wire::hsm_error)?)
}

fn open_error(error: OpenKeyringError) -> StorageError {
    match error {
        OpenKeyringError::Hsm(error) => wire::hsm_error(error).into(),
        error @ (OpenKeyringError::Keyring(_) | OpenKeyringError::Damaged(_)) => {
            StoreError::Fatal(chain(&error)).into()
        }
    }
}

fn keyring_error(error: KeyringError) -> StorageError {
    fatal(&error)
}

pub(crate) fn fatal(error: &(dyn std::error::Error + 'static)) -> StorageError {
    StoreError::Fatal(chain(error)).into()
}

/// Encrypts anew what old keys protect, or a mount whose seal wrap was changed, and forgets keys that protect nothing any more, while this node leads. Runs as long as the node.
pub(crate) async fn renew(host: Arc<Host>, key_store: Arc<KeyStore>, serving: Arc<Serving>) {
    let mut pause = IDLE;
    let mut converter = Converter::default();
    let mut setback = Setback::default();
    loop {
        tokio::time::sleep(pause).await;
        let leads = key_store.raft.watch().borrow().is_ready_leader;
        let Some(served) = serving.served().filter(|_| leads) else {
            (pause, setback) = (IDLE, Setback::default());
            continue;
        };
        let began = Instant::now();
        let converted = match converter
            .step(&served.core, host.config.disable_sealwrap, began + STEP)
            .await
        {
            // Another node leads, this one stops, or a restore has come.
            Err(_) if serving.served().is_none() || !key_store.raft.role().is_ready_leader => {
                Ok(false)
            }
            outcome => outcome,
        };
        let stepped = match renew_some(&key_store, &served).await {
            Ok(false) => converted,
            renewed => renewed,
        };
        if matches!(stepped, Ok(true)) {
            fail_point("rewrap-step");
        }
        pause = match stepped {
            Ok(true) => (began.elapsed() * OTHERS).clamp(SHORTEST, LONGEST),
            Ok(false) => IDLE,
            Err(_) => LONGEST,
        };
        let failure = stepped.err().map(|error| chain(&error));
        if let Some(why) = setback.lasting(failure, Instant::now()) {
            tracing::warn!("re-encrypting data protected by old keys: {why}");
        }
    }
}

/// `true`: there may be more to do.
async fn renew_some(key_store: &KeyStore, served: &Served) -> Result<bool, StorageError> {
    let storage = served.core.storage();
    let deadline = Instant::now() + STEP;
    match rewrap::step(storage, clock::now_ms(), deadline).await {
        Ok(false) => {}
        // Another node leads, and goes on.
        Err(StorageError::Store(StoreError::NotLeader)) => return Ok(false),
        outcome => return outcome,
    }
    let terms = served.keys.barrier.terms();
    // A secondary retires what its primary has retired.
    if terms.len() < 2
        || served.keys.dr_role().is_secondary()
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
        if served.is_on(&key_store.raft.state()) && !ReplicationState::of(keyring)?.is_secondary() {
            keyring.retire(&retired);
        }
        Ok(())
    };
    change_keyring(key_store, &RequestId::random(), deadline, change).await?;
    tracing::info!(terms = ?retired, "removed old barrier keys that no stored data needs");
    Ok(false)
}

/// Rotates whenever it is time and this node leads. Runs as long as the node.
pub(crate) async fn run(key_store: Arc<KeyStore>, serving: Arc<Serving>) {
    let mut setback = Setback::default();
    loop {
        tokio::time::sleep(jittered(POLL)).await;
        let failure = rotate_if_due(&key_store, &serving).await.err();
        if let Some(why) = setback.lasting(failure.map(|error| chain(&error)), Instant::now()) {
            tracing::error!("rotating the barrier key failed: {why}");
        }
    }
}

async fn rotate_if_due(key_store: &KeyStore, serving: &Serving) -> Result<(), StorageError> {
    let leads = key_store.raft.watch().borrow().is_ready_leader;
    let Some(served) = serving.served().filter(|_| leads) else {
        return Ok(());
    };
    if served.keys.dr_role().is_secondary() {
        return Ok(());
    }
    let storage = served.core.storage();
    let config = RotationConfig::load(storage).await?;
    let Some(why) = config.is_due(&storage.barrier().status(), clock::now_ms()) else {
        return Ok(());
    };
    tracing::info!("rotating the barrier key because of {why}");
    let deadline = Instant::now() + STEP;
    match rotate(key_store, serving, &RequestId::random(), deadline).await {
        // Another node leads, and looks after it.
        Err(StorageError::Store(StoreError::NotLeader)) => Ok(()),
        outcome => outcome,
    }
}
