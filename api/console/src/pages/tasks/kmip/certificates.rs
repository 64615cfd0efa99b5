//! Issues, lists and revokes the client certificates of the addressed role.

use maud::{Html, html};
use serde_json::json;
use strongroom_kit::pem;

use crate::{
    client::api::{ApiResponse, json_field, json_str, json_strings},
    layout::{
        page::{self, Severity},
        text::{self, with_query},
    },
    pages::tasks::{
        confirm::ConfirmationPage,
        field::{InputKind, TaskField},
        form::TaskForm,
        listing, output,
        task::{TaskRequest, run_concurrently},
    },
    request::page_result::{EarlyResponse, PageResult},
};

const FIELDS: &[TaskField] = &[TaskField::new("csr", "CSR", InputKind::Multiline)
    .hint("In PEM format, for a client that keeps its private key. The key must have the role’s type and size.")
    .when_empty("the server generates a key")];

/// The API path of the role's credentials, followed by `suffix`.
pub(super) fn path(task: &TaskRequest, suffix: &str) -> String {
    format!("{}/{}/credential{suffix}", task.section, task.item_name)
}

/// When a certificate in PEM expires. Empty if it cannot be parsed.
pub(super) fn render_expiry(task: &TaskRequest, certificate: &str) -> Html {
    let summaries = pem::summaries(certificate).unwrap_or_default();
    let not_after = summaries.first().map(|summary| summary.not_after);
    let not_after = not_after.and_then(|seconds| u64::try_from(seconds).ok());
    html! {
        @if let Some(not_after_ms) = not_after.map(|seconds| seconds.saturating_mul(1_000)) {
            (text::render_unix_ms(not_after_ms))
            @if not_after_ms < task.user.api.now_ms() { " " span.badge.warning { "Expired" } }
        }
    }
}

async fn look_up(task: &TaskRequest, serial_number: &str) -> ApiResponse {
    let path = task.api_path(&path(task, "/lookup"));
    let query = [("serial_number", serial_number)];
    task.user.get_without_offer(&path, &query).await
}

/// The certificates that are not revoked.
pub(super) async fn render_list(task: &TaskRequest) -> Result<Html, EarlyResponse> {
    let (title, folder) = ("Client certificates", path(task, ""));
    let Some(response) = task.none_if_denied(task.list(&folder, &[]).await)? else {
        return Ok(listing::render_section_denied(task, title, &folder));
    };
    let serial_numbers = response.keys();
    let (serial_numbers, pagination) = listing::paginate(task, &serial_numbers);
    let lookups = serial_numbers.iter().map(|serial| look_up(task, serial));
    let details = run_concurrently(lookups.collect()).await;

    let may_revoke = task.may_write(&path(task, "/revoke")).await;
    let rows = html! {
        @for (serial, response) in serial_numbers.iter().zip(&details) {
            tr {
                td.mono { (serial) }
                td {
                    (render_expiry(task, json_str(response.raw_data(), "certificate")))
                    (page::read_failure("The certificate", response))
                }
                td {
                    @if may_revoke {
                        @let query = [("do", "revoke"), ("serial", serial.as_str())];
                        a href=(with_query(&task.current_url(), &query)) {
                            "Revoke" span.sr-only { " " (serial) }
                        }
                    }
                }
            }
        }
    };
    Ok(html! {
        section {
            h2 { (title) }
            @if serial_numbers.is_empty() {
                p { "This role has no certificates." }
            } @else {
                @let headings = ["Serial number", "Expires", "Action"];
                (listing::render_table(title, &headings, &rows))
                (pagination)
            }
        }
    })
}

pub(super) async fn issue(task: &TaskRequest) -> PageResult {
    let title = format!("Issue a certificate for {}", task.item_name);
    let form = TaskForm::new(task, &title, "Issue", FIELDS);
    let mut body = form.submitted_body().await?;
    if let Some(fields) = body.as_object_mut() {
        // The certificate of a bundle would show the private key.
        fields.insert("format".to_owned(), "pem".into());
    }
    let has_csr = !json_field(&body, "csr").is_null();
    let path = path(task, if has_csr { "/sign" } else { "/generate" });
    let response = form.post(&path, &body).await?;

    let field = |name| json_str(response.raw_data(), name);
    let (certificate, private_key) = (field("certificate"), field("private_key"));
    let ca = json_strings(response.data_field("ca_chain")).join("\n");
    let name = &task.item_name;
    let content = html! {
        @if !private_key.is_empty() {
            (page::alert(Severity::Warning, &html! {
                "Download the private key before you leave this page. The server does not store it."
            }))
        }
        (page::warnings(&response.body))
        div.actions.intro {
            (output::render_download_button(task, "Download certificate", name, certificate))
            @if !private_key.is_empty() {
                @let file_name = format!("{name}-key");
                (output::render_download_button(task, "Download private key", &file_name, private_key))
            }
            (output::render_download_button(task, "Download CA", "kmip-ca", &ca))
        }
        dl.properties {
            dt { "Serial number" } dd { (output::render_copyable(field("serial_number"))) }
            dt { "Expires" } dd { (render_expiry(task, certificate)) }
            dt { "Certificate" } dd { (output::render_copyable(certificate)) }
            @if !private_key.is_empty() {
                dt { "Private key" } dd { (page::masked_value("private key", private_key)) }
            }
        }
    };
    let back = html! { a.button href=(task.current_url()) { "Back to the role" } };
    task.render_page("Issued certificate", &back, &content)
}

pub(super) async fn revoke(task: &TaskRequest) -> PageResult {
    let serial = task.query.get_non_empty("serial");
    let serial = serial.ok_or_else(|| task.not_found())?;
    let confirmation = ConfirmationPage {
        question: "Revoke this certificate?".to_owned(),
        consequence: &format!(
            "The connections of the certificate `{serial}` are closed, and its clients cannot get \
             their keys until they have another one."
        ),
        button_label: "Revoke",
        path: path(task, "/revoke"),
        body: Some(json!({ "serial_number": serial })),
        next_url: task.current_url(),
        notice: "revoked",
    };
    confirmation.serve(task).await
}
