//! The lists of all entities and of all groups.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use strongroom_kit::case::Case as _;
use strongroom_responses::access::IdentityListResponse;

use super::record::{IdentityKind, IdentitySummary};
use crate::{
    pages::tasks::{listing, task::TaskRequest},
    request::page_result::{EarlyResponse, PageResult},
};

/// `None` if the user may not list them. Entries from the list of names have nothing else.
pub(super) async fn load(
    task: &TaskRequest,
    kind: IdentityKind,
) -> Result<Option<Vec<IdentitySummary>>, EarlyResponse> {
    let noun = kind.noun();
    if let Some(response) = task.none_if_denied(task.list(&format!("{noun}/id"), &[]).await)? {
        let list: IdentityListResponse<IdentitySummary> = response.parse_data()?;
        // A very long list has only IDs.
        if list.keys.is_empty() || !list.key_info.is_empty() {
            let entries = list.key_info.into_iter();
            return Ok(Some(
                entries
                    .map(|(id, entry)| IdentitySummary { id, ..entry })
                    .collect(),
            ));
        }
    }
    let names = task.none_if_denied(task.list(&format!("{noun}/name"), &[]).await)?;
    let named = |name| IdentitySummary {
        name,
        ..IdentitySummary::default()
    };
    Ok(names.map(|names| names.keys().into_iter().map(named).collect()))
}

pub(super) async fn show(
    task: &TaskRequest,
    kind: IdentityKind,
    title: &str,
    description: &str,
) -> PageResult {
    if let Some(name) = task.query.get_non_empty("open") {
        return Ok(Redirect::to(&task.section_url(&task.section, name)).into_response());
    }
    let noun = kind.noun();
    let may_create = task.may_write(noun).await || task.may_write(&format!("{noun}/name/")).await;
    let table = match load(task, kind).await? {
        Some(entries) => render_table(task, title, entries),
        None => listing::render_list_denied(task, &format!("{noun}/name"), "Name"),
    };
    let actions = html! {
        @if may_create {
            a.button.primary href=(task.action_url("create")) { "Create " (noun) }
            @if kind == IdentityKind::Group {
                a.button href=(task.action_url("create-external")) { "Create external group" }
            }
        }
    };
    task.render_page(
        title,
        &actions,
        &html! { p.intro { (description) } (table) },
    )
}

/// A page of `entries`, which can be searched by name and alias.
fn render_table(task: &TaskRequest, title: &str, mut entries: Vec<IdentitySummary>) -> Html {
    let search = listing::render_search_box(task, entries.len());
    let term = task.query.get("find").trim().case_insensitive_key();
    let is_match = |name: &str| name.case_insensitive_key().contains(&term);
    entries.retain(|entry| {
        is_match(&entry.name) || entry.all_aliases().any(|alias| is_match(&alias.name))
    });
    entries.sort_by_cached_key(|entry| entry.name.case_insensitive_key());
    let (entries, pagination) = listing::paginate(task, &entries);
    html! {
        (search)
        @if entries.is_empty() {
            p { "No " (task.section) @if term.is_empty() { " yet." } @else { " match." } }
        } @else {
            (render_entries(task, &task.section, title, entries))
            (pagination)
        }
    }
}

/// A table with links into `section`, and the columns that `entries` have values for.
pub(super) fn render_entries(
    task: &TaskRequest,
    section: &str,
    caption: &str,
    entries: &[IdentitySummary],
) -> Html {
    let has_aliases = entries
        .iter()
        .any(|entry| entry.all_aliases().next().is_some());
    let has_members = entries
        .iter()
        .any(|entry| entry.num_member_entities.is_some());
    let mut headings = vec!["Name"];
    headings.extend(has_aliases.then_some("Aliases"));
    headings.extend(has_members.then_some("Members"));
    let rows = html! {
        @for entry in entries {
            @let key = if entry.id.is_empty() { &entry.name } else { &entry.id };
            tr {
                td.mono { a href=(task.section_url(section, key)) { (entry.name) } }
                @if has_aliases { td.mono { (entry.describe_aliases()) } }
                @if let Some(members) = entry.num_member_entities { td { (members) } }
            }
        }
    };
    listing::render_table(caption, &headings, &rows)
}
