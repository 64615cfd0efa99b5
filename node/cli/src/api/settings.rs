//! Resolves the client's connection settings from flags and Vault's environment variables.
//!
//! Precedence of every setting: flag, `STRONGROOM_…`, `VAULT_…`, `BAO_…`, default.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue};
use strongroom_base::environment::{Environment, parse_bool};
use strongroom_client::{
    ClientTlsSettings, HttpClient, HttpClientSettings, OutboundProxies, PemSource, UNIX_SOCKET_URL,
};
use tokio::runtime::Runtime;
use zeroize::Zeroizing;

use super::{
    NAMESPACE_HEADER, RequestPreview, WRAP_TTL_HEADER, rate_limit::RequestRateLimiter, srv,
};
use crate::{CliError, connection::ServerOptions, flag_values::parse_duration};

const DEFAULT_ADDRESS: &str = "https://127.0.0.1:8200";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_RETRIES: u32 = 2;

pub(super) struct CliClientSettings {
    pub(super) client: HttpClient,
    /// The base URL, without a trailing slash.
    pub(super) address: String,
    pub(super) headers: HeaderMap,
    pub(super) rate_limiter: Option<RequestRateLimiter>,
    pub(super) preview: RequestPreview,
}

impl CliClientSettings {
    pub(super) fn resolve(
        options: &ServerOptions,
        environment: &Environment,
        runtime: &Runtime,
    ) -> Result<Self, CliError> {
        let address = flag_or_variable(options.agent_address.as_ref(), environment, "AGENT_ADDR")
            .filter(|address| !address.is_empty())
            .or_else(|| flag_or_variable(options.address.as_ref(), environment, "ADDR"));
        let address = address.as_deref().unwrap_or(DEFAULT_ADDRESS).trim();
        let socket = address.strip_prefix("unix://").map(PathBuf::from);
        let mut address = socket
            .as_ref()
            .map_or(address, |_| UNIX_SOCKET_URL)
            .to_owned();

        let tls = tls_settings(options, environment)?;
        let preview = if options.output_policy {
            RequestPreview::Policy
        } else {
            RequestPreview::curl(&tls, socket.as_deref())
        };

        let retries = parse_variable(environment, "MAX_RETRIES", |text| text.parse().ok())?;
        let timeout = client_timeout(environment)?;
        let mut client = HttpClient::new(HttpClientSettings {
            tls,
            timeout,
            max_retries: retries.unwrap_or(DEFAULT_RETRIES),
        });
        client.set_proxies(OutboundProxies::from_variables(|name| {
            environment.get(name)
        }));
        if let Some(path) = socket {
            client.set_socket(path);
        } else if bool_variable(environment, "SRV_LOOKUP")?
            && let Some(target) = runtime.block_on(srv::discover(&address, timeout))
        {
            client.set_host_header(target.url.origin(), target.host_header);
            address = target.url.into();
        }
        if options.disable_redirects || bool_variable(environment, "DISABLE_REDIRECTS")? {
            client.disable_redirects();
        }

        Ok(Self {
            client,
            address: address.trim_end_matches('/').to_owned(),
            headers: default_headers(options, environment)?,
            rate_limiter: parse_variable(environment, "RATE_LIMIT", RequestRateLimiter::parse)?,
            preview,
        })
    }
}

/// Reads `VAULT_CLIENT_TIMEOUT`. As in Vault, 0 selects the default.
pub(crate) fn client_timeout(environment: &Environment) -> Result<Duration, CliError> {
    let timeout = parse_variable(environment, "CLIENT_TIMEOUT", |text| {
        parse_duration(text).ok()
    })?;
    Ok(timeout
        .filter(|timeout| !timeout.is_zero())
        .unwrap_or(DEFAULT_TIMEOUT))
}

/// Reads a boolean environment variable; `false` if it is not set.
pub(crate) fn bool_variable(environment: &Environment, suffix: &str) -> Result<bool, CliError> {
    parse_variable(environment, suffix, parse_bool).map(Option::unwrap_or_default)
}

fn flag_or_variable(
    flag: Option<&String>,
    environment: &Environment,
    suffix: &str,
) -> Option<String> {
    flag.cloned()
        .or_else(|| environment.find_prefixed(suffix).map(|(_, value)| value))
}

