//! `audit verify`: checks the hash chain of one log, or collected logs against the cluster's heads.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs::File,
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
};

use clap::Args;
use flate2::bufread::MultiGzDecoder;
use http::StatusCode;
use serde::Deserialize as _;
use serde_json::json;
use strongroom_base::clock;
use strongroom_core::{
    audit,
    evidence::{CompletenessReport, CompletenessScope, LogFinding, LogFindingKind, LogScan},
};
use strongroom_kit::{printable, time::parse_ms};
use strongroom_responses::audit::{AuditHeadsResponse, AuditRun};

use crate::{
    CliError, CommandContext,
    api::KnownServerError,
    logical::sanitize_path,
    options::{DrTokenArgs, RunCommand},
    output::{OutputFormat, render_table},
    response,
};

const ERROR_CONTEXT: &str = "Error reading the heads of the audit logs";
const EXIT_BROKEN_CHAIN: u8 = 2;
/// With `-cluster`, 2 is a server error, as for `operator check`.
const EXIT_FINDINGS: u8 = 3;
const EXIT_INCOMPLETE: u8 = 4;
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// `audit verify`.
#[derive(Args)]
pub struct AuditVerifyCommand {
    /// Check the files against the heads that the nodes have stored in the cluster.
    #[arg(long)]
    cluster: bool,
    /// With -cluster, the start of the period, such as 2026-01-01T00:00:00Z or 2026-01-01 (UTC).
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "cluster")]
    from: Option<u64>,
    /// With -cluster, the end of the period. For copies of logs, use the time at which the copying
    /// began [default: now].
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "cluster")]
    until: Option<u64>,
    /// With -cluster, expect only the logs of this device. Can be repeated.
    #[arg(long, value_name = "PATH", requires = "cluster")]
    device: Vec<String>,
    /// With -cluster, expect only the logs of this node. Can be repeated.
    #[arg(long, value_name = "ID", requires = "cluster")]
    node: Vec<String>,
    #[command(flatten)]
    dr_token: DrTokenArgs,
    /// Files of one audit device on one node, oldest first. With -cluster, those of all nodes, in
    /// any order. They may be compressed with gzip.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
}

fn parse_time(text: &str) -> Result<u64, &'static str> {
    let time = parse_ms(text).or_else(|| parse_ms(&format!("{text}T00:00:00Z")));
    time.and_then(|ms| u64::try_from(ms).ok())
        .ok_or("expected a date, or an RFC 3339 time such as 2026-01-31T14:05:00Z")
}

fn open(path: &Path) -> io::Result<Box<dyn BufRead>> {
    let mut file = BufReader::with_capacity(1 << 16, File::open(path)?);
    if file.fill_buf()?.starts_with(GZIP_MAGIC) {
        return Ok(Box::new(BufReader::new(MultiGzDecoder::new(file))));
    }
    Ok(Box::new(file))
}

fn file_error(action: &str, path: &Path, error: &dyn std::error::Error) -> CliError {
    CliError::Local(format!("Error {action} {}: {error}", path.display()))
}

impl RunCommand for AuditVerifyCommand {
    fn obeys_format_variable(&self) -> bool {
        self.cluster
    }

    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        if self.cluster {
            self.verify_with_heads(cx)
        } else {
            self.verify_chain(cx)
        }
    }
}

impl AuditVerifyCommand {
    fn verify_chain(&self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut files = Vec::new();
        for path in &self.files {
            let file = open(path).map_err(|error| file_error("opening", path, &error))?;
            files.push((path.display().to_string(), file));
        }
        let report = audit::verify(files).map_err(|error| CliError::Local(error.to_string()))?;
        if cx.format == OutputFormat::Table {
            cx.print(&format!("{report}\n"))?;
        } else {
            let findings = report.findings.iter().map(ToString::to_string);
            let structured = json!({
                "records": report.records,
                "first": report.first,
                "last": report.last,
                "hash": report.hash,
                "findings": Vec::from_iter(findings),
                "omitted_findings": report.more,
            });
            response::print_structured(cx, &structured)?;
        }
        if report.is_intact() {
            Ok(())
        } else {
            Err(CliError::ExitCode(EXIT_BROKEN_CHAIN))
        }
    }

    fn verify_with_heads(&self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let scope = self.scope()?;
        let heads = self.fetch_heads(cx)?;
        require_known("node", &scope.nodes, &heads.runs, |run| &run.node)?;
        require_known("device", &scope.devices, &heads.runs, |run| &run.device)?;

        let mut scan = LogScan::new(heads);
        for path in &self.files {
            let file = open(path).map_err(|error| file_error("opening", path, &error))?;
            let scanned = scan.read(&path.display().to_string(), file);
            scanned.map_err(|error| file_error("reading", path, &error))?;
        }
        let mut report = scan.compare(&scope);
        if exit_code(&report) != 0 && self.files.len() > 1 {
            // A pipe cannot be read again.
            let files = self.files.iter().enumerate().filter(|(_, it)| it.is_file());
            scan.drop_shorter_copies(files.map(|(index, path)| Ok((index, open(path)?))))
                .map_err(|error| CliError::Local(format!("Error reading a log: {error}")))?;
            report = scan.compare(&scope);
        }

        if cx.format == OutputFormat::Table {
            cx.print(&render(&report, &scope))?;
        } else {
            response::print_structured(cx, &report)?;
        }
        match exit_code(&report) {
            0 => Ok(()),
            code => Err(CliError::ExitCode(code)),
        }
    }

