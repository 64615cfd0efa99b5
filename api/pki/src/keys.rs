//! Private keys: making them, reading those of others, signing; and checking signatures.
//!
//! In: PKCS#8, PKCS#1 or SEC 1. Stored and held as PKCS#8. All of it is computed by aws-lc, but for the signatures of managed keys.
//!
//! Invariant: RSA keys are generated, parsed and used in the pool for CPU-heavy work. No call to an HSM waits there.

use std::sync::Arc;

use aws_lc_rs::{
    digest::{self, Digest, digest},
    encoding::{AsDer as _, EcPrivateKeyRfc5915Der, Pkcs8V1Der, PublicKeyX509Der},
    rand::SystemRandom,
    rsa::{self, KeySize},
    signature::{
        self as s, EcdsaKeyPair, EcdsaSigningAlgorithm, EcdsaVerificationAlgorithm, Ed25519KeyPair,
        KeyPair as _, RsaSignatureEncoding, UnparsedPublicKey, VerificationAlgorithm,
    },
};
use strongroom_kit::{
    Cx, Failure,
    aside::{aside, long},
    fips,
    managed::{KeyType, ManagedKey, Reference},
};
use x509_parser::{
    prelude::FromDer as _,
    x509::{AlgorithmIdentifier, SubjectPublicKeyInfo},
};
use yasna::{DERWriter, Tag};
use zeroize::Zeroizing;

use crate::{
    asn1::{Known, known, sequence},
    heavy,
};

/// Bytes that are wiped.
pub(crate) type Bytes = Zeroizing<Vec<u8>>;

const RSA_KEY: Known = &[1, 2, 840, 113_549, 1, 1, 1];
const RSA_PSS: Known = &[1, 2, 840, 113_549, 1, 1, 10];
const MGF1: Known = &[1, 2, 840, 113_549, 1, 1, 8];
const SHA1_WITH_RSA: Known = &[1, 2, 840, 113_549, 1, 1, 5];
const SHA1_WITH_ECDSA: Known = &[1, 2, 840, 10045, 4, 1];
const ED25519: Known = &[1, 3, 101, 112];

/// A hash, with the identifiers of what signs by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    const ALL: [Self; 3] = [Self::Sha256, Self::Sha384, Self::Sha512];

    fn bits(self) -> u32 {
        match self {
            Self::Sha256 => 256,
            Self::Sha384 => 384,
            Self::Sha512 => 512,
        }
    }

    pub(crate) fn of_bits(bits: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|hash| hash.bits() == bits)
    }

    fn id(self) -> Known {
        match self {
            Self::Sha256 => &[2, 16, 840, 1, 101, 3, 4, 2, 1],
            Self::Sha384 => &[2, 16, 840, 1, 101, 3, 4, 2, 2],
            Self::Sha512 => &[2, 16, 840, 1, 101, 3, 4, 2, 3],
        }
    }

    fn with_rsa(self) -> Known {
        match self {
            Self::Sha256 => &[1, 2, 840, 113_549, 1, 1, 11],
            Self::Sha384 => &[1, 2, 840, 113_549, 1, 1, 12],
            Self::Sha512 => &[1, 2, 840, 113_549, 1, 1, 13],
        }
    }

    fn with_ecdsa(self) -> Known {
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

/// A curve, with the hash of its size.
#[derive(Debug)]
pub(crate) struct Curve {
    pub(crate) bits: u32,
    hash: Hash,
    id: Known,
    signs: &'static EcdsaSigningAlgorithm,
    verifies: &'static EcdsaVerificationAlgorithm,
}

static CURVES: [Curve; 3] = [
    Curve {
        bits: 256,
        hash: Hash::Sha256,
        id: &[1, 2, 840, 10045, 3, 1, 7],
        signs: &s::ECDSA_P256_SHA256_ASN1_SIGNING,
        verifies: &s::ECDSA_P256_SHA256_ASN1,
    },
    Curve {
        bits: 384,
        hash: Hash::Sha384,
        id: &[1, 3, 132, 0, 34],
        signs: &s::ECDSA_P384_SHA384_ASN1_SIGNING,
        verifies: &s::ECDSA_P384_SHA384_ASN1,
    },
    Curve {
        bits: 521,
        hash: Hash::Sha512,
        id: &[1, 3, 132, 0, 35],
        signs: &s::ECDSA_P521_SHA512_ASN1_SIGNING,
        verifies: &s::ECDSA_P521_SHA512_ASN1,
    },
];

impl Curve {
    /// Whether the FIPS module does the hashing too: only then is ECDSA an approved service.
    fn hashes_in_module(&self, hash: Hash) -> bool {
        fips::ENABLED && hash == self.hash
    }

    /// ECDSA takes the first bits of a hash, as many as the curve has: so any hash can stand in the place of the curve's own.
    fn fitted(&self, hash: &'static digest::Algorithm, message: &[u8]) -> Result<Digest, Failure> {
        let hash = digest(hash, message);
        let len = self.hash.algorithm().output_len();
        let used = hash.as_ref().get(..len).unwrap_or(hash.as_ref());
        let mut whole = vec![0; len - used.len()];
        whole.extend_from_slice(used);
        Digest::import_less_safe(&whole, self.hash.algorithm()).map_err(failed)
    }
}

/// Type and size of a key, under Vault's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Bits.
    Rsa(u32),
    /// Bits.
    Ec(u32),
    Ed25519,
}

