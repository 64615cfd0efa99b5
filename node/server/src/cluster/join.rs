//! Joining a cluster: the joiner proves that its HSM holds the cluster's key, and gets a Raft id and the seal bundle.
//!
//! In two requests over the API port of any node (a follower or a load balancer forwards to the leader):
//! 1. challenge: a secret that the leader's HSM has encrypted;
//! 2. answer: an HMAC under that secret over everything the joiner says of itself. Only then is anything allocated. What the
//!    leader gives is proved in the same way.
//!
//! Invariants
//! - Nothing changes on either side before the proof is verified; a node whose HSM holds another key is refused.
//! - The joiner commits by writing `node.json` last; everything before can be repeated.
//! - Who may join is decided in `gate.rs`.

use std::{net::SocketAddr, path::Path, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use strongroom_base::{VERSION, clock, errors::chain};
use strongroom_config::{Config, Peers, RetryJoin};
use strongroom_core::ports::{AnswerRequest, Challenge, ChallengeRequest, JoinError, JoinGrant};
use strongroom_raft::{Identity, PeerInfo, Raft, Status, create_log, fail_point};
use strongroom_seal::{
    config::SealConfig,
    hsm::{Hsm, HsmError},
    secret::{SecretBytes, random_array},
};

use super::gate;
use crate::{
    keys::bundle::SealBundle,
    process::{files, hostname},
};

/// A member of the same name that was heard within this time is alive: two nodes were given one name.
const ALIVE: Duration = Duration::from_secs(60);
/// A leader that has led for less knows nothing of members it has not heard of, milliseconds.
const NEW_LEADER_MS: u64 = 60_000;
/// Written by `raft`; it makes a directory a member's.
const IDENTITY_FILE: &str = "node.json";
/// Longest `node_id`, bytes.
const MAX_NAME: usize = 256;

/// Adds the proven joiner as a learner; the leader promotes it when it has caught up. The grant has no proof yet.
pub(crate) async fn admit(
    raft: &Raft,
    bundle: &SealBundle,
    cluster_id: &[u8; 16],
    request: &AnswerRequest,
) -> Result<JoinGrant, JoinError> {
    refuse_name_in_use(&raft.status(), request)?;
    let longest = request
        .upgrade_version
        .len()
        .max(request.redundancy_zone.len());
    if longest > MAX_NAME {
        return Err(JoinError::BadRequest(
            "the version or the redundancy zone is too long".to_owned(),
        ));
    }
    let info = PeerInfo {
        name: request.server_id.clone(),
        cluster_addr: checked_address(&request.cluster_addr)?,
        api_addr: request.api_addr.clone(),
        hostname: request.hostname.clone(),
        version: request.version.clone(),
        non_voter: request.non_voter,
        leader_ineligible: request.leader_ineligible,
        upgrade_version: request.upgrade_version.clone(),
        redundancy_zone: request.redundancy_zone.clone(),
    };
    let raft_id = raft
        .add_node(info)
        .await
        .map_err(|error| JoinError::Unavailable(chain(&error)))?;
    tracing::info!(raft_id, name = %request.server_id, "a node joined; it becomes a voter when it has caught up");
    let seal_bundle =
        serde_json::to_string(bundle).map_err(|error| JoinError::Failed(error.to_string()))?;
    Ok(JoinGrant {
        cluster_id: hex::encode(cluster_id),
        raft_id,
        seal_bundle,
        proof: String::new(),
    })
}

fn refuse_name_in_use(status: &Status, request: &AnswerRequest) -> Result<(), JoinError> {
    let in_use = status.members.iter().find(|member| {
        // A new leader has heard of nobody yet: that is no sign of death.
        let just_elected = status
            .leader_since_ms
            .is_none_or(|since| clock::now_ms() < since.saturating_add(NEW_LEADER_MS));
        let alive = member.raft_id == status.raft_id
            || member.last_ack.map_or(just_elected, |age| age < ALIVE);
        // The same address cannot be held by two live nodes: that one was wiped and came back.
        alive
            && member.info.name == request.server_id
            && member.info.cluster_addr != request.cluster_addr
    });
    match in_use {
        None => Ok(()),
        Some(member) => Err(JoinError::Refused(format!(
            "a node named {} is already running at {}; give every node a unique node_id",
            member.info.name, member.info.cluster_addr
        ))),
    }
}

/// Whether a node can be named so.
pub(crate) fn check_name(name: &str) -> Result<(), JoinError> {
    if name.is_empty() || name.len() > MAX_NAME || name.chars().any(char::is_control) {
        return Err(JoinError::BadRequest(format!(
            "server_id must be 1 to {MAX_NAME} printable characters"
        )));
    }
    Ok(())
}

fn checked_address(address: &str) -> Result<String, JoinError> {
    let port = address
        .rsplit_once(':')
        .map(|(host, port)| (host, port.parse::<u16>()));
    match port {
        Some((host, Ok(port))) if !host.is_empty() && port > 0 && address.len() <= 512 => {
            Ok(address.to_owned())
        }
        _ => Err(JoinError::BadRequest(
            "cluster_addr must be host:port".to_owned(),
        )),
    }
}

/// How to reach one node of the cluster to join.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// `https://host:port`, or `http://` for a listener without TLS.
    pub(crate) address: String,
    pub(crate) tls: strongroom_client::TlsParameters,
}

