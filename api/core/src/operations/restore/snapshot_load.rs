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

use super::secret_search::SearchedSecret;
use crate::{
    state::{core::Core, loaded_snapshot::LoadedSnapshot, secret_searches::IDLE_TIMEOUT},
    sys::{LocalNode, Sys, SysContext, snapshot_paths::LOAD_PATH},
};

/// Vault's lifetime of a loaded snapshot.
const MAX_TTL_SECS: u64 = 72 * 3600;
/// How often a task checks whether the snapshot must be unloaded: because it has expired,
/// leadership has changed, or the cluster has become a DR secondary.
const UNLOAD_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for a search. Clients and load balancers commonly allow a minute.
const SEARCH_POLL_TIMEOUT: Duration = Duration::from_secs(20);
const UNLOAD_FIELDS: &[UnsupportedField] = &[UnsupportedField::ignored(
    "force",
    "a loaded snapshot can always be unloaded",
)];

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    let endpoints = [
        write (LOAD_PATH,                                  load_snapshot,   "Loads the snapshot in the request body, for reading and recovering single secrets, or searches the backups for a secret").requires_feature(Feature::LoadedSnapshots).response_schema::<LoadedSnapshotResponse>()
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
    /// Query parameter: the path of a KV secret, including its namespace. The leader loads the last
    /// state of its backups that has the secret, for two minutes and only for recovering it.
    search: Option<String>,
    /// Query parameter: the path that the secret will be recovered to, if it differs from `search`.
    target: Option<String>,
    /// Query parameter: the version to search for, in KV version 2.
    version: Option<u64>,
    /// Query parameter: ignore the states after this time, in milliseconds since the Unix epoch.
    until: Option<u64>,
    /// Query parameter: search the backup chain in the request body instead.
    uploaded: bool,
    /// Query parameter: continue to wait for the search that returned this `snapshot_id` with the
    /// status `loading`.
    resume: Option<String>,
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
    if let Some(path) = &params.search {
        return Box::pin(search_backups(cx, path, &params)).await;
    }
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

/// Starts or resumes a search for the secret at `path`.
async fn search_backups(
    cx: SysContext<'_>,
    path: &str,
    params: &LoadSnapshotRequest,
) -> Result<Response, Failure> {
    let core = cx.engine.core()?;
    let node = &cx.engine.node;
    let searches = core.secret_searches();
    let target = params.target.as_deref().unwrap_or(path);
    let secret = SearchedSecret::authorize(cx, path, target, params.version).await?;

    let id = if let Some(id) = &params.resume {
        id.parse()
            .map_err(|_| Failure::bad_request("resume must be a UUID"))?
    } else {
        let term = core.storage().leading_term().ok_or(Failure::NoLeader)?;
        let upload = cx.engine.upload.as_ref();
        let upload = upload.ok_or_else(Failure::unsupported_path)?;
        let chain = params.uploaded.then(|| upload.take());
        let states = node.snapshots().backup_states(chain, params.until).await?;
        let id = searches.start(path.to_owned(), term, secret.find(states, term))?;
        tokio::spawn(unload_when_due(
            Arc::downgrade(node),
            Arc::downgrade(core),
            id,
        ));
        id
    };

    let search = searches.get(id, core.storage());
    let search = search.filter(|search| search.path == path).ok_or_else(|| {
        Failure::bad_request("the search has expired, or the leader has changed; load it again")
    })?;
    let found = search.poll(SEARCH_POLL_TIMEOUT).await;
    let Some(snapshot) = found.inspect_err(|_| searches.remove(id))? else {
        return Response::from_data(&LoadedSnapshotResponse {
            snapshot_id: id.to_string(),
            status: "loading".to_owned(),
            ..LoadedSnapshotResponse::default()
        });
    };
    let mut response = Response::from_data(&LoadedSnapshotResponse {
        snapshot_id: id.to_string(),
        expires_at: rfc3339((UnixMillis(cx.request.now_ms) + IDLE_TIMEOUT).0),
        ..describe_snapshot(core, &snapshot)
    })?;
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
        let snapshot = slot.get(id, core.storage(), node.now_ms()).map(drop);
        snapshot.or_else(|| core.secret_searches().get(id, core.storage()).map(drop))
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
    let core = cx.engine.core()?;
    core.secret_searches().remove(id);
    core.loaded_snapshot()
        .unload(id, "a client has requested it");
    Ok(())
}
