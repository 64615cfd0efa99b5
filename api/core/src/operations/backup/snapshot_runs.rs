//! The runs of a snapshot schedule: the request for one now, and the status of the last one.
//!
//! Invariants
//! - A request is cleared only after an attempt that began later has recorded its outcome.
//! - The status is healthy only if the leader has checked the snapshot for this response.

use std::time::Instant;

use serde_json::{Map, Value};
use strongroom_kit::{Data, Endpoint, Failure, NamePath, Placement, read, write};
use strongroom_responses::recovery::SnapshotScheduleStatusResponse;

use super::snapshot_auto::{
    REQUESTS_FOLDER, STATUS_FOLDER, SnapshotScheduleStatus, load_record, require_schedule,
};
pub use crate::sys::node::ScheduleHealth;
use crate::{
    message::response::to_json_object,
    operations::restore::plan as restore_plan,
    ports::{Precondition, RequestId},
    state::{core::Core, token::format_timestamp},
    storage::{Batch, Layer, StorageError},
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Read, Write};
    vec![
        write("storage/raft/snapshot-auto/run/{name}",    request_run, "Makes a schedule save a snapshot now").runs_on(Placement::Leader).sudo()
            .vault_equivalents("storage/raft/snapshot-", &[(Write, "storage/raft/snapshot-auto/config/+"), (Read, "storage/raft/snapshot")]),
        read ("storage/raft/snapshot-auto/status/{name}", read_status, "Checks a schedule's last snapshot, and returns the result and the time of the next one").runs_on(Placement::Leader),
    ]
}

/// The log index of the schedule's open request for a snapshot.
///
/// # Errors
/// When the state cannot be read.
pub async fn requested_at(core: &Core, name: &str) -> Result<Option<u64>, StorageError> {
    let storage = core.storage();
    let key = storage.stored_key(&format!("{REQUESTS_FOLDER}/{name}"))?;
    storage.mod_index(&key).await
}

/// Clears the request that was made at the log index `index`.
///
/// # Errors
/// Also fails if there is a later request, which then stays open.
pub async fn clear_request(
    core: &Core,
    name: &str,
    index: u64,
    deadline: Instant,
) -> Result<(), StorageError> {
    let path = format!("{REQUESTS_FOLDER}/{name}");
    let mut batch = Batch::default();
    batch.check(path.clone(), Precondition::ModIndex(index));
    batch.delete(path);
    let id = RequestId::random();
    core.storage().commit(batch, &id, deadline).await?;
    Ok(())
}

async fn request_run(cx: SysContext<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    let core = cx.engine.core()?;
    match require_schedule(core, &name).await {
        Err(Failure::NotFound) => {
            return Err(Failure::bad_request("no snapshot schedule has this name"));
        }
        found => found?,
    };
    if restore_plan::is_paused(core).await? {
        return Err(Failure::bad_request(
            "a paused cluster writes no backups; activate it with `operator import -activate` first",
        ));
    }
    let mut batch = Batch::default();
    batch.put(
        format!("{REQUESTS_FOLDER}/{name}"),
        Vec::new(),
        Layer::Barrier,
    );
    cx.engine.commit_with_response(batch);
    Ok(())
}

async fn read_status(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<Map<String, Value>>, Failure> {
    let core = cx.engine.core()?;
    let node = cx.engine.node.snapshots();
    let schedule = require_schedule(core, &name).await?;
    let is_paused = restore_plan::is_paused(core).await?;
    // Read before the status, so that the outcome of a cleared request is in it.
    let is_requested = requested_at(core, &name).await?.is_some();
    let status: SnapshotScheduleStatus = load_record(core.storage(), STATUS_FOLDER, &name)
        .await?
        .unwrap_or_default();
    let timeline = node.schedule_timeline().unwrap_or_default();
    let is_restored = status.restored_ms.is_some()
        || status.is_retention_suspended()
        || (!status.timeline.is_empty() && status.timeline != timeline);

    let mut response = SnapshotScheduleStatusResponse {
        healthy: Some(false),
        waits_for: String::new(),
        paused: is_paused,
        keeps_earlier_timelines: is_restored,
        next_snapshot_start: format_timestamp(status.due_ms(&schedule, cx.request.now_ms)),
        consecutive_errors: status.consecutive_errors,
        last_snapshot_start: format_timestamp(status.last_start_ms),
        last_snapshot_end: format_timestamp(status.last_end_ms),
        last_snapshot_error: status.last_error,
        last_snapshot_url: status.last_url,
        last_snapshot_node: status.node,
    };
    if !is_paused && response.consecutive_errors == 0 {
        let health = node.schedule_health(&name, &response.last_snapshot_url);
        let health = health.await;
        add_health(&mut response, health);
    }
    if is_requested {
        "the requested snapshot is being saved".clone_into(&mut response.waits_for);
    }
    Ok(Data(to_json_object(&response)?))
}

/// An unusable snapshot counts as an error, because Vault's clients know only those fields.
fn add_health(response: &mut SnapshotScheduleStatusResponse, health: ScheduleHealth) {
    match health {
        ScheduleHealth::Healthy => response.healthy = Some(true),
        ScheduleHealth::Pending(reason) => response.waits_for = reason,
        ScheduleHealth::Lost(reason) => {
            response.waits_for = format!("{reason}, so the leader saves another");
            response.consecutive_errors = 1;
            response.last_snapshot_error = reason;
        }
        ScheduleHealth::Unreadable(reason) => {
            response.consecutive_errors = 1;
            response.last_snapshot_error = reason;
        }
    }
}
