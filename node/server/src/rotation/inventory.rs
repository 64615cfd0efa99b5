//! Decides for each *physical key* whether it may be destroyed. That is a key that an operator
//! manages, such as an HSM object, a static key or a cloud KMS key, as opposed to the versions of
//! the seal key that use it.
//!
//! The decision rests on the seal configuration, the number of values under each version as counted
//! by the last rewrap, and every member's [report](super::key_report). The result lists the keys,
//! each with the reasons to keep it. A key is *retired* if it only decrypts.
//!
//! Invariants
//! - Anything unknown is a reason to keep every key that it could concern.
//! - The result holds for one state of the cluster: keys, restores and members are read again after
//!   the members have reported.
//! - An old version of the seal key gains no values, because every write is conditional on the
//!   keyring. So a count of zero stays true through leader changes and writes in flight, until a
//!   restore.

use std::{path::Path, time::Instant};

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_base::clock;
use strongroom_core::{
    ports::StoreError,
    restore_plan,
    rewrap::ValueCounts,
    seal_keys::{
        KeyPurpose, KeyRetentionReason, ManualSnapshots, PhysicalKey, PhysicalKeyState,
        PhysicalKeyStatus, ReasonCode,
    },
    storage::StorageError,
};
use strongroom_raft::{LogIndex, Raft, RaftId, is_safeguard_disabled};
use strongroom_responses::phrases::{AFTER_NODE, BEFORE_NODE};
use strongroom_seal::{
    barrier::core_key,
    config::{self, SealConfig, SealKey},
    physical::{ConfiguredKey, PhysicalKeyName},
    wrap::wrapped_by,
};

use super::{
    key_history,
    key_report::{
        KeyReport, KeyReportDetails, KeyReportQuery, KeyReporter, MemberKeyReport, collect_reports,
    },
};
use crate::{
    backup::{
        manual::{self, ManualSnapshotCount},
        retained::REPLACED,
    },
    keys::{
        adapters,
        bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY},
        core_parameters::CoreParameters,
    },
    net::member_call::MemberCallError,
};

/// The most snapshots that one reason lists.
const MAX_LISTED_SNAPSHOTS: usize = 3;

/// See [`strongroom_core::ports::NodeKeyManagement::physical_key_statuses`].
pub(crate) async fn physical_keys(
    reporter: &KeyReporter,
    counts: &ValueCounts,
    deadline: Instant,
) -> Result<Vec<PhysicalKeyStatus>, StorageError> {
    let active_core = reporter
        .serving
        .active_core()
        .ok_or(StoreError::Superseded)?;
    let view = ClusterKeyView::read(&reporter.cluster.raft).await?;
    let history = key_history::load(active_core.core.storage()).await?;

    let build_inventory =
        |members: &[MemberKeyReport]| PhysicalKeyInventory::new(&view, &history, counts, members);
    let mut inventory = build_inventory(&[]);
    // Members read their snapshots and test their HSMs only if there is a retired key to decide on.
    if !inventory.has_retired_key() {
        let members = reporter.collect_basic_reports().await;
        inventory = build_inventory(&members);
    }
    if inventory.has_retired_key() {
        let query = KeyReportQuery {
            details_at_index: Some(reporter.cluster.applied()),
            ..KeyReportQuery::default()
        };
        inventory = build_inventory(&collect_reports(reporter, &query).await);
        active_core.core.storage().linearize(deadline).await?;
        if ClusterKeyView::read(&reporter.cluster.raft).await? != view {
            let message = "the cluster's keys or members changed during the check; try again";
            inventory.add_global_keep_reason(ReasonCode::ClusterChanged, message.to_owned());
        }
    }
    if restore_plan::is_paused(&active_core.core).await? {
        let message = "this cluster is a paused restore, and the original may still need this \
            key; ask the original";
        inventory.add_global_keep_reason(ReasonCode::RestoreInProgress, message.to_owned());
    }
    Ok(inventory.finish(&manual::counts(active_core.core.storage()).await?))
}

