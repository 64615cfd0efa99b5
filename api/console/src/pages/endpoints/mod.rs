//! The API explorer: a page for every endpoint, generated from each engine's OpenAPI document.
//! `/ui/at/transit/keys/app` is the API's `transit/keys/app`.
//!
//! Invariant: a GET of a page reads only listings, and the paths that [`PathSpec::is_safe_to_read`]
//! classifies as settings. Any other read needs a submitted form, because it may generate or return
//! a secret. Secrets among the settings are masked.

pub(crate) mod form;
mod input;
mod purpose;
mod response;
mod spec;
mod stored;

use axum::{extract::Path, response::Redirect};
use maud::{Html, html};
use serde_json::Value;
use strongroom_responses::transit::TransitKeyResponse;

pub(crate) use self::response::render_response;
use self::{
    purpose::{FormPurpose, FormSituation},
    spec::{EngineSpec, OperationSpec, PathSpec},
};
use crate::{
    client::api::{ApiMethod, ApiResponse, json_field},
    layout::{
        page::{self, NavigationArea, Severity},
        text::{self, percent_encode_path, with_query},
    },
    request::{
        form::FormBody,
        page_result::{EarlyResponse, PageResult},
        params::{FormParams, QueryParams},
        user::{ConsoleUser, VisibleMount, is_kv_mount},
    },
};

/// The maximum number of names that a listing shows.
const MAX_ROWS: usize = 1_000;
/// The maximum number of columns of a listing besides the name.
const MAX_COLUMNS: usize = 4;
/// The fields of `key_info` that come first in a listing, in this order.
const PREFERRED_COLUMNS: [&str; 6] = [
    "name",
    "issuer_name",
    "key_name",
    "common_name",
    "not_after",
    "is_default",
];
const TITLE: &str = "API explorer";

/// The mount and path that an explorer URL addresses.
pub(crate) struct ExplorerLocation {
    /// Ends with a slash. An auth method's begins with `auth/`.
    mount: String,
    mount_type: String,
    /// The path below the mount.
    relative_path: String,
}

impl ExplorerLocation {
    fn resolve(user: &ConsoleUser, path: &str) -> Result<Self, EarlyResponse> {
        // KV mounts and snapshots have their own pages, which reveal values only on request and
        // stream files.
        let is_kv = |kv_mount: &&VisibleMount| {
            is_kv_mount(kv_mount) && format!("{path}/").starts_with(&kv_mount.path)
        };
        if let Some(kv_mount) = user.secrets_engines.iter().find(is_kv)
            && !(kv_mount.is_versioned && path.strip_prefix(&kv_mount.path) == Some("config"))
        {
            return Err(EarlyResponse::new(Redirect::to(&format!(
                "/ui/secrets/{}",
                percent_encode_path(&kv_mount.path)
            ))));
        }
        if path == "sys/storage/raft/snapshot" {
            return Err(EarlyResponse::new(Redirect::to("/ui/cluster/snapshots")));
        }

        let engines = user
            .secrets_engines
            .iter()
            .map(|mount| (mount.path.clone(), &mount.mount_type));
        let methods = user
            .auth_methods
            .iter()
            .map(|mount| (format!("auth/{}", mount.path), &mount.mount_type));
        // `sys/` is available to every user, even one who can see no mount.
        let system = ("sys/".to_owned(), "system".to_owned());
        let mut mounts = engines
            .chain(methods)
            .map(|(path, mount_type)| (path, mount_type.clone()))
            .chain([system]);

        let with_slash = format!("{path}/");
        let matching_mount =
            mounts.find(|(mount, _)| path.starts_with(mount) || with_slash == *mount);
        let Some((mount, mount_type)) = matching_mount else {
            let text =
                "Nothing is mounted at this path, or your policies do not grant access to it.";
            return Err(EarlyResponse::new((
                http::StatusCode::NOT_FOUND,
                page::message_page("Not found", text),
            )));
        };

        let relative_path = path
            .strip_prefix(mount.as_str())
            .unwrap_or_default()
            .to_owned();
        Ok(Self {
            mount,
            mount_type,
            relative_path,
        })
    }

    fn path(&self) -> String {
        format!("{}{}", self.mount, self.relative_path)
    }

    fn url(&self) -> String {
        explorer_url(&self.path())
    }

