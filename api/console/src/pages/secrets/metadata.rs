//! The form for the custom metadata and settings of a KV version 2 secret.
//!
//! Invariant: a write changes only the settings and metadata keys that the user edited. The
//! metadata is read to check for conflicts, and written with check-and-set on the version of that
//! read.

use std::collections::BTreeMap;

use maud::{Html, html};
use serde_json::{Map, Value};
use strongroom_responses::engines::KvMetadataResponse;

use super::{edit, location::SecretLocation};
use crate::{
    layout::page::NavigationArea,
    request::{
        baseline::{self, FieldEdit, FormBaseline, FormSaveError},
        page_result::PageResult,
        params::FormParams,
        user::ConsoleUser,
    },
};

/// Distinguishes a custom metadata key from a setting.
const CUSTOM_KEY_PREFIX: &str = "key.";
/// The API name and the label of each setting.
const SETTINGS: [(&str, &str); 3] = [
    ("max_versions", "Maximum number of versions"),
    ("delete_version_after", "Delete each version after"),
    ("cas_required", "Require check-and-set for writes"),
];

/// The contents of the form.
struct SecretMetadataForm {
    entries: Vec<(String, String)>,
    max_versions: String,
    delete_version_after: String,
    cas_required: bool,
}

impl SecretMetadataForm {
    fn from_metadata(metadata: &KvMetadataResponse) -> Self {
        let delete_version_after = match metadata.delete_version_after.as_str() {
            "" => "0s",
            duration => duration,
        };
        Self {
            entries: metadata
                .custom_metadata
                .clone()
                .into_iter()
                .flatten()
                .collect(),
            max_versions: metadata.max_versions.to_string(),
            delete_version_after: delete_version_after.to_owned(),
            cas_required: metadata.cas_required,
        }
    }

    fn from_form(form: &FormParams) -> Self {
        let mut entries = edit::SecretDraft::from_form(form).new_entries;
        entries.retain(|(key, _)| !key.is_empty());
        Self {
            entries,
            max_versions: form.get("max_versions").trim().to_owned(),
            delete_version_after: form.get("delete_version_after").trim().to_owned(),
            cas_required: form.has("cas_required"),
        }
    }

    /// Each value as a text that [`baseline`] can compare. A metadata value is quoted, because an
    /// empty one differs from none.
    fn canonical_texts(&self) -> BTreeMap<String, String> {
        let settings = [
            self.max_versions.clone(),
            self.delete_version_after.clone(),
            self.cas_required.to_string(),
        ];
        let settings = SETTINGS
            .iter()
            .map(|(name, _)| (*name).to_owned())
            .zip(settings);
        let entries = self.entries.iter();
        let entries = entries
            .map(|(key, value)| (prefixed_key(key), format!("“{}”", strip_line_breaks(value))));
        settings.chain(entries).collect()
    }
}

/// What a one-line input submits for `text`.
fn strip_line_breaks(text: &str) -> String {
    text.replace(['\r', '\n'], "")
}

fn prefixed_key(key: &str) -> String {
    format!("{CUSTOM_KEY_PREFIX}{}", strip_line_breaks(key).trim())
}

/// Shows the form, at `?edit=about`.
pub(super) async fn show_metadata_form(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
) -> PageResult {
    let response = user.get(&location.api_path("metadata")).await;
    let response = match response.status {
        404 => response,
        _ => user.require_success(response)?,
    };
    let metadata: KvMetadataResponse = response.parse_data()?;
    let stored = SecretMetadataForm::from_metadata(&metadata);
    let version = response
        .is_ok()
        .then_some(metadata.current_metadata_version);
    let hidden_inputs = html! {
        (edit::render_cas_input(version))
        (baseline::render_hidden_input(user, stored.canonical_texts()))
    };
    render(user, location, &stored, &hidden_inputs, None)
}

pub(super) async fn save_metadata(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    form: &FormParams,
) -> PageResult {
    let submitted = SecretMetadataForm::from_form(form);
    let Err(save_error) = write_changes(user, location, form, &submitted).await else {
        return Ok(location.redirect_with_notice("about"));
    };
    let hidden_inputs = html! {
        (edit::render_cas_input(form.get("cas").parse().ok()))
        (baseline::render_resubmitted_input(form))
        (save_error.details)
    };
    render(
        user,
        location,
        &submitted,
        &hidden_inputs,
        Some(&save_error.reason),
    )
}

