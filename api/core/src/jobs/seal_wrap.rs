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
//! - A conversion is finished only after a scan that has skipped nothing. A value that cannot be
//!   converted holds up neither other values nor other mounts: the scan is repeated with backoff.
//! - When seal wrap is turned on, all of the mount's values are converted, not just secrets: only
//!   the engine knows which values are secrets.
//!
//! The mode is envelope or direct seal wrap. Suspended means turned off by `disable_sealwrap`;
//! `always_wrapped` means that only the mode has ever changed.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use strongroom_kit::feature::Feature;

use super::{
    backoff::RetryBackoff,
    wrapped_responses::{self, WrappedResponsePass},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::seal_wrap::*;
use crate::{
    ports::{PageLimit, RequestId, StoreError},
    state::{
        core::Core,
        mounts::{
            Mount, MountChange, MountError, MountTable,
            seal_wrap::{SKIPPED_VALUES_ADVICE, SealWrapChange, SealWrapConfig},
        },
        rewrap::unreadable::RewrapFailure,
    },
    storage::{ConversionScope, Layer, RequiredSeals, Storage, StorageError},
};

/// Maximum number of values that a step checks.
const VALUES_PER_STEP: usize = 64;
/// More than an envelope and a precondition add to a value's size in a command.
const VALUE_OVERHEAD_BYTES: usize = 1024;

/// The leader's progress in converting mounts.
#[derive(Default)]
pub struct SealWrapConverter {
    /// By the UUID of the mount.
    scans: BTreeMap<String, MountScan>,
    /// Runs when no mount's scan is due.
    wrapped_responses: WrappedResponsePass,
}

/// The scan of one mount's values.
#[derive(Default)]
struct MountScan {
    scope: ScanScope,
    /// The last stored key that was checked.
    last_key: Option<Bytes>,
    /// The next step takes only one value, because the last command has conflicted with a
    /// concurrent write, or was too large.
    is_next_step_single: bool,
    /// The number of values up to `last_key` that could not be converted.
    skipped: u64,
    /// Why the last of them was skipped.
    last_error: String,
    backoff: RetryBackoff,
}

/// The conversion that a [`MountScan`] belongs to. The scan restarts when it changes.
#[derive(Default, PartialEq, Eq)]
struct ScanScope {
    /// The number of changes to the mount's seal wrap.
    change_count: u64,
    restore_count: u64,
}

/// The state of a mount's conversion after a step.
#[derive(PartialEq, Eq)]
enum ConversionProgress {
    MorePending,
    /// The scan has reached the last key.
    Scanned,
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
        self.step_boxed(core, disable_sealwrap, deadline).await
    }

    /// Boxed here, so that the crates that await it do not compile it again.
    #[inline(never)]
    fn step_boxed<'a>(
        &'a mut self,
        core: &'a Core,
        disable_sealwrap: bool,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<bool, StorageError>> {
        Box::pin(self.step_inner(core, disable_sealwrap, deadline))
    }

    async fn step_inner(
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

        self.scans.retain(|uuid, _| {
            let change = table
                .find_by_uuid(uuid)
                .and_then(|mount| mount.seal_wrap_changed);
            change.is_some_and(|change| change.converting)
        });
        let storage = &core.storage().waiting_for_all_seals();
        for mount in mounts() {
            let Some(changed) = mount.seal_wrap_changed.filter(|change| change.converting) else {
                continue;
            };
            let scope = ScanScope {
                change_count: changed.count,
                restore_count: storage.barrier().keys_in_use().restores,
            };
            let scan = self.scans.entry(mount.uuid.clone()).or_default();
            if scan.scope != scope {
                *scan = MountScan {
                    scope,
                    ..MountScan::default()
                };
            }
            if !scan.backoff.is_due(Instant::now()) {
                continue;
            }
            let progress = scan.convert_batch(storage, &table, mount, deadline).await?;
            if progress == ConversionProgress::Scanned {
                scan.record_result(core, mount, deadline).await?;
            }
            return Ok(true);
        }

        self.wrapped_responses.step(storage, &table, deadline).await
    }
}

