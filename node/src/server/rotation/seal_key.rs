//! Replacing the HSM's key by another one while the cluster runs.
//!
//! Steps, each in the log, so that any later leader goes on from there:
//! 1. the intent: which key it will be;
//! 2. the key exists, is proven by its canary, and is on record as *prepared*: it wraps nothing yet;
//! 3. every member has found it in its HSM, and has said so;
//! 4. one command has it take over: it wraps the root key, the recovery key and the keyring. With it come a new root key, a new barrier
//!    key and a new CA, so that the old HSM key and an old disk together tell nothing of what is written from now on, and make no node;
//! 5. what the old key wraps is wrapped by the new one, in the background ([`rotation`]).
//!
//! A cluster gains, loses and changes seals by the same steps: the new key has a part in each seal that it is to have.
//!
//! Invariants
//! - A seal is added or removed only when all members are configured alike: while that is rolled out, old and new ones lead in turn.
//! - Nothing is wrapped by a key that a member's HSM does not have.
//! - Old keys stay on record and open old values, and snapshots, for as long as the HSM has them. Keys in the HSM are never deleted.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use strongroom_api::{
    ports::{ClusterError, ClusterKeys, SealKeyStatus, StoreError},
    request_id::RequestId,
    storage::{Batch, Guard, Layer, Storage, StorageError},
};
use strongroom_raft::fail_point;
use strongroom_seal::{
    config::{KeyOrigin, KeyState, SealConfig, SealKey},
    hsm::HsmError,
    keyring::RootKey,
    wrap::is_partial,
};

use crate::{
    clock,
    server::{
        keys::{
            bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY, SEAL_CONFIG, SEAL_INTENT},
            rows::{Change, Rows, STEP, failed},
        },
        net::cluster_tls,
        process::{chain, jittered},
        rotation,
        rotation::setback::Setback,
        shared::{Running, Served, Shared},
    },
};

/// How often the seal key's state is polled; a request for a new key ends the wait early.
const POLL: Duration = Duration::from_secs(2);
/// A key that this node's HSM does not have is looked for again so often: some modules show it in a new context only.
const LOOK_AGAIN: Duration = Duration::from_secs(30);
/// How long who has asked for a new key waits for it to take over.
const WAITS: Duration = Duration::from_secs(10);
/// How long new unseal keys are held back for members to store what they open.
const STORED_WITHIN: Duration = Duration::from_secs(5);
/// Where each member says which keys it has, by its Raft id.
const FOUND: &str = "sys/seal-keys";
/// After a rekey.
const NEEDS_UNSEAL_KEYS: &str = "the new seal key takes over when every node has been given the current unseal keys (`operator unseal`, also if it is unsealed)";

/// What a member says of the seal keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Found {
    /// Version of the prepared key that it has found; 0: none.
    prepared: u32,
    /// Version of the key that wraps what it keeps to unseal itself.
    active: u32,
    /// How often a restore had replaced all data by then: what a snapshot says is of another time, or of another cluster.
    restores: u64,
    /// See [`SealConfig::rekeys`]: which unseal keys it would ask for.
    #[serde(default)]
    rekeys: u32,
    /// The enabled seals of its configuration.
    #[serde(default)]
    seals: Vec<String>,
}

/// Takes part in the replacement of the seal key, and leads it while this node leads. Runs as long as the node.
pub(crate) async fn run(shared: Arc<Shared>, running: Arc<Running>) {
    let mut last_why = String::new();
    let mut setback = Setback::default();
    let mut looked = Instant::now();
    let mut inherits = true;
    loop {
        tokio::select! {
            () = running.seal_key_wanted.notified() => {}
            () = tokio::time::sleep(jittered(POLL)) => {}
        }
        let Some(served) = running.served() else {
            continue;
        };
        let said = say_what_is_there(&shared, &running, &served, &mut looked).await;
        let leads = running.raft.watch().borrow().is_ready_leader;
        let outcome = match said {
            Ok(()) if leads => advance(&shared, &running, &served, &mut inherits).await,
            said => said.map(|()| None),
        };
        let (why, is_trouble) = match outcome {
            Ok(waits_for) => (waits_for, false),
            // A restore has come in between.
            Err(_) if !served.is_on(&running.raft.state()) => continue,
            Err(why) => (Some(why), true),
        };
        running.seal_key_trouble.store(why.clone().map(Arc::new));
        let why = why.unwrap_or_default();
        // Once per cause, or it fills the log.
        if let Some(why) = setback.lasting(is_trouble.then(|| why.clone()), Instant::now()) {
            tracing::warn!("replacing the seal key: {why}");
        } else if why != last_why && !why.is_empty() {
            tracing::info!("replacing the seal key: {why}");
        }
        last_why = why;
    }
}

