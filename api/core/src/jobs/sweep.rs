//! The leader's expiry sweep: ends expired tokens and leases, and removes what ended tokens have left.
//!
//! A token is dead on every node from its last moment on, swept or not; this only takes away what is no longer needed.
//!
//! Invariants
//! - What ends in the same [`EXPIRY_BUCKET_SECS`](crate::token) of time is found together, by its name: nothing else is read, however many tokens there
//!   are, and a new leader goes on at once.
//! - Work is done in bounded steps, each of which leaves a note of what is left. A leader that dies in between leaves the rest to the next.
//! - Nothing keeps the rest from being cleared away: not how much there is, not a damaged entry, not a clock that was wrong for a while.

use std::{collections::BTreeSet, sync::Arc};

use metrics::{counter, describe_counter};

use super::{
    import_reminder::ImportReminder,
    step::{BATCH_SIZE, MAX_STEPS_PER_ROUND, commit_step, read_token_if_intact, step_deadline},
    token_cleanup::TokenCleanup,
    workers::LeaderTasks,
};
use crate::{
    message::error::ApiError,
    ports::{BarrierError, Precondition, replication::DrMode},
    state::{
        core::Core,
        effective_policies, leases,
        token::{self, EXPIRY_BUCKET_SECS, EXPIRY_FOLDER},
    },
    storage::{Batch, FolderCursor, Layer, MAX_LISTED, Storage, StorageError},
    sys::cluster::versions,
};

/// The first bucket that may not be empty.
const NEXT_BUCKET_PATH: &str = "sys/expiry-next";
/// Empty buckets after which that is written down, though nothing was found.
const CHECKPOINT_INTERVAL_BUCKETS: u64 = 3600 / EXPIRY_BUCKET_SECS;
/// Buckets after which the names of all are listed. A request that was slow, or whose clock was behind, puts its lease into a
/// bucket that has been swept already.
const RESCAN_INTERVAL_BUCKETS: u64 = 600 / EXPIRY_BUCKET_SECS;
const LEASE_EXPIRATION_METRIC: &str = "vault.expire.lease_expiration";

/// How far the leader is. A new one begins with a new one of these.
#[derive(Default)]
pub struct ExpirySweeper {
    expiry: ExpiryScan,
    token_cleanup: TokenCleanup,
    /// That this version leads is written down.
    is_version_recorded: bool,
    /// What goes on beside it.
    workers: LeaderTasks,
    /// Log index of the import's state in the last round; 0: there was no import.
    import_version: u64,
    import_reminder: ImportReminder,
}

