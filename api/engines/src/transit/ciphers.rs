//! The endpoints `encrypt`, `decrypt`, `rewrap` and `datakey`.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Feature, Response, Secret, encoding, random};
use strongroom_responses::transit::{TransitDecryptResponse, TransitEncryptResponse};

use super::{
    BAD_REQUEST, TransitBatchItems, TransitItemResponse,
    crypto::ZeroizingBytes,
    decode_base64, keys,
    material::TransitKeyMaterial,
    named_key::{LoadedTransitKey, TransitKeyMetadata, TransitKeysConfig, encode_base64},
    rsa_encryption::RsaEncryptionPadding,
    scheduling::TransitItemSize,
};

const KEY_NOT_FOUND_MESSAGE: &str = "encryption key not found";
const BATCH_PADDING_WARNING: &str =
    "a padding scheme outside batch_input is ignored: set it in each item";
const WRONG_PADDING_FIELD_WARNING: &str = "a padding scheme is ignored: decrypt takes \
    padding_scheme, and rewrap takes decrypt_padding_scheme";
const PADDING_FEATURE_LEVEL_WARNING: &str = "the ciphertext has OAEP padding: pkcs1v15 needs \
    feature level 2; upgrade every node, then run `strongroom operator upgrade finalize`";

/// A batch item to encrypt.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct TransitEncryptItem {
    /// Base64-encoded plaintext to encrypt.
    plaintext: Option<Secret>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data, which is authenticated but not encrypted. Decryption
    /// requires the same value. Not supported by RSA keys.
    associated_data: String,
    /// Key version to encrypt with. 0 uses the latest version.
    key_version: i64,
    /// Padding scheme for RSA keys.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: RsaEncryptionPadding,
    /// Not supported: the server generates every nonce.
    nonce: String,
    /// Caller's identifier for the batch item, returned with its result.
    reference: String,
}

/// A plaintext, or a batch of them, to encrypt.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct TransitEncryptRequest {
    /// Name of the key. A missing key is created if the token has the `create` capability and
    /// `disable_upsert` is not set.
    name: String,
    /// Base64-encoded plaintext to encrypt.
    plaintext: Option<Secret>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data, which is authenticated but not encrypted. Decryption
    /// requires the same value. Not supported by RSA keys.
    associated_data: String,
    /// Key version to encrypt with. 0 uses the latest version.
    key_version: i64,
    /// Padding scheme for RSA keys.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: RsaEncryptionPadding,
    /// Items to encrypt in one request. If set, the top-level fields that an item also has are
    /// ignored.
    #[serde(default, deserialize_with = "strongroom_kit::fields::ignore_null")]
    batch_input: Option<Vec<TransitEncryptItem>>,
    /// HTTP status to return if some, but not all, batch items fail.
    #[schemars(extend("default" = 400))]
    partial_failure_response_code: Option<u16>,
    /// Type of the key to create if it does not exist.
    #[serde(rename = "type")]
    #[schemars(extend(
        "enum" = [
            "aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305"
        ],
        "default" = "aes256-gcm96"
    ))]
    kind: String,
    /// Enables convergent encryption if the key is created by this request: the same plaintext and
    /// context then produce the same ciphertext. Requires `context`.
    convergent_encryption: bool,
}

fn encrypt_response(key_version: u32, ciphertext_bytes: &[u8]) -> TransitEncryptResponse {
    let mut ciphertext = String::with_capacity(ciphertext_bytes.len().div_ceil(3) * 4 + 32);
    ciphertext.extend(["vault:v", &key_version.to_string(), ":"]);
    BASE64_STANDARD.encode_string(ciphertext_bytes, &mut ciphertext);
    TransitEncryptResponse {
        ciphertext,
        key_version,
    }
}

impl TransitItemResponse for TransitEncryptResponse {}

/// The options for encrypting one item. `context` and `associated_data` are in base64.
struct TransitEncryptOptions<'a> {
    context: &'a str,
    associated_data: &'a str,
    key_version: i64,
    padding: RsaEncryptionPadding,
    nonce: &'a str,
}

impl TransitEncryptOptions<'_> {
    /// Validates the options, and returns the key version to use.
    fn resolve_key_version(&self, key: &TransitKeyMetadata) -> Result<u32, Failure> {
        if !self.nonce.is_empty() {
            return Err(Failure::bad_request(
                "provided nonce not allowed for this key",
            ));
        }
        key.kind.check_padding(self.padding)?;
        key.resolve_version(self.key_version, "encryption")
    }
}

