//! Rotates the seal key while the cluster is running.
//!
//! Each step is recorded in the log, so that any later leader can continue:
//! 1. The *intent* is committed: a record of which key will be created or adopted.
//! 2. The key exists, is verified by its canary, and is recorded as *prepared*. It wraps nothing
//!    yet.
//! 3. Every member records that it has found the key in its HSM.
//! 4. One command activates the key, which then wraps the root key, the recovery key and the
//!    keyring. The command also installs a new root key and barrier key, and starts a CA rotation,
//!    so that the old HSM key and an old disk together reveal nothing that is written later and,
//!    once that rotation has finished, cannot be used to impersonate a node.
//! 5. Values that the old key wraps are rewrapped in the background
//!    ([`run_rewrap`](super::run_rewrap)).
//!
//! Until step 4, an operator can cancel the change, and the leader abandons it if no member is
//! configured for the key any more ([`key_change`](super::key_change)).
//!
//! Seals are added, removed and replaced by the same steps: the new key has a part in each seal
//! that the cluster will use.
//!
//! Invariants
//! - A seal is added or removed only when all members are configured alike, because nodes with old
//!   and new configurations take turns leading during a rollout.
//! - Nothing is wrapped with a key until every member has recorded that its HSM has it, except
//!   those that have left, which have no vote.
//! - Old keys stay in the seal configuration, and decrypt old values and snapshots for as long as
//!   the HSM has them. A key is deleted only if this node has just generated it, and the log has
//!   recorded that it is not used.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{
    ports::ClusterError, request_id::RequestId, seal_wrap, storage::StorageError,
};
use strongroom_raft::{Raft, fail_point};
use strongroom_seal::{
    config::{KeyOrigin, SealConfig, SealKey},
    hsm::{HsmError, KeyPolicy},
    keyring::RootKey,
    physical::{ConfiguredKey, enabled},
    wrap::is_partial,
};

use super::{
    add_barrier_key, change_keyring,
    error::RotationStepError,
    key_change::{
        KeyChangeStep, drop_pending_key, is_configured_on_no_member, members_failing_proof,
        plan_next_step,
    },
    key_history,
    key_status::with_removal_advice,
    member_keys::{
        UnsealKeyState, load_recovery_key_as_unseal_key, members_not_matching, publish_key_record,
    },
    retired_key,
    state::SealKeyRotation,
};
use crate::{
    failure_log::FailureLog,
    handles::{ActiveCore, KeyStore, NodeClusterHandle},
    keys::{
        bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY, SEAL_INTENT, decrypt_recovery_record},
        core_parameters::{
            COMMIT_TIMEOUT, CoreParameterChange, CoreParameterError, CoreParameters,
        },
        replication::ReplicationState,
    },
    net::cluster_tls,
    process::jittered,
};

/// How often the seal key's state is polled; a request for a new key ends the wait early.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a rotation request waits for the new key to become active.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change that the configuration calls for waits after its generated key was rejected, so
/// that the HSM does not create and delete a key at every poll.
const GENERATION_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Why activation is waiting after a rekey.
const NEEDS_UNSEAL_KEYS: &str = "the new seal key becomes active when every node has received the \
    current unseal keys (`operator unseal`, even if the node is unsealed)";
/// What completes a seal migration that waits for some nodes.
pub(crate) const MIGRATION_ADVICE: &str = "restart each remaining node with the new seal, and keep \
    its old stanza, if it has one, with `disabled = true`";

