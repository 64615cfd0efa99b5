//! Checks the listeners' addresses and certificates, and finds a server that already runs on them.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Method};
use rustls::{client::verify_server_name, server::ParsedCertificate};
use rustls_pki_types::{CertificateDer, ServerName};
use serde_json::Value;
use strongroom_base::clock;
use strongroom_client::{Client, ClientSettings, TlsParameters};
use strongroom_config::{Config, ListenerTls};
use tokio::net::{TcpListener, TcpStream};
use url::Url;

use super::{Report, Server, Status};

const TIMEOUT: Duration = Duration::from_secs(5);
/// A certificate that expires sooner is a warning.
const EXPIRY_WARNING_DAYS: i64 = 30;

/// The address of each TCP listener for clients, with its TLS settings.
fn listeners(config: &Config) -> impl Iterator<Item = (SocketAddr, Option<&ListenerTls>)> {
    let listeners = config.listeners.iter();
    listeners.map(|listener| (listener.address, listener.tls.as_ref()))
}

/// `holds_data`: some process has locked the data directory.
pub(super) async fn find_server(config: &Config, holds_data: bool) -> Server {
    let mut has_port = false;
    for (address, tls) in listeners(config) {
        if !is_in_use(address).await {
            continue;
        }
        has_port = true;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", local(address));
        let status = read(&url, "sys/seal-status").await;
        if status.is_some_and(|status| status.get("sealed").is_some()) {
            return Server::Responds(url);
        }
    }
    if holds_data || has_port {
        Server::Silent { holds_data }
    } else {
        Server::Stopped
    }
}

/// Reads an unauthenticated endpoint of the server on this machine. No token is sent, so its certificate is not verified.
pub(super) async fn read(url: &str, path: &str) -> Option<Value> {
    let mut client = Client::new(ClientSettings {
        tls: TlsParameters {
            skip_verify: true,
            ..TlsParameters::default()
        },
        timeout: TIMEOUT,
        max_retries: 0,
    });
    client.disable_redirects();
    let (url, headers, body) = (format!("{url}/v1/{path}"), HeaderMap::new(), Bytes::new());
    let response = client
        .send(&Method::GET, &url, &headers, &body)
        .await
        .ok()?;
    let body = serde_json::from_slice(response.body()).ok();
    body.filter(|_| response.status().is_success())
}

pub(super) async fn check(config: &Config, server: &Server, report: &mut Report) {
    let for_clients = listeners(config).map(|(address, _)| ("Listener", address));
    let for_nodes = config.cluster_listeners().into_iter();
    for (kind, address) in for_clients.chain(for_nodes.map(|address| ("Cluster listener", address)))
    {
        let (status, message) = availability(address, server).await;
        report.add(&format!("{kind} {address}"), status, message);
    }
    for (address, tls) in listeners(config) {
        let name = format!("TLS {address}");
        match tls {
            Some(tls) => check_tls(&name, tls, api_host(config, address).as_ref(), report),
            None if address.ip().is_loopback() => {
                report.add(&name, Status::Skip, "tls_disable is set")
            }
            None => report.add(
                &name,
                Status::Warn,
                "tls_disable is set, so tokens and secrets cross the network unencrypted",
            ),
        }
    }
}

async fn availability(address: SocketAddr, server: &Server) -> (Status, String) {
    if let Err(error) = TcpListener::bind((address.ip(), 0)).await {
        return (
            Status::Fail,
            format!("this machine cannot listen on {}: {error}", address.ip()),
        );
    }
    let (status, message) = match server {
        _ if !is_in_use(address).await => (Status::Ok, "the port is free"),
        Server::Responds(_) | Server::Silent { holds_data: true } => {
            (Status::Ok, "the port is in use by a running server")
        }
        Server::Stopped | Server::Silent { holds_data: false } => {
            (Status::Fail, "the port is in use by another process")
        }
    };
    (status, message.to_owned())
}

/// By connecting: binding the port could make a starting server fail.
async fn is_in_use(address: SocketAddr) -> bool {
    let is_own = TcpListener::bind((address.ip(), 0)).await.is_ok();
    let connecting = tokio::time::timeout(TIMEOUT, TcpStream::connect(local(address)));
    is_own && matches!(connecting.await, Ok(Ok(_)))
}

/// Where this machine reaches a listener.
fn local(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (Ipv6Addr::LOCALHOST, address.port()).into(),
        IpAddr::V4(_) | IpAddr::V6(_) => address,
    }
}

/// The host of `api_addr`, if that has the port of the listener at `address`.
fn api_host(config: &Config, address: SocketAddr) -> Option<ServerName<'static>> {
    let url = Url::parse(&config.api_addr).ok();
    let url = url.filter(|url| url.port_or_known_default() == Some(address.port()))?;
    ServerName::try_from(url.host_str()?.trim_matches(['[', ']']).to_owned()).ok()
}

/// Loading the configuration has checked that certificate and key are a pair.
fn check_tls(name: &str, tls: &ListenerTls, host: Option<&ServerName<'_>>, report: &mut Report) {
    let chain = match certificates(&tls.cert_file) {
        Ok(chain) => chain,
        Err(why) => {
            return report.add(
                name,
                Status::Fail,
                format!("{}: {why}", tls.cert_file.display()),
            );
        }
    };
    for (position, certificate) in chain.iter().enumerate() {
        let (status, message) = validity(certificate);
        // Clients may have a path that avoids an expired CA certificate.
        let worst = if position == 0 {
            Status::Fail
        } else {
            Status::Warn
        };
        report.add(name, status.min(worst), message);
    }
    if let (Some(host), Some(own)) = (host, chain.first())
        && ParsedCertificate::try_from(own)
            .and_then(|own| verify_server_name(&own, host))
            .is_err()
    {
        let message = format!(
            "the certificate is not valid for {}, the host of api_addr",
            host.to_str()
        );
        report.add(name, Status::Warn, message);
    }
    if std::fs::metadata(&tls.key_file).is_ok_and(|key| key.mode() & 0o004 != 0) {
        let message = format!("{} is world-readable", tls.key_file.display());
        report.add(name, Status::Warn, message);
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    // The file may have the key, too.
    let content = zeroize::Zeroizing::new(std::fs::read(path).map_err(|error| error.to_string())?);
    strongroom_kit::pem::certificates(&String::from_utf8_lossy(&content))
        .map_err(|error| error.to_string())
}

fn validity(certificate: &CertificateDer<'_>) -> (Status, String) {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
        return (Status::Fail, "a certificate cannot be parsed".to_owned());
    };
    let now = i64::try_from(clock::now_ms() / 1000).unwrap_or(i64::MAX);
    let (from, until) = (parsed.validity().not_before, parsed.validity().not_after);
    let days = until.timestamp().saturating_sub(now) / 86_400;
    let (status, what) = if now < from.timestamp() {
        (Status::Fail, format!("is not valid before {from}"))
    } else if now > until.timestamp() {
        (Status::Fail, format!("expired on {until}"))
    } else if days < EXPIRY_WARNING_DAYS {
        (Status::Warn, format!("expires in {days} days, on {until}"))
    } else {
        (Status::Ok, format!("is valid until {until}"))
    };
    (
        status,
        format!("the certificate \"{}\" {what}", parsed.subject()),
    )
}
