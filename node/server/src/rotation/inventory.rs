//! Decides for each physical key whether it may be destroyed.
//!
//! In: the seal configuration, the counts of the last rewrap, a report of every member. Out: the keys, with the reasons against each.
//!
//! Invariants
//! - Whatever is unknown is a reason against every key.
//! - The answer holds for one state of the cluster: keys, restores and members are read again after the members have reported.
//! - An old version of the seal key gains no values, since every write is conditional on the keyring. So a count of zero stays true
//!   through leader changes and writes in flight, until a restore.

use std::{path::Path, time::Instant};

use strongroom_backup::snapshot::SEAL_CONFIG;
use strongroom_core::{
    ports::StoreError,
    rewrap::ValueCounts,
    seal_keys::{KeyPurpose, KeyState, PhysicalKey, Reason, ReasonCode},
    storage::StorageError,
};
use strongroom_raft::{Raft, is_safeguard_disabled};
use strongroom_seal::{
    barrier::core_key,
    config::{self, SealConfig, SealKey},
    physical::{ConfiguredKey, KeyName},
    wrap::wrapped_by,
};

use super::{
    key_history,
    key_report::{Details, KeyQuery, KeyReport, KeyReporter, Member, survey},
};
use crate::{
    backup::retained::REPLACED,
    keys::{
        bundle::{KEYRING, RECOVERY_KEY, ROOT_KEY},
        rows::Rows,
        wire,
    },
    net::member_call::CallError,
};

/// Snapshots that one reason names.
const NAMED_SNAPSHOTS: usize = 3;

/// See [`strongroom_core::ports::NodeKeyManagement::physical_keys`].
pub(crate) async fn physical_keys(
    reporter: &KeyReporter,
    counts: &ValueCounts,
    deadline: Instant,
) -> Result<Vec<PhysicalKey>, StorageError> {
    let served = reporter.serving.served().ok_or(StoreError::Superseded)?;
    let view = View::read(&reporter.cluster.raft).await?;
    let history = key_history::load(served.core.storage()).await?;
    let take = |members: &[Member]| Inventory::new(&view, &history, counts, members);
    let mut inventory = take(&[]);
    // Snapshots are read and the HSMs are tried only if there is a key to decide about.
    if !inventory.has_retired_key() {
        let members = reporter.brief_survey().await;
        inventory = take(&members);
    }
    if inventory.has_retired_key() {
        let query = KeyQuery {
            details_at: Some(reporter.cluster.raft.state().applied()),
            ..KeyQuery::default()
        };
        inventory = take(&survey(reporter, &query).await);
        served.core.storage().linearize(deadline).await?;
        if View::read(&reporter.cluster.raft).await? != view {
            let why = "the cluster's keys or members changed during the check; try again";
            inventory.keep_all(ReasonCode::ClusterChanged, why.to_owned());
        }
    }
    Ok(inventory.finish())
}

/// The replicated facts that an answer rests on.
#[derive(PartialEq)]
struct View {
    config: SealConfig,
    /// Log index of `config`.
    index: u64,
    restores: u64,
    intent: Option<SealKey>,
    /// Versions of the seal key that wrap the root key, the recovery key and the keyring.
    core_versions: Vec<u32>,
    is_restoring: bool,
    members: Vec<u64>,
}

impl View {
    async fn read(raft: &Raft) -> Result<Self, StoreError> {
        let state = raft.state();
        let (is_restoring, restores) = (state.staged_restore().is_some(), state.restores());
        let rows = Rows::read(raft).map_err(StoreError::Fatal)?;
        let index = raft.mod_index(&core_key(SEAL_CONFIG)).await;
        let core = [ROOT_KEY, RECOVERY_KEY, KEYRING].into_iter();
        let members = raft.status().members.into_iter();
        Ok(Self {
            config: rows.config().map_err(StoreError::Fatal)?,
            index: index.map_err(wire::state_error)?.unwrap_or_default(),
            restores,
            intent: rows.intent().map_err(StoreError::Fatal)?,
            core_versions: core
                .filter_map(|name| wrapped_by(rows.part(name).ok()?))
                .collect(),
            is_restoring,
            members: members.map(|member| member.raft_id).collect(),
        })
    }
}

/// One physical key.
struct Entry {
    name: KeyName,
    /// All seals that have used it.
    seals: Vec<String>,
    state: KeyState,
    version: Option<u32>,
    values: Option<u64>,
    reasons: Vec<Reason>,
}

struct Inventory {
    entries: Vec<Entry>,
    /// Reasons against every key.
    general: Vec<Reason>,
}

