//! `keys/…`: the lifecycle of named keys.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Cx, Data, Failure, Feature, Response, Seconds, managed::ManagedKeyRef, time::rfc3339,
};
use strongroom_responses::transit::{TransitKeyResponse, TransitKeyVersion};

use super::{
    TransitKeyPath, decode_base64,
    key_type::{ML_DSA, TransitKeyType},
    managed,
    material::{HMAC_KEY_SIZES, TransitKdf},
    named_key::{LoadedTransitKey, TransitCacheConfig, TransitKeyMetadata, TransitKeysConfig},
};

const MIN_AUTO_ROTATE_PERIOD: Seconds = Seconds(3600);

async fn describe_key(
    cx: Cx<'_>,
    name: &str,
    key: TransitKeyMetadata,
    context: &[u8],
) -> Result<TransitKeyResponse, Failure> {
    let kind = key.kind;
    let creation_times = key.version_creation_ms.range(key.min_decryption_version..);
    let creation_times: BTreeMap<_, _> = creation_times
        .map(|(version, created_ms)| (*version, *created_ms))
        .collect();

    let mut loaded_key = LoadedTransitKey::from(key);
    let keys: BTreeMap<_, _> = if kind.is_asymmetric() {
        let versions: Vec<_> = creation_times.keys().copied().collect();
        loaded_key.load_versions(cx, name, versions.clone()).await?;
        let context = context.to_vec();
        let entries = loaded_key.map_versions(versions, move |loaded_key, version| {
            let public = if loaded_key.metadata.derived && context.is_empty() {
                None
            } else {
                loaded_key
                    .material_for_context(version, &context)?
                    .public_key()?
            };
            let created_ms = creation_times.get(&version).copied().unwrap_or_default();
            Ok(TransitKeyVersion::Asymmetric {
                name: kind.public_key_name().into(),
                public_key: public.unwrap_or_default(),
                creation_time: rfc3339(created_ms),
                certificate_chain: loaded_key.certificates(version)?.join("\n"),
            })
        });
        entries.await?.into_iter().collect()
    } else {
        let creation_secs = |(version, created_ms): (u32, u64)| {
            (version, TransitKeyVersion::Symmetric(created_ms / 1000))
        };
        creation_times.into_iter().map(creation_secs).collect()
    };

    let key = loaded_key.metadata;
    let can_encrypt = key.encrypts_in_hsm() || (kind.supports_encryption() && !key.is_managed());
    Ok(TransitKeyResponse {
        name: name.to_owned(),
        kind: if key.is_managed() {
            managed::MANAGED_KEY_TYPE.into()
        } else {
            key.type_name().into()
        },
        parameter_set: key.parameter_set().map(Into::into),
        keys: (kind != TransitKeyType::Hmac).then_some(keys),
        key_size: (kind == TransitKeyType::Hmac).then_some(key.key_size),
        latest_version: key.latest_version(),
        min_available_version: key.min_available_version,
        min_decryption_version: key.min_decryption_version,
        min_encryption_version: key.min_encryption_version,
        derived: key.derived,
        kdf: key.derived.then_some(match key.derivation {
            TransitKdf::Hkdf => "hkdf_sha256".into(),
            TransitKdf::Counter => "hmac-sha256-counter".into(),
        }),
        convergent_encryption: key.derived.then_some(key.convergent),
        convergent_encryption_version: key.convergent.then_some(-1),
        exportable: key.exportable,
        allow_plaintext_backup: key.allow_plaintext_backup,
        auto_rotate_period: key.auto_rotate_period,
        deletion_allowed: key.deletion_allowed,
        soft_deleted: key.soft_deleted,
        imported_key: key.imported,
        imported_key_allow_rotation: key.imported.then_some(key.allow_rotation),
        supports_encryption: can_encrypt,
        supports_decryption: can_encrypt,
        supports_derivation: kind.supports_derivation() && !key.is_managed(),
        supports_signing: kind.supports_signing(),
    })
}

