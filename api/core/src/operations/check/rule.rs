//! What a rule is, and how it reports.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
pub(super) use strongroom_kit::shell::{operand, quoted};
use strongroom_kit::{Operation, printable};
use strongroom_responses::check::{CheckFinding, CheckReport, CheckSeverity, UncheckedRule};

use super::inspector::{Inspector, NotChecked};
use crate::state::{mounts::Mount, namespaces::Namespace};

/// The limits for one rule.
const MAX_FINDINGS: usize = 100;
const MAX_REASONS: usize = 10;

type RunRule =
    for<'a> fn(&'a Inspector<'a>, &'a mut Findings) -> BoxFuture<'a, Result<(), NotChecked>>;

pub(super) struct Rule {
    /// Operators put it in scripts, so it never changes.
    pub(super) id: &'static str,
    pub(super) severity: CheckSeverity,
    pub(super) run: RunRule,
}

/// Declares a [`Rule`], either from one async function, or as `load => judge` from an async
/// function that loads a status and a pure one that judges it.
macro_rules! rule {
    ($id:literal, $severity:ident, $load:path => $judge:path) => {
        $crate::operations::check::rule::Rule {
            id: $id,
            severity: strongroom_responses::check::CheckSeverity::$severity,
            run: |cluster, findings| {
                Box::pin(async move {
                    let status = $load(cluster, findings).await?;
                    $judge(&status, findings);
                    Ok(())
                })
            },
        }
    };
    ($id:literal, $severity:ident, $run:path $(,)?) => {
        $crate::operations::check::rule::Rule {
            id: $id,
            severity: strongroom_responses::check::CheckSeverity::$severity,
            run: |cluster, findings| Box::pin($run(cluster, findings)),
        }
    };
}
pub(super) use rule;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Finding {
    subject: String,
    risk: String,
    fix: String,
}

/// What one rule has found, and what it could not examine.
#[derive(Default)]
pub(super) struct Findings {
    found: BTreeSet<Finding>,
    is_truncated: bool,
    reasons: BTreeSet<String>,
    ignored_subjects: BTreeSet<String>,
    /// The ignored subjects that had a finding.
    hidden_subjects: BTreeSet<String>,
}

impl Findings {
    /// Hides the subjects that `ignored` has for the rule `id`, as `ID:SUBJECT`.
    pub(super) fn ignoring(id: &str, ignored: &[&str]) -> Self {
        let subjects = ignored
            .iter()
            .filter_map(|entry| entry.strip_prefix(id)?.strip_prefix(':'));
        Self {
            ignored_subjects: subjects.map(str::to_owned).collect(),
            ..Self::default()
        }
    }

    /// `risk` is one sentence, and `fix` one command.
    pub(super) fn add(
        &mut self,
        subject: impl Into<String>,
        risk: impl Into<String>,
        fix: impl Into<String>,
    ) {
        let subject = one_line(&subject.into());
        if self.ignored_subjects.contains(&subject) {
            self.hidden_subjects.insert(subject);
        } else if self.found.len() < MAX_FINDINGS {
            let (risk, fix) = (one_line(&risk.into()), one_line(&fix.into()));
            self.found.insert(Finding { subject, risk, fix });
        } else {
            self.is_truncated = true;
        }
    }

    pub(super) fn not_checked(&mut self, reason: &str) {
        if self.reasons.len() < MAX_REASONS {
            self.reasons.insert(one_line(reason));
        }
    }

    /// Records an error as not checked, so that the rule can continue with its next subject.
    pub(super) fn checked<T>(&mut self, result: Result<T, NotChecked>) -> Option<T> {
        result
            .inspect_err(|reason| self.not_checked(&reason.to_string()))
            .ok()
    }

