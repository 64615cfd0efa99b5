//! The processes and instances of all plugins on one node.
//!
//! A plugin that can multiplex has one process for each catalog entry. Any other has one for each
//! mount or database connection. A process lasts as long as it has an instance.

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use strongroom_kit::{Failure, fips, lease::EXTERNAL_CALL_TIMEOUT, plugin::PluginChannel};
use tokio::{sync::Semaphore, task::spawn_blocking};

use crate::{
    backend::{Backend, BackendSetup, NewestInstance},
    binary::{Binary, FileVersion},
    catalog::{CatalogEntry, PluginType},
    drain::{DrainGuard, RequestGate, RequestTicket},
    error::PluginError,
    instance::Instance,
    process::{Faults, MAX_CALLS, Process, START_TIMEOUT},
    records::RunningPlugin,
    sandbox::HostSettings,
};

/// How long a former leader's plugins may finish their calls. They can no longer write.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// Runs plugins for one core.
pub struct PluginHost {
    settings: Arc<HostSettings>,
    gate: RequestGate,
    /// The checksum of each command's file when it was last read.
    checksums: Mutex<HashMap<String, (FileVersion, String)>>,
    entries: Mutex<HashMap<CatalogEntry, Arc<EntrySlot>>>,
    processes: Mutex<Vec<(CatalogEntry, Weak<Process>)>>,
    /// By the mount's UUID.
    mounts: Mutex<HashMap<String, Arc<MountSlot>>>,
}

#[derive(Default)]
struct EntrySlot {
    /// The process that new instances share. Locked while one starts.
    shared: tokio::sync::Mutex<Weak<Process>>,
    faults: Arc<Faults>,
}

struct MountSlot {
    /// Locked while it starts.
    backend: tokio::sync::Mutex<Option<Arc<Backend>>>,
    /// Bounds the requests that wait for that.
    waiters: Semaphore,
    newest: NewestInstance,
    requests: RequestGate,
    /// Failures to set the instance up.
    faults: Faults,
    /// The plugin's label and the cause, if the last attempt to start the instance has failed.
    start_failure: Mutex<Option<(String, String)>>,
}

impl PluginHost {
    /// Creates a host. It starts no plugin by itself.
    #[must_use]
    pub fn new(settings: HostSettings) -> Arc<Self> {
        Arc::new(Self {
            settings: Arc::new(settings),
            gate: RequestGate::default(),
            checksums: Mutex::default(),
            entries: Mutex::default(),
            processes: Mutex::default(),
            mounts: Mutex::default(),
        })
    }