/// Selects a key.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ReadTransitKeyRequest {
    /// Name of the key.
    name: String,
    /// Base64-encoded context. For a derived Ed25519 key, the response contains the public keys
    /// derived for it.
    #[serde(default)]
    context: String,
}

pub(super) async fn read_key(
    cx: Cx<'_>,
    params: ReadTransitKeyRequest,
) -> Result<Data<TransitKeyResponse>, Failure> {
    let key = cx
        .store
        .get_or_not_found::<TransitKeyMetadata>(&params.name)
        .await?;
    let context = decode_base64(&params.context)?;
    describe_key(cx, &params.name, key, &context)
        .await
        .map(Data)
}

/// Settings of a new key.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct CreateTransitKeyRequest {
    /// Name of the key.
    name: String,
    /// Type of the key. `ml-dsa` requires `parameter_set`. `managed_key` uses a key in an HSM.
    #[serde(rename = "type")]
    #[schemars(extend(
        "enum" = [
            "aes128-gcm96", "aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305", "ed25519",
            "ecdsa-p256", "ecdsa-p384", "ecdsa-p521", "rsa-2048", "rsa-3072", "rsa-4096", "ml-dsa",
            "mldsa-44", "mldsa-65", "mldsa-87", "mlkem-512", "mlkem-768", "mlkem-1024", "hmac",
            "managed_key"
        ],
        "default" = "aes256-gcm96"
    ))]
    kind: String,
    /// Parameter set for the type `ml-dsa`.
    #[schemars(extend("enum" = ["44", "65", "87"]))]
    parameter_set: String,
    /// Name of the managed key, for the type `managed_key`.
    managed_key_name: String,
    /// ID of the managed key, for the type `managed_key`. An alternative to `managed_key_name`.
    managed_key_id: String,
    /// Key size in bytes, from 32 to 512. Required for the type `hmac`, and ignored for other
    /// types.
    key_size: i64,
    /// Derives a separate key for each `context`, which every operation must then supply. For
    /// symmetric and Ed25519 keys only.
    derived: bool,
    /// Makes the same plaintext and context produce the same ciphertext. Requires `derived` and a
    /// symmetric key.
    convergent_encryption: bool,
    /// Allows the key material to be exported. Cannot be disabled later.
    exportable: bool,
    /// Allows plaintext backups of the key, if it is also `exportable`. Cannot be disabled later.
    allow_plaintext_backup: bool,
    /// Age after which the key is rotated on its next use: at least one hour, or 0 to disable
    /// automatic rotation.
    auto_rotate_period: Seconds,
}

pub(super) fn check_auto_rotate_period(period: Seconds) -> Result<(), Failure> {
    if period.0 != 0 && period < MIN_AUTO_ROTATE_PERIOD {
        return Err(Failure::bad_request(
            "auto_rotate_period must be at least an hour, or 0 for no rotation",
        ));
    }
    Ok(())
}

/// Parses a key type name. An empty name selects the default type.
pub(super) fn parse_key_type(name: &str) -> Result<TransitKeyType, Failure> {
    match name {
        "" => Ok(TransitKeyType::default()),
        name => TransitKeyType::try_from(name.to_owned()),
    }
}

/// Returns the error for requesting derivation or convergent encryption with a type that does not
/// support it.
pub(super) fn derivation_unsupported_error(kind: TransitKeyType) -> Failure {
    Failure::BadRequest(format!(
        "keys of type {} cannot be derived or convergent",
        kind.name()
    ))
}

/// Creates a key unless it exists, and returns it.
pub(super) async fn create_key(
    cx: Cx<'_>,
    params: CreateTransitKeyRequest,
) -> Result<Response, Failure> {
    let ignores_parameter_set = !params.parameter_set.is_empty() && params.kind != ML_DSA;
    let response = Response::from_data(&create_key_if_absent(cx, params).await?)?;
    Ok(if ignores_parameter_set {
        response.with_warning("parameter_set is ignored: it applies to the key type ml-dsa")
    } else {
        response
    })
}

