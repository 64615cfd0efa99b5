//! Import of external keys, and their export to other servers (BYOK: bring your own key).
//!
//! At these endpoints, secret key material is always sent encrypted. The sender generates an
//! ephemeral AES key, and sends that key encrypted with the server's wrapping key (RSA-OAEP),
//! followed by the key material wrapped with the AES key (AES-KWP, RFC 5649).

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
        self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, PqdsaKeyPair, UnparsedPublicKey,
    },
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, Seconds, Secret, StoredRecord,
    cpu_pool::{map_on_cpu_pool, run_on_cpu_pool, run_on_cpu_pool_if},
    pem, random,
};
use zeroize::Zeroizing;

use super::{
    backup,
    crypto::{ZeroizingBytes, crypto_failure},
    decode_base64,
    key_type::{TransitKeyFamily, TransitKeyType},
    keys,
    material::{self, HMAC_KEY_SIZES, TransitKdf, TransitKeyMaterial},
    named_key::{LoadedTransitKey, TransitKeyMetadata, TransitVersionRecord, encode_base64},
};

/// The mount's RSA key with which clients wrap keys for import, as PKCS#8 in base64. Generated when
/// it is first read.
#[derive(Serialize, Deserialize)]
struct TransitWrappingKey {
    key: Secret,
}

impl StoredRecord for TransitWrappingKey {
    const FOLDER: &str = "wrapping-key";
    const WRAPPED: bool = true;
}

/// The public wrapping key.
#[derive(Serialize, JsonSchema)]
pub(super) struct TransitWrappingKeyResponse {
    /// Public part of the RSA-4096 wrapping key, in PEM format.
    public_key: String,
}

