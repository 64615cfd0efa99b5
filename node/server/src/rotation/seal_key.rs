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
//! Until step 4 the change can be cancelled or given up ([`key_agreement`](super::key_agreement)).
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

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::{clock, errors::chain};
use strongroom_core::{ports::ClusterError, request_id::RequestId, seal_wrap};
use strongroom_raft::{Raft, fail_point};
use strongroom_seal::{
    config::{SealConfig, SealKey},
    hsm::{Hsm, HsmError},
    keyring::RootKey,
    physical::{ConfiguredKey, enabled},
    wrap::is_partial,
};

use super::{
    self as rotation,
    found::{members_without, say_what_is_there, take_operators_key},
    key_agreement::{Step, follow_configuration, give_up, is_abandoned, members_that_lost},
    key_history,
    setback::Setback,
    state::SealKeyRotation,
};
use crate::{
    handles::{Cluster, KeyStore, Served},
    keys::{
        bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY, SEAL_INTENT},
        replication::ReplicationState,
        rows::{Change, Rows, STEP, failed},
    },
    net::cluster_tls,
    process::jittered,
};

/// How often the seal key's state is polled; a request for a new key ends the wait early.
const POLL: Duration = Duration::from_secs(2);
/// How long who has asked for a new key waits for it to take over.
const WAITS: Duration = Duration::from_secs(10);
/// After a rekey.
const NEEDS_UNSEAL_KEYS: &str = "the new seal key becomes active when every node has received the current unseal keys (`operator unseal`, \
    even if the node is unsealed)";

/// Takes part in the replacement of the seal key, and leads it while this node leads. Runs as long as the node.
pub(crate) async fn run(rotation: Arc<SealKeyRotation>) {
    let mut last_why = String::new();
    let mut setback = Setback::default();
    let mut looked = Instant::now();
    let mut inherits = true;
    loop {
        tokio::select! {
            () = rotation.wanted.notified() => {}
            () = tokio::time::sleep(jittered(POLL)) => {}
        }
        let Some(served) = rotation.serving.served() else {
            continue;
        };
        let said = say_what_is_there(
            &rotation.host,
            &rotation.cluster,
            &rotation.key_store,
            &served,
            &mut looked,
        )
        .await;
        let leads = rotation.cluster.raft.watch().borrow().is_ready_leader;
        let outcome = match said {
            Ok(()) if leads => advance(&rotation, &served, &mut inherits).await,
            said => said.map(|()| None),
        };
        let (why, is_trouble) = match outcome {
            Ok(waits_for) => (waits_for, false),
            // A restore has come in between.
            Err(_) if !served.is_on(&rotation.cluster.raft.state()) => continue,
            Err(why) => (Some(why), true),
        };
        rotation.trouble.store(why.clone().map(Arc::new));
        let why = why.unwrap_or_default();
        // Once per cause, or it fills the log.
        if let Some(why) = setback.lasting(is_trouble.then(|| why.clone()), Instant::now()) {
            tracing::warn!("rotating the seal key: {why}");
        } else if why != last_why && !why.is_empty() {
            tracing::info!("rotating the seal key: {why}");
        }
        last_why = why;
    }
}

