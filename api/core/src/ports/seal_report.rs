//! What the seal report needs from the node: the headers of stored values, and the seal keys.
//!
//! The *seal report* shows operators which keys and encryption layers protect the stored data.

use schemars::JsonSchema;
use serde::Serialize;
pub use strongroom_responses::seal_report::{
    KeyAttributes, KeyLocation, NodeKeyReport, NodeSeal, NodeSealReport, TokenReport,
};

/// The outermost encryption of a stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OuterEncryption {
    /// The value has no recognized header.
    Unrecognized,
    /// The barrier alone.
    Barrier,
    /// A data key that the seal key wraps.
    Envelope,
    /// An envelope for a value that the seal key cannot encrypt in one call: the key is RSA, or the
    /// value is too long.
    EnvelopeOnly,
    /// The seal key itself, which encrypted the whole value in a single call, as for the root key,
    /// the keyring and root tokens.
    Whole,
    /// The seal key itself, in chunks: direct seal wrap.
    Direct,
}

/// The contents of a stored value's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueHeader {
    /// The outermost encryption of the value.
    pub outer: OuterEncryption,
    /// The version of the seal key; for [`OuterEncryption::Barrier`], the key term.
    pub version: u32,
    /// A bit mask of the seals whose keys (the parts of that version) wrapped the value. Bit `n`
    /// stands for the `n`th encryption key of that version in [`SealInventory::keys`].
    pub parts: u8,
}

/// The seal keys, and the headers of the values that a node unseals with.
#[derive(Clone, Debug)]
pub struct SealInventory {
    /// The seal keys, in the order of the seal configuration.
    pub keys: Vec<ReportedKey>,
    /// The header of the root key.
    pub root_key: ValueHeader,
    /// The header of the keyring.
    pub keyring: ValueHeader,
    /// The header of the recovery key.
    pub recovery_key: ValueHeader,
    /// The number of barrier keys in the keyring.
    pub barrier_keys: u64,
    /// Whether the cluster has a break-glass key.
    pub has_break_glass_key: bool,
}

/// What identifies the cluster, and what each of its nodes reports about its seals.
#[derive(Clone, Debug)]
pub struct SealEvidence {
    /// The ID of the cluster.
    pub cluster_id: String,
    /// The name of the cluster.
    pub cluster_name: String,
    /// The name of this node.
    pub node_id: String,
    /// Every member, including those that have not responded.
    pub nodes: Vec<NodeSealReport>,
    /// An entry for each key that is used with AES-GCM.
    pub encryptions: Vec<SealKeyEncryptionCount>,
}

/// The number of AES-GCM encryptions under one key of a seal.
#[derive(Clone, Debug)]
pub struct SealKeyEncryptionCount {
    /// The name of the seal.
    pub seal: String,
    /// The version of the seal key.
    pub version: u32,
    /// The count in the whole cluster, or `None` if it is unknown.
    pub count: Option<u64>,
    /// When counting began, in milliseconds since the Unix epoch, if the key may have been used
    /// before.
    pub uncounted_before_ms: Option<u64>,
    /// The count from which the key should be rotated.
    pub warning: u64,
    /// The count that the key must not exceed.
    pub limit: u64,
}

/// The class of a core key in the report, such as `root_key`, and the reason if it does not
/// decrypt.
pub type CoreKeyVerification = (&'static str, Option<String>);

/// One key of a seal.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct ReportedKey {
    /// The name of the seal.
    pub seal: String,
    /// The type of the seal, such as `pkcs11`.
    #[serde(rename = "type")]
    pub seal_type: &'static str,
    /// The label of the key.
    pub label: String,
    /// The `CKA_ID` of a key in an HSM, in hex. For another key, the ID of the static, transit or
    /// cloud key that encrypts it.
    pub id: String,
    /// The version of the seal key that this key belongs to.
    pub version: u32,
    /// `prepared`, `active` or `decrypt-only`.
    pub state: &'static str,
    /// `encryption` or `hmac`.
    pub usage: &'static str,
    /// The algorithm that the key is used with.
    pub mechanism: &'static str,
    /// Whether the key is in an HSM. Otherwise it is in the memory of every unsealed node.
    pub in_hsm: bool,
    /// The key's attributes as the HSM reports them. Null for a key that is not in an HSM.
    pub attributes: Option<KeyAttributes>,
    /// Why the HSM could not be asked for the attributes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl ReportedKey {
    /// A value of [`ReportedKey::usage`].
    pub const ENCRYPTION: &str = "encryption";
    /// A value of [`ReportedKey::usage`].
    pub const HMAC: &str = "hmac";
}
