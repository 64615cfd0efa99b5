//! Seal wrap that is turned on or off, or changes its mode, for a mount which has data: by a tune, the cluster's default mode, or
//! `disable_sealwrap`.
//!
//! The change holds for what is written from then on. The leader converts the rest, a bounded number of values at a time; a new leader looks
//! from the mount's start, which needs no HSM for what is done.
//!
//! Invariants
//! - A mount that was ever changed reads values in every form that it has had, so no order of events makes one unreadable.
//! - A value is replaced only if it still is the one that was read, and the mount is as it was.
//! - When seal wrap is turned on, all values are converted: only the engine knows which of them are secrets.

use std::time::Instant;

use bytes::Bytes;

use super::wrapped_responses::{self, Pass};
use crate::{
    ports::{Expect, RequestId, StoreError},
    state::{
        core::Core,
        mounts::{
            Change, Mount, MountError, MountTable,
            seal_wrap::{Changed, SealWrapConfig},
        },
        rewrap::unreadable::Unreadable,
    },
    storage::{Batch, Layer, StorageError},
};

/// Values that a step looks at.
const TOGETHER: usize = 64;
/// What encryption and an envelope add to a value, bytes, about.
const OVERHEAD: usize = 512;

/// How far the leader is.
#[derive(Default)]
pub struct Converter {
    /// The mount's UUID, its change, and the count of restores that `after` is about.
    of: (String, u64, u64),
    /// The last stored key that was looked at.
    after: Option<Bytes>,
    /// Others have written what the last step wanted to.
    thwarted: bool,
    /// Follows the conversion of the mounts.
    responses: Pass,
}

impl Converter {
    /// Takes one bounded step; `false`: there is nothing to do. Only the leader can. `disabled`: its `disable_sealwrap`.
    ///
    /// # Errors
    /// The next step goes on, whoever leads then.
    pub async fn step(
        &mut self,
        core: &Core,
        disabled: bool,
        deadline: Instant,
    ) -> Result<bool, StorageError> {
        let table = core.mounts().current(core.storage()).await?;
        if table.import.1.is_incomplete() || core.storage().barrier().dr_role().is_secondary() {
            self.responses = Pass::default();
            return Ok(false);
        }
        let default = SealWrapConfig::load(core.storage()).await?.default_mode;
        let mounts = || {
            let all = table.mounts.values();
            all.filter(|mount| {
                !mount.tainted && mount.may_change_seal_wrap() && mount.is_supported()
            })
        };
        // Settings come first: they determine the layer of new writes, and a conversion may take hours.
        for mount in mounts() {
            let must_switch = if disabled {
                mount.data_layer() != Layer::Barrier
            } else {
                mount.seal_wrap_changed.is_some_and(|it| it.suspended)
            };
            if must_switch {
                rewrite(core, mount, deadline, |mount| mount.note_change(disabled)).await?;
                return Ok(true);
            }
            if !mount.follows(default) {
                let follow = |changed: &mut Mount| {
                    changed.follow(default);
                    changed.note_changes_since(mount);
                };
                rewrite(core, mount, deadline, follow).await?;
                return Ok(true);
            }
        }
        for mount in mounts() {
            let Some(changed) = mount.seal_wrap_changed.filter(|it| it.converting) else {
                continue;
            };
            if !self.convert(core, &table, mount, deadline).await? {
                let done = Changed {
                    count: changed.count,
                    always_wrapped: changed.always_wrapped,
                    ..Changed::default()
                };
                rewrite(core, mount, deadline, |mount| {
                    mount.seal_wrap_changed = Some(done)
                })
                .await?;
                tracing::info!(
                    kind = mount.kind,
                    "finished converting a mount's values after a change of seal_wrap"
                );
            }
            return Ok(true);
        }
        self.responses.step(core.storage(), &table, deadline).await
    }

