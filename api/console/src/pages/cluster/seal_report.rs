//! The seal report: which layer and key protect the cluster's keys and each mount's values.

use std::time::{Duration, Instant};

use maud::{Markup, html};
use serde_json::Value;

use crate::{
    client::api::{at, text_at, texts},
    layout::{
        page::{self, Area, Mood},
        text,
    },
    request::{
        outcome::{Outcome, Stop},
        user::User,
    },
};

pub(super) const PATH: &str = "sys/sealwrap/report";
pub(super) const TITLE: &str = "Seal report";
/// Load balancers commonly end a request after a minute.
const MAX_TIME: Duration = Duration::from_secs(50);
const PROTECTION: [&str; 4] = ["Values", "Layer", "Mechanism", "Key"];
const ATTRIBUTES: [(&str, &str); 5] = [
    ("Sensitive", "sensitive"),
    ("Always sensitive", "always_sensitive"),
    ("Extractable", "extractable"),
    ("Never extractable", "never_extractable"),
    ("Local", "local"),
];

/// `/ui/cluster/seal-report`
pub(crate) async fn seal_report(user: User) -> Outcome {
    let pages = pages(&user).await?;
    let content = html! {
        (super::tabs(&user, TITLE))
        @if let Some(pages) = pages { (report(&pages)) } @else {
            h1 { "The report is not complete." }
            p.after { (page::words("The cluster has more values than this page can count in time. Run `strongroom operator seal report`.")) }
        }
    };
    user.page(TITLE, Area::Cluster, &content)
}

/// `None`: the time was up before the last page.
async fn pages(user: &User) -> Result<Option<Vec<Value>>, Stop> {
    let (began, mut pages, mut cursor) = (Instant::now(), Vec::new(), String::new());
    while began.elapsed() < MAX_TIME {
        let response = user.expect(user.get_with(PATH, &[("cursor", &cursor)]).await)?;
        pages.push(at(&response.body, "data").clone());
        match response.field("next_cursor").as_str() {
            Some(next) => next.clone_into(&mut cursor),
            None => return Ok(Some(pages)),
        }
    }
    Ok(None)
}

fn list<'v>(of: &'v Value, name: &str) -> &'v [Value] {
    at(of, name).as_array().map_or(&[], Vec::as_slice)
}

fn table(id: &str, title: &str, columns: &[&[&str]], rows: &Markup) -> Markup {
    html! {
        section id=(id) {
            h2 { (title) }
            div.scroll tabindex="0" role="region" aria-label=(title) {
                table {
                    thead { tr { @for name in columns.concat() { th.num[name == "Values"] scope="col" { (name) } } } }
                    tbody { (rows) }
                }
            }
        }
    }
}

fn report(pages: &[Value]) -> Markup {
    let all = |name| -> Vec<_> { pages.iter().flat_map(|page| list(page, name)).collect() };
    let (mut findings, mut mounts) = (all("findings"), all("mounts"));
    findings.sort_by_key(|finding| text_at(finding, "subject"));
    mounts.sort_by_key(|mount| text_at(mount, "path"));
    let outside = match pages.last().and_then(|page| at(page, "fips").as_bool()) {
        Some(true) => "Algorithms outside the HSM and the FIPS module",
        _ => "Algorithms outside the HSM (this build has no FIPS module)",
    };
    html! {
        div.head { div {
            h1 {
                @if findings.is_empty() { "Every value has the layers that it should have." }
                @else { "The report has " (text::count(findings.len(), "finding", "findings")) "." }
            }
            p { "Counted from the headers of the stored values. The barrier encrypts every value of a mount beneath its layer." }
        } }
        @for note in all("notes") { (page::alert(Mood::Look, &page::words(note.as_str().unwrap_or_default()))) }
        @if !findings.is_empty() {
            (table("findings", "Findings", &[&["Subject", "Values", "Finding"]], &html! { @for finding in findings { tr {
                td.path { b.act { (text_at(finding, "subject")) } }
                td.num { (values(finding)) }
                td { (page::words(text_at(finding, "message"))) }
            } } }))
        }
        (table("parameters", "Critical security parameters", &[&["Parameter"], &PROTECTION], &html! {
            @for parameter in all("parameters") { tr { (protection(parameter)) } }
        }))
        (table("mounts", "Mounts", &[&["Mount", "Contents"], &PROTECTION], &html! { @for mount in mounts { (mount_rows(mount)) } }))
        (table("seal-keys", "Seal keys", &[&["Key", "State", "Mechanism"], &ATTRIBUTES.map(|(heading, _)| heading)], &html! {
            @for key in all("keys") { (key_row(key)) }
        }))
        (table("algorithms", outside, &[&["Algorithm", "Purpose", "Used by"]], &html! { @for algorithm in all("algorithms") { tr {
            td { (text_at(algorithm, "name")) }
            td { (page::words(text_at(algorithm, "purpose"))) }
            td { @if list(algorithm, "used_by").is_empty() { "every cluster" } @else { (texts(at(algorithm, "used_by")).join(", ")) } }
        } } }))
    }
}

fn values(of: &Value) -> String {
    let count = at(of, "values").as_u64();
    count.map(text::number).unwrap_or_default()
}

fn key_name(key: &Value) -> Markup {
    html! { div { span.path { (text_at(key, "label")) } div.soft { (text_at(key, "seal")) ", version " (at(key, "version")) } } }
}

/// The contents of a group of values, and the columns of [`PROTECTION`].
fn protection(group: &Value) -> Markup {
    let (layer, required) = (text_at(group, "layer"), text_at(group, "required_layer"));
    html! {
        td { (text_at(group, "contents")) }
        td.num { (values(group)) }
        td {
            @if at(group, "ok") == true { (layer) } @else {
                b.act { (layer) }
                div.soft { @if layer == required { "see the findings" } @else { "should be " (required) } }
            }
        }
        td { (text_at(group, "mechanism")) }
        td {
            @for key in list(group, "keys") { (key_name(key)) }
            @if let Some(term) = at(group, "barrier_key_term").as_u64() { "barrier key, term " (term) }
        }
    }
}

fn mount_rows(mount: &Value) -> Markup {
    let groups = list(mount, "groups");
    let name = html! {
        th scope="row" rowspan=(groups.len().max(1)) {
            span.path { (text_at(mount, "path")) } " " span.soft { (text_at(mount, "type")) }
            @if let Some(state) = at(mount, "state").as_str() { div { b.look { (state) } } }
        }
    };
    html! {
        @if groups.is_empty() { tr { (name) td.soft colspan="5" { "no values" } } }
        @for (row, group) in groups.iter().enumerate() { tr { @if row == 0 { (name) } (protection(group)) } }
    }
}

fn key_row(key: &Value) -> Markup {
    html! { tr {
        td { (key_name(key)) }
        td { (text_at(key, "state")) }
        td { (text_at(key, "mechanism")) }
        @if at(key, "in_hsm") == true {
            @for (_, name) in ATTRIBUTES { td { @match at(at(key, "attributes"), name).as_bool() {
                Some(true) => "Yes",
                Some(false) => "No",
                None => span.soft { "unknown" },
            } } }
        } @else {
            td colspan="5" { b.look { "No HSM: the key is in the nodes’ memory" } }
        }
    } }
}
