//! PostgreSQL.

mod client;
mod connector;
mod ssl;
mod url;

use std::sync::Arc;

use async_trait::async_trait;
use postgres_protocol::{escape::escape_literal, password::scram_sha_256};
use strongroom_kit::{Failure, Secret, aside::aside};
use tokio_postgres::Client;

use self::{
    client::{column, failure},
    connector::Connector,
};
use super::pool::{Limits, Pool, Used};
use crate::{
    records::connection::Connection,
    server::{CreateError, Revocation, Server, User, clean, unless_refused},
    statements::{Dialect, Values, fill, name as quoted, split},
};

const SET_PASSWORD: &str = r#"ALTER ROLE "{{username}}" WITH PASSWORD '{{password}}'"#;
const SET_END: &str = r#"ALTER ROLE "{{name}}" VALID UNTIL '{{expiration}}'"#;

/// A database.
pub(crate) struct Postgresql {
    connector: Connector,
    pool: Arc<Pool<Client>>,
    hashes: bool,
}

/// A username as an SQL value. The cast truncates it to the server's longest identifier, as `CREATE ROLE` has.
fn name_value(name: &str) -> String {
    format!("{}::name", escape_literal(name))
}

impl Postgresql {
    pub(crate) fn new(connection: &Connection, may_use_host: bool) -> Result<Self, Failure> {
        let hashes = match connection.password_authentication.as_deref() {
            None | Some("" | "password") => false,
            Some("scram-sha-256") => true,
            Some(other) => {
                return Err(Failure::BadRequest(format!(
                    "'{other}' is not a valid password authentication type"
                )));
            }
        };
        Ok(Self {
            connector: Connector::new(connection, may_use_host)?,
            pool: Pool::new(Limits::of(connection)),
            hashes,
        })
    }

    async fn link(&self) -> Result<Used<Client>, Failure> {
        let is_good = |client: &Client| !client.is_closed();
        self.pool
            .get(is_good, Box::pin(self.connector.connect()))
            .await
    }

    /// Carries out all of them or none.
    async fn run(&self, statements: &[String], values: &Values<'_>) -> Result<(), Failure> {
        let mut used = self.link().await?;
        let transaction = used.link.transaction().await.map_err(failure)?;
        for statement in statements {
            let statement = fill(statement, values, Dialect::Standard);
            transaction
                .batch_execute(&statement)
                .await
                .map_err(failure)?;
        }
        transaction.commit().await.map_err(failure)?;
        self.pool.put_back(used);
        Ok(())
    }

    async fn has_role(&self, name: &str) -> Result<bool, Failure> {
        let used = self.link().await?;
        let query = format!(
            "SELECT 1 FROM pg_catalog.pg_roles WHERE rolname = {}",
            name_value(name)
        );
        let rows = column(&used.link, &query).await.map_err(failure)?;
        self.pool.put_back(used);
        Ok(!rows.is_empty())
    }

    /// Removes a user that may do something in the schemas of this database, and cuts off who is logged in as it.
    async fn drop_usual(&self, name: &str) -> Result<(), Failure> {
        let used = self.link().await?;
        let role = quoted(name, '"');
        // Whatever comes after it may fail because the user owns something: at least nobody uses it any more.
        let nobody = format!("ALTER ROLE {role} NOLOGIN");
        used.link.batch_execute(&nobody).await.map_err(failure)?;
        // Needs a right that not everybody has who may remove users.
        let name = name_value(name);
        let cut_off = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity WHERE usename = {name}"
        );
        let _ = used.link.batch_execute(&cut_off).await;
        let schemas = format!(
            "SELECT DISTINCT table_schema::text FROM information_schema.role_column_grants WHERE grantee = {name}
            UNION SELECT n.nspname::text FROM pg_catalog.pg_namespace n, aclexplode(n.nspacl) a, pg_catalog.pg_roles r
            WHERE a.grantee = r.oid AND r.rolname = {name}
            UNION SELECT 'public'"
        );
        for schema in column(&used.link, &schemas).await.map_err(failure)? {
            let schema = quoted(&schema, '"');
            for what in [
                "ALL TABLES IN SCHEMA",
                "ALL SEQUENCES IN SCHEMA",
                "ALL FUNCTIONS IN SCHEMA",
                "SCHEMA",
            ] {
                let revoke = format!("REVOKE ALL PRIVILEGES ON {what} {schema} FROM {role}");
                // A schema that is gone, or somebody else's: what matters is whether the user can be dropped.
                let _ = used.link.batch_execute(&revoke).await;
            }
        }
        let databases = column(&used.link, "SELECT current_database()").await;
        for database in databases.map_err(failure)? {
            let database = quoted(&database, '"');
            let revoke = format!("REVOKE ALL PRIVILEGES ON DATABASE {database} FROM {role}");
            let _ = used.link.batch_execute(&revoke).await;
        }
        let drop = format!("DROP ROLE IF EXISTS {role}");
        used.link.batch_execute(&drop).await.map_err(failure)?;
        self.pool.put_back(used);
        Ok(())
    }
}

