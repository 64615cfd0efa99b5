//! MySQL and MariaDB.
//!
//! Each statement stands for itself there: what a failed creation has left is removed like any user.

mod accounts;
mod connector;
mod dsn;

use std::sync::Arc;

use async_trait::async_trait;
use mysql_async::{Conn, Error, Row, prelude::Queryable as _};
use strongroom_kit::{Failure, Secret};

use self::connector::{Connector, code, text};
use super::pool::{Limits, Pool, Used};
use crate::{
    records::connection::Connection,
    server::{
        CreateError, GENERATED, Revocation, Server, User, away, clean, refused, unless_refused,
    },
    statements::{Dialect, Values, fill, split},
};

const SET_PASSWORD: &str = "ALTER USER '{{username}}'@'%' IDENTIFIED BY '{{password}}'";
const DROP: &str = "DROP USER '{{name}}'@'{{host}}'";
const DROP_IF_EXISTS: &str = "DROP USER IF EXISTS '{{name}}'@'{{host}}'";
/// What `DROP USER` returns for an account that does not exist.
const CANNOT_USER: u16 = 1396;
/// Too many connections, shutting down, read only for now.
const BUSY: [u16; 4] = [1040, 1053, 1203, 1290];

/// A database.
pub(crate) struct MySql {
    connector: Connector,
    pool: Arc<Pool<Conn>>,
}

impl MySql {
    pub(crate) fn new(connection: &Connection, may_use_host: bool) -> Result<Self, Failure> {
        Ok(Self {
            connector: Connector::new(connection, may_use_host)?,
            pool: Pool::new(Limits::of(connection)),
        })
    }

    async fn link(&self) -> Result<Used<Conn>, Failure> {
        loop {
            let mut used = self
                .pool
                .get(|_| true, self.connector.connect(false))
                .await?;
            // The driver does not notice by itself that the other side has closed it.
            if used.is_new() || used.link.ping().await.is_ok() {
                return Ok(used);
            }
        }
    }

    async fn run(&self, statements: &[String], values: &Values<'_>) -> Result<(), Failure> {
        let mut used = self.link().await?;
        for statement in statements {
            let statement = fill(statement, values, Dialect::Backslashes);
            used.link
                .query_drop(statement.as_str())
                .await
                .map_err(|error| failure(&error))?;
        }
        self.pool.put_back(used);
        Ok(())
    }

    /// The first column of the rows that `query` returns for a username.
    async fn column(&self, query: &str, name: &str) -> Result<Vec<String>, Failure> {
        let query = fill(query, &[("name", name)], Dialect::Backslashes);
        let mut used = self.link().await?;
        let rows = used.link.query::<Row, _>(query.as_str()).await;
        let rows = rows.map_err(|error| failure(&error));
        if !matches!(rows, Err(Failure::Away(_))) {
            self.pool.put_back(used);
        }
        let value = |row: &Row| row.get_opt(0).and_then(Result::ok);
        let values: Option<_> = rows?.iter().map(value).collect();
        values.ok_or_else(|| refused("the database returned a value that is not text"))
    }

    /// The hosts of a user's accounts. `None`: the connection's user may not read them.
    async fn hosts(&self, name: &str) -> Result<Option<Vec<String>>, Failure> {
        let query = "SELECT Host FROM mysql.user WHERE User = '{{name}}'";
        unless_refused(self.column(query, name).await)
    }

    /// Drops every account of a user, and fails if it cannot tell that none is left.
    async fn drop_accounts(&self, revocation: Revocation<'_>) -> Result<(), Failure> {
        let name = revocation.name;
        if let Some(hosts) = self.hosts(name).await? {
            for host in &hosts {
                self.run(
                    &[DROP_IF_EXISTS.to_owned()],
                    &[("name", name), ("host", host)],
                )
                .await?;
            }
            return Ok(());
        }
        let mut hosts = accounts::hosts(revocation.creation_statements);
        hosts.insert("%".to_owned());
        let (mut used, mut is_dropped) = (self.link().await?, false);
        for host in &hosts {
            let statement = fill(
                DROP,
                &[("name", name), ("host", host)],
                Dialect::Backslashes,
            );
            match used.link.query_drop(statement.as_str()).await {
                Ok(()) => is_dropped = true,
                Err(error) if code(&error) == Some(CANNOT_USER) => {}
                Err(error) => return Err(failure(&error)),
            }
        }
        self.pool.put_back(used);
        if !is_dropped {
            return Err(refused(
                "the user's host is unknown: set the role's revocation_statements, or grant SELECT on mysql.user to the connection's user",
            ));
        }
        Ok(())
    }

