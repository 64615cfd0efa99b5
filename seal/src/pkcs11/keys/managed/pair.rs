//! What is done with a managed key inside the module: finding it, making it, signing. Secret keys are in `aes.rs`.
//!
//! Invariants
//! - Only private keys sign, and only digests: RSA never gets raw input.
//! - Nothing on a token is changed or removed, and no key is made under a label or id that any object has.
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

use super::key::{KeyName, KeyType, PublicKey, unfit};
use crate::{error::Fault, pkcs11::keys::conn::Conn};

const RSA_KEY: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC_KEY: &[u64] = &[1, 2, 840, 10045, 2, 1];
const RSA_BITS: [u32; 3] = [2048, 3072, 4096];

struct Hash {
    algorithm: &'static digest::Algorithm,
    /// The last arc of its identifier.
    arc: u64,
    mechanism: MechanismType,
    mgf: PkcsMgfType,
    pkcs1: &'static s::RsaParameters,
    pss: &'static s::RsaParameters,
}

static HASHES: [Hash; 3] = [
    Hash {
        algorithm: &digest::SHA256,
        arc: 1,
        mechanism: MechanismType::SHA256,
        mgf: PkcsMgfType::MGF1_SHA256,
        pkcs1: &s::RSA_PKCS1_2048_8192_SHA256,
        pss: &s::RSA_PSS_2048_8192_SHA256,
    },
    Hash {
        algorithm: &digest::SHA384,
        arc: 2,
        mechanism: MechanismType::SHA384,
        mgf: PkcsMgfType::MGF1_SHA384,
        pkcs1: &s::RSA_PKCS1_2048_8192_SHA384,
        pss: &s::RSA_PSS_2048_8192_SHA384,
    },
    Hash {
        algorithm: &digest::SHA512,
        arc: 3,
        mechanism: MechanismType::SHA512,
        mgf: PkcsMgfType::MGF1_SHA512,
        pkcs1: &s::RSA_PKCS1_2048_8192_SHA512,
        pss: &s::RSA_PSS_2048_8192_SHA512,
    },
];

impl Hash {
    fn digest_info(&self, digest: &[u8]) -> Vec<u8> {
        let id = oid(&[2, 16, 840, 1, 101, 3, 4, 2, self.arc]);
        sequence(&[
            sequence(&[id, null()]),
            yasna::construct_der(|der| der.write_bytes(digest)),
        ])
    }
}

struct Curve {
    bits: u32,
    id: &'static [u64],
    /// Of an uncompressed point.
    point_len: usize,
    hash: &'static digest::Algorithm,
    verifies: &'static s::EcdsaVerificationAlgorithm,
}

static CURVES: [Curve; 3] = [
    Curve {
        bits: 256,
        id: &[1, 2, 840, 10045, 3, 1, 7],
        point_len: 65,
        hash: &digest::SHA256,
        verifies: &s::ECDSA_P256_SHA256_FIXED,
    },
    Curve {
        bits: 384,
        id: &[1, 3, 132, 0, 34],
        point_len: 97,
        hash: &digest::SHA384,
        verifies: &s::ECDSA_P384_SHA384_FIXED,
    },
    Curve {
        bits: 521,
        id: &[1, 3, 132, 0, 35],
        point_len: 133,
        hash: &digest::SHA512,
        verifies: &s::ECDSA_P521_SHA512_FIXED,
    },
];

impl Curve {
    fn of(bits: u32) -> Result<&'static Self, Fault> {
        CURVES
            .iter()
            .find(|curve| curve.bits == bits)
            .ok_or_else(unsupported)
    }

    /// What ECDSA makes of `digest`, at the length of the curve's own hash.
    fn fitted(&self, digest: &[u8]) -> Vec<u8> {
        let len = self.hash.output_len();
        let used = digest.get(..len).unwrap_or(digest);
        [&vec![0; len - used.len()], used].concat()
    }
}

pub(super) fn find_pair(
    conn: &Conn,
    session: &Session,
    name: &KeyName,
    generate: Option<KeyType>,
) -> Result<PublicKey, Fault> {
    if let Some(key_type) = generate
        && name.all(session, ObjectClass::PRIVATE_KEY)?.is_empty()
    {
        make(&conn.open_session(true)?, name, key_type)?;
    }
    name.one(session, ObjectClass::PRIVATE_KEY)?;
    public_key(session, name.one(session, ObjectClass::PUBLIC_KEY)?)
}

fn make(session: &Session, name: &KeyName, key_type: KeyType) -> Result<(), Fault> {
    let names = name.unused(session)?;
    let (mechanism, mut public) = match key_type {
        KeyType::Rsa(bits) if RSA_BITS.contains(&bits) => (
            Mechanism::RsaPkcsKeyPairGen,
            vec![
                Attribute::ModulusBits(u64::from(bits).into()),
                Attribute::PublicExponent(vec![1, 0, 1]),
            ],
        ),
        KeyType::Rsa(_) | KeyType::Aes => return Err(unsupported()),
        KeyType::Ec(bits) => (
            Mechanism::EccKeyPairGen,
            vec![Attribute::EcParams(oid(Curve::of(bits)?.id))],
        ),
    };
    public.extend([
        Attribute::Token(true),
        Attribute::Verify(true),
        Attribute::Encrypt(false),
        Attribute::Wrap(false),
    ]);
    public.extend_from_slice(&names);
    let mut private = vec![
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Sign(true),
        Attribute::Decrypt(false),
        Attribute::Unwrap(false),
    ];
    private.extend(names);
    session.generate_key_pair(&mechanism, &public, &private)?;
    Ok(())
}

