//! Initialization, unsealing, and the status of the seal and its keys.

use schemars::JsonSchema;
use serde::Deserialize;
pub use strongroom_responses::seal::SealStatus;
use zeroize::Zeroizing;

/// A current or former seal key of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealKeyStatus {
    /// The name of the seal that holds the key.
    pub seal: String,
    /// The version by which wrapped values refer to the key.
    pub version: u32,
    /// The key's label in the HSM.
    pub label: String,
    /// The key's ID in the HSM, in hexadecimal.
    pub id: String,
    /// `prepared`, `active` or `decrypt-only`.
    pub state: &'static str,
    /// Whether Strongroom generated the key.
    pub is_generated: bool,
}

/// The status of all keys of the cluster, as reported to operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterKeys {
    /// The seal keys.
    pub seal: Vec<SealKeyStatus>,
    /// The term and installation time (milliseconds since the Unix epoch) of each barrier key, in
    /// ascending order. The last key is active.
    pub barrier: Vec<(u32, u64)>,
    /// The node IDs of the members that still need an older seal key to auto-unseal.
    pub behind: Vec<String>,
    /// When the break-glass key was last used to install a new seal key, in milliseconds since the
    /// Unix epoch.
    pub break_glass_used_ms: Option<u64>,
    /// What blocks a seal key rotation: why the new key is not active yet, or why it is not
    /// confirmed that every member is configured for the active key.
    pub waits_for: Option<String>,
}

/// Whether a change of the seal keys or the unseal keys still needs the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SealKeyChange {
    /// New keys are configured but not active, or a member still unseals with earlier ones.
    Pending,
    /// No change waits. Stored values may still have to be rewrapped.
    None,
}

/// The result of the unseal trial, which checks, on an unsealed node, that the seal can still
/// decrypt the cluster's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsealCheck {
    /// The error of the last check. `None` if the node could auto-unseal again.
    pub why: Option<String>,
    /// Since when the check has had this result, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// When the check last ran, in milliseconds since the Unix epoch.
    pub tried_ms: u64,
    /// The result for each seal, if there are several.
    pub seals: Vec<SealCheck>,
}

impl UnsealCheck {
    pub(crate) fn has_failed(&self) -> bool {
        self.why.is_some()
    }
}

/// The result of checking that one of several seals can decrypt its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealCheck {
    /// The name of the seal in the configuration.
    pub name: String,
    /// The error of the last check. `None` if it passed.
    pub why: Option<String>,
    /// Since when the check has had this result, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// The parameters of an initialization.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct InitRequest {
    /// The number of unseal key shares to generate, from 1 to 255. Only for the Shamir seal.
    pub secret_shares: Option<u32>,
    /// The number of unseal key shares required to unseal a node. Only for the Shamir seal.
    pub secret_threshold: Option<u32>,
    /// Ignored. Accepted for compatibility with Vault clients.
    pub stored_shares: Option<u32>,
    /// Base64-encoded PGP public keys that encrypt the unseal key shares, one for each share. Only
    /// for the Shamir seal.
    pub pgp_keys: Option<Vec<String>>,
    /// The number of recovery key shares to generate, up to 255. Only for auto-unseal. With an
    /// explicit 0, they can be generated later at `sys/rotate/recovery/init`.
    pub recovery_shares: Option<u32>,
    /// The number of recovery key shares required to reconstruct the recovery key. Only for
    /// auto-unseal.
    pub recovery_threshold: Option<u32>,
    /// Base64-encoded PGP public keys that encrypt the recovery key shares, one for each share.
    /// Only for auto-unseal.
    pub recovery_pgp_keys: Option<Vec<String>>,
    /// A base64-encoded PGP public key that encrypts the initial root token.
    pub root_token_pgp_key: Option<String>,
    /// The number of shares of a break-glass key, which can unseal the cluster if the seal key is
    /// lost. Only for auto-unseal. 0 generates no such key.
    pub break_glass_shares: Option<u32>,
    /// The number of break-glass key shares required to reconstruct the key, at least 2.
    pub break_glass_threshold: Option<u32>,
    /// Base64-encoded PGP public keys that encrypt the break-glass key shares, one for each share.
    pub break_glass_pgp_keys: Option<Vec<String>>,
    /// The feature level that the cluster starts at. Defaults to the highest; a lower one lets
    /// nodes of an older version join.
    pub feature_level: Option<u32>,
}

