//! `sys/storage/raft/snapshot-load`: loads a snapshot beside the live data. The upload is streamed,
//! as for a restore. `dispatch/loaded_snapshot.rs` serves the requests that read it.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, KeyList, Placement, Response, Seconds, UnsupportedField,
    delete, list, read,
    time::{UnixMillis, rfc3339},
    write,
};
use strongroom_responses::recovery::LoadedSnapshotResponse;
use uuid::Uuid;

use crate::{
    state::{core::Core, loaded_snapshot::LoadedSnapshot},
    sys::{LocalNode, Sys, SysContext},
};

pub(crate) const LOAD_PATH: &str = "storage/raft/snapshot-load";
/// Vault's lifetime of a loaded snapshot.
const MAX_TTL_SECS: u64 = 72 * 3600;
/// How often a task checks whether the snapshot must be unloaded: because it has expired,
/// leadership has changed, or the cluster has become a DR secondary.
const UNLOAD_POLL_INTERVAL: Duration = Duration::from_secs(1);
const UNLOAD_FIELDS: &[UnsupportedField] = &[UnsupportedField::ignored(
    "force",
    "a loaded snapshot can always be unloaded",
)];

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    let endpoints = [
        write (LOAD_PATH,                                  load_snapshot,   "Loads the snapshot in the request body, for reading and recovering single secrets").requires_feature(Feature::LoadedSnapshots).response_schema::<LoadedSnapshotResponse>()
            .vault_equivalents("storage/raft/snapshot-", &[(Write, "storage/raft/snapshot")]),
        list  (LOAD_PATH,                                  list_snapshots,  "Lists the ID of the loaded snapshot"),
        read  ("storage/raft/snapshot-load/{snapshot_id}", read_snapshot,   "Reads the status of a loaded snapshot"),
        delete("storage/raft/snapshot-load/{snapshot_id}", unload_snapshot, "Unloads a snapshot").unsupported(UNLOAD_FIELDS),
    ];
    endpoints.map(|endpoint| endpoint.runs_on(Placement::Leader)).into()
}

/// The query parameters for loading a snapshot.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct LoadSnapshotRequest {
    /// Query parameter: how long the snapshot stays loaded. Defaults to 72 hours, which is also the
    /// maximum.
    ttl: Option<Seconds>,
}

/// Selects a loaded snapshot.
#[derive(Deserialize, JsonSchema)]
struct LoadedSnapshotPath {
    /// The ID that loading the snapshot returned.
    snapshot_id: String,
}

fn describe_snapshot(core: &Core, snapshot: &LoadedSnapshot) -> LoadedSnapshotResponse {
    LoadedSnapshotResponse {
        snapshot_id: snapshot.id.to_string(),
        status: "ready".to_owned(),
        cluster_id: core.cluster().id.clone(),
        created_at: rfc3339(snapshot.loaded_at.0),
        expires_at: rfc3339(snapshot.expires_at.0),
        snapshot_index: snapshot.opened.index,
        snapshot_time: snapshot.opened.time.clone(),
    }
}

async fn load_snapshot(
    cx: SysContext<'_>,
    params: LoadSnapshotRequest,
) -> Result<Response, Failure> {
    let ttl_secs = match params.ttl {
        None | Some(Seconds(0)) => MAX_TTL_SECS,
        Some(Seconds(seconds @ ..=MAX_TTL_SECS)) => seconds,
        Some(_) => return Err(Failure::bad_request("ttl must not exceed 72h")),
    };
    let upload = cx.engine.upload.as_ref();
    let upload = upload.ok_or_else(Failure::unsupported_path)?;
    let node = &cx.engine.node;
    let core = cx.engine.core()?;
    let storage = core.storage();
    let term = storage.leading_term().ok_or(Failure::NoLeader)?;

    let permit = core.loaded_snapshot().begin_load(storage, node.now_ms())?;
    let opened = node.snapshots().open_snapshot(upload.take()).await?;
    let limits = core.mounts().limits();
    let now = UnixMillis(node.now_ms());
    let ttl = Duration::from_secs(ttl_secs);
    let snapshot = LoadedSnapshot::new(opened, storage, limits, term, now, ttl);
    let snapshot = permit.finish(snapshot.await?, storage, node.now_ms())?;
    tokio::spawn(unload_when_due(
        Arc::downgrade(node),
        Arc::downgrade(core),
        snapshot.id,
    ));

    let mut response = Response::from_data(&describe_snapshot(core, &snapshot))?;
    response.warnings.clone_from(&snapshot.opened.warnings);
    Ok(response)
}

/// Frees the snapshot's in-memory keyring and its disk space once it may no longer be used. Holds
/// no strong reference while it waits, so that sealing the node drops the snapshot with the core.
async fn unload_when_due(node: Weak<dyn LocalNode>, core: Weak<Core>, id: Uuid) {
    let is_loaded = || {
        let node = node.upgrade()?;
        let core = core.upgrade()?;
        let slot = core.loaded_snapshot();
        slot.get(id, core.storage(), node.now_ms()).map(drop)
    };
    while is_loaded().is_some() {
        tokio::time::sleep(UNLOAD_POLL_INTERVAL).await;
    }
}

async fn list_snapshots(cx: SysContext<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    let core = cx.engine.core()?;
    let snapshot = core
        .loaded_snapshot()
        .current(core.storage(), cx.request.now_ms);
    KeyList::or_not_found(Vec::from_iter(
        snapshot.map(|snapshot| snapshot.id.to_string()),
    ))
}

async fn read_snapshot(
    cx: SysContext<'_>,
    path: LoadedSnapshotPath,
) -> Result<Data<LoadedSnapshotResponse>, Failure> {
    let core = cx.engine.core()?;
    let id = path.snapshot_id.parse().map_err(|_| Failure::NotFound)?;
    let snapshot = core
        .loaded_snapshot()
        .get(id, core.storage(), cx.request.now_ms);
    let snapshot = snapshot.ok_or(Failure::NotFound)?;
    Ok(Data(describe_snapshot(core, &snapshot)))
}

async fn unload_snapshot(cx: SysContext<'_>, path: LoadedSnapshotPath) -> Result<(), Failure> {
    let Ok(id) = path.snapshot_id.parse() else {
        return Err(Failure::bad_request("the snapshot ID must be a UUID"));
    };
    let slot = cx.engine.core()?.loaded_snapshot();
    slot.unload(id, "a client has requested it");
    Ok(())
}
