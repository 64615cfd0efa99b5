//! The first page of a PKI mount: the next setup step, its CAs, and the certificates that expire
//! soon.

use maud::{Html, html};
use strongroom_kit::time::UnixMillis;

use super::{
    inventory::{self, CertificateInventory, DETAILED_LISTING_PATH},
    issue, issuer_list, setup,
    x509::EXPIRY_WARNING_DAYS,
};
use crate::{
    layout::text::with_query,
    pages::tasks::{listing::render_section_denied, task::TaskRequest},
    request::page_result::PageResult,
};

/// The maximum number of expiring certificates on this page.
const MAX_EXPIRING_ROWS: usize = 10;

const STEPS: [&str; 3] = ["Set up a CA", "Create a role", "Issue certificates"];

pub(super) async fn show(task: &TaskRequest) -> PageResult {
    let listing_data = issuer_list::list_issuers(task).await?;
    if listing_data.keys.is_empty() {
        let choices = setup::render_add_ca_choices(task).await;
        let content = html! {
            (setup::render_steps(&STEPS, 0))
            @if let Some(choices) = choices {
                (choices)
            } @else {
                p { "This mount has no CA yet, and your policies do not allow adding one." }
            }
        };
        return task.render_page("Set up a CA", &html! {}, &content);
    }

    let roles = task.list("roles", &[("limit", "1")]).await;
    let needs_role = roles.is_ok() && roles.keys().is_empty() && task.may_write("roles/").await;
    let issuer_table = issuer_list::render_table(task, &listing_data).await?;
    let inventory = CertificateInventory::load(task, "").await?;
    let actions = html! {
        @if needs_role {
            a.button.primary
                href=(with_query(&task.section_url("roles", ""), &[("do", "create")]))
            {
                "Create role"
            }
        } @else {
            (issue::render_issue_button(task))
        }
    };
    let content = html! {
        @if needs_role { (setup::render_steps(&STEPS, 1)) }
        section.first { h2 { "Issuers" } (issuer_table) }
        @match &inventory {
            Some(inventory) => (render_expiring_certificates(task, inventory)),
            None => (render_section_denied(task, "Expiring certificates", DETAILED_LISTING_PATH)),
        }
    };
    task.render_page("Overview", &actions, &content)
}

fn render_expiring_certificates(task: &TaskRequest, inventory: &CertificateInventory) -> Html {
    let now = UnixMillis(task.user.api.now_ms());
    let expiring_entries = inventory.entries.iter();
    let expiring_entries: Vec<_> = expiring_entries
        .filter(|entry| entry.expires_within(EXPIRY_WARNING_DAYS, now))
        .collect();
    let all_expiring_url = with_query(
        &task.section_url("certificates", ""),
        &[("show", &EXPIRY_WARNING_DAYS.to_string())],
    );
    html! {
        section {
            h2 { "Certificates that expire within " (EXPIRY_WARNING_DAYS) " days" }
            (inventory.render_warnings(task))
            @match expiring_entries.chunks(MAX_EXPIRING_ROWS).next() {
                Some(first) => { (inventory::render_table(task, first)) },
                None => { p { "None found." } },
            }
            @if expiring_entries.len() > MAX_EXPIRING_ROWS || inventory.next_cursor.is_some() {
                p.gap-above { a href=(all_expiring_url) { "All expiring certificates" } }
            }
        }
    }
}
