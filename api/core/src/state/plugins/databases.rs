//! The database engine's access to external plugins.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use strongroom_kit::{
    Failure,
    plugin::{DatabasePlugins, PluginChannel},
};
use strongroom_plugins::{PluginError, PluginType::Database};

use super::catalog;
use crate::state::{catalog::catalog as built_in, core::Core};

pub(super) struct CoreDatabasePlugins(pub(super) Weak<Core>);

impl CoreDatabasePlugins {
    fn core(&self) -> Result<Arc<Core>, Failure> {
        self.0.upgrade().ok_or(Failure::Sealed)
    }
}

#[async_trait]
impl DatabasePlugins for CoreDatabasePlugins {
    async fn find(&self, name: &str, version: &str) -> Result<Option<String>, Failure> {
        let has_built_in = built_in().database_plugins().contains(&name);
        let core = self.core()?;
        let entry =
            catalog::select(core.storage(), Database, (name, version), has_built_in).await?;
        Ok(entry.map(|entry| entry.version))
    }

    async fn connect(&self, name: &str, version: &str) -> Result<Arc<dyn PluginChannel>, Failure> {
        let core = self.core()?;
        let plugins = core.plugins()?;
        plugins.term(&*core.mount_table().await?)?;
        let connected = match catalog::find(core.storage(), Database, name, version).await? {
            Some(entry) => plugins.runtime.host.connect(&entry).await,
            None => Err(PluginError::NotRegistered),
        };
        connected.map_err(|error| error.to_failure(name))
    }

    fn begin_request(&self) -> Result<Box<dyn Send + Sync>, Failure> {
        Ok(Box::new(self.core()?.plugins()?.begin_request()?))
    }
}
