//! The list of issued certificates, the page of one, and its revocation.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::json;
use strongroom_kit::case::Case as _;

use super::{
    inventory::{self, Entry, Inventory},
    issue,
    x509::{self, Certificate},
};
use crate::{
    client::api::{Said, at, text_at},
    layout::text::{self, with_query},
    pages::tasks::{confirm::Confirmation, listing, output, task::Task},
    request::outcome::{Outcome, Stop},
};

/// The values of the parameter `show`. A number is the days within which a certificate expires.
const FILTERS: [(&str, &str); 7] = [
    ("", "All"),
    ("valid", "Valid"),
    ("7", "Expiring within 7 days"),
    ("30", "Expiring within 30 days"),
    ("90", "Expiring within 90 days"),
    ("expired", "Expired"),
    ("revoked", "Revoked"),
];

pub(super) async fn list(task: &Task) -> Outcome {
    if let Some(serial) = task.query.given("open") {
        return Ok(Redirect::to(&task.link("certificates", serial)).into_response());
    }
    let content = match Inventory::load(task, task.query.get("after")).await? {
        Some(inventory) => filtered(task, &inventory),
        None => listing::denied(task, inventory::LISTING, "Serial number"),
    };
    task.page("Certificates", &issue::button(task), &content)
}

fn passes(entry: &Entry, filter: &str, now: u64) -> bool {
    match (filter, filter.parse()) {
        (_, Ok(days)) => entry.expires_within(days, now),
        ("valid", _) => !entry.is_revoked && entry.not_after >= now,
        ("expired", _) => entry.not_after < now,
        ("revoked", _) => entry.is_revoked,
        _ => true,
    }
}

fn filtered(task: &Task, inventory: &Inventory) -> Markup {
    let (find, filter) = (task.query.get("find"), task.query.get("show"));
    let (wanted, now) = (find.trim().loose_case(), task.user.api.now_ms());
    let entries = inventory.entries.iter();
    let entries = entries.filter(|entry| passes(entry, filter, now) && entry.matches(&wanted));
    let entries: Vec<_> = entries.collect();
    let (shown, pages) = listing::paginate(task, &entries);
    html! {
        (inventory.caveats(task))
        form.filter method="get" action=(task.here()) role="search" {
            div { label for="find" { "Name or serial number" } input #find type="search" name="find" value=(find); }
            div {
                label for="show" { "Status" }
                select #show name="show" { @for (value, label) in FILTERS { option value=(value) selected[value == filter] { (label) } } }
            }
            button.button { "Filter" }
        }
        @if shown.is_empty() { p { "No certificates found." } } @else { (inventory::table(task, shown)) (pages) }
        @if let Some(after) = &inventory.next {
            p.after { a href=(with_query(&task.here(), &[("find", find), ("show", filter), ("after", after.as_str())])) { "Next batch" } }
        }
    }
}

/// The addressed certificate, and the response that it came in.
async fn load(task: &Task) -> Result<(Certificate, Said), Stop> {
    let said = task
        .user
        .expect(task.get(&format!("cert/{}", task.name)).await)?;
    let certificate = Certificate::parse(text_at(at(&said.body, "data"), "certificate"));
    Ok((certificate.ok_or_else(|| task.not_found())?, said))
}

pub(super) async fn show(task: &Task) -> Outcome {
    let (certificate, said) = load(task).await?;
    let data = at(&said.body, "data");
    let (pem, revoked_at) = (
        text_at(data, "certificate"),
        text_at(data, "revocation_time_rfc3339"),
    );
    let is_revoked = at(data, "revocation_time")
        .as_u64()
        .is_some_and(|time| time > 0);
    let now = task.user.api.now_ms();
    let may_revoke = !is_revoked && certificate.not_after >= now && task.may_write("revoke").await;
    let actions = html! {
        (output::download(task, "Download certificate", certificate.name(), pem))
        @if may_revoke { a.button.danger href=(task.link_to("revoke")) { "Revoke" } }
    };
    let content = html! {
        dl.facts {
            dt { "Status" } dd { (x509::status(certificate.not_after, is_revoked, now)) }
            @if is_revoked { dt { "Revoked" } dd { (text::time(revoked_at)) } }
            (certificate.facts())
            dt { "Certificate" } dd { (x509::pem(pem)) }
        }
    };
    task.page(certificate.name(), &actions, &content)
}

pub(super) async fn revoke(task: &Task) -> Outcome {
    let (certificate, _) = load(task).await?;
    let serial = &certificate.serial;
    let effect = if certificate.is_ca {
        "This is a CA certificate: clients that check its status also reject every certificate that it has issued."
    } else {
        "Clients that check the CRL or OCSP then reject it."
    };
    let consequence = format!(
        "The certificate with serial number `{serial}` is revoked. {effect} A revocation cannot be undone."
    );
    let confirmation = Confirmation {
        question: format!("Revoke {}?", certificate.name()),
        consequence: &consequence,
        verb: "Revoke",
        path: "revoke".to_owned(),
        body: Some(json!({ "serial_number": serial })),
        next: task.here(),
        notice: "revoked",
    };
    confirmation.serve(task).await
}