/// Tells the leader which keys this node has.
async fn say_what_is_there(
    shared: &Shared,
    running: &Running,
    served: &Served,
    looked: &mut Instant,
) -> Result<(), String> {
    let bundle = running.bundle.load_full();
    let config = bundle.config.clone();
    let storage = served.core.storage();
    let path = format!("{FOUND}/{}", running.raft_id);
    let before = said(storage, &path).await;
    // What it has said under an earlier configuration must not stand.
    let has_spoken = before
        .as_ref()
        .is_ok_and(|before| *before != Found::default());
    if config.is_first() && !shared.hsm.has_other_seals(&config) && !has_spoken {
        return Ok(());
    }
    let prepared = config.prepared().map(|key| key.version);
    // What operators' shares open is opened at once: no module has to be asked.
    let by_hand = shared.config.seal.is_opened_by_hand();
    if let Some(version) = prepared
        && !shared.hsm.has_key(version)
        && (by_hand || looked.elapsed() > LOOK_AGAIN)
        && take_operators_key(shared, running).await?
    {
        *looked = Instant::now();
        let _turn = running.keys_turn.lock().await;
        // Newer ones may have been opened meanwhile.
        let newest = running.bundle.load_full();
        shared
            .hsm
            .look_again(&newest.config)
            .await
            .map_err(failed)?;
    }
    let found = Found {
        prepared: prepared
            .filter(|version| shared.hsm.has_key(*version))
            .unwrap_or_default(),
        active: config.active().map_or(0, |key| key.version),
        restores: bundle.restores,
        rekeys: config.rekeys(),
        seals: shared.hsm.seals(),
    };
    if before.map_err(failed)? == found {
        return Ok(());
    }
    let json = serde_json::to_vec(&found).map_err(failed)?;
    let mut batch = Batch::default();
    batch.put(path, json, Layer::Barrier);
    // From any node.
    let anywhere = storage.guarded(Arc::new(Guard::new(Vec::new())));
    let deadline = Instant::now() + STEP;
    let committed = anywhere.commit(batch, &RequestId::random(), deadline).await;
    committed.map_err(failed)?;
    Ok(())
}

async fn said(storage: &Storage, path: &str) -> Result<Found, StorageError> {
    let stored = storage.get(path, Layer::Barrier).await?;
    let said = stored.map(|stored| serde_json::from_slice(&stored.value));
    // What an unknown version says is as good as nothing.
    Ok(said.and_then(Result::ok).unwrap_or_default())
}

/// Names of the members that have not said what `is_enough`.
async fn members_without(
    running: &Running,
    served: &Served,
    is_enough: impl Fn(&Found) -> bool,
) -> Result<Vec<String>, StorageError> {
    let restores = running.bundle.load().restores;
    let mut lacking = Vec::new();
    for member in running.raft.status().members {
        let path = format!("{FOUND}/{}", member.raft_id);
        let said = said(served.core.storage(), &path).await?;
        if said.restores != restores || !is_enough(&said) {
            lacking.push(member.info.name.clone());
        }
    }
    Ok(lacking)
}

