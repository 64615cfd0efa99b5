//! Converts a mount's data after its seal wrap is turned on or off, or changes its mode: by a tune,
//! by the cluster's default mode, or because `disable_sealwrap` is no longer set. Setting
//! `disable_sealwrap` affects only new writes, and converts nothing.
//!
//! The change applies at once to new writes. The leader converts the existing values, a bounded
//! number at a time. A new leader scans from the mount's first stored key, which needs no HSM for
//! values that are already converted.
//!
//! Invariants
//! - A mount whose seal wrap was ever changed accepts values in every layer that it has had, so no
//!   order of changes, writes and conversions makes a value unreadable.
//! - A value is replaced only if neither it nor the mount has changed since it was read.
//! - When seal wrap is turned on, all of the mount's values are converted, not just secrets: only
//!   the engine knows which values are secrets.
//!
//! The mode is envelope or direct seal wrap. Suspended means turned off by `disable_sealwrap`;
//! `always_wrapped` means that only the mode has ever changed.

use std::time::Instant;

use bytes::Bytes;

use super::wrapped_responses::{self, WrappedResponsePass};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::seal_wrap::*;
use crate::{
    ports::{Precondition, RequestId, StoreError},
    state::{
        core::Core,
        mounts::{
            Mount, MountChange, MountError, MountTable,
            seal_wrap::{SealWrapChange, SealWrapConfig},
        },
        rewrap::unreadable::RewrapFailure,
    },
    storage::{Batch, ConversionScope, Layer, StorageError},
};

/// Maximum number of values that a step checks.
const VALUES_PER_STEP: usize = 64;
/// Approximate size that encryption and an envelope add to a value.
const VALUE_OVERHEAD_BYTES: usize = 512;

/// The leader's progress in converting mounts.
#[derive(Default)]
pub struct SealWrapConverter {
    cursor_scope: CursorScope,
    /// The last stored key that was checked.
    last_key: Option<Bytes>,
    /// The last step has conflicted with a concurrent write.
    had_conflict: bool,
    /// Runs after all mounts are converted.
    wrapped_responses: WrappedResponsePass,
}

/// The conversion that [`SealWrapConverter::last_key`] belongs to. The scan restarts when it
/// changes.
#[derive(Default, PartialEq, Eq)]
struct CursorScope {
    mount_uuid: String,
    /// The number of changes to the mount's seal wrap.
    change_count: u64,
    restore_count: u64,
}

/// The state of a mount's conversion after a step.
#[derive(PartialEq, Eq)]
enum ConversionProgress {
    MorePending,
    Finished,
}

impl SealWrapConverter {
    /// Takes one bounded step. Returns `false` if there is nothing to do. Only the leader can call
    /// this; `disable_sealwrap` is the value in its configuration.
    ///
    /// # Errors
    /// After any error the next step continues, on whichever node leads then.
    pub async fn step(
        &mut self,
        core: &Core,
        disable_sealwrap: bool,
        deadline: Instant,
    ) -> Result<bool, StorageError> {
        let table = core.mount_table().await?;
        if table.import_state().is_incomplete() || core.storage().barrier().dr_role().is_secondary()
        {
            self.wrapped_responses = WrappedResponsePass::default();
            return Ok(false);
        }

        let default_mode = SealWrapConfig::load(core.storage()).await?.default_mode;
        let mounts = || {
            let all = table.mounts.values();
            all.filter(|mount| {
                !mount.tainted && mount.may_change_seal_wrap() && mount.is_supported()
            })
        };

        // Every mount's settings are updated before any values are converted: they determine the
        // layer of new writes, and a conversion may take hours.
        for mount in mounts() {
            let must_toggle_suspension = if disable_sealwrap {
                mount.data_layer() != Layer::Barrier
            } else {
                mount
                    .seal_wrap_changed
                    .is_some_and(|change| change.suspended)
            };
            if must_toggle_suspension {
                update_mount_if_unchanged(core, mount, deadline, |mount| {
                    if disable_sealwrap {
                        mount.record_seal_wrap_suspension();
                    } else {
                        mount.record_seal_wrap_change();
                    }
                })
                .await?;
                return Ok(true);
            }
            if !mount.has_inherited_seal_wrap_mode(default_mode) {
                let inherit_default = |changed: &mut Mount| {
                    changed.inherit_seal_wrap_mode(default_mode);
                    changed.record_seal_wrap_changes_since(mount);
                };
                update_mount_if_unchanged(core, mount, deadline, inherit_default).await?;
                return Ok(true);
            }
        }

        for mount in mounts() {
            let Some(changed) = mount.seal_wrap_changed.filter(|change| change.converting) else {
                continue;
            };
            let progress = self.convert_batch(core, &table, mount, deadline).await?;
            if progress == ConversionProgress::Finished {
                let finished = SealWrapChange {
                    count: changed.count,
                    always_wrapped: changed.always_wrapped,
                    ..SealWrapChange::default()
                };
                update_mount_if_unchanged(core, mount, deadline, |mount| {
                    mount.seal_wrap_changed = Some(finished)
                })
                .await?;
                tracing::info!(
                    kind = mount.kind,
                    "finished converting a mount's values after a change of seal_wrap"
                );
            }
            return Ok(true);
        }

        self.wrapped_responses
            .step(core.storage(), &table, deadline)
            .await
    }