fn parse_variable<T>(
    environment: &Environment,
    suffix: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, CliError> {
    let parsed = environment.find_prefixed(suffix).map(|(name, value)| {
        parse(value.trim())
            .ok_or_else(|| CliError::Remote(format!("could not parse {name}: {value:?}")))
    });
    parsed.transpose()
}

fn tls_settings(
    options: &ServerOptions,
    environment: &Environment,
) -> Result<ClientTlsSettings, CliError> {
    let file = |flag: &Option<String>, suffix| {
        let path =
            flag_or_variable(flag.as_ref(), environment, suffix).filter(|path| !path.is_empty());
        path.map(|path| PemSource::File(path.into()))
    };
    let client_identity = match (
        file(&options.client_cert, "CLIENT_CERT"),
        file(&options.client_key, "CLIENT_KEY"),
    ) {
        (Some(cert), Some(key)) => Some((cert, key)),
        (None, None) => None,
        (Some(_), None) | (None, Some(_)) => {
            return Err(CliError::Remote(
                "both a client certificate and its key must be provided".to_owned(),
            ));
        }
    };

    let inline_ca = environment
        .find_prefixed("CACERT_BYTES")
        .map(|(_, text)| PemSource::Inline(Arc::new(Zeroizing::new(text.into_bytes()))));
    let server_name = flag_or_variable(
        options.tls_server_name.as_ref(),
        environment,
        "TLS_SERVER_NAME",
    );

    Ok(ClientTlsSettings {
        ca: file(&options.ca_cert, "CACERT").or(inline_ca),
        ca_dir: flag_or_variable(options.ca_path.as_ref(), environment, "CAPATH").map(Into::into),
        client_identity,
        server_name: server_name.filter(|name| !name.is_empty()),
        // A value that is not a boolean leaves verification on.
        skip_verify: !options.must_verify
            && (options.tls_skip_verify
                || bool_variable(environment, "SKIP_VERIFY").unwrap_or(false)),
    })
}

fn default_headers(
    options: &ServerOptions,
    environment: &Environment,
) -> Result<HeaderMap, CliError> {
    let mut headers = HeaderMap::new();
    for (name, value) in custom_headers(options, environment)? {
        if name.to_ascii_lowercase().starts_with("x-vault-") {
            return Err(CliError::Local(format!(
                "Header key cannot start by \"X-Vault-\": {name}"
            )));
        }
        append_header(&mut headers, &name, &value)?;
    }

    for (name, flag, suffix) in [
        (NAMESPACE_HEADER, &options.namespace, "NAMESPACE"),
        (WRAP_TTL_HEADER, &options.wrap_ttl, "WRAP_TTL"),
    ] {
        if let Some(value) = flag_or_variable(flag.as_ref(), environment, suffix) {
            append_header(&mut headers, name.as_str(), &value)?;
        }
    }

    if options.mfa.is_empty()
        && let Some((_, credentials)) = environment.find_prefixed("MFA")
    {
        append_header(&mut headers, "x-vault-mfa", &credentials)?;
    }
    for credentials in &options.mfa {
        append_header(&mut headers, "x-vault-mfa", credentials)?;
    }

    if options.policy_override {
        append_header(&mut headers, "x-vault-policy-override", "true")?;
    }
    Ok(headers)
}

/// Collects the headers of `VAULT_HEADERS` and `-header`. The flag overrides a header of the same
/// name in the variable.
fn custom_headers(
    options: &ServerOptions,
    environment: &Environment,
) -> Result<Vec<(String, String)>, CliError> {
    let mut from_variable = BTreeMap::<String, String>::new();
    if let Some((name, text)) = environment.find_prefixed("HEADERS") {
        // The error omits the value, which often contains credentials for a gateway.
        from_variable = serde_json::from_str(&text).map_err(|_| {
            CliError::Remote(format!(
                "could not parse {name}: it must be a JSON object of strings"
            ))
        })?;
    }

    let mut headers = Vec::new();
    for header in &options.header {
        let (name, value) = header.split_once('=').ok_or_else(|| {
            CliError::Local(format!(
                "Failed to parse header {header:?}: it must be key=value"
            ))
        })?;
        from_variable.retain(|other, _| !other.eq_ignore_ascii_case(name));
        headers.push((name.to_owned(), value.to_owned()));
    }
    headers.extend(from_variable);
    Ok(headers)
}

fn append_header(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), CliError> {
    let invalid = || {
        CliError::Local(format!(
            "Failed to parse header {name:?}: its name or value has an invalid character"
        ))
    };
    let name = name.parse::<HeaderName>().map_err(|_| invalid())?;
    let value = HeaderValue::from_str(value).map_err(|_| invalid())?;
    headers
        .try_append(name, value)
        .map(drop)
        .map_err(|_| invalid())
}
