//! The driver for Redis and Valkey. A user is an entry in the server's ACL, defined by rules such
//! as `["~app:*", "+@read"]`.
//!
//! Only a small part of the protocol is needed: a command is an array of strings, and of a reply
//! only the type matters.
//!
//! The *candidate passwords* are the new password of an unfinished root rotation, if any, and the
//! stored one.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use rustls_pki_types::ServerName;
use strongroom_kit::{Failure, Secret, tls::ServerVerificationMode};
use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
        BufStream,
    },
    net::TcpStream,
};
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

use super::{
    pool::{ConnectionPoolLimits, DatabasePool, PooledConnection},
    tls::{self, PemSetting},
};
use crate::{
    driver_api::{
        CreateUserError, DatabaseDriver, DatabaseUserRevocation, NewDatabaseUser, none_if_rejected,
        redact_password, rejected, unavailable,
    },
    records::connection::DatabaseConnection,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The ACL rules for a role that has none, as in Vault.
const DEFAULT_ACL_RULES: &str = r#"["~*", "+@read"]"#;
/// The size limit of a reply.
const MAX_REPLY_BYTES: u64 = 1 << 20;

trait RedisStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> RedisStream for S {}

type RedisConnection = BufStream<Box<dyn RedisStream>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum RedisReplyKind {
    Nil,
    Array,
    Other,
}

/// A complete reply. After any of these, the connection can be used again.
enum RedisReply {
    Value(RedisReplyKind),
    /// The error of `ACL DRYRUN` for a user that does not exist.
    UserNotFound(String),
    OtherError(String),
}

impl RedisReply {
    /// Classifies an error reply. Its code does not suffice: an unknown user has the generic `ERR`,
    /// like the unknown subcommand on a server without `ACL DRYRUN`.
    fn from_error(message: &str) -> Self {
        if message.contains("not found") {
            Self::UserNotFound(message.to_owned())
        } else {
            Self::OtherError(message.to_owned())
        }
    }

    fn into_result(self) -> Result<RedisReplyKind, Failure> {
        match self {
            Self::Value(kind) => Ok(kind),
            Self::UserNotFound(message) | Self::OtherError(message) => Err(rejected(message)),
        }
    }
}

/// Manages the users of one Redis or Valkey server.
pub(crate) struct RedisDriver {
    host: String,
    port: u16,
    tls: Option<TlsConnector>,
    username: String,
    /// The candidate passwords, in the order in which they are tried.
    passwords: Vec<Secret>,
    pool: Arc<DatabasePool<RedisConnection>>,
}

impl RedisDriver {
    pub(crate) fn new(connection: &DatabaseConnection) -> Result<Self, Failure> {
        let missing = |field: &str| Failure::BadRequest(format!("{field} cannot be empty"));
        let non_empty = |value: &Option<String>| value.clone().filter(|text| !text.is_empty());
        let tls = if connection.tls == Some(true) {
            let verification = match connection.insecure_tls {
                Some(true) => ServerVerificationMode::None,
                _ => ServerVerificationMode::Full,
            };
            let ca = PemSetting::from_field("ca_cert", connection.ca_cert.as_deref());
            let config = tls::client_config(verification, ca, None)?;
            Some(TlsConnector::from(Arc::new(config)))
        } else {
            None
        };

        Ok(Self {
            host: non_empty(&connection.host).ok_or_else(|| missing("host"))?,
            port: connection
                .port
                .filter(|port| *port > 0)
                .ok_or_else(|| missing("port"))?,
            tls,
            username: non_empty(&connection.username).ok_or_else(|| missing("username"))?,
            passwords: connection.candidate_passwords(),
            pool: DatabasePool::new(ConnectionPoolLimits::from_connection(connection)),
        })
    }

    async fn connect(&self) -> Result<RedisConnection, Failure> {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, self.log_in()).await;
        let connected = connected.map_err(|_| unavailable("the connection to Redis timed out"))?;
        connected.map_err(|error| {
            // A rejected login counts as unavailable (`Away`), not as a rejected command
            // (`Refused`): the command was never sent.
            if let Failure::Refused(reason) = error {
                Failure::Away(reason)
            } else {
                error
            }
        })
    }

    async fn log_in(&self) -> Result<RedisConnection, Failure> {
        let mut last_error = None;
        for password in &self.passwords {
            let tcp = TcpStream::connect((self.host.as_str(), self.port));
            let tcp = tcp.await.map_err(unavailable)?;
            let stream: Box<dyn RedisStream> = match &self.tls {
                None => Box::new(tcp),
                Some(tls) => {
                    let name = ServerName::try_from(self.host.clone());
                    let name = name
                        .map_err(|_| Failure::bad_request("host is not a valid TLS server name"))?;
                    Box::new(tls.connect(name, tcp).await.map_err(unavailable)?)
                }
            };
            let mut conn = BufStream::new(stream);
            let reply = send_command(&mut conn, &["AUTH", &self.username, password.reveal()]).await;
            match reply.and_then(RedisReply::into_result) {
                Ok(_) => return Ok(conn),
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.unwrap_or_else(|| unavailable("no password")))
    }

    /// Like [`Self::send`], but an error reply is a failure.
    async fn execute(&self, arguments: &[&str]) -> Result<RedisReplyKind, Failure> {
        self.send(arguments).await?.into_result()
    }

    /// Sends a command on a pooled connection.
    async fn send(&self, arguments: &[&str]) -> Result<RedisReply, Failure> {
        let mut pooled: PooledConnection<RedisConnection> =
            self.pool.acquire(|_| true, self.connect()).await?;
        let mut reply = send_command(&mut pooled.conn, arguments).await;
        if reply.is_err() && !pooled.is_new() {
            // The server has closed the idle connection. Every command here is safe to repeat.
            pooled.conn = self.connect().await?;
            reply = send_command(&mut pooled.conn, arguments).await;
        }
        if reply.is_ok() {
            self.pool.release(pooled);
        }
        reply
    }
}

/// Sends a command and reads the whole reply. After a failure, the connection is unusable.
async fn send_command(
    conn: &mut RedisConnection,
    arguments: &[&str],
) -> Result<RedisReply, Failure> {
    let mut command = Zeroizing::new(format!("*{}\r\n", arguments.len()));
    for argument in arguments {
        for part in ["$", &argument.len().to_string(), "\r\n", argument, "\r\n"] {
            command.push_str(part);
        }
    }
    conn.write_all(command.as_bytes())
        .await
        .map_err(unavailable)?;
    conn.flush().await.map_err(unavailable)?;

    let mut input = (&mut *conn).take(MAX_REPLY_BYTES);
    let mut reply = None;
    let mut values_left = 1_u64;
    while values_left > 0 {
        let mut line = String::new();
        input.read_line(&mut line).await.map_err(unavailable)?;
        let Some(line) = line.strip_suffix("\r\n") else {
            return Err(unavailable(
                "the connection was closed, or the reply is too long",
            ));
        };

        let malformed = || unavailable("the reply is not in the Redis protocol");
        let length = |text: &str| text.parse::<u32>().map(u64::from).map_err(|_| malformed());
        let kind = match line.split_at_checked(1) {
            Some(("+" | ":", _)) => RedisReplyKind::Other,
            Some(("$" | "*", "-1")) => RedisReplyKind::Nil,
            Some(("$", bytes)) => {
                let bytes = length(bytes)? + 2;
                let skipped =
                    tokio::io::copy(&mut (&mut input).take(bytes), &mut tokio::io::sink()).await;
                if skipped.map_err(unavailable)? != bytes {
                    return Err(malformed());
                }
                RedisReplyKind::Other
            }
            Some(("*", items)) => {
                values_left += length(items)?;
                RedisReplyKind::Array
            }
            Some(("-", reason)) if reply.is_none() => return Ok(RedisReply::from_error(reason)),
            _ => return Err(malformed()),
        };
        reply.get_or_insert(kind);
        values_left -= 1;
    }
    Ok(RedisReply::Value(reply.unwrap_or(RedisReplyKind::Other)))
}

/// Parses a role's ACL rules from its creation statements.
fn parse_acl_rules(statements: &[String]) -> Result<Vec<String>, Failure> {
    let mut texts = statements.iter().map(|text| text.trim());
    let text = texts
        .find(|text| !text.is_empty())
        .unwrap_or(DEFAULT_ACL_RULES);
    let rules = serde_json::from_str(text);
    rules.map_err(|_| rejected("error unmarshalling REDIS rules in the creation statement JSON"))
}

#[async_trait]
impl DatabaseDriver for RedisDriver {
    async fn ping(&self) -> Result<(), Failure> {
        self.execute(&["PING"]).await.map(drop)
    }

    fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    fn password_user(&self) -> Option<&str> {
        Some(&self.username)
    }

    async fn user_exists(&self, name: &str) -> Result<Option<bool>, Failure> {
        Ok(
            match none_if_rejected(self.execute(&["ACL", "GETUSER", name]).await)? {
                Some(RedisReplyKind::Array) => Some(true),
                Some(RedisReplyKind::Nil) => Some(false),
                Some(RedisReplyKind::Other) | None => None,
            },
        )
    }

    async fn create_user(
        &self,
        statements: &[String],
        user: NewDatabaseUser<'_>,
    ) -> Result<(), CreateUserError> {
        let rules = parse_acl_rules(statements).map_err(CreateUserError::not_started)?;
        let password = Zeroizing::new(format!(">{}", user.password.reveal()));
        let mut arguments = vec!["ACL", "SETUSER", user.name, "ON", &password];
        arguments.extend(rules.iter().map(String::as_str));
        let result = self.execute(&arguments).await.map(drop);
        result.map_err(|error| {
            CreateUserError::from_atomic_change(redact_password(error, user.password))
        })
    }

    async fn set_password(
        &self,
        _: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure> {
        // `ACL SETUSER` would create a user that does not exist.
        let is_missing = match self.user_exists(name).await? {
            Some(exists) => !exists,
            None => {
                let dry_run = self.send(&["ACL", "DRYRUN", name, "PING"]).await;
                matches!(dry_run, Ok(RedisReply::UserNotFound(_)))
            }
        };
        if is_missing {
            return Err(rejected(format!("user {name:?} not found")));
        }
        let password = Zeroizing::new(format!(">{}", password.reveal()));
        let arguments = ["ACL", "SETUSER", name, "RESETPASS", &password];
        self.execute(&arguments).await.map(drop)
    }

    /// Redis users do not expire.
    async fn set_expiration(
        &self,
        _: &[String],
        _: &str,
        _: jiff::Timestamp,
    ) -> Result<(), Failure> {
        Ok(())
    }

    async fn revoke_user(&self, revocation: DatabaseUserRevocation<'_>) -> Result<(), Failure> {
        // This also closes the user's connections. It returns the number of deleted users, and 0 is
        // a success too.
        self.execute(&["ACL", "DELUSER", revocation.name])
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_user_is_distinguished_from_other_error_replies() {
        for (message, is_missing) in [
            ("ERR User 'app' not found", true),
            ("ERR unknown subcommand 'DRYRUN'. Try ACL HELP.", false),
            ("NOPERM this user has no permissions", false),
        ] {
            let reply = RedisReply::from_error(message);
            assert_eq!(matches!(reply, RedisReply::UserNotFound(_)), is_missing);
            assert_eq!(reply.into_result().err(), Some(rejected(message)));
        }
    }
}