impl From<Target> for RetryJoin {
    fn from(target: Target) -> Self {
        Self {
            peers: Peers::Listed(target.address),
            tls: target.tls,
        }
    }
}

/// The nodes that `stanza` stands for at this moment; an error is that of its `auto_join`.
pub(crate) async fn targets(stanza: &RetryJoin) -> Result<Vec<Target>, String> {
    let target = |address| Target {
        address,
        tls: stanza.tls.clone(),
    };
    match &stanza.peers {
        Peers::Listed(address) => Ok(vec![target(address.clone())]),
        Peers::Discovered {
            provider,
            scheme,
            port,
        } => {
            let url = |ip| format!("{scheme}://{}", SocketAddr::new(ip, *port));
            Ok(provider
                .addresses()
                .await?
                .into_iter()
                .map(url)
                .map(target)
                .collect())
        }
    }
}

/// What has come of asking for a challenge.
pub(crate) enum Challenged {
    Opened(Box<Opened>),
    /// Operators of the cluster have to unseal this node first.
    Locked(SealConfig),
}

/// A challenge that this node's seal has opened.
pub(crate) struct Opened {
    target: Target,
    answer: AnswerRequest,
    /// What was in the challenge.
    secret: SecretBytes,
}

/// Step one, joiner's side: fetches a challenge from `target` and has the HSM open it. Changes nothing and may be
/// dropped at any time.
pub(crate) async fn open_challenge(
    config: &Config,
    hsm: &Hsm,
    target: Target,
    non_voter: bool,
) -> Result<Challenged, JoinError> {
    let node_id = config.storage.node_id.clone();
    let request = ChallengeRequest {
        server_id: node_id.clone(),
    };
    let challenge: Challenge = put(&target, "challenge", &request).await?;
    let seal_config =
        SealConfig::from_json(challenge.seal_config.to_string().as_bytes()).map_err(|error| {
            JoinError::Failed(format!(
                "{} sent a seal configuration that this version does not understand: {error}",
                target.address
            ))
        })?;
    match hsm.open(&seal_config).await {
        Ok(()) => {}
        Err(HsmError::Locked) => return Ok(Challenged::Locked(seal_config)),
        Err(error) => return Err(JoinError::Unavailable(chain(&error))),
    }
    let blob = BASE64
        .decode(&challenge.challenge)
        .map_err(|_| JoinError::Failed(format!("{} sent an invalid challenge", target.address)))?;
    let secret = hsm
        .unwrap_core(gate::CHALLENGE_PATH, &blob)
        .await
        .map_err(|error| JoinError::Unavailable(chain(&error)))?;
    let salt = random_array::<16>().map_err(|error| JoinError::Failed(chain(&error)))?;
    let mut answer = AnswerRequest {
        server_id: node_id,
        answer: String::new(),
        nonce: challenge.nonce,
        salt: hex::encode(salt),
        cluster_addr: config.cluster_host_port(),
        api_addr: config.api_addr.clone(),
        hostname: hostname(),
        version: VERSION.to_owned(),
        non_voter,
        leader_ineligible: config.storage.leader_ineligible,
        upgrade_version: config.storage.autopilot_upgrade_version.clone(),
        redundancy_zone: config.storage.autopilot_redundancy_zone.clone(),
    };
    answer.answer = BASE64.encode(gate::proof(&secret, &answer));
    Ok(Challenged::Opened(Box::new(Opened {
        target,
        answer,
        secret,
    })))
}

