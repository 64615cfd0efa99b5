//! A plugin that serves a mount: a secrets engine or an auth method.

pub mod messages;
mod reply;
mod services;
mod tables;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

pub(crate) use self::services::NewestInstance;
use self::{
    messages::{ExistenceReply, InitializeReply, Number, Reply, Request, RequestArgs, Text},
    services::{InstanceServices, ServiceSocket},
};
pub use self::{
    reply::{ClientRequest, ClientResponse, NAMED_HEADER},
    services::{MountServices, MountSettings},
    tables::endpoints,
};
use crate::{
    catalog::{CatalogEntry, PluginType},
    error::PluginError,
    instance::Instance,
    process::{Process, START_TIMEOUT},
    records::{RunningPlugin, SpecialPaths},
};

/// The limit on a plugin's special paths and version, as JSON. Every node keeps them in memory.
const MAX_DESCRIPTION_BYTES: usize = 64 << 10;
/// The plugin's own number for its type.
const SECRET_TYPE: i64 = 1;
const AUTH_TYPE: i64 = 2;

/// What an instance is set up with.
pub struct BackendSetup {
    /// The plugin.
    pub entry: CatalogEntry,
    /// The ID under which the plugin knows the mount.
    pub uuid: String,
    /// The mount's options.
    pub options: BTreeMap<String, String>,
    /// The leader's term, beyond which the instance is not used.
    pub term: u64,
    /// The mount's storage and settings.
    pub services: Arc<dyn MountServices>,
}

/// The instance of a plugin that serves one mount.
pub struct Backend {
    instance: Arc<Instance>,
    term: u64,
    /// What the plugin has said about itself.
    pub running: RunningPlugin,
    _services: ServiceSocket,
}

impl Backend {
    pub(crate) async fn set_up(
        instance: Instance,
        setup: BackendSetup,
        newest: &NewestInstance,
    ) -> Result<Self, PluginError> {
        let (entry, instance) = (&setup.entry, Arc::new(instance));
        let services = InstanceServices {
            mount: setup.services,
            instance: Arc::downgrade(&instance),
            newest: Arc::clone(newest),
        };
        let services = ServiceSocket::open(&instance, Arc::new(services))?;
        let mut config = setup.options;
        config.extend([
            ("plugin_name".to_owned(), entry.name.clone()),
            ("plugin_type".to_owned(), entry.kind.as_str().to_owned()),
            ("plugin_version".to_owned(), entry.version.clone()),
        ]);
        let args = messages::SetupArgs {
            broker_id: instance.id,
            config,
            backend_uuid: setup.uuid,
        };
        let setting_up = instance.request("/pb.Backend/Setup", &args, START_TIMEOUT);
        let Text { text: error } = setting_up.await?;
        if !error.is_empty() {
            return Err(PluginError::Returned(error));
        }
        *newest.lock() = Arc::downgrade(&instance);

        let asking = instance.request("/pb.Backend/Type", &(), START_TIMEOUT);
        let Number { number } = asking.await?;
        if let (PluginType::Auth, SECRET_TYPE) | (PluginType::Secret, AUTH_TYPE) =
            (entry.kind, number)
        {
            return Err(PluginError::WrongType(entry.kind.as_str()));
        }

        let asking = instance.request("/pb.Backend/SpecialPaths", &(), START_TIMEOUT);
        let messages::SpecialPathsReply { paths } = asking.await?;
        let paths = paths.unwrap_or_default();
        let running = RunningPlugin {
            version: match entry.version.as_str() {
                "" => instance.reported_version().await?,
                version => version.to_owned(),
            },
            sha256: entry.sha256.clone(),
            paths: SpecialPaths {
                sudo: sorted(paths.root),
                unauthenticated: sorted(paths.unauthenticated),
            },
        };
        if !serde_json::to_vec(&running).is_ok_and(|json| json.len() <= MAX_DESCRIPTION_BYTES) {
            return Err(PluginError::Invalid("its special paths exceed 64 KiB"));
        }
        Ok(Self {
            instance,
            term: setup.term,
            running,
            _services: services,
        })
    }

    /// As in Vault, the mount is served even if the plugin reports an error here: a request may be
    /// needed to correct the configuration that causes it.
    pub(crate) async fn initialize(&self) -> Result<(), PluginError> {
        let method = "/pb.Backend/Initialize";
        match self.instance.request(method, &(), START_TIMEOUT).await {
            Ok(InitializeReply { error: None }) => {}
            Ok(InitializeReply { error: Some(_) }) | Err(PluginError::Returned(_)) => {
                let plugin = &self.instance.name;
                tracing::warn!(plugin, "a plugin failed to initialize a mount");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(crate) fn serves(&self, term: u64) -> bool {
        self.term == term && self.instance.process.is_usable()
    }

    pub(crate) fn process(&self) -> &Process {
        &self.instance.process
    }

    /// Whether the object of a write exists. `true` on a path without an existence check, where a
    /// write is always an update. The inner error is the plugin's.
    pub async fn exists(
        &self,
        request: Request,
        limit: Duration,
    ) -> Result<Result<bool, messages::Error>, PluginError> {
        let method = "/pb.Backend/HandleExistenceCheck";
        let reply: ExistenceReply = self.send(method, request, limit).await?;
        Ok(reply
            .error
            .map_or(Ok(reply.exists || !reply.has_check), Err))
    }

    /// Executes a request.
    pub async fn handle(&self, request: Request, limit: Duration) -> Result<Reply, PluginError> {
        self.send("/pb.Backend/HandleRequest", request, limit).await
    }

    async fn send<R: prost::Message + Default>(
        &self,
        method: &'static str,
        request: Request,
        limit: Duration,
    ) -> Result<R, PluginError> {
        let request = Some(request);
        (self
            .instance
            .request(method, &RequestArgs { request }, limit))
        .await
    }
}

/// A plugin may list its paths in a different order at each start.
fn sorted(mut paths: Vec<String>) -> Vec<String> {
    paths.sort_unstable();
    paths
}
