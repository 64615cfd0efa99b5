//! ML-DSA in X.509: its parameter sets, private keys and key usages.
//!
//! Invariant: nothing that holds an ML-DSA key or names the algorithm is created below
//! [`Feature::MlDsaCertificates`](strongroom_kit::Feature::MlDsaCertificates). The exception is an
//! imported CA certificate without its key, which every release accepts.
//!
//! Source: RFC 9881.

use aws_lc_rs::{
    constant_time::verify_slices_are_equal,
    encoding::{AsRawBytes as _, PqdsaPrivateKeyRaw},
    error::Unspecified,
    signature::{
        self, KeyPair as _, PqdsaKeyPair, PqdsaSigningAlgorithm, PqdsaVerificationAlgorithm,
        UnparsedPublicKey,
    },
};
use strongroom_kit::Failure;
use x509_parser::{
    asn1_rs::Any,
    extensions::KeyUsage,
    prelude::FromDer as _,
    x509::{AlgorithmIdentifier, SubjectPublicKeyInfo},
};
use zeroize::Zeroizing;

use crate::asn1::{self, DerExtension, StaticOid};

/// `digitalSignature`, `nonRepudiation`, `keyCertSign` and `cRLSign`, with bit 0 of RFC 5280 as the
/// most significant. RFC 9881 §5 forbids the other key usages.
const SIGNING_KEY_USAGES: u16 = 0xc600;

/// A parameter set of FIPS 204.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MlDsaParameters {
    /// The number in its name, which the API calls `key_bits`.
    pub(crate) bits: u32,
    /// Identifies both keys and signatures.
    pub(crate) oid: StaticOid,
    signing: &'static PqdsaSigningAlgorithm,
    verification: &'static PqdsaVerificationAlgorithm,
}

impl MlDsaParameters {
    pub(crate) const ALL: [Self; 3] = [
        Self {
            bits: 44,
            oid: &[2, 16, 840, 1, 101, 3, 4, 3, 17],
            signing: &signature::ML_DSA_44_SIGNING,
            verification: &signature::ML_DSA_44,
        },
        Self {
            bits: 65,
            oid: &[2, 16, 840, 1, 101, 3, 4, 3, 18],
            signing: &signature::ML_DSA_65_SIGNING,
            verification: &signature::ML_DSA_65,
        },
        Self {
            bits: 87,
            oid: &[2, 16, 840, 1, 101, 3, 4, 3, 19],
            signing: &signature::ML_DSA_87_SIGNING,
            verification: &signature::ML_DSA_87,
        },
    ];

    /// Parses `key_bits`. 0 selects ML-DSA-44.
    pub(crate) fn from_bits(bits: u32) -> Result<Self, Failure> {
        let found = Self::ALL
            .into_iter()
            .find(|set| bits == 0 || set.bits == bits);
        found.ok_or_else(|| {
            Failure::BadRequest(format!(
                "unsupported bit length for ML-DSA key: {bits}; key_bits must be 44, 65 or 87"
            ))
        })
    }

    /// `None` for another algorithm, and for an identifier with parameters, which must be absent.
    fn from_algorithm(algorithm: &AlgorithmIdentifier<'_>) -> Option<Self> {
        if algorithm.parameters.is_some() {
            return None;
        }
        let arcs: Vec<u64> = algorithm.algorithm.iter()?.collect();
        Self::ALL.into_iter().find(|set| set.oid == arcs)
    }

    /// `None` unless `spki` is a well-formed ML-DSA public key.
    pub(crate) fn from_spki(spki: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let key = &spki.subject_public_key;
        Self::from_algorithm(&spki.algorithm)
            .filter(|set| key.unused_bits == 0 && key.data.len() == set.signing.public_key_len())
    }

    /// Like [`Self::from_spki`], for the key's DER.
    pub(crate) fn from_spki_der(der: &[u8]) -> Option<Self> {
        Self::from_spki(&SubjectPublicKeyInfo::from_der(der).ok()?.1)
    }

    /// The parameter set that a private key in PKCS#8 names. The key itself is not examined.
    pub(crate) fn from_pkcs8(der: &[u8]) -> Option<Self> {
        let (_, key_info) = Any::from_der(der).ok()?;
        let (after_version, _) = Any::from_der(key_info.data).ok()?;
        Self::from_algorithm(&AlgorithmIdentifier::from_der(after_version).ok()?.1)
    }

