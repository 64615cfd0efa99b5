//! Decides when a node that has just joined reports itself healthy.
//!
//! An orchestrator that replaces machines stops the next old node as soon as the new one passes its health check. So the check fails
//! while losing a voter would cost the quorum and a pending promotion or demotion is about to change that. The node serves requests meanwhile.
//!
//! Invariants
//! - Once ready, a node stays ready.
//! - A voter that restarts is ready at once: it adds to the quorum by running.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use strongroom_raft::{Raft, RaftMemberStatus};
use tokio::sync::{Mutex, watch};

/// The fewest voters that tolerate a failure.
const MIN_REDUNDANT_VOTERS: usize = 3;
/// For one evaluation; load balancers commonly allow a health check 2 to 5 seconds.
const EVALUATION_TIMEOUT: Duration = Duration::from_millis(1800);
/// Between evaluations when no health check asks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The release whose leader gives a newer node no vote even when quorum depends on it.
const VOTE_WITHHOLDING_VERSION: &str = "0.1.0";
/// How long such a cluster must be without failure tolerance before a learner asks for a vote; autopilot's default
/// `last_contact_threshold`, so that a restart is waited out.
const VOTER_TIMEOUT: Duration = Duration::from_secs(10);

/// See the module's description.
pub(crate) struct Readiness {
    /// Whether this process has joined the cluster, as opposed to having started as a member.
    has_joined: bool,
    is_ready: AtomicBool,
    /// Held during an evaluation: health checks need no token, and must not multiply calls to other nodes.
    evaluation_lock: Mutex<()>,
}

impl Readiness {
    pub(crate) fn new(has_joined: bool) -> Self {
        Self {
            has_joined,
            is_ready: AtomicBool::new(false),
            evaluation_lock: Mutex::default(),
        }
    }

    /// Whether the node is ready; asks the other members if it has not been so far.
    pub(crate) async fn check(&self, raft: &Raft) -> bool {
        let is_ready = || self.is_ready.load(Ordering::Relaxed);
        if is_ready() {
            return true;
        }
        let status = raft.status();
        let local_member = status.members.iter().find(|m| m.raft_id == status.raft_id);
        match local_member {
            // The membership has not been read from disk yet.
            None if !self.has_joined => return true,
            Some(local_member)
                if local_member.info.non_voter || (local_member.voter && !self.has_joined) =>
            {
                self.is_ready.store(true, Ordering::Relaxed);
            }
            Some(_) | None => {
                let evaluate = async {
                    let _guard = self.evaluation_lock.lock().await;
                    if !is_ready()
                        && MemberAvailability::query(raft)
                            .await
                            .is_some_and(|availability| availability.is_settled())
                    {
                        self.is_ready.store(true, Ordering::Relaxed);
                    }
                };
                // A timeout leaves it not ready.
                let _ = tokio::time::timeout(EVALUATION_TIMEOUT, evaluate).await;
            }
        }
        is_ready()
    }

    /// Evaluates until the node is ready, so that a much later first health check does not meet an unrelated failure.
    pub(crate) async fn wait_until_ready(&self, raft: &Raft) {
        while !self.is_ready.load(Ordering::Relaxed) {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.check(raft).await;
        }
    }
}

/// The committed membership, each member with whether it is available now.
struct MemberAvailability(Vec<(RaftMemberStatus, bool)>);

impl MemberAvailability {
    /// `None` without a leader, or during a membership change.
    async fn query(raft: &Raft) -> Option<Self> {
        let deadline = Instant::now() + EVALUATION_TIMEOUT;
        let index = raft.read_index(deadline).await.ok()?;
        raft.wait_applied(index, deadline).await.ok()?;
        let status = raft.status();
        if status.membership_index > status.committed {
            return None;
        }
        let reports = raft.survey(&status.members).await;
        let available = reports
            .into_iter()
            .map(|report| report.is_some_and(|report| report.is_available));
        Some(Self(status.members.into_iter().zip(available).collect()))
    }

    fn voters(&self) -> impl Iterator<Item = &(RaftMemberStatus, bool)> {
        self.0.iter().filter(|(member, _)| member.voter)
    }

    fn tolerates_a_failure(&self) -> bool {
        let available = self.voters().filter(|(_, available)| *available).count();
        available > self.voters().count() / 2 + 1
    }

