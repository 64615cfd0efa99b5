//! The server as the command line sees it: flags and environment in, JSON answers out.

mod preview;
mod settings;

use std::{
    io::Write,
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header::CONTENT_TYPE};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use strongroom_base::{environment::Environment, errors::chain};
use strongroom_client::{Client, ClientError, Proxies};
use tokio::{runtime::Runtime, sync::mpsc::Receiver};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

pub(super) use self::settings::{switch, timeout};
use self::{preview::Preview, settings::Settings};
use super::{Failure, token};
use crate::connection::ServerOptions;

const NAMESPACE: HeaderName = HeaderName::from_static("x-vault-namespace");
const WRAP_TTL: HeaderName = HeaderName::from_static("x-vault-wrap-ttl");

/// How often an upload reports its progress.
const TICK: Duration = Duration::from_millis(200);

/// What may stand in a path as it is (RFC 3986 `pchar`, and the slash).
const PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'!')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*')
    .remove(b'+')
    .remove(b',')
    .remove(b';')
    .remove(b'=')
    .remove(b':')
    .remove(b'@')
    .remove(b'/');

/// Characters that are percent-encoded in a name or value of a query.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_');

/// A server to talk to.
pub struct Api {
    client: Client,
    runtime: Runtime,
    address: String,
    token: Option<Zeroizing<String>>,
    headers: HeaderMap,
    /// Least time between two requests: `VAULT_RATE_LIMIT`.
    spacing: Duration,
    last_sent: Option<Instant>,
    /// Do not send; print the `preview`.
    pub only_show: bool,
    preview: Preview,
}

/// Why a request has no useful answer.
#[derive(Debug)]
pub enum ApiError {
    /// There is no answer.
    Client {
        method: Method,
        url: String,
        source: ClientError,
    },
    /// The server refused.
    Status {
        method: Method,
        url: String,
        status: StatusCode,
        /// As the server gave them; `None` if the body is not of that form.
        errors: Option<Vec<String>>,
        body: Bytes,
    },
    /// The body is not JSON.
    NotJson { url: String },
    /// Not sent: `-output-curl-string` or `-output-policy`.
    Shown(String),
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Client {
                method,
                url,
                source,
            } => {
                let lower = method.as_str().to_ascii_lowercase();
                let (first, rest) = lower.split_at_checked(1).unwrap_or(("", &lower));
                write!(
                    f,
                    "{}{rest} {url:?}: {}",
                    first.to_ascii_uppercase(),
                    chain(source)
                )
            }
            Self::Status {
                method,
                url,
                status,
                errors,
                body,
            } => {
                let code = status.as_u16();
                write!(
                    f,
                    "Error making API request.\n\nURL: {method} {url}\nCode: {code}. "
                )?;
                match errors {
                    Some(errors) => {
                        f.write_str("Errors:\n\n")?;
                        let lines: Vec<String> =
                            errors.iter().map(|error| format!("* {error}")).collect();
                        f.write_str(&lines.join("\n"))
                    }
                    None => {
                        let shown: String =
                            String::from_utf8_lossy(body).chars().take(1000).collect();
                        write!(f, "Raw Message:\n\n{shown}")
                    }
                }
            }
            Self::NotJson { url } => write!(f, "the response from {url} is not JSON"),
            Self::Shown(line) => f.write_str(line),
        }
    }
}

impl ApiError {
    /// The failure of a command: `what` goes before the text, as `Error reading x: …`.
    pub fn during(self, what: &str) -> Failure {
        match self {
            Self::Shown(line) => Failure::Shown(line),
            Self::Client { .. } | Self::Status { .. } | Self::NotJson { .. } => {
                let gap = if what.is_empty() { "" } else { ": " };
                Failure::Remote(format!("{what}{gap}{self}"))
            }
        }
    }

    /// The server's status, if it answered.
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Status { status, .. } => Some(*status),
            Self::Client { .. } | Self::NotJson { .. } | Self::Shown(_) => None,
        }
    }
}

impl Api {
    /// The server that flags and environment name.
    ///
    /// # Errors
    /// A setting that cannot be used.
    pub fn new(given: &ServerOptions, environment: &Environment) -> Result<Self, Failure> {
        let settings = Settings::read(given, environment)?;
        let token = token::current(environment)
            .map_err(|error| Failure::Remote(format!("error getting the token: {error}")))?;
        Ok(Self {
            client: settings.client,
            runtime: runtime()?,
            address: settings.address,
            token,
            headers: settings.headers,
            spacing: settings.spacing,
            last_sent: None,
            only_show: given.output_curl_string || given.output_policy,
            preview: settings.preview,
        })
    }

    /// The same server and token, for another thread.
    pub fn try_clone(&self) -> Result<Self, Failure> {
        Ok(Self {
            client: self.client.clone(),
            runtime: runtime()?,
            address: self.address.clone(),
            token: self.token.clone(),
            headers: self.headers.clone(),
            preview: self.preview.clone(),
            ..*self
        })
    }