    fn scope(&self) -> Result<CompletenessScope, CliError> {
        let from_ms = self.from.unwrap_or(0);
        if from_ms >= self.until.unwrap_or_else(clock::now_ms) {
            let reason = "-from must be earlier than -until, whose default is now";
            return Err(CliError::Local(reason.to_owned()));
        }
        let devices = self.device.iter();
        Ok(CompletenessScope {
            from_ms,
            until_ms: self.until,
            nodes: self.node.clone(),
            devices: devices
                .map(|it| format!("{}/", sanitize_path(it)))
                .collect(),
        })
    }

    fn fetch_heads(&self, cx: &CommandContext<'_>) -> Result<AuditHeadsResponse, CliError> {
        let mut api = self.dr_token.api(cx)?;
        api.disable_wrapping();
        api.clear_namespace();
        let response = match api.get("sys/audit-heads") {
            Ok(response) => response,
            Err(error)
                if error.status() == Some(StatusCode::NOT_FOUND)
                    || error.known_error() == Some(KnownServerError::DisabledOnSecondary) =>
            {
                None
            }
            Err(error) => return Err(error.with_context(ERROR_CONTEXT)),
        };
        let Some(data) = response.as_ref().and_then(|response| response.get("data")) else {
            return Err(CliError::Remote(format!(
                "{ERROR_CONTEXT}: the server has no sys/audit-heads. It must run Strongroom 0.5.0 \
                 or later, and the listener must serve the root namespace"
            )));
        };
        AuditHeadsResponse::deserialize(data)
            .map_err(|error| CliError::Remote(format!("{ERROR_CONTEXT}: {error}")))
    }
}

/// A misspelled name would select nothing, and so hide every finding.
fn require_known(
    flag: &str,
    selected: &[String],
    runs: &[AuditRun],
    name_of: impl Fn(&AuditRun) -> &String,
) -> Result<(), CliError> {
    let mut known: Vec<_> = runs.iter().map(|run| name_of(run).as_str()).collect();
    known.sort_unstable();
    known.dedup();
    match selected.iter().find(|name| !known.contains(&name.as_str())) {
        None => Ok(()),
        Some(name) => Err(CliError::Local(format!(
            "-{flag}: the cluster has no heads of the {flag} {name:?}, only of {known:?}"
        ))),
    }
}

fn exit_code(report: &CompletenessReport) -> u8 {
    match report.worst() {
        Some(LogFindingKind::Altered | LogFindingKind::Missing) => EXIT_FINDINGS,
        Some(LogFindingKind::Unverified) => EXIT_INCOMPLETE,
        Some(LogFindingKind::Unconfirmed) | None => 0,
    }
}

fn render(report: &CompletenessReport, scope: &CompletenessScope) -> String {
    let mut paragraphs = Vec::new();
    if !report.logs.is_empty() {
        let headings = ["Node", "Device", "Confirmed", "From", "Until"];
        let mut rows = vec![headings.map(str::to_owned).to_vec()];
        for log in &report.logs {
            let confirmed = log.confirmed.to_string();
            let cells = [&log.node, &log.device, &confirmed, &log.from, &log.until];
            rows.push(cells.map(|cell| printable::line(cell)).to_vec());
        }
        paragraphs.push(render_table(&rows));
    }
    paragraphs.extend(report.findings.iter().map(render_finding));
    if report.omitted_findings > 0 {
        paragraphs.push(format!("And {} more findings.\n", report.omitted_findings));
    }

    let is_missing = |finding: &LogFinding| finding.kind == LogFindingKind::Missing;
    if report.findings.iter().any(is_missing) {
        if scope.until_ms.is_none() {
            let hint =
                "If the files are copies, set -until to the time at which the copying began.";
            paragraphs.push(format!("{hint}\n"));
        }
        let devices: BTreeSet<_> = report.logs.iter().map(|log| &log.device).collect();
        if scope.devices.is_empty() && devices.len() > 1 {
            let hint = "If you have collected only some of the devices, name them with -device.";
            paragraphs.push(format!("{hint}\n"));
        }
    }
    let verdict = match exit_code(report) {
        0 => "No record is missing or altered.\n",
        EXIT_INCOMPLETE => {
            "No record is known to be missing or altered, but some are unverified.\n"
        }
        _ => "Verification failed: records are missing or altered.\n",
    };
    paragraphs.push(verdict.to_owned());
    paragraphs.join("\n")
}

fn render_finding(finding: &LogFinding) -> String {
    let mut subject = Vec::new();
    subject.extend(finding.node.as_ref().map(|node| format!("node {node}")));
    subject.extend(finding.device.as_ref().map(|it| format!("device {it}")));
    subject.extend(finding.records.map(|records| match records {
        (first, last) if first == last => format!("record {first}"),
        (first, last) => format!("records {first} to {last}"),
    }));
    subject.extend(finding.location.as_ref().map(|at| format!("at {at}")));

    let subject = printable::line(&subject.join(", "));
    let heading = format!("{}: {subject}", finding.kind.label());
    let mut text = format!("{}\n  {}\n", heading.trim_end(), finding.message);
    if let Some((earliest, latest)) = &finding.times {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "  Written between {earliest} and {latest}.");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_zone_and_a_date_is_in_utc() {
        for (text, expected) in [
            ("1970-01-02", Some(86_400_000)),
            ("1970-01-02T01:00:00+01:00", Some(86_400_000)),
            ("1970-01-02T01:00:00", None),
            ("1969-01-02", None),
            ("yesterday", None),
        ] {
            assert_eq!(parse_time(text).ok(), expected, "{text}");
        }
    }
}
