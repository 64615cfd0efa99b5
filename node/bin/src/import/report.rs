//! Prints the report of an import, and the state of a cluster.

use serde::Serialize;
use strongroom_cli::{
    Context, Failure,
    output::{Format, key_values, table},
    secret,
};
use strongroom_import::{Counts, Effect, Finding, Product, Report, Source};

use super::cluster::Status;

/// Subjects that the text shows for one reason in one mount.
const SHOWN_SUBJECTS: usize = 10;
const DRY_RUN: &str = "dry-run";

/// The report, and what it is about.
#[derive(Serialize)]
pub(super) struct Outcome {
    #[serde(flatten)]
    pub(super) report: Report,
    pub(super) product: String,
    pub(super) product_version: String,
    pub(super) sha256: String,
    /// Empty in a dry run.
    pub(super) id: String,
    /// The cluster's, or `dry-run`.
    pub(super) state: String,
    /// The server's, and why an activation was skipped.
    pub(super) warnings: Vec<String>,
}

impl Outcome {
    /// Before the conversion.
    pub(super) fn of(source: &Source, sha256: String) -> Self {
        let product = match source.product {
            Product::Vault => "Vault",
            Product::OpenBao => "OpenBao",
        };
        Self {
            report: Report::default(),
            product: product.to_owned(),
            product_version: source.version.clone(),
            sha256,
            id: String::new(),
            state: DRY_RUN.to_owned(),
            warnings: Vec::new(),
        }
    }
}

pub(super) fn print(cx: &mut Context<'_>, outcome: &Outcome) -> Result<(), Failure> {
    if cx.format != Format::Table {
        return secret::print_structured(cx, outcome);
    }
    let source = format!("{} {}", outcome.product, outcome.product_version);
    let mut text = format!(
        "Snapshot of {}, SHA-256 {}\n\n{}",
        printable(source.trim_end()),
        outcome.sha256,
        counts(&outcome.report)
    );
    text += &findings(&outcome.report.findings);
    text += &ending(&outcome.state, &outcome.warnings);
    cx.print(&text)
}

pub(super) fn print_status(cx: &mut Context<'_>, status: &Status) -> Result<(), Failure> {
    if cx.format != Format::Table {
        return secret::print_structured(cx, status);
    }
    let source = format!("{} {}", status.product, status.product_version);
    let time = |time: &Option<String>| time.clone().unwrap_or_default();
    let rows = [
        ("State", status.state.clone()),
        ("ID", status.id.clone()),
        ("Source", printable(source.trim())),
        ("Snapshot SHA-256", status.sha256.clone()),
        ("Started", time(&status.begin_time)),
        ("Loaded", time(&status.finish_time)),
        ("Activated", time(&status.activation_time)),
        ("Items", status.items.to_string()),
    ];
    let rows: Vec<_> = rows
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    let ending = ending(&status.state, &status.warnings);
    cx.print(&format!("{}{ending}", key_values(&rows)))
}

fn counts(report: &Report) -> String {
    let row = |name: &str, counts: &Counts| {
        let mut row = vec![printable(name)];
        row.extend([counts.converted, counts.unneeded, counts.reported].map(|it| it.to_string()));
        row
    };
    let headings = ["Mount", "Converted", "Unneeded", "Reported"];
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    rows.extend(report.mounts.iter().map(|(path, counts)| row(path, counts)));
    rows.push(row("Total", &report.total));
    table(&rows)
}

/// Groups sorted findings by effect, and then by mount and reason.
fn findings(all: &[Finding]) -> String {
    let mut lines = Vec::new();
    for of_effect in all.chunk_by(|one, next| one.effect == next.effect) {
        lines.extend(of_effect.first().map(|it| heading(it.effect).to_owned()));
        for group in
            of_effect.chunk_by(|one, next| one.mount == next.mount && one.reason == next.reason)
        {
            lines.extend(
                group
                    .first()
                    .map(|it| format!("  {}: {}", printable(&it.mount), printable(&it.reason))),
            );
            let shown = group.iter().take(SHOWN_SUBJECTS);
            lines.extend(shown.map(|it| format!("    {}", printable(&it.subject))));
            if group.len() > SHOWN_SUBJECTS {
                let more = group.len() - SHOWN_SUBJECTS;
                lines.push(format!("    and {more} more; -format=json lists all"));
            }
        }
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

fn heading(effect: Effect) -> &'static str {
    match effect {
        Effect::Disabled => "\nDisabled, because a restriction cannot be carried over:",
        Effect::NotImported => "\nNot imported:",
        Effect::Changed => "\nImported with a difference:",
    }
}

/// The server's warnings, and the next step.
fn ending(state: &str, warnings: &[String]) -> String {
    let next = match state {
        DRY_RUN => "This was a dry run. To import the snapshot, run the command without -dry-run.",
        "loading" => {
            "The import is incomplete, and the cluster serves no clients. If it was interrupted, run it again, or run\n\
             `strongroom operator import -discard`."
        }
        "loaded" => {
            "The cluster serves the imported data, but does not revoke leases or rotate credentials. After stopping the source, run\n\
             `strongroom operator import -activate`. To end a rehearsal, run `strongroom operator import -discard`."
        }
        "active" => "The import is active: the cluster revokes leases and rotates credentials.",
        _ => "The cluster holds no import.",
    };
    let mut lines: Vec<_> = warnings
        .iter()
        .map(|warning| format!("\nWarning: {}\n", printable(warning)))
        .collect();
    lines.push(format!("\n{next}\n"));
    lines.concat()
}

/// Names come from the source's users, and must not control the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_grouped_and_bounded() {
        let finding = |number| Finding {
            effect: Effect::NotImported,
            mount: "kv/".to_owned(),
            reason: "why".to_owned(),
            subject: format!("a\u{1b}{number}"),
        };
        let all: Vec<_> = (0..SHOWN_SUBJECTS + 2).map(finding).collect();
        let text = findings(&all);
        assert!(text.starts_with("\nNot imported:\n  kv/: why\n    a\u{fffd}0\n"));
        assert!(text.ends_with("9\n    and 2 more; -format=json lists all\n"));
    }
}
