//! A connection to a directory, for one request or rotation.
//!
//! Invariants
//! - Every request has a timeout, and a connection is limited in its lifetime and in the total size
//!   of its responses.
//! - If TLS is configured, only StartTLS is sent without it. Reads are unbuffered, so data sent
//!   before the TLS handshake is never treated as protected by TLS.
//! - Errors contain no username and no text from the directory, except that of a rejected change.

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
    change::{LdapChange, LdapChangeError, LdapResultCode},
    message::{self, LdapEntry, LdapRequest, LdapResponse, LdapSearch, PagedResultsControl},
    settings::LdapConnectionSettings,
};

/// Limit for the total size of all responses on one connection. Enough for tens of thousands of
/// groups.
const MAX_TOTAL_RESPONSE_BYTES: usize = 16 << 20;
const MAX_LIFETIME: Duration = Duration::from_secs(90);
const UNBIND_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CONNECT_SECONDS: u64 = 10;
const MAX_REQUEST_SECONDS: u64 = 30;

const REFERRAL: i64 = 10;
const NO_SUCH_OBJECT: i64 = 32;
const INVALID_DN: i64 = 34;

trait LdapStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> LdapStream for T {}

/// A connection to one server of a directory.
pub struct LdapConnection {
    stream: Box<dyn LdapStream>,
    last_message_id: u32,
    request_timeout: Duration,
    deadline: Instant,
    /// The remainder of [`MAX_TOTAL_RESPONSE_BYTES`].
    response_bytes_left: usize,
    /// Whether the connection is set up, including TLS if it is configured.
    is_ready: bool,
}

/// The responses to one request.
struct LdapResult {
    result_code: i64,
    diagnostic: String,
    entries: Vec<LdapEntry>,
    /// Empty if there is no further page.
    page_cookie: Vec<u8>,
}

impl Drop for LdapConnection {
    /// Sends Unbind: directories log a connection that closes without it as an error.
    fn drop(&mut self) {
        if !self.is_ready {
            return;
        }
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let mut stream = self.take_stream();
        let request = message::encode_unbind(self.last_message_id + 1);
        runtime.spawn(timeout(UNBIND_TIMEOUT, async move {
            stream.write_all(&request).await?;
            stream.shutdown().await
        }));
    }
}

impl LdapConnection {
    /// Connects to the first reachable server in the configured `url`.
    pub async fn open(settings: &LdapConnectionSettings) -> Result<Self> {
        let urls = settings.urls().map_err(Error::other)?;
        let timeout_seconds = settings
            .connection_timeout
            .or(u64::MAX)
            .min(MAX_CONNECT_SECONDS);
        let mut errors = Vec::new();
        for url in urls {
            match timeout(
                Duration::from_secs(timeout_seconds),
                Box::pin(Self::connect(&url, settings)),
            )
            .await
            {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => errors.push(error.to_string()),
                Err(_) => errors.push("the connection timed out".to_owned()),
            }
        }
        Err(Error::other(errors.join("; ")))
    }

    async fn connect(url: &Url, settings: &LdapConnectionSettings) -> Result<Self> {
        let is_tls = url.scheme() == "ldaps";
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port().unwrap_or(if is_tls { 636 } else { 389 });
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;

        let request_timeout = Duration::from_secs(
            settings
                .request_timeout
                .or(u64::MAX)
                .min(MAX_REQUEST_SECONDS),
        );
        let mut connection = Self {
            stream: Box::new(stream),
            last_message_id: 0,
            request_timeout,
            deadline: Instant::now() + MAX_LIFETIME,
            response_bytes_left: MAX_TOTAL_RESPONSE_BYTES,
            is_ready: false,
        };

        if !is_tls && settings.starttls {
            check_result_code(
                "StartTLS",
                connection
                    .send_with_timeout(&LdapRequest::StartTls)
                    .await?
                    .result_code,
            )?;
        }
        if is_tls || settings.starttls {
            let server_name = ServerName::try_from(host.to_owned()).map_err(Error::other)?;
            let connector =
                TlsConnector::from(Arc::new(settings.tls_config().map_err(Error::other)?));
            let plaintext_stream = connection.take_stream();
            connection.stream = Box::new(connector.connect(server_name, plaintext_stream).await?);
        }

        connection.is_ready = true;
        Ok(connection)
    }

