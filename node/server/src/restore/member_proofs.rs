//! Requests a [proof](super::key_proof) from every member, and decides whether a restore may
//! proceed.
//!
//! | A member | Without force | With force |
//! |---|---|---|
//! | cannot open a key | rejected | rejected |
//! | does not respond, or runs version 0.1.0 | allowed if the snapshot needs only the cluster's active seal key | allowed |
//!
//! A majority of the voters must respond in any case.

use std::{
    future::ready,
    time::{Duration, Instant},
};

use strongroom_core::{
    ports::SnapshotError,
    restore::{NodeProof, ProofStatus},
};
use strongroom_raft::RaftId;

use super::key_proof::{self, KeyProofFailure, KeyProofRequest, KeyProofResponse};
use crate::{
    cluster::snapshot_error::{bad_snapshot, unavailable},
    handles::NodeClusterHandle,
    net::member_call::MemberCallError,
};

/// Added to a member's own timeout, so that its response arrives before the call times out.
const NETWORK_MARGIN: Duration = Duration::from_secs(5);
/// The most failures per node that an error message lists.
const MAX_LISTED_FAILURES: usize = 8;

/// The outcome of one member's proof.
pub(crate) struct MemberProof {
    pub(crate) raft_id: RaftId,
    name: String,
    voter: bool,
    /// The keys that the member cannot open, or why the call failed.
    outcome: Result<Vec<KeyProofFailure>, MemberCallError>,
}

/// The conditions under which a restore may proceed without a member's proof.
#[derive(Clone, Copy)]
pub(crate) struct MissingProofPolicy {
    pub(crate) force: bool,
    /// Every value can be decrypted with the key that each member needs at startup anyway.
    pub(crate) needs_only_active_key: bool,
}

impl MemberProof {
    /// The proof of a node that is in no cluster.
    pub(crate) fn standalone(name: &str, failures: Vec<KeyProofFailure>) -> Self {
        Self {
            raft_id: RaftId(0),
            name: name.to_owned(),
            voter: true,
            outcome: Ok(failures),
        }
    }

    pub(crate) fn report(&self) -> NodeProof {
        NodeProof {
            node_id: self.name.clone(),
            status: match &self.outcome {
                Ok(_) => ProofStatus::Verified,
                Err(MemberCallError::Unsupported) => ProofStatus::Unsupported,
                Err(MemberCallError::Failed(_)) => ProofStatus::Unreachable,
            },
        }
    }

    fn failures(&self) -> &[KeyProofFailure] {
        self.outcome.as_deref().unwrap_or_default()
    }

    /// Why the member has provided no proof; `None` if it has.
    fn missing_proof_reason(&self) -> Option<String> {
        let name = &self.name;
        Some(match self.outcome.as_ref().err()? {
            MemberCallError::Unsupported => {
                format!("node {name} runs version 0.1.0, which cannot prove that it opens the keys")
            }
            MemberCallError::Failed(reason) => format!("node {name} does not respond ({reason})"),
        })
    }
}

/// Requests proofs from all other members, including learners, in parallel. `local_failures` is
/// this node's own result.
pub(crate) async fn collect_proofs(
    cluster: &NodeClusterHandle,
    request: &KeyProofRequest,
    local_failures: &[KeyProofFailure],
) -> Vec<MemberProof> {
    tracing::info!("asking the members whether they can open a snapshot's keys");
    let deadline = Instant::now() + key_proof::PROOF_TIMEOUT + NETWORK_MARGIN;
    let members = cluster.raft.status().members;
    let local = || KeyProofResponse {
        failures: local_failures.to_vec(),
    };
    let responses = if key_proof::is_disabled() {
        members
            .into_iter()
            .map(|member| (member, Ok(local())))
            .collect()
    } else {
        cluster
            .ask_members(members, &key_proof::CALL, request, deadline, || {
                ready(local())
            })
            .await
    };
    let proofs = responses.into_iter().map(|(member, response)| MemberProof {
        raft_id: RaftId(member.raft_id),
        name: member.info.name,
        voter: member.voter,
        outcome: response.map(|response| response.failures),
    });
    proofs.collect()
}

