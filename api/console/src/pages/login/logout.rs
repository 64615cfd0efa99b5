//! Logout.

use axum::response::{AppendHeaders, IntoResponse as _, Redirect, Response};
use http::{HeaderMap, header::SET_COOKIE, request::Parts};

use crate::{
    client::{
        api::{Method, SharedApi},
        ask,
        session::{self, Kind, Session},
    },
    layout::page,
    request::{namespace, outcome::Outcome},
};

pub(super) const REVOKE: &str = "auth/token/revoke-self";

/// Ends the session, for every copy of its cookie. If that fails, this browser is logged out all the same, and told what is left.
pub(crate) async fn log_out(parts: Parts) -> Outcome {
    let api = namespace::root_api_of(&parts)?;
    let text = match Session::of(&*api, &parts.headers) {
        Some(session) if session.kind == Kind::Unmarked => {
            "This token cannot end a session early: a copy of the cookie, should somebody have one, works for up to an hour, or until the token ends."
        }
        Some(session) if end(&api, &session).await => return Ok(gone(&parts.headers)),
        // A sealed node opens no cookie.
        None if api.cookie_key(&[0; 16]).is_some() => return Ok(gone(&parts.headers)),
        Some(_) | None => {
            "The server could not end the session: a copy of the cookie, should somebody have one, works for up to twelve hours, or until the token is revoked."
        }
    };
    let cookie = session::no_cookie(&parts.headers).map(|cookie| (SET_COOKIE, cookie));
    let page = page::plain("This browser is logged out", text);
    Ok((AppendHeaders(cookie), page).into_response())
}

/// Whether it is over now.
async fn end(api: &SharedApi, session: &Session) -> bool {
    let (token, mark) = (Some(session.token.as_str()), session.mark());
    let (method, path, proof) = match session.kind {
        Kind::Own => (Method::Post, REVOKE, "sys/internal/ui/mounts"),
        Kind::Lent => (Method::Delete, mark.as_str(), mark.as_str()),
        Kind::Unmarked => return false,
    };
    // A refusal may mean that it was over before, or that a policy is in the way.
    ask::ask(&**api, token, method, path).await.is_ok()
        || matches!(
            ask::ask(&**api, token, Method::Get, proof).await.status,
            403 | 404
        )
}

fn gone(headers: &HeaderMap) -> Response {
    let cookie = session::no_cookie(headers).map(|cookie| (SET_COOKIE, cookie));
    (AppendHeaders(cookie), Redirect::to("/ui/login")).into_response()
}
