//! Reads the policies of all namespaces once, for all rules that examine them.

use std::iter;

use futures_util::future::BoxFuture;
use strongroom_kit::Operation;
use strongroom_responses::check::CheckSeverity;
use tokio::sync::OnceCell;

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

/// The policies of a namespace are examined in parts of this much text. Parsed, they take up to
/// seven times as much memory.
pub(super) const MAX_PART_MIB: usize = 32;

/// Like a [`Rule`](crate::operations::check::rule::Rule), but it is run for each namespace.
pub(in crate::operations::check) struct PolicyRule {
    pub(in crate::operations::check) id: &'static str,
    pub(in crate::operations::check) severity: CheckSeverity,
    pub(super) run: for<'a> fn(&'a NamespacePolicies<'a>, &'a mut Findings) -> BoxFuture<'a, ()>,
}

/// The policies of one namespace that the caller may read.
pub(super) struct NamespacePolicies<'t> {
    pub(super) cluster: &'t Inspector<'t>,
    pub(super) routes: PolicyRoutes<'t>,
    pub(super) policies: Vec<ReviewedPolicy>,
    /// Whether the namespace has more than [`MAX_PART_MIB`], so that these are only some.
    pub(super) is_partial: bool,
    /// Why others are missing.
    unread: Vec<NotChecked>,
    /// The paths of the Kubernetes roles that bind a `ClusterRole`, and of their credentials. They
    /// are read once for all namespaces.
    pub(super) cluster_roles: &'t OnceCell<Vec<(String, String)>>,
}

/// Runs each of `rules` for every namespace.
pub(in crate::operations::check) async fn run_policy_rules(
    cluster: &Inspector<'_>,
    rules: &mut [(&PolicyRule, Findings)],
) -> Result<(), NotChecked> {
    if rules.is_empty() {
        return Ok(());
    }
    let table = cluster.mounts()?;
    let cluster_roles = &OnceCell::new();
    let children = table.namespaces.values().map(|mount| &mount.namespace);
    for namespace in iter::once(&ROOT).chain(children) {
        if !table.exists_and_not_deleting(namespace) {
            continue;
        }
        let mut part = NamespacePolicies {
            cluster,
            routes: PolicyRoutes { table, namespace },
            policies: Vec::new(),
            is_partial: false,
            unread: Vec::new(),
            cluster_roles,
        };
        let mut names = part.names().await.unwrap_or_else(|reason| {
            part.unread.push(reason);
            Vec::new()
        });
        names.reverse();
        loop {
            part.read_next(&mut names).await;
            for (rule, findings) in &mut *rules {
                (rule.run)(&part, findings).await;
            }
            if names.is_empty() {
                break;
            }
        }
    }
    Ok(())
}

impl NamespacePolicies<'_> {
    async fn names(&self) -> Result<Vec<String>, NotChecked> {
        self.cluster
            .require(self.routes.namespace, Operation::List, "sys/policies/acl/")?;
        let storage = self.cluster.sys()?.core()?.storage();
        Ok(self.routes.policy_names(storage).await?)
    }

    /// Replaces the policies with the next ones, which it takes from the end of `names`.
    async fn read_next(&mut self, names: &mut Vec<String>) {
        self.policies.clear();
        let mut text_bytes = 0;
        while let Some(name) = names.pop_if(|_| text_bytes < MAX_PART_MIB << 20) {
            match self.read(&name).await {
                Ok(Some((policy, len))) => {
                    self.policies.push(policy);
                    text_bytes += len;
                }
                Ok(None) => {}
                Err(reason) => self.unread.push(reason),
            }
        }
        self.is_partial |= !names.is_empty();
    }

    async fn read(&self, name: &str) -> Result<Option<(ReviewedPolicy, usize)>, NotChecked> {
        self.cluster
            .require(self.routes.namespace, Operation::Read, &policy_path(name))?;
        let storage = self.cluster.sys()?.core()?.storage();
        Ok(self.routes.load_policy(storage, name).await?)
    }

    /// The rules of all policies. Notes the policies that could not be read as not checked.
    pub(super) fn rules(&self, findings: &mut Findings) -> Vec<(&ReviewedPolicy, &ReviewedRule)> {
        for reason in &self.unread {
            findings.not_checked(&reason.to_string());
        }
        let policies = self.policies.iter();
        policies
            .flat_map(|policy| iter::repeat(policy).zip(&policy.rules))
            .collect()
    }

    pub(super) fn subject(&self, policy: &ReviewedPolicy) -> String {
        self.routes.namespace.full_path(&policy_path(&policy.name))
    }

    /// Adds a finding that is fixed by editing `policy`.
    pub(super) fn report(&self, findings: &mut Findings, policy: &ReviewedPolicy, risk: String) {
        let write = strongroom(self.routes.namespace, "policy write");
        let fix = format!("{write} {} CORRECTED_FILE", operand(&policy.name));
        findings.add(self.subject(policy), risk, fix);
    }
}

fn policy_path(name: &str) -> String {
    format!("sys/policies/acl/{name}")
}
