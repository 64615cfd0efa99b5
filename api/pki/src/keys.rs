//! Generates and parses private keys, signs with them, and verifies signatures.
//!
//! Keys are accepted as PKCS#8, PKCS#1 or SEC 1, and are stored as PKCS#8. aws-lc does all the
//! cryptography, except signing with managed keys.
//!
//! Invariant: RSA private keys are generated, parsed and used in the CPU pool (the threads for
//! CPU-heavy work), except that `import.rs` parses them on its own thread. No HSM call waits in
//! that pool.

use std::sync::Arc;

use aws_lc_rs::{
    digest::{self, Digest, digest},
    encoding::{AsDer as _, EcPrivateKeyRfc5915Der, Pkcs8V1Der, PublicKeyX509Der},
    rand::SystemRandom,
    rsa::{self, KeySize},
    signature::{
        self, EcdsaKeyPair, EcdsaSigningAlgorithm, EcdsaVerificationAlgorithm, Ed25519KeyPair,
        KeyPair as _, RsaSignatureEncoding, UnparsedPublicKey, VerificationAlgorithm,
    },
};
use strongroom_kit::{
    Cx, Failure, Feature,
    cpu_pool::{run_long, run_on_cpu_pool},
    fips,
    managed::{ManagedKey, ManagedKeyRef, ManagedKeyType},
};
use x509_parser::{
    prelude::FromDer as _,
    x509::{AlgorithmIdentifier, SubjectPublicKeyInfo},
};
use yasna::{DERWriter, Tag};
use zeroize::Zeroizing;

use crate::{
    asn1::{StaticOid, sequence, to_oid},
    cpu_work,
    ml_dsa::{MlDsaKey, MlDsaParameters},
};

/// Private key material, zeroized on drop.
pub(crate) type PkiKeyBytes = Zeroizing<Vec<u8>>;

const RSA_KEY: StaticOid = &[1, 2, 840, 113_549, 1, 1, 1];
const RSA_PSS: StaticOid = &[1, 2, 840, 113_549, 1, 1, 10];
const MGF1: StaticOid = &[1, 2, 840, 113_549, 1, 1, 8];
const SHA1_WITH_RSA: StaticOid = &[1, 2, 840, 113_549, 1, 1, 5];
/// An obsolete identifier of the same algorithm, which some Microsoft tools write.
const OIW_SHA1_WITH_RSA: StaticOid = &[1, 3, 14, 3, 2, 29];
const SHA1_WITH_ECDSA: StaticOid = &[1, 2, 840, 10045, 4, 1];
const ED25519: StaticOid = &[1, 3, 101, 112];

/// A hash algorithm for signatures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PkiHash {
    Sha256,
    Sha384,
    Sha512,
}

impl PkiHash {
    const ALL: [Self; 3] = [Self::Sha256, Self::Sha384, Self::Sha512];

    fn bits(self) -> u32 {
        match self {
            Self::Sha256 => 256,
            Self::Sha384 => 384,
            Self::Sha512 => 512,
        }
    }

    pub(crate) fn from_bits(bits: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|hash| hash.bits() == bits)
    }

    fn oid(self) -> StaticOid {
        match self {
            Self::Sha256 => &[2, 16, 840, 1, 101, 3, 4, 2, 1],
            Self::Sha384 => &[2, 16, 840, 1, 101, 3, 4, 2, 2],
            Self::Sha512 => &[2, 16, 840, 1, 101, 3, 4, 2, 3],
        }
    }

    fn rsa_signature_oid(self) -> StaticOid {
        match self {
            Self::Sha256 => &[1, 2, 840, 113_549, 1, 1, 11],
            Self::Sha384 => &[1, 2, 840, 113_549, 1, 1, 12],
            Self::Sha512 => &[1, 2, 840, 113_549, 1, 1, 13],
        }
    }

    fn ecdsa_signature_oid(self) -> StaticOid {
        match self {
            Self::Sha256 => &[1, 2, 840, 10045, 4, 3, 2],
            Self::Sha384 => &[1, 2, 840, 10045, 4, 3, 3],
            Self::Sha512 => &[1, 2, 840, 10045, 4, 3, 4],
        }
    }

    fn algorithm(self) -> &'static digest::Algorithm {
        match self {
            Self::Sha256 => &digest::SHA256,
            Self::Sha384 => &digest::SHA384,
            Self::Sha512 => &digest::SHA512,
        }
    }
}