    fn area(&self) -> NavigationArea {
        match self.mount.as_str() {
            "identity/" => NavigationArea::Access,
            "sys/"
                if ["policies", "auth", "locked", "namespaces"]
                    .iter()
                    .any(|part| self.relative_path.starts_with(part)) =>
            {
                NavigationArea::Access
            }
            "sys/" if self.relative_path.starts_with("mounts") => NavigationArea::Secrets,
            "sys/" => NavigationArea::Cluster,
            mount if mount.starts_with("auth/") => NavigationArea::Access,
            _ => NavigationArea::Secrets,
        }
    }

    /// A page of the API explorer.
    fn render_page(&self, user: &ConsoleUser, content: &Html) -> PageResult {
        let content =
            html! { p.small.muted.section-name { a href="/ui/at/" { (TITLE) } } (content) };
        user.render_page(
            &format!("{} – {TITLE}", self.last_segment()),
            self.area(),
            &content,
        )
    }

    /// The name and URL of the mount and of each folder above this path.
    fn ancestor_links(&self) -> Vec<(String, String)> {
        if self.relative_path.is_empty() {
            return Vec::new();
        }
        let mut ancestors = vec![(
            self.mount.trim_end_matches('/').to_owned(),
            explorer_url(&self.mount),
        )];
        let mut segments: Vec<&str> = self
            .relative_path
            .trim_end_matches('/')
            .split('/')
            .collect();
        segments.pop();
        let mut prefix = self.mount.clone();
        for segment in segments {
            prefix = format!("{prefix}{segment}/");
            ancestors.push((segment.to_owned(), explorer_url(&prefix)));
        }
        ancestors
    }

    fn breadcrumb(&self) -> Html {
        page::breadcrumb(&self.ancestor_links(), self.last_segment())
    }

    fn last_segment(&self) -> &str {
        match self.relative_path.trim_end_matches('/').rsplit('/').next() {
            None | Some("") => self.mount.trim_end_matches('/'),
            Some(last) => last,
        }
    }
}

/// The URL of the explorer page for an API path.
pub(crate) fn explorer_url(path: &str) -> String {
    format!("/ui/at/{}", percent_encode_path(path))
}

/// Links to tune or disable a mount, if the user may. An auth method's `mount` begins with `auth/`.
pub(crate) fn render_mount_actions(user: &ConsoleUser, mount: &str) -> Html {
    let (api_prefix, name) = match mount.strip_prefix("auth/") {
        Some(name) => ("sys/auth/", name),
        None => ("sys/mounts/", mount),
    };
    let url = explorer_url(&format!("{api_prefix}{}", name.trim_end_matches('/')));
    html! {
        @if user.preloaded_capabilities.allows_write(api_prefix)
            && !matches!(mount, "sys/" | "identity/" | "auth/token/")
        {
            div.actions.gap-above {
                a.button href={ (url) "/tune?do=post" } { "Settings" }
                @if user.preloaded_capabilities.allows("delete", api_prefix) {
                    a.button.danger href={ (url) "?do=delete" } { "Disable" }
                }
            }
        }
    }
}

/// `/ui/at/`: the mounts that can be explored.
pub(crate) async fn list_mounts(user: ConsoleUser) -> PageResult {
    let engines = user
        .secrets_engines
        .iter()
        .filter(|mount| !is_kv_mount(mount));
    let engines = engines.map(|mount| (mount.path.clone(), mount));
    let methods = user.auth_methods.iter();
    let methods = methods.map(|mount| (format!("auth/{}", mount.path), mount));

    let content = html! {
        div.page-header {
            div {
                h1 { (TITLE) }
                p.muted {
                    "A form for every endpoint of each secrets engine and auth method. Requests \
                     use your token."
                }
            }
        }
        table {
            caption.sr-only { "Mounts" }
            thead {
                tr {
                    th scope="col" { "Path" }
                    th scope="col" { "Type" }
                    th.desktop-only scope="col" { "Description" }
                }
            }
            tbody {
                @for (path, mount) in engines.chain(methods) {
                    tr {
                        td.mono { a href=(explorer_url(&path)) { (path) } }
                        td { (mount.type_name) }
                        td.desktop-only.message { (mount.description) }
                    }
                }
            }
        }
    };

    user.render_page(TITLE, NavigationArea::Secrets, &content)
}

