//! Starts and stops a node's plugins as it gains and loses leadership, and runs their periodic work.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_plugins::{CatalogEntry, PluginError, PluginHost};
use tokio::task::{AbortHandle, JoinSet};

use super::{
    catalog, databases::CoreDatabasePlugins, instances::server_request, leadership::Plugins,
};
use crate::{
    message::error::ApiError,
    state::{
        core::{Core, PluginRuntime},
        mounts::{Mount, MountTable},
    },
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// As in Vault, a plugin's periodic work is a `rollback` request every minute.
const ROLLBACK_INTERVAL: Duration = Duration::from_secs(60);
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of mounts of one plugin that start or do periodic work at a time. It is for each
/// plugin, so that one that hangs delays no other.
const MAX_TASKS_PER_PLUGIN: usize = 64;

/// Kills all plugins when the core's life ends.
struct KillOnDrop<'a>(&'a PluginHost);

impl Drop for KillOnDrop<'_> {
    fn drop(&mut self) {
        self.0.kill_all();
    }
}

impl Core {
    /// Lets this core run plugins on `host`, while it leads and `may_act` is true. `now_ms` is
    /// the node's clock. Only the first call counts.
    pub fn enable_plugins(
        self: &Arc<Self>,
        host: Arc<PluginHost>,
        may_act: impl Fn() -> bool + Send + Sync + 'static,
        now_ms: fn() -> u64,
    ) {
        self.plugin_runtime().get_or_init(|| PluginRuntime {
            host,
            core: Arc::downgrade(self),
            may_act: Box::new(may_act),
            now_ms,
            term: parking_lot::Mutex::default(),
            databases: Arc::new(CoreDatabasePlugins(Arc::downgrade(self))),
        });
    }

    /// Keeps the plugins of all mounts running while this node leads, and stops them otherwise.
    /// Dropping the future kills them.
    pub async fn supervise_plugins(&self) -> ! {
        let plugins = self.plugins().ok();
        let Some(plugins) = plugins.filter(|plugins| plugins.runtime.host.is_enabled()) else {
            std::future::pending::<!>().await
        };
        let host = &*plugins.runtime.host;
        let _guard = KillOnDrop(host);
        let mut tasks = JoinSet::new();
        // By the mount's UUID: the plugin of each running task, and when periodic work is next due.
        let mut busy = HashMap::<String, (String, AbortHandle)>::new();
        let mut due_at = HashMap::<String, Instant>::new();
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            checks.tick().await;
            while tasks.try_join_next().is_some() {}
            busy.retain(|_, (_, task)| !task.is_finished());
            // Without the current table, the last one still shows a loss of leadership.
            let mounts = self.mount_table().await;
            let mounts = mounts.unwrap_or_else(|_| self.mounts().cached());
            let Ok(term) = plugins.term(&mounts) else {
                due_at.clear();
                continue;
            };
            host.retain_mounts(|uuid| mounts.find_by_uuid(uuid).is_some());
            due_at.retain(|uuid, _| mounts.find_by_uuid(uuid).is_some());

            let now = Instant::now();
            let mut idle: Vec<_> = (mounts.mounts.values())
                .filter(|mount| mount.plugin().is_some() && !mount.tainted)
                .filter(|mount| !busy.contains_key(&mount.uuid))
                .collect();
            // Those that have waited longest come first.
            idle.sort_by_key(|mount| due_at.get(&mount.uuid).copied());
            for mount in idle {
                let uuid = &mount.uuid;
                let due_at = due_at.entry(uuid.clone());
                let due_at = due_at.or_insert(now + ROLLBACK_INTERVAL);
                let is_due = *due_at <= now;
                let siblings = busy.values().filter(|(name, _)| name == mount.type_name());
                if (!is_due && host.is_started(uuid, term))
                    || siblings.count() >= MAX_TASKS_PER_PLUGIN
                {
                    continue;
                }
                if is_due {
                    *due_at = now + ROLLBACK_INTERVAL;
                }
                let (core, name) = (plugins.runtime.core.clone(), mount.type_name().to_owned());
                let (mounts, mount) = (Arc::clone(&mounts), Arc::clone(mount));
                // A failure to start is logged by the host, or is a condition of the node.
                let task = tasks.spawn(async move {
                    let core = core.upgrade().ok_or(ApiError::Sealed)?;
                    core.plugins()?.maintain(&mounts, &mount, is_due).await
                });
                busy.insert(uuid.clone(), (name, task));
            }
        }
    }

    /// The plugins that are registered or mounted, and that this node cannot run.
    pub async fn unavailable_plugins(&self) -> Result<Vec<(CatalogEntry, PluginError)>, ApiError> {
        // In this order, a node that is catching up sees the entry of each mount that it sees.
        let mounts = self.mount_table().await?;
        let entries = catalog::list(self.storage()).await?;
        let mounted = mounts.mounts.values().filter_map(|mount| {
            let plugin = mount.plugin()?;
            Some((mount.plugin_type(), &plugin.name, &plugin.version))
        });
        let mut unregistered: BTreeSet<_> = mounted.collect();

        let mut unavailable = Vec::new();
        for entry in &entries {
            unregistered.remove(&(entry.kind, &entry.name, &entry.version));
            let checked = match self.plugin_host() {
                Some(host) => host.check_binary(entry).await,
                None => Err(PluginError::Disabled),
            };
            unavailable.extend(checked.err().map(|error| (entry.clone(), error)));
        }
        for (kind, name, version) in unregistered {
            let entry = CatalogEntry {
                name: name.clone(),
                kind,
                version: version.clone(),
                command: String::new(),
                args: Vec::new(),
                env: Vec::new(),
                sha256: String::new(),
            };
            unavailable.push((entry, PluginError::NotRegistered));
        }
        Ok(unavailable)
    }
}

impl Plugins<'_> {
    /// Starts the plugin of `mount` if necessary, and lets it do its periodic work if that `is_due`.
    async fn maintain(
        self,
        mounts: &MountTable,
        mount: &Mount,
        is_due: bool,
    ) -> Result<(), ApiError> {
        // A start is no reason to delay a leadership transfer, but must not begin during one.
        drop(self.begin_request()?);
        let backend = self.backend(mounts, mount).await?;
        let current = self.core.mount_table().await?;
        if let Some(mount) = current.find_by_uuid(&mount.uuid) {
            self.publish((&current, mount), &backend).await?;
        }
        if is_due {
            let _ticket = self.begin_request()?;
            let request = server_request(mount, "rollback", "");
            let reply = backend.handle(request, ROLLBACK_TIMEOUT).await;
            if reply.is_ok_and(|reply| reply.error.is_some_and(|it| !it.is_unsupported())) {
                // The error is not logged, because its text may contain names of secrets.
                let plugin = mount.type_name();
                tracing::warn!(
                    plugin,
                    "a plugin's periodic work failed and will be retried"
                );
            }
        }
        Ok(())
    }
}
