//! Compares a snapshot with the current data.
//!
//! A cluster's names are always encrypted with the same key, so the snapshot and the current data
//! have the same key order, and one pass over each finds the values that differ. Only those that a
//! [rule](super::rules) concerns are decrypted.
//!
//! Invariant: the comparison cannot fail. What it could not compare is part of its result.
//!
//! A *row* here is a stored key with its encrypted value. *Revived* is what was deleted or revoked
//! after the snapshot, and returns with the restore.

use std::{cmp::Ordering, collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use serde_json::Value;
use tokio::task::coop::consume_budget;
use zeroize::{Zeroize as _, Zeroizing};

use super::{
    keep::Setting,
    rules::{Condition, Difference, MatchedRule, find_rule},
    snapshot::{
        BACKUP_REVISION_PATH, MountFolders, SCHEDULES_FOLDER, SnapshotReadError, SnapshotToRestore,
        StoredRows, strip_folder,
    },
};
use crate::{
    audit::{AuditTable, ClusterAuditing},
    ports::restore_impact::{ImpactKind, RestoreImpact},
    state::{
        core::Core,
        mounts::MountTable,
        token::{NON_ROOT_TOKENS_FOLDER, ROOT_TOKENS_FOLDER, WRAPPING_POLICY},
    },
    storage::Layer,
};

impl SnapshotToRestore<'_> {
    /// Finds what a restore of this snapshot undoes in `core`, whose data `current_rows` reads.
    /// `will_pause` says that the restore is into the paused state. After `timeout`, the result is
    /// what was found until then, and says that it is incomplete.
    pub async fn compare(
        &self,
        core: &Core,
        current_rows: StoredRows,
        will_pause: bool,
        now_ms: u64,
        timeout: Duration,
    ) -> RestoreImpact {
        let mut comparison = StateComparison {
            snapshot: self,
            core,
            now_ms,
            current_mounts: MountFolders::default(),
            key_holders: BTreeSet::new(),
            snapshot_key_holders: BTreeSet::new(),
            impact: RestoreImpact::default(),
        };
        let run = Box::pin(comparison.run(current_rows, will_pause));
        let result = tokio::time::timeout(timeout, run).await;
        self.suggest(
            &core.mounts().cached(),
            &comparison.key_holders,
            &mut comparison.impact,
        );
        self.report_cost_of_keeping(&comparison.snapshot_key_holders, &mut comparison.impact);
        let cause = match result {
            Ok(Ok(())) => return comparison.impact,
            Ok(Err(SnapshotReadError::Io(error))) => error.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(cause, "a snapshot was not completely compared");
        let mut impact = comparison.impact;
        impact.add(ImpactKind::ComparisonIncomplete, None);
        impact
    }
}

struct StateComparison<'a> {
    snapshot: &'a SnapshotToRestore<'a>,
    core: &'a Core,
    now_ms: u64,
    current_mounts: MountFolders,
    /// The paths of the current mounts that lose keys, passwords or revocations.
    key_holders: BTreeSet<String>,
    /// The paths of the mounts with keys or passwords that only the snapshot has.
    snapshot_key_holders: BTreeSet<String>,
    impact: RestoreImpact,
}

/// The values under one stored key, in the snapshot and in the current data.
#[derive(Clone, Copy)]
struct ValuePair<'a> {
    restored: Option<&'a Bytes>,
    current: Option<&'a Bytes>,
}