    /// Connects through `proxies` from now on.
    pub fn set_proxies(&mut self, proxies: Proxies) {
        self.client.set_proxies(proxies);
    }

    /// The token that is sent.
    pub fn token(&self) -> Option<&str> {
        self.token.as_ref().map(|token| token.as_str())
    }

    /// Uses this token from now on.
    pub(crate) fn set_token(&mut self, token: Zeroizing<String>) {
        self.token = Some(token);
    }

    /// Whether there is a token to send.
    pub(crate) fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Sends no token from now on.
    pub(crate) fn without_token(&mut self) {
        self.token = None;
    }

    /// Asks for answers as they are from now on, whatever `-wrap-ttl` says.
    pub fn without_wrapping(&mut self) {
        self.headers.remove(WRAP_TTL);
    }

    /// Sends requests to the root namespace from now on, whatever `-namespace` says.
    pub(crate) fn without_namespace(&mut self) {
        self.headers.remove(NAMESPACE);
    }

    /// Lets the node respond to reads from its own state, without a leader.
    pub(crate) fn allow_stale(&mut self) {
        let stale = HeaderValue::from_static("stale");
        self.headers.insert("x-strongroom-consistency", stale);
    }

    /// Does not send anything again.
    pub(crate) fn without_retries(&mut self) {
        self.client.set_retries(0);
    }

    /// The server that is asked.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// `GET`.
    pub fn get(&mut self, path: &str) -> Result<Option<Value>, ApiError> {
        self.call(Method::GET, path, None)
    }

    /// `GET`s what is needed to make the request that the command is about: sent even if that one is not, and not wrapped.
    pub fn prepare(&mut self, path: &str) -> Result<Option<Value>, ApiError> {
        let only_show = std::mem::take(&mut self.only_show);
        let wrapping = self.headers.remove(WRAP_TTL);
        let answer = self.get(path);
        self.only_show = only_show;
        self.headers.extend(wrapping.map(|ttl| (WRAP_TTL, ttl)));
        answer
    }

    /// `path` is below `/v1/` and not yet encoded. `None`: success without a body.
    pub fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, ApiError> {
        self.send(method, &encode(path), body)
    }

    /// With a query and no body.
    pub fn ask(
        &mut self,
        method: Method,
        path: &str,
        query: &[(String, String)],
    ) -> Result<Option<Value>, ApiError> {
        self.send(method, &target(path, query), None)
    }

    fn send(
        &mut self,
        method: Method,
        target: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, ApiError> {
        let body = self.exchange(method, target, body)?;
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(None);
        }
        serde_json::from_slice(&body)
            .map(Some)
            .map_err(|_| ApiError::NotJson {
                url: self.url(target),
            })
    }

    /// The body of a successful response.
    fn exchange(
        &mut self,
        method: Method,
        target: &str,
        body: Option<&Value>,
    ) -> Result<Bytes, ApiError> {
        let url = self.url(target);
        let body = body.map(Value::to_string);
        if self.only_show {
            let data = body.as_deref().map(preview::Data::Json);
            return Err(self.show(&method, target, data));
        }
        let failed = |source| ApiError::Client {
            method: method.clone(),
            url: url.clone(),
            source,
        };
        let headers = self.request_headers(&method).map_err(failed)?;
        let bytes = Bytes::from(body.unwrap_or_default());
        if let Some(last) = self.last_sent {
            std::thread::sleep(self.spacing.saturating_sub(last.elapsed()));
        }
        self.last_sent = Some(Instant::now());
        let sending = Box::pin(self.client.send(&method, &url, &headers, &bytes));
        let response = self.runtime.block_on(sending).map_err(failed)?;
        let body = response.body().clone();
        succeeded(method, url, response).map(|()| body)
    }

    /// `GET`s a body that need not be JSON.
    pub fn get_raw(&mut self, path: &str, query: &[(String, String)]) -> Result<Bytes, ApiError> {
        self.exchange(Method::GET, &target(path, query), None)
    }

    /// `GET`s a stream into `sink`, until the server ends it or `stop` is cancelled.
    pub fn tail(
        &mut self,
        path: &str,
        query: &[(String, String)],
        sink: &mut dyn Write,
        stop: &CancellationToken,
    ) -> Result<(), ApiError> {
        let target = target(path, query);
        if self.only_show {
            return Err(self.show(&Method::GET, &target, None));
        }
        let url = self.url(&target);
        let failed = |source| ApiError::Client {
            method: Method::GET,
            url: url.clone(),
            source,
        };
        let headers = self.request_headers(&Method::GET).map_err(failed)?;
        let receiving = Box::pin(self.client.tail(&url, &headers, sink));
        match self.runtime.block_on(stop.run_until_cancelled(receiving)) {
            Some(response) => succeeded(Method::GET, url.clone(), response.map_err(failed)?),
            None => Ok(()),
        }
    }

    fn url(&self, target: &str) -> String {
        format!("{}/v1/{target}", self.address)
    }

