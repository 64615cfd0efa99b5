//! What keeps this node from serving, or needs an operator's attention.

use strongroom_config::SealSettings;
use strongroom_seal::hsm::SealHealth;

use super::{NodePhase, PendingMigration, SharedNodeState};
use crate::keys::snapshot_keys::ShareProgress;

/// Shown in `sys/seal-status`, and returned for a join request, after the node was removed.
pub(crate) const REMOVED_MESSAGE: &str =
    "this node was removed from the cluster; to rejoin, start it with an empty data directory";

/// Shown in `sys/seal-status` while a static seal is enabled.
pub(crate) const NO_HSM_WARNING: &str =
    "no HSM protects the keys: the seal key is in the server's configuration (seal \"static\")";

/// Shown in `sys/seal-status` after an initialization without recovery shares.
pub(crate) const NO_RECOVERY_KEYS_WARNING: &str = "the cluster has no recovery keys, so lost administrator \
    access cannot be regained: run `operator rotate-keys -target=recovery -init -verify`";

/// Shown in `sys/seal-status` when the configured seal differs from the cluster's.
const MIGRATION_NEEDED_WARNING: &str = "the cluster's seal differs from the one in this node's \
    configuration; to migrate, provide the recovery or unseal keys with `operator unseal \
    -migrate`";
const MIGRATION_PENDING_WARNING: &str = "the seal migration starts when every node has the new \
    seal and the leader is authorized to migrate";

/// Shown in `sys/seal-status` while `break_glass` is set.
const BREAK_GLASS_WARNING: &str = "break_glass is set: if the cluster has a break-glass key, \
    unseal this node with its shares (`operator unseal -migrate`); remove the setting and restart \
    when sys/sealwrap/rewrap reports fully_wrapped";

/// Shown in `sys/seal-status` at the very start of the process.
pub(crate) const STARTING_MESSAGE: &str = "starting";

impl SharedNodeState {
    /// The warnings for `sys/seal-status`: what keeps the node from serving, and the state of its
    /// seals.
    pub(crate) fn warnings(&self, phase: &NodePhase) -> Vec<String> {
        let mut warnings = Vec::new();
        match phase {
            NodePhase::Starting => warnings.push(STARTING_MESSAGE.to_owned()),
            NodePhase::Uninitialized {
                reason: Some(reason),
            }
            | NodePhase::Joining { reason, .. }
            | NodePhase::Sealed { reason, .. } => {
                warnings.push(reason.clone());
            }
            NodePhase::Removed { .. } => warnings.push(REMOVED_MESSAGE.to_owned()),
            NodePhase::Uninitialized { reason: None } | NodePhase::Unsealed(_) => {}
        }

        if let NodePhase::Uninitialized { .. } = phase {
            warnings.extend(self.self_init_status.load().as_deref().cloned());
        }
        if let NodePhase::Unsealed(unsealed) = phase
            && let Some(reason) = unsealed.serving.unavailable_reason.load_full()
        {
            warnings.push(reason.to_string());
        }
        if let NodePhase::Unsealed(unsealed) = phase
            && let Some(core) = unsealed.core()
        {
            warnings.extend(core.storage().barrier().status().warning);
            warnings.extend(core.audit().coverage().warning());
            if core.audit().is_failing() && !core.audit().coverage().is_missing() {
                warnings.push("no audit device works, so requests are refused".to_owned());
            }
        }
        if let NodePhase::Unsealed(unsealed) = phase {
            if !unsealed.raft.has_confirmed_leader() {
                warnings.extend(self.leaderless_warning.load().as_deref().cloned());
            }
            warnings.extend(unsealed.stalled_ca_rotation_warning());
            let bundle = unsealed.key_store.bundle.load();
            if unsealed.key_store.share_config().shares == 0 {
                warnings.push(NO_RECOVERY_KEYS_WARNING.to_owned());
            }
            warnings.extend(self.seal_key_usage.warnings(&bundle.config));
            let unavailable_seals = self.hsm.unavailable_seals(&bundle.config).into_iter();
            warnings.extend(unavailable_seals.map(|name| {
                format!(
                    "the seal `{name}` is unavailable: new data is not wrapped with it, and keys \
                     cannot be rotated"
                )
            }));
            let failures = self.hsm.encryption_failures(&bundle.config).into_iter();
            warnings.extend(failures.map(|(name, error)| format!("seal `{name}`: {error}")));
            warnings.extend(unsealed.key_store.key_mismatch_warning().map(str::to_owned));
            warnings.extend(self.hsm.duplicate_label_warnings(&bundle.config));
            warnings.extend(self.hsm.ignored_settings(&bundle.config));
        }

        if self
            .seals
            .borrow()
            .iter_named()
            .any(|named| !named.disabled && matches!(named.seal, SealSettings::Static(_)))
        {
            warnings.push(NO_HSM_WARNING.to_owned());
        }
        if let Some(ShareProgress {
            provided,
            threshold,
        }) = self.restore_coordinator.snapshot_unseal_keys.progress()
        {
            warnings.push(format!(
                "a restore is waiting for the snapshot's unseal keys (`operator unseal`): \
                 {provided} of {threshold} provided"
            ));
        }
        if self.config.disable_sealwrap {
            warnings.push(
                "disable_sealwrap is set: while this node is the leader, mounts write without \
                 seal wrap"
                    .to_owned(),
            );
        }
        match self.migration_state() {
            _ if self.config.break_glass => warnings.push(BREAK_GLASS_WARNING.to_owned()),
            None => {}
            Some(PendingMigration::NeedsAuthorization) => {
                warnings.push(MIGRATION_NEEDED_WARNING.to_owned())
            }
            Some(PendingMigration::Authorized) => {
                warnings.push(MIGRATION_PENDING_WARNING.to_owned())
            }
        }

        if let Some(reason) = self.seal_proof_failure() {
            warnings.push(format!(
                "the seal key failed its proof, so seal-wrapped writes are refused: {reason}"
            ));
        }
        let health = self.seal_health(phase);
        if !matches!(
            health,
            SealHealth::Ok | SealHealth::Connecting | SealHealth::Locked
        ) {
            warnings.push(format!("HSM: {health}"));
        }
        warnings
    }
}
