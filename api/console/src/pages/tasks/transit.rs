//! Transit: keys and their versions, and cryptographic operations on text. The console does the
//! base64 encoding.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use maud::{Html, html};
use serde_json::{Value, json};
use strongroom_responses::transit::{
    TransitDecryptResponse, TransitEncryptResponse, TransitKeyResponse, TransitKeyVersion,
    TransitSignResponse, TransitVerifyResponse,
};

use super::{
    confirm::ConfirmationPage,
    field::{FieldScope, InputKind, SelectOptions, TaskField},
    form::{self, TaskForm},
    listing, output,
    resource::{ActionButton, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
};
use crate::{
    client::api::{ApiResponse, MalformedResponse, parse_value},
    layout::{
        page::{self, Severity},
        text,
    },
    request::page_result::PageResult,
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
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPostToConfig,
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

const MESSAGE: TaskField = TaskField::new("input", "Message", InputKind::ExactText)
    .hint("Text, encoded as UTF-8 with LF line breaks. White space counts.")
    .required();
const CONTEXT: TaskField = TaskField::new("context", "Context", InputKind::Text)
    .hint("The context of a derived key, as text.");

/// The fields that the user types as text and the API takes in base64.
const BASE64_FIELDS: [&str; 3] = ["plaintext", "input", "context"];

/// A cryptographic operation with a key.
struct TransitTaskOperation {
    /// The first segment of the API path, and the value of `do`.
    name: &'static str,
    label: &'static str,
    is_supported: fn(&TransitKeyResponse) -> bool,
    fields: &'static [TaskField],
    render_result: fn(&ApiResponse) -> Result<Html, MalformedResponse>,
}

const OPERATIONS: [TransitTaskOperation; 4] = [
    TransitTaskOperation {
        name: "encrypt",
        label: "Encrypt",
        is_supported: |key| key.supports_encryption,
        render_result: render_ciphertext,
        fields: &[TaskField {
            name: "plaintext",
            label: "Plaintext",
            kind: InputKind::SecretExactText,
            ..MESSAGE
        }],
    },
    TransitTaskOperation {
        name: "decrypt",
        label: "Decrypt",
        is_supported: |key| key.supports_decryption,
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
        is_supported: |key| key.supports_signing,
        render_result: render_signature,
        fields: &[MESSAGE],
    },
    TransitTaskOperation {
        name: "verify",
        label: "Verify",
        is_supported: |key| key.supports_signing,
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
    match (
        task.section.as_str(),
        task.item_name.is_empty(),
        task.action(),
    ) {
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
    let data = KEYS.load(task).await?;
    let key: Option<TransitKeyResponse> = data.as_ref().map(parse_value).transpose()?;
    let mut actions = Vec::new();
    for operation in &OPERATIONS {
        if key.as_ref().is_none_or(operation.is_supported) {
            let path = format!("{}/{}", operation.name, task.item_name);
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
    KEYS.render_item_page(task, data.as_ref(), actions, &versions)
        .await
}

fn render_versions(task: &TaskRequest, key: &TransitKeyResponse) -> Html {
    let versions: Vec<_> = key.keys.iter().flatten().rev().collect();
    let has_public_key = versions
        .iter()
        .any(|(_, version)| !version.public_key().is_empty());

    let (page_versions, pagination) = listing::paginate(task, &versions);
    let rows = html! {
        @for (number, version) in page_versions {
            tr {
                td { (number) }
                td {
                    @match version {
                        TransitKeyVersion::Symmetric(seconds) => {
                            (text::render_unix_ms(seconds.saturating_mul(1_000)))
                        },
                        TransitKeyVersion::Asymmetric { creation_time, .. } => {
                            (text::render_time(creation_time))
                        },
                    }
                }
                td {
                    @if **number == key.latest_version {
                        span.badge.success { "Latest" }
                    } @else if **number < key.min_decryption_version {
                        span.badge.warning { "Below the minimum version" }
                    } @else {
                        span.badge { "Usable" }
                    }
                }
                @if has_public_key {
                    td {
                        details.collapsible {
                            summary { "Public key" }
                            (output::render_copyable(version.public_key()))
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
            @if key.soft_deleted {
                p { "This key is soft-deleted. It rejects every operation until it is restored." }
            }
            (listing::render_table("Versions", &headings, &rows))
            (pagination)
        }
    }
}

async fn rotate_key(task: &TaskRequest) -> PageResult {
    let confirmation = ConfirmationPage {
        question: format!("Rotate key {}?", task.item_name),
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
    // Also fails for a key that does not exist, which `encrypt` would create.
    let data = KEYS.load(task).await?;
    let key: Option<TransitKeyResponse> = data.as_ref().map(parse_value).transpose()?;
    let mut fields = operation.fields.to_vec();
    match &key {
        Some(key) if key.derived => fields.push(CONTEXT.required()),
        Some(_) => {}
        None => fields.push(CONTEXT.advanced()),
    }

    let title = format!("{} with {}", operation.label, task.item_name);
    let form = TaskForm::new(task, &title, operation.label, &fields);
    let mut body = form.submitted_body().await?;
    for name in BASE64_FIELDS {
        if let Value::String(text) = form::take_field(&mut body, name) {
            form::set_field(&mut body, name, STANDARD.encode(text));
        }
    }

    let path = format!("{}/{}", operation.name, task.item_name);
    let response = form.post(&path, &body).await?;
    let actions = html! {
        a.button href=(task.action_url(operation.name)) { (operation.label) " another" }
        a.button href=(task.current_url()) { "Back to the key" }
    };
    let result = (operation.render_result)(&response)?;
    let content = html! { (page::warnings(&response.body)) (result) };
    task.render_page(&title, &actions, &content)
}

fn render_ciphertext(response: &ApiResponse) -> Result<Html, MalformedResponse> {
    let TransitEncryptResponse {
        ciphertext,
        key_version,
    } = response.parse_data()?;
    Ok(render_output("Ciphertext", &ciphertext, key_version))
}

fn render_signature(response: &ApiResponse) -> Result<Html, MalformedResponse> {
    let TransitSignResponse {
        signature,
        key_version,
        ..
    } = response.parse_data()?;
    Ok(render_output("Signature", &signature, key_version))
}

fn render_output(label: &str, value: &str, key_version: u32) -> Html {
    html! {
        dl.properties {
            dt { (label) } dd { (output::render_copyable(value)) }
            @if key_version > 0 {
                dt { "Key version" } dd { (key_version) }
            }
        }
    }
}

/// Binary data stays in base64: a page cannot show it unchanged.
fn render_plaintext(response: &ApiResponse) -> Result<Html, MalformedResponse> {
    let TransitDecryptResponse { plaintext } = response.parse_data()?;
    let encoded = plaintext.reveal();
    let is_binary = |character: char| character.is_control() && !matches!(character, '\n' | '\t');
    let decoded = STANDARD.decode(encoded).ok();
    let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    let (label, value) = match &decoded {
        Some(text) if !text.contains(is_binary) => ("Plaintext", text.as_str()),
        Some(_) | None => ("Plaintext in base64", encoded),
    };
    Ok(html! { dl.properties { dt { (label) } dd { (page::masked_value("plaintext", value)) } } })
}

fn render_verification(response: &ApiResponse) -> Result<Html, MalformedResponse> {
    let TransitVerifyResponse { valid } = response.parse_data()?;
    Ok(if valid {
        page::alert(Severity::Success, &html! { "The signature is valid." })
    } else {
        page::alert(
            Severity::Error,
            &html! { "The signature is not valid for this message and key." },
        )
    })
}