/// Takes the next step, if there is one; `Some`: what it waits for. `inherits`: this process has not prepared a key yet.
async fn advance(
    rotation: &SealKeyRotation,
    served: &Served,
    inherits: &mut bool,
) -> Result<Option<String>, String> {
    let rows = Rows::read(&rotation.cluster.raft)?;
    let config = rows.config()?;
    let recorded = key_history::record(served.core.storage(), &config).await;
    recorded.map_err(failed)?;
    let seals = rotation.host.hsm.seals();
    let unlike = || members_without(&rotation.key_store, served, |found| found.seals == seals);
    if let Some(key) = config.prepared() {
        // After break-glass, a new seal may have the name of the one that the key was lost with.
        let is_lost = *inherits
            && rotation.host.hsm.has_break_glass_key(&config)
            && rotation.key_store.bundle.load().config == config
            && !rotation.host.hsm.has_key(key.version);
        if is_lost
            || (key.seals() != seals && unlike().await.map_err(failed)?.is_empty())
            || is_abandoned(&rotation.reporter, &config, key).await
        {
            return abandon(&rotation.cluster.raft, &rows, &config, key).await;
        }
        return activate(rotation, served, &rows, &config, key).await;
    }
    let intent = rows.intent()?;
    if let Some(intent) = &intent
        && is_abandoned(&rotation.reporter, &config, intent).await
    {
        return abandon(&rotation.cluster.raft, &rows, &config, intent).await;
    }
    let allowed = rotation.host.seals.borrow().require_level(config.level());
    if let Err(why) = allowed {
        return Ok(Some(why));
    }
    if rotation.host.hsm.has_other_seals(&config) && !rotation.host.hsm.moves(&config) {
        let unlike = unlike().await.map_err(failed)?;
        if !unlike.is_empty() {
            return Ok(Some(format!(
                "the cluster changes to the seals {} when every node is configured for them; waiting for {}",
                seals.join(", "),
                unlike.join(", ")
            )));
        }
    }
    let Some(intent) = intent else {
        let step = match rotation
            .host
            .hsm
            .plan_next(&config, false)
            .await
            .map_err(failed)?
        {
            Some(intent) => Some(Step::Intent(Box::new(intent))),
            None => follow_configuration(&rotation.reporter, &rows, &config).await?,
        };
        return match step {
            Some(Step::Intent(intent)) => {
                record(
                    &rotation.cluster.raft,
                    &rows,
                    &intent,
                    &RequestId::random(),
                    STEP,
                )
                .await?;
                // Its row has a log index now.
                Box::pin(advance(rotation, served, inherits)).await
            }
            Some(Step::Done) => Ok(None),
            Some(Step::Waits(why)) => complete_keyring(&rotation.key_store, &rows)
                .await
                .map(|()| Some(why)),
            None => complete_keyring(&rotation.key_store, &rows)
                .await
                .map(|()| None),
        };
    };
    if !take_operators_key(&rotation.cluster.raft, &rotation.host).await? {
        return Ok(Some(format!(
            "{NEEDS_UNSEAL_KEYS}; waiting for {} first",
            rotation.host.config.storage.node_id
        )));
    }
    prepare(
        &rotation.cluster.raft,
        &rotation.host.hsm,
        &rows,
        &config,
        &intent,
    )
    .await?;
    fail_point("seal-prepared");
    *inherits = false;
    // This node finds it now, too.
    rotation.wanted.notify_one();
    Ok(None)
}

/// Gives up `key`, which is prepared or the intent.
async fn abandon(
    raft: &Raft,
    rows: &Rows,
    config: &SealConfig,
    key: &SealKey,
) -> Result<Option<String>, String> {
    give_up(raft, rows, config).await?;
    tracing::info!(
        version = key.version,
        label = key.label,
        "abandoned a new seal key: its seals are lost, or no node is configured for it"
    );
    Ok(None)
}