/// Takes part in seal key rotations, and drives them while this node leads. Runs while the node is
/// unsealed.
pub(crate) async fn run(rotation: Arc<SealKeyRotation>) {
    let mut failure_log = FailureLog::ignoring_elections();
    let mut progress_log = FailureLog::default();
    let mut last_key_search = Instant::now();
    let mut prepared_key_may_be_inherited = true;
    let mut checked_parts = Vec::new();
    let mut last_mismatch = None;
    loop {
        let mismatch = rotation.key_store.key_mismatch_warning();
        if let (Some(warning), None) = (mismatch, last_mismatch) {
            tracing::warn!("{warning}");
        }
        last_mismatch = mismatch;
        tokio::select! {
            () = rotation.wakeup.notified() => {}
            () = tokio::time::sleep(jittered(POLL_INTERVAL)) => {}
        }
        let Some(active_core) = rotation.serving.active_core() else {
            continue;
        };

        let published = async {
            retired_key::confirm_active_keys(&rotation, active_core.core.storage()).await?;
            publish_key_record(
                &rotation.host,
                &rotation.cluster,
                &rotation.key_store,
                &active_core,
                &mut last_key_search,
            )
            .await
        }
        .await;
        let is_leader = rotation.cluster.raft.watch().borrow().is_ready_leader;
        let outcome = match published {
            Ok(()) if is_leader => {
                run_next_step(&rotation, &active_core, &mut prepared_key_may_be_inherited).await
            }
            published => published.map(|()| None),
        };
        let (reason, is_error) = match outcome {
            Ok(blocked_reason) => (blocked_reason, false),
            // A restore has replaced the data in the meantime.
            Err(_) if !active_core.matches_state(&rotation.cluster.raft.state()) => continue,
            Err(error) => (Some(format_chain(&error)), true),
        };
        rotation.blocked_reason.store(reason.clone().map(Arc::new));

        let new_reason = progress_log.failure_to_report(reason.clone());
        if let Some(reason) = failure_log.failure_to_report(reason.filter(|_| is_error)) {
            tracing::warn!("rotating the seal key: {reason}");
        } else if let Some(reason) = new_reason {
            tracing::info!("rotating the seal key: {reason}");
        }
        warn_of_weak_keys(&rotation, &mut checked_parts).await;
    }
}

/// Logs, once for each key, the weaknesses of the active key in seals that have `strict` set. That
/// setting refuses only new keys. `checked` holds the fingerprints of the parts that are done.
async fn warn_of_weak_keys(rotation: &SealKeyRotation, checked: &mut Vec<Option<String>>) {
    let strict_seals = rotation.host.seals.borrow().strict_names();
    let bundle = rotation.key_store.bundle.load_full();
    for part in bundle.config.active_parts() {
        let is_strict = strict_seals.iter().any(|name| name == part.seal_name());
        if !is_strict || part.is_software_key() || checked.contains(&part.fingerprint) {
            continue;
        }
        // The seal's health reports an error, and the next poll tries again.
        let Ok(weaknesses) = rotation.host.hsm.describe_weaknesses(part).await else {
            continue;
        };
        for weakness in weaknesses {
            tracing::warn!(
                seal = part.seal_name(),
                "strict is set, but {weakness}; the key stays in use until it is replaced"
            );
        }
        checked.push(part.fingerprint.clone());
    }
}

