//! The interface of a database driver, and the owner of open connections.
//!
//! A mount's databases are opened when they are needed first, on the node that leads. Each stored form of a configuration has a name of its
//! own, so that a connection which was opened by an older one is never used.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use strongroom_kit::{Cx, Failure, Secret, elsewhere};

use crate::{connections::Connection, mysql::MySql, postgresql::Postgresql, redis::Redis};

/// Databases that are kept open, of all mounts; past that all are closed and opened again one by one.
const MOST: usize = 4096;

/// A user as it shall be.
pub(crate) struct User<'u> {
    pub(crate) name: &'u str,
    pub(crate) password: &'u Secret,
    /// When it ends, as databases take it.
    pub(crate) expiration: &'u str,
}

/// A database that answers. Statements are those of the operator; none: the usual ones.
#[async_trait]
pub(crate) trait Server: Send + Sync {
    /// Connects.
    async fn check(&self) -> Result<(), Failure>;

    /// Makes a user.
    async fn make(&self, statements: &[String], user: User<'_>) -> Result<(), Failure>;

    /// Gives a user another password.
    async fn set_password(
        &self,
        statements: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure>;

    /// Has a user end later.
    async fn set_end(
        &self,
        statements: &[String],
        name: &str,
        expiration: &str,
    ) -> Result<(), Failure>;

    /// Removes a user. Succeeds if there is none.
    async fn remove(&self, statements: &[String], name: &str) -> Result<(), Failure>;
}

/// A kind of database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Postgresql,
    MySql,
    /// One whose users have names of 16 characters at most.
    OldMySql,
    Redis,
}

impl Kind {
    /// By Vault's names.
    pub(crate) const ALL: [(&'static str, Self); 7] = [
        ("mysql-aurora-database-plugin", Self::MySql),
        ("mysql-database-plugin", Self::MySql),
        ("mysql-legacy-database-plugin", Self::OldMySql),
        ("mysql-rds-database-plugin", Self::MySql),
        ("postgresql-database-plugin", Self::Postgresql),
        ("redis-database-plugin", Self::Redis),
        ("valkey-database-plugin", Self::Redis),
    ];

    pub(crate) fn named(name: &str) -> Option<Self> {
        let mut all = Self::ALL.iter();
        all.find(|(known, _)| *known == name).map(|(_, kind)| *kind)
    }

    /// Whether users can be made without a word of the role.
    pub(crate) fn makes_by_itself(self) -> bool {
        self == Self::Redis
    }

    /// What users are called if nobody says otherwise.
    pub(crate) fn username_template(self) -> &'static str {
        match self {
            Self::Postgresql => {
                r#"{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 8) (.RoleName | truncate 8) (random 20) (unix_time) | truncate 63 }}"#
            }
            Self::MySql => {
                r#"{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 10) (.RoleName | truncate 10) (random 20) (unix_time) | truncate 32 }}"#
            }
            Self::OldMySql => {
                r#"{{ printf "v-%s-%s" (.RoleName | truncate 4) (random 20) | truncate 16 }}"#
            }
            Self::Redis => {
                r#"{{ printf "v_%s_%s_%s_%s" (.DisplayName | truncate 64) (.RoleName | truncate 64) (random 20) (unix_time) | uppercase }}"#
            }
        }
    }

    /// A database of this kind. Nothing is connected yet.
    pub(crate) fn open(
        self,
        cx: Cx<'_>,
        connection: &Connection,
    ) -> Result<Arc<dyn Server>, Failure> {
        let may_use_host = cx.request.mounts.may_use_host();
        Ok(match self {
            Self::Postgresql => Arc::new(Postgresql::new(connection, may_use_host)?),
            Self::MySql | Self::OldMySql => Arc::new(MySql::new(connection, may_use_host)?),
            Self::Redis => Arc::new(Redis::new(connection)?),
        })
    }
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
    let server = connection.kind()?.open(cx, connection)?;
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

/// Something done in a database, within the time that is given to it.
pub(crate) async fn done<T>(
    work: impl Future<Output = Result<T, Failure>> + Send,
) -> Result<T, Failure> {
    elsewhere(work).await
}

/// For a URL that names something on the server's machine where it may not.
pub(crate) fn only_in_root() -> Failure {
    Failure::bad(
        "connection_url can name files and Unix sockets only in the root namespace: use TCP, and give certificates and keys as fields",
    )
}

/// Vault's form of what went wrong elsewhere.
pub(crate) fn refused(why: impl std::fmt::Display) -> Failure {
    Failure::Refused(format!("1 error occurred:\n\t* {why}\n\n"))
}

/// The same for a database that answers nobody.
pub(crate) fn away(why: impl std::fmt::Display) -> Failure {
    Failure::Away(format!("1 error occurred:\n\t* {why}\n\n"))
}

/// The error without a secret that the database has repeated in it.
pub(crate) fn clean(error: Failure, secret: &Secret) -> Failure {
    if secret.reveal().is_empty() {
        return error;
    }
    let without = |why: &str| why.replace(secret.reveal(), "[password]");
    if let Failure::Refused(why) = &error {
        Failure::Refused(without(why))
    } else if let Failure::Away(why) = &error {
        Failure::Away(without(why))
    } else {
        error
    }
}

/// What was refused, in other words.
pub(crate) fn explained(error: Failure, explain: impl FnOnce(&str) -> Failure) -> Failure {
    if let Failure::Refused(why) = &error {
        explain(why)
    } else {
        error
    }
}
