//! The seal report: which layer and key protect the cluster's keys and each mount's values, and
//! each node's tokens.

use std::time::{Duration, Instant};

use maud::{Html, html};
use strongroom_responses::seal_report::{
    KeyAttributes, KeyLocation, MountReport, NodeKeyReport, NodeSealReport, ProtectionGroup,
    SealReportKey, SealReportPage, describe_missing_seal_wrap, without_seal_wrap,
};

use crate::{
    layout::{
        page::{self, NavigationArea, Severity},
        text,
    },
    request::{
        page_result::{EarlyResponse, PageResult},
        params::QueryParams,
        user::ConsoleUser,
    },
};

pub(super) const PATH: &str = "sys/sealwrap/report";
pub(super) const TITLE: &str = "Seal report";
/// Under a minute, after which load balancers commonly end a request.
const REPORT_TIMEOUT: Duration = Duration::from_secs(50);
const PROTECTION_COLUMNS: [&str; 4] = ["Values", "Layer", "Mechanism", "Key"];
const KEY_FACTS: [&str; 3] = ["Location", "Bits", "AES-GCM encryptions"];
type KeyAttributeGetter = fn(&KeyAttributes) -> Option<bool>;
const KEY_ATTRIBUTES: [(&str, KeyAttributeGetter); 5] = [
    ("Sensitive", |key| key.sensitive),
    ("Always sensitive", |key| key.always_sensitive),
    ("Extractable", |key| key.extractable),
    ("Never extractable", |key| key.never_extractable),
    ("Local", |key| key.local),
];

/// `/ui/cluster/seal-report`
pub(crate) async fn show_seal_report(
    user: ConsoleUser,
    QueryParams(query): QueryParams,
) -> PageResult {
    let verifies = query.get("verify") == "true";
    let pages = fetch_report_pages(&user, verifies).await?;
    let content = html! {
        (super::render_cluster_tabs(&user, TITLE))
        @if let Some(pages) = pages {
            (render_report(&pages))
        } @else {
            h1 { "The report is not complete." }
            p.gap-above {
                (page::inline_code(
                    "The cluster has more values than this page can examine in time. Run \
                     `strongroom operator seal report`, with `-verify` to decrypt them.",
                ))
            }
        }
    };
    user.render_page(TITLE, NavigationArea::Cluster, &content)
}