impl Inventory {
    fn new(view: &View, history: &[KeyName], counts: &ValueCounts, members: &[Member]) -> Self {
        let mut inventory = Self {
            entries: Vec::new(),
            general: Vec::new(),
        };
        inventory.add_recorded(view);
        for name in history {
            inventory.with(name, |_| {});
        }
        inventory.add_values(view, counts);
        if view.is_restoring {
            let why = "a snapshot is being restored, and may need this key";
            inventory.keep_all(ReasonCode::RestoreInProgress, why.to_owned());
        }
        for member in members {
            inventory.add_member(view, counts, member);
        }
        // Last: a stanza protects every key of its label, whichever member has mentioned it.
        for Member { name, report } in members {
            for stanza in report.iter().flat_map(|report| &report.configured) {
                inventory.add_stanza(&view.config, name, stanza);
            }
        }
        inventory
    }

    /// The entry of `name`, which is created as a retired key.
    fn with(&mut self, name: &KeyName, change: impl FnOnce(&mut Entry)) {
        let mut entries = self.entries.iter_mut();
        if let Some(entry) = entries.find(|entry| entry.name.is_same_key(name)) {
            if !entry.seals.contains(&name.seal) {
                entry.seals.push(name.seal.clone());
            }
            return change(entry);
        }
        let mut entry = Entry {
            name: name.clone(),
            seals: vec![name.seal.clone()],
            state: KeyState::DecryptOnly,
            version: None,
            values: Some(0),
            reasons: Vec::new(),
        };
        change(&mut entry);
        self.entries.push(entry);
    }

    fn keep_all(&mut self, code: ReasonCode, message: String) {
        self.general.push(Reason { code, message });
    }

    fn has_retired_key(&self) -> bool {
        let mut entries = self.entries.iter();
        entries.any(|entry| entry.state == KeyState::DecryptOnly)
    }

    fn add_recorded(&mut self, view: &View) {
        let config = &view.config;
        let intent = view.intent.iter().flat_map(SealKey::parts);
        for part in config.parts().chain(intent) {
            let state = match part.state {
                config::KeyState::Active => KeyState::Active,
                config::KeyState::Intent | config::KeyState::Prepared => KeyState::Prepared,
                config::KeyState::DecryptOnly => KeyState::DecryptOnly,
            };
            let former = config.former_keys(part).into_iter();
            let former = former.map(|name| (name, KeyState::DecryptOnly));
            let present = config.physical_keys(part).into_iter();
            for (name, state) in former.chain(present.map(|name| (name, state))) {
                self.with(&name, |entry| {
                    if (state, Some(part.version)) > (entry.state, entry.version) {
                        (entry.state, entry.version) = (state, Some(part.version));
                        // One label and ID may serve a key and its HMAC key; the key comes first.
                        entry.name = name.clone();
                    }
                });
            }
        }
        // An intent does not say which key or version its cloud will use.
        for entry in &mut self.entries {
            if view.intent.is_some() && entry.name.is_in_cloud() {
                let why = "a new seal key is being created, and may be encrypted with this key";
                entry.keep(ReasonCode::Prepared, why.to_owned());
            }
        }
        let current = config.rekeys().to_string();
        for entry in &mut self.entries {
            if entry.name.is_shared() && entry.name.id == current {
                let why = "these shares are the cluster's current recovery keys";
                entry.keep(ReasonCode::RecoveryKey, why.to_owned());
            }
        }
    }

    fn add_values(&mut self, view: &View, counts: &ValueCounts) {
        let config = &view.config;
        let active = config.active().map_or(0, |key| key.version);
        let are_current = (counts.keys.seal_key, counts.keys.restores) == (active, view.restores);
        for key in config.keys() {
            let count = counts.of_version(key.version).filter(|_| are_current);
            let is_core = view.core_versions.contains(&key.version);
            let needed = config.keys_of_version(key.version);
            let is_needed =
                |entry: &&mut Entry| needed.iter().any(|name| name.is_same_key(&entry.name));
            for entry in self.entries.iter_mut().filter(is_needed) {
                entry.values = entry.values.zip(count).map(|(sum, more)| sum + more);
                if is_core {
                    let why = "it wraps the root key, the recovery key or the keyring";
                    entry.keep(ReasonCode::Values, why.to_owned());
                }
            }
        }
        for entry in &mut self.entries {
            match entry.values {
                Some(0) => {}
                Some(values) => {
                    let why = format!(
                        "{values} stored value(s) need it and could not be re-encrypted; `unreadable` in sys/sealwrap/rewrap lists them"
                    );
                    entry.keep(ReasonCode::Values, why);
                }
                None if counts.unreadable > 0 => {
                    let why = "some stored values could not be re-encrypted and may need it; `unreadable` in sys/sealwrap/rewrap lists them";
                    entry.keep(ReasonCode::ValuesUnknown, why.to_owned());
                }
                None => {
                    let why = "the rewrap has not finished, so stored values may need it; sys/sealwrap/rewrap shows the progress";
                    entry.keep(ReasonCode::ValuesUnknown, why.to_owned());
                }
            }
        }
    }

