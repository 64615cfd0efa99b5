//! `sign`, `verify` and `hmac`.

use aws_lc_rs::constant_time;
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Cx, Failure, Secret, encoding,
    managed::{ManagedKey, Reference},
};

use super::{
    ItemResult, Items, bytes,
    effort::Payload,
    first, input,
    kind::{Family, Kind},
    managed,
    manner::{Manner, Salt},
    material::mac,
    ring::{Key, Ring},
};

/// Longest salt: of a key with 4096 bits.
const LONGEST_SALT: usize = 478;

/// A batch item to sign, verify or generate an HMAC for.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Item {
    /// Base64-encoded input data.
    input: Option<Secret>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// For `verify`: signature as returned by `sign`.
    signature: Option<String>,
    /// For `verify`: HMAC as returned by `hmac`.
    hmac: Option<String>,
    /// Not supported: rejected for Ed25519 and ML-DSA keys, and ignored for other keys.
    signature_context: String,
    /// Caller's identifier for the batch item, returned with its result.
    reference: String,
}

impl Payload for Item {
    fn size(&self) -> usize {
        self.input.as_ref().map_or("", Secret::reveal).len() + self.context.len()
    }
}

/// Data, or a batch of it, to sign, verify or generate an HMAC for.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Ask {
    /// Name of the key.
    name: String,
    /// Base64-encoded input data.
    input: Option<Secret>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// For `verify`: signature as returned by `sign`.
    signature: Option<String>,
    /// For `verify`: HMAC as returned by `hmac`.
    hmac: Option<String>,
    /// Not supported: rejected for Ed25519 and ML-DSA keys, and ignored for other keys.
    signature_context: String,
    /// Items to process in one request. If set, the top-level `input`, `context`, `signature` and `hmac` are ignored.
    #[serde(default, deserialize_with = "strongroom_kit::fields::ignore_null")]
    batch_input: Option<Vec<Item>>,
    /// Hash algorithm. Ignored for Ed25519 and ML-DSA signatures. `none` requires `prehashed` and the signature algorithm `pkcs1v15`. Use
    /// `sha1` only for legacy systems.
    #[schemars(extend(
        "enum" = ["sha1", "sha2-224", "sha2-256", "sha2-384", "sha2-512", "sha3-224", "sha3-256", "sha3-384", "sha3-512", "none"],
        "default" = "sha2-256"
    ))]
    hash_algorithm: String,
    /// Older name of `hash_algorithm`.
    algorithm: String,
    /// Hash algorithm, such as `sha2-256`. Takes precedence over `hash_algorithm`.
    urlalgorithm: String,
    /// Treats the input as a hash that was already computed with `hash_algorithm`. For RSA and ECDSA keys.
    prehashed: bool,
    /// Signature scheme for RSA keys.
    #[schemars(extend("enum" = ["pss", "pkcs1v15"], "default" = "pss"))]
    signature_algorithm: String,
    /// Salt length for RSA-PSS: `auto` (the maximum when signing, and detected when verifying), `hash` (the length of the hash), or a
    /// number of bytes.
    #[schemars(extend("default" = "auto"))]
    salt_length: String,
    /// Signature encoding. `asn1` uses DER for ECDSA, and standard base64. `jws` uses fixed-width ECDSA values, and unpadded base64url.
    #[schemars(extend("enum" = ["asn1", "jws"], "default" = "asn1"))]
    marshaling_algorithm: String,
    /// For `sign` and `hmac`: key version to use. 0 uses the latest version.
    key_version: i64,
}

impl Ask {
    fn hash(&self) -> &str {
        first(
            &[&self.urlalgorithm, &self.hash_algorithm, &self.algorithm],
            "sha2-256",
        )
    }

