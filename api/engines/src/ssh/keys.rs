//! CA keys, and the key pairs generated for clients. aws-lc-rs does the cryptography, except for
//! RSA signatures with SHA-1; `ssh-key` handles the SSH formats.

use ::rsa::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _};
use aws_lc_rs::{
    digest,
    encoding::{AsBigEndian as _, AsDer as _, EcPrivateKeyRfc5915Der, Pkcs8V1Der},
    rand::SystemRandom,
    rsa::{self, KeySize},
    signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING,
        ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair,
        KeyPair as _, RSA_PKCS1_SHA256, RSA_PKCS1_SHA512, RsaSignatureEncoding,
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
use strongroom_kit::{Failure, Secret, StoredRecord, cpu_pool, encoding, pem, random};
use zeroize::Zeroizing;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SshKeyType {
    Ed25519,
    P256,
    P384,
    P521,
    Rsa,
}

pub(super) fn crypto_failure<E>(_: E) -> Failure {
    Failure::Internal("a cryptographic operation on an SSH key failed".to_owned())
}

/// The private key of an issuer, or one generated for a client.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SshPrivateKey {
    kind: SshKeyType,
    /// In base64: the seed for Ed25519, and PKCS#8 for the other types.
    key: Secret,
}

impl StoredRecord for SshPrivateKey {
    const FOLDER: &str = "issuer-key";
    const WRAPPED: bool = true;
}

/// The type and size of a key to generate.
pub(super) struct SshKeySpec {
    kind: SshKeyType,
    /// Ignored unless `kind` is RSA.
    rsa_size: KeySize,
}

impl SshKeySpec {
    /// Parses the request fields `key_type` and `key_bits`. An empty type means RSA, and 0 bits the
    /// default size.
    pub(super) fn parse(type_name: &str, bits: u32) -> Result<Self, Failure> {
        let kind = match (type_name, bits) {
            ("" | "rsa" | "ssh-rsa", _) => Ok(SshKeyType::Rsa),
            ("ed25519" | "ssh-ed25519", _) => Ok(SshKeyType::Ed25519),
            ("ecdsa-sha2-nistp256", _) | ("ec", 0 | 256) => Ok(SshKeyType::P256),
            ("ecdsa-sha2-nistp384", _) | ("ec", 384) => Ok(SshKeyType::P384),
            ("ecdsa-sha2-nistp521", _) | ("ec", 521) => Ok(SshKeyType::P521),
            ("ec", bits) => Err(format!(
                "unknown ECDSA key pair algorithm and bits: ec / {bits}"
            )),
            (other, _) => Err(format!("unknown ssh key pair algorithm: {other}")),
        }
        .map_err(Failure::BadRequest)?;

        let size = match (kind, bits) {
            (SshKeyType::Rsa, 0 | 4096) => KeySize::Rsa4096,
            (SshKeyType::Rsa, 3072) => KeySize::Rsa3072,
            (SshKeyType::Rsa, 8192) => KeySize::Rsa8192,
            (SshKeyType::Rsa, ..2048) => {
                return Err(Failure::BadRequest(format!(
                    "refusing to generate weak rsa key: {bits} bits < 2048 bits"
                )));
            }
            (SshKeyType::Rsa, 2048)
            | (SshKeyType::Ed25519 | SshKeyType::P256 | SshKeyType::P384 | SshKeyType::P521, _) => {
                KeySize::Rsa2048
            }
            (SshKeyType::Rsa, _) => {
                return Err(Failure::bad_request(
                    "key_bits must be 2048, 3072, 4096 or 8192 for RSA keys",
                ));
            }
        };

        Ok(Self {
            kind,
            rsa_size: size,
        })
    }

    pub(super) async fn generate(&self) -> Result<SshPrivateKey, Failure> {
        let key = match self.kind {
            SshKeyType::Ed25519 => random::bytes(32)?,
            SshKeyType::Rsa => {
                let size = self.rsa_size;
                cpu_pool::run_long(move || {
                    let pair = rsa::KeyPair::generate(size).map_err(crypto_failure)?;
                    rsa_to_pkcs8(&pair)
                })
                .await??
            }
            kind @ (SshKeyType::P256 | SshKeyType::P384 | SshKeyType::P521) => {
                let pair =
                    EcdsaKeyPair::generate(ecdsa_algorithm(kind)?).map_err(crypto_failure)?;
                let der = pair.to_pkcs8v1().map_err(crypto_failure)?;
                Zeroizing::new(der.as_ref().to_vec())
            }
        };
        Ok(SshPrivateKey::new(self.kind, &key))
    }
}