/// The replicated state that an inventory is based on.
#[derive(PartialEq)]
struct ClusterKeyView {
    config: SealConfig,
    /// Log index of `config`.
    config_index: LogIndex,
    restores: u64,
    /// The record of a seal key that a rotation is about to create.
    intent: Option<SealKey>,
    /// Versions of the seal key that wrap the root key, the recovery key and the keyring.
    core_parameter_versions: Vec<u32>,
    /// Whether a restore is staged and not committed yet.
    is_restoring: bool,
    members: Vec<RaftId>,
}

impl ClusterKeyView {
    async fn read(raft: &Raft) -> Result<Self, StoreError> {
        let state = raft.state();
        let is_restoring = state.staged_restore().is_some();
        let restores = state.restores();
        let parameters = CoreParameters::read(raft)?;
        let index = raft.mod_index(&core_key(SEAL_CONFIG)).await;
        let core_parameter_names = [ROOT_KEY, RECOVERY_KEY, KEYRING].into_iter();
        let members = raft.all_members().into_iter();
        Ok(Self {
            config: parameters.config()?,
            config_index: LogIndex(index.map_err(adapters::state_error)?.unwrap_or_default()),
            restores,
            intent: parameters.intent()?,
            core_parameter_versions: core_parameter_names
                .filter_map(|name| wrapped_by(parameters.require(name).ok()?))
                .collect(),
            is_restoring,
            members: members.map(|member| RaftId(member.raft_id)).collect(),
        })
    }
}

/// One physical key, and the reasons to keep it.
struct InventoryEntry {
    name: PhysicalKeyName,
    /// The names of all seals that have used the key.
    seals: Vec<String>,
    /// The highest-ranking state among the seal key versions that use the key. `version` is the
    /// newest version in that state.
    state: PhysicalKeyState,
    version: Option<u32>,
    /// The number of stored values that need the key; `None` if unknown.
    value_count: Option<u64>,
    keep_reasons: Vec<KeyRetentionReason>,
    /// Every member has searched its HSM, and none has found the key.
    is_missing_everywhere: bool,
}

struct PhysicalKeyInventory {
    entries: Vec<InventoryEntry>,
    /// Reasons to keep every key.
    global_keep_reasons: Vec<KeyRetentionReason>,
}

impl PhysicalKeyInventory {
    fn new(
        view: &ClusterKeyView,
        history: &[PhysicalKeyName],
        counts: &ValueCounts,
        members: &[MemberKeyReport],
    ) -> Self {
        let mut inventory = Self {
            entries: Vec::new(),
            global_keep_reasons: Vec::new(),
        };

        inventory.add_seal_config_keys(view);
        for name in history {
            inventory.upsert(name, |_| {});
        }
        inventory.add_value_counts(view, counts);
        if view.is_restoring {
            let message = "a snapshot is being restored, and may need this key";
            inventory.add_global_keep_reason(ReasonCode::RestoreInProgress, message.to_owned());
        }

        for member in members {
            inventory.add_member(view, counts, member);
        }

        // Stanzas come last: a stanza protects every key with its label, whichever member reported
        // that key.
        for MemberKeyReport { name, report, .. } in members {
            for stanza in report.iter().flat_map(|report| &report.configured) {
                inventory.add_stanza(&view.config, name, stanza);
            }
        }
        for entry in &mut inventory.entries {
            let lacks_key = |member: &MemberKeyReport| {
                let details = member.report.iter().flat_map(|report| &report.details);
                let mut missing = details.flat_map(|details| &details.missing_keys);
                missing.any(|key| *key == entry.name)
            };
            entry.is_missing_everywhere = !members.is_empty() && members.iter().all(lacks_key);
        }
        inventory
    }

    /// Applies `update` to the entry for `name`. A missing entry is first created as a retired key.
    fn upsert(&mut self, name: &PhysicalKeyName, update: impl FnOnce(&mut InventoryEntry)) {
        let mut entries = self.entries.iter_mut();
        if let Some(entry) = entries.find(|entry| entry.name.is_same_key(name)) {
            if !entry.seals.contains(&name.seal) {
                entry.seals.push(name.seal.clone());
            }
            return update(entry);
        }
        let mut entry = InventoryEntry {
            name: name.clone(),
            seals: vec![name.seal.clone()],
            state: PhysicalKeyState::DecryptOnly,
            version: None,
            value_count: Some(0),
            is_missing_everywhere: false,
            keep_reasons: Vec::new(),
        };
        update(&mut entry);
        self.entries.push(entry);
    }

