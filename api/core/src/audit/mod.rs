//! The audit log: records each request before it changes anything, and each response before it is
//! sent.
//!
//! In: the details of each request and its response, the stored table of devices, and the node's
//! configuration. Out: lines in files, syslog or sockets, in the format of Vault's audit log.
//!
//! Invariants
//! - A record counts as written when one of the devices that it matches has written it, or if it
//!   matches none. [The pipeline](crate::dispatch) waits for that before it changes anything or
//!   responds, and its documentation lists the exceptions.
//! - Each device has its own queue and thread. One that blocks delays the records of the others
//!   only when its queue fills up, and then by a tenth of the write timeout.
//! - A device that has failed counts as healthy again only when it has written a record.
//! - Every line of a device on a node holds the hash of the one before it.
//! - A secret is written as its HMAC under the device's own salt, which is the same on all nodes.
//!   The operator can opt out with `log_raw`, and for single fields with `audit_non_hmac_*_keys`.

mod buffer;
mod chain;
pub(crate) mod completeness;
mod control_group;
mod declared;
mod errors;
mod filter;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod hash;
pub(crate) mod heads;
mod health;
mod json;
mod measure;
mod record;
mod relay;
mod settings;
mod sink;
mod standby;
pub(crate) mod system;
mod verify;
mod writer;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use futures_util::{FutureExt as _, StreamExt as _, future::join_all, stream::FuturesUnordered};
use metrics::counter;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Failure, RequestFields, Secret, StoredRecord,
    cpu_pool::{offload_if_heavy, offload_if_heavy_throttled},
};
use tokio::{sync::oneshot, time::timeout};

pub(crate) use self::health::AuditDeviceHealth;
pub(crate) use self::{
    control_group::{AuditControlGroup, AuditEntity},
    errors::response_error,
    heads::{AuditChains, ChainHead, RunProgress},
    record::AuditKeyHolder,
    relay::ClusterAuditing,
    system::SystemEventQueue,
};
use self::{
    declared::AuditDeviceSources,
    measure::METRICS,
    record::{AuditCallerCache, AuditFormatter, FormattedRecord},
    settings::{AuditDeviceSettings, AuditTarget},
    sink::AuditSink,
    writer::{AuditWriteTicket, AuditWriter},
};
pub use self::{
    declared::{AuditConfigError, NodeAuditConfig},
    record::{
        AuditAuth, AuditMount, AuditRecord, AuditResponse, AuditWrapInfo, AuthKey, operation,
    },
    relay::{AuditCoverage, AuditPeers, AuditRelayReply, RelayedAuditRecord},
    verify::{AuditFinding, AuditFindingKind, AuditVerifyReport, verify},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::audit::*;

/// How long a request waits for a device to write its record.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long [`AuditBroker::retest_failing_devices`] waits for a device.
const RETEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a formatted request record that is cached for reuse in the response record.
const MAX_CACHED_RECORD_BYTES: usize = 16 << 10;
/// Size of response data above which the record is formatted on a separate thread, because hashing
/// the data would hold up other requests.
const LARGE_RESPONSE_BYTES: usize = 32 << 10;

/// Maximum number of devices. Each has a thread, and writes every record.
pub(crate) const MAX_DEVICES: usize = 16;
/// Maximum number of audited headers. Each is looked up in every request.
pub(crate) const MAX_HEADERS: usize = 64;

/// The stored audit configuration. It is one value, so that its Raft log index shows whether a
/// node's copy is current.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditTable {
    /// Devices by path, without a trailing slash.
    pub devices: BTreeMap<String, AuditDeviceRecord>,
    /// Request headers to record, by lowercase name.
    #[serde(default)]
    pub headers: BTreeMap<String, AuditedHeader>,
}

impl StoredRecord for AuditTable {
    const FOLDER: &str = "audit";
}

