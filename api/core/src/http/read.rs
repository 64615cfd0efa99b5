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

/// More log entries than a node can apply within
/// [`MAX_LEADER_WAIT`](super::timeouts::MAX_LEADER_WAIT). Waiting for a larger lag is pointless.
pub(super) const MAX_AWAITED_INDEX_LAG: u64 = 5_000_000;

/// How recent the state is that a read is served from.
pub(super) enum ReadFreshness {
    /// It includes every write that was acknowledged before the read arrived.
    Linearizable,
    /// It is this node's state, which includes at least this log index.
    Stale { applied: u64 },
}

impl ReadFreshness {
    /// Marks the response of a stale read as such.
    pub(super) fn add_headers(&self, mut response: HttpResponse) -> HttpResponse {
        if let Self::Stale { applied } = self {
            response.set_header(CONSISTENCY.clone(), HeaderValue::from_static("stale"));
            response.set_header(APPLIED_INDEX.clone(), HeaderValue::from(*applied));
        }
        response
    }
}

/// Waits until this node's state has the consistency that the client requests.
pub(super) async fn wait_for_consistency(
    core: &Core,
    consistency: &ReadConsistency,
    deadline: Instant,
) -> Result<ReadFreshness, ApiError> {
    let storage = core.storage();
    // An index from another cluster is meaningless here.
    let seen_index = consistency
        .seen_index
        .as_ref()
        .filter(|(cluster, _)| *cluster == core.cluster().id)
        .map_or(0, |(_, index)| *index);
    let applied = storage.applied();

    // An index so far ahead cannot be reached before the deadline.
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

/// The last `X-Vault-Index` header that a thread has built. It stays the same until something is
/// written.
struct CachedIndexHeader {
    cluster: String,
    index: u64,
    value: HeaderValue,
}

/// The `X-Vault-Index` header for log index `applied`, in the format that Vault's clients send
/// back.
pub(super) fn vault_index_header(core: &Core, applied: u64) -> Option<HeaderValue> {
    thread_local! {
        static CACHED_HEADER: RefCell<Option<CachedIndexHeader>> = const { RefCell::new(None) };
    }
    let cluster = &core.cluster().id;
    CACHED_HEADER.with_borrow_mut(|last| {
        if let Some(cached) = last
            && cached.cluster == *cluster
            && cached.index == applied
        {
            return Some(cached.value.clone());
        }
        let json = format!(r#"{{"cluster":"{cluster}","value":"{applied}"}}"#);
        let value = HeaderValue::try_from(BASE64.encode(json)).ok()?;
        *last = Some(CachedIndexHeader {
            cluster: cluster.clone(),
            index: applied,
            value: value.clone(),
        });
        Some(value)
    })
}
