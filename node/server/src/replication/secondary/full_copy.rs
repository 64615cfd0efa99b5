//! Replaces a secondary's data by a full copy of its primary's, through the steps of a restore.
//!
//! Invariants
//! - The previous copy stays whole and promotable until the one command that commits the new one.
//! - The cluster keeps its seal, root key, CA, replication state and local values, the last of
//!   which are re-encrypted with the primary's barrier key.
//! - All values of a copy are wrapped by the seal key that is active when it is committed: a rewrap
//!   does not see staged values.
//! - Memory does not grow with the data.
//!
//! `Layers` removes (`open`) and adds this cluster's seal wrap. A value is *partly wrapped* if only
//! some of several seals have wrapped it. A *local value* describes only its own cluster, such as
//! its backup configuration, and is not replicated (`LOCAL_PATHS`).

use std::sync::Arc;

use bytes::Bytes;
use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_core::storage::{LOCAL_PATHS, PARTLY_WRAPPED};
use strongroom_raft::{KeyEffect, KeyPrecondition, Op, RestoreStep, RowSum, fail_point};
use strongroom_seal::barrier::Barrier;

use super::operation_tokens;
use crate::{
    backup::continuous,
    cluster::staging::{RestoreKind, RestorePermit, RestoreStepOutcome, propose_step},
    handles::ActiveCore,
    keys::{
        bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY, SEAL_INTENT},
        core_parameters::{CoreParameterChange, CoreParameters},
        replication::{ReplicationState, Upstream},
    },
    replication::{
        protocol::{
            error::{ProtocolError, ReplicationError, internal},
            position::{self, Position},
            primary_keys::PrimaryKeys,
            rows::{Layers, UnreplicatedPrefixes, into_op, is_partial, size_of},
            wire::{BATCH_BYTES, FullCopyEnd, Row, TimelinePoint},
        },
        shared::{state::Replication, transition::active_core},
    },
    rotation::{self, RequiredSeals},
};

/// Local values that describe the replaced data.
const DISCARDED_LOCAL_PATHS: [&str; 4] = [
    "core/replication",
    "sys/rewrap",
    "sys/rewrap-unreadable",
    PARTLY_WRAPPED,
];
const MAX_LOCAL_VALUES: usize = 10_000;
/// Attempts to commit while the cluster's own keys or settings change.
const COMMIT_ATTEMPTS: usize = 8;

/// A copy in progress. If it is dropped, `clean_up_interrupted_restores` discards the staged data.
pub(crate) struct FullCopy<'c> {
    dr: &'c Replication,
    active: Arc<ActiveCore>,
    upstream: &'c Upstream,
    keys: PrimaryKeys,
    /// Encrypts with the primary's keys.
    barrier: Barrier,
    local: UnreplicatedPrefixes,
    /// Version of the seal key that was active when the copy began.
    seal_key: u32,
    permit: RestorePermit,
    chunks: u64,
    sum: RowSum,
    has_partly_wrapped: bool,
}

impl<'c> FullCopy<'c> {
    pub(crate) async fn begin(
        dr: &'c Replication,
        upstream: &'c Upstream,
        keys: PrimaryKeys,
    ) -> Result<Self, ReplicationError> {
        let barrier = Barrier::new(keys.keyring()?);
        let active = active_core(&dr.serving)?;
        let copy = Self {
            seal_key: active.keys.in_use().seal_key,
            active,
            local: UnreplicatedPrefixes::new(&barrier)?,
            permit: dr
                .restorer
                .try_acquire(RestoreKind::Restore)
                .map_err(internal)?,
            dr,
            upstream,
            keys,
            barrier,
            chunks: 0,
            sum: RowSum::default(),
            has_partly_wrapped: false,
        };
        copy.step(RestoreStep::Begin { id: copy.permit.id }, Vec::new())
            .await?;
        tracing::info!("receiving a full copy from the DR primary");
        Ok(copy)
    }