    fn manner(&self, kind: Kind) -> Result<Manner, Failure> {
        let hash = self.hash();
        if !matches!(hash, "sha2-256" | "none") && mac(hash, &[0], &[]).is_none() {
            return Err(Failure::BadRequest(if hash == "mldsa-mu" {
                "the hash algorithm mldsa-mu (external mu) is not supported: send the message itself".to_owned()
            } else {
                format!("invalid hash algorithm {hash:?}")
            }));
        }
        if hash == "none"
            && signs_hashes(kind)
            && !(self.prehashed && self.signature_algorithm == "pkcs1v15")
        {
            return Err(Failure::bad(
                "hash_algorithm=none works only with prehashed=true and signature_algorithm=pkcs1v15",
            ));
        }
        let pkcs1 = match self.signature_algorithm.as_str() {
            "" | "pss" => false,
            "pkcs1v15" => true,
            other => {
                return Err(Failure::BadRequest(format!(
                    "unsupported rsa signature algorithm {other}"
                )));
            }
        };
        let invalid =
            || Failure::BadRequest(format!("salt length is invalid: {}", self.salt_length));
        let salt = match self.salt_length.as_str() {
            "" | "auto" | "0" => Salt::Auto,
            "hash" | "-1" => Salt::Hash,
            length => {
                let length: usize = length.parse().map_err(|_| invalid())?;
                if length > LONGEST_SALT {
                    return Err(invalid());
                }
                Salt::Bytes(length)
            }
        };
        let jws = match self.marshaling_algorithm.as_str() {
            "" | "asn1" => false,
            "jws" => true,
            other => {
                return Err(Failure::BadRequest(format!(
                    "invalid marshaling type {other:?}"
                )));
            }
        };
        Ok(Manner {
            hash: hash.to_owned(),
            prehashed: self.prehashed,
            pkcs1,
            salt,
            jws,
        })
    }

    /// Warnings for the fields that a signature by this type of key ignores.
    fn warnings(&self, kind: Kind, items: &Items<Item>) -> Result<Vec<String>, Failure> {
        check_context(kind, &self.signature_context)?;
        let mut warnings = Vec::new();
        let has_context = !self.signature_context.is_empty()
            || items.iter().any(|item| !item.signature_context.is_empty());
        if has_context && signs_hashes(kind) {
            warnings.push(format!(
                "signature_context is ignored: key type {} does not use it",
                kind.name()
            ));
        }
        // Vault refuses this, and OpenBao signs the input as a message.
        if self.prehashed && !signs_hashes(kind) {
            warnings.push(format!(
                "prehashed is ignored: key type {} makes pure signatures, so the input is treated as the message",
                kind.name()
            ));
        }
        Ok(warnings)
    }

    fn items(&mut self) -> Result<Items<Item>, Failure> {
        let alone = Item {
            input: Some(self.input.take().unwrap_or_default()),
            context: std::mem::take(&mut self.context),
            signature: self.signature.take(),
            hmac: self.hmac.take(),
            signature_context: self.signature_context.clone(),
            reference: String::new(),
        };
        Items::of(self.batch_input.take(), alone, |item| {
            std::mem::take(&mut item.reference)
        })
    }
}

fn signs_hashes(kind: Kind) -> bool {
    matches!(kind.family(), Family::Rsa(_) | Family::Ec(_))
}

/// A signature that ignored its context would be valid in every other.
fn check_context(kind: Kind, signature_context: &str) -> Result<(), Failure> {
    if signature_context.is_empty() || signs_hashes(kind) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "only pure {} signatures are supported, signature_context must be empty",
        kind.name()
    )))
}

async fn ring(cx: Cx<'_>, name: &str, why: &str, is_new: bool) -> Result<Ring, Failure> {
    let found = if is_new {
        Ring::fresh(cx, name).await?
    } else {
        Ring::of(cx, name).await?
    };
    found.ok_or_else(|| Failure::bad(why))
}

fn check_kind(key: &Key, what: &str) -> Result<(), Failure> {
    if key.kind.signs() {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "key type {} does not support {what}",
        key.kind.name()
    )))
}

