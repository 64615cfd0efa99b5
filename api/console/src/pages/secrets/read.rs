//! A secret: its names, its values when they are asked for, its versions.

use maud::{Markup, html};
use serde_json::{Map, Value};
use tokio::join;

use super::place::Place;
use crate::{
    client::api::{Said, at},
    layout::{
        page::{self, Area, Mood},
        text::{self, with_query},
    },
    pages::once::uncovered,
    request::{
        frame,
        outcome::{Outcome, Stop},
        pairs::Pairs,
        user::{Rights, User},
    },
};

/// Stands for all values.
pub(super) const ALL: &str = "*";

/// A version in the list.
pub(super) struct Version {
    pub(super) number: u64,
    pub(super) written: String,
    /// Deleted, which can be undone.
    pub(super) deleted: bool,
    /// Gone for ever.
    pub(super) destroyed: bool,
}

/// What is known of a secret without its values.
pub(super) struct Known {
    pub(super) metadata: Option<Said>,
    pub(super) versions: Vec<Version>,
    /// The newest; 0 if nobody says.
    pub(super) current: u64,
}

impl Known {
    pub(super) async fn of(user: &User, place: &Place<'_>) -> Self {
        if !place.store.has_versions {
            return Self {
                metadata: None,
                versions: Vec::new(),
                current: 0,
            };
        }
        let metadata = user.get(&place.api("metadata")).await.ok();
        let versions = metadata
            .as_ref()
            .and_then(|said| said.field("versions").as_object());
        let versions = versions
            .into_iter()
            .flatten()
            .filter_map(|(number, version)| {
                let deleted = at(version, "deletion_time").as_str().unwrap_or_default();
                Some(Version {
                    number: number.parse().ok()?,
                    written: at(version, "created_time")
                        .as_str()
                        .unwrap_or_default()
                        .to_owned(),
                    deleted: text::millis(deleted).is_some_and(|time| time <= user.api.now_ms()),
                    destroyed: at(version, "destroyed") == true,
                })
            });
        let mut versions: Vec<_> = versions.collect();
        versions.sort_by_key(|version| std::cmp::Reverse(version.number));
        let current = metadata
            .as_ref()
            .and_then(|said| said.field("current_version").as_u64());
        Self {
            versions,
            current: current.unwrap_or_default(),
            metadata,
        }
    }

    pub(super) fn version(&self, number: u64) -> Option<&Version> {
        self.versions
            .iter()
            .find(|version| version.number == number)
    }

    /// A version's `created_time`; empty if it is not known.
    pub(super) fn created(&self, number: u64) -> &str {
        self.version(number)
            .map_or("", |version| version.written.as_str())
    }
}

/// The field in which a form or a link has the `created_time` of its version. Numbers start again when a secret's metadata is deleted.
pub(super) const CREATED: &str = "created";

/// The hidden input for [`CREATED`], if the time is known.
pub(super) fn created_input(created: &str) -> Markup {
    html! { @if !created.is_empty() { input type="hidden" name=(CREATED) value=(created); } }
}

/// A version's `created_time` in a response from `metadata/` or, for the version that was read, `data/`. Empty if there is none.
pub(super) fn created_time(said: &Said, version: u64) -> &str {
    let listed = format!("/data/versions/{version}/created_time");
    let time = said.body.pointer(&listed);
    let time = time.or_else(|| said.body.pointer("/data/metadata/created_time"));
    time.and_then(Value::as_str).unwrap_or_default()
}

/// The version that a write has to name, and its `created_time`: by the metadata, or else by the secret itself. `None`: the user may read
/// neither.
pub(super) async fn current(user: &User, place: &Place<'_>) -> Result<Option<(u64, String)>, Said> {
    if !place.store.has_versions {
        return Ok(None);
    }
    for (part, pointer) in [
        ("metadata", "/data/current_version"),
        ("data", "/data/metadata/version"),
    ] {
        let said = user.get(&place.api(part)).await;
        match said.status {
            200 | 404 => {
                let version = said.body.pointer(pointer).and_then(Value::as_u64);
                let version = version.unwrap_or_default();
                return Ok(Some((version, created_time(&said, version).to_owned())));
            }
            403 => {}
            _ => return Err(said),
        }
    }
    Ok(None)
}

