//! Logout.

use axum::response::{AppendHeaders, IntoResponse as _, Redirect, Response};
use http::{HeaderMap, header::SET_COOKIE, request::Parts};

use crate::{
    client::{
        api::{Api, Method},
        ask, lifecycle,
        session::{self, Kind, Session},
    },
    layout::page,
    request::{namespace, outcome::Outcome},
};

pub(super) const REVOKE: &str = "auth/token/revoke-self";

/// Ends the session, for every copy of its cookie. If that fails, this browser is logged out all the same, and told what is left.
pub(crate) async fn log_out(parts: Parts) -> Outcome {
    let api = namespace::root_api_of(&parts)?;
    let mut left_open = Vec::new();
    for session in Session::all_of(&*api, &parts.headers) {
        if !end(&*api, &session).await {
            left_open.push(session.kind);
        }
    }
    // A sealed node opens no cookie.
    let is_sealed = api.cookie_key(&[0; 16]).is_none();
    let text = match (left_open.as_slice(), is_sealed) {
        ([], false) => return Ok(gone(&parts.headers)),
        ([Kind::Unmarked], false) => {
            "Sessions of this token cannot be closed on the server until the cluster’s upgrade is finalized. A copy of the session cookie works for up to an hour, or until the token expires."
        }
        _ => {
            "The server could not close the session. A copy of the session cookie works for up to 12 hours, or until the token is revoked."
        }
    };
    let cookie = session::no_cookie(&parts.headers).map(|cookie| (SET_COOKIE, cookie));
    let page = page::plain("This browser is logged out", text);
    Ok((AppendHeaders(cookie), page).into_response())
}

/// Closes the session, and revokes a token that was made for it. Either is enough.
async fn end(api: &dyn Api, session: &Session) -> bool {
    let is_closed = lifecycle::close(api, session).await;
    let token = Some(session.token.as_str());
    let revoke = || ask::ask(api, token, Method::Post, REVOKE);
    match session.kind {
        Kind::Lent | Kind::Unmarked | Kind::StoredLent => is_closed,
        Kind::StoredOwn => revoke().await.is_ok() || is_closed,
        // A refusal may mean that it was revoked before, or that a policy is in the way.
        Kind::Own => {
            revoke().await.is_ok() || {
                let valid = ask::ask(api, token, Method::Get, "sys/internal/ui/mounts").await;
                matches!(valid.status, 403 | 404)
            }
        }
    }
}

fn gone(headers: &HeaderMap) -> Response {
    let cookie = session::no_cookie(headers).map(|cookie| (SET_COOKIE, cookie));
    (AppendHeaders(cookie), Redirect::to("/ui/login")).into_response()
}
