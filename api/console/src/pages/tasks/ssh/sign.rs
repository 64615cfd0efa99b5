//! Signs a user's or a host's public key.

use maud::html;
use serde_json::json;

use crate::{
    client::api::json_str,
    layout::page,
    pages::tasks::{
        field::{InputKind, TaskField},
        form::TaskForm,
        output,
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

const FIELDS: &[TaskField] = &[
    TaskField::new("public_key", "Public key", InputKind::Multiline)
        .hint("The content of a file such as `~/.ssh/id_ed25519.pub`.")
        .required(),
    TaskField::new("valid_principals", "Principals", InputKind::CommaSeparated)
        .hint("The usernames or host names for which the certificate is valid, one per line.")
        .when_empty("the role’s default user"),
    // The default is not sent, because policies often allow only some parameters.
    TaskField::new(
        "cert_type",
        "Type",
        InputKind::Select(&[("host", "Host certificate")]),
    )
    .when_empty("user certificate"),
    TaskField::new("ttl", "Validity", InputKind::Duration).when_empty("the role’s default"),
    TaskField::new("extensions", "Extensions", InputKind::KeyValues)
        .hint("One `name=value` per line, such as `permit-pty=`.")
        .when_empty("the role’s default")
        .advanced(),
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let role_path = task.api_path(&format!("roles/{}", task.item_name));
    let role = task.user.get_optional(&role_path, &[]).await;
    let is_for_hosts = role
        .is_some_and(|role| role.data_field("allow_user_certificates").as_bool() == Some(false));
    let title = format!("Sign a key with {}", task.item_name);
    let form = TaskForm {
        values: json!({ "cert_type": is_for_hosts.then_some("host") }),
        ..TaskForm::new(task, &title, "Sign", FIELDS)
    };
    let body = form.submitted_body().await?;
    let response = form
        .post(&format!("sign/{}", task.item_name), &body)
        .await?;

    let certificate = json_str(response.raw_data(), "signed_key").trim();
    let serial_number = json_str(response.raw_data(), "serial_number");
    let algorithm = match certificate.split_once("-cert-") {
        Some(("ssh-ed25519", _)) => "ed25519",
        Some(("ssh-rsa", _)) => "rsa",
        Some((name, _)) if name.starts_with("ecdsa") => "ecdsa",
        Some(_) | None => "key",
    };
    let (file_name, usage) = match json_str(&body, "cert_type") {
        "host" => (
            format!("ssh_host_{algorithm}_key-cert.pub"),
            "Save it on the host, and name the file in `HostCertificate` of its `sshd_config`.",
        ),
        _ => (
            format!("id_{algorithm}-cert.pub"),
            "Save it beside your private key `KEY` as `KEY-cert.pub`, where `ssh` finds it.",
        ),
    };
    let content = html! {
        (page::warnings(&response.body))
        p.intro { (page::inline_code(usage)) }
        div.actions.intro {
            (output::render_download_button(task, "Download certificate", &file_name, certificate))
        }
        dl.properties {
            dt { "Serial number" } dd { (output::render_copyable(serial_number)) }
            dt { "Certificate" } dd { (output::render_copyable(certificate)) }
        }
    };
    let back = html! { a.button href=(task.current_url()) { "Back to the role" } };
    task.render_page("Signed certificate", &back, &content)
}
