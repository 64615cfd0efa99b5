//! `sys/rotate` and `sys/sealwrap`: replacing the keys of the barrier and of the HSM, and what is still protected by old ones.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use strongroom_kit::{Answer, Any, Change, Data, Endpoint, Failure, duration, read, write};

use super::{At, Sys};
use crate::{rewrap, rotation::RotationConfig, token::time};

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Where::Leader;
    vec![
        write("rotate",                rotate,        "Replaces the barrier key; what older ones have encrypted stays readable").runs(Leader).sudo(),
        write("rotate/keyring",        rotate,        "The same").runs(Leader).sudo(),
        read ("rotate/config",         config,        "When the barrier key is replaced by itself"),
        write("rotate/config",         change_config, "Changes when the barrier key is replaced by itself"),
        read ("rotate/keyring/config", config,        "The same as rotate/config"),
        write("rotate/keyring/config", change_config, "The same as rotate/config"),
        write("rotate/seal",           rotate_seal,   "Replaces the key in the HSM; old ones open what they have wrapped").runs(Leader).sudo(),
        write("rotate/cluster-ca",     rotate_ca,     "Replaces the CA that nodes know one another by").runs(Leader).sudo(),
        read ("sealwrap/rewrap",       rewrapping,    "Which keys there are, and what old ones still protect").runs(Leader).sudo(),
        write("sealwrap/rewrap",       begin,         "Looks for everything that old keys protect, and encrypts it anew").runs(Leader).sudo(),
    ]
}

async fn rotate(cx: At<'_>, _: Any) -> Result<(), Failure> {
    let sys = cx.engine;
    sys.node
        .rotate_barrier_key(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed();
    Ok(())
}

#[derive(Serialize, JsonSchema)]
struct Shown {
    /// Whether it is.
    enabled: bool,
    /// After this time, as Go prints it; 0: time does not matter.
    interval: Value,
    /// After so many values.
    max_operations: u64,
    /// An old key is forgotten so long after it was replaced, once nothing that is stored needs it.
    retire_after: Value,
}

async fn config(cx: At<'_>, (): ()) -> Result<Data<Shown>, Failure> {
    let config: RotationConfig = cx.store.get("").await?.unwrap_or_default();
    // So does Vault.
    let shown = |seconds: u64| match seconds {
        0 => json!(0),
        seconds => duration::go(Duration::from_secs(seconds)).into(),
    };
    Ok(Data(Shown {
        enabled: config.enabled,
        interval: shown(config.interval.0),
        max_operations: config.max_operations,
        retire_after: shown(config.retire_after.0),
    }))
}

async fn change_config(cx: At<'_>, change: Change<RotationConfig>) -> Result<(), Failure> {
    let config = change.onto(cx.store.get("").await?)?;
    config.check()?;
    cx.store.put("", &config)
}

async fn rotate_ca(cx: At<'_>, _: Any) -> Result<(), Failure> {
    let sys = cx.engine;
    sys.node
        .rotate_cluster_ca(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed();
    Ok(())
}

async fn rotate_seal(cx: At<'_>, _: Any) -> Result<Answer, Failure> {
    let sys = cx.engine;
    let waits_for = sys
        .node
        .rotate_seal_key(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed();
    Ok(Answer {
        warnings: waits_for.into_iter().collect(),
        ..Answer::default()
    })
}

/// Vault's fields, and which keys there are.
#[derive(Serialize, JsonSchema)]
struct Rewrapping {
    entries: Entries,
    /// Whether values are being looked at, or are about to be.
    is_running: bool,
    /// Whether the newest keys protect everything, on every node.
    fully_wrapped: bool,
    /// When the last scan of all values began.
    started: Option<String>,
    /// When it was over.
    ended: Option<String>,
    seal_keys: Vec<SealKey>,
    barrier_keys: Vec<BarrierKey>,
    /// Nodes that still need an older key of the HSM to unseal themselves, or earlier unseal keys.
    nodes_behind: Vec<String>,
    /// Why a new key of the HSM has not taken over yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<String>,
    /// When the break-glass key last got the cluster a new seal key.
    #[serde(skip_serializing_if = "Option::is_none")]
    break_glass_used: Option<String>,
}

/// Stored values.
#[derive(Serialize, JsonSchema)]
struct Entries {
    /// That cannot be read.
    failed: u64,
    /// That were looked at.
    processed: u64,
    /// That were encrypted anew.
    succeeded: u64,
}

/// A key in the HSM.
#[derive(Serialize, JsonSchema)]
struct SealKey {
    version: u32,
    /// Name of the seal that has it; a version has a key in each.
    seal: String,
    /// In the HSM.
    label: String,
    /// There, in hex.
    id: String,
    /// `prepared`, `active` or `decrypt-only`.
    state: &'static str,
    /// How many values it wraps, as far as they were looked at.
    values: u64,
}

#[derive(Serialize, JsonSchema)]
struct BarrierKey {
    term: u32,
    install_time: Option<String>,
    /// Whether it encrypts new values.
    active: bool,
}

async fn rewrapping(cx: At<'_>, (): ()) -> Result<Data<Rewrapping>, Failure> {
    let storage = cx.engine.core()?.storage();
    storage.barrier().catch_up().await?;
    let status = rewrap::status(storage).await?;
    let keys = cx.engine.node.keys().await?;
    let progress = status.progress.unwrap_or_default();
    let at = |ms: u64| (ms > 0).then(|| time(ms)).flatten();
    let active = keys.barrier.last().map(|(term, _)| *term);
    Ok(Data(Rewrapping {
        entries: Entries {
            failed: progress.failed,
            processed: progress.processed,
            succeeded: progress.succeeded,
        },
        is_running: status.is_running,
        fully_wrapped: status.is_complete && keys.behind.is_empty() && keys.waits_for.is_none(),
        started: at(progress.began_ms),
        ended: at(progress.ended_ms),
        seal_keys: keys
            .seal
            .into_iter()
            .map(|key| SealKey {
                values: progress.wrapped.get(&key.version).copied().unwrap_or(0),
                version: key.version,
                seal: key.seal,
                label: key.label,
                id: key.id,
                state: key.state,
            })
            .collect(),
        barrier_keys: keys
            .barrier
            .iter()
            .map(|(term, installed)| BarrierKey {
                term: *term,
                install_time: time(*installed),
                active: Some(*term) == active,
            })
            .collect(),
        nodes_behind: keys.behind,
        waits_for: keys.waits_for,
        break_glass_used: keys.break_glass_used_ms.and_then(time),
    }))
}

/// 204: it has begun; 200: it was going on.
async fn begin(cx: At<'_>, _: Any) -> Result<Answer, Failure> {
    let storage = cx.engine.core()?.storage();
    match rewrap::begin(storage, cx.request.now_ms).await? {
        Some(batch) => {
            cx.engine.commits(batch);
            Ok(Answer::default())
        }
        None => Ok(Answer {
            status: Some(200),
            ..Answer::default()
        }),
    }
}
