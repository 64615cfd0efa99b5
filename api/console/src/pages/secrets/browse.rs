//! A folder: names, what is known of each, and finding by name.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::Value;
use strongroom_kit::case::Case as _;

use super::place::Place;
use crate::{
    client::api::{Said, at},
    layout::{
        page::{self, Area},
        text,
    },
    pages::endpoints,
    request::{
        frame,
        outcome::{Outcome, Stop},
        pairs::Pairs,
        user::{Rights, User},
    },
};

/// Folders that one search looks into, names that it shows, and how long it takes.
const MOST_FOLDERS: usize = 300;
const MOST_FOUND: usize = 200;
const LONGEST: Duration = Duration::from_secs(3);
/// Names of one folder that are shown.
const MOST_SHOWN: usize = 1_000;

pub(super) async fn folder(user: &User, place: &Place<'_>, query: &Pairs) -> Outcome {
    if let Some(name) = query.given("open") {
        let there = place.inside(name.trim_start_matches('/'));
        return Ok(Redirect::to(&there.address()).into_response());
    }
    let detailed = place.api("detailed-metadata");
    let (names, values) = (place.api("metadata"), place.api("data"));
    let rights = user.rights_at(&[&detailed, &names, &values]).await;
    let wanted = query.given("find");
    let list = match wanted {
        Some(wanted) => found(&find(user, place, wanted).await, wanted),
        None => {
            let shows_more = place.store.has_versions && rights.may("list", &detailed);
            let said = user.list(if shows_more { &detailed } else { &names }).await;
            // A folder with very many names is shown without what is known of them.
            let said = if shows_more && said.status == 400 {
                user.list(&names).await
            } else {
                said
            };
            listing(user, place, said)?
        }
    };
    let may_make = rights.may("create", &values);
    let content = html! {
        div.head {
            (page::breadcrumb(&place.above(), place.last()))
            @if may_make { a.button.main href={ (place.address()) "?new" } { "New secret" } }
        }
        div.split {
            div {
                form.inline role="search" action=(place.address()) {
                    div {
                        label for="find" { "Search names in this folder and its subfolders" }
                        input.path #find name="find" type="search" value=(wanted.unwrap_or_default()) autocapitalize="none" spellcheck="false";
                    }
                    button.button { "Search" }
                }
                section { (list) }
            }
            (aside(user, place, &rights, &names, &values))
        }
    };
    user.page(&place.name(), Area::Secrets, &content)
}

fn aside(user: &User, place: &Place<'_>, rights: &Rights, names: &str, values: &str) -> Markup {
    let yes = |may: bool| if may { "Yes" } else { "No" };
    html! {
        div {
            section {
                h2 { "Your capabilities" }
                dl.facts {
                    dt { "List" } dd { (yes(rights.may("list", names))) }
                    dt { "Read" } dd { (yes(rights.may("read", values))) }
                    dt { "Create" } dd { (yes(rights.may("create", values))) }
                    dt { "Update" } dd { (yes(rights.may("update", values))) }
                    dt { "Delete" } dd { (yes(rights.may("delete", values))) }
                }
                p.hint.after { "Your capabilities on individual secrets may differ." }
            }
            section {
                h2 { "Secrets engine" }
                dl.facts {
                    dt { "Protection" } dd { (frame::protection(user, place.store)) }
                    dt { "Versioned" } dd { @if place.store.has_versions { "Yes" } @else { "No" } }
                    @if !place.store.description.is_empty() { dt { "Description" } dd { (place.store.description) } }
                }
                @if place.inner.is_empty() && place.store.kind != "cubbyhole" { (endpoints::administration(user, &place.store.path)) }
            }
        }
    }
}