/// Parses a public key in the format of `ssh-keygen`, or just its base64 part.
pub(super) fn parse_public_key(text: &str) -> Option<PublicKey> {
    let text = encoding::trimmed(text);
    let decode = |text| PublicKey::from_bytes(&encoding::base64(text).ok()?).ok();
    PublicKey::from_openssh(text)
        .ok()
        .or_else(|| decode(text))
        .or_else(|| decode(text.split_whitespace().nth(1)?))
}

fn rsa_to_pkcs8(pair: &rsa::KeyPair) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let der: Pkcs8V1Der<'_> = pair.as_der().map_err(crypto_failure)?;
    Ok(Zeroizing::new(der.as_ref().to_vec()))
}

fn ecdsa_algorithm(kind: SshKeyType) -> Result<&'static EcdsaSigningAlgorithm, Failure> {
    match kind {
        SshKeyType::P256 => Ok(&ECDSA_P256_SHA256_FIXED_SIGNING),
        SshKeyType::P384 => Ok(&ECDSA_P384_SHA384_FIXED_SIGNING),
        SshKeyType::P521 => Ok(&ECDSA_P521_SHA512_FIXED_SIGNING),
        SshKeyType::Ed25519 | SshKeyType::Rsa => Err(crypto_failure(())),
    }
}

/// Converts an unsigned big-endian number to the contents of an SSH `mpint` (RFC 4251): no leading
/// zeros, except one if the top bit is set.
pub(super) fn mpint_bytes(bytes: &[u8]) -> Vec<u8> {
    let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
    let bytes = bytes.get(zeros..).unwrap_or_default();
    if bytes.first().is_some_and(|first| first & 0x80 != 0) {
        [&[0], bytes].concat()
    } else {
        bytes.to_vec()
    }
}

/// Encodes `bytes` as an SSH `string` (RFC 4251): a 32-bit length, then the bytes.
pub(super) fn encode_ssh_string(bytes: &[u8]) -> Result<Vec<u8>, Failure> {
    let len = u32::try_from(bytes.len()).map_err(crypto_failure)?;
    Ok([&len.to_be_bytes(), bytes].concat())
}

impl SshPrivateKey {
    fn new(kind: SshKeyType, key: &[u8]) -> Self {
        Self {
            kind,
            key: BASE64_STANDARD.encode(key).into(),
        }
    }

    /// Runs `operation` with this key: inline for the fast key types, and on the CPU pool for the
    /// others.
    pub(super) async fn run_operation<T: Send + 'static>(
        self,
        operation: impl FnOnce(Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let is_heavy = !matches!(self.kind, SshKeyType::Ed25519 | SshKeyType::P256);
        cpu_pool::run_on_cpu_pool_if(is_heavy, move || operation(self)).await?
    }