impl ExpirySweeper {
    /// Sweeps once. Only the leader can; it is to be done every second or so, and when [`Core::wait_for_sweep_request`] returns.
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
        self.import_reminder.update(&import);
        if std::mem::replace(&mut self.import_version, version) != version {
            // Imported leases may lie in buckets that were swept before.
            self.expiry = ExpiryScan {
                next_bucket: Some(0),
                ..ExpiryScan::default()
            };
            self.token_cleanup = TokenCleanup::default();
        }
        if import.is_incomplete() {
            // Ends its tasks, such as the deletion of a namespace.
            self.workers = LeaderTasks::default();
            return Ok(());
        }
        let mut version_result = Ok(());
        if !self.is_version_recorded {
            version_result = versions::record_leader_version(core, now_ms, step_deadline()).await;
            self.is_version_recorded = version_result.is_ok();
        }
        let cleanup_result = self.token_cleanup.run(core, now_ms).await;
        let expiry_result = self.expiry.run(core, now_ms).await;
        self.workers.schedule(core, now_ms).await?;
        version_result.and(expiry_result).and(cleanup_result)
    }

    /// Waits for what was begun: the revocation of leases' secrets, and the engines' regular work. For tests; a server never waits.
    pub async fn finish(&mut self) {
        self.workers.join_all().await;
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
struct ExpiryScan {
    /// The first bucket that has not been added to `due`, as far as is known.
    next_bucket: Option<u64>,
    /// Buckets that are over and may not be empty.
    due_buckets: BTreeSet<u64>,
    /// A bucket, and the position in it.
    position: (u64, FolderCursor),
}

impl ExpiryScan {
    /// Ends what has expired in a bounded number of steps, and requests another round if that was not enough.
    async fn run(&mut self, core: &Core, now_ms: u64) -> Result<(), ApiError> {
        let storage = core.storage();
        let current_bucket = now_ms / 1000 / EXPIRY_BUCKET_SECS;
        let checkpoint = storage.get(NEXT_BUCKET_PATH, Layer::Barrier).await?;
        let checkpoint: Option<u64> = checkpoint
            .and_then(|checkpoint| std::str::from_utf8(&checkpoint.value).ok()?.parse().ok());
        let first_bucket = match self.next_bucket.or(checkpoint) {
            // The clock was wrong for a while: nobody knows what was passed over.
            Some(first_bucket) if first_bucket > current_bucket => 0,
            // Without a record, no leader has swept yet, and leases may have expired since.
            first_bucket => first_bucket.unwrap_or(0),
        };
        self.due_buckets
            .extend(candidate_buckets(storage, first_bucket, current_bucket).await?);
        self.due_buckets.retain(|bucket| *bucket < current_bucket);
        self.next_bucket = Some(current_bucket);
        let mut steps = 0;
        while let Some(&bucket) = self.due_buckets.first() {
            if steps == MAX_STEPS_PER_ROUND {
                core.request_sweep();
                break;
            }
            if self.position.0 != bucket {
                self.position = (bucket, FolderCursor::default());
            }
            let folder = format!(
                "{EXPIRY_FOLDER}/{}",
                token::expiry_bucket(bucket * EXPIRY_BUCKET_SECS * 1000)
            );
            let names = self
                .position
                .1
                .remaining_names(storage, &folder, BATCH_SIZE);
            let names = names.await?;
            if names.is_empty() {
                self.due_buckets.remove(&bucket);
            } else {
                steps += 1;
                revoke_expired(core, &folder, &names, now_ms).await?;
            }
        }
        let is_recent = |checkpoint: &u64| {
            (0..=CHECKPOINT_INTERVAL_BUCKETS).contains(&current_bucket.wrapping_sub(*checkpoint))
        };
        if steps > 0 || !checkpoint.as_ref().is_some_and(is_recent) {
            let next = self.due_buckets.first().copied().unwrap_or(current_bucket);
            let mut batch = Batch::default();
            batch.put(
                NEXT_BUCKET_PATH,
                next.to_string().into_bytes(),
                Layer::Barrier,
            );
            commit_step(storage, batch).await?;
        }
        Ok(())
    }
}

/// Those before `current` that may not be empty. Those before `first` were empty when they were last read.
async fn candidate_buckets(
    storage: &Storage,
    first: u64,
    current: u64,
) -> Result<BTreeSet<u64>, StorageError> {
    let mut buckets = BTreeSet::new();
    // Else nobody has swept for long, or the clock has jumped: there are fewer buckets than moments.
    if current - first <= 2 * CHECKPOINT_INTERVAL_BUCKETS {
        buckets.extend(first..current);
    }
    if first / RESCAN_INTERVAL_BUCKETS != current / RESCAN_INTERVAL_BUCKETS {
        let names = storage.list_up_to(EXPIRY_FOLDER, MAX_LISTED).await?;
        let stored = names
            .iter()
            .filter_map(|name| u64::from_str_radix(name.trim_end_matches('/'), 16).ok());
        buckets.extend(stored.filter(|bucket| *bucket < current));
    }
    Ok(buckets)
}

async fn revoke_expired(
    core: &Core,
    folder: &str,
    names: &[String],
    now_ms: u64,
) -> Result<(), ApiError> {
    let storage = core.storage();
    let (mut batch, mut had_children) = (Batch::default(), false);
    // Full paths, which tell the namespace.
    let mut expired_paths = Vec::new();
    for name in names {
        batch.delete(format!("{folder}/{name}"));
        if leases::process_expiry_entry(
            storage,
            folder,
            name,
            now_ms,
            &mut batch,
            &mut expired_paths,
        )
        .await?
        {
            continue;
        }
        let id = name.strip_prefix('h').unwrap_or(name);
        if let Some(stored_token) = read_token_if_intact(storage, id).await?
            && stored_token.entry.is_expired(now_ms)
        {
            batch.check(
                &stored_token.path,
                Precondition::ModIndex(stored_token.mod_index),
            );
            had_children |= token::revoke(storage, id, &stored_token.entry, &mut batch).await?;
            expired_paths.push(stored_token.entry.path);
        }
    }
    if had_children {
        effective_policies::bump_version(&mut batch);
    }
    commit_step(storage, batch).await?;
    let mounts = core.mounts().cached();
    describe_counter!(
        LEASE_EXPIRATION_METRIC,
        "Leases of tokens and secrets that expired"
    );
    for path in expired_paths {
        counter!(LEASE_EXPIRATION_METRIC, "namespace" => mounts.namespace_of(&path).metric_label())
            .increment(1);
    }
    Ok(())
}
