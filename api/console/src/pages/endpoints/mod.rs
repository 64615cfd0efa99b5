//! The API explorer: a page for every endpoint, generated from each engine's OpenAPI document. `/ui/at/transit/keys/app` is the API's
//! `transit/keys/app`.
//!
//! Invariant: a link reads only names and settings. What makes or gives out a secret takes a form, though the API calls it a read.

pub(crate) mod form;
mod input;
mod purpose;
mod response;
mod spec;
mod stored;

use axum::{extract::Path as At, response::Redirect};
use maud::{Markup, html};
use serde_json::Value;

pub(crate) use self::response::answer;
use self::{
    purpose::Purpose,
    spec::{Path, Spec},
};
use super::access_tabs;
use crate::{
    client::api::{Method, Said, at},
    layout::{
        page::{self, Area, Mood},
        text::{self, encoded, with_query},
    },
    request::{
        form::Form,
        outcome::{Outcome, Stop},
        pairs::{Pairs, Query},
        user::{Mount, User, holds_secrets},
    },
};

/// Most names that a listing shows.
const SHOWN: usize = 1_000;
/// Most columns of a listing besides the name, and those that come first.
const MAX_COLUMNS: usize = 4;
const FIRST_COLUMNS: [&str; 6] = [
    "name",
    "issuer_name",
    "key_name",
    "common_name",
    "not_after",
    "is_default",
];
const TITLE: &str = "API explorer";

/// What an address is about.
pub(crate) struct Place {
    /// With a slash at its end; an auth method's with `auth/`.
    mount: String,
    kind: String,
    /// Below the mount.
    inner: String,
}

impl Place {
    fn find(user: &User, path: &str) -> Result<Self, Stop> {
        // These have pages of their own, which cover values and stream files.
        let is_kv =
            |store: &&Mount| holds_secrets(store) && format!("{path}/").starts_with(&store.path);
        if let Some(store) = user.stores.iter().find(is_kv)
            && !(store.has_versions && path.strip_prefix(&store.path) == Some("config"))
        {
            return Err(Stop::with(Redirect::to(&format!(
                "/ui/secrets/{}",
                encoded(&store.path)
            ))));
        }
        if path == "sys/storage/raft/snapshot" {
            return Err(Stop::with(Redirect::to("/ui/cluster/snapshots")));
        }
        let stores = user
            .stores
            .iter()
            .map(|mount| (mount.path.clone(), &mount.kind));
        let methods = user
            .methods
            .iter()
            .map(|mount| (format!("auth/{}", mount.path), &mount.kind));
        // The system is there for everybody, even for who sees no mount.
        let system = ("sys/".to_owned(), "system".to_owned());
        let mut known = stores
            .chain(methods)
            .map(|(path, kind)| (path, kind.clone()))
            .chain([system]);
        let slashed = format!("{path}/");
        let found = known.find(|(mount, _)| path.starts_with(mount) || slashed == *mount);
        let Some((mount, kind)) = found else {
            let text =
                "Nothing is mounted at this path, or your policies do not grant access to it.";
            return Err(Stop::with((
                http::StatusCode::NOT_FOUND,
                page::plain("Not found", text),
            )));
        };
        let inner = path
            .strip_prefix(mount.as_str())
            .unwrap_or_default()
            .to_owned();
        Ok(Self { mount, kind, inner })
    }

    fn path(&self) -> String {
        format!("{}{}", self.mount, self.inner)
    }

    fn address(&self) -> String {
        address(&self.path())
    }

    fn area(&self) -> Area {
        match self.mount.as_str() {
            "identity/" => Area::Access,
            "sys/"
                if ["policies", "auth", "locked", "namespaces"]
                    .iter()
                    .any(|part| self.inner.starts_with(part)) =>
            {
                Area::Access
            }
            "sys/" if self.inner.starts_with("mounts") => Area::Secrets,
            "sys/" => Area::Cluster,
            mount if mount.starts_with("auth/") => Area::Access,
            _ => Area::Secrets,
        }
    }