/// A NIST curve, with the hash algorithm that matches its size.
#[derive(Debug)]
pub(crate) struct PkiCurve {
    pub(crate) bits: u32,
    hash: PkiHash,
    oid: StaticOid,
    signing: &'static EcdsaSigningAlgorithm,
    /// For each of [`PkiHash::ALL`].
    verification: [&'static EcdsaVerificationAlgorithm; 3],
}

static CURVES: [PkiCurve; 3] = [
    PkiCurve {
        bits: 256,
        hash: PkiHash::Sha256,
        oid: &[1, 2, 840, 10045, 3, 1, 7],
        signing: &signature::ECDSA_P256_SHA256_ASN1_SIGNING,
        verification: [
            &signature::ECDSA_P256_SHA256_ASN1,
            &signature::ECDSA_P256_SHA384_ASN1,
            &signature::ECDSA_P256_SHA512_ASN1,
        ],
    },
    PkiCurve {
        bits: 384,
        hash: PkiHash::Sha384,
        oid: &[1, 3, 132, 0, 34],
        signing: &signature::ECDSA_P384_SHA384_ASN1_SIGNING,
        verification: [
            &signature::ECDSA_P384_SHA256_ASN1,
            &signature::ECDSA_P384_SHA384_ASN1,
            &signature::ECDSA_P384_SHA512_ASN1,
        ],
    },
    PkiCurve {
        bits: 521,
        hash: PkiHash::Sha512,
        oid: &[1, 3, 132, 0, 35],
        signing: &signature::ECDSA_P521_SHA512_ASN1_SIGNING,
        verification: [
            &signature::ECDSA_P521_SHA256_ASN1,
            &signature::ECDSA_P521_SHA384_ASN1,
            &signature::ECDSA_P521_SHA512_ASN1,
        ],
    },
];

impl PkiCurve {
    fn verification(&self, hash: PkiHash) -> &'static EcdsaVerificationAlgorithm {
        let [sha256, sha384, sha512] = self.verification;
        match hash {
            PkiHash::Sha256 => sha256,
            PkiHash::Sha384 => sha384,
            PkiHash::Sha512 => sha512,
        }
    }

    /// Whether the FIPS module does the hashing too: only then is ECDSA an approved service.
    fn hashes_in_fips_module(&self, hash: PkiHash) -> bool {
        fips::ENABLED && hash == self.hash
    }

    /// Hashes `message`, and truncates or left-pads the digest to the length of the curve's own
    /// hash. ECDSA uses only as many leading bits of a digest as the curve has, so the digest of
    /// any hash can be passed to aws-lc as one of the curve's own hash.
    fn digest_fitted_to_curve(
        &self,
        hash: &'static digest::Algorithm,
        message: &[u8],
    ) -> Result<Digest, Failure> {
        let hash = digest(hash, message);
        let len = self.hash.algorithm().output_len();
        let truncated = hash.as_ref().get(..len).unwrap_or(hash.as_ref());
        let mut padded = vec![0; len - truncated.len()];
        padded.extend_from_slice(truncated);
        Digest::import_less_safe(&padded, self.hash.algorithm()).map_err(crypto_failure)
    }
}

/// Type and size of a key, under Vault's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PkiKeyType {
    /// The modulus size in bits.
    Rsa(u32),
    /// The curve size in bits.
    Ec(u32),
    Ed25519,
    MlDsa(MlDsaParameters),
}

impl PkiKeyType {
    /// Parses `key_type` and `key_bits`. 0 bits select the default size. The errors follow Vault's.
    pub(crate) fn parse(name: &str, bits: u32) -> Result<Self, Failure> {
        match (name, bits) {
            ("" | "rsa", 0) => Ok(Self::Rsa(2048)),
            ("" | "rsa", 2048 | 3072 | 4096 | 8192) => Ok(Self::Rsa(bits)),
            ("ec", 0) => Ok(Self::Ec(256)),
            ("ec", 256 | 384 | 521) => Ok(Self::Ec(bits)),
            ("ed25519", _) => Ok(Self::Ed25519),
            ("mldsa", _) => MlDsaParameters::from_bits(bits).map(Self::MlDsa),
            ("" | "rsa" | "ec", _) => Err(Failure::BadRequest(format!(
                "unsupported bit length for {} key: {bits}",
                if name == "ec" { "EC" } else { "RSA" }
            ))),
            _ => Err(Failure::BadRequest(format!("unknown key type {name}"))),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Rsa(_) => "rsa",
            Self::Ec(_) => "ec",
            Self::Ed25519 => "ed25519",
            Self::MlDsa(_) => "mldsa",
        }
    }

    pub(crate) fn bits(self) -> u32 {
        match self {
            Self::Rsa(bits) | Self::Ec(bits) => bits,
            Self::Ed25519 => 0,
            Self::MlDsa(parameters) => parameters.bits,
        }
    }

    /// Rejects a key type that some node of the cluster may not know.
    pub(crate) fn require_level(self, cx: Cx<'_>) -> Result<(), Failure> {
        match self {
            Self::Rsa(_) | Self::Ec(_) | Self::Ed25519 => Ok(()),
            Self::MlDsa(_) => Feature::MlDsaCertificates.require(cx.store.feature_level()),
        }
    }