async fn write_changes(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    form: &FormParams,
    submitted: &SecretMetadataForm,
) -> Result<(), FormSaveError> {
    let response = user.get(&location.api_path("metadata")).await;
    match response.status {
        404 if form.has("cas") => return Err(baseline::DELETED_MESSAGE.to_owned().into()),
        200 | 404 => {}
        _ => return Err(response.error_message().into()),
    }

    let metadata: KvMetadataResponse = response.parse_data().map_err(String::from)?;
    let stored = SecretMetadataForm::from_metadata(&metadata);
    let baseline = FormBaseline::from_form(user, form);
    let mut edits = build_edits(submitted, &stored);
    edits.retain(|edit| baseline.is_edited(edit));
    baseline.check_conflicts(user, &edits)?;
    if edits.is_empty() {
        return Ok(());
    }

    let mut body = Map::new();
    for edit in edits
        .iter()
        .filter(|edit| !edit.name.starts_with(CUSTOM_KEY_PREFIX))
    {
        body.insert(edit.name.clone(), edit.submitted.as_str().into());
    }
    if edits
        .iter()
        .any(|edit| edit.name.starts_with(CUSTOM_KEY_PREFIX))
    {
        let is_edited = |key: &str| edits.iter().any(|edit| edit.name == prefixed_key(key));
        let unedited = stored.entries.iter().filter(|(key, _)| !is_edited(key));
        let entries = unedited.chain(submitted.entries.iter().filter(|(key, _)| is_edited(key)));
        let entries = entries.map(|(key, value)| (key.clone(), Value::from(value.as_str())));
        body.insert(
            "custom_metadata".to_owned(),
            Value::Object(entries.collect()),
        );
    }

    let version = metadata.current_metadata_version;
    body.insert("metadata_cas".to_owned(), version.into());
    let response = user
        .post(&location.api_path("metadata"), &Value::Object(body))
        .await;
    if response.is_ok() {
        Ok(())
    } else {
        Err(response.error_message().into())
    }
}

/// An edit for every setting, and for every key that is submitted or stored.
fn build_edits(submitted: &SecretMetadataForm, stored: &SecretMetadataForm) -> Vec<FieldEdit> {
    let submitted = submitted.canonical_texts();
    let stored = stored.canonical_texts();
    let removed = stored.keys().filter(|name| !submitted.contains_key(*name));
    let edits = submitted.keys().chain(removed).map(|name| {
        let setting = SETTINGS
            .iter()
            .find(|(setting, _)| *setting == name.as_str());
        let key = name.strip_prefix(CUSTOM_KEY_PREFIX).unwrap_or_default();
        FieldEdit {
            name: name.clone(),
            label: setting.map_or(key, |(_, label)| *label).to_owned(),
            submitted: submitted.get(name).cloned().unwrap_or_default(),
            current: stored.get(name).cloned().unwrap_or_default(),
            is_secret: false,
        }
    });
    edits.collect()
}

fn render(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    metadata: &SecretMetadataForm,
    hidden_inputs: &Html,
    error: Option<&str>,
) -> PageResult {
    let empty = (String::new(), String::new());
    let [
        (_, max_versions),
        (_, delete_version_after),
        (_, cas_required),
    ] = SETTINGS;

    let content = html! {
        div.page-header {
            div {
                (location.breadcrumb())
                p {
                    "Custom metadata is visible to users who cannot read the secret’s values. Do \
                     not put secrets in it."
                }
            }
        }
        (edit::render_save_error(error))
        form method="post" action=(location.url()) {
            (hidden_inputs)
            table.key-values {
                caption.sr-only { "Custom metadata" }
                thead { tr { th scope="col" { "Metadata key" } th scope="col" { "Value" } td {} } }
                tbody {
                    @for (name, value) in metadata.entries.iter().chain([&empty, &empty]) {
                        tr {
                            td {
                                input name="name" value=(name) aria-label="Metadata key"
                                    placeholder="for example, owner";
                            }
                            td { input name="text" value=(value) aria-label="Metadata value"; }
                            td {}
                        }
                    }
                }
            }
            p.hint { "Clear a key to remove its entry." }
            div.field {
                label for="max_versions" { (max_versions) }
                input.short #max_versions name="max_versions" inputmode="numeric"
                    value=(metadata.max_versions) aria-describedby="max-hint";
                p.hint #max-hint { "0 uses the secrets engine’s setting." }
            }
            div.field {
                label for="delete_version_after" { (delete_version_after) }
                input.short #delete_version_after name="delete_version_after"
                    value=(metadata.delete_version_after) aria-describedby="after-hint";
                p.hint #after-hint {
                    "A duration such as 720h. 0s uses the secrets engine’s setting."
                }
            }
            div.field {
                label.checkbox {
                    input type="checkbox" name="cas_required" value="1"
                        checked[metadata.cas_required];
                    span { (cas_required) }
                }
            }
            div.actions {
                button.button.primary name="do" value="about" { "Save" }
                a.button href=(location.url()) { "Cancel" }
            }
        }
    };

    user.render_page(&location.full_path(), NavigationArea::Secrets, &content)
}
