//! The forms that create a secret, or edit it by key or as JSON.
//!
//! Invariants
//! - The form that edits by key contains no stored value: a value that is left empty stays
//!   unchanged. The JSON form shows all values, and says so.
//! - In KV version 2, a form names the version that it was loaded with, by number and creation
//!   time, if the user may read that. If another version was written in the meantime, nothing is
//!   saved and the input is shown again.
//! - In a mount without versions, the form carries encrypted digests instead ([`baseline`]): of
//!   each value, or of the whole JSON.
//!
//! The inputs `old` and `value` are an existing key and its new value; `name` and `text` are a new
//! key and its value.

use maud::{Html, html};
use serde_json::{Map, Value};

use super::{
    location::SecretLocation,
    read::{self, SecretCapabilities},
};
use crate::{
    layout::{
        page::{self, NavigationArea},
        text::with_query,
    },
    request::{baseline, page_result::PageResult, params::FormParams, user::ConsoleUser},
};

const FIELDS_TAB: &str = "Keys and values";
const JSON_TAB: &str = "JSON";

/// The name of the JSON form's only value in its baseline.
pub(super) const JSON_BASELINE_KEY: &str = "data";

/// The user's input for a key that the secret had when the form was loaded.
pub(super) struct ExistingSecretEntry {
    name: String,
    /// Empty keeps the stored value.
    new_value: String,
    is_removed: bool,
}

/// The user's input in one of these forms.
#[derive(Default)]
pub(super) struct SecretDraft {
    /// The name of a new secret.
    pub(super) name: String,
    pub(super) existing_entries: Vec<ExistingSecretEntry>,
    /// The name and value of each new key.
    pub(super) new_entries: Vec<(String, String)>,
    /// The data of a new secret, if it is entered as JSON.
    pub(super) json: Option<String>,
    /// The version that the form was loaded with, for check-and-set; `None` if it is unknown.
    pub(super) cas: Option<u64>,
}

impl SecretDraft {
    pub(super) fn from_form(form: &FormParams) -> Self {
        let removed: Vec<&str> = form.get_all("remove").collect();
        let existing_entries = form.get_all("old").zip(form.get_all("value"));
        let new_entries = form.get_all("name").zip(form.get_all("text"));
        Self {
            name: form.get("secret").trim().to_owned(),
            existing_entries: existing_entries
                .map(|(name, value)| ExistingSecretEntry {
                    name: name.to_owned(),
                    new_value: value.to_owned(),
                    is_removed: removed.contains(&name),
                })
                .collect(),
            new_entries: new_entries
                .map(|(name, value)| (name.trim().to_owned(), value.to_owned()))
                .collect(),
            json: form.has("json").then(|| form.get("json").to_owned()),
            cas: form.get("cas").parse().ok(),
        }
    }

    /// The changed keys. Null removes a key.
    pub(super) fn changes(&self) -> Map<String, Value> {
        let existing_entries = self.existing_entries.iter().filter_map(|entry| {
            match (entry.is_removed, entry.new_value.as_str()) {
                (true, _) => Some((entry.name.clone(), Value::Null)),
                (false, "") => None,
                (false, value) => Some((entry.name.clone(), value.into())),
            }
        });
        let new_entries = self.new_entries.iter().filter(|(name, _)| !name.is_empty());
        let new_entries = new_entries.map(|(name, value)| (name.clone(), value.as_str().into()));
        existing_entries.chain(new_entries).collect()
    }

    /// Turns the existing keys that have a new value into new keys, and drops the others.
    pub(super) fn forget_stored_keys(&mut self) {
        let mut entries: Vec<_> = self
            .existing_entries
            .drain(..)
            .filter(|entry| !entry.is_removed && !entry.new_value.is_empty())
            .map(|entry| (entry.name, entry.new_value))
            .collect();
        entries.append(&mut self.new_entries);
        self.new_entries = entries;
    }
}

