//! `sys/storage/raft/snapshot-auto`: schedules of snapshots that the leader takes by itself.
//!
//! In: parameters as Vault's Enterprise edition takes them. Out: schedules and their outcomes, kept behind the barrier;
//! the node carries them out.
//!
//! Invariants
//! - A schedule holds no credentials: one that writes to a bucket names its location, which no other schedule uses.
//! - What came of the last attempt is kept with the data, so that a new leader goes on where the last one was.

use std::time::Instant;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, Keys, Name, Where, delete as removal, duration,
    list as listing, read as reading, write as writing,
};

use super::{
    destination::{Destination, StorageType, WithDestination},
    snapshot_locations::{self, BucketLocation},
};
use crate::{
    message::response::object,
    ports::{Expect, RequestId},
    state::core::Core,
    storage::{Batch, Layer, Storage, StorageError},
    sys::{At, Sys},
};

const CONFIGS: &str = "core/snapshot-auto/config";
const OUTCOMES: &str = "core/snapshot-auto/status";
/// Written with every new schedule.
const CHANGES: &str = "core/snapshot-auto/changes";
/// Longest name of a schedule, bytes.
const MAX_NAME: usize = 128;
/// Schedules there may be.
const MAX_SCHEDULES: usize = 32;
/// Seconds.
const SHORTEST_INTERVAL: u64 = 1;
const LONGEST_INTERVAL: u64 = 366 * 24 * 3600;

/// One schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Seconds between two snapshots.
    pub interval: u64,
    /// Snapshots that are kept.
    pub retain: u32,
    /// Directory, absolute; or the prefix in the bucket, as it was given.
    pub path_prefix: String,
    /// What the files' names start with.
    pub file_prefix: String,
    /// Bytes that all snapshots of the schedule may take together; 0: no limit.
    pub local_max_space: u64,
    /// The ID of its [`BucketLocation`]; empty: it writes to a directory.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub location: String,
    /// For a bucket: differs after each write of the schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
}

/// What came of the attempts of a schedule so far. Times are milliseconds since the Unix epoch; 0: never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// Start of the last attempt.
    pub last_start_ms: u64,
    /// Its end.
    pub last_end_ms: u64,
    /// Why it failed; empty: it did not.
    pub last_error: String,
    /// URL of the last snapshot that was taken.
    pub last_url: String,
    /// Attempts that have failed since one succeeded.
    pub consecutive_errors: u32,
    /// Node that made the last attempt.
    pub node: String,
    /// For a bucket: the cluster that made the last attempt, and its number of restores.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub timeline: String,
    /// For a bucket: when the schedule came back with a restore. Retention leaves earlier files alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored_ms: Option<u64>,
}

impl Outcome {
    /// When the next attempt is due, milliseconds since the Unix epoch. A failure is tried again sooner.
    #[must_use]
    pub fn next_ms(&self, schedule: &Schedule) -> u64 {
        let interval = schedule.interval.saturating_mul(1000);
        let pause = match self.consecutive_errors {
            0 => interval,
            errors => interval.min(15_000_u64.saturating_mul(1 << errors.min(8))),
        };
        match self.last_start_ms {
            0 => 0,
            start => start.saturating_add(pause),
        }
    }
}

/// Every schedule with what came of it, by name. One that cannot be decoded is left out.
///
/// # Errors
/// When the state cannot be read.
pub async fn schedules(core: &Core) -> Result<Vec<(String, Schedule, Outcome)>, StorageError> {
    let storage = core.storage();
    let mut found = Vec::new();
    for name in storage.list(CONFIGS).await? {
        let schedule = get(storage, CONFIGS, &name).await;
        match (schedule, get(storage, OUTCOMES, &name).await) {
            (Err(error @ StorageError::Malformed(_)), _)
            | (_, Err(error @ StorageError::Malformed(_))) => {
                tracing::warn!(%error, "skipping an unreadable snapshot schedule");
            }
            (schedule, outcome) => {
                if let Some(schedule) = schedule? {
                    found.push((name, schedule, outcome?.unwrap_or_default()));
                }
            }
        }
    }
    Ok(found)
}

