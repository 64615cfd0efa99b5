//! The server's side of a session: storing it, checking that it is still open, and closing it.
//!
//! Invariant: a session counts as open only if the server says so. An error is never a yes, or a thief could exhaust a quota to keep
//! the response from coming.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use serde_json::json;
use tokio::time::timeout;

use super::{
    api::{Api, Asked, Method, Said},
    ask,
    session::{Kind, Session},
};

const CREATE: &str = "sys/internal/ui/session/create";
const LOOKUP: &str = "sys/internal/ui/session/lookup";
const REVOKE: &str = "sys/internal/ui/session/revoke";
/// How long a page that works without a leader waits for one to confirm the session.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Stores a new session on the server, if the feature level allows it; else returns it unchanged.
pub(crate) async fn store(api: &dyn Api, mut session: Session) -> Result<Session, String> {
    if !api.stores_sessions() {
        return Ok(session);
    }
    let said = ask::ask(api, Some(&session.token), Method::Post, CREATE).await;
    let id = said.field("id").as_str();
    let id: Option<[u8; 16]> = id.and_then(|id| BASE64.decode(id).ok()?.try_into().ok());
    session.salt = id.ok_or_else(|| said.why())?;
    session.kind = match session.kind {
        Kind::Own | Kind::StoredOwn => Kind::StoredOwn,
        Kind::Lent | Kind::Unmarked | Kind::StoredLent => Kind::StoredLent,
    };
    Ok(session)
}

/// Whether nobody has logged out of the session. `stale`: if no leader responds, what this node knows is enough.
pub(crate) async fn is_open(api: &dyn Api, session: &Session, stale: bool) -> Result<bool, Said> {
    if stale && let Ok(Ok(is_open)) = timeout(LEADER_TIMEOUT, check(api, session, false)).await {
        return Ok(is_open);
    }
    check(api, session, stale).await
}

async fn check(api: &dyn Api, session: &Session, stale: bool) -> Result<bool, Said> {
    let (token, mark) = (Some(session.token.as_str()), session.mark());
    let id = json!({ "id": session.id() });
    let asked = match session.kind {
        Kind::Own => return Ok(true),
        // Its user can now log in to a session that logout closes.
        Kind::Unmarked => return Ok(!api.stores_sessions()),
        Kind::Lent => ask::plainly(token, Method::Get, &mark, None),
        Kind::StoredOwn | Kind::StoredLent => ask::plainly(token, Method::Post, LOOKUP, Some(&id)),
    };
    let said = api.ask(Asked { stale, ..asked }).await;
    match said.status {
        200 | 204 => Ok(true),
        403 | 404 => Ok(false),
        _ => Err(said),
    }
}

/// Closes the session without revoking its token. `false`: that has failed, or this kind of session cannot be closed so.
pub(crate) async fn close(api: &dyn Api, session: &Session) -> bool {
    match session.kind {
        Kind::Own => false,
        Kind::Unmarked => api.stores_sessions(),
        Kind::Lent => {
            let token = Some(session.token.as_str());
            let deleted = ask::ask(api, token, Method::Delete, &session.mark()).await;
            // A refusal may mean that it was closed before, or that a policy is in the way.
            deleted.is_ok() || matches!(check(api, session, false).await, Ok(false))
        }
        Kind::StoredOwn | Kind::StoredLent => {
            let id = json!({ "id": session.id() });
            let revoked = ask::send(api, None, Method::Post, REVOKE, Some(&id)).await;
            revoked.is_ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Canned;

    #[tokio::test]
    async fn a_stored_session_is_open_only_if_the_server_says_so() {
        let session = Session::new("t", Kind::StoredLent, 1_000).unwrap();
        for stale in [false, true] {
            for (status, want) in [
                (204, Some(true)),
                (404, Some(false)),
                (429, None),
                (503, None),
            ] {
                let api = Canned::default().fails(Method::Post, LOOKUP, status);
                assert_eq!(is_open(&api, &session, stale).await.ok(), want, "{status}");
            }
        }
    }

    #[tokio::test]
    async fn a_refused_revocation_does_not_count_as_logout() {
        let session = Session::new("t", Kind::StoredLent, 1_000).unwrap();
        for (status, want) in [(204, true), (403, false), (404, false), (503, false)] {
            let api = Canned::default().fails(Method::Post, REVOKE, status);
            assert_eq!(close(&api, &session).await, want, "{status}");
        }
    }
}
