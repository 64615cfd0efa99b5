//! Names what a restore would have to keep in order to lose no keys and no safeguards.

use std::collections::BTreeSet;

use super::{
    keep::{Setting, displaced_mount},
    snapshot::SnapshotToRestore,
};
use crate::{
    ports::restore_impact::{ImpactKind, RestoreImpact},
    state::{core::Core, mounts::MountTable},
};

impl SnapshotToRestore<'_> {
    /// Adds the suggestions for the findings of `impact`. `key_holders` has the current paths of
    /// the mounts that lose keys, passwords or revocations.
    pub(super) fn suggest(
        &self,
        current: &MountTable,
        key_holders: &BTreeSet<String>,
        impact: &mut RestoreImpact,
    ) {
        // A device or a requirement that returns is no loss.
        if impact.has(ImpactKind::AuditDevicesLost) || impact.has(ImpactKind::AuditRequirementLost)
        {
            impact.suggest(Setting::Audit.unambiguous_name(current));
        }
        if impact.has(ImpactKind::PluginsLost) {
            impact.suggest(Setting::PluginCatalog.unambiguous_name(current));
        }
        for path in key_holders {
            if path == "sys/" {
                impact.suggest(Setting::ManagedKeys.unambiguous_name(current));
                continue;
            }
            match self.with_displaced_mounts(path, current) {
                Some(paths) => paths.into_iter().for_each(|path| impact.suggest(path)),
                None => impact.add(ImpactKind::MountsNotKeepable, Some(path)),
            }
        }
    }

    /// Reports the kept and the suggested mounts among those whose snapshot has keys of its own.
    pub(super) fn report_cost_of_keeping(
        &self,
        snapshot_key_holders: &BTreeSet<String>,
        impact: &mut RestoreImpact,
    ) {
        let suggested = impact.suggestions();
        for path in snapshot_key_holders {
            if self.keep_plan.mounts.contains_key(path) {
                impact.add(ImpactKind::KeysNotRestored, Some(path));
            } else if suggested.contains(path) {
                impact.add(ImpactKind::KeysInBothStates, Some(path));
            }
        }
    }

    /// `path` and the mounts that must be kept with it, or `None` if it cannot be kept.
    fn with_displaced_mounts(&self, path: &str, current: &MountTable) -> Option<BTreeSet<String>> {
        let mut paths = BTreeSet::new();
        let mut next = current.mounts.get(path).filter(|mount| !mount.tainted);
        while let Some(mount) = next
            && paths.insert(mount.path.clone())
        {
            next = displaced_mount(mount, current, &self.table).ok()?;
        }
        Some(paths)
    }
}

/// Reports that the snapshot has other recovery keys than `core`.
pub fn report_lost_recovery_keys(core: &Core, impact: &mut RestoreImpact) {
    impact.add(ImpactKind::RecoveryKeysLost, None);
    if !impact.has(ImpactKind::UnrelatedSnapshot) {
        impact.suggest(Setting::RecoveryKeys.unambiguous_name(&core.mounts().cached()));
    }
}
