//! The list of issued certificates, the page of one, and its revocation.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use serde_json::json;
use strongroom_kit::{case::Case as _, time::UnixMillis};
use strongroom_responses::pki::PkiCertificateResponse;

use super::{
    inventory::{self, CertificateInventory, CertificateInventoryEntry},
    issue,
    x509::{self, CertificateSummary},
};
use crate::{
    layout::text::{self, with_query},
    pages::tasks::{confirm::ConfirmationPage, listing, output, task::TaskRequest},
    request::page_result::{EarlyResponse, PageResult},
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

pub(super) async fn list(task: &TaskRequest) -> PageResult {
    // `open` is the serial number typed into the form that is shown when listing is denied.
    if let Some(serial) = task.query.get_non_empty("open") {
        return Ok(Redirect::to(&task.section_url("certificates", serial)).into_response());
    }
    let content = match CertificateInventory::load(task, task.query.get("after")).await? {
        Some(inventory) => render_filtered_list(task, &inventory),
        None => {
            listing::render_list_denied(task, inventory::DETAILED_LISTING_PATH, "Serial number")
        }
    };
    task.render_page("Certificates", &issue::render_issue_button(task), &content)
}

fn matches_filter(entry: &CertificateInventoryEntry, filter: &str, now_ms: u64) -> bool {
    match (filter, filter.parse()) {
        (_, Ok(days)) => entry.expires_within(days, UnixMillis(now_ms)),
        ("valid", _) => !entry.is_revoked && entry.not_after_ms >= now_ms,
        ("expired", _) => entry.not_after_ms < now_ms,
        ("revoked", _) => entry.is_revoked,
        _ => true,
    }
}

fn render_filtered_list(task: &TaskRequest, inventory: &CertificateInventory) -> Html {
    let raw_search_term = task.query.get("find");
    let filter = task.query.get("show");
    let search_term = raw_search_term.trim().case_insensitive_key();
    let now_ms = task.user.api.now_ms();

    let entries = inventory.entries.iter();
    let entries = entries
        .filter(|entry| matches_filter(entry, filter, now_ms) && entry.matches(&search_term));
    let entries: Vec<_> = entries.collect();
    let (page_entries, pagination) = listing::paginate(task, &entries);

    html! {
        (inventory.render_warnings(task))
        form.filter method="get" action=(task.current_url()) role="search" {
            div {
                label for="find" { "Name or serial number" }
                input #find type="search" name="find" value=(raw_search_term);
            }
            div {
                label for="show" { "Status" }
                select #show name="show" {
                    @for (value, label) in FILTERS {
                        option value=(value) selected[value == filter] { (label) }
                    }
                }
            }
            button.button { "Filter" }
        }
        @if page_entries.is_empty() {
            p { "No certificates found." }
        } @else {
            (inventory::render_table(task, page_entries))
            (pagination)
        }
        @if let Some(after) = &inventory.next_cursor {
            p.gap-above {
                a href=(with_query(
                    &task.current_url(),
                    &[("find", raw_search_term), ("show", filter), ("after", after.as_str())],
                )) {
                    "Next batch"
                }
            }
        }
    }
}

/// The addressed certificate, parsed and as the API returned it.
async fn load(
    task: &TaskRequest,
) -> Result<(CertificateSummary, PkiCertificateResponse), EarlyResponse> {
    let response = task
        .user
        .require_success(task.get(&format!("cert/{}", task.item_name)).await)?;
    let stored: PkiCertificateResponse = response.parse_data()?;
    let certificate = CertificateSummary::parse(&stored.certificate);
    Ok((certificate.ok_or_else(|| task.not_found())?, stored))
}

pub(super) async fn show(task: &TaskRequest) -> PageResult {
    let (certificate, stored) = load(task).await?;
    let pem = &stored.certificate;
    let revoked_at = &stored.revocation_time_rfc3339;
    let is_revoked = stored.revocation_time > 0;
    let now_ms = task.user.api.now_ms();
    let may_revoke =
        !is_revoked && certificate.not_after_ms >= now_ms && task.may_write("revoke").await;
    let actions = html! {
        (output::render_download_button(task, "Download certificate", certificate.name(), pem))
        @if may_revoke { a.button.danger href=(task.action_url("revoke")) { "Revoke" } }
    };
    let content = html! {
        dl.properties {
            dt { "Status" }
            dd { (x509::render_status(certificate.not_after_ms, is_revoked, UnixMillis(now_ms))) }
            @if is_revoked { dt { "Revoked" } dd { (text::render_time(revoked_at)) } }
            (certificate.render_fields())
            dt { "Certificate" } dd { (x509::render_pem(pem)) }
        }
    };
    task.render_page(certificate.name(), &actions, &content)
}

pub(super) async fn revoke(task: &TaskRequest) -> PageResult {
    let (certificate, _) = load(task).await?;
    let serial = &certificate.serial;
    let effect = if certificate.is_ca {
        "This is a CA certificate: clients that check its status also reject every certificate \
         that it has issued."
    } else {
        "Clients that check the CRL or OCSP then reject it."
    };
    let consequence = format!(
        "The certificate with serial number `{serial}` is revoked. {effect} A revocation cannot be \
         undone."
    );
    let confirmation = ConfirmationPage {
        question: format!("Revoke {}?", certificate.name()),
        consequence: &consequence,
        button_label: "Revoke",
        path: "revoke".to_owned(),
        body: Some(json!({ "serial_number": serial })),
        next_url: task.current_url(),
        notice: "revoked",
    };
    confirmation.serve(task).await
}
