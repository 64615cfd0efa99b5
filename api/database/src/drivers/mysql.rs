//! The driver for MySQL and MariaDB.
//!
//! Each statement commits on its own, so a failed creation can leave a partly created user. It is
//! revoked like any other user.

mod accounts;
mod connector;
mod dsn;

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::TryFutureExt as _;
use mysql_async::{Conn, Error, Row, prelude::Queryable as _};
use strongroom_kit::{Failure, Secret};

use self::connector::{InvalidSessionSettingPolicy, MySqlConnector, error_code, error_message};
use super::pool::{ConnectionPoolLimits, DatabasePool, PooledConnection};
use crate::{
    driver_api::{
        CreateUserError, DatabaseDriver, DatabaseUserRevocation, GENERATED_SQL_MARKER,
        NewDatabaseUser, none_if_rejected, redact_password, rejected, sql_timestamp, unavailable,
    },
    records::connection::DatabaseConnection,
    statements::{PlaceholderValues, SqlDialect, fill_placeholders, split_statements},
};

const SET_PASSWORD_SQL: &str = "ALTER USER '{{username}}'@'%' IDENTIFIED BY '{{password}}'";
const DROP_USER_SQL: &str = "DROP USER '{{name}}'@'{{host}}'";
const DROP_USER_IF_EXISTS_SQL: &str = "DROP USER IF EXISTS '{{name}}'@'{{host}}'";
/// Changes nothing, and needs no other privilege than `DROP USER` does.
const PROBE_USER_SQL: &str = "ALTER USER '{{name}}'@'{{host}}'";
/// MariaDB 10.4 and later return whether they limit password errors, and other servers 2.
const LIMITS_ERRORS_SQL: &str =
    "SELECT COALESCE(/*M!100402 @@max_password_errors < 4294967295, */ 2)";
/// What `DROP USER` and `ALTER USER` return for an account that does not exist.
const ER_CANNOT_USER: u16 = 1396;
/// Too many connections, shutting down, or temporarily read-only.
const TRANSIENT_ERROR_CODES: [u16; 4] = [1040, 1053, 1203, 1290];

/// Manages the users of one MySQL or MariaDB server.
pub(crate) struct MySqlDriver {
    connector: MySqlConnector,
    pool: Arc<DatabasePool<Conn>>,
}

impl MySqlDriver {
    pub(crate) fn new(
        connection: &DatabaseConnection,
        may_use_host: bool,
    ) -> Result<Self, Failure> {
        Ok(Self {
            connector: MySqlConnector::new(connection, may_use_host)?,
            pool: DatabasePool::new(ConnectionPoolLimits::from_connection(connection)),
        })
    }

    async fn acquire(&self) -> Result<PooledConnection<Conn>, Failure> {
        loop {
            let mut pooled = self
                .pool
                .acquire(
                    |_| true,
                    self.connector
                        .connect(InvalidSessionSettingPolicy::Skip)
                        .err_into(),
                )
                .await?;
            // `mysql_async` does not notice that the server has closed an idle connection.
            if pooled.is_new() || pooled.conn.ping().await.is_ok() {
                return Ok(pooled);
            }
        }
    }

    async fn execute(
        &self,
        statements: &[String],
        values: &PlaceholderValues<'_>,
    ) -> Result<(), Failure> {
        let mut pooled = self.acquire().await?;
        for statement in statements {
            let statement = fill_placeholders(statement, values, SqlDialect::MySql);
            pooled
                .conn
                .query_drop(statement.as_str())
                .await
                .map_err(|error| to_failure(&error))?;
        }
        self.pool.release(pooled);
        Ok(())
    }

    /// The first column of the rows that `query` returns for a username.
    async fn query_column(&self, query: &str, name: &str) -> Result<Vec<String>, Failure> {
        let query = fill_placeholders(query, &[("name", name)], SqlDialect::MySql);
        let mut pooled = self.acquire().await?;
        let rows = pooled.conn.query::<Row, _>(query.as_str()).await;
        let rows = rows.map_err(|error| to_failure(&error));
        if !matches!(rows, Err(Failure::Away(_))) {
            self.pool.release(pooled);
        }
        let value = |row: &Row| row.get_opt(0).and_then(Result::ok);
        let values: Option<_> = rows?.iter().map(value).collect();
        values.ok_or_else(|| rejected("the database returned a value that is not text"))
    }