    /// Converts the next values of `mount` in one command.
    async fn convert_batch(
        &mut self,
        core: &Core,
        table: &MountTable,
        mount: &Mount,
        deadline: Instant,
    ) -> Result<ConversionProgress, StorageError> {
        let storage = core.storage();
        let SealWrapChange {
            count,
            only_mode_changed,
            ..
        } = mount.seal_wrap_changed.unwrap_or_default();
        let cursor_scope = CursorScope {
            mount_uuid: mount.uuid.clone(),
            change_count: count,
            restore_count: storage.barrier().keys_in_use().restores,
        };
        if self.cursor_scope != cursor_scope {
            *self = Self {
                cursor_scope,
                ..Self::default()
            };
        }

        let limit = if self.had_conflict {
            1
        } else {
            VALUES_PER_STEP
        };
        let mut batch = Batch::default();
        let mut bytes = 0;
        let mut last_key = None;
        // Each value with direct seal wrap takes an HSM call: a slow HSM must leave time to commit
        // what was read.
        let started_at = Instant::now();
        let time_budget = deadline.saturating_duration_since(started_at) / 4;

        let scope = if only_mode_changed {
            ConversionScope::SealWrapped
        } else {
            ConversionScope::All
        };
        for key in storage
            .keys_after(&mount.folder(), self.last_key.as_deref(), limit)
            .await?
        {
            let unconverted = match storage
                .read_if_in_other_layer(&key, mount.data_layer(), scope)
                .await
            {
                Ok(unconverted) => unconverted,
                Err(error) => {
                    if let Some(value) = RewrapFailure::diagnose(storage, &key, error).await? {
                        tracing::warn!(
                            error = value.error,
                            "skipping an unreadable value while converting a mount's seal wrap"
                        );
                    }
                    None
                }
            };
            if let Some((path, mut entry)) = unconverted {
                bytes += entry.value.len() + 2 * key.len() + VALUE_OVERHEAD_BYTES;
                if bytes > storage.max_batch_bytes() && batch.has_changes() {
                    break;
                }
                batch.check_stored(key.to_vec(), Precondition::ModIndex(entry.mod_index));
                batch.put(path, std::mem::take(&mut *entry.value), mount.data_layer());
            }
            last_key = Some(key);
            if started_at.elapsed() >= time_budget {
                break;
            }
        }

        self.had_conflict = false;
        if batch.has_changes() {
            table.require_unchanged(&mut batch);
            match storage
                .commit_maintenance(batch, &RequestId::random(), deadline)
                .await
            {
                Ok(_) => {}
                Err(StorageError::Store(StoreError::CheckFailed)) => {
                    self.had_conflict = true;
                    return Ok(ConversionProgress::MorePending);
                }
                Err(error) => return Err(error),
            }
        }

        self.last_key = last_key;
        Ok(if self.last_key.is_some() {
            ConversionProgress::MorePending
        } else {
            ConversionProgress::Finished
        })
    }
}

/// The condition that must be met before no value has direct seal wrap, as a clause for an error
/// message. `None` if no value has it or will get it.
///
/// # Errors
/// The mount table or the settings cannot be read.
pub async fn direct_wrap_blocker(core: &Core) -> Result<Option<String>, StorageError> {
    let config = SealWrapConfig::load(core.storage()).await?;
    if !config.default_mode.is_envelope() {
        let reason = "default_mode of sys/sealwrap/config is envelope";
        return Ok(Some(reason.to_owned()));
    }
    let table = core.mount_table().await?;
    let direct_mount = table.mounts.values().find(|mount| mount.uses_direct_wrap());
    if direct_mount.is_none()
        && wrapped_responses::any_has_direct_wrap(core.storage(), &table).await?
    {
        let reason = "the wrapped responses with direct seal wrap are converted, unwrapped, \
                      revoked or expired";
        return Ok(Some(reason.to_owned()));
    }
    Ok(direct_mount.map(|mount| {
        format!(
            "the mount with the accessor {} has seal_wrap_mode=envelope and has finished \
             converting",
            mount.accessor
        )
    }))
}

/// Applies `change` to the mount, unless it no longer equals `expected`.
async fn update_mount_if_unchanged(
    core: &Core,
    expected: &Mount,
    deadline: Instant,
    change: impl Fn(&mut Mount),
) -> Result<(), StorageError> {
    let mut updated = expected.clone();
    change(&mut updated);
    let decide = |table: &MountTable| {
        let unchanged = table
            .mounts
            .get(&expected.path)
            .filter(|mount| ***mount == *expected);
        Ok(unchanged.map(|_| (updated.clone(), MountChange::Write)))
    };
    let outcome = core
        .mounts()
        .change(core.storage(), &RequestId::random(), deadline, decide)
        .await;
    outcome.map_err(|error| match error {
        MountError::Storage(error) => error,
        MountError::Refused(reason) => StoreError::Fatal(reason).into(),
    })
}
