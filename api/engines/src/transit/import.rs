//! Keys that come from elsewhere, and keys on their way there. A secret travels encrypted: its owner makes an AES key for it alone, encrypts the secret
//! with that (AES-KWP, RFC 5649) and the AES key for the server's wrapping key (RSA-OAEP), and sends both, one after the other.

use std::collections::BTreeMap;

use aws_lc_rs::{
    encoding::{AsBigEndian as _, AsDer as _, Pkcs8V1Der, PublicKeyX509Der},
    key_wrap::{AES_256, AesKek, KeyWrapPadded as _},
    rsa::{
        self, OAEP_SHA1_MGF1SHA1, OAEP_SHA256_MGF1SHA256, OAEP_SHA384_MGF1SHA384,
        OAEP_SHA512_MGF1SHA512, OaepAlgorithm, OaepPrivateDecryptingKey, OaepPublicEncryptingKey,
        PrivateDecryptingKey, PublicEncryptingKey,
    },
    signature::{
        self as s, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, PqdsaKeyPair, UnparsedPublicKey,
    },
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, Kept, Seconds, Secret,
    aside::{aside, aside_if, each},
    made, pem,
};
use zeroize::Zeroizing;

use super::{
    backup, bytes,
    crypto::{Bytes, failed},
    keys,
    kind::{Family, Kind},
    material::{self, Derivation, HMAC_SIZES, Material},
    ring::{Key, Ring, Version, encoded},
};

/// What others encrypt keys for: PKCS#8 in base64. Made when somebody asks for it first.
#[derive(Serialize, Deserialize)]
struct WrappingKey {
    key: Secret,
}

impl Kept for WrappingKey {
    const FOLDER: &str = "wrapping-key";
    const WRAPPED: bool = true;
}

/// The public wrapping key.
#[derive(Serialize, JsonSchema)]
pub(super) struct PublicKey {
    /// Public part of the RSA-4096 wrapping key, in PEM format.
    public_key: String,
}

/// Shows the public half of the wrapping key.
pub(super) async fn wrapping_key(cx: Cx<'_>, (): ()) -> Result<Data<PublicKey>, Failure> {
    let key = match cx.store.get::<WrappingKey>("").await? {
        Some(stored) => bytes(stored.key.reveal())?,
        None => {
            let key = material::make(Kind::Rsa4096, 0).await?;
            let stored = WrappingKey { key: encoded(&key) };
            cx.store.put("", &stored)?;
            key
        }
    };
    let public_key = aside(move || Material::plain(Kind::Rsa4096, &key).public());
    let public_key = public_key.await??.unwrap_or_default();
    Ok(Data(PublicKey { public_key }))
}

/// Makes the latest version of the key in `json`, a backup without its base64, the mount's wrapping key.
pub async fn transit_wrapping_key(cx: Cx<'_>, json: &[u8]) -> Result<(), Failure> {
    let (key, mut versions) = backup::parse(json).await?;
    let latest = versions.pop_last().map(|(_, version)| version.key);
    let latest = latest.filter(|secret| key.kind == Kind::Rsa4096 && !secret.reveal().is_empty());
    let key = latest.ok_or_else(|| Failure::bad("the wrapping key is no private RSA-4096 key"))?;
    cx.store.put("", &WrappingKey { key })
}

/// OAEP by the hash of this name.
fn oaep(hash: &str) -> Result<&'static OaepAlgorithm, Failure> {
    match hash.to_ascii_uppercase().as_str() {
        "" | "SHA256" => Ok(&OAEP_SHA256_MGF1SHA256),
        "SHA1" => Ok(&OAEP_SHA1_MGF1SHA1),
        "SHA384" => Ok(&OAEP_SHA384_MGF1SHA384),
        "SHA512" => Ok(&OAEP_SHA512_MGF1SHA512),
        _ => Err(Failure::BadRequest(format!(
            "unknown hash function: {hash}"
        ))),
    }
}

