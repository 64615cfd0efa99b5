//! The HTTP client: adds deadlines, redirects and retries to the transport.
//!
//! Invariants
//! - Every request of [`HttpClient::send`] completes or fails by its deadline, and its response
//!   body has a size limit (`limits.rs`). Streamed bodies (`transfer.rs`) have neither limit.
//! - A redirect from HTTPS to HTTP is never followed, because it would expose the token and the
//!   body.
//! - A request that may have been executed is not sent again, unless it is a read.

#[cfg(test)]
mod tests;

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header::LOCATION};
use strongroom_kit::backoff::Backoff;
use tokio::time::{Instant, timeout_at};
use url::{Origin, Url};

use crate::{
    ClientTlsSettings, HttpClientError, OutboundProxies, limits::MAX_REDIRECTS,
    transport::HttpTransport,
};

/// Delay before the first retry. It doubles with each further retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(300);
const MAX_BACKOFF: Duration = Duration::from_secs(3);

/// Settings of a client.
#[derive(Clone, Debug)]
pub struct HttpClientSettings {
    /// How to verify servers.
    pub tls: ClientTlsSettings,
    /// Timeout for a request, including all its retries and redirects.
    pub timeout: Duration,
    /// Maximum number of retries after a transient error.
    pub max_retries: u32,
}

/// An HTTP client that opens a new connection for each request.
#[derive(Clone)]
pub struct HttpClient {
    pub(crate) transport: HttpTransport,
    pub(crate) timeout: Duration,
    max_retries: u32,
    follows_redirects: bool,
}

/// Sends one request without headers, redirects or retries, through the proxy of
/// [`OutboundProxies::from_process_env`].
///
/// # Errors
/// See [`HttpClientError`].
pub async fn send_once(
    method: Method,
    url: &str,
    body: Option<Bytes>,
    tls: &ClientTlsSettings,
    timeout: Duration,
) -> Result<Response<Bytes>, HttpClientError> {
    let mut client = HttpClient::new(HttpClientSettings {
        tls: tls.clone(),
        timeout,
        max_retries: 0,
    });
    client.set_proxies(OutboundProxies::from_process_env());
    client.disable_redirects();
    let headers = HeaderMap::new();
    let body = body.unwrap_or_default();
    client.send(&method, url, &headers, &body).await
}

impl HttpClient {
    /// Creates a client that uses no proxy. It reads no files and opens no connection yet.
    pub fn new(settings: HttpClientSettings) -> Self {
        Self {
            transport: HttpTransport::new(settings.tls, settings.timeout),
            timeout: settings.timeout,
            max_retries: settings.max_retries,
            follows_redirects: true,
        }
    }

    /// Sets the maximum number of retries for later requests.
    pub fn set_max_retries(&mut self, max_retries: u32) {
        self.max_retries = max_retries;
    }

    /// The timeout for a request, including all its retries and redirects.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Changes [`Self::timeout`] for later requests.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Sets the proxies for later requests.
    pub fn set_proxies(&mut self, proxies: OutboundProxies) {
        self.transport.proxies = proxies;
    }

    /// Sends requests for [`UNIX_SOCKET_URL`](crate::UNIX_SOCKET_URL) to the Unix socket at `path`.
    pub fn set_socket(&mut self, path: PathBuf) {
        self.transport.socket = Some(path);
    }

    /// Sends `host` as the `Host` header of requests to `origin`, but not of redirects elsewhere.
    pub fn set_host_header(&mut self, origin: Origin, host: HeaderValue) {
        self.transport.host_header = Some((origin, host));
    }

    /// Makes later requests return a redirect response instead of following it.
    pub fn disable_redirects(&mut self) {
        self.follows_redirects = false;
    }

    /// Makes later requests and their redirects fail if they would use plain HTTP to another
    /// machine or through a proxy.
    pub fn forbid_remote_cleartext(&mut self) {
        self.transport.allows_remote_cleartext = false;
    }

    /// Keeps the connection open between later requests, and accepts larger responses. The client
    /// must then send only reads.
    pub fn enable_bulk_reads(&mut self) {
        self.transport.enable_bulk_reads();
    }