impl TransitItemSize for TransitEncryptItem {
    fn input_len(&self) -> usize {
        let plaintext = self.plaintext.as_ref().map_or("", Secret::reveal);
        plaintext.len() + self.context.len() + self.associated_data.len()
    }
}

impl TransitEncryptItem {
    fn encrypt_options(&self) -> TransitEncryptOptions<'_> {
        TransitEncryptOptions {
            context: &self.context,
            associated_data: &self.associated_data,
            key_version: self.key_version,
            padding: self.padding_scheme,
            nonce: &self.nonce,
        }
    }

    fn plaintext(&self) -> Result<ZeroizingBytes, Failure> {
        decode_base64(self.plaintext.as_ref().map_or("", Secret::reveal))
    }
}

/// Forces OAEP while the cluster may have nodes of version 0.1.0, which decrypt no other padding.
/// Returns a warning if that changed any padding.
fn force_oaep_if_required<'p>(
    cx: Cx<'_>,
    key: &TransitKeyMetadata,
    paddings: impl Iterator<Item = &'p mut RsaEncryptionPadding>,
) -> Option<&'static str> {
    if !key.kind.is_rsa() || cx.store.feature_level() >= Feature::VaultSettings.level() {
        return None;
    }
    // `take` resets each padding to the default, OAEP.
    let changed = paddings
        .map(std::mem::take)
        .filter(|requested| *requested != RsaEncryptionPadding::Oaep);
    if changed.count() > 0 {
        Some(PADDING_FEATURE_LEVEL_WARNING)
    } else {
        None
    }
}

/// Returns a warning if a batch request selects PKCS #1 v1.5 at the top level. As in Vault, batch
/// items do not inherit the padding.
fn batch_padding_warning(
    is_batch: bool,
    paddings: &[RsaEncryptionPadding],
) -> Option<&'static str> {
    if is_batch && paddings.contains(&RsaEncryptionPadding::Pkcs1v15) {
        Some(BATCH_PADDING_WARNING)
    } else {
        None
    }
}

fn with_warnings<const N: usize>(response: Response, warnings: [Option<&str>; N]) -> Response {
    warnings
        .into_iter()
        .flatten()
        .fold(response, Response::with_warning)
}

fn encrypt_in_software(
    loaded_key: &LoadedTransitKey,
    plaintext: &[u8],
    options: &TransitEncryptOptions<'_>,
) -> Result<TransitEncryptResponse, Failure> {
    loaded_key.metadata.check_not_managed()?;
    let context = decode_base64(options.context)?;
    let associated_data = decode_base64(options.associated_data)?;
    let key_version = options.resolve_key_version(&loaded_key.metadata)?;
    let material = TransitKeyMaterial {
        padding: options.padding,
        ..loaded_key.material_for_context(key_version, &context)?
    };
    Ok(encrypt_response(
        key_version,
        &material.encrypt(plaintext, &associated_data)?,
    ))
}

async fn encrypt_in_hsm(
    cx: Cx<'_>,
    key: &TransitKeyMetadata,
    plaintext: &[u8],
    options: &TransitEncryptOptions<'_>,
) -> Result<TransitEncryptResponse, Failure> {
    let key_version = options.resolve_key_version(key)?;
    let cipher = key.managed_cipher(cx, key_version).await?;
    let ciphertext_bytes = cipher
        .encrypt(plaintext, &decode_base64(options.associated_data)?)
        .await?;
    Ok(encrypt_response(key_version, &ciphertext_bytes))
}

/// Resolves the key versions that items request for encryption. Invalid ones are skipped here, and
/// rejected when their item is processed.
fn requested_versions(key: &TransitKeyMetadata, requested: impl Iterator<Item = i64>) -> Vec<u32> {
    let versions = requested.filter_map(|requested| key.resolve_version(requested, "").ok());
    versions.collect()
}

fn check_supports_encryption(key: &TransitKeyMetadata) -> Result<(), Failure> {
    if key.kind.supports_encryption() {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "message encryption not supported for key type {}",
        key.kind.name()
    )))
}

