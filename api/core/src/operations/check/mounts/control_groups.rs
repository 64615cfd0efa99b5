//! Control groups that cannot be satisfied, or that fewer people satisfy than it seems.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::policies::NamespacePolicies;
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::{Findings, operand, strongroom},
    },
    state::{namespaces::Namespace, policy::ControlFactor},
};

pub(super) async fn unknown_groups(namespace: &NamespacePolicies<'_>, findings: &mut Findings) {
    report_control_groups(namespace, findings, |factors| {
        let path = factors
            .iter()
            .find_map(|approvers| approvers.unknown_groups.first())?;
        Some(ApprovalFault {
            description: format!(
                "names the group {path:?}, which does not exist, so nobody can approve for it"
            ),
            // A group cannot be created with a given ID.
            group_to_write: path.starts_with(BY_NAME).then(|| path.clone()),
        })
    })
    .await;
}

pub(super) async fn too_few_approvers(namespace: &NamespacePolicies<'_>, findings: &mut Findings) {
    report_control_groups(namespace, findings, |factors| {
        let Approvers {
            factor, entity_ids, ..
        } = factors.iter().find(|approvers| {
            approvers.unknown_groups.is_empty()
                && !approvers.has_external_group
                && approvers.entity_ids.len() < approvers.factor.approvals as usize
        })?;
        Some(ApprovalFault {
            description: format!(
                "can never be satisfied, because the factor {:?} has only {} of {} approvers",
                factor.name,
                entity_ids.len(),
                factor.approvals
            ),
            group_to_write: group_paths(factor).pop(),
        })
    })
    .await;
}

pub(super) async fn shared_approvers(namespace: &NamespacePolicies<'_>, findings: &mut Findings) {
    report_control_groups(namespace, findings, |factors| {
        let mut pairs = factors.iter().enumerate().flat_map(|(index, first)| {
            factors.iter().skip(index + 1).map(move |second| (first, second))
        });
        pairs.find_map(|(first, second)| {
            if first.factor.capabilities.0 & second.factor.capabilities.0 == 0 {
                return None;
            }
            let entity_id = first.entity_ids.intersection(&second.entity_ids).next()?;
            Some(ApprovalFault {
                description: format!(
                    "counts one approval by the entity {entity_id} in both of the factors {:?} and {:?}",
                    first.factor.name, second.factor.name
                ),
                group_to_write: None,
            })
        })
    })
    .await;
}

struct ApprovalFault {
    /// The rest of a sentence about the control group.
    description: String,
    /// The path of the group that needs members. Without one, the policy must change.
    group_to_write: Option<String>,
}

async fn report_control_groups(
    namespace: &NamespacePolicies<'_>,
    findings: &mut Findings,
    find_fault: fn(&[Approvers<'_>]) -> Option<ApprovalFault>,
) {
    let NamespacePolicies {
        cluster, routes, ..
    } = *namespace;
    for (policy, rule) in namespace.rules(findings) {
        let mut factors = Vec::new();
        for factor in &rule.factors {
            let approvers = Approvers::read(cluster, routes.namespace, factor).await;
            factors.extend(findings.checked(approvers));
        }
        let Some(fault) = find_fault(&factors) else {
            continue;
        };
        let risk = format!("The {} {}.", policy.describe(rule), fault.description);
        if let Some(group) = fault.group_to_write {
            let write = strongroom(routes.namespace, "write");
            let fix = format!(
                "{write} {} member_entity_ids=ALL_APPROVER_IDS",
                operand(&group)
            );
            findings.add(namespace.subject(policy), risk, fix);
        } else {
            namespace.report(findings, policy, risk);
        }
    }
}

const BY_NAME: &str = "identity/group/name/";
const BY_ID: &str = "identity/group/id/";

fn group_paths(factor: &ControlFactor) -> Vec<String> {
    let by_id = factor.group_ids.iter().map(|id| format!("{BY_ID}{id}"));
    let by_name = factor
        .group_names
        .iter()
        .map(|name| format!("{BY_NAME}{name}"));
    by_id.chain(by_name).collect()
}

#[derive(Deserialize)]
struct GroupMembers {
    id: String,
    r#type: String,
    member_entity_ids: Option<Vec<String>>,
    member_group_ids: Option<Vec<String>>,
}

/// The members of a factor's groups, and of their subgroups.
struct Approvers<'f> {
    factor: &'f ControlFactor,
    entity_ids: BTreeSet<String>,
    /// The members of an external group are unknown until they log in.
    has_external_group: bool,
    unknown_groups: Vec<String>,
}

impl<'f> Approvers<'f> {
    async fn read(
        cluster: &Inspector<'_>,
        namespace: &Namespace,
        factor: &'f ControlFactor,
    ) -> Result<Self, NotChecked> {
        let mut approvers = Self {
            factor,
            entity_ids: BTreeSet::new(),
            has_external_group: false,
            unknown_groups: Vec::new(),
        };
        let mut seen = BTreeSet::new();
        let mut pending = group_paths(factor);
        while let Some(path) = pending.pop() {
            let Some(group) = cluster.read_in::<GroupMembers>(namespace, &path).await? else {
                approvers.unknown_groups.push(path);
                continue;
            };
            if seen.insert(group.id) {
                approvers.has_external_group |= group.r#type == "external";
                approvers
                    .entity_ids
                    .extend(group.member_entity_ids.unwrap_or_default());
                for id in group.member_group_ids.unwrap_or_default() {
                    pending.push(format!("{BY_ID}{id}"));
                }
            }
        }
        Ok(approvers)
    }
}
