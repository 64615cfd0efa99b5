//! Decides from the autopilot state which old node may be stopped.
//!
//! Invariant: a voter is stopped only if its successor is a voter, or can become one by a vote
//! transfer. A promotion that autopilot is about to make is preferred, because it does not depend on
//! how the node is stopped.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::error::StepError;
use crate::api::CliClient;

/// The major and minor number of the first version with vote transfer.
const VOTE_TRANSFER_VERSION: (u64, u64) = (0, 4);

/// The autopilot state.
#[derive(Deserialize)]
pub(super) struct ClusterMembers {
    servers: BTreeMap<String, Member>,
    #[serde(default)]
    upgrade_info: UpgradeState,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct UpgradeState {
    status: String,
    other_version_non_voters: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Member {
    healthy: bool,
    status: String,
    node_status: String,
    node_type: String,
    redundancy_zone: Option<String>,
    /// The program's version, whatever `autopilot_upgrade_version` says.
    version: String,
}

impl Member {
    fn has_vote_transfer(&self) -> bool {
        let mut numbers = self.version.split('.').map_while(|text| text.parse().ok());
        numbers.next().zip(numbers.next()) >= Some(VOTE_TRANSFER_VERSION)
    }
}

impl ClusterMembers {
    pub(super) fn read(api: &mut CliClient) -> Result<Self, StepError> {
        let response = api.get("sys/storage/raft/autopilot/state")?;
        let state = response.as_ref().and_then(|response| response.get("data"));
        let no_members = || StepError::NotReady("the server returned no members".to_owned());
        Ok(Self::deserialize(state.ok_or_else(no_members)?)?)
    }

    fn matches(&self, name: &str, predicate: impl FnOnce(&Member) -> bool) -> bool {
        self.servers.get(name).is_some_and(predicate)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.servers.contains_key(name)
    }

    pub(super) fn is_healthy(&self, name: &str) -> bool {
        self.matches(name, |member| member.healthy)
    }

    pub(super) fn is_voter(&self, name: &str) -> bool {
        self.matches(name, |member| member.status != "non-voter")
    }

    pub(super) fn healthy_names(&self) -> impl Iterator<Item = &String> {
        self.servers.keys().filter(|name| self.is_healthy(name))
    }

    /// Whether `old` has a vote that `new` lacks, and can take over.
    pub(super) fn can_transfer_vote(&self, old: &str, new: &str) -> bool {
        let (Some(from), Some(to)) = (self.servers.get(old), self.servers.get(new)) else {
            return false;
        };
        let leader = self
            .servers
            .values()
            .find(|member| member.status == "leader");
        self.is_voter(old)
            && !self.is_voter(new)
            && from.has_vote_transfer()
            && leader.is_some_and(Member::has_vote_transfer)
            && to.node_type != "read-replica"
            && to.redundancy_zone == from.redundancy_zone
    }

    /// Whether autopilot leaves `name` without a vote because other nodes have a newer version.
    fn is_held_back(&self, name: &str) -> bool {
        let upgrade = &self.upgrade_info;
        let mut older = upgrade.other_version_non_voters.iter().flatten();
        upgrade.status != "disabled" && older.any(|other| other == name)
    }

    /// Returns the pair whose old node may be stopped now. With `awaits_promotion`, a successor that
    /// autopilot may promote must be a voter.
    pub(super) fn next_to_retire<'p>(
        &self,
        pairs: &'p [(String, String)],
        awaits_promotion: bool,
    ) -> Result<&'p (String, String), StepError> {
        for (name, member) in &self.servers {
            let is_old = pairs.iter().any(|(old, _)| old == name);
            let is_new = pairs.iter().any(|(_, new)| new == name);
            if !member.healthy && !is_old && (is_new || member.node_status != "left") {
                return Err(StepError::NotReady(format!("{name} is not healthy")));
            }
        }

        // In a rollback the leader goes last, because the next one may not transfer votes.
        let is_rollback = pairs.iter().any(|(_, new)| self.is_held_back(new));
        let goes_last =
            |old: &str| is_rollback && self.matches(old, |member| member.status == "leader");
        let pair = pairs.iter().min_by_key(|(old, _)| goes_last(old));
        let pair = pair.ok_or_else(|| StepError::NotReady("no node is left to stop".to_owned()))?;
        let (old, new) = pair;
        if self.is_voter(new) || self.matches(old, |member| member.node_type == "read-replica") {
            return Ok(pair);
        }

        let is_held_back = self.is_held_back(new);
        let may_be_promoted =
            !is_held_back && self.matches(new, |member| member.node_type == "voter");
        let keeps_votes =
            !self.is_voter(old) || (self.is_healthy(old) && self.can_transfer_vote(old, new));
        if keeps_votes && !(awaits_promotion && may_be_promoted) {
            return Ok(pair);
        }
        let advice = if is_held_back && !self.can_transfer_vote(old, new) {
            "it has an older version, and cannot take over the vote. Run \"operator raft autopilot \
             set-config -disable-upgrade-migration=true\", and reset that after the replacement"
        } else {
            "see \"operator raft autopilot state\""
        };
        Err(StepError::NotReady(format!(
            "{new} is not a voter yet; {advice}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The next node to stop, while `a` (the leader) and `b` are rolled back to `x` and `y`.
    fn next(changes: &[(&str, Value)], awaits_promotion: bool) -> Option<String> {
        let member = |status| {
            json!({
                "healthy": true, "status": status, "node_status": "alive", "node_type": "voter",
                "redundancy_zone": null, "version": "0.4.0", "upgrade_version": "9.0.0",
            })
        };
        let mut state = json!({
            "servers": {
                "a": member("leader"), "b": member("voter"), "other": member("non-voter"),
                "x": member("non-voter"), "y": member("non-voter"),
            },
            "upgrade_info": { "other_version_non_voters": ["x", "y"] },
        });
        for (pointer, value) in changes {
            *state.pointer_mut(pointer).unwrap() = value.clone();
        }
        let pairs = [("a", "x"), ("b", "y")].map(|(old, new)| (old.to_owned(), new.to_owned()));
        let members = ClusterMembers::deserialize(state).unwrap();
        let pair = members.next_to_retire(&pairs, awaits_promotion);
        pair.ok().map(|(old, _)| old.clone())
    }

    #[test]
    fn a_rollback_relies_on_vote_transfer_only_where_that_works() {
        for (pointer, value, expected) in [
            ("/servers/y/version", json!("0.3.0"), Some("b")),
            ("/servers/b/version", json!("0.10.0-rc1"), Some("b")),
            ("/servers/a/version", json!("0.3.0"), None),
            ("/servers/b/version", json!("0.3.0"), None),
            ("/servers/b/version", json!(""), None),
            ("/servers/b/healthy", json!(false), None),
            ("/servers/y/node_type", json!("read-replica"), None),
            ("/servers/y/redundancy_zone", json!("elsewhere"), None),
        ] {
            assert_eq!(
                next(&[(pointer, value)], true).as_deref(),
                expected,
                "{pointer}"
            );
        }
    }

    #[test]
    fn a_spare_of_any_version_needs_no_successor_with_a_vote() {
        let changes = [
            ("/servers/b/version", json!("0.3.0")),
            ("/servers/b/status", json!("non-voter")),
        ];
        assert_eq!(next(&changes, true).as_deref(), Some("b"));
    }

    #[test]
    fn a_likely_promotion_is_awaited_for_a_limited_time() {
        let changes = [("/upgrade_info", json!({}))];
        assert_eq!(next(&changes, true), None);
        assert_eq!(next(&changes, false).as_deref(), Some("a"));
    }

    #[test]
    fn a_member_that_has_left_blocks_only_as_a_successor() {
        for (name, status, is_blocked) in [
            ("other", "left", false),
            ("other", "failed", true),
            ("x", "left", true),
        ] {
            let member = json!({ "status": "non-voter", "node_status": status });
            let next = next(&[(&format!("/servers/{name}"), member)], true);
            assert_eq!(next.is_none(), is_blocked, "{name} {status}");
        }
    }
}