/// Returns the public wrapping key, generating the key pair on first use.
pub(super) async fn read_wrapping_key(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<TransitWrappingKeyResponse>, Failure> {
    let key = match cx.store.get::<TransitWrappingKey>("").await? {
        Some(stored) => decode_base64(stored.key.reveal())?,
        None => {
            let key = material::generate_key(TransitKeyType::Rsa4096, 0).await?;
            let stored = TransitWrappingKey {
                key: encode_base64(&key),
            };
            cx.store.put("", &stored)?;
            key
        }
    };
    let public_key = run_on_cpu_pool(move || {
        TransitKeyMaterial::new(TransitKeyType::Rsa4096, &key).public_key()
    });
    let public_key = public_key.await??.unwrap_or_default();
    Ok(Data(TransitWrappingKeyResponse { public_key }))
}

/// Stores the latest version of the key in `json`, a base64-decoded backup, as the mount's wrapping
/// key. Only `strongroom operator import` uses it.
pub async fn transit_wrapping_key(cx: Cx<'_>, json: &[u8]) -> Result<(), Failure> {
    let (key, mut versions) = backup::parse_backup(json).await?;
    let latest = versions.pop_last().map(|(_, version)| version.key);
    let key = match latest {
        Some(secret) if key.kind == TransitKeyType::Rsa4096 && !secret.reveal().is_empty() => {
            secret
        }
        _ => {
            return Err(Failure::bad_request(
                "the wrapping key is no private RSA-4096 key",
            ));
        }
    };
    cx.store.put("", &TransitWrappingKey { key })
}

/// Returns the OAEP variant that uses the named hash. An empty name means SHA-256.
fn oaep_algorithm(hash: &str) -> Result<&'static OaepAlgorithm, Failure> {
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

/// Decrypts key material that was wrapped for the mount's wrapping key.
async fn unwrap_imported_key(
    cx: Cx<'_>,
    ciphertext: &Secret,
    hash: &str,
) -> Result<ZeroizingBytes, Failure> {
    let algorithm = oaep_algorithm(hash)?;
    let ciphertext_bytes = decode_base64(ciphertext.reveal())?;
    let wrapping_key = cx.store.get::<TransitWrappingKey>("").await?;
    let decryption_error = || Failure::bad_request("crypto/rsa: decryption error");
    let wrapping_key = decode_base64(wrapping_key.ok_or_else(decryption_error)?.key.reveal())?;
    run_on_cpu_pool(move || {
        let key = PrivateDecryptingKey::from_pkcs8(&wrapping_key).map_err(crypto_failure)?;
        let key = OaepPrivateDecryptingKey::new(key).map_err(crypto_failure)?;
        let parts = ciphertext_bytes.split_at_checked(key.key_size_bytes());
        let parts = parts.filter(|(_, wrapped)| !wrapped.is_empty());
        let (ephemeral_key, wrapped) =
            parts.ok_or_else(|| Failure::bad_request("provided ciphertext is too short"))?;
        let mut out = Zeroizing::new(vec![0; key.min_output_size()]);
        let decrypted = key.decrypt(algorithm, ephemeral_key, &mut out, None);
        let ephemeral_key = decrypted.map_err(|_| decryption_error())?;
        unwrap_aes_kwp(ephemeral_key, wrapped)
    })
    .await?
}

/// Unwraps key material with AES-KWP.
pub(super) fn unwrap_aes_kwp(
    ephemeral_key: &[u8],
    wrapped: &[u8],
) -> Result<ZeroizingBytes, Failure> {
    if ephemeral_key.len() != 32 {
        return Err(Failure::bad_request(
            "expected ephemeral AES key to be 256-bit",
        ));
    }
    let ephemeral_key = AesKek::new(&AES_256, ephemeral_key).map_err(crypto_failure)?;
    let mut out = Zeroizing::new(vec![0; wrapped.len()]);
    let decrypted = ephemeral_key.unwrap_with_padding(wrapped, &mut out);
    let len = decrypted
        .map_err(|_| Failure::bad_request("kwp: failed to unwrap the key"))?
        .len();
    out.truncate(len);
    Ok(out)
}

/// Encrypts `secret` for another server's wrapping key.
fn wrap_for_export(
    secret: &[u8],
    wrapping_key_der: &[u8],
    algorithm: &'static OaepAlgorithm,
) -> Result<String, Failure> {
    let key = PublicEncryptingKey::from_der(wrapping_key_der).map_err(crypto_failure)?;
    let key = OaepPublicEncryptingKey::new(key).map_err(crypto_failure)?;
    let ephemeral_key = random::bytes(32)?;
    let mut out = vec![0; key.ciphertext_size()];
    let encrypted_key = key.encrypt(algorithm, &ephemeral_key, &mut out, None);
    let mut out = encrypted_key.map_err(crypto_failure)?.to_vec();
    let ephemeral_key = AesKek::new(&AES_256, &ephemeral_key).map_err(crypto_failure)?;
    let mut wrapped = vec![0; secret.len() + 16];
    let wrapped = ephemeral_key
        .wrap_with_padding(secret, &mut wrapped)
        .map_err(crypto_failure)?;
    out.extend_from_slice(wrapped);
    Ok(BASE64_STANDARD.encode(out))
}

/// Validates an imported key and converts it to its stored form. Asymmetric keys must be PKCS#8,
/// except for ML-KEM. The error is a message for the client.
pub(super) fn parse_private_key(
    kind: TransitKeyType,
    key: &[u8],
) -> Result<ZeroizingBytes, String> {
    let malformed = |_| {
        "error parsing asymmetric key: expected a PKCS#8 private key of the requested type"
            .to_owned()
    };
    let invalid_len = || {
        let len = key.len();
        let name = kind.name();
        Err(format!("invalid key size {len} bytes for key type {name}"))
    };

    match kind.family() {
        TransitKeyFamily::Aead(_) | TransitKeyFamily::XChaCha
            if kind.secret_len() != Some(key.len()) =>
        {
            invalid_len()
        }
        TransitKeyFamily::Hmac if !HMAC_KEY_SIZES.contains(&key.len()) => invalid_len(),
        TransitKeyFamily::Aead(_) | TransitKeyFamily::XChaCha | TransitKeyFamily::Hmac => {
            Ok(Zeroizing::new(key.to_vec()))
        }
        TransitKeyFamily::MlKem(ml_kem) if ml_kem.is_valid_private_key(key) => {
            Ok(Zeroizing::new(key.to_vec()))
        }
        TransitKeyFamily::MlKem(_) => Err(format!(
            "expected an expanded decapsulation key of type {}",
            kind.name()
        )),
        TransitKeyFamily::Ed25519 => {
            let pair =
                Ed25519KeyPair::from_pkcs8_maybe_unchecked(key).map_err(|_| malformed(()))?;
            let seed = pair.seed().map_err(|_| malformed(()))?;
            let seed = seed.as_be_bytes().map_err(|_| malformed(()))?;
            Ok(Zeroizing::new(seed.as_ref().to_vec()))
        }
        TransitKeyFamily::Ec(curve) => {
            let pair = EcdsaKeyPair::from_private_key_der(curve.asn1.signing, key);
            let pair =
                pair.map_err(|_| format!("expected a private key on the curve {}", curve.name))?;
            let der = pair.to_pkcs8v1().map_err(|_| malformed(()))?;
            Ok(Zeroizing::new(der.as_ref().to_vec()))
        }
        TransitKeyFamily::Rsa(size) => {
            let pair = rsa::KeyPair::from_pkcs8(key).map_err(|_| malformed(()))?;
            let expected_len = size.len();
            let actual_len = pair.public_modulus_len();
            if expected_len != actual_len {
                return Err(format!(
                    "invalid key size: expected {expected_len} bytes, got {actual_len} bytes"
                ));
            }
            let der: Pkcs8V1Der<'_> = pair.as_der().map_err(|_| malformed(()))?;
            Ok(Zeroizing::new(der.as_ref().to_vec()))
        }
        TransitKeyFamily::MlDsa(ml_dsa) => {
            let pair = PqdsaKeyPair::from_pkcs8(ml_dsa.signing, key).map_err(|_| malformed(()))?;
            // The encoding ends with the seed, if the imported key had one.
            let der = pair
                .to_pkcs8v1()
                .map_err(|_| "the ML-DSA private key must include its seed".to_owned())?;
            let seed_offset = der.as_ref().len().saturating_sub(ml_dsa.signing.seed_len());
            let seed = Zeroizing::new(der.as_ref().get(seed_offset..).unwrap_or_default().to_vec());
            let from_seed =
                PqdsaKeyPair::from_seed(ml_dsa.signing, &seed).map_err(|_| malformed(()))?;
            if from_seed.public_key().as_ref() != pair.public_key().as_ref() {
                return Err(malformed(()));
            }
            Ok(seed)
        }
    }
}

/// Validates an imported `SubjectPublicKeyInfo` and converts it to its stored form. The error is a
/// message for the client.
pub(super) fn parse_public_key(kind: TransitKeyType, der: &[u8]) -> Result<Vec<u8>, String> {
    let wrong_type = |_| format!("expected a public key of type {}", kind.name());
    let parsed = match kind.family() {
        TransitKeyFamily::Rsa(size) => {
            let key = PublicEncryptingKey::from_der(der).map_err(wrong_type)?;
            let expected_len = size.len();
            let actual_len = key.key_size_bytes();
            if expected_len != actual_len {
                return Err(format!(
                    "invalid key size: expected {expected_len} bytes, got {actual_len} bytes"
                ));
            }
            return Ok(der.to_vec());
        }
        TransitKeyFamily::Ec(curve) => UnparsedPublicKey::new(curve.asn1.verification, der)
            .parse()
            .map_err(|_| format!("invalid curve: expected a public key of {}", curve.name)),
        TransitKeyFamily::MlKem(ml_kem) if ml_kem.is_valid_public_key(der) => {
            return Ok(der.to_vec());
        }
        TransitKeyFamily::MlKem(_) => return Err(invalid_public_key_message()),
        TransitKeyFamily::Ed25519 => UnparsedPublicKey::new(&signature::ED25519, der)
            .parse()
            .map_err(wrong_type),
        TransitKeyFamily::MlDsa(ml_dsa) => UnparsedPublicKey::new(ml_dsa.verification, der)
            .parse()
            .map_err(wrong_type),
        TransitKeyFamily::Aead(_) | TransitKeyFamily::XChaCha | TransitKeyFamily::Hmac => {
            return Err("provided type does not support public_key import".to_owned());
        }
    };

    let der: PublicKeyX509Der<'_> = parsed?.as_der().map_err(|_| invalid_public_key_message())?;
    Ok(der.as_ref().to_vec())
}

fn invalid_public_key_message() -> String {
    "the public key is invalid for this key type".to_owned()
}

/// Imported key material in its stored form, in base64. Only one of the fields is set.
struct ImportedTransitMaterial {
    secret: Secret,
    /// `SubjectPublicKeyInfo`, for an import without the private key.
    public: String,
}

/// Unwraps and validates `ciphertext` or, if there is none, parses `public_key`.
async fn decode_key_material(
    cx: Cx<'_>,
    kind: TransitKeyType,
    ciphertext: Option<&Secret>,
    public_key: Option<&str>,
    hash: &str,
) -> Result<ImportedTransitMaterial, Failure> {
    let import_error = |reason| Failure::BadRequest(format!("error importing key: {reason}"));
    if let Some(ciphertext) = ciphertext {
        let key = unwrap_imported_key(cx, ciphertext, hash).await?;
        let key = run_on_cpu_pool_if(kind.needs_cpu_pool(1), move || {
            parse_private_key(kind, &key)
        })
        .await?;
        return Ok(ImportedTransitMaterial {
            secret: encode_base64(&key.map_err(import_error)?),
            public: String::new(),
        });
    }

    if !kind.is_asymmetric() {
        return Err(Failure::bad_request(
            "provided type does not support public_key import",
        ));
    }
    let pem = pem::first(public_key.unwrap_or_default());
    let pem =
        pem.ok_or_else(|| import_error("error parsing public key: not in PEM format".to_owned()))?;
    let public = parse_public_key(kind, &pem).map_err(import_error)?;
    Ok(ImportedTransitMaterial {
        secret: Secret::default(),
        public: BASE64_STANDARD.encode(public),
    })
}

/// A key to import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct ImportTransitKeyRequest {
    /// Name of the key to create.
    name: String,
    /// Type of the imported key.
    #[serde(rename = "type")]
    #[schemars(extend(
        "enum" = [
            "aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305", "ed25519",
            "ecdsa-p256", "ecdsa-p384", "ecdsa-p521", "rsa-2048", "rsa-3072", "rsa-4096",
            "mldsa-44", "mldsa-65", "mldsa-87", "mlkem-512", "mlkem-768", "mlkem-1024", "hmac"
        ],
        "default" = "aes256-gcm96"
    ))]
    kind: String,
    /// Base64-encoded wrapped key: an ephemeral AES-256 key encrypted with RSA-OAEP under the
    /// wrapping key, followed by the key material wrapped under it with AES-KWP.
    ciphertext: Option<Secret>,
    /// Public key in PEM format, to import without its private key. Ignored if `ciphertext` is set.
    public_key: Option<String>,
    /// Hash function for RSA-OAEP.
    #[schemars(extend("enum" = ["SHA1", "SHA256", "SHA384", "SHA512"], "default" = "SHA256"))]
    hash_function: String,
    /// Allows rotation, which generates new versions of the key on this server.
    allow_rotation: bool,
    /// Derives a separate key for each `context`, which every operation must then supply. For
    /// symmetric and Ed25519 keys only.
    derived: bool,
    /// Must be false: imported keys do not support convergent encryption.
    convergent_encryption: bool,
    /// Allows the key material to be exported. Cannot be disabled later.
    exportable: bool,
    /// Allows plaintext backups of the key, if it is also `exportable`. Cannot be disabled later.
    allow_plaintext_backup: bool,
    /// Age after which the key is rotated on its next use: at least one hour, or 0 to disable
    /// automatic rotation. Requires `allow_rotation`.
    auto_rotate_period: Seconds,
}

