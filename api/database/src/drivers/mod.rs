//! The list of drivers, and the cache that owns their open connections.
//!
//! A driver is created on first use, on the leader. Each stored revision of a connection has its
//! own ID, so a driver that was created from an older revision is never used.

mod mysql;
pub(crate) mod plugin;
mod pool;
mod postgresql;
mod redis;
mod tls;

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;
use strongroom_kit::{Cx, Failure};

use self::{
    mysql::MySqlDriver, plugin::PluginDriver, postgresql::PostgresqlDriver, redis::RedisDriver,
};
use crate::{
    driver_api::{DatabaseDriver, rejected},
    records::{connection::DatabaseConnection, kind::DatabaseKind},
};

/// The limit of the cache, for all mounts together. When it is reached, the cache is emptied, and
/// drivers are created again on demand.
const MAX_CACHED_DRIVERS: usize = 4096;

/// Loads a connection, and fails with Vault's message if it does not exist.
pub(crate) async fn load_connection(cx: Cx<'_>, name: &str) -> Result<DatabaseConnection, Failure> {
    let connection = cx.store.get(name).await?;
    connection.ok_or_else(|| {
        rejected(format!(
            "failed to find entry for connection with name: {name:?}"
        ))
    })
}

/// Creates a built-in driver of this kind, without connecting.
pub(crate) fn new_driver(
    cx: Cx<'_>,
    kind: DatabaseKind,
    connection: &DatabaseConnection,
) -> Result<Arc<dyn DatabaseDriver>, Failure> {
    // True only in the root namespace: `connection_url` may then name files and Unix sockets of the
    // server's host.
    let may_use_host = cx.request.mounts.may_use_host();
    Ok(match kind {
        DatabaseKind::Postgresql => Arc::new(PostgresqlDriver::new(connection, may_use_host)?),
        DatabaseKind::MySql | DatabaseKind::LegacyMySql => {
            Arc::new(MySqlDriver::new(connection, may_use_host)?)
        }
        DatabaseKind::Redis => Arc::new(RedisDriver::new(connection)?),
    })
}

struct CachedDriver {
    /// The revision ID of the connection that the driver was created from.
    revision: String,
    driver: Arc<dyn DatabaseDriver>,
}

/// Keyed by mount accessor and connection name.
static DRIVER_CACHE: LazyLock<Mutex<HashMap<(String, String), CachedDriver>>> =
    LazyLock::new(Mutex::default);

pub(crate) fn cache_key(cx: Cx<'_>, name: &str) -> (String, String) {
    (cx.request.mount.accessor.to_owned(), name.to_owned())
}

/// Returns the driver of an external connection, which uses its cached plugin instance.
pub(crate) fn plugin_driver(
    cx: Cx<'_>,
    name: &str,
    connection: &DatabaseConnection,
) -> Result<PluginDriver, Failure> {
    PluginDriver::shared(cx, cache_key(cx, name), connection)
}

/// Returns the cached driver for this revision of `connection`, or creates and caches one.
pub(crate) fn cached_driver(
    cx: Cx<'_>,
    name: &str,
    connection: &DatabaseConnection,
) -> Result<Arc<dyn DatabaseDriver>, Failure> {
    if connection.is_external() {
        return Ok(Arc::new(plugin_driver(cx, name, connection)?));
    }
    let key = cache_key(cx, name);
    if let Some(cached) = DRIVER_CACHE.lock().get(&key)
        && cached.revision == connection.revision
    {
        return Ok(Arc::clone(&cached.driver));
    }

    let driver = new_driver(cx, connection.kind()?, connection)?;
    let mut cache = DRIVER_CACHE.lock();
    if cache.len() >= MAX_CACHED_DRIVERS {
        cache.clear();
    }
    let cached = CachedDriver {
        revision: connection.revision.clone(),
        driver: Arc::clone(&driver),
    };
    cache.insert(key, cached);
    Ok(driver)
}

/// Removes a driver from the cache. Its connections close once no call is in flight on them.
pub(crate) fn evict_driver(cx: Cx<'_>, name: &str) {
    DRIVER_CACHE.lock().remove(&cache_key(cx, name));
    evict_plugin_instance(cx, name);
}

pub(crate) fn evict_plugin_instance(cx: Cx<'_>, name: &str) {
    plugin::instances::evict_instance(&cache_key(cx, name));
}
