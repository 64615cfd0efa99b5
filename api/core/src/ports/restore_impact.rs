//! What a restore undoes, as counts and a bounded number of names.
//!
//! Invariant: [`RestoreImpact::warnings`] contains no names, because warnings are written to the
//! log and to audit devices in plaintext.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

/// The maximum number of names of one kind.
const MAX_NAMES: usize = 10;
/// Longer names are truncated.
const MAX_NAME_CHARS: usize = 200;

/// A kind of effect, in the order in which they are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ImpactKind {
    UnrelatedSnapshot,
    ComparisonIncomplete,
    ValuesNotCompared,
    RenewalsUnknown,
    BackupDisabled,
    BackupChanged,
    PauseEnded,
    SchedulesLost,
    SchedulesChanged,
    AuditDevicesLost,
    AuditDevicesRevived,
    AuditRequirementLost,
    AuditRequirementRevived,
    RecoveryKeysLost,
    SynchronousDrLost,
    KeysNotRestored,
    KeysInBothStates,
    TransitVersionsLost,
    KmipObjectsLost,
    KmipCaLost,
    KeysLost,
    PasswordsLost,
    PluginDataLost,
    PluginsLost,
    LeasesLost,
    LeasesExpired,
    RevocationsLost,
    CertificatesLost,
    KmipClientsLost,
    TransitVersionsRevived,
    KmipObjectsRevived,
    KmipObjectsChanged,
    KmipClientsRevived,
    KmipRolesChanged,
    KeysRevived,
    PasswordsRevived,
    PluginDataRevived,
    PluginsRevived,
    TokensRevived,
    /// Those of [`Self::TokensRevived`] that are root tokens, named by their accessors.
    RootTokensRevived,
    WrappingTokensRevived,
    SecretIdsRevived,
    LoginsRevived,
    LeasesRevived,
    TokensLost,
    TokensExpired,
    AccessChanged,
    MountsLost,
    MountsRevived,
    MountsNotKeepable,
    MountsNotRestored,
    EntitiesNotKept,
    SecretsLost,
    SecretsRevived,
    BarrierKeyReverted,
    FeatureLevelLowered,
    LeaseRenewalsKept,
    TokenRenewalsKept,
    OtherChanges,
}

impl ImpactKind {
    /// Whether something is lost that no client can write again.
    pub(crate) fn loses_keys(self) -> bool {
        matches!(
            self,
            Self::TransitVersionsLost
                | Self::KmipObjectsLost
                | Self::KmipCaLost
                | Self::KeysLost
                | Self::PasswordsLost
        )
    }

    /// Whether the report advises keeping the mount: it loses keys, or a plugin's data, which may
    /// hold some, or the restore makes revoked certificates valid again.
    pub(crate) fn calls_for_keeping(self) -> bool {
        self.loses_keys()
            || matches!(
                self,
                Self::RevocationsLost | Self::KmipClientsRevived | Self::PluginDataLost
            )
    }