/// Opens what was encrypted for the wrapping key.
async fn opened(cx: Cx<'_>, ciphertext: &Secret, hash: &str) -> Result<Bytes, Failure> {
    let algorithm = oaep(hash)?;
    let sealed = bytes(ciphertext.reveal())?;
    let stored = cx.store.get::<WrappingKey>("").await?;
    let wrong = || Failure::bad("crypto/rsa: decryption error");
    let stored = bytes(stored.ok_or_else(wrong)?.key.reveal())?;
    aside(move || {
        let key = PrivateDecryptingKey::from_pkcs8(&stored).map_err(failed)?;
        let key = OaepPrivateDecryptingKey::new(key).map_err(failed)?;
        let parts = sealed.split_at_checked(key.key_size_bytes());
        let parts = parts.filter(|(_, wrapped)| !wrapped.is_empty());
        let (aes, wrapped) =
            parts.ok_or_else(|| Failure::bad("provided ciphertext is too short"))?;
        let mut out = Zeroizing::new(vec![0; key.min_output_size()]);
        let opened = key.decrypt(algorithm, aes, &mut out, None);
        let aes = opened.map_err(|_| wrong())?;
        unwrapped(aes, wrapped)
    })
    .await?
}

/// Undoes AES-KWP.
pub(super) fn unwrapped(aes: &[u8], wrapped: &[u8]) -> Result<Bytes, Failure> {
    if aes.len() != 32 {
        return Err(Failure::bad("expected ephemeral AES key to be 256-bit"));
    }
    let aes = AesKek::new(&AES_256, aes).map_err(failed)?;
    let mut out = Zeroizing::new(vec![0; wrapped.len()]);
    let opened = aes.unwrap_with_padding(wrapped, &mut out);
    let len = opened
        .map_err(|_| Failure::bad("kwp: failed to unwrap the key"))?
        .len();
    out.truncate(len);
    Ok(out)
}

/// Encrypts `secret` for another server's wrapping key.
fn closed(
    secret: &[u8],
    public: &[u8],
    algorithm: &'static OaepAlgorithm,
) -> Result<String, Failure> {
    let key = PublicEncryptingKey::from_der(public).map_err(failed)?;
    let key = OaepPublicEncryptingKey::new(key).map_err(failed)?;
    let aes = made::bytes(32)?;
    let mut out = vec![0; key.ciphertext_size()];
    let made = key.encrypt(algorithm, &aes, &mut out, None);
    let mut out = made.map_err(failed)?.to_vec();
    let aes = AesKek::new(&AES_256, &aes).map_err(failed)?;
    let mut wrapped = vec![0; secret.len() + 16];
    let wrapped = aes
        .wrap_with_padding(secret, &mut wrapped)
        .map_err(failed)?;
    out.extend_from_slice(wrapped);
    Ok(BASE64_STANDARD.encode(out))
}

/// A key that comes from elsewhere, as it is stored: a text says what is wrong with it. Asymmetric ones come as PKCS#8, but for ML-KEM.
pub(super) fn taken(kind: Kind, key: &[u8]) -> Result<Bytes, String> {
    let malformed = |_| {
        "error parsing asymmetric key: expected a PKCS#8 private key of the requested type"
            .to_owned()
    };
    let wrong_len = || {
        let (len, name) = (key.len(), kind.name());
        Err(format!("invalid key size {len} bytes for key type {name}"))
    };
    match kind.family() {
        Family::Aead(_) | Family::XChaCha if kind.secret_len() != Some(key.len()) => wrong_len(),
        Family::Hmac if !HMAC_SIZES.contains(&key.len()) => wrong_len(),
        Family::Aead(_) | Family::XChaCha | Family::Hmac => Ok(Zeroizing::new(key.to_vec())),
        Family::MlKem(set) if set.is_private_key(key) => Ok(Zeroizing::new(key.to_vec())),
        Family::MlKem(_) => Err(format!(
            "expected an expanded decapsulation key of type {}",
            kind.name()
        )),
        Family::Ed25519 => {
            let pair =
                Ed25519KeyPair::from_pkcs8_maybe_unchecked(key).map_err(|_| malformed(()))?;
            let seed = pair.seed().map_err(|_| malformed(()))?;
            let seed = seed.as_be_bytes().map_err(|_| malformed(()))?;
            Ok(Zeroizing::new(seed.as_ref().to_vec()))
        }
        Family::Ec(curve) => {
            let pair = EcdsaKeyPair::from_private_key_der(curve.asn1.0, key);
            let pair =
                pair.map_err(|_| format!("expected a private key on the curve {}", curve.name))?;
            let der = pair.to_pkcs8v1().map_err(|_| malformed(()))?;
            Ok(Zeroizing::new(der.as_ref().to_vec()))
        }
        Family::Rsa(size) => {
            let pair = rsa::KeyPair::from_pkcs8(key).map_err(|_| malformed(()))?;
            let (want, is) = (size.len(), pair.public_modulus_len());
            if want != is {
                return Err(format!(
                    "invalid key size: expected {want} bytes, got {is} bytes"
                ));
            }
            let der: Pkcs8V1Der<'_> = pair.as_der().map_err(|_| malformed(()))?;
            Ok(Zeroizing::new(der.as_ref().to_vec()))
        }
        Family::MlDsa(strength) => {
            let pair = PqdsaKeyPair::from_pkcs8(strength.signs, key).map_err(|_| malformed(()))?;
            // The seed stands last, if the key came with it.
            let der = pair
                .to_pkcs8v1()
                .map_err(|_| "the ML-DSA private key must include its seed".to_owned())?;
            let at = der.as_ref().len().saturating_sub(strength.signs.seed_len());
            let seed = Zeroizing::new(der.as_ref().get(at..).unwrap_or_default().to_vec());
            let again =
                PqdsaKeyPair::from_seed(strength.signs, &seed).map_err(|_| malformed(()))?;
            if again.public_key().as_ref() != pair.public_key().as_ref() {
                return Err(malformed(()));
            }
            Ok(seed)
        }
    }
}

