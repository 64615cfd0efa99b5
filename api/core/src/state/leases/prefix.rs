//! Ends all leases under a path, those of tokens included.
//!
//! Invariants
//! - On success, every lease that existed at the call has ended.
//! - Leases that are issued meanwhile are ended by further passes. Clients that keep logging in do not prevent success, but a token that
//!   keeps creating orphans does: they would outlive it.

use bytes::Bytes;
use futures_util::future::try_join_all;
use strongroom_kit::Failure;

use super::{Clock, end_named, is_engines, name};
use crate::{
    ports::{RequestId, StoreError},
    state::{
        rights,
        token::{self, LEASES},
    },
    storage::{Batch, Cursor, Storage, StorageError},
};

/// Leases that one command ends.
const TOGETHER: usize = 100;
/// Leases that are read concurrently.
const READS: usize = 10;
/// Attempts at one command, if its leases change meanwhile.
const ATTEMPTS: usize = 16;
/// Passes after which new leases are left alone.
const PASSES: usize = 4;
/// Passes after which the revocation fails if orphan tokens are still being created.
const MAX_PASSES: usize = 64;

/// The end of some leases.
#[derive(Default)]
struct Ending {
    batch: Batch,
    /// One is of a token that may have children.
    has_children: bool,
    /// One is of an orphan that another token has created, or of a token that is gone and may have been one.
    has_orphan: bool,
}

/// Ends everything that was issued under a full path, in steps.
pub(crate) async fn end_all_under(
    storage: &Storage,
    prefix: &str,
    request_id: &RequestId,
    clock: Clock,
) -> Result<(), Failure> {
    let folder = format!("{LEASES}/{}", prefix.trim_matches('/'));
    let covers_token_store =
        folder.ends_with("/auth") || format!("{folder}/").contains("/auth/token/");
    for pass in 1..=MAX_PASSES {
        let (mut cursor, mut found, mut has_orphan) = (Cursor::default(), 0, false);
        loop {
            let keys = cursor.keys(storage, &folder, TOGETHER).await?;
            found += keys.len();
            if !keys.is_empty() {
                has_orphan |= end_page(storage, &keys, request_id, clock).await?;
            }
            if keys.len() < TOGETHER {
                break;
            }
        }
        // Only a single page is a snapshot: between two, an orphan can create another behind the cursor and revoke itself.
        let may_have_orphan = covers_token_store && (has_orphan || found >= TOGETHER);
        if found == 0 || (pass >= PASSES && !may_have_orphan) {
            return Ok(());
        }
    }
    Err(Failure::Refused(
        "tokens are still being created under the prefix; stop the client or remove its permission, then revoke again"
            .to_owned(),
    ))
}

/// Ends the leases under these stored keys in one command. Returns [`Ending::has_orphan`].
async fn end_page(
    storage: &Storage,
    keys: &[Bytes],
    request_id: &RequestId,
    clock: Clock,
) -> Result<bool, Failure> {
    for _ in 0..ATTEMPTS {
        let (mut all, now_ms) = (Ending::default(), clock.now_ms());
        for keys in keys.chunks(READS) {
            let endings = try_join_all(keys.iter().map(|key| ending(storage, key, now_ms)));
            for one in endings.await? {
                all.batch.append(one.batch);
                all.has_children |= one.has_children;
                all.has_orphan |= one.has_orphan;
            }
        }
        if all.has_children {
            rights::changed(&mut all.batch);
        }
        // Ending a lease twice does no harm, so the ID need not be the request's.
        let id = request_id.fresh();
        let committed = storage.commit_maintenance(all.batch, &id, clock.deadline());
        match committed.await {
            Ok(_) => return Ok(all.has_orphan),
            Err(StorageError::Store(StoreError::CheckFailed)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::Overtaken)
}

async fn ending(storage: &Storage, key: &[u8], now_ms: u64) -> Result<Ending, Failure> {
    let path = storage.barrier().path(key).map_err(StorageError::from)?;
    let id = path.as_deref().and_then(|path| path.strip_prefix(LEASES));
    let id = id.ok_or(StorageError::Malformed("lease"))?;
    let (id, mut ending) = (id.trim_start_matches('/'), Ending::default());
    if is_engines(id) {
        end_named(storage, id, now_ms, &mut ending.batch).await?;
        return Ok(ending);
    }
    let token_id = name(id).strip_prefix('h').unwrap_or(name(id));
    let entry = token::read(storage, token_id).await?;
    let entry = entry.map(|found| found.entry);
    ending.has_orphan = entry.is_none();
    if let Some(entry) = &entry {
        ending.has_children = token::end(storage, token_id, entry, &mut ending.batch).await?;
        let path = entry.namespace.local(&entry.path);
        ending.has_orphan = entry.parent.is_empty() && path.starts_with("auth/token/");
    }
    if entry.is_none_or(|entry| token::lease_id(&entry, token_id) != id) {
        ending.batch.delete_stored(key.to_vec());
    }
    Ok(ending)
}