/// The values of a version; 0 is the newest.
pub(super) async fn values(
    user: &User,
    place: &Place<'_>,
    version: u64,
) -> Result<Map<String, Value>, Said> {
    let (path, number) = (place.api("data"), version.to_string());
    let query = [("version", number.as_str())];
    let said = user
        .get_with(
            &path,
            if place.store.has_versions {
                &query
            } else {
                &[]
            },
        )
        .await;
    if !said.is_ok() {
        return Err(said);
    }
    let data = if place.store.has_versions {
        said.field("data").as_object()
    } else {
        said.data()
    };
    Ok(data.cloned().unwrap_or_default())
}

/// The names in a version, without its values; `None`: that cannot be had.
pub(super) async fn names(user: &User, place: &Place<'_>, version: u64) -> Option<Vec<String>> {
    if !place.store.has_versions {
        return None;
    }
    let number = version.to_string();
    let query = [("version", number.as_str()), ("depth", "1")];
    let said = user.get_with(&place.api("subkeys"), &query).await.ok()?;
    Some(said.field("subkeys").as_object()?.keys().cloned().collect())
}

/// What the user may do with the secret.
pub(super) struct May {
    pub(super) read: bool,
    pub(super) write: bool,
    pub(super) patch: bool,
    pub(super) delete: bool,
    pub(super) restore: bool,
    pub(super) destroy: bool,
    pub(super) about: bool,
    pub(super) remove: bool,
}

impl May {
    pub(super) async fn of(user: &User, place: &Place<'_>) -> Self {
        let paths = ["data", "metadata", "undelete", "destroy"].map(|part| place.api(part));
        let [data, metadata, undelete, destroy] = &paths;
        let rights: Rights = user.rights_at(&[data, metadata, undelete, destroy]).await;
        let has_versions = place.store.has_versions;
        Self {
            read: rights.may("read", data),
            write: rights.may_write(data),
            patch: has_versions && rights.may("patch", data),
            delete: rights.may("delete", data),
            restore: has_versions && rights.may_write(undelete),
            destroy: has_versions && rights.may_write(destroy),
            about: has_versions && rights.may_write(metadata),
            remove: if has_versions {
                rights.may("delete", metadata)
            } else {
                rights.may("delete", data)
            },
        }
    }
}

pub(super) async fn secret(user: &User, place: &Place<'_>, query: &Pairs) -> Outcome {
    let asked: u64 = query.get("version").parse().unwrap_or_default();
    let (known, names, may) = join!(
        Known::of(user, place),
        names(user, place, asked),
        May::of(user, place)
    );
    let shown: Vec<&str> = query.all("show").collect();
    let values = if shown.is_empty() {
        None
    } else {
        Some(
            values(user, place, asked)
                .await
                .map_err(|said| user.refused(&said))?,
        )
    };
    let names = match (names, &values) {
        (Some(names), _) => Some(names),
        (None, Some(values)) => Some(values.keys().cloned().collect()),
        (None, None) => None,
    };
    let number = if asked == 0 { known.current } else { asked };
    let version = known.version(number);
    let is_gone = version.is_some_and(|version| version.deleted || version.destroyed);
    if names.is_none() && !may.read && !may.write && !may.patch && known.metadata.is_none() {
        return Err(user.refused(&Said {
            status: 403,
            ..Said::default()
        }));
    }
    let content = html! {
        div.head {
            div {
                (page::breadcrumb(&place.above(), place.last()))
                @if let Some(version) = version {
                    p.soft {
                        "Version " (number) @if number == known.current { " (current)" }
                        ". Created " (text::time(&version.written)) "."
                    }
                }
            }
        }
        (notice(query))
        div.split {
            div {
                section {
                    h2 { "Values" }
                    @match (&names, is_gone) {
                        (_, true) => (gone(place, version, &may)),
                        (None, false) => (unread(place, &may, asked)),
                        (Some(names), false) => (plates(user, place, names, values.as_ref(), &shown, asked, may.read)),
                    }
                    (actions(place, &may, number, &known, is_gone))
                }
            }
            div {
                @if !known.versions.is_empty() { (versions(place, &known, number, &may)) }
                (about(user, place, &known, &may))
            }
        }
    };
    user.page(&place.name(), Area::Secrets, &content)
}

