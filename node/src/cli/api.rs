//! The server as the command line sees it: flags and environment in, JSON answers out.
//!
//! Precedence of every setting: flag, `STRONGROOM_…`, `VAULT_…`, `BAO_…`, default.

use std::{fmt::Write as _, io::Write, path::Path, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header::CONTENT_TYPE};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use zeroize::Zeroizing;

use super::{Failure, options::ServerOptions, token};
use crate::{
    client::{Client, ClientError, ClientSettings, Pem, TlsParameters},
    config::{Environment, parse_bool, parse_duration},
    errors::chain,
};

const DEFAULT_ADDRESS: &str = "https://127.0.0.1:8200";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_RETRIES: u32 = 2;

const NAMESPACE: HeaderName = HeaderName::from_static("x-vault-namespace");
const WRAP_TTL: HeaderName = HeaderName::from_static("x-vault-wrap-ttl");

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

/// A server to talk to.
pub(crate) struct Api {
    client: Client,
    runtime: tokio::runtime::Runtime,
    address: String,
    token: Option<Zeroizing<String>>,
    headers: HeaderMap,
    /// Do not send; say how one would with curl.
    pub(crate) only_show: bool,
}

/// Why a request has no useful answer.
#[derive(Debug)]
pub(crate) enum ApiError {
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
    /// Not sent: `-output-curl-string`.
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
            Self::NotJson { url } => write!(f, "the answer of {url} is not JSON"),
            Self::Shown(line) => f.write_str(line),
        }
    }
}

impl ApiError {
    /// The failure of a command: `what` goes before the text, as `Error reading x: …`.
    pub(crate) fn during(self, what: &str) -> Failure {
        match self {
            Self::Shown(line) => Failure::Shown(line),
            Self::Client { .. } | Self::Status { .. } | Self::NotJson { .. } => {
                let gap = if what.is_empty() { "" } else { ": " };
                Failure::Remote(format!("{what}{gap}{self}"))
            }
        }
    }

