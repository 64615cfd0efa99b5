//! `sys/storage/raft/snapshot-auto`: the schedules of snapshots that the leader takes
//! automatically.
//!
//! In: Vault Enterprise's parameters. Out: schedules and their status, stored behind the barrier.
//! The leader executes the schedules, in `node/server/src/backup/`.
//!
//! Invariants
//! - A schedule holds no credentials: one that writes to a bucket has the ID of a
//!   [`BucketLocation`], which holds them.
//! - A schedule is refused if another one writes the same files.
//! - The status of the last attempt is replicated with the data, so that a new leader continues the
//!   schedule where the previous one stopped.
//!
//! In a request, `own` holds the fields that are not those of the destination.

use std::{
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::{Duration, Instant},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, KeyList, NamePath, Placement, delete, duration, list, read,
    write,
};
use strongroom_responses::recovery::SnapshotScheduleResponse;

use super::{
    backup_series::BackupSeries,
    destination::{Destination, StorageType, WithDestination},
    snapshot_locations::{self, BucketLocation, LOCATION_STORE},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::snapshot_auto::*;
use crate::{
    message::response::to_json_object,
    ports::{Precondition, RequestId},
    state::core::Core,
    storage::{Batch, Layer, Storage, StorageError},
    sys::{Sys, SysContext},
};

const SCHEDULES_FOLDER: &str = "core/snapshot-auto/config";
/// Has an empty value for each schedule that an operator has asked to save a snapshot now.
pub(super) const REQUESTS_FOLDER: &str = "core/snapshot-auto/requested";
pub(super) const STATUS_FOLDER: &str = "core/snapshot-auto/status";
/// Written by every [`mutually_conflicting_batch`], so that concurrent changes conflict.
const CHANGE_MARKER_PATH: &str = "core/snapshot-auto/changes";
/// The maximum length of a schedule's name or file prefix.
const MAX_NAME_BYTES: usize = 128;
const MAX_SCHEDULES: usize = 32;
const MIN_INTERVAL_SECS: u64 = 1;
const MAX_INTERVAL_SECS: u64 = 366 * 24 * 3600;
/// The recorded start of an attempt may be this far ahead of this node's clock, because the clocks
/// of two leaders differ.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;
const STAT_TIMEOUT: Duration = Duration::from_secs(5);
/// The suffix of [`SnapshotScheduleStatus::last_error`] that marks retention as suspended, from a
/// restore until the schedule is written with `delete_earlier_timelines`. Used only at feature
/// level 1, which cannot store `restored_ms`.
pub const RETENTION_SUSPENDED: &str = "no snapshot is deleted after a restore until the schedule \
    is written with delete_earlier_timelines=true";

/// A stored snapshot schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotSchedule {
    /// Seconds between two snapshots.
    pub interval: u64,
    /// The number of snapshots to retain.
    pub retain: u32,
    /// An absolute directory, or the prefix in the bucket, with the slashes that it was written
    /// with. See [`SnapshotSchedule::directory`].
    pub path_prefix: String,
    /// The prefix of the file names.
    pub file_prefix: String,
    /// The maximum total size of the schedule's snapshots, in bytes. 0 means no limit.
    pub local_max_space: u64,
    /// The ID of its [`BucketLocation`]. Empty if it writes to a directory.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub location: String,
    /// Set only for a bucket. It changes with each write of the schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
}

impl SnapshotSchedule {
    /// The directory of a local schedule, without a trailing slash.
    #[must_use]
    pub fn directory(&self) -> &str {
        self.path_prefix.trim_end_matches('/')
    }
}