/// What was just done, as the address says it.
fn notice(query: &Pairs) -> Markup {
    let text = match query.get("done") {
        "saved" => "Saved.",
        "deleted" => "The version was deleted. It can be undeleted.",
        "restored" => "The version was undeleted.",
        "destroyed" => "The version was permanently destroyed.",
        "about" => "Metadata saved.",
        _ => return html! {},
    };
    page::alert(Mood::Sound, &html! { (text) })
}

fn plates(
    user: &User,
    place: &Place<'_>,
    names: &[String],
    values: Option<&Map<String, Value>>,
    shown: &[&str],
    version: u64,
    may_read: bool,
) -> Markup {
    let is_shown = |name: &str| shown.contains(&ALL) || shown.contains(&name);
    let layers = if user.has_hsm && place.store.wrapped {
        "cover two-layers"
    } else {
        "cover"
    };
    let number = version.to_string();
    // Reveals one more value; those already shown stay.
    let link = |name: &str| {
        let mut query: Vec<(&str, &str)> = shown.iter().map(|name| ("show", *name)).collect();
        query.push(("show", name));
        if version > 0 {
            query.push(("version", &number));
        }
        with_query(&place.address(), &query)
    };
    html! {
        @if names.is_empty() { p { "This version has no keys." } }
        @else { p.soft { "Showing or copying a masked value reads the secret. If an audit device is enabled, it records the read." } }
        dl.values {
            @for (index, name) in names.iter().enumerate() {
                dt.path id={ "f" (index) } { (name) }
                dd data-name=(name) {
                    @match values.filter(|_| is_shown(name)).and_then(|values| values.get(name)) {
                        Some(value) => (uncovered(name, value)),
                        None => div class=(layers) {
                            @if may_read { a.ask href={ (link(name)) "#f" (index) } { "Show" span.unseen { " " (name) } } }
                            @else { span.ask { "Masked" } }
                        },
                    }
                }
            }
        }
        @if may_read && names.len() > 1 && !names.iter().all(|name| is_shown(name)) {
            p.after { a href=(link(ALL)) { "Show all" } }
        }
    }
}

/// Its names cannot be had without its values.
fn unread(place: &Place<'_>, may: &May, version: u64) -> Markup {
    html! {
        @if may.read {
            p { "Listing this secret’s keys requires reading it. If an audit device is enabled, it records the read." }
            p.after { a.button href=(with_query(&place.address(), &[("show", ""), ("version", &version.to_string())])) { "Read secret" } }
        } @else { p { "Your policies do not allow reading this secret’s values." } }
    }
}

fn gone(place: &Place<'_>, version: Option<&Version>, may: &May) -> Markup {
    let Some(version) = version else {
        return html! {};
    };
    html! {
        @if version.destroyed { p { "This version was permanently destroyed." } }
        @else {
            p { "This version is deleted. Its data is still stored and can be undeleted." }
            @if may.restore { div.after { (button(place, "undelete", version.number, &version.written, "Undelete", "button main")) } }
        }
    }
}

