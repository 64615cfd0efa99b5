//! Leases of secrets that engines have issued and must revoke. Those of tokens are kept with the tokens.
//!
//! A lease is stored under its id, `<path that gave it out>/<name>`. When it ends, by its time, with its token or at a client's request,
//! it leaves that place in one write and becomes a debt: something that has to be revoked, which the leader does (`revocation.rs`) and tries
//! again until it succeeds.
//!
//! Invariants
//! - There is a lease or a debt for everything that an engine has made elsewhere, from before it is made ([`early`]) until it is gone.
//! - What has ended is no lease any more for anybody, whether it has been revoked or not.
//! - Leases are found by time in the buckets that tokens are found in, by token, and by path. Nothing else is read, however many there are.

mod clock;
mod early;
pub(super) mod pending;
mod prefix;

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Lease, Text, answer, made};

pub(crate) use self::{
    clock::Clock,
    early::{Early, Owner},
    pending::{Pending, debts, due_queues, owes},
    prefix::end_all_under,
};
use super::token::{self, EXPIRY, LEASES};
use crate::{
    message::error::ApiError,
    ports::Expect,
    storage::{Batch, Cursor, Layer, Storage, StorageError},
};

/// `<token's id>/<name>`: leases that end with the token.
const BY_TOKEN: &str = "sys/token/lease";
/// `<mount's UUID>/<other system>/<name>`: what is to be revoked.
pub(crate) const DEBTS: &str = "sys/debt";
/// The same names: now. Others wait until their turn comes again.
pub(super) const DUE: &str = "sys/debt-due";
pub(super) const ENTRY_VERSION: u32 = 1;
/// Characters of a lease's name, as in Vault. That of a token's lease is longer.
const NAME_LEN: usize = 24;
/// Length of the name of an imported lease that Vault issued before version 1.0: a UUID.
const UUID_NAME_LEN: usize = 36;
/// What stands in front of a name in a bucket of time: a lease ends then, or a debt is due again.
const ENDS: char = 'l';
pub(super) const AGAIN: char = 'd';
/// Delay before a lease or debt that cannot be decoded is read again, by then perhaps by a newer version.
pub(super) const UNREADABLE_RETRY_MS: u64 = 600_000;
/// A debt that has waited so long is shown as irrevocable, though no attempt has failed yet.
const PATIENCE_MS: u64 = 60_000;

/// A lease as it is stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LeaseEntry {
    pub(super) version: u32,
    /// UUID of the mount that gave it out, whatever its path is now.
    pub(crate) mount: String,
    /// See [`Lease::system`].
    pub(super) system: String,
    /// Id of the token that it ends with; empty: none.
    pub(super) token: String,
    /// Milliseconds since the Unix epoch.
    pub(crate) issued_ms: u64,
    pub(crate) expires_ms: u64,
    /// 0: never.
    pub(crate) renewed_ms: u64,
    /// Seconds; see [`Lease`].
    pub(super) ttl: u64,
    pub(super) max_ttl: u64,
    pub(crate) renewable: bool,
    /// Only announced: what it is about may not be there yet, and nobody has it.
    pub(crate) announced: bool,
    /// What the engine keeps.
    pub(crate) internal: serde_json::Map<String, serde_json::Value>,
}

/// A lease and where it was found.
#[derive(Clone)]
pub(crate) struct Found {
    /// The lease's id.
    pub(crate) id: String,
    pub(crate) entry: LeaseEntry,
    /// Log index of its last write.
    pub(crate) mod_index: u64,
}

/// What has to be revoked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Debt {
    /// The lease's id.
    pub(crate) id: String,
    pub(crate) mount: String,
    pub(super) system: String,
    /// When the lease ended; milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
    /// How often it was tried in vain.
    pub(crate) attempts: u32,
    /// Why not, the last time.
    pub(crate) error: String,
    pub(super) internal: serde_json::Map<String, serde_json::Value>,
}

impl Debt {
    /// Whether operators are to be told of it.
    pub(crate) fn is_irrevocable(&self, now_ms: u64) -> bool {
        self.attempts > 0 || self.since_ms + PATIENCE_MS < now_ms
    }

