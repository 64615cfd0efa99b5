//! The seal report: which layers and keys protect the stored values.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One page of the seal report.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct SealReportPage {
    /// Whether this response is the whole report. Otherwise the report is the concatenation of the
    /// lists of all pages.
    pub complete: bool,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
    /// The ID of the cluster. Only on the last page.
    pub cluster_id: Option<String>,
    /// The name of the cluster. Only on the last page.
    pub cluster_name: Option<String>,
    /// The node that responded. Only on the last page.
    pub node_id: Option<String>,
    /// The version of the node that responded.
    pub version: Option<String>,
    /// When the page was requested, in RFC 3339.
    pub time: Option<String>,
    /// How many values this page and those before it have decrypted. Null without `verify`.
    pub verification: Option<VerificationReport>,
    /// Every node of the cluster, with its tokens and keys. Only on the last page.
    pub nodes: Vec<NodeSealReport>,
    /// Protection that is missing. Only a report without a finding on any page shows that every
    /// value has its required encryption layers.
    pub findings: Vec<SealReportFinding>,
    /// The cluster's own critical security parameters.
    pub parameters: Vec<SecurityParameterReport>,
    /// The secrets engines and auth methods of all namespaces.
    pub mounts: Vec<MountReport>,
    /// The keys of all seals. Only on the last page.
    pub keys: Vec<SealReportKey>,
    /// Whether the responding node is the `fips` build.
    pub fips: bool,
    /// The algorithms that run outside the HSM and the FIPS module, for the mounts and seals that
    /// exist. Only on the last page.
    pub algorithms: Vec<AlgorithmReport>,
    /// Limits of the protection that do not count as findings, such as a seal without an HSM. Only
    /// on the last page.
    pub notes: Vec<String>,
}

/// Protection that is missing.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct SealReportFinding {
    /// `missing_layer`, `missing_seal`, `unknown_key`, `unrecognized`, `converting`,
    /// `seal_wrap_disabled`, `unsupported_mount`, `undecryptable`, `weak_key`, `missing_key` or
    /// `encryption_limit`.
    pub code: String,
    /// The full path of the mount, the class of the parameter, or `seal_key`.
    pub subject: String,
    /// The number of values that are affected. Null if the finding is about a mount or a key.
    pub values: Option<u64>,
    /// What is missing.
    pub message: String,
}

/// The values of one class of critical security parameter that have the same protection.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct SecurityParameterReport {
    /// The class, such as `root_key`, `keyring`, `recovery_key`, `cluster_ca`, `root_tokens`,
    /// `tokens` or `request_responses`.
    pub class: String,
    /// The protection of its values.
    #[serde(flatten)]
    pub group: ProtectionGroup,
}

/// The protection of a mount's values.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct MountReport {
    /// The full path of the mount, including its namespace.
    pub path: String,
    /// The path of the namespace. Empty for the root namespace.
    pub namespace: String,
    /// The type of the mount.
    #[serde(rename = "type")]
    pub kind: String,
    /// The layer that the mount's secrets should have: `barrier`, `envelope` or `direct`.
    pub required_layer: String,
    /// The mode behind `required_layer`: `envelope`, `direct` or `direct-uncached`. Null without
    /// seal wrap.
    pub seal_wrap_mode: Option<String>,
    /// `converting`, `disabled` (by `disable_sealwrap`) or `removing`. Omitted otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The mount's values, by kind and protection. Tokens are reported in `parameters`, and the
    /// token store's other data under the mount `sys/`.
    pub groups: Vec<ProtectionGroup>,
}

/// The paths of the mounts with secrets that only the barrier encrypts. Those are no finding, unless
/// the mount is set to use seal wrap.
pub fn without_seal_wrap<'m>(mounts: impl IntoIterator<Item = &'m MountReport>) -> Vec<&'m str> {
    let is_unwrapped = |group: &ProtectionGroup| {
        group.layer == "barrier" && group.contents != ProtectionGroup::OTHER_DATA
    };
    let mounts = mounts
        .into_iter()
        .filter(|mount| mount.groups.iter().any(is_unwrapped));
    mounts.map(|mount| mount.path.as_str()).collect()
}