/// Rejects the restore, or returns a warning for each member that has provided no proof.
pub(crate) fn evaluate_proofs(
    members: &[MemberProof],
    policy: MissingProofPolicy,
) -> Result<Vec<String>, SnapshotError> {
    if members.iter().any(|proof| !proof.failures().is_empty()) {
        return Err(rejection_error(members));
    }

    let is_unreachable =
        |proof: &&MemberProof| matches!(proof.outcome, Err(MemberCallError::Failed(_)));
    let unreachable = || members.iter().filter(is_unreachable);
    let voters = members.iter().filter(|proof| proof.voter).count();
    let has_majority = 2 * unreachable().filter(|proof| proof.voter).count() < voters;
    let may_skip = policy.force || policy.needs_only_active_key;
    if unreachable().next().is_some() && !(may_skip && has_majority) {
        let missing_proofs: Vec<_> = unreachable()
            .filter_map(MemberProof::missing_proof_reason)
            .collect();
        let remedy = if has_majority {
            "the snapshot needs keys other than the cluster's active one (`snapshot inspect` \
             lists them): start or remove such a node, or use -force to restore without its proof"
        } else {
            "a majority of the voters must respond"
        };
        return Err(unavailable(format!(
            "every member must prove that it can open the snapshot's keys, so nothing was \
             changed: {}; {remedy}",
            missing_proofs.join("; ")
        )));
    }

    // A proof may also be missing because the member runs a version without proofs.
    let missing_proofs: Vec<_> = members
        .iter()
        .filter_map(MemberProof::missing_proof_reason)
        .collect();
    if !(missing_proofs.is_empty() || may_skip) {
        return Err(bad_snapshot(format!(
            "the snapshot needs keys other than the cluster's active one, so nothing was changed: \
             {}; upgrade such a node, or make sure that it has the keys that `snapshot inspect` \
             lists and use -force",
            missing_proofs.join("; ")
        )));
    }
    Ok(missing_proofs)
}

/// Builds an error that names each node that cannot open a key, and the key.
pub(crate) fn rejection_error(members: &[MemberProof]) -> SnapshotError {
    let failed = || members.iter().filter(|proof| !proof.failures().is_empty());
    let describe = |member: &MemberProof| {
        let listed = member.failures().iter().take(MAX_LISTED_FAILURES);
        let name = &member.name;
        let listed = listed.map(|failure| format!("node {name} cannot open {}", failure.message));
        listed.collect::<Vec<_>>().join("; ")
    };
    let reason = format!(
        "the snapshot's keys cannot be opened with this HSM or seal configuration, so nothing was \
         changed: {}",
        failed().map(describe).collect::<Vec<_>>().join("; ")
    );
    let has_transient_failure =
        |proof: &MemberProof| proof.failures().iter().any(|failure| failure.is_transient);
    if failed().all(has_transient_failure) {
        unavailable(reason)
    } else {
        bad_snapshot(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `v`: verified, `m`: a key is missing, `o`: the HSM has an outage, `u`: unreachable, `l`: an
    /// unreachable learner, `x`: 0.1.0.
    fn member(code: char) -> MemberProof {
        let failure = |is_transient| KeyProofFailure {
            message: "key `a`".to_owned(),
            is_transient,
        };
        MemberProof {
            raft_id: RaftId(1),
            name: code.to_string(),
            voter: code != 'l',
            outcome: match code {
                'v' => Ok(Vec::new()),
                'm' | 'o' => Ok(vec![failure(code == 'o')]),
                'x' => Err(MemberCallError::Unsupported),
                _ => Err(MemberCallError::Failed("timeout".to_owned())),
            },
        }
    }

    #[test]
    fn force_overrides_a_missing_proof_but_not_a_failed_one() {
        // The number of warnings, or the HTTP status.
        for (members, force, needs_only_active_key, want) in [
            ("vvv", false, false, Ok(0)),
            ("vvm", true, true, Err(400)),
            ("vvo", true, true, Err(503)),
            ("vom", false, false, Err(400)),
            ("vvu", false, true, Ok(1)),
            ("vvu", false, false, Err(503)),
            ("vvvl", false, false, Err(503)),
            ("vvu", true, false, Ok(1)),
            ("vll", true, false, Ok(2)),
            ("vvuu", true, true, Err(503)),
            ("vxx", false, true, Ok(2)),
            ("vxx", false, false, Err(400)),
            ("vxu", true, false, Ok(2)),
        ] {
            let proofs: Vec<_> = members.chars().map(member).collect();
            let policy = MissingProofPolicy {
                force,
                needs_only_active_key,
            };
            let decided = evaluate_proofs(&proofs, policy).map(|warnings| warnings.len());
            let is_bad = |error| matches!(error, SnapshotError::BadSnapshot(_));
            let decided = decided.map_err(|error| if is_bad(error) { 400 } else { 503 });
            assert_eq!(decided, want, "{members}, force: {force}");
        }
    }
}