    fn add_global_keep_reason(&mut self, code: ReasonCode, message: String) {
        self.global_keep_reasons
            .push(KeyRetentionReason { code, message });
    }

    fn has_retired_key(&self) -> bool {
        let mut entries = self.entries.iter();
        entries.any(|entry| entry.state == PhysicalKeyState::DecryptOnly)
    }

    /// Adds the keys that the seal configuration and the intent name.
    fn add_seal_config_keys(&mut self, view: &ClusterKeyView) {
        let config = &view.config;
        let intent = view.intent.iter().flat_map(SealKey::parts);
        for part in config.parts().chain(intent) {
            let state = match part.state {
                config::SealKeyState::Active => PhysicalKeyState::Active,
                config::SealKeyState::Intent | config::SealKeyState::Prepared => {
                    PhysicalKeyState::Prepared
                }
                config::SealKeyState::DecryptOnly => PhysicalKeyState::DecryptOnly,
            };
            let former = config.former_keys(part).into_iter();
            let former = former.map(|name| (name, PhysicalKeyState::DecryptOnly));
            let present = config.physical_keys(part).into_iter();
            for (name, state) in former.chain(present.map(|name| (name, state))) {
                self.upsert(&name, |entry| {
                    if (state, Some(part.version)) > (entry.state, entry.version) {
                        entry.state = state;
                        entry.version = Some(part.version);
                        // A key and its HMAC key may share a label and ID; the key comes first and
                        // names the entry.
                        entry.name = name.clone();
                    }
                });
            }
        }

        // An intent does not say which key or key version the cloud KMS will use.
        for entry in &mut self.entries {
            if view.intent.is_some() && entry.name.is_in_cloud() {
                let message = "a new seal key is being created, and may be encrypted with this key";
                entry.add_keep_reason(ReasonCode::Prepared, message.to_owned());
            }
        }

        let current_shares_id = config.rekeys().to_string();
        for entry in &mut self.entries {
            if entry.name.is_unseal_key() && entry.name.id == current_shares_id {
                let message = "these shares are the cluster's current recovery keys";
                entry.add_keep_reason(ReasonCode::RecoveryKey, message.to_owned());
            }
        }
    }

    /// Adds a reason to keep each key that stored values need, or may need.
    fn add_value_counts(&mut self, view: &ClusterKeyView, counts: &ValueCounts) {
        let config = &view.config;
        let active = config.active().map_or(0, |key| key.version);
        let counts_are_current =
            (counts.keys.seal_key, counts.keys.restores) == (active, view.restores);

        for key in config.keys() {
            let count = if counts_are_current {
                counts.of_version(key.version)
            } else {
                None
            };
            let wraps_core_parameter = view.core_parameter_versions.contains(&key.version);
            let needed = config.keys_of_version(key.version);
            let is_needed = |entry: &&mut InventoryEntry| {
                needed.iter().any(|name| name.is_same_key(&entry.name))
            };
            for entry in self.entries.iter_mut().filter(is_needed) {
                entry.value_count = entry.value_count.zip(count).map(|(sum, added)| sum + added);
                if wraps_core_parameter {
                    let message = "it wraps the root key, the recovery key or the keyring";
                    entry.add_keep_reason(ReasonCode::Values, message.to_owned());
                }
            }
        }

        for entry in &mut self.entries {
            match entry.value_count {
                Some(0) => {}
                Some(values) => {
                    let message = format!(
                        "{values} stored value(s) need it and could not be re-encrypted; \
                         `unreadable` in sys/sealwrap/rewrap lists them"
                    );
                    entry.add_keep_reason(ReasonCode::Values, message);
                }
                None if counts.unreadable > 0 => {
                    let message = "some stored values could not be re-encrypted and may need it; \
                        `unreadable` in sys/sealwrap/rewrap lists them";
                    entry.add_keep_reason(ReasonCode::ValuesUnknown, message.to_owned());
                }
                None => {
                    let message = "the rewrap has not finished, so stored values may need it; \
                        sys/sealwrap/rewrap shows the progress";
                    entry.add_keep_reason(ReasonCode::ValuesUnknown, message.to_owned());
                }
            }
        }
    }

