//! The page of a folder: its entries, their metadata, and search by name.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use strongroom_kit::case::Case as _;
use strongroom_responses::engines::{KvDetailedListEntry, KvDetailedListResponse};

use super::location::SecretLocation;
use crate::{
    client::api::ApiResponse,
    layout::{
        page::{self, NavigationArea},
        text,
    },
    pages::endpoints,
    request::{
        page_frame,
        page_result::{EarlyResponse, PageResult},
        params::FormParams,
        user::{ConsoleUser, PathCapabilities},
    },
};

/// The limits of one search: folders listed, results shown, and duration.
const MAX_SEARCHED_FOLDERS: usize = 300;
const MAX_SEARCH_RESULTS: usize = 200;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of entries shown for one folder.
const MAX_ROWS: usize = 1_000;

pub(super) async fn show_folder(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    query: &FormParams,
) -> PageResult {
    if let Some(name) = query.get_non_empty("open") {
        let target = location.child(name.trim_start_matches('/'));
        return Ok(Redirect::to(&target.url()).into_response());
    }

    let detailed_metadata_path = location.api_path("detailed-metadata");
    let metadata_path = location.api_path("metadata");
    let data_path = location.api_path("data");
    let capabilities = user
        .capabilities_at(&[&detailed_metadata_path, &metadata_path, &data_path])
        .await;

    let search_term = query.get_non_empty("find");
    let list = match search_term {
        Some(search_term) => render_search_results(
            &search_names(user, location, search_term).await,
            search_term,
        ),
        None => {
            let is_detailed =
                location.mount.is_versioned && capabilities.allows("list", &detailed_metadata_path);
            let response = user
                .list(if is_detailed {
                    &detailed_metadata_path
                } else {
                    &metadata_path
                })
                .await;
            // A folder with too many entries for a detailed listing is shown without metadata.
            let response = if is_detailed && response.status == 400 {
                user.list(&metadata_path).await
            } else {
                response
            };
            render_listing(user, location, response)?
        }
    };

    let may_create = capabilities.allows("create", &data_path);
    let content = html! {
        div.page-header {
            (location.breadcrumb())
            @if may_create { a.button.primary href={ (location.url()) "?new" } { "New secret" } }
        }
        div.columns {
            div {
                form.inline role="search" action=(location.url()) {
                    div {
                        label for="find" { "Search names in this folder and its subfolders" }
                        input.mono #find name="find" type="search"
                            value=(search_term.unwrap_or_default()) autocapitalize="none"
                            spellcheck="false";
                    }
                    button.button { "Search" }
                }
                section { (list) }
            }
            (render_sidebar(user, location, &capabilities, &metadata_path, &data_path))
        }
    };
    user.render_page(&location.full_path(), NavigationArea::Secrets, &content)
}

fn render_sidebar(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    capabilities: &PathCapabilities,
    metadata_path: &str,
    data_path: &str,
) -> Html {
    let yes_or_no = |is_allowed: bool| if is_allowed { "Yes" } else { "No" };
    html! {
        div {
            section {
                h2 { "Your capabilities" }
                dl.properties {
                    dt { "List" } dd { (yes_or_no(capabilities.allows("list", metadata_path))) }
                    dt { "Read" } dd { (yes_or_no(capabilities.allows("read", data_path))) }
                    dt { "Create" } dd { (yes_or_no(capabilities.allows("create", data_path))) }
                    dt { "Update" } dd { (yes_or_no(capabilities.allows("update", data_path))) }
                    dt { "Delete" } dd { (yes_or_no(capabilities.allows("delete", data_path))) }
                }
                p.hint.gap-above { "Your capabilities on individual secrets may differ." }
                p.gap-above { a href={ (location.url()) "?recover" } { "Recover a secret" } }
            }
            section {
                h2 { "Secrets engine" }
                dl.properties {
                    dt { "Protection" }
                    dd { (page_frame::render_protection_badge(user, location.mount)) }
                    dt { "Versioned" }
                    dd { @if location.mount.is_versioned { "Yes" } @else { "No" } }
                    @if !location.mount.description.is_empty() {
                        dt { "Description" } dd { (location.mount.description) }
                    }
                }
                @if location.relative_path.is_empty() && location.mount.mount_type != "cubbyhole" {
                    (endpoints::render_mount_actions(user, &location.mount.path))
                }
            }
        }
    }
}