impl Kind {
    /// Bits of 0 mean the usual. The error is Vault's.
    pub(crate) fn of(name: &str, bits: u32) -> Result<Self, Failure> {
        match (name, bits) {
            ("" | "rsa", 0) => Ok(Self::Rsa(2048)),
            ("" | "rsa", 2048 | 3072 | 4096 | 8192) => Ok(Self::Rsa(bits)),
            ("ec", 0) => Ok(Self::Ec(256)),
            ("ec", 256 | 384 | 521) => Ok(Self::Ec(bits)),
            ("ed25519", _) => Ok(Self::Ed25519),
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
        }
    }

    pub(crate) fn bits(self) -> u32 {
        match self {
            Self::Rsa(bits) | Self::Ec(bits) => bits,
            Self::Ed25519 => 0,
        }
    }

    /// Whether a key of this type can sign with `scheme`.
    pub(crate) fn can(self, scheme: Scheme) -> bool {
        match (self, scheme) {
            (Self::Rsa(_), Scheme::Rsa(_) | Scheme::Pss(_))
            | (Self::Ec(_), Scheme::Ecdsa(_))
            | (Self::Ed25519, Scheme::Ed25519) => true,
            (Self::Rsa(_) | Self::Ec(_) | Self::Ed25519, _) => false,
        }
    }

    /// Of a public key; `None`: of a type that is not supported here.
    pub(crate) fn of_public(key: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let id = &key.algorithm.algorithm;
        if is(id, RSA_KEY) {
            let (_, numbers) =
                x509_parser::public_key::RSAPublicKey::from_der(&key.subject_public_key.data)
                    .ok()?;
            let modulus = numbers.modulus;
            let first = modulus.iter().position(|byte| *byte != 0)?;
            let modulus = modulus.get(first..)?;
            let bits = u32::try_from(modulus.len()).ok()?.checked_mul(8)?;
            return Some(Self::Rsa(bits - modulus.first()?.leading_zeros()));
        }
        if is(id, ED25519) {
            return Some(Self::Ed25519);
        }
        curve_of(&key.algorithm).map(|curve| Self::Ec(curve.bits))
    }
}

/// Whether both are the same identifier.
pub(crate) fn is(id: &x509_parser::der_parser::Oid<'_>, known: Known) -> bool {
    id.iter()
        .is_some_and(|parts| parts.eq(known.iter().copied()))
}

