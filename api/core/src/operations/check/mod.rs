//! `sys/check`: runs the rules that tell whether the cluster is fit for production.
//!
//! Invariants
//! - A rule only reads, and only what the caller's policies allow.
//! - A rule passes only if it has examined everything. Whatever is denied, unreachable, too large
//!   or too slow is reported as not checked.

mod cluster;
pub(super) mod inspector;
mod mounts;
mod node_facts;
mod rule;

use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Data, Endpoint, Failure, Operation, Placement, read};
use strongroom_responses::check::{CheckReport, CheckSeverity};
use tokio::{sync::Semaphore, time::timeout_at};

use self::{
    inspector::{Inspector, NotChecked},
    mounts::PolicyRule,
    rule::{Findings, Rule},
};
use crate::sys::{Sys, SysContext};

/// Under a minute, after which clients and load balancers commonly end a request.
const MAX_DURATION: Duration = Duration::from_secs(45);

/// Bounds the memory that checks take on a node. Further requests wait in order.
static RUNNING_CHECKS: Semaphore = Semaphore::const_new(1);

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("check",      run_check,            "Checks whether the cluster is fit for production, as far as the token may read").runs_on(Placement::Leader),
        read("check/node", node_facts::read_own, "Returns the settings and the health of this node that `sys/check` examines")
            .vault_equivalents("c", &[(Operation::Read, "config/state/sanitized"), (Operation::Read, "storage/raft/autopilot/state")]),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct CheckRequest {
    /// The rules to skip, as `ID`, and the findings to hide, as `ID:SUBJECT`, separated by commas.
    ignore: String,
    /// Whether it is a finding that DR replication is disabled.
    require_dr: bool,
}

/// The IDs of all rules, in the order of a report.
fn rule_ids() -> impl Iterator<Item = &'static str> {
    let cluster_rules = [
        cluster::SITE_RULES,
        cluster::REQUIRED_DR_RULES,
        cluster::DATA_RULES,
    ];
    let cluster_ids = cluster_rules.into_iter().flatten().map(|rule| rule.id);
    let policy_ids = mounts::POLICY_RULES.iter().map(|rule| rule.id);
    cluster_ids
        .chain(policy_ids)
        .chain(mounts::RULES.iter().map(|rule| rule.id))
}

fn parse_ignored(list: &str) -> Result<Vec<&str>, Failure> {
    let entries = list.split(',').map(str::trim);
    let entries: Vec<_> = entries.filter(|entry| !entry.is_empty()).collect();
    for entry in &entries {
        let id = entry.split_once(':').map_or(*entry, |(id, _)| id);
        if !rule_ids().any(|known| known == id) {
            return Err(Failure::BadRequest(format!(
                "cannot ignore {id:?}: no rule has this ID"
            )));
        }
    }
    Ok(entries)
}

/// When a report must stop reading, so that the request can still return what it has found.
pub(super) fn deadline(sys: &Sys) -> Instant {
    let now = Instant::now();
    let remaining = sys.deadline.saturating_duration_since(now);
    now + MAX_DURATION.min(remaining * 3 / 4)
}

async fn run_check(cx: SysContext<'_>, params: CheckRequest) -> Result<Data<CheckReport>, Failure> {
    let ignored = parse_ignored(&params.ignore)?;
    let deadline = deadline(cx.engine);
    let turn = timeout_at(deadline.into(), RUNNING_CHECKS.acquire()).await;
    let _permit = turn.map_err(|_| Failure::Overloaded("other checks are running; try again"))?;
    let inspector = Inspector::new(cx, deadline).await?;

    let mut rules: Vec<&Rule> = cluster::SITE_RULES.iter().collect();
    let mut policy_rules: Vec<&PolicyRule> = Vec::new();
    if params.require_dr {
        rules.extend(cluster::REQUIRED_DR_RULES);
    }
    // A DR secondary leaves the replicated data to its primary.
    if !inspector.is_dr_secondary() {
        rules.extend(cluster::DATA_RULES.iter().chain(mounts::RULES));
        policy_rules.extend(mounts::POLICY_RULES);
    }

    let skipped_rules = rules.extract_if(.., |rule| ignored.contains(&rule.id));
    let skipped_policy_rules = policy_rules.extract_if(.., |rule| ignored.contains(&rule.id));
    let mut skipped: Vec<_> = skipped_rules.map(|rule| rule.id).collect();
    skipped.extend(skipped_policy_rules.map(|rule| rule.id));

    let mut runs = Vec::new();
    for rule in rules {
        runs.push(run_rule(rule, &inspector, &ignored, deadline));
    }
    let policy_run = run_policy_rules(policy_rules, &inspector, &ignored, deadline);
    let (mut results, policy_results) = join(join_all(runs), policy_run).await;
    results.extend(policy_results);

    let position = |id: &str| rule_ids().position(|known| known == id);
    skipped.sort_by_key(|id| position(id));
    results.sort_by_key(|(id, ..)| position(id));
    let mut report = CheckReport::default();
    report
        .ignored
        .extend(skipped.into_iter().map(str::to_owned));
    for (id, severity, findings) in results {
        findings.add_to_report(id, severity, &mut report);
    }
    report.findings.sort_by_key(|finding| finding.severity);
    Ok(Data(report))
}

/// A rule's ID and severity, and what it has found.
type RuleResult = (&'static str, CheckSeverity, Findings);

async fn run_rule(
    rule: &'static Rule,
    inspector: &Inspector<'_>,
    ignored: &[&str],
    deadline: Instant,
) -> RuleResult {
    let mut findings = Findings::ignoring(rule.id, ignored);
    let outcome = timeout_at(deadline.into(), (rule.run)(inspector, &mut findings)).await;
    findings.checked(outcome.unwrap_or(Err(NotChecked::TimedOut)));
    (rule.id, rule.severity, findings)
}

async fn run_policy_rules(
    rules: Vec<&'static PolicyRule>,
    inspector: &Inspector<'_>,
    ignored: &[&str],
    deadline: Instant,
) -> Vec<RuleResult> {
    let with_findings = |rule: &'static PolicyRule| (rule, Findings::ignoring(rule.id, ignored));
    let mut rules: Vec<_> = rules.into_iter().map(with_findings).collect();
    let run = Box::pin(mounts::run_policy_rules(inspector, &mut rules));
    let outcome = timeout_at(deadline.into(), run).await;
    let outcome = outcome.unwrap_or(Err(NotChecked::TimedOut));
    let results = rules.into_iter().map(|(rule, mut findings)| {
        findings.checked(outcome.clone());
        (rule.id, rule.severity, findings)
    });
    results.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_id_is_unique_and_in_the_manual() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/operations/check.md"
        );
        let manual = std::fs::read_to_string(path).unwrap();
        for id in rule_ids() {
            assert_eq!(rule_ids().filter(|other| *other == id).count(), 1, "{id}");
            assert!(manual.contains(&format!("`{id}`")), "{id}");
        }
    }
}
