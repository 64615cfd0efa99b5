//! The CLI's blocking client for the HTTP API, configured from flags and environment variables.

mod held_request;
mod known_error;
mod preview;
mod rate_limit;
mod settings;
mod srv;

use std::{io::Write, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header::CONTENT_TYPE};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use strongroom_base::{environment::Environment, errors::format_chain};
use strongroom_client::{HttpClient, HttpClientError, OutboundProxies};
use strongroom_kit::header_warning;
use tokio::{runtime::Runtime, sync::mpsc::Receiver};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

pub(crate) use self::known_error::KnownServerError;
pub(super) use self::settings::{bool_variable, client_timeout};
use self::{preview::RequestPreview, rate_limit::RequestRateLimiter, settings::CliClientSettings};
use super::{CliError, token_storage};
use crate::connection::ServerOptions;

const NAMESPACE_HEADER: HeaderName = HeaderName::from_static("x-vault-namespace");
const WRAP_TTL_HEADER: HeaderName = HeaderName::from_static("x-vault-wrap-ttl");

/// How often an upload reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Characters that are percent-encoded in a path: all except RFC 3986 `pchar` and the slash.
const PATH_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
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
const QUERY_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_');

/// A blocking client for one server, with the token and headers that it sends.
pub struct CliClient {
    client: HttpClient,
    runtime: Runtime,
    address: String,
    token: Option<Zeroizing<String>>,
    headers: HeaderMap,
    /// Shared with the copies of this client.
    rate_limiter: Option<Arc<RequestRateLimiter>>,
    /// Return [`CliRequestError::Preview`] instead of sending requests. `download`, `upload_stream`
    /// and `post_bytes` ignore this, so their callers must check it.
    pub preview_only: bool,
    preview: RequestPreview,
}

/// Why a request produced no usable response.
#[derive(Debug)]
pub enum CliRequestError {
    /// No response was received.
    Client {
        method: Method,
        url: String,
        source: HttpClientError,
    },
    /// The server responded with a status other than 2xx.
    Status {
        method: Method,
        url: String,
        status: StatusCode,
        /// The `errors` array of the response; `None` if the body has no such array.
        errors: Option<Vec<String>>,
        body: Bytes,
    },
    /// A control group holds the request until it is approved. The response has a wrapping token.
    Held(Value),
    /// The body is not JSON.
    NotJson { url: String },
    /// The request was not sent because of `-output-curl-string` or `-output-policy`. Holds the
    /// text to print instead.
    Preview(String),
    /// The job that `-wait` has followed failed, or did not end in time.
    Unfinished(String),
}

impl std::fmt::Display for CliRequestError {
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
                    format_chain(source)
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
                        let excerpt: String =
                            String::from_utf8_lossy(body).chars().take(1000).collect();
                        write!(f, "Raw Message:\n\n{excerpt}")
                    }
                }
            }
            Self::Held(_) => {
                f.write_str("the request is held by a control group, and has not been executed")
            }
            Self::NotJson { url } => write!(f, "the response from {url} is not JSON"),
            Self::Preview(text) | Self::Unfinished(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for CliRequestError {}

impl CliRequestError {
    /// Converts this into a command's error, with `context` before the message, as in
    /// `Error reading x: …`.
    pub fn with_context(self, context: &str) -> CliError {
        let separator = if context.is_empty() { "" } else { ": " };
        match self {
            Self::Preview(preview) => CliError::Preview(preview),
            Self::Held(ref response) => {
                let instructions = held_request::instructions(response);
                CliError::Remote(format!("{context}{separator}{self}\n\n{instructions}"))
            }
            Self::Client { .. }
            | Self::Status { .. }
            | Self::NotJson { .. }
            | Self::Unfinished(_) => CliError::Remote(format!("{context}{separator}{self}")),
        }
    }

    /// The server's messages alone, if it has sent any.
    pub(crate) fn summary(&self) -> String {
        if let Self::Status {
            errors: Some(errors),
            ..
        } = self
            && !errors.is_empty()
        {
            return errors.join("; ");
        }
        self.to_string()
    }

    /// The HTTP status of an error response.
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Status { status, .. } => Some(*status),
            Self::Client { .. }
            | Self::NotJson { .. }
            | Self::Held(_)
            | Self::Preview(_)
            | Self::Unfinished(_) => None,
        }
    }

    /// The first of the response's errors that a command handles specially.
    pub(crate) fn known_error(&self) -> Option<KnownServerError> {
        let Self::Status { errors, .. } = self else {
            return None;
        };
        let mut messages = errors.iter().flatten();
        messages.find_map(|message| KnownServerError::from_message(message))
    }
}

