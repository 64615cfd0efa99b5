//! Forms that write: a new secret, its fields, its JSON.
//!
//! Invariants
//! - The fields' form holds no value of the stored secret: what is left empty stays as it is. The JSON form shows them all, as it says.
//! - Who saves says which version they have seen, by number and creation time. If another one was written meanwhile, nothing is, and what was typed is shown again.
//!   Without versions, the form carries a baseline instead: of each key, or of the whole JSON.

use maud::{Markup, html};
use serde_json::{Map, Value};

use super::{
    place::Place,
    read::{self, May},
};
use crate::{
    layout::{
        page::{self, Area, Mood},
        text::with_query,
    },
    request::{baseline, outcome::Outcome, pairs::Pairs, user::User},
};

/// The name of the JSON form's only value in its baseline.
pub(super) const WHOLE: &str = "data";

/// What somebody has typed.
#[derive(Default)]
pub(super) struct Draft {
    /// Of a new secret.
    pub(super) name: String,
    /// Fields that there are: name, new value, whether it is to go.
    pub(super) known: Vec<(String, String, bool)>,
    /// New fields.
    pub(super) fresh: Vec<(String, String)>,
    /// The data of a new secret, if it is entered as JSON.
    pub(super) json: Option<String>,
    /// The version that was seen; `None`: nobody knows.
    pub(super) cas: Option<u64>,
}

impl Draft {
    /// As the form sends it.
    pub(super) fn of(form: &Pairs) -> Self {
        let removed: Vec<&str> = form.all("remove").collect();
        let known = form.all("old").zip(form.all("value"));
        let fresh = form.all("name").zip(form.all("text"));
        Self {
            name: form.get("secret").trim().to_owned(),
            known: known
                .map(|(name, value)| (name.to_owned(), value.to_owned(), removed.contains(&name)))
                .collect(),
            fresh: fresh
                .map(|(name, value)| (name.trim().to_owned(), value.to_owned()))
                .collect(),
            json: form.has("json").then(|| form.get("json").to_owned()),
            cas: form.get("cas").parse().ok(),
        }
    }

    /// What is to change: null stands for a field that goes.
    pub(super) fn changes(&self) -> Map<String, Value> {
        let known = self.known.iter().filter_map(|(name, value, removed)| {
            match (removed, value.as_str()) {
                (true, _) => Some((name.clone(), Value::Null)),
                (false, "") => None,
                (false, value) => Some((name.clone(), value.into())),
            }
        });
        let fresh = self.fresh.iter().filter(|(name, _)| !name.is_empty());
        let fresh = fresh.map(|(name, value)| (name.clone(), value.as_str().into()));
        known.chain(fresh).collect()
    }
}

/// The form for something new in a folder.
pub(super) async fn new(
    user: &User,
    place: &Place<'_>,
    draft: &Draft,
    refused: Option<&str>,
) -> Outcome {
    let link = |form| with_query(&place.address(), &[("new", form)]);
    let is_json = draft.json.is_some();
    let content = html! {
        div.head { (page::breadcrumb(&above_new(place), "New secret")) }
        (page::tabs("Enter as", &[("Keys and values", &link(""), !is_json), ("JSON", &link("json"), is_json)]))
        (not_saved(refused))
        form method="post" action=(place.address()) {
            div.field {
                label for="secret" { "Name" }
                input.path #secret name="secret" required value=(draft.name) autocapitalize="none" spellcheck="false" aria-describedby="secret-hint";
                p.hint #secret-hint { "In " (place.name()) @if !place.inner.is_empty() { "/" } ". Use slashes to create folders." }
            }
            @if let Some(text) = &draft.json {
                div.field {
                    label for="json" { "Secret data (not masked)" }
                    textarea #json name="json" rows="14" spellcheck="false" wrap="off" { "\n" (text) }
                }
            } @else { (rows(draft, true)) }
            div.actions.after {
                button.button.main name="do" value="create" { "Save" }
                @if !is_json { button.button name="do" value="more-new" formnovalidate { "Add a key" } }
                a.button href=(place.address()) { "Cancel" }
            }
        }
    };
    user.page("New secret", Area::Secrets, &content)
}

fn above_new(place: &Place<'_>) -> Vec<(String, String)> {
    let mut above = place.above();
    above.push((place.last().to_owned(), place.address()));
    above
}

