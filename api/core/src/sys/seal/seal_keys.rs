//! `sys/sealwrap/keys`: which seal keys may be destroyed. `sys/sealwrap/discard`: deletes a value whose key was destroyed too early.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, Where, read, write};

use crate::{
    state::{rewrap, seal_keys::PhysicalKey},
    sys::{At, Sys},
};

const MANUAL_SNAPSHOTS: &str = "The server does not know about snapshots that were saved manually or copied elsewhere. \
    `strongroom operator raft snapshot inspect` lists the keys that one needs.";

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Read, Write};
    vec![
        read("sealwrap/keys", list, "Lists the physical seal keys, and whether each may be destroyed").sudo()
            .guarded_like("seal", &[(Read, "sealwrap/rewrap")]),
        write("sealwrap/discard", discard, "Permanently deletes one stored value that the last rewrap could not read").runs(Where::Leader).sudo()
            .guarded_like("sealwrap/", &[(Write, "sealwrap/rewrap")]),
    ]
}

#[derive(Serialize, JsonSchema)]
struct KeysResponse {
    /// One entry for each physical key, oldest first.
    keys: Vec<PhysicalKey>,
    /// A reminder of the snapshots that `may_destroy` does not account for.
    note: &'static str,
}

async fn list(cx: At<'_>, (): ()) -> Result<Data<KeysResponse>, Failure> {
    Ok(Data(KeysResponse {
        keys: physical_keys(cx.engine).await?,
        note: MANUAL_SNAPSHOTS,
    }))
}

#[derive(Deserialize, JsonSchema)]
struct DiscardRequest {
    /// The `id` of an entry of `unreadable` in `sys/sealwrap/rewrap`.
    id: String,
}

async fn discard(cx: At<'_>, request: DiscardRequest) -> Result<(), Failure> {
    let storage = cx.engine.core()?.storage();
    let progress = rewrap::status(storage).await?.progress.unwrap_or_default();
    let named = rewrap::unreadable::named(storage, &progress).await?;
    let unknown = || {
        Failure::bad(
            "no unreadable value has this id; read sys/sealwrap/rewrap again when it is not running",
        )
    };
    let value = named.iter().find(|value| value.key == request.id);
    let value = value.ok_or_else(unknown)?;
    let batch = value.discard(storage).await?.ok_or_else(unknown)?;
    let (sys, key) = (cx.engine, value.stored_key()?);
    sys.node
        .key_management()
        .confirm_unreadable(&key, sys.deadline)
        .await?;
    sys.commits(batch);
    Ok(())
}

/// Counts values first and asks the members afterwards: a snapshot that starts in between then needs no more than the values do.
pub(super) async fn physical_keys(sys: &Sys) -> Result<Vec<PhysicalKey>, Failure> {
    let storage = sys.core()?.storage();
    // Also for a client that accepts stale reads.
    storage.linearize(sys.deadline).await?;
    storage.barrier().catch_up().await?;
    let counts = rewrap::value_counts(storage).await?;
    Ok(sys
        .node
        .key_management()
        .physical_keys(&counts, sys.deadline)
        .await?)
}
