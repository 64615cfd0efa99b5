//! Leases of secrets that engines have issued and must revoke. The leases of tokens are stored with
//! the tokens.
//!
//! A lease is stored under its ID, `<issuing path>/<name>`. When it expires, or is revoked with its
//! token or by a client, one write deletes it and creates a pending revocation (`debt` in storage
//! paths). The leader executes that (`revocation.rs`), and retries until it succeeds.
//!
//! Invariants
//! - Every dynamic credential that an engine creates in an external system has a lease or a pending
//!   revocation, from before its creation ([`early_commit`]) until it is revoked or its pending
//!   revocation is dropped.
//! - A lease that has expired or was revoked no longer exists for any client, even while its
//!   revocation is pending.
//! - Leases are indexed by expiry time (in the same *buckets* as tokens: one folder for each time
//!   interval), by token and by path, so no lookup reads unrelated leases, however many there are.

mod by_owner;
mod clock;
mod early_commit;
pub(super) mod pending;
mod prefix;
mod scan;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Lease, ZeroizingVec, random, response, time::UnixMillis};

pub(crate) use self::{
    by_owner::revoke_by_owner,
    clock::RevocationClock,
    early_commit::{EarlyCommit, LeaseOwner},
    pending::{
        PendingRevocationScan, due_queues, has_pending_revocations, list_pending_revocations,
    },
    prefix::{revoke_prefix, revoke_prefix_until},
    scan::{IssueCutoff, RevocationCounts},
};
use super::token::{self, EXPIRY_FOLDER, LEASES_FOLDER, owner::TokenOrigin};
use crate::{
    message::error::ApiError,
    ports::Precondition,
    storage::{Batch, FolderCursor, Layer, Storage, StorageError},
};

/// The index of the leases that are revoked with a token: `<token ID>/<name>`.
pub(crate) const BY_TOKEN_FOLDER: &str = "sys/token/lease";
/// The pending revocations: `<mount UUID>/<external system>/<name>`.
pub(crate) const PENDING_REVOCATIONS_FOLDER: &str = "sys/debt";
/// Marks the pending revocations that are due now, under the same paths as in
/// [`PENDING_REVOCATIONS_FOLDER`]. The others wait for their next retry.
pub(crate) const DUE_REVOCATIONS_FOLDER: &str = "sys/debt-due";
pub(crate) const ENTRY_VERSION: u32 = 1;
/// The length of a lease's name, the last segment of its ID, as in Vault. The name of a token's
/// lease is longer.
const NAME_LEN: usize = 24;
/// Length of the name of an imported lease that Vault issued before version 1.0: a UUID.
const UUID_NAME_LEN: usize = 36;
/// The prefix of an entry in an expiry bucket for a lease that expires then.
const LEASE_EXPIRY_TAG: char = 'l';
/// The prefix of an entry in an expiry bucket for a pending revocation that is retried then.
pub(super) const REVOCATION_RETRY_TAG: char = 'd';
/// The delay before an undecodable lease or pending revocation is read again, by then perhaps by a
/// newer software version that can decode it.
pub(super) const UNREADABLE_RETRY_DELAY: Duration = Duration::from_secs(600);
/// A revocation that has been pending this long is reported as irrevocable, even if no attempt has
/// failed yet.
const IRREVOCABLE_AFTER: Duration = Duration::from_secs(60);

/// A lease as it is stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LeaseEntry {
    pub(crate) version: u32,
    /// The UUID of the mount that issued the lease, which survives a remount.
    pub(crate) mount: String,
    /// The name of the external system that holds the credential; see [`Lease::system`].
    pub(crate) system: String,
    /// The salted ID of the token that the lease is revoked with, or empty for none.
    pub(crate) token: String,
    /// When the lease was issued. All times are in milliseconds since the Unix epoch.
    pub(crate) issued_ms: u64,
    pub(crate) expires_ms: u64,
    /// When the lease was last renewed, or 0 if never.
    pub(crate) renewed_ms: u64,
    /// In seconds, like `max_ttl`; see [`Lease`].
    pub(crate) ttl: u64,
    pub(crate) max_ttl: u64,
    /// The TTL that the lease's batch token had left at the time of issue. It limits renewals,
    /// because nothing revokes the lease when that token expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) batch_token_ttl: Option<u64>,
    /// The origin of the lease's batch token, by which the revocation of an owner finds the lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) batch_token: Option<Box<TokenOrigin>>,
    pub(crate) renewable: bool,
    /// Whether the lease is provisional ([`early_commit`]): its credential may not exist yet, and
    /// no client has received it. `false` once the lease is issued.
    #[serde(rename = "announced")]
    pub(crate) is_provisional: bool,
    /// The engine's internal data for renewal and revocation.
    pub(crate) internal: serde_json::Map<String, serde_json::Value>,
}

