//! Transit: keys and their versions, and cryptographic operations on text. The console does the base64 encoding.

use std::cmp::Reverse;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use maud::{Markup, html};
use serde_json::{Value, json};

use super::{
    confirm::Confirmation,
    field::{Field, Input, Options, Scope},
    form::{self, Form},
    listing, output,
    resource::{Action, Resource, Update},
    task::Task,
};
use crate::{
    client::api::{Said, at, text_at},
    layout::{
        page::{self, Mood},
        text,
    },
    request::outcome::Outcome,
};

const KEYS: Resource = Resource {
    folder: "keys",
    title: "Keys",
    noun: "key",
    about: "Transit encrypts and signs data with keys that stay on the server. It does not store the data.",
    deletion: "All versions are deleted, and data that was encrypted with them can never be decrypted. The key’s settings must allow deletion.",
    fields: |_| KEY.to_vec(),
    columns: &["type", "auto_rotate_period"],
    variants: None,
    update: Update::Config,
};

const TYPES: Options = &[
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

#[rustfmt::skip]
const KEY: [Field; 7] = [
    Field::new("type", "Type", Input::Select(TYPES)).initial("aes256-gcm96").only(Scope::Create),
    Field::new("auto_rotate_period", "Automatic rotation period", Input::Duration).hint("At least one hour.").empty("no automatic rotation"),
    Field::new("min_decryption_version", "Minimum decryption version", Input::Number).hint("Older versions cannot decrypt or verify.").required().only(Scope::Edit),
    Field::new("min_encryption_version", "Minimum encryption version", Input::Number).hint("Older versions cannot encrypt or sign.").empty("no minimum").only(Scope::Edit),
    Field::new("deletion_allowed", "Allow deletion", Input::Checkbox).only(Scope::Edit),
    Field::new("derived", "Derive a key for each context", Input::Checkbox).hint("Every operation then needs a context. Cannot be changed later.").advanced().only(Scope::Create),
    Field::new("exportable", "Allow export", Input::Checkbox).hint("Allows the key material to be read. Cannot be turned off later.").advanced().only(Scope::Create),
];

const MESSAGE: Field = Field::new("input", "Message", Input::Message)
    .hint("Text, encoded as UTF-8 with LF line breaks. White space counts.")
    .required();
const CONTEXT: Field =
    Field::new("context", "Context", Input::Text).hint("The context of a derived key, as text.");

/// The fields that the user types as text and the API takes in base64.
const ENCODED: [&str; 3] = ["plaintext", "input", "context"];

/// A cryptographic operation with a key.
struct Operation {
    /// The API's folder, and the parameter `do`.
    name: &'static str,
    verb: &'static str,
    /// The field of a key that says whether it supports the operation.
    support: &'static str,
    fields: &'static [Field],
    /// Renders the `data` of the response.
    result: fn(&Value) -> Markup,
}

#[rustfmt::skip]
const OPERATIONS: [Operation; 4] = [
    Operation {
        name: "encrypt", verb: "Encrypt", support: "supports_encryption", result: |data| produced("Ciphertext", "ciphertext", data),
        fields: &[Field { name: "plaintext", label: "Plaintext", input: Input::SecretMessage, ..MESSAGE }],
    },
    Operation {
        name: "decrypt", verb: "Decrypt", support: "supports_decryption", result: plaintext,
        fields: &[Field::new("ciphertext", "Ciphertext", Input::Multiline).hint("Begins with `vault:v`.").required()],
    },
    Operation {
        name: "sign", verb: "Sign", support: "supports_signing", result: |data| produced("Signature", "signature", data),
        fields: &[MESSAGE],
    },
    Operation {
        name: "verify", verb: "Verify", support: "supports_signing", result: verdict,
        fields: &[MESSAGE, Field::new("signature", "Signature", Input::Multiline).hint("Begins with `vault:v`.").required()],
    },
];

pub(super) async fn serve(task: &Task) -> Outcome {
    match (task.section.as_str(), task.name.is_empty(), task.action()) {
        ("keys", false, "") => show(task).await,
        ("keys", false, "rotate") => rotate(task).await,
        ("keys", false, action) => match OPERATIONS.iter().find(|one| one.name == action) {
            Some(operation) => operate(task, operation).await,
            None => KEYS.serve(task).await,
        },
        ("keys", ..) => KEYS.serve(task).await,
        _ => Err(task.not_found()),
    }
}

async fn show(task: &Task) -> Outcome {
    let key = KEYS.load(task).await?;
    let mut actions = Vec::new();
    for operation in &OPERATIONS {
        if key
            .as_ref()
            .is_none_or(|key| at(key, operation.support) == true)
        {
            let path = format!("{}/{}", operation.name, task.name);
            actions.push(Action::link(
                operation.verb,
                task.link_to(operation.name),
                path,
            ));
        }
    }
    let path = format!("{}/rotate", KEYS.path(task));
    actions.push(Action::link("Rotate", task.link_to("rotate"), path).secondary());
    let versions = html! { @if let Some(key) = &key { (versions(task, key)) } };
    KEYS.page(task, key.as_ref(), actions, &versions).await
}

fn versions(task: &Task, key: &Value) -> Markup {
    let all = at(key, "keys").as_object().into_iter().flatten();
    let all = all.filter_map(|(number, version)| Some((number.parse::<u64>().ok()?, version)));
    let mut all: Vec<_> = all.collect();
    all.sort_unstable_by_key(|(number, _)| Reverse(*number));
    let has_public = all
        .iter()
        .any(|(_, version)| !text_at(version, "public_key").is_empty());
    let oldest = at(key, "min_decryption_version")
        .as_u64()
        .unwrap_or_default();
    let (shown, pages) = listing::paginate(task, &all);
    let rows = html! {
        @for (number, version) in shown {
            tr {
                td { (number) }
                // A symmetric key has only its creation time, in seconds.
                td { @match version.as_u64() {
                    Some(seconds) => { (text::moment(seconds.saturating_mul(1_000))) }
                    None => { (text::time(text_at(version, "creation_time"))) }
                } }
                td {
                    @if *at(key, "latest_version") == *number { span.badge.sound { "Latest" } }
                    @else if *number < oldest { span.badge.look { "Below the minimum version" } }
                    @else { span.badge { "Usable" } }
                }
                @if has_public { td { details.opens { summary { "Public key" } (output::copyable(text_at(version, "public_key"))) } } }
            }
        }
    };
    let mut headings = vec!["Version", "Created", "Status"];
    headings.extend(has_public.then_some("Public key"));
    html! {
        section {
            h2 { "Versions" }
            @if at(key, "soft_deleted") == true { p { "This key is soft-deleted. It rejects every operation until it is restored." } }
            (listing::table("Versions", &headings, &rows))
            (pages)
        }
    }
}

async fn rotate(task: &Task) -> Outcome {
    let confirmation = Confirmation {
        question: format!("Rotate key {}?", task.name),
        consequence: "Rotation adds a key version, which is then used to encrypt and sign. Older versions can still decrypt and verify. It cannot be undone.",
        verb: "Rotate",
        path: format!("{}/rotate", KEYS.path(task)),
        body: Some(json!({})),
        next: task.here(),
        notice: "rotated",
    };
    confirmation.serve(task).await
}

async fn operate(task: &Task, operation: &Operation) -> Outcome {
    // Also stops at a key that does not exist, which `encrypt` would create.
    let key = KEYS.load(task).await?;
    let mut fields = operation.fields.to_vec();
    match &key {
        Some(key) if at(key, "derived") == true => fields.push(CONTEXT.required()),
        Some(_) => {}
        None => fields.push(CONTEXT.advanced()),
    }
    let title = format!("{} with {}", operation.verb, task.name);
    let form = Form::new(task, &title, operation.verb, &fields);
    let mut body = form.body().await?;
    for name in ENCODED {
        if let Value::String(text) = form::take(&mut body, name) {
            form::set(&mut body, name, STANDARD.encode(text));
        }
    }
    let path = format!("{}/{}", operation.name, task.name);
    let Said { body, .. } = form.post(&path, &body).await?;
    let actions = html! {
        a.button href=(task.link_to(operation.name)) { (operation.verb) " another" }
        a.button href=(task.here()) { "Back to the key" }
    };
    let content = html! { (page::warnings(&body)) ((operation.result)(at(&body, "data"))) };
    task.page(&title, &actions, &content)
}

fn produced(label: &str, name: &str, data: &Value) -> Markup {
    html! {
        dl.facts {
            dt { (label) } dd { (output::copyable(text_at(data, name))) }
            @if let Some(version) = at(data, "key_version").as_u64() { dt { "Key version" } dd { (version) } }
        }
    }
}

/// Binary data stays in base64: a page cannot show it unchanged.
fn plaintext(data: &Value) -> Markup {
    let encoded = text_at(data, "plaintext");
    let is_binary = |letter: char| letter.is_control() && !matches!(letter, '\n' | '\t');
    let decoded = STANDARD.decode(encoded).ok();
    let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    let (label, shown) = match &decoded {
        Some(text) if !text.contains(is_binary) => ("Plaintext", text.as_str()),
        Some(_) | None => ("Plaintext in base64", encoded),
    };
    html! { dl.facts { dt { (label) } dd { (page::masked("plaintext", shown)) } } }
}

fn verdict(data: &Value) -> Markup {
    if at(data, "valid") == true {
        page::alert(Mood::Sound, &html! { "The signature is valid." })
    } else {
        page::alert(
            Mood::Act,
            &html! { "The signature is not valid for this message and key." },
        )
    }
}
