//! Who may do what: policies, ways to log in, people and groups.

mod explain;
mod methods;
mod people;
pub(crate) mod policies;

use axum::response::{IntoResponse as _, Redirect};

pub(crate) use self::{
    explain::{answer, ask},
    methods::{enable, form, methods},
    people::people,
};
use super::access_tabs::{pages, tabs};
use crate::request::{outcome::Outcome, user::User};

/// `/ui/access/`
pub(crate) async fn start(user: User) -> Outcome {
    let to = pages(&user).next().map_or("/ui/access/ask", |(_, to)| to);
    Ok(Redirect::to(to).into_response())
}