pub(super) async fn import_key(cx: Cx<'_>, params: ImportTransitKeyRequest) -> Result<(), Failure> {
    if params.convergent_encryption {
        return Err(Failure::bad_request(
            "a key for convergent encryption cannot be imported",
        ));
    }
    keys::check_auto_rotate_period(params.auto_rotate_period)?;
    if params.auto_rotate_period.0 > 0 && !params.allow_rotation {
        return Err(Failure::bad_request(
            "auto_rotate_period needs allow_rotation=true",
        ));
    }
    let kind = keys::parse_key_type(&params.kind)
        .map_err(|_| Failure::BadRequest(format!("unknown key type: {}", params.kind)))?;
    if params.derived && !kind.supports_derivation() {
        return Err(keys::derivation_unsupported_error(kind));
    }

    if cx
        .store
        .get::<TransitKeyMetadata>(&params.name)
        .await?
        .is_some()
    {
        return Err(Failure::bad_request(
            "a key with this name exists; add a version to it with import_version",
        ));
    }

    let ciphertext = params.ciphertext.as_ref();
    let public = params.public_key.as_deref();
    if params.derived && ciphertext.is_none() {
        return Err(derived_public_key_error());
    }
    let ImportedTransitMaterial { secret, public } =
        decode_key_material(cx, kind, ciphertext, public, &params.hash_function).await?;

    let mut key = TransitKeyMetadata {
        kind,
        derived: params.derived,
        derivation: TransitKdf::Counter,
        imported: true,
        allow_rotation: params.allow_rotation,
        exportable: params.exportable,
        allow_plaintext_backup: params.allow_plaintext_backup,
        auto_rotate_period: params.auto_rotate_period,
        ..TransitKeyMetadata::default()
    };
    if kind == TransitKeyType::Hmac {
        let len = decode_base64(secret.reveal())?.len();
        key.key_size = u32::try_from(len).unwrap_or_default();
    }
    key.add_version(cx, &params.name, secret, public)
}

