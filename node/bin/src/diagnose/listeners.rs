//! Checks the listeners' addresses and certificates, and finds a server that already runs on them.

use std::{
    io,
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
use strongroom_base::{clock, errors::format_chain, files::redirected};
use strongroom_client::{ClientTlsSettings, HttpClient, HttpClientSettings};
use strongroom_config::{ListenerTls, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use url::Url;

use super::{CheckStatus, DiagnoseReport, LocalServerState};

const TIMEOUT: Duration = Duration::from_secs(5);
/// A certificate that expires within this many days causes a warning.
const EXPIRY_WARNING_DAYS: i64 = 30;

/// Returns the address of each TCP listener for clients, with its TLS settings.
fn api_listeners(
    config: &ServerConfig,
) -> impl Iterator<Item = (SocketAddr, Option<&ListenerTls>)> {
    let listeners = config.listeners.iter();
    listeners.map(|listener| (listener.address, listener.tls.as_ref()))
}

/// Detects a server that already runs with `config`. `holds_data_lock` is whether some process has
/// locked the data directory.
pub(super) async fn find_server(config: &ServerConfig, holds_data_lock: bool) -> LocalServerState {
    let mut is_port_in_use = false;
    let mut listeners: Vec<_> = config.listeners.iter().collect();
    // A confined listener does not report the health of the seals.
    listeners.sort_by_key(|listener| listener.api_options.chroot_namespace.is_some());
    for listener in listeners {
        let address = listener.address;
        if !is_in_use(address).await {
            continue;
        }
        is_port_in_use = true;
        let scheme = if listener.tls.is_some() {
            "https"
        } else {
            "http"
        };
        let url = format!("{scheme}://{}", connect_address(address));
        let status = read_unauthenticated(&url, "sys/seal-status").await;
        if status.is_some_and(|status| status.get("sealed").is_some()) {
            return LocalServerState::Responding(url);
        }
    }
    if holds_data_lock || is_port_in_use {
        LocalServerState::Unresponsive { holds_data_lock }
    } else {
        LocalServerState::Stopped
    }
}

/// Reads an unauthenticated endpoint of the server on this machine. No token is sent, so the
/// server's certificate need not be verified.
pub(super) async fn read_unauthenticated(url: &str, path: &str) -> Option<Value> {
    let mut client = HttpClient::new(HttpClientSettings {
        tls: ClientTlsSettings {
            skip_verify: true,
            ..ClientTlsSettings::default()
        },
        timeout: TIMEOUT,
        max_retries: 0,
    });
    client.disable_redirects();

    let url = format!("{url}/v1/{path}");
    let response = client
        .send(&Method::GET, &url, &HeaderMap::new(), &Bytes::new())
        .await
        .ok()?;
    if !response.status().is_success() {
        return None;
    }
    serde_json::from_slice(response.body()).ok()
}

pub(super) async fn check(
    config: &ServerConfig,
    server: &LocalServerState,
    report: &mut DiagnoseReport,
) {
    let api_addresses = api_listeners(config).map(|(address, _)| ("Listener", address));
    let cluster_addresses = config.cluster_listen_addresses().into_iter();
    let kmip_listeners = config.kmip_listeners.iter();
    for (kind, address) in api_addresses
        .chain(cluster_addresses.map(|address| ("Cluster listener", address)))
        .chain(kmip_listeners.map(|listener| ("KMIP listener", listener.address)))
    {
        let (status, message) = check_port(address, server).await;
        report.add(&format!("{kind} {address}"), status, message);
    }

    for (address, tls) in api_listeners(config) {
        let name = format!("TLS {address}");
        match tls {
            Some(tls) => check_tls(&name, tls, api_host(config, address).as_ref(), report),
            None if address.ip().is_loopback() => {
                report.add(&name, CheckStatus::Skip, "tls_disable is set")
            }
            None => report.add(
                &name,
                CheckStatus::Warn,
                "tls_disable is set, so tokens and secrets cross the network unencrypted",
            ),
        }
    }
}

async fn check_port(address: SocketAddr, server: &LocalServerState) -> (CheckStatus, String) {
    if let Err(error) = TcpListener::bind((address.ip(), 0)).await {
        return (
            CheckStatus::Fail,
            format!("this machine cannot listen on {}: {error}", address.ip()),
        );
    }
    let (status, message) = match server {
        _ if !is_in_use(address).await => (CheckStatus::Ok, "the port is free"),
        LocalServerState::Responding(_)
        | LocalServerState::Unresponsive {
            holds_data_lock: true,
        } => (CheckStatus::Ok, "the port is in use by a running server"),
        LocalServerState::Stopped
        | LocalServerState::Unresponsive {
            holds_data_lock: false,
        } => (CheckStatus::Fail, "the port is in use by another process"),
    };
    (status, message.to_owned())
}

/// Tests the port by connecting to it, because binding it could make a starting server fail.
async fn is_in_use(address: SocketAddr) -> bool {
    let is_local_address = TcpListener::bind((address.ip(), 0)).await.is_ok();
    let connecting = tokio::time::timeout(TIMEOUT, TcpStream::connect(connect_address(address)));
    is_local_address && matches!(connecting.await, Ok(Ok(_)))
}

/// Returns the address at which this machine reaches a listener: loopback, if it listens on all
/// interfaces.
fn connect_address(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (Ipv6Addr::LOCALHOST, address.port()).into(),
        IpAddr::V4(_) | IpAddr::V6(_) => address,
    }
}

/// Returns the host of `api_addr`, if `api_addr` has the port of the listener at `address`.
fn api_host(config: &ServerConfig, address: SocketAddr) -> Option<ServerName<'static>> {
    let url = Url::parse(&config.api_addr).ok();
    let url = url.filter(|url| url.port_or_known_default() == Some(address.port()))?;
    ServerName::try_from(url.host_str()?.trim_matches(['[', ']']).to_owned()).ok()
}