    fn add_member(&mut self, view: &View, counts: &ValueCounts, Member { name, report }: &Member) {
        match report {
            Ok(report) => {
                self.add_disk(view, name, report);
                if let Some(details) = &report.details {
                    self.add_details(name, details);
                    self.add_snapshots(name, details, view.index.max(counts.since));
                    self.add_backups(name, details, view.index.max(counts.since));
                }
            }
            Err(CallError::Unsupported) => self.keep_all(
                ReasonCode::NodeUnsupported,
                format!("{name} runs an older version, which cannot report what it needs; upgrade it"),
            ),
            Err(CallError::Failed(why)) => self.keep_all(
                ReasonCode::NodeUnreachable,
                format!("{name} did not report what it needs ({why}); start and unseal it, or remove it from the cluster"),
            ),
        }
    }

    /// A node that is behind may start from any keys between those in its file and the current ones.
    fn add_disk(&mut self, view: &View, node: &str, report: &KeyReport) {
        let stored = report.stored.as_ref();
        for name in stored.iter().flat_map(|stored| &stored.keys) {
            self.with(name, |_| {});
        }
        let has_keys = stored
            .is_some_and(|stored| stored.restores == view.restores && stored.index >= view.index);
        let has_data = report.details.as_ref().is_none_or(|all| all.has_caught_up);
        if !(has_keys && has_data) {
            let why = format!(
                "{node} has not stored the current keys and data yet, and may need this key after a restart"
            );
            self.keep_all(ReasonCode::NodeBehind, why);
        }
    }

    fn add_details(&mut self, node: &str, details: &Details) {
        if let Some(why) = &details.unseal_error {
            let why = format!("{node} could not unseal itself with the active key: {why}");
            self.keep_all(ReasonCode::NodeCannotUnseal, why);
        }
        if details.is_restoring {
            let why = format!("{node} is restoring a snapshot, which may need this key");
            self.keep_all(ReasonCode::RestoreInProgress, why);
        }
    }

    /// `settled`: a snapshot of this log index or a later one needs no more than the stored values do.
    fn add_snapshots(&mut self, node: &str, details: &Details, settled: u64) {
        if details.writing_since.is_some_and(|since| since < settled) {
            let why = format!("{node} is writing a scheduled snapshot that may need this key");
            self.keep_all(ReasonCode::SnapshotUnknown, why);
        }
        if let Some(why) = &details.snapshots_error {
            let why = format!("the scheduled snapshots on {node} may need this key: {why}");
            self.keep_all(ReasonCode::SnapshotUnknown, why);
        }
        let files = details.snapshots.iter();
        let unreadable = files.filter_map(|file| Some((&file.path, file.error.as_ref()?)));
        for (path, why) in unreadable.take(NAMED_SNAPSHOTS) {
            let why = format!(
                "the scheduled snapshot {path} on {node} cannot be read ({why}); repair or delete it"
            );
            self.keep_all(ReasonCode::SnapshotUnknown, why);
        }
        for name in details.snapshots.iter().flat_map(|file| &file.keys) {
            self.with(name, |_| {});
        }
        for entry in &mut self.entries {
            let files = details.snapshots.iter();
            let needing =
                files.filter(|file| file.keys.iter().any(|key| key.is_same_key(&entry.name)));
            let paths = needing.map(|file| file.path.as_str());
            if let Some(why) = snapshot_reason(node, paths.collect()) {
                entry.keep(ReasonCode::Snapshot, why);
            }
        }
    }

    /// `settled`: changes after this log index need no more than the stored values do.
    fn add_backups(&mut self, node: &str, details: &Details, settled: u64) {
        if details
            .backups_through
            .is_some_and(|through| through < settled)
        {
            let why =
                format!("{node} has changes that are not in the backup yet and may need this key");
            self.keep_all(ReasonCode::SnapshotUnknown, why);
        }
        if let Some(why) = &details.backups_error {
            let why = format!("the backups on {node} may need this key: {why}");
            self.keep_all(ReasonCode::SnapshotUnknown, why);
        }
        let chains = details.backups.iter();
        let unreadable = chains.filter_map(|chain| Some((&chain.path, chain.error.as_ref()?)));
        for (path, why) in unreadable.take(NAMED_SNAPSHOTS) {
            let why = format!(
                "the backup chain of {path} on {node} cannot be read ({why}); repair or delete it"
            );
            self.keep_all(ReasonCode::SnapshotUnknown, why);
        }
        for name in details.backups.iter().flat_map(|chain| &chain.keys) {
            self.with(name, |_| {});
        }
        for entry in &mut self.entries {
            let chains = details.backups.iter();
            let needing: Vec<_> = chains
                .filter(|chain| chain.keys.iter().any(|key| key.is_same_key(&entry.name)))
                .collect();
            if let Some(oldest) = needing.first() {
                let why = format!(
                    "{} backup chain(s) on {node} need it; the oldest starts with {}",
                    needing.len(),
                    oldest.path
                );
                entry.keep(ReasonCode::Snapshot, why);
            }
        }
    }