    /// A page of the API explorer.
    fn page(&self, user: &User, content: &Markup) -> Outcome {
        let content =
            html! { p.small.soft.section-name { a href="/ui/at/" { (TITLE) } } (content) };
        user.page(&format!("{} – {TITLE}", self.last()), self.area(), &content)
    }

    /// The mount and the folders above, with their addresses.
    fn above(&self) -> Vec<(String, String)> {
        if self.inner.is_empty() {
            return Vec::new();
        }
        let mut above = vec![(
            self.mount.trim_end_matches('/').to_owned(),
            address(&self.mount),
        )];
        let mut words: Vec<&str> = self.inner.trim_end_matches('/').split('/').collect();
        words.pop();
        let mut inner = self.mount.clone();
        for word in words {
            inner = format!("{inner}{word}/");
            above.push((word.to_owned(), address(&inner)));
        }
        above
    }

    fn last(&self) -> &str {
        match self.inner.trim_end_matches('/').rsplit('/').next() {
            None | Some("") => self.mount.trim_end_matches('/'),
            Some(last) => last,
        }
    }
}

/// The page of a path of the API.
pub(crate) fn address(path: &str) -> String {
    format!("/ui/at/{}", encoded(path))
}

/// Links for who may change or disable a mount; an auth method's begins with `auth/`.
pub(crate) fn administration(user: &User, mount: &str) -> Markup {
    let (folder, name) = match mount.strip_prefix("auth/") {
        Some(name) => ("sys/auth/", name),
        None => ("sys/mounts/", mount),
    };
    let there = address(&format!("{folder}{}", name.trim_end_matches('/')));
    html! {
        @if user.rights.may_write(folder) && !matches!(mount, "sys/" | "identity/" | "auth/token/") {
            div.actions.after {
                a.button href={ (there) "/tune?do=post" } { "Settings" }
                @if user.rights.may("delete", folder) { a.button.danger href={ (there) "?do=delete" } { "Disable" } }
            }
        }
    }
}

/// `/ui/at/`: the mounts that can be explored.
pub(crate) async fn index(user: User) -> Outcome {
    let engines = user.stores.iter().filter(|mount| !holds_secrets(mount));
    let engines = engines.map(|mount| (mount.path.clone(), mount));
    let methods = user.methods.iter();
    let methods = methods.map(|mount| (format!("auth/{}", mount.path), mount));
    let content = html! {
        div.head { div { h1 { (TITLE) } p.soft { "A form for every endpoint of each secrets engine and auth method. Requests use your token." } } }
        table {
            caption.unseen { "Mounts" }
            thead { tr { th scope="col" { "Path" } th scope="col" { "Type" } th.wide scope="col" { "Description" } } }
            tbody { @for (path, mount) in engines.chain(methods) {
                tr { td.path { a href=(address(&path)) { (path) } } td { (mount.kind) } td.wide { (mount.description) } }
            } }
        }
    };
    user.page(TITLE, Area::Secrets, &content)
}

/// What is there, and what can be done with it.
pub(crate) async fn show(user: User, At(path): At<String>, Query(query): Query) -> Outcome {
    let place = Place::find(&user, &path)?;
    let spec = Spec::of(&user, &place.kind, &place.mount).await?;
    if let Some(method) = form::method(query.get("do")) {
        return form::show(&user, &place, &spec, method, &query, None).await;
    }
    if place.inner.is_empty() {
        return overview(&user, &place, &spec).await;
    }
    let Some(path) = spec.find(&place.inner) else {
        // A folder that nothing lists: what is below it.
        return overview(&user, &place, &spec).await;
    };
    if path.lists() {
        return listing(&user, &place, &spec, path).await;
    }
    one(&user, &place, &spec, path).await
}

/// A form of one of these pages.
pub(crate) async fn change(user: User, At(path): At<String>, Form(given): Form) -> Outcome {
    let place = Place::find(&user, &path)?;
    let spec = Spec::of(&user, &place.kind, &place.mount).await?;
    form::send(&user, &place, &spec, &given).await
}

