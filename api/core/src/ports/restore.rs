//! The options of a restore, and the result of its checks.

use serde::Serialize;

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::ports_restore::*;

/// Response header with one warning of a restore, whose 204 has no body.
pub const WARNING_HEADER: &str = "x-strongroom-warning";

/// How a snapshot is restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Creates a cluster on a node that is in none. The request was not authenticated, so any other node must refuse it.
    pub creates_cluster: bool,
    /// Accepts checksums that the cluster has not sealed, and members that cannot be asked.
    pub force: bool,
    /// Runs the checks and changes nothing.
    pub verify_only: bool,
    /// Accepts values whose seal key is missing. Only with `creates_cluster`.
    pub allow_data_loss: bool,
}

/// What the checks of a restore have found, if they allow it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SnapshotReport {
    /// The ID in the snapshot's metadata.
    pub snapshot_id: String,
    /// The seal keys that its values need.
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

/// A seal key that opens values of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SnapshotKey {
    /// Name of the seal.
    pub seal: String,
    /// `pkcs11`, `awskms`, `gcpckms`, `azurekeyvault`, `static`, `transit` or `shamir`.
    #[serde(rename = "type")]
    pub seal_type: &'static str,
    /// The label in the HSM, or the name of the static, transit or cloud key.
    pub label: String,
    /// `CKA_ID` in hex; empty for other seals.
    pub id: String,
    /// Label of the HMAC key that is needed with it.
    pub hmac_label: Option<String>,
    /// Its version in the snapshot's seal configuration.
    pub version: u32,
    /// Values that it opens.
    pub values: u64,
    /// Those of them that no other seal opens.
    pub exclusive_values: u64,
}

/// Whether one member has proven that it opens a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeProof {
    /// The node's name.
    pub node_id: String,
    /// See [`ProofStatus`].
    pub status: ProofStatus,
}

/// The results that a restore can proceed with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProofStatus {
    /// It has opened every needed key.
    Verified,
    /// It did not respond.
    Unreachable,
    /// Its version cannot be asked.
    Unsupported,
}