impl MountScan {
    /// After a complete scan, finishes the conversion, or stores the number of skipped values and
    /// schedules another scan.
    async fn record_result(
        &mut self,
        core: &Core,
        mount: &Mount,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let before = mount.seal_wrap_changed.unwrap_or_default();
        let skipped = std::mem::take(&mut self.skipped);
        let after = if skipped == 0 {
            SealWrapChange {
                count: before.count,
                always_wrapped: before.always_wrapped,
                ..SealWrapChange::default()
            }
        } else {
            self.backoff.record_failure(Instant::now());
            tracing::warn!(
                kind = mount.kind,
                accessor = mount.accessor,
                skipped,
                error = self.last_error,
                "the conversion of a mount's seal wrap has skipped values; {SKIPPED_VALUES_ADVICE}"
            );
            let may_store = core.storage().feature_level() >= Feature::SkippedConversions.level();
            SealWrapChange {
                skipped: may_store.then_some(skipped),
                ..before
            }
        };

        if after != before {
            update_mount_if_unchanged(core, mount, deadline, |mount| {
                mount.seal_wrap_changed = Some(after)
            })
            .await?;
        }
        if skipped == 0 {
            tracing::info!(
                kind = mount.kind,
                "finished converting a mount's values after a change of seal_wrap"
            );
        }
        Ok(())
    }

    /// Converts the next values of `mount` in one command.
    async fn convert_batch(
        &mut self,
        storage: &Storage,
        table: &MountTable,
        mount: &Mount,
        deadline: Instant,
    ) -> Result<ConversionProgress, StorageError> {
        // A command may have twice this size.
        let bytes = storage.max_batch_bytes();
        let values = if self.is_next_step_single {
            1
        } else {
            (bytes / VALUE_OVERHEAD_BYTES).clamp(1, VALUES_PER_STEP)
        };
        let (folder, after) = (mount.folder(), self.last_key.as_deref());
        let page = storage
            .entries_after(&folder, after, PageLimit { values, bytes })
            .await?;

        let change = mount.seal_wrap_changed.unwrap_or_default();
        let scope = if change.only_mode_changed {
            ConversionScope::SealWrapped
        } else {
            ConversionScope::All
        };
        let convert = |key: Bytes, stored| {
            async move {
                storage
                    .convert(&key, stored, mount.data_layer(), scope)
                    .await
            }
            .boxed()
        };
        // A slow HSM must leave time to examine the failures, and to commit.
        let started_at = Instant::now();
        let time_budget = deadline.saturating_duration_since(started_at) / 4;
        let outcomes = storage.map_through_seal(page, started_at + time_budget, convert);

        let mut last_key = None;
        let mut values = Vec::new();
        let mut skip_reasons = Vec::new();
        for (key, outcome) in outcomes.await {
            match outcome {
                Ok(converted) => values.extend(converted),
                Err(_) if last_key.is_some() && started_at.elapsed() > 2 * time_budget => break,
                // The value is skipped if the error is specific to it.
                Err(error) => {
                    let failure = RewrapFailure::diagnose(storage, &key, error, RequiredSeals::Any);
                    skip_reasons.extend(failure.await?.map(|failure| failure.error));
                }
            }
            last_key = Some(key);
        }

        self.is_next_step_single = false;
        let value_count = values.len();
        if value_count > 0 {
            let mut batch = storage.batch_of_converted(values);
            table.require_unchanged(&mut batch);
            match storage.commit_reencrypted(batch, deadline).await {
                Ok(_) => {}
                Err(error @ StorageError::Store(StoreError::TooLarge { .. }))
                    if value_count == 1 =>
                {
                    skip_reasons.push(error.to_string());
                }
                Err(StorageError::Store(StoreError::CheckFailed | StoreError::TooLarge { .. })) => {
                    self.is_next_step_single = true;
                    return Ok(ConversionProgress::MorePending);
                }
                Err(error) => return Err(error),
            }
        }

        self.skipped += skip_reasons.len() as u64;
        if let Some(reason) = skip_reasons.pop() {
            self.last_error = reason;
        }
        self.last_key = last_key;
        Ok(if self.last_key.is_some() {
            ConversionProgress::MorePending
        } else {
            ConversionProgress::Scanned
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
        let warning = mount.seal_wrap_warning();
        format!(
            "the mount with the accessor {} has seal_wrap_mode=envelope and has finished \
             converting{}",
            mount.accessor,
            warning
                .map(|warning| format!(" ({warning})"))
                .unwrap_or_default()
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
