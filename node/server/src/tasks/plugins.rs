//! Gives each core its plugin host, and finishes requests to plugins before leadership moves.
//!
//! Plugins run only on the leader, and a request to one cannot be repeated elsewhere. So Raft
//! *drains* the host before every leadership transfer: new requests are held for the next leader,
//! and those in flight finish.

use std::sync::Arc;

use strongroom_base::clock;
use strongroom_config::ServerConfig;
use strongroom_core::core::Core;
use strongroom_plugins::{DrainGuard, HostSettings, PluginHost};

use crate::{
    handles::ServingHandle,
    replication::shared::{fence, state::Replication},
};

/// Must precede the core's first request.
pub(super) fn enable(core: &Arc<Core>, config: &ServerConfig, replication: &Arc<Replication>) {
    let plugins = &config.plugins;
    let mut protected_paths = plugins.protected_paths.clone();
    // A temporary data directory is created after the configuration is loaded.
    if config.storage.is_temporary {
        protected_paths.push(config.storage.path.clone());
    }
    let host = PluginHost::new(HostSettings {
        directory: plugins.directory.clone(),
        temporary_directory: plugins.temporary_directory.clone(),
        read_paths: plugins.read_paths.clone(),
        write_paths: plugins.write_paths.clone(),
        protected_paths,
    });
    // Weak, because `replication` holds the core.
    let replication = Arc::downgrade(replication);
    let may_act = move || {
        let replication = replication.upgrade();
        replication.is_some_and(|replication| fence::allows_background_work(&replication))
    };
    core.enable_plugins(host, may_act, clock::now_ms);
}

/// Waits for the requests to plugins that are in flight, and admits no more while the guard lives.
pub(crate) async fn drain(serving: &ServingHandle) -> Option<DrainGuard> {
    let host = Arc::clone(serving.core()?.plugin_host()?);
    Some(host.drain().await)
}

/// Has Raft call [`drain`] before each leadership transfer.
pub(crate) fn drain_before_transfers(serving: &Arc<ServingHandle>) {
    let weak = Arc::downgrade(serving);
    serving.raft.drain_before_transfers(move || {
        let serving = weak.upgrade();
        async move { drain(&*serving?).await }
    });
}
