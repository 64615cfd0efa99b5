//! Creates, imports, shows and deletes the mount's CA.

use maud::{Html, html};

use crate::{
    client::api::{ApiResponse, json_str},
    layout::text::with_query,
    pages::tasks::{
        confirm::ConfirmationPage,
        field::{InputKind, SelectOptions, TaskField},
        form::TaskForm,
        output,
        resource::{self, ActionButton},
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

const CA_PATH: &str = "config/ca";
const KEY_TYPES: SelectOptions = &[
    ("ssh-ed25519", "Ed25519"),
    ("ecdsa-sha2-nistp256", "ECDSA P-256"),
    ("ecdsa-sha2-nistp384", "ECDSA P-384"),
    ("ssh-rsa", "RSA 4096"),
];
const CREATE_FIELDS: &[TaskField] = &[
    TaskField::new("key_type", "Key type", InputKind::Select(KEY_TYPES))
        .hint("Strongroom generates the private key, which cannot be read.")
        .initial("ssh-ed25519")
        .required(),
    TaskField::new("managed_key_name", "Managed key", InputKind::Text)
        .hint("The name of a managed key in an HSM, which is used instead of a generated key.")
        .advanced(),
];
const IMPORT_FIELDS: &[TaskField] = &[
    TaskField::new("private_key", "Private key", InputKind::SecretMultiline)
        .hint("In OpenSSH or PEM format, without a passphrase. It cannot be read again.")
        .required(),
    TaskField::new("public_key", "Public key", InputKind::Multiline)
        .hint("The content of its `.pub` file.")
        .required(),
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let (form, notice) = match task.action() {
        "" => return show(task).await,
        "delete" => return delete(task).await,
        "create" => (
            TaskForm::new(task, "Create a CA", "Create", CREATE_FIELDS),
            "created",
        ),
        "import" => (
            TaskForm::new(task, "Import a CA", "Import", IMPORT_FIELDS),
            "imported",
        ),
        _ => return Err(task.not_found()),
    };
    // The API refuses to replace an existing CA.
    let response = form.post(CA_PATH, &form.submitted_body().await?).await?;
    task.redirect_with_notice(&response, &task.current_url(), notice)
}

async fn show(task: &TaskRequest) -> PageResult {
    let response = task.get(CA_PATH).await;
    let mut actions = html! {};
    let content = match response.status {
        200 => {
            let path = task.api_path(CA_PATH);
            if task
                .user
                .capabilities_at(&[&path])
                .await
                .allows("delete", &path)
            {
                let issuer = json_str(response.raw_data(), "issuer_id");
                let url = with_query(&task.current_url(), &[("do", "delete"), ("issuer", issuer)]);
                actions = html! { a.button.danger href=(url) { "Delete" } };
            }
            render_public_key(task, json_str(response.raw_data(), "public_key").trim())
        }
        // As in Vault, a missing CA is not a 404.
        400 => {
            let link = |label, action| {
                ActionButton::link(label, task.action_url(action), CA_PATH.to_owned())
            };
            let buttons = [link("Create CA", "create"), link("Import CA", "import")];
            actions = resource::render_buttons(task, &buttons).await;
            html! { p { "This engine has no CA yet. It needs one to sign keys." } }
        }
        403 => {
            html! { p { "Your policies do not allow reading the CA. " (render_next_step(task)) } }
        }
        _ => return Err(task.user.error_page(&response)),
    };
    task.render_page("Certificate authority", &actions, &content)
}

fn render_next_step(task: &TaskRequest) -> Html {
    html! { "To sign a key, open a " a href=(task.section_url("roles", "")) { "role" } "." }
}

fn render_public_key(task: &TaskRequest, key: &str) -> Html {
    html! {
        p.intro {
            "Save this key on each SSH server, and name the file in " code { "TrustedUserCAKeys" }
            " of its " code { "sshd_config" } ". " (render_next_step(task))
        }
        dl.properties { dt { "Public key" } dd { (output::render_copyable(key)) } }
        div.actions.gap-above {
            (output::render_download_button(task, "Download public key", "ssh-ca.pub", key))
        }
    }
}

async fn delete(task: &TaskRequest) -> PageResult {
    let current = task.user.get_never_stale(&task.api_path(CA_PATH)).await;
    let current = task.user.require_success(current)?;
    if json_str(current.raw_data(), "issuer_id") != task.query.get("issuer") {
        let reason = "The CA has been replaced since you opened its page. Nothing was deleted.";
        return Err(task.user.error_page(&ApiResponse::error(409, reason)));
    }
    let confirmation = ConfirmationPage {
        question: format!("Delete the CA of {}?", task.mount),
        consequence: "Every issuer of this mount is permanently deleted, with its private key. \
                      Signed certificates stay valid on servers that still trust the public key.",
        button_label: "Delete",
        path: CA_PATH.to_owned(),
        body: None,
        next_url: task.current_url(),
        notice: "deleted",
    };
    confirmation.serve(task).await
}
