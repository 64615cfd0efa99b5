//! `sys/storage/raft/backup`: the configuration, status and destinations of continuous backup. The
//! leader writes the backups, in `node/server/src/backup/`.
//!
//! Invariants
//! - Credentials are stored seal-wrapped, and never returned.
//! - A destination is stored as a *location* together with the configuration, and outlives it until
//!   an operator deletes it, so that `sys/sealwrap/keys` still knows which seal keys its files
//!   need.
//! - The status is not seal-wrapped, so it can be read while the HSM is unavailable.
//!
//! The *inventory* is what the leader has found by listing the destination and reading its files
//! back.

use std::{ops::RangeInclusive, time::Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, KeyList, NamePath, Placement, Response, delete, duration,
    list, read, write,
};
use strongroom_responses::recovery::{BackupStatus, RestorableRangeResponse};

pub use super::backup_series::BackupSeries;
use super::{
    destination::{Destination, StorageType, WithDestination},
    locations::{BucketLocation, LocationStore},
    snapshot_auto::{check_name, is_first_timeline, mutually_conflicting_batch, parse_number},
};
pub use crate::sys::node::{BackupInventory, Health, RestorableRange};
use crate::{
    operations::restore::plan as restore_plan,
    ports::RequestId,
    state::{core::Core, token::format_timestamp},
    storage::{Batch, Layer, StorageError},
    sys::{Sys, SysContext},
};

const CONFIG: &str = "core/backup/config";
/// A copy of the configuration's revision that is not seal-wrapped.
const REVISION: &str = "core/backup/revision";
const STATUS: &str = "core/backup/status";
/// An empty value, written when an operator requests a new chain. The leader starts one if the
/// current chain's base snapshot precedes the last write of this key.
const NEW_CHAIN: &str = "core/backup/new-chain";
const LOCATIONS: &str = "core/backup/location";
const USED: &str = "core/backup/used";
const DELETED: &str = "core/backup/deleted";
const DESTINATIONS: LocationStore = LocationStore {
    api_prefix: "backup",
    locations_folder: LOCATIONS,
    used_folder: USED,
    deleted_folder: DELETED,
};

/// The configuration. It contains credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// Where the files go.
    pub destination: Destination,
    /// Seconds between change files.
    pub interval: u64,
    /// Seconds between base snapshots.
    pub base_interval: u64,
    /// The number of chains to retain.
    pub retain: u32,
    /// A random ID that changes with each write. `delete_earlier_timelines` appends `@` and the
    /// current timeline: while the cluster is on that timeline, retention also deletes the chains
    /// of earlier ones.
    pub revision: String,
    /// The cluster that wrote it, as in `sys/seal-status`. A restored copy in another cluster must
    /// not use it.
    pub cluster_id: String,
}

impl Config {
    /// Whether retention on `timeline`, given in hex, also deletes the chains of earlier timelines.
    #[must_use]
    pub fn covers_earlier_timelines(&self, timeline: &str) -> bool {
        covers_earlier_timelines(self.revision.as_bytes(), timeline)
    }
}

fn covers_earlier_timelines(revision: &[u8], timeline: &str) -> bool {
    revision.ends_with(format!("@{timeline}").as_bytes())
}

/// The progress of the backup. Times are milliseconds since the Unix epoch, and 0 means never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The revision of the configuration that it describes.
    pub revision: String,
    /// The name of the current chain.
    pub chain: String,
    /// The chain's timeline, in hex.
    pub timeline: String,
    /// The log index of the chain's base snapshot.
    pub base_index: u64,
    /// The time of that snapshot.
    pub base_ms: u64,
    /// The backup has all changes through this log index.
    pub last_index: u64,
    /// The time of the last change in the backup.
    pub last_change_ms: u64,
    /// When a file was last written.
    pub last_write_ms: u64,
    /// The earliest time from which the backup has no gap.
    pub oldest_ms: u64,
    /// Chains at the destination.
    pub chains: u32,
    /// Why the last attempt failed. Empty if it succeeded.
    pub last_error: String,
    /// Attempts that have failed since one succeeded.
    pub consecutive_errors: u32,
    /// The node that made the last attempt.
    pub node: String,
}

/// A number that changes whenever the configuration is stored, or `None` if there is no
/// configuration. Nothing is decrypted.
///
/// # Errors
/// When the state cannot be read.
pub async fn config_version(core: &Core) -> Result<Option<u64>, StorageError> {
    let storage = core.storage();
    let key = storage.stored_key(CONFIG)?;
    storage.mod_index(&key).await
}