    /// Sends a request, follows redirects, and retries where that is safe.
    ///
    /// # Errors
    /// See [`HttpClientError`]. A response with an error status is returned as `Ok`.
    pub async fn send(
        &mut self,
        method: &Method,
        url: &str,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<Response<Bytes>, HttpClientError> {
        let url = parse_url(url)?;
        let deadline = Instant::now() + self.timeout;
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        let mut retries_left = self.max_retries;

        loop {
            let attempt =
                Box::pin(self.send_following_redirects(method, url.clone(), headers, body));
            let outcome = timeout_at(deadline, attempt)
                .await
                .map_err(|_elapsed| HttpClientError::Timeout)?;

            let should_retry = match &outcome {
                Ok(response) => is_read(method) && is_transient_failure(response),
                Err(error) => error.is_retryable(is_read(method)),
            };
            let delay = backoff.next_delay();
            if !should_retry || retries_left == 0 || Instant::now() + delay >= deadline {
                return outcome;
            }

            tokio::time::sleep(delay).await;
            retries_left -= 1;
        }
    }

    async fn send_following_redirects(
        &mut self,
        method: &Method,
        mut url: Url,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<Response<Bytes>, HttpClientError> {
        for _ in 0..=MAX_REDIRECTS {
            let pending_response = self
                .transport
                .send(method, &url, headers, body.clone().into());
            let response = pending_response.await?;
            let response = self.transport.collect_body(response).await?;
            match self.redirect_target(&url, method, &response)? {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(HttpClientError::TooManyRedirects)
    }

    /// The URL that `response` redirects to, if the redirect is to be followed.
    pub(crate) fn redirect_target(
        &self,
        from: &Url,
        method: &Method,
        response: &Response<Bytes>,
    ) -> Result<Option<Url>, HttpClientError> {
        if self.follows_redirects {
            resolve_redirect(from, method, response)
        } else {
            Ok(None)
        }
    }
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD) || method.as_str() == "LIST"
}

/// Parses an absolute `http` or `https` URL.
pub(crate) fn parse_url(text: &str) -> Result<Url, HttpClientError> {
    let invalid = || HttpClientError::InvalidAddress(text.to_owned());
    // Parse as a `Uri` first: `Url` would read `http:///v1/x` as having the host `v1`.
    let uri: http::Uri = text.parse().map_err(|_| invalid())?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return Err(invalid());
    }
    // `Url` would also resolve dot segments, so the request would reach a different path than the
    // caller specified.
    if uri
        .path()
        .split('/')
        .any(|segment| matches!(segment, "." | ".."))
    {
        return Err(HttpClientError::DotSegment);
    }
    text.parse().map_err(|_| invalid())
}

/// Whether the status is one that Vault's client retries. "Vault is sealed" is excluded: a sealed
/// node stays sealed until an operator acts.
fn is_transient_failure(response: &Response<Bytes>) -> bool {
    let status = response.status();
    let is_transient = status == StatusCode::PRECONDITION_FAILED
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED);
    is_transient && !contains_bytes(response.body(), b"Vault is sealed")
}

fn contains_bytes(haystack: &[u8], needle: &[u8]) -> bool {
    haystack
        .windows(needle.len())
        .any(|window| window == needle)
}

/// Returns the URL to follow, if any. 307 and 308 are followed for every method, 301 and 302 only
/// for reads.
fn resolve_redirect(
    from: &Url,
    method: &Method,
    response: &Response<Bytes>,
) -> Result<Option<Url>, HttpClientError> {
    let should_follow = match response.status() {
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => true,
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND => is_read(method),
        _ => false,
    };
    let location = response
        .headers()
        .get(LOCATION)
        .and_then(|value| value.to_str().ok())
        .filter(|location| !location.is_empty());
    if !should_follow {
        return Ok(None);
    }
    let Some(location) = location else {
        return Ok(None);
    };

    let next = from
        .join(location)
        .ok()
        .filter(|next| matches!(next.scheme(), "http" | "https"))
        .ok_or_else(|| HttpClientError::InvalidAddress(location.to_owned()))?;
    if from.scheme() == "https" && next.scheme() != "https" {
        return Err(HttpClientError::InsecureRedirect);
    }
    Ok(Some(next))
}