/// The results of a schedule's attempts. Times are milliseconds since the Unix epoch, and 0 means
/// never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotScheduleStatus {
    /// Start of the last attempt.
    pub last_start_ms: u64,
    /// End of the last attempt.
    pub last_end_ms: u64,
    /// Why the last attempt failed. Empty if it succeeded.
    pub last_error: String,
    /// URL of the last snapshot that was taken.
    pub last_url: String,
    /// Attempts that have failed since one succeeded.
    pub consecutive_errors: u32,
    /// Node that made the last attempt.
    pub node: String,
    /// The timeline on which the schedule was last run or written, as `CLUSTER_ID/RESTORES` or
    /// `CLUSTER_ID/RESTORES/QUORUM_RECOVERIES`, where the last two are counts. Empty at feature
    /// level 1.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub timeline: String,
    /// When the schedule was first run or written after a restore. While this is set, retention
    /// does not delete earlier files, or those whose name has another timeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored_ms: Option<u64>,
}

impl SnapshotScheduleStatus {
    /// When the next attempt is due, milliseconds since the Unix epoch. An attempt that saved no
    /// snapshot is retried sooner.
    #[must_use]
    pub fn next_ms(&self, schedule: &SnapshotSchedule) -> u64 {
        let interval = schedule.interval.saturating_mul(1000);
        let pause = if self.consecutive_errors == 0 || self.has_only_retention_failed() {
            interval
        } else {
            interval.min(self.retry_delay().as_secs().saturating_mul(1000))
        };
        match self.last_start_ms {
            0 => 0,
            start => start.saturating_add(pause),
        }
    }

    /// Like [`SnapshotScheduleStatus::next_ms`], but returns `now_ms` if the last attempt is dated
    /// in the future, which means that the clock was or is wrong.
    #[must_use]
    pub fn due_ms(&self, schedule: &SnapshotSchedule, now_ms: u64) -> u64 {
        let skew = MAX_CLOCK_SKEW_MS.min(schedule.interval.saturating_mul(1000));
        if self.last_start_ms > now_ms.saturating_add(skew) {
            return now_ms;
        }
        self.next_ms(schedule)
    }

    /// The delay before a failed attempt is retried.
    #[must_use]
    pub fn retry_delay(&self) -> Duration {
        Duration::from_secs(15 << self.consecutive_errors.min(8))
    }

    /// The `last_error` of an attempt that saved `last_url`, and then failed to delete older
    /// snapshots.
    #[must_use]
    pub fn retention_error(&self, cause: &str) -> String {
        format!("{} was saved, but {cause}", self.last_url)
    }

    /// Whether `last_error` is a [`SnapshotScheduleStatus::retention_error`].
    #[must_use]
    pub fn has_only_retention_failed(&self) -> bool {
        self.last_error.starts_with(&self.retention_error(""))
    }

    /// See [`RETENTION_SUSPENDED`].
    #[must_use]
    pub fn is_retention_suspended(&self) -> bool {
        self.last_error.ends_with(RETENTION_SUSPENDED)
    }

    /// Whether the status was recorded by a cluster other than the one whose timeline is `current`.
    #[must_use]
    pub fn is_of_other_cluster(&self, current: &str) -> bool {
        !self.timeline.is_empty() && self.timeline.split('/').next() != current.split('/').next()
    }
}

/// Whether this value of [`SnapshotScheduleStatus::timeline`] is from before the cluster's first
/// restore or quorum recovery.
#[must_use]
pub fn is_first_timeline(timeline: &str) -> bool {
    timeline.split_once('/').is_none_or(|(_, rest)| rest == "0")
}

/// Every schedule with its name and status. A schedule that cannot be decoded is skipped.
///
/// # Errors
/// When the state cannot be read.
pub async fn schedules(
    core: &Core,
) -> Result<Vec<(String, SnapshotSchedule, SnapshotScheduleStatus)>, StorageError> {
    Ok(schedules_and_unreadable(core).await?.0)
}

/// Like [`schedules`], and also returns the number of skipped schedules.
///
/// # Errors
/// When the state cannot be read.
pub async fn schedules_and_unreadable(
    core: &Core,
) -> Result<
    (
        Vec<(String, SnapshotSchedule, SnapshotScheduleStatus)>,
        usize,
    ),
    StorageError,
