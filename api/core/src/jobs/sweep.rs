//! The leader's expiry sweep: revokes expired tokens and leases, and removes the children, leases
//! and cubbyholes of revoked tokens.
//!
//! An expired token is refused on every node from the moment it expires, swept or not; the sweep
//! only removes its data. An expired lease becomes a pending revocation, which the
//! [workers](super::workers) carry out.
//!
//! Invariants
//! - Everything that expires in the same [`EXPIRY_BUCKET_SECS`](crate::token) is listed in one
//!   bucket, a folder that is found by its name. No token is read before its bucket is due, however
//!   many there are, and a new leader continues at once.
//! - Work is done in bounded steps, each of which records what is left. If a leader fails in
//!   between, the next one does the rest.
//! - Nothing blocks the remaining cleanup: not the amount of work, not a damaged entry, not a clock
//!   that was wrong for a while.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use futures_util::future::{BoxFuture, try_join_all};
use metrics::{counter, describe_counter};
use strongroom_responses::events::SystemEvent;

use super::{
    import_reminder::ImportReminder,
    step::{BATCH_SIZE, MAX_STEPS_PER_ROUND, commit_step, read_token_if_intact, step_deadline},
    token_cleanup::TokenCleanup,
    ttl_extension::TtlExtension,
    workers::{LeaderTasks, WorkCondition},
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
    sys::versions,
};

/// The checkpoint: the first bucket that may not be empty.
const NEXT_BUCKET_PATH: &str = "sys/expiry-next";
/// Number of empty buckets after which the checkpoint is written even though nothing was found.
const CHECKPOINT_INTERVAL_BUCKETS: u64 = 3600 / EXPIRY_BUCKET_SECS;
/// Number of buckets after which all stored buckets are listed. A request that was slow, or whose
/// clock was behind, puts its lease into a bucket that has been swept already.
const RESCAN_INTERVAL_BUCKETS: u64 = 600 / EXPIRY_BUCKET_SECS;
const LEASE_EXPIRATION_METRIC: &str = "vault.expire.lease_expiration";

/// The state of the leader's sweep. Each new leader starts with a default one.
#[derive(Default)]
pub struct ExpirySweeper {
    expiry: ExpiryScan,
    token_cleanup: TokenCleanup,
    /// Whether this software version has been added to the version history.
    is_version_recorded: bool,
    /// The tasks that run concurrently with the sweep.
    workers: LeaderTasks,
    /// Log index of the import's state in the last round; 0: there was no import.
    import_version: u64,
    import_reminder: ImportReminder,
    ttl_extension: TtlExtension,
    /// The request fields of the engines' periodic tasks.
    periodic_fields: Arc<strongroom_kit::RequestFields>,
}

impl ExpirySweeper {
    /// Tells the engines' periodic tasks the `timeline` of the data, and since when this node leads
    /// on it, so that they can repair what a restore has undone. Call it before each round.
    pub fn set_timeline(&mut self, timeline: &str, now_ms: u64) {
        if self
            .periodic_fields
            .get("timeline")
            .is_none_or(|known| known != timeline)
        {
            let fields = serde_json::Map::from_iter([
                ("timeline".to_owned(), timeline.into()),
                ("leading_since_ms".to_owned(), now_ms.into()),
            ]);
            self.periodic_fields = Arc::new(fields.into());
        }
    }

    /// Makes the next round, and the tasks that it starts, test `may_act` whenever they continue,
    /// and stop if it is false. Call it before each round.
    pub fn set_condition(&mut self, may_act: impl Fn() -> bool + Send + Sync + 'static) {
        self.workers.condition = WorkCondition(Some(Arc::new(may_act)));
    }

    /// Postpones root rotations in a program without a [rotation guard](Core::set_rotation_guard).
    /// Call it after [`ExpirySweeper::set_timeline`].
    pub fn set_secondary_stalled(&mut self, is_stalled: bool) {
        let mut fields = serde_json::Map::clone(&self.periodic_fields);
        fields.insert("is_secondary_stalled".to_owned(), is_stalled.into());
        self.periodic_fields = Arc::new(fields.into());
    }

