//! Combines a mount's user lockout settings with those of the node's configuration.
//!
//! The precedence is Vault's: the environment, the mount's tuning, the configuration, the defaults.

use std::collections::BTreeMap;

use strongroom_kit::request::LockoutConfig;

use super::{Mount, UserLockout};

/// The user lockout settings of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeLockoutConfig {
    /// The settings of the `user_lockout` stanzas, by type of auth method.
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