async fn create_key_if_absent(
    cx: Cx<'_>,
    params: CreateTransitKeyRequest,
) -> Result<TransitKeyResponse, Failure> {
    let has_parameter_set = params.kind == ML_DSA;
    Feature::VaultSettings.require_for(
        "parameter_set",
        has_parameter_set,
        cx.store.feature_level(),
    )?;
    check_auto_rotate_period(params.auto_rotate_period)?;

    let managed_key_ref = ManagedKeyRef::from_fields_if_required(
        params.kind == managed::MANAGED_KEY_TYPE,
        &params.managed_key_name,
        &params.managed_key_id,
    )?;
    let kind = if has_parameter_set {
        TransitKeyType::from_ml_dsa_parameter_set(&params.parameter_set)?
    } else {
        // The type of a managed key is set later, from the key in the HSM.
        parse_key_type(if managed_key_ref.is_some() {
            ""
        } else {
            &params.kind
        })?
    };

    if params.convergent_encryption && !params.derived {
        return Err(Failure::bad_request(
            "convergent encryption requires derivation to be enabled",
        ));
    }
    if params.derived && !kind.supports_derivation()
        || params.convergent_encryption && !kind.is_symmetric_cipher()
    {
        return Err(derivation_unsupported_error(kind));
    }
    let size = usize::try_from(params.key_size).unwrap_or_default();
    if kind == TransitKeyType::Hmac && !HMAC_KEY_SIZES.contains(&size) {
        return Err(Failure::bad_request(
            "key_size of an HMAC key must be 32 to 512 bytes",
        ));
    }

    if let Some(key) = cx.store.get::<TransitKeyMetadata>(&params.name).await? {
        return describe_key(cx, &params.name, key, &[]).await;
    }

    let mut key = TransitKeyMetadata {
        kind,
        key_size: u32::try_from(size).unwrap_or_default(),
        derived: params.derived,
        convergent: params.convergent_encryption,
        exportable: params.exportable,
        allow_plaintext_backup: params.allow_plaintext_backup,
        auto_rotate_period: params.auto_rotate_period,
        has_parameter_set,
        ..TransitKeyMetadata::default()
    };
    match managed_key_ref {
        Some(reference) => key.add_managed_version(cx, &params.name, reference).await?,
        None => key.rotate(cx, &params.name).await?,
    }
    describe_key(cx, &params.name, key, &[]).await
}

/// Selects the key to rotate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RotateTransitKeyRequest {
    /// Name of the key.
    name: String,
    /// Name of the managed key that becomes the new version, for the type `managed_key`.
    managed_key_name: String,
    /// ID of the managed key that becomes the new version, for the type `managed_key`. An
    /// alternative to `managed_key_name`.
    managed_key_id: String,
}

pub(super) async fn rotate_key(
    cx: Cx<'_>,
    params: RotateTransitKeyRequest,
) -> Result<Data<TransitKeyResponse>, Failure> {
    let name = params.name;
    let loaded_key = LoadedTransitKey::find(cx, &name).await?;
    let loaded_key = loaded_key.ok_or_else(|| Failure::bad_request("key not found"))?;
    let mut key = TransitKeyMetadata::clone(&loaded_key.metadata);
    if key.imported && !key.allow_rotation {
        return Err(Failure::BadRequest(format!(
            "imported key {name} does not allow rotation within Vault"
        )));
    }

    match ManagedKeyRef::from_fields_if_required(
        key.is_managed(),
        &params.managed_key_name,
        &params.managed_key_id,
    )? {
        Some(reference) => key.add_managed_version(cx, &name, reference).await?,
        None => key.rotate(cx, &name).await?,
    }
    describe_key(cx, &name, key, &[]).await.map(Data)
}

