//! Starts the instance of a mount's plugin, and keeps the mount's entry in step with it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_plugins::{
    CatalogEntry, MountPlugin, PluginError, RequestTicket,
    backend::{Backend, BackendSetup, messages::Request},
    records::RunningPlugin,
};

use super::{catalog, leadership::Plugins, services::Services};
use crate::{
    message::error::ApiError,
    ports::RequestId,
    state::{
        core::Core,
        mounts::{Mount, MountTable},
    },
    storage::Batch,
};

const STORAGE_TIMEOUT: Duration = Duration::from_secs(15);
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);

fn plugin_of(mount: &Mount) -> Result<&MountPlugin, ApiError> {
    let plugin = mount.plugin();
    plugin.ok_or_else(|| ApiError::Internal("the mount has no external plugin".to_owned()))
}

/// A request to the plugin of `mount`, without data or a client.
pub(crate) fn server_request(mount: &Mount, operation: &str, path: &str) -> Request {
    Request {
        operation: operation.to_owned(),
        path: path.to_owned(),
        data: "null".to_owned(),
        mount_point: mount.path.clone(),
        mount_type: mount.type_name().to_owned(),
        mount_accessor: mount.accessor.clone(),
        ..Request::default()
    }
}

impl Core {
    /// Waits for the requests that the plugin of a tainted mount is still executing. The secrets
    /// that they create get no lease, and can be revoked only while the mount has its data. A
    /// login creates none, and needs no token, so it must not be able to delay the removal.
    pub(crate) async fn finish_plugin_requests(&self, mount: &Mount) -> Result<(), ApiError> {
        if let (Some(host), Some(_)) = (self.plugin_host(), mount.plugin())
            && !mount.is_auth()
            && !host
                .finish_mount_requests(&mount.uuid, FINISH_TIMEOUT)
                .await
        {
            return Err(ApiError::bad_request(
                "the mount is disabled, but its plugin is still executing requests; it is removed \
                 when they have finished",
            ));
        }
        Ok(())
    }
}

