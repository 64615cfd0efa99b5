//! MySQL and MariaDB.
//!
//! Each statement stands for itself there: what a failed creation has left is removed like any user.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use mysql_async::{
    ClientIdentity, Conn, Error, Opts, OptsBuilder, SslOpts, prelude::Queryable as _,
};
use strongroom_kit::{Failure, Secret};
use zeroize::Zeroizing;

use super::pool::{Limits, Pool, Used};
use crate::{
    records::connection::Connection,
    server::{Server, User, away, clean, only_in_root, refused},
    statements::{Dialect, Values, fill, split},
};

const CONNECT: Duration = Duration::from_secs(10);
/// What a new connection begins with: a statement that others hold up ends before the server has given up waiting.
const BEGIN: &str = "SET SESSION lock_wait_timeout = 20";
const SET_PASSWORD: &str = "ALTER USER '{{username}}'@'%' IDENTIFIED BY '{{password}}'";
const DROP: &str = "DROP USER IF EXISTS '{{name}}'@'%'";
/// The user or password is wrong.
const DENIED: u16 = 1045;
/// Too many connections, shutting down, read only for now.
const BUSY: [u16; 4] = [1040, 1053, 1203, 1290];
/// The driver wants a root even where it verifies nothing. This one's key was never kept.
const NOBODY: &[u8] = b"-----BEGIN CERTIFICATE-----
MIIBIzCB1qADAgECAgEBMAUGAytlcDARMQ8wDQYDVQQDDAZub2JvZHkwHhcNMjYx
MjI1MTkwNTQ5WhcNMjYxMjI2MTkwNTQ5WjARMQ8wDQYDVQQDDAZub2JvZHkwKjAF
BgMrZXADIQArOiaPgYd8jEDCFZGXtqtgBBmNtfnusY7A2JuHwbGJdqNTMFEwHQYD
VR0OBBYEFHA6rIhaVeD1Aez9hHxk8ippm6/1MB8GA1UdIwQYMBaAFHA6rIhaVeD1
Aez9hHxk8ippm6/1MA8GA1UdEwEB/wQFMAMBAf8wBQYDK2VwA0EAHPbCirXEZTzr
xCOvhH3HOCu6g/nShqEUY++TEML5mcSz93SlDtCA2BrBlldtZF5fQRutzZsSz+Kh
Jj+j54ICAw==
-----END CERTIFICATE-----
";

/// A database.
pub(crate) struct MySql {
    /// The same but for the password, which is perhaps the first.
    options: Vec<Opts>,
    pool: Arc<Pool<Conn>>,
}

/// Where a database is, in the notation of Go's driver: `user:password@tcp(host:port)/name?tls=true`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Place {
    user: String,
    password: Zeroizing<String>,
    host: String,
    port: Option<u16>,
    socket: Option<String>,
    name: Option<String>,
    tls: String,
}

fn bad_place() -> Failure {
    Failure::bad("connection_url is none of the form user:password@tcp(host:port)/name")
}

