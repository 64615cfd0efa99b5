//! The kinds of seal, and the settings of an HSM.

use std::{path::PathBuf, sync::Arc, time::Duration};

use super::CloudSealConfig;
use crate::TransitSealConfig;
use strongroom_seal::hsm::{StaticKey, TokenFilter};
use zeroize::Zeroizing;

/// Where the seal key is.
#[derive(Clone, Debug, PartialEq)]
pub enum SealSettings {
    /// `seal "pkcs11"`: in an HSM.
    Pkcs11(Box<HsmSeal>),
    /// `seal "static"`: in the configuration. The current key comes first.
    Static(Vec<Arc<StaticKey>>),
    /// `seal "transit"`: another cluster has the key that encrypts it.
    Transit(Arc<TransitSealConfig>),
    /// `seal "awskms"`, `"gcpckms"` or `"azurekeyvault"`: a cloud's key service has the key that encrypts it.
    Cloud(Arc<CloudSealConfig>),
    /// `seal "shamir"`, or no stanza: operators have the key, in shares.
    Shamir,
}

impl SealSettings {
    /// The settings, if it is an HSM.
    pub fn hsm(&self) -> Option<&HsmSeal> {
        match self {
            Self::Pkcs11(seal) => Some(seal),
            Self::Static(_) | Self::Transit(_) | Self::Cloud(_) | Self::Shamir => None,
        }
    }

    /// As clients know it.
    pub fn seal_type(&self) -> &'static str {
        match self {
            Self::Pkcs11(_) => "pkcs11",
            Self::Static(_) => "static",
            Self::Transit(_) => "transit",
            Self::Cloud(seal) => seal.kind().seal_type(),
            Self::Shamir => "shamir",
        }
    }

    /// What a sealed node waits for, for people.
    pub fn waiting_message(&self) -> &'static str {
        match self {
            Self::Pkcs11(_) => "waiting for the HSM",
            Self::Transit(_) => "waiting for the transit seal's server",
            Self::Cloud(_) => "waiting for the cloud's key service",
            Self::Static(_) => "initializing the seal",
            Self::Shamir => "the node is waiting for unseal keys (`operator unseal`)",
        }
    }

    /// Whether operators unseal each node, by their shares of a key.
    pub fn needs_unseal_keys(&self) -> bool {
        match self {
            Self::Pkcs11(_) | Self::Static(_) | Self::Transit(_) | Self::Cloud(_) => false,
            Self::Shamir => true,
        }
    }
}

/// `seal "pkcs11"`.
#[derive(Clone, PartialEq)]
pub struct HsmSeal {
    /// The PKCS#11 module; its path holds a `/`.
    pub lib: PathBuf,
    /// A text for C_Initialize.
    pub module_parameters: Option<String>,
    /// Slot number. At least one of slot, token label and serial is set.
    pub slot: Option<u64>,
    /// Label of the token.
    pub token_label: Option<String>,
    /// What else the token must say of itself.
    pub token_filter: TokenFilter,
    /// The user PIN; not empty.
    pub pin: Zeroizing<String>,
    /// Label of the key.
    pub key_label: String,
    /// `CKA_ID` of the key.
    pub key_id: Option<Vec<u8>>,
    /// Label of the HMAC key that a CBC mechanism needs.
    pub hmac_key_label: Option<String>,
    /// `CKA_ID` of that key.
    pub hmac_key_id: Option<Vec<u8>>,
    /// `None`: the best one the token offers.
    pub mechanism: Option<ConfiguredMechanism>,
    /// Hash of RSA-OAEP.
    pub rsa_oaep_hash: ConfiguredOaepHash,
    /// Whether RSA encrypts outside the HSM; `None`: if the HSM does not.
    pub rsa_encrypt_local: Option<bool>,
    /// Make the key at initialization if there is none.
    pub generate_key: bool,
    /// Read-write sessions always.
    pub force_rw_session: bool,
    /// Calls to the HSM at one time; 1 to 64.
    pub max_parallel: usize,
    /// A call that takes longer is given up.
    pub call_deadline: Duration,
    /// Log in even if the token says that a wrong PIN was tried.
    pub ignore_pin_flags: bool,
    /// With `isolation = "process"`: the bytes that the helper may take.
    pub helper_max_memory_bytes: Option<u64>,
    /// Remembers a refused PIN across restarts.
    pub pin_guard_path: PathBuf,
}

/// Leaves the PIN out.
impl std::fmt::Debug for HsmSeal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HsmSeal")
            .field("lib", &self.lib)
            .field("slot", &self.slot)
            .field("token_label", &self.token_label)
            .field("key_label", &self.key_label)
            .field("mechanism", &self.mechanism)
            .field("generate_key", &self.generate_key)
            .finish_non_exhaustive()
    }
}

/// How the HSM wraps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfiguredMechanism {
    /// `CKM_AES_CBC_PAD` (0x1085) with HMAC-SHA256 over IV and ciphertext.
    AesCbcPadHmac,
    /// `CKM_AES_GCM` (0x1087).
    AesGcm,
    /// `CKM_RSA_PKCS_OAEP` (0x0009).
    RsaOaep,
}

/// Hash of RSA-OAEP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfiguredOaepHash {
    /// SHA-1.
    Sha1,
    /// SHA-224.
    Sha224,
    /// SHA-256.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}