    fn add_member(
        &mut self,
        view: &ClusterKeyView,
        counts: &ValueCounts,
        MemberKeyReport { name, report, .. }: &MemberKeyReport,
    ) {
        match report {
            Ok(report) => {
                self.add_seal_file_keys(view, name, report);
                if let Some(details) = &report.details {
                    self.add_details(name, details);
                    let settled_index = view.config_index.max(LogIndex(counts.since));
                    self.add_snapshots(name, details, settled_index);
                    self.add_backups(name, details, settled_index);
                }
            }
            Err(MemberCallError::Unsupported) => self.add_global_keep_reason(
                ReasonCode::NodeUnsupported,
                format!(
                    "{name} runs an older version, which cannot report what it needs; upgrade \
                    it"
                ),
            ),
            Err(MemberCallError::Failed(reason)) => self.add_global_keep_reason(
                ReasonCode::NodeUnreachable,
                format!(
                    "{name} did not report what it needs ({reason}); start and unseal it, or \
                    remove it from the cluster"
                ),
            ),
        }
    }

    /// Adds a reason to keep every key if `node` is behind: after a restart, it may need any seal
    /// key from the one in its `seal.json` to the current one.
    fn add_seal_file_keys(&mut self, view: &ClusterKeyView, node: &str, report: &KeyReport) {
        let stored = report.seal_file.as_ref();
        for name in stored.iter().flat_map(|stored| &stored.keys) {
            self.upsert(name, |_| {});
        }
        let has_keys = stored.is_some_and(|stored| {
            stored.restores == view.restores && stored.index >= view.config_index
        });
        let has_data = report
            .details
            .as_ref()
            .is_none_or(|details| details.has_caught_up);
        if !(has_keys && has_data) {
            let message = format!(
                "{node} has not stored the current keys and data yet, and may need this key after \
                 a restart"
            );
            self.add_global_keep_reason(ReasonCode::NodeBehind, message);
        }
    }

    fn add_details(&mut self, node: &str, details: &KeyReportDetails) {
        if let Some(message) = &details.unseal_error {
            let message = format!("{node} could not unseal itself with the active key: {message}");
            self.add_global_keep_reason(ReasonCode::NodeCannotUnseal, message);
        }
        if details.is_restoring {
            let message = format!("{node} is restoring a snapshot, which may need this key");
            self.add_global_keep_reason(ReasonCode::RestoreInProgress, message);
        }
    }

    /// Adds a reason to keep each key that `node`'s snapshots need. A snapshot at `settled_index`
    /// or later needs no keys beyond those of the stored values.
    fn add_snapshots(&mut self, node: &str, details: &KeyReportDetails, settled_index: LogIndex) {
        if details
            .in_flight_snapshot_index
            .is_some_and(|since| since < settled_index)
        {
            let message = format!("{node} is writing a scheduled snapshot that may need this key");
            self.add_global_keep_reason(ReasonCode::SnapshotUnknown, message);
        }
        if let Some(message) = &details.snapshots_error {
            let message = format!("the scheduled snapshots on {node} may need this key: {message}");
            self.add_global_keep_reason(ReasonCode::SnapshotUnknown, message);
        }

        let files = details.snapshots.iter();
        let unreadable = files.filter_map(|file| Some((&file.path, file.error.as_ref()?)));
        for (path, message) in unreadable.take(MAX_LISTED_SNAPSHOTS) {
            let message = format!(
                "the scheduled snapshot {path} on {node} cannot be read ({message}); repair or \
                 delete it"
            );
            self.add_global_keep_reason(ReasonCode::SnapshotUnknown, message);
        }

        for name in details.snapshots.iter().flat_map(|file| &file.keys) {
            self.upsert(name, |_| {});
        }
        for entry in &mut self.entries {
            let files = details.snapshots.iter();
            let dependent_files =
                files.filter(|file| file.keys.iter().any(|key| key.is_same_key(&entry.name)));
            let paths = dependent_files.map(|file| file.path.as_str());
            if let Some(message) = snapshot_reason(node, paths.collect()) {
                entry.add_keep_reason(ReasonCode::Snapshot, message);
            }
        }
    }