    #[expect(clippy::too_many_lines, reason = "one message for each kind")]
    fn warning(self, count: u64) -> String {
        let text = match self {
            Self::UnrelatedSnapshot => {
                "the snapshot is of an unrelated cluster, so its data cannot be compared: all \
                 current keys, passwords, leases, tokens and secrets are lost"
            }
            Self::ComparisonIncomplete => {
                "the comparison with the current data failed or timed out, so the restore may undo \
                 more than is listed; the server's log has the cause"
            }
            Self::ValuesNotCompared => {
                "{n} value(s) could not be read, so the restore may undo more than is listed"
            }
            Self::RenewalsUnknown => {
                "some tokens or leases could not be read, so they have the snapshot's expiry, and \
                 may expire at once; repeat later revocations of batch tokens"
            }
            Self::BackupDisabled => {
                "continuous backup is turned off: write sys/storage/raft/backup/config again"
            }
            Self::BackupChanged => {
                "continuous backup gets the snapshot's configuration: check its status"
            }
            Self::PauseEnded => {
                "the cluster is paused, and the restore activates it: it revokes leases and \
                 rotates credentials; -paused prevents that"
            }
            Self::SchedulesLost => "{n} snapshot schedule(s) are removed: write them again",
            Self::SchedulesChanged => "{n} snapshot schedule(s) get the snapshot's settings",
            Self::AuditDevicesLost => {
                "{n} audit device(s) are disabled or get the snapshot's settings"
            }
            Self::AuditDevicesRevived => "{n} disabled audit device(s) are enabled again",
            Self::AuditRequirementLost => {
                "auditing is no longer required: write sys/config/auditing/cluster again"
            }
            Self::AuditRequirementRevived => {
                "auditing is required again: requests are refused while no node has a device"
            }
            Self::RecoveryKeysLost => {
                "the current recovery keys stop working, and those of the snapshot's time are valid"
            }
            Self::SynchronousDrLost => {
                "{n} mount(s) lose dr_synchronous: keep them, or tune them again"
            }
            Self::KeysNotRestored => {
                "{n} kept mount(s) lack keys or passwords that the snapshot has, and these do not \
                 return: what only those keys have encrypted cannot be decrypted"
            }
            Self::KeysInBothStates => {
                "{n} mount(s) lose keys or passwords whether you keep them or not, because the \
                 snapshot and the current data each have their own: choose those that clients need"
            }
            Self::TransitVersionsLost => {
                "{n} transit key version(s) are lost: what they have encrypted cannot be decrypted"
            }
            Self::KmipObjectsLost => {
                "{n} KMIP object(s) are lost: what other systems have encrypted with them becomes \
                 unreadable"
            }
            Self::KmipCaLost => {
                "{n} KMIP mount(s) lose their current CA certificate: clients that trust only that \
                 one may be unable to connect"
            }
            Self::PluginDataLost => {
                "{n} value(s) of external plugins are lost or revert to an earlier state: they may \
                 hold keys or rotated passwords"
            }
            Self::PluginDataRevived => "{n} deleted value(s) of external plugins return",
            Self::PluginsLost => {
                "{n} plugin(s) are deregistered or get the snapshot's catalog entry: check that \
                 the nodes have the files of the restored catalog"
            }
            Self::PluginsRevived => {
                "{n} deregistered plugin(s) return: every node needs their files"
            }
            Self::KeysLost => "{n} CA, OIDC, TOTP, MFA or managed key(s) are lost",
            Self::PasswordsLost => {
                "{n} password(s) of external systems are lost or revert to a value that the \
                 system may reject: reset root credentials there, and rotate the others"
            }
            Self::LeasesLost => {
                "{n} lease(s) or pending revocation(s) are lost, so their credentials may never \
                 be revoked: revoke them in their systems"
            }
            Self::LeasesExpired => {
                "{n} lease(s) of the snapshot have expired, and this cluster knows of no renewal: \
                 any of their credentials that are still in use are revoked once it is active"
            }
            Self::RevocationsLost => {
                "{n} revocation(s) of certificates, CRLs or role tags are undone: repeat them"
            }
            Self::CertificatesLost => {
                "{n} issued certificate(s) are forgotten, and cannot be revoked by serial number"
            }
            Self::TransitVersionsRevived => {
                "{n} deleted, trimmed or restricted transit key(s) or version(s) are usable again"
            }
            Self::KmipClientsLost => {
                "{n} newer KMIP client certificate(s) stop working: issue new ones"
            }
            Self::KmipObjectsRevived => "{n} destroyed KMIP object(s) return: destroy them again",
            Self::KmipObjectsChanged => {
                "{n} KMIP object(s) get their earlier attributes and state, so a revoked key may \
                 be active again"
            }
            Self::KmipClientsRevived => {
                "{n} revoked KMIP client certificate(s) are valid again: revoke them"
            }
            Self::KmipRolesChanged => "{n} KMIP role(s) get their earlier operations and settings",
            Self::KeysRevived => "{n} deleted CA, OIDC, TOTP, MFA or managed key(s) return",
            Self::PasswordsRevived => {
                "{n} deleted static role(s) or connection(s) return, and may at once overwrite \
                 passwords in external systems"
            }
            Self::TokensRevived => "{n} revoked or used token(s) are valid again: revoke them",
            Self::RootTokensRevived => {
                "{n} of the tokens that are valid again are root token(s), which no policy limits: \
                 revoke them once an administrator can log in; `operator check` lists them too"
            }
            Self::WrappingTokensRevived => "{n} wrapping token(s) can be unwrapped again",
            Self::SecretIdsRevived => {
                "{n} used or destroyed secret ID(s) or SSH one-time password(s) are valid again"
            }
            Self::LoginsRevived => "{n} former password(s) of users are valid again",
            Self::LeasesRevived => {
                "{n} revoked lease(s) return, although their credentials may no longer exist"
            }
            Self::TokensLost => "{n} newer token(s) stop working",
            Self::TokensExpired => {
                "{n} token(s) of the snapshot have expired, and this cluster knows of no renewal: \
                 their leases are revoked too, and clients that still use them must log in again"
            }
            Self::AccessChanged => "{n} change(s) to policies, entities or groups are undone",
            Self::MountsLost => "{n} mount(s) are removed with their data",
            Self::MountsRevived => {
                "{n} disabled mount(s) return with their data; `secrets recover` brings back a KV, \
                 transit, PKI, SSH, TOTP or KMIP mount without a restore"
            }
            Self::MountsNotKeepable => {
                "{n} mount(s) lose keys and cannot be kept, because their paths conflict with the \
                 snapshot's mounts or namespaces"
            }
            Self::MountsNotRestored => {
                "{n} disabled mount(s) do not return, because a kept mount has their path"
            }
            Self::EntitiesNotKept => {
                "{n} auth method(s) are kept without identity/, so clients whose entity is newer \
                 than the snapshot must log in again"
            }
            Self::SecretsLost => "{n} KV secret(s) are lost or revert to an earlier state",
            Self::SecretsRevived => "{n} deleted or destroyed KV secret(s) or version(s) return",
            Self::BarrierKeyReverted => {
                "an earlier barrier key is active again: run `operator rotate`"
            }
            Self::FeatureLevelLowered => {
                "the feature level falls to the snapshot's: run `operator upgrade finalize`"
            }
            Self::LeaseRenewalsKept => {
                "{n} lease(s) were renewed since the snapshot, and keep their later expiry"
            }
            Self::TokenRenewalsKept => {
                "{n} token(s) were renewed since the snapshot, and keep their later expiry"
            }
            Self::OtherChanges => {
                "changes to roles and other settings are not compared, and are undone too"
            }
        };
        text.replace("{n}", &count.to_string())
    }
}