/// Shows the form for a new secret in a folder.
pub(super) async fn show_create_form(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    draft: &SecretDraft,
    error: Option<&str>,
) -> PageResult {
    let tab_url = |form| with_query(&location.url(), &[("new", form)]);
    let is_json = draft.json.is_some();

    let content = html! {
        div.page-header {
            (page::breadcrumb(&ancestor_links_for_new_secret(location), "New secret"))
        }
        (page::tabs(
            "Enter as",
            &[(FIELDS_TAB, &tab_url("")), (JSON_TAB, &tab_url("json"))],
            if is_json { JSON_TAB } else { FIELDS_TAB },
        ))
        (render_save_error(error))
        form method="post" action=(location.url()) {
            div.field {
                label for="secret" { "Name" }
                input.mono #secret name="secret" required value=(draft.name) autocapitalize="none"
                    spellcheck="false" aria-describedby="secret-hint";
                p.hint #secret-hint {
                    "In " (location.full_path())
                    @if !location.relative_path.is_empty() { "/" }
                    ". Use slashes to create folders."
                }
            }
            @if let Some(text) = &draft.json {
                div.field {
                    label for="json" { "Secret data (not masked)" }
                    textarea #json name="json" rows="14" spellcheck="false" wrap="off" {
                        "\n" (text)
                    }
                }
            } @else {
                (render_entry_table(draft, "Value"))
            }
            div.actions.gap-above {
                button.button.primary name="do" value="create" { "Save" }
                @if !is_json {
                    button.button name="do" value="more-new" formnovalidate { "Add a key" }
                }
                a.button href=(location.url()) { "Cancel" }
            }
        }
    };

    user.render_page("New secret", NavigationArea::Secrets, &content)
}

fn ancestor_links_for_new_secret(location: &SecretLocation<'_>) -> Vec<(String, String)> {
    let mut ancestors = location.ancestor_links();
    ancestors.push((location.last_segment().to_owned(), location.url()));
    ancestors
}

pub(super) fn render_save_error(error: Option<&str>) -> Html {
    page::error_alert("Not saved.", error)
}

/// Renders the table of keys. It always ends with an empty row for a new key.
fn render_entry_table(draft: &SecretDraft, value_heading: &str) -> Html {
    let empty = (String::new(), String::new());
    let has_empty_row = draft
        .new_entries
        .last()
        .is_some_and(|(name, _)| name.is_empty());
    let new_entries = draft
        .new_entries
        .iter()
        .chain((!has_empty_row).then_some(&empty));

    html! {
        table.key-values.gap-above {
            caption.sr-only { "Keys and values" }
            thead {
                tr {
                    th scope="col" { "Key" }
                    th scope="col" { (value_heading) }
                    th scope="col" { span.sr-only { "Remove" } }
                }
            }
            tbody {
                @for entry in &draft.existing_entries {
                    @let name = &entry.name;
                    tr {
                        td {
                            input type="hidden" name="old" value=(name);
                            span.mono.read-only { (name) }
                        }
                        td {
                            (render_masked_textarea(
                                "value",
                                &entry.new_value,
                                "unchanged",
                                &format!("New value of {name}"),
                            ))
                        }
                        td {
                            label.checkbox {
                                input type="checkbox" name="remove" value=(name)
                                    checked[entry.is_removed];
                                " Remove" span.sr-only { " " (name) }
                            }
                        }
                    }
                }
                @for (name, value) in new_entries {
                    tr {
                        td {
                            input.mono name="name" value=(name) aria-label="New key"
                                placeholder="key" autocapitalize="none" spellcheck="false";
                        }
                        td {
                            (render_masked_textarea("text", value, "value", "Value of the new key"))
                        }
                        td {}
                    }
                }
            }
        }
    }
}

fn render_masked_textarea(name: &str, value: &str, placeholder: &str, label: &str) -> Html {
    // A browser drops a line break at the start of a textarea, so one is added.
    html! {
        textarea.masked-input name=(name) rows="1" autocomplete="off" spellcheck="false"
            placeholder=(placeholder) aria-label=(label)
        {
            "\n" (value)
        }
    }
}

/// `?edit=fields` or `?edit=json`.
pub(super) async fn show_edit_form(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    editor: &str,
) -> PageResult {
    let query = FormParams::from_query(&user.uri);
    let current = read::read_current_version(user, location)
        .await
        .map_err(|response| user.error_page(&response))?;
    let (cas, created_time) = current.unzip();
    let created_time = created_time.unwrap_or_default();
    let permissions = SecretCapabilities::load(user, location).await;

    // `None` if reading needs approval. The secret can still be replaced or patched.
    let values = async |version| match read::read_values(user, location, version).await {
        // The secret may not exist yet, or may have been deleted.
        Err(response) if response.status == 404 => Ok(Some(Map::new())),
        Err(response) if response.needs_approval() => Ok(None),
        values => values
            .map(Some)
            .map_err(|response| user.error_page(&response)),
    };

    if editor == "json" {
        let version = query.get("version").parse().unwrap_or_default();
        let values = if permissions.read {
            values(version).await?
        } else {
            Some(Map::new())
        };
        let is_withheld = values.is_none();
        let text = format!("{:#}", Value::Object(values.unwrap_or_default()));
        let baseline_inputs = html! {
            (read::render_created_time_input(&created_time))
            @if !location.mount.is_versioned {
                (baseline::render_hidden_input(user, [(JSON_BASELINE_KEY, &text)]))
            }
        };
        let text = if is_withheld { "" } else { text.as_str() };
        return show_json_form(user, location, text, cas, &baseline_inputs, None).await;
    }

    let (names, stored) = match read::read_key_names(user, location, 0).await {
        Some(names) => (names, Map::new()),
        None if permissions.read => {
            let stored = values(0).await?.unwrap_or_default();
            (stored.keys().cloned().collect(), stored)
        }
        None => (Vec::new(), Map::new()),
    };
    let baseline_inputs = html! {
        (read::render_created_time_input(&created_time))
        @if !location.mount.is_versioned {
            (baseline::render_hidden_input(
                user,
                stored.iter().map(|(name, value)| (name.as_str(), value.to_string())),
            ))
        }
    };
    let existing_entries = names.into_iter().map(|name| ExistingSecretEntry {
        name,
        new_value: String::new(),
        is_removed: false,
    });
    let draft = SecretDraft {
        existing_entries: existing_entries.collect(),
        cas,
        ..SecretDraft::default()
    };
    show_fields_form(user, location, &draft, &baseline_inputs, None).await
}

