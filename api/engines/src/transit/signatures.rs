//! The endpoints `sign`, `verify` and `hmac`.

use aws_lc_rs::constant_time;
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Failure, Response, Secret, encoding,
    managed::{ManagedKey, ManagedKeyRef},
};
use strongroom_responses::transit::{TransitSignResponse, TransitVerifyResponse};

use super::{
    TransitBatchItems, TransitItemResponse, decode_base64, decode_input, first_non_empty,
    key_type::{TransitKeyFamily, TransitKeyType},
    managed,
    material::compute_hmac,
    named_key::{LoadedTransitKey, TransitKeyMetadata},
    scheduling::TransitItemSize,
    signature_options::{PssSaltLength, TransitSignatureOptions},
};

/// Maximum PSS salt length, which is that of a 4096-bit key with SHA-256.
const MAX_SALT_BYTES: usize = 478;

/// A batch item to sign, verify or generate an HMAC for.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct TransitSignatureItem {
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

impl TransitItemSize for TransitSignatureItem {
    fn input_len(&self) -> usize {
        self.input.as_ref().map_or("", Secret::reveal).len() + self.context.len()
    }
}

/// Data, or a batch of it, to sign, verify or generate an HMAC for.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct TransitSignatureRequest {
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
    /// Items to process in one request. If set, the top-level `input`, `context`, `signature` and
    /// `hmac` are ignored.
    #[serde(default, deserialize_with = "strongroom_kit::fields::ignore_null")]
    batch_input: Option<Vec<TransitSignatureItem>>,
    /// Hash algorithm. Ignored for Ed25519 and ML-DSA signatures. `none` requires `prehashed` and
    /// the signature algorithm `pkcs1v15`. Use `sha1` only for legacy systems.
    #[schemars(extend(
        "enum" = [
            "sha1", "sha2-224", "sha2-256", "sha2-384", "sha2-512", "sha3-224", "sha3-256",
            "sha3-384", "sha3-512", "none"
        ],
        "default" = "sha2-256"
    ))]
    hash_algorithm: String,
    /// Older name of `hash_algorithm`.
    algorithm: String,
    /// Hash algorithm, such as `sha2-256`. Takes precedence over `hash_algorithm`.
    urlalgorithm: String,
    /// Treats the input as a hash that was already computed with `hash_algorithm`. For RSA and
    /// ECDSA keys.
    prehashed: bool,
    /// Signature scheme for RSA keys.
    #[schemars(extend("enum" = ["pss", "pkcs1v15"], "default" = "pss"))]
    signature_algorithm: String,
    /// Salt length for RSA-PSS: `auto` (the maximum when signing, and detected when verifying),
    /// `hash` (the length of the hash), or a number of bytes.
    #[schemars(extend("default" = "auto"))]
    salt_length: String,
    /// Signature encoding. `asn1` uses DER for ECDSA, and standard base64. `jws` uses fixed-width
    /// ECDSA values, and unpadded base64url.
    #[schemars(extend("enum" = ["asn1", "jws"], "default" = "asn1"))]
    marshaling_algorithm: String,
    /// For `sign` and `hmac`: key version to use. 0 uses the latest version.
    key_version: i64,
}

impl TransitSignatureRequest {
    fn hash_name(&self) -> &str {
        first_non_empty(
            &[&self.urlalgorithm, &self.hash_algorithm, &self.algorithm],
            "sha2-256",
        )
    }

