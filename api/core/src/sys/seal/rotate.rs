//! `sys/rotate` and `sys/sealwrap`: replacing the keys of the barrier and of the HSM, and what is still protected by old ones.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use strongroom_kit::{Answer, Any, Change, Data, Endpoint, Failure, delete, duration, read, write};

use super::seal_keys::physical_keys;
use crate::{
    state::{
        rewrap::{self, Progress},
        rotation::RotationConfig,
        seal_keys::{KeyPurpose, PhysicalKey},
        token::time,
    },
    sys::{At, Sys},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Read, Write};
    use strongroom_kit::Where::Leader;
    vec![
        write("rotate",                rotate,        "Rotates the barrier encryption key; data encrypted with older keys remains readable").runs(Leader).sudo(),
        write("rotate/keyring",        rotate,        "Rotates the barrier encryption key (alias of `rotate`)").runs(Leader).sudo()
            .guarded_like("rotate/", &[(Write, "rotate")]),
        read ("rotate/config",         config,        "Reads the automatic rotation settings of the barrier key"),
        write("rotate/config",         change_config, "Updates the automatic rotation settings of the barrier key"),
        read ("rotate/keyring/config", config,        "Reads the automatic rotation settings of the barrier key (alias of `rotate/config`)")
            .guarded_like("rotate/", &[(Read, "rotate/config")]),
        write("rotate/keyring/config", change_config, "Updates the automatic rotation settings of the barrier key (alias of `rotate/config`)")
            .guarded_like("rotate/", &[(Write, "rotate/config")]),
        write("rotate/seal",           rotate_seal,   "Rotates the seal key in the HSM; older keys remain in use for decryption").runs(Leader).sudo()
            .guarded_like("rotate/", &[(Write, "rotate")]),
        delete("rotate/seal",          cancel_seal,   "Cancels a seal key change whose new key is not active yet").runs(Leader).sudo()
            .guarded_like("rotate/", &[(Write, "rotate")]),
        write("rotate/cluster-ca",     rotate_ca,     "Rotates the CA that authenticates nodes to each other").runs(Leader).sudo()
            .guarded_like("rotate/c", &[(Write, "rotate")]),
        read ("sealwrap/rewrap",       rewrapping,    "Returns the progress of the rewrap and the status of the seal and barrier keys").runs(Leader).sudo(),
        write("sealwrap/rewrap",       begin,         "Starts a rewrap, which re-encrypts all values that are protected by older keys").runs(Leader).sudo(),
    ]
}