/// Records what came of an attempt. Only the leader can.
///
/// # Errors
/// See [`StorageError`].
pub async fn record(
    core: &Core,
    name: &str,
    outcome: &Outcome,
    deadline: Instant,
) -> Result<(), StorageError> {
    let json =
        serde_json::to_vec(outcome).map_err(|_| StorageError::Malformed("snapshot outcome"))?;
    let mut batch = Batch::default();
    batch.put(format!("{OUTCOMES}/{name}"), json, Layer::Barrier);
    let id = RequestId::random();
    core.storage().commit(batch, &id, deadline).await?;
    Ok(())
}

async fn get<T: serde::de::DeserializeOwned>(
    storage: &Storage,
    folder: &str,
    name: &str,
) -> Result<Option<T>, StorageError> {
    let Some(entry) = storage
        .get(&format!("{folder}/{name}"), Layer::Barrier)
        .await?
    else {
        return Ok(None);
    };
    strongroom_kit::record::decode(&entry.value)
        .map(Some)
        .map_err(|_| StorageError::Malformed("snapshot schedule"))
}

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        listing("storage/raft/snapshot-auto/config",         list,   "Lists the automated snapshot schedules").sudo(),
        reading("storage/raft/snapshot-auto/config/{name}", read,   "Reads an automated snapshot schedule").sudo(),
        writing("storage/raft/snapshot-auto/config/{name}", write,  "Creates or replaces an automated snapshot schedule").runs(Where::Leader).sudo(),
        removal("storage/raft/snapshot-auto/config/{name}", delete, "Deletes an automated snapshot schedule").runs(Where::Leader).sudo(),
        reading("storage/raft/snapshot-auto/status/{name}", status, "Returns the result of a schedule's last snapshot and the time of its next one"),
    ]
}

async fn list(cx: At<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    Keys::of(cx.engine.core()?.storage().list(CONFIGS).await?)
}

async fn read(cx: At<'_>, Name { name }: Name) -> Result<Data<Map<String, Value>>, Failure> {
    let core = cx.engine.core()?;
    let schedule = find(core, &name).await?;
    let mut data = object(&schedule)?;
    data.insert("storage_type".to_owned(), "local".into());
    if !schedule.location.is_empty() {
        let location = snapshot_locations::get(core, &schedule.location).await?;
        data.extend(location.ok_or(Failure::NotFound)?.destination.redacted());
        // With its slashes, or Terraform would plan a change each time.
        data.insert("path_prefix".to_owned(), schedule.path_prefix.into());
        data.remove("revision");
    }
    data.insert("autoload_enabled".to_owned(), false.into());
    Ok(Data(data))
}

async fn find(core: &Core, name: &str) -> Result<Schedule, Failure> {
    check_name(name)?;
    get(core.storage(), CONFIGS, name)
        .await?
        .ok_or(Failure::NotFound)
}

async fn write(cx: At<'_>, given: WithDestination<Parameters>) -> Result<(), Failure> {
    let (sys, name) = (cx.engine, given.own.name.clone());
    let core = sys.core()?;
    let storage = core.storage();
    check_name(&name)?;
    let (mut batch, changed) = exclusive_batch(core).await?;
    let known = storage.list(CONFIGS).await?;
    if known.len() >= MAX_SCHEDULES && !known.contains(&name) {
        return Err(bad(format!(
            "cannot create more than {MAX_SCHEDULES} snapshot schedules; delete one first"
        )));
    }
    let (mut schedule, destination) = checked(given, cx.request.fields)?;
    let is_bucket = destination.storage_type != StorageType::Local;
    Feature::VaultSettings.require_for("storage_type", is_bucket, storage.feature_level())?;
    if is_bucket {
        let location = BucketLocation {
            destination,
            file_prefix: schedule.file_prefix.clone(),
        };
        schedule.location = location.id();
        schedule.revision = changed;
        let user = user_of(core, &schedule.location).await?;
        if let Some(other) = user.filter(|user| *user != name) {
            return Err(bad(format!(
                "the schedule {other:?} writes the same files; use another path_prefix or file_prefix"
            )));
        }
        location.put(core, &mut batch).await?;
        // The new settings are tried at once, and retention covers all files again.
        batch.delete(format!("{OUTCOMES}/{name}"));
    }
    let json =
        serde_json::to_vec(&schedule).map_err(|error| Failure::Internal(error.to_string()))?;
    batch.put(format!("{CONFIGS}/{name}"), json, Layer::Barrier);
    sys.commits(batch);
    Ok(())
}

