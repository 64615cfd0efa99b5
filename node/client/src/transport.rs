//! Sends one request over one connection with reqwest: directly, through a proxy, or to a Unix
//! socket.
//!
//! Invariant: reqwest never retries or follows a redirect, and reuses a connection only for bulk
//! reads. A write on a connection that the server has already closed would have an unknown outcome.

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, header::HOST};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use reqwest::{
    Body, Proxy,
    dns::{Addrs, Name, Resolve, Resolving},
};
use strongroom_kit::{
    http_client::{self, EnvironmentProxies},
    remote::is_loopback,
};
use url::{Origin, Url};

use super::{ClientTlsSettings, HttpClientError, OutboundProxies};
use crate::limits::{MAX_BODY_BYTES, MAX_BULK_BODY_BYTES};

/// The placeholder URL of the Unix socket, as in Vault.
pub const UNIX_SOCKET_URL: &str = "http://localhost";
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// How a URL is reached.
#[derive(Clone, PartialEq)]
enum ConnectionRoute {
    Direct,
    /// Connects to this host instead of the URL's. reqwest takes the SNI name from the URL, so the
    /// URL carries the TLS server name.
    SniOverride(String),
    Proxy(Url),
    UnixSocket(PathBuf),
}

/// A reqwest client and the parameters that it was built for.
#[derive(Clone)]
struct CachedClient {
    route: ConnectionRoute,
    has_tls: bool,
    client: reqwest::Client,
}

#[derive(Clone)]
pub(super) struct HttpTransport {
    pub(super) proxies: OutboundProxies,
    pub(super) socket: Option<PathBuf>,
    /// Replaces the `Host` header of requests to one origin.
    pub(super) host_header: Option<(Origin, HeaderValue)>,
    pub(super) allows_remote_cleartext: bool,
    is_bulk_reader: bool,
    tls: ClientTlsSettings,
    connect_timeout: Duration,
    /// The client that the last request used.
    cached_client: Option<CachedClient>,
}

impl HttpTransport {
    pub(super) fn new(tls: ClientTlsSettings, timeout: Duration) -> Self {
        Self {
            proxies: OutboundProxies::default(),
            socket: None,
            host_header: None,
            allows_remote_cleartext: true,
            is_bulk_reader: false,
            tls,
            // Expires before the request's deadline, so that an unsent request is not reported as
            // having an unknown outcome.
            connect_timeout: MAX_CONNECT_TIMEOUT.min(timeout - timeout / 10),
            cached_client: None,
        }
    }

    pub(super) fn enable_bulk_reads(&mut self) {
        self.is_bulk_reader = true;
        // A copy of another transport would share its connections, which that one's runtime drives.
        self.cached_client = None;
    }

