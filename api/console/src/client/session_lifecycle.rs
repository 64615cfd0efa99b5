//! The server's side of a session: storing it, checking that it is still open, and closing it.
//!
//! Invariant: an error from the server never counts as a confirmation that a session is open.
//! Otherwise someone with a stolen cookie could keep using a closed session by exhausting a rate
//! limit quota, so that the lookup fails.
//!
//! Two kinds of session have no record on the server, and count as open without a lookup:
//! [`SessionKind::DedicatedToken`], which a logout ends by revoking its token, and, until the
//! feature level allows stored sessions, [`SessionKind::UserSuppliedTokenWithoutMarker`].
//!
//! A session's marker is an entry in its token's cubbyhole, which exists until the logout.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use serde_json::json;
use strongroom_responses::access::ConsoleSessionId;
use tokio::time::timeout;

use super::{
    api::{ApiCall, ApiMethod, ApiResponse, ConsoleApi},
    calls,
    session::{ConsoleSession, SessionKind},
};

const CREATE_SESSION_PATH: &str = "sys/internal/ui/session/create";
const LOOKUP_SESSION_PATH: &str = "sys/internal/ui/session/lookup";
const REVOKE_SESSION_PATH: &str = "sys/internal/ui/session/revoke";
/// How long a page that works without a leader waits for one to confirm the session.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a read must be up to date, or may be stale.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadFreshness {
    /// Only a state that the leader has confirmed.
    Confirmed,
    /// Also this node's local state, for pages that must work without a leader.
    AllowStale,
}

/// Stores a new session on the server, which assigns its ID. Returns the session unchanged if the
/// feature level does not allow stored sessions.
pub(crate) async fn store(
    api: &dyn ConsoleApi,
    mut session: ConsoleSession,
) -> Result<ConsoleSession, String> {
    if !api.stores_sessions() {
        return Ok(session);
    }

    let response = calls::send_without_body(
        api,
        Some(&session.token),
        ApiMethod::Post,
        CREATE_SESSION_PATH,
    )
    .await;

    let ConsoleSessionId { id } = response.parse_data()?;
    let id: Option<[u8; 16]> = BASE64.decode(id).ok().and_then(|id| id.try_into().ok());
    session.id = id.ok_or_else(|| response.error_message())?;
    session.kind = match session.kind {
        SessionKind::DedicatedToken | SessionKind::StoredDedicatedToken => {
            SessionKind::StoredDedicatedToken
        }
        SessionKind::UserSuppliedToken
        | SessionKind::UserSuppliedTokenWithoutMarker
        | SessionKind::StoredUserSuppliedToken => SessionKind::StoredUserSuppliedToken,
    };
    Ok(session)
}

/// Whether the session has not been closed by a logout. The caller must also check that its token
/// is valid. Even where stale reads are allowed, this node's local state is used only if no leader
/// responds.
pub(crate) async fn is_open(
    api: &dyn ConsoleApi,
    session: &ConsoleSession,
    freshness: ReadFreshness,
) -> Result<bool, ApiResponse> {
    if freshness == ReadFreshness::AllowStale
        && let Ok(Ok(is_open)) = timeout(
            LEADER_TIMEOUT,
            check_open(api, session, ReadFreshness::Confirmed),
        )
        .await
    {
        return Ok(is_open);
    }
    check_open(api, session, freshness).await
}

async fn check_open(
    api: &dyn ConsoleApi,
    session: &ConsoleSession,
    freshness: ReadFreshness,
) -> Result<bool, ApiResponse> {
    let token = Some(session.token.as_str());
    let marker_path = session.cubbyhole_marker_path();
    let body = json!({ "id": session.encoded_id() });
    let request = match session.kind {
        SessionKind::DedicatedToken => return Ok(true),
        // Once the server stores sessions, this kind counts as closed: the user can log in again
        // and get a session that a logout closes.
        SessionKind::UserSuppliedTokenWithoutMarker => return Ok(!api.stores_sessions()),
        SessionKind::UserSuppliedToken => {
            calls::new_request(token, ApiMethod::Get, &marker_path, None)
        }
        SessionKind::StoredDedicatedToken | SessionKind::StoredUserSuppliedToken => {
            calls::new_request(token, ApiMethod::Post, LOOKUP_SESSION_PATH, Some(&body))
        }
    };

    let response = api
        .ask(ApiCall {
            stale: freshness == ReadFreshness::AllowStale,
            ..request
        })
        .await;
    match response.status {
        200 | 204 => Ok(true),
        403 | 404 => Ok(false),
        _ => Err(response),
    }
}

/// Closes the session without revoking its token. Returns `false` if that failed, or if this kind
/// of session cannot be closed that way.
pub(crate) async fn close(api: &dyn ConsoleApi, session: &ConsoleSession) -> bool {
    match session.kind {
        SessionKind::DedicatedToken => false,
        // Nothing needs closing once the server stores sessions: `check_open` then rejects this
        // kind.
        SessionKind::UserSuppliedTokenWithoutMarker => api.stores_sessions(),
        SessionKind::UserSuppliedToken => {
            let token = Some(session.token.as_str());
            let deleted = calls::send_without_body(
                api,
                token,
                ApiMethod::Delete,
                &session.cubbyhole_marker_path(),
            )
            .await;
            // An error may mean that the session was already closed, or that a policy denies the
            // request.
            deleted.is_ok()
                || matches!(
                    check_open(api, session, ReadFreshness::Confirmed).await,
                    Ok(false)
                )
        }
        SessionKind::StoredDedicatedToken | SessionKind::StoredUserSuppliedToken => {
            let body = json!({ "id": session.encoded_id() });
            let revoked =
                calls::send(api, None, ApiMethod::Post, REVOKE_SESSION_PATH, Some(&body)).await;
            revoked.is_ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MockConsoleApi;

    #[tokio::test]
    async fn a_stored_session_is_open_only_if_the_server_says_so() {
        let session =
            ConsoleSession::new("t", SessionKind::StoredUserSuppliedToken, 1_000).unwrap();
        for freshness in [ReadFreshness::Confirmed, ReadFreshness::AllowStale] {
            for (status, want) in [
                (204, Some(true)),
                (404, Some(false)),
                (429, None),
                (503, None),
            ] {
                let api = MockConsoleApi::default().with_error(
                    ApiMethod::Post,
                    LOOKUP_SESSION_PATH,
                    status,
                );
                assert_eq!(
                    is_open(&api, &session, freshness).await.ok(),
                    want,
                    "{status}"
                );
            }
        }
    }

    #[tokio::test]
    async fn a_refused_revocation_does_not_count_as_logout() {
        let session =
            ConsoleSession::new("t", SessionKind::StoredUserSuppliedToken, 1_000).unwrap();
        for (status, want) in [(204, true), (403, false), (404, false), (503, false)] {
            let api =
                MockConsoleApi::default().with_error(ApiMethod::Post, REVOKE_SESSION_PATH, status);
            assert_eq!(close(&api, &session).await, want, "{status}");
        }
    }
}