/// Shows the form, overview, listing or entry at a path.
pub(crate) async fn show_endpoint(
    user: ConsoleUser,
    Path(path): Path<String>,
    QueryParams(query): QueryParams,
) -> PageResult {
    let location = ExplorerLocation::resolve(&user, &path)?;
    let spec = EngineSpec::load(&user, &location.mount_type, &location.mount).await?;
    if let Some(method) = form::parse_method(query.get("do")) {
        return form::show_form(&user, &location, &spec, method, &query, None).await;
    }
    if location.relative_path.is_empty() {
        return show_overview(&user, &location, &spec).await;
    }
    let Some(path) = spec.best_match(&location.relative_path) else {
        // A folder without a list endpoint: show the endpoints below it.
        return show_overview(&user, &location, &spec).await;
    };
    if path.is_list() {
        return show_listing(&user, &location, &spec, path).await;
    }
    show_entry(&user, &location, &spec, path).await
}

/// Handles a generated form.
pub(crate) async fn submit_endpoint(
    user: ConsoleUser,
    Path(path): Path<String>,
    FormBody(params): FormBody,
) -> PageResult {
    let location = ExplorerLocation::resolve(&user, &path)?;
    let spec = EngineSpec::load(&user, &location.mount_type, &location.mount).await?;
    form::submit_form(&user, &location, &spec, &params).await
}

/// Keeps the `paths` that the user's policies allow, and those with a parameter, which cannot be
/// checked without its value. `full_path` returns a pattern's API path.
async fn filter_permitted<'s>(
    user: &ConsoleUser,
    mut paths: Vec<&'s PathSpec>,
    full_path: impl Fn(&PathSpec) -> String,
) -> Vec<&'s PathSpec> {
    if paths.is_empty() {
        return paths;
    }
    let full_paths: Vec<_> = paths.iter().map(|path| full_path(path)).collect();
    let full_paths: Vec<_> = full_paths.iter().map(String::as_str).collect();
    let capabilities = user.capabilities_at(&full_paths).await;
    paths.retain(|path| {
        let path = full_path(path);
        path.contains('{')
            || capabilities.allows_any(&[&path])
            || capabilities.allows("delete", &path)
    });
    paths
}

/// Shows the endpoints below `location` that the user may use.
async fn show_overview(
    user: &ConsoleUser,
    location: &ExplorerLocation,
    spec: &EngineSpec,
) -> PageResult {
    let permitted_paths = spec
        .paths
        .iter()
        .filter(|path| path.pattern.starts_with(&location.relative_path))
        .collect();
    let permitted_paths = filter_permitted(user, permitted_paths, |path| {
        format!("{}{}", location.mount, path.pattern)
    })
    .await;
    let paths = || {
        permitted_paths
            .iter()
            .copied()
            // ACME is a protocol for programs; only its external account bindings are managed here.
            .filter(|path| !path.pattern.starts_with("acme/") || path.pattern.ends_with("eab"))
    };

    let has_no_parameters = |path: &&PathSpec| path.parameters().next().is_none();
    let lists: Vec<_> = paths()
        .filter(has_no_parameters)
        .filter(|path| path.is_list() && !path.pattern.is_empty())
        .collect();
    let settings: Vec<_> = paths()
        .filter(has_no_parameters)
        .filter(|path| path.operation(ApiMethod::Get).is_some())
        .collect();
    // An endpoint that needs a name is reached through the list of names, if there is one.
    let is_below_list = |path: &PathSpec| {
        lists
            .iter()
            .any(|list| path.pattern.starts_with(&list.pattern))
    };
    let operations: Vec<_> = paths()
        .filter(|path| !path.is_list() && !is_below_list(path))
        .filter(|path| !has_no_parameters(path) || path.operation(ApiMethod::Get).is_none())
        .filter_map(|path| {
            let post = path.operation(ApiMethod::Post);
            Some((path, post.or(path.operation(ApiMethod::Get))?))
        })
        .collect();

    let render_links = |title: &str, paths: &[&PathSpec], method: ApiMethod| {
        let rows = html! {
            @for path in paths {
                @let url = explorer_url(&format!("{}{}", location.mount, path.pattern));
                @let summary = path.operation(method).map_or("", |operation| &operation.summary);
                (render_endpoint_row(&url, &path.pattern, summary))
            }
        };
        html! { @if !paths.is_empty() { (render_endpoint_table(title, &rows)) } }
    };

    let content = html! {
        div.page-header {
            div {
                (location.breadcrumb())
                p.muted { (page::inline_code(&spec.description)) }
            }
            (render_mount_actions(user, &location.mount))
        }
        (render_success_notice(user))
        (render_links("Lists", &lists, ApiMethod::List))
        (render_links("Configuration and status", &settings, ApiMethod::Get))
        @if !operations.is_empty() {
            (render_endpoint_table("Operations", &html! {
                @for (path, operation) in &operations {
                    @let url = form::form_url(&location.mount, &path.pattern, "post");
                    (render_endpoint_row(&url, &path.pattern, &operation.summary))
                }
            }))
        }
    };
    location.render_page(user, &content)
}

