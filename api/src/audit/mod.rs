//! Audit: who did what, written down before it is done and before its answer leaves.
//!
//! In: the facts about each request and its answer, and what is stored about devices. Out: lines in files, syslog or sockets, in the form of
//! Vault's audit log.
//!
//! Invariants
//! - If devices are enabled, nothing is carried out and no answer leaves before one of them has the record, on the node that answers.
//! - A device that blocks or fails does not keep the others from their records.
//! - Every line of a device on a node holds the hash of the one before it.
//! - A secret is written as its HMAC under a salt that each device has of its own, the same on all nodes.

mod chain;
mod filter;
mod hash;
mod record;
mod settings;
mod sink;
mod verify;
mod writer;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use arc_swap::ArcSwap;
use futures_util::future::{join_all, select_ok};
use metrics::{counter, describe_counter};
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Kept, Secret};
use tokio::{sync::oneshot, time::timeout};

use self::{
    record::Writing,
    settings::{Settings, Target},
    sink::Sink,
    writer::Writer,
};
pub use self::{
    record::{Answered, Auth, Mount, Record, Wrapped, operation},
    verify::{Finding, Report, What, verify},
};
use crate::alarm::Alarms;

/// How long a request waits for a device to take its record.
const PATIENCE: Duration = Duration::from_secs(10);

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

/// A device as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// `file`, `syslog` or `socket`.
    #[serde(rename = "type")]
    pub kind: String,
    /// For people.
    pub description: String,
    /// Kept for clients that set it; there is one cluster.
    pub local: bool,
    /// As they were sent.
    pub options: BTreeMap<String, String>,
    /// Key of its hashes.
    pub salt: Secret,
}

impl Device {
    /// Finds out whether it can work, here at least. The error is for who enables it.
    pub(crate) async fn try_out(&self) -> Result<(), String> {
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
        let started = work.spawn(move || done.send(Sink::try_out(&target)));
        started.map_err(|error| format!("{failed}: {error}"))?;
        match timeout(PATIENCE, outcome).await {
            Ok(Ok(result)) => result.map_err(|error| format!("{failed}: {error}")),
            Ok(Err(_)) | Err(_) => Err(format!("{failed}: it does not answer")),
        }
    }

    /// The file that it writes, if it does.
    pub(crate) fn file(&self) -> Option<PathBuf> {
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

/// How a request header is written.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct Header {
    /// As a hash.
    #[serde(default)]
    pub hmac: bool,
}

/// No device has taken a record: the request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no audit device has taken the record of this request")]
pub struct AuditError;

impl From<AuditError> for Failure {
    fn from(error: AuditError) -> Self {
        Self::Internal(error.to_string())
    }
}

/// A node's devices.
pub struct Audit {
    devices: ArcSwap<Devices>,
    /// Held while they are changed.
    changing: Mutex<()>,
    patience: Duration,
    alarms: Alarms,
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
}

impl Default for Audit {
    fn default() -> Self {
        Self::with_patience(PATIENCE)
    }
}

impl Audit {
    fn with_patience(patience: Duration) -> Self {
        describe_counter!(
            "strongroom.audit_missed_total",
            "Records that an audit device did not take"
        );
        Self {
            devices: ArcSwap::default(),
            changing: Mutex::default(),
            alarms: Alarms::default(),
            patience,
        }
    }

    /// Whether any device is enabled.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.devices.load().all.is_empty()
    }

    /// Log index of the [`Table`] that the devices are of; 0: none was stored.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.devices.load().version
    }

    /// Makes the devices those of `table`, whose log index is `version`. What has not changed goes on. Older versions are passed over.
    pub fn follow(&self, version: u64, table: &Table) {
        // Every request comes here.
        if version <= self.version() {
            return;
        }
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.devices.load();
        if version <= now.version {
            return;
        }
        let running = table.devices.iter().map(|(path, stored)| {
            let same = |running: &&Arc<Running>| running.path == *path && running.stored == *stored;
            match now.all.iter().find(same) {
                Some(running) => Arc::clone(running),
                None => Arc::new(Running::start(path, stored, self.patience)),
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
        self.write(record, None).await
    }

    /// Writes what became of a request; what is `Err` must not be answered.
    pub async fn response(
        &self,
        record: &Record<'_>,
        answer: &Answered<'_>,
    ) -> Result<(), AuditError> {
        self.write(record, Some(answer)).await
    }

    /// Opens files and connections anew: for SIGHUP, after files were renamed.
    pub async fn reopen(&self) {
        let devices = self.devices.load_full();
        let writers = devices.all.iter().filter_map(|device| device.work.as_ref());
        join_all(writers.map(|(_, writer)| writer.reopen())).await;
    }

    async fn write(
        &self,
        record: &Record<'_>,
        answer: Option<&Answered<'_>>,
    ) -> Result<(), AuditError> {
        let devices = self.devices.load_full();
        let mut wanted = devices.wanted(record).peekable();
        if wanted.peek().is_none() {
            return Ok(());
        }
        let mut queued = (Vec::new(), Vec::new());
        for device in wanted {
            queued.extend(device.write(record, answer, &devices.headers).await);
        }
        let (written, wakes) = queued;
        // Other requests that are ready queue their records first: a device writes them all at once.
        tokio::task::yield_now().await;
        drop(wakes);
        // It wants at least one.
        let until = tokio::time::Instant::now() + self.patience;
        let has_one = !written.is_empty()
            && matches!(
                self.alarms.within(until.into(), select_ok(written)).await,
                Ok(Ok(_))
            );
        if has_one {
            return Ok(());
        }
        counter!("strongroom.refused_total", "why" => "audit").increment(1);
        Err(AuditError)
    }
}

impl Devices {
    /// Devices that get the record.
    fn wanted(&self, record: &Record<'_>) -> impl Iterator<Item = &Running> {
        let subject = record.subject();
        let is_wanted = move |device: &&Running| match &device.work {
            Some((settings, _)) => {
                let filter = settings.filter.as_ref();
                !settings.is_fallback && filter.is_none_or(|filter| filter.takes(&subject))
            }
            None => true,
        };
        let all = || self.all.iter().map(|device| &**device);
        let nobody = !all().any(|device| is_wanted(&device));
        let is_fallback = |device: &Running| {
            let settings = device.work.as_ref().map(|(settings, _)| settings);
            settings.is_some_and(|settings| settings.is_fallback)
        };
        all().filter(move |device| is_wanted(device) || nobody && is_fallback(device))
    }
}

impl Running {
    fn start(path: &str, stored: &Device, patience: Duration) -> Self {
        let work = Settings::parse(&stored.kind, &stored.options).and_then(|settings| {
            let writer = Writer::start(path, settings.target.clone(), patience / 10);
            Ok((settings, writer.map_err(|error| error.to_string())?))
        });
        if let Err(error) = &work {
            tracing::error!(device = path, error, "an audit device cannot be used");
        }
        Self {
            path: path.to_owned(),
            stored: stored.clone(),
            work: work.ok(),
            hasher: hash::Hasher::new(stored.salt.reveal()),
        }
    }

    async fn write(
        &self,
        record: &Record<'_>,
        answer: Option<&Answered<'_>>,
        headers: &BTreeMap<String, Header>,
    ) -> Option<(oneshot::Receiver<()>, writer::Wake)> {
        let (settings, writer) = self.work.as_ref()?;
        let writing = Writing {
            hasher: &self.hasher,
            format: &settings.format,
            headers,
        };
        writer.write(writing.record(record, answer)).await
    }
}

#[cfg(test)]
mod tests;