    pub(super) fn place(&self) -> String {
        format!("{}/{}/{}", self.mount, self.system, name(&self.id))
    }
}

/// A lease's own part of its id.
pub(super) fn name(id: &str) -> &str {
    id.rsplit_once('/').map_or(id, |(_, name)| name)
}

/// Whether it is the id of a lease that an engine gave out, and not of a token's.
pub(crate) fn is_engines(id: &str) -> bool {
    matches!(name(id).len(), NAME_LEN | UUID_NAME_LEN)
}

/// A new id for what the request to `path` gives out.
fn new_id(path: &str) -> Result<String, Failure> {
    let name = made::base62(NAME_LEN)?;
    Ok(format!("{}/{}", path.trim_end_matches('/'), &*name))
}

fn at(id: &str) -> String {
    format!("{LEASES}/{id}")
}

fn ends_at(name: &str, expires_ms: u64) -> String {
    format!("{EXPIRY}/{}/{ENDS}{name}", token::bucket(expires_ms))
}

impl LeaseEntry {
    pub(crate) fn is_over(&self, now_ms: u64) -> bool {
        self.expires_ms <= now_ms
    }

    /// What it was given out with.
    pub(crate) fn lease(&self) -> Result<Lease, Failure> {
        Ok(Lease {
            ttl: self.ttl,
            max_ttl: self.max_ttl,
            renewable: self.renewable,
            system: self.system.clone(),
            internal: answer::text(&self.internal)?,
        })
    }

    /// As `lease` says, for `ttl` seconds from now on.
    pub(crate) fn live(&mut self, lease: &Lease, ttl: u64, now_ms: u64) -> Result<(), Failure> {
        self.internal = internal(&lease.internal)?;
        (self.ttl, self.max_ttl) = (lease.ttl, lease.max_ttl);
        self.expires_ms = now_ms.saturating_add(ttl.saturating_mul(1000));
        Ok(())
    }
}

fn internal(text: &Text) -> Result<serde_json::Map<String, serde_json::Value>, Failure> {
    serde_json::from_slice(text).map_err(|_| {
        Failure::Internal("the internal data of a lease is not a JSON object".to_owned())
    })
}

/// The lease with this id. It may be over, or only announced.
pub(crate) async fn read(storage: &Storage, id: &str) -> Result<Option<Found>, StorageError> {
    if !is_engines(id) {
        return Ok(None);
    }
    let Some(stored) = storage.get(&at(id), Layer::Barrier).await? else {
        return Ok(None);
    };
    let malformed = StorageError::Malformed("lease");
    let entry: LeaseEntry =
        strongroom_kit::record::decode(&stored.value).map_err(|_| malformed.clone())?;
    if entry.version != ENTRY_VERSION {
        return Err(malformed);
    }
    Ok(Some(Found {
        id: id.to_owned(),
        entry,
        mod_index: stored.mod_index,
    }))
}

pub(super) fn json(value: &impl Serialize) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(value)
        .map_err(|_| ApiError::Internal("failed to encode a lease as JSON".to_owned()))
}

/// Writes a lease that ended at `was_ms`, if it is not new, and what it is found by.
pub(crate) fn put(
    id: &str,
    was_ms: Option<u64>,
    entry: &LeaseEntry,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let name = name(id);
    let ends = ends_at(name, entry.expires_ms);
    let was = was_ms.map(|was_ms| ends_at(name, was_ms));
    batch.deletes(was.filter(|was| *was != ends));
    batch.put(at(id), json(entry)?, Layer::Barrier);
    batch.put(ends, id.as_bytes().to_vec(), Layer::Barrier);
    if !entry.token.is_empty() {
        let by_token = format!("{BY_TOKEN}/{}/{name}", entry.token);
        batch.put(by_token, id.as_bytes().to_vec(), Layer::Barrier);
    }
    Ok(())
}

/// Deletes a lease and its index entries. Applied only if nobody else has changed it.
fn delete(found: &Found, batch: &mut Batch) {
    let Found {
        id,
        entry,
        mod_index,
    } = found;
    let name = name(id);
    batch.check(at(id), Expect::ModIndex(*mod_index));
    batch.delete(at(id));
    batch.delete(ends_at(name, entry.expires_ms));
    if !entry.token.is_empty() {
        batch.delete(format!("{BY_TOKEN}/{}/{name}", entry.token));
    }
}