/// A public key that comes from elsewhere, as `SubjectPublicKeyInfo`: as it is stored, or what is wrong with it.
pub(super) fn taken_public(kind: Kind, der: &[u8]) -> Result<Vec<u8>, String> {
    let wrong = |_| format!("expected a public key of type {}", kind.name());
    let parsed = match kind.family() {
        Family::Rsa(size) => {
            let key = PublicEncryptingKey::from_der(der).map_err(wrong)?;
            let (want, is) = (size.len(), key.key_size_bytes());
            if want != is {
                return Err(format!(
                    "invalid key size: expected {want} bytes, got {is} bytes"
                ));
            }
            return Ok(der.to_vec());
        }
        Family::Ec(curve) => UnparsedPublicKey::new(curve.asn1.1, der)
            .parse()
            .map_err(|_| format!("invalid curve: expected a public key of {}", curve.name)),
        Family::MlKem(set) if set.is_public_key(der) => return Ok(der.to_vec()),
        Family::MlKem(_) => return Err(wrong_form()),
        Family::Ed25519 => UnparsedPublicKey::new(&s::ED25519, der)
            .parse()
            .map_err(wrong),
        Family::MlDsa(strength) => UnparsedPublicKey::new(strength.verifies, der)
            .parse()
            .map_err(wrong),
        Family::Aead(_) | Family::XChaCha | Family::Hmac => {
            return Err("provided type does not support public_key import".to_owned());
        }
    };
    let der: PublicKeyX509Der<'_> = parsed?.as_der().map_err(|_| wrong_form())?;
    Ok(der.as_ref().to_vec())
}

fn wrong_form() -> String {
    "the public key is invalid for this key type".to_owned()
}

/// A key's secret, or its public key, as they are stored.
type Halves = (Secret, String);

/// What a request brings.
async fn brought(
    cx: Cx<'_>,
    kind: Kind,
    ciphertext: Option<&Secret>,
    public_key: Option<&str>,
    hash: &str,
) -> Result<Halves, Failure> {
    let refused = |why| Failure::BadRequest(format!("error importing key: {why}"));
    if let Some(ciphertext) = ciphertext {
        let key = opened(cx, ciphertext, hash).await?;
        let key = aside_if(kind.is_heavy(1), move || taken(kind, &key)).await?;
        return Ok((encoded(&key.map_err(refused)?), String::new()));
    }
    if !kind.is_asymmetric() {
        return Err(Failure::bad(
            "provided type does not support public_key import",
        ));
    }
    let pem = pem::first(public_key.unwrap_or_default());
    let pem =
        pem.ok_or_else(|| refused("error parsing public key: not in PEM format".to_owned()))?;
    let public = taken_public(kind, &pem).map_err(refused)?;
    Ok((Secret::default(), BASE64_STANDARD.encode(public)))
}