    /// Whether this node may run plugins at all.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !fips::ENABLED && self.settings.directory.is_some()
    }

    fn directory(&self) -> Result<&Path, PluginError> {
        if fips::ENABLED {
            return Err(PluginError::Fips);
        }
        let directory = self.settings.directory.as_deref();
        directory.ok_or(PluginError::Disabled)
    }

    /// Checks that plugins are enabled, and that the entry's file is in their directory.
    pub fn check_command(&self, entry: &CatalogEntry) -> Result<(), PluginError> {
        Binary::open(self.directory()?, &entry.command).map(drop)
    }

    /// Like [`PluginHost::check_command`], and also compares the checksum. An unchanged file is not
    /// read again.
    pub async fn check_binary(&self, entry: &CatalogEntry) -> Result<(), PluginError> {
        self.verified_binary(entry, true).await.map(drop)
    }

    async fn verified_binary(
        &self,
        entry: &CatalogEntry,
        trusts_known_checksum: bool,
    ) -> Result<Arc<Binary>, PluginError> {
        // The directory may be on a network file system.
        let (directory, command) = (self.directory()?.to_owned(), entry.command.clone());
        let opening = spawn_blocking(move || Binary::open(&directory, &command));
        let binary = Arc::new(opening.await.map_err(|_| PluginError::Stopped)??);
        let known = self.checksums.lock().get(&entry.command).cloned();
        let known = known.filter(|(version, sha256)| {
            *version == binary.version && (trusts_known_checksum || *sha256 != entry.sha256)
        });
        let sha256 = match known {
            Some((_, sha256)) => sha256,
            None => {
                let file = Arc::clone(&binary);
                let hashing = spawn_blocking(move || file.sha256());
                let sha256 = hashing.await.map_err(|_| PluginError::Stopped)??;
                let known = (binary.version, sha256.clone());
                self.checksums.lock().insert(entry.command.clone(), known);
                sha256
            }
        };
        if sha256 != entry.sha256 {
            return Err(PluginError::Checksum(binary.path.clone()));
        }
        Ok(binary)
    }

    async fn start(
        &self,
        entry: &CatalogEntry,
        faults: Arc<Faults>,
    ) -> Result<Arc<Process>, PluginError> {
        let binary = self.verified_binary(entry, false).await?;
        let process = Arc::new(Process::start(entry, &binary, &self.settings, faults).await?);
        let mut processes = self.processes.lock();
        processes.retain(|(_, process)| process.strong_count() > 0);
        processes.push((entry.clone(), Arc::downgrade(&process)));
        Ok(process)
    }

    fn entry_slot(&self, entry: &CatalogEntry) -> Arc<EntrySlot> {
        Arc::clone(self.entries.lock().entry(entry.clone()).or_default())
    }

    /// A new instance, in the entry's shared process or in a new one.
    async fn instance(&self, entry: &CatalogEntry) -> Result<Instance, PluginError> {
        let slot = self.entry_slot(entry);
        let mut shared = slot.shared.lock().await;
        if let Some(process) = shared.upgrade().filter(|process| process.is_usable()) {
            return Ok(Instance::new(process, entry));
        }
        slot.faults.check(Instant::now())?;
        let process = self.start(entry, Arc::clone(&slot.faults)).await?;
        if process.is_multiplexed {
            *shared = Arc::downgrade(&process);
        }
        Ok(Instance::new(process, entry))
    }

    /// Runs a plugin once in a process of its own, to learn its version and special paths.
    pub async fn inspect(&self, setup: BackendSetup) -> Result<RunningPlugin, PluginError> {
        let process = self.start(&setup.entry, Arc::default()).await?;
        let instance = Instance::new(process, &setup.entry);
        if setup.entry.kind != PluginType::Database {
            let backend = Backend::set_up(instance, setup, &NewestInstance::default()).await?;
            return Ok(backend.running.clone());
        }
        let method = "/dbplugin.v5.Database/Type";
        instance.request::<()>(method, &(), START_TIMEOUT).await?;
        Ok(RunningPlugin {
            version: instance.reported_version().await?,
            ..RunningPlugin::default()
        })
    }

    /// A new instance of a database plugin.
    pub async fn connect(
        &self,
        entry: &CatalogEntry,
    ) -> Result<Arc<dyn PluginChannel>, PluginError> {
        Ok(Arc::new(self.instance(entry).await?))
    }

    fn mount_slot(&self, uuid: &str) -> Arc<MountSlot> {
        let mut mounts = self.mounts.lock();
        if let Some(slot) = mounts.get(uuid) {
            return Arc::clone(slot);
        }
        let slot = Arc::new(MountSlot {
            backend: tokio::sync::Mutex::default(),
            waiters: Semaphore::new(MAX_CALLS),
            newest: NewestInstance::default(),
            requests: RequestGate::default(),
            faults: Faults::default(),
            start_failure: Mutex::default(),
        });
        mounts.insert(uuid.to_owned(), Arc::clone(&slot));
        slot
    }

    /// The instance of the mount with this UUID for the leader's `term`. If there is none, `setup`
    /// is awaited and one is started. The outer error is that of `setup`.
    pub async fn backend(
        &self,
        uuid: &str,
        term: u64,
        setup: impl Future<Output = Result<BackendSetup, Failure>>,
    ) -> Result<Result<Arc<Backend>, PluginError>, Failure> {
        let slot = self.mount_slot(uuid);
        let Ok(_permit) = slot.waiters.try_acquire() else {
            return Ok(Err(PluginError::Busy));
        };
        let mut current = slot.backend.lock().await;
        if let Some(backend) = current.as_ref().filter(|backend| backend.serves(term)) {
            return Ok(Ok(Arc::clone(backend)));
        }
        *current = None;
        let setup = setup.await?;
        let label = setup.entry.label();
        let started = Box::pin(self.start_backend(&slot, setup)).await;
        // Nothing is attempted during a pause, which also follows the crash of a working plugin.
        if !matches!(started, Err(PluginError::Paused { .. })) {
            let cause = started.as_ref().err().map(PluginError::to_log_text);
            *slot.start_failure.lock() = cause.map(|cause| (label, cause));
        }
        *current = started.clone().ok();
        Ok(started)
    }

    /// The cause for each plugin that has failed its last start for a mount, by the plugin's label.
    #[must_use]
    pub fn start_failures(&self) -> BTreeMap<String, String> {
        let mounts = self.mounts.lock();
        let slots = mounts.values();
        slots
            .filter_map(|slot| slot.start_failure.lock().clone())
            .collect()
    }

    async fn start_backend(
        &self,
        slot: &MountSlot,
        setup: BackendSetup,
    ) -> Result<Arc<Backend>, PluginError> {
        slot.faults.check(Instant::now())?;
        let label = setup.entry.label();
        let instance = self.instance(&setup.entry).await?;
        let process = Arc::clone(&instance.process);
        let starting = async {
            let backend = Backend::set_up(instance, setup, &slot.newest).await?;
            backend.initialize().await?;
            Ok::<_, PluginError>(Arc::new(backend))
        };
        let started = starting.await;
        // The end of a process has been logged, and has its own pause.
        if let (Err(cause), true) = (&started, process.is_usable()) {
            slot.faults.report(&label, cause.clone());
        }
        started
    }

    /// Whether the mount with this UUID has an instance for `term`, or one is starting.
    #[must_use]
    pub fn is_started(&self, uuid: &str, term: u64) -> bool {
        let slot = self.mount_slot(uuid);
        let current = slot.backend.try_lock();
        current.map_or(true, |it| it.as_ref().is_some_and(|it| it.serves(term)))
    }

    /// Makes the next use of a mount start `entry` in a new process, without a pause. Calls in
    /// flight finish in the old one. Other mounts that are reloaded next share the new process.
    pub async fn reload_mount(&self, uuid: &str, entry: &CatalogEntry) {
        let (slot, entry_slot) = (self.mount_slot(uuid), self.entry_slot(entry));
        let old = slot.backend.lock().await.take();
        let mut shared = entry_slot.shared.lock().await;
        if old.is_some_and(|old| std::ptr::eq(shared.as_ptr(), old.process())) {
            *shared = Weak::new();
        }
        slot.faults.clear();
        entry_slot.faults.clear();
    }

    /// Makes the connections of a database plugin start it again at their next use.
    pub fn reload_database(&self, name: &str) {
        let is_selected = |it: &CatalogEntry| it.kind == PluginType::Database && it.name == name;
        self.entries.lock().retain(|entry, _| !is_selected(entry));
        self.for_each_process(is_selected, |it| it.retire(EXTERNAL_CALL_TIMEOUT));
    }

    /// Closes the instances of all mounts but those whose UUID `exists`.
    pub fn retain_mounts(&self, exists: impl Fn(&str) -> bool) {
        self.mounts.lock().retain(|uuid, _| exists(uuid));
    }

    /// Stops all plugins, once their calls in flight have finished or after a few seconds.
    pub fn stop_all(&self) {
        self.for_each_process(|_| true, |process| process.retire(STOP_GRACE));
        self.entries.lock().clear();
        self.mounts.lock().clear();
    }

    /// Kills all plugins now.
    pub fn kill_all(&self) {
        self.for_each_process(|_| true, Process::kill);
        self.mounts.lock().clear();
    }

    fn for_each_process(&self, filter: impl Fn(&CatalogEntry) -> bool, action: impl Fn(&Process)) {
        let processes = self.processes.lock();
        let selected = processes.iter().filter(|(entry, _)| filter(entry));
        for process in selected.filter_map(|(_, process)| process.upgrade()) {
            action(&process);
        }
    }

    /// Counts a request as in flight. Fails with [`Failure::NotLeader`] during a
    /// [drain](PluginHost::drain).
    pub fn begin_request(&self) -> Result<RequestTicket, Failure> {
        self.gate.admit()
    }

    /// Counts a request as in flight for the mount with this UUID.
    pub fn begin_mount_request(&self, uuid: &str) -> Result<RequestTicket, Failure> {
        self.mount_slot(uuid).requests.admit()
    }

    /// Waits for the requests to a mount, and returns whether they have finished within `limit`.
    pub async fn finish_mount_requests(&self, uuid: &str, limit: Duration) -> bool {
        self.mount_slot(uuid).requests.wait_until_idle(limit).await
    }

    /// Prepares a leadership transfer: admits no request until the result is dropped, and waits a
    /// few seconds for those in flight.
    pub async fn drain(&self) -> DrainGuard {
        self.gate.drain().await
    }
}
