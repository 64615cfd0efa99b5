//! Handlers of the forms, and confirmations of irreversible actions.

use axum::response::{IntoResponse as _, Redirect};
use http::HeaderMap;
use maud::{Markup, html};
use serde_json::{Map, Value, json};

use super::{
    edit::{self, Draft},
    metadata,
    place::Place,
    read,
};
use crate::{
    client::api::Said,
    layout::page::{self, Area},
    pages::once,
    request::{
        baseline::{self, Baseline, Edit, Refusal},
        existence::{self, Existence},
        outcome::{Outcome, Stop},
        pairs::Pairs,
        user::User,
    },
};

/// What the API says when another version was written meanwhile.
const OVERTAKEN: &str = "check-and-set parameter did not match the current version";

pub(super) async fn change(
    user: &User,
    place: &Place<'_>,
    headers: &HeaderMap,
    form: &Pairs,
) -> Outcome {
    let version = form.get("version").parse::<u64>().unwrap_or_default();
    let (action, created) = (form.get("do"), form.get(read::CREATED));
    if matches!(
        action,
        "share" | "delete" | "undelete" | "destroy" | "remove"
    ) {
        require_same_version(user, place, action, version, created).await?;
    }
    let (said, done) = match action {
        "create" => return create(user, place, form).await,
        "more-new" => return edit::new(user, place, &more(form), None).await,
        "more" => {
            let hidden = html! { (read::created_input(created)) (baseline::carry(form)) };
            return edit::fields(user, place, &more(form), &hidden, None).await;
        }
        "fields" => return fields(user, place, form).await,
        "json" => return json(user, place, form).await,
        "about" => return metadata::save(user, place, form).await,
        "share" => return share(user, place, headers, form).await,
        "delete" => (delete(user, place, version).await, "deleted"),
        "undelete" => {
            let body = json!({ "versions": [version] });
            (user.post(&place.api("undelete"), &body).await, "restored")
        }
        "destroy" => {
            let body = json!({ "versions": [version] });
            (user.post(&place.api("destroy"), &body).await, "destroyed")
        }
        "remove" => {
            user.expect(user.delete(&place.api("metadata")).await)?;
            let above = place.above();
            let folder = above.last().map_or("/ui/secrets/", |(_, address)| address);
            return Ok(Redirect::to(folder).into_response());
        }
        _ => (
            Said {
                status: 400,
                ..Said::default()
            },
            "",
        ),
    };
    user.expect(said)?;
    Ok(place.back(done))
}

/// Fails if `version` is no longer the one from `created`. A page has that time only if its user may read the metadata.
async fn require_same_version(
    user: &User,
    place: &Place<'_>,
    action: &str,
    version: u64,
    created: &str,
) -> Result<(), Stop> {
    if created.is_empty() {
        return Ok(());
    }
    let said = user.get(&place.api("metadata")).await;
    if !matches!(said.status, 200 | 404) {
        return Err(user.refused(&said));
    }
    // A load balancer may send the form twice.
    let is_done = action == "remove" && said.status == 404;
    if is_done || read::created_time(&said, version) == created {
        return Ok(());
    }
    let why = "The version on the page no longer exists: the secret may have been deleted and created again. Nothing was changed.";
    Err(user.refused(&Said::refused(409, why)))
}

/// Deletes the version that was shown (0: the page did not know), not one that was written since.
async fn delete(user: &User, place: &Place<'_>, shown: u64) -> Said {
    let newest = match shown {
        // Asking could read the secret, and there is nothing to compare.
        0 => Ok(None),
        _ => read::current(user, place).await,
    };
    match newest {
        Ok(Some((newest, _))) if newest != shown => Said::refused(
            409,
            "A newer version was written after the page was loaded. Nothing was deleted.",
        ),
        Ok(_) => user.delete(&place.api("data")).await,
        Err(said) => said,
    }
}

fn more(form: &Pairs) -> Draft {
    let mut draft = Draft::of(form);
    draft.fresh.push((String::new(), String::new()));
    draft
}

