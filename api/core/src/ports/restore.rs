//! The options of a restore, and the result of its checks.

use serde::Serialize;

pub use super::restore_impact::RestoreImpact;
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::ports_restore::*;

/// The response header that carries a warning of a restore, because its 204 response has no body.
pub const WARNING_HEADER: &str = "x-strongroom-warning";

/// How a snapshot is restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Creates a cluster on an uninitialized node. The request was not authenticated, so any other
    /// node must reject it.
    pub creates_cluster: bool,
    /// Proceeds despite snapshot checksums that this cluster's seal key did not encrypt,
    /// unreachable members (if a majority of voters responds), and the loss of changes that the
    /// continuous backup does not have yet.
    pub force: bool,
    /// Runs the checks and changes nothing.
    pub verify_only: bool,
    /// Accepts values whose seal key is missing. Only with `creates_cluster`.
    pub allow_data_loss: bool,
}

/// A restore, or its verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreRequest {
    /// See [`RestoreOptions`].
    pub options: RestoreOptions,
    /// Leaves the cluster paused: until it is activated, it changes no external system, and neither
    /// writes nor deletes backups.
    pub paused: bool,
}

impl From<RestoreOptions> for RestoreRequest {
    fn from(options: RestoreOptions) -> Self {
        Self {
            options,
            paused: false,
        }
    }
}

/// The result of a [`RestoreRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RestoreOutcome {
    /// See [`SnapshotReport`].
    #[serde(flatten)]
    pub report: SnapshotReport,
    /// What the restore undoes. It is empty on an uninitialized node, and `None` if the node does
    /// not compare the snapshot with its current data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impact: Option<RestoreImpact>,
    /// The settings and mounts that keep their present state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
    /// See [`RestoreImpact::suggestions`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub suggested_keep: Vec<String>,
    /// The timeline that the restore has ended, if the continuous backup has it. Restoring that
    /// timeline undoes the restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_timeline: Option<String>,
    /// The directory or URL of that backup, as `-from` takes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_from: Option<String>,
}

impl RestoreOutcome {
    /// The outcome on a node that compares the snapshot with its current data.
    #[must_use]
    pub fn new(report: SnapshotReport, impact: RestoreImpact) -> Self {
        Self {
            report,
            suggested_keep: impact.suggestions(),
            impact: Some(impact),
            ..Self::default()
        }
    }
}

/// The results of a restore's checks, if they passed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SnapshotReport {
    /// The ID in the snapshot's metadata.
    pub snapshot_id: String,
    /// The seal keys that the snapshot's values need.
    pub keys: Vec<SnapshotKey>,
    /// The result of every member.
    pub nodes: Vec<NodeProof>,
    /// The point that a continuous backup is restored to. Absent for an ordinary snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub point_in_time: Option<RestoredPointInTime>,
    /// What an operator should know before restoring.
    #[serde(skip)]
    pub warnings: Vec<String>,
}

/// The point that the restore of a continuous backup reaches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RestoredPointInTime {
    /// The log index of the restored state.
    pub index: u64,
    /// The time of the last applied change, or of the base snapshot, in RFC 3339 format.
    pub time: String,
    /// The number of changes applied to the base snapshot.
    pub changes: u64,
    /// The number of change files used.
    pub files: u64,
}

/// A seal key that decrypts values of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SnapshotKey {
    /// The name of the seal.
    pub seal: String,
    /// `pkcs11`, `awskms`, `gcpckms`, `azurekeyvault`, `static`, `transit`, `kmip` or `shamir`.
    #[serde(rename = "type")]
    pub seal_type: &'static str,
    /// The label in the HSM, or the name of the static, transit or cloud key.
    pub label: String,
    /// `CKA_ID` in hex; empty for other seals.
    pub id: String,
    /// The label of the HMAC key that is used with this key.
    pub hmac_label: Option<String>,
    /// The key's version in the snapshot's seal configuration.
    pub version: u32,
    /// The number of values that the key decrypts.
    pub values: u64,
    /// The number of those values that no other seal decrypts.
    pub exclusive_values: u64,
}

/// Whether one member has proven that it can decrypt a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeProof {
    /// The `node_id` of the member.
    pub node_id: String,
    /// See [`ProofStatus`].
    pub status: ProofStatus,
}

/// The results that a restore can proceed with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProofStatus {
    /// The member has decrypted every required key.
    Verified,
    /// The member did not respond.
    Unreachable,
    /// The member's version does not support the check.
    Unsupported,
}
