//! The *conditions* of a node: everything that keeps it from serving, or needs an operator's
//! attention. The node computes one list of them, from which its status warnings, `sys/health`,
//! `sys/check`, `operator diagnose`, the console and the metrics are derived.
//!
//! To add one, add its row below and raise it in `node/server/src/shared/conditions.rs`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How urgent a condition is.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ConditionSeverity {
    /// It follows from the configuration, or from a procedure that is in progress.
    Notice,
    /// The node serves, but has a fault that an operator must repair.
    Warning,
    /// The node refuses some or all requests.
    #[serde(other)]
    Error,
}

impl ConditionSeverity {
    /// The name in responses and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

macro_rules! condition_kinds {
    ($($variant:ident, $name:literal, $severity:ident, $doc:literal;)*) => {
        /// The type of a condition.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[non_exhaustive]
        pub enum ConditionKind {
            $(#[doc = $doc] #[serde(rename = $name)] $variant,)*
            /// A condition that only the reporting node's version knows.
            #[serde(rename = "other", other)]
            Other,
        }

        impl ConditionKind {
            /// Every kind that a node of this version can raise.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The name in responses and metrics. Operators put it in alerts, so it never changes.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* Self::Other => "other" }
            }

            /// The severity of every condition of this kind.
            #[must_use]
            pub fn severity(self) -> ConditionSeverity {
                match self {
                    $(Self::$variant => ConditionSeverity::$severity,)*
                    Self::Other => ConditionSeverity::Warning,
                }
            }
        }
    };
}

condition_kinds! {
    NotServing,         "not-serving",          Error,   "The node is starting, joining, sealed or removed, or cannot load its data.";
    NoLeader,           "no-leader",            Error,   "The node has not heard from a leader.";
    Fenced,             "fenced",               Error,   "The node is in a DR primary that serves no clients.";
    DiskFull,           "disk-full",            Error,   "The data disk has reached its reserve.";
    StorageDamaged,     "storage-damaged",      Error,   "The node's copy of the data is damaged.";
    AuditFailing,       "audit-failing",        Error,   "No audit device works.";
    SealProofFailed,    "seal-proof-failed",    Error,   "The seal responds, but does not decrypt with the cluster's key.";
    DiskLow,            "disk-low",             Warning, "The data disk is close to its reserve.";
    BackupUnwritable,   "backup-unwritable",    Warning, "The node cannot write to the directory of the backup or of a snapshot schedule.";
    AuditMissing,       "audit-missing",        Warning, "The cluster is audited, but no reachable node has an audit device.";
    AuditRelayed,       "audit-relayed",        Warning, "Another node records this node's requests.";
    SealUnavailable,    "seal-unavailable",     Warning, "The seal, or one of several, is unreachable or does not encrypt.";
    CannotUnseal,       "cannot-unseal",        Warning, "The node would stay sealed after a restart.";
    KeysOutdated,       "keys-outdated",        Warning, "The node cannot decrypt the cluster's rotated keys.";
    KeyNeedsRotation,   "key-needs-rotation",   Warning, "The barrier key or a seal key is close to its limit of encryptions.";
    CaRotationStalled,  "ca-rotation-stalled",  Warning, "The rotation of the cluster CA waits for an absent node.";
    PluginUnavailable,  "plugin-unavailable",   Warning, "The node cannot run a registered plugin.";
    PluginsUnconfined,  "plugins-unconfined",   Warning, "The node has a `plugin_directory`, but cannot confine plugins.";
    PluginsPartlyConfined, "plugins-partly-confined", Notice, "The node's kernel keeps plugins from reading its files, but lacks later restrictions.";
    Stopping,           "stopping",             Notice,  "The node is shutting down.";
    SealMigration,      "seal-migration",       Notice,  "A seal migration or a break-glass recovery is pending.";
    RestoreWaiting,     "restore-waiting",      Notice,  "A restore waits for the snapshot's unseal keys.";
    SealConfiguration,  "seal-configuration",   Notice,  "The seal stanza names another key, has no effect in part, or its label is ambiguous.";
    SealWrapDisabled,   "seal-wrap-disabled",   Notice,  "The node has `disable_sealwrap`.";
    StaticSeal,         "static-seal",          Notice,  "The seal key is in the configuration.";
    SoftwareToken,      "software-token",       Notice,  "The seal is a software token, such as SoftHSM.";
    NoRecoveryKeys,     "no-recovery-keys",     Notice,  "The cluster has no recovery keys.";
}

impl ConditionKind {
    /// The field of `sys/health` that is true while the node has this condition. Nodes of every
    /// release compare their health by these fields.
    #[must_use]
    pub fn health_field(self) -> Option<&'static str> {
        let fields = [
            (Self::StorageDamaged, "storage_damaged"),
            (Self::SealProofFailed, "seal_proof_failed"),
            (Self::AuditFailing, "audit_failing"),
        ];
        let mut fields = fields.into_iter();
        fields.find_map(|(kind, field)| (kind == self).then_some(field))
    }
}