/// Takes the next step, if there is one. Returns what the rotation is waiting for, if anything.
/// `prepared_key_may_be_inherited` is true until this process has prepared a key itself.
async fn run_next_step(
    rotation: &SealKeyRotation,
    active_core: &ActiveCore,
    prepared_key_may_be_inherited: &mut bool,
) -> Result<Option<String>, RotationStepError> {
    let parameters = CoreParameters::read(&rotation.cluster.raft)?;
    let config = parameters.config()?;
    key_history::record(active_core.core.storage(), &config).await?;
    let seals = rotation.host.hsm.seals();

    // A key is prepared: abandon or activate it.
    if let Some(key) = config.prepared() {
        // After break-glass, a new seal may have the same name as the lost seal that held the key.
        let is_lost = *prepared_key_may_be_inherited
            && rotation.host.hsm.has_break_glass_key(&config)
            && rotation.key_store.bundle.load().config == config
            && !rotation.host.hsm.has_key(key.version);
        if is_lost
            || (key.seals() != seals
                && members_with_other_seals(rotation, active_core, &seals)
                    .await?
                    .is_empty())
            || is_configured_on_no_member(&rotation.reporter, &config, key).await
        {
            return abandon(&rotation.cluster.raft, &parameters, &config, key).await;
        }
        return activate(rotation, active_core, &parameters, &config, key).await;
    }

    let intent = parameters.intent()?;
    if let Some(intent) = &intent
        && is_configured_on_no_member(&rotation.reporter, &config, intent).await
    {
        return abandon(&rotation.cluster.raft, &parameters, &config, intent).await;
    }
    if let Some(reason) = seal_change_blocker(rotation, active_core, &config, &seals).await? {
        return Ok(Some(reason));
    }

    // An intent names its HSM key, but a key outside an HSM comes from this node's configuration.
    let storage = active_core.core.storage();
    if let Some(retired) = retired_key::find_configured(rotation, storage, &config).await?
        && (intent.is_none() || !retired.is_in_hsm())
        && let Some(reason) =
            retired_key::return_blocker(rotation, storage, &config, &retired).await?
    {
        wrap_keyring_with_all_seals(&rotation.key_store, &parameters).await?;
        return Ok(Some(reason));
    }

    // There is no intent yet: record one if the configuration calls for a new key.
    let Some(intent) = intent else {
        let step = match rotation.host.hsm.plan_next(&config, false).await? {
            Some(intent) => Some(KeyChangeStep::Intent(Box::new(intent))),
            None => plan_next_step(&rotation.reporter, &parameters, &config).await?,
        };
        return match step {
            Some(KeyChangeStep::Intent(intent)) => {
                if let Some(failure) = rotation.failed_generation.load_full()
                    && failure.0.elapsed() < GENERATION_RETRY_DELAY
                    && generates_in_hsm(&intent)
                {
                    return Ok(Some(failure.1.clone()));
                }
                record_intent(
                    &rotation.cluster.raft,
                    &parameters,
                    &intent,
                    &RequestId::random(),
                    COMMIT_TIMEOUT,
                )
                .await?;
                // Start over to read the stored intent with its log index.
                Box::pin(run_next_step(
                    rotation,
                    active_core,
                    prepared_key_may_be_inherited,
                ))
                .await
            }
            Some(KeyChangeStep::Rewrapped) => Ok(None),
            Some(KeyChangeStep::Waiting(reason)) => {
                wrap_keyring_with_all_seals(&rotation.key_store, &parameters)
                    .await
                    .map(|()| Some(reason))
            }
            None => wrap_keyring_with_all_seals(&rotation.key_store, &parameters)
                .await
                .map(|()| None),
        };
    };

    // There is an intent: create its key.
    let unseal_key =
        load_recovery_key_as_unseal_key(&rotation.cluster.raft, &rotation.host).await?;
    if unseal_key == UnsealKeyState::NeedsOperators {
        return Ok(Some(format!(
            "{NEEDS_UNSEAL_KEYS}; waiting for {} first",
            rotation.host.config.storage.node_id
        )));
    }
    prepare_key(rotation, &parameters, &config, &intent).await?;
    fail_point("seal-prepared");
    *prepared_key_may_be_inherited = false;
    // Wake this task, so that this node records the prepared key at once.
    rotation.wakeup.notify_one();
    Ok(None)
}

/// Returns the names of the members that have not recorded `seals` as their enabled seals.
async fn members_with_other_seals(
    rotation: &SealKeyRotation,
    active_core: &ActiveCore,
    seals: &[String],
) -> Result<Vec<String>, StorageError> {
    members_not_matching(&rotation.key_store, active_core, |record| {
        record.seals == seals
    })
    .await
}

