//! Waits until this node's state is recent enough for a read.

use std::{cell::RefCell, time::Instant};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::HeaderValue;

use super::request::{Behind, Wanted};
use crate::{
    message::{
        error::ApiError,
        headers::{APPLIED_INDEX, CONSISTENCY},
        response::Answer,
    },
    state::core::Core,
};

/// How far a node can get within `HOLD`, log entries; waiting for more is in vain.
pub(super) const REACHABLE: u64 = 5_000_000;

/// How a read may be answered.
pub(super) enum Fresh {
    /// With everything that was acknowledged before it came.
    Linearizable,
    /// With what this node has, up to this log index at least.
    Stale { applied: u64 },
}

impl Fresh {
    /// Says in the answer that it may be old.
    pub(super) fn mark(&self, mut answer: Answer) -> Answer {
        if let Self::Stale { applied } = self {
            answer.header(CONSISTENCY.clone(), HeaderValue::from_static("stale"));
            answer.header(APPLIED_INDEX.clone(), HeaderValue::from(*applied));
        }
        answer
    }
}

/// Waits until this node's state is as the client wants it.
pub(super) async fn read(
    core: &Core,
    wanted: &Wanted,
    deadline: Instant,
) -> Result<Fresh, ApiError> {
    let storage = core.storage();
    let seen = wanted.index.as_ref();
    // What was seen in another cluster says nothing here.
    let seen = seen
        .filter(|(cluster, _)| *cluster == core.cluster().id)
        .map_or(0, |(_, index)| *index);
    let applied = storage.applied();
    // Whatever says so, it was not this cluster.
    if seen > applied.saturating_add(REACHABLE) && wanted.stale && wanted.behind == Behind::Wait {
        return Err(ApiError::BehindIndex);
    }
    if !wanted.stale || (applied < seen && wanted.behind == Behind::Linearize) {
        storage.linearize(deadline).await?;
        return Ok(Fresh::Linearizable);
    }
    if applied < seen {
        let reached = wanted.behind == Behind::Wait && storage.wait_applied(seen, deadline).await;
        if !reached {
            return Err(ApiError::BehindIndex);
        }
    }
    Ok(Fresh::Stale {
        applied: applied.max(seen),
    })
}

/// Log index `applied` as Vault's clients carry it around.
pub(super) fn vault_index(core: &Core, applied: u64) -> Option<HeaderValue> {
    thread_local! {
        /// The last one, with its cluster and index: it stays the same until something is written.
        static LAST: RefCell<Option<(String, u64, HeaderValue)>> = const { RefCell::new(None) };
    }
    let cluster = &core.cluster().id;
    LAST.with_borrow_mut(|last| {
        if let Some((of, index, value)) = last
            && (&*of, *index) == (cluster, applied)
        {
            return Some(value.clone());
        }
        let json = format!(r#"{{"cluster":"{cluster}","value":"{applied}"}}"#);
        let value = HeaderValue::try_from(BASE64.encode(json)).ok()?;
        *last = Some((cluster.clone(), applied, value.clone()));
        Some(value)
    })
}