    fn signature_options(&self, kind: TransitKeyType) -> Result<TransitSignatureOptions, Failure> {
        let hash = self.hash_name();
        // Signatures and HMACs support the same hashes, so an HMAC of dummy input checks the name.
        if !matches!(hash, "sha2-256" | "none") && compute_hmac(hash, &[0], &[]).is_none() {
            return Err(Failure::BadRequest(if hash == "mldsa-mu" {
                "the hash algorithm mldsa-mu (external mu) is not supported: send the message \
                 itself"
                    .to_owned()
            } else {
                format!("invalid hash algorithm {hash:?}")
            }));
        }
        if hash == "none"
            && signs_digests(kind)
            && !(self.prehashed && self.signature_algorithm == "pkcs1v15")
        {
            return Err(Failure::bad_request(
                "hash_algorithm=none works only with prehashed=true and \
                 signature_algorithm=pkcs1v15",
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
            "" | "auto" | "0" => PssSaltLength::Auto,
            "hash" | "-1" => PssSaltLength::HashLength,
            length => {
                let length: usize = length.parse().map_err(|_| invalid())?;
                if length > MAX_SALT_BYTES {
                    return Err(invalid());
                }
                PssSaltLength::Bytes(length)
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

        Ok(TransitSignatureOptions {
            hash: hash.to_owned(),
            prehashed: self.prehashed,
            pkcs1,
            salt_length: salt,
            jws,
        })
    }

    /// Returns warnings for the request fields that signatures with this key type ignore.
    fn ignored_field_warnings(
        &self,
        kind: TransitKeyType,
        items: &TransitBatchItems<TransitSignatureItem>,
    ) -> Result<Vec<String>, Failure> {
        check_signature_context(kind, &self.signature_context)?;
        let mut warnings = Vec::new();
        let has_context = !self.signature_context.is_empty()
            || items.iter().any(|item| !item.signature_context.is_empty());
        if has_context && signs_digests(kind) {
            warnings.push(format!(
                "signature_context is ignored: key type {} does not use it",
                kind.name()
            ));
        }
        // Vault refuses `prehashed` for these key types, and OpenBao signs the input as a message.
        if self.prehashed && !signs_digests(kind) {
            warnings.push(format!(
                "prehashed is ignored: key type {} makes pure signatures, so the input is treated \
                 as the message",
                kind.name()
            ));
        }
        Ok(warnings)
    }

    fn take_items(&mut self) -> Result<TransitBatchItems<TransitSignatureItem>, Failure> {
        let single_item = TransitSignatureItem {
            input: Some(self.input.take().unwrap_or_default()),
            context: std::mem::take(&mut self.context),
            signature: self.signature.take(),
            hmac: self.hmac.take(),
            signature_context: self.signature_context.clone(),
            reference: String::new(),
        };
        TransitBatchItems::new(self.batch_input.take(), single_item, |item| {
            std::mem::take(&mut item.reference)
        })
    }
}

/// Whether the type signs a hash of the message (RSA, ECDSA), instead of the message itself
/// (Ed25519, ML-DSA).
fn signs_digests(kind: TransitKeyType) -> bool {
    matches!(
        kind.family(),
        TransitKeyFamily::Rsa(_) | TransitKeyFamily::Ec(_)
    )
}

/// Rejects a `signature_context` for Ed25519 and ML-DSA: a signature that ignored its context would
/// be valid in every other context.
fn check_signature_context(kind: TransitKeyType, signature_context: &str) -> Result<(), Failure> {
    if signature_context.is_empty() || signs_digests(kind) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "only pure {} signatures are supported, signature_context must be empty",
        kind.name()
    )))
}

/// Whether loading a key first rotates it if its rotation is due.
#[derive(Clone, Copy)]
enum TransitAutoRotate {
    IfDue,
    Never,
}

async fn load_key(
    cx: Cx<'_>,
    name: &str,
    not_found_message: &str,
    auto_rotate: TransitAutoRotate,
) -> Result<LoadedTransitKey, Failure> {
    let loaded_key = match auto_rotate {
        TransitAutoRotate::IfDue => LoadedTransitKey::find_and_auto_rotate(cx, name).await?,
        TransitAutoRotate::Never => LoadedTransitKey::find(cx, name).await?,
    };
    loaded_key.ok_or_else(|| Failure::bad_request(not_found_message))
}

fn check_supports_signing(key: &TransitKeyMetadata, operation: &str) -> Result<(), Failure> {
    if key.kind.supports_signing() {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "key type {} does not support {operation}",
        key.kind.name()
    )))
}

impl TransitItemResponse for TransitSignResponse {}

