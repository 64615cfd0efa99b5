//! The access area: policies and auth methods. Its other tabs are task pages.

mod explain;
mod methods;
pub(crate) mod policies;
mod who_can;

use axum::response::{IntoResponse as _, Redirect};

pub(crate) use self::{
    explain::{check_capabilities, show_capabilities_form},
    methods::{enable_mount, list_auth_methods, show_enable_form},
    who_can::show_who_can,
};
use super::access_tabs::{render_access_tabs, visible_tabs};
use crate::{
    layout::text::with_query,
    request::{page_result::PageResult, params::QueryParams, user::ConsoleUser},
};

/// `/ui/access/people`, the list of entities in earlier releases.
pub(crate) async fn redirect_to_entities(QueryParams(query): QueryParams) -> Redirect {
    const URL: &str = "/ui/tasks/identity/entities";
    match query.get_non_empty("name") {
        Some(name) => Redirect::to(&with_query(URL, &[("open", name)])),
        None => Redirect::to(URL),
    }
}

/// `/ui/access/`: redirects to the first visible tab. If there is none, falls back to the
/// capability check, `/ui/access/ask`.
pub(crate) async fn redirect_to_first_tab(user: ConsoleUser) -> PageResult {
    let url = visible_tabs(&user)
        .next()
        .map_or("/ui/access/ask", |(_, url)| url);
    Ok(Redirect::to(url).into_response())
}
