//! The stored settings of a database connection.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Failure, Seconds, Secret, StoredRecord, fields::StringMap, glob, random,
    template::UsernameTemplate,
};

use super::kind::DatabaseKind;

/// The fields that a username template can use.
pub(crate) const USERNAME_TEMPLATE_FIELDS: [&str; 2] = ["DisplayName", "RoleName"];

/// Configuration of a database connection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct DatabaseConnection {
    /// Name of an external plugin in the catalog, which receives all fields that are not listed
    /// here too. Or a built-in one: `postgresql`, `mysql`, `mysql-aurora`, `mysql-legacy`,
    /// `mysql-rds`, `redis` or `valkey`, followed by `-database-plugin`. The variants of MySQL
    /// generate usernames of at most 16 characters by default.
    pub(crate) plugin_name: String,
    /// Version of an external plugin. Empty selects the unversioned plugin of that name, else the
    /// built-in one, else the newest version.
    pub(crate) plugin_version: String,
    /// Tests the connection before storing the configuration.
    #[schemars(extend("default" = true))]
    pub(crate) verify_connection: Option<bool>,
    /// Roles and static roles that may use this connection, with `*` globs. Empty allows none.
    pub(crate) allowed_roles: Vec<String>,
    /// Statements that `rotate-root` runs to change the password of the connection's user, with
    /// `{{username}}` and `{{password}}` placeholders. Empty uses the plugin's default. Ignored for
    /// Redis.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) root_rotation_statements: Vec<String>,
    /// Name of the password policy for generated passwords. Empty generates 20 characters from
    /// letters, digits and hyphens.
    pub(crate) password_policy: String,
    /// PostgreSQL connection string or MySQL data source name. `{{username}}` and `{{password}}`
    /// are replaced by those fields.
    pub(crate) connection_url: Option<String>,
    /// Database user with which the server connects and manages other users.
    pub(crate) username: Option<String>,
    /// Password of the connection's user. Never returned.
    pub(crate) password: Option<Secret>,
    /// Maximum number of open connections, up to 256. 0 uses the default, and a negative value
    /// means 256.
    #[schemars(extend("default" = 4))]
    pub(crate) max_open_connections: Option<i64>,
    /// Maximum number of idle connections. 0 uses `max_open_connections`, and a negative value
    /// keeps none.
    pub(crate) max_idle_connections: Option<i64>,
    /// Maximum time for which a connection is reused. 0 means no limit.
    pub(crate) max_connection_lifetime: Option<Seconds>,
    /// Template for generated usernames, with the fields `.DisplayName` and `.RoleName`. Empty uses
    /// the plugin's default.
    pub(crate) username_template: Option<String>,
    /// PostgreSQL: treats `username` and `password` as already percent-encoded when inserting them
    /// into a URL.
    pub(crate) disable_escaping: Option<bool>,
    /// PostgreSQL: how new passwords are sent to the database. `scram-sha-256` hashes them first,
    /// and `password` sends them unhashed.
    #[schemars(extend("enum" = ["password", "scram-sha-256"], "default" = "password"))]
    pub(crate) password_authentication: Option<String>,
    /// PostgreSQL and MySQL: CA certificates that verify the database's certificate, in PEM format.
    pub(crate) tls_ca: Option<String>,
    /// PostgreSQL: TLS client certificate, in PEM format.
    pub(crate) tls_certificate: Option<String>,
    /// PostgreSQL: private key of the TLS client certificate, in PEM format. Never returned.
    pub(crate) private_key: Option<Secret>,
    /// MySQL: TLS client certificate and its private key, in PEM format. Never returned.
    pub(crate) tls_certificate_key: Option<Secret>,
    /// MySQL: name to verify in the database's certificate. Empty uses the host of
    /// `connection_url`.
    pub(crate) tls_server_name: Option<String>,
    /// MySQL: disables verification of the database's certificate. Insecure.
    pub(crate) tls_skip_verify: Option<bool>,
    /// Redis: host name or IP address of the server.
    pub(crate) host: Option<String>,
    /// Redis: TCP port of the server.
    pub(crate) port: Option<u16>,
    /// Redis: connects with TLS.
    pub(crate) tls: Option<bool>,
    /// Redis: disables verification of the server's certificate. Insecure.
    pub(crate) insecure_tls: Option<bool>,
    /// Redis: CA certificates that verify the server's certificate, in PEM format. Empty uses the
    /// system's CAs.
    pub(crate) ca_cert: Option<String>,
    /// Suspends automatic rotation, and keeps its schedule.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) disable_automated_rotation: bool,
    /// The JSON that the client sent for each connection setting, if it differs from the canonical
    /// form, as `"1h"` does. Reads return this JSON instead of the canonical form.
    #[serde(default, skip_serializing_if = "StringMap::is_empty")]
    #[schemars(skip)]
    pub(crate) spellings: StringMap,
    /// Set if the connection uses an external plugin: its details as a JSON object, except for
    /// `connection_url`, `username` and `password`. The other fields of built-in drivers are unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub(crate) plugin_details: Option<Secret>,
    /// The revision ID of this record: a random UUID that [`Self::bump_revision`] replaces on every
    /// change. It shows that a cached driver is stale.
    #[schemars(skip)]
    #[serde(rename = "form")]
    pub(crate) revision: String,
    /// The new password of an unfinished root password rotation. The database may have this one or
    /// `password`.
    #[schemars(skip)]
    pub(crate) next_password: Option<Secret>,
}

impl StoredRecord for DatabaseConnection {
    const FOLDER: &str = "config";
    // Seal-wrapped: it holds passwords and private keys.
    const WRAPPED: bool = true;
}

impl DatabaseConnection {
    /// Whether it uses an external plugin, which may have the name of a built-in one.
    pub(crate) fn is_external(&self) -> bool {
        self.plugin_details.is_some()
    }

    /// The built-in driver of a connection that is not [external](Self::is_external).
    pub(crate) fn kind(&self) -> Result<DatabaseKind, Failure> {
        DatabaseKind::from_plugin_name(&self.plugin_name).ok_or_else(|| {
            Failure::BadRequest(format!(
                "error creating database object: plugin not found in the catalog: {}",
                self.plugin_name
            ))
        })
    }

    /// Whether `allowed_roles` includes this role or static role.
    pub(crate) fn allows_role(&self, role: &str) -> bool {
        glob::any_matches(&self.allowed_roles, role)
    }

    pub(crate) fn parse_username_template(&self) -> Result<UsernameTemplate, Failure> {
        let default = self.kind()?.default_username_template();
        let configured = self.username_template.as_deref();
        let text = configured
            .filter(|text| !text.is_empty())
            .unwrap_or(default);
        UsernameTemplate::parse(text, &USERNAME_TEMPLATE_FIELDS)
    }

    /// The field that the connection lacks for a rotation of its own password.
    pub(crate) fn missing_root_field(&self) -> Option<&'static str> {
        if self.username.as_deref().is_none_or(str::is_empty) {
            return Some("username");
        }
        let password = self.password.as_ref().map(Secret::reveal);
        password.is_none_or(str::is_empty).then_some("password")
    }

    /// The passwords that the database may have, newest first.
    pub(crate) fn candidate_passwords(&self) -> Vec<Secret> {
        let stored_passwords = [&self.next_password, &self.password];
        let candidates: Vec<_> = stored_passwords.into_iter().flatten().cloned().collect();
        if candidates.is_empty() {
            vec![Secret::default()]
        } else {
            candidates
        }
    }

    pub(crate) fn bump_revision(&mut self) -> Result<(), Failure> {
        self.revision = random::uuid()?;
        Ok(())
    }
}