    fn take_stream(&mut self) -> Box<dyn LdapStream> {
        std::mem::replace(&mut self.stream, Box::new(tokio::io::empty()))
    }

    /// Binds, and returns whether the directory accepted the password. The bind is anonymous if
    /// both arguments are empty, and is rejected without a request if only one is.
    pub async fn bind(&mut self, dn: &str, password: &str) -> Result<bool> {
        Ok(self.bind_result(dn, password).await? == LdapResultCode(0))
    }

    /// Like [`LdapConnection::bind`], but tells a wrong password from other refusals.
    pub(super) async fn bind_result(&mut self, dn: &str, password: &str) -> Result<LdapResultCode> {
        if dn.is_empty() != password.is_empty() {
            return Ok(LdapResultCode::INVALID_CREDENTIALS);
        }
        match self
            .send_with_timeout(&LdapRequest::Bind { dn, password })
            .await?
            .result_code
        {
            // The directory failed, exceeded a limit, requires TLS, or is busy or unavailable.
            // Unlike other codes, these say nothing about the user.
            code @ (1..=3 | 8 | 11 | 13 | 51 | 52 | 80) => {
                check_result_code("a bind", code).map(|()| LdapResultCode(code))
            }
            code => Ok(LdapResultCode(code)),
        }
    }

    /// Adds, modifies or deletes an entry.
    pub async fn apply(&mut self, change: &LdapChange) -> std::result::Result<(), LdapChangeError> {
        match self.send_with_timeout(&LdapRequest::Change(change)).await {
            Ok(result) => change.outcome(LdapResultCode(result.result_code), &result.diagnostic),
            Err(error) => Err(LdapChangeError::Unknown(unavailable(error))),
        }
    }

    /// Whether the entry `dn` exists.
    pub async fn exists(&mut self, dn: &str) -> std::result::Result<bool, Failure> {
        let request = LdapRequest::Search(LdapSearch::for_entry(dn, &["objectClass"]), None);
        let result = self
            .send_with_timeout(&request)
            .await
            .map_err(unavailable)?;
        match result.result_code {
            0 => Ok(true),
            NO_SUCH_OBJECT => Ok(false),
            code => Err(LdapResultCode(code).into_failure()),
        }
    }

    /// Returns the only entry that `search` finds. Errors refer to it as `name`.
    pub async fn find_one(
        &mut self,
        search: LdapSearch<'_>,
        name: &str,
    ) -> std::result::Result<LdapEntry, Failure> {
        let result = self
            .send_with_timeout(&LdapRequest::Search(search, None))
            .await
            .map_err(unavailable)?;
        let mut entries = result.entries.into_iter();
        let problem = match (result.result_code, entries.next(), entries.next()) {
            (0, Some(entry), None) => return Ok(entry),
            (_, _, Some(_)) => "several entries match".to_owned(),
            (0, ..) => {
                "no entry that binddn may read matches userdn, userattr and userfilter".to_owned()
            }
            (code @ (REFERRAL | NO_SUCH_OBJECT | INVALID_DN), ..) => {
                format!(
                    "the search at {:?} failed with {}",
                    search.base,
                    LdapResultCode(code)
                )
            }
            (code, ..) => return Err(LdapResultCode(code).into_failure()),
        };
        Err(Failure::BadRequest(format!(
            "cannot find {name:?} in the directory: {problem}"
        )))
    }

    /// Returns all matching entries of this server or fails: an omitted group could have a policy
    /// that denies access. References to other servers are ignored. Returns `None` if the base does
    /// not exist. A `page_size` of 0 disables paging.
    pub async fn search(
        &mut self,
        search: LdapSearch<'_>,
        page_size: u32,
    ) -> Result<Option<Vec<LdapEntry>>> {
        let mut entries = Vec::new();
        let mut cookie = Vec::new();
        loop {
            let page = (page_size > 0).then_some(PagedResultsControl {
                size: page_size,
                cookie: &cookie,
            });
            let result = self
                .send_with_timeout(&LdapRequest::Search(search, page))
                .await?;
            // A referral for a single entry means that the entry is in another domain.
            let is_missing = result.result_code == NO_SUCH_OBJECT
                || (result.result_code == REFERRAL && !search.is_subtree);
            if is_missing && cookie.is_empty() {
                return Ok(None);
            }
            check_result_code("a search", result.result_code)?;
            entries.extend(result.entries);
            cookie = result.page_cookie;
            if page_size == 0 || cookie.is_empty() {
                break;
            }
        }

        for entry in &mut entries {
            self.fetch_remaining_ranges(entry).await?;
        }
        Ok(Some(entries))
    }

