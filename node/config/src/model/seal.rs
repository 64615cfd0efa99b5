//! The seal types, and the settings of an HSM seal.

use std::{path::PathBuf, sync::Arc, time::Duration};

use super::CloudSealConfig;
use crate::TransitSealConfig;
use rustls::SupportedCipherSuite;
use strongroom_client::ClientTlsSettings;
use strongroom_seal::hsm::{StaticKey, TokenFilter};
use zeroize::Zeroizing;

/// A seal's type and settings, which determine where the seal key is stored.
#[derive(Clone, Debug, PartialEq)]
pub enum SealSettings {
    /// `seal "pkcs11"`: in an HSM.
    Pkcs11(Box<HsmSeal>),
    /// `seal "static"`: in the configuration. The current key comes first.
    Static(Vec<Arc<StaticKey>>),
    /// `seal "transit"`: another cluster has the key that encrypts it.
    Transit(Arc<TransitSealConfig>),
    /// `seal "awskms"`, `"gcpckms"` or `"azurekeyvault"`: a cloud KMS has the key that encrypts it.
    Cloud(Arc<CloudSealConfig>),
    /// `seal "kmip"`: a KMIP server has the key that encrypts it.
    Kmip(Arc<KmipSealConfig>),
    /// `seal "shamir"`, or no stanza: operators have the key, in shares.
    Shamir,
}

impl SealSettings {
    /// The HSM settings, if this is a PKCS#11 seal.
    pub fn hsm(&self) -> Option<&HsmSeal> {
        match self {
            Self::Pkcs11(seal) => Some(seal),
            Self::Static(_) | Self::Transit(_) | Self::Cloud(_) | Self::Kmip(_) | Self::Shamir => {
                None
            }
        }
    }

    /// The type name that is reported to clients.
    pub fn seal_type(&self) -> &'static str {
        match self {
            Self::Pkcs11(_) => "pkcs11",
            Self::Static(_) => "static",
            Self::Transit(_) => "transit",
            Self::Cloud(seal) => seal.kind().seal_type(),
            Self::Kmip(_) => "kmip",
            Self::Shamir => "shamir",
        }
    }

    /// Tells operators what a sealed node is waiting for.
    pub fn waiting_message(&self) -> &'static str {
        match self {
            Self::Pkcs11(_) => "waiting for the HSM",
            Self::Transit(_) => "waiting for the transit seal's server",
            Self::Cloud(_) => "waiting for the cloud's key service",
            Self::Kmip(_) => "waiting for the KMIP server",
            Self::Static(_) => "initializing the seal",
            Self::Shamir => "the node is waiting for unseal keys (`operator unseal`)",
        }
    }

    /// Whether operators must unseal each node with key shares.
    pub fn needs_unseal_keys(&self) -> bool {
        match self {
            Self::Pkcs11(_)
            | Self::Static(_)
            | Self::Transit(_)
            | Self::Cloud(_)
            | Self::Kmip(_) => false,
            Self::Shamir => true,
        }
    }
}

/// The settings of `seal "kmip"`.
#[derive(Debug, PartialEq)]
pub struct KmipSealConfig {
    /// A DNS name, or an IP address without brackets.
    pub host: String,
    pub port: u16,
    /// The key's unique identifier.
    pub key_id: String,
    /// Always has a client certificate, and always verifies the server.
    pub tls: ClientTlsSettings,
    /// Those of TLS 1.2 and 1.3.
    pub cipher_suites: Vec<SupportedCipherSuite>,
    pub timeout: Duration,
}

/// `seal "pkcs11"`.
#[derive(Clone, PartialEq)]
pub struct HsmSeal {
    /// Path of the PKCS#11 module. Contains a `/`.
    pub module_path: PathBuf,
    /// A string to pass to `C_Initialize`.
    pub module_parameters: Option<String>,
    /// PKCS#11 slot number. At least one of slot, token label and serial is set.
    pub slot: Option<u64>,
    /// Label of the PKCS#11 token.
    pub token_label: Option<String>,
    /// Further attributes that the token must report.
    pub token_filter: TokenFilter,
    /// The user PIN; not empty.
    pub pin: Zeroizing<String>,
    /// `CKA_LABEL` of the seal key.
    pub key_label: String,
    /// `CKA_ID` of the key.
    pub key_id: Option<Vec<u8>>,
    /// Label of the HMAC key that a CBC mechanism needs.
    pub hmac_key_label: Option<String>,
    /// `CKA_ID` of the HMAC key.
    pub hmac_key_id: Option<Vec<u8>>,
    /// `None` selects the best mechanism that the token supports.
    pub mechanism: Option<ConfiguredMechanism>,
    /// Hash of RSA-OAEP.
    pub rsa_oaep_hash: ConfiguredOaepHash,
    /// Whether RSA encryption runs outside the HSM. If `None`, it does so only if the HSM cannot
    /// encrypt.
    pub rsa_encrypt_local: Option<bool>,
    /// Generate the key at initialization if it does not exist.
    pub generate_key: bool,
    /// Refuse a new seal key that is weak, or needs a fallback to another mechanism.
    pub strict: bool,
    /// Always open read-write sessions.
    pub force_rw_session: bool,
    /// Maximum number of concurrent HSM calls, 1 to 64.
    pub max_parallel: usize,
    /// Timeout for one HSM call.
    pub call_deadline: Duration,
    /// Log in even if the token's flags report a failed PIN attempt.
    pub ignore_pin_flags: bool,
    /// Memory limit of the helper process. Set only with `isolation = "process"`.
    pub helper_max_memory_bytes: Option<u64>,
    /// The PIN guard file, which records a rejected PIN across restarts.
    pub pin_guard_path: PathBuf,
}

/// Omits the PIN.
impl std::fmt::Debug for HsmSeal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HsmSeal")
            .field("lib", &self.module_path)
            .field("slot", &self.slot)
            .field("token_label", &self.token_label)
            .field("key_label", &self.key_label)
            .field("mechanism", &self.mechanism)
            .field("generate_key", &self.generate_key)
            .finish_non_exhaustive()
    }
}

/// The mechanism that the HSM encrypts with.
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
