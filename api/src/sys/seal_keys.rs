//! `sys/sealwrap/keys`: which seal keys may be destroyed.

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Data, Endpoint, Failure, read};

use super::{At, Sys};
use crate::{rewrap, seal_keys::PhysicalKey};

const MANUAL_SNAPSHOTS: &str = "The server does not know about snapshots that were saved manually or copied elsewhere. \
    `strongroom operator raft snapshot inspect` lists the keys that one needs.";

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("sealwrap/keys", list, "Lists the physical seal keys, and whether each may be destroyed").sudo(),
    ]
}

#[derive(Serialize, JsonSchema)]
struct KeysResponse {
    /// One entry for each physical key, the oldest first.
    keys: Vec<PhysicalKey>,
    /// What `may_destroy` does not cover.
    note: &'static str,
}

async fn list(cx: At<'_>, (): ()) -> Result<Data<KeysResponse>, Failure> {
    Ok(Data(KeysResponse {
        keys: physical_keys(cx.engine).await?,
        note: MANUAL_SNAPSHOTS,
    }))
}

/// Counts values first and asks the members afterwards: a snapshot that starts in between then needs no more than the values do.
pub(super) async fn physical_keys(sys: &Sys) -> Result<Vec<PhysicalKey>, Failure> {
    let storage = sys.core()?.storage();
    // Also for a client that accepts stale reads.
    storage.linearize(sys.deadline).await?;
    storage.barrier().catch_up().await?;
    let counts = rewrap::value_counts(storage).await?;
    Ok(sys.node.physical_keys(&counts, sys.deadline).await?)
}