    /// Adds a reason to keep each key that `node`'s backup chains need. Changes after
    /// `settled_index` need no keys beyond those of the stored values.
    fn add_backups(&mut self, node: &str, details: &KeyReportDetails, settled_index: LogIndex) {
        if details
            .backed_up_through_index
            .is_some_and(|through| through < settled_index)
        {
            let message =
                format!("{node} has changes that are not in the backup yet and may need this key");
            self.add_global_keep_reason(ReasonCode::SnapshotUnknown, message);
        }
        if let Some(message) = &details.backups_error {
            let message = format!("the backups on {node} may need this key: {message}");
            self.add_global_keep_reason(ReasonCode::SnapshotUnknown, message);
        }

        let chains = details.backups.iter();
        let unreadable = chains.filter_map(|chain| Some((&chain.path, chain.error.as_ref()?)));
        for (path, message) in unreadable.take(MAX_LISTED_SNAPSHOTS) {
            let message = format!(
                "the backup chain of {path} on {node} cannot be read ({message}); repair or \
                 delete it"
            );
            self.add_global_keep_reason(ReasonCode::SnapshotUnknown, message);
        }

        for name in details.backups.iter().flat_map(|chain| &chain.keys) {
            self.upsert(name, |_| {});
        }
        for entry in &mut self.entries {
            let chains = details.backups.iter();
            let dependent_chains: Vec<_> = chains
                .filter(|chain| chain.keys.iter().any(|key| key.is_same_key(&entry.name)))
                .collect();
            if let Some(oldest) = dependent_chains.first() {
                let message = format!(
                    "{} backup chain{BEFORE_NODE}{node}{AFTER_NODE}; the oldest starts with {}",
                    dependent_chains.len(),
                    oldest.path
                );
                entry.add_keep_reason(ReasonCode::Snapshot, message);
            }
        }
    }

    /// Adds a reason to keep each key that a `seal` stanza in `node`'s configuration refers to.
    fn add_stanza(&mut self, config: &SealConfig, node: &str, stanza: &ConfiguredKey) {
        let key = &stanza.key;
        if key.is_unseal_key() {
            return;
        }
        // `secondary` has the HMAC key of an HSM, or the `previous_key` of a static seal.
        for previous in stanza.secondary.iter().filter(|name| !name.is_hmac) {
            self.upsert(previous, |entry| {
                entry.add_still_configured_reason(node, "`previous_key`")
            });
        }

        let active = config
            .active_parts()
            .find(|part| stanza.is_satisfied_by(part, config));
        // After `sys/rotate/seal`, `key_label` is only the prefix of the generated key's label, so
        // the stanza no longer refers to the key with that exact label.
        if key.is_in_hsm() && active.is_some_and(|part| part.label != key.label) {
            return;
        }
        // Earlier versions of a cloud KMS key, and former targets of a KMS alias, are not in use,
        // although the stanza has their name.
        if key.is_in_cloud() && active.is_some() && !stanza.disabled {
            return;
        }

        // The stanza names a key that the cluster has not changed to yet.
        let is_not_active_yet = active.is_none() && !stanza.disabled;
        let is_named = |entry: &InventoryEntry| {
            let is_hmac = |name: &PhysicalKeyName| name.is_hmac && name.has_label_of(&entry.name);
            // A new stanza may refer to a previously used HSM under another seal name.
            (is_not_active_yet || entry.seals.contains(&key.seal))
                && (stanza.may_select(&entry.name)
                    || (is_not_active_yet && stanza.secondary.iter().any(is_hmac)))
        };
        let is_listed =
            |entry: &InventoryEntry| stanza.selects(&entry.name) || key.is_same_key(&entry.name);
        if is_not_active_yet && !self.entries.iter().any(is_listed) {
            self.upsert(key, |entry| entry.state = PhysicalKeyState::Configured);
        }

        for entry in self.entries.iter_mut().filter(|entry| is_named(entry)) {
            if stanza.disabled {
                entry.add_still_configured_reason(
                    node,
                    &format!("the disabled seal `{}`", key.seal),
                );
            } else {
                let message = format!(
                    "the seal `{}` in the configuration of {node} refers to it",
                    key.seal
                );
                entry.add_keep_reason(ReasonCode::NodeConfiguration, message);
            }
        }
    }

    fn finish(self, saved: &[ManualSnapshotCount]) -> Vec<PhysicalKeyStatus> {
        let global_reasons = self.global_keep_reasons;
        let entries = self.entries.into_iter();
        entries
            .map(|entry| entry.into_status(&global_reasons, saved))
            .collect()
    }
}

