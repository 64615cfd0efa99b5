//! The seal report: which layer and key protect the cluster's keys and each mount's values.

use std::time::{Duration, Instant};

use maud::{Markup, html};
use serde_json::Value;

use crate::{
    client::api::{json_field, json_str, json_strings},
    layout::{
        page::{self, NavigationArea, Severity},
        text,
    },
    request::{
        outcome::{EarlyResponse, PageResult},
        user::ConsoleUser,
    },
};

pub(super) const PATH: &str = "sys/sealwrap/report";
pub(super) const TITLE: &str = "Seal report";
/// Load balancers commonly end a request after a minute.
const REPORT_TIMEOUT: Duration = Duration::from_secs(50);
const PROTECTION_COLUMNS: [&str; 4] = ["Values", "Layer", "Mechanism", "Key"];
const KEY_ATTRIBUTES: [(&str, &str); 5] = [
    ("Sensitive", "sensitive"),
    ("Always sensitive", "always_sensitive"),
    ("Extractable", "extractable"),
    ("Never extractable", "never_extractable"),
    ("Local", "local"),
];

/// `/ui/cluster/seal-report`
pub(crate) async fn show_seal_report(user: ConsoleUser) -> PageResult {
    let pages = fetch_report_pages(&user).await?;
    let content = html! {
        (super::render_cluster_tabs(&user, TITLE))
        @if let Some(pages) = pages {
            (render_report(&pages))
        } @else {
            h1 { "The report is not complete." }
            p.after {
                (page::inline_code(
                    "The cluster has more values than this page can count in time. Run `strongroom \
                     operator seal report`.",
                ))
            }
        }
    };
    user.render_page(TITLE, NavigationArea::Cluster, &content)
}

/// Reads all pages of the report; `None` if [`REPORT_TIMEOUT`] passes before the last one.
async fn fetch_report_pages(user: &ConsoleUser) -> Result<Option<Vec<Value>>, EarlyResponse> {
    let started = Instant::now();
    let mut pages = Vec::new();
    let mut cursor = String::new();
    while started.elapsed() < REPORT_TIMEOUT {
        let response =
            user.require_success(user.get_with_query(PATH, &[("cursor", &cursor)]).await)?;
        pages.push(json_field(&response.body, "data").clone());
        match response.field("next_cursor").as_str() {
            Some(next) => next.clone_into(&mut cursor),
            None => return Ok(Some(pages)),
        }
    }
    Ok(None)
}

fn array_field<'v>(object: &'v Value, name: &str) -> &'v [Value] {
    json_field(object, name)
        .as_array()
        .map_or(&[], Vec::as_slice)
}

fn render_table(id: &str, title: &str, columns: &[&[&str]], rows: &Markup) -> Markup {
    html! {
        section id=(id) {
            h2 { (title) }
            div.scroll tabindex="0" role="region" aria-label=(title) {
                table {
                    thead {
                        tr {
                            @for name in columns.concat() {
                                th.num[name == "Values"] scope="col" { (name) }
                            }
                        }
                    }
                    tbody { (rows) }
                }
            }
        }
    }
}

