//! Keys for external account binding (RFC 8555 §7.3.4).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{Answer, Cx, Data, Failure, Kept, Name, Secret, made};

use super::jws::encode;
use crate::time;

/// A key by which somebody can make one account.
#[derive(Serialize, Deserialize)]
pub(super) struct Binding {
    /// Base64url.
    pub(super) key: Secret,
    /// As `roles/web/acme/directory`.
    pub(super) directory: String,
    /// Milliseconds since the Unix epoch.
    pub(super) created_ms: u64,
}

impl Kept for Binding {
    const FOLDER: &str = "secret/acme-bindings";
    const WRAPPED: bool = true;
}

/// A new external account binding (EAB) key.
#[derive(Serialize, JsonSchema)]
pub(crate) struct NewBinding {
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

/// Makes one for the directory in whose path it is asked for.
pub(crate) async fn new_binding(cx: Cx<'_>, (): ()) -> Result<Data<NewBinding>, Failure> {
    let id = made::uuid()?;
    let key = encode(&*made::bytes(32)?);
    let inside = cx.request.path.trim_end_matches("new-eab");
    let binding = Binding {
        key: key.clone().into(),
        directory: [inside, "directory"].concat(),
        created_ms: cx.request.now_ms,
    };
    cx.store.put(&id, &binding)?;
    Ok(Data(NewBinding {
        acme_directory: binding.directory,
        created_on: time::of_ms(binding.created_ms),
        id,
        key: key.into(),
        key_type: "hs",
    }))
}

/// Lists those that nobody has used.
pub(crate) async fn bindings(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let keys = cx.store.names_page::<Binding>("", &cx.page()?).await?;
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    let mut info = Map::new();
    for id in &keys {
        if let Some(binding) = cx.store.get::<Binding>(id).await? {
            let about: Value = json!({
                "acme_directory": binding.directory,
                "created_on": time::of_ms(binding.created_ms),
                "key_type": "hs",
            });
            info.insert(id.clone(), about);
        }
    }
    Answer::of(&json!({ "keys": keys, "key_info": info }))
}

/// Removes one.
pub(crate) async fn remove_binding(cx: Cx<'_>, Name { name }: Name) -> Result<Answer, Failure> {
    if cx.store.get::<Binding>(&name).await?.is_none() {
        return Ok(Answer::default().warn("No key id found with the given id"));
    }
    cx.store.remove::<Binding>(&name);
    Ok(Answer::default())
}
