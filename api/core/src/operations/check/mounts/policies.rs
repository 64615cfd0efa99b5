//! Reads the policies of all namespaces.

use std::iter;

use strongroom_kit::Operation;

use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::{Findings, operand, strongroom},
    },
    state::{
        namespaces::ROOT,
        policy::{ReviewedPolicy, ReviewedRule},
    },
    sys::policy_routes::PolicyRoutes,
};

/// The policies of one namespace that the caller may read.
pub(super) struct NamespacePolicies<'t> {
    pub(super) routes: PolicyRoutes<'t>,
    pub(super) policies: Vec<ReviewedPolicy>,
}

pub(super) fn all_namespaces<'c>(
    cluster: &'c Inspector<'_>,
) -> Result<Vec<PolicyRoutes<'c>>, NotChecked> {
    let table = cluster.mounts()?;
    let children = table.namespaces.values().map(|mount| &mount.namespace);
    let namespaces = iter::once(&ROOT).chain(children);
    Ok(namespaces
        .filter(|namespace| table.exists_and_not_deleting(namespace))
        .map(|namespace| PolicyRoutes { table, namespace })
        .collect())
}

impl<'t> NamespacePolicies<'t> {
    /// Notes what cannot be read as not checked.
    pub(super) async fn read(
        cluster: &Inspector<'_>,
        findings: &mut Findings,
        routes: PolicyRoutes<'t>,
    ) -> Self {
        let mut policies = findings
            .checked(load(cluster, routes).await)
            .unwrap_or_default();
        policies.retain(|policy| {
            let access = cluster.require(routes.namespace, Operation::Read, &policy_path(policy));
            findings.checked(access).is_some()
        });
        Self { routes, policies }
    }

    pub(super) fn rules(&self) -> Vec<(&ReviewedPolicy, &ReviewedRule)> {
        let policies = self.policies.iter();
        policies
            .flat_map(|policy| iter::repeat(policy).zip(&policy.rules))
            .collect()
    }

    pub(super) fn subject(&self, policy: &ReviewedPolicy) -> String {
        self.routes.namespace.full_path(&policy_path(policy))
    }

    /// Adds a finding that is fixed by editing `policy`.
    pub(super) fn report(&self, findings: &mut Findings, policy: &ReviewedPolicy, risk: String) {
        let write = strongroom(self.routes.namespace, "policy write");
        let fix = format!("{write} {} CORRECTED_FILE", operand(&policy.name));
        findings.add(self.subject(policy), risk, fix);
    }
}

async fn load(
    cluster: &Inspector<'_>,
    routes: PolicyRoutes<'_>,
) -> Result<Vec<ReviewedPolicy>, NotChecked> {
    cluster.require(routes.namespace, Operation::List, "sys/policies/acl/")?;
    Ok(routes
        .load_policies(cluster.sys()?.core()?.storage())
        .await?)
}

fn policy_path(policy: &ReviewedPolicy) -> String {
    format!("sys/policies/acl/{}", policy.name)
}
