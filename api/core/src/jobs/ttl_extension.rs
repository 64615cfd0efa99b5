//! Extends the credentials of an activated import by the outage of the cut-over: first tokens, then
//! those that auth methods store, and last leases, which may wait for a database.
//!
//! Invariants
//! - Nothing is removed for its expiry until this job has finished.
//! - An extension is recorded as a renewal, and nothing that was renewed since the outage began is
//!   extended. So a new leader can start over.
//! - No token or lease outlives its maximum TTL, except a wrapping token, whose TTL is its maximum.

use std::{
    collections::{BTreeSet, HashSet},
    time::{Duration, Instant},
};

use strongroom_kit::{Failure, RenewalParams, StoredRecord as _, outage::CutOverOutage};

use super::step::{BATCH_SIZE, commit_step, read_token_if_intact};
use crate::{
    ports::Precondition,
    state::{
        core::Core,
        engine_call::{self, EngineCall},
        import_state::ImportState,
        leases::{self, RevocationClock},
        mounts::{Mount, MountTable},
        token::{self, EXPIRY_BUCKET_SECS, EXPIRY_FOLDER, LEASES_FOLDER, TokenEntry},
    },
    storage::{Batch, FolderCursor, Layer},
    sys::token::TokenRole,
};

/// The time after which the job yields to the leader's other work.
const ROUND_DURATION: Duration = Duration::from_secs(5);
/// An external system that takes this long to fail is not called again.
const SLOW_FAILURE: Duration = Duration::from_secs(5);
const MAX_WARNINGS: usize = 100;
const NOT_EXTENDED_WARNING: &str = "some credentials could not be extended";
const NOT_RENEWED_WARNING: &str = "leases were extended, but the external system did not confirm \
    it; users that expire there, as with VALID UNTIL, need a renewal of their lease";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum TtlExtensionPass {
    #[default]
    Tokens,
    AuthMethods,
    Leases,
    Finished,
}

/// The leader's position in the job.
#[derive(Default)]
pub(super) struct TtlExtension {
    pass: TtlExtensionPass,
    /// The number of expiry buckets that this pass has finished. `cursor` points into the next.
    finished_buckets: u64,
    cursor: FolderCursor,
    /// External systems that are not called again, as mount UUID and name.
    unreachable_systems: HashSet<(String, String)>,
    warnings: BTreeSet<String>,
}

#[derive(Clone, Copy)]
struct TtlExtensionRound<'a> {
    core: &'a Core,
    table: &'a MountTable,
    outage: CutOverOutage,
    clock: RevocationClock,
}

impl TtlExtension {
    /// Works for about [`ROUND_DURATION`], and requests another sweep.
    pub(super) async fn run(&mut self, core: &Core, now_ms: u64) -> Result<(), Failure> {
        let table = core.mount_table().await?;
        let Some(outage) = table.import_state().outage_to_extend_by() else {
            return Ok(());
        };
        let round = TtlExtensionRound {
            core,
            table: &table,
            outage,
            clock: RevocationClock::new(now_ms, None),
        };
        let started_at = Instant::now();
        while started_at.elapsed() < ROUND_DURATION {
            match self.pass {
                TtlExtensionPass::Tokens => {
                    self.step(round, TtlExtensionPass::AuthMethods).await?;
                }
                TtlExtensionPass::AuthMethods => self.extend_in_auth_methods(round).await?,
                TtlExtensionPass::Leases => self.step(round, TtlExtensionPass::Finished).await?,
                TtlExtensionPass::Finished => {
                    let mut state = ImportState::clone(table.import_state());
                    state.outage_start_ms = None;
                    state.warnings.extend(self.warnings.iter().cloned());
                    let mut batch = Batch::default();
                    state.store(&table, &mut batch)?;
                    commit_step(core.storage(), batch).await?;
                    break;
                }
            }
        }
        core.request_sweep();
        Ok(())
    }

