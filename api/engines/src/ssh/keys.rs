//! Keys that sign certificates, and keys that are made for who asks. aws-lc-rs makes them and signs; `ssh-key` knows SSH's formats.

use ::rsa::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _};
use aws_lc_rs::{
    digest,
    encoding::{AsBigEndian as _, AsDer as _, EcPrivateKeyRfc5915Der, Pkcs8V1Der},
    rand::SystemRandom,
    rsa::{self, KeySize},
    signature::{
        self as s, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _,
        RsaSignatureEncoding,
    },
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use sha1::Sha1;
use signature::Signer;
use ssh_key::{
    Algorithm, EcdsaCurve, HashAlg, LineEnding, Mpint, PrivateKey, PublicKey, Signature,
    private::{Ed25519Keypair, Ed25519PrivateKey, KeypairData},
    public::{EcdsaPublicKey, Ed25519PublicKey, KeyData, RsaPublicKey},
};
use strongroom_kit::{Failure, Kept, Secret, aside, encoding, made, pem};
use zeroize::Zeroizing;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Ed25519,
    P256,
    P384,
    P521,
    Rsa,
}

pub(super) fn failed<E>(_: E) -> Failure {
    Failure::Internal("a cryptographic operation on an SSH key failed".to_owned())
}

/// What an issuer signs with: a seed for Ed25519, else PKCS#8; in base64.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Private {
    kind: Kind,
    key: Secret,
}

impl Kept for Private {
    const FOLDER: &str = "issuer-key";
    const WRAPPED: bool = true;
}

/// What somebody wants: a type by any of its names, and bits, if that leaves a choice.
pub(super) struct Wanted {
    kind: Kind,
    /// RSA's.
    size: KeySize,
}

impl Wanted {
    /// `rsa` if nothing is said.
    pub(super) fn of(name: &str, bits: u32) -> Result<Self, Failure> {
        let kind = match (name, bits) {
            ("" | "rsa" | "ssh-rsa", _) => Ok(Kind::Rsa),
            ("ed25519" | "ssh-ed25519", _) => Ok(Kind::Ed25519),
            ("ecdsa-sha2-nistp256", _) | ("ec", 0 | 256) => Ok(Kind::P256),
            ("ecdsa-sha2-nistp384", _) | ("ec", 384) => Ok(Kind::P384),
            ("ecdsa-sha2-nistp521", _) | ("ec", 521) => Ok(Kind::P521),
            ("ec", bits) => Err(format!(
                "unknown ECDSA key pair algorithm and bits: ec / {bits}"
            )),
            (other, _) => Err(format!("unknown ssh key pair algorithm: {other}")),
        }
        .map_err(Failure::BadRequest)?;
        let size = match (kind, bits) {
            (Kind::Rsa, 0 | 4096) => KeySize::Rsa4096,
            (Kind::Rsa, 3072) => KeySize::Rsa3072,
            (Kind::Rsa, 8192) => KeySize::Rsa8192,
            (Kind::Rsa, ..2048) => {
                return Err(Failure::BadRequest(format!(
                    "refusing to generate weak rsa key: {bits} bits < 2048 bits"
                )));
            }
            (Kind::Rsa, 2048) | (Kind::Ed25519 | Kind::P256 | Kind::P384 | Kind::P521, _) => {
                KeySize::Rsa2048
            }
            (Kind::Rsa, _) => {
                return Err(Failure::bad(
                    "key_bits must be 2048, 3072, 4096 or 8192 for RSA keys",
                ));
            }
        };
        Ok(Self { kind, size })
    }

