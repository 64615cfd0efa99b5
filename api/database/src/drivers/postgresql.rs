//! The driver for PostgreSQL.

mod client;
mod connector;
mod ssl;
mod url;

use std::sync::Arc;

use async_trait::async_trait;
use postgres_protocol::{escape::escape_literal, password::scram_sha_256};
use strongroom_kit::{Failure, Secret, cpu_pool::run_on_cpu_pool};
use tokio_postgres::Client;

use self::{
    client::{query_column, to_failure},
    connector::PostgresqlConnector,
};
use super::pool::{ConnectionPoolLimits, DatabasePool, PooledConnection};
use crate::{
    driver_api::{
        CreateUserError, DatabaseDriver, DatabaseUserRevocation, NewDatabaseUser, none_if_rejected,
        redact_password, sql_timestamp,
    },
    records::connection::DatabaseConnection,
    statements::{
        PlaceholderValues, SqlDialect, fill_placeholders, quote_identifier, split_statements,
    },
};

const SET_PASSWORD_SQL: &str = r#"ALTER ROLE "{{username}}" WITH PASSWORD '{{password}}'"#;
const DROP_ROLE_SQL: &str = r#"DROP ROLE IF EXISTS "{{name}}""#;
const SET_EXPIRATION_SQL: &str = r#"ALTER ROLE "{{name}}" VALID UNTIL '{{expiration}}'"#;

/// Manages the users of one PostgreSQL database.
pub(crate) struct PostgresqlDriver {
    connector: PostgresqlConnector,
    pool: Arc<DatabasePool<Client>>,
    /// Whether new passwords are sent as SCRAM hashes.
    hashes_passwords: bool,
}

/// A username as an SQL value. The cast truncates it to the server's longest identifier, as
/// `CREATE ROLE` does.
fn name_literal(name: &str) -> String {
    format!("{}::name", escape_literal(name))
}

impl PostgresqlDriver {
    pub(crate) fn new(
        connection: &DatabaseConnection,
        may_use_host: bool,
    ) -> Result<Self, Failure> {
        let hashes_passwords = match connection.password_authentication.as_deref() {
            None | Some("" | "password") => false,
            Some("scram-sha-256") => true,
            Some(other) => {
                return Err(Failure::BadRequest(format!(
                    "'{other}' is not a valid password authentication type"
                )));
            }
        };
        Ok(Self {
            connector: PostgresqlConnector::new(connection, may_use_host)?,
            pool: DatabasePool::new(ConnectionPoolLimits::from_connection(connection)),
            hashes_passwords,
        })
    }

    async fn acquire(&self) -> Result<PooledConnection<Client>, Failure> {
        let is_usable = |client: &Client| !client.is_closed();
        self.pool
            .acquire(is_usable, Box::pin(self.connector.connect()))
            .await
    }

    /// Executes all of the statements, or none.
    async fn execute_in_transaction(
        &self,
        statements: &[String],
        values: &PlaceholderValues<'_>,
    ) -> Result<(), Failure> {
        let mut pooled = self.acquire().await?;
        let transaction = pooled.conn.transaction().await.map_err(to_failure)?;
        for statement in statements {
            let statement = fill_placeholders(statement, values, SqlDialect::Postgresql);
            transaction
                .batch_execute(&statement)
                .await
                .map_err(to_failure)?;
        }
        transaction.commit().await.map_err(to_failure)?;
        self.pool.release(pooled);
        Ok(())
    }

    async fn has_role(&self, name: &str) -> Result<bool, Failure> {
        let pooled = self.acquire().await?;
        let query = format!(
            "SELECT 1 FROM pg_catalog.pg_roles WHERE rolname = {}",
            name_literal(name)
        );
        let rows = query_column(&pooled.conn, &query)
            .await
            .map_err(to_failure)?;
        self.pool.release(pooled);
        Ok(!rows.is_empty())
    }

    /// The default revocation: terminates a user's sessions, revokes its privileges in this
    /// database, and drops it.
    async fn revoke_and_drop_role(&self, name: &str) -> Result<(), Failure> {
        let pooled = self.acquire().await?;
        let role = quote_identifier(name, '"');

        // The later steps can fail if the user owns objects. It must not be able to log in even
        // then.
        let disable_login = format!("ALTER ROLE {role} NOLOGIN");
        pooled
            .conn
            .batch_execute(&disable_login)
            .await
            .map_err(to_failure)?;

        // Best effort: this needs a privilege that the right to drop users does not imply.
        let name = name_literal(name);
        let terminate_sessions = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity \
             WHERE usename = {name}"
        );
        let _ = pooled.conn.batch_execute(&terminate_sessions).await;

        let schemas_query = format!(
            "SELECT DISTINCT table_schema::text FROM information_schema.role_column_grants WHERE grantee = {name}
            UNION SELECT n.nspname::text FROM pg_catalog.pg_namespace n, aclexplode(n.nspacl) a, pg_catalog.pg_roles r
            WHERE a.grantee = r.oid AND r.rolname = {name}
            UNION SELECT 'public'"
        );
        for schema in query_column(&pooled.conn, &schemas_query)
            .await
            .map_err(to_failure)?
        {
            let schema = quote_identifier(&schema, '"');
            for objects in [
                "ALL TABLES IN SCHEMA",
                "ALL SEQUENCES IN SCHEMA",
                "ALL FUNCTIONS IN SCHEMA",
                "SCHEMA",
            ] {
                let revoke = format!("REVOKE ALL PRIVILEGES ON {objects} {schema} FROM {role}");
                // The schema may be gone or have another owner. Only the final `DROP ROLE` has to
                // succeed.
                let _ = pooled.conn.batch_execute(&revoke).await;
            }
        }

