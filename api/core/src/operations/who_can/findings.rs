//! Collects a report, within a limit on its size.

use std::collections::BTreeMap;

use strongroom_responses::who_can::{AccessEntry, WhoCanReport};

use crate::{operations::check::inspector::NotChecked, state::policy::AccessDecision};

/// The approximate limit on the entries as JSON: half of what a forwarded response may have.
const MAX_REPORT_MIB: usize = 32;
/// The size of the field names of an entry, and of a rule.
const ENTRY_OVERHEAD_BYTES: usize = 140;
const RULE_OVERHEAD_BYTES: usize = 50;

pub(super) struct Findings {
    report: WhoCanReport,
    bytes: usize,
    /// By folder, the first failure in it and the number of others.
    failures: BTreeMap<String, (String, usize)>,
}

impl Findings {
    pub(super) fn new(report: WhoCanReport) -> Self {
        Self {
            report,
            bytes: 0,
            failures: BTreeMap::new(),
        }
    }

    /// Adds the entry of a decision. Fails if the report is full.
    pub(super) fn add(&mut self, decision: AccessDecision) -> Result<(), NotChecked> {
        self.bytes += approximate_bytes(&decision.entry);
        if self.bytes > MAX_REPORT_MIB << 20 {
            return Err(NotChecked::Other(format!(
                "the remaining entries, because the report is limited to {MAX_REPORT_MIB} MiB"
            )));
        }
        if decision.is_granted {
            self.report.granted.push(decision.entry);
        } else {
            self.report.denied.push(decision.entry);
        }
        Ok(())
    }

    pub(super) fn note(&mut self, note: String) {
        self.report.notes.push(note);
    }

    pub(super) fn not_checked(&mut self, reason: &str) {
        self.report.not_checked.push(reason.to_owned());
    }

    /// Records an error as not checked. Of those in one `folder`, only the first is described, so
    /// that thousands of entities do not hide another cause.
    pub(super) fn checked<T>(&mut self, folder: &str, result: Result<T, NotChecked>) -> Option<T> {
        let record = |error: &NotChecked| {
            let failures = self.failures.entry(folder.to_owned());
            failures
                .and_modify(|(_, others)| *others += 1)
                .or_insert_with(|| (error.to_string(), 0));
        };
        result.inspect_err(record).ok()
    }

    pub(super) fn has_failure_in(&self, folder: &str) -> bool {
        self.failures.contains_key(folder)
    }

    pub(super) fn into_report(self) -> WhoCanReport {
        let mut report = self.report;
        for (first, others) in self.failures.into_values() {
            report.not_checked.push(match others {
                0 => first,
                _ => format!("{first} (and {others} more)"),
            });
        }
        report.not_checked.sort_unstable();
        report.not_checked.dedup();
        report.complete = report.not_checked.is_empty();
        for entries in [&mut report.granted, &mut report.denied] {
            entries.sort_unstable_by(|a, b| {
                (a.kind, &a.namespace, &a.name).cmp(&(b.kind, &b.namespace, &b.name))
            });
        }
        report
    }
}

fn approximate_bytes(entry: &AccessEntry) -> usize {
    let rules = entry.rules.iter();
    let texts = rules.flat_map(|rule| rule.groups.iter().chain([&rule.policy, &rule.path]));
    let texts = texts.chain([&entry.namespace, &entry.name, &entry.id, &entry.reason]);
    let texts = texts.chain(&entry.only_with).chain(&entry.not_with);
    let overhead = ENTRY_OVERHEAD_BYTES + entry.rules.len() * RULE_OVERHEAD_BYTES;
    overhead + texts.map(|text| text.len() + 3).sum::<usize>()
}
