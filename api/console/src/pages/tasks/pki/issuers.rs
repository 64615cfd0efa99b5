//! The CAs of a mount: their list, the page of one, and the choice of the default issuer.

use maud::html;
use serde_json::json;
use strongroom_kit::time::UnixMillis;
use strongroom_responses::pki::PkiIssuerCertificateResponse;

use super::{
    issuer_list, setup,
    x509::{self, CertificateSummary},
};
use crate::{
    pages::tasks::{confirm::ConfirmationPage, output, task::TaskRequest},
    request::page_result::PageResult,
};

pub(super) async fn list(task: &TaskRequest) -> PageResult {
    let issuers = issuer_list::list_issuers(task).await?;
    let table = issuer_list::render_table(task, &issuers).await?;
    let choices = setup::render_add_ca_choices(task).await;
    let content = html! {
        @if issuers.keys.is_empty() { p { "This mount has no CA yet." } } @else { (table) }
        @if let Some(choices) = choices { section { h2 { "Add a CA" } (choices) } }
    };
    task.render_page("Issuers", &html! {}, &content)
}

pub(super) async fn show(task: &TaskRequest) -> PageResult {
    let response = task
        .user
        .require_success(task.get(&format!("issuer/{}/json", task.item_name)).await)?;
    let issuer: PkiIssuerCertificateResponse = response.parse_data()?;
    let id = &issuer.issuer_id;
    let pem = &issuer.certificate;
    let certificate = CertificateSummary::parse(pem).ok_or_else(|| task.not_found())?;
    let chain: Vec<_> = issuer.ca_chain.iter().map(|pem| pem.trim()).collect();

    let mut issuers = issuer_list::list_issuers(task).await?;
    let info = issuers.key_info.remove(id).unwrap_or_default();
    let is_default = info.is_default;
    let has_key = !info.key_id.is_empty();
    let may_make_default = has_key && !is_default && task.may_write("config/issuers").await;

    let name = certificate.name();
    let actions = html! {
        (output::render_download_button(task, "Download certificate", name, pem))
        @if chain.len() > 1 {
            (output::render_download_button(
                task,
                "Download CA chain",
                &format!("{name}-chain"),
                &chain.join("\n"),
            ))
        }
        @if may_make_default { a.button href=(task.action_url("default")) { "Make default" } }
    };
    let content = html! {
        dl.properties {
            dt { "Type" }
            dd {
                (certificate.ca_type()) " CA "
                @let now = UnixMillis(task.user.api.now_ms());
                (x509::render_expiry_warning(certificate.not_after_ms, now))
            }
            dt { "Default issuer" } dd { @if is_default { "Yes" } @else { "No" } }
            dt { "Private key" }
            dd {
                @if has_key {
                    "In this mount"
                } @else {
                    "Not in this mount: this issuer cannot sign"
                }
            }
            (certificate.render_fields())
            dt { "Issuer ID" } dd { (output::render_copyable(id)) }
            dt { "Certificate" } dd { (x509::render_pem(pem)) }
        }
    };
    task.render_page(name, &actions, &content)
}

pub(super) async fn make_default(task: &TaskRequest) -> PageResult {
    let confirmation = ConfirmationPage {
        question: "Make this CA the default issuer?".to_owned(),
        consequence: "Every role that does not name an issuer then issues certificates from this \
                      CA. Clients must trust it first.",
        button_label: "Make default",
        path: "config/issuers".to_owned(),
        body: Some(json!({ "default": task.item_name })),
        next_url: task.current_url(),
        notice: "saved",
    };
    confirmation.serve(task).await
}