/// Writes all of a secret.
async fn put(user: &User, place: &Place<'_>, values: Map<String, Value>, cas: Option<u64>) -> Said {
    if !place.store.has_versions {
        return user.post(&place.api("data"), &Value::Object(values)).await;
    }
    user.post(&place.api("data"), &versioned(values, cas)).await
}

fn versioned(values: Map<String, Value>, cas: Option<u64>) -> Value {
    match cas {
        Some(cas) => json!({ "data": values, "options": { "cas": cas } }),
        None => json!({ "data": values }),
    }
}

async fn create(user: &User, folder: &Place<'_>, form: &Pairs) -> Outcome {
    let draft = Draft::of(form);
    let name = draft.name.trim_matches('/');
    let values = match draft
        .json
        .as_deref()
        .map_or_else(|| Ok(draft.changes()), object)
    {
        Ok(values) => values,
        Err(why) => return edit::new(user, folder, &draft, Some(&why)).await,
    };
    let place = folder.inside(name);
    let why = if name.is_empty() || name.split('/').any(|part| matches!(part, "" | "." | "..")) {
        "Enter a name. Its path segments cannot be empty, “.” or “..”.".to_owned()
    } else if values.is_empty() {
        "Add at least one key.".to_owned()
    } else if let Some(why) = conflict(user, &place).await {
        why
    } else {
        let said = put(user, &place, values, Some(0)).await;
        if said.is_ok() {
            return Ok(place.back("saved"));
        }
        match said.why() {
            why if why.contains(OVERTAKEN) => {
                "A secret with this name already exists, possibly with only deleted versions. Open it to edit it."
                    .to_owned()
            }
            why => why,
        }
    };
    edit::new(user, folder, &draft, Some(&why)).await
}

/// Why creating the secret could overwrite one. KV version 2 uses check-and-set instead.
async fn conflict(user: &User, place: &Place<'_>) -> Option<String> {
    if place.store.has_versions {
        return None;
    }
    match existence::of(user, &place.api("data")).await {
        Ok(Existence::Absent) => None,
        Ok(Existence::Present) => Some("A secret with this name already exists.".to_owned()),
        Ok(Existence::Unknown) => Some("Your policies do not allow checking whether this secret exists. To write it anyway, open it by name and edit it.".to_owned()),
        Err(said) => Some(said.why()),
    }
}

async fn fields(user: &User, place: &Place<'_>, form: &Pairs) -> Outcome {
    let mut draft = Draft::of(form);
    let mut seen = Seen::of(form);
    let changes = draft.changes();
    let saved = if changes.is_empty() {
        Err("There are no changes to save.".to_owned().into())
    } else if place.store.has_versions {
        match seen.check(user, place).await {
            Ok(()) => {
                let said = merge(user, place, changes, seen.cas).await;
                outcome(user, place, &said, &mut seen).await
            }
            Err(why) => Err(why.into()),
        }
    } else {
        merge_unversioned(user, place, changes, form).await
    };
    let Err(Refusal { why, details }) = saved else {
        return Ok(place.back("saved"));
    };
    draft.cas = seen.cas;
    let baseline = html! { (read::created_input(&seen.created)) (baseline::carry(form)) (details) };
    edit::fields(user, place, &draft, &baseline, Some(&why)).await
}

/// The values of a version; empty if there is none.
async fn stored(user: &User, place: &Place<'_>, version: u64) -> Result<Map<String, Value>, Said> {
    match read::values(user, place, version).await {
        Err(said) if said.status == 404 => Ok(Map::new()),
        values => values,
    }
}

/// `values` with `changes`, in which null removes a key.
fn changed(mut values: Map<String, Value>, changes: Map<String, Value>) -> Map<String, Value> {
    for (name, value) in changes {
        if value.is_null() {
            values.remove(&name);
        } else {
            values.insert(name, value);
        }
    }
    values
}

