//! Operations on a managed key pair inside the module: lookup, generation and signing. Secret keys
//! are in `aes.rs`.
//!
//! Invariants
//! - Only private keys sign, and only digests: RSA never gets raw input.
//! - Nothing on a token is changed or removed, and no key is generated with a label or ID that an
//!   object already has.
//!
//! Source: PKCS#11 3.1 §6.1 and §6.3; RFC 8017 §9.2; RFC 5480.

use aws_lc_rs::{
    digest::{self, Digest},
    signature::{self as s, UnparsedPublicKey, VerificationAlgorithm},
};
use cryptoki::{
    mechanism::{
        Mechanism, MechanismType,
        rsa::{PkcsMgfType, PkcsPssParams},
    },
    object::{Attribute, AttributeType, ObjectClass, ObjectHandle},
    session::Session,
};
use yasna::models::ObjectIdentifier;

use super::key::{
    HsmKeyType, ManagedKeyLabel, ManagedPublicKey, await_new_key, find_objects, unusable_key,
};
use crate::{
    error::HsmFault,
    pkcs11::{
        busy,
        keys::{
            conn::{HsmConnection, SessionAccess},
            generate::{self, KeyPairKind, KeyPairUse},
        },
    },
};

const RSA_ENCRYPTION_OID: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC_PUBLIC_KEY_OID: &[u64] = &[1, 2, 840, 10045, 2, 1];
const SUPPORTED_RSA_BITS: [u32; 3] = [2048, 3072, 4096];

struct ManagedKeyHash {
    algorithm: &'static digest::Algorithm,
    /// The last arc of the hash's OID.
    oid_arc: u64,
    mechanism: MechanismType,
    mgf: PkcsMgfType,
    pkcs1: &'static s::RsaParameters,
    pss: &'static s::RsaParameters,
}

static HASHES: [ManagedKeyHash; 3] = [
    ManagedKeyHash {
        algorithm: &digest::SHA256,
        oid_arc: 1,
        mechanism: MechanismType::SHA256,
        mgf: PkcsMgfType::MGF1_SHA256,
        pkcs1: &s::RSA_PKCS1_2048_8192_SHA256,
        pss: &s::RSA_PSS_2048_8192_SHA256,
    },
    ManagedKeyHash {
        algorithm: &digest::SHA384,
        oid_arc: 2,
        mechanism: MechanismType::SHA384,
        mgf: PkcsMgfType::MGF1_SHA384,
        pkcs1: &s::RSA_PKCS1_2048_8192_SHA384,
        pss: &s::RSA_PSS_2048_8192_SHA384,
    },
    ManagedKeyHash {
        algorithm: &digest::SHA512,
        oid_arc: 3,
        mechanism: MechanismType::SHA512,
        mgf: PkcsMgfType::MGF1_SHA512,
        pkcs1: &s::RSA_PKCS1_2048_8192_SHA512,
        pss: &s::RSA_PSS_2048_8192_SHA512,
    },
];

impl ManagedKeyHash {
    fn digest_info(&self, digest: &[u8]) -> Vec<u8> {
        let id = der_oid(&[2, 16, 840, 1, 101, 3, 4, 2, self.oid_arc]);
        der_sequence(&[
            der_sequence(&[id, der_null()]),
            yasna::construct_der(|der| der.write_bytes(digest)),
        ])
    }
}

struct ManagedKeyCurve {
    bits: u32,
    oid: &'static [u64],
    /// Length of an uncompressed point, in bytes.
    point_len: usize,
    hash: &'static digest::Algorithm,
    verification: &'static s::EcdsaVerificationAlgorithm,
}

static CURVES: [ManagedKeyCurve; 3] = [
    ManagedKeyCurve {
        bits: 256,
        oid: &[1, 2, 840, 10045, 3, 1, 7],
        point_len: 65,
        hash: &digest::SHA256,
        verification: &s::ECDSA_P256_SHA256_FIXED,
    },
    ManagedKeyCurve {
        bits: 384,
        oid: &[1, 3, 132, 0, 34],
        point_len: 97,
        hash: &digest::SHA384,
        verification: &s::ECDSA_P384_SHA384_FIXED,
    },
    ManagedKeyCurve {
        bits: 521,
        oid: &[1, 3, 132, 0, 35],
        point_len: 133,
        hash: &digest::SHA512,
        verification: &s::ECDSA_P521_SHA512_FIXED,
    },
];

