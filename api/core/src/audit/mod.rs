//! Audit: who did what, written down before it changes anything and before its answer leaves.
//!
//! In: the facts about each request and its answer, and what is stored about devices. Out: lines in files, syslog or sockets, in the form of
//! Vault's audit log.
//!
//! Invariants
//! - If devices are enabled, nothing is changed and no answer leaves before one of them has the record, on the node that answers.
//! - A device that blocks or fails does not keep the others from their records.
//! - A device that has failed counts as working again only when it has taken a record.
//! - Every line of a device on a node holds the hash of the one before it.
//! - A secret is written as its HMAC under a salt that each device has of its own, the same on all nodes.

mod buffer;
mod chain;
mod errors;
mod filter;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod hash;
mod json;
mod measure;
mod record;
mod settings;
mod sink;
mod verify;
mod writer;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, Mutex, PoisonError, Weak},
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use futures_util::{FutureExt as _, StreamExt as _, future::join_all, stream::FuturesUnordered};
use metrics::counter;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Failure, Fields, Kept, Secret,
    aside::{in_place, in_turn},
};
use tokio::{sync::oneshot, time::timeout};

use self::{
    measure::METRICS,
    record::{Callers, Text, Writing},
    settings::{Settings, Target},
    sink::Sink,
    writer::{Ticket, Writer},
};
pub use self::{
    record::{Answered, Auth, AuthKey, Mount, Record, Wrapped, operation},
    verify::{Finding, Report, What, verify},
};

/// How long a request waits for a device to take its record.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long [`Audit::retest`] waits for a device.
const RETEST_WAIT: Duration = Duration::from_secs(1);
/// A longer record, bytes, is not kept in memory while its request is carried out.
const MAX_KEPT: usize = 16 << 10;
/// Bytes of response data whose hashing would hold up other requests.
const LARGE_RESPONSE: usize = 32 << 10;

/// Each has a thread, and writes every record.
pub(crate) const MAX_DEVICES: usize = 16;
/// Each is looked for in every request.
pub(crate) const MAX_HEADERS: usize = 64;

/// All that is stored about auditing: one value, so that its log index tells whether what a node works with is current.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// By path, without a slash at the end.
    pub devices: BTreeMap<String, Device>,
    /// Request headers that are written, by name in lower case.
    #[serde(default)]
    pub headers: BTreeMap<String, Header>,
}

impl Kept for Table {
    const FOLDER: &str = "audit";
}

impl Table {
    /// Checks that a device can be added at `path`, which has no slash at either end. The error is for the operator.
    pub(crate) fn check_room(&self, path: &str) -> Result<(), String> {
        if path.is_empty() {
            return Err("missing path".to_owned());
        }
        let lies_in =
            |inner: &str, outer: &str| format!("{inner}/").starts_with(&format!("{outer}/"));
        let is_near = |known: &String| lies_in(known, path) || lies_in(path, known);
        if self.devices.keys().any(is_near) {
            return Err("path already in use".to_owned());
        }
        if self.devices.len() >= MAX_DEVICES {
            return Err(format!(
                "cannot enable more than {MAX_DEVICES} audit devices"
            ));
        }
        Ok(())
    }
}

/// A device as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// `file`, `syslog` or `socket`.
    #[serde(rename = "type")]
    pub kind: String,
    /// For people.
    pub description: String,
    /// Kept for clients that set it; DR replication copies local devices too.
    pub local: bool,
    /// As they were sent.
    pub options: BTreeMap<String, String>,
    /// Key of its hashes.
    pub salt: Secret,
}

impl Device {
    /// Checks its type and options, without opening its target.
    pub(crate) fn check(&self) -> Result<(), String> {
        // Not in `Settings::parse`: a stored device that has the option must keep working.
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
        Settings::parse(&self.kind, &self.options).map(drop)
    }