/// Those of `paths` that the user may use, and those where that depends on a name yet to be given. `whole`: where one is.
async fn allowed<'s>(
    user: &User,
    mut paths: Vec<&'s Path>,
    whole: impl Fn(&Path) -> String,
) -> Vec<&'s Path> {
    if paths.is_empty() {
        return paths;
    }
    let asked: Vec<_> = paths.iter().map(|path| whole(path)).collect();
    let asked: Vec<_> = asked.iter().map(String::as_str).collect();
    let rights = user.rights_at(&asked).await;
    paths.retain(|path| {
        let path = whole(path);
        path.contains('{') || rights.any(&[&path]) || rights.may("delete", &path)
    });
    paths
}

/// All that an engine can do for this user.
async fn overview(user: &User, place: &Place, spec: &Spec) -> Outcome {
    let inside = spec
        .paths
        .iter()
        .filter(|path| path.pattern.starts_with(&place.inner))
        .collect();
    let inside = allowed(user, inside, |path| {
        format!("{}{}", place.mount, path.pattern)
    })
    .await;
    let paths = || {
        inside
            .iter()
            .copied()
            // A protocol for programs.
            .filter(|path| !path.pattern.starts_with("acme/") || path.pattern.ends_with("eab"))
    };
    let is_plain = |path: &&Path| path.parameters().next().is_none();
    let lists: Vec<_> = paths()
        .filter(is_plain)
        .filter(|path| path.lists() && !path.pattern.is_empty())
        .collect();
    let settings: Vec<_> = paths()
        .filter(is_plain)
        .filter(|path| path.operation(Method::Get).is_some())
        .collect();
    // What needs a name is reached through the list of names, if there is one.
    let is_listed = |path: &Path| {
        lists
            .iter()
            .any(|list| path.pattern.starts_with(&list.pattern))
    };
    let acts = paths().filter(|path| !path.lists() && !is_listed(path));
    let acts = acts.filter(|path| !is_plain(path) || path.operation(Method::Get).is_none());
    let acts = acts.filter_map(|path| {
        Some((
            path,
            path.operation(Method::Post)
                .or(path.operation(Method::Get))?,
        ))
    });
    let acts: Vec<_> = acts.collect();
    let links = |title: &str, paths: &[&Path], method: Method| {
        html! {
            @if !paths.is_empty() {
                section {
                    h2 { (title) }
                    table {
                        caption.unseen { (title) }
                        thead { tr { th scope="col" { "Path" } th scope="col" { "Description" } } }
                        tbody {
                            @for path in paths {
                                tr {
                                    td.path { a href=(address(&format!("{}{}", place.mount, path.pattern))) { (path.pattern) } }
                                    td { (page::words(path.operation(method).map_or("", |operation| &operation.about))) }
                                }
                            }
                        }
                    }
                }
            }
        }
    };
    let content = html! {
        div.head { div { (page::breadcrumb(&place.above(), place.last())) p.soft { (page::words(&spec.about)) } } (administration(user, &place.mount)) }
        (done(user))
        (links("Lists", &lists, Method::List))
        (links("Configuration and status", &settings, Method::Get))
        @if !acts.is_empty() { section {
            h2 { "Operations" }
            table {
                caption.unseen { "Operations" }
                thead { tr { th scope="col" { "Path" } th scope="col" { "Description" } } }
                tbody {
                    @for (path, operation) in acts {
                        tr {
                            td.path { a href=(form::address(&place.mount, &path.pattern, "post")) { (path.pattern) } }
                            td { (page::words(&operation.about)) }
                        }
                    }
                }
            }
        } }
    };
    place.page(user, &content)
}

/// Confirms the form that led to this page.
fn done(user: &User) -> Markup {
    let is_done = Pairs::of_query(&user.uri).has("done");
    html! { @if is_done { (page::alert(Mood::Sound, &html! { "The request succeeded." })) } }
}

/// The fields of a listing's `key_info` that fit into a table.
fn columns(info: &Value) -> Vec<&str> {
    let entries = info.as_object().into_iter().flatten().take(SHOWN);
    let fields = entries.filter_map(|(_, entry)| entry.as_object()).flatten();
    let fields = fields
        .filter(|(_, value)| !value.is_object() && !value.is_array() && !response::is_empty(value));
    let mut names: Vec<&str> = fields.map(|(name, _)| name.as_str()).collect();
    let rank = |name: &str| FIRST_COLUMNS.iter().position(|first| *first == name);
    names.sort_by_key(|name| (rank(name).unwrap_or(FIRST_COLUMNS.len()), *name));
    names.dedup();
    names.truncate(MAX_COLUMNS);
    names
}

