//! Checks the nodes that `retry_join` names: connection, TLS, cluster ID, clock skew, and the
//! leader's cluster port.

use std::{net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use http::Method;
use serde_json::Value;
use strongroom_base::{clock, errors::format_chain};
use strongroom_client::{ClientTlsSettings, HttpClientError, send_once};
use strongroom_config::{RetryJoinTarget, ServerConfig};
use strongroom_raft::RaftIdentity;
use strongroom_server::cluster_uuid;
use tokio::net::TcpStream;

use super::{CheckStatus, DiagnoseReport};

const CHECK_NAME: &str = "Peers";
const TIMEOUT: Duration = Duration::from_secs(5);
/// A larger difference between a peer's clock and the local one causes a warning.
const MAX_CLOCK_SKEW_SECS: u64 = 5;

pub(super) async fn check(config: &ServerConfig, report: &mut DiagnoseReport) {
    if config.storage.retry_join.is_empty() {
        return report.add(CHECK_NAME, CheckStatus::Skip, "no retry_join is configured");
    }
    let mut peers = Vec::new();
    for join in &config.storage.retry_join {
        let urls = resolve_peer_urls(&join.target, report).await;
        peers.extend(urls.into_iter().map(|url| (url, &join.tls)));
    }
    peers.retain(|(url, _)| *url != config.api_addr);
    let identity = RaftIdentity::load(&config.storage.path).ok().flatten();
    let cluster_id = identity.map(|local_identity| cluster_uuid(&local_identity.cluster_id));
    let checks = peers
        .iter()
        .map(|(url, tls)| check_peer(url, tls, cluster_id.as_deref()));
    for ((url, _), (status, message)) in peers.iter().zip(join_all(checks).await) {
        report.add(&format!("Peer {url}"), status, message);
    }
}

/// Adds a warning to `report` if discovery fails or finds no node.
async fn resolve_peer_urls(target: &RetryJoinTarget, report: &mut DiagnoseReport) -> Vec<String> {
    match target {
        RetryJoinTarget::LeaderApiAddr(url) => vec![url.clone()],
        RetryJoinTarget::AutoJoin {
            provider,
            scheme,
            port,
        } => {
            let url = |ip| format!("{scheme}://{}", SocketAddr::new(ip, *port));
            let warning = match provider.addresses().await {
                Ok(found) if found.is_empty() => format!("auto_join {provider:?} found no nodes"),
                Ok(found) => return found.into_iter().map(url).collect(),
                Err(error) => format_chain(&error),
            };
            report.add(CHECK_NAME, CheckStatus::Warn, warning);
            Vec::new()
        }
    }
}

async fn check_peer(
    url: &str,
    tls: &ClientTlsSettings,
    cluster_id: Option<&str>,
) -> (CheckStatus, String) {
    let health = match get_json(url, tls, "sys/health").await {
        Ok(health) => health,
        // The peer may not have been started yet.
        Err(error) if !error.is_tls_handshake_failure() => {
            return (CheckStatus::Warn, format_chain(&error));
        }
        Err(error) => return (CheckStatus::Fail, format_chain(&error)),
    };

    let flag = |name: &str| health.get(name).and_then(Value::as_bool);
    let peer_cluster_id = health
        .get("cluster_id")
        .and_then(Value::as_str)
        .filter(|id| !id.is_empty());
    if let (Some(local_id), Some(peer_id)) = (cluster_id, peer_cluster_id)
        && local_id != peer_id
    {
        return (
            CheckStatus::Fail,
            format!("it belongs to the cluster {peer_id}, and this node to {local_id}"),
        );
    }

    let time = health.get("server_time_utc").and_then(Value::as_u64);
    let skew = time.map_or(0, |time| time.abs_diff(clock::now_ms() / 1000));
    if skew > MAX_CLOCK_SKEW_SECS {
        return (
            CheckStatus::Warn,
            format!("its clock differs from this machine's by {skew} seconds"),
        );
    }

    match (flag("initialized"), flag("sealed")) {
        (Some(false), _) => (
            CheckStatus::Ok,
            "it responds, and is not initialized".to_owned(),
        ),
        (Some(true), Some(false)) => check_cluster_port(url, tls).await,
        (Some(true), _) => (CheckStatus::Warn, "it is sealed".to_owned()),
        (None, _) => (
            CheckStatus::Warn,
            "it did not return a valid sys/health response".to_owned(),
        ),
    }
}

async fn check_cluster_port(url: &str, tls: &ClientTlsSettings) -> (CheckStatus, String) {
    let leader = get_json(url, tls, "sys/leader").await.unwrap_or_default();
    let address = leader.get("leader_cluster_address").and_then(Value::as_str);
    let Some((_, address)) = address.and_then(|address| address.split_once("://")) else {
        return (
            CheckStatus::Warn,
            "it is unsealed, but has no leader or redacts its address".to_owned(),
        );
    };
    let connected = tokio::time::timeout(TIMEOUT, TcpStream::connect(address)).await;
    match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(_) => (
            CheckStatus::Ok,
            format!("it is unsealed, and the leader's cluster port {address} is reachable"),
        ),
        Err(error) => (
            CheckStatus::Fail,
            format!("the leader's cluster port {address} is not reachable: {error}"),
        ),
    }
}

/// Returns `Null` for a body that is not JSON.
async fn get_json(
    url: &str,
    tls: &ClientTlsSettings,
    path: &str,
) -> Result<Value, HttpClientError> {
    let response = send_once(Method::GET, &format!("{url}/v1/{path}"), None, tls, TIMEOUT).await?;
    Ok(serde_json::from_slice(response.body()).unwrap_or_default())
}
