//! A member's record in the membership ([`PeerInfo`]): updating it, and leaving the cluster.
//!
//! A node *announces* itself by sending its current record to the leader.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    health::fetch_health,
    members::{
        MembershipManager,
        reconcile::{self, FormerVoters},
    },
    net::{PeerCall, PeerCallError, PeerReply},
    process::runtime::Instant,
    types::{Member, PeerInfo, error::MembershipError, proto::PeerProto},
};

impl MembershipManager {
    /// Sends this node's addresses and version to the leader, unless they are already recorded.
    pub(crate) async fn announce(&self, info: PeerInfo) -> Result<(), MembershipError> {
        if self.cluster.is_leading() {
            return self.record_announced_info(self.cluster.raft_id, info).await;
        }
        if self.is_recorded(&info) {
            return Ok(());
        }

        let leader = self.cluster.leader();
        let (Some(links), Some(id)) = (&self.cluster.links, leader) else {
            return Err(MembershipError::NotLeader { leader });
        };
        let call = PeerCall::Announce(info.into());
        match links
            .control_link(id)
            .call(call, self.cluster.timing.election_max)
            .await
        {
            Ok(PeerReply::Announced(_)) => Ok(()),
            Ok(PeerReply::Failed(reason)) => Err(MembershipError::Refused(reason)),
            Ok(_) => Err(MembershipError::NotLeader { leader }),
            Err(
                PeerCallError::Unreachable(_)
                | PeerCallError::Busy
                | PeerCallError::TimedOut
                | PeerCallError::ConnectionLost,
            ) => Err(MembershipError::NoQuorum),
        }
    }

    /// Asks the leader to remove this node.
    pub(crate) async fn leave(&self) -> Result<(), MembershipError> {
        let leader = self
            .cluster
            .leader()
            .filter(|leader| *leader != self.cluster.raft_id);
        let (Some(links), Some(id)) = (&self.cluster.links, leader) else {
            return Err(MembershipError::NotLeader { leader });
        };
        let timeout = self.cluster.timing.election_max * 5;
        let started = Instant::now();
        // This discards the notices from before the call.
        drop(links.dialer.removal_notices(started));
        match links
            .control_link(id)
            .call(PeerCall::Leave(true), timeout)
            .await
        {
            Ok(PeerReply::Done(_)) => Ok(()),
            Ok(PeerReply::Failed(reason)) => Err(MembershipError::Refused(reason)),
            Ok(_) => Err(MembershipError::NotLeader { leader }),
            // The leader closes a removed node's connection, so an earlier reply may have been lost.
            Err(_) if links.dialer.removal_notices(started).is_some() => Ok(()),
            Err(_) => Err(MembershipError::NoQuorum),
        }
    }

    pub(crate) async fn handle_announce(&self, from: u64, info: PeerProto) -> PeerReply {
        match self.record_announced_info(from, info.into()).await {
            Ok(()) => PeerReply::Announced(true),
            Err(MembershipError::NotLeader { .. }) => PeerReply::NotLeader(true),
            Err(error) => PeerReply::Failed(error.to_string()),
        }
    }

    pub(crate) async fn handle_leave(&self, from: u64) -> PeerReply {
        // Nodes that leave as they stop must not shrink a cluster that is stopped in turn.
        let health = fetch_health(&self.cluster, from, self.cluster.timing.election_min).await;
        let keep_min_voters = health.is_none_or(|health| health.stopping);
        match reconcile::remove_members(self, keep_min_voters, |id, _| id == from).await {
            Ok(()) => PeerReply::Done(true),
            Err(MembershipError::Refused(reason)) => PeerReply::Failed(reason),
            // These can pass, and only this reply makes a caller of any version try again.
            Err(
                MembershipError::NotLeader { .. }
                | MembershipError::NoQuorum
                | MembershipError::InProgress,
            ) => PeerReply::NotLeader(true),
            Err(error) => PeerReply::Failed(error.to_string()),
        }
    }

    /// Records the `info` that member `id` has announced. Leader only. A different name is refused,
    /// and the recorded `non_voter` is kept: after a node has joined, that is the operator's
    /// decision.
    pub(crate) async fn record_announced_info(
        &self,
        id: u64,
        info: PeerInfo,
    ) -> Result<(), MembershipError> {
        self.update_peer_info(id, |recorded| {
            if recorded.name != info.name {
                return Err(MembershipError::Refused(format!(
                    "node {id} is named `{}`",
                    recorded.name
                )));
            }
            Ok(PeerInfo {
                non_voter: recorded.non_voter,
                ..info.clone()
            })
        })
        .await
    }

    /// Applies `change` to the record of member `id`. Leader only.
    pub(crate) async fn update_peer_info(
        &self,
        id: u64,
        change: impl Fn(&PeerInfo) -> Result<PeerInfo, MembershipError>,
    ) -> Result<(), MembershipError> {
        loop {
            let (recorded, membership_log_id) = self.cluster.metrics(|metrics| {
                let membership = &metrics.membership_config;
                (membership.get_node(&id).cloned(), *membership.log_id())
            });
            if !self.cluster.is_leading() {
                return Err(MembershipError::NotLeader {
                    leader: self.cluster.leader(),
                });
            }

            let recorded = recorded.ok_or(MembershipError::NotMember(id))?;
            let info = change(&recorded)?;
            if recorded.info == info {
                return Ok(());
            }

            let member = Member { info, ..recorded };
            let change = openraft::ChangeMembers::SetNodes(BTreeMap::from([(id, member)]));
            let former_voters = FormerVoters::KeepAsLearners;
            match reconcile::change_membership(self, change, former_voters, membership_log_id).await
            {
                // Another change is in progress; the caller's timeout bounds the wait for it.
                Err(MembershipError::InProgress) => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                result => return result,
            }
        }
    }

    fn is_recorded(&self, info: &PeerInfo) -> bool {
        self.cluster.metrics(|metrics| {
            let recorded = metrics.membership_config.get_node(&self.cluster.raft_id);
            recorded.is_some_and(|recorded| {
                let info = PeerInfo {
                    non_voter: recorded.non_voter,
                    ..info.clone()
                };
                recorded.info == info
            })
        })
    }
}