/// Encrypts one item or a batch. Creates a missing key unless the mount has `disable_upsert`.
pub(super) async fn encrypt(
    cx: Cx<'_>,
    params: TransitEncryptRequest,
) -> Result<Response, Failure> {
    let single_item = TransitEncryptItem {
        plaintext: params.plaintext,
        context: params.context,
        associated_data: params.associated_data,
        key_version: params.key_version,
        padding_scheme: params.padding_scheme,
        ..TransitEncryptItem::default()
    };
    let mut items = TransitBatchItems::new(params.batch_input, single_item, |item| {
        std::mem::take(&mut item.reference)
    })?;

    if let Some(index) = items.iter().position(|item| item.plaintext.is_none()) {
        return Err(if items.is_batch {
            Failure::BadRequest(format!(
                "failed to parse batch input: '[{index}].plaintext' missing plaintext to encrypt"
            ))
        } else {
            Failure::bad_request("missing plaintext to encrypt")
        });
    }
    let context_count = items.iter().filter(|item| !item.context.is_empty()).count();
    if context_count != 0 && context_count != items.len() {
        return Err(Failure::bad_request(
            "either every item of batch_input has a context, or none",
        ));
    }

    let mut loaded_key = match LoadedTransitKey::find_and_auto_rotate(cx, &params.name).await? {
        Some(loaded_key) => loaded_key,
        None => {
            let config = cx.store.get::<TransitKeysConfig>("").await?;
            if config.is_some_and(|config| config.disable_upsert) {
                return Err(Failure::bad_request(KEY_NOT_FOUND_MESSAGE));
            }
            let mut key = TransitKeyMetadata {
                kind: keys::parse_key_type(&params.kind)?,
                derived: context_count != 0,
                convergent: params.convergent_encryption,
                ..TransitKeyMetadata::default()
            };
            if !key.kind.is_symmetric_cipher() {
                return Err(Failure::BadRequest(format!(
                    "unknown key type {}",
                    key.kind.name()
                )));
            }
            if key.convergent && !key.derived {
                return Err(Failure::bad_request(
                    "convergent encryption uses derived keys, so it needs a context",
                ));
            }
            Box::pin(key.rotate(cx, &params.name)).await?;
            LoadedTransitKey::from(key)
        }
    };

    check_supports_encryption(&loaded_key.metadata)?;
    let versions = requested_versions(
        &loaded_key.metadata,
        items.iter().map(|item| item.key_version),
    );
    loaded_key.load_versions(cx, &params.name, versions).await?;

    let partial_failure_status = params.partial_failure_response_code.or(Some(BAD_REQUEST));
    let padding_warning = batch_padding_warning(items.is_batch, &[params.padding_scheme]);
    let oaep_warning = force_oaep_if_required(
        cx,
        &loaded_key.metadata,
        items.iter_mut().map(|item| &mut item.padding_scheme),
    );

    let response = if loaded_key.metadata.encrypts_in_hsm() {
        let key = &loaded_key.metadata;
        let process_item = |item: TransitEncryptItem| async move {
            encrypt_in_hsm(cx, key, &item.plaintext()?, &item.encrypt_options()).await
        };
        Box::pin(items.process_in_hsm(partial_failure_status, process_item)).await?
    } else {
        let process_item = |loaded_key: &LoadedTransitKey, item: TransitEncryptItem| {
            encrypt_in_software(loaded_key, &item.plaintext()?, &item.encrypt_options())
        };
        loaded_key
            .process_items(items, partial_failure_status, process_item)
            .await?
    };
    Ok(with_warnings(response, [padding_warning, oaep_warning]))
}

/// A batch item to decrypt or rewrap.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct TransitDecryptItem {
    /// Ciphertext as returned by `encrypt`, including its `vault:v` prefix.
    ciphertext: Option<String>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data that was supplied for encryption.
    associated_data: String,
    /// For `rewrap`: key version to re-encrypt with. 0 uses the latest version.
    key_version: i64,
    /// For `decrypt` with an RSA key: padding scheme of the ciphertext.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: RsaEncryptionPadding,
    /// For `rewrap` with an RSA key: padding scheme of the existing ciphertext.
    #[schemars(extend("default" = "oaep"))]
    decrypt_padding_scheme: RsaEncryptionPadding,
    /// For `rewrap` with an RSA key: padding scheme of the new ciphertext.
    #[schemars(extend("default" = "oaep"))]
    encrypt_padding_scheme: RsaEncryptionPadding,
    /// Not supported: the server generates every nonce.
    nonce: String,
    /// Caller's identifier for the batch item, returned with its result.
    reference: String,
}

