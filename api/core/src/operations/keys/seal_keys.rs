//! `sys/sealwrap/keys`: which physical seal keys (key objects in an HSM or another seal) may be
//! destroyed. `sys/sealwrap/discard`: deletes a value that no node can read, for example because
//! its key was destroyed too early. `sys/sealwrap/discard-backups`: deletes the backups that need
//! a retired key.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, Placement, read, write};

use crate::{
    state::{
        rewrap,
        seal_keys::{DiscardedBackups, PhysicalKeyState, PhysicalKeyStatus, ReasonCode},
    },
    sys::{Sys, SysContext},
};

const MANUAL_SNAPSHOTS_NOTE: &str = "The server cannot examine snapshots that were saved \
    manually or copied elsewhere. `strongroom operator raft snapshot inspect` lists the keys that \
    one needs.";

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Read, Write};
    vec![
        read("sealwrap/keys",     list_seal_keys,     "Lists the physical seal keys, and whether each may be destroyed").sudo()
            .vault_equivalents("seal", &[(Read, "sealwrap/rewrap")]),
        write("sealwrap/discard", discard_unreadable, "Permanently deletes one stored value that the last rewrap could not read").runs_on(Placement::Leader).sudo()
            .vault_equivalents("sealwrap/", &[(Write, "sealwrap/rewrap")]),
        write("sealwrap/discard-backups", discard_backups, "Permanently deletes the backup chains and scheduled snapshots that need a retired seal key, once newer ones exist").runs_on(Placement::Leader).sudo()
            .vault_equivalents("sealwrap/", &[(Write, "sealwrap/rewrap"), (Write, "storage/raft/snapshot-auto/config/+")]),
    ]
}

#[derive(Serialize, JsonSchema)]
struct SealKeysResponse {
    /// One entry for each physical key, oldest first.
    keys: Vec<PhysicalKeyStatus>,
    /// A reminder of the snapshots that `may_destroy` does not account for.
    note: &'static str,
}

async fn list_seal_keys(cx: SysContext<'_>, (): ()) -> Result<Data<SealKeysResponse>, Failure> {
    Ok(Data(SealKeysResponse {
        keys: physical_keys(cx.engine).await?,
        note: MANUAL_SNAPSHOTS_NOTE,
    }))
}

#[derive(Deserialize, JsonSchema)]
struct DiscardUnreadableRequest {
    /// The `id` of an entry of `unreadable` in `sys/sealwrap/rewrap`.
    id: String,
}

async fn discard_unreadable(
    cx: SysContext<'_>,
    params: DiscardUnreadableRequest,
) -> Result<(), Failure> {
    let storage = cx.engine.core()?.storage();
    let progress = rewrap::status(storage).await?.progress.unwrap_or_default();
    let unreadable = rewrap::unreadable::list_recorded(storage, &progress).await?;
    let unknown = || {
        Failure::bad_request(
            "no unreadable value has this id; read sys/sealwrap/rewrap again when it is not \
             running",
        )
    };
    let value = unreadable.iter().find(|value| value.key == params.id);
    let value = value.ok_or_else(unknown)?;
    let batch = value.to_delete_batch(storage).await?.ok_or_else(unknown)?;
    let sys = cx.engine;
    let key = value.stored_key()?;
    sys.node
        .key_management()
        .confirm_unreadable(&key, sys.deadline)
        .await?;
    sys.commit_with_response(batch);
    Ok(())
}

#[derive(Deserialize, JsonSchema)]
struct DiscardBackupsRequest {
    /// The `label` of a retired key in `sys/sealwrap/keys`.
    label: String,
    /// The key's `id`, if several keys have the label.
    id: Option<String>,
}

async fn discard_backups(
    cx: SysContext<'_>,
    params: DiscardBackupsRequest,
) -> Result<Data<DiscardedBackups>, Failure> {
    let statuses = physical_keys(cx.engine).await?;
    let mut keys: Vec<_> = statuses.into_iter().map(|status| status.key).collect();
    let id = params.id.as_deref();
    keys.retain(|key| {
        key.label == params.label && id.is_none_or(|id| key.id.eq_ignore_ascii_case(id))
    });
    if keys.is_empty() {
        return Err(Failure::bad_request(
            "the cluster has no seal key with this label and id; sys/sealwrap/keys lists them",
        ));
    }
    if keys
        .iter()
        .any(|key| key.state != PhysicalKeyState::DecryptOnly)
    {
        return Err(Failure::bad_request(
            "the key is not retired; rotate it first, or give the id of a retired key that has \
             the same label",
        ));
    }

    // With any other reason, the cluster is not known to work without the key, so the old backups
    // may be the only way back.
    let harmless = [
        ReasonCode::Snapshot,
        ReasonCode::SnapshotUnknown,
        ReasonCode::StillConfigured,
        ReasonCode::RecoveryKey,
    ];
    for key in &keys {
        let mut reasons = key.reasons.iter();
        if let Some(reason) = reasons.find(|reason| !harmless.contains(&reason.code)) {
            let mut response = DiscardedBackups::default();
            response.waits_for = format!("the cluster may still need the key: {}", reason.message);
            return Ok(Data(response));
        }
    }
    let node = cx.engine.node.snapshots();
    Ok(Data(node.discard_backups(&keys).await?))
}

/// Lists the physical seal keys. It reads how many values each key wraps before it asks the members
/// which keys their snapshots need. A snapshot that starts in between then needs only keys that the
/// counted values need too.
pub(super) async fn physical_keys(sys: &Sys) -> Result<Vec<PhysicalKeyStatus>, Failure> {
    let storage = sys.core()?.storage();
    // Wait for a read index and load the newest keyring, even if the client accepts stale reads.
    storage.linearize(sys.deadline).await?;
    storage.barrier().catch_up().await?;
    let counts = rewrap::value_counts(storage).await?;
    Ok(sys
        .node
        .key_management()
        .physical_key_statuses(&counts, sys.deadline)
        .await?)
}