impl AuditTable {
    /// Checks that a device can be added at `path`, which has no slash at either end. The error is
    /// for the operator.
    pub(crate) fn check_can_enable(&self, path: &str) -> Result<(), String> {
        if path.is_empty() {
            return Err("missing path".to_owned());
        }
        let is_within =
            |inner: &str, outer: &str| format!("{inner}/").starts_with(&format!("{outer}/"));
        let overlaps = |existing: &String| is_within(existing, path) || is_within(path, existing);
        if self.devices.keys().any(overlaps) {
            return Err("path already in use".to_owned());
        }
        if self.devices.len() >= MAX_DEVICES {
            return Err(format!(
                "cannot enable more than {MAX_DEVICES} audit devices"
            ));
        }
        Ok(())
    }

    /// The path and the file of each device that writes one.
    fn files(&self) -> Vec<(String, PathBuf)> {
        self.devices
            .iter()
            .filter_map(|(name, device)| Some((name.clone(), device.file_path()?)))
            .collect()
    }
}

/// The stored configuration of an audit device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditDeviceRecord {
    /// `file`, `syslog` or `socket`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The operator's description.
    pub description: String,
    /// Has no effect, but is stored for clients that set it: DR replication copies local devices
    /// too.
    pub local: bool,
    /// The options as the operator sent them.
    pub options: BTreeMap<String, String>,
    /// The key of the device's HMACs.
    pub salt: Secret,
}

impl AuditDeviceRecord {
    /// Checks its type and options, without opening its target.
    pub(crate) fn validate(&self) -> Result<(), String> {
        // Not in `AuditDeviceSettings::parse`: a stored device that has the option must keep
        // working.
        if self
            .options
            .get("exclude")
            .is_some_and(|rules| !rules.is_empty())
        {
            return Err(
                "option \"exclude\" is not supported: fields cannot be omitted from audit records"
                    .to_owned(),
            );
        }
        settings::has_system_records(&self.options)?;
        AuditDeviceSettings::parse(&self.kind, &self.options).map(drop)
    }

    /// Whether the device also records what the server does by itself.
    pub(crate) fn has_system_records(&self) -> bool {
        settings::has_system_records(&self.options) == Ok(true)
    }

    /// Checks on this node that the device can work alongside those of `table`. The error is for
    /// the operator who enables it.
    pub(crate) async fn probe(&self, table: &AuditTable) -> Result<(), AuditProbeError> {
        self.validate().map_err(AuditProbeError::Settings)?;
        let settings = AuditDeviceSettings::parse(&self.kind, &self.options);
        let target = settings.map_err(AuditProbeError::Settings)?.target;
        let error_prefix = match &target {
            AuditTarget::File { path, .. } => {
                format!(
                    "sanity check failed; unable to open {:?} for writing",
                    path.display().to_string()
                )
            }
            AuditTarget::Stdout
            | AuditTarget::Discard
            | AuditTarget::Syslog { .. }
            | AuditTarget::Socket { .. } => "audit backend failed test message".to_owned(),
        };

        let unusable = move |error: io::Error| AuditProbeError::Target {
            prefix: error_prefix.clone(),
            error,
        };

        let other_files = table.files();
        let own_file = self.file_path();
        let check = {
            let unusable = unusable.clone();
            move || {
                AuditSink::probe(&target).map_err(unusable)?;
                own_file.map_or(Ok(()), |file| check_file_unused(&file, &other_files))
            }
        };

        // Opening can block forever, for example a pipe without a reader, so it must not run on a
        // thread that the runtime joins at shutdown.
        let (result_tx, result_rx) = oneshot::channel();
        let thread_builder = std::thread::Builder::new().name("audit-try".to_owned());
        let spawned = thread_builder.spawn(move || result_tx.send(check()));
        spawned.map_err(&unusable)?;
        match timeout(WRITE_TIMEOUT, result_rx).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(unusable(io::Error::other("timed out"))),
        }
    }

    /// The path of the output file, if the device writes to one.
    fn file_path(&self) -> Option<PathBuf> {
        match AuditDeviceSettings::parse(&self.kind, &self.options)
            .ok()?
            .target
        {
            AuditTarget::File { path, .. } => Some(path),
            AuditTarget::Stdout
            | AuditTarget::Discard
            | AuditTarget::Syslog { .. }
            | AuditTarget::Socket { .. } => None,
        }
    }

    /// The HMAC that replaces `text` in the device's records.
    #[must_use]
    pub(crate) fn hash(&self, text: &str) -> String {
        hash::AuditHasher::new(self.salt.reveal()).hash(text.as_bytes())
    }
}