fn render_report(pages: &[Value]) -> Markup {
    let collect_field = |name| -> Vec<_> {
        pages
            .iter()
            .flat_map(|page| array_field(page, name))
            .collect()
    };
    let mut findings = collect_field("findings");
    let mut mounts = collect_field("mounts");
    findings.sort_by_key(|finding| json_str(finding, "subject"));
    mounts.sort_by_key(|mount| json_str(mount, "path"));
    let algorithms_title = match pages
        .last()
        .and_then(|page| json_field(page, "fips").as_bool())
    {
        Some(true) => "Algorithms outside the HSM and the FIPS module",
        _ => "Algorithms outside the HSM (this build has no FIPS module)",
    };

    html! {
        div.head {
            div {
                h1 {
                    @if findings.is_empty() {
                        "Every value has the layers that it should have."
                    } @else {
                        "The report has " (text::pluralize(findings.len(), "finding", "findings"))
                        "."
                    }
                }
                p {
                    "Counted from the headers of the stored values. The barrier encrypts every \
                     value of a mount beneath its layer."
                }
            }
        }
        @for note in collect_field("notes") {
            (page::alert(Severity::Warning, &page::inline_code(note.as_str().unwrap_or_default())))
        }
        @if !findings.is_empty() {
            (render_table("findings", "Findings", &[&["Subject", "Values", "Finding"]], &html! {
                @for finding in findings {
                    tr {
                        td.path { b.act { (json_str(finding, "subject")) } }
                        td.num { (format_value_count(finding)) }
                        td { (page::inline_code(json_str(finding, "message"))) }
                    }
                }
            }))
        }
        (render_table(
            "parameters",
            "Critical security parameters",
            &[&["Parameter"], &PROTECTION_COLUMNS],
            &html! {
                @for parameter in collect_field("parameters") {
                    tr { (render_protection_cells(parameter)) }
                }
            },
        ))
        (render_table("mounts", "Mounts", &[&["Mount", "Contents"], &PROTECTION_COLUMNS], &html! {
            @for mount in mounts { (render_mount_rows(mount)) }
        }))
        (render_table(
            "seal-keys",
            "Seal keys",
            &[&["Key", "State", "Mechanism"], &KEY_ATTRIBUTES.map(|(heading, _)| heading)],
            &html! {
                @for key in collect_field("keys") { (render_key_row(key)) }
            },
        ))
        (render_table(
            "algorithms",
            algorithms_title,
            &[&["Algorithm", "Purpose", "Used by"]],
            &html! {
                @for algorithm in collect_field("algorithms") {
                    tr {
                        td { (json_str(algorithm, "name")) }
                        td { (page::inline_code(json_str(algorithm, "purpose"))) }
                        td {
                            @if array_field(algorithm, "used_by").is_empty() {
                                "every cluster"
                            } @else {
                                (json_strings(json_field(algorithm, "used_by")).join(", "))
                            }
                        }
                    }
                }
            },
        ))
    }
}

fn format_value_count(object: &Value) -> String {
    let count = json_field(object, "values").as_u64();
    count.map(text::format_number).unwrap_or_default()
}

fn render_key_name(key: &Value) -> Markup {
    html! {
        div {
            span.path { (json_str(key, "label")) }
            div.soft { (json_str(key, "seal")) ", version " (json_field(key, "version")) }
        }
    }
}

/// The contents of a group of values, and the columns of [`PROTECTION_COLUMNS`].
fn render_protection_cells(group: &Value) -> Markup {
    let layer = json_str(group, "layer");
    let required = json_str(group, "required_layer");
    html! {
        td { (json_str(group, "contents")) }
        td.num { (format_value_count(group)) }
        td {
            @if json_field(group, "ok") == true {
                (layer)
            } @else {
                b.act { (layer) }
                div.soft {
                    @if layer == required { "see the findings" } @else { "should be " (required) }
                }
            }
        }
        td { (json_str(group, "mechanism")) }
        td {
            @for key in array_field(group, "keys") { (render_key_name(key)) }
            @if let Some(term) = json_field(group, "barrier_key_term").as_u64() {
                "barrier key, term " (term)
            }
        }
    }
}

fn render_mount_rows(mount: &Value) -> Markup {
    let groups = array_field(mount, "groups");
    let name = html! {
        th scope="row" rowspan=(groups.len().max(1)) {
            span.path { (json_str(mount, "path")) } " " span.soft { (json_str(mount, "type")) }
            @if let Some(state) = json_field(mount, "state").as_str() { div { b.look { (state) } } }
        }
    };
    html! {
        @if groups.is_empty() { tr { (name) td.soft colspan="5" { "no values" } } }
        @for (row, group) in groups.iter().enumerate() {
            tr { @if row == 0 { (name) } (render_protection_cells(group)) }
        }
    }
}

fn render_key_row(key: &Value) -> Markup {
    html! {
        tr {
            td { (render_key_name(key)) }
            td { (json_str(key, "state")) }
            td { (json_str(key, "mechanism")) }
            @if json_field(key, "in_hsm") == true {
                @for (_, name) in KEY_ATTRIBUTES {
                    td {
                        @match json_field(json_field(key, "attributes"), name).as_bool() {
                            Some(true) => "Yes",
                            Some(false) => "No",
                            None => span.soft { "unknown" },
                        }
                    }
                }
            } @else {
                td colspan="5" { b.look { "No HSM: the key is in the nodes’ memory" } }
            }
        }
    }
}