    /// Runs one round. Only the leader can; it should do so about every second, and when
    /// [`Core::wait_for_sweep_request`] returns.
    ///
    /// # Errors
    /// After any error the next round does the rest, on whichever node leads then.
    pub async fn sweep(&mut self, core: &Arc<Core>, now_ms: u64) -> Result<(), ApiError> {
        let condition = self.workers.condition.clone();
        condition.guard(self.sweep_boxed(core, now_ms)).await
    }

    /// Boxed here, so that the crates that await it do not compile it again.
    #[inline(never)]
    fn sweep_boxed<'a>(
        &'a mut self,
        core: &'a Arc<Core>,
        now_ms: u64,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(self.sweep_inner(core, now_ms))
    }

    async fn sweep_inner(&mut self, core: &Arc<Core>, now_ms: u64) -> Result<(), ApiError> {
        if is_secondary(core.storage()).await? {
            // Aborts the tasks: only the primary revokes leases and changes external systems.
            *self = Self::default();
            return Ok(());
        }

        let loaded = core.mount_table().await?.import.clone();
        let version = loaded.mod_index;
        let import = loaded.value;
        self.import_reminder.update(&import);
        if std::mem::replace(&mut self.import_version, version) != version {
            // Imported leases may lie in buckets that were swept before.
            self.expiry = ExpiryScan {
                next_bucket: Some(0),
                ..ExpiryScan::default()
            };
            self.token_cleanup = TokenCleanup::default();
            self.ttl_extension = TtlExtension::default();
        }
        if import.is_incomplete() {
            // Aborts the tasks, such as the deletion of a namespace.
            self.workers = LeaderTasks::default();
            return Ok(());
        }

        let mut version_result = Ok(());
        if !self.is_version_recorded {
            version_result = versions::record_leader_version(core, now_ms, step_deadline()).await;
            self.is_version_recorded = version_result.is_ok();
        }
        let cleanup_result = self.token_cleanup.run(core, now_ms).await;
        let expiry_result = if import.outage_start_ms.is_some() {
            // What has expired may yet be extended, so it must not be removed.
            Box::pin(self.ttl_extension.run(core, now_ms)).await
        } else {
            self.expiry.run(core, now_ms).await
        };
        self.workers
            .schedule(core, now_ms, &self.periodic_fields)
            .await?;
        version_result.and(expiry_result).and(cleanup_result)
    }

    /// Waits for the running tasks: revocations of leases, and the engines' periodic tasks. For
    /// tests; a server never waits.
    pub async fn finish(&mut self) {
        self.workers.join_all().await;
    }
}

/// Whether the cluster is a DR secondary. A primary refreshes its keyring first: a new leader may
/// not have decrypted the keyring that a demotion has written yet.
async fn is_secondary(storage: &Storage) -> Result<bool, BarrierError> {
    let barrier = storage.barrier();
    if barrier.dr_role().mode == DrMode::Primary {
        barrier.catch_up().await?;
    }
    Ok(barrier.dr_role().is_secondary())
}

/// The leader's position in the expiry index.
#[derive(Default)]
struct ExpiryScan {
    /// The first bucket that has not been added to `due_buckets`; `None` before the first round.
    next_bucket: Option<u64>,
    /// Past buckets that may not be empty.
    due_buckets: BTreeSet<u64>,
    /// The bucket that `cursor` points into.
    cursor_bucket: u64,
    cursor: FolderCursor,
}