/// Changes some keys of a secret without versions, unless someone else has changed one of them.
async fn merge_unversioned(
    user: &User,
    place: &Place<'_>,
    changes: Map<String, Value>,
    form: &Pairs,
) -> Result<(), Refusal> {
    let values = stored(user, place, 0).await.map_err(|said| said.why())?;
    let edits = changes.iter().map(|(name, value)| Edit {
        name: name.clone(),
        label: name.clone(),
        typed: if value.is_null() {
            String::new()
        } else {
            value.to_string()
        },
        current: values.get(name).map(Value::to_string).unwrap_or_default(),
        is_secret: true,
    });
    let edits: Vec<_> = edits.collect();
    Baseline::of(user, form).check(user, &edits)?;
    let said = put(user, place, changed(values, changes), None).await;
    outcome(user, place, &said, &mut Seen::default()).await
}

/// Changes some fields, and never loses the others.
async fn merge(
    user: &User,
    place: &Place<'_>,
    changes: Map<String, Value>,
    cas: Option<u64>,
) -> Said {
    if read::May::of(user, place).await.patch {
        let said = user
            .patch(&place.api("data"), &versioned(changes.clone(), cas))
            .await;
        if !matches!(said.status, 403 | 404) {
            return said;
        }
    }
    // The whole secret is written again, of what is there.
    match stored(user, place, cas.unwrap_or_default()).await {
        Ok(values) => put(user, place, changed(values, changes), cas).await,
        Err(said) => said,
    }
}

/// The version that a form was loaded with.
#[derive(Default)]
struct Seen {
    cas: Option<u64>,
    /// Its `created_time`; empty if that is not known.
    created: String,
}

impl Seen {
    fn of(form: &Pairs) -> Self {
        Self {
            cas: form.get("cas").parse().ok(),
            created: form.get(read::CREATED).to_owned(),
        }
    }

    /// Fails if the current version is another one. Check-and-set misses that if the secret was deleted and has reached the same number.
    async fn check(&mut self, user: &User, place: &Place<'_>) -> Result<(), String> {
        if self.created.is_empty() {
            return Ok(());
        }
        match read::current(user, place).await {
            // A higher version is left to check-and-set, which recognizes a form that a load balancer sends twice.
            Ok(Some((now, created)))
                if created != self.created && self.cas.is_none_or(|cas| now <= cas) =>
            {
                Err(self.advance(now, created))
            }
            Ok(_) => Ok(()),
            Err(said) => Err(said.why()),
        }
    }

    /// Takes the current version for the next attempt, and returns the message about the conflict.
    fn advance(&mut self, now: u64, created: String) -> String {
        let what = if now == 0 {
            "The secret was deleted while you were editing.".to_owned()
        } else if self.cas.is_some_and(|cas| now <= cas) {
            "The secret was deleted and created again while you were editing. Review it in another tab.".to_owned()
        } else {
            format!("Version {now} was written while you were editing. Review it in another tab.")
        };
        self.cas = Some(now);
        self.created = created;
        format!("{what} Your input is kept below; saving again creates a newer version.")
    }
}

/// The result of a write. If another version was written first, `seen` becomes that version, for the next attempt.
async fn outcome(
    user: &User,
    place: &Place<'_>,
    said: &Said,
    seen: &mut Seen,
) -> Result<(), Refusal> {
    if said.is_ok() {
        return Ok(());
    }
    let why = said.why();
    if !why.contains(OVERTAKEN) {
        return Err(why.into());
    }
    let Ok(Some((now, created))) = read::current(user, place).await else {
        return Err(why.into());
    };
    Err(seen.advance(now, created).into())
}

/// Parses a secret's data. The error does not repeat any of it.
fn object(text: &str) -> Result<Map<String, Value>, String> {
    match serde_json::from_str::<Value>(text) {
        Ok(Value::Object(values)) => Ok(values),
        Ok(_) => Err("The data must be a JSON object.".to_owned()),
        Err(error) => Err(format!(
            "Invalid JSON at line {}, column {}.",
            error.line(),
            error.column()
        )),
    }
}

