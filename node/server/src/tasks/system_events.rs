//! Derives the [system events](SystemEvent) about leader, members and keys from what this node sees
//! of its cluster.
//!
//! Every node reports them, so that the failure of the leader that caused one does not lose it, and
//! so that each log shows which keys its node used.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_core::{evidence::SystemEventQueue, ports::replication::DrMode};
use strongroom_raft::{Raft, next_tick};
use strongroom_responses::events::{SealKeyName, SystemEvent};
use strongroom_seal::config::SealConfig;

use crate::handles::{HostHandle, KeyStore, ServingHandle};

/// A new leader is noticed at once, and everything else within this time.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn report_unseal(host: &HostHandle, config: &SealConfig) {
    host.system_events.report([SystemEvent::Unsealed {
        key: active_key(config),
        break_glass: host.hsm.has_break_glass_key(config),
    }]);
}

fn active_key(config: &SealConfig) -> SealKeyName {
    let name = config.active().map(|key| SealKeyName {
        seal_key_version: key.version,
        seal_key_label: key.label.clone(),
        seals: key.seals(),
    });
    name.unwrap_or_default()
}

/// Runs while the node is unsealed.
pub(crate) async fn observe(
    events: Arc<SystemEventQueue>,
    key_store: Arc<KeyStore>,
    serving: Arc<ServingHandle>,
) {
    let raft = &serving.raft;
    let mut role = raft.watch();
    let mut has_caught_up = false;
    let mut cluster: Option<ClusterView> = None;
    let mut keys: Option<KeyView> = None;
    loop {
        // A node that replays the log would otherwise report the past.
        has_caught_up = has_caught_up || catch_up(raft).await;
        if has_caught_up {
            let current = ClusterView::of(raft, cluster.as_ref());
            events.report(current.events_since(cluster.as_ref()));
            cluster = Some(current);
        }
        if let Some(current) = KeyView::of(&key_store, &serving) {
            events.report(keys.iter().flat_map(|keys| current.events_since(keys)));
            keys = Some(current);
        }
        if let Ok(Err(_stopped)) =
            tokio::time::timeout_at(next_tick(POLL_INTERVAL).deadline(), role.changed()).await
        {
            return;
        }
    }
}

async fn catch_up(raft: &Raft) -> bool {
    let deadline = Instant::now() + POLL_INTERVAL;
    match raft.read_index(deadline).await {
        Ok(index) => raft.wait_applied(index, deadline).await.is_ok(),
        Err(_) => false,
    }
}

#[derive(Clone)]
struct ClusterView {
    /// The node ID and the term of the last known leader.
    leader: Option<(String, u64)>,
    /// The node ID of each member, and whether it votes. A node that returns with an empty disk has
    /// its old node ID, but a new Raft ID.
    members: BTreeMap<u64, (String, bool)>,
}

impl ClusterView {
    fn of(raft: &Raft, previous: Option<&Self>) -> Self {
        let members = raft.all_members().into_iter();
        let members: BTreeMap<_, _> = members
            .map(|member| (member.raft_id, (member.info.name, member.voter)))
            .collect();
        let role = raft.role();
        let leader = role.leader.and_then(|id| members.get(&id));
        let leader = leader.map(|(name, _)| (name.clone(), role.term));
        Self {
            leader: leader.or_else(|| previous?.leader.clone()),
            members,
        }
    }

    fn events_since(&self, previous: Option<&Self>) -> Vec<SystemEvent> {
        let mut events = Vec::new();
        if let Some((leader, term)) = self.leader.clone()
            && previous.is_none_or(|previous| previous.leader != self.leader)
        {
            events.push(SystemEvent::LeaderElected { leader, term });
        }
        let Some(previous) = previous else {
            return events;
        };

        for (id, (name, _)) in &previous.members {
            if !self.members.contains_key(id) {
                let member = name.clone();
                events.push(SystemEvent::MemberRemoved { member });
            }
        }
        for (id, (name, is_voter)) in &self.members {
            let was_voter = previous.members.get(id).map(|(_, is_voter)| *is_voter);
            let member = || name.clone();
            if was_voter.is_none() {
                events.push(SystemEvent::MemberAdded { member: member() });
            }
            match (was_voter.unwrap_or(false), is_voter) {
                (false, true) => events.push(SystemEvent::MemberPromoted { member: member() }),
                (true, false) => events.push(SystemEvent::MemberDemoted { member: member() }),
                (false, false) | (true, true) => {}
            }
        }
        events
    }
}