/// Returns why the cluster cannot change to this node's `seals` yet: its feature level is too low,
/// or members are configured differently.
async fn seal_change_blocker(
    rotation: &SealKeyRotation,
    active_core: &ActiveCore,
    config: &SealConfig,
    seals: &[String],
) -> Result<Option<String>, StorageError> {
    let host = &rotation.host;
    let allowed = host.seals.borrow().require_feature_level(config.level());
    if let Err(reason) = allowed {
        return Ok(Some(reason));
    }

    if host.hsm.has_other_seals(config) && !host.hsm.is_migration(config) {
        let differing_members = members_with_other_seals(rotation, active_core, seals).await?;
        if !differing_members.is_empty() {
            return Ok(Some(format!(
                "the cluster changes to the seals {} when every node is configured for them; \
                 waiting for {}",
                seals.join(", "),
                differing_members.join(", ")
            )));
        }
    }
    Ok(None)
}

/// Abandons `key`, which is either the prepared key or the intent.
async fn abandon(
    raft: &Raft,
    parameters: &CoreParameters,
    config: &SealConfig,
    key: &SealKey,
) -> Result<Option<String>, RotationStepError> {
    drop_pending_key(raft, parameters, config).await?;
    tracing::info!(
        version = key.version,
        label = key.label,
        "abandoned a new seal key: its seals are lost, or no node is configured for it"
    );
    Ok(None)
}

/// Steps 3 and 4: activates the prepared `key` once every member has it. Returns what activation is
/// waiting for, if anything.
async fn activate(
    rotation: &SealKeyRotation,
    active_core: &ActiveCore,
    parameters: &CoreParameters,
    config: &SealConfig,
    key: &SealKey,
) -> Result<Option<String>, RotationStepError> {
    if let Some(reason) = key.direct_unsupported_reason()
        && let Some(blocker) = seal_wrap::direct_wrap_blocker(&active_core.core).await?
    {
        return Ok(Some(format!(
            "the new seal key cannot be used for direct seal wrap: {reason}; it becomes active \
             when {blocker}"
        )));
    }

    let mut pending_members =
        members_not_matching(&rotation.key_store, active_core, |member_record| {
            member_record.prepared == key.version
        })
        .await?;
    if !pending_members.is_empty()
        && rotation.host.config.seal.needs_unseal_keys()
        && config.rekeys() > 0
    {
        return Ok(Some(format!(
            "{NEEDS_UNSEAL_KEYS}; waiting for {}",
            pending_members.join(", ")
        )));
    }

    if pending_members.is_empty() {
        pending_members = members_failing_proof(&rotation.reporter, key).await;
    }
    if !pending_members.is_empty() {
        let mut reason = format!(
            "the new key `{}` becomes active when every node has found it in its HSM; waiting for \
             {}",
            key.label,
            pending_members.join(", ")
        );
        if rotation.host.hsm.is_migration(config) {
            reason = format!("{reason}; {MIGRATION_ADVICE}");
        }
        return Ok(Some(reason));
    }

    // Clear the reason first: a request that sees the commit before this returns must not mistake
    // an old reason for the cause of a failure.
    rotation.blocked_reason.store(None);
    fail_point("seal-found");
    commit_activation(
        &rotation.cluster,
        &rotation.key_store,
        active_core,
        parameters,
        config,
    )
    .await?;
    Ok(None)
}

/// Wraps the keyring with all seals, if a restore or DR replication stored it while one was
/// unavailable.
async fn wrap_keyring_with_all_seals(
    key_store: &KeyStore,
    parameters: &CoreParameters,
) -> Result<(), RotationStepError> {
    if !is_partial(parameters.require(KEYRING)?) {
        return Ok(());
    }
    let id = RequestId::random();
    let deadline = Instant::now() + COMMIT_TIMEOUT;
    Ok(change_keyring(key_store, &id, deadline, |_| Ok(())).await?)
}