/// A key version to import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct ImportTransitKeyVersionRequest {
    /// Name of the key.
    name: String,
    /// Base64-encoded wrapped key: an ephemeral AES-256 key encrypted with RSA-OAEP under the
    /// wrapping key, followed by the key material wrapped under it with AES-KWP.
    ciphertext: Option<Secret>,
    /// Public key in PEM format, to import without its private key. Ignored if `ciphertext` is set.
    public_key: Option<String>,
    /// Hash function for RSA-OAEP.
    #[schemars(extend("enum" = ["SHA1", "SHA256", "SHA384", "SHA512"], "default" = "SHA256"))]
    hash_function: String,
    /// Existing version that has only a public key, to which the private key is added. If omitted,
    /// a new version is created, unless the latest version has only the matching public key.
    version: Option<u32>,
}

/// Adds the private key to a version that has only the matching public key, or else imports a new
/// version.
pub(super) async fn import_key_version(
    cx: Cx<'_>,
    params: ImportTransitKeyVersionRequest,
) -> Result<(), Failure> {
    let Some(mut key) = cx.store.get::<TransitKeyMetadata>(&params.name).await? else {
        return Err(Failure::BadRequest(format!(
            "key {} does not exist; import its first version with keys/NAME/import",
            params.name
        )));
    };
    key.check_not_soft_deleted()?;
    if !key.imported {
        return Err(Failure::bad_request(
            "import_version needs a key that was imported",
        ));
    }

    let ciphertext = params.ciphertext.as_ref();
    let public = params.public_key.as_deref();
    if key.derived && ciphertext.is_none() && public.is_some() {
        return Err(derived_public_key_error());
    }
    let ImportedTransitMaterial { secret, public } =
        decode_key_material(cx, key.kind, ciphertext, public, &params.hash_function).await?;

    let version = params.version.unwrap_or(key.latest_version());
    if !key.version_creation_ms.contains_key(&version) {
        return Err(Failure::bad_request("no such key version"));
    }
    let existing = TransitKeyMetadata::load_version(cx.store, &params.name, version).await?;
    let is_public_only = existing.key == Secret::default();
    let reason = if !is_public_only {
        "private key imported, key version cannot be updated"
    } else if ciphertext.is_none() {
        "this key version has its public key already"
    } else {
        let private_key = decode_base64(secret.reveal())?;
        let matches_public_key = TransitKeyMaterial::new(key.kind, &private_key)
            .public_key_der()?
            == *decode_base64(&existing.public)?;
        if matches_public_key {
            let completed = TransitVersionRecord {
                key: secret,
                public: String::new(),
                ..existing
            };
            return key.store_with_versions(cx.store, &params.name, [(version, &completed)]);
        }
        "cannot import key, key pair does not match"
    };

    // The existing version cannot be completed. That is an error only if the request named it.
    if params.version.is_some() {
        return Err(Failure::bad_request(reason));
    }
    if key.kind == TransitKeyType::Hmac {
        let len = decode_base64(secret.reveal())?.len();
        key.key_size = u32::try_from(len).unwrap_or_default();
    }
    key.add_version(cx, &params.name, secret, public)
}