/// Whether a text is one statement, whatever semicolons are in it: a block of PL/pgSQL.
fn is_whole(text: &str) -> bool {
    let words = text.split(|one: char| !(one.is_alphanumeric() || one == '_'));
    text.contains("$$") || words.into_iter().any(|word| word == "END")
}

fn or_usual(statements: &[String], usual: &str) -> Vec<String> {
    match split(statements, is_whole) {
        none if none.is_empty() => vec![usual.to_owned()],
        all => all,
    }
}

#[async_trait]
impl Server for Postgresql {
    async fn check(&self) -> Result<(), Failure> {
        let used = self.link().await?;
        used.link.batch_execute("SELECT 1").await.map_err(failure)?;
        self.pool.put_back(used);
        Ok(())
    }

    fn review(&self, feature_level: u32) -> Result<Vec<String>, Failure> {
        self.connector.review(feature_level)
    }

    async fn exists(&self, name: &str) -> Result<Option<bool>, Failure> {
        unless_refused(self.has_role(name).await)
    }

    async fn make(&self, statements: &[String], user: User<'_>) -> Result<(), CreateError> {
        let password = self.stored_form(user.password).await;
        let password = password.map_err(CreateError::not_started)?;
        let values = [
            ("name", user.name),
            ("username", user.name),
            ("expiration", user.expiration),
            ("password", password.reveal()),
        ];
        let made = self.run(&split(statements, is_whole), &values).await;
        made.map_err(|error| CreateError::atomic(clean(error, &password)))
    }

    async fn set_password(
        &self,
        statements: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure> {
        let password = self.stored_form(password).await?;
        let values = [
            ("name", name),
            ("username", name),
            ("password", password.reveal()),
        ];
        let set = self.run(&or_usual(statements, SET_PASSWORD), &values).await;
        set.map_err(|error| clean(error, &password))
    }

    async fn set_end(
        &self,
        statements: &[String],
        name: &str,
        expiration: &str,
    ) -> Result<(), Failure> {
        let values = [
            ("name", name),
            ("username", name),
            ("expiration", expiration),
        ];
        self.run(&or_usual(statements, SET_END), &values).await
    }

    async fn remove(&self, revocation: Revocation<'_>) -> Result<(), Failure> {
        let (name, statements) = (revocation.name, split(revocation.statements, is_whole));
        if statements.is_empty() {
            return match self.has_role(name).await? {
                true => self.drop_usual(name).await,
                false => Ok(()),
            };
        }
        let removed = self
            .run(&statements, &[("name", name), ("username", name)])
            .await;
        match removed {
            // They are for a user that is there; this one may never have been.
            Err(Failure::Refused(_)) if !self.has_role(name).await? => Ok(()),
            removed => removed,
        }
    }
}

impl Postgresql {
    /// The password as the database gets it.
    async fn stored_form(&self, password: &Secret) -> Result<Secret, Failure> {
        let password = password.clone();
        if self.hashes {
            aside(move || scram_sha_256(password.reveal().as_bytes()).into()).await
        } else {
            Ok(password)
        }
    }
}
