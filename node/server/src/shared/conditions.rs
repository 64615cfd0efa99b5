//! Computes this node's conditions: what keeps it from serving, or needs an operator's attention.
//!
//! Invariant: nothing here waits for the seal, another node or a backup's directory, because every
//! health check computes the list. What needs such a call is the last result of a task.

use std::sync::{LazyLock, atomic::Ordering};

use strongroom_config::SealSettings;
use strongroom_core::{
    core::Core,
    ports::{ConditionKind::*, Conditions},
};
use strongroom_plugins::{Confinement, confinement};
use strongroom_seal::{config::SealConfig, hsm::SealHealth, report::is_software_token};

use super::{NodePhase, PendingMigration, SharedNodeState};
use crate::{
    keys::snapshot_keys::ShareProgress, replication::shared::fence,
    rotation::seal_key::MIGRATION_ADVICE, unsealed_node::UnsealedNode,
};

/// Shown in `sys/seal-status`, and returned for a join request, after the node was removed.
pub(crate) const REMOVED_MESSAGE: &str =
    "this node was removed from the cluster; to rejoin, start it with an empty data directory";
/// Shown in `sys/seal-status` at the very start of the process.
pub(crate) const STARTING_MESSAGE: &str = "starting";

const NO_HSM_WARNING: &str =
    "no HSM protects the keys: the seal key is in the server's configuration (seal \"static\")";
const NO_RECOVERY_KEYS_WARNING: &str = "the cluster has no recovery keys, so lost administrator \
    access cannot be regained: run `operator rotate-keys -target=recovery -init -verify`";
const SOFTWARE_TOKEN_WARNING: &str =
    "no hardware protects the keys: the seal is a software token, which is only for testing";
const SEAL_DIFFERS_WARNING: &str =
    "the cluster's seal differs from the one in this node's configuration";
const AUTHORIZATION_ADVICE: &str =
    "to migrate, provide the recovery or unseal keys with `operator unseal -migrate`";
const MIGRATION_PENDING_WARNING: &str = "the seal migration starts when every node has the new \
    seal and the leader is authorized to migrate";
const BREAK_GLASS_WARNING: &str = "break_glass is set: if the cluster has a break-glass key, \
    unseal this node with its shares (`operator unseal -migrate`); remove the setting and restart \
    when sys/sealwrap/rewrap reports fully_wrapped";

static CONFINEMENT: LazyLock<Confinement> = LazyLock::new(confinement);

impl SharedNodeState {
    /// The present conditions of this node.
    pub(crate) fn conditions(&self) -> Conditions {
        self.conditions_in(&self.phase.load())
    }

    /// The reason for not serving while this node waits for the unseal keys of `config`.
    pub(crate) fn waiting_for_unseal_keys(&self, config: &SealConfig) -> String {
        let command = self.unseal_command(config);
        format!("the node is waiting for unseal keys (`{command}`)")
    }

