//! From a successful login to a session and its cookie.
//!
//! Until the feature level allows stored sessions, a session with a user-supplied token is open
//! while its marker, an entry in the token's cubbyhole, exists.

use axum::response::{AppendHeaders, IntoResponse as _, Redirect, Response};
use http::{HeaderMap, StatusCode, header::SET_COOKIE};
use serde_json::json;
use strongroom_responses::{access::TokenLookupResponse, envelope::ResponseEnvelope};

use super::{form::render_login_page, logout::REVOKE_SELF_PATH, mfa};
use crate::{
    client::{
        api::{ApiMethod, ApiResponse, ConsoleApi, json_strings},
        calls,
        session::{ConsoleSession, SessionKind},
        session_lifecycle,
    },
    layout::text::{parse_unix_ms, percent_encode_path, with_query},
    request::{page_result::PageResult, params::FormParams},
};

/// The maximum lifetime of a session: a working day.
const MAX_SESSION_MS: u64 = 12 * 3_600_000;
/// The maximum lifetime of a session that a logout cannot close.
const MAX_SESSION_WITHOUT_MARKER_MS: u64 = 3_600_000;

/// The outcome of a login request.
pub(crate) enum LoginStep {
    /// The login is complete.
    LoggedIn(ConsoleSession),
    /// The browser must complete another step first: MFA, or the login at an identity provider.
    NeedsAnotherStep(Response),
}

/// Responds to a login attempt. On success, it sets the session cookie and redirects to the
/// parameter `to`.
pub(crate) async fn complete_login(
    api: &dyn ConsoleApi,
    headers: &HeaderMap,
    params: &FormParams,
    step: Result<LoginStep, String>,
) -> PageResult {
    let reject = async |reason: &str| {
        let page = render_login_page(api, params, Some(reason)).await;
        Ok((StatusCode::BAD_REQUEST, page).into_response())
    };
    let session = match step {
        Ok(LoginStep::LoggedIn(session)) => session,
        Ok(LoginStep::NeedsAnotherStep(page)) => return Ok(page),
        Err(reason) => return reject(&reason).await,
    };
    let Some(cookie) = session.set_cookie_header(api, headers) else {
        return reject("This token is too long for a browser cookie.").await;
    };

    // The new cookie replaces those of earlier sessions, so close them now: no logout could do it
    // later.
    for replaced in ConsoleSession::all_from_headers(api, headers) {
        if replaced.id != session.id {
            session_lifecycle::close(api, &replaced).await;
        }
    }

    // Redirect only to a console page, whatever the form says.
    let return_url = params.get("to");
    let is_console_url = return_url.starts_with("/ui/") && !return_url.contains(['\\', '\n', '\r']);
    let return_url = if is_console_url {
        reencode_url(return_url)
    } else {
        "/ui/secrets/".to_owned()
    };
    Ok((
        AppendHeaders([(SET_COOKIE, cookie)]),
        Redirect::to(&return_url),
    )
        .into_response())
}

/// Encodes an untrusted URL again, so that it is safe in a header.
fn reencode_url(url: &str) -> String {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let decoded_path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let query = FormParams::parse(query.as_bytes());
    let pairs: Vec<_> = query.iter().collect();
    if pairs.is_empty() {
        percent_encode_path(&decoded_path)
    } else {
        with_query(&percent_encode_path(&decoded_path), &pairs)
    }
}

/// Turns a login response into a session, or into the MFA prompt.
pub(crate) async fn handle_login_response(
    api: &dyn ConsoleApi,
    params: &FormParams,
    response: &ApiResponse,
) -> Result<LoginStep, String> {
    let ResponseEnvelope { auth, .. } = response.parse_envelope()?;
    let auth = auth.unwrap_or_default();
    if let Some(requirement) = &auth.mfa_requirement
        && let Some(page) = mfa::render_mfa_prompt(api, requirement, params)
    {
        return Ok(LoginStep::NeedsAnotherStep(page));
    }

    let token = auth.client_token.reveal();
    let lifetime_ms = match auth.lease_duration {
        0 => MAX_SESSION_MS,
        ttl => MAX_SESSION_MS.min(ttl.saturating_mul(1_000)),
    };
    let dedicated_session = new_session(
        token,
        SessionKind::DedicatedToken,
        api.now_ms() + lifetime_ms,
    )?;

    // A token that a logout could not revoke is treated like one that the user supplied.
    let body = json!({ "paths": [REVOKE_SELF_PATH] });
    let capabilities = calls::send(
        api,
        Some(token),
        ApiMethod::Post,
        "sys/capabilities-self",
        Some(&body),
    )
    .await;
    if capabilities.is_unavailable() {
        return Err(capabilities.error_message());
    }
    if auth.token_type == "batch"
        || !json_strings(capabilities.data_field(REVOKE_SELF_PATH)).contains(&"update")
    {
        return session_for_user_supplied_token(api, token)
            .await
            .map(LoginStep::LoggedIn);
    }

    session_lifecycle::store(api, dedicated_session)
        .await
        .map(LoginStep::LoggedIn)
}

fn new_session(
    token: &str,
    kind: SessionKind,
    expires_at_ms: u64,
) -> Result<ConsoleSession, String> {
    match ConsoleSession::new(token, kind, expires_at_ms) {
        Some(session) if !token.is_empty() => Ok(session),
        Some(_) | None => Err("The server did not issue a token.".to_owned()),
    }
}

/// Creates a session that a logout closes without revoking `token`, which the user may also use
/// elsewhere.
pub(super) async fn session_for_user_supplied_token(
    api: &dyn ConsoleApi,
    token: &str,
) -> Result<ConsoleSession, String> {
    if token.is_empty() {
        return Err("Enter a token.".to_owned());
    }

    // This endpoint needs a valid token, but no capability.
    let validation =
        calls::send_without_body(api, Some(token), ApiMethod::Get, "sys/internal/ui/mounts").await;
    match validation.status {
        200 => {}
        403 => return Err("This token is invalid, expired or revoked.".to_owned()),
        _ => return Err(validation.error_message()),
    }

    let lookup =
        calls::send_without_body(api, Some(token), ApiMethod::Get, "auth/token/lookup-self").await;
    let lookup: TokenLookupResponse = lookup.parse_data()?;
    if lookup.num_uses > 0 {
        return Err(
            "Tokens with a use limit cannot be used in the console, because each page sends \
             several requests."
                .to_owned(),
        );
    }

    let now_ms = api.now_ms();
    let token_expires_at_ms = lookup
        .expire_time
        .as_deref()
        .and_then(parse_unix_ms)
        .unwrap_or(u64::MAX);
    let mut session = new_session(
        token,
        SessionKind::UserSuppliedToken,
        token_expires_at_ms.min(now_ms + MAX_SESSION_MS),
    )?;
    if api.stores_sessions() {
        return session_lifecycle::store(api, session).await;
    }

    let marker = json!({
        "about": "Marks an open console session. Deleting this entry closes the session.",
    });
    let marker_response = calls::send(
        api,
        Some(token),
        ApiMethod::Post,
        &session.cubbyhole_marker_path(),
        Some(&marker),
    )
    .await;
    if marker_response.is_unavailable() {
        return Err(marker_response.error_message());
    }
    if !marker_response.is_ok() {
        session.kind = SessionKind::UserSuppliedTokenWithoutMarker;
        session.expires_at_ms = token_expires_at_ms.min(now_ms + MAX_SESSION_WITHOUT_MARKER_MS);
    }
    Ok(session)
}