/// The names in the folder, or why there are none.
fn listing(user: &User, place: &Place<'_>, said: Said) -> Result<Markup, Stop> {
    match said.status {
        403 => return Ok(by_name(place)),
        404 => return Ok(html! { p { "No secrets in this folder." } }),
        _ => {}
    }
    let said = user.expect(said)?;
    let known = said.field("key_info");
    let (folders, secrets): (Vec<_>, Vec<_>) = said
        .keys()
        .into_iter()
        .partition(|name| name.ends_with('/'));
    let counted = format!(
        "{} and {}",
        text::count(folders.len(), "folder", "folders"),
        text::count(secrets.len(), "secret", "secrets")
    );
    let is_detailed = known.is_object();
    Ok(html! {
        table {
            caption.unseen { "Folders and secrets in " (place.name()) }
            thead { tr {
                th scope="col" { "Name" }
                @if is_detailed { th.wide scope="col" { "Owner" } th.num scope="col" { "Version" } th.num scope="col" { "Updated" } }
            } }
            tbody {
                @for name in folders.iter().chain(&secrets).take(MOST_SHOWN) { (row(place, name, is_detailed.then(|| at(known, name)))) }
            }
        }
        p.soft.small.after {
            (counted)
            @if folders.len() + secrets.len() > MOST_SHOWN { ". The first " (MOST_SHOWN) " are shown. Use the search to find the others." }
        }
    })
}

fn row(place: &Place<'_>, name: &str, known: Option<&Value>) -> Markup {
    html! {
        tr {
            td.path { a href=(place.inside(name).address()) { (name) } }
            @if let Some(known) = known {
                @let owner = at(at(known, "custom_metadata"), "owner").as_str().unwrap_or_default();
                td.wide { (owner) }
                td.num { @if let Some(version) = at(known, "current_version").as_u64() { (version) } }
                td.num { @if let Some(time) = at(known, "updated_time").as_str() { (text::time(time)) } }
            }
        }
    }
}

/// For who may read something here, and not list.
fn by_name(place: &Place<'_>) -> Markup {
    html! {
        p { "Your policies do not allow listing this folder. You can open a secret by name." }
        form.inline.after action=(place.address()) {
            div {
                label for="open" { "Secret name, or folder name ending in “/”" }
                input.path #open name="open" required autocapitalize="none" spellcheck="false";
            }
            button.button { "Open" }
        }
    }
}

/// What a search has found, and whether it saw everything.
struct Found {
    /// Names with their addresses.
    names: Vec<(String, String)>,
    is_whole: bool,
}

/// Looks into this folder and those below, nearest first, as far as the user may list them.
async fn find(user: &User, place: &Place<'_>, wanted: &str) -> Found {
    let wanted = wanted.loose_case();
    let until = Instant::now() + LONGEST;
    let mut folders = VecDeque::from([String::new()]);
    let mut found = Found {
        names: Vec::new(),
        is_whole: true,
    };
    let mut seen = 0;
    while let Some(folder) = folders.pop_front() {
        seen += 1;
        if seen > MOST_FOLDERS || found.names.len() >= MOST_FOUND || Instant::now() > until {
            found.is_whole = false;
            break;
        }
        let there = if folder.is_empty() {
            place.inside("")
        } else {
            place.inside(&folder)
        };
        let there = Place {
            is_folder: true,
            ..there
        };
        let said = user.list(&there.api("metadata")).await;
        found.is_whole &= !said.is_trouble();
        for name in said.keys() {
            let name = format!("{folder}{name}");
            if name.loose_case().contains(&wanted) {
                found
                    .names
                    .push((name.clone(), place.inside(&name).address()));
            }
            if name.ends_with('/') {
                folders.push_back(name);
            }
        }
    }
    found.is_whole &= found.names.len() <= MOST_FOUND;
    found.names.truncate(MOST_FOUND);
    found
}

fn found(found: &Found, wanted: &str) -> Markup {
    html! {
        h2 { (text::count(found.names.len(), "result", "results")) " for “" (wanted) "”" }
        @if !found.names.is_empty() {
            table {
                caption.unseen { "Search results" }
                thead { tr { th scope="col" { "Name" } } }
                tbody { @for (name, address) in &found.names { tr { td.path { a href=(address) { (name) } } } } }
            }
        }
        @if !found.is_whole { p.after { "The results may be incomplete because the search stopped early. Search from a subfolder." } }
        @else if found.names.is_empty() { p { "No match in the folders that you can list." } }
    }
}
