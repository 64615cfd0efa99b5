//! The CAs of a mount: their list, the page of one, and the choice of the default.

use maud::html;
use serde_json::json;

use super::{
    issuer_list, setup,
    x509::{self, Certificate},
};
use crate::{
    client::api::{at, text_at, texts},
    pages::tasks::{confirm::Confirmation, output, task::Task},
    request::outcome::Outcome,
};

pub(super) async fn list(task: &Task) -> Outcome {
    let listed = issuer_list::all(task).await?;
    let table = issuer_list::table(task, &listed).await;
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
    let listed = issuer_list::all(task).await?;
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
