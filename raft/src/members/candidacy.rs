//! Decides whether this node may campaign (start an election), and contacts the other members to
//! learn whether it was removed from the cluster.
//!
//! In: the membership, this node's health, the time since the last contact with a leader. Out:
//! openraft's switch for elections, which after start-up only this module sets; probes of the
//! members. `net` records any refusal that reports this node's removal.
//!
//! Invariants
//! - A node that is stopping, outdated, damaged, out of disk space or ineligible to lead waits
//!   longer before it campaigns, and then does, so that a cluster of only such nodes still elects a
//!   leader. A node does not campaign at all while it has voted after a quorum recovery but has not
//!   received the new membership yet.
//! - Only a leader whose quorum has recently responded reports that a node was removed, and it must
//!   do so for some time without the node hearing from any leader in between (`removal_reason` in
//!   `net/cluster.rs`). A single report from a leader that is just being replaced is not enough.
//!   The exception is a node that a quorum recovery has left out: one report from the recovered
//!   cluster suffices.
//!
//! A node is *ineligible* if it is marked `leader_ineligible`, and *outdated* if an eligible voter
//! has a newer version.

use std::time::Duration;

use futures_util::future::join_all;

use crate::process::tick::next_tick;
use crate::{
    health::vitals::FreeSpace,
    members::{MembershipManager, plan::has_newer_version},
    net::{PeerCall, role::RaftTimeouts},
    process::runtime::Instant,
    types::Membership,
};

/// Election timeouts that a node waits if a voter of a newer version could lead; other nodes
/// campaign after one to two election timeouts.
const OUTDATED_ELECTION_TIMEOUTS: u32 = 4;
/// Election timeouts that a stopping node waits. If all voters are stopping, one must lead to
/// transfer their votes.
const STOPPING_ELECTION_TIMEOUTS: u32 = 3;
/// Election timeouts that a node with damaged storage or a full disk waits, so that any healthy
/// voter comes first. It does not wait forever, because reads need a leader too.
const IMPAIRED_ELECTION_TIMEOUTS: u32 = 6;
/// Election timeouts that an ineligible node waits if an eligible voter could lead.
const INELIGIBLE_ELECTION_TIMEOUTS: u32 = 10;
/// Election timeouts without leader contact after which a node checks whether it is still a member.
const MEMBERSHIP_PROBE_ELECTION_TIMEOUTS: u32 = 2;

/// How long this node must have heard from no leader before it may campaign.
pub(crate) fn base_campaign_delay(
    membership: &Membership,
    own_id: u64,
    timing: RaftTimeouts,
) -> Duration {
    let Some(own_info) = membership.get_node(&own_id) else {
        return Duration::ZERO;
    };
    let mut others = membership
        .voter_ids()
        .filter(|id| *id != own_id)
        .filter_map(|id| membership.get_node(&id))
        .filter(|info| !info.leader_ineligible)
        .peekable();
    if own_info.leader_ineligible && others.peek().is_some() {
        timing.election_max * INELIGIBLE_ELECTION_TIMEOUTS
    } else if others.any(|other| has_newer_version(other, own_info)) {
        timing.election_max * OUTDATED_ELECTION_TIMEOUTS
    } else {
        Duration::ZERO
    }
}

/// [`base_campaign_delay`], prolonged while this node is damaged, out of disk space or stopping.
fn campaign_delay(members: &MembershipManager) -> Duration {
    let own_id = members.cluster.raft_id;
    let timing = members.cluster.timing;
    members.cluster.metrics(|metrics| {
        let membership = metrics.membership_config.membership();
        let delay = base_campaign_delay(membership, own_id, timing);
        let health = members.vitals.health();
        let is_impaired = health.damaged || health.free_space == FreeSpace::Critical;
        if is_impaired && membership.voter_ids().any(|id| id != own_id) {
            return delay + timing.election_max * IMPAIRED_ELECTION_TIMEOUTS;
        }
        if health.stopping {
            return delay.max(timing.election_max * STOPPING_ELECTION_TIMEOUTS);
        }
        delay
    })
}

