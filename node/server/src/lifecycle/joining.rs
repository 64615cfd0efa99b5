//! Contacts the nodes through which an uninitialized node may join a cluster.
//!
//! A *challenge* is a secret that the cluster's seal has encrypted; decrypting it authenticates
//! this node.

use std::sync::atomic::Ordering;

use strongroom_base::errors::format_chain;
use strongroom_config::RetryJoin;
use strongroom_core::ports::{JoinError, JoinRequest};
use strongroom_kit::Failure;
use strongroom_raft::RaftIdentity;
use strongroom_seal::config::SealConfig;
use tokio::sync::oneshot;

use super::{
    JOIN_RETRY_DELAY,
    stage::{DataDirectoryError, FatalError},
};
use crate::{
    cluster::join::{self, ChallengeOutcome, JoinTarget},
    keys::bundle::SealBundle,
    process::jittered,
    shared::{JoinSource, NodePhase, SharedNodeState},
};

/// The number of targets beyond which join requests do not extend the list. Each target that does
/// not respond adds seconds to a round, which is one attempt at every target.
const MAX_TARGETS: usize = 16;

/// A `retry_join` stanza, or a node from a join request, that is tried in every round.
pub(crate) struct RetryTarget {
    pub(crate) stanza: RetryJoin,
    /// Whether this node joins as a non-voter.
    pub(crate) non_voter: bool,
    /// See [`JoinTarget::former_cluster_id`].
    pub(crate) former_cluster_id: Option<[u8; 16]>,
}

/// Enters the phase in which the node has found a cluster, but needs that cluster's unseal keys to
/// authenticate.
pub(crate) fn wait_for_unseal_keys(shared: &SharedNodeState, config: SealConfig) {
    let reason = shared.waiting_for_unseal_keys(&config);
    let is_already_waiting = matches!(
        &**shared.phase.load(),
        NodePhase::Joining { config: current, .. } if *current == config
    );
    if !is_already_waiting {
        tracing::info!("found a cluster to join; {reason}");
    }
    shared.set_phase(NodePhase::Joining {
        config,
        source: JoinSource::Peer,
        reason,
    });
}

const SEALED_TARGET_HINT: &str = "a node that is not initialized also responds as sealed, and a \
    passthrough load balancer may lead back to this node";

/// Tries each target once, and returns the first challenge. Never resolves if there are no targets.
pub(crate) async fn try_each_join_target(
    shared: &SharedNodeState,
    targets: &[RetryTarget],
) -> Result<ChallengeOutcome, JoinError> {
    if targets.is_empty() {
        return std::future::pending().await;
    }
    tokio::time::sleep(jittered(JOIN_RETRY_DELAY)).await;
    let mut seal_error = None;
    let mut reasons = Vec::new();
    for RetryTarget {
        stanza,
        non_voter,
        former_cluster_id,
    } in targets
    {
        let resolved = join::resolve_targets(stanza).await;
        reasons.extend(resolved.as_ref().err().map(ToString::to_string));
        for mut target in resolved.unwrap_or_default() {
            target.former_cluster_id = *former_cluster_id;
            let challenge = match join::fetch_challenge(&shared.config, &target).await {
                Ok(challenge) => challenge,
                Err(error) => {
                    reasons.push(error.to_string());
                    continue;
                }
            };
            shared.has_found_cluster.store(true, Ordering::Relaxed);
            match join::decrypt_challenge(
                &shared.config,
                &shared.hsm,
                target,
                challenge,
                *non_voter,
            )
            .await
            {
                Ok(outcome) => return Ok(outcome),
                Err(error) => seal_error = Some(error),
            }
        }
    }
    if reasons.is_empty() {
        reasons.push("auto_join found no nodes".to_owned());
    }
    // A node without a cluster gives this response too.
    let sealed = Failure::Sealed.to_string();
    if reasons.iter().all(|reason| reason.ends_with(&sealed)) {
        reasons.push(SEALED_TARGET_HINT.to_owned());
    }
    // Once a cluster has responded, the other targets are not the obstacle. Otherwise any of them
    // may have the telling reason.
    Err(seal_error.unwrap_or_else(|| JoinError::Unavailable(reasons.join("; "))))
}

