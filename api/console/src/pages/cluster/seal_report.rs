//! The seal report: which layer and key protect the cluster's keys and each mount's values.

use std::time::{Duration, Instant};

use maud::{Markup, html};
use strongroom_responses::seal_report::{
    KeyAttributes, MountReport, ProtectionGroup, SealReportKey, SealReportPage,
};

use crate::{
    layout::{
        page::{self, NavigationArea, Severity},
        text,
    },
    request::{
        page_result::{EarlyResponse, PageResult},
        user::ConsoleUser,
    },
};

pub(super) const PATH: &str = "sys/sealwrap/report";
pub(super) const TITLE: &str = "Seal report";
/// Under a minute, after which load balancers commonly end a request.
const REPORT_TIMEOUT: Duration = Duration::from_secs(50);
const PROTECTION_COLUMNS: [&str; 4] = ["Values", "Layer", "Mechanism", "Key"];
type KeyAttributeGetter = fn(&KeyAttributes) -> Option<bool>;
const KEY_ATTRIBUTES: [(&str, KeyAttributeGetter); 5] = [
    ("Sensitive", |key| key.sensitive),
    ("Always sensitive", |key| key.always_sensitive),
    ("Extractable", |key| key.extractable),
    ("Never extractable", |key| key.never_extractable),
    ("Local", |key| key.local),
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
            p.gap-above {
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
async fn fetch_report_pages(
    user: &ConsoleUser,
) -> Result<Option<Vec<SealReportPage>>, EarlyResponse> {
    let started = Instant::now();
    let mut pages = Vec::new();
    let mut cursor = String::new();
    while started.elapsed() < REPORT_TIMEOUT {
        let response =
            user.require_success(user.get_with_query(PATH, &[("cursor", &cursor)]).await)?;
        let mut page: SealReportPage = response.parse_data()?;
        let next_cursor = page.next_cursor.take();
        pages.push(page);
        match next_cursor {
            Some(next) => cursor = next,
            None => return Ok(Some(pages)),
        }
    }
    Ok(None)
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
                                th.numeric[name == "Values"] scope="col" { (name) }
                            }
                        }
                    }
                    tbody { (rows) }
                }
            }
        }
    }
}

fn render_report(pages: &[SealReportPage]) -> Markup {
    let mut findings: Vec<_> = pages.iter().flat_map(|page| &page.findings).collect();
    let mut mounts: Vec<_> = pages.iter().flat_map(|page| &page.mounts).collect();
    findings.sort_by_key(|finding| &finding.subject);
    mounts.sort_by_key(|mount| &mount.path);
    let algorithms_title = match pages.last().map(|page| page.fips) {
        Some(true) => "Algorithms outside the HSM and the FIPS module",
        _ => "Algorithms outside the HSM (this build has no FIPS module)",
    };

    html! {
        div.page-header {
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
        @for note in pages.iter().flat_map(|page| &page.notes) {
            (page::alert(Severity::Warning, &page::inline_code(note)))
        }
        @if !findings.is_empty() {
            (render_table("findings", "Findings", &[&["Subject", "Values", "Finding"]], &html! {
                @for finding in findings {
                    tr {
                        td.mono { b.error { (finding.subject) } }
                        td.numeric { (finding.values.map(text::format_number).unwrap_or_default()) }
                        td { (page::inline_code(&finding.message)) }
                    }
                }
            }))
        }
        (render_table(
            "parameters",
            "Critical security parameters",
            &[&["Parameter"], &PROTECTION_COLUMNS],
            &html! {
                @for parameter in pages.iter().flat_map(|page| &page.parameters) {
                    tr { (render_protection_cells(&parameter.group)) }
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
                @for key in pages.iter().flat_map(|page| &page.keys) { (render_key_row(key)) }
            },
        ))
        (render_table(
            "algorithms",
            algorithms_title,
            &[&["Algorithm", "Purpose", "Used by"]],
            &html! {
                @for algorithm in pages.iter().flat_map(|page| &page.algorithms) {
                    tr {
                        td { (algorithm.name) }
                        td { (page::inline_code(&algorithm.purpose)) }
                        td {
                            @if algorithm.used_by.is_empty() {
                                "every cluster"
                            } @else {
                                (algorithm.used_by.join(", "))
                            }
                        }
                    }
                }
            },
        ))
    }
}

fn render_key_name(seal: &str, label: &str, version: u32) -> Markup {
    html! {
        div {
            span.mono { (label) }
            div.muted { (seal) ", version " (version) }
        }
    }
}

/// The contents of a group of values, and the columns of [`PROTECTION_COLUMNS`].
fn render_protection_cells(group: &ProtectionGroup) -> Markup {
    let layer = &group.layer;
    let required = &group.required_layer;
    html! {
        td { (group.contents) }
        td.numeric { (text::format_number(group.values)) }
        td {
            @if group.ok {
                (layer)
            } @else {
                b.error { (layer) }
                div.muted {
                    @if layer == required { "see the findings" } @else { "should be " (required) }
                }
            }
        }
        td { (group.mechanism) }
        td {
            @for key in &group.keys { (render_key_name(&key.seal, &key.label, key.version)) }
            @if let Some(term) = group.barrier_key_term {
                "barrier key, term " (term)
            }
        }
    }
}

fn render_mount_rows(mount: &MountReport) -> Markup {
    let groups = &mount.groups;
    let name = html! {
        th scope="row" rowspan=(groups.len().max(1)) {
            span.mono { (mount.path) } " " span.muted { (mount.kind) }
            @if let Some(state) = &mount.state { div { b.warning { (state) } } }
        }
    };
    html! {
        @if groups.is_empty() { tr { (name) td.muted colspan="5" { "no values" } } }
        @for (row, group) in groups.iter().enumerate() {
            tr { @if row == 0 { (name) } (render_protection_cells(group)) }
        }
    }
}

fn render_key_row(key: &SealReportKey) -> Markup {
    html! {
        tr {
            td { (render_key_name(&key.seal, &key.label, key.version)) }
            td { (key.state) }
            td { (key.mechanism) }
            @if key.in_hsm {
                @for (_, read_attribute) in KEY_ATTRIBUTES {
                    td {
                        @match read_attribute(&key.attributes.unwrap_or_default()) {
                            Some(true) => "Yes",
                            Some(false) => "No",
                            None => span.muted { "unknown" },
                        }
                    }
                }
            } @else {
                td colspan="5" { b.warning { "No HSM: the key is in the nodes’ memory" } }
            }
        }
    }
}