impl StateComparison<'_> {
    async fn run(
        &mut self,
        current_rows: StoredRows,
        will_pause: bool,
    ) -> Result<(), SnapshotReadError> {
        let storage = self.core.storage();
        let source = self.snapshot.source;
        let table = self.core.mounts().current(storage).await?;
        if table.import_state().is_unactivated() && !will_pause && !self.snapshot.stays_paused() {
            self.impact.add(ImpactKind::PauseEnded, None);
        }
        if source.feature_level < storage.feature_level() {
            self.impact.add(ImpactKind::FeatureLevelLowered, None);
        }
        let kept_settings = &self.snapshot.keep_plan.settings;
        if !kept_settings.contains(&Setting::Audit) {
            self.compare_audit_devices(&table);
        }
        if !kept_settings.contains(&Setting::Backup) {
            self.compare_backups().await?;
        }

        if !self.snapshot.is_related_to(self.core) {
            self.impact.add(ImpactKind::UnrelatedSnapshot, None);
            return Ok(());
        }
        self.impact.add(ImpactKind::OtherChanges, None);
        if source.barrier.status().term < storage.barrier().status().term {
            self.impact.add(ImpactKind::BarrierKeyReverted, None);
        }
        self.compare_mounts(&table);
        self.compare_rows(current_rows).await
    }

    fn compare_audit_devices(&mut self, table: &MountTable) {
        let Ok(restored) = self.snapshot.setting::<AuditTable>() else {
            return self.impact.add(ImpactKind::ValuesNotCompared, None);
        };
        let auditing = self.snapshot.setting::<ClusterAuditing>();
        match (table.auditing().required, auditing.map(|it| it.required)) {
            (true, Ok(false)) => self.impact.add(ImpactKind::AuditRequirementLost, None),
            (false, Ok(true)) => self.impact.add(ImpactKind::AuditRequirementRevived, None),
            (_, Err(_)) => self.impact.add(ImpactKind::ValuesNotCompared, None),
            (_, Ok(_)) => {}
        }
        let current = &table.audit_table().devices;
        for (path, device) in current {
            if restored.devices.get(path) != Some(device) {
                self.impact.add(ImpactKind::AuditDevicesLost, Some(path));
            }
        }
        for path in restored.devices.keys() {
            if !current.contains_key(path) {
                self.impact.add(ImpactKind::AuditDevicesRevived, Some(path));
            }
        }
    }

    async fn compare_backups(&mut self) -> Result<(), SnapshotReadError> {
        let backup_kinds = (ImpactKind::BackupDisabled, ImpactKind::BackupChanged);
        self.compare_setting(BACKUP_REVISION_PATH, None, backup_kinds)
            .await;

        let current = self.core.storage().list(SCHEDULES_FOLDER).await?;
        let mut names: BTreeSet<&str> = current.iter().map(String::as_str).collect();
        let snapshot = self.snapshot;
        for path in snapshot.settings.keys() {
            names.extend(strip_folder(path, SCHEDULES_FOLDER));
        }
        for name in names {
            let kinds = (ImpactKind::SchedulesLost, ImpactKind::SchedulesChanged);
            let path = format!("{SCHEDULES_FOLDER}/{name}");
            self.compare_setting(&path, Some(name), kinds).await;
        }
        Ok(())
    }

    /// Reports `lost` if the snapshot lacks the backup setting, and `changed` for any other
    /// difference.
    async fn compare_setting(
        &mut self,
        path: &str,
        name: Option<&str>,
        (lost, changed): (ImpactKind, ImpactKind),
    ) {
        let restored = match self.snapshot.settings.get(path) {
            Some(stored) => self.snapshot.source.decrypt(path, stored).await.map(Some),
            None => Ok(None),
        };
        let (Ok(restored), Ok(current)) = (restored, self.read_current(path).await) else {
            return self.impact.add(ImpactKind::ValuesNotCompared, name);
        };
        if restored == current {
            return;
        }
        self.impact
            .add(if restored.is_some() { changed } else { lost }, name);
        // Keeping a setting that the cluster lacks would only leave it without that backup.
        if current.is_some() {
            let name = Setting::Backup.unambiguous_name(&self.core.mounts().cached());
            self.impact.suggest(name);
        }
    }

    fn compare_mounts(&mut self, table: &MountTable) {
        for mount in table.mounts.values() {
            self.current_mounts.insert(mount);
        }
        let plan = &self.snapshot.keep_plan;
        let restored = &self.snapshot.table;
        for (mounts, others, kind) in [
            (table, restored, ImpactKind::MountsLost),
            (restored, table, ImpactKind::MountsRevived),
        ] {
            for mount in mounts.mounts.values() {
                if mount.kind != "token"
                    // A recovery may finish before the restore, but never continues after it.
                    && !(mount.is_staged && kind == ImpactKind::MountsRevived)
                    && others
                        .find_by_uuid(&mount.uuid)
                        .is_none_or(|other| other.is_staged && kind == ImpactKind::MountsLost)
                    && !plan.replaced.has_value(&mount.stored_path())
                {
                    self.impact.add(kind, Some(&mount.path));
                }
            }
        }
        for mount in table.synchronous() {
            let old = restored.find_by_uuid(&mount.uuid);
            if old.is_some_and(|old| !old.dr_synchronous) && !plan.mounts.contains_key(&mount.path)
            {
                self.impact
                    .add(ImpactKind::SynchronousDrLost, Some(&mount.path));
            }
        }
        for mount in plan.mounts.values() {
            let identity_store = mount.namespace.full_path("identity/");
            if mount.is_auth() && !plan.mounts.contains_key(&identity_store) {
                self.impact
                    .add(ImpactKind::EntitiesNotKept, Some(&mount.path));
            }
            if restored
                .mounts
                .get(&mount.path)
                .is_some_and(|old| table.find_by_uuid(&old.uuid).is_none())
            {
                self.impact
                    .add(ImpactKind::MountsNotRestored, Some(&mount.path));
            }
        }
        for _ in 0..self.snapshot.unreadable_mounts {
            self.impact.add(ImpactKind::ValuesNotCompared, None);
        }
    }

    /// A merge join of the snapshot and the current data by stored key.
    async fn compare_rows(
        &mut self,
        mut current_rows: StoredRows,
    ) -> Result<(), SnapshotReadError> {
        let mut restored_rows = (self.snapshot.source.rows)(vec![Vec::new()]);
        let mut restored = restored_rows.try_next().await?;
        let mut current = current_rows.try_next().await?;

        loop {
            consume_budget().await;
            let (key, order) = match (&restored, &current) {
                (None, None) => return Ok(()),
                (Some((key, _)), None) => (key, Ordering::Less),
                (None, Some((key, _))) => (key, Ordering::Greater),
                (Some((left, _)), Some((right, _))) => (left.min(right), left.cmp(right)),
            };
            let pair = ValuePair {
                restored: restored
                    .as_ref()
                    .filter(|_| order.is_le())
                    .map(|row| &row.1),
                current: current.as_ref().filter(|_| order.is_ge()).map(|row| &row.1),
            };
            if pair.restored != pair.current && self.compare_value(key, pair).await.is_err() {
                self.impact.add(ImpactKind::ValuesNotCompared, None);
            }
            if order.is_le() {
                restored = restored_rows.try_next().await?;
            }
            if order.is_ge() {
                current = current_rows.try_next().await?;
            }
        }
    }

    async fn compare_value(
        &mut self,
        key: &[u8],
        pair: ValuePair<'_>,
    ) -> Result<(), SnapshotReadError> {
        let Some(path) = self.snapshot.source.barrier.path(key)? else {
            return Ok(());
        };
        self.note_snapshot_key(&path, pair).await?;
        if self.is_kept(&path, pair).await? {
            return Ok(());
        }
        let difference = match (pair.restored, pair.current) {
            (None, _) => Difference::Created,
            (_, None) => Difference::Deleted,
            (Some(_), Some(_)) => Difference::Rewritten,
        };
        let mount = self.current_mounts.find(&path);
        let mount = mount.or_else(|| self.snapshot.mounts.find(&path));
        let Some(rule) = mount.and_then(|(mount, path)| find_rule(mount, path, difference)) else {
            return Ok(());
        };
        if let Some(kind) = self.evaluate(&rule, &path, pair).await? {
            self.impact.add(kind, rule.name.as_deref());
            if kind == ImpactKind::TokensRevived
                && let Some(restored) = pair.restored
                && strip_folder(&path, ROOT_TOKENS_FOLDER).is_some()
            {
                let token = self.snapshot.source.decrypt(&path, restored).await?;
                let token = ZeroizingJson::parse(&token)?;
                let accessor = token.0.get("accessor").and_then(Value::as_str);
                self.impact.add(ImpactKind::RootTokensRevived, accessor);
            }
            if kind.calls_for_keeping()
                && let Some((mount, _)) = self.current_mounts.find(&path)
            {
                self.key_holders.insert(mount.path.clone());
            }
        }
        Ok(())
    }

    /// Notes the mount of a key that only the snapshot has, because keeping that mount loses it.
    async fn note_snapshot_key(
        &mut self,
        path: &str,
        pair: ValuePair<'_>,
    ) -> Result<(), SnapshotReadError> {
        // The rules are applied as for a restore in the opposite direction.
        let difference = match (pair.restored, pair.current) {
            (None, _) => return Ok(()),
            (Some(_), None) => Difference::Created,
            (Some(_), Some(_)) => Difference::Rewritten,
        };
        let mount = self.current_mounts.find(path);
        let Some((mount, record)) = mount.or_else(|| self.snapshot.mounts.find(path)) else {
            return Ok(());
        };
        let Some(rule) = find_rule(mount, record, difference) else {
            return Ok(());
        };
        // A replaced password is obsolete, but a transit version whose number was reused is not.
        let is_key = rule.kind == ImpactKind::TransitVersionsLost
            || (difference == Difference::Created && rule.kind.loses_keys());
        if is_key && self.evaluate(&rule, path, pair).await?.is_some() {
            self.snapshot_key_holders.insert(mount.path.clone());
        }
        Ok(())
    }

    /// Whether the restore leaves the value as it is now.
    async fn is_kept(&self, path: &str, pair: ValuePair<'_>) -> Result<bool, SnapshotReadError> {
        let plan = &self.snapshot.keep_plan;
        let selection = match pair.current {
            Some(_) => &plan.kept,
            None => &plan.replaced,
        };
        if !selection.has_auth_methods() || strip_folder(path, NON_ROOT_TOKENS_FOLDER).is_none() {
            return Ok(selection.has_value(path));
        }
        let json = match (pair.current, pair.restored) {
            (Some(current), _) => self.decrypt_current(path, current).await?,
            (None, Some(restored)) => self.snapshot.source.decrypt(path, restored).await?,
            (None, None) => return Ok(false),
        };
        let token = serde_json::from_slice(&json).map_err(|_| SnapshotReadError::Malformed)?;
        Ok(selection.has_token(&token))
    }

    /// The kind of impact to report, if the rule's condition holds.
    async fn evaluate(
        &self,
        rule: &MatchedRule,
        path: &str,
        pair: ValuePair<'_>,
    ) -> Result<Option<ImpactKind>, SnapshotReadError> {
        match (rule.condition, pair.restored, pair.current) {
            (Condition::DeletedUnexpired(field, unit_ms), Some(restored), _) => {
                let restored = self.snapshot.source.decrypt(path, restored).await?;
                // An empty value is not a record, but a token's entry in the lease index, which
                // shares the folder of the leases.
                if restored.is_empty() {
                    return Ok(None);
                }
                let record = ZeroizingJson::parse(&restored)?;
                let expiry = record.0.pointer(field).and_then(Value::as_u64);
                let expires_ms = expiry.unwrap_or(0).saturating_mul(unit_ms);
                // A restore invalidates the requests that control groups hold.
                let is_held_request = record.0.pointer("/internal/requester").is_some();
                if is_held_request || (expires_ms != 0 && expires_ms <= self.now_ms) {
                    return Ok(None);
                }
                let policy = record.0.pointer("/policies/0").and_then(Value::as_str);
                Ok(Some(match policy {
                    Some(WRAPPING_POLICY) => ImpactKind::WrappingTokensRevived,
                    Some(_) | None => rule.kind,
                }))
            }
            (Condition::Changed(fields), Some(restored), Some(current)) => {
                let restored = self.snapshot.source.decrypt(path, restored).await?;
                let current = self.decrypt_current(path, current).await?;
                Ok(has_changed(&restored, &current, fields)?.then_some(rule.kind))
            }
            _ => Ok(Some(rule.kind)),
        }
    }

    async fn decrypt_current(
        &self,
        path: &str,
        stored: &Bytes,
    ) -> Result<Zeroizing<Vec<u8>>, SnapshotReadError> {
        if strip_folder(path, ROOT_TOKENS_FOLDER).is_some() {
            let token = self.core.storage().get(path, Layer::HsmSealed).await?;
            return Ok(token.ok_or(SnapshotReadError::Malformed)?.value);
        }
        let storage = self.core.storage();
        if storage.layer_of(stored) == Layer::Barrier {
            #[expect(clippy::disallowed_methods, reason = "it has no seal wrap")]
            return Ok(storage.decrypt(path, stored).await?);
        }
        let current = self.read_current(path).await?;
        current.ok_or(SnapshotReadError::Malformed)
    }

    /// Reads a value in whichever layer it has, without caching it.
    async fn read_current(
        &self,
        path: &str,
    ) -> Result<Option<Zeroizing<Vec<u8>>>, SnapshotReadError> {
        let storage = self.core.storage();
        let key = storage.stored_key(path)?;
        let entry = storage.read_uncached(path, &key, None).await?;
        Ok(entry.map(|entry| entry.value))
    }
}

fn has_changed(
    restored: &[u8],
    current: &[u8],
    fields: &[&str],
) -> Result<bool, SnapshotReadError> {
    if restored == current || fields.is_empty() {
        return Ok(restored != current);
    }
    let restored = ZeroizingJson::parse(restored)?;
    let current = ZeroizingJson::parse(current)?;
    let mut fields = fields.iter();
    Ok(fields.any(|field| restored.0.pointer(field) != current.0.pointer(field)))
}

/// A parsed record whose strings, which may be keys or passwords, are wiped on drop.
struct ZeroizingJson(Value);

impl ZeroizingJson {
    fn parse(json: &[u8]) -> Result<Self, SnapshotReadError> {
        let value = serde_json::from_slice(json);
        value.map(Self).map_err(|_| SnapshotReadError::Malformed)
    }
}

impl Drop for ZeroizingJson {
    fn drop(&mut self) {
        let mut pending = vec![&mut self.0];
        while let Some(value) = pending.pop() {
            match value {
                Value::String(text) => text.zeroize(),
                Value::Array(items) => pending.extend(items),
                Value::Object(fields) => pending.extend(fields.values_mut()),
                Value::Null | Value::Bool(_) | Value::Number(_) => {}
            }
        }
    }
}