/// Settings of a key. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct UpdateTransitKeyRequest {
    /// Name of the key.
    name: String,
    /// Oldest version that can decrypt ciphertexts and verify signatures and HMACs.
    min_decryption_version: Option<i64>,
    /// Oldest version that a request can select to encrypt, sign or generate HMACs. 0 sets no
    /// minimum.
    min_encryption_version: Option<i64>,
    /// Allows the key to be deleted.
    deletion_allowed: Option<bool>,
    /// Allows the key material to be exported. Cannot be disabled later.
    exportable: Option<bool>,
    /// Allows plaintext backups of the key, if it is also `exportable`. Cannot be disabled later.
    allow_plaintext_backup: Option<bool>,
    /// Age after which the key is rotated on its next use: at least one hour, or 0 to disable
    /// automatic rotation.
    auto_rotate_period: Option<Seconds>,
}

fn validate_min_version(requested: i64, operation: &str, latest: u32) -> Result<u32, Failure> {
    if requested < 0 {
        return Err(Failure::BadRequest(format!(
            "min {operation} version cannot be negative"
        )));
    }
    let version = u32::try_from(requested).ok();
    version.filter(|version| *version <= latest).ok_or_else(|| {
        Failure::BadRequest(format!(
            "cannot set min {operation} version of {requested}, latest key version is {latest}"
        ))
    })
}

pub(super) async fn update_key_config(
    cx: Cx<'_>,
    params: UpdateTransitKeyRequest,
) -> Result<Response, Failure> {
    let Some(mut key) = cx.store.get::<TransitKeyMetadata>(&params.name).await? else {
        return Err(Failure::BadRequest(format!(
            "no existing key named {} could be found",
            params.name
        )));
    };

    let mut warning = None;
    if let Some(requested) = params.min_decryption_version {
        let requested = validate_min_version(requested, "decryption", key.latest_version())?;
        if requested == 0 {
            warning = Some("min_decryption_version was set to 1, the first version of a key.");
        }
        key.min_decryption_version = requested.max(1);
    }
    if let Some(requested) = params.min_encryption_version {
        key.min_encryption_version =
            validate_min_version(requested, "encryption", key.latest_version())?;
    }

    let min_encryption = key.min_encryption_version;
    let min_decryption = key.min_decryption_version;
    if min_encryption > 0 && min_encryption < min_decryption {
        return Err(Failure::BadRequest(format!(
            "min_encryption_version ({min_encryption}) must not be below min_decryption_version \
             ({min_decryption})"
        )));
    }
    if min_decryption < key.min_available_version {
        return Err(Failure::bad_request(
            "min_decryption_version must not be below min_available_version",
        ));
    }

    if let Some(period) = params.auto_rotate_period {
        check_auto_rotate_period(period)?;
        if period.0 > 0 && period != key.auto_rotate_period {
            key.check_fips_approved()?;
        }
        key.auto_rotate_period = period;
    }
    key.deletion_allowed = params.deletion_allowed.unwrap_or(key.deletion_allowed);
    key.exportable |= params.exportable.unwrap_or_default();
    key.allow_plaintext_backup |= params.allow_plaintext_backup.unwrap_or_default();
    key.check_settings_if_managed()?;

    cx.store.put(&params.name, &key)?;
    let response = Response::from_data(&describe_key(cx, &params.name, key, &[]).await?)?;
    Ok(match warning {
        Some(warning) => response.with_warning(warning),
        None => response,
    })
}

/// Selects the key versions to delete.
#[derive(Deserialize, JsonSchema)]
pub(super) struct TrimTransitKeyRequest {
    /// Name of the key.
    name: String,
    /// Oldest version to keep. Older versions are permanently deleted. Cannot exceed
    /// `min_decryption_version` or `min_encryption_version`, which must be set.
    #[serde(default)]
    min_available_version: Option<i64>,
}