/// The configuration, with its credentials.
///
/// # Errors
/// When it cannot be read or unwrapped.
pub async fn config(core: &Core) -> Result<Option<Config>, StorageError> {
    let mut config = config_as_written(core).await?;
    if let Some(config) = &mut config {
        config.destination.trim_path_prefix();
    }
    Ok(config)
}

async fn config_as_written(core: &Core) -> Result<Option<Config>, StorageError> {
    get(core, CONFIG, Layer::SealWrapped).await
}

/// The status that was last recorded, which may describe an earlier configuration.
///
/// # Errors
/// When the state cannot be read.
pub async fn status(core: &Core) -> Result<Status, StorageError> {
    Ok(get(core, STATUS, Layer::Barrier).await?.unwrap_or_default())
}

/// Records the status. Succeeds only on the leader.
///
/// # Errors
/// See [`StorageError`].
pub async fn record(core: &Core, status: &Status, deadline: Instant) -> Result<(), StorageError> {
    let mut batch = Batch::default();
    batch.put(STATUS, encode(status)?, Layer::Barrier);
    let request = RequestId::random();
    core.storage().commit(batch, &request, deadline).await?;
    Ok(())
}

/// The log index at which an operator last requested a new chain.
///
/// # Errors
/// When the state cannot be read.
pub async fn new_chain_requested_at(core: &Core) -> Result<Option<u64>, StorageError> {
    let storage = core.storage();
    storage.mod_index(&storage.stored_key(NEW_CHAIN)?).await
}

/// Requests a new chain, as an operator can. Succeeds only on the leader.
///
/// # Errors
/// See [`StorageError`].
pub async fn request_new_chain(core: &Core, deadline: Instant) -> Result<(), StorageError> {
    let mut batch = Batch::default();
    batch.put(NEW_CHAIN, Vec::new(), Layer::Barrier);
    let request = RequestId::random();
    core.storage().commit(batch, &request, deadline).await?;
    Ok(())
}

/// The stored key of the status.
///
/// # Errors
/// When the barrier cannot encrypt the path.
pub fn status_key(core: &Core) -> Result<Vec<u8>, StorageError> {
    core.storage().stored_key(STATUS)
}

/// Every destination that backups were written to, the current one included, until an operator
/// deletes it.
///
/// # Errors
/// When one cannot be read or unwrapped.
pub async fn destinations(core: &Core) -> Result<Vec<Destination>, StorageError> {
    let mut found = Vec::new();
    for id in core.storage().list(DESTINATIONS.used_folder).await? {
        let location = DESTINATIONS.get(core, &id).await?;
        found.extend(location.map(|location| location.destination));
    }
    Ok(found)
}

/// Marks a destination as used. Call it before the first write there. Succeeds only on the leader.
///
/// # Errors
/// See [`StorageError`].
pub async fn mark_used(
    core: &Core,
    destination: &Destination,
    deadline: Instant,
) -> Result<(), StorageError> {
    let location = location_of(destination);
    let id = location.id();
    DESTINATIONS
        .mark_used(core, &id, Some(&location), deadline)
        .await
}

/// When an operator last deleted the location `id`, in seconds since the Unix epoch.
///
/// # Errors
/// When the state cannot be read.
pub async fn deleted_at(core: &Core, id: &str) -> Result<Option<u64>, StorageError> {
    DESTINATIONS.deleted_at(core, id).await
}

/// The last segment of the destination's path under `sys/storage/raft/backup/location`.
#[must_use]
pub fn location_id(destination: &Destination) -> String {
    location_of(destination).id()
}

fn location_of(destination: &Destination) -> BucketLocation {
    BucketLocation {
        destination: destination.clone(),
        file_prefix: String::new(),
    }
}

async fn get<T: DeserializeOwned>(
    core: &Core,
    path: &str,
    layer: Layer,
) -> Result<Option<T>, StorageError> {
    let stored = core.storage().get(path, layer).await?;
    stored
        .map(|entry| entry.to_record("continuous backup"))
        .transpose()
}