#[derive(Serialize, JsonSchema)]
struct Signed {
    /// Signature, prefixed with `vault:v` and the key version.
    signature: String,
    /// Key version that signed the data.
    key_version: u32,
    /// Public key derived for the context. Returned only for derived keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    public_key: Option<String>,
    /// Copy of `public_key` in batch results, for compatibility with Vault.
    #[serde(skip_serializing_if = "Option::is_none")]
    publickey: Option<String>,
}

impl ItemResult for Signed {}

/// Signs.
pub(super) async fn sign(cx: Cx<'_>, mut ask: Ask) -> Result<Answer, Failure> {
    let mut ring = ring(cx, &ask.name, "signing key not found", true).await?;
    check_kind(&ring.key, "signing")?;
    let manner = ask.manner(ring.key.kind)?;
    let items = ask.items()?;
    let number = ring.key.newest(ask.key_version, "signing")?;
    let warnings = ask.warnings(ring.key.kind, &items)?;
    let answer = if let Some(id) = ring.key.managed.get(&number) {
        let key = cx.request.managed_keys.find(Reference::Id(id)).await?;
        Box::pin(sign_in_hsm(&key, number, items, &manner)).await?
    } else {
        ring.load(cx, &ask.name, vec![number]).await?;
        sign_items(ring, number, items, manner).await?
    };
    Ok(warnings.into_iter().fold(answer, Answer::warn))
}

async fn sign_items(
    ring: Ring,
    number: u32,
    items: Items<Item>,
    manner: Manner,
) -> Result<Answer, Failure> {
    let is_batch = items.is_batch;
    ring.answer(items, None, move |ring, item| {
        check_context(ring.key.kind, &item.signature_context)?;
        let message = item.input.ok_or_else(|| Failure::bad("missing input"))?;
        let (message, context) = (input(message.reveal())?, bytes(&item.context)?);
        let material = ring.material(number, &context)?;
        let signature = material.sign(&message, &manner)?;
        let public_key = if ring.key.derived {
            material.public()?
        } else {
            None
        };
        Ok(Signed {
            signature: text(number, &signature, &manner),
            key_version: number,
            publickey: public_key.clone().filter(|_| is_batch),
            public_key,
        })
    })
    .await
}

async fn sign_in_hsm(
    key: &ManagedKey,
    number: u32,
    asked: Items<Item>,
    manner: &Manner,
) -> Result<Answer, Failure> {
    let work = |item: Item| async move {
        let message = item.input.ok_or_else(|| Failure::bad("missing input"))?;
        let signature = managed::sign(key, &input(message.reveal())?, manner).await?;
        Ok(Signed {
            signature: text(number, &signature, manner),
            key_version: number,
            public_key: None,
            publickey: None,
        })
    };
    asked.answer_in_turn(None, work).await
}

/// A signature as clients get it.
fn text(number: u32, signature: &[u8], manner: &Manner) -> String {
    let signature = if manner.jws {
        BASE64_URL_SAFE_NO_PAD.encode(signature)
    } else {
        BASE64_STANDARD.encode(signature)
    };
    format!("vault:v{number}:{signature}")
}

#[derive(Serialize, JsonSchema)]
struct Verdict {
    /// Whether the signature or HMAC is valid.
    valid: bool,
}

impl ItemResult for Verdict {
    fn on_error() -> Option<Self> {
        Some(Self { valid: false })
    }
}

