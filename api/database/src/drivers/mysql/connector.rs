//! Opens connections to MySQL: TLS, the login, and the session variables of the data source name.
//!
//! The driver builds its own TLS configuration, so it cannot be given the verifier of [`strongroom_kit::tls`].

use std::time::Duration;

use mysql_async::{
    ClientIdentity, Conn, DriverError, Error, Opts, OptsBuilder, SslOpts, prelude::Queryable as _,
};
use rustls_pki_types::PrivateKeyDer;
use strongroom_kit::{Failure, Feature, Secret, pem, tls::system_roots};

use super::dsn::{Dsn, TlsMode};
use crate::{
    drivers::tls::{Pem, identity},
    records::connection::Connection,
    server::{away, only_in_root},
};

const CONNECT: Duration = Duration::from_secs(10);
/// What a new connection begins with: a statement that others hold up ends before the server has given up waiting.
const BEGIN: &str = "SET SESSION lock_wait_timeout = 20";
/// The user or password is wrong.
const DENIED: u16 = 1045;
/// Errors for a session setting that no session can have: an unknown column, a syntax error, an unknown character set or variable, a
/// global variable, a wrong value or type, a read-only variable, an unknown collation or time zone.
const UNKNOWN_SETTING: [u16; 10] = [1054, 1064, 1115, 1193, 1229, 1231, 1232, 1238, 1273, 1298];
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

pub(super) struct Connector {
    /// The same but for the password, which is perhaps the first.
    options: Vec<Opts>,
    /// Whether a server without TLS is accepted.
    allows_plaintext: bool,
    timeout: Duration,
    /// Session settings, each with its alternatives: the first statement that succeeds counts.
    settings: Vec<Vec<String>>,
    unsupported: Option<&'static str>,
    is_extended: bool,
    ignores_ca: bool,
}

impl Connector {
    pub(super) fn new(connection: &Connection, may_use_host: bool) -> Result<Self, Failure> {
        let url = connection.connection_url.as_deref().unwrap_or_default();
        if url.is_empty() {
            return Err(Failure::bad("connection_url cannot be empty"));
        }
        // Parsed before anything is inserted: a password may have any characters.
        let dsn = Dsn::parse(url)?;
        if dsn.socket.is_some() && !may_use_host {
            return Err(only_in_root());
        }
        let ca = Pem::field("tls_ca", connection.tls_ca.as_deref());
        let own = connection.tls_certificate_key.as_ref().map(Secret::reveal);
        let own = Pem::field("tls_certificate_key", own);
        let has_certificates = ca.is_some() || own.is_some();
        let skips_verification = connection.tls_skip_verify == Some(true)
            || matches!(dsn.tls, TlsMode::SkipVerify | TlsMode::Preferred);
        let tls = (has_certificates || dsn.tls != TlsMode::Off)
            .then(|| ssl_options(connection, ca, own, skips_verification))
            .transpose()?;
        let passwords = connection.passwords();
        let options = passwords.iter().map(|password| {
            let username = connection.username.as_deref().unwrap_or_default();
            let user = dsn.user.replace("{{username}}", username);
            let password = dsn.password.replace("{{password}}", password.reveal());
            let options = OptsBuilder::default()
                .ip_or_hostname(dsn.host.clone())
                .tcp_port(dsn.port.unwrap_or(3306))
                .socket(dsn.socket.clone())
                .prefer_socket(false)
                .user(Some(user))
                .pass(Some(password))
                .db_name(dsn.name.clone())
                .enable_cleartext_plugin(dsn.allows_cleartext_passwords)
                .stmt_cache_size(0)
                .init(vec![BEGIN.to_owned()])
                .ssl_opts(tls.clone());
            Opts::from(options)
        });
        Ok(Self {
            options: options.collect(),
            allows_plaintext: !has_certificates
                && (dsn.allows_plaintext || dsn.tls == TlsMode::Preferred),
            timeout: dsn.timeout.unwrap_or(CONNECT).min(CONNECT),
            settings: settings(&dsn),
            unsupported: dsn.unsupported,
            is_extended: dsn.is_extended,
            ignores_ca: ca.is_some() && skips_verification,
        })
    }

    /// See [`Server::review`](crate::server::Server::review).
    pub(super) fn review(&self, feature_level: u32) -> Result<Vec<String>, Failure> {
        if let Some(name) = self.unsupported {
            return Err(Failure::BadRequest(format!(
                "connection_url: {name} is not supported"
            )));
        }
        Feature::VaultSettings.require_for(
            "tls in connection_url",
            self.is_extended,
            feature_level,
        )?;
        let warning = "tls_ca is not used: tls_skip_verify, or tls in connection_url, turns verification off.";
        Ok(Vec::from_iter(self.ignores_ca.then(|| warning.to_owned())))
    }