/// A lease as it was read from storage.
#[derive(Clone)]
pub(crate) struct StoredLease {
    /// The lease ID.
    pub(crate) id: String,
    pub(crate) entry: LeaseEntry,
    /// The log index of the lease's last write.
    pub(crate) mod_index: u64,
}

/// A credential whose lease has ended, and that its engine has not revoked yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PendingRevocation {
    /// The lease ID.
    pub(crate) id: String,
    /// The UUID of the mount that issued the lease.
    pub(crate) mount: String,
    /// The name of the external system that holds the credential; see [`Lease::system`].
    pub(super) system: String,
    /// When the lease expired or was revoked.
    #[serde(rename = "since_ms")]
    pub(crate) pending_since: UnixMillis,
    /// The number of failed attempts.
    pub(crate) attempts: u32,
    /// The error of the last failed attempt.
    pub(crate) error: String,
    pub(super) internal: serde_json::Map<String, serde_json::Value>,
}

impl PendingRevocation {
    /// Whether it is reported to operators as irrevocable.
    pub(crate) fn is_irrevocable(&self, now_ms: u64) -> bool {
        self.attempts > 0 || self.pending_since + IRREVOCABLE_AFTER < UnixMillis(now_ms)
    }

    /// Its path below [`PENDING_REVOCATIONS_FOLDER`] and [`DUE_REVOCATIONS_FOLDER`].
    pub(super) fn queue_path(&self) -> String {
        format!("{}/{}/{}", self.mount, self.system, lease_name(&self.id))
    }
}

/// The last segment of a lease ID.
pub(super) fn lease_name(id: &str) -> &str {
    id.rsplit_once('/').map_or(id, |(_, name)| name)
}

/// Whether `id` belongs to the lease of a secret rather than of a token.
pub(crate) fn is_secret_lease_id(id: &str) -> bool {
    matches!(lease_name(id).len(), NAME_LEN | UUID_NAME_LEN)
}

/// Generates the ID of a lease that a request to `path` issues.
fn new_id(path: &str) -> Result<String, Failure> {
    let name = random::base62(NAME_LEN)?;
    Ok(format!("{}/{}", path.trim_end_matches('/'), *name))
}

fn lease_path(id: &str) -> String {
    format!("{LEASES_FOLDER}/{id}")
}

fn expiry_index_path(name: &str, expires_ms: u64) -> String {
    format!(
        "{EXPIRY_FOLDER}/{}/{LEASE_EXPIRY_TAG}{name}",
        token::expiry_bucket(expires_ms)
    )
}

impl LeaseEntry {
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms <= now_ms
    }

    /// The lease in the form that engines use.
    pub(crate) fn to_lease(&self) -> Result<Lease, Failure> {
        Ok(Lease {
            ttl: self.ttl,
            max_ttl: self.max_ttl,
            renewable: self.renewable,
            system: self.system.clone(),
            internal: response::to_json_bytes(&self.internal)?,
        })
    }

    /// Takes the TTL settings and internal data from `lease`, and sets the expiry to `ttl` seconds
    /// after `now`.
    pub(crate) fn set_ttl(
        &mut self,
        lease: &Lease,
        ttl: u64,
        now: UnixMillis,
    ) -> Result<(), Failure> {
        self.internal = parse_internal_data(&lease.internal)?;
        self.ttl = lease.ttl;
        self.max_ttl = lease.max_ttl;
        self.expires_ms = (now + Duration::from_secs(ttl)).0;
        Ok(())
    }
}