impl CliClient {
    /// Creates a client for the server that the flags and environment variables select.
    ///
    /// # Errors
    /// A setting is invalid, the token cannot be loaded, or the runtime cannot be started.
    pub fn new(options: &ServerOptions, environment: &Environment) -> Result<Self, CliError> {
        let runtime = new_runtime()?;
        let settings = CliClientSettings::resolve(options, environment, &runtime)?;
        let token = token_storage::load(environment)
            .map_err(|error| CliError::Remote(format!("error getting the token: {error}")))?;
        Ok(Self {
            client: settings.client,
            runtime,
            address: settings.address,
            token,
            headers: settings.headers,
            rate_limiter: settings.rate_limiter.map(Arc::new),
            preview_only: options.output_curl_string || options.output_policy,
            preview: settings.preview,
        })
    }

    /// Copies the client, with a runtime of its own, for use on another thread.
    pub fn try_clone(&self) -> Result<Self, CliError> {
        Ok(Self {
            client: self.client.clone(),
            runtime: new_runtime()?,
            address: self.address.clone(),
            token: self.token.clone(),
            headers: self.headers.clone(),
            rate_limiter: self.rate_limiter.clone(),
            preview: self.preview.clone(),
            ..*self
        })
    }

    /// A copy for many reads on another thread: see [`HttpClient::enable_bulk_reads`]. Retries are
    /// left to the caller.
    pub fn bulk_reader(&self) -> Result<Self, CliError> {
        let mut reader = self.try_clone()?;
        reader.client.enable_bulk_reads();
        reader.disable_retries();
        Ok(reader)
    }

    /// Connects through `proxies` from now on.
    pub fn set_proxies(&mut self, proxies: OutboundProxies) {
        self.client.set_proxies(proxies);
    }

    /// The token that is sent with requests.
    pub fn token(&self) -> Option<&str> {
        self.token.as_ref().map(|token| token.as_str())
    }

    pub(crate) fn set_token(&mut self, token: Zeroizing<String>) {
        self.token = Some(token);
    }

    pub(crate) fn has_token(&self) -> bool {
        self.token.is_some()
    }

    pub(crate) fn clear_token(&mut self) {
        self.token = None;
    }

    /// Stops requesting response wrapping, regardless of `-wrap-ttl`.
    pub fn disable_wrapping(&mut self) {
        self.headers.remove(WRAP_TTL_HEADER);
    }

    /// See [`HttpClient::forbid_remote_cleartext`].
    pub fn forbid_remote_cleartext(&mut self) {
        self.client.forbid_remote_cleartext();
    }

    /// Sends later requests to the root namespace, regardless of `-namespace`.
    pub(crate) fn clear_namespace(&mut self) {
        self.headers.remove(NAMESPACE_HEADER);
    }

    /// `path` as seen from the root namespace.
    pub(crate) fn full_path(&self, path: &str) -> String {
        let header = self
            .headers
            .get(NAMESPACE_HEADER)
            .map(HeaderValue::as_bytes);
        match String::from_utf8_lossy(header.unwrap_or_default()).trim_matches('/') {
            "" | "root" => path.to_owned(),
            namespace => format!("{namespace}/{path}"),
        }
    }

    /// Lets the node respond to reads from its own state, without a leader.
    pub(crate) fn allow_stale_reads(&mut self) {
        let stale = HeaderValue::from_static("stale");
        self.headers.insert("x-strongroom-consistency", stale);
    }

