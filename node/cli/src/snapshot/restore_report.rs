//! Prints the server's report on a restore.
//!
//! A *finding* is an entry in the `impact` of the server's report: one kind of change that the
//! restore undoes, with the affected names.

use bytes::Bytes;
use serde_json::{Value, json};

use super::{restore_command_line, tables::render_object_table};
use crate::{CommandContext, output::display_value, response};

const NO_IMPACT_REPORT_WARNING: &str = "the server's version does not report what a restore undoes: all \
    keys, passwords, leases and revocations since the snapshot may be affected";

/// The report in the body of `response`, with all warnings. Older versions send warnings as
/// headers, and do not report what a restore undoes.
pub(super) fn parse_report(response: &http::Response<Bytes>) -> Value {
    let mut report: serde_json::Map<String, Value> =
        serde_json::from_slice(response.body()).unwrap_or_default();
    let mut warnings = match report.remove("warnings") {
        Some(Value::Array(warnings)) => warnings,
        Some(_) | None => Vec::new(),
    };
    let headers = response.headers();
    for value in headers.get_all(strongroom_core::restore::WARNING_HEADER) {
        warnings.push(String::from_utf8_lossy(value.as_bytes()).into());
    }
    if report
        .get("data")
        .and_then(|data| data.get("impact"))
        .is_none()
    {
        warnings.push(NO_IMPACT_REPORT_WARNING.into());
    }
    let warnings = Some(warnings).filter(|warnings| !warnings.is_empty());
    report.insert("warnings".to_owned(), warnings.into());
    report.into()
}

/// Prints the warnings of a report, and the names of the items that its findings affect.
pub(super) fn print_findings(cx: &mut CommandContext<'_>, report: &Value) {
    response::print_warnings(cx, report);
    let findings = report.pointer("/data/impact").and_then(Value::as_array);
    let lines = findings.into_iter().flatten().filter_map(render_affected);
    let lines: Vec<_> = lines.collect();
    if !lines.is_empty() {
        cx.print_stderr(&format!("Affected:\n{}\n", lines.join("\n")));
    }
    let kept = listed_names(report, "/data/kept");
    if !kept.is_empty() {
        cx.print_stderr(&format!("Kept: {}\n", kept.join(", ")));
    }
}

/// Prints the command that keeps what the restore loses, if the server suggests anything.
pub(super) fn print_keep_command(cx: &mut CommandContext<'_>, report: &Value, introduction: &str) {
    let names = listed_names(report, "/data/suggested_keep");
    if !names.is_empty() {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        let command = restore_command_line::with_keep(&arguments, &names);
        cx.print_stderr(&format!("{introduction}:\n\n  {command}\n"));
        cx.print_stderr(
            "A kept mount gets nothing from the snapshot. To undo an earlier restore, or to bring \
             back a deleted key, do not keep the mounts concerned.\n",
        );
    }
}

fn listed_names<'r>(report: &'r Value, pointer: &str) -> Vec<&'r str> {
    let names = report.pointer(pointer).and_then(Value::as_array);
    names
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}

/// Renders a finding's kind and the names of the affected items; `None` if it has no names.
fn render_affected(finding: &Value) -> Option<String> {
    let kind = finding.get("kind")?.as_str()?.replace('_', " ");
    let names = finding.get("names")?.as_array()?.iter();
    let names = names.map(display_value).collect::<Vec<_>>().join(", ");
    let names = match (names.is_empty(), finding.get("more_names")?.as_bool()?) {
        (true, false) => return None,
        (true, true) => "(the names require sudo)".to_owned(),
        (false, true) => format!("{names}, and more"),
        (false, false) => names,
    };
    // The names were chosen by clients, and must not send escape sequences to the terminal.
    Some(format!("  {kind}: {names}").replace(strongroom_kit::printable::needs_escape, "\u{fffd}"))
}

/// Renders the point in time that a restore reaches; empty for an ordinary snapshot.
pub(super) fn render_restore_point(report: &Value) -> String {
    let Some(point) = report.pointer("/data/point_in_time") else {
        return String::new();
    };
    let fields = [
        ("Index", "index"),
        ("Time", "time"),
        ("Changes", "changes"),
        ("Files", "files"),
    ];
    format!("{}\n", render_object_table(&json!([point]), &fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_impact_report_causes_a_warning_and_an_empty_one_does_not() {
        let old = http::Response::builder().header(strongroom_core::restore::WARNING_HEADER, "a");
        let report = parse_report(&old.body(Bytes::new()).unwrap());
        assert_eq!(report["warnings"], json!(["a", NO_IMPACT_REPORT_WARNING]));
        let new = http::Response::new(Bytes::from(r#"{"data": {"impact": []}}"#));
        assert_eq!(parse_report(&new)["warnings"], Value::Null);
    }
}
