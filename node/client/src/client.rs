//! Deadlines, redirects and retries.
//!
//! Invariants
//! - Every request ends by its deadline; a response body is at most [`MAX_BODY_BYTES`](crate::limits::MAX_BODY_BYTES) bytes.
//! - Token and body follow a redirect only if that does not leave TLS.
//! - A request that may have been executed is not sent again, unless it is a read.

#[cfg(test)]
mod tests;

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Method, Response, StatusCode, header::LOCATION};
use tokio::time::{Instant, timeout_at};
use url::Url;

use crate::{
    ClientTlsSettings, HttpClientError, OutboundProxies,
    limits::MAX_REDIRECTS,
    transport::{HttpTransport, collect_body},
};

/// Before the first retry; doubled for each further one.
const INITIAL_BACKOFF: Duration = Duration::from_millis(300);
const MAX_BACKOFF: Duration = Duration::from_secs(3);

/// Settings of a client.
#[derive(Clone, Debug)]
pub struct HttpClientSettings {
    /// How to verify servers.
    pub tls: ClientTlsSettings,
    /// For a request with all its retries and redirects.
    pub timeout: Duration,
    /// How often a request is retried after a transient error.
    pub max_retries: u32,
}

/// Sends requests, each over a connection of its own.
#[derive(Clone)]
pub struct HttpClient {
    pub(crate) transport: HttpTransport,
    pub(crate) timeout: Duration,
    max_retries: u32,
    follows_redirects: bool,
}

/// Sends one request without headers, redirects or retries, through the proxies of the process's environment.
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
    let (headers, body) = (HeaderMap::new(), body.unwrap_or_default());
    client.send(&method, url, &headers, &body).await
}

impl HttpClient {
    /// A client that uses no proxy; nothing is read or connected yet.
    pub fn new(settings: HttpClientSettings) -> Self {
        Self {
            transport: HttpTransport::new(settings.tls, settings.timeout),
            timeout: settings.timeout,
            max_retries: settings.max_retries,
            follows_redirects: true,
        }
    }

    /// How often a request is retried from now on.
    pub fn set_max_retries(&mut self, max_retries: u32) {
        self.max_retries = max_retries;
    }

    /// Connects through `proxies` from now on.
    pub fn set_proxies(&mut self, proxies: OutboundProxies) {
        self.transport.proxies = proxies;
    }

    /// Sends requests for [`UNIX_SOCKET_URL`](crate::UNIX_SOCKET_URL) to the Unix socket at `path`.
    pub fn set_socket(&mut self, path: PathBuf) {
        self.transport.socket = Some(path);
    }

    /// Returns a redirect as the response from now on.
    pub fn disable_redirects(&mut self) {
        self.follows_redirects = false;
    }

    /// Sends a request; follows redirects, and retries where that is safe.
    ///
    /// # Errors
    /// See [`HttpClientError`]. A response, whatever its status, is no error.
    pub async fn send(
        &mut self,
        method: &Method,
        url: &str,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<Response<Bytes>, HttpClientError> {
        let url = parse_url(url)?;
        let deadline = Instant::now() + self.timeout;
        let mut backoff = INITIAL_BACKOFF;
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
            if !should_retry || retries_left == 0 || Instant::now() + backoff >= deadline {
                return outcome;
            }
            tokio::time::sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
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
            let response = collect_body(pending_response.await?).await?;
            match self.redirect_target(&url, method, &response)? {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(HttpClientError::TooManyRedirects)
    }

    /// The URL to send the request to after `response`, if there is one.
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

/// An absolute `http` or `https` URL.
pub(crate) fn parse_url(text: &str) -> Result<Url, HttpClientError> {
    let invalid = || HttpClientError::InvalidAddress(text.to_owned());
    // `Url` would take `http:///v1/x` for the host `v1`.
    let uri: http::Uri = text.parse().map_err(|_| invalid())?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return Err(invalid());
    }
    // And it would resolve these, so that a request reaches another path than the one that was named.
    if uri
        .path()
        .split('/')
        .any(|segment| matches!(segment, "." | ".."))
    {
        return Err(HttpClientError::DotSegment);
    }
    text.parse().map_err(|_| invalid())
}

/// Statuses that Vault's client tries again; a sealed node stays sealed until somebody acts.
fn is_transient_failure(response: &Response<Bytes>) -> bool {
    let status = response.status();
    let is_transient = status == StatusCode::PRECONDITION_FAILED
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED);
    is_transient && !contains(response.body(), b"Vault is sealed")
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack
        .windows(needle.len())
        .any(|window| window == needle)
}

/// Where to go on: 307 and 308 with everything, 301 and 302 only for reads.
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
    let (true, Some(location)) = (should_follow, location) else {
        return Ok(None);
    };
    let next = from.join(location).ok();
    let next = next.filter(|next| matches!(next.scheme(), "http" | "https"));
    let next = next.ok_or_else(|| HttpClientError::InvalidAddress(location.to_owned()))?;
    if from.scheme() == "https" && next.scheme() != "https" {
        return Err(HttpClientError::InsecureRedirect);
    }
    Ok(Some(next))
}