    pub(super) fn add_to_report(
        mut self,
        id: &str,
        severity: CheckSeverity,
        report: &mut CheckReport,
    ) {
        if self.is_truncated {
            let reason = format!("only the first {MAX_FINDINGS} findings are listed");
            self.reasons.insert(reason);
        }
        if self.found.is_empty() && self.reasons.is_empty() {
            report.passed.push(id.to_owned());
        }
        for Finding { subject, risk, fix } in self.found {
            report.findings.push(CheckFinding {
                id: id.to_owned(),
                severity,
                subject,
                risk,
                fix,
            });
        }
        for reason in self.reasons {
            let id = id.to_owned();
            report.not_checked.push(UncheckedRule { id, reason });
        }
        for subject in self.hidden_subjects {
            report.ignored.push(format!("{id}:{subject}"));
        }
    }
}

impl Inspector<'_> {
    /// The auth methods or the secrets engines that are in use, in all namespaces. A namespace in
    /// which the caller may not list them is recorded as not checked.
    pub(super) fn visible_mounts(
        &self,
        findings: &mut Findings,
        is_auth: bool,
    ) -> Result<Vec<&Mount>, NotChecked> {
        let table = self.mounts()?;
        self.visible_mounts_where(findings, |mount| {
            let is_in_use = !mount.tainted && table.exists_and_not_deleting(&mount.namespace);
            is_in_use && mount.is_auth() == is_auth
        })
    }

    /// Like [`Self::visible_mounts`], for any selection, which can include mounts whose removal
    /// has begun.
    pub(super) fn visible_mounts_where(
        &self,
        findings: &mut Findings,
        is_selected: impl Fn(&Mount) -> bool,
    ) -> Result<Vec<&Mount>, NotChecked> {
        let mut visible = Vec::new();
        for mount in self.mounts()?.mounts_under("") {
            if is_selected(mount) {
                let listing = if mount.is_auth() {
                    "sys/auth"
                } else {
                    "sys/mounts"
                };
                let allowed = self.require(&mount.namespace, Operation::Read, listing);
                if findings.checked(allowed).is_some() {
                    visible.push(&**mount);
                }
            }
        }
        Ok(visible)
    }
}

/// Tenants choose names, which must not add lines or escape sequences to an operator's terminal,
/// or reorder its text.
fn one_line(text: &str) -> String {
    printable::line(&text.replace(char::is_control, " "))
}

/// `word` as the value of a `KEY=VALUE` argument, where `@FILE` and `-` would read other input.
pub(super) fn field_value(word: &str) -> String {
    match word {
        "-" => "@<(printf -)".to_owned(),
        _ if word.starts_with('@') => quoted(&format!("\\{word}")),
        _ => quoted(word),
    }
}

/// The start of a command line that runs `command` in `namespace`.
pub(super) fn strongroom(namespace: &Namespace, command: &str) -> String {
    if namespace.is_root() {
        return format!("strongroom {command}");
    }
    format!(
        "strongroom {command} -namespace={}",
        quoted(namespace.path())
    )
}

#[cfg(test)]
impl Findings {
    /// The subjects, and a `?` if something was not checked, separated by spaces.
    pub(super) fn outline(&self) -> String {
        let mut words: Vec<_> = self.found.iter().map(|it| it.subject.as_str()).collect();
        if !self.reasons.is_empty() {
            words.push("?");
        }
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_in_a_fix_is_no_file_and_hides_nothing() {
        assert_eq!(field_value("@keys"), r"'\@keys'");
        assert_eq!(one_line("a\u{202e}"), r"a\u{202e}");
    }

    #[test]
    fn ignored_findings_do_not_count_toward_the_limit_and_truncation_is_reported() {
        for (ignored, reasons) in [("a:0", 0), ("ab:0", 1)] {
            let mut findings = Findings::ignoring("a", &[ignored]);
            for subject in 0..=MAX_FINDINGS {
                findings.add(subject.to_string(), "a\n\x1bb", quoted("it's; b"));
            }
            let mut report = CheckReport::default();
            findings.add_to_report("a", CheckSeverity::Warning, &mut report);
            assert_eq!(report.findings.len(), MAX_FINDINGS);
            assert_eq!(report.not_checked.len(), reasons);
            assert_eq!(report.findings[0].risk, "a  b");
            assert_eq!(report.findings[0].fix, r"'it'\''s; b'");
        }
    }
}
