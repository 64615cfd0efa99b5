//! Waits until this node's state is recent enough for a read.

use std::{cell::RefCell, time::Instant};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::HeaderValue;

use super::request::{LagBehavior, ReadConsistency};
use crate::{
    message::{
        error::ApiError,
        headers::{APPLIED_INDEX, CONSISTENCY},
        response::HttpResponse,
    },
    state::core::Core,
};

/// How far a node can get within `HOLD`, log entries; waiting for more is in vain.
pub(super) const MAX_AWAITED_INDEX_LAG: u64 = 5_000_000;

/// How a read may be answered.
pub(super) enum ReadFreshness {
    /// With everything that was acknowledged before it came.
    Linearizable,
    /// With what this node has, up to this log index at least.
    Stale { applied: u64 },
}

impl ReadFreshness {
    /// Says in the answer that it may be old.
    pub(super) fn add_headers(&self, mut response: HttpResponse) -> HttpResponse {
        if let Self::Stale { applied } = self {
            response.set_header(CONSISTENCY.clone(), HeaderValue::from_static("stale"));
            response.set_header(APPLIED_INDEX.clone(), HeaderValue::from(*applied));
        }
        response
    }
}

/// Waits until this node's state is as the client wants it.
pub(super) async fn wait_for_consistency(
    core: &Core,
    consistency: &ReadConsistency,
    deadline: Instant,
) -> Result<ReadFreshness, ApiError> {
    let storage = core.storage();
    let seen_index = consistency.seen_index.as_ref();
    // What was seen in another cluster says nothing here.
    let seen_index = seen_index
        .filter(|(cluster, _)| *cluster == core.cluster().id)
        .map_or(0, |(_, index)| *index);
    let applied = storage.applied();
    // Whatever says so, it was not this cluster.
    if seen_index > applied.saturating_add(MAX_AWAITED_INDEX_LAG)
        && consistency.stale
        && consistency.when_behind == LagBehavior::Wait
    {
        return Err(ApiError::BehindIndex);
    }
    if !consistency.stale
        || (applied < seen_index && consistency.when_behind == LagBehavior::Linearize)
    {
        storage.linearize(deadline).await?;
        return Ok(ReadFreshness::Linearizable);
    }
    if applied < seen_index {
        let reached = consistency.when_behind == LagBehavior::Wait
            && storage.wait_applied(seen_index, deadline).await;
        if !reached {
            return Err(ApiError::BehindIndex);
        }
    }
    Ok(ReadFreshness::Stale {
        applied: applied.max(seen_index),
    })
}

/// Log index `applied` as Vault's clients carry it around.
pub(super) fn vault_index_header(core: &Core, applied: u64) -> Option<HeaderValue> {
    thread_local! {
        /// The last one, with its cluster and index: it stays the same until something is written.
        static CACHED_HEADER: RefCell<Option<(String, u64, HeaderValue)>> = const { RefCell::new(None) };
    }
    let cluster = &core.cluster().id;
    CACHED_HEADER.with_borrow_mut(|last| {
        if let Some((cached_cluster, index, value)) = last
            && (&*cached_cluster, *index) == (cluster, applied)
        {
            return Some(value.clone());
        }
        let json = format!(r#"{{"cluster":"{cluster}","value":"{applied}"}}"#);
        let value = HeaderValue::try_from(BASE64.encode(json)).ok()?;
        *last = Some((cluster.clone(), applied, value.clone()));
        Some(value)
    })
}