/// Why a device cannot be enabled on this node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuditProbeError {
    #[error("{0}")]
    Settings(String),
    #[error("{prefix}: {error}")]
    Target { prefix: String, error: io::Error },
    #[error("\"file_path\" {file:?} already in use on device: \"{device}/\"")]
    FileInUse { file: PathBuf, device: String },
}

/// Rejects a file that another device already writes, under any name: two writers would break each
/// other's hash chain. `others` pairs each device's path with its file.
fn check_file_unused(file: &Path, others: &[(String, PathBuf)]) -> Result<(), AuditProbeError> {
    let mut others = others.iter();
    match others.find(|(_, other)| other == file || sink::is_same_file(other, file)) {
        Some((device, _)) => Err(AuditProbeError::FileInUse {
            file: file.to_owned(),
            device: device.clone(),
        }),
        None => Ok(()),
    }
}

/// The audit settings of a request header.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct AuditedHeader {
    /// Whether audit records contain the HMAC of the header's value instead of the value.
    #[serde(default)]
    pub hmac: bool,
}

/// No device has written a record, so the request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no audit device could record this request")]
pub struct AuditError;

impl From<AuditError> for Failure {
    fn from(error: AuditError) -> Self {
        Self::Internal(error.to_string())
    }
}

/// Sends audit records to the enabled devices of this node.
pub struct AuditBroker {
    devices: ArcSwap<ActiveAuditDevices>,
    /// The lock also serializes changes of `devices`.
    inputs: Mutex<AuditBrokerInputs>,
    /// The version of the mount table that the imported salts were read with.
    imported_salts_version: AtomicU64,
    relay: relay::AuditRelay,
    chains: OnceLock<Arc<AuditChains>>,
    write_timeout: Duration,
}

#[derive(Default)]
struct AuditBrokerInputs {
    sources: AuditDeviceSources,
    /// See [`AuditBroker::inherit_devices`].
    inherited: Vec<Weak<ActiveAuditDevice>>,
}

#[derive(Default)]
struct ActiveAuditDevices {
    /// Raft log index of the table that they were built from.
    version: u64,
    /// Increases whenever the devices are rebuilt.
    generation: u64,
    has_declared: bool,
    all: Vec<Arc<ActiveAuditDevice>>,
    headers: BTreeMap<String, AuditedHeader>,
}

/// A running audit device.
struct ActiveAuditDevice {
    path: String,
    stored: AuditDeviceRecord,
    /// `None` if this version cannot parse the stored configuration, or the thread could not be
    /// started. The device then writes no records.
    settings: Option<AuditDeviceSettings>,
    /// `None` also for the device of another node.
    writer: Option<Arc<AuditWriter>>,
    hasher: hash::AuditHasher,
    caller_cache: AuditCallerCache,
}

impl Default for AuditBroker {
    fn default() -> Self {
        Self::with_write_timeout(WRITE_TIMEOUT)
    }
}

impl AuditBroker {
    fn with_write_timeout(write_timeout: Duration) -> Self {
        LazyLock::force(&METRICS);
        Self {
            devices: ArcSwap::default(),
            inputs: Mutex::default(),
            imported_salts_version: AtomicU64::new(0),
            relay: relay::AuditRelay::default(),
            chains: OnceLock::new(),
            write_timeout,
        }
    }