    fn layers(&self) -> Layers<'_> {
        Layers {
            barrier: &self.barrier,
            wrapper: &self.active.keys.seal_wrapper,
        }
    }

    fn check_seal_key(&self) -> Result<(), ReplicationError> {
        if self.active.keys.in_use().seal_key == self.seal_key {
            return Ok(());
        }
        Err(ReplicationError::SealKeyReplaced)
    }

    async fn step(
        &self,
        step: RestoreStep,
        more: Vec<Op>,
    ) -> Result<RestoreStepOutcome, ReplicationError> {
        let stepped = propose_step(&self.dr.cluster.raft, step, more, || Ok(())).await;
        stepped.map_err(|error| ReplicationError::StoreCopy(error.into()))
    }

    /// Seal-wraps and stages `rows`. Returns the number of rows staged so far.
    pub(crate) async fn stage(&mut self, rows: Vec<Row>) -> Result<u64, ReplicationError> {
        if rows.iter().any(|row| self.local.contains(&row.key)) {
            return Err(ProtocolError::LocalValue.into());
        }
        self.check_seal_key()?;
        let effects = self.layers().wrap_all(rows, self.seal_key).await?;
        let mut chunk = Vec::new();
        let mut bytes = 0;
        for effect in effects {
            self.has_partly_wrapped |= is_partial(&effect);
            let more = size_of(&effect);
            let KeyEffect::Put { key, value } = effect else {
                return Err(ProtocolError::DeletionInCopy.into());
            };
            if !chunk.is_empty() && bytes + more > 2 * BATCH_BYTES {
                self.stage_chunk(std::mem::take(&mut chunk)).await?;
                bytes = 0;
            }
            bytes += more;
            chunk.push((key, value));
        }
        if !chunk.is_empty() {
            self.stage_chunk(chunk).await?;
        }
        Ok(self.sum.rows)
    }

    async fn stage_chunk(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), ReplicationError> {
        for (key, value) in &rows {
            self.sum.add(key, value);
        }
        let id = self.permit.id;
        let seq = self.chunks;
        self.chunks += 1;
        self.step(RestoreStep::Chunk { id, seq, rows }, Vec::new())
            .await?;
        fail_point("dr-chunk-staged");
        Ok(())
    }

    pub(crate) async fn commit(self, copied: FullCopyEnd) -> Result<(), ReplicationError> {
        if copied.rows != self.sum.rows {
            return Err(ProtocolError::IncompleteCopy.into());
        }
        let at = copied.at.ok_or(ProtocolError::IncompleteCopy)?;
        Box::pin(continuous::flush(&self.dr.backup, 1)).await;
        for _ in 0..COMMIT_ATTEMPTS {
            let step = RestoreStep::Commit {
                id: self.permit.id,
                rows: self.sum.rows,
                checksum: self.sum.checksum,
                puts: copied.puts,
            };
            let mut ops = Box::pin(self.core_parameters(&at)).await?;
            ops.extend(Box::pin(self.local_values()).await?);
            if self.step(step, ops).await? == RestoreStepOutcome::Applied {
                tracing::info!(
                    records = self.sum.rows,
                    "the full copy from the DR primary has replaced this cluster's data"
                );
                return Ok(());
            }
        }
        Err(ReplicationError::KeysChanging)
    }

    /// Returns the operations that write the new data's core parameters and position, with
    /// preconditions that the current core parameters are unchanged.
    async fn core_parameters(&self, at: &TimelinePoint) -> Result<Vec<Op>, ReplicationError> {
        let dr = self.dr;
        // Read first, so that the command fails if any of them changes during the later reads.
        let rows = CoreParameters::read(&dr.cluster.raft).map_err(internal)?;
        self.active.keys.catch_up().await.map_err(internal)?;
        self.check_seal_key()?;
        let is_first = Position::load(&dr.cluster.raft).await?.is_none();

        let mut puts = Vec::new();
        for name in [SEAL_CONFIG, SEAL_INTENT, ROOT_KEY, RECOVERY_KEY] {
            puts.extend(rows.require(name).ok().map(|value| (name, value.to_vec())));
        }
        // A later put replaces an earlier one.
        let recovery = self.keys.recovery_key_puts(&dr.key_store, &rows).await?;
        let is_rekeyed = !recovery.is_empty();
        puts.extend(recovery);

        let _guard = dr.key_store.update_lock.lock().await;
        let (_, root_key, own) = rotation::decrypt_stored_keys(&dr.cluster.raft, &dr.host.hsm)
            .await
            .map_err(internal)?;
        let mut state = ReplicationState::of(&own).map_err(internal)?;
        if !state.follows(self.upstream) || !self.active.matches_state(&dr.cluster.raft.state()) {
            return Err(ReplicationError::NotFollowing);
        }
        self.keys.update(&mut state)?;
        let keyring = self.keys.keyring()?;
        if is_first || is_rekeyed || !keyring.has_same_origin(&own) {
            // The DR operation tokens were authorized by the recovery shares of the replaced data.
            operation_tokens::revoke_all(&mut state);
        }

        let mut keyring = keyring.with_ca_of(&own);
        state.store(&mut keyring).map_err(internal)?;
        puts.push((
            KEYRING,
            rotation::wrap_keyring(
                &dr.host.hsm,
                &root_key,
                &keyring,
                RequiredSeals::AvailableSeals,
            )
            .await
            .map_err(internal)?,
        ));

        let mut ops = rows.to_raft_ops(CoreParameterChange {
            checks: vec![SEAL_CONFIG, SEAL_INTENT, ROOT_KEY, RECOVERY_KEY, KEYRING],
            puts,
            deletes: Vec::new(),
        });
        let level = self.active.core.storage().feature_level();
        ops.push(position::put(at, Some(self.permit.id), level)?);
        Ok(ops)
    }

    /// Returns the operations that write this cluster's local values, re-encrypted with the
    /// primary's keys, with preconditions that the current values are unchanged.
    async fn local_values(&self) -> Result<Vec<Op>, ReplicationError> {
        let raft = &self.dr.cluster.raft;
        let restores = self.active.restores;
        let old = Layers {
            barrier: &self.active.keys.barrier,
            wrapper: &self.active.keys.seal_wrapper,
        };
        let mut keys: Vec<Bytes> = Vec::new();
        for path in LOCAL_PATHS
            .into_iter()
            .filter(|path| !DISCARDED_LOCAL_PATHS.contains(path))
        {
            keys.push(old.barrier.key(path).map_err(internal)?.into());
            let prefix = old.barrier.prefix(path).map_err(internal)?;
            keys.extend(
                raft.keys_at(restores, &prefix, None, MAX_LOCAL_VALUES)
                    .await
                    .map_err(internal)?,
            );
        }
        if keys.len() >= MAX_LOCAL_VALUES {
            return Err(ReplicationError::TooManyLocalValues(MAX_LOCAL_VALUES));
        }

        let mut ops = Vec::new();
        let mut rows = Vec::new();
        for key in keys {
            let Some((index, value)) = raft.get_at(restores, &key).await.map_err(internal)? else {
                continue;
            };
            let path = old.path(&key)?;
            ops.push(Op::Check {
                key: key.clone(),
                expect: KeyPrecondition::ModIndex(index),
            });
            let row = old.open(KeyEffect::Put { key, value }).await?;
            #[expect(clippy::disallowed_methods, reason = "changes to the primary's keys")]
            let value = old
                .barrier
                .decrypt(&path, &row.value)
                .and_then(|plaintext| self.barrier.encrypt(&path, &plaintext, 0));
            rows.push(Row {
                key: self.barrier.key(&path).map_err(internal)?.into(),
                value: value.map_err(internal)?.into(),
                form: row.form,
            });
        }

        let effects = self.layers().wrap_all(rows, self.seal_key).await?;
        if self.has_partly_wrapped || effects.iter().any(is_partial) {
            ops.push(self.layers().partial_wrap_marker_op()?);
        }
        ops.extend(effects.into_iter().map(into_op));
        Ok(ops)
    }
}