/// Names, each with its page.
async fn listing(user: &User, place: &Place, spec: &Spec, path: &Path) -> Outcome {
    let said = user.list(&place.path()).await;
    let said = match said.status {
        404 => Said::default(),
        _ => user.expect(said)?,
    };
    let (names, info) = (said.keys(), said.field("key_info"));
    let columns = columns(info);
    // Something of this kind is made at the same path, with its name behind.
    let makes = spec.paths.iter().find(|other| {
        let rest = other.pattern.strip_prefix(&path.pattern);
        let is_name = rest.is_some_and(|rest| {
            rest.starts_with('{') && rest.ends_with('}') && !rest.contains('/')
        });
        // Identity generates IDs: `entity/id/` lists what `entity` creates.
        let collection = path.pattern.trim_end_matches('/').trim_end_matches("/id");
        (is_name && other.creates())
            || (other.pattern == collection && purpose::is_collection(place, other))
    });
    let may_make = user
        .rights_at(&[&place.path()])
        .await
        .may_write(&place.path());
    let makes = makes.filter(|_| may_make);
    // PKI lists `issuers/`, and has each at `issuer/`.
    let singular = place.inner.split_once("s/").map(|(singular, _)| singular);
    let singular = singular.filter(|&singular| {
        place.kind != "system"
            && spec
                .paths
                .iter()
                .any(|path| path.folder() == Some(singular))
    });
    let folder = singular.map_or_else(
        || place.path(),
        |singular| format!("{}{singular}/", place.mount),
    );
    let is_namespaces = place.path() == "sys/namespaces/";
    let link = |name: &str| {
        address(&format!(
            "{folder}{}",
            if is_namespaces {
                name.trim_end_matches('/')
            } else {
                name
            }
        ))
    };
    let content = html! {
        @if is_namespaces { (access_tabs::tabs(user, "Namespaces")) }
        div.head {
            div {
                (page::breadcrumb(&place.above(), place.last()))
                p.soft { (page::words(path.operation(Method::List).map_or("", |operation| &operation.about))) }
            }
            @if let Some(makes) = makes {
                a.button.main href=(form::address(&place.mount, &makes.pattern, "post")) { "New" }
            }
        }
        (done(user))
        @if names.is_empty() { p { "No entries." } }
        @else {
            table {
                caption.unseen { "Entries" }
                thead { tr {
                    th scope="col" { @if columns.is_empty() { "Name" } @else { "Key" } }
                    @for (index, column) in columns.iter().enumerate() { th.wide[index > 0] scope="col" { (input::label(column)) } }
                } }
                tbody { @for name in names.iter().take(SHOWN) { tr {
                    td.path { a href=(link(name)) { (name) } }
                    @for (index, column) in columns.iter().enumerate() {
                        @let value = at(at(info, name), column);
                        td.wide[index > 0] { @if !response::is_empty(value) { (response::field("", column, value)) } }
                    }
                } } }
            }
            p.soft.small.after { (text::count(names.len(), "entry", "entries")) @if names.len() > SHOWN { ", of which the first " (SHOWN) " are shown" } }
        }
    };
    place.page(user, &content)
}