/// Takes the next step, if there is one; `Some`: what it waits for. `inherits`: this process has not prepared a key yet.
async fn advance(
    shared: &Shared,
    running: &Running,
    served: &Served,
    inherits: &mut bool,
) -> Result<Option<String>, String> {
    let rows = Rows::read(running)?;
    let config = rows.config()?;
    let seals = shared.hsm.seals();
    let unlike = || members_without(running, served, |found| found.seals == seals);
    if let Some(key) = config.prepared() {
        // After break-glass, a new seal may have the name of the one that the key was lost with.
        let is_lost = *inherits
            && shared.hsm.has_break_glass_key(&config)
            && running.bundle.load().config == config
            && !shared.hsm.has_key(key.version);
        if is_lost || (key.seals() != seals && unlike().await.map_err(failed)?.is_empty()) {
            rows.put_config(running, &config.given_up()).await?;
            tracing::info!(
                version = key.version,
                "a prepared seal key was given up: its seals are lost, or no node is configured for them any more"
            );
            return Ok(None);
        }
        let version = key.version;
        let lacking = members_without(running, served, |found| found.prepared == version).await;
        let lacking = lacking.map_err(failed)?;
        if !lacking.is_empty() && shared.config.seal.is_opened_by_hand() && config.rekeys() > 0 {
            return Ok(Some(format!(
                "{NEEDS_UNSEAL_KEYS}; it waits for {}",
                lacking.join(", ")
            )));
        }
        if !lacking.is_empty() {
            return Ok(Some(format!(
                "the new key `{}` takes over when every node has found it in its HSM; it waits for {}",
                key.label,
                lacking.join(", ")
            )));
        }
        // Who sees the commit before this returns must not take the waiting for the reason of a failure.
        running.seal_key_trouble.store(None);
        fail_point("seal-found");
        take_over(shared, running, served, &rows, &config).await?;
        return Ok(None);
    }
    if let Some(anew) = shared.hsm.kept_anew(&config).await.map_err(failed)? {
        rows.put_config(running, &anew).await?;
        tracing::info!("the seal key is kept by what the configuration names now");
        return Ok(None);
    }
    if shared.hsm.has_other_seals(&config) && !shared.hsm.moves(&config) {
        let unlike = unlike().await.map_err(failed)?;
        if !unlike.is_empty() {
            return Ok(Some(format!(
                "the cluster changes to the seals {} when every node is configured so; it waits for {}",
                seals.join(", "),
                unlike.join(", ")
            )));
        }
    }
    let intent = match rows.intent()? {
        Some(intent) => intent,
        None => match shared.hsm.plan_next(&config, false).await.map_err(failed)? {
            Some(intent) => {
                record(running, &rows, &intent, &RequestId::random(), STEP).await?;
                // Its row has a log index now.
                return Box::pin(advance(shared, running, served, inherits)).await;
            }
            None => {
                return complete_keyring(shared, running, &rows)
                    .await
                    .map(|()| None);
            }
        },
    };
    if !take_operators_key(shared, running).await? {
        return Ok(Some(format!(
            "{NEEDS_UNSEAL_KEYS}; it waits for {} first",
            shared.config.storage.node_id
        )));
    }
    prepare(shared, running, &rows, &config, &intent).await?;
    fail_point("seal-prepared");
    *inherits = false;
    // This node finds it now, too.
    running.seal_key_wanted.notify_one();
    Ok(None)
}

/// Has all seals wrap a keyring that was restored while one was away.
async fn complete_keyring(shared: &Shared, running: &Running, rows: &Rows) -> Result<(), String> {
    if !is_partial(rows.part(KEYRING)?) {
        return Ok(());
    }
    let (id, deadline) = (RequestId::random(), Instant::now() + STEP);
    rotation::change_keyring(shared, running, &id, deadline, |_| Ok(()))
        .await
        .map_err(failed)
}

/// Step 1.
async fn record(
    running: &Running,
    rows: &Rows,
    intent: &SealKey,
    id: &RequestId,
    patience: Duration,
) -> Result<(), String> {
    let json = serde_json::to_vec(intent).map_err(failed)?;
    let change = Change {
        checks: vec![SEAL_CONFIG, SEAL_INTENT],
        puts: vec![(SEAL_INTENT, json)],
        deletes: Vec::new(),
    };
    rows.commit(running, change, id, patience).await?;
    fail_point("seal-intent");
    Ok(())
}

/// Step 2.
async fn prepare(
    shared: &Shared,
    running: &Running,
    rows: &Rows,
    config: &SealConfig,
    intent: &SealKey,
) -> Result<(), String> {
    let mut change = Change {
        checks: vec![SEAL_CONFIG, SEAL_INTENT],
        puts: Vec::new(),
        deletes: vec![SEAL_INTENT],
    };
    let established = shared.hsm.establish_key(intent).await;
    let outcome = match established {
        Ok(key) => {
            fail_point("seal-key-made");
            tracing::info!(
                version = key.version,
                label = key.label,
                "a new seal key is prepared"
            );
            let key = SealKey {
                created_ms: Some(clock::now_ms()),
                ..key
            };
            let config = config.preparing(key).to_json().map_err(failed)?;
            change.puts.push((SEAL_CONFIG, config));
            Ok(())
        }
        // It may have been made, and is found by the next attempt.
        Err(error) if may_pass(&error) => return Err(failed(error)),
        Err(error) => Err(failed(error)),
    };
    let committed = rows
        .commit(running, change, &RequestId::random(), STEP)
        .await;
    outcome.and(committed)
}