> {
    let storage = core.storage();
    let mut entries = Vec::new();
    let mut unreadable = 0;
    for name in storage.list(SCHEDULES_FOLDER).await? {
        let schedule = load_record(storage, SCHEDULES_FOLDER, &name).await;
        match (schedule, load_record(storage, STATUS_FOLDER, &name).await) {
            (Err(error @ StorageError::Malformed(_)), _)
            | (_, Err(error @ StorageError::Malformed(_))) => {
                tracing::warn!(%error, "skipping an unreadable snapshot schedule");
                unreadable += 1;
            }
            (schedule, status) => {
                if let Some(schedule) = schedule? {
                    entries.push((name, schedule, status?.unwrap_or_default()));
                }
            }
        }
    }
    Ok((entries, unreadable))
}

/// The name of a schedule other than `name` that writes the same files as `schedule` to a directory
/// of this node.
///
/// # Errors
/// When the state cannot be read.
pub async fn directory_user(
    core: &Core,
    name: &str,
    schedule: &SnapshotSchedule,
) -> Result<Option<String>, StorageError> {
    if !schedule.location.is_empty() {
        return Ok(None);
    }
    for (other_name, other, _) in schedules(core).await? {
        if other_name != name
            && other.location.is_empty()
            && other.file_prefix == schedule.file_prefix
            && is_same_directory(&other.path_prefix, &schedule.path_prefix).await
        {
            return Ok(Some(other_name));
        }
    }
    Ok(None)
}

/// Whether two paths are the same directory, including through a symbolic link or a second file
/// system mount. A directory that is missing, or whose `stat` times out, can only be compared by
/// its path.
async fn is_same_directory(left: &str, right: &str) -> bool {
    async fn device_and_inode(path: &str) -> Option<(u64, u64)> {
        let found = tokio::time::timeout(STAT_TIMEOUT, tokio::fs::metadata(path)).await;
        found.ok()?.ok().map(|meta| (meta.dev(), meta.ino()))
    }
    if Path::new(left) == Path::new(right) {
        return true;
    }
    let first = device_and_inode(left).await;
    first.is_some() && first == device_and_inode(right).await
}

/// Records a schedule's status after an attempt. Succeeds only on the leader.
///
/// # Errors
/// See [`StorageError`].
pub async fn record(
    core: &Core,
    name: &str,
    status: &SnapshotScheduleStatus,
    deadline: Instant,
) -> Result<(), StorageError> {
    let json =
        serde_json::to_vec(status).map_err(|_| StorageError::Malformed("snapshot outcome"))?;
    let mut batch = Batch::default();
    batch.put(format!("{STATUS_FOLDER}/{name}"), json, Layer::Barrier);
    let id = RequestId::random();
    core.storage().commit(batch, &id, deadline).await?;
    Ok(())
}

pub(super) async fn load_record<T: serde::de::DeserializeOwned>(
    storage: &Storage,
    folder: &str,
    name: &str,
) -> Result<Option<T>, StorageError> {
    let stored = storage
        .get(&format!("{folder}/{name}"), Layer::Barrier)
        .await?;
    stored
        .map(|entry| entry.to_record("snapshot schedule"))
        .transpose()
}

/// Treats a malformed record as missing, so that a write can replace it.
async fn load_if_readable<T: serde::de::DeserializeOwned>(
    storage: &Storage,
    folder: &str,
    name: &str,
) -> Result<Option<T>, StorageError> {
    match load_record(storage, folder, name).await {
        Err(StorageError::Malformed(_)) => Ok(None),
        loaded => loaded,
    }
}

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        list  ("storage/raft/snapshot-auto/config",        list_schedules,       "Lists the automated snapshot schedules").sudo(),
        read  ("storage/raft/snapshot-auto/config/{name}", read_schedule,        "Reads an automated snapshot schedule").sudo(),
        write ("storage/raft/snapshot-auto/config/{name}", write_schedule,       "Creates or replaces an automated snapshot schedule").runs_on(Placement::Leader).sudo()
            .vault_equivalents("storage/raft/snapshot-", &[(strongroom_kit::Operation::Read, "storage/raft/snapshot")]),
        delete("storage/raft/snapshot-auto/config/{name}", delete_schedule,      "Deletes an automated snapshot schedule").runs_on(Placement::Leader).sudo(),
    ]
}

