//! Prints the server's report on a restore.
//!
//! A *finding* is an entry in the `impact` of the server's report: one kind of change that the
//! restore undoes, with the affected names.

use bytes::Bytes;
use serde_json::{Value, json};
use strongroom_kit::shell;

use super::{restore_command_line, tables::render_object_table};
use crate::{
    CommandContext,
    json_fields::{items, text},
    output::display_value,
    response,
};

const FINDINGS: &str = "/data/impact";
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
    let impact = report.get("data").and_then(|data| data.get("impact"));
    if impact.is_none() {
        warnings.push(NO_IMPACT_REPORT_WARNING.into());
    }
    let warnings = Some(warnings).filter(|warnings| !warnings.is_empty());
    report.insert("warnings".to_owned(), warnings.into());
    report.into()
}

/// Prints the warnings of a report, and the names of the items that its findings affect.
pub(super) fn print_findings(cx: &mut CommandContext<'_>, report: &Value) {
    response::print_warnings(cx, report);
    let lines: Vec<_> = items(report, FINDINGS)
        .filter_map(render_affected)
        .collect();
    if !lines.is_empty() {
        cx.print_stderr(&format!("Affected:\n{}\n", lines.join("\n")));
    }
    let kept = listed_names(report, "/data/kept");
    if !kept.is_empty() {
        cx.print_stderr(&format!("Kept: {}\n", kept.join(", ")));
    }
}

/// Before a restore that would bring back mounts or keys, or lose some, points out the recovery of
/// single mounts.
pub(super) fn print_recovery_advice(cx: &mut CommandContext<'_>, report: &Value) {
    const RECOVERABLE: [&str; 5] = [
        "mounts_revived",
        "secrets_revived",
        "keys_revived",
        "transit_versions_revived",
        "kmip_objects_revived",
    ];
    let mut kinds = items(report, FINDINGS).map(|finding| text(finding, "/kind"));
    let suggested = listed_names(report, "/data/suggested_keep");
    if kinds.any(|kind| RECOVERABLE.contains(&kind)) || suggested.iter().any(|it| it.ends_with('/'))
    {
        cx.print_stderr(
            "If you want only some mounts back, do not restore. This command copies a KV, \
             transit, PKI, SSH, TOTP or KMIP mount from the backup, and undoes nothing. Give it \
             -snapshot=FILE, or the same -from and -until, and -to=NEW_PATH if the path is in \
             use:\n\n  strongroom secrets recover PATH\n",
        );
    }
}

/// Prints the command that keeps what the restore would lose, if the server suggests anything.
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

/// Prints what to do after a restore: undo it if it has lost keys or safeguards, or else revoke the
/// root tokens that it has revived. In that order, because such a token may be the only one that
/// can undo it.
pub(super) fn print_next_steps(cx: &mut CommandContext<'_>, report: &Value) {
    let of_kind =
        |kind: &str| items(report, FINDINGS).find(|finding| text(finding, "/kind") == kind);
    // Keeping a setting is also suggested if it only changes, and by older servers if it returns.
    let has_any = |kinds: [&str; 2]| kinds.into_iter().any(|kind| of_kind(kind).is_some());
    let is_lost = |name: &str| match name.trim_start_matches("sys/") {
        "audit" => has_any(["audit_devices_lost", "audit_requirement_lost"]),
        "backup" => has_any(["backup_disabled", "schedules_lost"]),
        _ => true,
    };
    let suggested = listed_names(report, "/data/suggested_keep");
    if suggested.into_iter().any(is_lost) {
        cx.print_stderr(&render_undo(report));
        print_keep_command(cx, report, "Then repeat the restore, and keep them");
    }

    let root_tokens = of_kind("root_tokens_revived").unwrap_or(&Value::Null);
    for accessor in listed_names(root_tokens, "/names") {
        cx.print_stderr(&format!(
            "A root token is valid again. If you keep this restore, make sure that an \
             administrator can log in. Then revoke that token. This command also revokes the \
             tokens that it has created; if applications use those, and the root token has not \
             leaked, add -mode=orphan:\n\n  \
             strongroom token revoke -accessor {}\n",
            shell::operand(accessor)
        ));
    }
}

fn render_undo(report: &Value) -> String {
    let from = report.pointer("/data/undo_from").and_then(Value::as_str);
    let from = shell::quoted(&format!("-from={}", from.unwrap_or("DIRECTORY_OR_URL")));
    let (how, flag) = match text(report, "/data/undo_timeline") {
        "" => (
            "Restore a snapshot from just before it. Or, if a continuous backup had all changes, \
             find the timeline that has just ended, and restore it with -timeline",
            "-list".to_owned(),
        ),
        timeline => (
            "That discards the writes since the restore. A bucket may also need -from-option",
            shell::quoted(&format!("-timeline={timeline}")),
        ),
    };
    format!(
        "To get the lost keys and safeguards back, undo this restore from a backup. {how}:\n\n  \
         strongroom operator raft snapshot restore {from} {flag}\n"
    )
}

fn listed_names<'r>(report: &'r Value, pointer: &str) -> Vec<&'r str> {
    items(report, pointer).filter_map(Value::as_str).collect()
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

    fn next_steps(data: &Value) -> String {
        let environment = strongroom_base::environment::Environment::empty();
        let (mut input, mut out, mut err) = (&b""[..], Vec::new(), Vec::new());
        let mut cx = CommandContext::for_test(&environment, &mut input, &mut out, &mut err);
        print_next_steps(&mut cx, &json!({ "data": data }));
        String::from_utf8(err).unwrap()
    }

    #[test]
    fn an_undo_is_advised_only_for_a_loss() {
        for (suggested, kind, is_advised) in [
            ("audit", "audit_devices_lost", true),
            ("audit", "audit_requirement_lost", true),
            ("audit", "audit_devices_revived", false),
            ("sys/audit", "audit_requirement_revived", false),
            ("backup", "backup_disabled", true),
            ("backup", "schedules_lost", true),
            ("backup", "backup_changed", false),
            ("audit/", "transit_versions_lost", true),
            ("recovery-keys", "recovery_keys_lost", true),
        ] {
            let report = json!({ "suggested_keep": [suggested], "impact": [{ "kind": kind }] });
            let advice = next_steps(&report);
            assert_eq!(advice.contains("undo this restore"), is_advised, "{kind}");
            assert_eq!(advice.is_empty(), !is_advised, "{kind}");
        }
    }

    #[test]
    fn the_undo_command_has_what_the_server_has_reported() {
        for (from, timeline, want) in [
            (json!("/a b"), json!("0f"), "'-from=/a b' -timeline=0f"),
            (
                Value::Null,
                json!("0f"),
                "-from=DIRECTORY_OR_URL -timeline=0f",
            ),
            (Value::Null, Value::Null, "-from=DIRECTORY_OR_URL -list"),
        ] {
            let report = json!({ "suggested_keep": ["transit/"], "undo_from": from, "undo_timeline": timeline });
            let advice = next_steps(&report);
            assert!(
                advice.contains(&format!("snapshot restore {want}\n")),
                "{advice}"
            );
        }
    }

    #[test]
    fn a_revived_root_token_is_revoked_only_after_the_undo() {
        let finding = json!({ "kind": "root_tokens_revived", "names": ["abc"] });
        let advice = next_steps(&json!({ "impact": [finding], "suggested_keep": ["transit/"] }));
        let (before, _) = advice
            .split_once("strongroom token revoke -accessor abc\n")
            .unwrap();
        assert!(
            before.contains("undo this restore") && before.contains("administrator can log in")
        );
        assert!(before.contains("add -mode=orphan"));
    }
}