/// Where operators open the seal from now on, they do it by the key that they have in shares already: the recovery key, which an unsealed
/// node can read, unless it has come from a rekey of unseal keys. `false`: operators must give it to this node.
async fn take_operators_key(shared: &Shared, running: &Running) -> Result<bool, String> {
    if shared.config.seal.is_opened_by_hand() {
        let rows = Rows::read(running)?;
        let key = rows.part(RECOVERY_KEY)?;
        let key = shared.hsm.unwrap_core(RECOVERY_KEY, key).await;
        return Ok(shared.hsm.recall_shared_key(&key.map_err(failed)?));
    }
    Ok(true)
}

/// Whether an HSM that says so today may do what it is asked tomorrow.
fn may_pass(error: &HsmError) -> bool {
    !matches!(
        error,
        HsmError::Misconfigured { .. }
            | HsmError::KeyMissing { .. }
            | HsmError::KeyDuplicate { .. }
            | HsmError::KeyForeign { .. }
    )
}

/// Step 4.
async fn take_over(
    shared: &Shared,
    running: &Running,
    served: &Served,
    rows: &Rows,
    config: &SealConfig,
) -> Result<(), String> {
    let (Some(next), Some(after)) = (config.prepared(), config.taken_over()) else {
        return Ok(());
    };
    let hsm = &shared.hsm;
    let change = {
        let _turn = running.keys_turn.lock().await;
        let after = hsm
            .keep_older(&after, clock::now_ms())
            .await
            .map_err(failed)?;
        let (_, mut keyring) = rows.bundle()?.open_whole(hsm).await.map_err(failed)?;
        let recovery_key = rows.part(RECOVERY_KEY)?;
        let recovery_key = hsm.unwrap_core(RECOVERY_KEY, recovery_key).await;
        let recovery_key = recovery_key.map_err(failed)?;
        let root_key = RootKey::generate().map_err(failed)?;
        let puts = served.core.storage().barrier().status().puts;
        keyring.rotate(clock::now_ms(), puts).map_err(failed)?;
        let ca = cluster_tls::generate_ca(&running.cluster_id).map_err(failed)?;
        keyring.prepare_ca(&ca.certificate, &ca.key);
        let keyring = keyring.encrypt(&root_key).map_err(failed)?;
        let mut wrapped = vec![(SEAL_CONFIG, after.to_json().map_err(failed)?)];
        for (name, plaintext) in [
            (ROOT_KEY, root_key.as_ref()),
            (RECOVERY_KEY, &*recovery_key),
            (KEYRING, &keyring),
        ] {
            let blob = hsm.wrap_core_by(next.version, name, plaintext).await;
            wrapped.push((name, blob.map_err(failed)?));
        }
        Change {
            checks: vec![SEAL_CONFIG, ROOT_KEY, RECOVERY_KEY, KEYRING],
            puts: wrapped,
            deletes: Vec::new(),
        }
    };
    rows.commit(running, change, &RequestId::random(), STEP)
        .await?;
    fail_point("seal-taken-over");
    served.keys.catch_up().await.map_err(failed)?;
    tracing::info!(
        version = next.version,
        label = next.label,
        "a new seal key has taken over"
    );
    Ok(())
}

