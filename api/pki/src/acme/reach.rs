//! Connects to the host of a claimed name. Its responses are untrusted and limited in size.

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
    addresses::block,
    tls::{ServerVerifier, Verification, client_config},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{
    dns,
    problem::{Kind, Problem},
    settings::Settings,
    targets::{Local, Targets},
};

/// For one connection, or one TLS handshake.
const STEP: Duration = Duration::from_secs(3);
/// Addresses of a name that are tried.
const ADDRESSES: usize = 4;
/// Bytes of a web server's answer that are read.
const MOST_BYTES: usize = 4096;
/// Times that a web server may send us elsewhere.
const REDIRECTS: usize = 5;

/// Refuses what is no network.
pub(super) fn check_ranges(texts: &[String]) -> Result<(), Failure> {
    match texts.iter().find(|text| block(text.trim()).is_none()) {
        None => Ok(()),
        Some(text) => Err(Failure::BadRequest(format!(
            "{text} is not a valid CIDR or IP address"
        ))),
    }
}

/// How machines are found and reached.
pub(super) struct Reach {
    resolver: Option<SocketAddr>,
    targets: Targets,
    /// For HTTP, and for HTTPS and TLS.
    pub(super) ports: (u16, u16),
}

impl Reach {
    pub(super) fn of(settings: &Settings, local: Local) -> Self {
        Self {
            resolver: settings.dns_resolver.parse().ok(),
            targets: Targets::of(settings, local),
            ports: (80, 443),
        }
    }

    async fn addresses(&self, name: &str) -> Result<Vec<IpAddr>, Problem> {
        if let Ok(address) = name.trim_matches(['[', ']']).parse() {
            return Ok(vec![address]);
        }
        dns::addresses(self.resolver, name).await
    }

    async fn connect(&self, name: &str, port: u16) -> Result<TcpStream, Problem> {
        let mut addresses = self.addresses(name).await?;
        addresses.retain(|address| self.targets.allows(*address));
        for address in addresses.into_iter().take(ADDRESSES) {
            if let Ok(Ok(stream)) = timeout(STEP, TcpStream::connect((address, port))).await {
                return Ok(stream);
            }
        }
        let why = format!(
            "could not connect to port {port}: the host is unreachable, or its addresses are not permitted for challenges"
        );
        Err(Problem::new(Kind::Connection, why))
    }

    /// The beginning of what a web server has at `path`.
    pub(super) async fn fetch(&self, name: &str, path: &str) -> Result<Vec<u8>, Problem> {
        // An address of version 6 stands in brackets.
        let host = match name.parse::<IpAddr>() {
            Ok(IpAddr::V6(_)) => format!("[{name}]"),
            _ => name.to_owned(),
        };
        let mut uri = parse(&format!("http://{host}{path}"))?;
        for _ in 0..=REDIRECTS {
            let is_tls = uri.scheme_str() == Some("https");
            let host = uri
                .host()
                .ok_or_else(|| wrong("the redirect URL has no host"))?;
            let port = if is_tls { self.ports.1 } else { self.ports.0 };
            if uri.port_u16().is_some_and(|other| other != port) {
                return Err(wrong("redirects to a non-standard port are not allowed"));
            }
            let stream = self.connect(host, port).await?;
            let answer = if is_tls {
                request(secured(stream, host, &[]).await?, &uri).await?
            } else {
                request(stream, &uri).await?
            };
            match answer {
                Answered::Body(body) => return Ok(body),
                Answered::Elsewhere(place) => {
                    let is_relative = place.starts_with('/');
                    let scheme = uri.scheme_str().unwrap_or("http");
                    uri = if is_relative {
                        parse(&format!("{scheme}://{host}{place}"))?
                    } else {
                        parse(&place)?
                    };
                }
            }
        }
        Err(wrong("too many redirects"))
    }

    /// The certificate that a server shows for RFC 8737.
    pub(super) async fn certificate(&self, name: &str) -> Result<Vec<u8>, Problem> {
        let stream = self.connect(name, self.ports.1).await?;
        let stream = secured(stream, name, &[b"acme-tls/1"]).await?;
        let (_, session) = stream.get_ref();
        if session.alpn_protocol() != Some(b"acme-tls/1") {
            return Err(tls("the server did not negotiate the acme-tls/1 protocol"));
        }
        match session.peer_certificates() {
            Some([one]) => Ok(one.to_vec()),
            _ => Err(tls("the server must present exactly one certificate")),
        }
    }

    /// All texts of a name in DNS.
    pub(super) async fn texts(&self, name: &str) -> Result<Vec<Vec<u8>>, Problem> {
        dns::texts(self.resolver, name).await
    }
}

fn wrong(why: &str) -> Problem {
    Problem::new(Kind::IncorrectResponse, why)
}

fn tls(why: &str) -> Problem {
    Problem::new(Kind::Tls, why)
}

fn parse(url: &str) -> Result<Uri, Problem> {
    let uri = url.parse::<Uri>();
    let uri = uri.map_err(|_| wrong("the challenge URL or a redirect URL is invalid"))?;
    match uri.scheme_str() {
        Some("http" | "https") => Ok(uri),
        _ => Err(wrong("redirects must use http or https")),
    }
}

enum Answered {
    Body(Vec<u8>),
    Elsewhere(String),
}

async fn request(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    uri: &Uri,
) -> Result<Answered, Problem> {
    let broken = |_| {
        Problem::new(
            Kind::Connection,
            "the web server did not return a valid HTTP response",
        )
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(broken)?;
    // Ends with `sender`.
    let connection = tokio::spawn(connection);
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let host = uri.authority().map_or("", |authority| authority.as_str());
    let asked = Request::get(path)
        .header(header::HOST, host)
        .header(header::USER_AGENT, "strongroom-acme")
        .header(header::CONNECTION, "close")
        .body(Empty::<bytes::Bytes>::new())
        .map_err(|_| wrong("the challenge URL or a redirect URL is invalid"))?;
    let answer = sender.send_request(asked).await.map_err(broken)?;
    let place = answer.headers().get(header::LOCATION);
    let place = place
        .and_then(|place| place.to_str().ok())
        .map(str::to_owned);
    let (status, body) = (answer.status(), answer.into_body());
    let told = match place {
        Some(place) if status.is_redirection() => Ok(Answered::Elsewhere(place)),
        _ if status != StatusCode::OK => {
            Err(wrong(&format!("the web server returned status {status}")))
        }
        _ => match Limited::new(body, MOST_BYTES).collect().await {
            Ok(body) => Ok(Answered::Body(body.to_bytes().to_vec())),
            Err(_) => Err(wrong("the web server's response is too large or truncated")),
        },
    };
    connection.abort();
    told
}

async fn secured(
    stream: TcpStream,
    name: &str,
    protocols: &[&[u8]],
) -> Result<TlsStream<TcpStream>, Problem> {
    // The host has no trusted certificate yet. That it has the key of the one that it presents is still verified.
    let config = ServerVerifier::new(Verification::None, Vec::new())
        .and_then(|verifier| client_config(Arc::new(verifier), None));
    let mut config = config.map_err(|error| tls(&error.to_string()))?;
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    let name = ServerName::try_from(name.trim_matches(['[', ']']).to_owned());
    let name = name.map_err(|_| tls("the identifier is not a valid TLS server name"))?;
    let connector = TlsConnector::from(Arc::new(config));
    let connected = timeout(STEP, connector.connect(name, stream)).await;
    let connected = connected.map_err(|_| tls("the TLS handshake timed out"))?;
    connected.map_err(|error| tls(&format!("the TLS handshake failed: {error}")))
}