/// Verifies.
pub(super) async fn verify(cx: Cx<'_>, mut ask: Ask) -> Result<Answer, Failure> {
    let items = ask.items()?;
    let by_signature = items.iter().any(|item| item.signature.is_some());
    let complete = |item: &Item| by_signature == item.signature.is_some();
    if !by_signature && !items.iter().any(|item| item.hmac.is_some()) {
        return Err(Failure::bad(
            "neither a 'signature' nor an 'hmac' were given to verify",
        ));
    }
    if !items.iter().all(complete) {
        return Err(Failure::bad(
            "some elements of batch_input are missing 'signature'",
        ));
    }
    let why = if by_signature {
        "signature verification key not found"
    } else {
        "encryption key not found"
    };
    let mut ring = ring(cx, &ask.name, why, false).await?;
    let warnings = if by_signature {
        check_kind(&ring.key, "verification")?;
        ask.warnings(ring.key.kind, &items)?
    } else {
        Vec::new()
    };
    let manner = ask.manner(ring.key.kind)?;
    let texts = items.iter().filter_map(|item| {
        let text = item.signature.as_ref().or(item.hmac.as_ref())?;
        Some(ring.key.parse(text, "").ok()?.0)
    });
    let wanted: Vec<_> = texts.collect();
    ring.load(cx, &ask.name, wanted).await?;
    let answer = ring.answer(items, None, move |ring, item| {
        let message = item.input.ok_or_else(|| Failure::bad("missing input"))?;
        let message = input(message.reveal())?;
        let valid = match (item.signature, item.hmac) {
            (Some(signature), _) => {
                check_context(ring.key.kind, &item.signature_context)?;
                let (number, body) = ring.key.parse(&signature, "signature")?;
                let body = if manner.jws {
                    encoding::base64_url(body)
                } else {
                    encoding::base64(body)
                };
                let body = body.map_err(|_| Failure::bad("invalid base64 signature value"))?;
                let context = bytes(&item.context)?;
                let material = ring.material(number, &context)?;
                material.verify(&message, &body, &manner)?
            }
            (None, hmac) => {
                let hmac = hmac.unwrap_or_default();
                let (number, body) = ring.key.parse(&hmac, "HMAC to verify")?;
                let body = bytes(body)?;
                let right = hashed(ring, number, &manner.hash, &message)?;
                constant_time::verify_slices_are_equal(&right, &body).is_ok()
            }
        };
        Ok(Verdict { valid })
    });
    Ok(warnings.into_iter().fold(answer.await?, Answer::warn))
}

fn hashed(ring: &Ring, number: u32, hash: &str, message: &[u8]) -> Result<Vec<u8>, Failure> {
    if hash == "none" {
        return Err(Failure::bad("algorithm cannot be none"));
    }
    let made = mac(hash, ring.hmac_key(number)?, message);
    made.ok_or_else(|| Failure::BadRequest(format!("unsupported algorithm {hash:?}")))
}

#[derive(Serialize, JsonSchema)]
struct Hashed {
    /// HMAC, prefixed with `vault:v` and the key version.
    hmac: String,
}

impl ItemResult for Hashed {}

/// Makes an HMAC.
pub(super) async fn hmac(cx: Cx<'_>, mut ask: Ask) -> Result<Answer, Failure> {
    if ask.batch_input.is_none() && ask.input.is_none() {
        return Err(Failure::bad("missing input for HMAC"));
    }
    let hash = ask.hash().to_owned();
    let items = ask.items()?;
    let mut ring = ring(cx, &ask.name, "encryption key not found", true).await?;
    let latest = ring.key.latest();
    let number = match u32::try_from(ask.key_version) {
        Ok(0) => latest,
        Ok(number) if number <= latest => number,
        _ => {
            return Err(Failure::BadRequest(format!(
                "key version does not exist; latest key version is {latest}"
            )));
        }
    };
    if number
        < ring
            .key
            .min_decryption_version
            .max(ring.key.min_encryption_version)
    {
        return Err(Failure::bad(
            "cannot generate HMAC: the key version is below min_encryption_version",
        ));
    }
    ring.load(cx, &ask.name, vec![number]).await?;
    ring.answer(items, None, move |ring, item| {
        let message = item
            .input
            .ok_or_else(|| Failure::bad("missing input for HMAC"))?;
        let made = hashed(ring, number, &hash, &input(message.reveal())?)?;
        Ok(Hashed {
            hmac: format!("vault:v{number}:{}", BASE64_STANDARD.encode(made)),
        })
    })
    .await
}