    /// Whether requests need records: a device is enabled, or the cluster is audited.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.devices.load().all.is_empty() || self.lacks_devices()
    }

    /// Whether this node's configuration has devices, which other nodes may lack.
    pub(crate) fn has_declared_devices(&self) -> bool {
        self.devices.load().has_declared
    }

    /// Whether this node refuses requests because it cannot record them.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.are_devices_failing() || (self.lacks_devices() && self.is_relay_failing())
    }

    /// Whether all devices without a filter are failing; or all devices, if each has a filter.
    fn are_devices_failing(&self) -> bool {
        let devices = self.devices.load();
        let all = &devices.all;
        let has_unfiltered = all.iter().any(|device| !device.is_filtered());
        let is_relevant =
            |device: &&Arc<ActiveAuditDevice>| !has_unfiltered || !device.is_filtered();
        !all.is_empty()
            && all
                .iter()
                .filter(is_relevant)
                .all(|device| device.is_failing())
    }

    /// Writes `record` to the failing devices, whatever their filters, and waits briefly for the
    /// outcome.
    pub(crate) async fn retest_failing_devices(&self, record: &AuditRecord<'_>) {
        let devices = self.devices.load_full();
        let mut tickets = Vec::new();
        for device in &devices.all {
            // A device that blocks is already tested by its queued records.
            if let Some(writer) = &device.writer
                && writer.is_failing()
                && writer.is_idle()
                && let Some(formatter) = device.formatter(&devices.headers, None)
            {
                let formatted = formatter.format_record(record, None, None);
                tickets.extend(writer.enqueue(&formatted.bytes).await);
            }
        }
        // The writers update their failing state, even after the timeout.
        let _ = timeout(RETEST_TIMEOUT, any_written(&tickets)).await;
    }

    /// Whether devices are enabled, and all of them write over the network.
    pub(crate) fn has_only_remote_devices(&self) -> bool {
        let devices = self.devices.load();
        let is_remote = |device: &Arc<ActiveAuditDevice>| {
            let settings = device.settings.as_ref();
            settings.is_some_and(|settings| settings.target.is_remote())
        };
        !devices.all.is_empty() && devices.all.iter().all(is_remote)
    }

    /// Log index of the [`AuditTable`] that the devices were built from; 0 if none was stored.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.devices.load().version
    }

    /// Makes the next [`AuditBroker::apply_table`] reuse the unchanged devices of `previous`, the
    /// broker from before a restore. After the restore, requests in flight still write through
    /// `previous`, and two writers on one file would fork its hash chain.
    pub fn inherit_devices(&self, previous: &Self) {
        let devices = previous
            .devices
            .load()
            .all
            .iter()
            .map(Arc::downgrade)
            .collect();
        self.inputs().inherited = devices;
    }

    /// Replaces the stored devices by those of `table`, whose log index is `version`. Unchanged
    /// devices keep running. Older versions are ignored.
    pub fn apply_table(&self, version: u64, table: &AuditTable) {
        // Checked before taking the lock, because every request calls this.
        if version <= self.version() {
            return;
        }

        let mut inputs = self.inputs();
        if version > inputs.sources.stored_version {
            inputs.sources.stored = table.clone();
            inputs.sources.stored_version = version;
            self.rebuild(&inputs);
            inputs.inherited.clear();
        }
    }

    /// Replaces the settings of the node's configuration. Its devices must have their salts.
    pub(crate) fn apply_config(&self, config: NodeAuditConfig) {
        let mut inputs = self.inputs();
        inputs.sources.config = Arc::new(config);
        self.rebuild(&inputs);
    }

    /// Offers declared devices the salts of the devices that an import could not enable. `version`
    /// is that of the mount table; older versions are ignored.
    pub(crate) fn apply_imported_salts(&self, version: u64, salts: &BTreeMap<String, Secret>) {
        let is_newer = || version > self.imported_salts_version.load(Ordering::Acquire);
        // Checked before taking the lock, because every request calls this.
        if !is_newer() {
            return;
        }
        let mut inputs = self.inputs();
        if is_newer() && inputs.sources.imported_salts != *salts {
            inputs.sources.imported_salts.clone_from(salts);
            self.rebuild(&inputs);
        }
        self.imported_salts_version
            .fetch_max(version, Ordering::Release);
    }

    /// The settings of the node's configuration.
    pub(crate) fn config(&self) -> Arc<NodeAuditConfig> {
        Arc::clone(&self.inputs().sources.config)
    }

    /// The devices of the node's configuration, with the salts that they use now.
    pub(crate) fn declared_devices(&self) -> BTreeMap<String, AuditDeviceRecord> {
        self.inputs().sources.declared_devices()
    }

    fn inputs(&self) -> MutexGuard<'_, AuditBrokerInputs> {
        self.inputs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn rebuild(&self, AuditBrokerInputs { sources, inherited }: &AuditBrokerInputs) {
        let current = self.devices.load();
        let mut existing = current.all.clone();
        existing.extend(inherited.iter().filter_map(Weak::upgrade));
        let is_failing = self.are_devices_failing();
        let declared = sources.declared_devices();
        let running = sources
            .stored_devices()
            .chain(&declared)
            .map(|(path, stored)| {
                let is_unchanged = |running: &&Arc<ActiveAuditDevice>| {
                    running.path == *path && running.stored == *stored
                };
                if let Some(running) = existing.iter().find(is_unchanged) {
                    return Arc::clone(running);
                }
                let running = ActiveAuditDevice::start(path, stored, self, &existing);
                if is_failing && let Some(writer) = &running.writer {
                    // The new device may have the same fault as the others.
                    writer.mark_failing();
                }
                Arc::new(running)
            });

        self.devices.store(Arc::new(ActiveAuditDevices {
            version: sources.stored_version,
            generation: current.generation + 1,
            has_declared: !declared.is_empty(),
            all: running.collect(),
            headers: sources.stored.headers.clone(),
        }));
    }

    /// Writes the request record. After an error, the request must not be executed.
    pub async fn log_request(&self, record: &AuditRecord<'_>) -> Result<(), AuditError> {
        let (queued, _) = self.queue_request(record, None).await;
        self.wait_until_written(queued).await
    }

    /// Queues the request record without waiting. The results are for
    /// [`AuditBroker::wait_until_written`] and [`AuditBroker::log_response`].
    pub(crate) async fn queue_request(
        &self,
        record: &AuditRecord<'_>,
        control_group: Option<&AuditControlGroup>,
    ) -> (QueuedAuditRecord, CachedRequestRecords) {
        let devices = self.devices.load_full();
        let mut cached_records = Vec::new();
        let mut queued = QueuedAuditRecord::new(&METRICS.request);
        if devices.all.is_empty() && self.is_enabled() {
            queued.needs_write = Box::pin(self.relay_record(record, None, control_group, &[]))
                .await
                .is_err();
        }

        for (device_index, device) in devices.matching(record) {
            let formatter = device.formatter(&devices.headers, control_group);
            let format = || formatter.map(|formatter| formatter.format_record(record, None, None));
            let formatted = offload_if_heavy_throttled(is_large(record, None), format).await;
            queued.add(device, formatted.as_ref()).await;

            let cacheable = formatted.filter(|formatted| {
                formatted.bytes.len() <= MAX_CACHED_RECORD_BYTES && !formatted.is_truncated
            });
            cached_records.extend(cacheable.map(|formatted| (device_index, formatted)));
        }

        (
            queued,
            CachedRequestRecords {
                devices_generation: devices.generation,
                records: cached_records,
            },
        )
    }

    /// Writes the response record. After an error, the response must not be sent. `cached` must be
    /// from the same request.
    pub(crate) async fn log_response(
        &self,
        record: &AuditRecord<'_>,
        response: &AuditResponse<'_>,
        cached: Option<&CachedRequestRecords>,
        control_group: Option<&AuditControlGroup>,
        key_holders: &[AuditKeyHolder],
    ) -> Result<(), AuditError> {
        let devices = self.devices.load_full();
        let cached = cached.filter(|cached| cached.devices_generation == devices.generation);
        let mut queued = QueuedAuditRecord::new(&METRICS.response);
        if devices.all.is_empty() && self.is_enabled() {
            let relayed =
                Box::pin(self.relay_record(record, Some(response), control_group, key_holders));
            queued.needs_write = relayed.await.is_err();
        }

        for (device_index, device) in devices.matching(record) {
            let request_record = cached.and_then(|cached| cached.for_device(device_index));
            let formatter = device.formatter(&devices.headers, control_group);
            let formatter = formatter.map(|formatter| formatter.with_key_holders(key_holders));
            // Not throttled, unlike in `queue_request`: the request may have committed, and must
            // not reach its deadline while waiting, which would lose this record.
            let format = || {
                formatter.map(|formatter| {
                    formatter.format_record(record, Some(response), request_record)
                })
            };
            let formatted = offload_if_heavy(is_large(record, Some(response)), format);
            queued.add(device, formatted.as_ref()).await;
        }

        self.wait_until_written(queued).await
    }

    /// Waits until one device has written the record. Succeeds at once if no device matches it.
    pub(crate) async fn wait_until_written(
        &self,
        queued: QueuedAuditRecord,
    ) -> Result<(), AuditError> {
        let is_written = match queued.tickets.as_slice() {
            [] => !queued.needs_write,
            [only] => only.is_written().await,
            several => Box::pin(any_written(several)).await,
        };
        queued.metrics.record(queued.started_at, is_written);
        if is_written {
            return Ok(());
        }
        counter!("strongroom.refused_total", "why" => "audit").increment(1);
        Err(AuditError)
    }

    /// Makes the devices that start from now on report their progress to `chains`.
    pub(crate) fn track_chains(&self, chains: &Arc<AuditChains>) {
        self.chains.get_or_init(|| Arc::clone(chains));
    }

    /// Waits until no device has a queued record.
    pub(crate) async fn drain(&self) {
        let devices = self.devices.load_full();
        for writer in devices.all.iter().filter_map(|it| it.writer.as_ref()) {
            writer.wait_until_idle().await;
        }
    }

    /// Reopens files and connections. Called on SIGHUP, after log rotation.
    pub async fn reopen(&self) {
        let devices = self.devices.load_full();
        let writers = devices
            .all
            .iter()
            .filter_map(|device| device.writer.as_ref());
        join_all(writers.map(|writer| writer.reopen())).await;
    }
}

