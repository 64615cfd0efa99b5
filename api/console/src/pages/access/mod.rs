//! The access area: policies, auth methods, entities and groups.

mod explain;
mod identity;
mod methods;
pub(crate) mod policies;

use axum::response::{IntoResponse as _, Redirect};

pub(crate) use self::{
    explain::{check_capabilities, show_capabilities_form},
    identity::list_entities_and_groups,
    methods::{enable_mount, list_auth_methods, show_enable_form},
};
use super::access_tabs::{render_access_tabs, visible_tabs};
use crate::request::{page_result::PageResult, user::ConsoleUser};

/// `/ui/access/`: redirects to the first visible tab. If there is none, falls back to the
/// capability check, `/ui/access/ask`.
pub(crate) async fn redirect_to_first_tab(user: ConsoleUser) -> PageResult {
    let url = visible_tabs(&user)
        .next()
        .map_or("/ui/access/ask", |(_, url)| url);
    Ok(Redirect::to(url).into_response())
}