/// Has the seal key replaced by a new one; `Some`: what that waits for. Once for each `request`, however often it comes.
pub(crate) async fn replace(
    shared: &Shared,
    running: &Running,
    request: &RequestId,
    deadline: Instant,
) -> Result<Option<String>, ClusterError> {
    let unavailable = |why: String| ClusterError::Unavailable(why);
    if !running.raft.watch().borrow().is_ready_leader {
        return Err(ClusterError::NotLeader);
    }
    let earlier = running.raft.outcome(request.bytes()).await;
    if earlier
        .map_err(|error| unavailable(chain(&error)))?
        .is_none()
    {
        let rows = Rows::read(running).map_err(unavailable)?;
        let config = rows.config().map_err(unavailable)?;
        if config.prepared().is_some() || rows.intent().map_err(unavailable)?.is_some() {
            let why =
                "the seal key is being replaced already; sys/sealwrap/rewrap says how far that is";
            return Err(ClusterError::Refused(why.to_owned()));
        }
        if shared.hsm.has_other_seals(&config) {
            let why = "the leader's configuration names other seals than the cluster has; that change brings a new seal key";
            return Err(ClusterError::Refused(why.to_owned()));
        }
        let planned = shared.hsm.plan_next(&config, true).await;
        let planned = planned.map_err(|error| {
            let why = chain(&error);
            if may_pass(&error) {
                unavailable(why)
            } else {
                ClusterError::Refused(why)
            }
        })?;
        if let Some(intent) = planned {
            record(running, &rows, &intent, request, STEP)
                .await
                .map_err(unavailable)?;
        }
    }
    let until = deadline.min(Instant::now() + WAITS);
    loop {
        running.seal_key_wanted.notify_one();
        tokio::time::sleep(Duration::from_millis(100)).await;
        let rows = Rows::read(running).map_err(unavailable)?;
        let is_prepared = rows.config().map_err(unavailable)?.prepared().is_some();
        let trouble = running.seal_key_trouble.load_full();
        match (
            is_prepared || rows.intent().map_err(unavailable)?.is_some(),
            trouble,
        ) {
            (false, None) => return Ok(None),
            // The intent was given up.
            (false, Some(why)) => return Err(ClusterError::Refused(why.to_string())),
            (true, trouble) if Instant::now() >= until => {
                let why = trouble.map_or_else(
                    || "the HSM takes its time".to_owned(),
                    |why| why.to_string(),
                );
                return Ok(Some(why));
            }
            (true, _) => {}
        }
    }
}

/// See [`strongroom_api::ports::Node::nodes_with_old_unseal_keys`].
pub(crate) async fn with_old_unseal_keys(
    shared: &Shared,
    running: &Running,
    deadline: Instant,
) -> Vec<String> {
    let members = running.raft.status().members.into_iter();
    let mut behind: Vec<_> = members.map(|member| member.info.name).collect();
    let patience = STORED_WITHIN.min(deadline.saturating_duration_since(Instant::now()) / 2);
    let follow = async {
        while !behind.is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
            behind = keys(shared, running).await?.behind;
        }
        Ok::<(), StorageError>(())
    };
    // The new keys must go out in any case: who is not known to have them is named.
    if let Ok(Err(error)) = tokio::time::timeout(patience, follow).await {
        tracing::warn!(error = %chain(&error), "it is not known which nodes have the new unseal keys");
    }
    behind
}

/// As it is in the state, which this node may not have opened yet.
fn stored_config(running: &Running) -> Result<SealConfig, StoreError> {
    let config = Rows::read(running).and_then(|rows| rows.config());
    config.map_err(StoreError::Fatal)
}

/// All keys of the cluster, for its operators.
pub(crate) async fn keys(shared: &Shared, running: &Running) -> Result<ClusterKeys, StorageError> {
    let Some(served) = running.served() else {
        return Ok(ClusterKeys::default());
    };
    let config = running.bundle.load().config.clone();
    let rekeys = stored_config(running)?.rekeys();
    let active = config.active().map_or(0, |key| key.version);
    let behind = if config.is_first() && rekeys == 0 {
        Vec::new()
    } else {
        let is_current = |found: &Found| (found.active, found.rekeys) == (active, rekeys);
        members_without(running, &served, is_current).await?
    };
    let seal = config.parts().map(|key| SealKeyStatus {
        seal: key.seal_name().to_owned(),
        version: key.version,
        label: key.label.clone(),
        id: key.cka_id.clone(),
        state: match key.state {
            KeyState::Intent => "intent",
            KeyState::Prepared => "prepared",
            KeyState::Active => "active",
            KeyState::DecryptOnly => "decrypt-only",
        },
        is_generated: key.origin == KeyOrigin::Generated,
    });
    let terms = served.keys.barrier.terms();
    let hsm = &shared.hsm;
    let is_pending =
        hsm.moves(&config) || hsm.has_other_seals(&config) || config.prepared().is_some();
    let pending = "the new seal has not taken over yet; `strongroom status` of the leader says whether it needs shares";
    Ok(ClusterKeys {
        seal: seal.collect(),
        barrier: terms
            .iter()
            .map(|term| (term.term, term.install_time_ms))
            .collect(),
        behind,
        break_glass_used_ms: config.break_glass().and_then(|key| key.used_ms),
        waits_for: running
            .seal_key_trouble
            .load_full()
            .map(|why| why.to_string())
            .or_else(|| is_pending.then(|| pending.to_owned())),
    })
}
