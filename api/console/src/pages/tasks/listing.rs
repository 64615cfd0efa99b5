//! Pagination and search for listings.

use maud::{Markup, html};

use super::task::Task;
use crate::layout::text::{number, with_query};

/// Rows on one page. A row can cost one API request.
const ROWS: usize = 50;

/// The rows of the requested page, and the links to its neighbors.
pub(super) fn paginate<'r, T>(task: &Task, all: &'r [T]) -> (&'r [T], Markup) {
    let last = all.len().div_ceil(ROWS).max(1);
    let page = task
        .query
        .get("page")
        .parse::<usize>()
        .unwrap_or(1)
        .clamp(1, last);
    let rows = all.chunks(ROWS).nth(page - 1).unwrap_or_default();
    let link = |page: usize| {
        let page = page.to_string();
        let kept = task
            .query
            .iter()
            .filter(|(name, _)| !matches!(*name, "page" | "done"));
        let mut query: Vec<_> = kept.collect();
        query.push(("page", page.as_str()));
        with_query(&task.here(), &query)
    };
    let links = html! {
        @if last > 1 {
            nav.actions.after aria-label="Pages" {
                span.soft { "Page " (page) " of " (last) ", " (number(all.len() as u64)) " in total" }
                @if page > 1 { a href=(link(page - 1)) { "Previous page" } }
                @if page < last { a href=(link(page + 1)) { "Next page" } }
            }
        }
    };
    (rows, links)
}

/// The search box of a listing with `total` names, if it needs one.
pub(super) fn search(task: &Task, total: usize) -> Markup {
    html! {
        @if total > ROWS || task.query.has("find") {
            form.filter method="get" action=(task.here()) role="search" {
                div { label for="find" { "Name contains" } input #find type="search" name="find" value=(task.query.get("find")); }
                button.button { "Search" }
            }
        }
    }
}

/// Replaces a listing that the user's policies deny: the item can still be opened by its name.
pub(super) fn denied(task: &Task, folder: &str, label: &str) -> Markup {
    html! {
        p.about { "This list needs the " code { "list" } " capability on " code { (task.path(folder)) } "." }
        form.filter method="get" action=(task.here()) {
            div { label for="open" { (label) } input #open name="open" required autocapitalize="none" spellcheck="false"; }
            button.button { "Open" }
        }
    }
}

/// A table with these column headings.
pub(super) fn table(caption: &str, headings: &[&str], rows: &Markup) -> Markup {
    html! {
        div.scroll tabindex="0" role="group" aria-label=(caption) {
            table.listing {
                thead { tr { @for heading in headings { th scope="col" { (heading) } } } }
                tbody { (rows) }
            }
        }
    }
}
