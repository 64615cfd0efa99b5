//! Keys that sign identity tokens, and the tokens themselves: RFC 7515 (compact form), 7517 and 7518.
//!
//! What a token is checked with is said by the key that it names, never by the token.

use std::collections::BTreeMap;

use aws_lc_rs::{
    digest,
    encoding::{AsDer as _, Pkcs8V1Der},
    rand::SystemRandom,
    rsa::{self, KeySize},
    signature::{
        self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, RsaEncoding,
        UnparsedPublicKey, VerificationAlgorithm,
    },
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use strongroom_kit::{Failure, Kept, Secret, aside, made};
use zeroize::Zeroizing;

/// Signing algorithm of tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum Algorithm {
    #[default]
    #[serde(rename = "RS256")]
    Rs256,
    #[serde(rename = "RS384")]
    Rs384,
    #[serde(rename = "RS512")]
    Rs512,
    #[serde(rename = "ES256")]
    Es256,
    #[serde(rename = "ES384")]
    Es384,
    #[serde(rename = "ES512")]
    Es512,
    #[serde(rename = "EdDSA")]
    EdDsa,
}

/// What a kind of key signs with.
pub(super) enum Scheme {
    Rsa(&'static dyn RsaEncoding),
    /// And the curve's name.
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static str),
    Ed25519,
}

impl Algorithm {
    pub(crate) const ALL: [Self; 7] = [
        Self::Rs256,
        Self::Rs384,
        Self::Rs512,
        Self::Es256,
        Self::Es384,
        Self::Es512,
        Self::EdDsa,
    ];

    pub(super) fn scheme(self) -> (Scheme, &'static dyn VerificationAlgorithm) {
        use signature as s;
        match self {
            Self::Rs256 => (
                Scheme::Rsa(&s::RSA_PKCS1_SHA256),
                &s::RSA_PKCS1_2048_8192_SHA256,
            ),
            Self::Rs384 => (
                Scheme::Rsa(&s::RSA_PKCS1_SHA384),
                &s::RSA_PKCS1_2048_8192_SHA384,
            ),
            Self::Rs512 => (
                Scheme::Rsa(&s::RSA_PKCS1_SHA512),
                &s::RSA_PKCS1_2048_8192_SHA512,
            ),
            Self::Es256 => (
                Scheme::Ecdsa(&s::ECDSA_P256_SHA256_FIXED_SIGNING, "P-256"),
                &s::ECDSA_P256_SHA256_FIXED,
            ),
            Self::Es384 => (
                Scheme::Ecdsa(&s::ECDSA_P384_SHA384_FIXED_SIGNING, "P-384"),
                &s::ECDSA_P384_SHA384_FIXED,
            ),
            Self::Es512 => (
                Scheme::Ecdsa(&s::ECDSA_P521_SHA512_FIXED_SIGNING, "P-521"),
                &s::ECDSA_P521_SHA512_FIXED,
            ),
            Self::EdDsa => (Scheme::Ed25519, &s::ED25519),
        }
    }
}

/// What signs.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PrivateKey {
    /// The `kid` of tokens.
    pub(crate) id: String,
    pub(super) algorithm: Algorithm,
    /// PKCS#8 in base64.
    pub(super) key: Secret,
}

/// What anybody can check tokens with. By its id.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PublicKey {
    pub(super) algorithm: Algorithm,
    /// In base64: what aws-lc-rs takes.
    pub(super) key: String,
    /// The same for others: RFC 7517.
    pub(crate) jwk: BTreeMap<String, String>,
    /// Milliseconds since the Unix epoch: tokens that it has signed are not valid any more. Nothing while it signs.
    pub(crate) until: Option<u64>,
}

impl Kept for PublicKey {
    const FOLDER: &str = "oidc-public-key";
}