fn parse_internal_data(
    text: &ZeroizingVec,
) -> Result<serde_json::Map<String, serde_json::Value>, Failure> {
    serde_json::from_slice(text).map_err(|_| {
        Failure::Internal("the internal data of a lease is not a JSON object".to_owned())
    })
}

/// Reads the lease with this ID. It may be expired or provisional.
pub(crate) async fn read(storage: &Storage, id: &str) -> Result<Option<StoredLease>, StorageError> {
    if !is_secret_lease_id(id) {
        return Ok(None);
    }
    let Some(stored) = storage.get(&lease_path(id), Layer::Barrier).await? else {
        return Ok(None);
    };

    let entry: LeaseEntry = stored.to_record("lease")?;
    if entry.version != ENTRY_VERSION {
        return Err(StorageError::Malformed("lease"));
    }
    Ok(Some(StoredLease {
        id: id.to_owned(),
        entry,
        mod_index: stored.mod_index,
    }))
}

pub(super) fn to_json(value: &impl Serialize) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(value)
        .map_err(|_| ApiError::Internal("failed to encode a lease as JSON".to_owned()))
}

/// Adds the writes of a lease and its index entries to `batch`. `old_expires_ms` is the previous
/// expiry time of an existing lease.
pub(crate) fn put(
    id: &str,
    old_expires_ms: Option<u64>,
    entry: &LeaseEntry,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let name = lease_name(id);
    let expiry_path = expiry_index_path(name, entry.expires_ms);
    let old_expiry_path =
        old_expires_ms.map(|old_expires_ms| expiry_index_path(name, old_expires_ms));
    batch.deletes(old_expiry_path.filter(|old_expiry_path| *old_expiry_path != expiry_path));
    batch.put(lease_path(id), to_json(entry)?, Layer::Barrier);
    batch.put(expiry_path, id.as_bytes().to_vec(), Layer::Barrier);
    if !entry.token.is_empty() {
        let token_index_path = format!("{BY_TOKEN_FOLDER}/{}/{name}", entry.token);
        batch.put(token_index_path, id.as_bytes().to_vec(), Layer::Barrier);
    }
    Ok(())
}

/// Deletes a lease and its index entries, on the precondition that the lease is unchanged.
fn delete(stored_lease: &StoredLease, batch: &mut Batch) {
    let StoredLease {
        id,
        entry,
        mod_index,
    } = stored_lease;
    let name = lease_name(id);
    batch.check(lease_path(id), Precondition::ModIndex(*mod_index));
    batch.delete(lease_path(id));
    batch.delete(expiry_index_path(name, entry.expires_ms));
    if !entry.token.is_empty() {
        batch.delete(format!("{BY_TOKEN_FOLDER}/{}/{name}", entry.token));
    }
}

/// Replaces a lease with a pending revocation, which it returns, on the precondition that the lease
/// is unchanged.
pub(crate) fn revoke(
    stored_lease: &StoredLease,
    now_ms: u64,
    batch: &mut Batch,
) -> Result<PendingRevocation, ApiError> {
    delete(stored_lease, batch);
    queue_revocation(&stored_lease.id, &stored_lease.entry, now_ms, batch)
}

/// Adds the pending revocation of a lease to `batch`, and marks it as due.
pub(crate) fn queue_revocation(
    id: &str,
    entry: &LeaseEntry,
    now_ms: u64,
    batch: &mut Batch,
) -> Result<PendingRevocation, ApiError> {
    let revocation = PendingRevocation {
        id: id.to_owned(),
        mount: entry.mount.clone(),
        system: entry.system.clone(),
        pending_since: UnixMillis(now_ms),
        attempts: 0,
        error: String::new(),
        internal: entry.internal.clone(),
    };
    queue(revocation, batch)
}

