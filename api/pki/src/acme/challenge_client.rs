//! Fetches challenge responses from the host that an order names. The host is untrusted, so its
//! responses are limited in size.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use strongroom_kit::{
    Failure,
    addresses::parse_cidr,
    tls::{ServerVerificationMode, ServerVerifier, client_config},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{
    dns,
    problem::{AcmeProblem, AcmeProblemType},
    settings::AcmeConfig,
    targets::{ChallengeTargetPolicy, LocalNetworkPolicy},
};

/// Timeout of one connection attempt or one TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of addresses that are tried for one name.
const MAX_ADDRESSES: usize = 4;
/// Maximum size of an HTTP response body.
const MAX_BODY_BYTES: usize = 4096;
/// Maximum number of HTTP redirects that are followed.
const MAX_REDIRECTS: usize = 5;

/// Rejects an entry that is neither a CIDR range nor an IP address.
pub(super) fn check_ip_ranges(ranges: &[String]) -> Result<(), Failure> {
    match ranges
        .iter()
        .find(|range| parse_cidr(range.trim()).is_none())
    {
        None => Ok(()),
        Some(range) => Err(Failure::BadRequest(format!(
            "{range} is not a valid CIDR or IP address"
        ))),
    }
}

/// Resolves names and fetches challenge responses. Its HTTP and TLS connections go only to
/// addresses that [`ChallengeTargetPolicy`] allows.
pub(super) struct AcmeChallengeClient {
    /// The setting `dns_resolver`. `None` selects the system's resolver.
    resolver: Option<SocketAddr>,
    target_policy: ChallengeTargetPolicy,
    /// Always 80, except in tests.
    pub(super) http_port: u16,
    /// For HTTPS and TLS-ALPN. Always 443, except in tests.
    pub(super) tls_port: u16,
}

impl AcmeChallengeClient {
    pub(super) fn new(config: &AcmeConfig, local_policy: LocalNetworkPolicy) -> Self {
        Self {
            resolver: config.dns_resolver.parse().ok(),
            target_policy: ChallengeTargetPolicy::new(config, local_policy),
            http_port: 80,
            tls_port: 443,
        }
    }

    async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, AcmeProblem> {
        if let Ok(address) = name.trim_matches(['[', ']']).parse() {
            return Ok(vec![address]);
        }
        dns::lookup_addresses(self.resolver, name).await
    }

    async fn connect(&self, name: &str, port: u16) -> Result<TcpStream, AcmeProblem> {
        let mut addresses = self.resolve(name).await?;
        addresses.retain(|address| self.target_policy.allows(*address));
        for address in addresses.into_iter().take(MAX_ADDRESSES) {
            if let Ok(Ok(stream)) =
                timeout(CONNECT_TIMEOUT, TcpStream::connect((address, port))).await
            {
                return Ok(stream);
            }
        }
        let detail = format!(
            "could not connect to port {port}: the host is unreachable, or its addresses are not \
             permitted for challenges"
        );
        Err(AcmeProblem::new(AcmeProblemType::Connection, detail))
    }

    /// Fetches `path` from the host `name`, following redirects. Fails if the body exceeds
    /// [`MAX_BODY_BYTES`].
    pub(super) async fn fetch_http(&self, name: &str, path: &str) -> Result<Vec<u8>, AcmeProblem> {
        // An IPv6 address needs brackets in a URL.
        let host = match name.parse::<IpAddr>() {
            Ok(IpAddr::V6(_)) => format!("[{name}]"),
            _ => name.to_owned(),
        };
        let mut uri = parse_http_url(&format!("http://{host}{path}"))?;

        for _ in 0..=MAX_REDIRECTS {
            let is_tls = uri.scheme_str() == Some("https");
            let host = uri
                .host()
                .ok_or_else(|| incorrect_response("the redirect URL has no host"))?;
            let port = if is_tls {
                self.tls_port
            } else {
                self.http_port
            };
            if uri.port_u16().is_some_and(|url_port| url_port != port) {
                return Err(incorrect_response(
                    "redirects to a non-standard port are not allowed",
                ));
            }

            let stream = self.connect(host, port).await?;
            let response = if is_tls {
                http_get(tls_handshake(stream, host, &[]).await?, &uri).await?
            } else {
                http_get(stream, &uri).await?
            };
            match response {
                ChallengeHttpResponse::Body(body) => return Ok(body),
                ChallengeHttpResponse::Redirect(location) => {
                    let is_relative = location.starts_with('/');
                    let scheme = uri.scheme_str().unwrap_or("http");
                    uri = if is_relative {
                        parse_http_url(&format!("{scheme}://{host}{location}"))?
                    } else {
                        parse_http_url(&location)?
                    };
                }
            }
        }
        Err(incorrect_response("too many redirects"))
    }

