//! The form for the custom metadata and settings of a KV version 2 secret.
//!
//! Invariant: only the settings and metadata keys that the user changed are written, with check-and-set against the read that checked them.

use std::collections::BTreeMap;

use maud::{Markup, html};
use serde_json::{Map, Value};

use super::{edit, place::Place};
use crate::{
    client::api::Said,
    layout::{
        page::{self, Area},
        text,
    },
    request::{
        baseline::{self, Baseline, Edit, Refusal},
        outcome::Outcome,
        pairs::Pairs,
        user::User,
    },
};

/// Prefix that tells a metadata key from a setting.
const KEY: &str = "key.";
const SETTINGS: [(&str, &str); 3] = [
    ("max_versions", "Maximum number of versions"),
    ("delete_version_after", "Delete each version after"),
    ("cas_required", "Require check-and-set for writes"),
];

/// The contents of the form.
struct Metadata {
    entries: Vec<(String, String)>,
    max_versions: String,
    delete_version_after: String,
    cas_required: bool,
}

impl Metadata {
    fn stored(said: &Said) -> Self {
        let entries = said.field("custom_metadata").as_object();
        let entries = entries.into_iter().flatten();
        let max_versions = said.field("max_versions").as_u64().unwrap_or_default();
        let after = said.field("delete_version_after").as_str().unwrap_or("0s");
        Self {
            entries: entries
                .map(|(key, value)| (key.clone(), text::value(value)))
                .collect(),
            max_versions: max_versions.to_string(),
            delete_version_after: after.to_owned(),
            cas_required: said.field("cas_required") == true,
        }
    }

    fn submitted(form: &Pairs) -> Self {
        let mut entries = edit::Draft::of(form).fresh;
        entries.retain(|(key, _)| !key.is_empty());
        Self {
            entries,
            max_versions: form.get("max_versions").trim().to_owned(),
            delete_version_after: form.get("delete_version_after").trim().to_owned(),
            cas_required: form.has("cas_required"),
        }
    }

    /// The canonical texts. A metadata value is quoted, because an empty one differs from none.
    fn texts(&self) -> BTreeMap<String, String> {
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
        let entries = entries.map(|(key, value)| (name_of(key), format!("“{}”", as_input(value))));
        settings.chain(entries).collect()
    }
}

/// What a one-line input submits for `text`.
fn as_input(text: &str) -> String {
    text.replace(['\r', '\n'], "")
}

fn name_of(key: &str) -> String {
    format!("{KEY}{}", as_input(key).trim())
}

/// `?edit=about`.
pub(super) async fn show(user: &User, place: &Place<'_>) -> Outcome {
    let said = user.get(&place.api("metadata")).await;
    let said = match said.status {
        404 => said,
        _ => user.expect(said)?,
    };
    let stored = Metadata::stored(&said);
    let hidden = html! {
        (edit::seen(said.field("current_metadata_version").as_u64()))
        (baseline::record(user, stored.texts()))
    };
    render(user, place, &stored, &hidden, None)
}

pub(super) async fn save(user: &User, place: &Place<'_>, form: &Pairs) -> Outcome {
    let typed = Metadata::submitted(form);
    let Err(refusal) = write_changes(user, place, form, &typed).await else {
        return Ok(place.back("about"));
    };
    let hidden = html! { (edit::seen(form.get("cas").parse().ok())) (baseline::carry(form)) (refusal.details) };
    render(user, place, &typed, &hidden, Some(&refusal.why))
}

