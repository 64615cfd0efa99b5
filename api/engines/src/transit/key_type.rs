//! Key types, and the algorithms behind them.

use aws_lc_rs::{
    aead, agreement, digest,
    rsa::KeySize,
    signature::{
        self, EcdsaSigningAlgorithm, EcdsaVerificationAlgorithm, PqdsaSigningAlgorithm,
        PqdsaVerificationAlgorithm,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::Failure;

use super::{
    ml_kem::{ML_KEM_512, ML_KEM_768, ML_KEM_1024, MlKemParameterSet},
    rsa_encryption::RsaEncryptionPadding,
};

/// Vault's type name for all ML-DSA keys, which `parameter_set` distinguishes.
pub(super) const ML_DSA: &str = "ml-dsa";
/// The type number of an HMAC key in Vault's backups. OpenBao uses 10, which in Vault means a
/// managed key.
const VAULT_HMAC_TYPE_NUMBER: u8 = 11;

/// A key type, named as in Vault's API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub(super) enum TransitKeyType {
    Aes128,
    #[default]
    Aes256,
    ChaCha20,
    XChaCha20,
    Ed25519,
    P256,
    P384,
    P521,
    Rsa2048,
    Rsa3072,
    Rsa4096,
    MlDsa44,
    MlDsa65,
    MlDsa87,
    MlKem512,
    MlKem768,
    MlKem1024,
    Hmac,
}

/// The algorithm family of a key type, with the parameters that the cryptographic library needs.
#[derive(Clone, Copy)]
pub(super) enum TransitKeyFamily {
    Aead(&'static aead::Algorithm),
    XChaCha,
    Ed25519,
    Ec(&'static TransitCurve),
    Rsa(KeySize),
    MlDsa(&'static MlDsaParameterSet),
    MlKem(&'static MlKemParameterSet),
    Hmac,
}

impl TransitKeyType {
    /// Every key type, with its name and its type number in backups. The numbers are OpenBao's; up
    /// to 9, Vault's are the same.
    const ALL: [(Self, &'static str, u8); 18] = [
        (Self::Aes256, "aes256-gcm96", 0),
        (Self::P256, "ecdsa-p256", 1),
        (Self::Ed25519, "ed25519", 2),
        (Self::Rsa2048, "rsa-2048", 3),
        (Self::Rsa4096, "rsa-4096", 4),
        (Self::ChaCha20, "chacha20-poly1305", 5),
        (Self::P384, "ecdsa-p384", 6),
        (Self::P521, "ecdsa-p521", 7),
        (Self::Aes128, "aes128-gcm96", 8),
        (Self::Rsa3072, "rsa-3072", 9),
        (Self::Hmac, "hmac", 10),
        (Self::XChaCha20, "xchacha20-poly1305", 11),
        (Self::MlDsa44, "mldsa-44", 12),
        (Self::MlDsa65, "mldsa-65", 13),
        (Self::MlDsa87, "mldsa-87", 14),
        // Strongroom's own numbers, far from those that Vault will assign.
        (Self::MlKem512, "mlkem-512", 200),
        (Self::MlKem768, "mlkem-768", 201),
        (Self::MlKem1024, "mlkem-1024", 202),
    ];

    pub(super) fn name(self) -> &'static str {
        let entry = Self::ALL.iter().find(|(kind, ..)| *kind == self);
        entry.map_or("", |(_, name, _)| name)
    }

    /// Returns the type number to write in a backup.
    pub(super) fn backup_type_number(self) -> u8 {
        if self == Self::Hmac {
            return VAULT_HMAC_TYPE_NUMBER;
        }
        let entry = Self::ALL.iter().find(|(kind, ..)| *kind == self);
        entry.map_or(u8::MAX, |(_, _, number)| *number)
    }

    /// Returns the type with this number in a backup. Vault's number for HMAC keys is OpenBao's for
    /// XChaCha20, but only HMAC keys have a size.
    pub(super) fn from_backup_type_number(number: u8, has_size: bool) -> Option<Self> {
        if number == VAULT_HMAC_TYPE_NUMBER && has_size {
            return Some(Self::Hmac);
        }
        let entry = Self::ALL
            .iter()
            .find(|(_, _, type_number)| *type_number == number);
        entry.map(|(kind, ..)| *kind)
    }

    /// Returns `44`, `65` or `87` for ML-DSA, and `None` for other types.
    pub(super) fn parameter_set(self) -> Option<&'static str> {
        self.name().strip_prefix("mldsa-")
    }

    /// The ML-DSA type with this parameter set.
    pub(super) fn from_ml_dsa_parameter_set(parameter_set: &str) -> Result<Self, Failure> {
        let mut key_types = Self::ALL.iter().map(|(kind, ..)| *kind);
        key_types
            .find(|kind| kind.parameter_set() == Some(parameter_set))
            .ok_or_else(|| {
                Failure::bad_request("parameter_set must be 44, 65 or 87 for the key type ml-dsa")
            })
    }

    /// Rejects a non-default padding unless the key is RSA.
    pub(super) fn check_padding(self, padding: RsaEncryptionPadding) -> Result<(), Failure> {
        if padding == RsaEncryptionPadding::default()
            || matches!(self.family(), TransitKeyFamily::Rsa(_))
        {
            return Ok(());
        }
        Err(Failure::BadRequest(format!(
            "unsupported key type {} for padding scheme",
            self.name()
        )))
    }

    pub(super) fn family(self) -> TransitKeyFamily {
        match self {
            Self::Aes128 => TransitKeyFamily::Aead(&aead::AES_128_GCM),
            Self::Aes256 => TransitKeyFamily::Aead(&aead::AES_256_GCM),
            Self::ChaCha20 => TransitKeyFamily::Aead(&aead::CHACHA20_POLY1305),
            Self::XChaCha20 => TransitKeyFamily::XChaCha,
            Self::Ed25519 => TransitKeyFamily::Ed25519,
            Self::P256 => TransitKeyFamily::Ec(&P256),
            Self::P384 => TransitKeyFamily::Ec(&P384),
            Self::P521 => TransitKeyFamily::Ec(&P521),
            Self::Rsa2048 => TransitKeyFamily::Rsa(KeySize::Rsa2048),
            Self::Rsa3072 => TransitKeyFamily::Rsa(KeySize::Rsa3072),
            Self::Rsa4096 => TransitKeyFamily::Rsa(KeySize::Rsa4096),
            Self::MlDsa44 => TransitKeyFamily::MlDsa(&ML_DSA_44),
            Self::MlDsa65 => TransitKeyFamily::MlDsa(&ML_DSA_65),
            Self::MlDsa87 => TransitKeyFamily::MlDsa(&ML_DSA_87),
            Self::MlKem512 => TransitKeyFamily::MlKem(&ML_KEM_512),
            Self::MlKem768 => TransitKeyFamily::MlKem(&ML_KEM_768),
            Self::MlKem1024 => TransitKeyFamily::MlKem(&ML_KEM_1024),
            Self::Hmac => TransitKeyFamily::Hmac,
        }
    }

    /// Returns the length in bytes of a key that is stored as random bytes (the seed, for Ed25519
    /// and ML-DSA), or `None` for structured and variable-length keys.
    pub(super) fn secret_len(self) -> Option<usize> {
        match self.family() {
            TransitKeyFamily::Aead(algorithm) => Some(algorithm.key_len()),
            TransitKeyFamily::XChaCha | TransitKeyFamily::Ed25519 | TransitKeyFamily::MlDsa(_) => {
                Some(32)
            }
            TransitKeyFamily::Ec(_)
            | TransitKeyFamily::Rsa(_)
            | TransitKeyFamily::MlKem(_)
            | TransitKeyFamily::Hmac => None,
        }
    }

    /// Whether the algorithm is approved in the FIPS module.
    pub(super) fn is_fips_approved(self) -> bool {
        match self.family() {
            TransitKeyFamily::Aead(_) => matches!(self, Self::Aes128 | Self::Aes256),
            TransitKeyFamily::XChaCha => false,
            TransitKeyFamily::Ed25519
            | TransitKeyFamily::Ec(_)
            | TransitKeyFamily::Rsa(_)
            | TransitKeyFamily::MlDsa(_)
            | TransitKeyFamily::MlKem(_)
            | TransitKeyFamily::Hmac => true,
        }
    }

    /// Whether a key of this type can be `derived`, which derives a separate key from it for each
    /// context.
    pub(super) fn supports_derivation(self) -> bool {
        self.is_symmetric_cipher() || self == Self::Ed25519
    }

    /// Whether the key is for a symmetric cipher. HMAC keys are not.
    pub(super) fn is_symmetric_cipher(self) -> bool {
        matches!(
            self.family(),
            TransitKeyFamily::Aead(_) | TransitKeyFamily::XChaCha
        )
    }

    /// Whether the key has a public key.
    pub(super) fn is_asymmetric(self) -> bool {
        !self.is_symmetric_cipher() && self != Self::Hmac
    }

    pub(super) fn supports_encryption(self) -> bool {
        self.is_symmetric_cipher()
            || matches!(
                self.family(),
                TransitKeyFamily::Rsa(_) | TransitKeyFamily::MlKem(_)
            )
    }

    pub(super) fn supports_signing(self) -> bool {
        self.is_asymmetric() && !matches!(self.family(), TransitKeyFamily::MlKem(_))
    }

    pub(super) fn is_rsa(self) -> bool {
        matches!(self.family(), TransitKeyFamily::Rsa(_))
    }

    /// Returns the `name` that Vault reports for a version's public key.
    pub(super) fn public_key_name(self) -> &'static str {
        match self.family() {
            TransitKeyFamily::Ec(curve) => curve.name,
            TransitKeyFamily::Aead(_)
            | TransitKeyFamily::XChaCha
            | TransitKeyFamily::Ed25519
            | TransitKeyFamily::Rsa(_)
            | TransitKeyFamily::MlDsa(_)
            | TransitKeyFamily::MlKem(_)
            | TransitKeyFamily::Hmac => self.name(),
        }
    }
}

impl From<TransitKeyType> for String {
    fn from(kind: TransitKeyType) -> Self {
        kind.name().to_owned()
    }
}

impl TryFrom<String> for TransitKeyType {
    type Error = Failure;

    fn try_from(type_name: String) -> Result<Self, Failure> {
        let entry = Self::ALL.iter().find(|(_, name, _)| *name == type_name);
        entry
            .map(|(kind, ..)| *kind)
            .ok_or_else(|| Failure::BadRequest(format!("unknown key type {type_name}")))
    }
}

/// An elliptic curve, with the hash that matches its size.
pub(super) struct TransitCurve {
    pub(super) name: &'static str,
    pub(super) hash: &'static digest::Algorithm,
    pub(super) hash_name: &'static str,
    /// Algorithms for DER-encoded signatures.
    pub(super) asn1: EcdsaAlgorithmPair,
    /// Algorithms for signatures as in JWS: `r` followed by `s`, each of fixed width.
    pub(super) jws: EcdsaAlgorithmPair,
    pub(super) agreement: &'static agreement::Algorithm,
}

/// The signing and verification algorithms for one curve and signature encoding.
#[derive(Clone, Copy)]
pub(super) struct EcdsaAlgorithmPair {
    pub(super) signing: &'static EcdsaSigningAlgorithm,
    pub(super) verification: &'static EcdsaVerificationAlgorithm,
}

pub(super) static P256: TransitCurve = TransitCurve {
    name: "P-256",
    hash: &digest::SHA256,
    hash_name: "sha2-256",
    asn1: EcdsaAlgorithmPair {
        signing: &signature::ECDSA_P256_SHA256_ASN1_SIGNING,
        verification: &signature::ECDSA_P256_SHA256_ASN1,
    },
    jws: EcdsaAlgorithmPair {
        signing: &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
        verification: &signature::ECDSA_P256_SHA256_FIXED,
    },
    agreement: &agreement::ECDH_P256,
};
static P384: TransitCurve = TransitCurve {
    name: "P-384",
    hash: &digest::SHA384,
    hash_name: "sha2-384",
    asn1: EcdsaAlgorithmPair {
        signing: &signature::ECDSA_P384_SHA384_ASN1_SIGNING,
        verification: &signature::ECDSA_P384_SHA384_ASN1,
    },
    jws: EcdsaAlgorithmPair {
        signing: &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
        verification: &signature::ECDSA_P384_SHA384_FIXED,
    },
    agreement: &agreement::ECDH_P384,
};
static P521: TransitCurve = TransitCurve {
    name: "P-521",
    hash: &digest::SHA512,
    hash_name: "sha2-512",
    asn1: EcdsaAlgorithmPair {
        signing: &signature::ECDSA_P521_SHA512_ASN1_SIGNING,
        verification: &signature::ECDSA_P521_SHA512_ASN1,
    },
    jws: EcdsaAlgorithmPair {
        signing: &signature::ECDSA_P521_SHA512_FIXED_SIGNING,
        verification: &signature::ECDSA_P521_SHA512_FIXED,
    },
    agreement: &agreement::ECDH_P521,
};

/// An ML-DSA parameter set (FIPS 204).
pub(super) struct MlDsaParameterSet {
    pub(super) signing: &'static PqdsaSigningAlgorithm,
    pub(super) verification: &'static PqdsaVerificationAlgorithm,
}

static ML_DSA_44: MlDsaParameterSet = MlDsaParameterSet {
    signing: &signature::ML_DSA_44_SIGNING,
    verification: &signature::ML_DSA_44,
};
static ML_DSA_65: MlDsaParameterSet = MlDsaParameterSet {
    signing: &signature::ML_DSA_65_SIGNING,
    verification: &signature::ML_DSA_65,
};
static ML_DSA_87: MlDsaParameterSet = MlDsaParameterSet {
    signing: &signature::ML_DSA_87_SIGNING,
    verification: &signature::ML_DSA_87,
};