impl ExpiryScan {
    /// Revokes what has expired in a bounded number of steps, and requests another round if that
    /// was not enough.
    async fn run(&mut self, core: &Core, now_ms: u64) -> Result<(), ApiError> {
        let storage = core.storage();
        let current_bucket = now_ms / 1000 / EXPIRY_BUCKET_SECS;
        let checkpoint = storage.get(NEXT_BUCKET_PATH, Layer::Barrier).await?;
        let checkpoint: Option<u64> = checkpoint
            .and_then(|checkpoint| std::str::from_utf8(&checkpoint.value).ok()?.parse().ok());
        let first_bucket = match self.next_bucket.or(checkpoint) {
            // The clock was wrong for a while, so any bucket may have been skipped.
            Some(first_bucket) if first_bucket > current_bucket => 0,
            // Without a checkpoint, no leader has swept yet, so any bucket may have expired leases.
            first_bucket => first_bucket.unwrap_or(0),
        };
        self.due_buckets
            .extend(candidate_buckets(storage, first_bucket..current_bucket).await?);
        self.due_buckets.retain(|bucket| *bucket < current_bucket);
        self.next_bucket = Some(current_bucket);

        let mut steps = 0;
        while let Some(&bucket) = self.due_buckets.first() {
            if steps == MAX_STEPS_PER_ROUND {
                core.request_sweep();
                break;
            }
            if self.cursor_bucket != bucket {
                self.cursor_bucket = bucket;
                self.cursor = FolderCursor::default();
            }
            let folder = format!(
                "{EXPIRY_FOLDER}/{}",
                token::expiry_bucket(bucket * EXPIRY_BUCKET_SECS * 1000)
            );
            let names = self
                .cursor
                .next_names_cyclic(storage, &folder, BATCH_SIZE)
                .await?;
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

/// The buckets before `current` that may not be empty. Those before `first` were empty when they
/// were last read.
async fn candidate_buckets(
    storage: &Storage,
    Range {
        start: first,
        end: current,
    }: Range<u64>,
) -> Result<BTreeSet<u64>, StorageError> {
    let mut buckets = BTreeSet::new();
    // A larger gap between the two means that no leader has swept for long, or that the clock has
    // jumped. Listing the stored buckets, below, is then cheaper than probing each.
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

/// What the expiry of one entry of a bucket changes.
#[derive(Default)]
struct Expiry {
    batch: Batch,
    had_children: bool,
    /// The full path of an expired token, from which the metric derives the namespace.
    token_path: Option<String>,
    lease_ids: Vec<String>,
}

async fn expire(
    storage: &Storage,
    folder: &str,
    name: &str,
    now_ms: u64,
) -> Result<Expiry, ApiError> {
    let mut expiry = Expiry::default();
    let (batch, lease_ids) = (&mut expiry.batch, &mut expiry.lease_ids);
    batch.delete(format!("{folder}/{name}"));
    if leases::process_expiry_entry(storage, folder, name, now_ms, batch, lease_ids).await? {
        return Ok(expiry);
    }

    // The entry is not a lease's, so it is a token's: `h` and the token's ID in storage.
    let id = name.strip_prefix('h').unwrap_or(name);
    if let Some(stored_token) = read_token_if_intact(storage, id).await?
        && stored_token.entry.is_expired(now_ms)
    {
        batch.check(
            &stored_token.path,
            Precondition::ModIndex(stored_token.mod_index),
        );
        expiry.had_children = token::revoke(storage, id, &stored_token.entry, batch).await?;
        batch.report([SystemEvent::TokenExpired(stored_token.entry.to_name())]);
        expiry.token_path = Some(stored_token.entry.path);
    }
    Ok(expiry)
}

async fn revoke_expired(
    core: &Core,
    folder: &str,
    names: &[String],
    now_ms: u64,
) -> Result<(), ApiError> {
    let storage = core.storage();
    let mut batch = Batch::default();
    let mut had_children = false;
    let mut expired_paths = Vec::new();
    let mut expired_leases = Vec::new();

    // Concurrent reads share one wake-up of the thread that reads the disk.
    let expiries = names
        .iter()
        .map(|name| expire(storage, folder, name, now_ms));
    for expiry in try_join_all(expiries).await? {
        batch.append(expiry.batch);
        had_children |= expiry.had_children;
        expired_paths.extend(expiry.token_path);
        expired_leases.extend(expiry.lease_ids);
    }

    if had_children {
        effective_policies::bump_version(&mut batch);
    }
    let mounts = core.mounts().cached();
    batch.report(expired_leases.iter().map(|id| SystemEvent::LeaseExpired {
        lease_id: mounts.namespace_of(id).lease_id(id),
    }));
    commit_step(storage, batch).await?;

    describe_counter!(
        LEASE_EXPIRATION_METRIC,
        "Leases of tokens and secrets that expired"
    );
    for path in expired_paths.into_iter().chain(expired_leases) {
        counter!(LEASE_EXPIRATION_METRIC, "namespace" => mounts.namespace_of(&path).metric_label())
            .increment(1);
    }
    Ok(())
}