    /// Reads the whole body, up to the size limit.
    pub(super) async fn collect_body(
        &self,
        response: reqwest::Response,
    ) -> Result<Response<Bytes>, HttpClientError> {
        let limit = if self.is_bulk_reader {
            MAX_BULK_BODY_BYTES
        } else {
            MAX_BODY_BYTES
        };
        let (parts, body) = Response::<Body>::from(response).into_parts();
        match Limited::new(body, limit).collect().await {
            Ok(body) => Ok(Response::from_parts(parts, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => {
                Err(HttpClientError::ResponseTooLarge(limit))
            }
            Err(error) => Err(HttpClientError::Interrupted(error)),
        }
    }

    /// Sends a request, and returns when the response headers have arrived.
    pub(super) async fn send(
        &mut self,
        method: &Method,
        url: &Url,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<reqwest::Response, HttpClientError> {
        let (route, target) = self.route(url)?;
        if !self.allows_remote_cleartext && is_remote_cleartext(&route, url) {
            let destination = describe_destination(&route, url);
            return Err(HttpClientError::RemoteCleartext(destination));
        }

        let mut headers = headers.clone();
        headers.insert(HOST, self.host_header_for(url)?);
        let client = self.client_for_route(&route, url)?;
        let request = client.request(method.clone(), target);
        Box::pin(request.headers(headers).body(body).send())
            .await
            .map_err(|error| {
                HttpClientError::from_reqwest(&error, describe_destination(&route, url))
            })
    }

    fn host_header_for(&self, url: &Url) -> Result<HeaderValue, HttpClientError> {
        if let Some((origin, host)) = &self.host_header
            && *origin == url.origin()
        {
            return Ok(host.clone());
        }
        HeaderValue::from_str(&url[url::Position::BeforeHost..url::Position::AfterPort])
            .map_err(|_| HttpClientError::InvalidAddress(url.to_string()))
    }

    /// Returns the route to `url`, and the URL to pass to reqwest.
    fn route(&self, url: &Url) -> Result<(ConnectionRoute, Url), HttpClientError> {
        if let Some(path) = &self.socket
            && url.origin().ascii_serialization() == UNIX_SOCKET_URL
        {
            return Ok((ConnectionRoute::UnixSocket(path.clone()), url.clone()));
        }
        if let Some(proxy) = self.proxies.for_url(url)? {
            return Ok((ConnectionRoute::Proxy(proxy), url.clone()));
        }
        let mut sni_url = url.clone();
        if let (Some(name), Some(host)) = (&self.tls.server_name, url.host_str())
            && url.scheme() == "https"
            && !name.contains(['*', ':'])
            && sni_url.set_host(Some(name)).is_ok()
            && sni_url.domain().is_some()
        {
            let host = host.trim_matches(['[', ']']).to_owned();
            return Ok((ConnectionRoute::SniOverride(host), sni_url));
        }
        Ok((ConnectionRoute::Direct, url.clone()))
    }

    fn client_for_route(
        &mut self,
        route: &ConnectionRoute,
        url: &Url,
    ) -> Result<reqwest::Client, HttpClientError> {
        let has_tls = url.scheme() == "https"
            || matches!(route, ConnectionRoute::Proxy(proxy) if proxy.scheme() == "https");
        if let Some(cached) = &self.cached_client
            && cached.route == *route
            && cached.has_tls == has_tls
        {
            return Ok(cached.client.clone());
        }

        let tls = if has_tls {
            self.tls.client_config()?
        } else {
            ClientTlsSettings::placeholder_config()?
        };
        let to_client_error =
            |error| HttpClientError::from_reqwest(&error, describe_destination(route, url));
        let builder = http_client::builder(tls, EnvironmentProxies::Ignore)
            .pool_max_idle_per_host(usize::from(self.is_bulk_reader))
            // A server may stop reading an upload for a long time while it writes to its disk.
            .tcp_user_timeout(None)
            .connect_timeout(self.connect_timeout);
        let builder = match route {
            ConnectionRoute::Direct => builder,
            ConnectionRoute::SniOverride(host) => {
                builder.dns_resolver(FixedHostResolver(host.clone()))
            }
            ConnectionRoute::Proxy(proxy) => {
                builder.proxy(Proxy::all(proxy.clone()).map_err(to_client_error)?)
            }
            ConnectionRoute::UnixSocket(path) => builder.unix_socket(path.clone()),
        };

        let client = builder.build().map_err(to_client_error)?;
        self.cached_client = Some(CachedClient {
            route: route.clone(),
            has_tls,
            client: client.clone(),
        });
        Ok(client)
    }
}

/// Describes the destination for error messages, omitting any password.
fn describe_destination(route: &ConnectionRoute, url: &Url) -> String {
    let host = |url: &Url| url[url::Position::BeforeHost..url::Position::AfterPort].to_owned();
    match route {
        ConnectionRoute::Direct | ConnectionRoute::SniOverride(_) => host(url),
        ConnectionRoute::Proxy(proxy) => format!("{} through the proxy {}", host(url), host(proxy)),
        ConnectionRoute::UnixSocket(path) => path.display().to_string(),
    }
}

/// Whether a request could cross a network without TLS. A proxy can forward it anywhere, even if
/// the proxy itself is on this machine.
fn is_remote_cleartext(route: &ConnectionRoute, url: &Url) -> bool {
    url.scheme() != "https" && (matches!(route, ConnectionRoute::Proxy(_)) || !is_loopback(url))
}

/// Resolves every name to the addresses of one host.
struct FixedHostResolver(String);

impl Resolve for FixedHostResolver {
    fn resolve(&self, _: Name) -> Resolving {
        let host = self.0.clone();
        Box::pin(async move {
            // reqwest replaces port 0 with the URL's port.
            let addresses: Addrs = Box::new(tokio::net::lookup_host((host, 0)).await?);
            Ok(addresses)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_header_applies_only_to_its_origin() {
        let target: Url = "https://a.test:8200/v1/x".parse().unwrap();
        let leader: Url = "https://b.test:8200/v1/x".parse().unwrap();
        let mut transport = HttpTransport::new(ClientTlsSettings::default(), MAX_CONNECT_TIMEOUT);
        transport.host_header = Some((target.origin(), HeaderValue::from_static("vault.test")));

        assert_eq!(transport.host_header_for(&target).unwrap(), "vault.test");
        assert_eq!(transport.host_header_for(&leader).unwrap(), "b.test:8200");
    }

    #[test]
    fn plain_http_is_remote_unless_it_goes_directly_to_this_machine() {
        let direct = ConnectionRoute::Direct;
        let proxy = ConnectionRoute::Proxy("http://127.0.0.1:3128".parse().unwrap());
        let socket = ConnectionRoute::UnixSocket(PathBuf::from("socket"));
        for (route, url, expected) in [
            (&direct, "http://127.0.0.1:8200", false),
            (&direct, "https://server.invalid", false),
            (&direct, "http://server.invalid", true),
            (&proxy, "http://127.0.0.1:8200", true),
            (&proxy, "https://server.invalid", false),
            (&socket, UNIX_SOCKET_URL, false),
        ] {
            let is_remote = is_remote_cleartext(route, &url.parse().unwrap());
            assert_eq!(is_remote, expected, "{url}");
        }
    }
}