    /// The learners that autopilot is expected to promote, by Raft id.
    fn awaiting_promotion(&self) -> impl Iterator<Item = u64> {
        let is_zone_standby = |learner: &RaftMemberStatus| {
            let zone = &learner.info.redundancy_zone;
            let mut voters = self.voters();
            !zone.is_empty()
                && self.voters().count() >= MIN_REDUNDANT_VOTERS
                && voters
                    .any(|(voter, available)| *available && voter.info.redundancy_zone == *zone)
        };
        let learners = self.0.iter().filter(move |(member, available)| {
            *available && !member.voter && !member.info.non_voter && !is_zone_standby(member)
        });
        learners.map(|(member, _)| member.raft_id)
    }

    /// Whether a voter may be stopped, or waiting would not make that any safer.
    fn is_settled(&self) -> bool {
        // Autopilot demotes a silent one of an even number of voters.
        let voters = self.voters().count();
        let awaits_demotion = voters > MIN_REDUNDANT_VOTERS && voters.is_multiple_of(2);
        self.tolerates_a_failure()
            || !(awaits_demotion || self.awaiting_promotion().next().is_some())
    }
}

/// Gets this learner a vote from a leader of release 0.1.0 when quorum depends on it. Runs as long as the node.
///
/// That leader promotes a learner of its own version only. So this one announces the leader's version as its `upgrade_version`
/// (`alias`) until it votes. It then announces its own again, leadership moves to it, and this build's autopilot takes over.
pub(crate) async fn request_promotion(
    raft: &Raft,
    version_override: &watch::Sender<Option<String>>,
) {
    let mut at_risk_since = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL * 4).await;
        let mut needed_version = None;
        if let Some(version) = withholding_leader_version(raft) {
            // Leave the alias as it is while leadership or membership changes.
            let Some(members) = MemberAvailability::query(raft).await else {
                continue;
            };
            // Only one: that leader adds voters without demoting the silent one.
            let is_first = members.awaiting_promotion().min() == Some(raft.status().raft_id);
            needed_version = Some(version).filter(|_| is_first && !members.is_settled());
        }
        at_risk_since = needed_version
            .as_ref()
            .and(at_risk_since.or(Some(Instant::now())));
        let is_due = at_risk_since.is_some_and(|since| since.elapsed() >= VOTER_TIMEOUT);
        let needed_version = needed_version.filter(|_| is_due);
        if *version_override.borrow() != needed_version {
            if needed_version.is_some() {
                tracing::info!(
                    "the cluster cannot lose another voter: requesting promotion from the leader, which runs an older version"
                );
            }
            version_override.send_replace(needed_version);
        }
    }
}

/// The leader's upgrade version, if this node is a learner and all of several voters are of release 0.1.0. With a newer voter,
/// leadership is about to move there; a single voter is replaced by the leader's own rule.
fn withholding_leader_version(raft: &Raft) -> Option<String> {
    let status = raft.status();
    let local_member = status
        .members
        .iter()
        .find(|m| m.raft_id == status.raft_id)?;
    let leader = status.members.iter().find(|member| member.leader)?;
    let voters = || status.members.iter().filter(|member| member.voter);
    let is_withheld = !local_member.voter
        && !local_member.info.non_voter
        && voters().count() > 1
        && voters().all(|voter| voter.info.version == VOTE_WITHHOLDING_VERSION);
    is_withheld.then(|| super::autopilot::upgrade_version(&leader.info))
}

#[cfg(test)]
mod tests {
    use strongroom_raft::PeerInfo;

    use super::*;

    /// A word for each member: `V` voter, `L` learner, `N` non-voter; lower case if unavailable; then its zone.
    fn members(text: &str) -> MemberAvailability {
        let member = |(word, raft_id): (&str, u64)| {
            let (role, zone) = word.split_at(1);
            let status = RaftMemberStatus {
                raft_id,
                info: PeerInfo {
                    non_voter: role.eq_ignore_ascii_case("n"),
                    redundancy_zone: zone.to_owned(),
                    ..PeerInfo::default()
                },
                voter: role.eq_ignore_ascii_case("v"),
                leader: false,
                last_ack: None,
                matched: None,
            };
            (status, role == role.to_uppercase())
        };
        MemberAvailability(text.split(' ').zip(1..).map(member).collect())
    }

    #[test]
    fn a_new_node_waits_only_for_promotions_that_quorum_depends_on() {
        for (text, is_settled) in [
            ("V L", false),
            ("V V", true),
            ("V V L", false),
            ("V V V L", true),
            ("V V v L", false),
            ("V V v V", false),
            ("V V v V L", false),
            ("V V v v V", true),
            ("V V v V V", true),
            ("V V l V L", true),
            ("V V v", true),
            ("V V v N", true),
            ("V V v l", true),
            ("V1 V2 v3 L1", true),
            ("V1 V2 v3 L3", false),
        ] {
            assert_eq!(members(text).is_settled(), is_settled, "{text}");
        }
    }
}