fn curve_of(algorithm: &AlgorithmIdentifier<'_>) -> Option<&'static Curve> {
    let id = algorithm.parameters.as_ref()?.as_oid().ok()?;
    CURVES.iter().find(|curve| is(&id, curve.id))
}

fn failed<E>(_: E) -> Failure {
    Failure::Internal("a private key operation failed".to_owned())
}

enum Pair {
    Rsa(rsa::KeyPair),
    /// Bits and PKCS#8. Parsing checks the key, which is heavy, so it is part of the job that signs.
    StoredRsa(u32, Bytes),
    Ec(&'static Curve, EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    Managed(ManagedKey),
}

/// A private key.
pub(crate) struct PrivateKey(Arc<Pair>);

/// Bytes of DER that no EC or Ed25519 key reaches, and every RSA key of a supported size.
const MIN_RSA_DER: usize = 600;

/// How a signature is made, as the signed thing names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    Rsa(Hash),
    Pss(Hash),
    Ecdsa(Hash),
    Ed25519,
}

impl Scheme {
    /// Its `AlgorithmIdentifier`.
    pub(crate) fn write(self, der: DERWriter<'_>) {
        der.write_sequence(|der| match self {
            Self::Rsa(hash) => {
                der.next().write_oid(&known(hash.with_rsa()));
                der.next().write_null();
            }
            Self::Ecdsa(hash) => der.next().write_oid(&known(hash.with_ecdsa())),
            Self::Ed25519 => der.next().write_oid(&known(ED25519)),
            Self::Pss(hash) => {
                let by = sequence(|der| {
                    der.next().write_oid(&known(hash.id()));
                    der.next().write_null();
                });
                der.next().write_oid(&known(RSA_PSS));
                der.next().write_sequence(|der| {
                    der.next()
                        .write_tagged(Tag::context(0), |der| der.write_der(&by));
                    der.next().write_tagged(Tag::context(1), |der| {
                        der.write_sequence(|der| {
                            der.next().write_oid(&known(MGF1));
                            der.next().write_der(&by);
                        });
                    });
                    der.next()
                        .write_tagged(Tag::context(2), |der| der.write_u32(hash.bits() / 8));
                });
            }
        });
    }

    /// Names that Go has for them, and Vault with it.
    pub(crate) fn name(self) -> String {
        match self {
            Self::Rsa(hash) => format!("SHA{}WithRSA", hash.bits()),
            Self::Pss(hash) => format!("SHA{}WithRSAPSS", hash.bits()),
            Self::Ecdsa(hash) => format!("ECDSAWithSHA{}", hash.bits()),
            Self::Ed25519 => "Ed25519".to_owned(),
        }
    }

    /// The scheme of this name, in whatever case.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let all = Hash::ALL.into_iter();
        let mut all = all
            .flat_map(|hash| [Self::Rsa(hash), Self::Pss(hash), Self::Ecdsa(hash)])
            .chain([Self::Ed25519]);
        all.find(|scheme| scheme.name().eq_ignore_ascii_case(name))
    }
}

fn stored_rsa(der: &[u8]) -> Result<PrivateKey, Failure> {
    let pair = rsa::KeyPair::from_pkcs8(der).map_err(failed)?;
    Ok(PrivateKey::new(Pair::Rsa(pair)))
}

impl PrivateKey {
    fn new(pair: Pair) -> Self {
        Self(Arc::new(pair))
    }

    /// A new one.
    pub(crate) async fn make(kind: Kind) -> Result<Self, Failure> {
        let pair = match kind {
            Kind::Rsa(bits) => {
                let size = match bits {
                    2048 => KeySize::Rsa2048,
                    3072 => KeySize::Rsa3072,
                    4096 => KeySize::Rsa4096,
                    _ => KeySize::Rsa8192,
                };
                // Some tenths of a second, or many seconds.
                let made = long(move || rsa::KeyPair::generate(size)).await?;
                Pair::Rsa(made.map_err(failed)?)
            }
            Kind::Ec(bits) => {
                let curve = CURVES.iter().find(|curve| curve.bits == bits);
                let curve = curve.ok_or(()).map_err(failed)?;
                Pair::Ec(curve, EcdsaKeyPair::generate(curve.signs).map_err(failed)?)
            }
            Kind::Ed25519 => Pair::Ed25519(Ed25519KeyPair::generate().map_err(failed)?),
        };
        Ok(Self::new(pair))
    }