impl ManagedKeyCurve {
    fn from_bits(bits: u32) -> Result<&'static Self, HsmFault> {
        CURVES
            .iter()
            .find(|curve| curve.bits == bits)
            .ok_or_else(unsupported_key_type)
    }

    /// Truncates or left-pads `digest` to the length of the curve's own hash, which ECDSA treats as
    /// the same input.
    fn fit_digest(&self, digest: &[u8]) -> Vec<u8> {
        let len = self.hash.output_len();
        let used = digest.get(..len).unwrap_or(digest);
        [&vec![0; len - used.len()], used].concat()
    }
}

pub(super) fn find_or_generate_pair(
    conn: &HsmConnection,
    session: &Session,
    name: &ManagedKeyLabel,
    generate: Option<HsmKeyType>,
) -> Result<ManagedPublicKey, HsmFault> {
    let find = || {
        let private = name.find_one(session, ObjectClass::PRIVATE_KEY)?;
        let public = read_public_key(session, find_public_half(session, name, private)?)?;
        Ok((private, public))
    };
    let kind = match generate {
        Some(key_type) if name.find_all(session, ObjectClass::PRIVATE_KEY)?.is_empty() => {
            pair_kind(key_type)?
        }
        Some(_) | None => return find().map(|(_, public)| public),
    };
    let new_key = generate::key_pair(
        conn,
        &conn.open_session(SessionAccess::ReadWrite)?,
        kind,
        KeyPairUse::Sign,
        &name.unused_name_attributes(session)?,
        generate::TEMPLATE_WAIT,
    )?;
    name.warn_if_unrestricted(&new_key);

    // An RSA key may be limited to either padding.
    let signs = || {
        let (private, public) = find()?;
        let attempt = |pss| {
            let session = conn.open_session(SessionAccess::ReadOnly)?;
            sign(&session, private, &public, &[1; 32], pss)
        };
        attempt(false).or_else(|_| attempt(true)).map(|_| public)
    };
    await_new_key(conn, session, |_| false, signs)
}

/// Some tokens, such as a YubiKey, label the halves differently. They still share their ID.
fn find_public_half(
    session: &Session,
    name: &ManagedKeyLabel,
    private: ObjectHandle,
) -> Result<ObjectHandle, HsmFault> {
    if name.find_all(session, ObjectClass::PUBLIC_KEY)?.is_empty()
        && let Some(Attribute::Id(id)) =
            busy::attributes(session, private, &[AttributeType::Id])?.pop()
        && !id.is_empty()
    {
        let template = [Attribute::Class(ObjectClass::PUBLIC_KEY), Attribute::Id(id)];
        if let [public] = find_objects(session, &template)?.as_slice() {
            return Ok(*public);
        }
    }
    name.find_one(session, ObjectClass::PUBLIC_KEY)
}

fn pair_kind(key_type: HsmKeyType) -> Result<KeyPairKind, HsmFault> {
    match key_type {
        HsmKeyType::Rsa(bits) if SUPPORTED_RSA_BITS.contains(&bits) => Ok(KeyPairKind::Rsa(bits)),
        HsmKeyType::Rsa(_) | HsmKeyType::Aes => Err(unsupported_key_type()),
        HsmKeyType::Ec(bits) => Ok(KeyPairKind::Ec(der_oid(
            ManagedKeyCurve::from_bits(bits)?.oid,
        ))),
    }
}