/// A ciphertext, or a batch of them, to decrypt or rewrap.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct TransitDecryptRequest {
    /// Name of the key.
    name: String,
    /// Ciphertext as returned by `encrypt`, including its `vault:v` prefix.
    ciphertext: Option<String>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data that was supplied for encryption.
    associated_data: String,
    /// For `rewrap`: key version to re-encrypt with. 0 uses the latest version.
    key_version: i64,
    /// For `decrypt` with an RSA key: padding scheme of the ciphertext.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: RsaEncryptionPadding,
    /// For `rewrap` with an RSA key: padding scheme of the existing ciphertext.
    #[schemars(extend("default" = "oaep"))]
    decrypt_padding_scheme: RsaEncryptionPadding,
    /// For `rewrap` with an RSA key: padding scheme of the new ciphertext.
    #[schemars(extend("default" = "oaep"))]
    encrypt_padding_scheme: RsaEncryptionPadding,
    /// Items to decrypt or rewrap in one request. If set, the top-level fields that an item also
    /// has are ignored.
    #[serde(default, deserialize_with = "strongroom_kit::fields::ignore_null")]
    batch_input: Option<Vec<TransitDecryptItem>>,
    /// For `decrypt`: HTTP status to return if some, but not all, batch items fail.
    #[schemars(extend("default" = 400))]
    partial_failure_response_code: Option<u16>,
}

/// The endpoint that received a [`TransitDecryptRequest`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum TransitDecryptEndpoint {
    Decrypt,
    Rewrap,
}

impl TransitDecryptRequest {
    /// Returns the items, each with the padding of its ciphertext in `padding_scheme`, and a
    /// warning if a padding is ignored.
    ///
    /// Only `padding_scheme` selects PKCS #1 v1.5 for `decrypt`, and only `decrypt_padding_scheme`
    /// for `rewrap`, so that a policy can deny that padding by denying one parameter, as in Vault.
    fn take_items(
        &mut self,
        endpoint: TransitDecryptEndpoint,
    ) -> Result<(TransitBatchItems<TransitDecryptItem>, Option<&'static str>), Failure> {
        let single_item = TransitDecryptItem {
            ciphertext: self.ciphertext.take(),
            context: std::mem::take(&mut self.context),
            associated_data: std::mem::take(&mut self.associated_data),
            key_version: self.key_version,
            padding_scheme: self.padding_scheme,
            decrypt_padding_scheme: self.decrypt_padding_scheme,
            encrypt_padding_scheme: self.encrypt_padding_scheme,
            ..TransitDecryptItem::default()
        };
        if self.batch_input.is_none() {
            single_item.ciphertext()?;
        }
        let mut items = TransitBatchItems::new(self.batch_input.take(), single_item, |item| {
            std::mem::take(&mut item.reference)
        })?;

        let paddings = [
            self.padding_scheme,
            self.decrypt_padding_scheme,
            self.encrypt_padding_scheme,
        ];
        let mut warning = batch_padding_warning(items.is_batch, &paddings);
        for item in items.iter_mut() {
            if endpoint == TransitDecryptEndpoint::Rewrap {
                std::mem::swap(&mut item.padding_scheme, &mut item.decrypt_padding_scheme);
            }
            if item.padding_scheme == RsaEncryptionPadding::Oaep
                && item.decrypt_padding_scheme != RsaEncryptionPadding::Oaep
            {
                warning = Some(WRONG_PADDING_FIELD_WARNING);
            }
        }
        Ok((items, warning))
    }
}

impl TransitItemSize for TransitDecryptItem {
    fn input_len(&self) -> usize {
        let ciphertext = self.ciphertext.as_deref().unwrap_or_default();
        ciphertext.len() + self.context.len() + self.associated_data.len()
    }
}

impl TransitDecryptItem {
    fn ciphertext(&self) -> Result<&str, Failure> {
        let text = self.ciphertext.as_deref().filter(|text| !text.is_empty());
        text.ok_or_else(|| Failure::bad_request("missing ciphertext to decrypt"))
    }

    /// Returns the options with which `rewrap` re-encrypts the item.
    fn encrypt_options(&self) -> TransitEncryptOptions<'_> {
        TransitEncryptOptions {
            context: &self.context,
            associated_data: &self.associated_data,
            key_version: self.key_version,
            padding: self.encrypt_padding_scheme,
            nonce: &self.nonce,
        }
    }
}

impl TransitItemResponse for TransitDecryptResponse {}