    /// The signature scheme for a key of this type. `bits` (the hash size, 0 for the default) and
    /// `use_pss` apply only to RSA keys.
    pub(crate) fn signature_scheme(self, bits: u32, use_pss: bool) -> PkiSignatureScheme {
        match self {
            Self::Rsa(_) => {
                let hash = PkiHash::from_bits(bits).unwrap_or(PkiHash::Sha256);
                if use_pss {
                    PkiSignatureScheme::Pss(hash)
                } else {
                    PkiSignatureScheme::Rsa(hash)
                }
            }
            // The curve determines the hash, as in Vault.
            Self::Ec(bits) => {
                PkiSignatureScheme::Ecdsa(PkiHash::from_bits(bits).unwrap_or(PkiHash::Sha512))
            }
            Self::Ed25519 => PkiSignatureScheme::Ed25519,
            Self::MlDsa(parameters) => PkiSignatureScheme::MlDsa(parameters),
        }
    }

    /// Whether a key of this type can sign with `scheme`.
    pub(crate) fn supports(self, scheme: PkiSignatureScheme) -> bool {
        match (self, scheme) {
            (Self::Rsa(_), PkiSignatureScheme::Rsa(_) | PkiSignatureScheme::Pss(_))
            | (Self::Ec(_), PkiSignatureScheme::Ecdsa(_))
            | (Self::Ed25519, PkiSignatureScheme::Ed25519) => true,
            (Self::MlDsa(parameters), _) => scheme == PkiSignatureScheme::MlDsa(parameters),
            (Self::Rsa(_) | Self::Ec(_) | Self::Ed25519, _) => false,
        }
    }

    /// The type of a public key. `None` if it is not supported.
    pub(crate) fn from_spki(spki: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let id = &spki.algorithm.algorithm;
        if oid_equals(id, RSA_KEY) {
            let (_, rsa_key) =
                x509_parser::public_key::RSAPublicKey::from_der(&spki.subject_public_key.data)
                    .ok()?;
            let modulus = rsa_key.modulus;
            let first_nonzero = modulus.iter().position(|byte| *byte != 0)?;
            let modulus = modulus.get(first_nonzero..)?;
            let bits = u32::try_from(modulus.len()).ok()?.checked_mul(8)?;
            return Some(Self::Rsa(bits - modulus.first()?.leading_zeros()));
        }
        if oid_equals(id, ED25519) {
            return Some(Self::Ed25519);
        }
        if let Some(parameters) = MlDsaParameters::from_spki(spki) {
            return Some(Self::MlDsa(parameters));
        }
        named_curve(&spki.algorithm).map(|curve| Self::Ec(curve.bits))
    }
}

/// Whether a parsed OID equals `expected`.
pub(crate) fn oid_equals(id: &x509_parser::der_parser::Oid<'_>, expected: StaticOid) -> bool {
    id.iter()
        .is_some_and(|arcs| arcs.eq(expected.iter().copied()))
}

fn named_curve(algorithm: &AlgorithmIdentifier<'_>) -> Option<&'static PkiCurve> {
    let id = algorithm.parameters.as_ref()?.as_oid().ok()?;
    CURVES.iter().find(|curve| oid_equals(&id, curve.oid))
}

fn crypto_failure<E>(_: E) -> Failure {
    Failure::Internal("a private key operation failed".to_owned())
}

enum PkiKeyPair {
    Rsa(rsa::KeyPair),
    /// The size in bits and the PKCS#8 encoding. Parsing validates the key, which is expensive, so
    /// it is deferred to the pool job that signs.
    UnparsedRsa(u32, PkiKeyBytes),
    Ec(&'static PkiCurve, EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    MlDsa(MlDsaKey),
    /// A key that stays in an HSM.
    Managed(ManagedKey),
}

/// A private key.
pub(crate) struct PkiPrivateKey(Arc<PkiKeyPair>);

/// A DER length that separates key types: every EC or Ed25519 key and ML-DSA seed is shorter, and
/// every supported RSA key and expanded ML-DSA key is at least as long.
const MIN_RSA_DER_LEN: usize = 600;

/// A signature algorithm, as a certificate, CSR or CRL names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PkiSignatureScheme {
    Rsa(PkiHash),
    Pss(PkiHash),
    Ecdsa(PkiHash),
    Ed25519,
    MlDsa(MlDsaParameters),
}

impl PkiSignatureScheme {
    /// Writes the scheme's `AlgorithmIdentifier`.
    pub(crate) fn write_algorithm_identifier(self, der: DERWriter<'_>) {
        der.write_sequence(|der| match self {
            Self::Rsa(hash) => {
                der.next().write_oid(&to_oid(hash.rsa_signature_oid()));
                der.next().write_null();
            }
            Self::Ecdsa(hash) => der.next().write_oid(&to_oid(hash.ecdsa_signature_oid())),
            Self::Ed25519 => der.next().write_oid(&to_oid(ED25519)),
            Self::MlDsa(parameters) => der.next().write_oid(&to_oid(parameters.oid)),
            Self::Pss(hash) => {
                let hash_identifier = sequence(|der| {
                    der.next().write_oid(&to_oid(hash.oid()));
                    der.next().write_null();
                });
                der.next().write_oid(&to_oid(RSA_PSS));
                der.next().write_sequence(|der| {
                    der.next()
                        .write_tagged(Tag::context(0), |der| der.write_der(&hash_identifier));
                    der.next().write_tagged(Tag::context(1), |der| {
                        der.write_sequence(|der| {
                            der.next().write_oid(&to_oid(MGF1));
                            der.next().write_der(&hash_identifier);
                        });
                    });
                    der.next()
                        .write_tagged(Tag::context(2), |der| der.write_u32(hash.bits() / 8));
                });
            }
        });
    }

    /// The scheme's name in Go, and therefore in Vault.
    pub(crate) fn name(self) -> String {
        match self {
            Self::Rsa(hash) => format!("SHA{}WithRSA", hash.bits()),
            Self::Pss(hash) => format!("SHA{}WithRSAPSS", hash.bits()),
            Self::Ecdsa(hash) => format!("ECDSAWithSHA{}", hash.bits()),
            Self::Ed25519 => "Ed25519".to_owned(),
            Self::MlDsa(parameters) => format!("MLDSA{}", parameters.bits),
        }
    }

    /// Finds a scheme by its name, ignoring case.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let schemes = PkiHash::ALL.into_iter();
        let mut schemes = schemes
            .flat_map(|hash| [Self::Rsa(hash), Self::Pss(hash), Self::Ecdsa(hash)])
            .chain([Self::Ed25519])
            .chain(MlDsaParameters::ALL.map(Self::MlDsa));
        schemes.find(|scheme| scheme.name().eq_ignore_ascii_case(name))
    }
}

