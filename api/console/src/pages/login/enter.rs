//! From a successful login to a session and its cookie.

use axum::response::{AppendHeaders, IntoResponse as _, Redirect, Response};
use http::{HeaderMap, StatusCode, header::SET_COOKIE};
use serde_json::json;

use super::{factor, form::shown, logout::REVOKE};
use crate::{
    client::{
        api::{Api, Method, Said, at, texts},
        ask, lifecycle,
        session::{Kind, Session},
    },
    layout::text::{encoded, millis, with_query},
    request::{outcome::Outcome, pairs::Pairs},
};

/// Longest session, milliseconds: a working day.
const LONGEST: u64 = 12 * 3_600_000;
/// The same for a token that cannot end a session early.
const LONGEST_UNMARKED: u64 = 3_600_000;

/// What a login comes to.
pub(crate) enum Next {
    /// They are in.
    In(Session),
    /// Something else is to be done first.
    First(Response),
}

/// Goes on after an attempt to log in; `given` holds in `to` where somebody wanted to go.
pub(crate) async fn enter(
    api: &dyn Api,
    headers: &HeaderMap,
    given: &Pairs,
    next: Result<Next, String>,
) -> Outcome {
    let refused = async |why: &str| {
        let page = shown(api, given, Some(why)).await;
        Ok((StatusCode::BAD_REQUEST, page).into_response())
    };
    let session = match next {
        Ok(Next::In(session)) => session,
        Ok(Next::First(page)) => return Ok(page),
        Err(why) => return refused(&why).await,
    };
    let Some(cookie) = session.cookie(api, headers) else {
        return refused("This token is too long for a browser cookie.").await;
    };
    // The browser loses their cookies, so no logout could close them later.
    for replaced in Session::all_of(api, headers) {
        if replaced.salt != session.salt {
            lifecycle::close(api, &replaced).await;
        }
    }
    // Only to a page of our own, whatever the form says.
    let to = given.get("to");
    let is_ours = to.starts_with("/ui/") && !to.contains(['\\', '\n', '\r']);
    let to = if is_ours {
        encoded_again(to)
    } else {
        "/ui/secrets/".to_owned()
    };
    Ok((AppendHeaders([(SET_COOKIE, cookie)]), Redirect::to(&to)).into_response())
}

/// An address as it came from elsewhere, safe for a header.
fn encoded_again(address: &str) -> String {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let plain = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let query = Pairs::parse(query.as_bytes());
    let pairs: Vec<_> = query.iter().collect();
    if pairs.is_empty() {
        encoded(&plain)
    } else {
        with_query(&encoded(&plain), &pairs)
    }
}

/// What the answer to a login comes to: a session, or the question for a second factor.
pub(crate) async fn logged_in(api: &dyn Api, given: &Pairs, said: &Said) -> Result<Next, String> {
    let auth = at(&said.body, "auth");
    if let Some(page) = factor::asked(api, auth, given) {
        return Ok(Next::First(page));
    }
    let token = at(auth, "client_token").as_str().unwrap_or_default();
    let ttl = at(auth, "lease_duration").as_u64().unwrap_or_default();
    let until = match ttl {
        0 => LONGEST,
        ttl => LONGEST.min(ttl.saturating_mul(1_000)),
    };
    let own = session(token, Kind::Own, api.now_ms() + until)?;
    // A token that logging out could not revoke is treated as one that was typed in.
    let asked = json!({ "paths": [REVOKE] });
    let may = ask::send(
        api,
        Some(token),
        Method::Post,
        "sys/capabilities-self",
        Some(&asked),
    )
    .await;
    if may.is_trouble() {
        return Err(may.why());
    }
    if at(auth, "token_type") == "batch" || !texts(may.field(REVOKE)).contains(&"update") {
        return lend(api, token).await.map(Next::In);
    }
    lifecycle::store(api, own).await.map(Next::In)
}

fn session(token: &str, kind: Kind, until: u64) -> Result<Session, String> {
    let session = Session::new(token, kind, until).filter(|_| !token.is_empty());
    session.ok_or_else(|| "The server did not issue a token.".to_owned())
}

/// A session with a token that the user has, and may use elsewhere.
pub(super) async fn lend(api: &dyn Api, token: &str) -> Result<Session, String> {
    if token.is_empty() {
        return Err("Enter a token.".to_owned());
    }
    // Needs no right, but a token that is valid.
    let known = ask::ask(api, Some(token), Method::Get, "sys/internal/ui/mounts").await;
    match known.status {
        200 => {}
        403 => return Err("This token is invalid, expired or revoked.".to_owned()),
        _ => return Err(known.why()),
    }
    let itself = ask::ask(api, Some(token), Method::Get, "auth/token/lookup-self").await;
    if itself
        .field("num_uses")
        .as_u64()
        .is_some_and(|uses| uses > 0)
    {
        return Err(
            "Tokens with a use limit cannot be used in the console, because each page sends several requests.".to_owned(),
        );
    }
    let now = api.now_ms();
    let end = itself
        .field("expire_time")
        .as_str()
        .and_then(millis)
        .unwrap_or(u64::MAX);
    let mut session = session(token, Kind::Lent, end.min(now + LONGEST))?;
    if api.stores_sessions() {
        return lifecycle::store(api, session).await;
    }
    let mark = json!({ "about": "Marks an open console session. Deleting this entry closes the session." });
    let marked = ask::send(api, Some(token), Method::Post, &session.mark(), Some(&mark)).await;
    if marked.is_trouble() {
        return Err(marked.why());
    }
    if !marked.is_ok() {
        session.kind = Kind::Unmarked;
        session.until = end.min(now + LONGEST_UNMARKED);
    }
    Ok(session)
}