/// A record in the queues of the devices that had room for it. It is written whether or not a task
/// waits for it.
#[must_use]
pub(crate) struct QueuedAuditRecord {
    tickets: Vec<AuditWriteTicket>,
    /// Whether the record was meant for any device, even one that could not queue it. `false` once
    /// another node has written it.
    needs_write: bool,
    metrics: &'static measure::AuditRecordMetrics,
    started_at: Instant,
}

impl QueuedAuditRecord {
    fn new(metrics: &'static measure::AuditRecordMetrics) -> Self {
        Self {
            tickets: Vec::new(),
            needs_write: false,
            metrics,
            started_at: Instant::now(),
        }
    }

    /// Gives up waiting. Unless the record is already written, the metrics count it as failed.
    pub(crate) fn abandon(self) {
        let is_written =
            |ticket: &AuditWriteTicket| ticket.is_written().now_or_never() == Some(true);
        let is_written = !self.needs_write || self.tickets.iter().any(is_written);
        self.metrics.record(self.started_at, is_written);
    }

    async fn add(&mut self, device: &ActiveAuditDevice, formatted: Option<&FormattedRecord>) {
        self.needs_write = true;
        if let (Some(writer), Some(formatted)) = (&device.writer, formatted) {
            self.tickets.extend(writer.enqueue(&formatted.bytes).await);
        }
    }
}

