//! Prints the report of an import, and the state of the import in a cluster.
//!
//! Each record of the source is *converted*, *unneeded* (Strongroom has no use for it), or
//! *reported* in a finding. A *rehearsal* is an import that is tried out and never activated.

use std::time::Duration;

use serde::Serialize;
use strongroom_cli::{
    CliError, CommandContext,
    output::{OutputFormat, render_key_values, render_table},
    response,
};
use strongroom_import::{
    ConversionReport, FindingEffect, ImportFinding, ImportRecordCounts, SourceProduct,
    SourceSnapshot,
};
use strongroom_kit::duration::format_go;

use super::{cluster::ClusterImportStatus, outage::OutageForecast};

/// The maximum number of subjects (the affected paths or names) that the text report lists for one
/// reason in one mount.
const MAX_LISTED_SUBJECTS: usize = 10;
const DRY_RUN_STATE: &str = "dry-run";

/// The report of a conversion, with its source and the state of the import.
#[derive(Serialize)]
pub(super) struct ImportOutcome {
    #[serde(flatten)]
    pub(super) report: ConversionReport,
    pub(super) product: String,
    pub(super) product_version: String,
    pub(super) sha256: String,
    /// The ID of the import; empty in a dry run.
    pub(super) id: String,
    /// The state of the import in the cluster, or `dry-run`.
    pub(super) state: String,
    /// The server's warnings, and the reason if the activation was skipped.
    pub(super) warnings: Vec<String>,
    /// In a dry run, what expires in the expected outage, and then in longer ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) outage_forecast: Vec<OutageForecast>,
    /// With `-extend-ttls`, when the outage began.
    #[serde(skip)]
    pub(super) outage_start_ms: Option<u64>,
    /// Whether the import must be compared with its source before it can be activated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) needs_verification: bool,
    #[serde(skip)]
    pub(super) is_from_server: bool,
    /// The seconds by which the activation has extended TTLs.
    #[serde(skip_serializing_if = "Option::is_none")]
    outage: Option<u64>,
}

impl ImportOutcome {
    /// Creates the outcome before the conversion: an empty report in the state `dry-run`.
    pub(super) fn new(source: &SourceSnapshot, sha256: String) -> Self {
        let product = match source.product {
            SourceProduct::Vault => "Vault",
            SourceProduct::OpenBao => "OpenBao",
        };
        Self {
            report: ConversionReport::default(),
            product: product.to_owned(),
            product_version: source.version.clone(),
            sha256,
            id: String::new(),
            state: DRY_RUN_STATE.to_owned(),
            warnings: Vec::new(),
            outage_forecast: Vec::new(),
            outage_start_ms: None,
            needs_verification: source.needs_verification(),
            is_from_server: false,
            outage: None,
        }
    }

    pub(super) fn record_activation(&mut self, status: ClusterImportStatus) {
        self.state = status.state;
        self.warnings = status.warnings;
        self.outage = status.outage;
        self.needs_verification = status.needs_verification;
    }
}

pub(super) fn print(cx: &mut CommandContext<'_>, outcome: &ImportOutcome) -> Result<(), CliError> {
    if cx.format != OutputFormat::Table {
        return response::print_structured(cx, outcome);
    }
    let source = format!("{} {}", outcome.product, outcome.product_version);
    let origin = if outcome.is_from_server {
        "Copy"
    } else {
        "Snapshot"
    };
    let mut text = format!(
        "{origin} of {}, SHA-256 {}\n\n{}",
        replace_control_characters(source.trim_end()),
        outcome.sha256,
        format_counts(&outcome.report)
    );
    text += &format_findings(&outcome.report.findings);
    text += &format_forecast(&outcome.outage_forecast);
    if let Some(seconds) = outcome.outage {
        text += &format!("\nTTLs were extended by {}.\n", format_seconds(seconds));
    }
    text += &format_footer(
        &outcome.state,
        outcome.needs_verification,
        &outcome.warnings,
    );
    cx.print(&text)
}

pub(super) fn print_status(
    cx: &mut CommandContext<'_>,
    status: &ClusterImportStatus,
) -> Result<(), CliError> {
    if cx.format != OutputFormat::Table {
        return response::print_structured(cx, status);
    }

    let source = format!("{} {}", status.product, status.product_version);
    let time = |time: &Option<String>| time.clone().unwrap_or_default();
    let extension = match (status.extension_pending, status.outage) {
        (true, None) => "at activation".to_owned(),
        (true, Some(_)) => "in progress".to_owned(),
        (false, outage) => outage.map(format_seconds).unwrap_or_default(),
    };
    let rows = [
        ("State", status.state.clone()),
        ("ID", status.id.clone()),
        ("Source", replace_control_characters(source.trim())),
        ("Snapshot SHA-256", status.sha256.clone()),
        ("Started", time(&status.begin_time)),
        ("Loaded", time(&status.finish_time)),
        ("Verified", time(&status.verification_time)),
        ("Activated", time(&status.activation_time)),
        ("TTL Extension", extension),
        ("Items", status.items.to_string()),
    ];
    let rows: Vec<_> = rows
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| (name.to_owned(), value))
        .collect();

    let footer = format_footer(&status.state, status.needs_verification, &status.warnings);
    cx.print(&format!("{}{footer}", render_key_values(&rows)))
}

