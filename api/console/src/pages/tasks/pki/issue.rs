//! Issues a certificate with a new key, or signs a CSR.

use maud::{Markup, html};
use serde_json::json;

use super::{
    KEY_TYPES,
    x509::{self, Certificate},
};
use crate::{
    client::api::{Said, at, text_at, texts},
    layout::{
        page::{self, Mood},
        text::with_query,
    },
    pages::tasks::{
        field::{Field, Input, Source},
        form::{self, Form},
        output,
        task::Task,
    },
    request::outcome::Outcome,
};

#[rustfmt::skip]
const FIELDS: [Field; 8] = [
    Field::new("role", "Role", Input::Pick(Source::Mount("roles"))).hint("The role limits the names and the validity.").required(),
    Field::new("common_name", "Common name", Input::Text).hint("Such as `www.example.com`. A host name is also added as a SAN."),
    Field::new("alt_names", "DNS and email SANs", Input::List).hint("Further names, one per line."),
    Field::new("ip_sans", "IP SANs", Input::List).hint("One address per line."),
    Field::new("ttl", "Validity", Input::Duration).empty("the role’s default"),
    Field::new("csr", "CSR", Input::Multiline).hint("A certificate signing request in PEM format, to keep the private key to yourself.").empty("the server generates a key").advanced(),
    Field::new("uri_sans", "URI SANs", Input::List).hint("One URI per line.").advanced(),
    Field::new("key_type", "Key type", Input::Key(KEY_TYPES)).hint("Only for a role that allows any key type.").empty("the role’s key type").advanced(),
];

/// The address of the form, with `role` selected unless it is empty.
pub(super) fn address(task: &Task, role: &str) -> String {
    with_query(
        &task.link("certificates", ""),
        &[("do", "issue"), ("role", role)],
    )
}

/// The button that leads to the form. It is shown to everyone: permission depends on the role, which is chosen there.
pub(super) fn button(task: &Task) -> Markup {
    html! { a.button.main href=(address(task, "")) { "Issue certificate" } }
}

pub(super) async fn serve(task: &Task) -> Outcome {
    let form = Form {
        values: json!({ "role": task.query.given("role") }),
        ..Form::new(task, "Issue a certificate", "Issue", &FIELDS)
    };
    let mut body = form.body().await?;
    let role = form::take(&mut body, "role");
    let role = role.as_str().unwrap_or_default();
    // Unlike the other lists, this one must be a comma-separated string.
    let alt_names = texts(at(&body, "alt_names")).join(",");
    form::set(&mut body, "alt_names", alt_names);
    let operation = if at(&body, "csr").is_null() {
        "issue"
    } else {
        "sign"
    };
    let said = form.post(&format!("{operation}/{role}"), &body).await?;
    issued(task, &said, role)
}

fn issued(task: &Task, said: &Said, role: &str) -> Outcome {
    let data = at(&said.body, "data");
    let (pem, key) = (text_at(data, "certificate"), text_at(data, "private_key"));
    let chain = texts(at(data, "ca_chain")).join("\n");
    // The key must reach the user even if the certificate cannot be parsed.
    let certificate = Certificate::parse(pem).unwrap_or_default();
    let name = certificate.name();
    let content = html! {
        @if !key.is_empty() { (page::alert(Mood::Look, &html! { "Download the private key before you leave this page. The server does not store it." })) }
        @if !text_at(&said.body, "lease_id").is_empty() {
            (page::alert(Mood::Look, &html! { "The role attaches a lease to the certificate. Revoking the token of this session, as a logout can, revokes the certificate." }))
        }
        (page::warnings(&said.body))
        div.actions.about {
            (output::download(task, "Download certificate", name, pem))
            @if !key.is_empty() { (output::download(task, "Download private key", &format!("{name}-key"), key)) }
            (output::download(task, "Download CA chain", &format!("{name}-chain"), &chain))
        }
        dl.facts {
            (certificate.facts())
            dt { "Certificate" } dd { (x509::pem(pem)) }
            @if !key.is_empty() { dt { "Private key" } dd { (page::masked("private key", key)) } }
        }
    };
    let actions = html! { a.button href=(address(task, role)) { "Issue another" } };
    task.page(&format!("Issued {name}"), &actions, &content)
}