    /// Makes one.
    pub(super) async fn make(&self) -> Result<Private, Failure> {
        let key = match self.kind {
            Kind::Ed25519 => made::bytes(32)?,
            Kind::Rsa => {
                let size = self.size;
                aside::long(move || {
                    let pair = rsa::KeyPair::generate(size).map_err(failed)?;
                    pkcs8_of(&pair)
                })
                .await??
            }
            kind @ (Kind::P256 | Kind::P384 | Kind::P521) => {
                let pair = EcdsaKeyPair::generate(curve(kind)?).map_err(failed)?;
                let der = pair.to_pkcs8v1().map_err(failed)?;
                Zeroizing::new(der.as_ref().to_vec())
            }
        };
        Ok(Private::new(self.kind, &key))
    }
}

/// A public key as `ssh-keygen` writes it, or its base64 alone.
pub(super) fn parse_public(text: &str) -> Option<PublicKey> {
    let text = encoding::trimmed(text);
    let decode = |text| PublicKey::from_bytes(&encoding::base64(text).ok()?).ok();
    PublicKey::from_openssh(text)
        .ok()
        .or_else(|| decode(text))
        .or_else(|| decode(text.split_whitespace().nth(1)?))
}

fn pkcs8_of(pair: &rsa::KeyPair) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let der: Pkcs8V1Der<'_> = pair.as_der().map_err(failed)?;
    Ok(Zeroizing::new(der.as_ref().to_vec()))
}

fn curve(kind: Kind) -> Result<&'static EcdsaSigningAlgorithm, Failure> {
    match kind {
        Kind::P256 => Ok(&s::ECDSA_P256_SHA256_FIXED_SIGNING),
        Kind::P384 => Ok(&s::ECDSA_P384_SHA384_FIXED_SIGNING),
        Kind::P521 => Ok(&s::ECDSA_P521_SHA512_FIXED_SIGNING),
        Kind::Ed25519 | Kind::Rsa => Err(failed(())),
    }
}

/// A number that is not negative, as SSH has it (RFC 4251): no zeros in front, but for one where the first bit is set.
pub(super) fn number(bytes: &[u8]) -> Vec<u8> {
    let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
    let bytes = bytes.get(zeros..).unwrap_or_default();
    if bytes.first().is_some_and(|first| first & 0x80 != 0) {
        [&[0], bytes].concat()
    } else {
        bytes.to_vec()
    }
}

pub(super) fn with_length(bytes: &[u8]) -> Result<Vec<u8>, Failure> {
    let len = u32::try_from(bytes.len()).map_err(failed)?;
    Ok([&len.to_be_bytes(), bytes].concat())
}

impl Private {
    fn new(kind: Kind, key: &[u8]) -> Self {
        Self {
            kind,
            key: BASE64_STANDARD.encode(key).into(),
        }
    }

    /// Runs `work` with this key: in the CPU pool, unless its type is fast.
    pub(super) async fn with<T: Send + 'static>(
        self,
        work: impl FnOnce(Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let is_heavy = !matches!(self.kind, Kind::Ed25519 | Kind::P256);
        aside::aside_if(is_heavy, move || work(self)).await?
    }

