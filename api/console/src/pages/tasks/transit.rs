//! Transit: keys and their versions, and cryptographic operations on text. The console does the base64 encoding.

use std::cmp::Reverse;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use maud::{Markup, html};
use serde_json::{Value, json};

use super::{
    confirm::ConfirmationPage,
    field::{FieldScope, InputKind, SelectOptions, TaskField},
    form::{self, TaskForm},
    listing, output,
    resource::{ActionButton, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
};
use crate::{
    client::api::{ApiResponse, json_field, json_str},
    layout::{
        page::{self, Severity},
        text,
    },
    request::outcome::PageResult,
};

const KEYS: TaskResource = TaskResource {
    folder: "keys",
    title: "Keys",
    noun: "key",
    description: "Transit encrypts and signs data with keys that stay on the server. It does not \
                  store the data.",
    deletion_warning: "All versions are deleted, and data that was encrypted with them can never \
                       be decrypted. The key’s settings must allow deletion.",
    fields: |_| KEY_FIELDS.to_vec(),
    columns: &["type", "auto_rotate_period"],
    variants: None,
    update_method: ResourceUpdateMethod::MergeAtConfigPath,
};

const KEY_TYPES: SelectOptions = &[
    ("aes256-gcm96", "aes256-gcm96 (encryption)"),
    ("aes128-gcm96", "aes128-gcm96 (encryption)"),
    ("chacha20-poly1305", "chacha20-poly1305 (encryption)"),
    ("xchacha20-poly1305", "xchacha20-poly1305 (encryption)"),
    ("ed25519", "ed25519 (signing)"),
    ("ecdsa-p256", "ecdsa-p256 (signing)"),
    ("ecdsa-p384", "ecdsa-p384 (signing)"),
    ("ecdsa-p521", "ecdsa-p521 (signing)"),
    ("rsa-2048", "rsa-2048 (encryption and signing)"),
    ("rsa-3072", "rsa-3072 (encryption and signing)"),
    ("rsa-4096", "rsa-4096 (encryption and signing)"),
    ("mldsa-44", "mldsa-44 (post-quantum signing)"),
    ("mldsa-65", "mldsa-65 (post-quantum signing)"),
    ("mldsa-87", "mldsa-87 (post-quantum signing)"),
    ("mlkem-512", "mlkem-512 (post-quantum encryption)"),
    ("mlkem-768", "mlkem-768 (post-quantum encryption)"),
    ("mlkem-1024", "mlkem-1024 (post-quantum encryption)"),
];

const KEY_FIELDS: [TaskField; 7] = [
    TaskField::new("type", "Type", InputKind::Select(KEY_TYPES))
        .initial("aes256-gcm96")
        .only_in(FieldScope::Create),
    TaskField::new(
        "auto_rotate_period",
        "Automatic rotation period",
        InputKind::Duration,
    )
    .hint("At least one hour.")
    .when_empty("no automatic rotation"),
    TaskField::new(
        "min_decryption_version",
        "Minimum decryption version",
        InputKind::Number,
    )
    .hint("Older versions cannot decrypt or verify.")
    .required()
    .only_in(FieldScope::Edit),
    TaskField::new(
        "min_encryption_version",
        "Minimum encryption version",
        InputKind::Number,
    )
    .hint("Older versions cannot encrypt or sign.")
    .when_empty("no minimum")
    .only_in(FieldScope::Edit),
    TaskField::new("deletion_allowed", "Allow deletion", InputKind::Checkbox)
        .only_in(FieldScope::Edit),
    TaskField::new(
        "derived",
        "Derive a key for each context",
        InputKind::Checkbox,
    )
    .hint("Every operation then needs a context. Cannot be changed later.")
    .advanced()
    .only_in(FieldScope::Create),
    TaskField::new("exportable", "Allow export", InputKind::Checkbox)
        .hint("Allows the key material to be read. Cannot be turned off later.")
        .advanced()
        .only_in(FieldScope::Create),
];

const MESSAGE: TaskField = TaskField::new("input", "Message", InputKind::Message)
    .hint("Text, encoded as UTF-8 with LF line breaks. White space counts.")
    .required();
const CONTEXT: TaskField = TaskField::new("context", "Context", InputKind::Text)
    .hint("The context of a derived key, as text.");

/// The fields that the user types as text and the API takes in base64.
const BASE64_FIELDS: [&str; 3] = ["plaintext", "input", "context"];

/// A cryptographic operation with a key.
struct TransitTaskOperation {
    /// The API's folder, and the parameter `do`.
    name: &'static str,
    label: &'static str,
    /// The field of a key that says whether it supports the operation.
    support_flag: &'static str,
    fields: &'static [TaskField],
    /// Renders the `data` of the response.
    render_result: fn(&Value) -> Markup,
}

const OPERATIONS: [TransitTaskOperation; 4] = [
    TransitTaskOperation {
        name: "encrypt",
        label: "Encrypt",
        support_flag: "supports_encryption",
        render_result: |data| render_output("Ciphertext", "ciphertext", data),
        fields: &[TaskField {
            name: "plaintext",
            label: "Plaintext",
            input: InputKind::SecretMessage,
            ..MESSAGE
        }],
    },
    TransitTaskOperation {
        name: "decrypt",
        label: "Decrypt",
        support_flag: "supports_decryption",
        render_result: render_plaintext,
        fields: &[
            TaskField::new("ciphertext", "Ciphertext", InputKind::Multiline)
                .hint("Begins with `vault:v`.")
                .required(),
        ],
    },
    TransitTaskOperation {
        name: "sign",
        label: "Sign",
        support_flag: "supports_signing",
        render_result: |data| render_output("Signature", "signature", data),
        fields: &[MESSAGE],
    },
    TransitTaskOperation {
        name: "verify",
        label: "Verify",
        support_flag: "supports_signing",
        render_result: render_verification,
        fields: &[
            MESSAGE,
            TaskField::new("signature", "Signature", InputKind::Multiline)
                .hint("Begins with `vault:v`.")
                .required(),
        ],
    },
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match (task.section.as_str(), task.name.is_empty(), task.action()) {
        ("keys", false, "") => show_key(task).await,
        ("keys", false, "rotate") => rotate_key(task).await,
        ("keys", false, action) => {
            match OPERATIONS.iter().find(|candidate| candidate.name == action) {
                Some(operation) => run_operation(task, operation).await,
                None => KEYS.serve(task).await,
            }
        }
        ("keys", ..) => KEYS.serve(task).await,
        _ => Err(task.not_found()),
    }
}

async fn show_key(task: &TaskRequest) -> PageResult {
    let key = KEYS.load(task).await?;
    let mut actions = Vec::new();
    for operation in &OPERATIONS {
        if key
            .as_ref()
            .is_none_or(|key| json_field(key, operation.support_flag) == true)
        {
            let path = format!("{}/{}", operation.name, task.name);
            actions.push(ActionButton::link(
                operation.label,
                task.action_url(operation.name),
                path,
            ));
        }
    }
    let path = format!("{}/rotate", KEYS.item_path(task));
    actions.push(ActionButton::link("Rotate", task.action_url("rotate"), path).secondary());
    let versions = html! { @if let Some(key) = &key { (render_versions(task, key)) } };
    KEYS.render_item_page(task, key.as_ref(), actions, &versions)
        .await
}

fn render_versions(task: &TaskRequest, key: &Value) -> Markup {
    let versions = json_field(key, "keys").as_object().into_iter().flatten();
    let versions =
        versions.filter_map(|(number, version)| Some((number.parse::<u64>().ok()?, version)));
    let mut versions: Vec<_> = versions.collect();
    versions.sort_unstable_by_key(|(number, _)| Reverse(*number));
    let has_public_key = versions
        .iter()
        .any(|(_, version)| !json_str(version, "public_key").is_empty());
    let min_decryption_version = json_field(key, "min_decryption_version")
        .as_u64()
        .unwrap_or_default();

    let (page_versions, pagination) = listing::paginate(task, &versions);
    let rows = html! {
        @for (number, version) in page_versions {
            tr {
                td { (number) }
                // A symmetric key has only its creation time, in seconds.
                td {
                    @match version.as_u64() {
                        Some(seconds) => { (text::render_unix_ms(seconds.saturating_mul(1_000))) },
                        None => { (text::render_time(json_str(version, "creation_time"))) },
                    }
                }
                td {
                    @if *json_field(key, "latest_version") == *number {
                        span.badge.sound { "Latest" }
                    } @else if *number < min_decryption_version {
                        span.badge.look { "Below the minimum version" }
                    } @else {
                        span.badge { "Usable" }
                    }
                }
                @if has_public_key {
                    td {
                        details.opens {
                            summary { "Public key" }
                            (output::render_copyable(json_str(version, "public_key")))
                        }
                    }
                }
            }
        }
    };

    let mut headings = vec!["Version", "Created", "Status"];
    headings.extend(has_public_key.then_some("Public key"));
    html! {
        section {
            h2 { "Versions" }
            @if json_field(key, "soft_deleted") == true {
                p { "This key is soft-deleted. It rejects every operation until it is restored." }
            }
            (listing::render_table("Versions", &headings, &rows))
            (pagination)
        }
    }
}

async fn rotate_key(task: &TaskRequest) -> PageResult {
    let confirmation = ConfirmationPage {
        question: format!("Rotate key {}?", task.name),
        consequence: "Rotation adds a key version, which is then used to encrypt and sign. Older \
                      versions can still decrypt and verify. It cannot be undone.",
        button_label: "Rotate",
        path: format!("{}/rotate", KEYS.item_path(task)),
        body: Some(json!({})),
        next_url: task.current_url(),
        notice: "rotated",
    };
    confirmation.serve(task).await
}

async fn run_operation(task: &TaskRequest, operation: &TransitTaskOperation) -> PageResult {
    // Also stops at a key that does not exist, which `encrypt` would create.
    let key = KEYS.load(task).await?;
    let mut fields = operation.fields.to_vec();
    match &key {
        Some(key) if json_field(key, "derived") == true => fields.push(CONTEXT.required()),
        Some(_) => {}
        None => fields.push(CONTEXT.advanced()),
    }

    let title = format!("{} with {}", operation.label, task.name);
    let form = TaskForm::new(task, &title, operation.label, &fields);
    let mut body = form.submitted_body().await?;
    for name in BASE64_FIELDS {
        if let Value::String(text) = form::take_field(&mut body, name) {
            form::set_field(&mut body, name, STANDARD.encode(text));
        }
    }

    let path = format!("{}/{}", operation.name, task.name);
    let ApiResponse { body, .. } = form.post(&path, &body).await?;
    let actions = html! {
        a.button href=(task.action_url(operation.name)) { (operation.label) " another" }
        a.button href=(task.current_url()) { "Back to the key" }
    };
    let content =
        html! { (page::warnings(&body)) ((operation.render_result)(json_field(&body, "data"))) };
    task.render_page(&title, &actions, &content)
}

fn render_output(label: &str, name: &str, data: &Value) -> Markup {
    html! {
        dl.facts {
            dt { (label) } dd { (output::render_copyable(json_str(data, name))) }
            @if let Some(version) = json_field(data, "key_version").as_u64() {
                dt { "Key version" } dd { (version) }
            }
        }
    }
}

/// Binary data stays in base64: a page cannot show it unchanged.
fn render_plaintext(data: &Value) -> Markup {
    let encoded = json_str(data, "plaintext");
    let is_binary = |character: char| character.is_control() && !matches!(character, '\n' | '\t');
    let decoded = STANDARD.decode(encoded).ok();
    let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    let (label, value) = match &decoded {
        Some(text) if !text.contains(is_binary) => ("Plaintext", text.as_str()),
        Some(_) | None => ("Plaintext in base64", encoded),
    };
    html! { dl.facts { dt { (label) } dd { (page::masked_value("plaintext", value)) } } }
}

fn render_verification(data: &Value) -> Markup {
    if json_field(data, "valid") == true {
        page::alert(Severity::Success, &html! { "The signature is valid." })
    } else {
        page::alert(
            Severity::Error,
            &html! { "The signature is not valid for this message and key." },
        )
    }
}
