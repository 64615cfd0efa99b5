//! One request over one connection, by reqwest: directly, through a proxy, or to a Unix socket.
//!
//! Invariant: reqwest neither retries, redirects nor reuses a connection. A write on a connection that the server has closed meanwhile
//! would have an unknown outcome.

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, header::HOST};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use reqwest::{
    Body, Proxy,
    dns::{Addrs, Name, Resolve, Resolving},
};
use url::Url;

use super::{ClientError, Proxies, TlsParameters};
use crate::limits::MAX_BODY;

/// What stands for the Unix socket in URLs, as in Vault.
pub const SOCKET_ADDRESS: &str = "http://localhost";
const LONGEST_CONNECT: Duration = Duration::from_secs(30);

/// How a URL is reached.
#[derive(Clone, PartialEq)]
enum Route {
    Direct,
    /// To this host, whatever the URL says: reqwest takes the SNI name from the URL, so that has the TLS server name.
    Renamed(String),
    Proxy(Url),
    Socket(PathBuf),
}

#[derive(Clone)]
pub(super) struct Transport {
    pub(super) proxies: Proxies,
    pub(super) socket: Option<PathBuf>,
    tls: TlsParameters,
    connect_timeout: Duration,
    /// The client of the last request, with its route and whether it speaks TLS.
    last: Option<(Route, bool, reqwest::Client)>,
}

impl Transport {
    pub(super) fn new(tls: TlsParameters, timeout: Duration) -> Self {
        Self {
            proxies: Proxies::default(),
            socket: None,
            tls,
            // Before the request's deadline, so that "not sent" is not reported as an unknown outcome.
            connect_timeout: LONGEST_CONNECT.min(timeout - timeout / 10),
            last: None,
        }
    }

    /// Returns when the head of the response has arrived.
    pub(super) async fn send(
        &mut self,
        method: &Method,
        url: &Url,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<reqwest::Response, ClientError> {
        let (route, target) = self.route(url)?;
        let mut headers = headers.clone();
        let host = &url[url::Position::BeforeHost..url::Position::AfterPort];
        let host = HeaderValue::from_str(host);
        let host = host.map_err(|_| ClientError::Address(url.to_string()))?;
        headers.insert(HOST, host);
        let client = self.client(&route, url)?;
        let request = client.request(method.clone(), target);
        Box::pin(request.headers(headers).body(body).send())
            .await
            .map_err(|error| ClientError::of(&error, describe(&route, url)))
    }

    /// The route to `url`, and the URL for reqwest.
    fn route(&self, url: &Url) -> Result<(Route, Url), ClientError> {
        if let Some(path) = &self.socket
            && url.origin().ascii_serialization() == SOCKET_ADDRESS
        {
            return Ok((Route::Socket(path.clone()), url.clone()));
        }
        if let Some(proxy) = self.proxies.for_url(url)? {
            return Ok((Route::Proxy(proxy), url.clone()));
        }
        let mut renamed = url.clone();
        if let (Some(name), Some(host)) = (&self.tls.server_name, url.host_str())
            && url.scheme() == "https"
            && !name.contains(['*', ':'])
            && renamed.set_host(Some(name)).is_ok()
            && renamed.domain().is_some()
        {
            let host = host.trim_matches(['[', ']']).to_owned();
            return Ok((Route::Renamed(host), renamed));
        }
        Ok((Route::Direct, url.clone()))
    }

    fn client(&mut self, route: &Route, url: &Url) -> Result<reqwest::Client, ClientError> {
        let has_tls = url.scheme() == "https"
            || matches!(route, Route::Proxy(proxy) if proxy.scheme() == "https");
        if let Some((last, had_tls, client)) = &self.last
            && (last, *had_tls) == (route, has_tls)
        {
            return Ok(client.clone());
        }
        let tls = if has_tls {
            self.tls.client_config()?
        } else {
            TlsParameters::unused_config()?
        };
        let failed = |error| ClientError::of(&error, describe(route, url));
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .pool_max_idle_per_host(0)
            // A server may stop reading an upload for as long as its disk takes.
            .tcp_user_timeout(None)
            .connect_timeout(self.connect_timeout);
        let builder = match route {
            Route::Direct => builder,
            Route::Renamed(host) => builder.dns_resolver(FixedHost(host.clone())),
            Route::Proxy(proxy) => builder.proxy(Proxy::all(proxy.clone()).map_err(failed)?),
            Route::Socket(path) => builder.unix_socket(path.clone()),
        };
        let client = builder.build().map_err(failed)?;
        self.last = Some((route.clone(), has_tls, client.clone()));
        Ok(client)
    }
}

/// Reads the whole body.
pub(super) async fn collect(response: reqwest::Response) -> Result<Response<Bytes>, ClientError> {
    let (parts, body) = Response::<Body>::from(response).into_parts();
    match Limited::new(body, MAX_BODY).collect().await {
        Ok(body) => Ok(Response::from_parts(parts, body.to_bytes())),
        Err(error) if error.is::<LengthLimitError>() => Err(ClientError::TooLarge),
        Err(error) => Err(ClientError::Broken(error)),
    }
}

/// Where a connection goes, without any password.
fn describe(route: &Route, url: &Url) -> String {
    let host = |url: &Url| url[url::Position::BeforeHost..url::Position::AfterPort].to_owned();
    match route {
        Route::Direct | Route::Renamed(_) => host(url),
        Route::Proxy(proxy) => format!("{} through the proxy {}", host(url), host(proxy)),
        Route::Socket(path) => path.display().to_string(),
    }
}

/// Resolves every name to the addresses of one host.
struct FixedHost(String);

impl Resolve for FixedHost {
    fn resolve(&self, _: Name) -> Resolving {
        let host = self.0.clone();
        Box::pin(async move {
            // reqwest puts the URL's port in place of 0.
            let found: Addrs = Box::new(tokio::net::lookup_host((host, 0)).await?);
            Ok(found)
        })
    }
}