    /// One that stays in an HSM, if the mount may use it.
    pub(crate) async fn managed(cx: Cx<'_>, reference: Reference<'_>) -> Result<Self, Failure> {
        let key = cx.request.managed_keys.find(reference).await?;
        Ok(Self::new(Pair::Managed(key)))
    }

    /// Its id, if it is a managed key.
    pub(crate) fn managed_id(&self) -> Option<&str> {
        match &*self.0 {
            Pair::Managed(key) => Some(&key.id),
            Pair::Rsa(_) | Pair::StoredRsa(..) | Pair::Ec(..) | Pair::Ed25519(_) => None,
        }
    }

    /// From DER of any of the usual forms; `None`: it is no key that can be used.
    pub(crate) async fn import(der: &[u8]) -> Result<Option<Self>, Failure> {
        let der = Zeroizing::new(der.to_vec());
        heavy::run_if(der.len() >= MIN_RSA_DER, move || Self::read(&der)).await
    }

    /// As [`PrivateKey::import`], on the calling thread.
    pub(crate) fn read(der: &[u8]) -> Option<Self> {
        for curve in &CURVES {
            let pair = EcdsaKeyPair::from_pkcs8(curve.signs, der)
                .or_else(|_| EcdsaKeyPair::from_private_key_der(curve.signs, der));
            if let Ok(pair) = pair {
                return Some(Self::new(Pair::Ec(curve, pair)));
            }
        }
        if let Ok(pair) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der) {
            return Some(Self::new(Pair::Ed25519(pair)));
        }
        let pair = rsa::KeyPair::from_pkcs8(der).or_else(|_| rsa::KeyPair::from_der(der));
        let pair = pair.ok().filter(|pair| pair.public_modulus_len() >= 256)?;
        Some(Self::new(Pair::Rsa(pair)))
    }

    /// What [`PrivateKey::pkcs8`] gave, when its type is known.
    pub(crate) fn stored(kind: &str, bits: u32, der: &[u8]) -> Result<Self, Failure> {
        let curve = CURVES
            .iter()
            .find(|curve| kind == "ec" && curve.bits == bits);
        match curve {
            Some(curve) => EcdsaKeyPair::from_pkcs8(curve.signs, der)
                .map(|pair| Self::new(Pair::Ec(curve, pair)))
                .map_err(failed),
            None if kind == "rsa" => {
                let der = Zeroizing::new(der.to_vec());
                Ok(Self::new(Pair::StoredRsa(bits, der)))
            }
            None => Self::read(der).ok_or(()).map_err(failed),
        }
    }

    /// The same key, for a caller that needs its public key too.
    pub(crate) async fn parsed(self) -> Result<Self, Failure> {
        let Pair::StoredRsa(_, der) = &*self.0 else {
            return Ok(self);
        };
        let der = der.clone();
        aside(move || stored_rsa(&der)).await?
    }

    pub(crate) fn kind(&self) -> Kind {
        match &*self.0 {
            Pair::Rsa(pair) => {
                Kind::Rsa(u32::try_from(pair.public_modulus_len() * 8).unwrap_or_default())
            }
            Pair::StoredRsa(bits, _) => Kind::Rsa(*bits),
            Pair::Ec(curve, _) => Kind::Ec(curve.bits),
            Pair::Ed25519(_) => Kind::Ed25519,
            Pair::Managed(key) => match key.key_type {
                KeyType::Rsa(bits) => Kind::Rsa(bits),
                KeyType::Ec(bits) => Kind::Ec(bits),
            },
        }
    }

    /// How it is stored.
    pub(crate) fn pkcs8(&self) -> Result<Bytes, Failure> {
        Ok(Zeroizing::new(match &*self.0 {
            Pair::Rsa(pair) => {
                let der: Pkcs8V1Der<'_> = pair.as_der().map_err(failed)?;
                der.as_ref().to_vec()
            }
            Pair::StoredRsa(_, der) => der.to_vec(),
            Pair::Ec(_, pair) => pair.to_pkcs8v1().map_err(failed)?.as_ref().to_vec(),
            Pair::Managed(_) => {
                return Err(Failure::bad(
                    "a managed key cannot be exported from the HSM",
                ));
            }
            Pair::Ed25519(pair) => pair.to_pkcs8v1().map_err(failed)?.as_ref().to_vec(),
        }))
    }

    /// The form of its own type, and what PEM calls that.
    pub(crate) fn own_form(&self) -> Result<(&'static str, Bytes), Failure> {
        match &*self.0 {
            Pair::Rsa(_) | Pair::StoredRsa(..) => {
                // PKCS#8 has PKCS#1 inside, behind 26 bytes: for keys of this size all lengths take three.
                let der = self.pkcs8()?;
                let inside = der.get(26..).ok_or(()).map_err(failed)?;
                Ok(("RSA PRIVATE KEY", Zeroizing::new(inside.to_vec())))
            }
            Pair::Ec(_, pair) => {
                let der: EcPrivateKeyRfc5915Der<'_> =
                    pair.private_key().as_der().map_err(failed)?;
                Ok(("EC PRIVATE KEY", Zeroizing::new(der.as_ref().to_vec())))
            }
            Pair::Managed(_) | Pair::Ed25519(_) => Ok(("PRIVATE KEY", self.pkcs8()?)),
        }
    }

    /// Its `SubjectPublicKeyInfo`.
    pub(crate) fn public(&self) -> Result<Vec<u8>, Failure> {
        let der: PublicKeyX509Der<'_> = match &*self.0 {
            Pair::Rsa(pair) => pair.public_key().as_der(),
            Pair::Ec(_, pair) => pair.public_key().as_der(),
            Pair::Ed25519(pair) => pair.public_key().as_der(),
            Pair::StoredRsa(_, der) => return stored_rsa(der)?.public(),
            Pair::Managed(key) => return Ok(key.public.clone()),
        }
        .map_err(failed)?;
        Ok(der.as_ref().to_vec())
    }

    /// How it signs, if so many bits of hash are wanted; 0: as is usual for it.
    pub(crate) fn scheme(&self, bits: u32, pss: bool) -> Scheme {
        match self.kind() {
            Kind::Rsa(_) => {
                let hash = Hash::of_bits(bits).unwrap_or(Hash::Sha256);
                if pss {
                    Scheme::Pss(hash)
                } else {
                    Scheme::Rsa(hash)
                }
            }
            // The curve decides, as in Vault.
            Kind::Ec(bits) => Scheme::Ecdsa(Hash::of_bits(bits).unwrap_or(Hash::Sha512)),
            Kind::Ed25519 => Scheme::Ed25519,
        }
    }

    /// Whether it can sign so.
    pub(crate) fn can(&self, scheme: Scheme) -> bool {
        self.kind().can(scheme)
    }

    /// Signs on the calling thread, with a key that is in memory.
    fn sign(&self, scheme: Scheme, message: &[u8]) -> Result<Vec<u8>, Failure> {
        match (&*self.0, scheme) {
            (Pair::StoredRsa(_, der), _) => stored_rsa(der)?.sign(scheme, message),
            (Pair::Rsa(pair), Scheme::Rsa(hash) | Scheme::Pss(hash)) => {
                let encoding: &'static RsaSignatureEncoding =
                    match (hash, matches!(scheme, Scheme::Pss(_))) {
                        (Hash::Sha256, false) => &s::RSA_PKCS1_SHA256,
                        (Hash::Sha384, false) => &s::RSA_PKCS1_SHA384,
                        (Hash::Sha512, false) => &s::RSA_PKCS1_SHA512,
                        (Hash::Sha256, true) => &s::RSA_PSS_SHA256,
                        (Hash::Sha384, true) => &s::RSA_PSS_SHA384,
                        (Hash::Sha512, true) => &s::RSA_PSS_SHA512,
                    };
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(encoding, &SystemRandom::new(), message, &mut signature)
                    .map_err(failed)?;
                Ok(signature)
            }
            (Pair::Ec(curve, pair), Scheme::Ecdsa(hash)) if curve.hashes_in_module(hash) => {
                let signed = pair.sign(&SystemRandom::new(), message);
                Ok(signed.map_err(failed)?.as_ref().to_vec())
            }
            (Pair::Ec(curve, pair), Scheme::Ecdsa(hash)) => {
                let signed = pair.sign_digest(&curve.fitted(hash.algorithm(), message)?);
                Ok(signed.map_err(failed)?.as_ref().to_vec())
            }
            (Pair::Ed25519(pair), Scheme::Ed25519) => Ok(pair.sign(message).as_ref().to_vec()),
            (Pair::Rsa(_) | Pair::Ec(..) | Pair::Ed25519(_) | Pair::Managed(_), _) => {
                Err(failed(()))
            }
        }
    }

    /// What it has signed, as a whole: the thing, how it was signed, the signature.
    pub(crate) async fn signed(&self, scheme: Scheme, thing: Vec<u8>) -> Result<Vec<u8>, Failure> {
        self.signed_in::<{ heavy::CERTIFICATE_QUEUE }>(scheme, thing)
            .await
    }

    /// As [`Self::signed`]. The pool has a queue for each closure type, and so for each `QUEUE`.
    pub(crate) async fn signed_in<const QUEUE: u8>(
        &self,
        scheme: Scheme,
        thing: Vec<u8>,
    ) -> Result<Vec<u8>, Failure> {
        let is_large = thing.len() >= heavy::LARGE_BYTES;
        if let (Pair::Managed(key), Scheme::Rsa(hash) | Scheme::Pss(hash) | Scheme::Ecdsa(hash)) =
            (&*self.0, scheme)
            && self.can(scheme)
        {
            let hashing = move || (digest(hash.algorithm(), &thing).as_ref().to_vec(), thing);
            let (hashed, thing) = heavy::run_if(is_large, hashing).await?;
            let signature = key
                .sign_asn1(&hashed, matches!(scheme, Scheme::Pss(_)))
                .await?;
            return heavy::run_if(is_large, move || with_signature(&thing, scheme, &signature))
                .await;
        }
        let is_heavy = is_large || matches!(self.kind(), Kind::Rsa(_));
        let key = Self(Arc::clone(&self.0));
        let signing = move || {
            let signature = key.sign(scheme, &thing);
            signature.map(|signature| with_signature(&thing, scheme, &signature))
        };
        heavy::run_if(is_heavy, signing).await?
    }
}