fn parse_rsa_pkcs8(der: &[u8]) -> Result<PkiPrivateKey, Failure> {
    let pair = rsa::KeyPair::from_pkcs8(der).map_err(crypto_failure)?;
    Ok(PkiPrivateKey::new(PkiKeyPair::Rsa(pair)))
}

impl PkiPrivateKey {
    fn new(pair: PkiKeyPair) -> Self {
        Self(Arc::new(pair))
    }

    /// Generates a key.
    pub(crate) async fn generate(key_type: PkiKeyType) -> Result<Self, Failure> {
        let pair = match key_type {
            PkiKeyType::Rsa(bits) => {
                let size = match bits {
                    2048 => KeySize::Rsa2048,
                    3072 => KeySize::Rsa3072,
                    4096 => KeySize::Rsa4096,
                    _ => KeySize::Rsa8192,
                };
                // This takes from a fraction of a second to many seconds, depending on the size.
                let generated = run_long(move || rsa::KeyPair::generate(size)).await?;
                PkiKeyPair::Rsa(generated.map_err(crypto_failure)?)
            }
            PkiKeyType::Ec(bits) => {
                let curve = CURVES.iter().find(|curve| curve.bits == bits);
                let curve = curve.ok_or(()).map_err(crypto_failure)?;
                PkiKeyPair::Ec(
                    curve,
                    EcdsaKeyPair::generate(curve.signing).map_err(crypto_failure)?,
                )
            }
            PkiKeyType::Ed25519 => {
                PkiKeyPair::Ed25519(Ed25519KeyPair::generate().map_err(crypto_failure)?)
            }
            PkiKeyType::MlDsa(parameters) => {
                PkiKeyPair::MlDsa(MlDsaKey::generate(parameters).map_err(crypto_failure)?)
            }
        };
        Ok(Self::new(pair))
    }

    /// Like [`Self::from_managed_key`], for a request that adds the key. The key determines its own
    /// type, but a request for a post-quantum key must not silently get another.
    pub(crate) async fn from_requested_managed_key(
        cx: Cx<'_>,
        reference: ManagedKeyRef<'_>,
        requested_type: &str,
    ) -> Result<Self, Failure> {
        if requested_type == "mldsa" {
            return Err(Failure::bad_request(
                "a managed key cannot be an ML-DSA key; use the type internal, whose key is \
                 seal-wrapped",
            ));
        }
        Self::from_managed_key(cx, reference).await
    }

    /// Looks up a managed key, which stays in an HSM. Fails if the mount may not use it.
    pub(crate) async fn from_managed_key(
        cx: Cx<'_>,
        reference: ManagedKeyRef<'_>,
    ) -> Result<Self, Failure> {
        let key = cx.request.managed_keys.find(reference).await?;
        Ok(Self::new(PkiKeyPair::Managed(key)))
    }

    /// The ID of the managed key, if this is one.
    pub(crate) fn managed_id(&self) -> Option<&str> {
        match &*self.0 {
            PkiKeyPair::Managed(key) => Some(&key.id),
            PkiKeyPair::Rsa(_)
            | PkiKeyPair::UnparsedRsa(..)
            | PkiKeyPair::Ec(..)
            | PkiKeyPair::Ed25519(_)
            | PkiKeyPair::MlDsa(_) => None,
        }
    }

    /// Parses a key in PKCS#8, PKCS#1 or SEC 1. Returns `None` if it is malformed or unsupported.
    pub(crate) async fn parse_der(der: &[u8]) -> Result<Option<Self>, Failure> {
        let der = Zeroizing::new(der.to_vec());
        cpu_work::run_on_pool_if(der.len() >= MIN_RSA_DER_LEN, move || {
            Self::parse_der_blocking(&der)
        })
        .await
    }