    /// Returns the certificate that the host presents for the `acme-tls/1` protocol (RFC 8737).
    pub(super) async fn fetch_tls_alpn_certificate(
        &self,
        name: &str,
    ) -> Result<Vec<u8>, AcmeProblem> {
        let stream = self.connect(name, self.tls_port).await?;
        let stream = tls_handshake(stream, name, &[b"acme-tls/1"]).await?;
        let (_, session) = stream.get_ref();
        if session.alpn_protocol() != Some(b"acme-tls/1") {
            return Err(tls_problem(
                "the server did not negotiate the acme-tls/1 protocol",
            ));
        }
        match session.peer_certificates() {
            Some([certificate]) => Ok(certificate.to_vec()),
            _ => Err(tls_problem(
                "the server must present exactly one certificate",
            )),
        }
    }

    /// Returns all TXT records of `name`.
    pub(super) async fn lookup_txt(&self, name: &str) -> Result<Vec<Vec<u8>>, AcmeProblem> {
        dns::lookup_txt(self.resolver, name).await
    }
}

fn incorrect_response(detail: &str) -> AcmeProblem {
    AcmeProblem::new(AcmeProblemType::IncorrectResponse, detail)
}

fn tls_problem(detail: &str) -> AcmeProblem {
    AcmeProblem::new(AcmeProblemType::Tls, detail)
}

fn parse_http_url(url: &str) -> Result<Uri, AcmeProblem> {
    let uri = url
        .parse::<Uri>()
        .map_err(|_| incorrect_response("the challenge URL or a redirect URL is invalid"))?;
    match uri.scheme_str() {
        Some("http" | "https") => Ok(uri),
        _ => Err(incorrect_response("redirects must use http or https")),
    }
}

enum ChallengeHttpResponse {
    Body(Vec<u8>),
    Redirect(String),
}

async fn http_get(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    uri: &Uri,
) -> Result<ChallengeHttpResponse, AcmeProblem> {
    let invalid_response = |_| {
        AcmeProblem::new(
            AcmeProblemType::Connection,
            "the web server did not return a valid HTTP response",
        )
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(invalid_response)?;
    // The connection task exits when `sender` is dropped.
    let connection = tokio::spawn(connection);

    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let host = uri.authority().map_or("", |authority| authority.as_str());
    let http_request = Request::get(path)
        .header(header::HOST, host)
        .header(header::USER_AGENT, "strongroom-acme")
        .header(header::CONNECTION, "close")
        .body(Empty::<bytes::Bytes>::new())
        .map_err(|_| incorrect_response("the challenge URL or a redirect URL is invalid"))?;
    let response = sender
        .send_request(http_request)
        .await
        .map_err(invalid_response)?;

    let location = response
        .headers()
        .get(header::LOCATION)
        .and_then(|location| location.to_str().ok())
        .map(str::to_owned);
    let status = response.status();
    let body = response.into_body();
    let result = match location {
        Some(location) if status.is_redirection() => Ok(ChallengeHttpResponse::Redirect(location)),
        _ if status != StatusCode::OK => Err(incorrect_response(&format!(
            "the web server returned status {status}"
        ))),
        _ => match Limited::new(body, MAX_BODY_BYTES).collect().await {
            Ok(body) => Ok(ChallengeHttpResponse::Body(body.to_bytes().to_vec())),
            Err(_) => Err(incorrect_response(
                "the web server's response is too large or truncated",
            )),
        },
    };
    connection.abort();
    result
}

async fn tls_handshake(
    stream: TcpStream,
    name: &str,
    protocols: &[&[u8]],
) -> Result<TlsStream<TcpStream>, AcmeProblem> {
    // The host has no trusted certificate yet. The handshake still verifies that it holds the key
    // of the certificate that it presents.
    let mut config = ServerVerifier::new(ServerVerificationMode::None, Vec::new())
        .and_then(|verifier| client_config(Arc::new(verifier), None))
        .map_err(|error| tls_problem(&error.to_string()))?;
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();

    let server_name = ServerName::try_from(name.trim_matches(['[', ']']).to_owned())
        .map_err(|_| tls_problem("the identifier is not a valid TLS server name"))?;
    let connector = TlsConnector::from(Arc::new(config));
    timeout(CONNECT_TIMEOUT, connector.connect(server_name, stream))
        .await
        .map_err(|_| tls_problem("the TLS handshake timed out"))?
        .map_err(|error| tls_problem(&format!("the TLS handshake failed: {error}")))
}
