//! The builder from which every `reqwest` client is created, with safe defaults. `clippy.toml`
//! forbids the other ways to create one.

use reqwest::{Client, ClientBuilder, redirect, retry};
use rustls::ClientConfig;

/// Whether a client uses `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. A builder cannot enable them
/// again, so the caller must choose at the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnvironmentProxies {
    /// Connects directly, unless the caller adds a proxy.
    Ignore,
    /// Uses the proxies of the environment.
    Use,
}

/// Returns a builder that uses `tls`, follows no redirects and never retries. Callers opt in to
/// anything more.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that creates a builder"
)]
pub fn builder(tls: ClientConfig, proxies: EnvironmentProxies) -> ClientBuilder {
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(redirect::Policy::none())
        .retry(retry::never());
    match proxies {
        EnvironmentProxies::Ignore => builder.no_proxy(),
        EnvironmentProxies::Use => builder,
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead as _, BufReader, Write as _},
        net::TcpListener,
        sync::Arc,
    };

    use super::*;

    #[tokio::test]
    async fn a_redirect_is_not_followed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream)
                .lines()
                .find(|line| line.as_ref().unwrap().is_empty());
            let response = b"HTTP/1.1 307 Moved\r\nlocation: /next\r\ncontent-length: 0\r\n\r\n";
            stream.write_all(response).unwrap();
        });

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        let client = builder(tls, EnvironmentProxies::Ignore).build().unwrap();
        assert_eq!(client.get(url).send().await.unwrap().status(), 307);
    }
}
