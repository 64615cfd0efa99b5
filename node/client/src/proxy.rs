//! Chooses the proxy for a URL from environment variables, as Vault's client does.
//!
//! `VAULT_PROXY_ADDR` (formerly `VAULT_HTTP_PROXY`) applies to every request. Otherwise the URL's
//! scheme selects `HTTPS_PROXY` or `HTTP_PROXY`, except for loopback addresses and hosts in
//! `NO_PROXY`.
//!
//! Source: the documentation of Go's `httpproxy` package. reqwest's own matcher supports neither
//! ports nor `*.example.com`.

use std::net::IpAddr;

use ipnet::IpNet;
use strongroom_kit::remote::is_loopback;
use url::Url;

use super::HttpClientError;

/// An environment variable that is set.
#[derive(Clone)]
struct ProxyVariable {
    name: String,
    value: String,
}

/// The proxy settings. The default uses no proxy. It does not implement `Debug`, because a value
/// may contain a password.
#[derive(Clone, Default)]
pub struct OutboundProxies {
    all_requests: Option<ProxyVariable>,
    https: Option<ProxyVariable>,
    http: Option<ProxyVariable>,
    no_proxy: String,
}

impl OutboundProxies {
    /// The settings for the server's own requests, which honor only `VAULT_PROXY_ADDR` and its
    /// aliases. Operators set `HTTPS_PROXY` on a server to reach identity providers, and a node
    /// that sent its transit seal's requests to that proxy would stay sealed.
    pub fn from_process_env() -> Self {
        let all_requests = Self::from_variables(|name| std::env::var(name).ok()).all_requests;
        Self {
            all_requests,
            ..Self::default()
        }
    }

    /// Reads all proxy variables through `lookup`.
    pub fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Self {
        let first_set = |names: &[&str]| {
            names.iter().find_map(|name| {
                let value = lookup(name).filter(|value| !value.is_empty())?;
                Some(ProxyVariable {
                    name: (*name).to_owned(),
                    value,
                })
            })
        };
        Self {
            all_requests: first_set(&[
                "STRONGROOM_PROXY_ADDR",
                "VAULT_PROXY_ADDR",
                "BAO_PROXY_ADDR",
                "STRONGROOM_HTTP_PROXY",
                "VAULT_HTTP_PROXY",
                "BAO_HTTP_PROXY",
            ]),
            https: first_set(&["HTTPS_PROXY", "https_proxy"]),
            http: first_set(&["HTTP_PROXY", "http_proxy"]),
            no_proxy: first_set(&["NO_PROXY", "no_proxy"])
                .map(|variable| variable.value)
                .unwrap_or_default(),
        }
    }

    /// Drops `VAULT_PROXY_ADDR`, for requests to a server other than the one at `VAULT_ADDR`.
    pub fn without_vault_proxy(self) -> Self {
        Self {
            all_requests: None,
            ..self
        }
    }

    /// The proxy for `url`, or `None` to connect directly.
    pub(super) fn for_url(&self, url: &Url) -> Result<Option<Url>, HttpClientError> {
        let mut no_proxy_entries = self.no_proxy.split(',');
        let variable = if self.all_requests.is_some() {
            &self.all_requests
        } else if is_loopback(url)
            || no_proxy_entries.any(|entry| no_proxy_matches(entry.trim(), url))
        {
            &None
        } else if url.scheme() == "https" {
            &self.https
        } else {
            &self.http
        };
        variable.as_ref().map(parse_proxy_url).transpose()
    }
}

fn parse_proxy_url(ProxyVariable { name, value }: &ProxyVariable) -> Result<Url, HttpClientError> {
    let value = value.trim();
    let text = match value.split_once("://") {
        None => format!("http://{value}"),
        // In Go, the proxy resolves the host name with both `socks5` and `socks5h`.
        Some(("socks5", rest)) => format!("socks5h://{rest}"),
        Some(_) => value.to_owned(),
    };
    let url = Url::parse(&text).ok();
    url.filter(|url| url.has_host() && matches!(url.scheme(), "http" | "https" | "socks5h"))
        .ok_or_else(|| HttpClientError::InvalidProxy(name.clone()))
}