    /// Ends the connections of a user that is gone: they would go on. Needs a right that not everybody has who may remove users.
    async fn cut_off(&self, name: &str) -> Result<(), Failure> {
        let query = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = '{{name}}'";
        let ids = self.column(query, name).await?;
        let mut used = self.link().await?;
        for id in ids.iter().filter_map(|id| id.parse::<u64>().ok()) {
            let _ = used.link.query_drop(format!("KILL {id}")).await;
        }
        self.pool.put_back(used);
        Ok(())
    }
}

fn failure(error: &Error) -> Failure {
    let is_refused = matches!(error, Error::Server(said) if !BUSY.contains(&said.code));
    if is_refused {
        refused(text(error))
    } else {
        away(text(error))
    }
}

/// A block with statements of its own.
fn is_whole(_: &str) -> bool {
    false
}

#[async_trait]
impl Server for MySql {
    async fn check(&self) -> Result<(), Failure> {
        let used = self.link().await?;
        self.pool.put_back(used);
        Ok(())
    }

    async fn verify(&self) -> Result<(), Failure> {
        let link = self.connector.connect(true).await?;
        link.disconnect().await.map_err(|error| failure(&error))
    }

    fn review(&self, feature_level: u32) -> Result<Vec<String>, Failure> {
        self.connector.review(feature_level)
    }

    async fn exists(&self, name: &str) -> Result<Option<bool>, Failure> {
        Ok(self.hosts(name).await?.map(|hosts| !hosts.is_empty()))
    }

    async fn make(&self, statements: &[String], user: User<'_>) -> Result<(), CreateError> {
        let values = [
            ("name", user.name),
            ("username", user.name),
            ("expiration", user.expiration),
            ("password", user.password.reveal()),
        ];
        let mut used = self.link().await.map_err(CreateError::not_started)?;
        let mut may_have_created = false;
        for statement in split(statements, is_whole) {
            let statement = fill(&statement, &values, Dialect::Backslashes);
            if let Err(error) = used.link.query_drop(statement.as_str()).await {
                let mut error = CreateError::atomic(clean(failure(&error), user.password));
                error.may_have_created |= may_have_created;
                return Err(error);
            }
            may_have_created |= statement.contains(user.name);
        }
        self.pool.put_back(used);
        Ok(())
    }

    fn exact_revocation(&self, creation_statements: &[String]) -> Vec<String> {
        let statement = |host: String| {
            let statement = fill(DROP_IF_EXISTS, &[("host", &host)], Dialect::Backslashes);
            [GENERATED, statement.as_str()].concat()
        };
        accounts::hosts(creation_statements)
            .into_iter()
            .map(statement)
            .collect()
    }

    async fn set_password(
        &self,
        statements: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure> {
        let values = [
            ("name", name),
            ("username", name),
            ("password", password.reveal()),
        ];
        let statements = match split(statements, is_whole) {
            none if none.is_empty() => vec![SET_PASSWORD.to_owned()],
            all => all,
        };
        let set = self.run(&statements, &values).await;
        set.map_err(|error| clean(error, password))
    }

    /// Users do not end by themselves there, but by what the operator says.
    async fn set_end(
        &self,
        statements: &[String],
        name: &str,
        expiration: &str,
    ) -> Result<(), Failure> {
        let statements = split(statements, is_whole);
        if statements.is_empty() {
            return Ok(());
        }
        let values = [
            ("name", name),
            ("username", name),
            ("expiration", expiration),
        ];
        self.run(&statements, &values).await
    }

    async fn remove(&self, revocation: Revocation<'_>) -> Result<(), Failure> {
        let (name, statements) = (revocation.name, split(revocation.statements, is_whole));
        let values = [("name", name), ("username", name)];
        if statements.is_empty() {
            self.drop_accounts(revocation).await?;
        } else {
            match self.run(&statements, &values).await {
                // They are for a user that is there; this one may never have been.
                Err(Failure::Refused(_)) if self.exists(name).await == Ok(Some(false)) => {}
                removed => removed?,
            }
        }
        match self.cut_off(name).await {
            // It may not know who is logged in.
            Ok(()) | Err(Failure::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