#[derive(Clone, Default)]
struct KeyView {
    restores: u64,
    dr_mode: DrMode,
    key_term: u32,
    seal_key: SealKeyName,
    is_ca_rotating: bool,
}

impl KeyView {
    /// `None` while the node has no keys for its data.
    fn of(key_store: &KeyStore, serving: &ServingHandle) -> Option<Self> {
        let active = serving.active_core()?;
        let bundle = key_store.bundle.load();
        let barrier = active.core.storage().barrier();
        (bundle.restores == active.restores).then(|| Self {
            restores: active.restores,
            dr_mode: barrier.dr_role().mode,
            key_term: barrier.keys_in_use().term,
            seal_key: active_key(&bundle.config),
            is_ca_rotating: key_store.tls_identity.ca_state().is_rotating,
        })
    }

    fn events_since(&self, previous: &Self) -> Vec<SystemEvent> {
        let mut events = Vec::new();
        if self.dr_mode != previous.dr_mode {
            events.push(SystemEvent::DrRoleChanged { role: self.dr_mode });
        }
        // Replaced data brings its own keys, which is not a rotation.
        if self.restores != previous.restores {
            events.push(SystemEvent::DataReplaced);
            return events;
        }
        if self.seal_key != previous.seal_key {
            events.push(SystemEvent::SealKeyRotated(self.seal_key.clone()));
        }
        // Terms are consecutive, so rotations in quick succession each get their record.
        let terms = (previous.key_term..=self.key_term).skip(1);
        events.extend(terms.map(|key_term| SystemEvent::BarrierKeyRotated { key_term }));
        if previous.is_ca_rotating && !self.is_ca_rotating {
            events.push(SystemEvent::ClusterCaRotated);
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn to_json(events: &[SystemEvent]) -> Value {
        serde_json::to_value(events).unwrap()
    }

    #[test]
    fn changes_of_leader_and_members_are_events() {
        let view = |term, members: &[(u64, &str, bool)]| ClusterView {
            leader: Some(("a".to_owned(), term)),
            members: BTreeMap::from_iter(
                (members.iter()).map(|(id, name, votes)| (*id, ((*name).to_owned(), *votes))),
            ),
        };
        let before = view(1, &[(1, "a", true), (2, "b", true), (3, "c", true)]);
        let first = json!([{"event": "leader-elected", "leader": "a", "term": 1}]);
        assert_eq!(to_json(&before.events_since(None)), first);
        assert_eq!(before.events_since(Some(&before)), []);

        let after = view(2, &[(1, "a", true), (2, "b", false), (4, "c", true)]);
        let expected = json!([
            {"event": "leader-elected", "leader": "a", "term": 2},
            {"event": "member-removed", "member": "c"},
            {"event": "member-demoted", "member": "b"},
            {"event": "member-added", "member": "c"},
            {"event": "member-promoted", "member": "c"},
        ]);
        assert_eq!(to_json(&after.events_since(Some(&before))), expected);
    }

    #[test]
    fn new_keys_are_rotations_unless_a_restore_has_brought_them() {
        let before = KeyView {
            key_term: 1,
            is_ca_rotating: true,
            ..KeyView::default()
        };
        assert_eq!(before.events_since(&before), []);
        let mut after = KeyView {
            key_term: 3,
            ..KeyView::default()
        };
        after.seal_key.seal_key_version = 2;
        let expected = json!([
            {"event": "seal-key-rotated", "seal_key_version": 2, "seal_key_label": "", "seals": []},
            {"event": "barrier-key-rotated", "key_term": 2},
            {"event": "barrier-key-rotated", "key_term": 3},
            {"event": "cluster-ca-rotated"},
        ]);
        assert_eq!(to_json(&after.events_since(&before)), expected);

        (after.restores, after.dr_mode) = (1, DrMode::Secondary);
        let expected =
            json!([{"event": "dr-role-changed", "role": "secondary"}, {"event": "data-replaced"}]);
        assert_eq!(to_json(&after.events_since(&before)), expected);
    }
}