/// Returns the key versions named in the items' ciphertexts, skipping invalid ones.
fn ciphertext_versions(
    key: &TransitKeyMetadata,
    items: &TransitBatchItems<TransitDecryptItem>,
) -> Vec<u32> {
    let ciphertexts = items.iter().filter_map(|item| item.ciphertext.as_deref());
    let parsed = ciphertexts.filter_map(|text| key.split_version_prefix(text, "").ok());
    parsed.map(|(version, _)| version).collect()
}

/// Returns the key version and the decoded bytes of an item's ciphertext.
fn parse_ciphertext(
    key: &TransitKeyMetadata,
    item: &TransitDecryptItem,
) -> Result<(u32, ZeroizingBytes), Failure> {
    key.kind.check_padding(item.padding_scheme)?;
    let (version, body) = key.split_version_prefix(item.ciphertext()?, "ciphertext")?;
    let body = encoding::base64(body);
    let body =
        body.map_err(|_| Failure::bad_request("invalid ciphertext: could not decode base64"))?;
    Ok((version, body))
}

async fn decrypt_in_hsm(
    cx: Cx<'_>,
    key: &TransitKeyMetadata,
    item: &TransitDecryptItem,
) -> Result<ZeroizingBytes, Failure> {
    let (version, body) = parse_ciphertext(key, item)?;
    let cipher = key.managed_cipher(cx, version).await?;
    cipher
        .decrypt(&body, &decode_base64(&item.associated_data)?)
        .await
}

fn decrypt_in_software(
    loaded_key: &LoadedTransitKey,
    item: &TransitDecryptItem,
) -> Result<ZeroizingBytes, Failure> {
    let (version, body) = parse_ciphertext(&loaded_key.metadata, item)?;
    let context = decode_base64(&item.context)?;
    let associated_data = decode_base64(&item.associated_data)?;
    let material = TransitKeyMaterial {
        padding: item.padding_scheme,
        ..loaded_key.material_for_context(version, &context)?
    };
    material.decrypt(&body, &associated_data)
}

pub(super) async fn decrypt(
    cx: Cx<'_>,
    mut params: TransitDecryptRequest,
) -> Result<Response, Failure> {
    let (items, padding_warning) = params.take_items(TransitDecryptEndpoint::Decrypt)?;
    let loaded_key = LoadedTransitKey::find(cx, &params.name).await?;
    let mut loaded_key = loaded_key.ok_or_else(|| Failure::bad_request(KEY_NOT_FOUND_MESSAGE))?;
    check_supports_encryption(&loaded_key.metadata)?;
    let versions = ciphertext_versions(&loaded_key.metadata, &items);
    loaded_key.load_versions(cx, &params.name, versions).await?;

    let partial_failure_status = params.partial_failure_response_code.or(Some(BAD_REQUEST));
    let response = if loaded_key.metadata.encrypts_in_hsm() {
        let key = &loaded_key.metadata;
        let process_item = |item: TransitDecryptItem| async move {
            let plaintext = encode_base64(&decrypt_in_hsm(cx, key, &item).await?);
            Ok(TransitDecryptResponse { plaintext })
        };
        Box::pin(items.process_in_hsm(partial_failure_status, process_item)).await?
    } else {
        let process_item = |loaded_key: &LoadedTransitKey, item: TransitDecryptItem| {
            let plaintext = encode_base64(&decrypt_in_software(loaded_key, &item)?);
            Ok(TransitDecryptResponse { plaintext })
        };
        loaded_key
            .process_items(items, partial_failure_status, process_item)
            .await?
    };
    Ok(with_warnings(response, [padding_warning]))
}