/// A key to import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Import {
    /// Name of the key to create.
    name: String,
    /// Type of the imported key.
    #[serde(rename = "type")]
    #[schemars(extend(
        "enum" = ["aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305", "ed25519", "ecdsa-p256",
            "ecdsa-p384", "ecdsa-p521", "rsa-2048", "rsa-3072", "rsa-4096", "mldsa-44", "mldsa-65", "mldsa-87", "mlkem-512",
            "mlkem-768", "mlkem-1024", "hmac"],
        "default" = "aes256-gcm96"
    ))]
    kind: String,
    /// Base64-encoded wrapped key: an ephemeral AES-256 key encrypted with RSA-OAEP under the wrapping key, followed by the key material
    /// wrapped under it with AES-KWP.
    ciphertext: Option<Secret>,
    /// Public key in PEM format, to import without its private key. Ignored if `ciphertext` is set.
    public_key: Option<String>,
    /// Hash function for RSA-OAEP.
    #[schemars(extend("enum" = ["SHA1", "SHA256", "SHA384", "SHA512"], "default" = "SHA256"))]
    hash_function: String,
    /// Allows rotation, which generates new versions of the key on this server.
    allow_rotation: bool,
    /// Derives a separate key for each `context`, which every operation must then supply. For symmetric and Ed25519 keys only.
    derived: bool,
    /// Must be false: imported keys do not support convergent encryption.
    convergent_encryption: bool,
    /// Allows the key material to be exported. Cannot be disabled later.
    exportable: bool,
    /// Allows plaintext backups of the key, if it is also `exportable`. Cannot be disabled later.
    allow_plaintext_backup: bool,
    /// Age after which the key is rotated on its next use: at least one hour, or 0 to disable automatic rotation. Requires
    /// `allow_rotation`.
    auto_rotate_period: Seconds,
}

/// Takes it in.
pub(super) async fn import(cx: Cx<'_>, ask: Import) -> Result<(), Failure> {
    if ask.convergent_encryption {
        return Err(Failure::bad(
            "a key for convergent encryption cannot be imported",
        ));
    }
    keys::check_period(ask.auto_rotate_period)?;
    if ask.auto_rotate_period.0 > 0 && !ask.allow_rotation {
        return Err(Failure::bad("auto_rotate_period needs allow_rotation=true"));
    }
    let kind = keys::kind_of(&ask.kind)
        .map_err(|_| Failure::BadRequest(format!("unknown key type: {}", ask.kind)))?;
    if ask.derived && !kind.derives() {
        return Err(keys::not_derived(kind));
    }
    if cx.store.get::<Key>(&ask.name).await?.is_some() {
        return Err(Failure::bad(
            "a key with this name exists; add a version to it with import_version",
        ));
    }
    let (ciphertext, public) = (ask.ciphertext.as_ref(), ask.public_key.as_deref());
    if ask.derived && ciphertext.is_none() {
        return Err(Failure::bad(
            "a derived Ed25519 key cannot be imported as a public key: its versions are secrets from which key pairs are derived",
        ));
    }
    let (secret, public) = brought(cx, kind, ciphertext, public, &ask.hash_function).await?;
    let mut key = Key {
        kind,
        derived: ask.derived,
        derivation: Derivation::Counter,
        imported: true,
        allow_rotation: ask.allow_rotation,
        exportable: ask.exportable,
        allow_plaintext_backup: ask.allow_plaintext_backup,
        auto_rotate_period: ask.auto_rotate_period,
        ..Key::default()
    };
    if kind == Kind::Hmac {
        let len = bytes(secret.reveal())?.len();
        key.key_size = u32::try_from(len).unwrap_or_default();
    }
    key.add(cx, &ask.name, secret, public)
}

/// A key version to import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct ImportVersion {
    /// Name of the key.
    name: String,
    /// Base64-encoded wrapped key: an ephemeral AES-256 key encrypted with RSA-OAEP under the wrapping key, followed by the key material
    /// wrapped under it with AES-KWP.
    ciphertext: Option<Secret>,
    /// Public key in PEM format, to import without its private key. Ignored if `ciphertext` is set.
    public_key: Option<String>,
    /// Hash function for RSA-OAEP.
    #[schemars(extend("enum" = ["SHA1", "SHA256", "SHA384", "SHA512"], "default" = "SHA256"))]
    hash_function: String,
    /// Existing version that has only a public key, to which the private key is added. If omitted, a new version is created, unless the
    /// private key completes the latest version.
    version: Option<u32>,
}