/// Whether an entry of `NO_PROXY` covers `url`.
fn no_proxy_matches(entry: &str, url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let parse_ip = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    if entry == "*" {
        return true;
    }
    if let Ok(network) = entry.parse::<IpNet>() {
        return parse_ip(host).is_some_and(|host| network.contains(&host));
    }

    let name = match entry.rsplit_once(':') {
        // The colons of a bare IPv6 address do not introduce a port.
        Some(_) if parse_ip(entry).is_some() => entry,
        Some((name, port)) if port.parse().ok() == url.port_or_known_default() => name,
        Some(_) => return false,
        None => entry,
    };
    if parse_ip(name).is_some() || parse_ip(host).is_some() {
        return parse_ip(name) == parse_ip(host);
    }

    let name = name.to_ascii_lowercase();
    match name.strip_prefix("*.").or_else(|| name.strip_prefix('.')) {
        Some(domain) => host.ends_with(&format!(".{domain}")),
        None => !name.is_empty() && (host == name || host.ends_with(&format!(".{name}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(variables: &[(&str, &str)], url: &str) -> Result<Option<String>, String> {
        let proxies = OutboundProxies::from_variables(|name| {
            let found = variables.iter().find(|(other, _)| *other == name);
            found.map(|(_, value)| (*value).to_owned())
        });
        let proxy = proxies.for_url(&url.parse().unwrap());
        proxy
            .map(|proxy| proxy.map(String::from))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn variables_have_vaults_precedence() {
        let standard = [("HTTPS_PROXY", "s:1"), ("http_proxy", "socks5://p:2")];
        let always = [
            ("VAULT_HTTP_PROXY", "http://old"),
            ("VAULT_PROXY_ADDR", "https://new"),
            ("NO_PROXY", "*"),
        ];
        for (variables, url, want) in [
            (&standard[..], "https://a.test", Some("http://s:1/")),
            (&standard[..], "http://a.test", Some("socks5h://p:2")),
            (&standard[..1], "http://a.test", None),
            (&standard[..], "https://localhost:8200", None),
            (&standard[..], "https://[::1]:8200", None),
            (&always[..], "http://127.0.0.1", Some("https://new/")),
            (&always[..1], "https://a.test", Some("http://old/")),
        ] {
            assert_eq!(chosen(variables, url).unwrap().as_deref(), want, "{url}");
        }
        let error = chosen(&[("HTTPS_PROXY", "ftp://u:secret@p")], "https://a.test").unwrap_err();
        assert!(error.starts_with("HTTPS_PROXY is not") && !error.contains("secret"));
    }

    #[test]
    fn no_proxy_is_read_as_in_go() {
        for (entry, url, want) in [
            ("*", "https://10.0.0.1", true),
            ("", "https://a.test", false),
            ("A.test", "https://a.test", true),
            ("a.test", "https://b.a.test", true),
            ("a.test", "https://ba.test", false),
            (".a.test", "https://a.test", false),
            ("*.a.test", "https://b.a.test", true),
            ("a.test:8200", "https://a.test:8200", true),
            ("a.test:8200", "https://a.test", false),
            ("10.0.0.0/8", "https://10.1.2.3:8200", true),
            ("10.0.0.1:8200", "https://10.0.0.1:8200", true),
            ("0.1", "https://10.0.0.1", false),
            ("fd00::1", "https://[fd00::1]:8200", true),
            ("[fd00::1]:8200", "https://[fd00::1]:8200", true),
        ] {
            assert_eq!(
                no_proxy_matches(entry, &url.parse().unwrap()),
                want,
                "{entry} {url}"
            );
        }
    }
}
