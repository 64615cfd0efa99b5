//! What a token is, and what a key on it can do. Shared by the seal, managed keys, the seal report
//! and `operator hsm qualify`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::mechanism::Mechanism;

/// The smallest AES or HMAC key that is not [weak](KeyWeakness::TooShort), in bits.
const MIN_SECRET_KEY_BITS: u64 = 256;
/// The smallest RSA modulus that is not [weak](KeyWeakness::TooShort), in bits.
const MIN_RSA_KEY_BITS: u64 = 2048;

/// A token as C_GetTokenInfo describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenIdentity {
    /// The token's label.
    pub label: String,
    /// The token's serial number.
    pub serial: String,
    /// The token's manufacturer.
    pub manufacturer: String,
    /// The token's model.
    pub model: String,
    /// The firmware version, as `MAJOR.MINOR`.
    pub firmware: String,
    /// The hardware version, as `MAJOR.MINOR`.
    pub hardware: String,
}

/// The result of searching a token for other keys with the label of a seal key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LabelSearch {
    pub(crate) token: TokenIdentity,
    pub(crate) warnings: Vec<String>,
}

/// How a key encrypts on a module, which determines who generates the IV.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IvSource {
    /// The server supplies the IV, and the HSM uses it.
    Server,
    /// The HSM accepts any IV, and overwrites it with its own.
    HsmReplaces,
    /// The HSM accepts only an IV of zeros, and overwrites it with its own.
    HsmOverwritesZeros,
    /// The HSM accepts no IV, and appends its own to the ciphertext.
    HsmAppends,
    /// The HSM generates the IV in C_EncryptMessage of PKCS#11 3.0.
    HsmMessageApi,
    /// The mechanism has no IV.
    None,
}

impl IvSource {
    /// Whether the HSM generates the IV.
    #[must_use]
    pub fn is_hsm(self) -> bool {
        !matches!(self, Self::Server | Self::None)
    }
}

/// What trial encryptions have shown that a key can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyCapabilities {
    /// The mechanism that was measured.
    pub mechanism: Mechanism,
    /// Who generates the IV.
    pub iv_source: IvSource,
    /// The largest plaintext that one call encrypts and decrypts, up to the largest that was tried.
    pub max_input_bytes: usize,
    /// Whether RSA encrypts in the server's process, with the public key.
    pub encrypts_in_software: bool,
}

/// The attributes that determine how strong a key is. A field is `None` if the HSM did not report
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyStrength {
    /// The length of a secret key, or of an RSA modulus.
    pub bits: Option<u64>,
    /// `CKA_PRIVATE`: the key can be used only after a login. In the seal report, it is `None`
    /// instead of false if the token requires no login.
    pub private: Option<bool>,
    /// `CKA_SENSITIVE`: the key cannot be read in plaintext.
    pub sensitive: Option<bool>,
}

/// Why a key is not adequate as a seal key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyWeakness {
    /// The key is shorter than required.
    TooShort {
        /// The key's length.
        bits: u64,
        /// The length that is required.
        required_bits: u64,
    },
    /// `CKA_PRIVATE` is false.
    UsableWithoutPin,
    /// `CKA_SENSITIVE` is false.
    Readable,
    /// The key is RSA, and no HMAC key authenticates its ciphertexts.
    Forgeable,
}

impl fmt::Display for KeyWeakness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooShort {
                bits,
                required_bits,
            } => write!(f, "it has {bits} bits, and {required_bits} are required"),
            Self::UsableWithoutPin => {
                f.write_str("it can be used without the PIN (CKA_PRIVATE is false)")
            }
            Self::Readable => f.write_str("its value can be read (CKA_SENSITIVE is false)"),
            Self::Forgeable => f.write_str(
                "it is an RSA key without an HMAC key, so anyone who has the public key and can \
                 write to a data directory can replace the cluster's keys",
            ),
        }
    }
}

impl KeyStrength {
    /// Returns the weaknesses of an AES or HMAC key. An unknown attribute is not a weakness.
    #[must_use]
    pub fn secret_key_weaknesses(&self) -> Vec<KeyWeakness> {
        self.weaknesses(MIN_SECRET_KEY_BITS)
    }

    /// Returns the weaknesses of a seal key that is used with `mechanism`. `hmac` is its HMAC key,
    /// whose own weaknesses are not included.
    #[must_use]
    pub fn seal_key_weaknesses(
        &self,
        mechanism: Mechanism,
        hmac: Option<&Self>,
    ) -> Vec<KeyWeakness> {
        if mechanism != Mechanism::RsaOaep {
            return self.secret_key_weaknesses();
        }

        let mut weaknesses = self.weaknesses(MIN_RSA_KEY_BITS);
        if hmac.is_none() {
            weaknesses.push(KeyWeakness::Forgeable);
        }
        weaknesses
    }

    fn weaknesses(&self, required_bits: u64) -> Vec<KeyWeakness> {
        let mut weaknesses = Vec::new();
        if let Some(bits) = self.bits
            && bits < required_bits
        {
            weaknesses.push(KeyWeakness::TooShort {
                bits,
                required_bits,
            });
        }
        if self.private == Some(false) {
            weaknesses.push(KeyWeakness::UsableWithoutPin);
        }
        if self.sensitive == Some(false) {
            weaknesses.push(KeyWeakness::Readable);
        }
        weaknesses
    }
}