pub(super) async fn show_fields_form(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    draft: &SecretDraft,
    hidden_inputs: &Html,
    error: Option<&str>,
) -> PageResult {
    let content = html! {
        (render_header(location, SecretEditor::Fields))
        (render_save_error(error))
        form method="post" action=(location.url()) {
            (render_cas_input(draft.cas))
            (hidden_inputs)
            (render_entry_table(draft, "New value"))
            div.actions.gap-above {
                button.button.primary name="do" value="fields" { (save_button_label(draft.cas)) }
                button.button name="do" value="more" { "Add a key" }
                a.button href=(location.url()) { "Cancel" }
            }
        }
        (render_cas_hint(draft.cas))
    };
    user.render_page(&location.full_path(), NavigationArea::Secrets, &content)
}

pub(super) async fn show_json_form(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    text: &str,
    cas: Option<u64>,
    hidden_inputs: &Html,
    error: Option<&str>,
) -> PageResult {
    let content = html! {
        (render_header(location, SecretEditor::Json))
        (render_save_error(error))
        form method="post" action=(location.url()) {
            (render_cas_input(cas))
            (hidden_inputs)
            div.field {
                label for="json" { "Secret data (not masked)" }
                textarea #json name="json" rows="14" spellcheck="false" wrap="off"
                    aria-invalid=[error.map(|_| "true")] aria-describedby="json-hint"
                {
                    "\n" (text)
                }
                p.hint #json-hint { "This JSON object replaces all of the secret’s data." }
            }
            div.actions.gap-above {
                button.button.primary name="do" value="json" { (save_button_label(cas)) }
                a.button href=(location.url()) { "Cancel" }
            }
        }
        (render_cas_hint(cas))
    };
    user.render_page(&location.full_path(), NavigationArea::Secrets, &content)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SecretEditor {
    Fields,
    Json,
}

fn render_header(location: &SecretLocation<'_>, editor: SecretEditor) -> Html {
    let is_json = editor == SecretEditor::Json;
    let tab_url = |form| with_query(&location.url(), &[("edit", form)]);
    html! {
        div.page-header { (location.breadcrumb()) }
        (page::tabs(
            "Edit as",
            &[(FIELDS_TAB, &tab_url("fields")), (JSON_TAB, &tab_url("json"))],
            if is_json { JSON_TAB } else { FIELDS_TAB },
        ))
    }
}

pub(super) fn render_cas_input(cas: Option<u64>) -> Html {
    html! { @if let Some(cas) = cas { input type="hidden" name="cas" value=(cas); } }
}

fn save_button_label(cas: Option<u64>) -> String {
    cas.map_or("Save".to_owned(), |cas| {
        format!("Save version {}", cas.saturating_add(1))
    })
}

fn render_cas_hint(cas: Option<u64>) -> Html {
    html! {
        p.hint.gap-above {
            @if cas.is_some() {
                "Saving uses check-and-set: it is rejected if another version is written first."
            } @else {
                "Saving does not use check-and-set: it detects a concurrent change only if you can \
                 read the secret, and not one made at the same moment."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_empty_input_keeps_the_stored_value() {
        let form = FormParams::parse(
            b"old=a&value=&old=b&value=new&old=c&value=x&remove=c&name=d&text=&name=&text=lost&cas=7",
        );
        let draft = SecretDraft::from_form(&form);
        assert_eq!(
            Value::Object(draft.changes()),
            json!({ "b": "new", "c": null, "d": "" })
        );
        assert_eq!(draft.cas, Some(7));
    }
}
