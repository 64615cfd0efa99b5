//! `sys/rotate` and `sys/sealwrap/rewrap`: rotates the barrier key, the seal key and the cluster
//! CA, and reports and rewraps the values that older keys still protect.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use strongroom_kit::{
    Data, Endpoint, Failure, IntoResponse, PartialUpdate, Response, UntypedParams, delete,
    duration, read, write,
};
use strongroom_responses::keys::{
    BarrierKeyInfo, RewrapEntryCounts, RewrapStatusResponse, UnreadableValue,
};

use super::seal_keys::physical_keys;
use crate::{
    operations::restore::plan as restore_plan,
    ports::SealKeyChange,
    state::{
        rewrap::{self, RewrapProgress},
        rotation::RotationConfig,
        seal_keys::{KeyPurpose, PhysicalKeyState, PhysicalKeyStatus},
        token::format_timestamp,
    },
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Read, Write};
    use strongroom_kit::Placement::Leader;
    vec![
        write("rotate",                rotate_barrier_key,     "Rotates the barrier encryption key; data encrypted with older keys remains readable").runs_on(Leader).sudo(),
        write("rotate/keyring",        rotate_barrier_key,     "Rotates the barrier encryption key (alias of `rotate`)").runs_on(Leader).sudo()
            .vault_equivalents("rotate/", &[(Write, "rotate")]),
        read ("rotate/config",         read_rotation_config,   "Reads the automatic rotation settings of the barrier key"),
        write("rotate/config",         update_rotation_config, "Updates the automatic rotation settings of the barrier key"),
        read ("rotate/keyring/config", read_rotation_config,   "Reads the automatic rotation settings of the barrier key (alias of `rotate/config`)")
            .vault_equivalents("rotate/", &[(Read, "rotate/config")]),
        write("rotate/keyring/config", update_rotation_config, "Updates the automatic rotation settings of the barrier key (alias of `rotate/config`)")
            .vault_equivalents("rotate/", &[(Write, "rotate/config")]),
        write("rotate/seal",           rotate_seal_key,        "Rotates the seal key in the HSM; older keys remain in use for decryption").runs_on(Leader).sudo()
            .vault_equivalents("rotate/", &[(Write, "rotate")]),
        delete("rotate/seal",          cancel_seal_key_change, "Cancels a seal key change whose new key is not active yet").runs_on(Leader).sudo()
            .vault_equivalents("rotate/", &[(Write, "rotate")]),
        write("rotate/seal/revert",    revert_seal_key,        "Starts a change back to the retired seal key that every node is configured for").runs_on(Leader).sudo()
            .vault_equivalents("rotate/", &[(Write, "rotate")]),
        write("rotate/cluster-ca",     rotate_cluster_ca,      "Rotates the CA that authenticates nodes to each other").runs_on(Leader).sudo()
            .vault_equivalents("rotate/c", &[(Write, "rotate")]),
        read ("sealwrap/rewrap",       read_rewrap_status,     "Returns the progress of the rewrap and the status of the seal and barrier keys").runs_on(Leader).sudo(),
        write("sealwrap/rewrap",       start_rewrap,           "Starts a rewrap, which re-encrypts all values that are protected by older keys").runs_on(Leader).sudo(),
    ]
}

