//! Disaster recovery (DR) replication: the cluster's role, its status, and the operations that
//! change them.
//!
//! To *open* data is to decrypt it. As in Vault's API, `wal` in a name stands for the Raft log or
//! an index in it.

use std::{collections::BTreeMap, time::Instant};

use async_trait::async_trait;
pub use strongroom_responses::{
    phrases::DISABLED_ON_SECONDARY,
    replication::{DrConnection, DrMode, DrPeer, DrSealProtection, DrState, DrStatus},
};
use zeroize::Zeroizing;

use super::ClusterError;

/// The DR mode according to the keyring that this node uses.
/// [`Barrier::catch_up`](super::Barrier::catch_up) refreshes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DrRole {
    /// See [`DrMode`].
    pub mode: DrMode,
    /// A version number of the cluster's replication state, which changes whenever that does.
    pub generation: u64,
}

impl DrRole {
    /// Whether only replication may change the data.
    #[must_use]
    pub fn is_secondary(self) -> bool {
        self.mode == DrMode::Secondary
    }
}

/// The result of comparing a secondary's data with its primary's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrVerificationResult {
    /// The data is equal.
    Equal,
    /// The data differs, and the secondary gets a full copy.
    Different,
    /// The comparison continues in the background.
    InProgress,
    /// The data could not be compared, for this reason.
    Failed(String),
}

/// A valid DR operation token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DrOperationToken {
    /// Identifies the token, but cannot authenticate.
    pub accessor: String,
    /// When it expires, in milliseconds since the Unix epoch. `None` below feature level 3.
    pub expires_ms: Option<u64>,
}

impl DrOperationToken {
    /// Describes a token.
    #[must_use]
    pub fn new(accessor: String, expires_ms: Option<u64>) -> Self {
        Self {
            accessor,
            expires_ms,
        }
    }
}

/// The parameters of a new activation token.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SecondaryTokenRequest {
    /// The operator's name for the secondary.
    pub id: String,
    /// The time within which the token must be used, in seconds. Must not be 0.
    pub ttl: u64,
    /// The result of [`DrReplication::generate_public_key`] on the secondary. If empty, the token
    /// contains a private key.
    pub public_key: String,
    /// Whether a primary with an HSM may send its data to a secondary that has no HSM, or that has
    /// a break-glass key.
    pub allow_without_hsm: bool,
}

/// Tells the engines when to postpone their rotations.
#[async_trait]
pub trait RotationGuard: Send + Sync {
    /// Returns [`DrStatus::rotations_postponed`], on any node.
    async fn rotation_hold(&self) -> Option<String>;
}