    /// Like [`PkiPrivateKey::parse_der`], but fails with an error about `subject`.
    pub(crate) async fn parse_imported(der: &[u8], subject: &str) -> Result<Self, Failure> {
        Self::parse_der(der).await?.ok_or_else(|| {
            Failure::BadRequest(match MlDsaParameters::from_pkcs8(der) {
                Some(_) => format!(
                    "{subject} is a malformed ML-DSA key, or its parts do not belong to the same key"
                ),
                None => format!("{subject} is malformed or of an unsupported type"),
            })
        })
    }

    /// Like [`PkiPrivateKey::parse_der`], on the calling thread.
    pub(crate) fn parse_der_blocking(der: &[u8]) -> Option<Self> {
        if let Some(parameters) = MlDsaParameters::from_pkcs8(der) {
            let key = MlDsaKey::parse(parameters, der)?;
            return Some(Self::new(PkiKeyPair::MlDsa(key)));
        }
        for curve in &CURVES {
            let pair = EcdsaKeyPair::from_pkcs8(curve.signing, der)
                .or_else(|_| EcdsaKeyPair::from_private_key_der(curve.signing, der));
            if let Ok(pair) = pair {
                return Some(Self::new(PkiKeyPair::Ec(curve, pair)));
            }
        }
        if let Ok(pair) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der) {
            return Some(Self::new(PkiKeyPair::Ed25519(pair)));
        }
        let pair = rsa::KeyPair::from_pkcs8(der).or_else(|_| rsa::KeyPair::from_der(der));
        let pair = pair.ok().filter(|pair| pair.public_modulus_len() >= 256)?;
        Some(Self::new(PkiKeyPair::Rsa(pair)))
    }

    /// Restores a key of known type from the output of [`PkiPrivateKey::to_pkcs8`]. An RSA key is
    /// left unparsed.
    pub(crate) fn from_stored(key_type_name: &str, bits: u32, der: &[u8]) -> Result<Self, Failure> {
        let curve = CURVES
            .iter()
            .find(|curve| key_type_name == "ec" && curve.bits == bits);
        match curve {
            Some(curve) => EcdsaKeyPair::from_pkcs8(curve.signing, der)
                .map(|pair| Self::new(PkiKeyPair::Ec(curve, pair)))
                .map_err(crypto_failure),
            None if key_type_name == "rsa" => {
                let der = Zeroizing::new(der.to_vec());
                Ok(Self::new(PkiKeyPair::UnparsedRsa(bits, der)))
            }
            None => Self::parse_der_blocking(der)
                .ok_or(())
                .map_err(crypto_failure),
        }
    }

    /// Parses an unparsed RSA key in the CPU pool, for a caller that also needs the public key.
    pub(crate) async fn into_parsed(self) -> Result<Self, Failure> {
        let PkiKeyPair::UnparsedRsa(_, der) = &*self.0 else {
            return Ok(self);
        };
        let der = der.clone();
        run_on_cpu_pool(move || parse_rsa_pkcs8(&der)).await?
    }

    pub(crate) fn key_type(&self) -> PkiKeyType {
        match &*self.0 {
            PkiKeyPair::Rsa(pair) => {
                PkiKeyType::Rsa(u32::try_from(pair.public_modulus_len() * 8).unwrap_or_default())
            }
            PkiKeyPair::UnparsedRsa(bits, _) => PkiKeyType::Rsa(*bits),
            PkiKeyPair::Ec(curve, _) => PkiKeyType::Ec(curve.bits),
            PkiKeyPair::Ed25519(_) => PkiKeyType::Ed25519,
            PkiKeyPair::MlDsa(key) => PkiKeyType::MlDsa(key.parameters),
            PkiKeyPair::Managed(key) => match key.key_type {
                ManagedKeyType::Rsa(bits) => PkiKeyType::Rsa(bits),
                ManagedKeyType::Ec(bits) => PkiKeyType::Ec(bits),
            },
        }
    }

    /// Encodes the key as PKCS#8, which is its stored form. Fails for a managed key.
    pub(crate) fn to_pkcs8(&self) -> Result<PkiKeyBytes, Failure> {
        Ok(Zeroizing::new(match &*self.0 {
            PkiKeyPair::Rsa(pair) => {
                let der: Pkcs8V1Der<'_> = pair.as_der().map_err(crypto_failure)?;
                der.as_ref().to_vec()
            }
            PkiKeyPair::UnparsedRsa(_, der) => der.to_vec(),
            PkiKeyPair::MlDsa(key) => key.pkcs8.to_vec(),
            PkiKeyPair::Ec(_, pair) => pair.to_pkcs8v1().map_err(crypto_failure)?.as_ref().to_vec(),
            PkiKeyPair::Managed(_) => {
                return Err(Failure::bad_request(
                    "a managed key cannot be exported from the HSM",
                ));
            }
            PkiKeyPair::Ed25519(pair) => {
                pair.to_pkcs8v1().map_err(crypto_failure)?.as_ref().to_vec()
            }
        }))
    }

    /// Returns the PEM label and the key in its type's own format: PKCS#1 for RSA, SEC 1 for EC,
    /// and PKCS#8 for Ed25519 and ML-DSA.
    pub(crate) fn to_traditional_der(&self) -> Result<(&'static str, PkiKeyBytes), Failure> {
        match &*self.0 {
            PkiKeyPair::Rsa(_) | PkiKeyPair::UnparsedRsa(..) => {
                // The PKCS#1 key follows a PKCS#8 header of 26 bytes: for the supported key sizes,
                // each enclosing length takes three bytes.
                let der = self.to_pkcs8()?;
                let pkcs1_der = der.get(26..).ok_or(()).map_err(crypto_failure)?;
                Ok(("RSA PRIVATE KEY", Zeroizing::new(pkcs1_der.to_vec())))
            }
            PkiKeyPair::Ec(_, pair) => {
                let der: EcPrivateKeyRfc5915Der<'_> =
                    pair.private_key().as_der().map_err(crypto_failure)?;
                Ok(("EC PRIVATE KEY", Zeroizing::new(der.as_ref().to_vec())))
            }
            PkiKeyPair::Managed(_) | PkiKeyPair::Ed25519(_) | PkiKeyPair::MlDsa(_) => {
                Ok(("PRIVATE KEY", self.to_pkcs8()?))
            }
        }
    }

    /// The DER-encoded `SubjectPublicKeyInfo`.
    pub(crate) fn public_key_der(&self) -> Result<Vec<u8>, Failure> {
        let der: PublicKeyX509Der<'_> = match &*self.0 {
            PkiKeyPair::Rsa(pair) => pair.public_key().as_der(),
            PkiKeyPair::Ec(_, pair) => pair.public_key().as_der(),
            PkiKeyPair::Ed25519(pair) => pair.public_key().as_der(),
            PkiKeyPair::MlDsa(key) => key.pair.public_key().as_der(),
            PkiKeyPair::UnparsedRsa(_, der) => return parse_rsa_pkcs8(der)?.public_key_der(),
            PkiKeyPair::Managed(key) => return Ok(key.public.clone()),
        }
        .map_err(crypto_failure)?;
        Ok(der.as_ref().to_vec())
    }

    pub(crate) fn default_signature_scheme(&self) -> PkiSignatureScheme {
        let use_pss = false;
        self.signature_scheme(0, use_pss)
    }

    /// See [`PkiKeyType::signature_scheme`].
    pub(crate) fn signature_scheme(&self, bits: u32, use_pss: bool) -> PkiSignatureScheme {
        self.key_type().signature_scheme(bits, use_pss)
    }

    /// Whether this key can sign with `scheme`.
    pub(crate) fn supports(&self, scheme: PkiSignatureScheme) -> bool {
        self.key_type().supports(scheme)
    }

    /// Signs on the calling thread, with a key that is in memory.
    fn sign_blocking(
        &self,
        scheme: PkiSignatureScheme,
        message: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        match (&*self.0, scheme) {
            (PkiKeyPair::UnparsedRsa(_, der), _) => {
                parse_rsa_pkcs8(der)?.sign_blocking(scheme, message)
            }
            (
                PkiKeyPair::Rsa(pair),
                PkiSignatureScheme::Rsa(hash) | PkiSignatureScheme::Pss(hash),
            ) => {
                let encoding: &'static RsaSignatureEncoding =
                    match (hash, matches!(scheme, PkiSignatureScheme::Pss(_))) {
                        (PkiHash::Sha256, false) => &signature::RSA_PKCS1_SHA256,
                        (PkiHash::Sha384, false) => &signature::RSA_PKCS1_SHA384,
                        (PkiHash::Sha512, false) => &signature::RSA_PKCS1_SHA512,
                        (PkiHash::Sha256, true) => &signature::RSA_PSS_SHA256,
                        (PkiHash::Sha384, true) => &signature::RSA_PSS_SHA384,
                        (PkiHash::Sha512, true) => &signature::RSA_PSS_SHA512,
                    };
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(encoding, &SystemRandom::new(), message, &mut signature)
                    .map_err(crypto_failure)?;
                Ok(signature)
            }
            (PkiKeyPair::Ec(curve, pair), PkiSignatureScheme::Ecdsa(hash))
                if curve.hashes_in_fips_module(hash) =>
            {
                let result = pair.sign(&SystemRandom::new(), message);
                Ok(result.map_err(crypto_failure)?.as_ref().to_vec())
            }
            (PkiKeyPair::Ec(curve, pair), PkiSignatureScheme::Ecdsa(hash)) => {
                let result =
                    pair.sign_digest(&curve.digest_fitted_to_curve(hash.algorithm(), message)?);
                Ok(result.map_err(crypto_failure)?.as_ref().to_vec())
            }
            (PkiKeyPair::Ed25519(pair), PkiSignatureScheme::Ed25519) => {
                Ok(pair.sign(message).as_ref().to_vec())
            }
            (PkiKeyPair::MlDsa(key), _) if self.supports(scheme) => {
                key.sign(message).map_err(crypto_failure)
            }
            (
                PkiKeyPair::Rsa(_)
                | PkiKeyPair::Ec(..)
                | PkiKeyPair::Ed25519(_)
                | PkiKeyPair::MlDsa(_)
                | PkiKeyPair::Managed(_),
                _,
            ) => Err(crypto_failure(())),
        }
    }

    /// Signs `tbs`, the DER-encoded to-be-signed part of a certificate, CSR, CRL or OCSP response.
    /// Returns the `SEQUENCE` of `tbs`, the signature algorithm and the signature.
    pub(crate) async fn sign_tbs(
        &self,
        scheme: PkiSignatureScheme,
        tbs: Vec<u8>,
    ) -> Result<Vec<u8>, Failure> {
        self.sign_tbs_in_queue::<{ cpu_work::CERTIFICATE_QUEUE }>(scheme, tbs)
            .await
    }

    /// Like [`Self::sign_tbs`], in the given queue of the CPU pool. The pool has a queue for each
    /// closure type, and each value of `QUEUE` gives the signing closure a distinct type.
    pub(crate) async fn sign_tbs_in_queue<const QUEUE: u8>(
        &self,
        scheme: PkiSignatureScheme,
        tbs: Vec<u8>,
    ) -> Result<Vec<u8>, Failure> {
        let is_large = tbs.len() >= cpu_work::MIN_POOL_BYTES;
        if let (
            PkiKeyPair::Managed(key),
            PkiSignatureScheme::Rsa(hash)
            | PkiSignatureScheme::Pss(hash)
            | PkiSignatureScheme::Ecdsa(hash),
        ) = (&*self.0, scheme)
            && self.supports(scheme)
        {
            let hashing = move || (digest(hash.algorithm(), &tbs).as_ref().to_vec(), tbs);
            let (message_digest, tbs) = cpu_work::run_on_pool_if(is_large, hashing).await?;
            let signature = key
                .sign_asn1(
                    &message_digest,
                    matches!(scheme, PkiSignatureScheme::Pss(_)),
                )
                .await?;
            return cpu_work::run_on_pool_if(is_large, move || {
                encode_signed(&tbs, scheme, &signature)
            })
            .await;
        }

        let is_heavy =
            is_large || matches!(self.key_type(), PkiKeyType::Rsa(_) | PkiKeyType::MlDsa(_));
        let key = Self(Arc::clone(&self.0));
        let signing = move || {
            let signature = key.sign_blocking(scheme, &tbs);
            signature.map(|signature| encode_signed(&tbs, scheme, &signature))
        };
        cpu_work::run_on_pool_if(is_heavy, signing).await?
    }
}