pub(super) fn not_saved(refused: Option<&str>) -> Markup {
    html! { @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Not saved. " } (why) })) } }
}

/// The table of fields. There is always an empty row for one more.
fn rows(draft: &Draft, is_new: bool) -> Markup {
    let empty = (String::new(), String::new());
    let has_room = draft.fresh.last().is_some_and(|(name, _)| name.is_empty());
    let fresh = draft.fresh.iter().chain((!has_room).then_some(&empty));
    html! {
        table.edit.after {
            caption.unseen { "Keys and values" }
            thead { tr { th scope="col" { "Key" } th scope="col" { @if is_new { "Value" } @else { "New value" } } th scope="col" { span.unseen { "Remove" } } } }
            tbody {
                @for (name, value, removed) in &draft.known {
                    tr {
                        td { input type="hidden" name="old" value=(name); span.path.fixed { (name) } }
                        td { (area("value", value, "unchanged", &format!("New value of {name}"))) }
                        td { label.tick { input type="checkbox" name="remove" value=(name) checked[*removed]; " Remove" span.unseen { " " (name) } } }
                    }
                }
                @for (name, value) in fresh {
                    tr {
                        td { input.path name="name" value=(name) aria-label="New key" placeholder="key" autocapitalize="none" spellcheck="false"; }
                        td { (area("text", value, "value", "Value of the new key")) }
                        td {}
                    }
                }
            }
        }
    }
}

fn area(name: &str, value: &str, placeholder: &str, label: &str) -> Markup {
    // A browser drops the first line break of a text.
    html! { textarea.covered name=(name) rows="1" autocomplete="off" spellcheck="false" placeholder=(placeholder) aria-label=(label) { "\n" (value) } }
}

/// `?edit=fields` or `?edit=json`.
pub(super) async fn secret(user: &User, place: &Place<'_>, form: &str) -> Outcome {
    let query = Pairs::of_query(&user.uri);
    let current = read::current(user, place)
        .await
        .map_err(|said| user.refused(&said))?;
    let (cas, created) = current.unzip();
    let created = created.unwrap_or_default();
    let may = May::of(user, place).await;
    // There may be nothing yet, or nothing any more.
    let values = async |version| match read::values(user, place, version).await {
        Err(said) if said.status == 404 => Ok(Map::new()),
        values => values.map_err(|said| user.refused(&said)),
    };
    if form == "json" {
        let version = query.get("version").parse().unwrap_or_default();
        let values = if may.read {
            values(version).await?
        } else {
            Map::new()
        };
        let text = format!("{:#}", Value::Object(values));
        let loaded = html! {
            (read::created_input(&created))
            @if !place.store.has_versions { (baseline::record(user, [(WHOLE, &text)])) }
        };
        return json(user, place, &text, cas, &loaded, None).await;
    }
    let (names, stored) = match read::names(user, place, 0).await {
        Some(names) => (names, Map::new()),
        None if may.read => {
            let stored = values(0).await?;
            (stored.keys().cloned().collect(), stored)
        }
        None => (Vec::new(), Map::new()),
    };
    let loaded = html! {
        (read::created_input(&created))
        @if !place.store.has_versions { (baseline::record(user, stored.iter().map(|(name, value)| (name.as_str(), value.to_string())))) }
    };
    let known = names.into_iter().map(|name| (name, String::new(), false));
    let draft = Draft {
        known: known.collect(),
        cas,
        ..Draft::default()
    };
    fields(user, place, &draft, &loaded, None).await
}

pub(super) async fn fields(
    user: &User,
    place: &Place<'_>,
    draft: &Draft,
    baseline: &Markup,
    refused: Option<&str>,
) -> Outcome {
    let content = html! {
        (head(place, false))
        (not_saved(refused))
        form method="post" action=(place.address()) {
            (seen(draft.cas)) (baseline)
            (rows(draft, false))
            div.actions.after {
                button.button.main name="do" value="fields" { (save(draft.cas)) }
                button.button name="do" value="more" { "Add a key" }
                a.button href=(place.address()) { "Cancel" }
            }
        }
        (promise(draft.cas))
    };
    user.page(&place.name(), Area::Secrets, &content)
}

pub(super) async fn json(
    user: &User,
    place: &Place<'_>,
    text: &str,
    cas: Option<u64>,
    baseline: &Markup,
    refused: Option<&str>,
) -> Outcome {
    let content = html! {
        (head(place, true))
        (not_saved(refused))
        form method="post" action=(place.address()) {
            (seen(cas)) (baseline)
            div.field {
                label for="json" { "Secret data (not masked)" }
                textarea #json name="json" rows="14" spellcheck="false" wrap="off" aria-invalid=[refused.map(|_| "true")] aria-describedby="json-hint" { "\n" (text) }
                p.hint #json-hint { "This JSON object replaces all of the secret’s data." }
            }
            div.actions.after {
                button.button.main name="do" value="json" { (save(cas)) }
                a.button href=(place.address()) { "Cancel" }
            }
        }
        (promise(cas))
    };
    user.page(&place.name(), Area::Secrets, &content)
}

fn head(place: &Place<'_>, is_json: bool) -> Markup {
    let link = |form| with_query(&place.address(), &[("edit", form)]);
    html! {
        div.head { (page::breadcrumb(&place.above(), place.last())) }
        (page::tabs("Edit as", &[("Keys and values", &link("fields"), !is_json), ("JSON", &link("json"), is_json)]))
    }
}

pub(super) fn seen(cas: Option<u64>) -> Markup {
    html! { @if let Some(cas) = cas { input type="hidden" name="cas" value=(cas); } }
}

fn save(cas: Option<u64>) -> String {
    cas.map_or("Save".to_owned(), |cas| {
        format!("Save version {}", cas.saturating_add(1))
    })
}

fn promise(cas: Option<u64>) -> Markup {
    html! {
        p.hint.after {
            @if cas.is_some() { "Saving uses check-and-set: it is rejected if another version is written first." }
            @else { "Saving does not use check-and-set: it detects a concurrent change only if you can read the secret, and not one made at the same moment." }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_left_empty_stays() {
        let form = Pairs::parse(
            b"old=a&value=&old=b&value=new&old=c&value=x&remove=c&name=d&text=&name=&text=lost&cas=7",
        );
        let draft = Draft::of(&form);
        assert_eq!(
            Value::Object(draft.changes()),
            json!({ "b": "new", "c": null, "d": "" })
        );
        assert_eq!(draft.cas, Some(7));
    }
}
