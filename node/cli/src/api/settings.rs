//! How to reach the server, from flags and Vault's environment variables.
//!
//! Precedence of every setting: flag, `STRONGROOM_…`, `VAULT_…`, `BAO_…`, default.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue};
use strongroom_base::environment::{Environment, parse_bool};
use strongroom_client::{Client, ClientSettings, Pem, Proxies, SOCKET_ADDRESS, TlsParameters};
use zeroize::Zeroizing;

use super::{NAMESPACE, Preview, WRAP_TTL};
use crate::{Failure, connection::ServerOptions, flag_values::parsed_duration};

const DEFAULT_ADDRESS: &str = "https://127.0.0.1:8200";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_RETRIES: u32 = 2;

pub(super) struct Settings {
    pub(super) client: Client,
    /// What URLs start with.
    pub(super) address: String,
    pub(super) headers: HeaderMap,
    /// Least time between two requests.
    pub(super) spacing: Duration,
    pub(super) preview: Preview,
}

impl Settings {
    pub(super) fn read(given: &ServerOptions, environment: &Environment) -> Result<Self, Failure> {
        let address = setting(given.agent_address.as_ref(), environment, "AGENT_ADDR")
            .filter(|address| !address.is_empty())
            .or_else(|| setting(given.address.as_ref(), environment, "ADDR"));
        let address = address.as_deref().unwrap_or(DEFAULT_ADDRESS).trim();
        let socket = address.strip_prefix("unix://").map(PathBuf::from);
        let address = socket.as_ref().map_or(address, |_| SOCKET_ADDRESS);
        let tls = tls(given, environment)?;
        let preview = if given.output_policy {
            Preview::Policy
        } else {
            Preview::curl(&tls, socket.as_deref())
        };
        let retries = variable(environment, "MAX_RETRIES", |text| text.parse().ok())?;
        let mut client = Client::new(ClientSettings {
            tls,
            timeout: timeout(environment)?,
            max_retries: retries.unwrap_or(DEFAULT_RETRIES),
        });
        client.set_proxies(Proxies::from_variables(|name| environment.get(name)));
        if let Some(path) = socket {
            client.set_socket(path);
        }
        if given.disable_redirects || switch(environment, "DISABLE_REDIRECTS")? {
            client.disable_redirects();
        }
        Ok(Self {
            client,
            address: address.trim_end_matches('/').to_owned(),
            headers: headers(given, environment)?,
            spacing: variable(environment, "RATE_LIMIT", spacing)?.unwrap_or_default(),
            preview,
        })
    }
}

/// `VAULT_CLIENT_TIMEOUT`; as in Vault, 0 is the default.
pub(crate) fn timeout(environment: &Environment) -> Result<Duration, Failure> {
    let timeout = variable(environment, "CLIENT_TIMEOUT", |text| {
        parsed_duration(text).ok()
    })?;
    Ok(timeout
        .filter(|timeout| !timeout.is_zero())
        .unwrap_or(DEFAULT_TIMEOUT))
}

/// A boolean variable.
pub(crate) fn switch(environment: &Environment, suffix: &str) -> Result<bool, Failure> {
    variable(environment, suffix, parse_bool).map(Option::unwrap_or_default)
}

fn setting(flag: Option<&String>, environment: &Environment, suffix: &str) -> Option<String> {
    flag.cloned()
        .or_else(|| environment.find(suffix).map(|(_, value)| value))
}

fn variable<T>(
    environment: &Environment,
    suffix: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Failure> {
    let parsed = environment.find(suffix).map(|(name, value)| {
        parse(value.trim())
            .ok_or_else(|| Failure::Remote(format!("could not parse {name}: {value:?}")))
    });
    parsed.transpose()
}

/// From `RATE[:BURST]`, in requests per second. Requests are spaced evenly, which keeps within any burst.
fn spacing(text: &str) -> Option<Duration> {
    let rate = text.split_once(':').map_or(text, |(rate, _burst)| rate);
    Duration::try_from_secs_f64(rate.parse::<f64>().ok()?.recip()).ok()
}

fn tls(given: &ServerOptions, environment: &Environment) -> Result<TlsParameters, Failure> {
    let file = |flag: &Option<String>, suffix| {
        let path = setting(flag.as_ref(), environment, suffix).filter(|path| !path.is_empty());
        path.map(|path| Pem::File(path.into()))
    };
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
    let inline = environment.find("CACERT_BYTES");
    let inline = inline.map(|(_, text)| Pem::Inline(Arc::new(Zeroizing::new(text.into_bytes()))));
    let server_name = setting(
        given.tls_server_name.as_ref(),
        environment,
        "TLS_SERVER_NAME",
    );
    Ok(TlsParameters {
        ca: file(&given.ca_cert, "CACERT").or(inline),
        ca_dir: setting(given.ca_path.as_ref(), environment, "CAPATH").map(Into::into),
        client,
        server_name: server_name.filter(|name| !name.is_empty()),
        // A value that is no boolean leaves verification on.
        skip_verify: !given.must_verify
            && (given.tls_skip_verify || switch(environment, "SKIP_VERIFY").unwrap_or(false)),
    })
}

fn headers(given: &ServerOptions, environment: &Environment) -> Result<HeaderMap, Failure> {
    let mut headers = HeaderMap::new();
    for (name, value) in custom_headers(given, environment)? {
        if name.to_ascii_lowercase().starts_with("x-vault-") {
            return Err(Failure::Local(format!(
                "Header key cannot start by \"X-Vault-\": {name}"
            )));
        }
        append(&mut headers, &name, &value)?;
    }
    for (name, flag, suffix) in [
        (NAMESPACE, &given.namespace, "NAMESPACE"),
        (WRAP_TTL, &given.wrap_ttl, "WRAP_TTL"),
    ] {
        if let Some(value) = setting(flag.as_ref(), environment, suffix) {
            append(&mut headers, name.as_str(), &value)?;
        }
    }
    let from_variable = environment.find("MFA").filter(|_| given.mfa.is_empty());
    let from_variable = from_variable.map(|(_, credentials)| credentials);
    for credentials in given.mfa.iter().chain(&from_variable) {
        append(&mut headers, "x-vault-mfa", credentials)?;
    }
    if given.policy_override {
        append(&mut headers, "x-vault-policy-override", "true")?;
    }
    Ok(headers)
}

/// Those of `VAULT_HEADERS` and of `-header`, which replaces one of the same name.
fn custom_headers(
    given: &ServerOptions,
    environment: &Environment,
) -> Result<Vec<(String, String)>, Failure> {
    let mut from_variable = BTreeMap::<String, String>::new();
    if let Some((name, text)) = environment.find("HEADERS") {
        // Without the value: it often has credentials for a gateway.
        from_variable = serde_json::from_str(&text).map_err(|_| {
            Failure::Remote(format!(
                "could not parse {name}: it must be a JSON object of strings"
            ))
        })?;
    }
    let mut headers = Vec::new();
    for header in &given.header {
        let (name, value) = header.split_once('=').ok_or_else(|| {
            Failure::Local(format!(
                "Failed to parse header {header:?}: it must be key=value"
            ))
        })?;
        from_variable.retain(|other, _| !other.eq_ignore_ascii_case(name));
        headers.push((name.to_owned(), value.to_owned()));
    }
    headers.extend(from_variable);
    Ok(headers)
}

fn append(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), Failure> {
    let invalid = || {
        Failure::Local(format!(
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