/// Checks the validity period, the host name and the key file's mode. Loading the configuration has
/// already verified that the key matches the certificate.
fn check_tls(
    name: &str,
    tls: &ListenerTls,
    host: Option<&ServerName<'_>>,
    report: &mut DiagnoseReport,
) {
    let chain = match read_certificate_chain(&tls.cert_file) {
        Ok(chain) => chain,
        Err(error) => {
            return report.add(
                name,
                CheckStatus::Fail,
                format!("{}: {}", tls.cert_file.display(), format_chain(&error)),
            );
        }
    };

    for (position, certificate) in chain.iter().enumerate() {
        let (status, message) = check_validity(certificate);
        // Clients may build a chain that avoids an expired CA certificate.
        let max_severity = if position == 0 {
            CheckStatus::Fail
        } else {
            CheckStatus::Warn
        };
        report.add(name, status.min(max_severity), message);
    }

    if let (Some(host), Some(leaf)) = (host, chain.first())
        && ParsedCertificate::try_from(leaf)
            .and_then(|leaf| verify_server_name(&leaf, host))
            .is_err()
    {
        let message = format!(
            "the certificate is not valid for {}, the host of api_addr",
            host.to_str()
        );
        report.add(name, CheckStatus::Warn, message);
    }

    if std::fs::metadata(&tls.key_file).is_ok_and(|key| key.mode() & 0o004 != 0) {
        let message = format!("{} is world-readable", tls.key_file.display());
        report.add(name, CheckStatus::Warn, message);
    }
}

fn read_certificate_chain(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    // The file may also contain the private key.
    let content = zeroize::Zeroizing::new(std::fs::read(redirected(path))?);
    strongroom_kit::pem::certificates(&String::from_utf8_lossy(&content))
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn check_validity(certificate: &CertificateDer<'_>) -> (CheckStatus, String) {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
        return (
            CheckStatus::Fail,
            "a certificate cannot be parsed".to_owned(),
        );
    };

    let now = i64::try_from(clock::now_ms() / 1000).unwrap_or(i64::MAX);
    let not_before = parsed.validity().not_before;
    let not_after = parsed.validity().not_after;
    let days_left = not_after.timestamp().saturating_sub(now) / 86_400;

    let (status, description) = if now < not_before.timestamp() {
        (
            CheckStatus::Fail,
            format!("is not valid before {not_before}"),
        )
    } else if now > not_after.timestamp() {
        (CheckStatus::Fail, format!("expired on {not_after}"))
    } else if days_left < EXPIRY_WARNING_DAYS {
        (
            CheckStatus::Warn,
            format!("expires in {days_left} days, on {not_after}"),
        )
    } else {
        (CheckStatus::Ok, format!("is valid until {not_after}"))
    };
    (
        status,
        format!("the certificate \"{}\" {description}", parsed.subject()),
    )
}