    /// Parses a PEM private key in OpenSSH format, PKCS#8, or the algorithm's own format (PKCS#1 or
    /// SEC 1). Returns `None` if it is malformed, has a passphrase, or is of an unsupported type.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut blocks = pem::blocks(text).ok()?.into_iter();
        let pem::PemBlock { label, der } =
            blocks.find(|block| block.label.ends_with("PRIVATE KEY"))?;
        if label == "OPENSSH PRIVATE KEY" {
            return Self::from_openssh(PrivateKey::from_bytes(&der).ok()?.key_data());
        }
        let rsa = rsa::KeyPair::from_der(&der).or_else(|_| rsa::KeyPair::from_pkcs8(&der));
        if let Ok(pair) = rsa {
            return Some(Self::new(SshKeyType::Rsa, &rsa_to_pkcs8(&pair).ok()?));
        }
        if let Ok(pair) = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der) {
            let seed = pair.seed().ok()?.as_be_bytes().ok()?;
            return Some(Self::new(SshKeyType::Ed25519, seed.as_ref()));
        }
        [SshKeyType::P256, SshKeyType::P384, SshKeyType::P521]
            .into_iter()
            .find_map(|kind| {
                let pair =
                    EcdsaKeyPair::from_private_key_der(ecdsa_algorithm(kind).ok()?, &der).ok()?;
                Some(Self::new(kind, pair.to_pkcs8v1().ok()?.as_ref()))
            })
    }

    fn from_openssh(key: &KeypairData) -> Option<Self> {
        if let Some(pair) = key.ed25519() {
            let seed = Zeroizing::new(pair.private.to_bytes());
            return Some(Self::new(SshKeyType::Ed25519, seed.as_slice()));
        }

        if let Some(pair) = key.ecdsa() {
            let kind = match pair.curve() {
                EcdsaCurve::NistP256 => SshKeyType::P256,
                EcdsaCurve::NistP384 => SshKeyType::P384,
                EcdsaCurve::NistP521 => SshKeyType::P521,
            };
            let pair = EcdsaKeyPair::from_private_key_and_public_key(
                ecdsa_algorithm(kind).ok()?,
                pair.private_key_bytes(),
                pair.public_key_bytes(),
            );
            return Some(Self::new(kind, pair.ok()?.to_pkcs8v1().ok()?.as_ref()));
        }

        let pair = key.rsa()?;
        let to_uint = |mpint: &Mpint| ::rsa::BoxedUint::from_be_slice_vartime(mpint.as_bytes());
        let public = pair.public();
        let private = pair.private();
        let key = ::rsa::PrivateKey::from_components(
            to_uint(public.n()),
            to_uint(public.e()),
            to_uint(private.d()),
            vec![to_uint(private.p()), to_uint(private.q())],
        );
        let der = key.ok()?.to_pkcs8_der().ok()?;
        Some(Self::new(SshKeyType::Rsa, der.as_bytes()))
    }

    fn decode_key(&self) -> Result<Zeroizing<Vec<u8>>, Failure> {
        let key = BASE64_STANDARD.decode(self.key.reveal());
        key.map(Zeroizing::new).map_err(crypto_failure)
    }

    pub(super) fn public_key(&self) -> Result<PublicKey, Failure> {
        let key = self.decode_key()?;
        let data: KeyData = match self.kind {
            SshKeyType::Ed25519 => {
                let pair = Ed25519KeyPair::from_seed_unchecked(&key).map_err(crypto_failure)?;
                let public = pair
                    .public_key()
                    .as_ref()
                    .try_into()
                    .map_err(crypto_failure)?;
                Ed25519PublicKey(public).into()
            }
            SshKeyType::Rsa => {
                let pair = rsa::KeyPair::from_pkcs8(&key).map_err(crypto_failure)?;
                let public = pair.public_key();
                let mpint =
                    |bytes: &[u8]| Mpint::from_bytes(&mpint_bytes(bytes)).map_err(crypto_failure);
                let n = mpint(public.modulus().big_endian_without_leading_zero())?;
                let e = mpint(public.exponent().big_endian_without_leading_zero())?;
                RsaPublicKey::new(e, n).map_err(crypto_failure)?.into()
            }
            kind @ (SshKeyType::P256 | SshKeyType::P384 | SshKeyType::P521) => {
                let pair = EcdsaKeyPair::from_pkcs8(ecdsa_algorithm(kind)?, &key)
                    .map_err(crypto_failure)?;
                let point = pair.public_key().as_ref();
                EcdsaPublicKey::from_sec1_bytes(point)
                    .map_err(crypto_failure)?
                    .into()
            }
        };
        Ok(PublicKey::new(data, ""))
    }

    /// Encodes the private key for the client: in OpenSSH format for Ed25519, PKCS#1 for RSA, and
    /// SEC 1 for ECDSA.
    pub(super) fn to_pem(&self) -> Result<Secret, Failure> {
        let key = self.decode_key()?;
        let text = match self.kind {
            SshKeyType::Ed25519 => {
                let public = self.public_key()?;
                let public = public
                    .key_data()
                    .ed25519()
                    .ok_or(())
                    .map_err(crypto_failure)?;
                let seed = key.as_slice().try_into().map_err(crypto_failure)?;
                let pair = Ed25519Keypair {
                    public: *public,
                    private: Ed25519PrivateKey::from_bytes(seed),
                };
                let key =
                    PrivateKey::new(KeypairData::Ed25519(pair), "").map_err(crypto_failure)?;
                key.to_openssh(LineEnding::LF).map_err(crypto_failure)?
            }
            // PKCS#8 wraps the PKCS#1 key in a header of 26 bytes: at these key sizes, each of its
            // two long length fields takes three bytes.
            SshKeyType::Rsa => {
                let pkcs1_der = key.get(26..).ok_or(()).map_err(crypto_failure)?;
                rsa::KeyPair::from_der(pkcs1_der).map_err(crypto_failure)?;
                pem::encode("RSA PRIVATE KEY", pkcs1_der)
            }
            kind @ (SshKeyType::P256 | SshKeyType::P384 | SshKeyType::P521) => {
                let pair = EcdsaKeyPair::from_pkcs8(ecdsa_algorithm(kind)?, &key)
                    .map_err(crypto_failure)?;
                let der: EcPrivateKeyRfc5915Der<'_> =
                    pair.private_key().as_der().map_err(crypto_failure)?;
                pem::encode("EC PRIVATE KEY", der.as_ref())
            }
        };
        Ok(Secret::from(text))
    }

    /// Returns a certificate signer. `algorithm` is the SSH name of the signature algorithm for RSA
    /// keys; `default` uses SHA-256.
    pub(super) fn signer(&self, algorithm: &str) -> Result<SshCertificateSigner, Failure> {
        let hash = match algorithm {
            "ssh-rsa" => None,
            "rsa-sha2-512" => Some(HashAlg::Sha512),
            _ => Some(HashAlg::Sha256),
        };
        Ok(SshCertificateSigner {
            private: self.clone(),
            public: self.public_key()?.key_data().clone(),
            hash,
        })
    }

    fn sign(&self, message: &[u8], hash: Option<HashAlg>) -> Result<Signature, Failure> {
        let key = self.decode_key()?;
        let random = SystemRandom::new();

        let (algorithm, signature) = match self.kind {
            SshKeyType::Ed25519 => {
                let pair = Ed25519KeyPair::from_seed_unchecked(&key).map_err(crypto_failure)?;
                (Algorithm::Ed25519, pair.sign(message).as_ref().to_vec())
            }
            SshKeyType::Rsa => {
                let encoding: Option<&'static RsaSignatureEncoding> = match hash {
                    Some(HashAlg::Sha512) => Some(&RSA_PKCS1_SHA512),
                    Some(_) => Some(&RSA_PKCS1_SHA256),
                    None => None,
                };
                let signature = if let Some(encoding) = encoding {
                    let pair = rsa::KeyPair::from_pkcs8(&key).map_err(crypto_failure)?;
                    let mut signature = vec![0; pair.public_modulus_len()];
                    pair.sign(encoding, &random, message, &mut signature)
                        .map_err(crypto_failure)?;
                    signature
                } else {
                    // SHA-1 is only for legacy servers, and aws-lc-rs does not sign with it.
                    let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, message);
                    let key = ::rsa::PrivateKey::from_pkcs8_der(&key).map_err(crypto_failure)?;
                    let scheme = ::rsa::Pkcs1v15Sign::new::<Sha1>();
                    key.sign(scheme, hash.as_ref()).map_err(crypto_failure)?
                };
                (Algorithm::Rsa { hash }, signature)
            }
            kind @ (SshKeyType::P256 | SshKeyType::P384 | SshKeyType::P521) => {
                let pair = EcdsaKeyPair::from_pkcs8(ecdsa_algorithm(kind)?, &key)
                    .map_err(crypto_failure)?;
                let signature = pair.sign(&random, message).map_err(crypto_failure)?;
                let (r, s) = signature.as_ref().split_at(signature.as_ref().len() / 2);
                let blob = [
                    encode_ssh_string(&mpint_bytes(r))?,
                    encode_ssh_string(&mpint_bytes(s))?,
                ]
                .concat();
                (self.public_key()?.algorithm(), blob)
            }
        };

        Signature::new(algorithm, signature).map_err(crypto_failure)
    }
}

/// Signs certificates with a stored private key.
pub(super) struct SshCertificateSigner {
    private: SshPrivateKey,
    public: KeyData,
    /// The hash for RSA signatures. `None` selects SHA-1 (`ssh-rsa`).
    hash: Option<HashAlg>,
}

impl From<&SshCertificateSigner> for KeyData {
    fn from(signer: &SshCertificateSigner) -> Self {
        signer.public.clone()
    }
}

impl Signer<Signature> for SshCertificateSigner {
    fn try_sign(&self, message: &[u8]) -> Result<Signature, signature::Error> {
        let signature = self.private.sign(message, self.hash);
        signature.map_err(|_| signature::Error::new())
    }
}