/// An [`InitRequest`], and the parameters that it lacks.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ExtendedInitRequest {
    /// The parameters of the keys.
    pub request: InitRequest,
    /// The validated names of the shares' holders: one for each share, or none.
    pub key_holders: Vec<String>,
    /// Whether the configuration's `initialize` blocks are run, for `sys/init/self`.
    pub is_self_initialization: bool,
}

impl From<InitRequest> for ExtendedInitRequest {
    fn from(request: InitRequest) -> Self {
        Self {
            request,
            ..Self::default()
        }
    }
}

/// The action that a `sys/unseal` request asks for.
#[derive(Debug)]
pub enum UnsealStep {
    /// Submits one share of the unseal key or, for a seal migration, of whichever key the operators
    /// hold in shares.
    Share {
        /// The key share.
        share: Zeroizing<Vec<u8>>,
        /// Whether the share is submitted for a seal migration.
        migrate: bool,
    },
    /// Discards the shares submitted so far.
    Reset,
}

/// Why an unseal key share was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum UnsealError {
    /// The share was rejected. The message is for the caller.
    #[error("{0}")]
    Refused(String),
    /// Unsealing is temporarily impossible.
    #[error("{0}")]
    Unavailable(String),
}

/// The length of the recovery key in bytes. If the key is split, each share is one byte longer.
pub const RECOVERY_KEY_LEN: usize = 32;

/// How the unseal key or recovery key is split into shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShamirConfig {
    /// The total number of shares.
    pub shares: u8,
    /// The number of shares required to reconstruct the key.
    pub threshold: u8,
}

/// A new unseal key or recovery key that is not in effect yet. Zeroized on drop.
pub struct NewShares {
    /// The key that the shares reconstruct.
    pub key: Zeroizing<Vec<u8>>,
    /// The shares, in Vault's layout: one y value for each byte of the key, then the x coordinate.
    pub shares: Vec<Zeroizing<Vec<u8>>>,
}

/// The secrets that `sys/init` returns exactly once. Zeroized on drop.
pub struct InitResult {
    /// Shares of the recovery key, or of the unseal key if operators unseal the nodes. They have
    /// the layout of [`NewShares::shares`].
    pub recovery_keys: Vec<Zeroizing<Vec<u8>>>,
    /// Shares of the break-glass key, if one was requested.
    pub break_glass_keys: Vec<Zeroizing<Vec<u8>>>,
    /// The root token.
    pub root_token: Zeroizing<String>,
}

/// Why `sys/init` did not initialize.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The node belongs to an initialized cluster.
    #[error("Vault is already initialized")]
    AlreadyInitialized,
    /// Another init is running, or the node is joining a cluster.
    #[error("initialization or a join is in progress")]
    InProgress,
    /// The node at this address is creating a cluster, or trying to. Nothing has changed on this
    /// node.
    #[error(
        "{0} is being initialized at the same time, so this node was not initialized: \
         initialize only one node, and the others join it"
    )]
    Elsewhere(String),
    /// The node at this address has just started and may belong to a cluster. Nothing has changed
    /// on this node.
    #[error(
        "{0} has just started and does not know yet whether it is in a cluster, \
         so this node was not initialized: try again"
    )]
    Undecided(String),
    /// A parameter is invalid. The message is for the caller.
    #[error("{0}")]
    BadRequest(String),
    /// The HSM returned an error or is unavailable. The message is for the caller and contains no
    /// secrets.
    #[error("{0}")]
    Hsm(String),
    /// Any other error. The details are in the log.
    #[error("initialization failed: {0}")]
    Failed(String),
}