    /// The hosts of a user's accounts. `None` if the connection's user lacks the privilege to read
    /// them.
    async fn query_account_hosts(&self, name: &str) -> Result<Option<Vec<String>>, Failure> {
        let query = "SELECT Host FROM mysql.user WHERE User = '{{name}}'";
        none_if_rejected(self.query_column(query, name).await)
    }

    /// The default revocation: drops every account of a user. If the accounts cannot be listed, it
    /// tries `%` and the hosts in the creation statements, and fails unless it dropped an account.
    async fn drop_accounts(&self, revocation: DatabaseUserRevocation<'_>) -> Result<(), Failure> {
        let name = revocation.name;
        if let Some(hosts) = self.query_account_hosts(name).await? {
            for host in &hosts {
                self.execute(
                    &[DROP_USER_IF_EXISTS_SQL.to_owned()],
                    &[("name", name), ("host", host)],
                )
                .await?;
            }
            return Ok(());
        }

        if !self.try_likely_accounts(DROP_USER_SQL, revocation).await? {
            return Err(rejected(
                "the user's host is unknown: set the role's revocation_statements, or grant SELECT \
                 on mysql.user to the connection's user",
            ));
        }
        Ok(())
    }

    /// Runs `template` for `%` and the hosts in the role's statements, and returns whether the user
    /// had an account at one of them.
    async fn try_likely_accounts(
        &self,
        template: &str,
        revocation: DatabaseUserRevocation<'_>,
    ) -> Result<bool, Failure> {
        let mut hosts = accounts::account_hosts(revocation.creation_statements);
        hosts.extend(accounts::account_hosts(revocation.statements));
        hosts.insert("%".to_owned());
        let mut pooled = self.acquire().await?;
        let mut is_found = false;
        for host in &hosts {
            let statement = fill_placeholders(
                template,
                &[("name", revocation.name), ("host", host)],
                SqlDialect::MySql,
            );
            match pooled.conn.query_drop(statement.as_str()).await {
                Ok(()) => is_found = true,
                Err(error) if error_code(&error) == Some(ER_CANNOT_USER) => {}
                Err(error) => return Err(to_failure(&error)),
            }
        }
        self.pool.release(pooled);
        Ok(is_found)
    }

    /// Kills the sessions of a dropped user, which would otherwise stay open. Needs a privilege
    /// that the right to drop users does not imply.
    async fn kill_sessions(&self, name: &str) -> Result<(), Failure> {
        let query = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = '{{name}}'";
        let ids = self.query_column(query, name).await?;
        let mut pooled = self.acquire().await?;
        for id in ids.iter().filter_map(|id| id.parse::<u64>().ok()) {
            let _ = pooled.conn.query_drop(format!("KILL {id}")).await;
        }
        self.pool.release(pooled);
        Ok(())
    }
}

/// Classifies an error: the server rejected the statement, or it is unavailable.
fn to_failure(error: &Error) -> Failure {
    let is_rejected = error_code(error).is_some_and(|code| !TRANSIENT_ERROR_CODES.contains(&code));
    if is_rejected {
        rejected(error_message(error))
    } else {
        unavailable(error_message(error))
    }
}

/// Always false: unlike PostgreSQL's, MySQL's statements are always split at semicolons.
fn is_single_statement(_: &str) -> bool {
    false
}

#[async_trait]
impl DatabaseDriver for MySqlDriver {
    async fn ping(&self) -> Result<(), Failure> {
        let pooled = self.acquire().await?;
        self.pool.release(pooled);
        Ok(())
    }

    async fn verify_connection(&self) -> Result<(), Failure> {
        let conn = self
            .connector
            .connect(InvalidSessionSettingPolicy::Reject)
            .await?;
        conn.disconnect().await.map_err(|error| to_failure(&error))
    }

    fn validate_config(&self, feature_level: u32) -> Result<Vec<String>, Failure> {
        self.connector.validate_config(feature_level)
    }

    fn address(&self) -> String {
        self.connector.address.clone()
    }