/// The part of a report's conclusion that names such mounts; `None` without `paths`.
#[must_use]
pub fn describe_missing_seal_wrap(paths: &[&str]) -> Option<String> {
    let list = strongroom_kit::printable::line(&paths.join(", "));
    (!paths.is_empty()).then(|| {
        format!(
            "These mounts have secrets without seal wrap, which only the barrier encrypts: {list}. \
             The flag -seal-wrap of auth tune and secrets tune converts any mount but a cubbyhole. \
             For a mount in a namespace, pass the namespace with -namespace."
        )
    })
}

/// Values of one kind that have the same protection.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct ProtectionGroup {
    /// A description of the values, such as `root tokens`.
    pub contents: String,
    /// The number of values.
    pub values: u64,
    /// The outermost layer: `barrier`, `envelope` (a data key that the seal key wraps), `direct`
    /// (the seal key itself) or `unrecognized`.
    pub layer: String,
    /// The layer that the values should have.
    pub required_layer: String,
    /// The algorithms of the outermost layer.
    pub mechanism: String,
    /// The seal keys that protect the values. Each can decrypt them on its own.
    pub keys: Vec<SealReportKeyName>,
    /// The term of the barrier key, if the barrier is the only layer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub barrier_key_term: Option<u32>,
    /// Whether the values have all the protection that they should have.
    pub ok: bool,
}

impl ProtectionGroup {
    /// The `contents` of a mount's values that are no secrets, and need only the barrier.
    pub const OTHER_DATA: &str = "other data";
}

/// Identifies a seal key.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct SealReportKeyName {
    /// The name of the seal.
    pub seal: String,
    /// The label of the key.
    pub label: String,
    /// The version of the seal key.
    pub version: u32,
}

/// One key of a seal.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct SealReportKey {
    /// The name of the seal.
    pub seal: String,
    /// The type of the seal, such as `pkcs11`.
    #[serde(rename = "type")]
    pub seal_type: String,
    /// The label of the key.
    pub label: String,
    /// The `CKA_ID` of a key in an HSM, in hex. For another key, the ID of the static, transit or
    /// cloud key that encrypts it.
    pub id: String,
    /// The version of the seal key that this key belongs to.
    pub version: u32,
    /// `prepared`, `active` or `decrypt-only`.
    pub state: String,
    /// `encryption` or `hmac`.
    pub usage: String,
    /// The algorithm that the key is used with.
    pub mechanism: String,
    /// Whether the key belongs to a PKCS#11 seal. Otherwise it is in the memory of every unsealed
    /// node.
    pub in_hsm: bool,
    /// Where the responding node finds the key.
    pub location: KeyLocation,
    /// The length of the key, or of its RSA modulus. Null if unknown.
    pub bits: Option<u64>,
    /// Whether the key is active, or wraps stored values. Null if unknown.
    pub in_use: Option<bool>,
    /// The number of AES-GCM encryptions under the key. Null if unknown, or without a limit.
    pub encryptions: Option<u64>,
    /// When counting began, in RFC 3339, if the key may have been used before. `encryptions` is
    /// then a lower bound.
    pub uncounted_before: Option<String>,
    /// The number of encryptions that the key may make. Null unless it is used with AES-GCM.
    pub encryption_limit: Option<u64>,
    /// The key's attributes as the HSM reports them. Null for a key that is not in an HSM.
    pub attributes: Option<KeyAttributes>,
    /// Why the HSM could not be asked for the attributes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Where a node finds a seal key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum KeyLocation {
    /// In a PKCS#11 token that is not known to be software.
    Hsm,
    /// In a PKCS#11 token that describes itself as software, such as SoftHSM.
    SoftwareToken,
    /// In the memory of every unsealed node.
    Memory,
    /// The token has no key with the label.
    Missing,
    /// The token has another key under the label.
    Replaced,
    /// The token could not be asked.
    #[default]
    #[serde(other)]
    Unknown,
}

impl KeyLocation {
    /// Returns the location in words, for tables.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Hsm => "HSM",
            Self::SoftwareToken => "software token",
            Self::Memory => "node memory",
            Self::Missing => "missing",
            Self::Replaced => "missing (replaced)",
            Self::Unknown => "unknown",
        }
    }
}

/// What one node reports about its build and its seals.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct NodeSealReport {
    /// The name of the node.
    pub node_id: String,
    /// Why the node has not reported. Everything about it is then unknown.
    pub error: Option<String>,
    /// The node's version. Null if unknown.
    pub version: Option<String>,
    /// Whether the node is the `fips` build. Null if unknown.
    pub fips: Option<bool>,
    /// The seals that have or had a part in the seal key.
    pub seals: Vec<NodeSeal>,
}