/// DR replication. Only the leader can change anything; when an operation returns, this node uses
/// the result.
///
/// Every operation validates its input, the mode and the feature level itself. A returned list of
/// strings holds warnings.
#[async_trait]
pub trait DrReplication: Send + Sync {
    /// Returns the replication status, on any node. `None` while the node is sealed.
    async fn status(&self) -> Option<DrStatus>;
    /// Makes the cluster a primary. `cluster_addr` may be empty.
    async fn enable_primary(
        &self,
        cluster_addr: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError>;
    /// Disables replication on a primary, and removes its secondaries.
    async fn disable_primary(&self, deadline: Instant) -> Result<(), ClusterError>;
    /// Makes a primary a secondary without a primary. Its secondaries can still fetch what they
    /// lack. If the change cannot be stored, the cluster is fenced instead.
    async fn demote(&self, deadline: Instant) -> Result<(), ClusterError>;
    /// Issues a single-use activation token, which grants a copy of all data.
    async fn secondary_token(
        &self,
        request: SecondaryTokenRequest,
        deadline: Instant,
    ) -> Result<Zeroizing<String>, ClusterError>;
    /// Disconnects a secondary and invalidates its credentials or its activation token.
    async fn revoke_secondary(&self, id: &str, deadline: Instant) -> Result<(), ClusterError>;
    /// Generates the key pair for this cluster's next activation, and returns the public key.
    async fn generate_public_key(&self, deadline: Instant) -> Result<String, ClusterError>;
    /// Redeems an activation token and makes the cluster a secondary. Its data is replaced in the
    /// background.
    async fn enable_secondary(&self, token: &str, deadline: Instant) -> Result<(), ClusterError>;
    /// Gives a secondary another primary by an activation `token`, other `addresses` of its
    /// primary, or both. One may be empty.
    async fn update_primary(
        &self,
        token: &str,
        addresses: &[String],
        deadline: Instant,
    ) -> Result<(), ClusterError>;
    /// Makes a secondary the primary. `cluster_addr` may be empty. With `force`, does not wait for
    /// the primary's last writes, and proceeds even if another cluster has already been promoted.
    async fn promote(
        &self,
        cluster_addr: &str,
        force: bool,
        deadline: Instant,
    ) -> Result<Vec<String>, ClusterError>;
    /// Disables replication on a secondary, which then serves the data that it has.
    async fn disable_secondary(&self, deadline: Instant) -> Result<Vec<String>, ClusterError>;
    /// Makes `token` a DR operation token of this secondary, until it expires or is revoked, the
    /// recovery keys change, or the cluster stops being a secondary.
    async fn add_operation_token(&self, token: &str, deadline: Instant)
    -> Result<(), ClusterError>;
    /// Invalidates a DR operation token. An unknown token is not an error.
    async fn delete_operation_token(
        &self,
        token: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError>;
    /// Whether `token` is a DR operation token, according to the keyring that this node uses.
    /// Cheap, on any node.
    fn is_operation_token(&self, token: &str) -> bool;
    /// Like [`DrReplication::update_primary`], but accepts a primary at an earlier epoch, and
    /// addresses at which the primary does not respond.
    async fn force_update_primary(
        &self,
        _token: &str,
        _addresses: &[String],
        _deadline: Instant,
    ) -> Result<(), ClusterError> {
        Err(unsupported("forcing a change of the DR primary"))
    }
    /// Lifts the fence of a primary.
    async fn resume(&self, _deadline: Instant) -> Result<(), ClusterError> {
        Err(unsupported("resuming a DR primary"))
    }
    /// Stops reporting this primary's promotion to its former primary.
    async fn clear_former_primary(&self, _deadline: Instant) -> Result<(), ClusterError> {
        Err(unsupported("clearing a former DR primary"))
    }
    /// Whether the cluster is a demoted primary without a new primary. Cheap, on any node.
    fn is_demoted(&self) -> bool {
        false
    }
    /// Whether the cluster is a primary that must not serve clients, because another cluster may
    /// have taken over. Cheap, on any node.
    fn is_fenced(&self) -> bool {
        false
    }
    /// Whether this node [is fenced](DrReplication::is_fenced) only because it has lost contact with
    /// its quorum. It still serves stale reads.
    fn is_cut_off(&self) -> bool {
        false
    }
    /// Returns at once unless the cluster [is fenced](DrReplication::is_fenced). Waits briefly if
    /// the fence may be about to lift. The error is the message for clients.
    async fn wait_for_fence(&self, _deadline: Instant) -> Result<(), &'static str> {
        Ok(())
    }
    /// The accessor of `token`, if it is a DR operation token. Cheap, on any node.
    fn operation_token_accessor(&self, _token: &str) -> Option<String> {
        None
    }
    /// Lists the valid DR operation tokens.
    async fn operation_tokens(
        &self,
        _deadline: Instant,
    ) -> Result<Vec<DrOperationToken>, ClusterError> {
        Err(unsupported("listing DR operation tokens"))
    }
    /// Revokes the DR operation token with this accessor, or all for `None`. Returns their number.
    async fn revoke_operation_tokens(
        &self,
        _accessor: Option<&str>,
        _deadline: Instant,
    ) -> Result<usize, ClusterError> {
        Err(unsupported("revoking DR operation tokens"))
    }
    /// Compares the data of this secondary, or of each secondary of this primary, with the
    /// primary's. Joins a comparison in progress. Waits a limited time, and returns the results by
    /// secondary ID.
    async fn verify(
        &self,
        _deadline: Instant,
    ) -> Result<Vec<(String, DrVerificationResult)>, ClusterError> {
        Err(unsupported("comparing the data of DR clusters"))
    }
    /// Tests that this primary reaches the cluster port of the secondary `id` at each of
    /// `addresses`. Returns the cause for each address at which it does not.
    async fn check_secondary(
        &self,
        _id: &str,
        _addresses: &[String],
        _deadline: Instant,
    ) -> Result<BTreeMap<String, String>, ClusterError> {
        Err(unsupported("testing the link to a DR secondary"))
    }
}

fn unsupported(operation: &str) -> ClusterError {
    ClusterError::Refused(format!("this node does not support {operation}"))
}
