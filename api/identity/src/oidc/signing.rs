//! Keys that sign identity tokens, and the tokens themselves: RFC 7515 (compact form), 7517
//! and 7518.
//!
//! A token is verified with the algorithm of the stored key that it names, never with the one in
//! its header.

use std::collections::BTreeMap;

use aws_lc_rs::{
    digest,
    encoding::{AsDer as _, Pkcs8V1Der},
    rand::SystemRandom,
    rsa::{self, KeySize},
    signature::{
        self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, RsaEncoding,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use strongroom_kit::{
    Failure, Secret, StoredRecord, cpu_pool,
    jose::{self, JwsAlgorithm, decode_base64url, encode_base64url},
    random,
};
use zeroize::Zeroizing;

/// Signing algorithm of tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum OidcSigningAlgorithm {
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

/// The signature scheme of an [`OidcSigningAlgorithm`].
pub(super) enum OidcSignatureScheme {
    Rsa(&'static dyn RsaEncoding),
    /// The algorithm, and the curve's name in a JWK.
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static str),
    Ed25519,
}

impl OidcSigningAlgorithm {
    pub(crate) const ALL: [Self; 7] = [
        Self::Rs256,
        Self::Rs384,
        Self::Rs512,
        Self::Es256,
        Self::Es384,
        Self::Es512,
        Self::EdDsa,
    ];

    pub(super) fn scheme(self) -> OidcSignatureScheme {
        use OidcSignatureScheme::{Ecdsa, Ed25519, Rsa};
        match self {
            Self::Rs256 => Rsa(&signature::RSA_PKCS1_SHA256),
            Self::Rs384 => Rsa(&signature::RSA_PKCS1_SHA384),
            Self::Rs512 => Rsa(&signature::RSA_PKCS1_SHA512),
            Self::Es256 => Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, "P-256"),
            Self::Es384 => Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING, "P-384"),
            Self::Es512 => Ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING, "P-521"),
            Self::EdDsa => Ed25519,
        }
    }

    fn to_jws_algorithm(self) -> JwsAlgorithm {
        match self {
            Self::Rs256 => JwsAlgorithm::Rs256,
            Self::Rs384 => JwsAlgorithm::Rs384,
            Self::Rs512 => JwsAlgorithm::Rs512,
            Self::Es256 => JwsAlgorithm::Es256,
            Self::Es384 => JwsAlgorithm::Es384,
            Self::Es512 => JwsAlgorithm::Es512,
            Self::EdDsa => JwsAlgorithm::EdDsa,
        }
    }
}

/// A private key that signs tokens.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct OidcPrivateKey {
    /// The `kid` of tokens.
    pub(crate) id: String,
    pub(super) algorithm: OidcSigningAlgorithm,
    /// PKCS#8 in base64url.
    pub(super) key: Secret,
}

/// A public key that verifies tokens, stored under its ID.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct OidcPublicKey {
    pub(super) algorithm: OidcSigningAlgorithm,
    /// The key in the form that aws-lc-rs verifies with, in base64url.
    pub(super) key: String,
    /// The same key as it is published: a JSON Web Key (RFC 7517).
    pub(crate) jwk: BTreeMap<String, String>,
    /// When a retired key stops being published and verifying tokens, in milliseconds since the
    /// Unix epoch. `None` until it is retired.
    #[serde(rename = "until")]
    pub(crate) expires_at_ms: Option<u64>,
}

impl StoredRecord for OidcPublicKey {
    const FOLDER: &str = "oidc-public-key";
}

fn crypto_failure<E>(_: E) -> Failure {
    Failure::Internal(
        "a cryptographic operation on an identity token signing key failed".to_owned(),
    )
}

/// Generates a signing key. RSA takes some tenths of a second, so it runs in the CPU pool.
pub(crate) async fn generate_key_pair(
    algorithm: OidcSigningAlgorithm,
) -> Result<(OidcPrivateKey, OidcPublicKey), Failure> {
    match algorithm.scheme() {
        OidcSignatureScheme::Rsa(_) => {
            cpu_pool::run_long(move || generate_key_pair_inline(algorithm)).await?
        }
        OidcSignatureScheme::Ecdsa(..) | OidcSignatureScheme::Ed25519 => {
            generate_key_pair_inline(algorithm)
        }
    }
}

pub(super) fn generate_key_pair_inline(
    algorithm: OidcSigningAlgorithm,
) -> Result<(OidcPrivateKey, OidcPublicKey), Failure> {
    let private: Zeroizing<Vec<u8>>;
    let (public, fields) = match algorithm.scheme() {
        OidcSignatureScheme::Rsa(_) => {
            let pair = rsa::KeyPair::generate(KeySize::Rsa2048).map_err(crypto_failure)?;
            let der: Pkcs8V1Der<'_> = pair.as_der().map_err(crypto_failure)?;
            private = Zeroizing::new(der.as_ref().to_vec());
            let public = pair.public_key();
            let n = public.modulus().big_endian_without_leading_zero();
            let e = public.exponent().big_endian_without_leading_zero();
            let fields = vec![
                ("kty", "RSA".to_owned()),
                ("n", encode_base64url(n)),
                ("e", encode_base64url(e)),
            ];
            (public.as_ref().to_vec(), fields)
        }
        OidcSignatureScheme::Ecdsa(scheme, curve) => {
            let pair = EcdsaKeyPair::generate(scheme).map_err(crypto_failure)?;
            private = Zeroizing::new(pair.to_pkcs8v1().map_err(crypto_failure)?.as_ref().to_vec());
            let public = pair.public_key().as_ref().to_vec();
            // Skip the byte that marks an uncompressed point.
            let point = public.get(1..).unwrap_or_default();
            let (x, y) = point.split_at(point.len() / 2);
            let fields = vec![
                ("kty", "EC".to_owned()),
                ("crv", curve.to_owned()),
                ("x", encode_base64url(x)),
                ("y", encode_base64url(y)),
            ];
            (public, fields)
        }
        OidcSignatureScheme::Ed25519 => {
            let pair = Ed25519KeyPair::generate().map_err(crypto_failure)?;
            private = Zeroizing::new(pair.to_pkcs8().map_err(crypto_failure)?.as_ref().to_vec());
            let public = pair.public_key().as_ref().to_vec();
            let fields = vec![
                ("kty", "OKP".to_owned()),
                ("crv", "Ed25519".to_owned()),
                ("x", encode_base64url(&public)),
            ];
            (public, fields)
        }
    };

    let id = random::uuid()?;
    let name = serde_json::to_value(algorithm).map_err(crypto_failure)?;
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

    let private = OidcPrivateKey {
        id,
        algorithm,
        key: encode_base64url(&*private).into(),
    };
    let public = OidcPublicKey {
        algorithm,
        key: encode_base64url(public),
        jwk,
        expires_at_ms: None,
    };
    Ok((private, public))
}

