//! A connection to a directory, for one login.
//!
//! Invariants
//! - Every request ends in time, and all requests together are bounded in time and in the size of their responses.
//! - Where TLS is wanted nothing but StartTLS is sent without it. Nothing is read ahead, so nothing sent before TLS passes for sent under it.
//! - Errors are for the log: they hold no name, and no text of the directory's.

use std::{
    io::{Error, ErrorKind, Result},
    sync::Arc,
    time::Duration,
};

use rustls_pki_types::ServerName;
use strongroom_kit::Failure;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    runtime::Handle,
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::TlsConnector;
use url::Url;

use super::{
    config::Settings,
    message::{self, Entry, Page, Request, Response, Search},
};

/// All responses on one connection, bytes: tens of thousands of groups.
const MAX_RESPONSES: usize = 16 << 20;
const MAX_LIFETIME: Duration = Duration::from_secs(90);
const UNBIND_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CONNECT_SECONDS: u64 = 10;
const MAX_REQUEST_SECONDS: u64 = 30;

const REFERRAL: i64 = 10;
const NO_SUCH_OBJECT: i64 = 32;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    last_id: u32,
    limit: Duration,
    deadline: Instant,
    /// What is left of [`MAX_RESPONSES`].
    room: usize,
    /// Whether TLS has been set up, where it is wanted.
    is_ready: bool,
}

/// The responses to one request.
struct Outcome {
    code: i64,
    entries: Vec<Entry>,
    /// Empty: there is no further page.
    cookie: Vec<u8>,
}

impl Drop for Connection {
    /// Sends Unbind: directories log a connection that closes without it as an error.
    fn drop(&mut self) {
        let Some(runtime) = Handle::try_current().ok().filter(|_| self.is_ready) else {
            return;
        };
        let (mut stream, request) = (self.take_stream(), message::unbind(self.last_id + 1));
        runtime.spawn(timeout(UNBIND_TIMEOUT, async move {
            stream.write_all(&request).await?;
            stream.shutdown().await
        }));
    }
}

impl Connection {
    /// To the first server of `url` that can be reached.
    pub(super) async fn open(settings: &Settings) -> Result<Self> {
        Self::open_any(settings.urls().map_err(Error::other)?, settings).await
    }

    /// To the first of `urls` that can be reached.
    pub(super) async fn open_any(urls: Vec<Url>, settings: &Settings) -> Result<Self> {
        let limit = settings
            .connection_timeout
            .or(u64::MAX)
            .min(MAX_CONNECT_SECONDS);
        let mut problems = Vec::new();
        for url in urls {
            match timeout(
                Duration::from_secs(limit),
                Box::pin(Self::to(&url, settings)),
            )
            .await
            {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => problems.push(error.to_string()),
                Err(_) => problems.push("the connection timed out".to_owned()),
            }
        }
        Err(Error::other(problems.join("; ")))
    }

    async fn to(url: &Url, settings: &Settings) -> Result<Self> {
        let is_tls = url.scheme() == "ldaps";
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port().unwrap_or(if is_tls { 636 } else { 389 });
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        let limit = Duration::from_secs(
            settings
                .request_timeout
                .or(u64::MAX)
                .min(MAX_REQUEST_SECONDS),
        );
        let mut connection = Self {
            stream: Box::new(stream),
            last_id: 0,
            limit,
            deadline: Instant::now() + MAX_LIFETIME,
            room: MAX_RESPONSES,
            is_ready: false,
        };
        if !is_tls && settings.starttls {
            succeeded("StartTLS", connection.ask(&Request::StartTls).await?.code)?;
        }
        if is_tls || settings.starttls {
            let name = ServerName::try_from(host.to_owned()).map_err(Error::other)?;
            let connector = TlsConnector::from(Arc::new(settings.tls().map_err(Error::other)?));
            let plain = connection.take_stream();
            connection.stream = Box::new(connector.connect(name, plain).await?);
        }
        connection.is_ready = true;
        Ok(connection)
    }

    fn take_stream(&mut self) -> Box<dyn Stream> {
        std::mem::replace(&mut self.stream, Box::new(tokio::io::empty()))
    }

    /// Whether the directory takes the password. Both empty: anonymously.
    pub(super) async fn bind(&mut self, dn: &str, password: &str) -> Result<bool> {
        if dn.is_empty() != password.is_empty() {
            return Ok(false);
        }
        match self.ask(&Request::Bind { dn, password }).await?.code {
            // It has failed, is over a limit, wants TLS, is busy or unavailable: that says nothing of the user, as other codes may.
            code @ (1..=3 | 8 | 11 | 13 | 51 | 52 | 80) => {
                succeeded("a bind", code).map(|()| false)
            }
            code => Ok(code == 0),
        }
    }