/// Renders the folder's entries, or why there are none.
fn render_listing(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    response: ApiResponse,
) -> Result<Html, EarlyResponse> {
    match response.status {
        403 => return Ok(render_open_by_name_form(location)),
        404 => return Ok(html! { p { "No secrets in this folder." } }),
        _ => {}
    }

    let KvDetailedListResponse { keys, key_info } = user.require_success(response)?.parse_data()?;
    let (folders, secrets): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|name| name.ends_with('/'));
    let summary = format!(
        "{} and {}",
        text::pluralize(folders.len(), "folder", "folders"),
        text::pluralize(secrets.len(), "secret", "secrets")
    );
    // Only the listing of `detailed-metadata` has `key_info`.
    let is_detailed = !key_info.is_empty();
    let no_info = KvDetailedListEntry::Folder {};

    Ok(html! {
        table {
            caption.sr-only { "Folders and secrets in " (location.full_path()) }
            thead {
                tr {
                    th scope="col" { "Name" }
                    @if is_detailed {
                        th.desktop-only scope="col" { "Owner" }
                        th.numeric scope="col" { "Version" }
                        th.numeric scope="col" { "Updated" }
                    }
                }
            }
            tbody {
                @for name in folders.iter().chain(&secrets).take(MAX_ROWS) {
                    @let info = is_detailed.then(|| key_info.get(name).unwrap_or(&no_info));
                    (render_row(location, name, info))
                }
            }
        }
        p.muted.small.gap-above {
            (summary)
            @if folders.len() + secrets.len() > MAX_ROWS {
                ". The first " (MAX_ROWS) " are shown. Use the search to find the others."
            }
        }
    })
}

fn render_row(
    location: &SecretLocation<'_>,
    name: &str,
    key_info: Option<&KvDetailedListEntry>,
) -> Html {
    let metadata = match key_info {
        Some(KvDetailedListEntry::Secret(metadata)) => Some(metadata),
        Some(KvDetailedListEntry::Folder {}) | None => None,
    };
    let owner = metadata.and_then(|metadata| metadata.custom_metadata.as_ref()?.get("owner"));
    let updated_time = metadata.map_or("", |metadata| metadata.updated_time.as_str());
    html! {
        tr {
            td.mono { a href=(location.child(name).url()) { (name) } }
            @if key_info.is_some() {
                td.desktop-only { @if let Some(owner) = owner { (owner) } }
                td.numeric { @if let Some(metadata) = metadata { (metadata.current_version) } }
                td.numeric { (text::render_time(updated_time)) }
            }
        }
    }
}

/// The form for a user who may read secrets in the folder, but not list it.
fn render_open_by_name_form(location: &SecretLocation<'_>) -> Html {
    html! {
        p { "Your policies do not allow listing this folder. You can open a secret by name." }
        form.inline.gap-above action=(location.url()) {
            div {
                label for="open" { "Secret name, or folder name ending in “/”" }
                input.mono #open name="open" required autocapitalize="none" spellcheck="false";
            }
            button.button { "Open" }
        }
    }
}

/// The matches of a search, and whether it covered all folders.
struct SecretSearchResults {
    /// The name and URL of each match.
    matches: Vec<(String, String)>,
    is_complete: bool,
    /// The number of folders that the user may not list.
    denied_folders: usize,
}

/// Searches this folder and its subfolders breadth-first, as far as the user may list them.
async fn search_names(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    search_term: &str,
) -> SecretSearchResults {
    let search_term = search_term.case_insensitive_key();
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let mut folders = VecDeque::from([String::new()]);
    let mut results = SecretSearchResults {
        matches: Vec::new(),
        is_complete: true,
        denied_folders: 0,
    };
    let mut searched_folders = 0;

    while let Some(folder) = folders.pop_front() {
        searched_folders += 1;
        if searched_folders > MAX_SEARCHED_FOLDERS
            || results.matches.len() >= MAX_SEARCH_RESULTS
            || Instant::now() > deadline
        {
            results.is_complete = false;
            break;
        }

        let subfolder = if folder.is_empty() {
            location.child("")
        } else {
            location.child(&folder)
        };
        let subfolder = SecretLocation {
            is_folder: true,
            ..subfolder
        };
        let response = user.list(&subfolder.api_path("metadata")).await;
        results.is_complete &= !response.is_unavailable() && !response.needs_approval();
        results.denied_folders += usize::from(response.status == 403);
        for name in response.keys() {
            let name = format!("{folder}{name}");
            if name.case_insensitive_key().contains(&search_term) {
                results
                    .matches
                    .push((name.clone(), location.child(&name).url()));
            }
            if name.ends_with('/') {
                folders.push_back(name);
            }
        }
    }

    results.is_complete &= results.matches.len() <= MAX_SEARCH_RESULTS;
    results.matches.truncate(MAX_SEARCH_RESULTS);
    results
}

fn render_search_results(results: &SecretSearchResults, search_term: &str) -> Html {
    html! {
        h2 {
            (text::pluralize(results.matches.len(), "result", "results")) " for “" (search_term) "”"
        }
        @if !results.matches.is_empty() {
            table {
                (page::table_head("Search results", &["Name"]))
                tbody {
                    @for (name, url) in &results.matches {
                        tr { td.mono { a href=(url) { (name) } } }
                    }
                }
            }
        }
        @if !results.is_complete {
            p.gap-above {
                "The results may be incomplete because the search stopped early. Search from a \
                 subfolder."
            }
        } @else if results.matches.is_empty() {
            p { "No match in the folders that you can list." }
        }
        @if results.denied_folders > 0 {
            p.gap-above { "Folders not searched, because you cannot list them: " (results.denied_folders) }
        }
    }
}