/// One thing: what is known of it, and what can be done with it.
async fn one(user: &User, place: &Place, spec: &Spec, path: &Path) -> Outcome {
    let read = path.operation(Method::Get);
    let said = match read.filter(|_| path.is_harmless()) {
        Some(_) => Some(user.get(&place.path()).await),
        None => None,
    };
    // Settings that were never made can be made here.
    if let Some(said) = said
        .as_ref()
        .filter(|said| !said.is_ok() && said.status != 404)
    {
        return Err(user.refused(said));
    }
    let exists = said.as_ref().is_some_and(Said::is_ok);
    let is_supported = |(folder, _): &(&str, _)| {
        let flag = match *folder {
            "encrypt" => "supports_encryption",
            "decrypt" => "supports_decryption",
            "sign" => "supports_signing",
            _ => return true,
        };
        said.as_ref().is_none_or(|said| said.field(flag) != false)
    };
    let uses = spec
        .uses(path)
        .filter(is_supported)
        .map(|(folder, operation)| {
            (
                format!("{}{folder}/{}", place.mount, place.last()),
                operation,
            )
        });
    let mut uses: Vec<_> = uses.collect();
    let here = place.path();
    let editor = spec.editor(path).filter(|_| exists);
    let editor = format!("{here}{}", editor.unwrap_or_default());
    let paths: Vec<_> = uses
        .iter()
        .map(|(path, _)| path.as_str())
        .chain([here.as_str(), editor.as_str()])
        .collect();
    let rights = user.rights_at(&paths).await;
    uses.retain(|(path, _)| rights.any(&[path]));
    let may_write = path
        .operation(Method::Post)
        .filter(|_| rights.may_write(&editor) && !(exists && purpose::is_immutable(place)));
    let is_new = said.is_some() && !exists;
    let purpose = Purpose::of(place, path, Method::Post, false, is_new);
    let write = if purpose == Purpose::Edit {
        "Edit"
    } else {
        purpose.button(path)
    };
    let may_delete = path
        .operation(Method::Delete)
        .filter(|_| rights.may("delete", &place.path()));
    let words = place.inner.split('/').count();
    let below: Vec<_> = spec
        .below(path)
        .filter(|below| below.pattern.trim_end_matches('/').split('/').count() <= words + 2)
        .collect();
    let whole = |below: &Path| below.pattern.replacen(&path.pattern, &here, 1);
    let below = allowed(user, below, whole).await;
    let content = html! {
        div.head {
            div {
                (page::breadcrumb(&place.above(), place.last()))
                p.soft { (page::words(read.map_or("", |operation| &operation.about))) }
            }
        }
        (done(user))
        div.actions.after {
            @if read.is_some() && said.is_none() {
                form method="post" action=(place.address()) { button.button.main[may_write.is_none()] name="do" value="get" { (Purpose::Read.button(path)) } }
            }
            @if may_write.is_some() { a.button.main href=(with_query(&address(&editor), &[("do", "post")])) { (write) } }
            @if may_delete.is_some() { a.button.danger href=(with_query(&place.address(), &[("do", "delete")])) { (Purpose::Delete.button(path)) } }
        }
        @if !uses.is_empty() {
            section {
                h2 { "Operations" }
                dl.facts { @for (there, operation) in &uses {
                    dt.path { a href={ (address(there)) @if operation.method == Method::Post { "?do=post" } } { (there.strip_prefix(&place.mount).unwrap_or(there)) } }
                    dd { (page::words(&operation.about)) }
                } }
            }
        }
        @if let Some(said) = &said { section { h2 { "Current values" } @if said.is_ok() { (answer(user, said)) } @else { p { "Nothing is stored at this path." } } } }
        @if !below.is_empty() {
            section {
                h2 { "Related endpoints" }
                table {
                    caption.unseen { "Related endpoints" }
                    thead { tr { th scope="col" { "Path" } th scope="col" { "Description" } } }
                    tbody { @for below in below { (more(place, path, below)) } }
                }
            }
        }
    };
    place.page(user, &content)
}

/// A row for something below the thing that is shown.
fn more(place: &Place, path: &Path, below: &Path) -> Markup {
    let rest = below.pattern.get(path.pattern.len()..).unwrap_or_default();
    let there = format!("{}{rest}", place.path());
    let shows = below
        .operation(Method::Get)
        .or(below.operation(Method::List));
    let does = below.operations.first();
    let address = match (rest.contains('{'), shows) {
        (false, Some(_)) => address(&there),
        (false, None) => with_query(&address(&there), &[("do", "post")]),
        (true, _) => with_query(&place.address(), &[("do", "post"), ("below", rest)]),
    };
    html! {
        tr {
            td.path { a href=(address) { (rest.trim_start_matches('/')) } }
            td { (page::words(shows.or(does).map_or("", |operation| &operation.about))) }
        }
    }
}
