//! Issues a certificate with a new key, or signs a CSR.

use maud::{Html, html};
use serde_json::json;
use strongroom_responses::{envelope::ResponseEnvelope, pki::IssueCertificateResponse};

use super::{
    KEY_TYPES,
    x509::{self, CertificateSummary},
};
use crate::{
    client::api::{ApiResponse, json_field, json_strings},
    layout::{
        page::{self, Severity},
        text::with_query,
    },
    pages::tasks::{
        field::{ChoiceSource, InputKind, TaskField},
        form::{self, TaskForm},
        output,
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

const FIELDS: [TaskField; 8] = [
    TaskField::new(
        "role",
        "Role",
        InputKind::ServerChoice(ChoiceSource::FolderInMount("roles")),
    )
    .hint("The role limits the names and the validity.")
    .required(),
    TaskField::new("common_name", "Common name", InputKind::Text)
        .hint("Such as `www.example.com`. A host name is also added as a SAN."),
    TaskField::new("alt_names", "DNS and email SANs", InputKind::List)
        .hint("Further names, one per line."),
    TaskField::new("ip_sans", "IP SANs", InputKind::List).hint("One address per line."),
    TaskField::new("ttl", "Validity", InputKind::Duration).when_empty("the role’s default"),
    TaskField::new("csr", "CSR", InputKind::Multiline)
        .hint("A certificate signing request in PEM format, to keep the private key to yourself.")
        .when_empty("the server generates a key")
        .advanced(),
    TaskField::new("uri_sans", "URI SANs", InputKind::List)
        .hint("One URI per line.")
        .advanced(),
    TaskField::new("key_type", "Key type", InputKind::KeyTypeAndBits(KEY_TYPES))
        .hint("Only for a role that allows any key type.")
        .when_empty("the role’s key type")
        .advanced(),
];

/// The URL of the form, with `role` selected unless it is empty.
pub(super) fn issue_url(task: &TaskRequest, role: &str) -> String {
    with_query(
        &task.section_url("certificates", ""),
        &[("do", "issue"), ("role", role)],
    )
}

/// The button that leads to the form. It is shown to everyone: permission depends on the role,
/// which is chosen there.
pub(super) fn render_issue_button(task: &TaskRequest) -> Html {
    html! { a.button.primary href=(issue_url(task, "")) { "Issue certificate" } }
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let form = TaskForm {
        values: json!({ "role": task.query.get_non_empty("role") }),
        ..TaskForm::new(task, "Issue a certificate", "Issue", &FIELDS)
    };
    let mut body = form.submitted_body().await?;
    let role = form::take_field(&mut body, "role");
    let role = role.as_str().unwrap_or_default();
    // Unlike the other lists, this one must be a comma-separated string.
    let alt_names = json_strings(json_field(&body, "alt_names")).join(",");
    form::set_field(&mut body, "alt_names", alt_names);
    let operation = if json_field(&body, "csr").is_null() {
        "issue"
    } else {
        "sign"
    };
    let response = form.post(&format!("{operation}/{role}"), &body).await?;
    render_issued_certificate(task, &response, role)
}

fn render_issued_certificate(task: &TaskRequest, response: &ApiResponse, role: &str) -> PageResult {
    let issued: IssueCertificateResponse = response.parse_data()?;
    let ResponseEnvelope { lease_id, .. } = response.parse_envelope()?;
    let pem = issued.certificate.reveal();
    let private_key = issued.private_key.as_ref().map_or("", |key| key.reveal());
    let chain = issued.ca_chain.join("\n");

    // The key must reach the user even if the certificate cannot be parsed.
    let certificate = CertificateSummary::parse(pem).unwrap_or_default();
    let name = certificate.name();

    let content = html! {
        @if !private_key.is_empty() {
            (page::alert(Severity::Warning, &html! {
                "Download the private key before you leave this page. The server does not store it."
            }))
        }
        @if !lease_id.is_empty() {
            (page::alert(Severity::Warning, &html! {
                "The role attaches a lease to the certificate. Revoking the token of this session, \
                 as a logout can, revokes the certificate."
            }))
        }
        (page::warnings(&response.body))
        div.actions.intro {
            (output::render_download_button(task, "Download certificate", name, pem))
            @if !private_key.is_empty() {
                (output::render_download_button(
                    task,
                    "Download private key",
                    &format!("{name}-key"),
                    private_key,
                ))
            }
            (output::render_download_button(
                task,
                "Download CA chain",
                &format!("{name}-chain"),
                &chain,
            ))
        }
        dl.properties {
            (certificate.render_fields())
            dt { "Certificate" } dd { (x509::render_pem(pem)) }
            @if !private_key.is_empty() {
                dt { "Private key" } dd { (page::masked_value("private key", private_key)) }
            }
        }
    };

    let actions = html! { a.button href=(issue_url(task, role)) { "Issue another" } };
    task.render_page(&format!("Issued {name}"), &actions, &content)
}