    /// Handles the next entries of the expiry index. After an error, the next step repeats them.
    async fn step(
        &mut self,
        round: TtlExtensionRound<'_>,
        next_pass: TtlExtensionPass,
    ) -> Result<(), Failure> {
        let storage = round.core.storage();
        let offset_ms = self.finished_buckets * EXPIRY_BUCKET_SECS * 1000;
        let bucket = token::expiry_bucket(round.outage.start_ms.saturating_add(offset_ms));
        if bucket > token::expiry_bucket(round.outage.last_expiry_ms()) {
            self.pass = next_pass;
            self.finished_buckets = 0;
            return Ok(());
        }

        let folder = format!("{EXPIRY_FOLDER}/{bucket}");
        let mut cursor = std::mem::take(&mut self.cursor);
        let names = cursor.next_names(storage, &folder, BATCH_SIZE).await?;
        if names.is_empty() {
            self.finished_buckets += 1;
            return Ok(());
        }
        let mut batch = Batch::default();
        for name in &names {
            let outcome = match (self.pass, name.split_at_checked(1)) {
                (TtlExtensionPass::Tokens, Some(("h", id))) => {
                    round.extend_token(id, &mut batch).await
                }
                (TtlExtensionPass::Leases, Some(("l", _))) => {
                    let index_path = format!("{folder}/{name}");
                    Box::pin(self.extend_lease(round, &index_path, &mut batch)).await
                }
                _ => Ok(()),
            };
            self.skip_if_permanent("sys/leases/", outcome)?;
        }
        if batch.has_changes() {
            commit_step(storage, batch).await?;
        }
        self.cursor = cursor;
        Ok(())
    }

    async fn extend_in_auth_methods(
        &mut self,
        round: TtlExtensionRound<'_>,
    ) -> Result<(), Failure> {
        for mount in round.table.mounts.values() {
            let engine = mount.engine();
            if !mount.tainted && engine.is_some_and(|engine| engine.has_outage_handler()) {
                let outcome = round.call(mount, EngineCall::Extend(round.outage)).await;
                self.skip_if_permanent(&mount.path, outcome)?;
            }
        }
        self.pass = TtlExtensionPass::Leases;
        Ok(())
    }

    /// Renews a lease in its engine, which also moves the expiry of a database user.
    async fn extend_lease(
        &mut self,
        round: TtlExtensionRound<'_>,
        index_path: &str,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        let storage = round.core.storage();
        let now_ms = round.clock.now_ms();
        let id = leases::read_text(storage, index_path).await?;
        let Some(stored) = leases::read(storage, &id.unwrap_or_default()).await? else {
            return Ok(());
        };
        let mut entry = stored.entry;
        let changed_ms = entry.issued_ms.max(entry.renewed_ms);
        let Some(wanted_ms) = round.outage.extend(changed_ms, entry.expires_ms) else {
            return Ok(());
        };
        let Some(mount) = round.table.find_by_uuid(&entry.mount) else {
            return Ok(());
        };
        let lease = entry.to_lease()?;
        let max_ttls = [lease.max_ttl, mount.ttl_limits().longest];
        let expires_ms = cap_expiry(wanted_ms, entry.issued_ms, &max_ttls);
        if !entry.renewable
            || mount.tainted
            || expires_ms <= entry.expires_ms.max(now_ms)
            || !round.is_owner_live(&entry.token).await?
        {
            return Ok(());
        }

        let system = (entry.mount.clone(), lease.system.clone());
        if !self.unreachable_systems.contains(&system) {
            let renewal = RenewalParams {
                increment: (expires_ms - now_ms).div_ceil(1000),
                age: now_ms.saturating_sub(entry.issued_ms) / 1000,
            };
            let internal = entry.internal.clone().into();
            let called_at = Instant::now();
            match round
                .call(mount, EngineCall::Renew(&internal, renewal))
                .await
            {
                Ok(()) => {}
                // Otherwise the user would be dropped as soon as the system is back.
                Err(failure @ (Failure::Away(_) | Failure::Refused(_))) => {
                    if matches!(failure, Failure::Away(_)) || called_at.elapsed() > SLOW_FAILURE {
                        self.unreachable_systems.insert(system);
                    }
                    self.warn(&mount.path, NOT_RENEWED_WARNING);
                }
                Err(failure) => return self.skip_if_permanent(&mount.path, Err(failure)),
            }
        }

        let old_expires_ms = std::mem::replace(&mut entry.expires_ms, expires_ms);
        entry.renewed_ms = round.outage.change_time_ms(now_ms);
        let path = format!("{LEASES_FOLDER}/{}", stored.id);
        batch.check(path, Precondition::ModIndex(stored.mod_index));
        leases::put(&stored.id, Some(old_expires_ms), &entry, batch)
    }

