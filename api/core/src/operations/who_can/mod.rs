//! `sys/policies/who-can`: lists who has a capability on a path.
//!
//! A token's policies apply in its own namespace and below, so the path's namespace and each of its
//! ancestors are examined in turn: their policies, auth methods, groups and entities.
//!
//! Invariants
//! - The real ACL makes every decision, on all policies that a token would have together.
//! - The report follows only from what the caller may read, in the request's namespace and below.
//!   Whatever is denied, too large or too slow makes it incomplete.
//! - The scan yields after each record, and adds nothing to the caches of policies and ACLs.

mod entities;
mod findings;
mod groups;
mod logins;
mod policies;
mod scan;
mod target;

use strongroom_kit::{Endpoint, Failure, Feature, Response, cpu_pool::run_on_cpu_pool, read};
use strongroom_responses::who_can::WhoCanReport;
use tokio::sync::Semaphore;

use self::{
    findings::Findings,
    policies::Policies,
    scan::{MfaSelectors, Scan},
    target::{Target, WhoCanRequest},
};
use super::check::{
    self,
    inspector::{Inspector, NotChecked},
};
use crate::sys::{Sys, SysContext};

/// Bounds the memory and CPU time that reports take on a node. Further requests wait in order.
static RUNNING_REPORTS: Semaphore = Semaphore::const_new(2);

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("policies/who-can", who_can, "Lists the policies, roles, users, groups and entities that have a capability on a path, as far as the token may read them")
            .requires_feature(Feature::WhoCan).response_schema::<WhoCanReport>(),
    ]
}

async fn who_can(cx: SysContext<'_>, request: WhoCanRequest) -> Result<Response, Failure> {
    // The semaphore is never closed.
    let _permit = RUNNING_REPORTS.acquire().await.ok();
    let deadline = check::deadline(cx.engine);
    let inspector = Inspector::without_members(cx, deadline).await?;
    let table = cx.engine.mounts().await?;
    let mut target = Target::resolve(&inspector, cx.engine, &table, &request)?;

    let mut findings = Findings::new(std::mem::take(&mut target.report));
    if target.depends_on_policies {
        let scan = scan_namespaces(&inspector, &target, &mut findings);
        let outcome = tokio::time::timeout_at(deadline.into(), scan).await;
        findings.checked("whole scan", outcome.unwrap_or(Err(NotChecked::TimedOut)));
    }
    run_on_cpu_pool(move || Response::from_data(&findings.into_report())).await?
}

async fn scan_namespaces(
    inspector: &Inspector<'_>,
    target: &Target<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let own = &inspector.sys()?.namespace;
    if !own.is_root() {
        findings.not_checked(
            "the parent namespaces, whose policies apply here too: send the request to the root \
             namespace, with the namespace in front of the path",
        );
    }
    let table = inspector.mounts()?;
    let stores = table.identity_stores_above(&target.mount.namespace);
    let ancestors = stores.iter().rev().map(|store| &store.namespace);
    let mut namespaces: Vec<_> = ancestors.filter(|it| own.contains(it)).collect();
    namespaces.push(&target.mount.namespace);

    let mut mfa = MfaSelectors::default();
    for namespace in namespaces {
        let key = namespace.path();
        let enforcements = mfa.add_enforcements(inspector, namespace).await;
        findings.checked(&format!("{key} mfa"), enforcements);
        let policies = Policies::read(inspector, namespace, target, findings).await;
        let Some(policies) = findings.checked(key, policies) else {
            continue;
        };
        let mut scan = Scan {
            inspector,
            namespace,
            policies,
            mfa: &mfa,
            findings: &mut *findings,
        };
        scan.add_policies().await?;
        let mut methods = logins::read_auth_methods(&mut scan).await?;
        let groups = groups::read_groups(&mut scan).await?;
        entities::examine_entities(&mut scan, &groups, &mut methods).await?;
    }
    Ok(())
}