    async fn locks_account(&self) -> Result<bool, Failure> {
        let is_limited =
            none_if_rejected(self.query_column(LIMITS_ERRORS_SQL, "").await)?.unwrap_or_default();
        if is_limited != ["2"] {
            return Ok(is_limited == ["1"]);
        }
        let account = self.query_column("SHOW CREATE USER CURRENT_USER", "").await;
        let account = none_if_rejected(account)?.unwrap_or_default().concat();
        Ok(account.contains("FAILED_LOGIN_ATTEMPTS") && account.contains("PASSWORD_LOCK_TIME"))
    }

    async fn accepts_login(&self) -> Result<bool, Failure> {
        match self
            .connector
            .connect(InvalidSessionSettingPolicy::Skip)
            .await
        {
            Ok(conn) => {
                let _ = conn.disconnect().await;
                Ok(true)
            }
            Err(error) if error.is_denied => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn has_user_to_revoke(
        &self,
        revocation: DatabaseUserRevocation<'_>,
    ) -> Result<bool, Failure> {
        if let Some(exists) = self.user_exists(revocation.name).await? {
            return Ok(exists);
        }
        let found = self.try_likely_accounts(PROBE_USER_SQL, revocation).await;
        Ok(none_if_rejected(found)? == Some(true))
    }

    fn password_user(&self) -> Option<&str> {
        self.connector.password_user()
    }

    async fn user_exists(&self, name: &str) -> Result<Option<bool>, Failure> {
        Ok(self
            .query_account_hosts(name)
            .await?
            .map(|hosts| !hosts.is_empty()))
    }

    async fn create_user(
        &self,
        statements: &[String],
        user: NewDatabaseUser<'_>,
    ) -> Result<(), CreateUserError> {
        let values = [
            ("name", user.name),
            ("username", user.name),
            ("expiration", user.expiration),
            ("password", user.password.reveal()),
        ];

        let mut pooled = self.acquire().await.map_err(CreateUserError::not_started)?;
        let mut may_have_created = false;
        for statement in split_statements(statements, SqlDialect::MySql, is_single_statement) {
            let statement = fill_placeholders(&statement, &values, SqlDialect::MySql);
            if let Err(error) = pooled.conn.query_drop(statement.as_str()).await {
                let mut error = CreateUserError::from_atomic_change(redact_password(
                    to_failure(&error),
                    user.password,
                ));
                error.may_have_created |= may_have_created;
                return Err(error);
            }
            may_have_created |= statement.contains(user.name);
        }
        self.pool.release(pooled);
        Ok(())
    }

    fn exact_revocation_statements(&self, creation_statements: &[String]) -> Vec<String> {
        let statement = |host: String| {
            let statement = fill_placeholders(
                DROP_USER_IF_EXISTS_SQL,
                &[("host", &host)],
                SqlDialect::MySql,
            );
            [GENERATED_SQL_MARKER, statement.as_str()].concat()
        };
        accounts::account_hosts(creation_statements)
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
        let statements = match split_statements(statements, SqlDialect::MySql, is_single_statement)
        {
            parsed if parsed.is_empty() => vec![SET_PASSWORD_SQL.to_owned()],
            custom => custom,
        };
        let result = self.execute(&statements, &values).await;
        result.map_err(|error| redact_password(error, password))
    }

    /// MySQL accounts do not expire, so this runs only the role's own statements.
    async fn set_expiration(
        &self,
        statements: &[String],
        name: &str,
        expiration: jiff::Timestamp,
    ) -> Result<(), Failure> {
        let expiration = sql_timestamp(expiration);
        let statements = split_statements(statements, SqlDialect::MySql, is_single_statement);
        if statements.is_empty() {
            return Ok(());
        }
        let values = [
            ("name", name),
            ("username", name),
            ("expiration", &expiration),
        ];
        self.execute(&statements, &values).await
    }

    async fn revoke_user(&self, revocation: DatabaseUserRevocation<'_>) -> Result<(), Failure> {
        let name = revocation.name;
        let statements = split_statements(
            revocation.statements,
            SqlDialect::MySql,
            is_single_statement,
        );
        let values = [("name", name), ("username", name)];
        if statements.is_empty() {
            self.drop_accounts(revocation).await?;
        } else {
            match self.execute(&statements, &values).await {
                // The statements assume that the user exists, but it may never have been created.
                Err(Failure::Refused(_)) if self.user_exists(name).await == Ok(Some(false)) => {}
                result => result?,
            }
        }

        match self.kill_sessions(name).await {
            // The connection's user may lack the privilege to list sessions.
            Ok(()) | Err(Failure::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