async fn rotate_barrier_key(cx: SysContext<'_>, _: UntypedParams) -> Result<(), Failure> {
    let sys = cx.engine;
    sys.node
        .key_management()
        .rotate_barrier_key(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed_outside_command();
    Ok(())
}

#[derive(Serialize, JsonSchema)]
struct KeyRotationConfigResponse {
    /// Whether the barrier key is rotated automatically.
    enabled: bool,
    /// The key age that triggers a rotation, as a duration string. 0 disables rotation by age.
    interval: Value,
    /// The number of encryptions that triggers a rotation.
    max_operations: u64,
    /// How long a replaced key is kept, as a duration string. It is deleted after that time, once
    /// no stored value needs it.
    retire_after: Value,
}

async fn read_rotation_config(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<KeyRotationConfigResponse>, Failure> {
    let config: RotationConfig = cx.store.get("").await?.unwrap_or_default();
    // Like Vault, return 0 as a number and any other duration as a string.
    let format_duration = |seconds: u64| match seconds {
        0 => json!(0),
        seconds => duration::format_go(Duration::from_secs(seconds)).into(),
    };
    Ok(Data(KeyRotationConfigResponse {
        enabled: config.enabled,
        interval: format_duration(config.interval.0),
        max_operations: config.max_operations,
        retire_after: format_duration(config.retire_after.0),
    }))
}

async fn update_rotation_config(
    cx: SysContext<'_>,
    change: PartialUpdate<RotationConfig>,
) -> Result<(), Failure> {
    let config = change.apply_to(cx.store.get("").await?)?;
    config.validate()?;
    cx.store.put("", &config)
}

async fn rotate_cluster_ca(cx: SysContext<'_>, _: UntypedParams) -> Result<(), Failure> {
    let sys = cx.engine;
    sys.node
        .key_management()
        .rotate_cluster_ca(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed_outside_command();
    Ok(())
}

async fn rotate_seal_key(cx: SysContext<'_>, _: UntypedParams) -> Result<Response, Failure> {
    let sys = cx.engine;
    // The rotation is refused only after a paused restore. An import that is not activated shares
    // no seal key with its source, so it may rotate that key.
    if restore_plan::is_paused(sys.core()?).await? {
        return Err(Failure::bad_request(
            "the cluster was restored into the paused state and may share its seals with the \
             original, so the seal key is not rotated; run `strongroom operator import -activate` \
             after stopping the original",
        ));
    }
    let not_active_reason = sys
        .node
        .key_management()
        .rotate_seal_key(&sys.request_id, sys.deadline)
        .await?;
    sys.mark_changed_outside_command();

    let key_warnings = sys.node.key_management().new_seal_key_warnings();
    // Without `active`, a warning means that the key is not active yet.
    let mut response = if key_warnings.is_empty() {
        Response::default()
    } else {
        Response::from_data(&json!({ "active": not_active_reason.is_none() }))?
    };
    response.warnings = not_active_reason.into_iter().chain(key_warnings).collect();
    Ok(response)
}

async fn revert_seal_key(cx: SysContext<'_>, _: UntypedParams) -> Result<(), Failure> {
    cx.engine.node.key_management().revert_seal_key().await?;
    cx.engine.mark_changed_outside_command();
    Ok(())
}

async fn cancel_seal_key_change(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    let warnings = cx
        .engine
        .node
        .key_management()
        .cancel_seal_key_change()
        .await?;
    cx.engine.mark_changed_outside_command();
    Ok(Response {
        warnings,
        ..Response::default()
    })
}

/// The status, with the warnings about the newest seal key. A migration has no other response that
/// could carry them.
struct RewrapStatusWithWarnings(RewrapStatusResponse, Vec<String>);

impl IntoResponse for RewrapStatusWithWarnings {
    type Body = RewrapStatusResponse;

    fn answer(self) -> Result<Response, Failure> {
        let mut response = Response::from_data(&self.0)?;
        response.warnings = self.1;
        Ok(response)
    }
}

async fn read_rewrap_status(
    cx: SysContext<'_>,
    (): (),
) -> Result<RewrapStatusWithWarnings, Failure> {
    let storage = cx.engine.core()?.storage();
    // Load the newest keyring, which may just have changed.
    storage.barrier().catch_up().await?;
    let status = rewrap::status(storage).await?;
    let (keys, change) = cx.engine.node.key_management().keys_and_change().await?;
    let mut seal_keys = physical_keys(cx.engine).await?;
    seal_keys.retain(|key| key.version.is_some() && key.purpose == KeyPurpose::Encryption);

    // Read the status again: if a new key has become active meanwhile, the previous rewrap must not
    // count as the end of the work.
    let is_current = rewrap::status(storage).await? == status;
    let is_complete = status.is_complete && is_current;
    let progress = status.progress.unwrap_or_default();
    let unreadable = unreadable_values(cx.engine, &progress).await?;

    let mut warnings = cx.engine.node.key_management().new_seal_key_warnings();
    let is_retired = |key: &PhysicalKeyStatus| key.state == PhysicalKeyState::DecryptOnly;
    if seal_keys.iter().any(is_retired) {
        warnings.extend(left_members_warning(cx.engine));
    }

    let active = keys.barrier.last().map(|(term, _)| *term);
    let configuration = cx.engine.node.diagnostics().configuration();
    let response = RewrapStatusResponse {
        entries: RewrapEntryCounts {
            failed: progress.failed,
            processed: progress.processed,
            succeeded: progress.succeeded,
        },
        // Vault's procedure destroys the old key as soon as this is false.
        is_running: status.is_running || !is_current || change == SealKeyChange::Pending,
        hsm_generate_key: configuration
            .get("hsm_generate_key")
            .and_then(serde_json::Value::as_bool),
        fully_wrapped: is_complete && keys.behind.is_empty() && keys.waits_for.is_none(),
        started: format_timestamp(progress.began_ms),
        ended: format_timestamp(progress.ended_ms),
        seal_keys,
        unreadable,
        barrier_keys: keys
            .barrier
            .iter()
            .map(|(term, installed)| BarrierKeyInfo {
                term: *term,
                install_time: format_timestamp(*installed),
                active: Some(*term) == active,
            })
            .collect(),
        nodes_behind: keys.behind,
        waits_for: keys.waits_for,
        break_glass_used: keys.break_glass_used_ms.and_then(format_timestamp),
    };
    Ok(RewrapStatusWithWarnings(response, warnings))
}

/// A change of keys does not wait for members that have left, because most never return.
fn left_members_warning(sys: &Sys) -> Option<String> {
    let cluster = sys.node.cluster();
    let names = cluster.all_members().0.into_iter().map(|it| it.name);
    let left: Vec<_> = names.filter(|name| cluster.has_left(name)).collect();
    (!left.is_empty()).then(|| {
        format!(
            "these nodes have left, and may need the old seal key to start again: {}; start them \
             before you destroy it, or remove each with `strongroom operator raft remove-peer NAME`",
            left.join(", ")
        )
    })
}

async fn unreadable_values(
    sys: &Sys,
    progress: &RewrapProgress,
) -> Result<Vec<UnreadableValue>, Failure> {
    let unreadable = rewrap::unreadable::list_recorded(sys.core()?.storage(), progress).await?;
    if unreadable.is_empty() {
        return Ok(Vec::new());
    }

    let table = sys.mounts().await?;
    let values = unreadable.into_iter().map(|value| {
        let storage_path = value.path.unwrap_or_else(|| value.key.clone());
        // The `sys/` and `auth/token/` mounts share a storage folder, whose paths are not those of
        // their API, so their values are listed without a mount.
        let mut mounts = table
            .mounts
            .values()
            .filter(|mount| !matches!(mount.kind.as_str(), "system" | "token"));
        let in_mount = mounts.find_map(|mount| {
            let path = storage_path
                .strip_prefix(&mount.folder())?
                .strip_prefix('/')?;
            Some((Some(mount.path.clone()), path.to_owned()))
        });
        let (mount, path) = in_mount.unwrap_or((None, storage_path));
        UnreadableValue {
            id: value.key,
            mount,
            path,
            seal_key_version: value.seal_key,
            error: value.error,
        }
    });
    Ok(values.collect())
}

/// Responds with 204 if it started a rewrap, and with 200 if one was already running.
async fn start_rewrap(cx: SysContext<'_>, _: UntypedParams) -> Result<Response, Failure> {
    let storage = cx.engine.core()?.storage();
    let (keys, change) = cx.engine.node.key_management().keys_and_change().await?;
    let mut response = Response::default();
    match rewrap::begin(storage, cx.request.now_ms).await? {
        Some(batch) => cx.engine.commit_with_response(batch),
        None => response.status = Some(200),
    }
    if let (SealKeyChange::Pending, Some(reason)) = (change, keys.waits_for) {
        let warning = format!("keep the old key, because a change of keys is waiting: {reason}");
        response = response.with_header_warning(&warning);
    }
    Ok(response)
}