    /// Turns a failure that a retry would repeat into a warning, so that it cannot suspend expiry
    /// forever.
    fn skip_if_permanent(
        &mut self,
        mount_path: &str,
        outcome: Result<(), Failure>,
    ) -> Result<(), Failure> {
        if let Err(Failure::BadRequest(_) | Failure::Internal(_) | Failure::NotFound) = outcome {
            self.warn(mount_path, NOT_EXTENDED_WARNING);
            return Ok(());
        }
        outcome
    }

    fn warn(&mut self, mount_path: &str, reason: &str) {
        let warning = format!("{mount_path}: {reason}");
        if self.warnings.len() < MAX_WARNINGS && self.warnings.insert(warning) {
            tracing::warn!(reason, "the extension of imported TTLs is incomplete");
        }
    }
}

impl TtlExtensionRound<'_> {
    async fn extend_token(self, id: &str, batch: &mut Batch) -> Result<(), Failure> {
        let storage = self.core.storage();
        let Some(stored) = read_token_if_intact(storage, id).await? else {
            return Ok(());
        };
        let old = &stored.entry;
        let changed_ms = old.issued_ms.max(old.renewed_ms);
        let Some(wanted_ms) = self.outage.extend(changed_ms, old.expires_ms) else {
            return Ok(());
        };
        let mut entry = old.clone();
        entry.expires_ms = cap_expiry(wanted_ms, old.issued_ms, &self.max_ttls(old).await?);
        entry.renewed_ms = self.outage.change_time_ms(self.clock.now_ms());
        // Root tokens are for operators, who know of the outage. Some are not from the source.
        if entry.is_root() || entry.expires_ms <= old.expires_ms {
            return Ok(());
        }
        batch.check(&stored.path, Precondition::ModIndex(stored.mod_index));
        token::replace(storage.barrier(), id, old, &entry, batch)
    }

    /// The limits of a token's lifetime, for [`cap_expiry`].
    async fn max_ttls(self, entry: &TokenEntry) -> Result<Vec<u64>, Failure> {
        if entry.policies == [token::WRAPPING_POLICY] {
            return Ok(Vec::new());
        }
        let mut max_ttls = vec![entry.explicit_max_ttl];
        let mut period = entry.period;
        if !entry.role.is_empty() {
            let path = format!("sys/{}/{}", TokenRole::FOLDER, entry.role);
            let path = entry.namespace.storage_path(path);
            let Some(stored) = self.core.storage().get(&path, Layer::Barrier).await? else {
                return Err(Failure::NotFound);
            };
            let role: TokenRole = stored.to_record(TokenRole::FOLDER)?;
            max_ttls.push(role.token_explicit_max_ttl.0);
            period = role.token_period.0;
        }
        if period == 0 {
            let route = self.table.route(&entry.path);
            max_ttls.extend(route.map(|(mount, _)| mount.ttl_limits().longest));
            max_ttls.push(entry.max_ttl);
        }
        Ok(max_ttls)
    }

    /// Whether a lease's token is valid, or it has none.
    async fn is_owner_live(self, token_id: &str) -> Result<bool, Failure> {
        if token_id.is_empty() {
            return Ok(true);
        }
        let storage = self.core.storage();
        let Some(stored) = read_token_if_intact(storage, token_id).await? else {
            return Ok(false);
        };
        Ok(token::is_live(storage, &stored.entry, self.clock.now_ms()).await?)
    }

    /// Calls an engine, and commits its writes.
    async fn call(self, mount: &Mount, call: EngineCall<'_>) -> Result<(), Failure> {
        let now_ms = self.clock.now_ms();
        let deadline = self.clock.deadline();
        let execution = engine_call::run(self.core, (self.table, mount), call, now_ms, deadline);
        let (_, batch) = Box::pin(execution).await?;
        if batch.has_changes() {
            commit_step(self.core.storage(), batch).await?;
        }
        Ok(())
    }
}

/// Limits an expiry time by maximum TTLs in seconds, of which 0 is no limit.
fn cap_expiry(expires_ms: u64, issued_ms: u64, max_ttls: &[u64]) -> u64 {
    let limits = max_ttls.iter().filter(|max_ttl| **max_ttl != 0);
    limits
        .map(|max_ttl| issued_ms.saturating_add(max_ttl.saturating_mul(1000)))
        .fold(expires_ms, u64::min)
}
