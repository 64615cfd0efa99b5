//! Streams the live region of a cluster page as server-sent events. Each event replaces the whole
//! region.
//!
//! Invariants
//! - Each event is rendered from requests with the user's token, so a stream ends when the token or
//!   the session does.
//! - Streams are limited in number and duration, and end when the node is about to stop, so that
//!   they do not delay its shutdown.

use std::{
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

use super::{health::ClusterHealthView, keys, replication};
use crate::request::{params::QueryParams, user::ConsoleUser};

/// The maximum number of concurrent streams on one node.
const MAX_STREAMS: usize = 200;
/// After this time the stream ends, and the browser opens a new one.
const MAX_STREAM_DURATION: Duration = Duration::from_secs(600);
const UPDATE_INTERVAL: Duration = Duration::from_secs(3);

/// The page that a stream updates.
#[derive(Clone, Copy)]
enum LiveRegion {
    Health,
    Keys,
    Replication,
}

/// `/ui/cluster/live`
pub(crate) async fn stream_updates(user: ConsoleUser, QueryParams(query): QueryParams) -> Response {
    let region = match query.get("of") {
        "keys" => LiveRegion::Keys,
        "replication" => LiveRegion::Replication,
        _ => LiveRegion::Health,
    };

    static STREAM_PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(MAX_STREAMS));
    let Ok(permit) = STREAM_PERMITS.try_acquire() else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };

    let deadline = Instant::now() + MAX_STREAM_DURATION;
    let events = stream::unfold((Some(user), permit), move |(user, permit)| async move {
        let user = user?;
        if Instant::now() >= deadline {
            return None;
        }
        tokio::time::sleep(UPDATE_INTERVAL).await;
        let (event, user) = next_event(user, region).await.unzip();
        let event = event.unwrap_or_else(|| "event: end\ndata:\n\n".to_owned());
        Some((Ok::<_, !>(Bytes::from(event)), (user, permit)))
    });

    let headers = [
        ("content-type", "text/event-stream"),
        // nginx would otherwise buffer the events.
        ("x-accel-buffering", "no"),
    ];
    (headers, Body::from_stream(events)).into_response()
}

/// Renders the next event; `None` if the stream must end.
async fn next_event(user: ConsoleUser, region: LiveRegion) -> Option<(String, ConsoleUser)> {
    let user = user.refresh().await?;
    let health = user.get("sys/health").await;
    // The node is sealed, or is about to stop.
    if health.status == 503 {
        return None;
    }

    let region = match region {
        LiveRegion::Keys => keys::render_key_status(&user).await.ok()?,
        LiveRegion::Replication => replication::render_live_region(&user).await.ok()?,
        LiveRegion::Health => ClusterHealthView::load(&user).await.ok()?.render(&user),
    };
    let lines: String = region
        .into_string()
        .split(['\n', '\r'])
        .map(|line| format!("data: {line}\n"))
        .collect();
    Some((format!("{lines}\n"), user))
}
