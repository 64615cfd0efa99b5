//! Shows who has a capability on a path: the report of `sys/policies/who-can`.

use maud::{Html, html};
use strongroom_kit::printable;
use strongroom_responses::who_can::{AccessEntry, CAPABILITIES, WhoCanReport};

use crate::{
    layout::page::{self, NavigationArea, Severity},
    pages::access_tabs::render_access_tabs,
    request::{page_result::PageResult, params::QueryParams, user::ConsoleUser},
};

const TITLE: &str = "Who can";
/// The maximum number of rows in a table.
const MAX_ROWS: usize = 2000;

/// `/ui/access/who-can`: the form, and the report if the query has a path.
pub(crate) async fn show_who_can(user: ConsoleUser, QueryParams(query): QueryParams) -> PageResult {
    let capability = query.get_non_empty("capability").unwrap_or("read");
    let mut result = Html::default();
    if let Some(path) = query.get_non_empty("path") {
        let parameters = [("path", path.trim()), ("capability", capability)];
        let response = user
            .get_with_query("sys/policies/who-can", &parameters)
            .await;
        result = if response.is_ok() {
            render_report(&response.parse_data()?)
        } else {
            page::alert(Severity::Error, &html! { (response.error_message()) })
        };
    }
    let content = html! {
        (render_access_tabs(&user, TITLE))
        div.page-header {
            div {
                h1 { "Who has access to a path" }
                p { "Lists the policies, roles, users, groups and entities that have a capability." }
            }
        }
        form method="get" action="/ui/access/who-can" {
            div.field {
                label for="path" { "Path" }
                input.mono #path name="path" required value=(query.get("path"))
                    placeholder="secret/app" autocapitalize="none" spellcheck="false";
            }
            div.field {
                label for="capability" { "Capability" }
                select #capability name="capability" {
                    @for name in CAPABILITIES {
                        option value=(name) selected[name == capability] { (name) }
                    }
                }
            }
            div.actions { button.button.primary { "Show" } }
        }
        (result)
    };
    user.render_page(TITLE, NavigationArea::Access, &content)
}

fn render_report(report: &WhoCanReport) -> Html {
    let severity = if report.complete {
        Severity::Success
    } else {
        Severity::Warning
    };
    html! {
        h2 { "Who can " (report.capability) " " code { (printable::line(&report.path)) } }
        (page::alert(severity, &html! { (report.summary()) }))
        (render_texts("not-checked", "Not checked", &report.not_checked))
        (render_entries("granted", "Granted", &report.granted))
        (render_entries("denied", "Denied", &report.denied))
        (render_texts("notes", "Notes", &report.notes))
    }
}

fn render_texts(id: &str, heading: &str, texts: &[String]) -> Html {
    html! {
        @if !texts.is_empty() {
            section id=(id) {
                h3 { (heading) }
                @for text in texts { p.message { (printable::line(text)) } }
            }
        }
    }
}

fn render_entries(id: &str, heading: &str, entries: &[AccessEntry]) -> Html {
    let omitted = entries.len().saturating_sub(MAX_ROWS);
    html! {
        @if !entries.is_empty() {
            section id=(id) {
                h3 { (heading) }
                @if omitted > 0 {
                    (page::alert(Severity::Warning, &html! {
                        "The table omits the last " (omitted) " entries. "
                        code { "strongroom policy who-can" } " prints all."
                    }))
                }
                div.scroll tabindex="0" role="region" aria-label=(heading) {
                    table {
                        (page::table_head(heading, &["Kind", "Name", "Rules and conditions"]))
                        tbody {
                            @for entry in entries.iter().take(MAX_ROWS) {
                                tr {
                                    td { (entry.kind.label()) }
                                    th scope="row" { (entry.title()) }
                                    td { @for line in entry.details() { div { (line) } } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}
