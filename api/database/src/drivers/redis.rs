//! Redis, and Valkey: users are lines of its access control list, made by rules such as `["~app:*", "+@read"]`.
//!
//! What is asked is a list of texts, and what is answered only told apart by its type; that is all of the protocol that is needed here.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use rustls_pki_types::ServerName;
use strongroom_kit::{Failure, Secret, tls::Verification};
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
    pool::{Limits, Pool, Used},
    tls::{self, Pem},
};
use crate::{
    records::connection::Connection,
    server::{CreateError, Revocation, Server, User, away, clean, refused, unless_refused},
};

const CONNECT: Duration = Duration::from_secs(10);
/// Rules of users if the role has none: Vault's.
const USUAL: &str = r#"["~*", "+@read"]"#;
/// Longest answer that is read, bytes.
const MAX_ANSWER: u64 = 1 << 20;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

type Link = BufStream<Box<dyn Stream>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reply {
    Nil,
    Array,
    Other,
}

/// A server.
pub(crate) struct Redis {
    host: String,
    port: u16,
    tls: Option<TlsConnector>,
    username: String,
    /// Those that it may have.
    passwords: Vec<Secret>,
    pool: Arc<Pool<Link>>,
}

impl Redis {
    pub(crate) fn new(connection: &Connection) -> Result<Self, Failure> {
        let missing = |what: &str| Failure::BadRequest(format!("{what} cannot be empty"));
        let text = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let tls = if connection.tls == Some(true) {
            let verification = match connection.insecure_tls {
                Some(true) => Verification::None,
                _ => Verification::Full,
            };
            let ca = Pem::field("ca_cert", connection.ca_cert.as_deref());
            let config = tls::client(verification, ca, None)?;
            Some(TlsConnector::from(Arc::new(config)))
        } else {
            None
        };
        Ok(Self {
            host: text(&connection.host).ok_or_else(|| missing("host"))?,
            port: connection
                .port
                .filter(|port| *port > 0)
                .ok_or_else(|| missing("port"))?,
            tls,
            username: text(&connection.username).ok_or_else(|| missing("username"))?,
            passwords: connection.passwords(),
            pool: Pool::new(Limits::of(connection)),
        })
    }

    async fn connect(&self) -> Result<Link, Failure> {
        let connected = tokio::time::timeout(CONNECT, self.log_in()).await;
        let connected = connected.map_err(|_| away("the connection to Redis timed out"))?;
        connected.map_err(|error| {
            // Whatever is asked, it is not heard.
            if let Failure::Refused(why) = error {
                Failure::Away(why)
            } else {
                error
            }
        })
    }

    async fn log_in(&self) -> Result<Link, Failure> {
        let mut last = None;
        for password in &self.passwords {
            let plain = TcpStream::connect((self.host.as_str(), self.port));
            let plain = plain.await.map_err(away)?;
            let stream: Box<dyn Stream> = match &self.tls {
                None => Box::new(plain),
                Some(tls) => {
                    let name = ServerName::try_from(self.host.clone());
                    let name =
                        name.map_err(|_| Failure::bad("host is not a valid TLS server name"))?;
                    Box::new(tls.connect(name, plain).await.map_err(away)?)
                }
            };
            let mut link = BufStream::new(stream);
            match ask(&mut link, &["AUTH", &self.username, password.reveal()]).await {
                Ok(_) => return Ok(link),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| away("no password")))
    }

    async fn run(&self, words: &[&str]) -> Result<Reply, Failure> {
        let mut used: Used<Link> = self.pool.get(|_| true, self.connect()).await?;
        let mut answer = ask(&mut used.link, words).await;
        if matches!(answer, Err(Failure::Away(_))) && !used.is_new() {
            // The other side has closed it since it was used last. All that is asked here may be asked twice.
            used.link = self.connect().await?;
            answer = ask(&mut used.link, words).await;
        }
        if !matches!(answer, Err(Failure::Away(_))) {
            self.pool.put_back(used);
        }
        answer
    }
}