async fn rotate(cx: At<'_>, _: Any) -> Result<(), Failure> {
    let sys = cx.engine;
    sys.node
        .key_management()
        .rotate_barrier_key(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed();
    Ok(())
}

#[derive(Serialize, JsonSchema)]
struct Shown {
    /// Whether the barrier key is rotated automatically.
    enabled: bool,
    /// The key age that triggers a rotation, as a duration string. 0 disables rotation by age.
    interval: Value,
    /// The number of encryptions that triggers a rotation.
    max_operations: u64,
    /// How long a replaced key is kept, as a duration string. It is deleted after that time, once no stored value needs it.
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
        .key_management()
        .rotate_cluster_ca(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed();
    Ok(())
}

async fn rotate_seal(cx: At<'_>, _: Any) -> Result<Answer, Failure> {
    let sys = cx.engine;
    let waits_for = sys
        .node
        .key_management()
        .rotate_seal_key(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed();
    Ok(Answer {
        warnings: waits_for.into_iter().collect(),
        ..Answer::default()
    })
}

async fn cancel_seal(cx: At<'_>, (): ()) -> Result<Answer, Failure> {
    let warnings = cx
        .engine
        .node
        .key_management()
        .cancel_seal_key_change()
        .await?;
    cx.engine.mark_changed();
    Ok(Answer {
        warnings,
        ..Answer::default()
    })
}

/// The status of the rewrap and of the keys.
#[derive(Serialize, JsonSchema)]
struct Rewrapping {
    /// The number of stored values that the current or last rewrap has handled.
    entries: Entries,
    /// Whether a rewrap is running or about to start.
    is_running: bool,
    /// Whether all values are protected by the active keys, and every node has confirmed that it is configured for them.
    fully_wrapped: bool,
    /// When the last rewrap started, in RFC 3339 format.
    started: Option<String>,
    /// When the last rewrap finished, in RFC 3339 format.
    ended: Option<String>,
    /// The recorded seal encryption keys, in the format of `sys/sealwrap/keys`.
    seal_keys: Vec<PhysicalKey>,
    /// The first 100 of the values that could not be read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unreadable: Vec<UnreadableValue>,
    /// The barrier keys in the keyring, oldest first.
    barrier_keys: Vec<BarrierKey>,
    /// The nodes that still need an older seal key, or earlier unseal keys, to unseal.
    nodes_behind: Vec<String>,
    /// Why a new seal key is not active yet, or which nodes are unreachable or configured for other keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<String>,
    /// When the break-glass key was last used to move the cluster to a new seal key, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    break_glass_used: Option<String>,
}

/// Counts of stored values.
#[derive(Serialize, JsonSchema)]
struct Entries {
    /// The number of values that could not be read.
    failed: u64,
    /// The number of values that were checked.
    processed: u64,
    /// The number of values that were re-encrypted.
    succeeded: u64,
}

/// A value that could not be re-encrypted.
#[derive(Serialize, JsonSchema)]
struct UnreadableValue {
    /// The ID of the value, for `sys/sealwrap/discard`.
    id: String,
    /// The path of the mount that the value belongs to. `null` if it belongs to none.
    mount: Option<String>,
    /// The storage path of the value, relative to its mount if it has one. The base64-encoded storage key if the name is damaged too.
    path: String,
    /// The version of the seal key that wraps the value.
    seal_key_version: Option<u32>,
    /// Why the value could not be re-encrypted.
    error: String,
}

#[derive(Serialize, JsonSchema)]
struct BarrierKey {
    /// The term (version) of the key.
    term: u32,
    /// When the key was installed, in RFC 3339 format.
    install_time: Option<String>,
    /// Whether this key encrypts new values.
    active: bool,
}

async fn rewrapping(cx: At<'_>, (): ()) -> Result<Data<Rewrapping>, Failure> {
    let storage = cx.engine.core()?.storage();
    storage.barrier().catch_up().await?;
    let status = rewrap::status(storage).await?;
    let keys = cx.engine.node.key_management().keys().await?;
    let mut seal_keys = physical_keys(cx.engine).await?;
    seal_keys.retain(|key| key.version.is_some() && key.purpose == KeyPurpose::Encryption);
    // A key that took over meanwhile must not be reported with the result of the previous walk.
    let is_complete = status.is_complete && rewrap::status(storage).await? == status;
    let progress = status.progress.unwrap_or_default();
    let unreadable = unreadable_values(cx.engine, &progress).await?;
    let at = |ms: u64| (ms > 0).then(|| time(ms)).flatten();
    let active = keys.barrier.last().map(|(term, _)| *term);
    Ok(Data(Rewrapping {
        entries: Entries {
            failed: progress.failed,
            processed: progress.processed,
            succeeded: progress.succeeded,
        },
        is_running: status.is_running,
        fully_wrapped: is_complete && keys.behind.is_empty() && keys.waits_for.is_none(),
        started: at(progress.began_ms),
        ended: at(progress.ended_ms),
        seal_keys,
        unreadable,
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

async fn unreadable_values(
    sys: &Sys,
    progress: &Progress,
) -> Result<Vec<UnreadableValue>, Failure> {
    let named = rewrap::unreadable::named(sys.core()?.storage(), progress).await?;
    if named.is_empty() {
        return Ok(Vec::new());
    }
    let table = sys.mounts().await?;
    let each = named.into_iter().map(|value| {
        let stored = value.path.unwrap_or_else(|| value.key.clone());
        // The system backend and the token store share a folder, whose paths are not those of their API.
        let mut mounts = table
            .mounts
            .values()
            .filter(|mount| !matches!(mount.kind.as_str(), "system" | "token"));
        let within = mounts.find_map(|mount| {
            let path = stored.strip_prefix(&mount.folder())?.strip_prefix('/')?;
            Some((Some(mount.path.clone()), path.to_owned()))
        });
        let (mount, path) = within.unwrap_or((None, stored));
        UnreadableValue {
            id: value.key,
            mount,
            path,
            seal_key_version: value.seal_key,
            error: value.error,
        }
    });
    Ok(each.collect())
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
