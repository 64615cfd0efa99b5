//! Pagination and search for listings.

use maud::{Html, html};

use super::task::TaskRequest;
use crate::layout::text::{format_number, with_query};

/// Rows on one page. A row can cost one API request.
const ROWS_PER_PAGE: usize = 50;

/// The folder that a listing shows, with its slash; empty for the top level.
pub(super) fn subfolder(task: &TaskRequest) -> &str {
    match task.query.get("folder") {
        folder if task.engine.has_folders() && folder.ends_with('/') => folder,
        _ => "",
    }
}

/// The URL of a listed item or folder.
pub(super) fn entry_url(task: &TaskRequest, name: &str) -> String {
    if name.ends_with('/') {
        return with_query(&task.current_url(), &[("folder", name)]);
    }
    task.section_url(&task.section, name)
}

/// The rows of the requested page, and the links to its neighbors.
pub(super) fn paginate<'r, T>(task: &TaskRequest, items: &'r [T]) -> (&'r [T], Html) {
    let last_page = items.len().div_ceil(ROWS_PER_PAGE).max(1);
    let page = task
        .query
        .get("page")
        .parse::<usize>()
        .unwrap_or(1)
        .clamp(1, last_page);
    let rows = items
        .chunks(ROWS_PER_PAGE)
        .nth(page - 1)
        .unwrap_or_default();

    let page_url = |page: usize| {
        let page = page.to_string();
        let other_params = task
            .query
            .iter()
            .filter(|(name, _)| !matches!(*name, "page" | "done"));
        let mut query: Vec<_> = other_params.collect();
        query.push(("page", page.as_str()));
        with_query(&task.current_url(), &query)
    };
    let links = html! {
        @if last_page > 1 {
            nav.actions.gap-above aria-label="Pages" {
                span.muted {
                    "Page " (page) " of " (last_page) ", " (format_number(items.len() as u64))
                    " in total"
                }
                @if page > 1 { a href=(page_url(page - 1)) { "Previous page" } }
                @if page < last_page { a href=(page_url(page + 1)) { "Next page" } }
            }
        }
    };
    (rows, links)
}

/// The search box of a listing with `total` names, if it needs one.
pub(super) fn render_search_box(task: &TaskRequest, total: usize) -> Html {
    html! {
        @if total > ROWS_PER_PAGE || task.query.has("find") {
            form.filter method="get" action=(task.current_url()) role="search" {
                @if !subfolder(task).is_empty() {
                    input type="hidden" name="folder" value=(subfolder(task));
                }
                div {
                    label for="find" { "Name contains" }
                    input #find type="search" name="find" value=(task.query.get("find"));
                }
                button.button { "Search" }
            }
        }
    }
}

/// Shown in place of a page's section that the user's policies deny.
pub(super) fn render_section_denied(task: &TaskRequest, title: &str, folder: &str) -> Html {
    html! { section { h2 { (title) } (render_needed_capability(task, folder)) } }
}

fn render_needed_capability(task: &TaskRequest, folder: &str) -> Html {
    html! {
        p.intro {
            "This list needs the " code { "list" } " capability on "
            code { (task.api_path(folder)) } "."
        }
    }
}

/// Shown in place of a listing that the user's policies deny: the item can still be opened by its
/// name.
pub(super) fn render_list_denied(task: &TaskRequest, folder: &str, label: &str) -> Html {
    html! {
        (render_needed_capability(task, folder))
        form.filter method="get" action=(task.current_url()) {
            div {
                label for="open" { (label) }
                input #open name="open" required autocapitalize="none" spellcheck="false";
            }
            button.button { "Open" }
        }
    }
}

/// A table with these column headings.
pub(super) fn render_table(caption: &str, headings: &[&str], rows: &Html) -> Html {
    html! {
        div.scroll tabindex="0" role="group" aria-label=(caption) {
            table.listing {
                thead { tr { @for heading in headings { th scope="col" { (heading) } } } }
                tbody { (rows) }
            }
        }
    }
}