async fn json(user: &User, place: &Place<'_>, form: &Pairs) -> Outcome {
    let mut seen = Seen::of(form);
    let Err(Refusal { why, details }) = replace(user, place, form, &mut seen).await else {
        return Ok(place.back("saved"));
    };
    let baseline = html! { (read::created_input(&seen.created)) (baseline::carry(form)) (details) };
    edit::json(
        user,
        place,
        form.get("json"),
        seen.cas,
        &baseline,
        Some(&why),
    )
    .await
}

/// Replaces a secret's data, unless someone else has changed it.
async fn replace(
    user: &User,
    place: &Place<'_>,
    form: &Pairs,
    seen: &mut Seen,
) -> Result<(), Refusal> {
    let values = object(form.get("json"))?;
    if !place.store.has_versions {
        let current = match stored(user, place, 0).await {
            Ok(current) => current,
            // A user who cannot read the secret got an empty form.
            Err(said) if said.status == 403 => Map::new(),
            Err(said) => return Err(said.why().into()),
        };
        let edit = Edit {
            name: edit::WHOLE.to_owned(),
            label: "Secret data".to_owned(),
            typed: format!("{:#}", Value::Object(values.clone())),
            current: format!("{:#}", Value::Object(current)),
            is_secret: true,
        };
        Baseline::of(user, form).check(user, &[edit])?;
    }
    seen.check(user, place).await?;
    let said = put(user, place, values, seen.cas).await;
    outcome(user, place, &said, seen).await
}

/// Makes a one-time link.
async fn share(user: &User, place: &Place<'_>, headers: &HeaderMap, form: &Pairs) -> Outcome {
    let ttl = once::ttl(form);
    let version = form.get("version");
    let query = [("version", version)];
    let query: &[_] = if place.store.has_versions && !version.is_empty() {
        &query
    } else {
        &[]
    };
    let said = user.expect(user.get_wrapped(&place.api("data"), query, ttl).await)?;
    let content = html! {
        div.head { div { (page::breadcrumb(&place.above(), place.last())) } }
        (once::link(&said, headers, ttl))
        p.after { a href=(place.address()) { "Back to the secret" } }
    };
    user.page(&place.name(), Area::Secrets, &content)
}

/// Asks before something is done that needs a thought.
pub(super) async fn confirm(user: &User, place: &Place<'_>, what: &str, query: &Pairs) -> Outcome {
    let version = query.get("version");
    let created = match query.given(read::CREATED) {
        Some(created) => created.to_owned(),
        None => {
            let known = read::Known::of(user, place).await;
            known
                .created(version.parse().unwrap_or_default())
                .to_owned()
        }
    };
    let (title, text, button, class): (String, Markup, &str, &str) = match what {
        "share" => (
            "Share with a one-time link".to_owned(),
            html! {
                p { "Creates a link that shows this version’s values once, to the first person who opens it. Creating the link reads the secret with response wrapping." }
                (once::ttl_field())
            },
            "Create link",
            "button main",
        ),
        "destroy" => (
            format!("Destroy version {version}?"),
            html! { p { "The version’s data is permanently removed from all nodes. Earlier snapshots still contain it. Other versions are not affected." } },
            "Destroy version",
            "button danger",
        ),
        _ => (
            "Permanently delete this secret?".to_owned(),
            html! {
                p { "All of its versions and metadata are removed from all nodes. Applications can no longer read it." }
                p { "Earlier snapshots still contain it." }
            },
            "Delete permanently",
            "button danger",
        ),
    };
    let action = if matches!(what, "share" | "destroy") {
        what
    } else {
        "remove"
    };
    let content = html! {
        div.head { div { (page::breadcrumb(&place.above(), place.last())) } }
        div.card.narrow-form {
            h2 { (title) }
            form method="post" action=(place.address()) {
                input type="hidden" name="version" value=(version);
                (read::created_input(&created))
                (text)
                div.actions.after {
                    button class=(class) name="do" value=(action) { (button) }
                    a.button href=(place.address()) { "Cancel" }
                }
            }
        }
    };
    user.page(&place.name(), Area::Secrets, &content)
}