    /// Sends this header with later requests.
    pub(crate) fn set_header(&mut self, name: &'static str, value: HeaderValue) {
        self.headers.insert(name, value);
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.client.timeout()
    }

    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        self.client.set_timeout(timeout);
    }

    pub(crate) fn disable_retries(&mut self) {
        self.client.set_max_retries(0);
    }

    /// The server's base URL, without a trailing slash.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends a `GET` request; see [`CliClient::call`].
    pub fn get(&mut self, path: &str) -> Result<Option<Value>, CliRequestError> {
        self.call(Method::GET, path, None)
    }

    /// Sends a `GET` request that prepares the command's main request. It is sent even in preview
    /// mode, and its response is never wrapped.
    pub fn get_preflight(&mut self, path: &str) -> Result<Option<Value>, CliRequestError> {
        self.get_preflight_with_query(path, &[])
    }

    /// Like [`CliClient::get_preflight`], with query parameters.
    pub(crate) fn get_preflight_with_query(
        &mut self,
        path: &str,
        query: &[(String, String)],
    ) -> Result<Option<Value>, CliRequestError> {
        let preview_only = std::mem::take(&mut self.preview_only);
        let wrap_ttl = self.headers.remove(WRAP_TTL_HEADER);
        let response = self.call_with_query(Method::GET, path, query);
        self.preview_only = preview_only;
        self.headers
            .extend(wrap_ttl.map(|ttl| (WRAP_TTL_HEADER, ttl)));
        response
    }

    /// Sends a request and parses the JSON response. `path` is relative to `/v1/` and not yet
    /// percent-encoded. Returns `None` for a success without a body.
    pub fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, CliRequestError> {
        self.send_json(method, &encode_path(path), body)
    }

    /// Like [`CliClient::call`], with query parameters instead of a body.
    pub fn call_with_query(
        &mut self,
        method: Method,
        path: &str,
        query: &[(String, String)],
    ) -> Result<Option<Value>, CliRequestError> {
        self.send_json(method, &request_target(path, query), None)
    }

    fn send_json(
        &mut self,
        method: Method,
        target: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, CliRequestError> {
        let body = self.send_raw(method, target, body)?;
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(None);
        }
        serde_json::from_slice(&body)
            .map(Some)
            .map_err(|_| CliRequestError::NotJson {
                url: self.url(target),
            })
    }

    /// Sends a request to `target`, an encoded path with its query, and returns the body of a
    /// successful response.
    fn send_raw(
        &mut self,
        method: Method,
        target: &str,
        body: Option<&Value>,
    ) -> Result<Bytes, CliRequestError> {
        let url = self.url(target);
        let body = body.map(Value::to_string);
        if self.preview_only {
            let data = body.as_deref().map(preview::PreviewBody::Json);
            return Err(self.preview_request(&method, target, data));
        }

        let client_error = |source| no_response_error(&method, &url, source);
        let headers = self.begin_request(&method).map_err(client_error)?;
        let request_body = Bytes::from(body.unwrap_or_default());

        let request = Box::pin(self.client.send(&method, &url, &headers, &request_body));
        let response = self.runtime.block_on(request).map_err(client_error)?;
        self.executed_response_body(method, url, response)
    }

    /// Returns the body of a response that shows that its request was executed.
    fn executed_response_body(
        &self,
        method: Method,
        url: String,
        response: http::Response<Bytes>,
    ) -> Result<Bytes, CliRequestError> {
        let body = response.body().clone();
        let has_wrap_ttl = self.headers.contains_key(WRAP_TTL_HEADER);
        match held_request::parse_response(&method, has_wrap_ttl, &body) {
            Some(held) => Err(CliRequestError::Held(held)),
            None => check_status(method, url, response).map(|()| body),
        }
    }

    /// Sends a `GET` request and returns the response body without parsing it.
    pub fn get_raw(
        &mut self,
        path: &str,
        query: &[(String, String)],
    ) -> Result<Bytes, CliRequestError> {
        self.send_raw(Method::GET, &request_target(path, query), None)
    }

    /// Streams the response to a `GET` request into `sink`, until the server closes it or `stop` is
    /// cancelled.
    pub fn tail(
        &mut self,
        path: &str,
        query: &[(String, String)],
        sink: &mut dyn Write,
        stop: &CancellationToken,
    ) -> Result<(), CliRequestError> {
        let target = request_target(path, query);
        if self.preview_only {
            return Err(self.preview_request(&Method::GET, &target, None));
        }

        let url = self.url(&target);
        let client_error = |source| no_response_error(&Method::GET, &url, source);
        let headers = self.begin_request(&Method::GET).map_err(client_error)?;
        let request = Box::pin(self.client.tail(&url, &headers, sink));
        match self.runtime.block_on(stop.run_until_cancelled(request)) {
            Some(response) => {
                check_status(Method::GET, url.clone(), response.map_err(client_error)?)
            }
            None => Ok(()),
        }
    }

    fn url(&self, target: &str) -> String {
        format!("{}/v1/{target}", self.address)
    }

    /// Writes the response to a `GET` request into `sink`, without a size limit.
    pub(crate) fn download(
        &mut self,
        path: &str,
        sink: &mut dyn Write,
    ) -> Result<(), CliRequestError> {
        let url = self.url(&encode_path(path));
        let client_error = |source| no_response_error(&Method::GET, &url, source);
        let headers = self.begin_request(&Method::GET).map_err(client_error)?;
        let request = Box::pin(self.client.download(&url, &headers, sink));
        let response = self.runtime.block_on(request).map_err(client_error)?;
        check_status(Method::GET, url.clone(), response)
    }

    /// `POST`s a file to `target`, an encoded path with its query, and returns the response.
    pub fn upload(
        &mut self,
        target: &str,
        file: &Path,
    ) -> Result<http::Response<Bytes>, CliRequestError> {
        let url = self.url(target);
        if self.preview_only {
            return Err(self.preview_request(
                &Method::POST,
                target,
                Some(preview::PreviewBody::File(file)),
            ));
        }
        let client_error = |source| no_response_error(&Method::POST, &url, source);
        let headers = self.begin_request(&Method::POST).map_err(client_error)?;
        let request = Box::pin(self.client.upload(&url, &headers, file));
        let response = self.runtime.block_on(request).map_err(client_error)?;
        check_status(Method::POST, url.clone(), response.clone()).map(|()| response)
    }

    /// Like [`CliClient::upload`], for a stream that `open_body` starts on the runtime. Calls
    /// `on_progress` periodically and at the end.
    pub(crate) fn upload_stream(
        &mut self,
        target: &str,
        open_body: &(dyn Fn() -> Receiver<std::io::Result<Bytes>> + Sync),
        on_progress: &mut dyn FnMut(),
    ) -> Result<http::Response<Bytes>, CliRequestError> {
        let url = self.url(target);
        let client_error = |source| no_response_error(&Method::POST, &url, source);
        let headers = self.begin_request(&Method::POST).map_err(client_error)?;

        let mut request = Box::pin(self.client.upload_stream(&url, &headers, open_body));
        let response = self.runtime.block_on(async {
            loop {
                let outcome = tokio::time::timeout(PROGRESS_INTERVAL, &mut request).await;
                on_progress();
                if let Ok(response) = outcome {
                    break response;
                }
            }
        });

        let response = response.map_err(client_error)?;
        check_status(Method::POST, url.clone(), response.clone()).map(|()| response)
    }

    /// `POST`s `body` unchanged, without copying it, and returns the response body.
    pub fn post_bytes(&mut self, path: &str, body: &Bytes) -> Result<Bytes, CliRequestError> {
        let url = self.url(&encode_path(path));
        let client_error = |source| no_response_error(&Method::POST, &url, source);
        let headers = self.begin_request(&Method::POST).map_err(client_error)?;
        let request = Box::pin(self.client.send(&Method::POST, &url, &headers, body));
        let response = self.runtime.block_on(request).map_err(client_error)?;
        self.executed_response_body(Method::POST, url, response)
    }

    /// Waits until the rate limit allows another request, and returns its headers.
    fn begin_request(&self, method: &Method) -> Result<HeaderMap, HttpClientError> {
        if let Some(limiter) = &self.rate_limiter {
            limiter.wait();
        }

        let mut headers = self.headers.clone();
        headers.insert("x-vault-request", HeaderValue::from_static("true"));
        if *method == Method::PATCH {
            let merge = HeaderValue::from_static("application/merge-patch+json");
            headers.insert(CONTENT_TYPE, merge);
        }
        if let Some(token) = &self.token {
            let mut value =
                HeaderValue::from_str(token).map_err(|_| HttpClientError::InvalidToken)?;
            value.set_sensitive(true);
            headers.insert("x-vault-token", value);
        }
        Ok(headers)
    }
}