/// Whether formatting the record would hold up other requests.
fn is_large(record: &AuditRecord<'_>, response: Option<&AuditResponse<'_>>) -> bool {
    let data = response.and_then(|response| response.data);
    data.is_some_and(|data| data.len() > LARGE_RESPONSE_BYTES)
        || record.fields.is_some_and(RequestFields::is_large)
}

/// Returns `true` as soon as one device has written the record, and `false` when all have failed.
async fn any_written(tickets: &[AuditWriteTicket]) -> bool {
    let mut pending: FuturesUnordered<_> =
        tickets.iter().map(AuditWriteTicket::is_written).collect();
    while let Some(is_written) = pending.next().await {
        if is_written {
            return true;
        }
    }
    false
}

/// The formatted request record for each matching device. The response record reuses most of it.
pub(crate) struct CachedRequestRecords {
    /// Holding the devices instead would keep the file of a disabled device open.
    devices_generation: u64,
    /// Each with the index of its device, because filters may select other devices for the
    /// response.
    records: Vec<(usize, FormattedRecord)>,
}

impl CachedRequestRecords {
    fn for_device(&self, device: usize) -> Option<&FormattedRecord> {
        let entry = self
            .records
            .iter()
            .find(|(device_index, _)| *device_index == device);
        entry.map(|(_, formatted)| formatted)
    }
}

