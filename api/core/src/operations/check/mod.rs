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

use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Data, Endpoint, Failure, Operation, Placement, read};
use strongroom_responses::check::CheckReport;

use self::{
    inspector::{Inspector, NotChecked},
    rule::{Findings, Rule},
};
use crate::sys::{Sys, SysContext};

/// Under a minute, after which clients and load balancers commonly end a request.
const MAX_DURATION: Duration = Duration::from_secs(45);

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

/// The rules about replicated data, which a DR secondary leaves to its primary.
fn data_rules() -> impl Iterator<Item = &'static Rule> {
    cluster::DATA_RULES.iter().chain(mounts::RULES)
}

fn all_rules() -> impl Iterator<Item = &'static Rule> {
    let site_rules = cluster::SITE_RULES.iter().chain(cluster::REQUIRED_DR_RULES);
    site_rules.chain(data_rules())
}

fn parse_ignored(list: &str) -> Result<Vec<&str>, Failure> {
    let entries = list.split(',').map(str::trim);
    let entries: Vec<_> = entries.filter(|entry| !entry.is_empty()).collect();
    for entry in &entries {
        let id = entry.split_once(':').map_or(*entry, |(id, _)| id);
        if !all_rules().any(|rule| rule.id == id) {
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
    let inspector = Inspector::new(cx, deadline).await?;

    let mut rules: Vec<&Rule> = cluster::SITE_RULES.iter().collect();
    if params.require_dr {
        rules.extend(cluster::REQUIRED_DR_RULES);
    }
    if !inspector.is_dr_secondary() {
        rules.extend(data_rules());
    }

    let mut report = CheckReport::default();
    let mut runs = Vec::new();
    for rule in rules {
        if ignored.contains(&rule.id) {
            report.ignored.push(rule.id.to_owned());
        } else {
            runs.push(run_rule(rule, &inspector, &ignored, deadline));
        }
    }
    for (rule, findings) in join_all(runs).await {
        findings.add_to_report(rule, &mut report);
    }
    report.findings.sort_by_key(|finding| finding.severity);
    Ok(Data(report))
}

async fn run_rule(
    rule: &'static Rule,
    inspector: &Inspector<'_>,
    ignored: &[&str],
    deadline: Instant,
) -> (&'static Rule, Findings) {
    let mut findings = Findings::ignoring(rule, ignored);
    let run = (rule.run)(inspector, &mut findings);
    let outcome = tokio::time::timeout_at(deadline.into(), run).await;
    findings.checked(outcome.unwrap_or(Err(NotChecked::TimedOut)));
    (rule, findings)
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
        for Rule { id, .. } in all_rules() {
            assert_eq!(all_rules().filter(|rule| rule.id == *id).count(), 1, "{id}");
            assert!(manual.contains(&format!("`{id}`")), "{id}");
        }
    }
}