/// Steps 3 and 4, for the prepared `key`; `Some`: what they wait for.
async fn activate(
    rotation: &SealKeyRotation,
    served: &Served,
    rows: &Rows,
    config: &SealConfig,
    key: &SealKey,
) -> Result<Option<String>, String> {
    if let Some(why) = key.direct_refusal()
        && let Some(user) = seal_wrap::direct_user(&served.core).await.map_err(failed)?
    {
        return Ok(Some(format!(
            "the new seal key cannot be used for direct seal wrap: {why}; it becomes active when {user}"
        )));
    }
    let lacking = members_without(&rotation.key_store, served, |found| {
        found.prepared == key.version
    })
    .await;
    let mut lacking = lacking.map_err(failed)?;
    if !lacking.is_empty() && rotation.host.config.seal.is_opened_by_hand() && config.rekeys() > 0 {
        return Ok(Some(format!(
            "{NEEDS_UNSEAL_KEYS}; waiting for {}",
            lacking.join(", ")
        )));
    }
    if lacking.is_empty() {
        lacking = members_that_lost(&rotation.reporter, key).await;
    }
    if !lacking.is_empty() {
        return Ok(Some(format!(
            "the new key `{}` becomes active when every node has found it in its HSM; waiting for {}",
            key.label,
            lacking.join(", ")
        )));
    }
    // Who sees the commit before this returns must not take the waiting for the reason of a failure.
    rotation.trouble.store(None);
    fail_point("seal-found");
    take_over(&rotation.cluster, &rotation.key_store, served, rows, config).await?;
    Ok(None)
}

/// Has all seals wrap a keyring that a restore or DR replication stored while one was away.
async fn complete_keyring(key_store: &KeyStore, rows: &Rows) -> Result<(), String> {
    if !is_partial(rows.part(KEYRING)?) {
        return Ok(());
    }
    let (id, deadline) = (RequestId::random(), Instant::now() + STEP);
    rotation::change_keyring(key_store, &id, deadline, |_| Ok(()))
        .await
        .map_err(failed)
}

/// Step 1.
async fn record(
    raft: &Raft,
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
    rows.commit(raft, change, id, patience).await?;
    fail_point("seal-intent");
    Ok(())
}