fn encode(record: &impl Serialize) -> Result<Vec<u8>, StorageError> {
    serde_json::to_vec(record).map_err(|_| StorageError::Malformed("continuous backup"))
}

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Delete, List, Read, Write};
    vec![
        read  ("storage/raft/backup/config",          read_config,     "Reads the continuous backup configuration").sudo()
            .vault_equivalents("storage/raft/b", &[(Read, "storage/raft/snapshot-auto/config/+")]),
        write ("storage/raft/backup/config",          write_config,    "Starts continuous backup, or replaces its configuration").runs_on(Placement::Leader).sudo()
            .vault_equivalents("storage/raft/b", &[(Write, "storage/raft/snapshot-auto/config/+"), (Read, "storage/raft/snapshot")]),
        delete("storage/raft/backup/config",          delete_config,   "Stops continuous backup and keeps its files").runs_on(Placement::Leader).sudo()
            .vault_equivalents("storage/raft/b", &[(Delete, "storage/raft/snapshot-auto/config/+")]),
        read  ("storage/raft/backup/status",          read_status,     "Returns the age, the restorable ranges and the last error of continuous backup").runs_on(Placement::Leader)
            .vault_equivalents("storage/raft/b", &[(Read, "storage/raft/snapshot-auto/status/+")]),
        write ("storage/raft/backup/new-chain",       start_new_chain, "Starts a new chain of continuous backup with a base snapshot").runs_on(Placement::Leader).sudo()
            .vault_equivalents("storage/raft/b", &[(Write, "storage/raft/snapshot-auto/config/+"), (Read, "storage/raft/snapshot")]),
        list  ("storage/raft/backup/location",        list_locations,  "Lists the current and former locations of continuous backup").sudo()
            .vault_equivalents("storage/raft/b", &[(List, "storage/raft/snapshot-auto/config")]),
        read  ("storage/raft/backup/location/{name}", read_location,   "Reads a location of continuous backup").sudo()
            .vault_equivalents("storage/raft/b", &[(Read, "storage/raft/snapshot-auto/config/+")]),
        delete("storage/raft/backup/location/{name}", delete_location, "Forgets a former location of continuous backup and its credentials").runs_on(Placement::Leader).sudo()
            .vault_equivalents("storage/raft/b", &[(Delete, "storage/raft/snapshot-auto/config/+")]),
    ]
}

/// The continuous backup configuration.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["path_prefix", "storage_type"]))]
struct BackupParameters {
    /// The time between change files, from 1 second to 1 hour.
    #[schemars(extend("format" = "duration", "default" = "2s"))]
    interval: Value,
    /// The time between base snapshots, from `interval` to 7 days. Each one starts a new chain.
    #[schemars(extend("format" = "duration", "default" = "6h"))]
    base_interval: Value,
    /// The number of chains to keep, from 1 to 1,000. Older ones are deleted. After chains have
    /// started early, as in a key rotation, up to twice as many are kept.
    #[schemars(extend("type" = "integer", "default" = 4))]
    retain: Value,
    /// Apply `retain` also to the chains from before the last restore, quorum recovery or DR full
    /// copy, and to those shared with a copy of the cluster. By default, they are kept.
    delete_earlier_timelines: bool,
}

fn seconds(value: &Value, default: u64) -> Option<u64> {
    if value.is_null() {
        return Some(default);
    }
    duration::from_json(value)
}