/// Step 1: commits the intent.
async fn record_intent(
    raft: &Raft,
    parameters: &CoreParameters,
    intent: &SealKey,
    id: &RequestId,
    timeout: Duration,
) -> Result<(), CoreParameterError> {
    let json = serde_json::to_vec(intent)?;
    let change = CoreParameterChange {
        checks: vec![SEAL_CONFIG, SEAL_INTENT],
        puts: vec![(SEAL_INTENT, json)],
        deletes: Vec::new(),
    };
    parameters.commit(raft, change, id, timeout).await?;
    fail_point("seal-intent");
    Ok(())
}

/// Step 2: creates or finds the intent's key, and records it as prepared. A permanent failure drops
/// the intent.
async fn prepare_key(
    rotation: &SealKeyRotation,
    parameters: &CoreParameters,
    config: &SealConfig,
    intent: &SealKey,
) -> Result<(), RotationStepError> {
    let mut change = CoreParameterChange {
        checks: vec![SEAL_CONFIG, SEAL_INTENT],
        puts: Vec::new(),
        deletes: vec![SEAL_INTENT],
    };
    let hsm = &rotation.host.hsm;
    let strict_seals = rotation.host.seals.borrow().strict_names();
    let policy = KeyPolicy::new(config.level(), strict_seals);
    let attempt = hsm.establish(intent, &policy).await;
    match &attempt.outcome {
        Ok(established) => {
            fail_point("seal-key-made");
            tracing::info!(
                version = established.key.version,
                label = established.key.label,
                "prepared a new seal key"
            );
            let key = SealKey {
                created_ms: Some(clock::now_ms()),
                ..established.key.clone()
            };
            let config = config.with_prepared_key(key).with_capabilities(established);
            change.puts.push((SEAL_CONFIG, config.to_json()?));
        }
        // The key may have been created; keep the intent, so that the next attempt finds it.
        Err(error) if is_retryable(error) => return Err(error.clone().into()),
        Err(error) => {
            // A waiting request reads the reason as soon as the intent is gone.
            let reason = format_chain(error);
            rotation
                .blocked_reason
                .store(Some(Arc::new(reason.clone())));
            if generates_in_hsm(intent) {
                rotation
                    .failed_generation
                    .store(Some(Arc::new((Instant::now(), reason))));
            }
        }
    }

    let raft = &rotation.cluster.raft;
    let committed = parameters
        .commit(raft, change, &RequestId::random(), COMMIT_TIMEOUT)
        .await;
    // Without the commit, another leader may finish the intent with any of the generated keys.
    let remaining_keys = if committed.is_ok() {
        hsm.remove_unused_keys(&attempt).await
    } else {
        Vec::new()
    };

    let mut established = attempt.outcome?;
    established.warnings.extend(remaining_keys);
    rotation.last_prepared.store(Some(Arc::new(established)));
    Ok(committed?)
}

/// Whether establishing `intent` generates a key in an HSM. Only such keys have an ID.
fn generates_in_hsm(intent: &SealKey) -> bool {
    intent
        .parts()
        .any(|part| part.origin == KeyOrigin::Generated && !part.cka_id.is_empty())
}

/// Returns the warnings about the newest seal key, if this node has prepared it.
pub(crate) fn new_key_warnings(rotation: &SealKeyRotation) -> Option<Vec<String>> {
    let last_prepared = rotation.last_prepared.load_full()?;
    let parameters = CoreParameters::read(&rotation.cluster.raft).ok()?;
    let config = parameters.config().ok()?;
    let newest = config.prepared().or(config.active())?;
    let is_newest =
        newest.fingerprint == last_prepared.key.fingerprint && parameters.intent().ok()?.is_none();
    is_newest.then(|| last_prepared.warnings.clone())
}

/// Whether the HSM operation may succeed if it is retried later.
fn is_retryable(error: &HsmError) -> bool {
    !matches!(
        error,
        HsmError::Misconfigured { .. }
            | HsmError::KeyMissing { .. }
            | HsmError::KeyDuplicate { .. }
            | HsmError::KeyForeign { .. }
    )
}

