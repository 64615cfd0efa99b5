//! Calls to other servers over HTTP: identity providers, the Kubernetes API, lists of revoked certificates.
//!
//! Invariants
//! - Whom a call goes to is what an operator has configured, or what was named by a party that the
//!   operator trusts. No client of ours names an address.
//! - A server shows a certificate that the call's [`ServerTrust`] covers; there is no switch that takes any.
//! - A redirect is followed on the same server only, so that neither secrets nor questions go elsewhere.
//! - Every attempt ends by [`REQUEST_TIMEOUT`], and takes an answer of bounded size. A call is repeated only if it has a [`Retry`].
//! - Proxies are those of the environment: `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. As in Go, a loopback address is never
//!   reached through one.
//!
//! A handler may be called several times for one request. What it asks of others belongs into a [`FetchCache`](super::memory::FetchCache).

use std::{
    error::Error as _,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use reqwest::{Client, Method, Url, redirect};
use rustls::{ClientConfig, client::danger::ServerCertVerifier};
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use super::{
    ZeroizingVec, pem,
    tls::{self, ServerVerificationMode, ServerVerifier},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::remote::*;

/// Longest time for a call, from connecting to the last byte.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest answer, bytes, if the call says nothing else.
const DEFAULT_MAX_RESPONSE_BYTES: usize = 1 << 20;
const MAX_REDIRECTS: usize = 5;
/// Sets of certificate authorities for which connections are kept.
const MAX_CLIENTS: usize = 64;
/// Before the first retry, at most. It doubles up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// No retry starts later than this after the first attempt, so a call ends well before its client's request does.
const RETRY_WINDOW: Duration = Duration::from_secs(12);

/// Why there is no answer. The texts are for operators; they hold nothing of what was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutboundError {
    /// The address cannot be used.
    #[error("the address is not an http:// or https:// URL")]
    Address,
    /// The operator's certificate authorities cannot be used.
    #[error("the CA certificates are not valid PEM certificates")]
    Authorities,
    /// A name in `server_names` is none.
    #[error("an allowed server name is not valid")]
    ServerName,
    /// No connection, a certificate that is not trusted, a connection that broke.
    #[error("{0}")]
    Broken(String),
    /// Nothing came in time.
    #[error("the request timed out")]
    Timeout,
    /// The answer is larger than it may be.
    #[error("the response is too large")]
    TooLarge,
}

/// Whom to take for the right server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerTrust {
    /// Certificate authorities in PEM; a server's own certificate will do, too. Empty: the system's.
    pub ca_pem: String,
    /// Names that the certificate may have, any of them, instead of the one in the URL.
    pub server_names: Vec<String>,
    /// OIDs of unknown critical extensions that the server's certificates may have.
    pub ignored_extensions: Vec<String>,
}

/// When a call is repeated: after a connection error, a timeout or a transient response. Only for calls that are safe to repeat.
#[derive(Clone, Copy, Debug)]
pub struct Retry {
    /// Attempts after the first.
    pub max_retries: u32,
    /// Whether another attempt may get a better response.
    pub is_transient: fn(&OutboundResponse) -> bool,
}

impl Retry {
    /// Three retries, for [`OutboundResponse::is_transient`].
    pub const DEFAULT: Self = Self {
        max_retries: 3,
        is_transient: OutboundResponse::is_transient,
    };
    /// A single attempt.
    pub const NEVER: Self = Self {
        max_retries: 0,
        ..Self::DEFAULT
    };
}

/// What is asked.
pub struct OutboundRequest<'a> {
    method: Method,
    url: &'a str,
    trust: &'a ServerTrust,
    headers: Vec<(&'a str, Zeroizing<String>)>,
    basic_auth: Option<(&'a str, &'a str)>,
    body: ZeroizingVec,
    max_response_bytes: usize,
    retry: Retry,
    bypasses_proxy: bool,
}

/// What was answered.
#[derive(Debug)]
pub struct OutboundResponse {
    /// HTTP status.
    pub status: u16,
    /// Wiped on drop: it may be a token.
    pub body: ZeroizingVec,
}

impl OutboundResponse {
    /// Whether the status says so.
    #[must_use]
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Whether the status reports an outage or a rate limit, and says nothing about the request.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self.status, 408 | 429 | 500 | 502..=599)
    }
}