    /// `false`: all values have been looked at.
    async fn convert(
        &mut self,
        core: &Core,
        table: &MountTable,
        mount: &Mount,
        deadline: Instant,
    ) -> Result<bool, StorageError> {
        let storage = core.storage();
        let Changed {
            count, only_mode, ..
        } = mount.seal_wrap_changed.unwrap_or_default();
        let of = (
            mount.uuid.clone(),
            count,
            storage.barrier().keys_in_use().restores,
        );
        if self.of != of {
            *self = Self {
                of,
                ..Self::default()
            };
        }
        let limit = if self.thwarted { 1 } else { TOGETHER };
        let (mut batch, mut bytes, mut last) = (Batch::default(), 0, None);
        // Each direct value takes an HSM call: a slow HSM must leave time to commit what was read.
        let began = Instant::now();
        let budget = deadline.saturating_duration_since(began) / 4;
        for key in storage
            .keys_after(&mount.folder(), self.after.as_deref(), limit)
            .await?
        {
            let found = match storage
                .in_other_layer(&key, mount.data_layer(), only_mode)
                .await
            {
                Ok(found) => found,
                Err(error) => {
                    if let Some(value) = Unreadable::diagnose(storage, &key, error).await? {
                        tracing::warn!(
                            error = value.error,
                            "skipping an unreadable value while converting a mount's seal wrap"
                        );
                    }
                    None
                }
            };
            if let Some((path, mut entry)) = found {
                bytes += entry.value.len() + 2 * key.len() + OVERHEAD;
                if bytes > storage.batch_bytes() && batch.changes() {
                    break;
                }
                batch.check_stored(key.to_vec(), Expect::ModIndex(entry.mod_index));
                batch.put(path, std::mem::take(&mut *entry.value), mount.data_layer());
            }
            last = Some(key);
            if began.elapsed() >= budget {
                break;
            }
        }
        self.thwarted = false;
        if batch.changes() {
            table.stays(&mut batch);
            match storage
                .commit_maintenance(batch, &RequestId::random(), deadline)
                .await
            {
                Ok(_) => {}
                Err(StorageError::Store(StoreError::CheckFailed)) => {
                    self.thwarted = true;
                    return Ok(true);
                }
                Err(error) => return Err(error),
            }
        }
        self.after = last;
        Ok(self.after.is_some())
    }
}

/// What has to happen before no value has direct seal wrap, as a clause for operators; `None`: none has, or will get it.
///
/// # Errors
/// The mount table or the settings cannot be read.
pub async fn direct_user(core: &Core) -> Result<Option<String>, StorageError> {
    let config = SealWrapConfig::load(core.storage()).await?;
    if !config.default_mode.is_envelope() {
        let why = "default_mode of sys/sealwrap/config is envelope";
        return Ok(Some(why.to_owned()));
    }
    let table = core.mounts().current(core.storage()).await?;
    let user = table.mounts.values().find(|mount| mount.uses_direct_wrap());
    if user.is_none() && wrapped_responses::any_is_direct(core.storage(), &table).await? {
        let why = "the wrapped responses with direct seal wrap are converted, unwrapped, revoked or expired";
        return Ok(Some(why.to_owned()));
    }
    Ok(user.map(|mount| {
        format!(
            "the mount with the accessor {} has seal_wrap_mode=envelope and has finished converting",
            mount.accessor
        )
    }))
}

/// Has `change` change `known`, unless somebody else has meanwhile.
async fn rewrite(
    core: &Core,
    known: &Mount,
    deadline: Instant,
    change: impl Fn(&mut Mount),
) -> Result<(), StorageError> {
    let mut changed = known.clone();
    change(&mut changed);
    let decide = |table: &MountTable| {
        let same = table
            .mounts
            .get(&known.path)
            .filter(|mount| ***mount == *known);
        Ok(same.map(|_| (changed.clone(), Change::Write)))
    };
    let outcome = core
        .mounts()
        .change(core.storage(), &RequestId::random(), deadline, decide)
        .await;
    outcome.map_err(|error| match error {
        MountError::Storage(error) => error,
        MountError::Refused(why) => StoreError::Fatal(why).into(),
    })
}