async fn write_config(
    cx: SysContext<'_>,
    request: WithDestination<BackupParameters>,
) -> Result<Response, Failure> {
    let core = cx.engine.core()?;
    Feature::ContinuousBackup.require(core.storage().feature_level())?;

    let mut destination = request.destination.checked(cx.request.fields)?;
    let params = request.own;
    let interval = seconds(&params.interval, 2)
        .filter(|seconds| (1..=3600).contains(seconds))
        .ok_or_else(|| Failure::bad_request("interval must be a duration from 1s to 1h"))?;
    let base_interval = seconds(&params.base_interval, 6 * 3600)
        .filter(|seconds| (interval..=7 * 24 * 3600).contains(seconds))
        .ok_or_else(|| {
            Failure::bad_request("base_interval must be a duration from interval to 7 days")
        })?;
    let retain = parse_number(&params.retain, 4)
        .and_then(|retain| u32::try_from(retain).ok())
        .filter(|retain| (1..=1000).contains(retain))
        .ok_or_else(|| Failure::bad_request("retain must be a number from 1 to 1000"))?;
    let response = warn_if_not_shared(cx.engine, &destination).await?;

    let (mut batch, _) = mutually_conflicting_batch(core).await?;
    let location = location_of(&destination);
    DESTINATIONS.put(core, &location, &mut batch).await?;
    let is_new = config_version(core).await?.is_none();

    let timeline = cx.engine.node.snapshots().timeline().unwrap_or_default();
    let old_revision = core.storage().get(REVISION, Layer::Barrier).await?;
    let was_covered =
        old_revision.is_some_and(|entry| covers_earlier_timelines(&entry.value, &timeline));
    let mut revision = uuid::Uuid::new_v4().to_string();
    if params.delete_earlier_timelines || was_covered {
        revision = format!("{revision}@{timeline}");
    }
    if core.storage().feature_level() >= Feature::VerbatimSettings.level() {
        destination.path_prefix = destination.path_prefix_as_sent(cx.request.fields);
    }
    let config = Config {
        destination,
        interval,
        base_interval,
        retain,
        revision,
        cluster_id: cx.engine.node.seal_status().cluster_id.unwrap_or_default(),
    };

    // The leader may have recorded a status just after the previous configuration was deleted.
    if is_new {
        batch.delete(STATUS);
    }
    let recorded = status(core).await;
    if is_new || !recorded.is_ok_and(|recorded| recorded.consecutive_errors == 0) {
        BackupSeries::Chains.forget_volume(&mut batch);
    }
    if params.delete_earlier_timelines {
        BackupSeries::Chains.forget_copies(&mut batch);
    }
    batch.put(CONFIG, encode(&config)?, Layer::SealWrapped);
    batch.put(REVISION, config.revision.into_bytes(), Layer::Barrier);
    cx.engine.commit_with_response(batch);
    Ok(response)
}

/// Not an error, because the operator may mount the directory afterwards.
async fn warn_if_not_shared(sys: &Sys, destination: &Destination) -> Result<Response, Failure> {
    let level = sys.core()?.storage().feature_level();
    if destination.storage_type != StorageType::Local || level < Feature::BackupRetention.level() {
        return Ok(Response::default());
    }
    let directory = &destination.path_prefix;
    let members = sys
        .node
        .snapshots()
        .members_without_directory(directory)
        .await;
    if members.is_empty() {
        return Ok(Response::default());
    }
    Ok(Response::default().with_warning(format!(
        "these nodes do not see the leader's files in {directory}: {}. A change of leader would \
         split the backup; mount one shared file system there on all nodes, or use a bucket",
        members.join(", ")
    )))
}

async fn read_config(cx: SysContext<'_>, (): ()) -> Result<Data<Map<String, Value>>, Failure> {
    let config = config_as_written(cx.engine.core()?).await?;
    let mut config = config.ok_or(Failure::NotFound)?;
    let mut data = config.destination.redacted();
    config.destination.trim_path_prefix();
    let location = location_id(&config.destination);
    data.insert("location".to_owned(), location.into());
    data.insert("interval".to_owned(), config.interval.into());
    data.insert("base_interval".to_owned(), config.base_interval.into());
    data.insert("retain".to_owned(), config.retain.into());
    Ok(Data(data))
}

async fn delete_config(cx: SysContext<'_>, (): ()) -> Result<(), Failure> {
    let mut batch = Batch::default();
    for path in [CONFIG, REVISION, STATUS, NEW_CHAIN] {
        batch.delete(path);
    }
    cx.engine.commit_with_response(batch);
    Ok(())
}

async fn start_new_chain(cx: SysContext<'_>, (): ()) -> Result<(), Failure> {
    let core = cx.engine.core()?;
    Feature::BackupRetention.require_for("new-chain", true, core.storage().feature_level())?;
    if restore_plan::is_paused(core).await? {
        return Err(Failure::bad_request(
            "a paused cluster writes no backups; activate it with `operator import -activate` first",
        ));
    }
    if config_version(core).await?.is_none() {
        return Err(Failure::bad_request("continuous backup is not configured"));
    }
    let mut batch = Batch::default();
    batch.put(NEW_CHAIN, Vec::new(), Layer::Barrier);
    cx.engine.commit_with_response(batch);
    Ok(())
}

impl From<&RestorableRange> for RestorableRangeResponse {
    fn from(range: &RestorableRange) -> Self {
        Self {
            timeline: range.timeline.clone(),
            from_index: range.from_index,
            from_time: format_timestamp(range.from_ms),
            until_index: range.until_index,
            until_time: format_timestamp(range.until_ms),
            verified: range.is_verified,
        }
    }
}