/// Whether this node may campaign as soon as the leader is known to be gone.
pub(crate) fn may_campaign_immediately(members: &MembershipManager) -> bool {
    campaign_delay(members).is_zero() && is_fit_to_campaign(members)
}

fn is_fit_to_campaign(members: &MembershipManager) -> bool {
    !members.cluster.log.awaits_recovered_membership()
}

/// Enables and disables elections, and probes for removal, until cancelled.
pub(crate) async fn run(members: MembershipManager) {
    let mut elections_enabled = None;
    let mut last_probe = Instant::now();
    loop {
        next_tick(members.cluster.timing.heartbeat).await;
        let is_leader = members.cluster.metrics(|metrics| metrics.state.is_leader());
        let delay = campaign_delay(&members);
        // The switch applies to a leader too, which campaigns when its transfer is not accepted.
        if is_leader {
            members.cluster.record_leader_contact();
        }

        let since_leader_contact = members.cluster.time_since_leader_contact();
        let may_campaign = since_leader_contact >= delay && is_fit_to_campaign(&members);
        if Some(may_campaign) != elections_enabled {
            members
                .cluster
                .openraft_handle
                .runtime_config()
                .elect(may_campaign);
            elections_enabled = Some(may_campaign);
        }

        let election_timeout = members.cluster.timing.election_max;
        if since_leader_contact >= election_timeout * MEMBERSHIP_PROBE_ELECTION_TIMEOUTS
            && last_probe.elapsed() >= election_timeout
        {
            last_probe = Instant::now();
            probe_membership(&members).await;
        }
    }
}

/// Sends a request to every other known node: `CurrentVote`, the query for its vote, which has no
/// effect. A leader that knows that this node was removed reports it in the handshake, and the
/// dialer records that.
async fn probe_membership(members: &MembershipManager) {
    let Some(links) = &members.cluster.links else {
        return;
    };
    let mut others = links.dialer.directory.known_nodes();
    others.remove(&members.cluster.raft_id);
    let timeout = members.cluster.timing.election_max;
    let probes = others.into_iter().map(|id| {
        let link = links.control_link(id);
        async move { link.call(PeerCall::CurrentVote(true), timeout).await }
    });
    // The responses do not matter: a leader that knows this node will contact it anyway.
    drop(join_all(probes).await);
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::types::PeerInfo;

    #[test]
    fn outdated_and_ineligible_nodes_delay_their_campaign() {
        let timing = RaftTimeouts {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_secs(1),
        };
        let node = |version: &str, leader_ineligible| PeerInfo {
            version: version.to_owned(),
            leader_ineligible,
            ..PeerInfo::default()
        };
        let seconds = |nodes: &[PeerInfo]| {
            let nodes: BTreeMap<u64, _> =
                (1..).zip(nodes.iter().cloned().map(Into::into)).collect();
            let voters: BTreeSet<u64> = nodes.keys().copied().collect();
            let membership = Membership::new(vec![voters], nodes).unwrap();
            base_campaign_delay(&membership, 1, timing).as_secs()
        };
        for (what, nodes, want) in [
            (
                "equals",
                vec![node("1.0.0", false), node("1.0.0", false)],
                0,
            ),
            (
                "older",
                vec![node("1.9.0", false), node("1.10.0", false)],
                4,
            ),
            (
                "newest",
                vec![node("2.0.0", false), node("1.0.0", false)],
                0,
            ),
            (
                "ineligible",
                vec![node("2.0.0", true), node("1.0.0", false)],
                10,
            ),
            (
                "nobody is eligible",
                vec![node("1.0.0", true), node("1.0.0", true)],
                0,
            ),
            (
                "the newer one is not eligible",
                vec![node("1.0.0", false), node("2.0.0", true)],
                0,
            ),
            ("alone", vec![node("1.0.0", true)], 0),
            (
                "a version that is none",
                vec![node("x", false), node("1.0.0", false)],
                4,
            ),
        ] {
            assert_eq!(seconds(&nodes), want, "{what}");
        }
    }
}