    /// The command with which this node accepts the unseal keys of `config`.
    pub(crate) fn unseal_command(&self, config: &SealConfig) -> &'static str {
        if self.hsm.is_migration(config) {
            "operator unseal -migrate"
        } else {
            "operator unseal"
        }
    }

    /// The conditions of this node in `phase`. The reason for not serving comes first.
    pub(crate) fn conditions_in(&self, phase: &NodePhase) -> Conditions {
        let mut list = Conditions::default();
        match phase {
            NodePhase::Starting => list.add(NotServing, [STARTING_MESSAGE]),
            NodePhase::Uninitialized { reason } => {
                list.add(NotServing, reason);
                list.add(NotServing, self.self_init_status.load().as_deref());
            }
            NodePhase::Joining { reason, .. } | NodePhase::Sealed { reason, .. } => {
                list.add(NotServing, [reason]);
            }
            NodePhase::Removed { .. } => list.add(NotServing, [REMOVED_MESSAGE]),
            NodePhase::Unsealed(node) => {
                let reason = node.serving.unavailable_reason.load();
                if node.key_store.keys_are_stale.load(Ordering::Relaxed) {
                    let unknown = "this node cannot decrypt the cluster's new keys";
                    list.add(
                        KeysOutdated,
                        [reason.as_deref().map_or(unknown, String::as_str)],
                    );
                } else {
                    list.add(NotServing, reason.as_deref());
                }
                if let Some(core) = node.core() {
                    add_core_conditions(&mut list, &core);
                }
                self.add_cluster_conditions(&mut list, node);
                add_storage_conditions(&mut list, node);
                self.add_key_conditions(&mut list, node);
                self.add_plugin_conditions(&mut list, node);
            }
        }
        let health = self.seal_health(phase);
        let accepts_keys = matches!(phase, NodePhase::Unsealed(_)) || health == SealHealth::Locked;
        self.add_configured_conditions(&mut list, accepts_keys);

        if !matches!(
            health,
            SealHealth::Ok | SealHealth::Connecting | SealHealth::Locked
        ) {
            list.add(SealUnavailable, [format!("HSM: {health}")]);
        }
        if self.stop_requested.is_cancelled() {
            list.add(Stopping, ["this node is shutting down"]);
        }
        list
    }

    fn add_cluster_conditions(&self, list: &mut Conditions, node: &UnsealedNode) {
        if node.raft.has_confirmed_leader() {
            let cause = fence::cause(&node.replication);
            list.add(Fenced, cause.map(|cause| cause.message()));
        } else if let Some(diagnosis) = self.leaderless_warning.load().as_deref() {
            list.add(NoLeader, [diagnosis]);
        } else {
            list.add(NoLeader, ["this node has not heard from a leader"]);
        }
        list.add(CaRotationStalled, node.stalled_ca_rotation_warning());
    }

    fn add_key_conditions(&self, list: &mut Conditions, node: &UnsealedNode) {
        let keys = &node.key_store;
        let config = &keys.bundle.load().config;
        if keys.share_config().shares == 0 {
            list.add(NoRecoveryKeys, [NO_RECOVERY_KEYS_WARNING]);
        }
        list.add(KeyNeedsRotation, self.seal_key_usage.warnings(config));
        for name in self.hsm.unavailable_seals(config) {
            let effect = "new data is not wrapped with it, and keys cannot be rotated";
            list.add(
                SealUnavailable,
                [format!("the seal `{name}` is unavailable: {effect}")],
            );
        }
        for (name, error) in self.hsm.encryption_failures(config) {
            list.add(SealUnavailable, [format!("seal `{name}`: {error}")]);
        }
        list.add(SealConfiguration, keys.key_mismatch_warning());
        list.add(SealConfiguration, self.hsm.duplicate_label_warnings(config));
        list.add(SealConfiguration, self.hsm.ignored_settings(config));
        if let Some(reason) = keys.seal_proof_failure() {
            let message = "the seal key failed its proof, so seal-wrapped writes are refused";
            list.add(SealProofFailed, [format!("{message}: {reason}")]);
        }
        let failure = node
            .unseal_trial
            .load_full()
            .and_then(|trial| trial.why.clone());
        list.add_with_details(
            CannotUnseal,
            "this node would stay sealed after a restart",
            failure,
        );
        let tokens = self
            .hsm
            .active_tokens(config)
            .into_iter()
            .filter(is_software_token);
        let names = tokens.map(|token| format!("{}, {}", token.manufacturer, token.model));
        list.add_with_details(SoftwareToken, SOFTWARE_TOKEN_WARNING, names);
    }

    fn add_plugin_conditions(&self, list: &mut Conditions, node: &UnsealedNode) {
        let message = "this node cannot run a registered plugin, so its mounts fail while this \
                       node is the leader";
        list.add_with_details(PluginUnavailable, message, node.plugins.problems());
        if self.config.plugins.directory.is_none() || strongroom_kit::fips::ENABLED {
            return;
        }
        match &*CONFINEMENT {
            Confinement::Full => {}
            Confinement::Partial { unrestricted } => {
                let message = "plugins cannot read this node's files, but its kernel lacks some \
                               newer restrictions";
                let detail = format!("it does not restrict {}", unrestricted.join(", "));
                list.add_with_details(PluginsPartlyConfined, message, [detail]);
            }
            Confinement::None => {
                let message =
                    "plugins are not confined on this node, because Landlock is unavailable";
                list.add(PluginsUnconfined, [message]);
            }
        }
    }

    /// `accepts_keys`: whether `operator unseal -migrate` can succeed now.
    fn add_configured_conditions(&self, list: &mut Conditions, accepts_keys: bool) {
        let is_static = self
            .seals
            .borrow()
            .iter_named()
            .any(|named| !named.disabled && matches!(named.seal, SealSettings::Static(_)));
        list.add(StaticSeal, is_static.then_some(NO_HSM_WARNING));
        if let Some(ShareProgress {
            provided,
            threshold,
        }) = self.restore_coordinator.snapshot_unseal_keys.progress()
        {
            let message = "a restore is waiting for the snapshot's unseal keys (`operator unseal`)";
            list.add(
                RestoreWaiting,
                [format!("{message}: {provided} of {threshold} provided")],
            );
        }
        if self.config.disable_sealwrap {
            let message = "disable_sealwrap is set: while this node is the leader, mounts write \
                           without seal wrap";
            list.add(SealWrapDisabled, [message]);
        }
        let migration = match self.migration_state() {
            _ if self.config.break_glass => Some(BREAK_GLASS_WARNING.to_owned()),
            None => None,
            Some(_) if !accepts_keys => Some(SEAL_DIFFERS_WARNING.to_owned()),
            Some(PendingMigration::NeedsAuthorization) => {
                Some(format!("{SEAL_DIFFERS_WARNING}; {AUTHORIZATION_ADVICE}"))
            }
            Some(PendingMigration::Authorized) => {
                Some(format!("{MIGRATION_PENDING_WARNING}; {MIGRATION_ADVICE}"))
            }
        };
        list.add(SealMigration, migration);
    }
}

fn add_core_conditions(list: &mut Conditions, core: &Core) {
    list.add(KeyNeedsRotation, core.storage().barrier().status().warning);
    let coverage = core.audit().coverage();
    let kind = if coverage.is_missing() {
        AuditMissing
    } else {
        AuditRelayed
    };
    list.add(kind, coverage.warning());
    if core.audit().is_failing() {
        list.add(
            AuditFailing,
            ["no audit device works, so requests are refused"],
        );
    }
}

fn add_storage_conditions(list: &mut Conditions, node: &UnsealedNode) {
    if node.raft.is_disk_full() {
        let message = "the data disk has reached its disk_reserve, so this node refuses writes as \
                       the leader, and may stop replicating";
        list.add(DiskFull, [message]);
    } else if node.raft.is_disk_near_reserve() {
        let message =
            "the data disk is nearly full, and writes fail when it reaches its disk_reserve";
        list.add(DiskLow, [message]);
    }
    let damage = node.raft.damage().map(|damage| damage.to_string());
    list.add_with_details(
        StorageDamaged,
        "this node's copy of the data is damaged",
        damage,
    );
    let message = "this node cannot write to a backup or snapshot directory, so that backup \
                   fails while this node is the leader";
    list.add_with_details(
        BackupUnwritable,
        message,
        node.backup_directories.problems(),
    );
}