impl Place {
    fn parse(text: &str) -> Result<Self, Failure> {
        let (start, rest) = text.rsplit_once('/').ok_or_else(bad_place)?;
        let (name, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (user, address) = start.rsplit_once('@').unwrap_or(("", start));
        let (user, password) = user.split_once(':').unwrap_or((user, ""));
        let (network, address) = match address.split_once('(') {
            Some((network, address)) => (network, address.strip_suffix(')').ok_or_else(bad_place)?),
            None => (address, ""),
        };
        let mut place = Self {
            user: user.to_owned(),
            password: Zeroizing::new(password.to_owned()),
            host: "127.0.0.1".to_owned(),
            name: Some(name.to_owned()).filter(|name| !name.is_empty()),
            ..Self::default()
        };
        match network {
            "unix" => place.socket = Some(address.to_owned()),
            "" | "tcp" if address.is_empty() => {}
            "tcp" | "tcp6" => {
                let (host, port) = match address.rsplit_once(':') {
                    Some((host, port)) if !port.contains(']') => {
                        (host, Some(port.parse().map_err(|_| bad_place())?))
                    }
                    _ => (address, None),
                };
                host.trim_matches(['[', ']']).clone_into(&mut place.host);
                place.port = port;
            }
            _ => return Err(bad_place()),
        }
        let tls = query.split('&').find_map(|pair| pair.strip_prefix("tls="));
        tls.unwrap_or_default().clone_into(&mut place.tls);
        Ok(place)
    }
}

impl MySql {
    pub(crate) fn new(connection: &Connection, may_use_host: bool) -> Result<Self, Failure> {
        let url = connection.connection_url.as_deref().unwrap_or_default();
        if url.is_empty() {
            return Err(Failure::bad("connection_url cannot be empty"));
        }
        // Told apart before anything is put into it: a password may have any characters.
        let place = Place::parse(url)?;
        if place.socket.is_some() && !may_use_host {
            return Err(only_in_root());
        }
        let tls = tls(connection, &place.tls)?;
        let passwords = connection.passwords();
        let options = passwords.iter().map(|password| {
            let username = connection.username.as_deref().unwrap_or_default();
            let user = place.user.replace("{{username}}", username);
            let password = place.password.replace("{{password}}", password.reveal());
            let options = OptsBuilder::default()
                .ip_or_hostname(place.host.clone())
                .tcp_port(place.port.unwrap_or(3306))
                .socket(place.socket.clone())
                .prefer_socket(false)
                .user(Some(user))
                .pass(Some(password))
                .db_name(place.name.clone())
                .stmt_cache_size(0)
                .init(vec![BEGIN.to_owned()])
                .ssl_opts(tls.clone());
            Opts::from(options)
        });
        Ok(Self {
            options: options.collect(),
            pool: Pool::new(Limits::of(connection)),
        })
    }

    async fn connect(&self) -> Result<Conn, Failure> {
        let mut last = "no password".to_owned();
        for options in &self.options {
            match tokio::time::timeout(CONNECT, Conn::new(options.clone())).await {
                Ok(Ok(link)) => return Ok(link),
                Ok(Err(error)) => {
                    last = text(&error);
                    if !matches!(&error, Error::Server(said) if said.code == DENIED) {
                        break;
                    }
                }
                Err(_) => {
                    "it does not answer in time".clone_into(&mut last);
                    break;
                }
            }
        }
        Err(away(format!("failed to connect to the database: {last}")))
    }

    async fn link(&self) -> Result<Used<Conn>, Failure> {
        loop {
            let mut used = self.pool.get(|_| true, self.connect()).await?;
            // The driver does not notice by itself that the other side has closed it.
            if used.is_new() || used.link.ping().await.is_ok() {
                return Ok(used);
            }
        }
    }