fn derived_public_key_error() -> Failure {
    Failure::bad_request(
        "a derived Ed25519 key cannot be imported as a public key: its versions are secrets from \
         which key pairs are derived",
    )
}

/// Selects a key to export, and the key that wraps it.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct ByokExportRequest {
    /// Name of the RSA key to wrap with, usually the imported wrapping key of the destination
    /// server.
    destination: String,
    /// Name of the key to export. It must be exportable.
    source: String,
    /// Key version to export, or `latest`. Empty exports all versions from `min_decryption_version`
    /// on.
    version: String,
    /// Hash function for RSA-OAEP.
    #[schemars(extend("enum" = ["SHA1", "SHA256", "SHA384", "SHA512"], "default" = "SHA256"))]
    hash: String,
}

/// Wrapped key material for `import`.
#[derive(Serialize, JsonSchema)]
pub(super) struct ByokExportResponse {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// Wrapped key material by version, for the `ciphertext` field of `import`.
    keys: BTreeMap<u32, String>,
}

/// Exports a key's versions, wrapped for import into another server.
pub(super) async fn byok_export(
    cx: Cx<'_>,
    params: ByokExportRequest,
) -> Result<Data<ByokExportResponse>, Failure> {
    let algorithm = oaep_algorithm(&params.hash)?;
    let destination = LoadedTransitKey::find(cx, &params.destination).await?;
    let mut destination =
        destination.ok_or_else(|| Failure::bad_request("no such destination key to export to"))?;
    let source = LoadedTransitKey::find(cx, &params.source).await?;
    let mut source = source.ok_or_else(|| Failure::bad_request("no such source key for export"))?;
    if !source.metadata.exportable {
        return Err(Failure::bad_request("key is not exportable"));
    }
    if !destination.metadata.kind.is_rsa() {
        return Err(Failure::bad_request(
            "unsupported key type in use; must be a rsa key",
        ));
    }

    let latest = destination.metadata.latest_version();
    destination
        .load_versions(cx, &params.destination, vec![latest])
        .await?;
    let wrapping_key_der = destination
        .run_operation(move |loaded_key| loaded_key.underived_material(latest)?.public_key_der())
        .await?;

    let versions = source.metadata.exported_versions(&params.version)?;
    source
        .load_versions(cx, &params.source, versions.clone())
        .await?;
    let type_name = source.metadata.type_name();
    let keys = map_on_cpu_pool(versions, move |version| {
        let material = source.underived_material(version)?;
        if !material.has_secret() {
            return Err(Failure::bad_request("this key version has no private key"));
        }
        let secret = material.encode_for_byok()?;
        Ok((
            version,
            wrap_for_export(&secret, &wrapping_key_der, algorithm)?,
        ))
    });
    let keys = keys.await?.into_iter().collect();
    Ok(Data(ByokExportResponse {
        name: params.source,
        kind: type_name,
        keys,
    }))
}
