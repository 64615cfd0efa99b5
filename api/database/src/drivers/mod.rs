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

use self::{mysql::MySql, postgresql::Postgresql, redis::Redis};
use crate::{
    records::{connection::Connection, kind::Kind},
    server::Server,
};

/// Databases that are kept open, of all mounts; past that all are closed and opened again one by one.
const MOST: usize = 4096;

/// A database of this kind. Nothing is connected yet.
pub(crate) fn open(
    cx: Cx<'_>,
    kind: Kind,
    connection: &Connection,
) -> Result<Arc<dyn Server>, Failure> {
    let may_use_host = cx.request.mounts.may_use_host();
    Ok(match kind {
        Kind::Postgresql => Arc::new(Postgresql::new(connection, may_use_host)?),
        Kind::MySql | Kind::OldMySql => Arc::new(MySql::new(connection, may_use_host)?),
        Kind::Redis => Arc::new(Redis::new(connection)?),
    })
}

/// The form of the configuration that it was opened by, and the database.
type Open = (String, Arc<dyn Server>);

/// By the mount's accessor and the database's name.
static OPEN: LazyLock<Mutex<HashMap<(String, String), Open>>> = LazyLock::new(Mutex::default);

fn all_open() -> MutexGuard<'static, HashMap<(String, String), Open>> {
    OPEN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn key(cx: Cx<'_>, name: &str) -> (String, String) {
    (cx.request.mount.accessor.to_owned(), name.to_owned())
}

/// The database that `connection` says how to reach.
pub(crate) fn of(
    cx: Cx<'_>,
    name: &str,
    connection: &Connection,
) -> Result<Arc<dyn Server>, Failure> {
    let key = key(cx, name);
    if let Some((form, server)) = all_open().get(&key)
        && *form == connection.form
    {
        return Ok(Arc::clone(server));
    }
    let server = open(cx, connection.kind()?, connection)?;
    let mut open = all_open();
    if open.len() >= MOST {
        open.clear();
    }
    open.insert(key, (connection.form.clone(), Arc::clone(&server)));
    Ok(server)
}

/// Closes what is open to a database, as soon as nothing is in flight there.
pub(crate) fn close(cx: Cx<'_>, name: &str) {
    all_open().remove(&key(cx, name));
}
