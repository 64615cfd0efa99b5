//! The endpoints for issuer keys: generating, importing, reading, renaming and deleting them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{Cx, Data, Failure, Response, Secret, managed::ManagedKeyRef, pem::PemBlock};

use crate::{
    authorities::{
        IssuerKeyRegistry, PkiIssuer, PkiKeyMetadata, check_name, recompute_issuer_keys_and_chains,
        remove_key, store_key_if_new,
    },
    issuers::parse_pem_bundle,
    keys::{PkiKeyType, PkiPrivateKey},
};

/// Selects an issuer key.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct PkiKeyPath {
    /// ID or name of the key, or `default`.
    key_ref: String,
}

/// An issuer key.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct PkiKeyResponse {
    /// ID of the managed key, if the private key is in an HSM.
    #[serde(skip_serializing_if = "Option::is_none")]
    managed_key_id: Option<String>,
    /// Name of the managed key, if this mount may use it.
    #[serde(skip_serializing_if = "Option::is_none")]
    managed_key_name: Option<String>,
    /// ID of the key.
    key_id: String,
    /// Name of the key. Empty if it has none.
    key_name: String,
    /// Type of the key: `rsa`, `ec`, `ed25519` or `mldsa`.
    key_type: String,
    /// Subject key identifier, in colon-separated hexadecimal.
    #[serde(skip_serializing_if = "String::is_empty")]
    subject_key_id: String,
    /// Private key in PEM format. Returned only by `keys/generate/exported`.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key: Option<Secret>,
}

/// Reads the metadata of a key.
pub(crate) async fn read_key(
    cx: Cx<'_>,
    params: PkiKeyPath,
) -> Result<Data<PkiKeyResponse>, Failure> {
    let registry = IssuerKeyRegistry::load(cx).await?;
    let id = registry.resolve_key(&params.key_ref)?;
    let key = cx.store.get_or_not_found::<PkiKeyMetadata>(id).await?;
    let managed_key_id = crate::authorities::load_managed_key_id(cx, id).await?;
    let managed_key_name = match &managed_key_id {
        Some(id) => cx.request.managed_keys.name_of(id).await,
        None => None,
    };
    Ok(Data(PkiKeyResponse {
        key_id: id.to_owned(),
        key_name: registry.keys.get(id).cloned().unwrap_or_default(),
        subject_key_id: key.subject_key_id(),
        managed_key_id,
        managed_key_name,
        key_type: key.kind,
        private_key: None,
    }))
}

/// Lists the keys with their names.
pub(crate) async fn list_keys(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let registry = IssuerKeyRegistry::load(cx).await?;
    let keys = cx.page()?.select(registry.keys.keys().cloned());
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    let key_info = keys.iter().map(|id| {
        let is_default = *id == registry.default_key;
        let entry = json!({ "is_default": is_default, "key_name": registry.keys.get(id) });
        (id.clone(), entry)
    });
    let key_info: Map<String, Value> = key_info.collect();
    Response::from_data(&json!({ "keys": keys, "key_info": key_info }))
}

/// A new name for an issuer key.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct RenamePkiKeyRequest {
    /// ID or name of the key, or `default`.
    key_ref: String,
    /// New name of the key. Empty removes the name.
    #[serde(default)]
    key_name: String,
}

/// Renames a key.
pub(crate) async fn rename_key(
    cx: Cx<'_>,
    params: RenamePkiKeyRequest,
) -> Result<Data<PkiKeyResponse>, Failure> {
    let mut registry = IssuerKeyRegistry::load(cx).await?;
    let id = registry.resolve_key(&params.key_ref)?.to_owned();
    check_name(&registry.keys, &params.key_name, &id, "key")?;
    registry.keys.insert(id.clone(), params.key_name.clone());
    registry.save(cx)?;
    let key = cx.store.get_or_not_found::<PkiKeyMetadata>(&id).await?;
    Ok(Data(PkiKeyResponse {
        key_id: id,
        key_name: params.key_name,
        key_type: key.kind,
        ..PkiKeyResponse::default()
    }))
}