/// Step 4: commits the activation of the prepared key, together with a new root key, barrier key
/// and CA.
async fn commit_activation(
    cluster: &NodeClusterHandle,
    key_store: &KeyStore,
    active_core: &ActiveCore,
    parameters: &CoreParameters,
    config: &SealConfig,
) -> Result<(), RotationStepError> {
    let (Some(next_key), Some(new_config)) =
        (config.prepared(), config.with_prepared_key_activated())
    else {
        return Ok(());
    };

    let hsm = &key_store.hsm;
    let change = {
        let _guard = key_store.update_lock.lock().await;
        // After a restore, opening the seal keys in `parameters` would make `hsm` use those instead
        // of the restored ones.
        if !active_core.matches_state(&cluster.raft.state()) {
            return Err(RotationStepError::Superseded);
        }

        let new_config = hsm.rewrap_older_keys(&new_config, clock::now_ms()).await?;
        let (_, mut keyring) = parameters.bundle()?.open_with_root_key(hsm).await?;
        let wrapped_recovery_key = parameters.require(RECOVERY_KEY)?;
        let recovery_key = decrypt_recovery_record(hsm, wrapped_recovery_key).await?;

        let root_key = RootKey::generate()?;
        if !ReplicationState::of(&keyring)?.is_secondary() {
            add_barrier_key(active_core, &mut keyring)?;
        }
        let ca = cluster_tls::generate_ca(&cluster.id)?;
        keyring.prepare_ca(&ca.certificate, &ca.key);
        #[expect(clippy::disallowed_methods, reason = "the root key is new")]
        let keyring = keyring.encrypt(&root_key)?;

        let mut wrapped = vec![(SEAL_CONFIG, new_config.to_json()?)];
        for (name, plaintext) in [
            (ROOT_KEY, root_key.as_ref()),
            (RECOVERY_KEY, &*recovery_key),
            (KEYRING, &keyring),
        ] {
            #[expect(clippy::disallowed_methods, reason = "the seal key is new")]
            let blob = hsm
                .wrap_core_with_key_version(next_key.version, name, plaintext)
                .await?;
            wrapped.push((name, blob));
        }
        CoreParameterChange {
            checks: vec![SEAL_CONFIG, ROOT_KEY, RECOVERY_KEY, KEYRING],
            puts: wrapped,
            deletes: Vec::new(),
        }
    };

    parameters
        .commit(&cluster.raft, change, &RequestId::random(), COMMIT_TIMEOUT)
        .await?;
    fail_point("seal-taken-over");
    let caught_up = active_core.keys.catch_up().await;
    caught_up.map_err(StorageError::from)?;
    tracing::info!(
        version = next_key.version,
        label = next_key.label,
        "the new seal key is active"
    );
    Ok(())
}

/// Whether the stanza of an enabled HSM seal has the label of a key that the cluster has used
/// before, but does not use now. A generated key's label would then be derived from that former
/// key's.
fn is_configured_for_former_key(config: &SealConfig, configured: &[ConfiguredKey]) -> bool {
    let mut in_hsm = enabled(configured).filter(|stanza| stanza.key.is_in_hsm());
    in_hsm.any(|stanza| {
        config.parts().any(|part| part.label == stanza.key.label)
            && !config
                .active_parts()
                .any(|part| stanza.is_satisfied_by(part, config))
    })
}