    /// Checks that it can work beside the devices of `table`, on this node at least. The error is for the operator who enables it.
    pub(crate) async fn try_out(&self, table: &Table) -> Result<(), String> {
        self.check()?;
        let target = Settings::parse(&self.kind, &self.options)?.target;
        let (done, outcome) = oneshot::channel();
        let failed = match &target {
            Target::File { path, .. } => {
                format!(
                    "sanity check failed; unable to open {:?} for writing",
                    path.display().to_string()
                )
            }
            Target::Stdout | Target::Discard | Target::Syslog { .. } | Target::Socket { .. } => {
                "audit backend failed test message".to_owned()
            }
        };
        // Opening can block for ever, a pipe that nobody reads for one: not on a thread that the runtime waits for at its end.
        let work = std::thread::Builder::new().name("audit-try".to_owned());
        let files = table.devices.iter();
        let files = files.filter_map(|(name, device)| Some((name.clone(), device.file()?)));
        let (files, own): (Vec<_>, _) = (files.collect(), self.file());
        let check = {
            let failed = failed.clone();
            move || {
                Sink::try_out(&target).map_err(|error| format!("{failed}: {error}"))?;
                own.map_or(Ok(()), |own| check_unused(&own, &files))
            }
        };
        let started = work.spawn(move || done.send(check()));
        started.map_err(|error| format!("{failed}: {error}"))?;
        match timeout(PATIENCE, outcome).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(format!("{failed}: timed out")),
        }
    }

    /// The file that it writes, if it does.
    fn file(&self) -> Option<PathBuf> {
        match Settings::parse(&self.kind, &self.options).ok()?.target {
            Target::File { path, .. } => Some(path),
            Target::Stdout | Target::Discard | Target::Syslog { .. } | Target::Socket { .. } => {
                None
            }
        }
    }

    /// What stands in the device's records for `text`.
    #[must_use]
    pub(crate) fn hash(&self, text: &str) -> String {
        hash::Hasher::new(self.salt.reveal()).hash(text.as_bytes())
    }
}

/// Refuses a file that one of `others`, device paths and their files, writes under any name: two writers would break each other's hash chain.
fn check_unused(file: &Path, others: &[(String, PathBuf)]) -> Result<(), String> {
    let mut others = others.iter();
    match others.find(|(_, other)| other == file || sink::is_same_file(other, file)) {
        Some((device, _)) => Err(format!(
            "\"file_path\" {file:?} already in use on device: \"{device}/\""
        )),
        None => Ok(()),
    }
}

/// The audit settings of a request header.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct Header {
    /// Whether audit records contain the HMAC of the header's value instead of the value.
    #[serde(default)]
    pub hmac: bool,
}

/// No device has taken a record: the request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no audit device could record this request")]
pub struct AuditError;

impl From<AuditError> for Failure {
    fn from(error: AuditError) -> Self {
        Self::Internal(error.to_string())
    }
}

/// A node's devices.
pub struct Audit {
    devices: ArcSwap<Devices>,
    /// See [`Audit::take_over`]. Held while the devices are changed.
    former: Mutex<Vec<Weak<Running>>>,
    patience: Duration,
}

#[derive(Default)]
struct Devices {
    /// Log index of the table that they are of.
    version: u64,
    all: Vec<Arc<Running>>,
    headers: BTreeMap<String, Header>,
}

/// A device at work.
struct Running {
    path: String,
    stored: Device,
    /// `None`: what is stored makes no sense to this version, or there is no thread for it. It takes no records then.
    work: Option<(Settings, Writer)>,
    hasher: hash::Hasher,
    callers: Callers,
}

impl Default for Audit {
    fn default() -> Self {
        Self::with_patience(PATIENCE)
    }
}

impl Audit {
    fn with_patience(patience: Duration) -> Self {
        LazyLock::force(&METRICS);
        Self {
            devices: ArcSwap::default(),
            former: Mutex::default(),
            patience,
        }
    }