/// Reads all pages of the report; `None` if [`REPORT_TIMEOUT`] passes before the last one.
async fn fetch_report_pages(
    user: &ConsoleUser,
    verifies: bool,
) -> Result<Option<Vec<SealReportPage>>, EarlyResponse> {
    let started = Instant::now();
    let mut pages = Vec::new();
    let mut cursor = String::new();
    while started.elapsed() < REPORT_TIMEOUT {
        let mut query = vec![("cursor", cursor.as_str())];
        if verifies {
            query.push(("verify", "true"));
        }
        let response = user.require_success(user.get_with_query(PATH, &query).await)?;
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

fn render_table(id: &str, title: &str, columns: &[&[&str]], rows: &Html) -> Html {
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

fn render_report(pages: &[SealReportPage]) -> Html {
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
                @if let Some(last) = pages.last() { (render_origin(last)) }
                p {
                    "Counted from the headers of the stored values. The barrier encrypts every \
                     value of a mount beneath its layer."
                }
                (render_verification(pages))
            }
        }
        @if let Some(text) = describe_missing_seal_wrap(&without_seal_wrap(mounts.iter().copied())) {
            (page::alert(Severity::Warning, &html! { (text) }))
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
            &[&["Key", "State", "Mechanism"], &KEY_ATTRIBUTES.map(|(heading, _)| heading), &KEY_FACTS],
            &html! {
                @for key in pages.iter().flat_map(|page| &page.keys) { (render_key_row(key)) }
            },
        ))
        @if let Some(last) = pages.last().filter(|last| !last.nodes.is_empty()) {
            (render_nodes(&last.nodes))
        }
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

/// Says who reports on which cluster, and when. An older node does not.
fn render_origin(last: &SealReportPage) -> Html {
    html! {
        @if let (Some(name), Some(id)) = (&last.cluster_name, &last.cluster_id) {
            p {
                "Cluster " (name) " (" span.mono { (id) } "), reported by "
                (render_known(last.node_id.as_deref()))
                ", version " (render_known(last.version.as_deref()))
                @if let Some(time) = &last.time { ", at " (text::render_time(time)) }
                "."
            }
        }
    }
}

/// Claims a verification only if every page has one, which an older node's lacks.
fn render_verification(pages: &[SealReportPage]) -> Html {
    let is_complete = pages.iter().all(|page| page.verification.is_some());
    let totals = pages.last().and_then(|page| page.verification);
    html! {
        p id="verification" {
            @if let (true, Some(totals)) = (is_complete, totals) {
                "Values verified: " (text::format_number(totals.verified))
                ". Failed: " (text::format_number(totals.failed))
                ". Stored responses skipped: " (text::format_number(totals.skipped)) "."
            } @else {
                "The values are not verified. "
                a href="/ui/cluster/seal-report?verify=true" { "Decrypt every value" }
            }
        }
    }
}

fn render_known(value: Option<impl maud::ToHtml>) -> Html {
    html! {
        @if let Some(value) = value { (value) } @else { span.muted { "unknown" } }
    }
}

/// What a node has measured, and what is on record if that differs.
fn render_measured<T: maud::ToHtml + Copy + PartialEq>(
    measured: Option<T>,
    recorded: Option<T>,
) -> Html {
    let different = recorded.filter(|recorded| measured != Some(*recorded));
    html! {
        (render_known(measured))
        @if let Some(different) = different { " (recorded: " (different) ")" }
    }
}

fn render_flag(flag: Option<bool>) -> Html {
    render_known(flag.map(|flag| if flag { "Yes" } else { "No" }))
}

fn render_location(location: KeyLocation) -> Html {
    let description = location.description();
    match location {
        KeyLocation::Hsm => html! { (description) },
        KeyLocation::Unknown => html! { span.muted { (description) } },
        KeyLocation::SoftwareToken
        | KeyLocation::Memory
        | KeyLocation::Missing
        | KeyLocation::Replaced => html! { b.warning { (description) } },
    }
}

/// Each node's build and tokens, and then its keys.
fn render_nodes(nodes: &[NodeSealReport]) -> Html {
    let tokens = html! {
        @for node in nodes {
            @if node.seals.is_empty() {
                tr { td.mono { (node.node_id) } td.muted colspan="8" { "unknown" } }
            }
            @for seal in &node.seals {
                tr {
                    td.mono { (node.node_id) }
                    td { (render_known(node.version.as_deref())) }
                    td { (render_flag(node.fips)) }
                    td { (seal.name) }
                    @if let Some(token) = &seal.token {
                        td { (token.manufacturer) }
                        td { (token.model) }
                        td { (token.firmware) }
                        td.mono { (token.serial) }
                        td.mono { (token.label) }
                    } @else if seal.seal_type == "pkcs11" {
                        td.muted colspan="5" { "unknown" }
                    } @else {
                        td.muted colspan="5" { "no token" }
                    }
                }
            }
        }
    };
    let keys = html! {
        @for node in nodes {
            @for seal in &node.seals {
                @for key in &seal.keys { (render_node_key_row(&node.node_id, &seal.name, key)) }
            }
        }
    };

    #[rustfmt::skip]
    let token_columns = [
        "Node", "Version", "FIPS build", "Seal", "Manufacturer", "Model", "Firmware", "Serial", "Token",
    ];
    #[rustfmt::skip]
    let key_columns = [
        "Node", "Key", "Location", "Bits", "Private", "Sensitive", "Extractable", "IVs by", "Encrypts in software",
        "Largest input",
    ];
    html! {
        (render_table("nodes", "Nodes", &[&token_columns], &tokens))
        (render_table("node-keys", "Seal keys by node", &[&key_columns], &keys))
    }
}

fn render_node_key_row(node: &str, seal: &str, key: &NodeKeyReport) -> Html {
    let encrypts = key.usage == "encryption" && key.state != "decrypt-only";
    html! {
        tr {
            td.mono { (node) }
            td { (render_key_name(seal, &key.label, key.version)) }
            td { (render_location(key.location)) }
            td { (render_known(key.bits)) }
            @if let Some(attributes) = key.attributes {
                td { (render_flag(key.private)) }
                td { (render_flag(attributes.sensitive)) }
                td { (render_flag(attributes.extractable)) }
            } @else {
                td.muted colspan="3" { "n/a" }
            }
            @if encrypts {
                td { (render_measured(key.iv_source.as_deref(), key.recorded_iv_source.as_deref())) }
                td { (render_flag(key.encrypts_in_software)) }
                @if key.location == KeyLocation::Memory {
                    td.muted { "n/a" }
                } @else {
                    td { (render_measured(key.max_input_bytes, key.recorded_max_input_bytes)) }
                }
            } @else {
                td.muted colspan="3" { "n/a" }
            }
        }
    }
}

fn render_key_name(seal: &str, label: &str, version: u32) -> Html {
    html! {
        div.key-name {
            span.mono { (label) }
            div.muted { (seal) ", version " (version) }
        }
    }
}

/// The contents of a group of values, and the columns of [`PROTECTION_COLUMNS`].
fn render_protection_cells(group: &ProtectionGroup) -> Html {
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

fn render_mount_rows(mount: &MountReport) -> Html {
    let groups = &mount.groups;
    let name = html! {
        th scope="row" rowspan=(groups.len().max(1)) {
            span.mono { (mount.path) } " " span.muted { (mount.kind) }
            @if mount.seal_wrap_mode.as_deref() == Some("direct-uncached") {
                div.muted { "direct-uncached" }
            }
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

fn render_key_row(key: &SealReportKey) -> Html {
    html! {
        tr {
            td { (render_key_name(&key.seal, &key.label, key.version)) }
            td { (key.state) }
            td { (key.mechanism) }
            @if key.in_hsm {
                @for (_, read_attribute) in KEY_ATTRIBUTES {
                    td { (render_flag(read_attribute(&key.attributes.unwrap_or_default()))) }
                }
            } @else {
                td colspan="5" { b.warning { "No HSM: the key is in the nodes’ memory" } }
            }
            td { (render_location(key.location)) }
            td { (render_known(key.bits)) }
            td {
                @if let Some(limit) = key.encryption_limit {
                    @if key.encryptions.is_some() {
                        @if key.uncounted_before.is_some() { "at least " } @else { "about " }
                    }
                    (render_known(key.encryptions.map(text::format_number)))
                    " of " (text::format_number(limit))
                } @else {
                    span.muted { "n/a" }
                }
            }
        }
    }
}