impl<'a> OutboundRequest<'a> {
    /// GET.
    #[must_use]
    pub fn get(url: &'a str, trust: &'a ServerTrust) -> Self {
        Self {
            method: Method::GET,
            url,
            trust,
            headers: vec![("accept", "application/json".to_owned().into())],
            basic_auth: None,
            body: ZeroizingVec::default(),
            max_response_bytes: DEFAULT_MAX_RESPONSE_BYTES,
            retry: Retry::NEVER,
            bypasses_proxy: false,
        }
    }

    /// POST of `body`.
    #[must_use]
    pub fn post(
        url: &'a str,
        trust: &'a ServerTrust,
        content_type: &str,
        body: ZeroizingVec,
    ) -> Self {
        let mut request = Self::get(url, trust);
        request.method = Method::POST;
        request.body = body;
        request.header("content-type", content_type)
    }

    /// PUT of `body`.
    #[must_use]
    pub fn put(
        url: &'a str,
        trust: &'a ServerTrust,
        content_type: &str,
        body: ZeroizingVec,
    ) -> Self {
        Self {
            method: Method::PUT,
            ..Self::post(url, trust, content_type, body)
        }
    }

    /// DELETE.
    #[must_use]
    pub fn delete(url: &'a str, trust: &'a ServerTrust) -> Self {
        Self {
            method: Method::DELETE,
            ..Self::get(url, trust)
        }
    }

    /// With a header more; the last one of a name counts.
    #[must_use]
    pub fn header(mut self, name: &'a str, value: &str) -> Self {
        self.headers.retain(|(other, _)| *other != name);
        self.headers.push((name, value.to_owned().into()));
        self
    }

    /// With a bearer token.
    #[must_use]
    pub fn bearer(self, token: &str) -> Self {
        let value = Zeroizing::new(["Bearer ", token].concat());
        self.header("authorization", &value)
    }

    /// With a name and a password.
    #[must_use]
    pub fn basic_auth(mut self, name: &'a str, password: &'a str) -> Self {
        self.basic_auth = Some((name, password));
        self
    }

    /// With an answer of up to `most` bytes.
    #[must_use]
    pub fn max_response_bytes(mut self, max_bytes: usize) -> Self {
        self.max_response_bytes = max_bytes;
        self
    }

    /// With retries, after an exponential backoff.
    #[must_use]
    pub fn with_retry(mut self, retry: Retry) -> Self {
        self.retry = retry;
        self
    }

    /// Never through a proxy: for link-local services, such as a cloud's instance metadata.
    #[must_use]
    pub fn no_proxy(mut self) -> Self {
        self.bypasses_proxy = true;
        self
    }

    /// Sends it, and returns the outcome of the last attempt.
    ///
    /// # Errors
    /// See [`OutboundError`]. An answer, whatever its status, is no error.
    pub async fn send(self) -> Result<OutboundResponse, OutboundError> {
        let url: Url = self.url.parse().map_err(|_| OutboundError::Address)?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(OutboundError::Address);
        }
        let client = cached_client(self.trust, self.bypasses_proxy || is_loopback(&url))?;
        let deadline = Instant::now() + RETRY_WINDOW;
        let (mut retries, mut backoff) = (0, INITIAL_BACKOFF);
        loop {
            let outcome = self.send_once(&client, url.clone()).await;
            let is_transient = match &outcome {
                Ok(response) => (self.retry.is_transient)(response),
                Err(error) => matches!(error, OutboundError::Broken(_) | OutboundError::Timeout),
            };
            let is_last = retries >= self.retry.max_retries || Instant::now() + backoff > deadline;
            if !is_transient || is_last {
                return outcome;
            }
            sleep(with_jitter(backoff)).await;
            (retries, backoff) = (retries + 1, MAX_BACKOFF.min(backoff * 2));
        }
    }

    async fn send_once(
        &self,
        client: &Client,
        url: Url,
    ) -> Result<OutboundResponse, OutboundError> {
        let mut request = client.request(self.method.clone(), url);
        for (name, value) in &self.headers {
            request = request.header(*name, value.as_str());
        }
        if let Some((name, password)) = self.basic_auth {
            request = request.basic_auth(name, Some(password));
        }
        if !self.body.is_empty() {
            request = request.body(bytes::Bytes::from_owner(self.body.clone()));
        }
        let mut response = request.send().await.map_err(to_outbound_error)?;
        let status = response.status().as_u16();
        let mut body = ZeroizingVec::default();
        while let Some(chunk) = response.chunk().await.map_err(to_outbound_error)? {
            if body.len() + chunk.len() > self.max_response_bytes {
                return Err(OutboundError::TooLarge);
            }
            body.extend_from_slice(&chunk);
        }
        Ok(OutboundResponse { status, body })
    }
}

