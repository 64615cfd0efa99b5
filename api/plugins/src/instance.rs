//! One instance in a plugin's process: a mount, or a database connection.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use strongroom_kit::{Failure, ZeroizingVec, lease::EXTERNAL_CALL_TIMEOUT, plugin::PluginChannel};
use tokio::runtime::Handle;
use tonic::metadata::AsciiMetadataValue;

use crate::{
    catalog::{CatalogEntry, PluginType},
    error::PluginError,
    grpc,
    process::{Process, START_TIMEOUT},
};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(prost::Message)]
struct VersionReply {
    #[prost(string, tag = "1")]
    version: String,
}

/// Dropping it closes the instance, and ends the process if it was the last.
pub(crate) struct Instance {
    pub(crate) process: Arc<Process>,
    pub(crate) id: u32,
    multiplex_id: AsciiMetadataValue,
    pub(crate) name: String,
    kind: PluginType,
}

impl Instance {
    pub(crate) fn new(process: Arc<Process>, entry: &CatalogEntry) -> Self {
        let id = process.next_id();
        Self {
            process,
            id,
            multiplex_id: id.into(),
            name: entry.name.clone(),
            kind: entry.kind,
        }
    }

    pub(crate) async fn request<Reply: prost::Message + Default>(
        &self,
        method: &'static str,
        message: &impl prost::Message,
        limit: Duration,
    ) -> Result<Reply, PluginError> {
        let (id, message) = (Some(&self.multiplex_id), grpc::encode(message));
        let reply = self.process.call(method, id, message, limit).await?;
        Reply::decode(&**reply).map_err(|_| PluginError::Invalid("it is not protobuf"))
    }

    /// The version that the plugin reports. Empty if it reports none.
    pub(crate) async fn reported_version(&self) -> Result<String, PluginError> {
        let method = "/logical.PluginVersion/Version";
        match self.request(method, &(), START_TIMEOUT).await {
            Ok(VersionReply { version }) => Ok(version),
            Err(PluginError::Returned(_)) => Ok(String::new()),
            Err(error) => Err(error),
        }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        let method = match self.kind {
            PluginType::Auth | PluginType::Secret => "/pb.Backend/Cleanup",
            PluginType::Database => "/dbplugin.v5.Database/Close",
        };
        let (process, id) = (Arc::clone(&self.process), self.multiplex_id.clone());
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                let closing = process.call(method, Some(&id), Vec::new().into(), CLOSE_TIMEOUT);
                drop(closing.await);
            });
        }
    }
}

#[async_trait]
impl PluginChannel for Instance {
    async fn call(
        &self,
        method: &'static str,
        message: ZeroizingVec,
    ) -> Result<ZeroizingVec, Failure> {
        // It ends before the engine's own limit, which would hide that the plugin hangs.
        let limit = EXTERNAL_CALL_TIMEOUT - Duration::from_secs(1);
        let calling = (self.process).call(method, Some(&self.multiplex_id), message, limit);
        calling.await.map_err(|error| error.to_failure(&self.name))
    }

    fn is_closed(&self) -> bool {
        !self.process.is_usable()
    }
}