#[derive(Serialize, Deserialize)]
struct OidcJwsHeader {
    alg: OidcSigningAlgorithm,
    kid: String,
}

impl OidcPrivateKey {
    /// The left half of the hash of `text`, with this key's hash function: the value of an ID
    /// token's `at_hash` or `c_hash` claim.
    pub(crate) fn left_half_hash(&self, text: &str) -> String {
        let algorithm = match self.algorithm {
            OidcSigningAlgorithm::Rs256 | OidcSigningAlgorithm::Es256 => &digest::SHA256,
            OidcSigningAlgorithm::Rs384 | OidcSigningAlgorithm::Es384 => &digest::SHA384,
            OidcSigningAlgorithm::Rs512
            | OidcSigningAlgorithm::Es512
            | OidcSigningAlgorithm::EdDsa => &digest::SHA512,
        };
        let hash = digest::digest(algorithm, text.as_bytes());
        let half = hash.as_ref().len() / 2;
        encode_base64url(hash.as_ref().get(..half).unwrap_or_default())
    }

    /// Returns a signed JWT with these claims.
    pub(crate) async fn sign(&self, claims: &(impl Serialize + Sync)) -> Result<Secret, Failure> {
        let header = OidcJwsHeader {
            alg: self.algorithm,
            kid: self.id.clone(),
        };
        let header = serde_json::to_vec(&header).map_err(crypto_failure)?;
        let claims = serde_json::to_vec(claims).map_err(crypto_failure)?;
        let signing_input = jose::signing_input(header, claims);

        let key = Zeroizing::new(decode_base64url(self.key.reveal()).map_err(crypto_failure)?);
        let algorithm = self.algorithm;
        let is_heavy = !matches!(
            algorithm,
            OidcSigningAlgorithm::Es256 | OidcSigningAlgorithm::EdDsa
        );
        cpu_pool::run_on_cpu_pool_if(is_heavy, move || {
            algorithm.append_signature(&key, &signing_input)
        })
        .await?
    }
}

impl OidcSigningAlgorithm {
    /// Appends the signature to `signing_input`, which completes the JWT. `key` is PKCS#8.
    fn append_signature(self, key: &[u8], signing_input: &str) -> Result<Secret, Failure> {
        match self.scheme() {
            OidcSignatureScheme::Rsa(scheme) => {
                let pair = rsa::KeyPair::from_pkcs8(key).map_err(crypto_failure)?;
                jose::sign_with_rsa(&pair, scheme, signing_input).map_err(crypto_failure)
            }
            OidcSignatureScheme::Ecdsa(scheme, _) => {
                let pair = EcdsaKeyPair::from_pkcs8(scheme, key).map_err(crypto_failure)?;
                let signature = pair
                    .sign(&SystemRandom::new(), signing_input.as_bytes())
                    .map_err(crypto_failure)?;
                Ok(jose::append_signature(signing_input, signature))
            }
            OidcSignatureScheme::Ed25519 => {
                let pair = Ed25519KeyPair::from_pkcs8(key).map_err(crypto_failure)?;
                let signature = pair.sign(signing_input.as_bytes());
                Ok(jose::append_signature(signing_input, signature))
            }
        }
    }
}

/// A parsed token whose signature has not been verified yet.
pub(crate) struct UnverifiedOidcToken<'t> {
    /// The `kid` header: the ID of the key that supposedly signed the token.
    pub(crate) key_id: String,
    signing_input: &'t str,
    claims: &'t str,
    signature: Vec<u8>,
}

impl<'t> UnverifiedOidcToken<'t> {
    /// Returns `None` if `token` is not a JWT in compact form.
    pub(crate) fn parse(token: &'t str) -> Option<Self> {
        let (signing_input, signature) = token.rsplit_once('.')?;
        let (header, claims) = signing_input.split_once('.')?;
        let header: OidcJwsHeader = decode_json_part(header)?;
        Some(Self {
            key_id: header.kid,
            signing_input,
            claims,
            signature: decode_base64url(signature).ok()?,
        })
    }

    /// Returns the claims if the signature verifies with `key`.
    pub(crate) fn claims<T: DeserializeOwned>(&self, key: &OidcPublicKey) -> Option<T> {
        let public = decode_base64url(&key.key).ok()?;
        let algorithm = key.algorithm.to_jws_algorithm();
        if !algorithm.verifies(&public, self.signing_input.as_bytes(), &self.signature) {
            return None;
        }
        decode_json_part(self.claims)
    }
}

fn decode_json_part<T: DeserializeOwned>(part: &str) -> Option<T> {
    let json = decode_base64url(part).ok()?;
    serde_json::from_slice(&json).ok()
}