/// Permanently deletes the versions below `min_available_version`.
pub(super) async fn trim_key(
    cx: Cx<'_>,
    params: TrimTransitKeyRequest,
) -> Result<Data<TransitKeyResponse>, Failure> {
    let key = cx.store.get::<TransitKeyMetadata>(&params.name).await?;
    let mut key = key.ok_or_else(|| Failure::bad_request("invalid key name"))?;
    let requested = params.min_available_version;
    let requested =
        requested.ok_or_else(|| Failure::bad_request("missing min_available_version"))?;

    let is_at_most = |limit: u32| requested <= i64::from(limit);
    let reason = if requested < i64::from(key.min_available_version) {
        "cannot be decremented"
    } else if key.min_encryption_version == 0 {
        "cannot be set when minimum encryption version is not set"
    } else if !is_at_most(key.min_encryption_version) {
        "cannot be greater than minmum encryption version"
    } else if !is_at_most(key.min_decryption_version) {
        "cannot be greater than minimum decryption version"
    } else if requested == 0 {
        "should be positive"
    } else {
        ""
    };
    if !reason.is_empty() {
        return Err(Failure::BadRequest(format!(
            "minimum available version {reason}"
        )));
    }

    key.min_available_version = u32::try_from(requested).unwrap_or_default();
    let trimmed: Vec<u32> = key
        .version_creation_ms
        .range(..key.min_available_version)
        .map(|(version, _)| *version)
        .collect();
    for version in trimmed {
        key.remove_version(cx.store, &params.name, version);
    }
    cx.store.put(&params.name, &key)?;
    describe_key(cx, &params.name, key, &[]).await.map(Data)
}

/// Permanently deletes a key and all its versions. Data that it encrypted can no longer be
/// decrypted.
pub(super) async fn delete_key(
    cx: Cx<'_>,
    TransitKeyPath { name }: TransitKeyPath,
) -> Result<(), Failure> {
    let delete_error =
        |reason| Failure::BadRequest(format!("error deleting policy {name}: {reason}"));
    let Some(mut key) = cx.store.get::<TransitKeyMetadata>(&name).await? else {
        return Err(delete_error("could not delete key; not found"));
    };
    if !key.deletion_allowed {
        return Err(delete_error("deletion is not allowed for this key"));
    }
    for version in key.version_creation_ms.keys().copied().collect::<Vec<_>>() {
        key.remove_version(cx.store, &name, version);
    }
    cx.store.remove::<TransitKeyMetadata>(&name);
    Ok(())
}

async fn set_soft_deleted(
    cx: Cx<'_>,
    name: &str,
    deleted: bool,
    unchanged_warning: &str,
) -> Result<Option<Response>, Failure> {
    let Some(mut key) = cx.store.get::<TransitKeyMetadata>(name).await? else {
        return Ok(None);
    };
    let is_changed = key.soft_deleted != deleted;
    if is_changed {
        key.soft_deleted = deleted;
        cx.store.put(name, &key)?;
    }
    let response = Response::from_data(&describe_key(cx, name, key, &[]).await?)?;
    Ok(Some(if is_changed {
        response
    } else {
        response.with_warning(unchanged_warning)
    }))
}

/// Disables a key until it is restored: see [`LoadedTransitKey::find`].
pub(super) async fn soft_delete(
    cx: Cx<'_>,
    TransitKeyPath { name }: TransitKeyPath,
) -> Result<Option<Response>, Failure> {
    set_soft_deleted(cx, &name, true, "key was already marked as soft deleted").await
}

/// Enables a soft-deleted key again.
pub(super) async fn restore_soft_deleted(
    cx: Cx<'_>,
    TransitKeyPath { name }: TransitKeyPath,
) -> Result<Option<Response>, Failure> {
    set_soft_deleted(cx, &name, false, "key was already restored").await
}

/// Stores and returns the mount's configuration.
pub(super) async fn write_keys_config(
    cx: Cx<'_>,
    config: TransitKeysConfig,
) -> Result<Data<TransitKeysConfig>, Failure> {
    cx.store.put("", &config)?;
    Ok(Data(config))
}

/// Stores and returns the cache size, which has no effect and exists for compatibility with Vault.
pub(super) async fn write_cache_config(
    cx: Cx<'_>,
    config: TransitCacheConfig,
) -> Result<Data<TransitCacheConfig>, Failure> {
    if config.size != 0 && config.size < 10 {
        return Err(Failure::bad_request("size must be 0, or at least 10"));
    }
    cx.store.put("", &config)?;
    Ok(Data(config))
}
