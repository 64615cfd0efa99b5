//! Tries the nodes that an uninitialized node may join.

use strongroom_base::errors::chain;
use strongroom_config::RetryJoin;
use strongroom_core::ports::{JoinError, JoinRequest};
use strongroom_raft::Identity;
use strongroom_seal::config::SealConfig;
use tokio::sync::oneshot;

use super::{JOIN_PAUSE, stage::FatalError};
use crate::{
    cluster::join::{self, Challenged, Target},
    keys::bundle::SealBundle,
    process::jittered,
    shared::{Phase, Shared},
};

/// Nodes to join that are tried in turn: each that does not answer costs seconds of a round.
const MAX_TARGETS: usize = 16;
/// For `seal-status`.
pub(crate) const WAITS: &str = "the node is waiting for unseal keys (`operator unseal`)";

/// There is a cluster to join, and only its operators can let this node prove that it may.
pub(crate) fn wait_for_unseal_keys(shared: &Shared, config: SealConfig) {
    let why = WAITS.to_owned();
    if !matches!(&**shared.phase.load(), Phase::Joining { config: known, .. } if *known == config) {
        tracing::info!("found a cluster to join; {WAITS}");
    }
    shared.set_phase(Phase::Joining { config, why });
}

/// The first target that gives a challenge; waits for ever when there is none to try.
pub(crate) async fn join_round(
    shared: &Shared,
    targets: &[(RetryJoin, bool)],
) -> Result<Challenged, JoinError> {
    if targets.is_empty() {
        return std::future::pending().await;
    }
    tokio::time::sleep(jittered(JOIN_PAUSE)).await;
    let mut last = None;
    for (stanza, non_voter) in targets {
        match first_challenge(shared, stanza, *non_voter).await {
            Ok(challenged) => return Ok(challenged),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| JoinError::Failed("no node to join".to_owned())))
}

/// Tries the nodes of one stanza. The error has every node's reason: the last alone may be this node's own.
async fn first_challenge(
    shared: &Shared,
    stanza: &RetryJoin,
    non_voter: bool,
) -> Result<Challenged, JoinError> {
    let mut reasons = Vec::new();
    for target in join::targets(stanza)
        .await
        .map_err(JoinError::Unavailable)?
    {
        match join::open_challenge(&shared.config, &shared.hsm, target, non_voter).await {
            Ok(challenged) => return Ok(challenged),
            Err(error) => reasons.push(error),
        }
    }
    let all = reasons
        .into_iter()
        .reduce(|all, next| JoinError::Unavailable(format!("{all}; {next}")));
    Err(all.unwrap_or_else(|| JoinError::Unavailable("auto_join found no nodes".to_owned())))
}

/// A join asked for through the API. With `retry` the target joins the list and the caller gets `false` at once. `None`: it joins as
/// soon as operators have unsealed this node.
pub(crate) async fn ordered_join(
    shared: &Shared,
    request: JoinRequest,
    reply: oneshot::Sender<Result<bool, JoinError>>,
    retrying: &mut Vec<(RetryJoin, bool)>,
) -> Option<Result<(Identity, SealBundle), JoinError>> {
    let retry = request.retry;
    let answer = |reply: oneshot::Sender<_>, result| {
        // The caller may have gone away; the join stands all the same.
        let _ = reply.send(result);
    };
    let non_voter = request.non_voter;
    let target = match target_of(request) {
        Ok(target) => target,
        Err(error) => {
            let copy = JoinError::BadRequest(error.to_string());
            answer(reply, Err(error));
            return Some(Err(copy));
        }
    };
    if retry {
        let known = retrying
            .iter()
            .any(|(other, _)| other.peers.is(&target.address));
        if !known && retrying.len() >= MAX_TARGETS {
            let why = format!("already trying to join {MAX_TARGETS} nodes, which is the limit");
            answer(reply, Err(JoinError::BadRequest(why.clone())));
            return Some(Err(JoinError::BadRequest(why)));
        }
        if !known {
            retrying.push((target.into(), non_voter));
        }
        answer(reply, Ok(false));
        return Some(Err(JoinError::Unavailable(
            "the requested node has not been contacted yet".to_owned(),
        )));
    }
    let challenged =
        join::open_challenge(&shared.config, &shared.hsm, target.clone(), non_voter).await;
    let joined = match challenged {
        Ok(Challenged::Opened(opened)) => {
            join::finish(*opened, &shared.hsm, &shared.config.storage.path).await
        }
        Ok(Challenged::Locked(config)) => {
            wait_for_unseal_keys(shared, config);
            // What the operator has named last is what he means.
            retrying.retain(|(other, _)| !other.peers.is(&target.address));
            retrying.insert(0, (target.into(), non_voter));
            retrying.truncate(MAX_TARGETS);
            answer(reply, Ok(true));
            return None;
        }
        Err(error) => Err(error),
    };
    Some(match joined {
        Ok(done) => {
            answer(reply, Ok(true));
            Ok(done)
        }
        Err(error) => {
            let copy = JoinError::Unavailable(error.to_string());
            answer(reply, Err(error));
            Err(copy)
        }
    })
}

fn target_of(request: JoinRequest) -> Result<Target, JoinError> {
    if !request.auto_join.is_empty() {
        return Err(JoinError::BadRequest(
            "auto_join is supported only in the configuration file; specify a node in leader_api_addr".to_owned(),
        ));
    }
    if request.leader_api_addr.is_empty() {
        return Err(JoinError::BadRequest(
            "leader_api_addr must be set".to_owned(),
        ));
    }
    let tls = strongroom_client::TlsParameters::from_pem(
        &request.leader_ca_cert,
        &request.leader_client_cert,
        &request.leader_client_key,
        &request.leader_tls_servername,
    )
    .map_err(|error| JoinError::BadRequest(chain(&error)))?;
    Ok(Target {
        address: request.leader_api_addr.trim_end_matches('/').to_owned(),
        tls,
    })
}

pub(crate) fn configured_targets(shared: &Shared) -> Result<Vec<RetryJoin>, FatalError> {
    let own = &shared.config.api_addr;
    shared
        .config
        .storage
        .retry_join
        .iter()
        // One configuration for all nodes names the node itself too.
        .filter(|stanza| !stanza.peers.is(own))
        .map(|stanza| {
            let tls = stanza
                .tls_parameters()
                .map_err(|error| FatalError::DataDirectory {
                    dir: shared.config.storage.path.clone(),
                    why: format!("retry_join: {}", chain(&error)),
                })?;
            Ok(RetryJoin {
                peers: stanza.peers.clone(),
                tls,
            })
        })
        .collect()
}
