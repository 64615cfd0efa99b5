//! Revokes all leases under a path prefix, including those of tokens.
//!
//! Invariants
//! - On success, every lease under the prefix that existed at the time of the call is revoked. For
//!   a secret, that means that its revocation is pending.
//! - Further passes revoke the leases that are issued meanwhile. Clients that keep logging in do
//!   not prevent success, but a token that keeps creating orphan tokens does, because revoking it
//!   does not revoke them.

use bytes::Bytes;
use futures_util::future::try_join_all;
use strongroom_kit::Failure;

use super::{RevocationClock, is_secret_lease_id, lease_name, revoke_by_id};
use crate::{
    ports::{RequestId, StoreError},
    state::{
        effective_policies,
        token::{self, LEASES_FOLDER},
    },
    storage::{Batch, FolderCursor, Storage, StorageError},
};

/// The maximum number of leases that one command revokes.
const LEASES_PER_COMMAND: usize = 100;
/// The number of leases that are read concurrently.
const CONCURRENT_READS: usize = 10;
/// The maximum number of attempts at a command whose leases change concurrently.
const MAX_ATTEMPTS: usize = 16;
/// The number of passes after which new leases are ignored, unless orphan tokens may be among them.
const MAX_PASSES_WITHOUT_ORPHANS: usize = 4;
/// The number of passes after which the revocation fails if orphan tokens are still being created.
const MAX_PASSES: usize = 64;

/// The batch that revokes some leases, and what kinds of tokens they belong to.
#[derive(Default)]
struct PrefixRevocationBatch {
    batch: Batch,
    /// Whether a lease belongs to a token that may have children.
    has_children: bool,
    /// Whether a lease belongs to an orphan that another token created, or to a deleted token that
    /// may have been one.
    has_orphan: bool,
}

/// Revokes all leases that were issued under a full path, in several commands.
pub(crate) async fn revoke_prefix(
    storage: &Storage,
    prefix: &str,
    request_id: &RequestId,
    clock: RevocationClock,
) -> Result<(), Failure> {
    let folder = format!("{LEASES_FOLDER}/{}", prefix.trim_matches('/'));
    let covers_token_store =
        folder.ends_with("/auth") || format!("{folder}/").contains("/auth/token/");

    for pass in 1..=MAX_PASSES {
        let mut cursor = FolderCursor::default();
        let mut lease_count = 0;
        let mut has_orphan = false;
        loop {
            let keys = cursor
                .next_keys(storage, &folder, LEASES_PER_COMMAND)
                .await?;
            lease_count += keys.len();
            if !keys.is_empty() {
                has_orphan |= revoke_page(storage, &keys, request_id, clock).await?;
            }
            if keys.len() < LEASES_PER_COMMAND {
                break;
            }
        }

        // Only a single page is a consistent view: between two pages, an orphan token can create
        // another, whose stored key the cursor has already passed, and revoke itself.
        let may_have_orphan =
            covers_token_store && (has_orphan || lease_count >= LEASES_PER_COMMAND);
        if lease_count == 0 || (pass >= MAX_PASSES_WITHOUT_ORPHANS && !may_have_orphan) {
            return Ok(());
        }
    }
    Err(Failure::Refused(
        "tokens are still being created under the prefix; \
         stop the client or remove its permission, then revoke again"
            .to_owned(),
    ))
}

/// Revokes the leases under these stored keys in one command. Returns
/// [`PrefixRevocationBatch::has_orphan`].
async fn revoke_page(
    storage: &Storage,
    keys: &[Bytes],
    request_id: &RequestId,
    clock: RevocationClock,
) -> Result<bool, Failure> {
    for _ in 0..MAX_ATTEMPTS {
        let mut combined = PrefixRevocationBatch::default();
        let now_ms = clock.now_ms();
        for keys in keys.chunks(CONCURRENT_READS) {
            let revocations = try_join_all(
                keys.iter()
                    .map(|key| prepare_revocation(storage, key, now_ms)),
            );
            for revocation in revocations.await? {
                combined.batch.append(revocation.batch);
                combined.has_children |= revocation.has_children;
                combined.has_orphan |= revocation.has_orphan;
            }
        }
        if combined.has_children {
            effective_policies::bump_version(&mut combined.batch);
        }

        // Revoking a lease twice is harmless, so a retry need not derive the same ID.
        let id = request_id.derive_unique();
        let committed = storage.commit_maintenance(combined.batch, &id, clock.deadline());
        match committed.await {
            Ok(_) => return Ok(combined.has_orphan),
            Err(StorageError::Store(StoreError::CheckFailed)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::Overtaken)
}

async fn prepare_revocation(
    storage: &Storage,
    key: &[u8],
    now_ms: u64,
) -> Result<PrefixRevocationBatch, Failure> {
    let path = storage.barrier().path(key).map_err(StorageError::from)?;
    let id = path
        .as_deref()
        .and_then(|path| path.strip_prefix(LEASES_FOLDER));
    let id = id.ok_or(StorageError::Malformed("lease"))?;
    let id = id.trim_start_matches('/');

    let mut revocation = PrefixRevocationBatch::default();
    if is_secret_lease_id(id) {
        revoke_by_id(storage, id, now_ms, &mut revocation.batch).await?;
        return Ok(revocation);
    }

    // Any other lease belongs to a token. Its name is `h` and the token's salted ID.
    let token_id = lease_name(id).strip_prefix('h').unwrap_or(lease_name(id));
    let entry = token::read(storage, token_id).await?;
    let entry = entry.map(|stored_token| stored_token.entry);
    revocation.has_orphan = entry.is_none();
    if let Some(entry) = &entry {
        revocation.has_children =
            token::revoke(storage, token_id, entry, &mut revocation.batch).await?;
        let path = entry.namespace.local_path(&entry.path);
        revocation.has_orphan = entry.parent.is_empty() && path.starts_with("auth/token/");
    }
    if entry.is_none_or(|entry| token::lease_id(&entry, token_id) != id) {
        revocation.batch.delete_stored(key.to_vec());
    }
    Ok(revocation)
}