async fn write_changes(
    user: &User,
    place: &Place<'_>,
    form: &Pairs,
    typed: &Metadata,
) -> Result<(), Refusal> {
    let said = user.get(&place.api("metadata")).await;
    match said.status {
        404 if form.has("cas") => return Err(baseline::DELETED.to_owned().into()),
        200 | 404 => {}
        _ => return Err(said.why().into()),
    }
    let (stored, baseline) = (Metadata::stored(&said), Baseline::of(user, form));
    let mut edits = compare(typed, &stored);
    edits.retain(|edit| baseline.is_edited(edit));
    baseline.check(user, &edits)?;
    if edits.is_empty() {
        return Ok(());
    }
    let mut body = Map::new();
    for edit in edits.iter().filter(|edit| !edit.name.starts_with(KEY)) {
        body.insert(edit.name.clone(), edit.typed.as_str().into());
    }
    if edits.iter().any(|edit| edit.name.starts_with(KEY)) {
        let is_edited = |key: &str| edits.iter().any(|edit| edit.name == name_of(key));
        let kept = stored.entries.iter().filter(|(key, _)| !is_edited(key));
        let entries = kept.chain(typed.entries.iter().filter(|(key, _)| is_edited(key)));
        let entries = entries.map(|(key, value)| (key.clone(), Value::from(value.as_str())));
        body.insert(
            "custom_metadata".to_owned(),
            Value::Object(entries.collect()),
        );
    }
    let version = said.field("current_metadata_version").as_u64();
    body.insert(
        "metadata_cas".to_owned(),
        version.unwrap_or_default().into(),
    );
    let said = user
        .post(&place.api("metadata"), &Value::Object(body))
        .await;
    if said.is_ok() {
        Ok(())
    } else {
        Err(said.why().into())
    }
}

/// Every setting, and every key that either side has.
fn compare(typed: &Metadata, stored: &Metadata) -> Vec<Edit> {
    let (typed, stored) = (typed.texts(), stored.texts());
    let removed = stored.keys().filter(|name| !typed.contains_key(*name));
    let edits = typed.keys().chain(removed).map(|name| {
        let setting = SETTINGS
            .iter()
            .find(|(setting, _)| *setting == name.as_str());
        let key = name.strip_prefix(KEY).unwrap_or_default();
        Edit {
            name: name.clone(),
            label: setting.map_or(key, |(_, label)| *label).to_owned(),
            typed: typed.get(name).cloned().unwrap_or_default(),
            current: stored.get(name).cloned().unwrap_or_default(),
            is_secret: false,
        }
    });
    edits.collect()
}

fn render(
    user: &User,
    place: &Place<'_>,
    metadata: &Metadata,
    hidden: &Markup,
    refused: Option<&str>,
) -> Outcome {
    let empty = (String::new(), String::new());
    let [
        (_, max_versions),
        (_, delete_version_after),
        (_, cas_required),
    ] = SETTINGS;
    let content = html! {
        div.head { div {
            (page::breadcrumb(&place.above(), place.last()))
            p { "Custom metadata is visible to users who cannot read the secret’s values. Do not put secrets in it." }
        } }
        (edit::not_saved(refused))
        form method="post" action=(place.address()) {
            (hidden)
            table.edit {
                caption.unseen { "Custom metadata" }
                thead { tr { th scope="col" { "Metadata key" } th scope="col" { "Value" } td {} } }
                tbody {
                    @for (name, value) in metadata.entries.iter().chain([&empty, &empty]) {
                        tr {
                            td { input name="name" value=(name) aria-label="Metadata key" placeholder="for example, owner"; }
                            td { input name="text" value=(value) aria-label="Metadata value"; }
                            td {}
                        }
                    }
                }
            }
            p.hint { "Clear a key to remove its entry." }
            div.field {
                label for="max_versions" { (max_versions) }
                input.short #max_versions name="max_versions" inputmode="numeric" value=(metadata.max_versions) aria-describedby="max-hint";
                p.hint #max-hint { "0 uses the secrets engine’s setting." }
            }
            div.field {
                label for="delete_version_after" { (delete_version_after) }
                input.short #delete_version_after name="delete_version_after" value=(metadata.delete_version_after) aria-describedby="after-hint";
                p.hint #after-hint { "A duration such as 720h. 0s uses the secrets engine’s setting." }
            }
            div.field {
                label.tick { input type="checkbox" name="cas_required" value="1" checked[metadata.cas_required]; span { (cas_required) } }
            }
            div.actions {
                button.button.main name="do" value="about" { "Save" }
                a.button href=(place.address()) { "Cancel" }
            }
        }
    };
    user.page(&place.name(), Area::Secrets, &content)
}