    /// The server's status, if it answered.
    pub(crate) fn status(&self) -> Option<StatusCode> {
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
    pub(crate) fn new(given: &ServerOptions, environment: &Environment) -> Result<Self, Failure> {
        let setting = |flag: &Option<String>, suffix: &str| {
            flag.clone()
                .or_else(|| environment.find(suffix).map(|(_, value)| value))
        };
        let address = setting(&given.address, "ADDR").unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
        let file = |flag, suffix| setting(flag, suffix).map(|path| Pem::File(path.into()));
        let client = match (
            file(&given.client_cert, "CLIENT_CERT"),
            file(&given.client_key, "CLIENT_KEY"),
        ) {
            (Some(cert), Some(key)) => Some((cert, key)),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => {
                return Err(Failure::Remote(
                    "both a client certificate and its key must be provided".to_owned(),
                ));
            }
        };
        let skip_verify = given.tls_skip_verify
            || environment
                .find("SKIP_VERIFY")
                .is_some_and(|(_, value)| parse_bool(&value) == Some(true));
        let tls = TlsParameters {
            ca: file(&given.ca_cert, "CACERT"),
            ca_dir: setting(&given.ca_path, "CAPATH").map(Into::into),
            client,
            server_name: setting(&given.tls_server_name, "TLS_SERVER_NAME"),
            skip_verify,
        };
        let settings = ClientSettings {
            tls,
            timeout: timeout(environment)?,
            max_retries: retries(environment)?,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| {
                Failure::Remote(format!("the runtime could not be started: {error}"))
            })?;
        let token = token::current(environment)
            .map_err(|error| Failure::Remote(format!("error getting the token: {error}")))?;
        Ok(Self {
            client: Client::new(settings),
            runtime,
            address: address.trim_end_matches('/').to_owned(),
            token,
            headers: headers(given, environment)?,
            only_show: given.output_curl_string,
        })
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
    pub(crate) fn without_wrapping(&mut self) {
        self.headers.remove(WRAP_TTL);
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
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// `GET`.
    pub(crate) fn get(&mut self, path: &str) -> Result<Option<Value>, ApiError> {
        self.call(Method::GET, path, None)
    }

    /// `GET`s what is needed to make the request that the command is about: sent even if that one is not, and not wrapped.
    pub(crate) fn prepare(&mut self, path: &str) -> Result<Option<Value>, ApiError> {
        let only_show = std::mem::take(&mut self.only_show);
        let wrapping = self.headers.remove(WRAP_TTL);
        let answer = self.get(path);
        self.only_show = only_show;
        self.headers.extend(wrapping.map(|ttl| (WRAP_TTL, ttl)));
        answer
    }

    /// `path` is below `/v1/` and not yet encoded. `None`: success without a body.
    pub(crate) fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, ApiError> {
        self.send(method, &encode(path), body)
    }

    /// With a query and no body.
    pub(crate) fn ask(
        &mut self,
        method: Method,
        path: &str,
        query: &[(String, String)],
    ) -> Result<Option<Value>, ApiError> {
        let escaped = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let query: Vec<String> = query
            .iter()
            .map(|(name, value)| format!("{}={}", escaped(name), escaped(value)))
            .collect();
        let mark = if query.is_empty() { "" } else { "?" };
        let target = format!("{}{mark}{}", encode(path), query.join("&"));
        self.send(method, &target, None)
    }

    fn send(
        &mut self,
        method: Method,
        target: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, ApiError> {
        let url = format!("{}/v1/{target}", self.address);
        let body = body.map(Value::to_string);
        if self.only_show {
            return Err(ApiError::Shown(self.curl(&method, &url, body.as_deref())));
        }
        let failed = |source| ApiError::Client {
            method: method.clone(),
            url: url.clone(),
            source,
        };
        let headers = self.request_headers(&method).map_err(failed)?;
        let bytes = Bytes::from(body.unwrap_or_default());
        let sending = Box::pin(self.client.send(&method, &url, &headers, &bytes));
        let response = self.runtime.block_on(sending).map_err(failed)?;
        let status = response.status();
        let body = response.into_body();
        if !status.is_success() {
            return Err(ApiError::Status {
                errors: errors_of(&body),
                method,
                url,
                status,
                body,
            });
        }
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(None);
        }
        serde_json::from_slice(&body)
            .map(Some)
            .map_err(|_| ApiError::NotJson { url })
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
    pub(crate) fn upload(
        &mut self,
        target: &str,
        file: &Path,
    ) -> Result<http::Response<Bytes>, ApiError> {
        let url = format!("{}/v1/{target}", self.address);
        if self.only_show {
            let shown = self.curl(&Method::POST, &url, None);
            let data = quoted(&format!("@{}", file.display()));
            return Err(ApiError::Shown(format!("{shown} --data-binary {data}")));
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

    /// What `-output-curl-string` prints; the token stays out of it.
    fn curl(&self, method: &Method, url: &str, body: Option<&str>) -> String {
        let mut line = "curl ".to_owned();
        if method != Method::GET {
            // Writing to a String cannot fail.
            let _ = write!(line, "-X {method} ");
        }
        line.push_str("-H \"X-Vault-Request: true\" ");
        if self.token.is_some() {
            line.push_str("-H \"X-Vault-Token: $(strongroom print token)\" ");
        }
        if *method == Method::PATCH {
            line.push_str("-H \"Content-Type: application/merge-patch+json\" ");
        }
        for (name, value) in &self.headers {
            let shown = value.to_str().unwrap_or_default();
            let _ = write!(line, "-H {} ", quoted(&format!("{name}: {shown}")));
        }
        if let Some(body) = body {
            let _ = write!(line, "-d {} ", quoted(body));
        }
        line.push_str(&quoted(url));
        line
    }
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

/// In single quotes for a shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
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

pub(super) fn timeout(environment: &Environment) -> Result<Duration, Failure> {
    let Some((name, value)) = environment.find("CLIENT_TIMEOUT") else {
        return Ok(DEFAULT_TIMEOUT);
    };
    parse_duration(&value)
        .filter(|timeout| !timeout.is_zero())
        .ok_or_else(|| Failure::Remote(format!("could not parse {name}: {value:?}")))
}

fn retries(environment: &Environment) -> Result<u32, Failure> {
    let Some((name, value)) = environment.find("MAX_RETRIES") else {
        return Ok(DEFAULT_RETRIES);
    };
    value
        .parse()
        .map_err(|_| Failure::Remote(format!("could not parse {name}: {value:?}")))
}

fn headers(given: &ServerOptions, environment: &Environment) -> Result<HeaderMap, Failure> {
    let mut headers = HeaderMap::new();
    let bad = |header: &str| {
        Failure::Local(format!(
            "Failed to parse header {header:?}: it must be key=value"
        ))
    };
    for header in &given.header {
        let (name, value) = header.split_once('=').ok_or_else(|| bad(header))?;
        if name.to_ascii_lowercase().starts_with("x-vault-") {
            return Err(Failure::Local(format!(
                "Header key cannot start by \"X-Vault-\": {name}"
            )));
        }
        headers.append(
            name.parse::<HeaderName>().map_err(|_| bad(header))?,
            HeaderValue::from_str(value).map_err(|_| bad(header))?,
        );
    }
    for (name, flag, suffix) in [
        (NAMESPACE, &given.namespace, "NAMESPACE"),
        (WRAP_TTL, &given.wrap_ttl, "WRAP_TTL"),
    ] {
        let variable = || environment.find(suffix).map(|(_, value)| value);
        if let Some(value) = flag.clone().or_else(variable) {
            let parsed = HeaderValue::from_str(&value).map_err(|_| bad(name.as_str()))?;
            headers.insert(name, parsed);
        }
    }
    Ok(headers)
}