pub(super) fn new_runtime() -> Result<Runtime, CliError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::Remote(format!("the runtime could not be started: {error}")))
}

fn check_status(
    method: Method,
    url: String,
    response: http::Response<Bytes>,
) -> Result<(), CliRequestError> {
    // Every response passes here, so no command can lose these warnings.
    for warning in header_warning::decode(response.headers().get_all(header_warning::NAME)) {
        // A failure to write to standard error cannot be reported anywhere.
        let _ = writeln!(std::io::stderr(), "WARNING! {warning}");
    }
    let status = response.status();
    let body = response.into_body();
    if status.is_success() {
        return Ok(());
    }
    Err(CliRequestError::Status {
        errors: parse_errors(&body),
        method,
        url,
        status,
        body,
    })
}

fn no_response_error(method: &Method, url: &str, source: HttpClientError) -> CliRequestError {
    CliRequestError::Client {
        method: method.clone(),
        url: url.to_owned(),
        source,
    }
}

/// Builds the percent-encoded path and query of a request.
pub(crate) fn request_target(path: &str, query: &[(String, String)]) -> String {
    let escape = |text: &str| utf8_percent_encode(text, QUERY_ENCODE_SET).to_string();
    let query: Vec<String> = query
        .iter()
        .map(|(name, value)| format!("{}={}", escape(name), escape(value)))
        .collect();
    let separator = if query.is_empty() { "" } else { "?" };
    format!("{}{separator}{}", encode_path(path), query.join("&"))
}

fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, PATH_ENCODE_SET).to_string()
}

fn parse_errors(body: &[u8]) -> Option<Vec<String>> {
    let parsed: Value = serde_json::from_slice(body).ok()?;
    let errors = parsed.get("errors")?.as_array()?;
    let messages = errors.iter().map(|error| match error.as_str() {
        Some(text) => text.to_owned(),
        None => error.to_string(),
    });
    Some(messages.collect())
}