fn read_public_key(session: &Session, handle: ObjectHandle) -> Result<ManagedPublicKey, HsmFault> {
    let is_rsa = busy::attributes(session, handle, &[AttributeType::KeyType])?
        == [Attribute::KeyType(cryptoki::object::KeyType::RSA)];
    let attribute_types = if is_rsa {
        [AttributeType::Modulus, AttributeType::PublicExponent]
    } else {
        [AttributeType::EcParams, AttributeType::EcPoint]
    };

    let (key_type, algorithm, key) =
        match busy::attributes(session, handle, &attribute_types)?.as_slice() {
            [Attribute::Modulus(n), Attribute::PublicExponent(e)] => {
                let bits = u32::try_from(n.iter().skip_while(|byte| **byte == 0).count() * 8).ok();
                let bits = bits
                    .filter(|bits| SUPPORTED_RSA_BITS.contains(bits))
                    .ok_or_else(unsupported_key_type)?;
                let numbers = [n, e]
                    .map(|number| yasna::construct_der(|der| der.write_bigint_bytes(number, true)));
                (
                    HsmKeyType::Rsa(bits),
                    [der_oid(RSA_ENCRYPTION_OID), der_null()],
                    der_sequence(&numbers),
                )
            }
            [Attribute::EcParams(id), Attribute::EcPoint(point)] => {
                let curve = CURVES
                    .iter()
                    .find(|curve| der_oid(curve.oid) == *id)
                    .ok_or_else(unsupported_key_type)?;
                // The standard wraps the point in an OCTET STRING, but some modules return it bare.
                let point = point
                    .rchunks_exact(curve.point_len)
                    .next()
                    .ok_or_else(unsupported_key_type)?;
                (
                    HsmKeyType::Ec(curve.bits),
                    [der_oid(EC_PUBLIC_KEY_OID), id.clone()],
                    point.to_vec(),
                )
            }
            _ => return Err(unsupported_key_type()),
        };

    let key = yasna::construct_der(|der| der.write_bitvec_bytes(&key, key.len() * 8));
    Ok(ManagedPublicKey {
        key_type,
        der: der_sequence(&[der_sequence(&algorithm), key]),
    })
}

pub(super) fn sign(
    session: &Session,
    key: ObjectHandle,
    public: &ManagedPublicKey,
    digest: &[u8],
    pss: bool,
) -> Result<Vec<u8>, HsmFault> {
    let hash = HASHES
        .iter()
        .find(|hash| hash.algorithm.output_len() == digest.len());
    let hash = hash
        .ok_or_else(|| unusable_key("only SHA-256, SHA-384 and SHA-512 digests can be signed"))?;

    match public.key_type {
        HsmKeyType::Aes => Err(unusable_key("an AES key cannot sign")),
        HsmKeyType::Rsa(_) if pss => {
            let parameters = PkcsPssParams {
                hash_alg: hash.mechanism,
                mgf: hash.mgf,
                s_len: digest.len().try_into()?,
            };
            let signature = busy::retry_in(session, |session| {
                session.sign(&Mechanism::RsaPkcsPss(parameters), key, digest)
            })?;
            verify_signature(signature, public, hash.pss, hash.algorithm, digest)
        }
        HsmKeyType::Rsa(_) => {
            let signature = busy::retry_in(session, |session| {
                session.sign(&Mechanism::RsaPkcs, key, &hash.digest_info(digest))
            })?;
            verify_signature(signature, public, hash.pkcs1, hash.algorithm, digest)
        }
        HsmKeyType::Ec(bits) => {
            let curve = ManagedKeyCurve::from_bits(bits)?;
            let digest = curve.fit_digest(digest);
            let signature = busy::retry_in(session, |session| {
                session.sign(&Mechanism::Ecdsa, key, &digest)
            })?;
            verify_signature(signature, public, curve.verification, curve.hash, &digest)
        }
    }
}

/// Returns `signature` only if the registered public key verifies it. A label does not prove which
/// key signed, and a faulty RSA signature leaks the key.
fn verify_signature(
    signature: Vec<u8>,
    public: &ManagedPublicKey,
    algorithm: &'static dyn VerificationAlgorithm,
    hash: &'static digest::Algorithm,
    digest: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    let public = UnparsedPublicKey::new(algorithm, &public.der);
    let digest = Digest::import_less_safe(digest, hash);
    if digest.is_ok_and(|digest| public.verify_digest(&digest, &signature).is_ok()) {
        return Ok(signature);
    }
    Err(unusable_key(
        "the signature does not verify: this node's HSM has another key with this label, not the \
         one that was registered",
    ))
}

fn der_oid(id: &[u64]) -> Vec<u8> {
    yasna::construct_der(|der| der.write_oid(&ObjectIdentifier::from_slice(id)))
}

fn der_null() -> Vec<u8> {
    yasna::construct_der(|der| der.write_null())
}

fn der_sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|der| {
        der.write_sequence(|der| parts.iter().for_each(|part| der.next().write_der(part)))
    })
}

fn unsupported_key_type() -> HsmFault {
    unusable_key(
        "a managed key pair must be RSA with 2048, 3072 or 4096 key_bits, or on the curve P256, \
         P384 or P521",
    )
}