/// A section with a table of [`render_endpoint_row`]s.
fn render_endpoint_table(title: &str, rows: &Html) -> Html {
    html! {
        section {
            h2 { (title) }
            table {
                (page::table_head(title, &["Path", "Description"]))
                tbody { (rows) }
            }
        }
    }
}

fn render_endpoint_row(url: &str, label: &str, summary: &str) -> Html {
    html! {
        tr {
            td.mono { a href=(url) { (label) } }
            td { (page::inline_code(summary)) }
        }
    }
}

/// Reports the success of the form that redirected to this page.
fn render_success_notice(user: &ConsoleUser) -> Html {
    let is_done = FormParams::from_query(&user.uri).has("done");
    html! { @if is_done { (page::alert(Severity::Success, &html! { "The request succeeded." })) } }
}

/// The fields of a listing's `key_info` that fit into a table.
fn listing_columns(info: &Value) -> Vec<&str> {
    let entries = info.as_object().into_iter().flatten().take(MAX_ROWS);
    let fields = entries.filter_map(|(_, entry)| entry.as_object()).flatten();
    let fields = fields
        .filter(|(_, value)| !value.is_object() && !value.is_array() && !response::is_empty(value));
    let mut names: Vec<&str> = fields.map(|(name, _)| name.as_str()).collect();
    let rank = |name: &str| PREFERRED_COLUMNS.iter().position(|first| *first == name);
    names.sort_by_key(|name| (rank(name).unwrap_or(PREFERRED_COLUMNS.len()), *name));
    names.dedup();
    names.truncate(MAX_COLUMNS);
    names
}

/// Shows the entries of a list endpoint, each with a link to its page.
async fn show_listing(
    user: &ConsoleUser,
    location: &ExplorerLocation,
    spec: &EngineSpec,
    path: &PathSpec,
) -> PageResult {
    let response = user.list(&location.path()).await;
    let response = match response.status {
        404 => ApiResponse::default(),
        _ => user.require_success(response)?,
    };
    let names = response.keys();
    let info = response.data_field("key_info");
    let columns = listing_columns(info);

    let create_path = find_create_path(location, spec, path);
    let may_create = user
        .capabilities_at(&[&location.path()])
        .await
        .allows_write(&location.path());
    let create_path = if may_create { create_path } else { None };

    let folder = entry_folder(location, spec);
    let is_namespaces = location.path() == "sys/namespaces/";
    let entry_url = |name: &str| {
        explorer_url(&format!(
            "{folder}{}",
            if is_namespaces {
                name.trim_end_matches('/')
            } else {
                name
            }
        ))
    };
    let content = html! {
        div.page-header {
            div {
                (location.breadcrumb())
                p.muted {
                    (page::inline_code(
                        path.operation(ApiMethod::List).map_or("", |operation| &operation.summary),
                    ))
                }
            }
            @if let Some(create_path) = create_path {
                a.button.primary
                    href=(form::form_url(&location.mount, &create_path.pattern, "post"))
                {
                    "New"
                }
            }
        }
        (render_success_notice(user))
        @if names.is_empty() {
            p { "No entries." }
        } @else {
            table {
                caption.sr-only { "Entries" }
                thead {
                    tr {
                        th scope="col" { @if columns.is_empty() { "Name" } @else { "Key" } }
                        @for (index, column) in columns.iter().enumerate() {
                            th.desktop-only[index > 0] scope="col" { (input::field_label(column)) }
                        }
                    }
                }
                tbody {
                    @for name in names.iter().take(MAX_ROWS) {
                        tr {
                            td.mono { a href=(entry_url(name)) { (name) } }
                            @for (index, column) in columns.iter().enumerate() {
                                @let value = json_field(json_field(info, name), column);
                                td.desktop-only[index > 0] {
                                    @if !response::is_empty(value) {
                                        (response::render_value("", column, value))
                                    }
                                }
                            }
                        }
                    }
                }
            }
            p.muted.small.gap-above {
                (text::pluralize(names.len(), "entry", "entries"))
                @if names.len() > MAX_ROWS { ", of which the first " (MAX_ROWS) " are shown" }
            }
        }
    };
    location.render_page(user, &content)
}