pub(super) async fn sign(
    cx: Cx<'_>,
    mut params: TransitSignatureRequest,
) -> Result<Response, Failure> {
    let mut loaded_key = load_key(
        cx,
        &params.name,
        "signing key not found",
        TransitAutoRotate::IfDue,
    )
    .await?;
    check_supports_signing(&loaded_key.metadata, "signing")?;
    let options = params.signature_options(loaded_key.metadata.kind)?;
    let items = params.take_items()?;
    let version = loaded_key
        .metadata
        .resolve_version(params.key_version, "signing")?;
    let warnings = params.ignored_field_warnings(loaded_key.metadata.kind, &items)?;
    let response = if let Some(id) = loaded_key.metadata.managed_key_ids.get(&version) {
        let key = cx.request.managed_keys.find(ManagedKeyRef::Id(id)).await?;
        Box::pin(sign_in_hsm(&key, version, items, &options)).await?
    } else {
        loaded_key
            .load_versions(cx, &params.name, vec![version])
            .await?;
        sign_in_software(loaded_key, version, items, options).await?
    };
    Ok(warnings.into_iter().fold(response, Response::with_warning))
}

async fn sign_in_software(
    loaded_key: LoadedTransitKey,
    version: u32,
    items: TransitBatchItems<TransitSignatureItem>,
    options: TransitSignatureOptions,
) -> Result<Response, Failure> {
    let is_batch = items.is_batch;
    loaded_key
        .process_items(items, None, move |loaded_key, item| {
            check_signature_context(loaded_key.metadata.kind, &item.signature_context)?;
            let message = item
                .input
                .ok_or_else(|| Failure::bad_request("missing input"))?;
            let message = decode_input(message.reveal())?;
            let context = decode_base64(&item.context)?;
            let material = loaded_key.material_for_context(version, &context)?;
            let signature = material.sign(&message, &options)?;

            let public_key = if loaded_key.metadata.derived {
                material.public_key()?
            } else {
                None
            };
            Ok(TransitSignResponse {
                signature: encode_signature(version, &signature, &options),
                key_version: version,
                publickey: if is_batch { public_key.clone() } else { None },
                public_key,
            })
        })
        .await
}

async fn sign_in_hsm(
    key: &ManagedKey,
    version: u32,
    items: TransitBatchItems<TransitSignatureItem>,
    options: &TransitSignatureOptions,
) -> Result<Response, Failure> {
    let sign_item = |item: TransitSignatureItem| async move {
        let message = item
            .input
            .ok_or_else(|| Failure::bad_request("missing input"))?;
        let signature = managed::sign(key, &decode_input(message.reveal())?, options).await?;
        Ok(TransitSignResponse {
            signature: encode_signature(version, &signature, options),
            key_version: version,
            public_key: None,
            publickey: None,
        })
    };
    items.process_in_hsm(None, sign_item).await
}

/// Formats a signature for a response, as `vault:vN:` followed by base64.
fn encode_signature(version: u32, signature: &[u8], options: &TransitSignatureOptions) -> String {
    let signature = if options.jws {
        BASE64_URL_SAFE_NO_PAD.encode(signature)
    } else {
        BASE64_STANDARD.encode(signature)
    };
    format!("vault:v{version}:{signature}")
}

impl TransitItemResponse for TransitVerifyResponse {
    fn fields_on_error() -> Option<Self> {
        Some(Self { valid: false })
    }
}