impl ActiveAuditDevices {
    /// The devices that receive the record, with their indexes. A fallback device receives it if no
    /// other matches.
    fn matching(
        &self,
        record: &AuditRecord<'_>,
    ) -> impl Iterator<Item = (usize, &ActiveAuditDevice)> {
        let filter_input = record.filter_input();
        let is_match = move |device: &&ActiveAuditDevice| match &device.settings {
            Some(settings) => {
                let filter = settings.filter.as_ref();
                !settings.is_fallback
                    && filter
                        .is_none_or(|filter| filter.matches_with_legacy_operations(&filter_input))
            }
            None => true,
        };

        let all = || self.all.iter().map(|device| &**device);
        let none_match = !all().any(|device| is_match(&device));
        let is_fallback = |device: &ActiveAuditDevice| {
            let settings = device.settings.as_ref();
            settings.is_some_and(|settings| settings.is_fallback)
        };
        all()
            .enumerate()
            .filter(move |(_, device)| is_match(device) || none_match && is_fallback(device))
    }
}

impl ActiveAuditDevice {
    /// Takes over the writer of a device in `predecessors` that has the same file, so that its hash
    /// chain continues while requests in flight still use that device.
    fn start(
        path: &str,
        stored: &AuditDeviceRecord,
        broker: &AuditBroker,
        predecessors: &[Arc<Self>],
    ) -> Self {
        let chains = broker.chains.get();
        let output =
            AuditDeviceSettings::parse(&stored.kind, &stored.options).and_then(|settings| {
                let mut outputs = predecessors.iter().filter_map(|device| {
                    Some((device, device.settings.as_ref()?, device.writer.as_ref()?))
                });
                if matches!(settings.target, AuditTarget::File { .. })
                    && let Some((predecessor, _, writer)) =
                        outputs.find(|(_, other, _)| other.target == settings.target)
                {
                    if let Some(chains) = chains {
                        chains.rename_device(&predecessor.path, path);
                    }
                    return Ok((settings, Arc::clone(writer)));
                }
                let chains = chains.filter(|_| !settings.target.discards());
                let tracker = chains.map(|chains| chains.start_run(path));
                let target = settings.target.clone();
                let writer = AuditWriter::start(path, target, broker.write_timeout, tracker);
                Ok((
                    settings,
                    Arc::new(writer.map_err(|error| error.to_string())?),
                ))
            });
        if let Err(error) = &output {
            tracing::error!(device = path, error, "failed to start an audit device");
        }
        let (settings, writer) = output.ok().unzip();
        Self::new(path, stored, settings, writer)
    }

    fn new(
        path: &str,
        stored: &AuditDeviceRecord,
        settings: Option<AuditDeviceSettings>,
        writer: Option<Arc<AuditWriter>>,
    ) -> Self {
        Self {
            path: path.to_owned(),
            stored: stored.clone(),
            settings,
            writer,
            hasher: hash::AuditHasher::new(stored.salt.reveal()),
            caller_cache: AuditCallerCache::default(),
        }
    }

    fn is_filtered(&self) -> bool {
        let settings = self.settings.as_ref();
        settings.is_some_and(|settings| settings.filter.is_some())
    }

    fn is_failing(&self) -> bool {
        let writer = self.writer.as_ref();
        writer.is_none_or(|writer| writer.is_failing())
    }

    fn formatter<'d>(
        &'d self,
        headers: &'d BTreeMap<String, AuditedHeader>,
        control_group: Option<&'d AuditControlGroup>,
    ) -> Option<AuditFormatter<'d>> {
        let settings = self.settings.as_ref()?;
        Some(AuditFormatter {
            hasher: &self.hasher,
            caller_cache: &self.caller_cache,
            format: &settings.format,
            audited_headers: headers,
            control_group,
            key_holders: &[],
        })
    }
}

#[cfg(test)]
mod tests;