    fn add_stanza(&mut self, config: &SealConfig, node: &str, stanza: &ConfiguredKey) {
        let key = &stanza.key;
        if key.is_shared() {
            return;
        }
        for previous in stanza.secondary.iter().filter(|name| !name.is_hmac) {
            self.with(previous, |entry| {
                entry.keep_configured(node, "`previous_key`")
            });
        }
        let active = config
            .active_parts()
            .find(|part| stanza.is_met_by(part, config));
        // After `sys/rotate/seal`, `key_label` is only the stem of the generated key's label.
        if key.is_in_hsm() && active.is_some_and(|part| part.label != key.label) {
            return;
        }
        // Earlier versions and former targets of an alias are not in use, although the stanza has their name.
        if key.is_in_cloud() && active.is_some() && !stanza.disabled {
            return;
        }
        let is_pending = active.is_none() && !stanza.disabled;
        let is_named = |entry: &Entry| {
            let is_hmac = |name: &KeyName| name.is_hmac && name.has_label_of(&entry.name);
            // A new stanza may reach an old HSM under another name.
            (is_pending || entry.seals.contains(&key.seal))
                && (stanza.may_select(&entry.name)
                    || (is_pending && stanza.secondary.iter().any(is_hmac)))
        };
        let is_listed = |entry: &Entry| stanza.selects(&entry.name) || key.is_same_key(&entry.name);
        if is_pending && !self.entries.iter().any(is_listed) {
            self.with(key, |entry| entry.state = KeyState::Configured);
        }
        for entry in self.entries.iter_mut().filter(|entry| is_named(entry)) {
            if stanza.disabled {
                entry.keep_configured(node, &format!("the disabled seal `{}`", key.seal));
            } else {
                let why = format!(
                    "the seal `{}` in the configuration of {node} refers to it",
                    key.seal
                );
                entry.keep(ReasonCode::NodeConfiguration, why);
            }
        }
    }

    fn finish(self) -> Vec<PhysicalKey> {
        let general = self.general;
        let each = self.entries.into_iter();
        each.map(|entry| entry.decide(&general)).collect()
    }
}

impl Entry {
    fn keep(&mut self, code: ReasonCode, message: String) {
        let reason = Reason { code, message };
        if !self.reasons.contains(&reason) {
            self.reasons.push(reason);
        }
    }

    fn keep_configured(&mut self, node: &str, setting: &str) {
        let why = format!(
            "{setting} of {node} refers to it; when nothing else needs the key, remove that setting, and reload or restart the node"
        );
        self.keep(ReasonCode::StillConfigured, why);
    }

    fn decide(mut self, general: &[Reason]) -> PhysicalKey {
        let only = |code, message: &str| {
            let message = message.to_owned();
            vec![Reason { code, message }]
        };
        let reasons = if self.state == KeyState::Active {
            only(ReasonCode::Active, "it is the active key")
        } else if is_safeguard_disabled("may-destroy") {
            Vec::new()
        } else if self.state == KeyState::Prepared {
            let why = "it is about to become the active key; `strongroom operator seal cancel` cancels that";
            only(ReasonCode::Prepared, why)
        } else {
            self.reasons.extend_from_slice(general);
            self.reasons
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
            values: self.values,
            may_destroy: reasons.is_empty(),
            reasons,
        }
    }
}

/// Why the snapshots at `paths` keep a key; `None` if there are none.
fn snapshot_reason(node: &str, mut paths: Vec<&str>) -> Option<String> {
    let count = paths.len();
    let is_replaced = |path: &&str| {
        Path::new(path)
            .parent()
            .is_some_and(|folder| folder.ends_with(REPLACED))
    };
    let (kind, advice) = if paths.iter().any(is_replaced) {
        (
            "",
            "one in replaced/ may be the only copy of writes that DR replication never sent, so recover those before you delete it",
        )
    } else {
        (
            "scheduled ",
            "only the leader prunes, so delete them if you no longer need them",
        )
    };
    if count > NAMED_SNAPSHOTS {
        paths.truncate(NAMED_SNAPSHOTS);
        paths.push("…");
    }
    let paths = paths.join(", ");
    (count > 0).then(|| format!("{count} {kind}snapshot(s) on {node} need it: {paths}; {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_replaced_data_is_not_called_disposable() {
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
