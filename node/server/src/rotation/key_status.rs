//! Whether the cluster has finished changing its keys: what `fully_wrapped` needs besides the rewrap.
//!
//! Invariant: a change counts as finished only if every member has just confirmed its configuration and its disk.

use std::time::{Duration, Instant};

use strongroom_base::errors::chain;
use strongroom_core::{
    ports::{ClusterKeys, SealKeyStatus, StoreError},
    storage::StorageError,
};
use strongroom_seal::{
    config::{KeyOrigin, KeyState, SealConfig, SealKey},
    wrap::is_partial,
};

use super::{
    found::{Found, members_without},
    key_report::{Member, configured_labels, labels},
    state::SealKeyRotation,
};
use crate::{
    handles::{KeyStore, Serving},
    keys::{bundle::KEYRING, rows::Rows},
    net::member_call::CallError,
};

/// How long new unseal keys are held back for members to store what they open.
const STORED_WITHIN: Duration = Duration::from_secs(5);
const MIGRATION_PENDING: &str = "the new seal is not active yet; `strongroom status` on the leader shows whether it needs key shares";
const KEY_PENDING: &str = "the new seal key is not active yet";
const KEYRING_PENDING: &str = "not every seal has wrapped the keyring yet";

/// All keys of the cluster, for its operators.
pub(crate) async fn keys(rotation: &SealKeyRotation) -> Result<ClusterKeys, StorageError> {
    let Some(served) = rotation.serving.served() else {
        return Err(StoreError::Superseded.into());
    };
    let members = rotation.reporter.brief_survey().await;
    let rows = Rows::read(&rotation.cluster.raft).map_err(StoreError::Fatal)?;
    let config = rows.config().map_err(StoreError::Fatal)?;
    let intent = rows.intent().map_err(StoreError::Fatal)?;
    let mut behind = recorded_as_behind(&rotation.key_store, &rotation.serving).await?;
    for member in members.iter().filter(|member| is_behind(member, &config)) {
        if !behind.contains(&member.name) {
            behind.push(member.name.clone());
        }
    }
    let hsm = &rotation.host.hsm;
    let pending = if hsm.moves(&config) {
        Some(MIGRATION_PENDING.to_owned())
    } else if config.prepared().is_some() || intent.is_some() {
        Some(KEY_PENDING.to_owned())
    } else if rows.part(KEYRING).is_ok_and(is_partial) {
        Some(KEYRING_PENDING.to_owned())
    } else {
        unconfirmed(&members, &config)
    };
    let trouble = rotation.trouble.load_full();
    let terms = served.keys.barrier.terms();
    Ok(ClusterKeys {
        seal: config.parts().map(status_of).collect(),
        barrier: terms
            .iter()
            .map(|term| (term.term, term.install_time_ms))
            .collect(),
        behind,
        break_glass_used_ms: config.break_glass().and_then(|key| key.used_ms),
        waits_for: trouble.map(|why| why.to_string()).or(pending),
    })
}

fn status_of(key: &SealKey) -> SealKeyStatus {
    SealKeyStatus {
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
    }
}

/// Whether `member` reports that other keys than the active ones unseal its disk.
fn is_behind(member: &Member, config: &SealConfig) -> bool {
    member.report.as_ref().is_ok_and(|report| {
        let stored = report.stored.as_ref();
        stored.is_none_or(|stored| stored.keys != config.active_keys())
    })
}

/// Names the members that are not known to be configured for the active keys.
fn unconfirmed(members: &[Member], config: &SealConfig) -> Option<String> {
    let objection = |Member { name, report }: &Member| match report {
        Ok(report) if config.is_as_configured(&report.configured) => None,
        Ok(report) => Some(format!(
            "{name} is configured for {}",
            configured_labels(&report.configured)
        )),
        Err(CallError::Unsupported) => Some(format!(
            "{name} runs an older version, which cannot report its configuration"
        )),
        Err(CallError::Failed(_)) => Some(format!("{name} is unreachable or sealed")),
    };
    let objections: Vec<_> = members.iter().filter_map(objection).collect();
    (!objections.is_empty()).then(|| {
        let active = labels(&config.active_keys());
        format!("the cluster uses {active}; {}", objections.join("; "))
    })
}

/// Members that have not recorded the active key and the current unseal keys. Covers those that are unreachable.
async fn recorded_as_behind(
    key_store: &KeyStore,
    serving: &Serving,
) -> Result<Vec<String>, StorageError> {
    let served = serving.served().ok_or(StoreError::Superseded)?;
    // As it is in the state, which this node may not have opened yet.
    let config = Rows::read(&key_store.raft).and_then(|rows| rows.config());
    let config = config.map_err(StoreError::Fatal)?;
    if config.is_first() {
        return Ok(Vec::new());
    }
    let current = (
        config.active().map_or(0, |key| key.version),
        config.rekeys(),
    );
    let is_current = |found: &Found| (found.active, found.rekeys) == current;
    members_without(key_store, &served, is_current).await
}

/// See [`strongroom_core::ports::NodeShares::nodes_with_old_unseal_keys`].
pub(crate) async fn with_old_unseal_keys(
    key_store: &KeyStore,
    serving: &Serving,
    deadline: Instant,
) -> Vec<String> {
    let members = key_store.raft.status().members.into_iter();
    let mut behind: Vec<_> = members.map(|member| member.info.name).collect();
    let timeout = STORED_WITHIN.min(deadline.saturating_duration_since(Instant::now()) / 2);
    let follow = async {
        while !behind.is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
            behind = recorded_as_behind(key_store, serving).await?;
        }
        Ok::<(), StorageError>(())
    };
    // The new keys must go out in any case: who is not known to have them is named.
    if let Ok(Err(error)) = tokio::time::timeout(timeout, follow).await {
        tracing::warn!(error = %chain(&error), "it is not known which nodes have the new unseal keys");
    }
    behind
}
