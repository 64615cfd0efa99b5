//! Checks the nodes that `retry_join` names: connection, TLS, cluster, clock, and the leader's cluster port.

use std::{net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use http::Method;
use serde_json::Value;
use strongroom_base::{clock, errors::chain};
use strongroom_client::{ClientError, TlsParameters, one_request};
use strongroom_config::{Config, Peers};
use strongroom_raft::Identity;
use strongroom_server::cluster_uuid;
use tokio::net::TcpStream;

use super::{Report, Status};

const NAME: &str = "Peers";
const TIMEOUT: Duration = Duration::from_secs(5);
/// A larger difference between two clocks is a warning, seconds.
const MAX_SKEW: u64 = 5;

pub(super) async fn check(config: &Config, report: &mut Report) {
    if config.storage.retry_join.is_empty() {
        return report.add(NAME, Status::Skip, "no retry_join is configured");
    }
    let mut peers = Vec::new();
    for join in &config.storage.retry_join {
        match urls(&join.peers).await {
            Ok(urls) => peers.extend(urls.into_iter().map(|url| (url, &join.tls))),
            Err(why) => report.add(NAME, Status::Warn, why),
        }
    }
    peers.retain(|(url, _)| *url != config.api_addr);
    let identity = Identity::load(&config.storage.path).ok().flatten();
    let cluster_id = identity.map(|own| cluster_uuid(&own.cluster_id));
    let checks = peers
        .iter()
        .map(|(url, tls)| check_peer(url, tls, cluster_id.as_deref()));
    for ((url, _), (status, message)) in peers.iter().zip(join_all(checks).await) {
        report.add(&format!("Peer {url}"), status, message);
    }
}

async fn urls(peers: &Peers) -> Result<Vec<String>, String> {
    match peers {
        Peers::Listed(url) => Ok(vec![url.clone()]),
        Peers::Discovered {
            provider,
            scheme,
            port,
        } => {
            let found = provider.addresses().await?;
            if found.is_empty() {
                return Err(format!("auto_join {provider:?} found no nodes"));
            }
            let url = |ip| format!("{scheme}://{}", SocketAddr::new(ip, *port));
            Ok(found.into_iter().map(url).collect())
        }
    }
}

async fn check_peer(url: &str, tls: &TlsParameters, cluster_id: Option<&str>) -> (Status, String) {
    let health = match read(url, tls, "sys/health").await {
        Ok(health) => health,
        // It may not have been started yet.
        Err(error) if !error.is_tls_refusal() => return (Status::Warn, chain(&error)),
        Err(error) => return (Status::Fail, chain(&error)),
    };
    let flag = |name: &str| health.get(name).and_then(Value::as_bool);
    let other_id = health
        .get("cluster_id")
        .and_then(Value::as_str)
        .filter(|id| !id.is_empty());
    if let (Some(own), Some(other)) = (cluster_id, other_id)
        && own != other
    {
        return (
            Status::Fail,
            format!("it belongs to the cluster {other}, and this node to {own}"),
        );
    }
    let time = health.get("server_time_utc").and_then(Value::as_u64);
    let skew = time.map_or(0, |time| time.abs_diff(clock::now_ms() / 1000));
    if skew > MAX_SKEW {
        return (
            Status::Warn,
            format!("its clock differs from this machine's by {skew} seconds"),
        );
    }
    match (flag("initialized"), flag("sealed")) {
        (Some(false), _) => (Status::Ok, "it responds, and is not initialized".to_owned()),
        (Some(true), Some(false)) => check_cluster_port(url, tls).await,
        (Some(true), _) => (Status::Warn, "it is sealed".to_owned()),
        (None, _) => (
            Status::Warn,
            "it did not return a valid sys/health response".to_owned(),
        ),
    }
}

async fn check_cluster_port(url: &str, tls: &TlsParameters) -> (Status, String) {
    let leader = read(url, tls, "sys/leader").await.unwrap_or_default();
    let address = leader.get("leader_cluster_address").and_then(Value::as_str);
    let Some((_, address)) = address.and_then(|address| address.split_once("://")) else {
        return (Status::Warn, "it is unsealed, but has no leader".to_owned());
    };
    let connected = tokio::time::timeout(TIMEOUT, TcpStream::connect(address)).await;
    match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(_) => (
            Status::Ok,
            format!("it is unsealed, and the leader's cluster port {address} is reachable"),
        ),
        Err(error) => (
            Status::Fail,
            format!("the leader's cluster port {address} is not reachable: {error}"),
        ),
    }
}

/// `Null` for a body that is not JSON.
async fn read(url: &str, tls: &TlsParameters, path: &str) -> Result<Value, ClientError> {
    let response =
        one_request(Method::GET, &format!("{url}/v1/{path}"), None, tls, TIMEOUT).await?;
    Ok(serde_json::from_slice(response.body()).unwrap_or_default())
}