    /// One from elsewhere: in OpenSSH's format, in PKCS#8, or in that of its own standard. `None`: it is none, has a passphrase, or is of a type
    /// that does not sign here.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut blocks = pem::blocks(text).ok()?.into_iter();
        let pem::Block { label, der } =
            blocks.find(|block| block.label.ends_with("PRIVATE KEY"))?;
        if label == "OPENSSH PRIVATE KEY" {
            return Self::of_openssh(PrivateKey::from_bytes(&der).ok()?.key_data());
        }
        let rsa = rsa::KeyPair::from_der(&der).or_else(|_| rsa::KeyPair::from_pkcs8(&der));
        if let Ok(pair) = rsa {
            return Some(Self::new(Kind::Rsa, &pkcs8_of(&pair).ok()?));
        }
        if let Ok(pair) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der) {
            let seed = pair.seed().ok()?.as_be_bytes().ok()?;
            return Some(Self::new(Kind::Ed25519, seed.as_ref()));
        }
        [Kind::P256, Kind::P384, Kind::P521]
            .into_iter()
            .find_map(|kind| {
                let pair = EcdsaKeyPair::from_private_key_der(curve(kind).ok()?, &der).ok()?;
                Some(Self::new(kind, pair.to_pkcs8v1().ok()?.as_ref()))
            })
    }

    fn of_openssh(key: &KeypairData) -> Option<Self> {
        if let Some(pair) = key.ed25519() {
            let seed = Zeroizing::new(pair.private.to_bytes());
            return Some(Self::new(Kind::Ed25519, seed.as_slice()));
        }
        if let Some(pair) = key.ecdsa() {
            let kind = match pair.curve() {
                EcdsaCurve::NistP256 => Kind::P256,
                EcdsaCurve::NistP384 => Kind::P384,
                EcdsaCurve::NistP521 => Kind::P521,
            };
            let pair = EcdsaKeyPair::from_private_key_and_public_key(
                curve(kind).ok()?,
                pair.private_key_bytes(),
                pair.public_key_bytes(),
            );
            return Some(Self::new(kind, pair.ok()?.to_pkcs8v1().ok()?.as_ref()));
        }
        let pair = key.rsa()?;
        let number = |mpint: &Mpint| ::rsa::BoxedUint::from_be_slice_vartime(mpint.as_bytes());
        let (public, private) = (pair.public(), pair.private());
        let key = ::rsa::PrivateKey::from_components(
            number(public.n()),
            number(public.e()),
            number(private.d()),
            vec![number(private.p()), number(private.q())],
        );
        let der = key.ok()?.to_pkcs8_der().ok()?;
        Some(Self::new(Kind::Rsa, der.as_bytes()))
    }

    fn bytes(&self) -> Result<Zeroizing<Vec<u8>>, Failure> {
        let key = BASE64_STANDARD.decode(self.key.reveal());
        key.map(Zeroizing::new).map_err(failed)
    }

    /// Its public half.
    pub(super) fn public(&self) -> Result<PublicKey, Failure> {
        let key = self.bytes()?;
        let data: KeyData = match self.kind {
            Kind::Ed25519 => {
                let pair = Ed25519KeyPair::from_seed_unchecked(&key).map_err(failed)?;
                let public = pair.public_key().as_ref().try_into().map_err(failed)?;
                Ed25519PublicKey(public).into()
            }
            Kind::Rsa => {
                let pair = rsa::KeyPair::from_pkcs8(&key).map_err(failed)?;
                let public = pair.public_key();
                let mpint = |bytes: &[u8]| Mpint::from_bytes(&number(bytes)).map_err(failed);
                let n = mpint(public.modulus().big_endian_without_leading_zero())?;
                let e = mpint(public.exponent().big_endian_without_leading_zero())?;
                RsaPublicKey::new(e, n).map_err(failed)?.into()
            }
            kind @ (Kind::P256 | Kind::P384 | Kind::P521) => {
                let pair = EcdsaKeyPair::from_pkcs8(curve(kind)?, &key).map_err(failed)?;
                let point = pair.public_key().as_ref();
                EcdsaPublicKey::from_sec1_bytes(point)
                    .map_err(failed)?
                    .into()
            }
        };
        Ok(PublicKey::new(data, ""))
    }

    /// As its owner takes it.
    pub(super) fn text(&self) -> Result<Secret, Failure> {
        let key = self.bytes()?;
        let text = match self.kind {
            Kind::Ed25519 => {
                let public = self.public()?;
                let public = public.key_data().ed25519().ok_or(()).map_err(failed)?;
                let seed = key.as_slice().try_into().map_err(failed)?;
                let pair = Ed25519Keypair {
                    public: *public,
                    private: Ed25519PrivateKey::from_bytes(seed),
                };
                let key = PrivateKey::new(KeypairData::Ed25519(pair), "").map_err(failed)?;
                key.to_openssh(LineEnding::LF).map_err(failed)?
            }
            // PKCS#8 has PKCS#1 inside, behind 26 bytes: for keys of this size all lengths take three.
            Kind::Rsa => {
                let inside = key.get(26..).ok_or(()).map_err(failed)?;
                rsa::KeyPair::from_der(inside).map_err(failed)?;
                pem::encode("RSA PRIVATE KEY", inside)
            }
            kind @ (Kind::P256 | Kind::P384 | Kind::P521) => {
                let pair = EcdsaKeyPair::from_pkcs8(curve(kind)?, &key).map_err(failed)?;
                let der: EcPrivateKeyRfc5915Der<'_> =
                    pair.private_key().as_der().map_err(failed)?;
                pem::encode("EC PRIVATE KEY", der.as_ref())
            }
        };
        Ok(Secret::from(text))
    }

    /// For certificates. `algorithm`: how RSA signs, by SSH's name; `default` is by SHA-256.
    pub(super) fn signer(&self, algorithm: &str) -> Result<Issuer, Failure> {
        let hash = match algorithm {
            "ssh-rsa" => None,
            "rsa-sha2-512" => Some(HashAlg::Sha512),
            _ => Some(HashAlg::Sha256),
        };
        Ok(Issuer {
            private: self.clone(),
            public: self.public()?.key_data().clone(),
            hash,
        })
    }

    fn sign(&self, message: &[u8], hash: Option<HashAlg>) -> Result<Signature, Failure> {
        let key = self.bytes()?;
        let random = SystemRandom::new();
        let (algorithm, signature) = match self.kind {
            Kind::Ed25519 => {
                let pair = Ed25519KeyPair::from_seed_unchecked(&key).map_err(failed)?;
                (Algorithm::Ed25519, pair.sign(message).as_ref().to_vec())
            }
            Kind::Rsa => {
                let encoding: Option<&'static RsaSignatureEncoding> = match hash {
                    Some(HashAlg::Sha512) => Some(&s::RSA_PKCS1_SHA512),
                    Some(_) => Some(&s::RSA_PKCS1_SHA256),
                    None => None,
                };
                let signature = if let Some(encoding) = encoding {
                    let pair = rsa::KeyPair::from_pkcs8(&key).map_err(failed)?;
                    let mut signature = vec![0; pair.public_modulus_len()];
                    pair.sign(encoding, &random, message, &mut signature)
                        .map_err(failed)?;
                    signature
                } else {
                    // Only old servers take it, and aws-lc-rs does not make it.
                    let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, message);
                    let key = ::rsa::PrivateKey::from_pkcs8_der(&key).map_err(failed)?;
                    let scheme = ::rsa::Pkcs1v15Sign::new::<Sha1>();
                    key.sign(scheme, hash.as_ref()).map_err(failed)?
                };
                (Algorithm::Rsa { hash }, signature)
            }
            kind @ (Kind::P256 | Kind::P384 | Kind::P521) => {
                let pair = EcdsaKeyPair::from_pkcs8(curve(kind)?, &key).map_err(failed)?;
                let signature = pair.sign(&random, message).map_err(failed)?;
                let (r, s) = signature.as_ref().split_at(signature.as_ref().len() / 2);
                let numbers = [with_length(&number(r))?, with_length(&number(s))?].concat();
                (self.public()?.algorithm(), numbers)
            }
        };
        Signature::new(algorithm, signature).map_err(failed)
    }
}

/// What certificates are signed with.
pub(super) struct Issuer {
    private: Private,
    public: KeyData,
    hash: Option<HashAlg>,
}

impl From<&Issuer> for KeyData {
    fn from(issuer: &Issuer) -> Self {
        issuer.public.clone()
    }
}

impl Signer<Signature> for Issuer {
    fn try_sign(&self, message: &[u8]) -> Result<Signature, signature::Error> {
        let signature = self.private.sign(message, self.hash);
        signature.map_err(|_| signature::Error::new())
    }
}