fn public_key(session: &Session, handle: ObjectHandle) -> Result<PublicKey, Fault> {
    let is_rsa = session.get_attributes(handle, &[AttributeType::KeyType])?
        == [Attribute::KeyType(cryptoki::object::KeyType::RSA)];
    let wanted = if is_rsa {
        [AttributeType::Modulus, AttributeType::PublicExponent]
    } else {
        [AttributeType::EcParams, AttributeType::EcPoint]
    };
    let (key_type, algorithm, key) = match session.get_attributes(handle, &wanted)?.as_slice() {
        [Attribute::Modulus(n), Attribute::PublicExponent(e)] => {
            let bits = u32::try_from(n.iter().skip_while(|byte| **byte == 0).count() * 8).ok();
            let bits = bits
                .filter(|bits| RSA_BITS.contains(bits))
                .ok_or_else(unsupported)?;
            let numbers = [n, e]
                .map(|number| yasna::construct_der(|der| der.write_bigint_bytes(number, true)));
            (
                KeyType::Rsa(bits),
                [oid(RSA_KEY), null()],
                sequence(&numbers),
            )
        }
        [Attribute::EcParams(id), Attribute::EcPoint(point)] => {
            let curve = CURVES
                .iter()
                .find(|curve| oid(curve.id) == *id)
                .ok_or_else(unsupported)?;
            // The standard has it in an OCTET STRING; some modules give it bare.
            let point = point
                .rchunks_exact(curve.point_len)
                .next()
                .ok_or_else(unsupported)?;
            (
                KeyType::Ec(curve.bits),
                [oid(EC_KEY), id.clone()],
                point.to_vec(),
            )
        }
        _ => return Err(unsupported()),
    };
    let key = yasna::construct_der(|der| der.write_bitvec_bytes(&key, key.len() * 8));
    Ok(PublicKey {
        key_type,
        der: sequence(&[sequence(&algorithm), key]),
    })
}

pub(super) fn sign(
    session: &Session,
    key: ObjectHandle,
    public: &PublicKey,
    digest: &[u8],
    pss: bool,
) -> Result<Vec<u8>, Fault> {
    let hash = HASHES
        .iter()
        .find(|hash| hash.algorithm.output_len() == digest.len());
    let hash =
        hash.ok_or_else(|| unfit("only SHA-256, SHA-384 and SHA-512 digests can be signed"))?;
    match public.key_type {
        KeyType::Aes => Err(unfit("an AES key cannot sign")),
        KeyType::Rsa(_) if pss => {
            let parameters = PkcsPssParams {
                hash_alg: hash.mechanism,
                mgf: hash.mgf,
                s_len: digest.len().try_into()?,
            };
            let signature = session.sign(&Mechanism::RsaPkcsPss(parameters), key, digest)?;
            verified(signature, public, hash.pss, hash.algorithm, digest)
        }
        KeyType::Rsa(_) => {
            let signature = session.sign(&Mechanism::RsaPkcs, key, &hash.digest_info(digest))?;
            verified(signature, public, hash.pkcs1, hash.algorithm, digest)
        }
        KeyType::Ec(bits) => {
            let curve = Curve::of(bits)?;
            let digest = curve.fitted(digest);
            let signature = session.sign(&Mechanism::Ecdsa, key, &digest)?;
            verified(signature, public, curve.verifies, curve.hash, &digest)
        }
    }
}

/// A label does not prove which key has signed, and a faulty RSA signature gives the key away.
fn verified(
    signature: Vec<u8>,
    public: &PublicKey,
    algorithm: &'static dyn VerificationAlgorithm,
    hash: &'static digest::Algorithm,
    digest: &[u8],
) -> Result<Vec<u8>, Fault> {
    let public = UnparsedPublicKey::new(algorithm, &public.der);
    let digest = Digest::import_less_safe(digest, hash);
    if digest.is_ok_and(|digest| public.verify_digest(&digest, &signature).is_ok()) {
        return Ok(signature);
    }
    Err(unfit(
        "the signature does not verify: this node's HSM has another key with this label, not the one that was registered",
    ))
}

fn oid(id: &[u64]) -> Vec<u8> {
    yasna::construct_der(|der| der.write_oid(&ObjectIdentifier::from_slice(id)))
}

fn null() -> Vec<u8> {
    yasna::construct_der(|der| der.write_null())
}

fn sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|der| {
        der.write_sequence(|der| parts.iter().for_each(|part| der.next().write_der(part)))
    })
}

fn unsupported() -> Fault {
    unfit(
        "a managed key pair must be RSA with 2048, 3072 or 4096 key_bits, or on the curve P256, P384 or P521",
    )
}