/// Ends a lease: what is left of it is the debt that is returned. Applied only if nobody else has changed it.
pub(crate) fn end(found: &Found, now_ms: u64, batch: &mut Batch) -> Result<Debt, ApiError> {
    delete(found, batch);
    queue_revocation(&found.id, &found.entry, now_ms, batch)
}

/// Writes the debt of a lease that has ended.
pub(super) fn queue_revocation(
    id: &str,
    entry: &LeaseEntry,
    now_ms: u64,
    batch: &mut Batch,
) -> Result<Debt, ApiError> {
    let debt = Debt {
        id: id.to_owned(),
        mount: entry.mount.clone(),
        system: entry.system.clone(),
        since_ms: now_ms,
        attempts: 0,
        error: String::new(),
        internal: entry.internal.clone(),
    };
    let place = debt.place();
    batch.put(format!("{DEBTS}/{place}"), json(&debt)?, Layer::Barrier);
    batch.put(format!("{DUE}/{place}"), Vec::new(), Layer::Barrier);
    Ok(debt)
}

async fn text_at(storage: &Storage, path: &str) -> Result<Option<String>, StorageError> {
    let stored = storage.get(path, Layer::Barrier).await?;
    Ok(stored.map(|stored| String::from_utf8_lossy(&stored.value).into_owned()))
}

/// Does what `name` in a bucket of time is about, if it is about leases: the bucket is over. Adds the id of a lease that it ends to `expired`.
pub(crate) async fn is_time(
    storage: &Storage,
    folder: &str,
    name: &str,
    now_ms: u64,
    batch: &mut Batch,
    expired: &mut Vec<String>,
) -> Result<bool, ApiError> {
    let is = |kind: char| name.strip_prefix(kind).is_some_and(is_engines);
    if !is(ENDS) && !is(AGAIN) {
        return Ok(false);
    }
    let about = text_at(storage, &format!("{folder}/{name}")).await?;
    let Some(about) = about else {
        return Ok(true);
    };
    if is(AGAIN) {
        let key = storage.stored_key(&format!("{DEBTS}/{about}"))?;
        if storage.mod_index(&key).await?.is_some() {
            batch.put(format!("{DUE}/{about}"), Vec::new(), Layer::Barrier);
        }
        return Ok(true);
    }
    match read(storage, &about).await {
        Ok(Some(found)) if found.entry.is_over(now_ms) => {
            end(&found, now_ms, batch)?;
            expired.push(found.id);
        }
        Ok(_) => {}
        Err(error @ StorageError::Malformed(_)) => {
            tracing::warn!(%error, "failed to read an expired lease; its revocation will be retried");
            let later = ends_at(self::name(&about), now_ms + UNREADABLE_RETRY_MS);
            batch.put(later, about.into_bytes(), Layer::Barrier);
        }
        Err(error) => return Err(error.into()),
    }
    Ok(true)
}

/// Ends leases of a token that has ended, from `cursor` on and as far as there is `room`.
pub(crate) async fn end_of_token(
    storage: &Storage,
    token: &str,
    cursor: &mut Cursor,
    now_ms: u64,
    room: &mut usize,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let folder = format!("{BY_TOKEN}/{token}");
    for name in cursor.names(storage, &folder, *room).await? {
        *room -= 1;
        let place = format!("{folder}/{name}");
        let id = text_at(storage, &place).await?.unwrap_or_default();
        batch.delete(place);
        match read(storage, &id).await {
            Ok(Some(found)) => drop(end(&found, now_ms, batch)?),
            Ok(None) => {}
            Err(error @ StorageError::Malformed(_)) => {
                tracing::warn!(%error, "failed to read a lease of a revoked token; it remains until it expires");
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Ends the leases with these names in a folder, and whatever else stands there under such a name.
async fn end_named(
    storage: &Storage,
    id: &str,
    now_ms: u64,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    match read(storage, id).await? {
        Some(found) => end(&found, now_ms, batch).map(drop),
        None => {
            batch.delete(at(id));
            Ok(())
        }
    }
}