/// A button that does one thing to one version.
fn button(
    place: &Place<'_>,
    what: &str,
    version: u64,
    created: &str,
    label: &str,
    class: &str,
) -> Markup {
    html! {
        form method="post" action=(place.address()) {
            input type="hidden" name="version" value=(version);
            (created_input(created))
            button class=(class) name="do" value=(what) { (label) span.unseen { " version " (version) } }
        }
    }
}

fn actions(place: &Place<'_>, may: &May, number: u64, known: &Known, is_gone: bool) -> Markup {
    let created = known.created(number);
    let ask = |what: &str| {
        with_query(
            &place.address(),
            &[
                ("ask", what),
                ("version", &number.to_string()),
                (CREATED, created),
            ],
        )
    };
    let edits = if may.read || may.patch {
        "fields"
    } else {
        "json"
    };
    let is_newest = number == known.current;
    html! {
        div.actions {
            @if (may.write || may.patch) && is_newest { a.button.main href=(with_query(&place.address(), &[("edit", edits)])) { "Edit" } }
            @if may.write && may.read && !is_newest && !is_gone { a.button href=(with_query(&place.address(), &[("edit", "json"), ("version", &number.to_string())])) { "Roll back to this version" } }
            @if may.read && !is_gone { a.button href=(ask("share")) { "Share with one-time link" } }
            @if may.delete && place.store.has_versions && is_newest && !is_gone { (button(place, "delete", number, created, "Delete", "button")) }
            @if may.remove { a.button.danger href=(ask("remove")) { @if place.store.has_versions { "Destroy all versions" } @else { "Delete" } } }
        }
    }
}

fn versions(place: &Place<'_>, known: &Known, shown: u64, may: &May) -> Markup {
    let link = |query: &[(&str, &str)]| with_query(&place.address(), query);
    html! {
        section {
            h2 { "Versions" }
            table {
                caption.unseen { "Versions of this secret" }
                thead { tr { th scope="col" { "No." } th scope="col" { "Created" } th scope="col" { span.unseen { "Action" } } } }
                tbody {
                    @for version in &known.versions {
                        @let number = version.number.to_string();
                        tr {
                            td { @if version.number == shown { b { (number) } } @else { a href=(link(&[("version", &number)])) { (number) } } }
                            td {
                                (text::time(&version.written))
                                @if version.destroyed { " " span.soft { "destroyed" } } @else if version.deleted { " " span.soft { "deleted" } }
                            }
                            td.num {
                                @if version.destroyed {}
                                @else if version.number == shown { "shown" }
                                @else if version.deleted { @if may.restore { (button(place, "undelete", version.number, &version.written, "Undelete", "button slim")) } }
                                @else if may.read { a href=(link(&[("compare", &number), ("version", &shown.to_string())])) { "Compare" span.unseen { " version " (number) } } }
                            }
                        }
                    }
                }
            }
            @if may.destroy { p.after { a href=(link(&[("ask", "destroy"), ("version", &shown.to_string()), (CREATED, known.created(shown))])) { "Destroy version " (shown) } } }
        }
    }
}

fn about(user: &User, place: &Place<'_>, known: &Known, may: &May) -> Markup {
    let notes = known
        .metadata
        .as_ref()
        .and_then(|said| said.field("custom_metadata").as_object());
    html! {
        section {
            h2 { "Metadata" }
            dl.facts {
                dt { "Protection" } dd { (frame::protection(user, place.store)) }
                @for (name, value) in notes.into_iter().flatten() {
                    dt { (name) } dd { (text::value(value)) }
                }
            }
            @if may.about { p.after { a href=(with_query(&place.address(), &[("edit", "about")])) { "Edit metadata" } } }
        }
    }
}

/// The values, or the page that says why not.
pub(super) async fn values_or_stop(
    user: &User,
    place: &Place<'_>,
    version: u64,
) -> Result<Map<String, Value>, Stop> {
    values(user, place, version)
        .await
        .map_err(|said| user.refused(&said))
}