/// One seal, as a node finds it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct NodeSeal {
    /// The name of the seal.
    pub name: String,
    /// The type of the seal, such as `pkcs11`.
    #[serde(rename = "type")]
    pub seal_type: String,
    /// The token that the node is connected to. Null if unknown, and for other types than `pkcs11`.
    pub token: Option<TokenReport>,
    /// The seal's keys.
    pub keys: Vec<NodeKeyReport>,
}

/// A PKCS#11 token, as it describes itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct TokenReport {
    /// The manufacturer.
    pub manufacturer: String,
    /// The model.
    pub model: String,
    /// The firmware version.
    pub firmware: String,
    /// The hardware version.
    pub hardware: String,
    /// The serial number.
    pub serial: String,
    /// The label.
    pub label: String,
    /// Whether the manufacturer or the model names a software token or a simulator. False does not
    /// prove that the token is hardware.
    pub known_software: bool,
}

/// One key of a seal, as a node finds it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct NodeKeyReport {
    /// The label of the key.
    pub label: String,
    /// The version of the seal key that this key belongs to.
    pub version: u32,
    /// `prepared`, `active` or `decrypt-only`.
    pub state: String,
    /// `encryption` or `hmac`.
    pub usage: String,
    /// The algorithm that the key is used with.
    pub mechanism: String,
    /// Where the node finds the key.
    pub location: KeyLocation,
    /// The length of the key, or of its RSA modulus. Null if unknown.
    pub bits: Option<u64>,
    /// `CKA_PRIVATE`: the key can be used only with the PIN. Null if unknown.
    pub private: Option<bool>,
    /// The key's attributes as the token reports them. Null for a key in memory.
    pub attributes: Option<KeyAttributes>,
    /// Who generates the IVs: `hsm`, `server`, or `none` for RSA. Null if unknown, and for a key
    /// that does not encrypt.
    pub iv_source: Option<String>,
    /// Whether the server encrypts, with an RSA public key or a key in memory. Null like
    /// `iv_source`.
    pub encrypts_in_software: Option<bool>,
    /// The largest plaintext that the token encrypts in one call, tried up to 8 KiB, and for RSA
    /// only with a data key. Null like `iv_source`, and for a key in memory.
    pub max_input_bytes: Option<usize>,
    /// The `iv_source` that was recorded with this version of the key. Null for a key in memory,
    /// and for a version that was created below feature level 3.
    pub recorded_iv_source: Option<String>,
    /// The `max_input_bytes` that was recorded with it. Null like `recorded_iv_source`.
    pub recorded_max_input_bytes: Option<usize>,
    /// Why the key is not adequate as a seal key.
    pub weaknesses: Vec<String>,
    /// Why some of this is unknown.
    pub error: Option<String>,
}

/// The result of decrypting the stored values.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct VerificationReport {
    /// The number of values whose layers all decrypt, with every seal that has wrapped them.
    pub verified: u64,
    /// The number of values that do not. The findings with the code `undecryptable` say why.
    pub failed: u64,
    /// The number of responses that are stored for retries, which only a retry can decrypt.
    pub skipped: u64,
}

/// The PKCS#11 attributes of a key.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct KeyAttributes {
    /// `CKA_SENSITIVE`: the key cannot be read in plaintext. Null if unknown.
    pub sensitive: Option<bool>,
    /// `CKA_ALWAYS_SENSITIVE`: the key has always been sensitive. Null if unknown.
    pub always_sensitive: Option<bool>,
    /// `CKA_EXTRACTABLE`: the key can be exported under another key. Null if unknown.
    pub extractable: Option<bool>,
    /// `CKA_NEVER_EXTRACTABLE`: the key has never been extractable. Null if unknown.
    pub never_extractable: Option<bool>,
    /// `CKA_LOCAL`: the key was generated in the HSM. Null if unknown.
    pub local: Option<bool>,
}

/// An algorithm that runs outside the HSM and the FIPS module.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AlgorithmReport {
    /// The name of the algorithm.
    pub name: String,
    /// What it is used for.
    pub purpose: String,
    /// The types of this cluster's mounts and seals that can use it. Empty if every cluster uses
    /// it.
    pub used_by: Vec<String>,
}