    /// `GET`s something of any length into `sink`.
    pub(crate) fn download(&mut self, path: &str, sink: &mut dyn Write) -> Result<(), ApiError> {
        let url = format!("{}/v1/{}", self.address, encode(path));
        let failed = |source| ApiError::Client {
            method: Method::GET,
            url: url.clone(),
            source,
        };
        let headers = self.request_headers(&Method::GET).map_err(failed)?;
        let receiving = Box::pin(self.client.download(&url, &headers, sink));
        let response = self.runtime.block_on(receiving).map_err(failed)?;
        succeeded(Method::GET, url.clone(), response)
    }

    /// `POST`s a file to `target`, an encoded path with its query, and returns the response.
    pub fn upload(&mut self, target: &str, file: &Path) -> Result<http::Response<Bytes>, ApiError> {
        let url = format!("{}/v1/{target}", self.address);
        if self.only_show {
            return Err(self.show(&Method::POST, target, Some(preview::Data::File(file))));
        }
        let failed = |source| ApiError::Client {
            method: Method::POST,
            url: url.clone(),
            source,
        };
        let headers = self.request_headers(&Method::POST).map_err(failed)?;
        let sending = Box::pin(self.client.upload(&url, &headers, file));
        let response = self.runtime.block_on(sending).map_err(failed)?;
        succeeded(Method::POST, url.clone(), response.clone()).map(|()| response)
    }

    /// As [`Api::upload`], for a stream that `open` starts on the runtime. Calls `tick` regularly and at the end.
    pub(crate) fn upload_stream(
        &mut self,
        target: &str,
        open: &(dyn Fn() -> Receiver<std::io::Result<Bytes>> + Sync),
        tick: &mut dyn FnMut(),
    ) -> Result<http::Response<Bytes>, ApiError> {
        let url = self.url(target);
        let failed = |source| ApiError::Client {
            method: Method::POST,
            url: url.clone(),
            source,
        };
        let headers = self.request_headers(&Method::POST).map_err(failed)?;
        let mut sending = Box::pin(self.client.upload_stream(&url, &headers, open));
        let response = self.runtime.block_on(async {
            loop {
                let outcome = tokio::time::timeout(TICK, &mut sending).await;
                tick();
                if let Ok(response) = outcome {
                    break response;
                }
            }
        });
        let response = response.map_err(failed)?;
        succeeded(Method::POST, url.clone(), response.clone()).map(|()| response)
    }

    /// `POST`s `body` as it is, without copying it, and returns the body of the response.
    pub fn post_bytes(&mut self, path: &str, body: &Bytes) -> Result<Bytes, ApiError> {
        let url = self.url(&encode(path));
        let failed = |source| ApiError::Client {
            method: Method::POST,
            url: url.clone(),
            source,
        };
        let headers = self.request_headers(&Method::POST).map_err(failed)?;
        let sending = Box::pin(self.client.send(&Method::POST, &url, &headers, body));
        let response = self.runtime.block_on(sending).map_err(failed)?;
        let body = response.body().clone();
        succeeded(Method::POST, url, response).map(|()| body)
    }

    fn request_headers(&self, method: &Method) -> Result<HeaderMap, ClientError> {
        let mut headers = self.headers.clone();
        headers.insert("x-vault-request", HeaderValue::from_static("true"));
        if *method == Method::PATCH {
            let merge = HeaderValue::from_static("application/merge-patch+json");
            headers.insert(CONTENT_TYPE, merge);
        }
        if let Some(token) = &self.token {
            let mut value = HeaderValue::from_str(token).map_err(|_| ClientError::Token)?;
            value.set_sensitive(true);
            headers.insert("x-vault-token", value);
        }
        Ok(headers)
    }
}

pub(super) fn runtime() -> Result<Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::Remote(format!("the runtime could not be started: {error}")))
}

fn succeeded(method: Method, url: String, response: http::Response<Bytes>) -> Result<(), ApiError> {
    let (status, body) = (response.status(), response.into_body());
    if status.is_success() {
        return Ok(());
    }
    Err(ApiError::Status {
        errors: errors_of(&body),
        method,
        url,
        status,
        body,
    })
}

/// The encoded path with its query.
fn target(path: &str, query: &[(String, String)]) -> String {
    let escaped = |text: &str| utf8_percent_encode(text, QUERY).to_string();
    let query: Vec<String> = query
        .iter()
        .map(|(name, value)| format!("{}={}", escaped(name), escaped(value)))
        .collect();
    let mark = if query.is_empty() { "" } else { "?" };
    format!("{}{mark}{}", encode(path), query.join("&"))
}

fn encode(path: &str) -> String {
    utf8_percent_encode(path, PATH).to_string()
}

fn errors_of(body: &[u8]) -> Option<Vec<String>> {
    let parsed: Value = serde_json::from_slice(body).ok()?;
    let errors = parsed.get("errors")?.as_array()?;
    let texts = errors.iter().map(|error| match error.as_str() {
        Some(text) => text.to_owned(),
        None => error.to_string(),
    });
    Some(texts.collect())
}