fn with_signature(thing: &[u8], scheme: Scheme, signature: &[u8]) -> Vec<u8> {
    sequence(|der| {
        der.next().write_der(thing);
        scheme.write(der.next());
        der.next()
            .write_bitvec_bytes(signature, signature.len() * 8);
    })
}

/// Names a public key: SHA-1 of its bits, as nearly everybody does (RFC 5280 §4.2.1.2).
pub(crate) fn key_id(public: &SubjectPublicKeyInfo<'_>) -> Vec<u8> {
    let bits = &public.subject_public_key.data;
    digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, bits)
        .as_ref()
        .to_vec()
}

/// Whether `signature` of `message` was made by the owner of `public`, in the way that `algorithm` says.
pub(crate) fn verifies(
    public: &SubjectPublicKeyInfo<'_>,
    algorithm: &AlgorithmIdentifier<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let id = &algorithm.algorithm;
    let key = &public.subject_public_key.data;
    let check = |by: &'static dyn VerificationAlgorithm| {
        UnparsedPublicKey::new(by, key)
            .verify(message, signature)
            .is_ok()
    };
    if is(id, ED25519) {
        return is(&public.algorithm.algorithm, ED25519) && check(&s::ED25519);
    }
    if let Some(curve) = curve_of(&public.algorithm) {
        let hash = Hash::ALL.into_iter().find(|hash| is(id, hash.with_ecdsa()));
        if hash.is_some_and(|hash| curve.hashes_in_module(hash)) {
            return check(curve.verifies);
        }
        let hashed = hash.and_then(|hash| curve.fitted(hash.algorithm(), message).ok());
        return hashed.is_some_and(|hashed| {
            UnparsedPublicKey::new(curve.verifies, key)
                .verify_digest(&hashed, signature)
                .is_ok()
        });
    }
    if !is(&public.algorithm.algorithm, RSA_KEY) {
        return false;
    }
    if is(id, RSA_PSS) {
        // The salt's length is taken as it comes, and the hash is what fits.
        return [
            &s::RSA_PSS_2048_8192_SHA256 as &'static dyn VerificationAlgorithm,
            &s::RSA_PSS_2048_8192_SHA384,
            &s::RSA_PSS_2048_8192_SHA512,
        ]
        .into_iter()
        .any(check);
    }
    match Hash::ALL.into_iter().find(|hash| is(id, hash.with_rsa())) {
        Some(Hash::Sha256) => check(&s::RSA_PKCS1_2048_8192_SHA256),
        Some(Hash::Sha384) => check(&s::RSA_PKCS1_2048_8192_SHA384),
        Some(Hash::Sha512) => check(&s::RSA_PKCS1_2048_8192_SHA512),
        None => false,
    }
}