    /// Whether `algorithm` names this parameter set, and `signature` is valid for the raw `key`.
    pub(crate) fn verifies(
        self,
        key: &[u8],
        algorithm: &AlgorithmIdentifier<'_>,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let key = UnparsedPublicKey::new(self.verification, key);
        Self::from_algorithm(algorithm) == Some(self) && key.verify(message, signature).is_ok()
    }
}

/// An ML-DSA private key.
pub(crate) struct MlDsaKey {
    pub(crate) parameters: MlDsaParameters,
    pub(crate) pair: PqdsaKeyPair,
    /// Holds only the seed, or the expanded key if it was imported without its seed.
    pub(crate) pkcs8: Zeroizing<Vec<u8>>,
}

impl MlDsaKey {
    pub(crate) fn generate(parameters: MlDsaParameters) -> Result<Self, Unspecified> {
        let pair = PqdsaKeyPair::generate(parameters.signing)?;
        Ok(Self {
            parameters,
            pkcs8: Zeroizing::new(pair.to_pkcs8v1()?.as_ref().to_vec()),
            pair,
        })
    }

    /// Parses PKCS#8 that holds the seed, the expanded key, or both (RFC 9881 §6). `None` if it is
    /// malformed, or if its parts do not belong to the same key (§8.2).
    pub(crate) fn parse(parameters: MlDsaParameters, der: &[u8]) -> Option<Self> {
        let pair = PqdsaKeyPair::from_pkcs8(parameters.signing, der).ok()?;
        // aws-lc encodes only the seed, and fails for a key that has none.
        let seed_der = pair.to_pkcs8v1().ok();
        let pkcs8 = seed_der.as_ref().map_or(der, |seed_der| seed_der.as_ref());
        let key = Self {
            parameters,
            pair,
            pkcs8: Zeroizing::new(pkcs8.to_vec()),
        };

        let is_consistent = match seed_der {
            Some(_) => key.pkcs8.len() == der.len() || key.matches_its_seed()?,
            None => key.verifies_its_signature()?,
        };
        is_consistent.then_some(key)
    }

    /// aws-lc itself compares only the public keys of the seed and the expanded key.
    fn matches_its_seed(&self) -> Option<bool> {
        let from_seed = PqdsaKeyPair::from_pkcs8(self.parameters.signing, &self.pkcs8).ok()?;
        let expected: PqdsaPrivateKeyRaw<'_> = from_seed.private_key().as_raw_bytes().ok()?;
        let actual: PqdsaPrivateKeyRaw<'_> = self.pair.private_key().as_raw_bytes().ok()?;
        Some(verify_slices_are_equal(expected.as_ref(), actual.as_ref()).is_ok())
    }

    /// aws-lc checks the parts of an expanded key against each other, but its FIPS module skips
    /// `t0`.
    fn verifies_its_signature(&self) -> Option<bool> {
        let key = self.pair.public_key().as_ref();
        let key = UnparsedPublicKey::new(self.parameters.verification, key);
        Some(key.verify(b"test", &self.sign(b"test").ok()?).is_ok())
    }

    /// Signs `message` itself, with an empty context.
    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let mut signature = vec![0; self.parameters.signing.signature_len()];
        self.pair.sign(message, &mut signature)?;
        Ok(signature)
    }
}

/// If `public_key_der` is an ML-DSA key, removes the key usages for encryption and key agreement
/// from `extensions`. Fails if none is left: without the extension, a key may be used for anything.
pub(crate) fn restrict_key_usage(
    public_key_der: &[u8],
    extensions: &mut [DerExtension],
) -> Result<(), Failure> {
    if MlDsaParameters::from_spki_der(public_key_der).is_none() {
        return Ok(());
    }
    for extension in extensions {
        if extension.oid != asn1::to_oid(asn1::KEY_USAGE) {
            continue;
        }
        let (_, requested) = KeyUsage::from_der(&extension.value)
            .map_err(|_| Failure::bad_request("the key usage extension is malformed"))?;
        let usage = requested.flags.reverse_bits() & SIGNING_KEY_USAGES;
        if usage == 0 {
            return Err(Failure::bad_request(
                "an ML-DSA key can only sign, so its key usage must include DigitalSignature, \
                 ContentCommitment, CertSign or CRLSign",
            ));
        }
        extension.value = asn1::key_usage(usage).value;
    }
    Ok(())
}