async fn list_schedules(cx: SysContext<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(cx.engine.core()?.storage().list(SCHEDULES_FOLDER).await?)
}

async fn read_schedule(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<Map<String, Value>>, Failure> {
    let core = cx.engine.core()?;
    let schedule = require_schedule(core, &name).await?;
    let mut data = to_json_object(&SnapshotScheduleResponse {
        interval: Some(schedule.interval),
        retain: schedule.retain,
        path_prefix: schedule.path_prefix.clone(),
        file_prefix: schedule.file_prefix,
        local_max_space: schedule.local_max_space,
        location: schedule.location.clone(),
        storage_type: "local".to_owned(),
        autoload_enabled: false,
    })?;
    if !schedule.location.is_empty() {
        let location = snapshot_locations::get(core, &schedule.location).await?;
        data.extend(location.ok_or(Failure::NotFound)?.destination.redacted());
        // Return the prefix with its original slashes, or Terraform would plan a change each time.
        data.insert("path_prefix".to_owned(), schedule.path_prefix.into());
    }
    Ok(Data(data))
}

pub(super) async fn require_schedule(core: &Core, name: &str) -> Result<SnapshotSchedule, Failure> {
    check_name(name)?;
    load_record(core.storage(), SCHEDULES_FOLDER, name)
        .await?
        .ok_or(Failure::NotFound)
}

async fn write_schedule(
    cx: SysContext<'_>,
    params: WithDestination<WriteSnapshotScheduleRequest>,
) -> Result<(), Failure> {
    let sys = cx.engine;
    let name = params.own.name.clone();
    let core = sys.core()?;
    let storage = core.storage();
    check_name(&name)?;

    let (mut batch, last_change_index) = mutually_conflicting_batch(core).await?;
    let existing_names = storage.list(SCHEDULES_FOLDER).await?;
    if existing_names.len() >= MAX_SCHEDULES && !existing_names.contains(&name) {
        return Err(Failure::BadRequest(format!(
            "cannot create more than {MAX_SCHEDULES} snapshot schedules; delete one first"
        )));
    }

    let deletes_earlier_timelines = params.own.delete_earlier_timelines;
    let (mut schedule, destination) = validate_schedule(params, cx.request.fields)?;
    let is_bucket = destination.storage_type != StorageType::Local;
    Feature::VaultSettings.require_for("storage_type", is_bucket, storage.feature_level())?;
    if !is_bucket && storage.feature_level() < Feature::VerbatimSettings.level() {
        schedule.path_prefix.clone_from(&destination.path_prefix);
    }

    let conflicting_schedule = if is_bucket {
        let location = BucketLocation {
            destination,
            file_prefix: schedule.file_prefix.clone(),
        };
        schedule.location = location.id();
        schedule.revision = last_change_index;
        LOCATION_STORE.put(core, &location, &mut batch).await?;
        schedule_using_location(core, &schedule.location).await?
    } else {
        directory_user(core, &name, &schedule).await?
    };
    if let Some(other) = conflicting_schedule
        && other != name
    {
        return Err(Failure::BadRequest(format!(
            "the schedule {other:?} writes the same files; use another path_prefix or file_prefix"
        )));
    }

    let previous = load_if_readable(storage, STATUS_FOLDER, &name).await?;
    let replaced = load_if_readable(storage, SCHEDULES_FOLDER, &name).await?;
    let mut timeline = String::new();
    if storage.feature_level() >= Feature::VaultSettings.level() {
        timeline = sys.node.snapshots().schedule_timeline().unwrap_or_default();
    }
    let previous: SnapshotScheduleStatus = previous.unwrap_or_default();
    let mut status = status_after_write(previous.clone(), replaced.as_ref(), &schedule, timeline);
    if deletes_earlier_timelines {
        BackupSeries::Schedule(&name).forget_copies(&mut batch);
    } else {
        keep_earlier_timelines(&mut status, &previous, cx.request.now_ms);
    }
    if replaced.is_none() || previous.consecutive_errors > 0 {
        BackupSeries::Schedule(&name).forget_volume(&mut batch);
    }

    let json = serde_json::to_vec(&status).map_err(|error| Failure::Internal(error.to_string()))?;
    batch.put(format!("{STATUS_FOLDER}/{name}"), json, Layer::Barrier);
    let json =
        serde_json::to_vec(&schedule).map_err(|error| Failure::Internal(error.to_string()))?;
    batch.put(format!("{SCHEDULES_FOLDER}/{name}"), json, Layer::Barrier);
    sys.commit_with_response(batch);
    Ok(())
}

/// The status after a write of the schedule. It ends the exemption from retention for files from
/// before a restore, unless [`keep_earlier_timelines`] follows. A schedule for a bucket, or one
/// that is failing or has a new destination, runs again immediately, which tests the new settings.
/// One that writes to the same directory without errors keeps its timing: otherwise a tool that
/// writes the schedule regularly would make new snapshots displace the retained ones.
fn status_after_write(
    previous: SnapshotScheduleStatus,
    replaced: Option<&SnapshotSchedule>,
    schedule: &SnapshotSchedule,
    timeline: String,
) -> SnapshotScheduleStatus {
    let has_same_destination = replaced.is_some_and(|replaced| {
        replaced.location == schedule.location
            && replaced.file_prefix == schedule.file_prefix
            && Path::new(&replaced.path_prefix) == Path::new(&schedule.path_prefix)
    });
    let starts_over = !schedule.location.is_empty()
        || !has_same_destination
        || previous.is_of_other_cluster(&timeline)
        || previous.is_retention_suspended()
        || (previous.consecutive_errors > 0 && !previous.has_only_retention_failed());
    SnapshotScheduleStatus {
        timeline,
        restored_ms: None,
        ..if starts_over {
            SnapshotScheduleStatus::default()
        } else {
            previous
        }
    }
}

/// Keeps the files from before a restore exempt from retention across a write of the schedule.
fn keep_earlier_timelines(
    status: &mut SnapshotScheduleStatus,
    previous: &SnapshotScheduleStatus,
    now_ms: u64,
) {
    if status.timeline.is_empty() {
        if previous.is_retention_suspended() {
            RETENTION_SUSPENDED.clone_into(&mut status.last_error);
        }
    } else if previous.timeline == status.timeline {
        status.restored_ms = previous.restored_ms;
    } else if !is_first_timeline(&status.timeline) {
        // The schedule has not run since the restore, or the restore has removed it.
        status.restored_ms = Some(now_ms);
    }
}

/// Returns a batch that conflicts with every other batch from this function, and the log index of
/// the last one committed. Of two concurrent requests, the second is retried.
pub(super) async fn mutually_conflicting_batch(
    core: &Core,
) -> Result<(Batch, Option<u64>), Failure> {
    let storage = core.storage();
    let marker_key = storage.stored_key(CHANGE_MARKER_PATH)?;
    let last_change_index = storage.mod_index(&marker_key).await?;
    let mut batch = Batch::default();
    batch.check(
        CHANGE_MARKER_PATH,
        last_change_index.map_or(Precondition::Absent, Precondition::ModIndex),
    );
    batch.put(CHANGE_MARKER_PATH, Vec::new(), Layer::Barrier);
    Ok((batch, last_change_index))
}

/// The name of the schedule that writes to a location.
pub(super) async fn schedule_using_location(
    core: &Core,
    location: &str,
) -> Result<Option<String>, StorageError> {
    let storage = core.storage();
    for name in storage.list(SCHEDULES_FOLDER).await? {
        let schedule: Option<SnapshotSchedule> =
            load_record(storage, SCHEDULES_FOLDER, &name).await?;
        if schedule.is_some_and(|schedule| schedule.location == location) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

async fn delete_schedule(cx: SysContext<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    check_name(&name)?;
    let mut batch = Batch::default();
    batch.delete(format!("{SCHEDULES_FOLDER}/{name}"));
    batch.delete(format!("{STATUS_FOLDER}/{name}"));
    batch.delete(format!("{REQUESTS_FOLDER}/{name}"));
    cx.engine.commit_with_response(batch);
    Ok(())
}

pub(super) fn check_name(name: &str) -> Result<(), Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if name.len() > MAX_NAME_BYTES || !name.chars().all(is_allowed) || name.starts_with('.') {
        return Err(Failure::BadRequest(format!(
            "a schedule name must consist of at most {MAX_NAME_BYTES} letters, digits, '-', \
             '_' and '.', and must not start with '.'"
        )));
    }
    Ok(())
}

/// An automated snapshot schedule.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["interval", "path_prefix", "storage_type"]))]
struct WriteSnapshotScheduleRequest {
    /// The name of the schedule.
    name: String,
    /// The time between snapshots, from 1 second to 366 days. Required.
    #[schemars(extend("format" = "duration"))]
    interval: Value,
    /// The number of snapshots to keep. Older ones are deleted. After snapshots were saved early,
    /// as on request, up to twice as many are kept.
    #[schemars(extend("type" = "integer", "default" = 1))]
    retain: Value,
    /// The prefix of the snapshot file names.
    #[schemars(extend("default" = "vault-snapshot"))]
    file_prefix: Option<String>,
    /// The maximum total size of the schedule's snapshots, in bytes, for `local` storage. 0 means
    /// no limit.
    #[schemars(extend("type" = "integer"))]
    local_max_space: Value,
    /// Must be false: loading snapshots automatically is not supported.
    autoload_enabled: bool,
    /// Apply `retain` also to the snapshots from before the last restore, quorum recovery or DR
    /// full copy, and to those shared with a copy of the cluster. By default, they are kept.
    delete_earlier_timelines: bool,
}

fn validate_schedule(
    params: WithDestination<WriteSnapshotScheduleRequest>,
    fields: &Map<String, Value>,
) -> Result<(SnapshotSchedule, Destination), Failure> {
    let destination = params.destination.checked(fields)?;
    let params = params.own;
    if params.autoload_enabled {
        return Err(Failure::bad_request("autoload_enabled is not supported"));
    }

    let interval = duration::from_json(&params.interval)
        .filter(|seconds| (MIN_INTERVAL_SECS..=MAX_INTERVAL_SECS).contains(seconds))
        .ok_or_else(|| Failure::bad_request("interval must be a duration from 1s to 366 days"))?;
    let retain = parse_number(&params.retain, 1)
        .and_then(|retain| u32::try_from(retain).ok())
        .filter(|retain| *retain > 0)
        .ok_or_else(|| Failure::bad_request("retain must be a number of at least 1"))?;
    let local_max_space = parse_number(&params.local_max_space, 0)
        .ok_or_else(|| Failure::bad_request("local_max_space must be a number of bytes"))?;
    let is_bucket = destination.storage_type != StorageType::Local;
    if is_bucket && local_max_space > 0 {
        return Err(Failure::bad_request(
            "local_max_space needs storage_type \"local\"",
        ));
    }

    let file_prefix = params
        .file_prefix
        .unwrap_or_else(|| "vault-snapshot".to_owned());
    if file_prefix.is_empty()
        || file_prefix.len() > MAX_NAME_BYTES
        || file_prefix.starts_with('.')
        || file_prefix.contains('/')
    {
        return Err(Failure::bad_request(
            "file_prefix must be 1 to 128 bytes long, and must not start with '.' or contain '/'",
        ));
    }
    if is_bucket && file_prefix.contains(char::is_control) {
        return Err(Failure::bad_request(
            "file_prefix must not contain control characters",
        ));
    }

    let schedule = SnapshotSchedule {
        interval,
        retain,
        path_prefix: destination.path_prefix_as_sent(fields),
        file_prefix,
        local_max_space,
        location: String::new(),
        revision: None,
    };
    Ok((schedule, destination))
}

/// Parses a JSON number, or a number in a string as the CLI sends it.
pub(super) fn parse_number(value: &Value, default: u64) -> Option<u64> {
    match value {
        Value::Null => Some(default),
        Value::Number(number) => number.as_u64(),
        Value::String(text) => text.trim().parse().ok(),
        Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(params: Value) -> Result<SnapshotSchedule, String> {
        let Value::Object(fields) = params.clone() else {
            panic!("the parameters must be a JSON object");
        };
        let params = WithDestination {
            own: serde_json::from_value(params.clone()).unwrap(),
            destination: serde_json::from_value(params).unwrap(),
        };
        validate_schedule(params, &fields)
            .map(|(schedule, _)| schedule)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn parameters_are_checked() {
        let with = |name: &str, value: Value| {
            let mut params =
                json!({"storage_type": "local", "interval": "1h", "path_prefix": "/var/snaps"});
            params[name] = value;
            check(params)
        };
        let schedule = with("retain", json!("7")).unwrap();
        assert_eq!((schedule.interval, schedule.retain), (3600, 7));
        assert_eq!(schedule.file_prefix, "vault-snapshot");
        for (name, value, want) in [
            ("storage_type", json!("aws-s3"), "aws_s3_bucket must be set"),
            ("storage_type", json!(""), "storage_type must be set"),
            ("interval", json!("soon"), "interval must be"),
            ("interval", json!(0), "interval must be"),
            ("retain", json!(0), "retain must be"),
            ("retain", json!("many"), "retain must be"),
            ("path_prefix", json!("snaps"), "path_prefix must be"),
            ("path_prefix", json!("/a/../b"), "path_prefix must be"),
            ("file_prefix", json!("a/b"), "file_prefix must be"),
            ("file_prefix", json!(""), "file_prefix must be"),
            ("local_max_space", json!(-1), "local_max_space must be"),
            ("aws_s3_bucket", json!("b"), "aws_s3_bucket cannot be"),
            ("autoload_enabled", json!(true), "autoload_enabled is not"),
        ] {
            let error = with(name, value).unwrap_err();
            assert!(error.contains(want), "{name}: {error}");
        }
        for name in ["a/b", "..", ".a", "a b", "a%"] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn a_working_schedule_runs_at_once_only_for_a_new_destination() {
        let schedule =
            check(json!({"storage_type": "local", "interval": "1h", "path_prefix": "/s"})).unwrap();
        for (location, path_prefix, file_prefix, starts_over) in [
            ("", "/s", "vault-snapshot", false),
            ("", "/s/", "vault-snapshot", false),
            ("", "/other", "vault-snapshot", true),
            ("", "/s", "other", true),
            ("bucket", "/s", "vault-snapshot", true),
        ] {
            let replaced = SnapshotSchedule {
                location: location.to_owned(),
                path_prefix: path_prefix.to_owned(),
                file_prefix: file_prefix.to_owned(),
                retain: 9,
                ..schedule.clone()
            };
            let previous = SnapshotScheduleStatus {
                last_start_ms: 1,
                ..SnapshotScheduleStatus::default()
            };
            let status = status_after_write(previous, Some(&replaced), &schedule, String::new());
            assert_eq!(status.next_ms(&schedule) == 0, starts_over, "{replaced:?}");
        }
    }

    #[test]
    fn a_failed_attempt_is_retried_with_backoff_up_to_the_interval() {
        let schedule =
            check(json!({"storage_type": "local", "interval": "1h", "path_prefix": "/s"})).unwrap();
        let after = |errors| {
            let outcome = SnapshotScheduleStatus {
                last_start_ms: 1_000_000,
                consecutive_errors: errors,
                ..SnapshotScheduleStatus::default()
            };
            outcome.next_ms(&schedule) - 1_000_000
        };
        assert_eq!(SnapshotScheduleStatus::default().next_ms(&schedule), 0);
        assert_eq!(
            [after(0), after(1), after(2), after(7), after(99)],
            [3_600_000, 30_000, 60_000, 1_920_000, 3_600_000]
        );
    }
}
