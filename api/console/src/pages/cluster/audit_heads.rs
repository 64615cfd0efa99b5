//! The section of the audit page that lists which logs an auditor must collect.

use std::collections::BTreeMap;

use maud::{Html, html};
use strongroom_responses::audit::{AuditHead, AuditHeadsResponse, AuditRun};

use crate::{
    layout::{
        page,
        text::{format_number, render_time},
    },
    request::user::ConsoleUser,
};

/// The number of logs that are listed.
const MAX_LOGS: usize = 100;

/// All runs of one device on one node.
struct LogRow<'a> {
    first: &'a AuditHead,
    last: &'a AuditHead,
    last_run: &'a AuditRun,
}

pub(super) async fn render(user: &ConsoleUser) -> Html {
    let response = user.get_without_offer("sys/audit-heads", &[]).await;
    let heads: AuditHeadsResponse = response.parse_data().unwrap_or_default();
    let rows = rows_of(&heads.runs);
    let headings = [
        "Node",
        "Device",
        "First record",
        "Last head",
        "Number",
        "Log",
    ];
    html! {
        section.gap-above {
            h2 { "Logs of present and former nodes" }
            (page::read_failure("The heads of the audit logs", &response))
            @if !rows.is_empty() {
                p {
                    "Each node stores the head of its logs in the cluster once a minute. Collect \
                     the logs below, and check that they are complete with "
                    code { "strongroom audit verify -cluster FILE…" }
                }
                div.scroll tabindex="0" role="region" aria-label="Audit logs" {
                    table.gap-above {
                        (page::table_head("Audit logs", &headings))
                        tbody {
                            @for row in rows.iter().take(MAX_LOGS) {
                                tr {
                                    td.mono { (row.last_run.node) }
                                    td.mono { (row.last_run.device) }
                                    td { (render_time(&row.first.time)) }
                                    td { (render_time(&row.last.time)) }
                                    td { (format_number(row.last.number)) }
                                    td { @if row.last_run.is_closed { "Closed" } @else { "Open" } }
                                }
                            }
                        }
                    }
                }
                @if rows.len() > MAX_LOGS {
                    p { "These are the newest " (MAX_LOGS) " of " (rows.len()) " logs." }
                }
            } @else if response.is_ok() {
                p { "No node has stored the head of an audit log yet." }
            }
        }
    }
}

/// The log whose last run has started last comes first.
fn rows_of(runs: &[AuditRun]) -> Vec<LogRow<'_>> {
    let mut positions = BTreeMap::new();
    let mut rows = Vec::new();
    for run in runs.iter().rev() {
        let (Some(first), Some(last)) = (run.heads.first(), run.heads.last()) else {
            continue;
        };
        let position = positions.entry((&run.node, &run.device));
        let position = *position.or_insert(rows.len());
        match rows.get_mut(position) {
            Some(LogRow { first: start, .. }) => *start = first,
            None => rows.push(LogRow {
                first,
                last,
                last_run: run,
            }),
        }
    }
    rows
}
