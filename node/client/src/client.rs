//! Deadlines, redirects and retries.
//!
//! Invariants
//! - Every request ends by its deadline; a response body is at most [`MAX_BODY`](crate::limits::MAX_BODY) bytes.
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
    ClientError, Proxies, TlsParameters,
    limits::MAX_REDIRECTS,
    transport::{Transport, collect},
};

/// Before the first retry; doubled for each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(300);
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

/// Settings of a client.
#[derive(Clone, Debug)]
pub struct ClientSettings {
    /// How to verify servers.
    pub tls: TlsParameters,
    /// For a request with all its retries and redirects.
    pub timeout: Duration,
    /// How often a request is retried after a transient error.
    pub max_retries: u32,
}

/// Sends requests, each over a connection of its own.
#[derive(Clone)]
pub struct Client {
    pub(crate) transport: Transport,
    pub(crate) timeout: Duration,
    max_retries: u32,
    follows_redirects: bool,
}

/// Sends one request without headers, redirects or retries, through the proxies of the process's environment.
///
/// # Errors
/// See [`ClientError`].
pub async fn one_request(
    method: Method,
    url: &str,
    body: Option<Bytes>,
    tls: &TlsParameters,
    timeout: Duration,
) -> Result<Response<Bytes>, ClientError> {
    let mut client = Client::new(ClientSettings {
        tls: tls.clone(),
        timeout,
        max_retries: 0,
    });
    client.set_proxies(Proxies::of_process());
    client.disable_redirects();
    let (headers, body) = (HeaderMap::new(), body.unwrap_or_default());
    client.send(&method, url, &headers, &body).await
}

impl Client {
    /// A client that uses no proxy; nothing is read or connected yet.
    pub fn new(settings: ClientSettings) -> Self {
        Self {
            transport: Transport::new(settings.tls, settings.timeout),
            timeout: settings.timeout,
            max_retries: settings.max_retries,
            follows_redirects: true,
        }
    }

    /// How often a request is retried from now on.
    pub fn set_retries(&mut self, max_retries: u32) {
        self.max_retries = max_retries;
    }

    /// Connects through `proxies` from now on.
    pub fn set_proxies(&mut self, proxies: Proxies) {
        self.transport.proxies = proxies;
    }

    /// Sends requests for [`SOCKET_ADDRESS`](crate::SOCKET_ADDRESS) to the Unix socket at `path`.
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
    /// See [`ClientError`]. A response, whatever its status, is no error.
    pub async fn send(
        &mut self,
        method: &Method,
        url: &str,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<Response<Bytes>, ClientError> {
        let url = parse(url)?;
        let deadline = Instant::now() + self.timeout;
        let mut pause = FIRST_PAUSE;
        let mut left = self.max_retries;
        loop {
            let once = Box::pin(self.follow(method, url.clone(), headers, body));
            let outcome = timeout_at(deadline, once)
                .await
                .map_err(|_elapsed| ClientError::Timeout)?;
            let again = match &outcome {
                Ok(response) => is_read(method) && may_pass(response),
                Err(error) => error.is_retryable(is_read(method)),
            };
            if !again || left == 0 || Instant::now() + pause >= deadline {
                return outcome;
            }
            tokio::time::sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
            left -= 1;
        }
    }

    async fn follow(
        &mut self,
        method: &Method,
        mut url: Url,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<Response<Bytes>, ClientError> {
        for _ in 0..=MAX_REDIRECTS {
            let sending = self
                .transport
                .send(method, &url, headers, body.clone().into());
            let response = collect(sending.await?).await?;
            match self.next(&url, method, &response)? {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(ClientError::Redirects)
    }

    /// The URL to send the request to after `response`, if there is one.
    pub(crate) fn next(
        &self,
        from: &Url,
        method: &Method,
        response: &Response<Bytes>,
    ) -> Result<Option<Url>, ClientError> {
        if self.follows_redirects {
            redirect(from, method, response)
        } else {
            Ok(None)
        }
    }
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD) || method.as_str() == "LIST"
}

/// An absolute `http` or `https` URL.
pub(crate) fn parse(text: &str) -> Result<Url, ClientError> {
    let invalid = || ClientError::Address(text.to_owned());
    // `Url` would take `http:///v1/x` for the host `v1`.
    let uri: http::Uri = text.parse().map_err(|_| invalid())?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return Err(invalid());
    }
    // And it would resolve these, so that a request reaches another path than the one that was named.
    if uri.path().split('/').any(|part| matches!(part, "." | "..")) {
        return Err(ClientError::DotSegment);
    }
    text.parse().map_err(|_| invalid())
}

/// Statuses that Vault's client tries again; a sealed node stays sealed until somebody acts.
fn may_pass(response: &Response<Bytes>) -> bool {
    let status = response.status();
    let passing = status == StatusCode::PRECONDITION_FAILED
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED);
    passing && !contains(response.body(), b"Vault is sealed")
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack
        .windows(needle.len())
        .any(|window| window == needle)
}

/// Where to go on: 307 and 308 with everything, 301 and 302 only for reads.
fn redirect(
    from: &Url,
    method: &Method,
    response: &Response<Bytes>,
) -> Result<Option<Url>, ClientError> {
    let follow = match response.status() {
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => true,
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND => is_read(method),
        _ => false,
    };
    let location = response
        .headers()
        .get(LOCATION)
        .and_then(|value| value.to_str().ok())
        .filter(|location| !location.is_empty());
    let (true, Some(location)) = (follow, location) else {
        return Ok(None);
    };
    let next = from.join(location).ok();
    let next = next.filter(|next| matches!(next.scheme(), "http" | "https"));
    let next = next.ok_or_else(|| ClientError::Address(location.to_owned()))?;
    if from.scheme() == "https" && next.scheme() != "https" {
        return Err(ClientError::Downgrade);
    }
    Ok(Some(next))
}