    /// Replaces the values of an attribute, and returns the result code. After an error it may have happened or not.
    pub(super) async fn modify(&mut self, dn: &str, attribute: &str, value: &[u8]) -> Result<i64> {
        Ok(self
            .ask(&Request::Modify {
                dn,
                attribute,
                value,
            })
            .await?
            .code)
    }

    /// All that is found, or an error: a group that is left out may have a policy that denies. `None`: the base does not exist.
    /// With a `page_size` of 0 it is not paged.
    pub(super) async fn search(
        &mut self,
        search: Search<'_>,
        page_size: u32,
    ) -> Result<Option<Vec<Entry>>> {
        let (mut entries, mut cookie) = (Vec::new(), Vec::new());
        loop {
            let page = (page_size > 0).then_some(Page {
                size: page_size,
                cookie: &cookie,
            });
            let outcome = self.ask(&Request::Search(search, page)).await?;
            // A referral for one entry: it is in another domain.
            let is_missing =
                outcome.code == NO_SUCH_OBJECT || (outcome.code == REFERRAL && !search.below);
            if is_missing && cookie.is_empty() {
                return Ok(None);
            }
            succeeded("a search", outcome.code)?;
            entries.extend(outcome.entries);
            cookie = outcome.cookie;
            if page_size == 0 || cookie.is_empty() {
                break;
            }
        }
        for entry in &mut entries {
            self.complete(entry).await?;
        }
        Ok(Some(entries))
    }

    /// Fetches the values that Active Directory has left out of `entry`.
    async fn complete(&mut self, entry: &mut Entry) -> Result<()> {
        let malformed = || Error::other("the rest of a ranged attribute cannot be read");
        let mut missing = entry.resolve_ranges().ok_or_else(malformed)?;
        while let Some(description) = missing.pop() {
            let attributes = [description.as_str()];
            let search = Search::entry(&entry.dn, &attributes);
            let mut outcome = self.ask(&Request::Search(search, None)).await?;
            succeeded("a search", outcome.code)?;
            let mut more = outcome.entries.pop().ok_or_else(malformed)?;
            let rest = more
                .resolve_ranges()
                .filter(|rest| !rest.contains(&description));
            missing.extend(rest.ok_or_else(malformed)?);
            entry.extend(more);
        }
        Ok(())
    }

    async fn ask(&mut self, request: &Request<'_>) -> Result<Outcome> {
        let deadline = self.deadline.min(Instant::now() + self.limit);
        timeout_at(deadline, self.exchange(request)).await?
    }

    async fn exchange(&mut self, request: &Request<'_>) -> Result<Outcome> {
        self.last_id += 1;
        self.stream.write_all(&request.encode(self.last_id)).await?;
        self.stream.flush().await?;
        let mut entries = Vec::new();
        loop {
            let message = self.receive(self.room).await?;
            self.room -= message.len();
            match message::decode(&message)
                .ok()
                .filter(|(id, _)| *id == self.last_id)
            {
                Some((_, Response::Entry(entry))) => entries.push(entry),
                Some((_, Response::Reference)) => {}
                Some((_, Response::Done(tag, code, cookie))) if tag == request.tags().1 => {
                    return Ok(Outcome {
                        code,
                        entries,
                        cookie,
                    });
                }
                _ => return Err(Error::other("an LDAP response is malformed or unexpected")),
            }
        }
    }

    /// One message of at most `room` bytes.
    async fn receive(&mut self, room: usize) -> Result<Vec<u8>> {
        let [tag, first] = self.stream.read_u16().await?.to_be_bytes();
        let mut message = vec![tag, first];
        let (mut length, more) = match first.checked_sub(0x80) {
            Some(more) => (0, more),
            None => (usize::from(first), 0),
        };
        for _ in 0..more {
            let byte = self.stream.read_u8().await?;
            message.push(byte);
            length = length.saturating_mul(256).saturating_add(byte.into());
        }
        if length.saturating_add(message.len()) > room {
            return Err(Error::other("an LDAP response is too large"));
        }
        let mut content = vec![0; length];
        self.stream.read_exact(&mut content).await?;
        message.extend(content);
        Ok(message)
    }
}

/// The error for a client. Anybody can log in, so the cause goes to the log.
pub(super) fn away(error: Error) -> Failure {
    tracing::warn!(%error, "the LDAP directory is unavailable");
    Failure::Away("ldap operation failed: the directory is unavailable".to_owned())
}

fn succeeded(what: &str, code: i64) -> Result<()> {
    match code {
        0 => Ok(()),
        4 => Err(Error::other(format!(
            "{what} exceeds the directory's size limit (result code 4); set max_page_size"
        ))),
        50 => Err(Error::new(
            ErrorKind::PermissionDenied,
            format!("{what} lacks access rights (result code 50)"),
        )),
        _ => Err(Error::other(format!(
            "{what} failed with LDAP result code {code}"
        ))),
    }
}