/// Starts a seal key rotation and waits for the new key to become active. Returns what the rotation
/// is still waiting for, if anything. Starts only one rotation per `request_id`, however often the
/// request is retried.
pub(crate) async fn request_rotation(
    rotation: &SealKeyRotation,
    request_id: &RequestId,
    deadline: Instant,
) -> Result<Option<String>, ClusterError> {
    let requested_at = Instant::now();
    if !rotation.cluster.raft.watch().borrow().is_ready_leader {
        return Err(ClusterError::NotLeader);
    }

    // `version` stays 0 if this call records no intent, as on a retry of the request.
    let mut version = 0;
    let earlier_outcome = rotation.cluster.raft.outcome(request_id.bytes()).await;
    if earlier_outcome
        .map_err(|error| ClusterError::Unavailable(format_chain(&error)))?
        .is_none()
    {
        let parameters = CoreParameters::read(&rotation.cluster.raft)?;
        let config = parameters.config()?;
        if config.prepared().is_some() || parameters.intent()?.is_some() {
            let reason = "a seal key rotation is already in progress; sys/sealwrap/rewrap shows \
                its progress, and DELETE sys/rotate/seal cancels it";
            return Err(ClusterError::Refused(reason.to_owned()));
        }
        if rotation.host.hsm.has_other_seals(&config) {
            let reason = "the leader is configured with different seals than the cluster uses; \
                that migration already creates a new seal key";
            return Err(ClusterError::Refused(reason.to_owned()));
        }
        let active_core = rotation
            .serving
            .active_core()
            .ok_or(ClusterError::NotLeader)?;
        let retired = retired_key::find_configured(rotation, active_core.core.storage(), &config)
            .await
            .map_err(|error| ClusterError::Unavailable(format_chain(&error)))?;
        if retired.is_some()
            || is_configured_for_former_key(&config, &rotation.host.hsm.configured_keys())
        {
            let reason = "the leader is configured with a previous seal key; configure the active \
                one, or wait until the cluster has changed back (`operator seal revert`)";
            return Err(ClusterError::Refused(reason.to_owned()));
        }

        let planned = rotation.host.hsm.plan_next(&config, true).await;
        let planned = planned.map_err(|error| {
            let reason = format_chain(&error);
            if is_retryable(&error) {
                ClusterError::Unavailable(reason)
            } else {
                ClusterError::Refused(reason)
            }
        })?;

        if let Some(intent) = planned {
            version = intent.version;
            record_intent(
                &rotation.cluster.raft,
                &parameters,
                &intent,
                request_id,
                COMMIT_TIMEOUT,
            )
            .await?;
        }
    }

    // Poll until the key is active, the rotation is dropped, or the wait times out.
    let wait_deadline = deadline.min(Instant::now() + ACTIVATION_TIMEOUT);
    let mut has_seen_intent_dropped = false;
    loop {
        rotation.wakeup.notify_one();
        tokio::time::sleep(Duration::from_millis(100)).await;
        let parameters = CoreParameters::read(&rotation.cluster.raft)?;
        let config = parameters.config()?;
        let is_prepared = config.prepared().is_some();
        let blocked_reason = rotation.blocked_reason.load_full();
        let is_pending = is_prepared || parameters.intent()?.is_some();
        match (is_pending, blocked_reason) {
            (false, _)
                if version > 0 && config.active().is_some_and(|key| key.version >= version) =>
            {
                return Ok(None);
            }
            (false, None) if version == 0 => return Ok(None),
            // The reason is stored just after the intent is dropped, so poll once more.
            (false, None) if !std::mem::replace(&mut has_seen_intent_dropped, true) => {}
            (false, None) => {
                // The task's next step may have cleared the reason already.
                let failure = rotation.failed_generation.load_full();
                let reason = match failure.as_deref() {
                    Some((failed_at, reason)) if *failed_at >= requested_at => reason.as_str(),
                    Some(_) | None => "the seal key rotation was canceled",
                };
                return Err(ClusterError::Refused(reason.to_owned()));
            }
            // The intent was abandoned.
            (false, Some(reason)) => return Err(ClusterError::Refused(reason.to_string())),
            (true, blocked_reason) if Instant::now() >= wait_deadline => {
                let reason = blocked_reason.map_or_else(
                    || "the HSM has not finished yet".to_owned(),
                    |reason| reason.to_string(),
                );
                let members = rotation.reporter.collect_basic_reports().await;
                return Ok(Some(with_removal_advice(reason, &members)));
            }
            (true, _) => {}
        }
    }
}