/// The endpoint that creates the entries that `path` lists. It is usually the same path, followed
/// by a name.
fn find_create_path<'s>(
    location: &ExplorerLocation,
    spec: &'s EngineSpec,
    path: &PathSpec,
) -> Option<&'s PathSpec> {
    spec.paths.iter().find(|other| {
        let rest = other.pattern.strip_prefix(&path.pattern);
        let is_name = rest.is_some_and(|rest| {
            rest.starts_with('{') && rest.ends_with('}') && !rest.contains('/')
        });
        // Identity generates IDs: `entity/id/` lists what `entity` creates.
        let collection = path.pattern.trim_end_matches('/').trim_end_matches("/id");
        (is_name && other.creates_named_entry())
            || (other.pattern == collection && purpose::is_identity_collection(location, other))
    })
}

/// The API folder of a listing's entries. PKI lists `issuers/`, but has each entry below `issuer/`.
fn entry_folder(location: &ExplorerLocation, spec: &EngineSpec) -> String {
    let singular = location
        .relative_path
        .split_once("s/")
        .map(|(singular, _)| singular);
    let singular = singular.filter(|&singular| {
        location.mount_type != "system"
            && spec
                .paths
                .iter()
                .any(|path| path.folder() == Some(singular))
    });
    singular.map_or_else(
        || location.path(),
        |singular| format!("{}{singular}/", location.mount),
    )
}

/// Shows one entry: its current values, and the operations on it.
async fn show_entry(
    user: &ConsoleUser,
    location: &ExplorerLocation,
    spec: &EngineSpec,
    path: &PathSpec,
) -> PageResult {
    let read_operation = path.operation(ApiMethod::Get);
    let response = if read_operation.is_some() && path.is_safe_to_read() {
        Some(user.get(&location.path()).await)
    } else {
        None
    };
    // A 404 is no error: settings that were never written can be created here. Some plugins
    // report those with a 400.
    if let Some(response) = &response
        && !(response.is_ok()
            || response.is_missing()
            || path.is_of_plugin && response.status == 400)
    {
        return Err(user.error_page(response));
    }
    let exists = response.as_ref().is_some_and(ApiResponse::is_ok);

    let mut related_operations = supported_operations(location, spec, path, response.as_ref());

    let entry_path = location.path();
    let editor_path = match spec.update_endpoint_suffix(path) {
        Some(suffix) if exists => format!("{entry_path}{suffix}"),
        Some(_) | None => entry_path.clone(),
    };
    let paths: Vec<_> = related_operations
        .iter()
        .map(|(path, _)| path.as_str())
        .chain([entry_path.as_str(), editor_path.as_str()])
        .collect();
    let capabilities = user.capabilities_at(&paths).await;
    related_operations.retain(|(path, _)| capabilities.allows_any(&[path]));

    let may_write = path.operation(ApiMethod::Post).is_some()
        && capabilities.allows_write(&editor_path)
        && !(exists && purpose::has_immutable_entries(location));
    let situation = FormSituation {
        needs_parameters: false,
        is_new: response.is_some() && !exists,
    };
    let purpose = FormPurpose::classify(location, path, ApiMethod::Post, situation);
    let write_label = if purpose == FormPurpose::Edit {
        "Edit"
    } else {
        purpose.button_label(path)
    };
    let may_delete = path.operation(ApiMethod::Delete).is_some()
        && capabilities.allows("delete", &location.path());

    let subpaths = nearby_subpaths(location, spec, path);
    let full_path = |subpath: &PathSpec| subpath.pattern.replacen(&path.pattern, &entry_path, 1);
    let subpaths = filter_permitted(user, subpaths, full_path).await;

    let content = html! {
        div.page-header {
            div {
                (location.breadcrumb())
                p.muted {
                    (page::inline_code(read_operation.map_or("", |operation| &operation.summary)))
                }
            }
        }
        (render_success_notice(user))
        div.actions.gap-above {
            @if read_operation.is_some() && response.is_none() {
                form method="post" action=(location.url()) {
                    button.button.primary[!may_write] name="do" value="get" {
                        (FormPurpose::Read.button_label(path))
                    }
                }
            }
            @if may_write {
                a.button.primary href=(with_query(&explorer_url(&editor_path), &[("do", "post")])) {
                    (write_label)
                }
            }
            @if may_delete {
                a.button.danger href=(with_query(&location.url(), &[("do", "delete")])) {
                    (FormPurpose::Delete.button_label(path))
                }
            }
        }
        @if !related_operations.is_empty() {
            (render_related_operations(location, &related_operations))
        }
        @if let Some(response) = &response { (render_current_values(user, response)) }
        @if !subpaths.is_empty() {
            (render_endpoint_table("Related endpoints", &html! {
                @for subpath in subpaths { (render_related_row(location, path, subpath)) }
            }))
        }
    };
    location.render_page(user, &content)
}