/// Step 2.
async fn prepare(
    raft: &Raft,
    hsm: &Hsm,
    rows: &Rows,
    config: &SealConfig,
    intent: &SealKey,
) -> Result<(), String> {
    let mut change = Change {
        checks: vec![SEAL_CONFIG, SEAL_INTENT],
        puts: Vec::new(),
        deletes: vec![SEAL_INTENT],
    };
    let established = hsm.establish_key(intent).await;
    let outcome = match established {
        Ok(key) => {
            fail_point("seal-key-made");
            tracing::info!(
                version = key.version,
                label = key.label,
                "prepared a new seal key"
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
    let committed = rows.commit(raft, change, &RequestId::random(), STEP).await;
    outcome.and(committed)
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
    cluster: &Cluster,
    key_store: &KeyStore,
    served: &Served,
    rows: &Rows,
    config: &SealConfig,
) -> Result<(), String> {
    let (Some(next), Some(after)) = (config.prepared(), config.taken_over()) else {
        return Ok(());
    };
    let hsm = &key_store.hsm;
    let change = {
        let _turn = key_store.turn.lock().await;
        // Opening the keys in `rows` would put them in the place of the restored ones.
        if !served.is_on(&cluster.raft.state()) {
            return Err("a restore has replaced the data".to_owned());
        }
        let after = hsm
            .keep_older(&after, clock::now_ms())
            .await
            .map_err(failed)?;
        let (_, mut keyring) = rows.bundle()?.open_whole(hsm).await.map_err(failed)?;
        let recovery_key = rows.part(RECOVERY_KEY)?;
        let recovery_key = hsm.unwrap_core(RECOVERY_KEY, recovery_key).await;
        let recovery_key = recovery_key.map_err(failed)?;
        let root_key = RootKey::generate().map_err(failed)?;
        if !ReplicationState::of(&keyring)
            .map_err(failed)?
            .is_secondary()
        {
            rotation::add_term(served, &mut keyring).map_err(failed)?;
        }
        let ca = cluster_tls::generate_ca(&cluster.id).map_err(failed)?;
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
    rows.commit(&cluster.raft, change, &RequestId::random(), STEP)
        .await?;
    fail_point("seal-taken-over");
    served.keys.catch_up().await.map_err(failed)?;
    tracing::info!(
        version = next.version,
        label = next.label,
        "the new seal key is active"
    );
    Ok(())
}

/// Whether an enabled HSM seal names a label that is on record and not in use. A generated key would then be named after the wrong one.
fn names_former_key(config: &SealConfig, configured: &[ConfiguredKey]) -> bool {
    let mut in_hsm = enabled(configured).filter(|stanza| stanza.key.is_in_hsm());
    in_hsm.any(|stanza| {
        config.parts().any(|part| part.label == stanza.key.label)
            && !config
                .active_parts()
                .any(|part| stanza.is_met_by(part, config))
    })
}

/// Has the seal key replaced by a new one; `Some`: what that waits for. Once for each `request`, however often it comes.
pub(crate) async fn replace(
    rotation: &SealKeyRotation,
    request: &RequestId,
    deadline: Instant,
) -> Result<Option<String>, ClusterError> {
    let unavailable = |why: String| ClusterError::Unavailable(why);
    if !rotation.cluster.raft.watch().borrow().is_ready_leader {
        return Err(ClusterError::NotLeader);
    }
    let mut version = 0;
    let earlier = rotation.cluster.raft.outcome(request.bytes()).await;
    if earlier
        .map_err(|error| unavailable(chain(&error)))?
        .is_none()
    {
        let rows = Rows::read(&rotation.cluster.raft).map_err(unavailable)?;
        let config = rows.config().map_err(unavailable)?;
        if config.prepared().is_some() || rows.intent().map_err(unavailable)?.is_some() {
            let why = "a seal key rotation is already in progress; sys/sealwrap/rewrap shows its progress, and DELETE sys/rotate/seal \
                cancels it";
            return Err(ClusterError::Refused(why.to_owned()));
        }
        if rotation.host.hsm.has_other_seals(&config) {
            let why = "the leader is configured with different seals than the cluster uses; that migration already creates a new seal key";
            return Err(ClusterError::Refused(why.to_owned()));
        }
        if names_former_key(&config, &rotation.host.hsm.configured_keys()) {
            let why = "the leader is configured with a previous seal key; configure the active one, or wait until the cluster has changed \
                back";
            return Err(ClusterError::Refused(why.to_owned()));
        }
        let planned = rotation.host.hsm.plan_next(&config, true).await;
        let planned = planned.map_err(|error| {
            let why = chain(&error);
            if may_pass(&error) {
                unavailable(why)
            } else {
                ClusterError::Refused(why)
            }
        })?;
        if let Some(intent) = planned {
            version = intent.version;
            record(&rotation.cluster.raft, &rows, &intent, request, STEP)
                .await
                .map_err(unavailable)?;
        }
    }
    let until = deadline.min(Instant::now() + WAITS);
    let mut is_dropped = false;
    loop {
        rotation.wanted.notify_one();
        tokio::time::sleep(Duration::from_millis(100)).await;
        let rows = Rows::read(&rotation.cluster.raft).map_err(unavailable)?;
        let config = rows.config().map_err(unavailable)?;
        let is_prepared = config.prepared().is_some();
        let trouble = rotation.trouble.load_full();
        match (
            is_prepared || rows.intent().map_err(unavailable)?.is_some(),
            trouble,
        ) {
            (false, _)
                if version > 0 && config.active().is_some_and(|key| key.version >= version) =>
            {
                return Ok(None);
            }
            (false, None) if version == 0 => return Ok(None),
            // The reason is stored right after the intent is dropped.
            (false, None) if !std::mem::replace(&mut is_dropped, true) => {}
            (false, None) => {
                let why = "the seal key rotation was canceled";
                return Err(ClusterError::Refused(why.to_owned()));
            }
            // The intent was given up.
            (false, Some(why)) => return Err(ClusterError::Refused(why.to_string())),
            (true, trouble) if Instant::now() >= until => {
                let why = trouble.map_or_else(
                    || "the HSM has not finished yet".to_owned(),
                    |why| why.to_string(),
                );
                return Ok(Some(why));
            }
            (true, _) => {}
        }
    }
}