/// Something that keeps a node from serving, or needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Condition {
    /// The type of the condition.
    pub kind: ConditionKind,
    /// How urgent it is.
    pub severity: ConditionSeverity,
    /// The warning in `sys/seal-status`, which needs no token.
    pub message: String,
    /// The cause, which can name files and devices. Only endpoints that need a token return it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

impl std::fmt::Display for Condition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.detail {
            Some(detail) => write!(f, "{}: {detail}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

/// The conditions that a node has now. It can have several of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Conditions(Vec<Condition>);

impl Conditions {
    /// Adds one condition for each of `messages`.
    pub fn add(&mut self, kind: ConditionKind, messages: impl IntoIterator<Item: Into<String>>) {
        for message in messages {
            self.push(kind, message.into(), None);
        }
    }

    /// Adds one condition with `message` for each of `details`.
    pub fn add_with_details(
        &mut self,
        kind: ConditionKind,
        message: &str,
        details: impl IntoIterator<Item = String>,
    ) {
        for detail in details {
            self.push(kind, message.to_owned(), Some(detail));
        }
    }

    fn push(&mut self, kind: ConditionKind, message: String, detail: Option<String>) {
        self.0.push(Condition {
            kind,
            severity: kind.severity(),
            message,
            detail,
        });
    }

    /// All conditions, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &Condition> {
        self.0.iter()
    }

    /// Whether there is a condition of this kind.
    #[must_use]
    pub fn has(&self, kind: ConditionKind) -> bool {
        self.iter().any(|condition| condition.kind == kind)
    }

    /// The highest severity, or `None` if there is no condition.
    #[must_use]
    pub fn severity(&self) -> Option<ConditionSeverity> {
        self.iter().map(|condition| condition.severity).max()
    }

    /// What a client without a token may see.
    #[must_use]
    pub fn without_details(mut self) -> Self {
        for condition in &mut self.0 {
            condition.detail = None;
        }
        self.0.dedup();
        self
    }

    /// The warnings of `sys/seal-status`.
    #[must_use]
    pub fn warnings(self) -> Vec<String> {
        let conditions = self.without_details().0.into_iter();
        conditions.map(|condition| condition.message).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_condition_of_a_later_version_keeps_its_severity_and_message() {
        let later = json!([{ "kind": "later", "severity": "notice", "message": "a", "more": 1 }]);
        let conditions = Conditions::deserialize(&later).unwrap();
        assert!(conditions.has(ConditionKind::Other));
        assert_eq!(conditions.severity(), Some(ConditionSeverity::Notice));
        assert_eq!(conditions.warnings(), ["a"]);
    }

    #[test]
    fn the_warnings_have_no_details_and_so_no_repetitions() {
        let mut conditions = Conditions::default();
        let details = ["/a", "/b"].map(str::to_owned);
        conditions.add_with_details(ConditionKind::BackupUnwritable, "unwritable", details);
        let shown: Vec<_> = conditions.iter().map(Condition::to_string).collect();
        assert_eq!(shown, ["unwritable: /a", "unwritable: /b"]);
        assert_eq!(conditions.warnings(), ["unwritable"]);
    }
}