/// Takes it in.
pub(super) async fn import_version(cx: Cx<'_>, ask: ImportVersion) -> Result<(), Failure> {
    let Some(mut key) = cx.store.get::<Key>(&ask.name).await? else {
        return Err(Failure::BadRequest(format!(
            "key {} does not exist; import its first version with keys/NAME/import",
            ask.name
        )));
    };
    if !key.imported {
        return Err(Failure::bad("import_version needs a key that was imported"));
    }
    let (ciphertext, public) = (ask.ciphertext.as_ref(), ask.public_key.as_deref());
    let (secret, public) = brought(cx, key.kind, ciphertext, public, &ask.hash_function).await?;
    let number = ask.version.unwrap_or(key.latest());
    if !key.made.contains_key(&number) {
        return Err(Failure::bad("no such key version"));
    }
    let old = Key::secrets(cx.store, &ask.name, number).await?;
    let is_half = old.key == Secret::default();
    let refused = if !is_half {
        "private key imported, key version cannot be updated"
    } else if ciphertext.is_none() {
        "this key version has its public key already"
    } else {
        let new = bytes(secret.reveal())?;
        let fits = Material::plain(key.kind, &new).public_der()? == *bytes(&old.public)?;
        if fits {
            let whole = Version {
                key: secret,
                public: String::new(),
                ..old
            };
            return key.store_with(cx.store, &ask.name, [(number, &whole)]);
        }
        "cannot import key, key pair does not match"
    };
    if ask.version.is_some() {
        return Err(Failure::bad(refused));
    }
    if key.kind == Kind::Hmac {
        let len = bytes(secret.reveal())?.len();
        key.key_size = u32::try_from(len).unwrap_or_default();
    }
    key.add(cx, &ask.name, secret, public)
}

/// Selects a key to export, and the key that wraps it.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Transfer {
    /// Name of the RSA key to wrap with, usually the imported wrapping key of the destination server.
    destination: String,
    /// Name of the key to export. It must be exportable.
    source: String,
    /// Key version to export, or `latest`. Empty exports all versions from `min_decryption_version` on.
    version: String,
    /// Hash function for RSA-OAEP.
    #[schemars(extend("enum" = ["SHA1", "SHA256", "SHA384", "SHA512"], "default" = "SHA256"))]
    hash: String,
}

/// Wrapped key material for `import`.
#[derive(Serialize, JsonSchema)]
pub(super) struct Transferred {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// Wrapped key material by version, for the `ciphertext` field of `import`.
    keys: BTreeMap<u32, String>,
}

/// Encrypts a key for another server.
pub(super) async fn byok_export(cx: Cx<'_>, ask: Transfer) -> Result<Data<Transferred>, Failure> {
    let algorithm = oaep(&ask.hash)?;
    let destination = Ring::of(cx, &ask.destination).await?;
    let mut destination =
        destination.ok_or_else(|| Failure::bad("no such destination key to export to"))?;
    let source = Ring::of(cx, &ask.source).await?;
    let mut source = source.ok_or_else(|| Failure::bad("no such source key for export"))?;
    if !source.key.exportable {
        return Err(Failure::bad("key is not exportable"));
    }
    if !destination.key.kind.is_rsa() {
        return Err(Failure::bad(
            "unsupported key type in use; must be a rsa key",
        ));
    }
    let latest = destination.key.latest();
    destination.load(cx, &ask.destination, vec![latest]).await?;
    let public = destination
        .once(move |ring| ring.whole(latest)?.public_der())
        .await?;
    let numbers = source.key.exported_versions(&ask.version)?;
    source.load(cx, &ask.source, numbers.clone()).await?;
    let kind = source.key.type_name();
    let keys = each(numbers, move |number| {
        let material = source.whole(number)?;
        if !material.is_whole() {
            return Err(Failure::bad("this key version has no private key"));
        }
        let secret = material.transferable()?;
        Ok((number, closed(&secret, &public, algorithm)?))
    });
    let keys = keys.await?.into_iter().collect();
    Ok(Data(Transferred {
        name: ask.source,
        kind,
        keys,
    }))
}