impl Plugins<'_> {
    /// Counts a request to a plugin as in flight. Fails on a follower, and while leadership is being
    /// transferred.
    pub(crate) fn begin_request(self) -> Result<RequestTicket, ApiError> {
        let leading_term = self.core.storage().leading_term();
        leading_term.ok_or(ApiError::NotLeader)?;
        self.runtime.host.begin_request()
    }

    /// Counts a request as in flight for `mount`, whose removal then waits for it. A conflict if the
    /// removal has begun since the request was routed. A request that repairs a tainted mount is not
    /// counted, because a stream of them would prevent the removal.
    pub(crate) async fn begin_mount_request(
        self,
        mount: &Mount,
    ) -> Result<Option<RequestTicket>, ApiError> {
        if mount.tainted {
            return Ok(None);
        }
        let ticket = self.runtime.host.begin_mount_request(&mount.uuid)?;
        let mounts = self.core.mount_table().await?;
        match mounts.find_by_uuid(&mount.uuid) {
            Some(current) if !current.tainted => Ok(Some(ticket)),
            Some(_) | None => Err(ApiError::Overtaken),
        }
    }

    fn setup(self, entry: CatalogEntry, mount: &Mount, term: Option<u64>) -> BackendSetup {
        let backend_uuid = mount.plugin().map(|plugin| &plugin.backend_uuid);
        let backend_uuid = backend_uuid.filter(|uuid| !uuid.is_empty());
        BackendSetup {
            entry,
            uuid: backend_uuid.unwrap_or(&mount.uuid).clone(),
            options: mount.options.clone().unwrap_or_default(),
            term: term.unwrap_or_default(),
            services: Arc::new(Services {
                core: self.runtime.core.clone(),
                mount: mount.clone(),
                term,
            }),
        }
    }

    async fn entry_of(self, mount: &Mount) -> Result<CatalogEntry, ApiError> {
        let MountPlugin { name, version, .. } = plugin_of(mount)?;
        let entry = catalog::find(self.core.storage(), mount.plugin_type(), name, version).await?;
        entry.ok_or_else(|| PluginError::NotRegistered.to_failure(name))
    }

    /// Runs a plugin once for a mount that is about to be enabled.
    pub(crate) async fn inspect(
        self,
        entry: &CatalogEntry,
        mount: &Mount,
    ) -> Result<RunningPlugin, ApiError> {
        self.term(&*self.core.mount_table().await?)?;
        let _ticket = self.begin_request()?;
        let setup = self.setup(entry.clone(), mount, None);
        let inspected = Box::pin(self.runtime.host.inspect(setup)).await;
        inspected.map_err(|error| error.to_operator_failure(&entry.name))
    }

    /// Runs a plugin once, and returns the version that it reports. Empty if it reports none.
    pub(crate) async fn reported_version(self, entry: &CatalogEntry) -> Result<String, ApiError> {
        let unversioned = CatalogEntry {
            version: String::new(),
            ..entry.clone()
        };
        let mount = Mount::new("plugin/", &entry.name, "");
        Ok(self.inspect(&unversioned, &mount).await?.version)
    }

    async fn start(
        self,
        mounts: &MountTable,
        mount: &Mount,
    ) -> Result<Result<Arc<Backend>, PluginError>, ApiError> {
        let term = self.term(mounts)?;
        let setup = async {
            // From here on, only this node writes the mount's data, so the instance's reads are
            // current.
            let storage = self.core.storage();
            storage.linearize(Instant::now() + STORAGE_TIMEOUT).await?;
            let mounts = self.core.mount_table().await?;
            let mount = mounts.find_by_uuid(&mount.uuid);
            let mount = mount.ok_or(ApiError::Overtaken)?;
            Ok(self.setup(self.entry_of(mount).await?, mount, Some(term)))
        };
        let setup = Box::pin(setup);
        self.runtime.host.backend(&mount.uuid, term, setup).await
    }

    /// The running instance of `mount`, which is started if necessary.
    pub(crate) async fn backend(
        self,
        mounts: &MountTable,
        mount: &Mount,
    ) -> Result<Arc<Backend>, ApiError> {
        let started = self.start(mounts, mount).await?;
        started.map_err(|error| error.to_failure(mount.type_name()))
    }

    /// Stores what `backend` says about itself in the mount's entry, from which every node routes
    /// requests. Returns whether the entry in `mounts` was outdated.
    pub(crate) async fn publish(
        self,
        (mounts, mount): (&MountTable, &Mount),
        backend: &Backend,
    ) -> Result<bool, ApiError> {
        let plugin = plugin_of(mount)?;
        if plugin.running.as_ref() == Some(&backend.running) {
            return Ok(false);
        }
        let updated = mount.clone().with_plugin(MountPlugin {
            running: Some(backend.running.clone()),
            ..plugin.clone()
        });
        let mut batch = Batch::default();
        mounts.write_changes(&[&updated], &[], &mut batch)?;
        let (id, deadline) = (RequestId::random(), Instant::now() + STORAGE_TIMEOUT);
        Box::pin(self.core.storage().commit(batch, &id, deadline)).await?;
        Ok(true)
    }

    /// Restarts the plugin of `mount` from its current catalog entry. If that entry's file is
    /// missing or changed, the running instance is kept.
    pub(crate) async fn reload_mount(self, mount: &Mount) -> Result<(), ApiError> {
        self.term(&*self.core.mount_table().await?)?;
        let _ticket = self.begin_request()?;
        let for_operator = |error: PluginError| error.to_operator_failure(mount.type_name());
        let entry = self.entry_of(mount).await?;
        let host = &self.runtime.host;
        host.check_binary(&entry).await.map_err(for_operator)?;
        host.reload_mount(&mount.uuid, &entry).await;

        let mounts = self.core.mount_table().await?;
        let backend = self.start(&mounts, mount).await?.map_err(for_operator)?;
        // After a conflict, the mount's next request publishes it.
        let mounts = self.core.mount_table().await?;
        if let Some(mount) = mounts.find_by_uuid(&mount.uuid) {
            let _ = self.publish((&mounts, mount), &backend).await;
        }
        Ok(())
    }

    /// Makes the connections that use a database plugin restart it at their next use.
    pub(crate) fn reload_database(self, name: &str) {
        self.runtime.host.reload_database(name);
    }
}