/// The `SEQUENCE` of `tbs`, the signature algorithm and the signature.
pub(crate) fn encode_signed(tbs: &[u8], scheme: PkiSignatureScheme, signature: &[u8]) -> Vec<u8> {
    sequence(|der| {
        der.next().write_der(tbs);
        scheme.write_algorithm_identifier(der.next());
        der.next()
            .write_bitvec_bytes(signature, signature.len() * 8);
    })
}

/// The key identifier of a public key: the SHA-1 hash of its bits, which is the common method (RFC
/// 5280 §4.2.1.2).
pub(crate) fn key_identifier(spki: &SubjectPublicKeyInfo<'_>) -> Vec<u8> {
    let key_bytes = &spki.subject_public_key.data;
    digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, key_bytes)
        .as_ref()
        .to_vec()
}

/// Whether `signature` is a valid signature of `message` for the key `spki` and for `algorithm`.
/// Always `false` for SHA-1 and for RSA keys of fewer than 2048 bits.
pub(crate) fn verify_signature(
    spki: &SubjectPublicKeyInfo<'_>,
    algorithm: &AlgorithmIdentifier<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let id = &algorithm.algorithm;
    let key = &spki.subject_public_key.data;
    let verify_with = |verification: &'static dyn VerificationAlgorithm| {
        UnparsedPublicKey::new(verification, key)
            .verify(message, signature)
            .is_ok()
    };

    if let Some(parameters) = MlDsaParameters::from_spki(spki) {
        return parameters.verifies(key, algorithm, message, signature);
    }
    if oid_equals(id, ED25519) {
        return oid_equals(&spki.algorithm.algorithm, ED25519) && verify_with(&signature::ED25519);
    }

    if let Some(curve) = named_curve(&spki.algorithm) {
        let hash = PkiHash::ALL
            .into_iter()
            .find(|hash| oid_equals(id, hash.ecdsa_signature_oid()));
        return hash.is_some_and(|hash| verify_with(curve.verification(hash)));
    }

    if !oid_equals(&spki.algorithm.algorithm, RSA_KEY) {
        return false;
    }
    if oid_equals(id, RSA_PSS) {
        // The PSS parameters are not parsed: each supported hash is tried.
        return [
            &signature::RSA_PSS_2048_8192_SHA256 as &'static dyn VerificationAlgorithm,
            &signature::RSA_PSS_2048_8192_SHA384,
            &signature::RSA_PSS_2048_8192_SHA512,
        ]
        .into_iter()
        .any(verify_with);
    }
    match PkiHash::ALL
        .into_iter()
        .find(|hash| oid_equals(id, hash.rsa_signature_oid()))
    {
        Some(PkiHash::Sha256) => verify_with(&signature::RSA_PKCS1_2048_8192_SHA256),
        Some(PkiHash::Sha384) => verify_with(&signature::RSA_PKCS1_2048_8192_SHA384),
        Some(PkiHash::Sha512) => verify_with(&signature::RSA_PKCS1_2048_8192_SHA512),
        None => false,
    }
}

