//! PostgreSQL.

use std::{
    fs,
    io::{self, Read as _},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use postgres_protocol::password::scram_sha_256;
use strongroom_kit::{Failure, Secret};
use tokio_postgres::{
    Client, Config,
    config::{Host, SslMode},
    error::SqlState,
};
use zeroize::Zeroizing;

use super::{
    pool::{Limits, Pool, Used},
    tls::{self, Trust},
};
use crate::{
    records::connection::Connection,
    server::{Server, User, away, clean, only_in_root, refused},
    statements::{Dialect, Values, fill, name as quoted, split},
};

/// Of certificates or a key, bytes.
const MAX_FILE: usize = 1 << 20;
const CONNECT: Duration = Duration::from_secs(10);
/// What a new connection begins with: nothing goes on there when the server has given up waiting.
const BEGIN: &str = "SET statement_timeout = '25s'; SET lock_timeout = '20s'";
const SET_PASSWORD: &str = r#"ALTER ROLE "{{username}}" WITH PASSWORD '{{password}}'"#;
const SET_END: &str = r#"ALTER ROLE "{{name}}" VALID UNTIL '{{expiration}}'"#;

/// A database.
pub(crate) struct Postgresql {
    /// The same but for the password, which is perhaps the first.
    configs: Vec<Config>,
    tls: tls::Postgresql,
    pool: Arc<Pool<Client>>,
    hashes: bool,
}

/// What is said of TLS in a URL.
#[derive(Default)]
struct Ssl {
    mode: String,
    root: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
}

impl Ssl {
    /// Takes out of a connection string what the driver does not know.
    fn take(url: &str) -> (Self, String) {
        let mut ssl = Self::default();
        let mut keep = |pair: &&str| {
            let Some((name, value)) = pair.split_once('=') else {
                return true;
            };
            let value = percent_encoding::percent_decode_str(value.trim_matches('\''));
            let value = value.decode_utf8_lossy().into_owned();
            match name {
                "sslmode" => ssl.mode = value,
                "sslrootcert" => ssl.root = Some(value),
                "sslcert" => ssl.certificate = Some(value),
                "sslkey" => ssl.key = Some(value),
                "sslsni" | "sslpassword" => {}
                _ => return true,
            }
            false
        };
        let rest = if url.contains("://") {
            let (place, query) = url.split_once('?').unwrap_or((url, ""));
            let query: Vec<_> = query
                .split('&')
                .filter(|pair| !pair.is_empty())
                .filter(&mut keep)
                .collect();
            if query.is_empty() {
                place.to_owned()
            } else {
                format!("{place}?{}", query.join("&"))
            }
        } else {
            let words: Vec<_> = url.split(' ').filter(&mut keep).collect();
            words.join(" ")
        };
        (ssl, rest)
    }
}

fn file(what: &str, path: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let cannot =
        |error: io::Error| Failure::BadRequest(format!("{what} cannot be read: {}", error.kind()));
    // Before it is opened: opening a FIFO waits for a writer.
    let found = fs::metadata(path).map_err(cannot)?;
    let size = usize::try_from(found.len()).unwrap_or(usize::MAX);
    if !found.is_file() || size > MAX_FILE {
        return Err(Failure::BadRequest(format!(
            "{what} must be a regular file of at most {MAX_FILE} bytes"
        )));
    }
    let mut content = Zeroizing::new(vec![0; size]);
    let mut file = fs::File::open(path).map_err(cannot)?;
    file.read_exact(&mut content).map_err(cannot)?;
    Ok(content)
}

impl Postgresql {
    pub(crate) fn new(connection: &Connection, may_use_host: bool) -> Result<Self, Failure> {
        let url = connection.connection_url.as_deref().unwrap_or_default();
        if url.is_empty() {
            return Err(Failure::bad("connection_url cannot be empty"));
        }
        let (ssl, url) = Ssl::take(url);
        let hashes = match connection.password_authentication.as_deref() {
            None | Some("" | "password") => false,
            Some("scram-sha-256") => true,
            Some(other) => {
                return Err(Failure::BadRequest(format!(
                    "'{other}' is not a valid password authentication type"
                )));
            }
        };
        let passwords = connection.passwords();
        let configs = passwords
            .iter()
            .map(|password| config(connection, &url, password, &ssl.mode));
        let configs = configs.collect::<Result<Vec<_>, _>>()?;
        let root = ssl.root.as_deref().filter(|path| *path != "system");
        let names_file = root.is_some() || ssl.certificate.is_some() || ssl.key.is_some();
        let mut hosts = configs.iter().flat_map(Config::get_hosts);
        if !may_use_host && (names_file || hosts.any(|host| !matches!(host, Host::Tcp(_)))) {
            return Err(only_in_root());
        }
        let root = root.map(|path| file("sslrootcert", path)).transpose()?;
        let own = connection.tls_ca.as_deref().filter(|pem| !pem.is_empty());
        let authorities = own
            .map(str::as_bytes)
            .or(root.as_ref().map(|pem| pem.as_slice()));
        let trust = match ssl.mode.as_str() {
            "verify-full" => Trust::Name,
            "verify-ca" => Trust::Authorities,
            // As libpq has it.
            "require" if authorities.is_some() => Trust::Authorities,
            _ => Trust::Anybody,
        };
        let certificate = ssl
            .certificate
            .map(|path| file("sslcert", &path))
            .transpose()?;
        let key = ssl.key.map(|path| file("sslkey", &path)).transpose()?;
        let shown = connection.tls_certificate.as_deref().map(str::as_bytes);
        let shown = shown.or(certificate.as_ref().map(|pem| pem.as_slice()));
        let with = connection
            .private_key
            .as_ref()
            .map(|key| key.reveal().as_bytes());
        let with = with.or(key.as_ref().map(|pem| pem.as_slice()));
        let identity = shown.zip(with).filter(|(shown, _)| !shown.is_empty());
        Ok(Self {
            configs,
            tls: tls::Postgresql::new(tls::client(trust, authorities, identity)?),
            pool: Pool::new(Limits::of(connection)),
            hashes,
        })
    }

    async fn connect(&self) -> Result<Client, Failure> {
        let mut last = None;
        for config in &self.configs {
            match config.connect(self.tls.clone()).await {
                Ok((client, connection)) => {
                    // Ends with the client.
                    tokio::spawn(connection);
                    client.batch_execute(BEGIN).await.map_err(failure)?;
                    return Ok(client);
                }
                Err(error) => {
                    let is_wrong = error.code() == Some(&SqlState::INVALID_PASSWORD);
                    last = Some(error);
                    if !is_wrong {
                        break;
                    }
                }
            }
        }
        let why = last.map_or_else(|| "no password".to_owned(), |error| text(&error));
        Err(away(format!("failed to connect to the database: {why}")))
    }

    async fn link(&self) -> Result<Used<Client>, Failure> {
        let is_good = |client: &Client| !client.is_closed();
        self.pool.get(is_good, self.connect()).await
    }

    /// Carries out all of them or none.
    async fn run(&self, statements: &[&str], values: &Values<'_>) -> Result<(), Failure> {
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

    async fn exists(&self, name: &str) -> Result<bool, Failure> {
        let used = self.link().await?;
        let rows = used
            .link
            .query(
                "SELECT 1 FROM pg_catalog.pg_roles WHERE rolname = $1",
                &[&name],
            )
            .await
            .map_err(failure)?;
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
        let cut_off =
            "SELECT pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity WHERE usename = $1";
        let _ = used.link.query(cut_off, &[&name]).await;
        let schemas = "SELECT DISTINCT table_schema::text FROM information_schema.role_column_grants WHERE grantee = $1
            UNION SELECT n.nspname::text FROM pg_catalog.pg_namespace n, aclexplode(n.nspacl) a, pg_catalog.pg_roles r
            WHERE a.grantee = r.oid AND r.rolname = $1
            UNION SELECT 'public'";
        let schemas = used.link.query(schemas, &[&name]).await.map_err(failure)?;
        for schema in schemas {
            let schema: String = schema.try_get(0).map_err(failure)?;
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
        let database = "SELECT current_database()::text";
        let database = used.link.query_one(database, &[]).await.map_err(failure)?;
        let database: String = database.try_get(0).map_err(failure)?;
        let database = quoted(&database, '"');
        let revoke = format!("REVOKE ALL PRIVILEGES ON DATABASE {database} FROM {role}");
        let _ = used.link.batch_execute(&revoke).await;
        let drop = format!("DROP ROLE IF EXISTS {role}");
        used.link.batch_execute(&drop).await.map_err(failure)?;
        self.pool.put_back(used);
        Ok(())
    }
}

fn config(
    connection: &Connection,
    url: &str,
    password: &Secret,
    mode: &str,
) -> Result<Config, Failure> {
    let username = connection.username.as_deref().unwrap_or_default();
    let escapes = url.contains("://") && connection.disable_escaping != Some(true);
    let put = |text: &str| match escapes {
        true => utf8_percent_encode(text, NON_ALPHANUMERIC).to_string(),
        false => text.to_owned(),
    };
    let password = Zeroizing::new(put(password.reveal()));
    let url = url.replace("{{username}}", &put(username));
    let url = Zeroizing::new(url.replace("{{password}}", &password));
    let mut config: Config = url
        .parse()
        .map_err(|error| Failure::BadRequest(format!("connection_url: {}", text(&error))))?;
    config.ssl_mode(match mode {
        "disable" => SslMode::Disable,
        "" | "allow" | "prefer" => SslMode::Prefer,
        "require" | "verify-ca" | "verify-full" => SslMode::Require,
        _ => {
            return Err(Failure::bad(
                "connection_url: sslmode is not one that there is",
            ));
        }
    });
    if config
        .get_connect_timeout()
        .is_none_or(|wanted| *wanted > CONNECT || wanted.is_zero())
    {
        config.connect_timeout(CONNECT);
    }
    if config.get_application_name().is_none() {
        config.application_name("strongroom");
    }
    Ok(config)
}

/// What the database says, as other programs show it.
fn text(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(said) => format!(
            "{}: {} (SQLSTATE {})",
            said.severity(),
            said.message(),
            said.code().code()
        ),
        None => {
            let source = std::error::Error::source(error);
            source.map_or_else(|| error.to_string(), ToString::to_string)
        }
    }
}

fn failure(error: tokio_postgres::Error) -> Failure {
    let why = format!("failed to execute query: {}", text(&error));
    let answers_nobody = match error.code() {
        // It shuts down, starts, or takes nobody else.
        Some(code) => code.code().starts_with("57P") || code.code().starts_with("53"),
        None => true,
    };
    if answers_nobody {
        away(why)
    } else {
        refused(why)
    }
}

/// Whether a text is one statement, whatever semicolons are in it: a block of PL/pgSQL.
fn is_whole(text: &str) -> bool {
    let words = text.split(|one: char| !(one.is_alphanumeric() || one == '_'));
    text.contains("$$") || words.into_iter().any(|word| word == "END")
}

fn or_usual<'s>(statements: &'s [String], usual: &'s str) -> Vec<&'s str> {
    match split(statements, is_whole) {
        none if none.is_empty() => vec![usual],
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

    async fn make(&self, statements: &[String], user: User<'_>) -> Result<(), Failure> {
        let password = self.stored_form(user.password);
        let values = [
            ("name", user.name),
            ("username", user.name),
            ("expiration", user.expiration),
            ("password", password.reveal()),
        ];
        let made = self.run(&split(statements, is_whole), &values).await;
        made.map_err(|error| clean(error, &password))
    }

    async fn set_password(
        &self,
        statements: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure> {
        let password = self.stored_form(password);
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

    async fn remove(&self, statements: &[String], name: &str) -> Result<(), Failure> {
        let statements = split(statements, is_whole);
        if statements.is_empty() {
            return match self.exists(name).await? {
                true => self.drop_usual(name).await,
                false => Ok(()),
            };
        }
        let removed = self
            .run(&statements, &[("name", name), ("username", name)])
            .await;
        match removed {
            // They are for a user that is there; this one may never have been.
            Err(Failure::Refused(_)) if !self.exists(name).await? => Ok(()),
            removed => removed,
        }
    }
}

impl Postgresql {
    /// The password as the database gets it.
    fn stored_form(&self, password: &Secret) -> Secret {
        if self.hashes {
            scram_sha_256(password.reveal().as_bytes()).into()
        } else {
            password.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_url_says_of_tls_is_taken_out_of_it() {
        for (url, want, mode) in [
            (
                "postgresql://u@h/db?sslmode=disable",
                "postgresql://u@h/db",
                "disable",
            ),
            (
                "postgresql://u@h/db?a=b&sslmode=verify-full&sslrootcert=%2Fca&c=d",
                "postgresql://u@h/db?a=b&c=d",
                "verify-full",
            ),
            ("host=h sslmode=require user=u", "host=h user=u", "require"),
            ("postgresql://u@h", "postgresql://u@h", ""),
        ] {
            let (ssl, rest) = Ssl::take(url);
            assert_eq!((rest.as_str(), ssl.mode.as_str()), (want, mode), "{url}");
        }
    }

    #[test]
    fn passwords_with_any_characters_arrive() {
        let connection = Connection {
            connection_url: Some("postgresql://{{username}}:{{password}}@h:5/db".to_owned()),
            username: Some("a@b".to_owned()),
            ..Connection::default()
        };
        let url = connection.connection_url.as_deref().unwrap();
        let password: Secret = "p/w:?#%@ä".to_owned().into();
        let config = config(&connection, url, &password, "").unwrap();
        assert_eq!(config.get_user(), Some("a@b"));
        assert_eq!(config.get_password(), Some("p/w:?#%@ä".as_bytes()));
    }
}