/// As [`verifies`], for the signature of a CSR. That only proves possession of the key, so SHA-1 is accepted too.
pub(crate) fn proves_possession(
    public: &SubjectPublicKeyInfo<'_>,
    algorithm: &AlgorithmIdentifier<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &public.subject_public_key.data;
    if is(&algorithm.algorithm, SHA1_WITH_RSA) && is(&public.algorithm.algorithm, RSA_KEY) {
        let key = UnparsedPublicKey::new(&s::RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, key);
        return key.verify(message, signature).is_ok();
    }
    if is(&algorithm.algorithm, SHA1_WITH_ECDSA)
        && let Some(curve) = curve_of(&public.algorithm)
    {
        let key = UnparsedPublicKey::new(curve.verifies, key);
        let hashed = curve.fitted(&digest::SHA1_FOR_LEGACY_USE_ONLY, message);
        return hashed.is_ok_and(|hashed| key.verify_digest(&hashed, signature).is_ok());
    }
    verifies(public, algorithm, message, signature)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [Kind; 5] = [
        Kind::Rsa(2048),
        Kind::Ec(256),
        Kind::Ec(384),
        Kind::Ec(521),
        Kind::Ed25519,
    ];

    #[tokio::test]
    async fn keys_come_back_in_every_form_and_sign_what_others_can_check() {
        for kind in KINDS {
            let key = PrivateKey::make(kind).await.unwrap();
            assert_eq!(key.kind(), kind);
            let public = key.public().unwrap();
            let (_, parsed) = SubjectPublicKeyInfo::from_der(&public).unwrap();
            assert_eq!(Kind::of_public(&parsed), Some(kind));
            for der in [key.pkcs8().unwrap(), key.own_form().unwrap().1] {
                let again = PrivateKey::read(&der).unwrap();
                assert_eq!(
                    (again.kind(), again.public().unwrap()),
                    (kind, public.clone())
                );
            }
            for (bits, pss) in [(0, false), (384, false), (512, true)] {
                let scheme = key.scheme(bits, pss);
                assert_eq!(Scheme::named(&scheme.name()), Some(scheme));
                let signature = key.sign(scheme, b"message").unwrap();
                let algorithm = yasna::construct_der(|der| scheme.write(der));
                let (_, algorithm) = AlgorithmIdentifier::from_der(&algorithm).unwrap();
                assert!(
                    verifies(&parsed, &algorithm, b"message", &signature),
                    "{scheme:?}"
                );
                assert!(
                    !verifies(&parsed, &algorithm, b"Message", &signature),
                    "{scheme:?}"
                );
            }
        }
    }

    #[test]
    fn what_is_no_key_is_none() {
        for der in [b"".as_slice(), b"\x30\x00", &[0x30; 100]] {
            assert!(PrivateKey::read(der).is_none());
        }
    }
}