/// Like [`verify_signature`], for a CSR. Its signature only proves possession of the key, so SHA-1
/// is accepted too.
pub(crate) fn verify_csr_signature(
    spki: &SubjectPublicKeyInfo<'_>,
    algorithm: &AlgorithmIdentifier<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &spki.subject_public_key.data;
    let id = &algorithm.algorithm;
    if (oid_equals(id, SHA1_WITH_RSA) || oid_equals(id, OIW_SHA1_WITH_RSA))
        && oid_equals(&spki.algorithm.algorithm, RSA_KEY)
    {
        let key = UnparsedPublicKey::new(
            &signature::RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY,
            key,
        );
        return key.verify(message, signature).is_ok();
    }
    if oid_equals(id, SHA1_WITH_ECDSA)
        && let Some(curve) = named_curve(&spki.algorithm)
    {
        let key = UnparsedPublicKey::new(curve.verification(curve.hash), key);
        let message_digest =
            curve.digest_fitted_to_curve(&digest::SHA1_FOR_LEGACY_USE_ONLY, message);
        return message_digest
            .is_ok_and(|message_digest| key.verify_digest(&message_digest, signature).is_ok());
    }
    verify_signature(spki, algorithm, message, signature)
}

/// Like [`verify_csr_signature`], but an ECDSA signature must use SHA-2, and may use another hash of
/// that family than `algorithm` names.
pub(crate) fn verify_client_csr_signature(
    spki: &SubjectPublicKeyInfo<'_>,
    algorithm: &AlgorithmIdentifier<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Some(curve) = named_curve(&spki.algorithm) else {
        return verify_csr_signature(spki, algorithm, message, signature);
    };
    curve.verification.into_iter().any(|verification| {
        let key = UnparsedPublicKey::new(verification, &spki.subject_public_key.data);
        key.verify(message, signature).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [PkiKeyType; 8] = [
        PkiKeyType::Rsa(2048),
        PkiKeyType::Ec(256),
        PkiKeyType::Ec(384),
        PkiKeyType::Ec(521),
        PkiKeyType::Ed25519,
        PkiKeyType::MlDsa(MlDsaParameters::ALL[0]),
        PkiKeyType::MlDsa(MlDsaParameters::ALL[1]),
        PkiKeyType::MlDsa(MlDsaParameters::ALL[2]),
    ];

    #[tokio::test]
    async fn keys_round_trip_in_every_format_and_their_signatures_verify() {
        for kind in KINDS {
            let key = PkiPrivateKey::generate(kind).await.unwrap();
            assert_eq!(key.key_type(), kind);
            let spki = key.public_key_der().unwrap();
            let (_, parsed) = SubjectPublicKeyInfo::from_der(&spki).unwrap();
            assert_eq!(PkiKeyType::from_spki(&parsed), Some(kind));
            for der in [key.to_pkcs8().unwrap(), key.to_traditional_der().unwrap().1] {
                let again = PkiPrivateKey::parse_der_blocking(&der).unwrap();
                assert_eq!(
                    (again.key_type(), again.public_key_der().unwrap()),
                    (kind, spki.clone())
                );
            }
            for (bits, pss) in [(0, false), (384, false), (512, true)] {
                let scheme = key.signature_scheme(bits, pss);
                assert_eq!(PkiSignatureScheme::from_name(&scheme.name()), Some(scheme));
                let signature = key.sign_blocking(scheme, b"message").unwrap();
                let algorithm = yasna::construct_der(|der| scheme.write_algorithm_identifier(der));
                let (_, algorithm) = AlgorithmIdentifier::from_der(&algorithm).unwrap();
                assert!(
                    verify_signature(&parsed, &algorithm, b"message", &signature),
                    "{scheme:?}"
                );
                assert!(
                    !verify_signature(&parsed, &algorithm, b"Message", &signature),
                    "{scheme:?}"
                );
            }
        }
    }

    #[test]
    fn invalid_keys_are_rejected() {
        for der in [b"".as_slice(), b"\x30\x00", &[0x30; 100]] {
            assert!(PkiPrivateKey::parse_der_blocking(der).is_none());
        }
    }
}