/// Like [`queue_revocation`], for a secret that a request to `path` has created in the mount with
/// the UUID `mount`, and that has not become `lease`.
pub(crate) fn queue_unissued(
    (path, mount): (&str, &str),
    lease: &Lease,
    now_ms: u64,
    batch: &mut Batch,
) -> Result<PendingRevocation, ApiError> {
    let revocation = PendingRevocation {
        id: new_id(path)?,
        mount: mount.to_owned(),
        system: lease.system.clone(),
        pending_since: UnixMillis(now_ms),
        attempts: 0,
        error: String::new(),
        internal: parse_internal_data(&lease.internal)?,
    };
    queue(revocation, batch)
}

fn queue(revocation: PendingRevocation, batch: &mut Batch) -> Result<PendingRevocation, ApiError> {
    let queue_path = revocation.queue_path();
    batch.put(
        format!("{PENDING_REVOCATIONS_FOLDER}/{queue_path}"),
        to_json(&revocation)?,
        Layer::Barrier,
    );
    batch.put(
        format!("{DUE_REVOCATIONS_FOLDER}/{queue_path}"),
        Vec::new(),
        Layer::Barrier,
    );
    Ok(revocation)
}

pub(crate) async fn read_text(
    storage: &Storage,
    path: &str,
) -> Result<Option<String>, StorageError> {
    let stored = storage.get(path, Layer::Barrier).await?;
    Ok(stored.map(|stored| String::from_utf8_lossy(&stored.value).into_owned()))
}

/// Processes the entry `name` of an elapsed expiry bucket: expires a lease, or marks a pending
/// revocation as due. Adds the ID of an expired lease to `expired`. Returns `false` if the entry is
/// of neither kind.
pub(crate) async fn process_expiry_entry(
    storage: &Storage,
    folder: &str,
    name: &str,
    now_ms: u64,
    batch: &mut Batch,
    expired: &mut Vec<String>,
) -> Result<bool, ApiError> {
    let has_tag = |tag: char| name.strip_prefix(tag).is_some_and(is_secret_lease_id);
    if !has_tag(LEASE_EXPIRY_TAG) && !has_tag(REVOCATION_RETRY_TAG) {
        return Ok(false);
    }

    let target = read_text(storage, &format!("{folder}/{name}")).await?;
    let Some(target) = target else {
        return Ok(true);
    };

    if has_tag(REVOCATION_RETRY_TAG) {
        let key = storage.stored_key(&format!("{PENDING_REVOCATIONS_FOLDER}/{target}"))?;
        if storage.mod_index(&key).await?.is_some() {
            batch.put(
                format!("{DUE_REVOCATIONS_FOLDER}/{target}"),
                Vec::new(),
                Layer::Barrier,
            );
        }
        return Ok(true);
    }

    match read(storage, &target).await {
        Ok(Some(stored_lease)) if stored_lease.entry.is_expired(now_ms) => {
            revoke(&stored_lease, now_ms, batch)?;
            expired.push(stored_lease.id);
        }
        Ok(_) => {}
        Err(error @ StorageError::Malformed(_)) => {
            tracing::warn!(%error, "failed to read an expired lease; its revocation will be retried");
            let retry_at = UnixMillis(now_ms) + UNREADABLE_RETRY_DELAY;
            let retry_path = expiry_index_path(lease_name(&target), retry_at.0);
            batch.put(retry_path, target.into_bytes(), Layer::Barrier);
        }
        Err(error) => return Err(error.into()),
    }
    Ok(true)
}

/// Revokes up to `budget` leases of a revoked token, starting at `cursor`, and deducts them from
/// `budget`.
pub(crate) async fn revoke_by_token(
    storage: &Storage,
    token_id: &str,
    cursor: &mut FolderCursor,
    now_ms: u64,
    budget: &mut usize,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let folder = format!("{BY_TOKEN_FOLDER}/{token_id}");
    for name in cursor.next_names(storage, &folder, *budget).await? {
        *budget -= 1;
        let index_path = format!("{folder}/{name}");
        let id = read_text(storage, &index_path).await?.unwrap_or_default();
        batch.delete(index_path);
        match read(storage, &id).await {
            Ok(Some(stored_lease)) => drop(revoke(&stored_lease, now_ms, batch)?),
            Ok(None) => {}
            Err(error @ StorageError::Malformed(_)) => {
                tracing::warn!(%error, "failed to read a lease of a revoked token; it remains until it expires");
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
