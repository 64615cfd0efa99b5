//! The leader's expiry sweep: ends expired tokens and leases, and removes what ended tokens have left.
//!
//! A token is dead on every node from its last moment on, swept or not; this only takes away what is no longer needed.
//!
//! Invariants
//! - What ends in the same [`BUCKET`](crate::token) of time is found together, by its name: nothing else is read, however many tokens there
//!   are, and a new leader goes on at once.
//! - Work is done in bounded steps, each of which leaves a note of what is left. A leader that dies in between leaves the rest to the next.
//! - Nothing keeps the rest from being cleared away: not how much there is, not a damaged entry, not a clock that was wrong for a while.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use metrics::{counter, describe_counter};

use super::workers::Workers;
use crate::{
    message::error::ApiError,
    ports::{BarrierError, Expect, RequestId},
    state::{
        core::Core,
        leases, rights,
        token::{self, BUCKET, ENDED, EXPIRY},
    },
    storage::{Batch, Layer, MAX_LISTED, Storage, StorageError},
    sys::cluster::versions,
};

/// For a step.
const STEP: Duration = Duration::from_secs(10);
/// What one command ends or removes.
const TOGETHER: usize = 100;
/// Steps after which something else has its turn.
const STEPS: usize = 100;
/// The first bucket that may not be empty.
const NEXT: &str = "sys/expiry-next";
/// Empty buckets after which that is written down, though nothing was found.
const QUIET: u64 = 3600 / BUCKET;
/// Buckets after which the names of all are listed. A request that was slow, or whose clock was behind, puts its lease into a
/// bucket that has been swept already.
const RESCAN: u64 = 600 / BUCKET;
const EXPIRED: &str = "vault.expire.lease_expiration";

/// How far the leader is. A new one begins with a new one of these.
#[derive(Default)]
pub struct Broom {
    /// The first bucket that is to be looked at, as far as is known.
    next: Option<u64>,
    /// That this version leads is written down.
    recorded: bool,
    /// What goes on beside it.
    workers: Workers,
}

impl Broom {
    /// Sweeps once. Only the leader can; it is to be done every second or so, and when [`Core::sweep_wanted`] returns.
    ///
    /// # Errors
    /// The rest is done by the next round, whoever leads then.
    pub async fn sweep(&mut self, core: &Arc<Core>, now_ms: u64) -> Result<(), ApiError> {
        let mut recorded = Ok(());
        if !self.recorded {
            recorded = versions::record(core, now_ms, deadline()).await;
            self.recorded = recorded.is_ok();
        }
        let cleared = clear_all(core, now_ms).await;
        let expired = expire(core, &mut self.next, now_ms).await;
        self.workers.attend(core, now_ms).await?;
        recorded.and(expired).and(cleared)
    }

    /// Waits for what was begun: the revocation of leases' secrets, and the engines' regular work. For tests; a server never waits.
    pub async fn finish(&mut self) {
        self.workers.finish().await;
    }
}

fn deadline() -> Instant {
    Instant::now() + STEP
}

async fn commit(storage: &Storage, batch: Batch) -> Result<(), ApiError> {
    storage
        .commit_maintenance(batch, &RequestId::random(), deadline())
        .await?;
    Ok(())
}

/// Ends what is out of time. `next`: the first bucket that is to be looked at, as far as this leader knows.
async fn expire(core: &Core, next: &mut Option<u64>, now_ms: u64) -> Result<(), ApiError> {
    let storage = core.storage();
    let current = now_ms / 1000 / BUCKET;
    let stored = storage.get(NEXT, Layer::Barrier).await?;
    let stored: Option<u64> =
        stored.and_then(|stored| std::str::from_utf8(&stored.value).ok()?.parse().ok());
    let first = match next.or(stored) {
        // The clock was wrong for a while: nobody knows what was passed over.
        Some(first) if first > current => 0,
        first => first.unwrap_or(current),
    };
    let mut found = false;
    for bucket in buckets(storage, first, current).await? {
        let folder = format!("{EXPIRY}/{}", token::bucket(bucket * BUCKET * 1000));
        loop {
            let names = storage.some_of(&folder, TOGETHER).await?;
            if names.is_empty() {
                break;
            }
            found = true;
            end_expired(core, &folder, &names, now_ms).await?;
        }
    }
    *next = Some(current);
    let is_right = |stored: &u64| (0..=QUIET).contains(&current.wrapping_sub(*stored));
    if found || !stored.as_ref().is_some_and(is_right) {
        let mut batch = Batch::default();
        batch.put(NEXT, current.to_string().into_bytes(), Layer::Barrier);
        commit(storage, batch).await?;
    }
    Ok(())
}