        let databases = query_column(&pooled.conn, "SELECT current_database()").await;
        for database in databases.map_err(to_failure)? {
            let database = quote_identifier(&database, '"');
            let revoke = format!("REVOKE ALL PRIVILEGES ON DATABASE {database} FROM {role}");
            let _ = pooled.conn.batch_execute(&revoke).await;
        }

        let drop = format!("DROP ROLE IF EXISTS {role}");
        pooled.conn.batch_execute(&drop).await.map_err(to_failure)?;
        self.pool.release(pooled);
        Ok(())
    }
}

/// Whether `text` is a PL/pgSQL block, which is one statement despite its semicolons.
fn is_single_statement(text: &str) -> bool {
    let words = text.split(|character: char| !(character.is_alphanumeric() || character == '_'));
    text.contains("$$") || words.into_iter().any(|word| word == "END")
}

fn statements_or_default(statements: &[String], default: &str) -> Vec<String> {
    match split_statements(statements, SqlDialect::Postgresql, is_single_statement) {
        parsed if parsed.is_empty() => vec![default.to_owned()],
        custom => custom,
    }
}

#[async_trait]
impl DatabaseDriver for PostgresqlDriver {
    async fn ping(&self) -> Result<(), Failure> {
        let pooled = self.acquire().await?;
        pooled
            .conn
            .batch_execute("SELECT 1")
            .await
            .map_err(to_failure)?;
        self.pool.release(pooled);
        Ok(())
    }

    fn validate_config(&self, feature_level: u32) -> Result<Vec<String>, Failure> {
        self.connector.validate_config(feature_level)
    }

    fn address(&self) -> String {
        self.connector.address()
    }

    fn password_user(&self) -> Option<&str> {
        self.connector.password_user()
    }

    async fn user_exists(&self, name: &str) -> Result<Option<bool>, Failure> {
        none_if_rejected(self.has_role(name).await)
    }

    async fn create_user(
        &self,
        statements: &[String],
        user: NewDatabaseUser<'_>,
    ) -> Result<(), CreateUserError> {
        let password = self.encode_password(user.password).await;
        let password = password.map_err(CreateUserError::not_started)?;
        let values = [
            ("name", user.name),
            ("username", user.name),
            ("expiration", user.expiration),
            ("password", password.reveal()),
        ];
        let result = self
            .execute_in_transaction(
                &split_statements(statements, SqlDialect::Postgresql, is_single_statement),
                &values,
            )
            .await;
        result
            .map_err(|error| CreateUserError::from_atomic_change(redact_password(error, &password)))
    }

    async fn set_password(
        &self,
        statements: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure> {
        let password = self.encode_password(password).await?;
        let values = [
            ("name", name),
            ("username", name),
            ("password", password.reveal()),
        ];
        let result = self
            .execute_in_transaction(
                &statements_or_default(statements, SET_PASSWORD_SQL),
                &values,
            )
            .await;
        result.map_err(|error| redact_password(error, &password))
    }

    async fn set_expiration(
        &self,
        statements: &[String],
        name: &str,
        expiration: jiff::Timestamp,
    ) -> Result<(), Failure> {
        let expiration = sql_timestamp(expiration);
        let values = [
            ("name", name),
            ("username", name),
            ("expiration", &expiration),
        ];
        self.execute_in_transaction(
            &statements_or_default(statements, SET_EXPIRATION_SQL),
            &values,
        )
        .await
    }

    async fn revoke_user(&self, revocation: DatabaseUserRevocation<'_>) -> Result<(), Failure> {
        let name = revocation.name;
        let statements = split_statements(
            revocation.statements,
            SqlDialect::Postgresql,
            is_single_statement,
        );
        if statements.is_empty() {
            return match self.has_role(name).await? {
                true => self.revoke_and_drop_role(name).await,
                // This fails on a standby, which may not have received the role yet.
                false => {
                    self.execute_in_transaction(&[DROP_ROLE_SQL.to_owned()], &[("name", name)])
                        .await
                }
            };
        }
        let result = self
            .execute_in_transaction(&statements, &[("name", name), ("username", name)])
            .await;
        match result {
            // The statements assume that the user exists, but it may never have been created.
            Err(Failure::Refused(_)) if !self.has_role(name).await? => Ok(()),
            result => result,
        }
    }
}

impl PostgresqlDriver {
    /// The password in the form that is sent to the database: a SCRAM hash, or the password itself.
    async fn encode_password(&self, password: &Secret) -> Result<Secret, Failure> {
        let password = password.clone();
        if self.hashes_passwords {
            run_on_cpu_pool(move || scram_sha_256(password.reveal().as_bytes()).into()).await
        } else {
            Ok(password)
        }
    }
}