/// Between half and all of `backoff`, so that calls which failed together are not repeated together.
fn with_jitter(backoff: Duration) -> Duration {
    backoff / 100 * (50 + getrandom::u32().unwrap_or_default() % 51)
}

/// What went wrong, with its causes and without the URL, in which there may be secrets.
fn to_outbound_error(error: reqwest::Error) -> OutboundError {
    if error.is_timeout() {
        return OutboundError::Timeout;
    }
    let error = error.without_url();
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = [&text, ": ", &cause_text].concat();
        }
        source = cause.source();
    }
    OutboundError::Broken(text)
}

/// Keeps connections open for whoever asks a server again under the same trust.
fn cached_client(trust: &ServerTrust, bypasses_proxy: bool) -> Result<Client, OutboundError> {
    static CLIENTS: Mutex<Vec<(ServerTrust, bool, Client)>> = Mutex::new(Vec::new());
    let lock = || CLIENTS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((.., client)) = lock().iter().find(|(cached_trust, cached_bypass, _)| {
        cached_trust == trust && *cached_bypass == bypasses_proxy
    }) {
        return Ok(client.clone());
    }
    // Reading the system's certificates takes milliseconds: not while others wait.
    let client = build_client(trust, bypasses_proxy)?;
    let mut clients = lock();
    if clients.len() >= MAX_CLIENTS {
        clients.remove(0);
    }
    clients.push((trust.clone(), bypasses_proxy, client.clone()));
    Ok(client)
}

fn build_client(trust: &ServerTrust, bypasses_proxy: bool) -> Result<Client, OutboundError> {
    let redirects = redirect::Policy::custom(|attempt| {
        let is_same_origin = attempt
            .previous()
            .last()
            .is_some_and(|from| from.origin() == attempt.url().origin());
        if !is_same_origin {
            attempt.error("refused a redirect to another server")
        } else if attempt.previous().len() > MAX_REDIRECTS {
            attempt.error("too many redirects")
        } else {
            attempt.follow()
        }
    });
    let builder = Client::builder();
    let builder = if bypasses_proxy {
        builder.no_proxy()
    } else {
        builder
    };
    builder
        .tls_backend_preconfigured(trust.client_config()?)
        .redirect(redirects)
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
        .pool_idle_timeout(Duration::from_secs(30))
        .pool_max_idle_per_host(16)
        .user_agent("strongroom")
        .build()
        .map_err(to_outbound_error)
}

impl ServerTrust {
    /// For who just needs a CA.
    #[must_use]
    pub fn from_ca_pem(ca_pem: &str) -> Self {
        Self {
            ca_pem: ca_pem.to_owned(),
            ..Self::default()
        }
    }

    /// Finds what cannot be used, before the first call.
    pub fn check(&self) -> Result<(), OutboundError> {
        self.client_config().map(drop)
    }

    /// What verifies servers, for protocols other than HTTP.
    ///
    /// # Errors
    /// The authorities or names cannot be used.
    pub fn verifier(&self) -> Result<Arc<dyn ServerCertVerifier>, OutboundError> {
        let trusted = match self.ca_pem.trim() {
            "" => tls::system_roots(),
            text => pem::certificates(text).map_err(|_| OutboundError::Authorities)?,
        };
        let verifier = ServerVerifier::new(ServerVerificationMode::Full, trusted);
        let verifier = verifier.map_err(|_| OutboundError::Authorities)?;
        let verifier = verifier.ignoring_extensions(&self.ignored_extensions);
        let verifier = verifier.with_names(&self.server_names);
        Ok(Arc::new(verifier.map_err(|_| OutboundError::ServerName)?))
    }

    fn client_config(&self) -> Result<ClientConfig, OutboundError> {
        let config = tls::client_config(self.verifier()?, None);
        let mut config = config.map_err(|error| OutboundError::Broken(error.to_string()))?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// Whether `url` names this machine, so that no proxy of the environment applies.
#[must_use]
pub fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests;
