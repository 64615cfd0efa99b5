//! Keys for external account binding (EAB, RFC 8555 §7.3.4). An operator generates one and gives it
//! to a client, which uses it to create an account.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Cx, Data, Failure, NamePath, Response, Secret, StoredRecord, jose::encode_base64url, random,
};

use crate::time;

/// A single-use HMAC key that allows a client to create one account.
#[derive(Serialize, Deserialize)]
pub(super) struct AcmeEabKey {
    /// The HMAC key, base64url-encoded.
    pub(super) key: Secret,
    /// The only directory in which the key is valid, such as `roles/web/acme/directory`.
    pub(super) directory: String,
    /// Milliseconds since the Unix epoch.
    pub(super) created_ms: u64,
}

impl StoredRecord for AcmeEabKey {
    const FOLDER: &str = "secret/acme-bindings";
    /// Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

/// A new external account binding (EAB) key.
#[derive(Serialize, JsonSchema)]
pub(crate) struct AcmeEabKeyResponse {
    /// ACME directory in which the binding key is valid.
    acme_directory: String,
    /// Creation time of the binding key, in RFC 3339 format.
    created_on: String,
    /// ID of the binding key.
    id: String,
    /// Base64url-encoded HMAC key. Returned only once.
    key: Secret,
    /// Type of the binding key. Always `hs` (HMAC).
    key_type: &'static str,
}

/// Generates a binding key for the directory in the request path.
pub(crate) async fn create_eab_key(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<AcmeEabKeyResponse>, Failure> {
    let id = random::uuid()?;
    let key = encode_base64url(&*random::bytes(32)?);
    let directory_path = cx.request.path.trim_end_matches("new-eab");
    let eab_key = AcmeEabKey {
        key: key.clone().into(),
        directory: [directory_path, "directory"].concat(),
        created_ms: cx.request.now_ms,
    };
    cx.store.put(&id, &eab_key)?;
    Ok(Data(AcmeEabKeyResponse {
        acme_directory: eab_key.directory,
        created_on: time::ms_to_rfc3339(eab_key.created_ms),
        id,
        key: key.into(),
        key_type: "hs",
    }))
}

/// Lists the unused binding keys.
pub(crate) async fn list_eab_keys(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let keys = cx.store.names_page::<AcmeEabKey>("", &cx.page()?).await?;
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    let mut key_info = Map::new();
    for id in &keys {
        if let Some(eab_key) = cx.store.get::<AcmeEabKey>(id).await? {
            let entry: Value = json!({
                "acme_directory": eab_key.directory,
                "created_on": time::ms_to_rfc3339(eab_key.created_ms),
                "key_type": "hs",
            });
            key_info.insert(id.clone(), entry);
        }
    }
    Response::from_data(&json!({ "keys": keys, "key_info": key_info }))
}

/// Deletes an unused binding key.
pub(crate) async fn delete_eab_key(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Response, Failure> {
    if cx.store.get::<AcmeEabKey>(&name).await?.is_none() {
        return Ok(Response::default().with_warning("No key id found with the given id"));
    }
    cx.store.remove::<AcmeEabKey>(&name);
    Ok(Response::default())
}
