//! The live part of the cluster's page, as server-sent events: each is the whole part anew.
//!
//! Invariants
//! - Each event is asked for with the user's token: a stream says nothing any more once the token or the session has ended.
//! - Streams are bounded in number and time, and end when the node is about to stop: nothing waits for them.

use std::{
    convert::Infallible,
    sync::LazyLock,
    time::{Duration, Instant},
};

use axum::{
    body::{Body, Bytes},
    response::{IntoResponse as _, Response},
};
use futures_util::stream;
use http::StatusCode;
use tokio::sync::Semaphore;

use super::{health::Health, keys, replication};
use crate::request::{pairs::Query, user::User};

/// Streams of one node.
const MOST: usize = 200;
/// A browser opens another one then.
const LONGEST: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_secs(3);

/// The page that a stream updates.
#[derive(Clone, Copy)]
enum Part {
    Health,
    Keys,
    Replication,
}

/// `/ui/cluster/live`
pub(crate) async fn stream(user: User, Query(query): Query) -> Response {
    let part = match query.get("of") {
        "keys" => Part::Keys,
        "replication" => Part::Replication,
        _ => Part::Health,
    };
    static ROOM: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(MOST));
    let Ok(place) = ROOM.try_acquire() else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    let until = Instant::now() + LONGEST;
    let events = stream::unfold((Some(user), place), move |(user, place)| async move {
        let user = user.filter(|_| Instant::now() < until)?;
        tokio::time::sleep(PAUSE).await;
        let (event, user) = next(user, part).await.unzip();
        let event = event.unwrap_or_else(|| "event: end\ndata:\n\n".to_owned());
        Some((Ok::<_, Infallible>(Bytes::from(event)), (user, place)))
    });
    let headers = [
        ("content-type", "text/event-stream"),
        // nginx would hold the events back.
        ("x-accel-buffering", "no"),
    ];
    (headers, Body::from_stream(events)).into_response()
}

/// `None`: there is nothing more to say.
async fn next(user: User, part: Part) -> Option<(String, User)> {
    let user = user.again().await?;
    let node = user.get("sys/health").await;
    if node.status == 503 {
        return None;
    }
    let part = match part {
        Part::Keys => keys::state(&user).await.ok()?,
        Part::Replication => replication::state(&user).await.ok()?,
        Part::Health => Health::of(&user).await.ok()?.shown(&user),
    };
    let lines: String = part
        .0
        .split(['\n', '\r'])
        .map(|line| format!("data: {line}\n"))
        .collect();
    Some((format!("{lines}\n"), user))
}
