//! The stored settings of a database connection.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Failure, Kept, Seconds, Secret, fields::Texts, glob, made, template::Template,
};

use super::kind::Kind;

/// What user names can be made of.
pub(crate) const NAME_FIELDS: [&str; 2] = ["DisplayName", "RoleName"];

/// A database, as an operator has configured it. What nobody has said is `None`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Connection {
    /// `postgresql-database-plugin`, `mysql-database-plugin` or `redis-database-plugin`.
    pub(crate) plugin_name: String,
    /// Means nothing here: there is one version.
    pub(crate) plugin_version: String,
    /// Connects to the database before the settings are stored. The default is true.
    pub(crate) verify_connection: Option<bool>,
    /// Roles that may use it; a `*` stands for anything.
    pub(crate) allowed_roles: Vec<String>,
    /// Statements that change the password of the server's own user; none: the usual ones.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) root_rotation_statements: Vec<String>,
    /// Password policy; empty: 20 letters, digits and dashes.
    pub(crate) password_policy: String,
    /// Where it is; `{{username}}` and `{{password}}` stand for what the fields of these names say.
    pub(crate) connection_url: Option<String>,
    /// The server's own user there.
    pub(crate) username: Option<String>,
    /// Its password.
    pub(crate) password: Option<Secret>,
    /// Connections at a time; 4 if nothing is said.
    pub(crate) max_open_connections: Option<i64>,
    /// Connections that stay open; as many if nothing is said, none if negative.
    pub(crate) max_idle_connections: Option<i64>,
    /// For so long a connection is used; 0: for ever.
    pub(crate) max_connection_lifetime: Option<Seconds>,
    /// What users are called.
    pub(crate) username_template: Option<String>,
    /// Whether user and password are put into the URL as they are.
    pub(crate) disable_escaping: Option<bool>,
    /// PostgreSQL: `password`, or `scram-sha-256` if passwords are hashed here.
    pub(crate) password_authentication: Option<String>,
    /// PEM of the authorities that the database's certificate may be from.
    pub(crate) tls_ca: Option<String>,
    /// PostgreSQL: PEM of a certificate to show there.
    pub(crate) tls_certificate: Option<String>,
    /// PostgreSQL: PEM of its key.
    pub(crate) private_key: Option<Secret>,
    /// MySQL: PEM of a certificate to show there, and its key.
    pub(crate) tls_certificate_key: Option<Secret>,
    /// MySQL: name that the database's certificate is for.
    pub(crate) tls_server_name: Option<String>,
    /// MySQL: whether any certificate will do.
    pub(crate) tls_skip_verify: Option<bool>,
    /// Redis: where it is.
    pub(crate) host: Option<String>,
    /// Redis: its port.
    pub(crate) port: Option<u16>,
    /// Redis: whether to speak TLS.
    pub(crate) tls: Option<bool>,
    /// Redis: whether any certificate will do.
    pub(crate) insecure_tls: Option<bool>,
    /// Redis: PEM of the authorities that its certificate may be from.
    pub(crate) ca_cert: Option<String>,
    /// Stored and returned. Root credentials are never rotated automatically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) disable_automated_rotation: bool,
    /// The JSON of each connection detail that the client wrote in another form than it would be returned in, such as `"1h"`.
    #[serde(default, skip_serializing_if = "Texts::is_empty")]
    #[schemars(skip)]
    pub(crate) spellings: Texts,
    /// Names what is stored here: another one for each change.
    #[schemars(skip)]
    pub(crate) form: String,
    /// A new password that is on its way there.
    #[schemars(skip)]
    pub(crate) next_password: Option<Secret>,
}

impl Kept for Connection {
    const FOLDER: &str = "config";
    const WRAPPED: bool = true;
}

impl Connection {
    pub(crate) fn kind(&self) -> Result<Kind, Failure> {
        Kind::named(&self.plugin_name).ok_or_else(|| {
            Failure::BadRequest(format!(
                "error creating database object: plugin not found in the catalog: {}",
                self.plugin_name
            ))
        })
    }

    /// Whether users of this role may be made.
    pub(crate) fn allows(&self, role: &str) -> bool {
        glob::any_matches(&self.allowed_roles, role)
    }

    pub(crate) fn template(&self) -> Result<Template, Failure> {
        let usual = self.kind()?.username_template();
        let wanted = self.username_template.as_deref();
        let text = wanted.filter(|text| !text.is_empty()).unwrap_or(usual);
        Template::parse(text, &NAME_FIELDS)
    }

    /// Passwords that it may have there: the one that was set last first.
    pub(crate) fn passwords(&self) -> Vec<Secret> {
        let both = [&self.next_password, &self.password];
        let known: Vec<_> = both.into_iter().flatten().cloned().collect();
        if known.is_empty() {
            vec![Secret::default()]
        } else {
            known
        }
    }

    pub(crate) fn renamed(&mut self) -> Result<(), Failure> {
        self.form = made::uuid()?;
        Ok(())
    }
}
