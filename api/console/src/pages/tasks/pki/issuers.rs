//! The CAs of a mount: their list, the page of one, and the choice of the default.

use maud::{Markup, html};
use serde_json::json;

use super::{
    setup,
    x509::{self, Certificate},
};
use crate::{
    client::api::{Said, at, text_at, texts},
    layout::text,
    pages::tasks::{confirm::Confirmation, listing, output, task::Task},
    request::outcome::{Outcome, Stop},
};

/// Lists the issuers. The API needs no capability for this, nor for their certificates.
pub(super) async fn all(task: &Task) -> Result<Said, Stop> {
    task.user.expect(task.list("issuers", &[]).await)
}

/// One page of the issuers in `listed`, the default first.
pub(super) async fn table(task: &Task, listed: &Said) -> Markup {
    let mut ids = listed.keys();
    ids.sort_by_key(|id| at(at(listed.field("key_info"), id), "is_default") != true);
    let (ids, pages) = listing::paginate(task, &ids);
    let paths: Vec<_> = ids.iter().map(|id| format!("issuer/{id}/json")).collect();
    let issuers = task.get_all(&paths).await;
    let now = task.user.api.now_ms();
    let rows = html! {
        @for (id, issuer) in ids.iter().zip(&issuers) {
            @let info = at(listed.field("key_info"), id);
            @let certificate = Certificate::parse(text_at(at(&issuer.body, "data"), "certificate"));
            tr {
                td.path { a href=(task.link("issuers", id)) { (certificate.as_ref().map_or(id.as_str(), Certificate::name)) } }
                td.path { (text_at(info, "issuer_name")) }
                td { @if let Some(certificate) = &certificate { (certificate.kind()) } }
                td { @if let Some(certificate) = &certificate { (text::moment(certificate.not_after)) " " (x509::expiry_warning(certificate.not_after, now)) } }
                td {
                    @if at(info, "is_default") == true { span.badge.sound { "Default" } " " }
                    @if text_at(info, "key_id").is_empty() { span.badge.soft { "No private key" } }
                }
            }
        }
    };
    let headings = ["Common name", "Issuer name", "Type", "Expires", "Use"];
    html! { (listing::table("Issuers", &headings, &rows)) (pages) }
}

pub(super) async fn list(task: &Task) -> Outcome {
    let listed = all(task).await?;
    let table = table(task, &listed).await;
    let choices = setup::choices(task).await;
    let content = html! {
        @if listed.keys().is_empty() { p { "This mount has no CA yet." } } @else { (table) }
        @if let Some(choices) = choices { section { h2 { "Add a CA" } (choices) } }
    };
    task.page("Issuers", &html! {}, &content)
}

pub(super) async fn show(task: &Task) -> Outcome {
    let said = task
        .user
        .expect(task.get(&format!("issuer/{}/json", task.name)).await)?;
    let data = at(&said.body, "data");
    let (id, pem) = (text_at(data, "issuer_id"), text_at(data, "certificate"));
    let certificate = Certificate::parse(pem).ok_or_else(|| task.not_found())?;
    let chain: Vec<_> = texts(at(data, "ca_chain"))
        .into_iter()
        .map(str::trim)
        .collect();
    let listed = all(task).await?;
    let info = at(listed.field("key_info"), id);
    let (is_default, has_key) = (
        at(info, "is_default") == true,
        !text_at(info, "key_id").is_empty(),
    );
    let may_choose = has_key && !is_default && task.may_write("config/issuers").await;
    let name = certificate.name();
    let actions = html! {
        (output::download(task, "Download certificate", name, pem))
        @if chain.len() > 1 { (output::download(task, "Download CA chain", &format!("{name}-chain"), &chain.join("\n"))) }
        @if may_choose { a.button href=(task.link_to("default")) { "Make default" } }
    };
    let content = html! {
        dl.facts {
            dt { "Type" } dd { (certificate.kind()) " CA " (x509::expiry_warning(certificate.not_after, task.user.api.now_ms())) }
            dt { "Default issuer" } dd { @if is_default { "Yes" } @else { "No" } }
            dt { "Private key" } dd { @if has_key { "In this mount" } @else { "Not in this mount: this issuer cannot sign" } }
            (certificate.facts())
            dt { "Issuer ID" } dd { (output::copyable(id)) }
            dt { "Certificate" } dd { (x509::pem(pem)) }
        }
    };
    task.page(name, &actions, &content)
}

pub(super) async fn make_default(task: &Task) -> Outcome {
    let confirmation = Confirmation {
        question: "Make this CA the default issuer?".to_owned(),
        consequence: "Every role that does not name an issuer then issues certificates from this CA. Clients must trust it first.",
        verb: "Make default",
        path: "config/issuers".to_owned(),
        body: Some(json!({ "default": task.name })),
        next: task.here(),
        notice: "saved",
    };
    confirmation.serve(task).await
}