impl InventoryEntry {
    fn add_keep_reason(&mut self, code: ReasonCode, message: String) {
        let reason = KeyRetentionReason { code, message };
        if !self.keep_reasons.contains(&reason) {
            self.keep_reasons.push(reason);
        }
    }

    fn add_still_configured_reason(&mut self, node: &str, setting: &str) {
        let message = format!(
            "{setting} of {node} refers to it; when nothing else needs the key, remove that \
             setting, and reload or restart the node"
        );
        self.add_keep_reason(ReasonCode::StillConfigured, message);
    }

    fn into_status(
        self,
        global_reasons: &[KeyRetentionReason],
        saved: &[ManualSnapshotCount],
    ) -> PhysicalKeyStatus {
        let saved = saved.iter().find(|saved| saved.key.is_same_key(&self.name));
        let is_missing = self.is_missing_everywhere;
        let mut status = PhysicalKeyStatus::from(self.into_physical_key(global_reasons));
        // A missing key that something needs must be imported again, so it stays one to keep.
        status.destroyed = is_missing && status.may_destroy;
        status.manual_snapshots = saved.map(|saved| ManualSnapshots {
            count: saved.count,
            last_time: clock::rfc3339(saved.last_ms),
        });
        status
    }

    fn into_physical_key(mut self, global_reasons: &[KeyRetentionReason]) -> PhysicalKey {
        let single_reason = |code, message: &str| {
            let message = message.to_owned();
            vec![KeyRetentionReason { code, message }]
        };
        let reasons = if self.state == PhysicalKeyState::Active {
            single_reason(ReasonCode::Active, "it is the active key")
        } else if is_safeguard_disabled("may-destroy") {
            Vec::new()
        } else if self.state == PhysicalKeyState::Prepared {
            let explanation = "it is about to become the active key; `strongroom operator seal \
                cancel` cancels that";
            single_reason(ReasonCode::Prepared, explanation)
        } else {
            self.keep_reasons.extend_from_slice(global_reasons);
            self.keep_reasons
        };

        PhysicalKey {
            seal: self.name.seal,
            seal_type: self.name.seal_type,
            label: self.name.label,
            id: self.name.id,
            purpose: if self.name.is_hmac {
                KeyPurpose::Hmac
            } else {
                KeyPurpose::Encryption
            },
            state: self.state,
            version: self.version,
            values: self.value_count,
            may_destroy: reasons.is_empty(),
            reasons,
        }
    }
}

/// The reason to keep a key that the snapshots at `paths` need; `None` if `paths` is empty.
fn snapshot_reason(node: &str, mut paths: Vec<&str>) -> Option<String> {
    let count = paths.len();
    if count == 0 {
        return None;
    }

    // That folder has snapshots of data that a full copy from a DR primary has replaced.
    let is_replaced = |path: &&str| {
        Path::new(path)
            .parent()
            .is_some_and(|folder| folder.ends_with(REPLACED))
    };
    let (kind, advice) = if paths.iter().any(is_replaced) {
        (
            "",
            "one in replaced/ may be the only copy of writes that DR replication never sent, so \
             recover those before you delete it",
        )
    } else {
        (
            "scheduled ",
            "only the leader prunes, so delete them if you no longer need them",
        )
    };

    if count > MAX_LISTED_SNAPSHOTS {
        paths.truncate(MAX_LISTED_SNAPSHOTS);
        paths.push("…");
    }
    let paths = paths.join(", ");
    Some(format!(
        "{count} {kind}snapshot{BEFORE_NODE}{node}{AFTER_NODE}: {paths}; {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_replaced_data_is_reported_as_possibly_the_only_copy() {
        assert_eq!(snapshot_reason("a", Vec::new()), None);
        let scheduled = snapshot_reason("a", vec!["/backup/1.snap"]).unwrap();
        assert!(scheduled.starts_with("1 scheduled snapshot"), "{scheduled}");
        let both = snapshot_reason("a", vec!["/backup/1.snap", "/data/replaced/2.snap"]).unwrap();
        assert!(
            both.contains("only copy") && !both.contains("scheduled"),
            "{both}"
        );
    }
}