/// The API path and operation of each related operation that the entry in `response` supports.
fn supported_operations<'s>(
    location: &ExplorerLocation,
    spec: &'s EngineSpec,
    path: &PathSpec,
    response: Option<&ApiResponse>,
) -> Vec<(String, &'s OperationSpec)> {
    // A PKI or SSH role can sign too, and has no `type`.
    let transit_key = response
        .and_then(|response| response.parse_data::<TransitKeyResponse>().ok())
        .filter(|key| !key.kind.is_empty());
    let is_supported = |(folder, _): &(&str, _)| match (*folder, &transit_key) {
        ("encrypt", Some(key)) => key.supports_encryption,
        ("decrypt", Some(key)) => key.supports_decryption,
        ("sign", Some(key)) => key.supports_signing,
        _ => true,
    };
    spec.related_operations(path)
        .filter(is_supported)
        .map(|(folder, operation)| {
            let api_path = format!("{}{folder}/{}", location.mount, location.last_segment());
            (api_path, operation)
        })
        .collect()
}

/// The endpoints at most two segments below the entry.
fn nearby_subpaths<'s>(
    location: &ExplorerLocation,
    spec: &'s EngineSpec,
    path: &'s PathSpec,
) -> Vec<&'s PathSpec> {
    let segment_count = location.relative_path.split('/').count();
    spec.subpaths(path)
        .filter(|subpath| {
            subpath.pattern.trim_end_matches('/').split('/').count() <= segment_count + 2
        })
        .collect()
}

fn render_current_values(user: &ConsoleUser, response: &ApiResponse) -> Html {
    html! {
        section {
            h2 { "Current values" }
            @if response.is_ok() {
                (render_response(user, response))
            } @else if response.is_missing() {
                p { "Nothing is stored at this path." }
            } @else {
                p { (response.error_message()) }
            }
        }
    }
}

fn render_related_operations(
    location: &ExplorerLocation,
    operations: &[(String, &OperationSpec)],
) -> Html {
    html! {
        section {
            h2 { "Operations" }
            dl.properties {
                @for (operation_path, operation) in operations {
                    dt.mono {
                        a href={
                            (explorer_url(operation_path))
                            @if operation.method == ApiMethod::Post { "?do=post" }
                        } {
                            (operation_path.strip_prefix(&location.mount).unwrap_or(operation_path))
                        }
                    }
                    dd { (page::inline_code(&operation.summary)) }
                }
            }
        }
    }
}

/// A table row for an endpoint below the entry that is shown.
fn render_related_row(location: &ExplorerLocation, path: &PathSpec, subpath: &PathSpec) -> Html {
    let suffix = subpath
        .pattern
        .get(path.pattern.len()..)
        .unwrap_or_default();
    let full_path = format!("{}{suffix}", location.path());
    let read_operation = subpath
        .operation(ApiMethod::Get)
        .or(subpath.operation(ApiMethod::List));
    let first_operation = subpath.operations.first();
    let url = match (suffix.contains('{'), read_operation) {
        (false, Some(_)) => explorer_url(&full_path),
        (false, None) => with_query(&explorer_url(&full_path), &[("do", "post")]),
        (true, _) => with_query(&location.url(), &[("do", "post"), ("below", suffix)]),
    };
    let operation = read_operation.or(first_operation);
    let summary = operation.map_or("", |operation| &operation.summary);
    render_endpoint_row(&url, suffix.trim_start_matches('/'), summary)
}
