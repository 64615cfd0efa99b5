//! The leader's expiry sweep: ends expired tokens and leases, and removes what ended tokens have left.
//!
//! A token is dead on every node from its last moment on, swept or not; this only takes away what is no longer needed.
//!
//! Invariants
//! - What ends in the same [`BUCKET`](crate::token) of time is found together, by its name: nothing else is read, however many tokens there
//!   are, and a new leader goes on at once.
//! - Work is done in bounded steps, each of which leaves a note of what is left. A leader that dies in between leaves the rest to the next.
//! - Nothing keeps the rest from being cleared away: not how much there is, not a damaged entry, not a clock that was wrong for a while.

use std::{collections::BTreeSet, sync::Arc};

use metrics::{counter, describe_counter};

use super::{
    import_reminder::Reminder,
    step::{STEPS, TOGETHER, commit, deadline, read},
    token_cleanup::Cleanup,
    workers::Workers,
};
use crate::{
    message::error::ApiError,
    ports::{BarrierError, Expect, replication::DrMode},
    state::{
        core::Core,
        leases, rights,
        token::{self, BUCKET, EXPIRY},
    },
    storage::{Batch, Cursor, Layer, MAX_LISTED, Storage, StorageError},
    sys::cluster::versions,
};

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
    expiry: Expiry,
    cleanup: Cleanup,
    /// That this version leads is written down.
    recorded: bool,
    /// What goes on beside it.
    workers: Workers,
    /// Log index of the import's state in the last round; 0: there was no import.
    import_version: u64,
    reminder: Reminder,
}

impl Broom {
    /// Sweeps once. Only the leader can; it is to be done every second or so, and when [`Core::sweep_wanted`] returns.
    ///
    /// # Errors
    /// The rest is done by the next round, whoever leads then.
    pub async fn sweep(&mut self, core: &Arc<Core>, now_ms: u64) -> Result<(), ApiError> {
        if is_secondary(core.storage()).await? {
            // Ends its tasks: the primary is in charge of leases and of other systems.
            *self = Self::default();
            return Ok(());
        }
        let (version, import) = core.mounts().current(core.storage()).await?.import.clone();
        self.reminder.follow(&import);
        if std::mem::replace(&mut self.import_version, version) != version {
            // Imported leases may lie in buckets that were swept before.
            self.expiry = Expiry {
                next: Some(0),
                ..Expiry::default()
            };
            self.cleanup = Cleanup::default();
        }
        if import.is_incomplete() {
            // Ends its tasks, such as the deletion of a namespace.
            self.workers = Workers::default();
            return Ok(());
        }
        let mut recorded = Ok(());
        if !self.recorded {
            recorded = versions::record(core, now_ms, deadline()).await;
            self.recorded = recorded.is_ok();
        }
        let cleared = self.cleanup.run(core, now_ms).await;
        let expired = self.expiry.run(core, now_ms).await;
        self.workers.attend(core, now_ms).await?;
        recorded.and(expired).and(cleared)
    }

    /// Waits for what was begun: the revocation of leases' secrets, and the engines' regular work. For tests; a server never waits.
    pub async fn finish(&mut self) {
        self.workers.finish().await;
    }
}

/// A new leader may not have opened the keyring of a demotion yet.
async fn is_secondary(storage: &Storage) -> Result<bool, BarrierError> {
    let barrier = storage.barrier();
    if barrier.dr_role().mode == DrMode::Primary {
        barrier.catch_up().await?;
    }
    Ok(barrier.dr_role().is_secondary())
}

/// How far the leader is with what has expired.
#[derive(Default)]
struct Expiry {
    /// The first bucket that has not been added to `due`, as far as is known.
    next: Option<u64>,
    /// Buckets that are over and may not be empty.
    due: BTreeSet<u64>,
    /// A bucket, and the position in it.
    position: (u64, Cursor),
}

impl Expiry {
    /// Ends what has expired in a bounded number of steps, and requests another round if that was not enough.
    async fn run(&mut self, core: &Core, now_ms: u64) -> Result<(), ApiError> {
        let storage = core.storage();
        let current = now_ms / 1000 / BUCKET;
        let stored = storage.get(NEXT, Layer::Barrier).await?;
        let stored: Option<u64> =
            stored.and_then(|stored| std::str::from_utf8(&stored.value).ok()?.parse().ok());
        let first = match self.next.or(stored) {
            // The clock was wrong for a while: nobody knows what was passed over.
            Some(first) if first > current => 0,
            // Without a record, no leader has swept yet, and leases may have expired since.
            first => first.unwrap_or(0),
        };
        self.due.extend(buckets(storage, first, current).await?);
        self.due.retain(|bucket| *bucket < current);
        self.next = Some(current);
        let mut steps = 0;
        while let Some(&bucket) = self.due.first() {
            if steps == STEPS {
                core.sweep_soon();
                break;
            }
            if self.position.0 != bucket {
                self.position = (bucket, Cursor::default());
            }
            let folder = format!("{EXPIRY}/{}", token::bucket(bucket * BUCKET * 1000));
            let names = self.position.1.remaining_names(storage, &folder, TOGETHER);
            let names = names.await?;
            if names.is_empty() {
                self.due.remove(&bucket);
            } else {
                steps += 1;
                end_expired(core, &folder, &names, now_ms).await?;
            }
        }
        let is_right = |stored: &u64| (0..=QUIET).contains(&current.wrapping_sub(*stored));
        if steps > 0 || !stored.as_ref().is_some_and(is_right) {
            let next = self.due.first().copied().unwrap_or(current);
            let mut batch = Batch::default();
            batch.put(NEXT, next.to_string().into_bytes(), Layer::Barrier);
            commit(storage, batch).await?;
        }
        Ok(())
    }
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
