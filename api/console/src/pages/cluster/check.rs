//! The production check: the findings of `sys/check`, and what it could not examine.

use maud::{Html, html};
use strongroom_responses::check::{CheckFinding, CheckReport, CheckSeverity};

use crate::{
    layout::page::{self, NavigationArea, Severity},
    request::{page_result::PageResult, user::ConsoleUser},
};

pub(super) const PATH: &str = "sys/check";
pub(super) const TITLE: &str = "Check";

/// `/ui/cluster/check`
pub(crate) async fn show_check(user: ConsoleUser) -> PageResult {
    let report: CheckReport = user.require_success(user.get(PATH).await)?.parse_data()?;
    let content = html! {
        (super::render_cluster_tabs(&user, TITLE))
        div.page-header {
            div {
                h1 { (report.summary()) }
                p {
                    "This page checks whether the cluster is fit for production, and changes \
                     nothing. In the commands, replace the words in capitals."
                }
            }
        }
        div #findings { @for finding in &report.findings { (render_finding(finding)) } }
        @if !report.not_checked.is_empty() {
            section #not-checked {
                h2 { "Not checked" }
                @for (reason, rules) in report.unchecked_by_reason() {
                    p.message { code { (rules.join(", ")) } ": " (reason) }
                }
            }
        }
        section #passed {
            h2 { "Rules passed: " (report.passed.len()) }
            p.mono { (report.passed.join(", ")) }
        }
    };
    user.render_page(TITLE, NavigationArea::Cluster, &content)
}

fn render_finding(finding: &CheckFinding) -> Html {
    let severity = match finding.severity {
        CheckSeverity::Critical => Severity::Error,
        CheckSeverity::Warning => Severity::Warning,
    };
    html! {
        div.alert.(severity.css_class()) {
            p { b { (finding.severity.label()) ": " (finding.id) } " " code { (finding.subject) } }
            p { (page::inline_code(&finding.risk)) }
            p { "Fix: " code { (finding.fix) } }
        }
    }
}