/// Handles a join request from the API. With `retry`, the target is added to `retry_targets` and
/// the caller gets `false` immediately. Returns `None` if the node will join as soon as operators
/// have unsealed it.
pub(crate) async fn handle_join_request(
    shared: &SharedNodeState,
    request: JoinRequest,
    reply: oneshot::Sender<Result<bool, JoinError>>,
    retry_targets: &mut Vec<RetryTarget>,
) -> Option<Result<(RaftIdentity, SealBundle), JoinError>> {
    let retry = request.retry;
    let respond = |reply: oneshot::Sender<_>, result| {
        // The caller may have disconnected, which does not undo the join.
        let _ = reply.send(result);
    };
    let non_voter = request.non_voter;
    let target = match target_from_request(request) {
        Ok(target) => target,
        Err(error) => {
            let error_copy = JoinError::BadRequest(error.to_string());
            respond(reply, Err(error));
            return Some(Err(error_copy));
        }
    };

    if retry {
        let is_listed = retry_targets
            .iter()
            .filter(|other| other.former_cluster_id.is_none())
            .any(|other| other.stanza.target.matches_url(&target.address));
        if !is_listed && retry_targets.len() >= MAX_TARGETS {
            let reason = format!("already trying to join {MAX_TARGETS} nodes, which is the limit");
            respond(reply, Err(JoinError::BadRequest(reason.clone())));
            return Some(Err(JoinError::BadRequest(reason)));
        }
        if !is_listed {
            retry_targets.push(RetryTarget {
                stanza: target.into(),
                non_voter,
                former_cluster_id: None,
            });
        }
        respond(reply, Ok(false));
        return Some(Err(JoinError::Unavailable(
            "the requested node has not been contacted yet".to_owned(),
        )));
    }

    let outcome = match join::fetch_challenge(&shared.config, &target).await {
        Ok(challenge) => {
            join::decrypt_challenge(
                &shared.config,
                &shared.hsm,
                target.clone(),
                challenge,
                non_voter,
            )
            .await
        }
        Err(error) => Err(error),
    };
    let joined = match outcome {
        Ok(ChallengeOutcome::Decrypted(challenge)) => {
            join::complete_join(*challenge, &shared.hsm, &shared.config.storage.path).await
        }
        Ok(ChallengeOutcome::NeedsUnsealKeys(config)) => {
            wait_for_unseal_keys(shared, config);
            // The target that the operator named last is tried first.
            retry_targets.retain(|other| !other.stanza.target.matches_url(&target.address));
            let newest = RetryTarget {
                stanza: target.into(),
                non_voter,
                former_cluster_id: None,
            };
            retry_targets.insert(0, newest);
            retry_targets.truncate(MAX_TARGETS);
            respond(reply, Ok(true));
            return None;
        }
        Err(error) => Err(error),
    };

    Some(match joined {
        Ok(membership) => {
            respond(reply, Ok(true));
            Ok(membership)
        }
        Err(error) => {
            let error_copy = JoinError::Unavailable(error.to_string());
            respond(reply, Err(error));
            Err(error_copy)
        }
    })
}

fn target_from_request(request: JoinRequest) -> Result<JoinTarget, JoinError> {
    if !request.auto_join.is_empty() {
        return Err(JoinError::BadRequest(
            "auto_join is supported only in the configuration file; specify a node in \
             leader_api_addr"
                .to_owned(),
        ));
    }
    if request.leader_api_addr.is_empty() {
        return Err(JoinError::BadRequest(
            "leader_api_addr must be set".to_owned(),
        ));
    }
    let tls = strongroom_client::ClientTlsSettings::from_pem(
        &request.leader_ca_cert,
        &request.leader_client_cert,
        &request.leader_client_key,
        &request.leader_tls_servername,
    )
    .map_err(|error| JoinError::BadRequest(format_chain(&error)))?;
    Ok(JoinTarget {
        address: request.leader_api_addr.trim_end_matches('/').to_owned(),
        tls,
        former_cluster_id: None,
    })
}

/// The `retry_join` stanzas. One that equals `api_addr` is included: both may be a load balancer.
pub(crate) fn configured_targets(shared: &SharedNodeState) -> Result<Vec<RetryJoin>, FatalError> {
    shared
        .config
        .storage
        .retry_join
        .iter()
        .map(|stanza| {
            let tls = stanza.validated_tls_settings().map_err(|error| {
                let dir = &shared.config.storage.path;
                FatalError::data_directory(dir, DataDirectoryError::RetryJoin(error))
            })?;
            Ok(RetryJoin {
                target: stanza.target.clone(),
                tls,
            })
        })
        .collect()
}