fn failed<E>(_: E) -> Failure {
    Failure::Internal(
        "a cryptographic operation on an identity token signing key failed".to_owned(),
    )
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// A new key. RSA takes some tenths of a second.
pub(crate) async fn make(algorithm: Algorithm) -> Result<(PrivateKey, PublicKey), Failure> {
    match algorithm.scheme().0 {
        Scheme::Rsa(_) => aside::long(move || make_now(algorithm)).await?,
        Scheme::Ecdsa(..) | Scheme::Ed25519 => make_now(algorithm),
    }
}

pub(super) fn make_now(algorithm: Algorithm) -> Result<(PrivateKey, PublicKey), Failure> {
    let private: Zeroizing<Vec<u8>>;
    let (public, fields) = match algorithm.scheme().0 {
        Scheme::Rsa(_) => {
            let pair = rsa::KeyPair::generate(KeySize::Rsa2048).map_err(failed)?;
            let der: Pkcs8V1Der<'_> = pair.as_der().map_err(failed)?;
            private = Zeroizing::new(der.as_ref().to_vec());
            let public = pair.public_key();
            let n = public.modulus().big_endian_without_leading_zero();
            let e = public.exponent().big_endian_without_leading_zero();
            let fields = vec![
                ("kty", "RSA".to_owned()),
                ("n", encode(n)),
                ("e", encode(e)),
            ];
            (public.as_ref().to_vec(), fields)
        }
        Scheme::Ecdsa(scheme, curve) => {
            let pair = EcdsaKeyPair::generate(scheme).map_err(failed)?;
            private = Zeroizing::new(pair.to_pkcs8v1().map_err(failed)?.as_ref().to_vec());
            let public = pair.public_key().as_ref().to_vec();
            // A byte that says that both coordinates follow.
            let point = public.get(1..).unwrap_or_default();
            let (x, y) = point.split_at(point.len() / 2);
            let fields = vec![
                ("kty", "EC".to_owned()),
                ("crv", curve.to_owned()),
                ("x", encode(x)),
                ("y", encode(y)),
            ];
            (public, fields)
        }
        Scheme::Ed25519 => {
            let pair = Ed25519KeyPair::generate().map_err(failed)?;
            private = Zeroizing::new(pair.to_pkcs8().map_err(failed)?.as_ref().to_vec());
            let public = pair.public_key().as_ref().to_vec();
            let fields = vec![
                ("kty", "OKP".to_owned()),
                ("crv", "Ed25519".to_owned()),
                ("x", encode(&public)),
            ];
            (public, fields)
        }
    };
    let id = made::uuid()?;
    let name = serde_json::to_value(algorithm).map_err(failed)?;
    let mut jwk: BTreeMap<_, _> = fields
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    jwk.insert("kid".to_owned(), id.clone());
    jwk.insert("use".to_owned(), "sig".to_owned());
    jwk.insert(
        "alg".to_owned(),
        name.as_str().unwrap_or_default().to_owned(),
    );
    let private = PrivateKey {
        id,
        algorithm,
        key: encode(&*private).into(),
    };
    let public = PublicKey {
        algorithm,
        key: encode(public),
        jwk,
        until: None,
    };
    Ok((private, public))
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: Algorithm,
    kid: String,
}

impl PrivateKey {
    /// The first half of the hash of `text` by which this key signs, as tokens name others that came with them.
    pub(crate) fn half_hash(&self, text: &str) -> String {
        let algorithm = match self.algorithm {
            Algorithm::Rs256 | Algorithm::Es256 => &digest::SHA256,
            Algorithm::Rs384 | Algorithm::Es384 => &digest::SHA384,
            Algorithm::Rs512 | Algorithm::Es512 | Algorithm::EdDsa => &digest::SHA512,
        };
        let hash = digest::digest(algorithm, text.as_bytes());
        let half = hash.as_ref().len() / 2;
        encode(hash.as_ref().get(..half).unwrap_or_default())
    }

    /// A token that says `claims`.
    pub(crate) async fn sign(&self, claims: &(impl Serialize + Sync)) -> Result<Secret, Failure> {
        let header = Header {
            alg: self.algorithm,
            kid: self.id.clone(),
        };
        let header = serde_json::to_vec(&header).map_err(failed)?;
        let claims = serde_json::to_vec(claims).map_err(failed)?;
        let text = [&encode(header), ".", &encode(claims)].concat();
        let key = BASE64_URL_SAFE_NO_PAD.decode(self.key.reveal());
        let key = Zeroizing::new(key.map_err(failed)?);
        let algorithm = self.algorithm;
        let is_heavy = !matches!(algorithm, Algorithm::Es256 | Algorithm::EdDsa);
        aside::aside_if(is_heavy, move || algorithm.signed(&key, text)).await?
    }
}

impl Algorithm {
    /// `text` followed by its signature. `key` is PKCS#8.
    fn signed(self, key: &[u8], text: String) -> Result<Secret, Failure> {
        let random = SystemRandom::new();
        let signature = match self.scheme().0 {
            Scheme::Rsa(scheme) => {
                let pair = rsa::KeyPair::from_pkcs8(key).map_err(failed)?;
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(scheme, &random, text.as_bytes(), &mut signature)
                    .map_err(failed)?;
                signature
            }
            Scheme::Ecdsa(scheme, _) => {
                let pair = EcdsaKeyPair::from_pkcs8(scheme, key).map_err(failed)?;
                let signature = pair.sign(&random, text.as_bytes()).map_err(failed)?;
                signature.as_ref().to_vec()
            }
            Scheme::Ed25519 => {
                let pair = Ed25519KeyPair::from_pkcs8(key).map_err(failed)?;
                pair.sign(text.as_bytes()).as_ref().to_vec()
            }
        };
        Ok([text, ".".to_owned(), encode(signature)].concat().into())
    }
}

/// A token that was not checked yet.
pub(crate) struct Unchecked<'t> {
    /// Names the key that is said to have signed it.
    pub(crate) key: String,
    signed: &'t str,
    claims: &'t str,
    signature: Vec<u8>,
}

impl<'t> Unchecked<'t> {
    /// `None` if it is no token.
    pub(crate) fn parse(token: &'t str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Header = decode(header)?;
        Some(Self {
            key: header.kid,
            signed,
            claims,
            signature: BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?,
        })
    }

    /// What it says, if `key` has signed it.
    pub(crate) fn claims<T: DeserializeOwned>(&self, key: &PublicKey) -> Option<T> {
        let public = BASE64_URL_SAFE_NO_PAD.decode(&key.key).ok()?;
        let public = UnparsedPublicKey::new(key.algorithm.scheme().1, public);
        let checked = public.verify(self.signed.as_bytes(), &self.signature);
        checked.ok().and_then(|()| decode(self.claims))
    }
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(part).ok()?;
    serde_json::from_slice(&json).ok()
}
