//! The groups of one namespace, and the policies that their members inherit. A group has members
//! only in its own namespace.

use std::collections::{HashMap, HashSet};

use strongroom_identity::{GroupAttributes, directory};
use strongroom_kit::Transaction;
use strongroom_responses::who_can::{AccessCondition, AccessHolderKind};
use tokio::task::yield_now;

use super::{policies::PolicySet, scan::Scan};
use crate::{operations::check::inspector::NotChecked, state::policy::AccessDecision};

const FOLDER: &str = "identity/group/id/";

struct Group {
    attributes: GroupAttributes,
    is_external: bool,
    policies: PolicySet,
    parent_ids: Vec<String>,
}

#[derive(Default)]
pub(super) struct Groups {
    by_id: HashMap<String, Group>,
    /// Whether a missing group may be one that the caller could not read.
    is_partial: bool,
}

impl Groups {
    pub(super) fn is_external(&self, id: &str) -> bool {
        self.by_id.get(id).is_some_and(|group| group.is_external)
    }
}

/// Reads the groups, and reports each with the policies of its ancestors.
pub(super) async fn read_groups(scan: &mut Scan<'_>) -> Result<Groups, NotChecked> {
    let storage = scan.identity_storage()?;
    let store = Transaction::new(&storage);
    let mut groups = Groups::default();
    for id in scan
        .list_identities(&store, FOLDER, directory::GROUP_FOLDER)
        .await
    {
        yield_now().await;
        if !scan.may_read(FOLDER, &id) {
            continue;
        }
        let group = directory::read_group(&store.independent(), &id).await;
        if let Some(group) = scan.checked(FOLDER, group.map_err(Into::into)).flatten() {
            let group = Group {
                policies: scan.policies.named(&group.policies),
                attributes: group.attributes,
                is_external: group.is_external,
                parent_ids: group.parent_ids,
            };
            groups.by_id.insert(id, group);
        }
    }
    groups.is_partial = scan.has_failure_in(FOLDER);

    for (id, group) in &groups.by_id {
        yield_now().await;
        let membership = Membership::new(&groups, group.policies.clone(), &group.parent_ids);
        let mut decision = scan.policies.decide(&membership.policies);
        membership.explain(scan, id, &mut decision);
        if group.is_external {
            decision
                .entry
                .conditions
                .insert(AccessCondition::ExternalGroup);
        }
        scan.report(AccessHolderKind::Group, &group.attributes.name, decision)?;
    }
    Ok(groups)
}

/// The groups that an entity or a group is in, directly or through others.
pub(super) struct Membership<'g> {
    own_policies: PolicySet,
    /// Its own policies, and those of all these groups.
    pub(super) policies: PolicySet,
    /// The nearest groups first, each with the position of the subgroup that leads to it.
    reached: Vec<(&'g Group, Option<usize>)>,
}

impl<'g> Membership<'g> {
    pub(super) fn new(groups: &'g Groups, own_policies: PolicySet, direct_ids: &[String]) -> Self {
        let mut policies = own_policies.clone();
        let mut reached = Vec::new();
        let mut seen = HashSet::new();
        let (mut ids, mut subgroup) = (direct_ids, None);
        loop {
            for id in ids.iter().filter(|id| seen.insert(id.as_str())) {
                match groups.by_id.get(id) {
                    Some(group) => reached.push((group, subgroup)),
                    None => policies.is_partial |= groups.is_partial,
                }
            }
            let next = subgroup.map_or(0, |position| position + 1);
            let Some(&(group, _)) = reached.get(next) else {
                break;
            };
            policies.add(&group.policies);
            (ids, subgroup) = (&group.parent_ids, Some(next));
        }
        Self {
            own_policies,
            policies,
            reached,
        }
    }

    pub(super) fn attributes(&self) -> Vec<GroupAttributes> {
        let groups = self.reached.iter();
        groups.map(|(group, _)| group.attributes.clone()).collect()
    }

    /// Adds the member's ID, the chain of groups for each inherited rule, and MFA as a condition.
    pub(super) fn explain(&self, scan: &Scan<'_>, id: &str, decision: &mut AccessDecision) {
        let entry = &mut decision.entry;
        entry.id = id.to_owned();
        let mut group_ids = self.reached.iter().map(|(group, _)| &group.attributes.id);
        if scan.mfa.selects_id(id) || group_ids.any(|id| scan.mfa.selects_id(id)) {
            entry.conditions.insert(AccessCondition::Mfa);
        }
        for rule in &mut entry.rules {
            let policy = scan.policies.named(std::slice::from_ref(&rule.policy));
            if self.own_policies.includes(&policy) {
                continue;
            }
            let mut reached = self.reached.iter();
            let holder = reached.find(|(group, _)| group.policies.includes(&policy));
            let chain =
                std::iter::successors(holder, |(_, subgroup)| self.reached.get((*subgroup)?));
            rule.groups = chain.map(|(it, _)| it.attributes.name.clone()).collect();
            rule.groups.reverse();
        }
    }
}