/// The first and last time of the current timeline's newest restorable range. 0 stands for none.
fn newest_range_ms(status: &Status, inventory: Option<&BackupInventory>) -> RangeInclusive<u64> {
    let Some(inventory) = inventory else {
        let from_ms = if status.oldest_ms > 0 {
            status.oldest_ms
        } else {
            status.base_ms
        };
        return from_ms..=status.last_change_ms.max(status.base_ms);
    };
    let mut ranges = inventory.ranges.iter();
    let newest = ranges.rfind(|range| range.timeline == status.timeline);
    newest.map_or(0..=0, |range| range.from_ms..=range.until_ms)
}

async fn read_status(cx: SysContext<'_>, (): ()) -> Result<Data<BackupStatus>, Failure> {
    let core = cx.engine.core()?;
    let revision = core.storage().get(REVISION, Layer::Barrier).await?;
    let revision = revision.ok_or(Failure::NotFound)?;
    let mut status = status(core).await?;
    let paused = restore_plan::is_paused(core).await?;

    // After a restore, the stored status is that of another timeline, whose chain does not contain
    // the current data.
    let timeline = cx.engine.node.snapshots().timeline();
    if let Some(timeline) = timeline.filter(|timeline| *timeline != status.timeline) {
        status = Status {
            timeline,
            ..Status::default()
        };
    }
    // Without a chain, `last_index` is that of a former destination. It is stored only so that Raft
    // retains the log entries after that index.
    if status.chain.is_empty() {
        status.last_index = 0;
    }

    let is_on_first_timeline = is_first_timeline(
        &cx.engine
            .node
            .snapshots()
            .schedule_timeline()
            .unwrap_or_default(),
    );
    let health = cx.engine.node.snapshots().backup_health();
    let age_ms = health.and_then(|health| health.age_ms);
    let inventory = cx.engine.node.snapshots().backup_inventory();
    let inventory = inventory.filter(|inventory| inventory.revision == status.revision);
    let newest_ms = newest_range_ms(&status, inventory.as_ref());
    let restorable_ranges = inventory
        .as_ref()
        .map(|inventory| inventory.ranges.iter().map(Into::into).collect());
    let inventory = inventory.unwrap_or_default();
    Ok(Data(BackupStatus {
        config_applied: revision.value.iter().eq(status.revision.as_bytes()),
        age_seconds: age_ms.map(|ms| ms.div_ceil(1000)),
        failing: status.consecutive_errors > 0 || health.is_some_and(|health| health.is_failing),
        paused,
        restorable_from: format_timestamp(*newest_ms.start()),
        restorable_until: format_timestamp(*newest_ms.end()),
        restorable_ranges,
        verified_index: inventory.verified_index,
        verification_errors: inventory.verification_errors,
        chain: status.chain,
        chains: status.chains,
        keeps_earlier_timelines: !is_on_first_timeline
            && !covers_earlier_timelines(&revision.value, &status.timeline),
        timeline: status.timeline,
        base_index: status.base_index,
        base_time: format_timestamp(status.base_ms),
        last_index: status.last_index,
        last_write_time: format_timestamp(status.last_write_ms),
        last_error: status.last_error,
        consecutive_errors: status.consecutive_errors,
        node: status.node,
    }))
}

async fn list_locations(cx: SysContext<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(DESTINATIONS.ids(cx.engine.core()?).await?)
}

async fn read_location(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<Map<String, Value>>, Failure> {
    check_name(&name).map_err(|_| Failure::NotFound)?;
    let core = cx.engine.core()?;
    let found = DESTINATIONS.get(core, &name).await?;
    let mut data = found.ok_or(Failure::NotFound)?.destination.redacted();
    let is_used = DESTINATIONS.is_used(core, &name).await?;
    data.insert("used".to_owned(), is_used.into());
    Ok(Data(data))
}

async fn delete_location(cx: SysContext<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    check_name(&name).map_err(|_| Failure::bad_request("name must be the ID of a location"))?;
    let core = cx.engine.core()?;
    Feature::ContinuousBackup.require(core.storage().feature_level())?;
    let (mut batch, _) = mutually_conflicting_batch(core).await?;
    let current = config(core).await?;
    if current.is_some_and(|config| location_id(&config.destination) == name) {
        return Err(Failure::bad_request(
            "continuous backup writes to this location; change or delete its configuration first",
        ));
    }
    DESTINATIONS.delete(&name, cx.now(), &mut batch);
    cx.engine.commit_with_response(batch);
    Ok(())
}
