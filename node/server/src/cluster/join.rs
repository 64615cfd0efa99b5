//! Joining a cluster: the joiner proves that its seal holds the cluster's key, and gets a Raft ID
//! and the seal bundle.
//!
//! The exchange has two requests, named as in Vault, to the API port of any node (a follower
//! forwards them to the leader):
//! 1. challenge: the leader returns a secret that its HSM has encrypted;
//! 2. answer: the joiner sends an HMAC under that secret over all its claims about itself. Only
//!    then does the leader assign a Raft ID. Its response, the *grant*, has that ID and the seal
//!    bundle, and is authenticated in the same way.
//!
//! Invariants
//! - The cluster's state does not change before the leader has verified the answer; a node whose
//!   HSM holds another key is rejected.
//! - The joiner stores nothing of the cluster before it has verified the grant. Before that it only
//!   removes the remains of an interrupted init.
//! - The join takes effect on the joiner when it writes `node.json`, the last step; everything
//!   before that can be repeated.
//! - `join_gate.rs` issues the challenges and verifies the answers.

use std::{net::SocketAddr, path::Path, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use strongroom_base::{VERSION, clock, errors::format_chain};
use strongroom_config::{RetryJoin, RetryJoinTarget, ServerConfig};
use strongroom_core::ports::{
    ChallengeRequest, JoinAnswerRequest, JoinChallenge, JoinError, JoinGrant,
};
use strongroom_kit::time::UnixMillis;
use strongroom_raft::{PeerInfo, Raft, RaftIdentity, RaftNodeStatus, create_log, fail_point};
use strongroom_seal::{
    config::SealConfig,
    hsm::{Hsm, HsmError},
    secret::{SecretBytes, random_array},
};

use super::{join_gate, leave};
use crate::{
    keys::bundle::SealBundle,
    process::{files, hostname, options::cluster_uuid},
};

/// A member that responded within this time is alive, so a joiner with its name means that two
/// nodes were given the same name.
const MEMBER_ALIVE_WINDOW: Duration = Duration::from_secs(60);
/// For this long after its election, a leader assumes that members it has not heard from are alive.
const NEW_LEADER_GRACE: Duration = Duration::from_secs(60);
/// Written by `raft`. Its presence marks the directory as a cluster member's.
const IDENTITY_FILE: &str = "node.json";
/// How often a target that reports no cluster is asked again. It may be a load balancer that also
/// sends requests to uninitialized nodes.
const LOAD_BALANCER_SAMPLES: usize = 8;
/// The maximum length of `node_id`, the upgrade version and the redundancy zone.
const MAX_NAME_BYTES: usize = 256;

/// Adds an authenticated joiner as a learner; the leader promotes it when it has caught up, unless
/// it is a non-voter. The returned grant is not signed yet.
pub(crate) async fn admit_learner(
    raft: &Raft,
    bundle: &SealBundle,
    cluster_id: &[u8; 16],
    request: &JoinAnswerRequest,
) -> Result<JoinGrant, JoinError> {
    let mut status = raft.status();
    status
        .members
        .retain(|member| !raft.has_stopped(member.raft_id));
    ensure_name_unused(&status, request)?;
    let longest = request
        .upgrade_version
        .len()
        .max(request.redundancy_zone.len());
    if longest > MAX_NAME_BYTES {
        return Err(JoinError::BadRequest(
            "the version or the redundancy zone is too long".to_owned(),
        ));
    }

    let info = PeerInfo {
        name: request.server_id.clone(),
        cluster_addr: validate_cluster_addr(&request.cluster_addr)?,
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
        .map_err(|error| JoinError::Unavailable(format_chain(&error)))?;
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

fn ensure_name_unused(
    status: &RaftNodeStatus,
    request: &JoinAnswerRequest,
) -> Result<(), JoinError> {
    let in_use = status.members.iter().find(|member| {
        // A new leader has not heard from any member yet, which does not mean that they are dead.
        let just_elected = status
            .leader_since_ms
            .is_none_or(|since| clock::system_ms() < (UnixMillis(since) + NEW_LEADER_GRACE).0);
        let alive = member.raft_id == status.raft_id
            || member
                .last_ack
                .map_or(just_elected, |age| age < MEMBER_ALIVE_WINDOW);
        // Two live nodes cannot have the same address: a joiner at the member's address is that
        // member, wiped and restarted.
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

/// Checks that `name` is a valid node ID.
pub(crate) fn validate_node_id(name: &str) -> Result<(), JoinError> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.chars().any(char::is_control) {
        return Err(JoinError::BadRequest(format!(
            "server_id must be 1 to {MAX_NAME_BYTES} printable characters"
        )));
    }
    Ok(())
}

fn validate_cluster_addr(address: &str) -> Result<String, JoinError> {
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
pub(crate) struct JoinTarget {
    /// `https://host:port`, or `http://` for a listener without TLS.
    pub(crate) address: String,
    pub(crate) tls: strongroom_client::ClientTlsSettings,
    /// The only cluster that may be joined there, if the node has left one.
    pub(crate) former_cluster_id: Option<[u8; 16]>,
}

impl JoinTarget {
    fn ensure_same_cluster(&self, found: &str) -> Result<(), JoinError> {
        match self.former_cluster_id.as_ref().map(cluster_uuid) {
            Some(former) if former != found => Err(JoinError::Refused(format!(
                "{} belongs to the cluster {found}, but this node has left the cluster {former}; \
                 to join it anyway, use `operator raft join` or an empty data directory",
                self.address
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// Reads an unauthenticated endpoint under `sys/`. The error page of a load balancer that finds
    /// no node is not JSON, so it counts as no response.
    async fn read_status(&self, path: &str) -> Option<(http::StatusCode, serde_json::Value)> {
        let url = format!("{}/v1/sys/{path}", self.address);
        let timeout = Duration::from_secs(2);
        let sending =
            strongroom_client::send_once(http::Method::GET, &url, None, &self.tls, timeout);
        let response = sending.await.ok()?;
        Some((
            response.status(),
            serde_json::from_slice(response.body()).ok()?,
        ))
    }
}

impl From<JoinTarget> for RetryJoin {
    fn from(target: JoinTarget) -> Self {
        Self {
            target: RetryJoinTarget::LeaderApiAddr(target.address),
            tls: target.tls,
        }
    }
}

/// Returns the nodes that `stanza` currently resolves to. Only `auto_join` can fail.
pub(crate) async fn resolve_targets(stanza: &RetryJoin) -> Result<Vec<JoinTarget>, JoinError> {
    let target = |address| JoinTarget {
        address,
        tls: stanza.tls.clone(),
        former_cluster_id: None,
    };
    match &stanza.target {
        RetryJoinTarget::LeaderApiAddr(address) => Ok(vec![target(address.clone())]),
        RetryJoinTarget::AutoJoin {
            provider,
            scheme,
            port,
        } => {
            let url = |ip| format!("{scheme}://{}", SocketAddr::new(ip, *port));
            let addresses = provider
                .addresses()
                .await
                .map_err(|error| JoinError::Unavailable(format_chain(&error)))?;
            Ok(addresses.into_iter().map(url).map(target).collect())
        }
    }
}

/// The result of requesting a challenge.
pub(crate) enum ChallengeOutcome {
    Decrypted(Box<DecryptedChallenge>),
    /// Operators must first unseal this node with the cluster's unseal keys.
    NeedsUnsealKeys(SealConfig),
}

/// A challenge that this node's seal has decrypted.
pub(crate) struct DecryptedChallenge {
    target: JoinTarget,
    answer: JoinAnswerRequest,
    /// The plaintext of the challenge.
    secret: SecretBytes,
}

/// Step 1 on the joiner: fetches a challenge from `target`.
pub(crate) async fn fetch_challenge(
    config: &ServerConfig,
    target: &JoinTarget,
) -> Result<JoinChallenge, JoinError> {
    // Only the grant proves the ID, but by then the other cluster has added a member.
    if target.former_cluster_id.is_some()
        && let Some((_, status)) = target.read_status("seal-status").await
        && let Some(found) = status.get("cluster_id").and_then(|id| id.as_str())
    {
        target.ensure_same_cluster(found)?;
    }
    let request = ChallengeRequest {
        server_id: config.storage.node_id.clone(),
    };
    send_join_request(target, "challenge", Some(&request)).await
}

/// Decrypts the challenge of `target` with the HSM. Stores nothing of the cluster, and may be
/// cancelled at any time.
pub(crate) async fn decrypt_challenge(
    config: &ServerConfig,
    hsm: &Hsm,
    target: JoinTarget,
    challenge: JoinChallenge,
    non_voter: bool,
) -> Result<ChallengeOutcome, JoinError> {
    let seal_config =
        SealConfig::from_json(challenge.seal_config.to_string().as_bytes()).map_err(|error| {
            JoinError::Failed(format!(
                "{} sent a seal configuration that this version does not understand: {error}",
                target.address
            ))
        })?;
    match hsm.open(&seal_config).await {
        Ok(()) => {}
        Err(HsmError::Locked) => return Ok(ChallengeOutcome::NeedsUnsealKeys(seal_config)),
        Err(error) => return Err(JoinError::Unavailable(format_chain(&error))),
    }

    let wrapped_secret = BASE64
        .decode(&challenge.challenge)
        .map_err(|_| JoinError::Failed(format!("{} sent an invalid challenge", target.address)))?;
    #[expect(clippy::disallowed_methods, reason = "answers the join challenge")]
    let secret = hsm
        .unwrap_core(join_gate::CHALLENGE_PATH, &wrapped_secret)
        .await
        .map_err(|error| JoinError::Unavailable(format_chain(&error)))?;

    let salt = random_array::<16>().map_err(|error| JoinError::Failed(format_chain(&error)))?;
    let mut answer = JoinAnswerRequest {
        server_id: config.storage.node_id.clone(),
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
    answer.answer = BASE64.encode(join_gate::joiner_proof(&secret, &answer));
    Ok(ChallengeOutcome::Decrypted(Box::new(DecryptedChallenge {
        target,
        answer,
        secret,
    })))
}

/// Step 2 on the joiner: sends the answer, verifies the grant, and commits the identity to disk.
/// Must not be cancelled; the HTTP client's timeouts bound its duration.
pub(crate) async fn complete_join(
    challenge: DecryptedChallenge,
    hsm: &Hsm,
    dir: &Path,
) -> Result<(RaftIdentity, SealBundle), JoinError> {
    let DecryptedChallenge {
        target,
        answer,
        secret,
    } = challenge;
    let failed = |error: &dyn std::error::Error| JoinError::Failed(format_chain(error));

    // Do this before the leader assigns an ID: stores that an interrupted init has left belong to
    // another identity, and would not open afterwards.
    if !leave::has_left(dir).map_err(|e| failed(&e))? {
        discard_incomplete_init(dir).map_err(|e| failed(&e))?;
    }
    let grant: JoinGrant = send_join_request(&target, "answer", Some(&answer)).await?;
    if !join_gate::is_grant_authentic(&secret, &answer.answer, &grant) {
        return Err(JoinError::Failed(format!(
            "the response from {} is not from the leader that issued the challenge",
            target.address
        )));
    }

    let mut cluster_id = [0; 16];
    hex::decode_to_slice(&grant.cluster_id, &mut cluster_id).map_err(|e| failed(&e))?;
    target.ensure_same_cluster(&cluster_uuid(&cluster_id))?;
    let bundle = SealBundle::parse(grant.seal_bundle.as_bytes()).map_err(|e| failed(&e))?;
    // Test the bundle before storing anything: if this HSM cannot decrypt it, the node would never
    // unseal.
    bundle.open(hsm).await.map_err(|e| failed(&e))?;

    let identity = RaftIdentity {
        cluster_id,
        raft_id: grant.raft_id,
        name: answer.server_id,
    };
    leave::archive_old_data(dir).map_err(|e| failed(&e))?;
    bundle.save(dir).map_err(|e| failed(&e))?;
    // Create the log before the identity: a member without a log is assumed to have lost it, and
    // refuses to start.
    let log_dir = dir.to_owned();
    let owner = identity.clone();
    let created = tokio::task::spawn_blocking(move || create_log(&log_dir, &owner)).await;
    created.map_err(|e| failed(&e))?.map_err(|e| failed(&e))?;
    fail_point("join-log-created");
    identity.save(dir).map_err(|e| failed(&e))?;
    fail_point("join-identity-saved");
    Ok((identity, bundle))
}

/// Removes the remains of an interrupted init, none of which was ever acknowledged. The identity is
/// removed first, so that a crash in between leaves an empty node, not one with an identity and no
/// data.
pub(crate) fn discard_incomplete_init(dir: &Path) -> std::io::Result<()> {
    let was_removed = |removed: std::io::Result<()>| match removed {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    };
    let mut any_removed = was_removed(std::fs::remove_file(dir.join(IDENTITY_FILE)))?;
    files::sync_dir(dir)?;
    for name in ["raft", "state", "snapshots"] {
        any_removed |= was_removed(std::fs::remove_dir_all(dir.join(name)))?;
    }
    files::sync_dir(dir)?;
    if any_removed {
        tracing::info!("removed the data of an incomplete initialization");
    }
    Ok(())
}

/// The initialization state that another node reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerInitState {
    /// The node does not respond, or its response is not understood.
    Unreachable,
    /// The node has just started, and does not know its state yet.
    Starting,
    /// The node belongs to no cluster.
    Uninitialized,
    /// The node is creating a cluster. Holds the ID of that attempt.
    Initializing(String),
    /// The node belongs to a cluster.
    Initialized,
}

/// Queries whether `target` belongs to a cluster.
pub(crate) async fn query_init_state(target: &JoinTarget) -> PeerInitState {
    let Some(state) = try_query_init_state(target).await else {
        return PeerInitState::Unreachable;
    };
    if matches!(
        state,
        PeerInitState::Uninitialized | PeerInitState::Initializing(_)
    ) {
        let queries = (0..LOAD_BALANCER_SAMPLES).map(|_| try_query_init_state(target));
        if futures_util::future::join_all(queries)
            .await
            .contains(&Some(PeerInitState::Initialized))
        {
            return PeerInitState::Initialized;
        }
    }
    state
}

async fn try_query_init_state(target: &JoinTarget) -> Option<PeerInitState> {
    let (status, body) = target.read_status("init").await?;
    if status == http::StatusCode::SERVICE_UNAVAILABLE && body.get("errors").is_some() {
        return Some(PeerInitState::Starting);
    }
    if body.get("initialized")?.as_bool()? {
        return Some(PeerInitState::Initialized);
    }
    let attempt = body.get("initializing").and_then(|id| id.as_str());
    Some(attempt.map_or(PeerInitState::Uninitialized, |id| {
        PeerInitState::Initializing(id.to_owned())
    }))
}

/// Sends one request of the exchange, and parses the response's `data`. The text of an error
/// response is passed on.
pub(crate) async fn send_join_request<
    Request: serde::Serialize,
    Response: serde::de::DeserializeOwned,
>(
    target: &JoinTarget,
    step: &str,
    body: Option<&Request>,
) -> Result<Response, JoinError> {
    let url = format!("{}/v1/sys/storage/raft/bootstrap/{step}", target.address);
    let unavailable =
        |reason: String| JoinError::Unavailable(format!("{}: {reason}", target.address));
    let body = body
        .map(serde_json::to_vec)
        .transpose()
        .map_err(|error| unavailable(error.to_string()))?;
    let response = strongroom_client::send_once(
        if body.is_some() {
            http::Method::PUT
        } else {
            http::Method::GET
        },
        &url,
        body.map(Into::into),
        &target.tls,
        Duration::from_secs(10),
    )
    .await
    .map_err(|error| unavailable(format_chain(&error)))?;

    let status = response.status();
    let parsed: serde_json::Value = serde_json::from_slice(response.body()).map_err(|_| {
        let hint = if status.is_server_error() {
            ", like a load balancer without a healthy node; if a cluster exists behind it, \
             initializing this node would create a second one"
        } else {
            ""
        };
        unavailable(format!("returned {status} without a JSON body{hint}"))
    })?;
    if !status.is_success() {
        let text = parsed
            .pointer("/errors/0")
            .and_then(serde_json::Value::as_str)
            .unwrap_or("no reason given");
        return Err(unavailable(format!("{status}: {text}")));
    }

    let data = parsed.get("data").cloned().unwrap_or_default();
    serde_json::from_value(data)
        .map_err(|error| unavailable(format!("unexpected response: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_address_needs_a_host_and_a_valid_port() {
        for (address, ok) in [
            ("127.0.0.1:8201", true),
            ("[::1]:8201", true),
            ("host", false),
            (":1", false),
            ("h:0", false),
            ("h:70000", false),
        ] {
            assert_eq!(validate_cluster_addr(address).is_ok(), ok, "{address}");
        }
    }
}