/// Permanently deletes a key, unless an issuer uses it.
pub(crate) async fn delete_key(cx: Cx<'_>, params: PkiKeyPath) -> Result<Response, Failure> {
    let mut registry = IssuerKeyRegistry::load(cx).await?;
    let Ok(id) = registry.resolve_key(&params.key_ref).map(str::to_owned) else {
        return Ok(Response::default());
    };
    for issuer_id in registry.issuers.keys() {
        let issuer = cx.store.get::<PkiIssuer>(issuer_id).await?;
        if issuer.is_some_and(|issuer| issuer.key_id == id) {
            return Err(Failure::BadRequest(format!(
                "Failed to Delete Key.  Key in Use by Issuer: {issuer_id}"
            )));
        }
    }

    let was_default = registry.default_key == id;
    remove_key(cx, &mut registry, &id);
    registry.save(cx)?;
    Ok(if was_default {
        Response::default().with_warning(format!(
            "Deleted key {id} (reference {}), which was the default. Requests that name no key \
             fail until you set a default at config/keys.",
            params.key_ref
        ))
    } else {
        Response::default()
    })
}

/// An issuer key to generate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct GeneratePkiKeyRequest {
    /// Name for the key. Must be unique in the mount, and cannot be `default`.
    key_name: String,
    /// Type of the key to generate.
    #[schemars(extend("enum" = ["rsa", "ec", "ed25519", "mldsa"], "default" = "rsa"))]
    key_type: String,
    /// Key size in bits: 2048, 3072, 4096 or 8192 for `rsa`; 256, 384 or 521 for `ec`; 44, 65 or
    /// 87 for `mldsa`. 0 selects the smallest. Ignored for `ed25519`.
    key_bits: u32,
    /// Name of the managed key to use with the type `kms`.
    managed_key_name: String,
    /// ID of the managed key to use with the type `kms`, instead of `managed_key_name`.
    managed_key_id: String,
}

/// Generates a key or, for `kms`, adds a managed key. Only `exported` returns the private key.
pub(crate) async fn generate_key(
    cx: Cx<'_>,
    params: GeneratePkiKeyRequest,
) -> Result<Data<PkiKeyResponse>, Failure> {
    let key_type = PkiKeyType::parse(&params.key_type, params.key_bits)?;
    let mut registry = IssuerKeyRegistry::load(cx).await?;
    check_name(&registry.keys, &params.key_name, "", "key")?;

    let is_managed = cx.request.path.ends_with("/kms");
    let key = match ManagedKeyRef::from_fields_if_required(
        is_managed,
        &params.managed_key_name,
        &params.managed_key_id,
    )? {
        Some(reference) => {
            PkiPrivateKey::from_requested_managed_key(cx, reference, &params.key_type).await?
        }
        None => PkiPrivateKey::generate(key_type).await?,
    };

    let key_id = store_key_if_new(cx, &mut registry, &key, &params.key_name)
        .await?
        .id;
    // Unlike a generated key, a managed key may belong to issuers that were imported before it.
    if is_managed {
        recompute_issuer_keys_and_chains(cx, &mut registry, None).await?;
    }
    registry.save(cx)?;

    let is_exported = cx.request.path.ends_with("/exported");
    let private_key = if is_exported {
        Some(crate::issue::PkiOutputFormat::parse("", "")?.encode_private_key(&key)?)
    } else {
        None
    };
    Ok(Data(PkiKeyResponse {
        key_id,
        key_name: params.key_name,
        key_type: key.key_type().name().to_owned(),
        private_key,
        ..PkiKeyResponse::default()
    }))
}

/// An issuer key to import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ImportPkiKeyRequest {
    /// Name for the key. Must be unique in the mount, and cannot be `default`.
    key_name: String,
    /// One unencrypted private key, in PEM format.
    pem_bundle: Secret,
}

/// Imports a private key, and links it to the issuers that have its public key.
pub(crate) async fn import_key(
    cx: Cx<'_>,
    params: ImportPkiKeyRequest,
) -> Result<Data<PkiKeyResponse>, Failure> {
    let blocks = parse_pem_bundle(params.pem_bundle.reveal())?;
    let [PemBlock { der, .. }] = blocks.as_slice() else {
        return Err(Failure::bad_request(
            "pem_bundle must contain exactly one key",
        ));
    };
    let key = PkiPrivateKey::parse_imported(der, "the key in pem_bundle").await?;

    let mut registry = IssuerKeyRegistry::load(cx).await?;
    check_name(&registry.keys, &params.key_name, "", "key")?;
    let key_id = store_key_if_new(cx, &mut registry, &key, &params.key_name)
        .await?
        .id;
    recompute_issuer_keys_and_chains(cx, &mut registry, None).await?;
    registry.save(cx)?;

    Ok(Data(PkiKeyResponse {
        key_name: registry.keys.get(&key_id).cloned().unwrap_or_default(),
        key_id,
        key_type: key.key_type().name().to_owned(),
        ..PkiKeyResponse::default()
    }))
}