    /// Unless `is_strict`, a setting that the server does not have is skipped: version 0.1.0 stored any, and its leases must be revoked.
    pub(super) async fn connect(&self, is_strict: bool) -> Result<Conn, Failure> {
        let mut last = "no password".to_owned();
        for options in &self.options {
            match tokio::time::timeout(self.timeout, self.open(options, is_strict)).await {
                Ok(Ok(link)) => return Ok(link),
                Ok(Err(error)) => {
                    last = text(&error);
                    if code(&error) != Some(DENIED) {
                        break;
                    }
                }
                Err(_) => {
                    "timed out".clone_into(&mut last);
                    break;
                }
            }
        }
        Err(away(format!("failed to connect to the database: {last}")))
    }

    async fn open(&self, options: &Opts, is_strict: bool) -> Result<Conn, Error> {
        let mut link = match Conn::new(options.clone()).await {
            Err(Error::Driver(DriverError::NoClientSslFlagFromServer)) if self.allows_plaintext => {
                Conn::new(OptsBuilder::from_opts(options.clone()).ssl_opts(None)).await?
            }
            link => link?,
        };
        for alternatives in &self.settings {
            let mut outcome = Ok(());
            for statement in alternatives {
                outcome = link.query_drop(statement.as_str()).await;
                if outcome.is_ok() {
                    break;
                }
            }
            match outcome.as_ref().err().and_then(code) {
                Some(code) if !is_strict && UNKNOWN_SETTING.contains(&code) => {
                    tracing::warn!(
                        code,
                        "MySQL rejected a parameter of connection_url; ignoring it"
                    );
                }
                _ => outcome?,
            }
        }
        Ok(link)
    }
}

fn settings(dsn: &Dsn) -> Vec<Vec<String>> {
    let collate = dsn
        .collation
        .as_ref()
        .map(|name| format!(" COLLATE {name}"));
    let collate = collate.unwrap_or_default();
    let mut names: Vec<_> = dsn
        .charsets
        .iter()
        .map(|name| format!("SET NAMES {name}{collate}"))
        .collect();
    if names.is_empty() {
        names.extend(
            dsn.collation
                .iter()
                .map(|name| format!("SET collation_connection = {name}")),
        );
    }
    let variables = dsn
        .variables
        .iter()
        .map(|(name, value)| vec![format!("SET {name} = {value}")]);
    std::iter::once(names).chain(variables).collect()
}

fn ssl_options(
    connection: &Connection,
    ca: Option<Pem<'_>>,
    own: Option<Pem<'_>>,
    skips_verification: bool,
) -> Result<SslOpts, Failure> {
    let roots = match ca {
        Some(ca) => ca.certificates()?.iter().map(|one| one.to_vec()).collect(),
        None if skips_verification => vec![NOBODY.to_vec()],
        None => system_roots().iter().map(|one| one.to_vec()).collect(),
    };
    let server_name = connection.tls_server_name.clone();
    Ok(SslOpts::default()
        .with_disable_built_in_roots(true)
        .with_root_certs(roots.into_iter().map(Into::into).collect())
        .with_danger_accept_invalid_certs(skips_verification)
        .with_danger_skip_domain_validation(skips_verification)
        .with_danger_tls_hostname_override(server_name.filter(|name| !name.is_empty()))
        .with_client_identity(own.map(client_identity).transpose()?))
}

/// Encodes the PEM again, because the driver's reader is stricter than ours.
fn client_identity(own: Pem<'_>) -> Result<ClientIdentity, Failure> {
    let certificates = identity(own, own)?.cert;
    let blocks = certificates
        .iter()
        .map(|one| pem::encode("CERTIFICATE", one).to_string());
    let key = own.private_key()?;
    let label = if matches!(key, PrivateKeyDer::Pkcs1(_)) {
        "RSA PRIVATE KEY"
    } else if matches!(key, PrivateKeyDer::Sec1(_)) {
        "EC PRIVATE KEY"
    } else {
        "PRIVATE KEY"
    };
    Ok(ClientIdentity::new(
        blocks.collect::<String>().into_bytes().into(),
        pem::encode(label, key.secret_der())
            .as_bytes()
            .to_vec()
            .into(),
    ))
}

/// The server's error number.
pub(super) fn code(error: &Error) -> Option<u16> {
    let Error::Server(said) = error else {
        return None;
    };
    Some(said.code)
}

/// What the database says, as other programs show it.
pub(super) fn text(error: &Error) -> String {
    if let Error::Server(said) = error {
        return format!("Error {} ({}): {}", said.code, said.state, said.message);
    }
    let source = std::error::Error::source(error);
    source.map_or_else(|| error.to_string(), ToString::to_string)
}