fn format_counts(report: &ConversionReport) -> String {
    let row = |name: &str, counts: &ImportRecordCounts| {
        let mut row = vec![replace_control_characters(name)];
        row.extend(
            [counts.converted, counts.unneeded, counts.reported].map(|count| count.to_string()),
        );
        row
    };
    let headings = ["Mount", "Converted", "Unneeded", "Reported"];
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    rows.extend(report.mounts.iter().map(|(path, counts)| row(path, counts)));
    rows.push(row("Total", &report.total));
    render_table(&rows)
}

fn format_seconds(seconds: u64) -> String {
    format_go(Duration::from_secs(seconds))
}

fn format_forecast(forecasts: &[OutageForecast]) -> String {
    let Some(expected) = forecasts.first() else {
        return String::new();
    };
    let headings = [
        "Outage",
        "Tokens",
        "Wrapping Tokens",
        "Leases",
        "Secret IDs",
    ];
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    for OutageForecast { seconds, expiring } in forecasts {
        rows.push(vec![
            format_seconds(*seconds),
            expiring.tokens.to_string(),
            expiring.wrapping_tokens.to_string(),
            expiring.leases.to_string(),
            expiring.secret_ids.to_string(),
        ]);
    }
    format!(
        "\nExpect an outage of roughly {}; time a rehearsal to be sure. Without -extend-ttls, \
         these expire in it:\n\n{}\nEven with -extend-ttls, a client such as Vault Agent may give \
         up its token. Prepare those that cannot log in again.\n",
        format_seconds(expected.seconds),
        render_table(&rows)
    )
}

/// Groups sorted findings by effect, and then by mount and reason.
fn format_findings(findings: &[ImportFinding]) -> String {
    let mut lines = Vec::new();
    for same_effect in findings.chunk_by(|previous, next| previous.effect == next.effect) {
        lines.extend(
            same_effect
                .first()
                .map(|finding| heading(finding.effect).to_owned()),
        );
        for group in same_effect.chunk_by(|previous, next| {
            previous.mount == next.mount && previous.reason == next.reason
        }) {
            lines.extend(group.first().map(|finding| {
                format!(
                    "  {}: {}",
                    replace_control_characters(&finding.mount),
                    replace_control_characters(&finding.reason)
                )
            }));
            let listed = group.iter().take(MAX_LISTED_SUBJECTS);
            lines
                .extend(listed.map(|finding| {
                    format!("    {}", replace_control_characters(&finding.subject))
                }));
            if group.len() > MAX_LISTED_SUBJECTS {
                let omitted = group.len() - MAX_LISTED_SUBJECTS;
                lines.push(format!("    and {omitted} more; -format=json lists all"));
            }
        }
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

fn heading(effect: FindingEffect) -> &'static str {
    match effect {
        FindingEffect::Disabled => "\nDisabled, because a restriction cannot be carried over:",
        FindingEffect::NotImported => "\nNot imported:",
        FindingEffect::Changed => "\nImported with a difference:",
    }
}

/// Formats the server's warnings and the operator's next step.
fn format_footer(state: &str, needs_verification: bool, warnings: &[String]) -> String {
    let next_step = match state {
        DRY_RUN_STATE => {
            "This was a dry run. To import the snapshot, run the command without -dry-run."
        }
        "loading" => {
            "The import is incomplete, and the cluster serves no clients. If it was interrupted, \
             run it again, or run\n\
             `strongroom operator import -discard`."
        }
        "loaded" if needs_verification => {
            "The cluster serves the imported data, but does not revoke leases or rotate \
             credentials. Before it can be activated, compare it with the running source:\n\
             `strongroom operator import -verify-against=ADDRESS`. To end a rehearsal, run \
             `strongroom operator import -discard`."
        }
        "loaded" => {
            "The cluster serves the imported data, but does not revoke leases or rotate \
             credentials. After stopping the source, run\n\
             `strongroom operator import -activate`. To end a rehearsal, run `strongroom operator \
             import -discard`."
        }
        "paused" => {
            "The cluster was restored into the paused state: it does not revoke leases, rotate \
             credentials or write backups. If the original cluster is stopped, run\n\
             `strongroom operator import -activate`. To end a drill, wipe the nodes."
        }
        "active" => "The cluster is active: it revokes leases and rotates credentials.",
        _ => "The cluster is not paused, and holds no import.",
    };

    let mut lines: Vec<_> = warnings
        .iter()
        .map(|warning| format!("\nWarning: {}\n", replace_control_characters(warning)))
        .collect();
    lines.push(format!("\n{next_step}\n"));
    lines.concat()
}

/// Replaces unprintable characters: names come from the source's users, and must not inject terminal
/// escape sequences or reorder the text.
fn replace_control_characters(text: &str) -> String {
    text.replace(strongroom_kit::printable::needs_escape, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_grouped_and_bounded() {
        let finding = |number| ImportFinding {
            effect: FindingEffect::NotImported,
            mount: "kv/".to_owned(),
            reason: "why".to_owned(),
            subject: format!("a\u{1b}{number}"),
        };
        let all: Vec<_> = (0..MAX_LISTED_SUBJECTS + 2).map(finding).collect();
        let text = format_findings(&all);
        assert!(text.starts_with("\nNot imported:\n  kv/: why\n    a\u{fffd}0\n"));
        assert!(text.ends_with("9\n    and 2 more; -format=json lists all\n"));
    }
}
