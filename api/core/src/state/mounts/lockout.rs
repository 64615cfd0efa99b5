//! Combines a mount's user lockout settings with those of the node's configuration.
//!
//! The precedence is Vault's: the environment, the mount's tuning, the configuration, the defaults.
//! Unlike in Vault, AppRole has a lockout only on request, because anyone who knows a role ID can
//! then lock its applications out.

use std::collections::BTreeMap;

use strongroom_kit::request::LockoutConfig;

use super::{Mount, UserLockout};

/// The user lockout settings of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeLockoutConfig {
    /// The settings of the `user_lockout` stanzas, by type of auth method. A type that no stanza
    /// covers has no entry.
    pub by_type: BTreeMap<String, UserLockout>,
    /// `VAULT_DISABLE_USER_LOCKOUT`. Both values override every other setting.
    pub disable_override: Option<bool>,
}

impl NodeLockoutConfig {
    /// The effective settings of `mount`, or `None` if its lockout is disabled.
    pub(crate) fn for_mount(&self, mount: &Mount) -> Option<LockoutConfig> {
        let layers = [
            mount.config.user_lockout_config.as_ref(),
            self.by_type.get(&mount.kind),
        ];
        let layers = || layers.into_iter().flatten();
        let is_disabled = layers().any(|layer| layer.lockout_disable);
        if self.disable_override.unwrap_or(is_disabled) {
            return None;
        }

        // Clients send an empty `user_lockout_config` with other tuning.
        let is_requested = self.by_type.contains_key(&mount.kind)
            || layers().any(|layer| !layer.lockout_disable && *layer != UserLockout::default());
        if mount.kind == "approle" && !is_requested {
            return None;
        }

        let first_set =
            |field: fn(&UserLockout) -> u64| layers().map(field).find(|value| *value > 0);
        let default = LockoutConfig::default();
        Some(LockoutConfig {
            threshold: first_set(|layer| layer.lockout_threshold).unwrap_or(default.threshold),
            duration: first_set(|layer| layer.lockout_duration).unwrap_or(default.duration),
            counter_reset: first_set(|layer| layer.lockout_counter_reset_duration)
                .unwrap_or(default.counter_reset),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn approle_has_a_lockout_only_on_request() {
        let mut mount = Mount::new("auth/a/", "approle", "");
        let mut config = NodeLockoutConfig::default();
        assert!(config.for_mount(&mount).is_none());
        for lockout_duration in [60, 0] {
            mount.config.user_lockout_config = Some(UserLockout {
                lockout_duration,
                ..UserLockout::default()
            });
            assert_eq!(config.for_mount(&mount).is_some(), lockout_duration > 0);
        }
        config
            .by_type
            .insert("approle".to_owned(), UserLockout::default());
        assert!(config.for_mount(&mount).is_some());
    }

    #[test]
    fn lockout_settings_have_vaults_precedence() {
        let layer = |lockout_threshold, lockout_disable| UserLockout {
            lockout_threshold,
            lockout_disable,
            ..UserLockout::default()
        };
        for (disable_override, tuned, configured, threshold) in [
            (None, layer(0, false), layer(0, false), Some(5)),
            (None, layer(0, false), layer(2, false), Some(2)),
            (None, layer(9, false), layer(2, false), Some(9)),
            (None, layer(9, false), layer(2, true), None),
            (None, layer(9, true), layer(2, false), None),
            (Some(true), layer(9, false), layer(2, false), None),
            (Some(false), layer(0, true), layer(2, true), Some(2)),
        ] {
            let mut mount = Mount::new("auth/a/", "ldap", "");
            mount.config.user_lockout_config = Some(tuned);
            let config = NodeLockoutConfig {
                by_type: [("ldap".to_owned(), configured)].into(),
                disable_override,
            };
            let effective = config.for_mount(&mount);
            assert_eq!(
                effective.map(|lockout| lockout.threshold),
                threshold,
                "{config:?}"
            );
        }
    }
}