/// The effects of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct ImpactFinding {
    kind: ImpactKind,
    count: u64,
    /// The first of the affected keys, roles or mounts, in sorted order.
    names: BTreeSet<String>,
    /// Whether `names` is incomplete.
    more_names: bool,
}

/// What exists now and is lost in a restore, and what was removed since the snapshot and exists
/// again afterwards. It is serialized as a list of `kind`, `count`, `names` and `more_names`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreImpact {
    findings: BTreeMap<ImpactKind, ImpactFinding>,
    /// What else the restore would have to keep, in order to lose no keys and no safeguards.
    suggestions: BTreeSet<String>,
}

impl RestoreImpact {
    /// The result of a comparison that could not start.
    #[must_use]
    pub fn unknown() -> Self {
        let mut impact = Self::default();
        impact.add(ImpactKind::ComparisonIncomplete, None);
        impact
    }

    /// One warning for each kind of effect, without names.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let findings = self.findings.values();
        findings
            .map(|finding| finding.kind.warning(finding.count))
            .collect()
    }

    /// The names to add to `keep`, so that the restore loses no keys and no safeguards.
    #[must_use]
    pub fn suggestions(&self) -> Vec<String> {
        self.suggestions.iter().cloned().collect()
    }

    /// Reports that renewals may be missing from the restored data.
    pub fn add_unknown_renewals(&mut self) {
        self.add(ImpactKind::RenewalsUnknown, None);
    }

    pub(crate) fn suggest(&mut self, name: String) {
        self.suggestions.insert(name);
    }

    pub(crate) fn has(&self, kind: ImpactKind) -> bool {
        self.findings.contains_key(&kind)
    }

    /// Counts one effect.
    pub(crate) fn add(&mut self, kind: ImpactKind, name: Option<&str>) {
        let finding = self.findings.entry(kind).or_insert_with(|| ImpactFinding {
            kind,
            count: 0,
            names: BTreeSet::new(),
            more_names: false,
        });
        finding.count += 1;
        let name = name.map(|name| name.chars().take(MAX_NAME_CHARS).collect::<String>());
        finding.names.extend(name);
        if finding.names.len() > MAX_NAMES {
            finding.names.pop_last();
            finding.more_names = true;
        }
    }

    /// Removes the names, for a caller who may not see them.
    pub(crate) fn redact(&mut self) {
        for finding in self.findings.values_mut() {
            finding.more_names |= !finding.names.is_empty();
            finding.names.clear();
        }
    }
}

impl Serialize for RestoreImpact {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.findings.values())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_are_bounded_and_never_in_a_warning() {
        let mut impact = RestoreImpact::default();
        for number in (0..100).rev() {
            let name = format!("private-{number:02}-{}", "x".repeat(1000));
            impact.add(ImpactKind::TransitVersionsLost, Some(&name));
        }
        let finding = json!(impact)[0].take();
        let names = finding["names"].as_array().unwrap();
        assert_eq!((names.len(), &finding["count"]), (MAX_NAMES, &json!(100)));
        let first = names[0].as_str().unwrap();
        assert!(first.starts_with("private-00") && first.len() == MAX_NAME_CHARS);
        assert_eq!(finding["more_names"], true);

        let warnings = impact.warnings().concat();
        assert!(warnings.starts_with("100 transit") && !warnings.contains("private"));
        impact.redact();
        assert!(!json!(impact).to_string().contains("private"));
    }
}