/// A batch that conflicts with every other one from here, and the log index of the last. Of two at once, the second looks again.
pub(super) async fn exclusive_batch(core: &Core) -> Result<(Batch, Option<u64>), Failure> {
    let storage = core.storage();
    let changes = storage.stored_key(CHANGES)?;
    let changed = storage.mod_index(&changes).await?;
    let mut batch = Batch::default();
    batch.check(CHANGES, changed.map_or(Expect::Absent, Expect::ModIndex));
    batch.put(CHANGES, Vec::new(), Layer::Barrier);
    Ok((batch, changed))
}

/// The name of the schedule that writes to a location.
pub(super) async fn user_of(core: &Core, location: &str) -> Result<Option<String>, StorageError> {
    let storage = core.storage();
    for name in storage.list(CONFIGS).await? {
        let schedule: Option<Schedule> = get(storage, CONFIGS, &name).await?;
        if schedule.is_some_and(|schedule| schedule.location == location) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

async fn delete(cx: At<'_>, Name { name }: Name) -> Result<(), Failure> {
    check_name(&name)?;
    let mut batch = Batch::default();
    batch.delete(format!("{CONFIGS}/{name}"));
    batch.delete(format!("{OUTCOMES}/{name}"));
    cx.engine.commits(batch);
    Ok(())
}

async fn status(cx: At<'_>, Name { name }: Name) -> Result<Data<Map<String, Value>>, Failure> {
    let core = cx.engine.core()?;
    let schedule = find(core, &name).await?;
    let outcome: Outcome = get(core.storage(), OUTCOMES, &name)
        .await?
        .unwrap_or_default();
    Ok(Data(object(&json!({
        "consecutive_errors": outcome.consecutive_errors,
        "last_snapshot_start": rfc3339(outcome.last_start_ms),
        "last_snapshot_end": rfc3339(outcome.last_end_ms),
        "last_snapshot_error": outcome.last_error,
        "last_snapshot_url": outcome.last_url,
        "last_snapshot_node": outcome.node,
        "next_snapshot_start": rfc3339(outcome.next_ms(&schedule)),
    }))?))
}

/// Milliseconds since the Unix epoch as text; `None` for 0.
pub(super) fn rfc3339(ms: u64) -> Option<String> {
    let ms = i64::try_from(ms).ok().filter(|ms| *ms > 0)?;
    let time = jiff::Timestamp::from_millisecond(ms).ok()?;
    Some(time.to_string())
}

fn bad(why: impl Into<String>) -> Failure {
    Failure::BadRequest(why.into())
}

pub(super) fn check_name(name: &str) -> Result<(), Failure> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if name.len() > MAX_NAME || !name.chars().all(plain) || name.starts_with('.') {
        return Err(bad(format!(
            "a schedule name must consist of at most {MAX_NAME} letters, digits, '-', '_' and '.', and must not start with '.'"
        )));
    }
    Ok(())
}

/// An automated snapshot schedule.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["interval", "path_prefix", "storage_type"]))]
struct Parameters {
    /// The name of the schedule.
    name: String,
    /// The time between snapshots, from 1 second to 366 days. Required.
    #[schemars(extend("format" = "duration"))]
    interval: Value,
    /// The number of snapshots to keep. Older ones are deleted.
    #[schemars(extend("type" = "integer", "default" = 1))]
    retain: Value,
    /// The prefix of the snapshot file names.
    #[schemars(extend("default" = "vault-snapshot"))]
    file_prefix: Option<String>,
    /// The maximum total size of the schedule's snapshots, in bytes, for `local` storage. 0 means no limit.
    #[schemars(extend("type" = "integer"))]
    local_max_space: Value,
    /// Must be false: loading snapshots automatically is not supported.
    autoload_enabled: bool,
}

fn checked(
    given: WithDestination<Parameters>,
    fields: &Map<String, Value>,
) -> Result<(Schedule, Destination), Failure> {
    let (destination, given) = (given.destination.checked(fields)?, given.own);
    if given.autoload_enabled {
        return Err(bad("autoload_enabled is not supported"));
    }
    let interval = duration::seconds(&given.interval)
        .filter(|seconds| (SHORTEST_INTERVAL..=LONGEST_INTERVAL).contains(seconds))
        .ok_or_else(|| bad("interval must be a duration from 1s to 366 days"))?;
    let retain = number(&given.retain, 1)
        .and_then(|retain| u32::try_from(retain).ok())
        .filter(|retain| *retain > 0)
        .ok_or_else(|| bad("retain must be a number of at least 1"))?;
    let local_max_space = number(&given.local_max_space, 0)
        .ok_or_else(|| bad("local_max_space must be a number of bytes"))?;
    let is_bucket = destination.storage_type != StorageType::Local;
    if is_bucket && local_max_space > 0 {
        return Err(bad("local_max_space needs storage_type \"local\""));
    }
    let file_prefix = given
        .file_prefix
        .unwrap_or_else(|| "vault-snapshot".to_owned());
    if file_prefix.is_empty()
        || file_prefix.len() > MAX_NAME
        || file_prefix.starts_with('.')
        || file_prefix.contains('/')
    {
        return Err(bad(
            "file_prefix must be 1 to 128 bytes long, and must not start with '.' or contain '/'",
        ));
    }
    if is_bucket && file_prefix.contains(char::is_control) {
        return Err(bad("file_prefix must not contain control characters"));
    }
    let path_prefix = fields.get("path_prefix").and_then(Value::as_str);
    let path_prefix = path_prefix.filter(|_| is_bucket);
    let schedule = Schedule {
        interval,
        retain,
        path_prefix: path_prefix.map_or_else(|| destination.path_prefix.clone(), str::to_owned),
        file_prefix,
        local_max_space,
        location: String::new(),
        revision: None,
    };
    Ok((schedule, destination))
}

/// A number, also as text as the command line sends it.
pub(super) fn number(value: &Value, default: u64) -> Option<u64> {
    match value {
        Value::Null => Some(default),
        Value::Number(number) => number.as_u64(),
        Value::String(text) => text.trim().parse().ok(),
        Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(given: Value) -> Result<Schedule, String> {
        let Value::Object(fields) = given.clone() else {
            panic!("an object");
        };
        let given = WithDestination {
            own: serde_json::from_value(given.clone()).unwrap(),
            destination: serde_json::from_value(given).unwrap(),
        };
        checked(given, &fields)
            .map(|(schedule, _)| schedule)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn parameters_are_checked() {
        let with = |name: &str, value: Value| {
            let mut given =
                json!({"storage_type": "local", "interval": "1h", "path_prefix": "/var/snaps"});
            given[name] = value;
            check(given)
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
    fn a_failure_is_tried_again_sooner() {
        let schedule =
            check(json!({"storage_type": "local", "interval": "1h", "path_prefix": "/s"})).unwrap();
        let after = |errors| {
            let outcome = Outcome {
                last_start_ms: 1_000_000,
                consecutive_errors: errors,
                ..Outcome::default()
            };
            outcome.next_ms(&schedule) - 1_000_000
        };
        assert_eq!(Outcome::default().next_ms(&schedule), 0);
        assert_eq!(
            [after(0), after(1), after(2), after(7), after(99)],
            [3_600_000, 30_000, 60_000, 1_920_000, 3_600_000]
        );
    }
}