    /// Whether any device is enabled.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.devices.load().all.is_empty()
    }

    /// Whether every device that takes any request has failed: those without a filter, or all if each has one.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        let devices = self.devices.load();
        let all = &devices.all;
        let has_unfiltered = all.iter().any(|device| !device.is_filtered());
        let counts = |device: &&Arc<Running>| !has_unfiltered || !device.is_filtered();
        !all.is_empty() && all.iter().filter(counts).all(|device| device.is_failing())
    }

    /// Writes `record` to the failing devices, whatever their filters, and waits briefly for the outcome.
    pub(crate) async fn retest(&self, record: &Record<'_>) {
        let devices = self.devices.load_full();
        let mut tickets = Vec::new();
        for device in &devices.all {
            // The records of a device that blocks are test enough.
            if let Some((_, writer)) = &device.work
                && writer.is_failing()
                && writer.is_idle()
                && let Some(writing) = device.writing(&devices.headers)
            {
                let text = writing.record(record, None, None);
                tickets.extend(writer.write(&text.bytes).await);
            }
        }
        // The writers keep the outcome, also a late one.
        let _ = timeout(RETEST_WAIT, one_of(&tickets)).await;
    }

    /// Whether devices are enabled, and all of them write over the network.
    pub(crate) fn is_only_remote(&self) -> bool {
        let devices = self.devices.load();
        let is_remote = |device: &Arc<Running>| {
            let work = device.work.as_ref();
            work.is_some_and(|(settings, _)| settings.target.is_remote())
        };
        !devices.all.is_empty() && devices.all.iter().all(is_remote)
    }

    /// Log index of the [`Table`] that the devices are of; 0: none was stored.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.devices.load().version
    }

    /// Goes on with those of `former`'s devices that are unchanged. After a restore, requests in flight still write through `former`,
    /// and two writers on one file would fork its hash chain.
    pub fn take_over(&self, former: &Self) {
        let devices = former
            .devices
            .load()
            .all
            .iter()
            .map(Arc::downgrade)
            .collect();
        *self.former.lock().unwrap_or_else(PoisonError::into_inner) = devices;
    }

    /// Makes the devices those of `table`, whose log index is `version`. What has not changed goes on. Older versions are passed over.
    pub fn follow(&self, version: u64, table: &Table) {
        // Every request comes here.
        if version <= self.version() {
            return;
        }
        let mut former = self.former.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.devices.load();
        if version <= now.version {
            return;
        }
        let former: Vec<_> = former.drain(..).filter_map(|it| it.upgrade()).collect();
        let is_failing = self.is_failing();
        let running = table.devices.iter().map(|(path, stored)| {
            let same = |running: &&Arc<Running>| running.path == *path && running.stored == *stored;
            match now.all.iter().chain(&former).find(same) {
                Some(running) => Arc::clone(running),
                None => {
                    let running = Running::start(path, stored, self.patience);
                    if is_failing && let Some((_, writer)) = &running.work {
                        // It may have the same fault.
                        writer.mark_failing();
                    }
                    Arc::new(running)
                }
            }
        });
        let devices = Devices {
            version,
            all: running.collect(),
            headers: table.headers.clone(),
        };
        self.devices.store(Arc::new(devices));
    }

    /// Writes that a request begins; what is `Err` must not be carried out.
    pub async fn request(&self, record: &Record<'_>) -> Result<(), AuditError> {
        let (queued, _) = self.begin(record).await;
        self.written(queued).await
    }

    /// Only queues that a request begins, for [`Audit::written`]; and what [`Audit::response`] can use again.
    pub(crate) async fn begin(&self, record: &Record<'_>) -> (Queued, Begun) {
        let devices = self.devices.load_full();
        let mut texts = Vec::new();
        let mut queued = Queued::new(&METRICS.request);
        for (at, device) in devices.wanted(record) {
            let writing = device.writing(&devices.headers);
            let write = || writing.map(|writing| writing.record(record, None, None));
            let text = in_turn(record.fields.is_some_and(Fields::is_large), write).await;
            queued.add(device, text.as_ref()).await;
            let kept = text.filter(|text| text.bytes.len() <= MAX_KEPT && !text.is_truncated);
            texts.extend(kept.map(|text| (at, text)));
        }
        let version = devices.version;
        (queued, Begun { version, texts })
    }

    /// Writes what became of a request; what is `Err` must not be answered. `begun`: of the same request.
    pub(crate) async fn response(
        &self,
        record: &Record<'_>,
        answer: &Answered<'_>,
        begun: Option<&Begun>,
    ) -> Result<(), AuditError> {
        let devices = self.devices.load_full();
        let begun = begun.filter(|begun| begun.version == devices.version);
        let mut queued = Queued::new(&METRICS.response);
        for (at, device) in devices.wanted(record) {
            let first = begun.and_then(|begun| begun.text_of(at));
            let writing = device.writing(&devices.headers);
            let is_large = answer.data.is_some_and(|data| data.len() > LARGE_RESPONSE)
                || record.fields.is_some_and(Fields::is_large);
            // It waits for no turn: the request may have committed, and its record must not be lost to the deadline.
            let write = || writing.map(|writing| writing.record(record, Some(answer), first));
            let text = in_place(is_large, write);
            queued.add(device, text.as_ref()).await;
        }
        self.written(queued).await
    }

    /// Returns when a device has the record, or none wants it.
    pub(crate) async fn written(&self, queued: Queued) -> Result<(), AuditError> {
        let is_written = match queued.tickets.as_slice() {
            [] => !queued.is_wanted,
            [only] => only.is_written().await,
            several => Box::pin(one_of(several)).await,
        };
        queued.kind.count(queued.began, is_written);
        if is_written {
            return Ok(());
        }
        counter!("strongroom.refused_total", "why" => "audit").increment(1);
        Err(AuditError)
    }

    /// Opens files and connections anew: for SIGHUP, after files were renamed.
    pub async fn reopen(&self) {
        let devices = self.devices.load_full();
        let writers = devices.all.iter().filter_map(|device| device.work.as_ref());
        join_all(writers.map(|(_, writer)| writer.reopen())).await;
    }
}

