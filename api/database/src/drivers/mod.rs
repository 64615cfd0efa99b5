//! The list of drivers, and the owner of open connections.
//!
//! A mount's databases are opened when they are needed first, on the node that leads. Each stored form of a configuration has a name of its
//! own, so that a connection which was opened by an older one is never used.

mod mysql;
mod pool;
mod postgresql;
mod redis;
mod tls;

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
};

use strongroom_kit::{Cx, Failure};

use self::{mysql::MySqlDriver, postgresql::PostgresqlDriver, redis::RedisDriver};
use crate::{
    records::{connection::DatabaseConnection, kind::DatabaseKind},
    server::DatabaseDriver,
};

/// Databases that are kept open, of all mounts; past that all are closed and opened again one by one.
const MAX_CACHED_DRIVERS: usize = 4096;

/// A database of this kind. Nothing is connected yet.
pub(crate) fn new_driver(
    cx: Cx<'_>,
    kind: DatabaseKind,
    connection: &DatabaseConnection,
) -> Result<Arc<dyn DatabaseDriver>, Failure> {
    let may_use_host = cx.request.mounts.may_use_host();
    Ok(match kind {
        DatabaseKind::Postgresql => Arc::new(PostgresqlDriver::new(connection, may_use_host)?),
        DatabaseKind::MySql | DatabaseKind::LegacyMySql => {
            Arc::new(MySqlDriver::new(connection, may_use_host)?)
        }
        DatabaseKind::Redis => Arc::new(RedisDriver::new(connection)?),
    })
}

/// The form of the configuration that it was opened by, and the database.
type CachedDriver = (String, Arc<dyn DatabaseDriver>);

/// By the mount's accessor and the database's name.
static DRIVER_CACHE: LazyLock<Mutex<HashMap<(String, String), CachedDriver>>> =
    LazyLock::new(Mutex::default);

fn lock_cache() -> MutexGuard<'static, HashMap<(String, String), CachedDriver>> {
    DRIVER_CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn cache_key(cx: Cx<'_>, name: &str) -> (String, String) {
    (cx.request.mount.accessor.to_owned(), name.to_owned())
}

/// The database that `connection` says how to reach.
pub(crate) fn cached_driver(
    cx: Cx<'_>,
    name: &str,
    connection: &DatabaseConnection,
) -> Result<Arc<dyn DatabaseDriver>, Failure> {
    let key = cache_key(cx, name);
    if let Some((revision, driver)) = lock_cache().get(&key)
        && *revision == connection.form
    {
        return Ok(Arc::clone(driver));
    }
    let driver = new_driver(cx, connection.kind()?, connection)?;
    let mut cache = lock_cache();
    if cache.len() >= MAX_CACHED_DRIVERS {
        cache.clear();
    }
    cache.insert(key, (connection.form.clone(), Arc::clone(&driver)));
    Ok(driver)
}

/// Closes what is open to a database, as soon as nothing is in flight there.
pub(crate) fn evict(cx: Cx<'_>, name: &str) {
    lock_cache().remove(&cache_key(cx, name));
}
