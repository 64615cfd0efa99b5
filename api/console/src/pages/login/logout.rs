//! Logout.
//!
//! In `SessionKind`, a dedicated token was issued for the session, a stored session has a record on
//! the server, and a marker is a cubbyhole entry that stands in for that record.

use axum::response::{AppendHeaders, IntoResponse as _, Redirect, Response};
use http::{HeaderMap, header::SET_COOKIE, request::Parts};

use crate::{
    client::{
        api::{ApiMethod, ConsoleApi},
        calls,
        session::{self, ConsoleSession, SessionKind},
        session_lifecycle,
    },
    layout::page,
    request::{namespace, page_result::PageResult},
};

pub(super) const REVOKE_SELF_PATH: &str = "auth/token/revoke-self";

/// Closes the session for every copy of its cookie. If that fails, this browser is still logged
/// out, and the page says how long a copy of the cookie stays valid.
pub(crate) async fn log_out(parts: Parts) -> PageResult {
    let api = namespace::root_namespace_api(&parts)?;
    let mut unclosed_kinds = Vec::new();
    for session in ConsoleSession::all_from_headers(&*api, &parts.headers) {
        if !end_session(&*api, &session).await {
            unclosed_kinds.push(session.kind);
        }
    }
    // A sealed node cannot decrypt cookies, so it has closed nothing.
    let is_sealed = api.cookie_key(&[0; 16]).is_none();
    let text = match (unclosed_kinds.as_slice(), is_sealed) {
        ([], false) => return Ok(redirect_to_login(&parts.headers)),
        ([SessionKind::UserSuppliedTokenWithoutMarker], false) => {
            "Sessions of this token cannot be closed on the server until the cluster’s upgrade is \
             finalized. A copy of the session cookie works for up to an hour, or until the token \
             expires."
        }
        _ => {
            "The server could not close the session. A copy of the session cookie works for up to \
             12 hours, or until the token is revoked."
        }
    };
    let cookie = session::clear_cookie_header(&parts.headers).map(|cookie| (SET_COOKIE, cookie));
    let page = page::message_page("This browser is logged out", text);
    Ok((AppendHeaders(cookie), page).into_response())
}

/// Closes the session, and revokes a token that was issued for it. Returns whether either
/// succeeded.
async fn end_session(api: &dyn ConsoleApi, session: &ConsoleSession) -> bool {
    let is_closed = session_lifecycle::close(api, session).await;
    let token = Some(session.token.as_str());
    let revoke = || calls::send_without_body(api, token, ApiMethod::Post, REVOKE_SELF_PATH);
    match session.kind {
        SessionKind::UserSuppliedToken
        | SessionKind::UserSuppliedTokenWithoutMarker
        | SessionKind::StoredUserSuppliedToken => is_closed,
        SessionKind::StoredDedicatedToken => revoke().await.is_ok() || is_closed,
        // An error may mean that the token was already revoked, or that a policy denies the
        // request.
        SessionKind::DedicatedToken => {
            revoke().await.is_ok() || {
                let validation =
                    calls::send_without_body(api, token, ApiMethod::Get, "sys/internal/ui/mounts")
                        .await;
                matches!(validation.status, 403 | 404)
            }
        }
    }
}

fn redirect_to_login(headers: &HeaderMap) -> Response {
    let cookie = session::clear_cookie_header(headers).map(|cookie| (SET_COOKIE, cookie));
    (AppendHeaders(cookie), Redirect::to("/ui/login")).into_response()
}