    /// Fetches the values that Active Directory omitted from `entry`.
    async fn fetch_remaining_ranges(&mut self, entry: &mut LdapEntry) -> Result<()> {
        let malformed = || Error::other("the rest of a ranged attribute cannot be read");
        let mut remaining_ranges = entry
            .strip_ranges_and_list_remaining()
            .ok_or_else(malformed)?;
        while let Some(attribute_description) = remaining_ranges.pop() {
            let attributes = [attribute_description.as_str()];
            let search = LdapSearch::for_entry(&entry.dn, &attributes);
            let mut result = self
                .send_with_timeout(&LdapRequest::Search(search, None))
                .await?;
            check_result_code("a search", result.result_code)?;
            let mut continuation = result.entries.pop().ok_or_else(malformed)?;
            let rest = continuation
                .strip_ranges_and_list_remaining()
                .filter(|rest| !rest.contains(&attribute_description));
            remaining_ranges.extend(rest.ok_or_else(malformed)?);
            entry.extend(continuation);
        }
        Ok(())
    }

    async fn send_with_timeout(&mut self, request: &LdapRequest<'_>) -> Result<LdapResult> {
        let deadline = self.deadline.min(Instant::now() + self.request_timeout);
        timeout_at(deadline, self.exchange(request)).await?
    }

    async fn exchange(&mut self, request: &LdapRequest<'_>) -> Result<LdapResult> {
        self.last_message_id += 1;
        self.stream
            .write_all(&request.encode(self.last_message_id))
            .await?;
        self.stream.flush().await?;

        let mut entries = Vec::new();
        loop {
            let message = self.read_message(self.response_bytes_left).await?;
            self.response_bytes_left -= message.len();
            match message::decode(&message)
                .ok()
                .filter(|(id, _)| *id == self.last_message_id)
            {
                Some((_, LdapResponse::Entry(entry))) => entries.push(entry),
                Some((_, LdapResponse::Reference)) => {}
                Some((_, LdapResponse::Done(tag, code, cookie, diagnostic)))
                    if tag == request.tags().1 =>
                {
                    return Ok(LdapResult {
                        result_code: code,
                        diagnostic,
                        entries,
                        page_cookie: cookie,
                    });
                }
                _ => return Err(Error::other("an LDAP response is malformed or unexpected")),
            }
        }
    }

    /// Reads one BER-encoded message of at most `max_bytes`.
    async fn read_message(&mut self, max_bytes: usize) -> Result<Vec<u8>> {
        let [tag, first_length_byte] = self.stream.read_u16().await?.to_be_bytes();
        let mut message = vec![tag, first_length_byte];
        let (mut length, length_bytes) = match first_length_byte.checked_sub(0x80) {
            Some(length_bytes) => (0, length_bytes),
            None => (usize::from(first_length_byte), 0),
        };
        for _ in 0..length_bytes {
            let byte = self.stream.read_u8().await?;
            message.push(byte);
            length = length.saturating_mul(256).saturating_add(byte.into());
        }

        if length.saturating_add(message.len()) > max_bytes {
            return Err(Error::other("an LDAP response is too large"));
        }
        let mut content = vec![0; length];
        self.stream.read_exact(&mut content).await?;
        message.extend(content);
        Ok(message)
    }
}

/// Reports an outage of the directory, with its cause, to an authenticated client.
pub fn unavailable(error: Error) -> Failure {
    Failure::Away(format!("the LDAP directory is unavailable: {error}"))
}

fn check_result_code(operation: &str, code: i64) -> Result<()> {
    match code {
        0 => Ok(()),
        4 => Err(Error::other(format!(
            "{operation} exceeds the directory's size limit (result code 4); set max_page_size"
        ))),
        50 => Err(Error::new(
            ErrorKind::PermissionDenied,
            format!("{operation} lacks access rights (result code 50)"),
        )),
        _ => Err(Error::other(format!(
            "{operation} failed with LDAP result code {code}"
        ))),
    }
}