/// Step two, joiner's side: answers, checks what comes back, and commits the identity to disk. Must not be dropped
/// half-way; it is bounded by the client's time-outs.
pub(crate) async fn finish(
    opened: Opened,
    hsm: &Hsm,
    dir: &Path,
) -> Result<(Identity, SealBundle), JoinError> {
    let Opened {
        target,
        answer,
        secret,
    } = opened;
    let failed = |error: &dyn std::error::Error| JoinError::Failed(chain(error));
    // Before the leader gives out an id: what is left of an init would refuse the new identity afterwards.
    discard_half_initialized(dir).map_err(|e| failed(&e))?;
    let grant: JoinGrant = put(&target, "answer", &answer).await?;
    if !gate::is_proved(&secret, &answer.answer, &grant) {
        return Err(JoinError::Failed(format!(
            "the response from {} is not from the leader that issued the challenge",
            target.address
        )));
    }
    let mut cluster_id = [0; 16];
    hex::decode_to_slice(&grant.cluster_id, &mut cluster_id).map_err(|e| failed(&e))?;
    let bundle = SealBundle::parse(grant.seal_bundle.as_bytes()).map_err(|e| failed(&e))?;
    // Proven before anything is kept: a bundle that this HSM cannot open would leave a node that never unseals.
    bundle.open(hsm).await.map_err(|e| failed(&e))?;
    let identity = Identity {
        cluster_id,
        raft_id: grant.raft_id,
        name: answer.server_id,
    };
    bundle.save(dir).map_err(|e| failed(&e))?;
    // Before the identity: a member without a log has lost it, and does not start.
    let (log_dir, owner) = (dir.to_owned(), identity.clone());
    let created = tokio::task::spawn_blocking(move || create_log(&log_dir, &owner)).await;
    created.map_err(|e| failed(&e))?.map_err(|e| failed(&e))?;
    fail_point("join-log-created");
    identity.save(dir).map_err(|e| failed(&e))?;
    fail_point("join-identity-saved");
    Ok((identity, bundle))
}

/// Removes what an init that was cut off left behind: nothing in it was ever acknowledged. The identity goes first, so
/// that a crash in between leaves an empty node, not one with an identity and no data.
fn discard_half_initialized(dir: &Path) -> std::io::Result<()> {
    let gone = |removed: std::io::Result<()>| match removed {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    };
    let mut any = gone(std::fs::remove_file(dir.join(IDENTITY_FILE)))?;
    files::sync_dir(dir)?;
    for name in ["raft", "state", "snapshots"] {
        any |= gone(std::fs::remove_dir_all(dir.join(name)))?;
    }
    files::sync_dir(dir)?;
    if any {
        tracing::info!("removed the data of an incomplete initialization");
    }
    Ok(())
}

/// What another node says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Other {
    /// It does not answer, or says nothing that is understood.
    Silent,
    /// It has just started and does not know yet.
    Undecided,
    /// It belongs to no cluster.
    Empty,
    /// It makes a cluster at this moment; the name of that attempt.
    ClusterCreation(String),
    /// It belongs to a cluster.
    Initialized,
}

/// Asks `target` whether it belongs to a cluster.
pub(crate) async fn ask(target: &Target) -> Other {
    asked(target).await.unwrap_or(Other::Silent)
}

async fn asked(target: &Target) -> Option<Other> {
    let response = strongroom_client::one_request(
        http::Method::GET,
        &format!("{}/v1/sys/init", target.address),
        None,
        &target.tls,
        Duration::from_secs(2),
    )
    .await
    .ok()?;
    // What a load balancer says that finds no node is no JSON.
    let body: serde_json::Value = serde_json::from_slice(response.body()).ok()?;
    if response.status() == http::StatusCode::SERVICE_UNAVAILABLE && body.get("errors").is_some() {
        return Some(Other::Undecided);
    }
    if body.get("initialized")?.as_bool()? {
        return Some(Other::Initialized);
    }
    let attempt = body.get("initializing").and_then(|id| id.as_str());
    Some(attempt.map_or(Other::Empty, |id| Other::ClusterCreation(id.to_owned())))
}

/// One step of the exchange; the answer's `data` is parsed, an error answer's text is passed on.
async fn put<Q: serde::Serialize, A: serde::de::DeserializeOwned>(
    target: &Target,
    step: &str,
    body: &Q,
) -> Result<A, JoinError> {
    let url = format!("{}/v1/sys/storage/raft/bootstrap/{step}", target.address);
    let unusable = |why: String| JoinError::Unavailable(format!("{}: {why}", target.address));
    let body = serde_json::to_vec(body).map_err(|error| unusable(error.to_string()))?;
    let response = strongroom_client::one_request(
        http::Method::PUT,
        &url,
        Some(body.into()),
        &target.tls,
        Duration::from_secs(10),
    )
    .await
    .map_err(|error| unusable(chain(&error)))?;
    let status = response.status();
    let parsed: serde_json::Value = serde_json::from_slice(response.body())
        .map_err(|_| unusable(format!("returned {status} without a JSON body")))?;
    if !status.is_success() {
        let text = parsed
            .pointer("/errors/0")
            .and_then(serde_json::Value::as_str)
            .unwrap_or("no reason given");
        return Err(unusable(format!("{status}: {text}")));
    }
    let data = parsed.get("data").cloned().unwrap_or_default();
    serde_json::from_value(data).map_err(|error| unusable(format!("unexpected response: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_checked() {
        for (address, ok) in [
            ("127.0.0.1:8201", true),
            ("[::1]:8201", true),
            ("host", false),
            (":1", false),
            ("h:0", false),
            ("h:70000", false),
        ] {
            assert_eq!(checked_address(address).is_ok(), ok, "{address}");
        }
    }
}