    async fn run(&self, statements: &[&str], values: &Values<'_>) -> Result<(), Failure> {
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

    /// Whether there is such a user, as far as the server's own may know.
    async fn exists(&self, name: &str) -> Result<bool, Failure> {
        let query = fill(
            "SELECT COUNT(*) FROM mysql.user WHERE User = '{{name}}'",
            &[("name", name)],
            Dialect::Backslashes,
        );
        let mut used = self.link().await?;
        let count: Result<Option<u64>, _> = used.link.query_first(query.as_str()).await;
        let count = count.map_err(|error| failure(&error))?;
        self.pool.put_back(used);
        Ok(count != Some(0))
    }

    /// Ends the connections of a user that is gone: they would go on. Needs a right that not everybody has who may remove users.
    async fn cut_off(&self, name: &str) -> Result<(), Failure> {
        let query = fill(
            "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = '{{name}}'",
            &[("name", name)],
            Dialect::Backslashes,
        );
        let mut used = self.link().await?;
        let ids: Vec<u64> = match used.link.query(query.as_str()).await {
            Ok(ids) => ids,
            Err(error) => return Err(failure(&error)),
        };
        for id in ids {
            let _ = used.link.query_drop(format!("KILL {id}")).await;
        }
        self.pool.put_back(used);
        Ok(())
    }
}

fn tls(connection: &Connection, wanted: &str) -> Result<Option<SslOpts>, Failure> {
    let authorities = connection.tls_ca.as_deref().filter(|pem| !pem.is_empty());
    let own = connection.tls_certificate_key.as_ref();
    let own = own.filter(|pem| !pem.reveal().is_empty());
    let wants = match wanted {
        "" | "false" => authorities.is_some() || own.is_some(),
        "true" | "skip-verify" | "preferred" => true,
        _ => {
            return Err(Failure::bad(
                "connection_url: tls is true, false or skip-verify",
            ));
        }
    };
    if !wants {
        return Ok(None);
    }
    let any = connection.tls_skip_verify == Some(true)
        || wanted == "skip-verify"
        || wanted == "preferred";
    let mut roots = Vec::new();
    match authorities {
        Some(pem) => {
            super::tls::certificates("tls_ca", pem.as_bytes())?;
            roots.push(pem.as_bytes().to_vec().into());
        }
        None if any => roots.push(NOBODY.into()),
        None => {
            let system = rustls_native_certs::load_native_certs().certs;
            roots.extend(system.into_iter().map(|one| one.as_ref().to_vec().into()));
        }
    }
    let mut options = SslOpts::default()
        .with_disable_built_in_roots(true)
        .with_root_certs(roots)
        .with_danger_accept_invalid_certs(any)
        .with_danger_skip_domain_validation(any);
    if let Some(name) = connection
        .tls_server_name
        .clone()
        .filter(|name| !name.is_empty())
    {
        options = options.with_danger_tls_hostname_override(Some(name));
    }
    if let Some(pem) = own {
        let pem = pem.reveal().as_bytes().to_vec();
        options =
            options.with_client_identity(Some(ClientIdentity::new(pem.clone().into(), pem.into())));
    }
    Ok(Some(options))
}

/// What the database says, as other programs show it.
fn text(error: &Error) -> String {
    if let Error::Server(said) = error {
        return format!("Error {} ({}): {}", said.code, said.state, said.message);
    }
    let source = std::error::Error::source(error);
    source.map_or_else(|| error.to_string(), ToString::to_string)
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

    async fn make(&self, statements: &[String], user: User<'_>) -> Result<(), Failure> {
        let values = [
            ("name", user.name),
            ("username", user.name),
            ("expiration", user.expiration),
            ("password", user.password.reveal()),
        ];
        let made = self.run(&split(statements, is_whole), &values).await;
        made.map_err(|error| clean(error, user.password))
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
            none if none.is_empty() => vec![SET_PASSWORD],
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

    async fn remove(&self, statements: &[String], name: &str) -> Result<(), Failure> {
        let values = [("name", name), ("username", name)];
        let statements = split(statements, is_whole);
        if statements.is_empty() {
            self.run(&[DROP], &values).await?;
        } else {
            match self.run(&statements, &values).await {
                // They are for a user that is there; this one may never have been.
                Err(Failure::Refused(_)) if self.exists(name).await == Ok(false) => {}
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn places_are_in_the_notation_that_operators_know() {
        for (text, want) in [
            (
                "{{username}}:{{password}}@tcp(db.x:3307)/",
                ("{{username}}", "{{password}}", "db.x", Some(3307), None, ""),
            ),
            (
                "u:p:@/x@tcp(db)/app?tls=skip-verify",
                ("u", "p:@/x", "db", None, None, "skip-verify"),
            ),
            (
                "u@unix(/run/my.sock)/app?a=b&tls=true",
                ("u", "", "127.0.0.1", None, Some("/run/my.sock"), "true"),
            ),
            ("u@tcp([::1]:3306)/", ("u", "", "::1", Some(3306), None, "")),
            ("/", ("", "", "127.0.0.1", None, None, "")),
        ] {
            let place = Place::parse(text).unwrap();
            let got = (
                place.user.as_str(),
                place.password.as_str(),
                place.host.as_str(),
                place.port,
                place.socket.as_deref(),
                place.tls.as_str(),
            );
            assert_eq!(got, want, "{text}");
        }
        for text in ["", "u@tcp(h:x)/", "u@tcp(h/", "u@udp(h)/"] {
            assert!(Place::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn whatever_is_written_is_refused_or_read(text in ".*") {
            let _ = Place::parse(&text);
        }
    }
}