/// A record in the queues of the devices that have room for it. It is written whether somebody waits for that or not.
#[must_use]
pub(crate) struct Queued {
    tickets: Vec<Ticket>,
    /// By any device.
    is_wanted: bool,
    kind: &'static measure::Kind,
    began: Instant,
}

impl Queued {
    fn new(kind: &'static measure::Kind) -> Self {
        Self {
            tickets: Vec::new(),
            is_wanted: false,
            kind,
            began: Instant::now(),
        }
    }

    /// Nobody will wait for it. Unless it is written already, it counts as failed.
    pub(crate) fn abandon(self) {
        let is_written = |ticket: &Ticket| ticket.is_written().now_or_never() == Some(true);
        let is_written = !self.is_wanted || self.tickets.iter().any(is_written);
        self.kind.count(self.began, is_written);
    }

    async fn add(&mut self, device: &Running, text: Option<&Text>) {
        self.is_wanted = true;
        if let (Some((_, writer)), Some(text)) = (&device.work, text) {
            self.tickets.extend(writer.write(&text.bytes).await);
        }
    }
}

/// Whether one is written: known as soon as one is, or all have failed.
async fn one_of(tickets: &[Ticket]) -> bool {
    let mut all: FuturesUnordered<_> = tickets.iter().map(Ticket::is_written).collect();
    while let Some(is_written) = all.next().await {
        if is_written {
            return true;
        }
    }
    false
}

/// The records of a request's beginning, for each device that wanted it: that of its answer repeats most of them.
pub(crate) struct Begun {
    /// Of the devices. They are not held: one that is disabled lets go of its file at once.
    version: u64,
    /// With the device's place among all: filters may choose other devices for the response.
    texts: Vec<(usize, Text)>,
}

impl Begun {
    fn text_of(&self, device: usize) -> Option<&Text> {
        let found = self.texts.iter().find(|(at, _)| *at == device);
        found.map(|(_, text)| text)
    }
}

impl Devices {
    /// Devices that get the record, with their places among all.
    fn wanted(&self, record: &Record<'_>) -> impl Iterator<Item = (usize, &Running)> {
        let subject = record.subject();
        let is_wanted = move |device: &&Running| match &device.work {
            Some((settings, _)) => {
                let filter = settings.filter.as_ref();
                !settings.is_fallback && filter.is_none_or(|filter| filter.wants(&subject))
            }
            None => true,
        };
        let all = || self.all.iter().map(|device| &**device);
        let nobody = !all().any(|device| is_wanted(&device));
        let is_fallback = |device: &Running| {
            let settings = device.work.as_ref().map(|(settings, _)| settings);
            settings.is_some_and(|settings| settings.is_fallback)
        };
        all()
            .enumerate()
            .filter(move |(_, device)| is_wanted(device) || nobody && is_fallback(device))
    }
}

impl Running {
    fn start(path: &str, stored: &Device, patience: Duration) -> Self {
        let work = Settings::parse(&stored.kind, &stored.options).and_then(|settings| {
            let writer = Writer::start(path, settings.target.clone(), patience);
            Ok((settings, writer.map_err(|error| error.to_string())?))
        });
        if let Err(error) = &work {
            tracing::error!(device = path, error, "failed to start an audit device");
        }
        Self {
            path: path.to_owned(),
            stored: stored.clone(),
            work: work.ok(),
            hasher: hash::Hasher::new(stored.salt.reveal()),
            callers: Callers::default(),
        }
    }

    fn is_filtered(&self) -> bool {
        let work = self.work.as_ref();
        work.is_some_and(|(settings, _)| settings.filter.is_some())
    }

    fn is_failing(&self) -> bool {
        let work = self.work.as_ref();
        work.is_none_or(|(_, writer)| writer.is_failing())
    }

    fn writing<'d>(&'d self, headers: &'d BTreeMap<String, Header>) -> Option<Writing<'d>> {
        let (settings, _) = self.work.as_ref()?;
        Some(Writing {
            hasher: &self.hasher,
            callers: &self.callers,
            format: &settings.format,
            headers,
        })
    }
}

#[cfg(test)]
mod tests;