/// One question and its answer.
async fn ask(link: &mut Link, words: &[&str]) -> Result<Reply, Failure> {
    let mut question = Zeroizing::new(format!("*{}\r\n", words.len()));
    for word in words {
        for part in ["$", &word.len().to_string(), "\r\n", word, "\r\n"] {
            question.push_str(part);
        }
    }
    link.write_all(question.as_bytes()).await.map_err(away)?;
    link.flush().await.map_err(away)?;
    let mut input = (&mut *link).take(MAX_ANSWER);
    let (mut reply, mut values_left) = (None, 1_u64);
    while values_left > 0 {
        let mut line = String::new();
        input.read_line(&mut line).await.map_err(away)?;
        let Some(line) = line.strip_suffix("\r\n") else {
            return Err(away("the connection was closed, or the reply is too long"));
        };
        let malformed = || away("the reply is not in the Redis protocol");
        let length = |text: &str| text.parse::<u32>().map(u64::from).map_err(|_| malformed());
        let kind = match line.split_at_checked(1) {
            Some(("+" | ":", _)) => Reply::Other,
            Some(("$" | "*", "-1")) => Reply::Nil,
            Some(("$", bytes)) => {
                let bytes = length(bytes)? + 2;
                let skipped =
                    tokio::io::copy(&mut (&mut input).take(bytes), &mut tokio::io::sink()).await;
                if skipped.map_err(away)? != bytes {
                    return Err(malformed());
                }
                Reply::Other
            }
            Some(("*", items)) => {
                values_left += length(items)?;
                Reply::Array
            }
            Some(("-", why)) if reply.is_none() => return Err(refused(why)),
            _ => return Err(malformed()),
        };
        reply.get_or_insert(kind);
        values_left -= 1;
    }
    Ok(reply.unwrap_or(Reply::Other))
}

/// The rules of a role.
fn rules(statements: &[String]) -> Result<Vec<String>, Failure> {
    let mut texts = statements.iter().map(|text| text.trim());
    let text = texts.find(|text| !text.is_empty()).unwrap_or(USUAL);
    let rules = serde_json::from_str(text);
    rules.map_err(|_| refused("error unmarshalling REDIS rules in the creation statement JSON"))
}

#[async_trait]
impl Server for Redis {
    async fn check(&self) -> Result<(), Failure> {
        self.run(&["PING"]).await.map(drop)
    }

    async fn exists(&self, name: &str) -> Result<Option<bool>, Failure> {
        Ok(
            match unless_refused(self.run(&["ACL", "GETUSER", name]).await)? {
                Some(Reply::Array) => Some(true),
                Some(Reply::Nil) => Some(false),
                Some(Reply::Other) | None => None,
            },
        )
    }

    async fn make(&self, statements: &[String], user: User<'_>) -> Result<(), CreateError> {
        let rules = rules(statements).map_err(CreateError::not_started)?;
        let password = Zeroizing::new(format!(">{}", user.password.reveal()));
        let mut words = vec!["ACL", "SETUSER", user.name, "ON", &password];
        words.extend(rules.iter().map(String::as_str));
        let made = self.run(&words).await.map(drop);
        made.map_err(|error| CreateError::atomic(clean(error, user.password)))
    }

    async fn set_password(
        &self,
        _: &[String],
        name: &str,
        password: &Secret,
    ) -> Result<(), Failure> {
        // It would make one that is not there.
        let is_missing = match self.exists(name).await? {
            Some(exists) => !exists,
            None => {
                let trial = self.run(&["ACL", "DRYRUN", name, "PING"]).await;
                matches!(trial, Err(Failure::Refused(why)) if why.contains("not found"))
            }
        };
        if is_missing {
            return Err(refused(format!("user {name:?} not found")));
        }
        let password = Zeroizing::new(format!(">{}", password.reveal()));
        let words = ["ACL", "SETUSER", name, "RESETPASS", &password];
        self.run(&words).await.map(drop)
    }

    /// Users do not end by themselves there.
    async fn set_end(&self, _: &[String], _: &str, _: &str) -> Result<(), Failure> {
        Ok(())
    }

    async fn remove(&self, revocation: Revocation<'_>) -> Result<(), Failure> {
        // It cuts off who is logged in, and counts how many there were: none is as good.
        self.run(&["ACL", "DELUSER", revocation.name])
            .await
            .map(drop)
    }
}