/// Verifies signatures or HMACs. In a batch, either every item has a signature or none does.
pub(super) async fn verify(
    cx: Cx<'_>,
    mut params: TransitSignatureRequest,
) -> Result<Response, Failure> {
    let items = params.take_items()?;
    let has_signatures = items.iter().any(|item| item.signature.is_some());
    let is_consistent = |item: &TransitSignatureItem| has_signatures == item.signature.is_some();
    if !has_signatures && !items.iter().any(|item| item.hmac.is_some()) {
        return Err(Failure::bad_request(
            "neither a 'signature' nor an 'hmac' were given to verify",
        ));
    }
    if !items.iter().all(is_consistent) {
        return Err(Failure::bad_request(
            "some elements of batch_input are missing 'signature'",
        ));
    }

    let not_found_message = if has_signatures {
        "signature verification key not found"
    } else {
        "encryption key not found"
    };
    let mut loaded_key = load_key(
        cx,
        &params.name,
        not_found_message,
        TransitAutoRotate::Never,
    )
    .await?;
    let warnings = if has_signatures {
        check_supports_signing(&loaded_key.metadata, "verification")?;
        params.ignored_field_warnings(loaded_key.metadata.kind, &items)?
    } else {
        Vec::new()
    };
    let options = params.signature_options(loaded_key.metadata.kind)?;

    let parsed_versions = items.iter().filter_map(|item| {
        let text = item.signature.as_ref().or(item.hmac.as_ref())?;
        Some(loaded_key.metadata.split_version_prefix(text, "").ok()?.0)
    });
    let versions: Vec<_> = parsed_versions.collect();
    loaded_key.load_versions(cx, &params.name, versions).await?;

    let response = loaded_key.process_items(items, None, move |loaded_key, item| {
        let message = item
            .input
            .ok_or_else(|| Failure::bad_request("missing input"))?;
        let message = decode_input(message.reveal())?;
        let valid = match (item.signature, item.hmac) {
            (Some(signature), _) => {
                check_signature_context(loaded_key.metadata.kind, &item.signature_context)?;
                let (version, body) = loaded_key
                    .metadata
                    .split_version_prefix(&signature, "signature")?;
                let body = if options.jws {
                    encoding::base64_url(body)
                } else {
                    encoding::base64(body)
                };
                let body =
                    body.map_err(|_| Failure::bad_request("invalid base64 signature value"))?;
                let context = decode_base64(&item.context)?;
                let material = loaded_key.material_for_context(version, &context)?;
                material.verify(&message, &body, &options)?
            }
            (None, hmac) => {
                let hmac = hmac.unwrap_or_default();
                let (version, body) = loaded_key
                    .metadata
                    .split_version_prefix(&hmac, "HMAC to verify")?;
                let body = decode_base64(body)?;
                let expected = hmac_with_version(loaded_key, version, &options.hash, &message)?;
                constant_time::verify_slices_are_equal(&expected, &body).is_ok()
            }
        };
        Ok(TransitVerifyResponse { valid })
    });
    Ok(warnings
        .into_iter()
        .fold(response.await?, Response::with_warning))
}

fn hmac_with_version(
    loaded_key: &LoadedTransitKey,
    version: u32,
    hash: &str,
    message: &[u8],
) -> Result<Vec<u8>, Failure> {
    if hash == "none" {
        return Err(Failure::bad_request("algorithm cannot be none"));
    }
    let tag = compute_hmac(hash, loaded_key.hmac_key(version)?, message);
    tag.ok_or_else(|| Failure::BadRequest(format!("unsupported algorithm {hash:?}")))
}

#[derive(Serialize, JsonSchema)]
struct TransitHmacResponse {
    /// HMAC, prefixed with `vault:v` and the key version.
    hmac: String,
}

impl TransitItemResponse for TransitHmacResponse {}

pub(super) async fn generate_hmac(
    cx: Cx<'_>,
    mut params: TransitSignatureRequest,
) -> Result<Response, Failure> {
    if params.batch_input.is_none() && params.input.is_none() {
        return Err(Failure::bad_request("missing input for HMAC"));
    }
    let hash = params.hash_name().to_owned();
    let items = params.take_items()?;

    let mut loaded_key = load_key(
        cx,
        &params.name,
        "encryption key not found",
        TransitAutoRotate::IfDue,
    )
    .await?;
    let latest = loaded_key.metadata.latest_version();
    let version = match u32::try_from(params.key_version) {
        Ok(0) => latest,
        Ok(version) if version <= latest => version,
        _ => {
            return Err(Failure::BadRequest(format!(
                "key version does not exist; latest key version is {latest}"
            )));
        }
    };
    if version
        < loaded_key
            .metadata
            .min_decryption_version
            .max(loaded_key.metadata.min_encryption_version)
    {
        return Err(Failure::bad_request(
            "cannot generate HMAC: the key version is below min_encryption_version",
        ));
    }

    loaded_key
        .load_versions(cx, &params.name, vec![version])
        .await?;
    loaded_key
        .process_items(items, None, move |loaded_key, item| {
            let message = item
                .input
                .ok_or_else(|| Failure::bad_request("missing input for HMAC"))?;
            let tag =
                hmac_with_version(loaded_key, version, &hash, &decode_input(message.reveal())?)?;
            Ok(TransitHmacResponse {
                hmac: format!("vault:v{version}:{}", BASE64_STANDARD.encode(tag)),
            })
        })
        .await
}