/// Decrypts and re-encrypts ciphertexts without returning the plaintext.
pub(super) async fn rewrap(
    cx: Cx<'_>,
    mut params: TransitDecryptRequest,
) -> Result<Response, Failure> {
    let (mut items, padding_warning) = params.take_items(TransitDecryptEndpoint::Rewrap)?;
    let loaded_key = LoadedTransitKey::find_and_auto_rotate(cx, &params.name).await?;
    let mut loaded_key = loaded_key.ok_or_else(|| Failure::bad_request(KEY_NOT_FOUND_MESSAGE))?;
    check_supports_encryption(&loaded_key.metadata)?;

    let mut versions = ciphertext_versions(&loaded_key.metadata, &items);
    versions.extend(requested_versions(
        &loaded_key.metadata,
        items.iter().map(|item| item.key_version),
    ));
    loaded_key.load_versions(cx, &params.name, versions).await?;

    let paddings = items
        .iter_mut()
        .map(|item| &mut item.encrypt_padding_scheme);
    let oaep_warning = force_oaep_if_required(cx, &loaded_key.metadata, paddings);
    let response = if loaded_key.metadata.encrypts_in_hsm() {
        let key = &loaded_key.metadata;
        let process_item = |item: TransitDecryptItem| async move {
            let plaintext = decrypt_in_hsm(cx, key, &item).await?;
            encrypt_in_hsm(cx, key, &plaintext, &item.encrypt_options()).await
        };
        Box::pin(items.process_in_hsm(None, process_item)).await?
    } else {
        let process_item = |loaded_key: &LoadedTransitKey, item: TransitDecryptItem| {
            encrypt_in_software(
                loaded_key,
                &decrypt_in_software(loaded_key, &item)?,
                &item.encrypt_options(),
            )
        };
        loaded_key.process_items(items, None, process_item).await?
    };
    Ok(with_warnings(response, [padding_warning, oaep_warning]))
}

/// Options for generating a data key.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct GenerateDataKeyRequest {
    /// `plaintext` returns the data key both encrypted and in plaintext. `wrapped` returns it only
    /// encrypted.
    #[schemars(extend("enum" = ["plaintext", "wrapped"]))]
    form: String,
    /// Name of the key.
    name: String,
    /// Size of the data key in bits: 128, 256 or 512.
    #[schemars(extend("default" = 256))]
    bits: Option<u32>,
    /// Base64-encoded context for key derivation. Required if the key is derived.
    context: String,
    /// Base64-encoded associated data, which is authenticated but not encrypted. Decryption
    /// requires the same value. Not supported by RSA keys.
    associated_data: String,
    /// Key version to encrypt with. 0 uses the latest version.
    key_version: i64,
    /// Padding scheme for RSA keys.
    #[schemars(extend("default" = "oaep"))]
    padding_scheme: RsaEncryptionPadding,
}

#[derive(Serialize, JsonSchema)]
struct TransitDataKeyResponse {
    #[serde(flatten)]
    encrypted: TransitEncryptResponse,
    /// Base64-encoded data key. Returned only for the type `plaintext`.
    #[serde(skip_serializing_if = "Option::is_none")]
    plaintext: Option<Secret>,
}

pub(super) async fn generate_data_key(
    cx: Cx<'_>,
    params: GenerateDataKeyRequest,
) -> Result<Response, Failure> {
    let returns_plaintext = match params.form.as_str() {
        "plaintext" => true,
        "wrapped" => false,
        _ => {
            return Err(Failure::bad_request(
                "Invalid path, must be 'plaintext' or 'wrapped'",
            ));
        }
    };
    let len = match params.bits.unwrap_or(256) {
        128 => 16,
        256 => 32,
        512 => 64,
        _ => return Err(Failure::bad_request("invalid bit length")),
    };

    let loaded_key = LoadedTransitKey::find_and_auto_rotate(cx, &params.name).await?;
    let mut loaded_key = loaded_key.ok_or_else(|| Failure::bad_request(KEY_NOT_FOUND_MESSAGE))?;
    check_supports_encryption(&loaded_key.metadata)?;
    let versions = requested_versions(&loaded_key.metadata, [params.key_version].into_iter());
    loaded_key.load_versions(cx, &params.name, versions).await?;

    let mut item = TransitEncryptItem {
        context: params.context,
        associated_data: params.associated_data,
        key_version: params.key_version,
        padding_scheme: params.padding_scheme,
        ..TransitEncryptItem::default()
    };
    let oaep_warning = force_oaep_if_required(
        cx,
        &loaded_key.metadata,
        std::iter::once(&mut item.padding_scheme),
    );

    let data_key = random::bytes(len)?;
    let plaintext = if returns_plaintext {
        Some(encode_base64(&data_key))
    } else {
        None
    };
    let encrypted = if loaded_key.metadata.encrypts_in_hsm() {
        encrypt_in_hsm(cx, &loaded_key.metadata, &data_key, &item.encrypt_options()).await?
    } else {
        loaded_key
            .run_operation(move |loaded_key| {
                encrypt_in_software(loaded_key, &data_key, &item.encrypt_options())
            })
            .await?
    };

    let response = Response::from_data(&TransitDataKeyResponse {
        encrypted,
        plaintext,
    })?;
    Ok(with_warnings(response, [oaep_warning]))
}