/// Those before `current` that may not be empty. Those before `first` were empty when they were last read.
async fn buckets(
    storage: &Storage,
    first: u64,
    current: u64,
) -> Result<BTreeSet<u64>, StorageError> {
    let mut buckets = BTreeSet::new();
    // Else nobody has swept for long, or the clock has jumped: there are fewer buckets than moments.
    if current - first <= 2 * QUIET {
        buckets.extend(first..current);
    }
    if first / RESCAN != current / RESCAN {
        let names = storage.some_of(EXPIRY, MAX_LISTED).await?;
        let stored = names
            .iter()
            .filter_map(|name| u64::from_str_radix(name.trim_end_matches('/'), 16).ok());
        buckets.extend(stored.filter(|bucket| *bucket < current));
    }
    Ok(buckets)
}

async fn end_expired(
    core: &Core,
    folder: &str,
    names: &[String],
    now_ms: u64,
) -> Result<(), ApiError> {
    let storage = core.storage();
    let (mut batch, mut had_children) = (Batch::default(), false);
    // Full paths, which tell the namespace.
    let mut expired = Vec::new();
    for name in names {
        batch.delete(format!("{folder}/{name}"));
        if leases::is_time(storage, folder, name, now_ms, &mut batch, &mut expired).await? {
            continue;
        }
        let id = name.strip_prefix('h').unwrap_or(name);
        if let Some(found) = read(storage, id).await?
            && found.entry.is_expired(now_ms)
        {
            batch.check(&found.at, Expect::ModIndex(found.mod_index));
            had_children |= token::end(storage, id, &found.entry, &mut batch).await?;
            expired.push(found.entry.path);
        }
    }
    if had_children {
        rights::changed(&mut batch);
    }
    commit(storage, batch).await?;
    let mounts = core.mounts().known();
    describe_counter!(EXPIRED, "Leases of tokens and secrets that expired");
    for path in expired {
        counter!(EXPIRED, "namespace" => mounts.namespace_of(&path).metric_label()).increment(1);
    }
    Ok(())
}

/// A token's entry; `None` too if nobody will ever be able to read it.
async fn read(storage: &Storage, id: &str) -> Result<Option<token::Read>, StorageError> {
    match token::read(storage, id).await {
        Err(StorageError::Malformed(_) | StorageError::Barrier(BarrierError::Damaged)) => {
            tracing::warn!(
                "the entry of an expired or revoked token is damaged and cannot be cleaned up"
            );
            Ok(None)
        }
        other => other,
    }
}

/// Clears away what ended tokens have left: the tokens below them, leases, and secrets of their own.
async fn clear_all(core: &Core, now_ms: u64) -> Result<(), ApiError> {
    let storage = core.storage();
    for _ in 0..STEPS {
        let ended = storage.some_of(ENDED, TOGETHER).await?;
        if ended.is_empty() {
            return Ok(());
        }
        let (mut batch, mut room) = (Batch::default(), TOGETHER);
        for id in ended {
            if room > 0 {
                clear(core, &id, now_ms, &mut room, &mut batch).await?;
            }
        }
        commit(storage, batch).await?;
    }
    core.sweep_soon();
    Ok(())
}

/// Clears away what the token with this id has left, as far as there is `room`; with the last of it the note goes.
async fn clear(
    core: &Core,
    id: &str,
    now_ms: u64,
    room: &mut usize,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let storage = core.storage();
    let note = format!("{ENDED}/{id}");
    let Some(owner) = storage.get(&note, Layer::Barrier).await? else {
        return Ok(());
    };
    for child in token::children(storage, id, *room).await? {
        *room -= 1;
        batch.delete(format!("{}/{id}/{child}", token::CHILDREN));
        if let Some(found) = read(storage, &child).await? {
            token::end(storage, &child, &found.entry, batch).await?;
        }
    }
    if *room > 0 {
        leases::end_of_token(storage, id, now_ms, room, batch).await?;
    }
    let mounts = core.mounts().current(storage).await?;
    let owner = String::from_utf8_lossy(&owner.value);
    let (namespace, owner) = owner.split_at(owner.rfind('/').map_or(0, |at| at + 1));
    let cubbyhole = mounts.mounts.get(&[namespace, "cubbyhole/"].concat());
    if let Some(cubbyhole) = cubbyhole.filter(|mount| mount.kind == "cubbyhole")
        && *room > 0
    {
        let folder = format!("{}/{owner}", cubbyhole.folder());
        for secret in storage.stored_keys(&folder, *room).await? {
            *room -= 1;
            batch.delete_stored(secret.to_vec());
        }
    }
    if *room > 0 {
        batch.delete(note);
    }
    Ok(())
}
