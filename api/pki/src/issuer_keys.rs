//! The keys of a mount by name: generating, importing, reading, renaming and deleting them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{Answer, Cx, Data, Failure, Secret, managed::Reference, pem::Block};

use crate::{
    authorities::{Issuer, Key, Register, check_name, connect, forget_key, keep_key},
    issuers::read,
    keys::{Kind, PrivateKey},
};

/// Selects an issuer key.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct WhichKey {
    /// ID or name of the key, or `default`.
    key_ref: String,
}

/// An issuer key.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct ShownKey {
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
    /// Type of the key: `rsa`, `ec` or `ed25519`.
    key_type: String,
    /// Subject key identifier, in colon-separated hexadecimal.
    #[serde(skip_serializing_if = "String::is_empty")]
    subject_key_id: String,
    /// Private key in PEM format. Returned only by `keys/generate/exported`.
    #[serde(skip_serializing_if = "Option::is_none")]
    private_key: Option<Secret>,
}

/// Shows one.
pub(crate) async fn key(cx: Cx<'_>, which: WhichKey) -> Result<Data<ShownKey>, Failure> {
    let register = Register::load(cx).await?;
    let id = register.key(&which.key_ref)?;
    let key = cx.store.need::<Key>(id).await?;
    let managed_key_id = crate::authorities::managed_id(cx, id).await?;
    let managed_key_name = match &managed_key_id {
        Some(id) => cx.request.managed_keys.name_of(id).await,
        None => None,
    };
    Ok(Data(ShownKey {
        key_id: id.to_owned(),
        key_name: register.keys.get(id).cloned().unwrap_or_default(),
        subject_key_id: key.subject_key_id(),
        managed_key_id,
        managed_key_name,
        key_type: key.kind,
        private_key: None,
    }))
}

/// Lists them.
pub(crate) async fn keys(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let register = Register::load(cx).await?;
    let keys = cx.page()?.of(register.keys.keys().cloned());
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    let info = keys.iter().map(|id| {
        let is_default = *id == register.default_key;
        let about = json!({ "is_default": is_default, "key_name": register.keys.get(id) });
        (id.clone(), about)
    });
    let info: Map<String, Value> = info.collect();
    Answer::of(&json!({ "keys": keys, "key_info": info }))
}

/// A new name for an issuer key.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Rename {
    /// ID or name of the key, or `default`.
    key_ref: String,
    /// New name of the key. Empty removes the name.
    #[serde(default)]
    key_name: String,
}

/// Gives a key another name.
pub(crate) async fn rename_key(cx: Cx<'_>, ask: Rename) -> Result<Data<ShownKey>, Failure> {
    let mut register = Register::load(cx).await?;
    let id = register.key(&ask.key_ref)?.to_owned();
    check_name(&register.keys, &ask.key_name, &id, "key")?;
    register.keys.insert(id.clone(), ask.key_name.clone());
    register.save(cx)?;
    let key = cx.store.need::<Key>(&id).await?;
    Ok(Data(ShownKey {
        key_id: id,
        key_name: ask.key_name,
        key_type: key.kind,
        ..ShownKey::default()
    }))
}

/// Removes a key that no issuer needs, for ever.
pub(crate) async fn remove_key(cx: Cx<'_>, which: WhichKey) -> Result<Answer, Failure> {
    let mut register = Register::load(cx).await?;
    let Ok(id) = register.key(&which.key_ref).map(str::to_owned) else {
        return Ok(Answer::default());
    };
    for issuer_id in register.issuers.keys() {
        let issuer = cx.store.get::<Issuer>(issuer_id).await?;
        if issuer.is_some_and(|issuer| issuer.key_id == id) {
            return Err(Failure::BadRequest(format!(
                "Failed to Delete Key.  Key in Use by Issuer: {issuer_id}"
            )));
        }
    }
    let was_default = register.default_key == id;
    forget_key(cx, &mut register, &id);
    register.save(cx)?;
    Ok(if was_default {
        Answer::default().warn(format!(
            "Deleted key {id} (reference {}), which was the default. Requests that name no key fail until you set a default at config/keys.",
            which.key_ref
        ))
    } else {
        Answer::default()
    })
}

/// An issuer key to generate.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct MakeKey {
    /// Name for the key. Must be unique in the mount, and cannot be `default`.
    key_name: String,
    /// Type of the key to generate.
    #[schemars(extend("enum" = ["rsa", "ec", "ed25519"], "default" = "rsa"))]
    key_type: String,
    /// Key size in bits: 2048, 3072, 4096 or 8192 for `rsa`; 256, 384 or 521 for `ec`. 0 selects 2048 or 256. Ignored for `ed25519`.
    key_bits: u32,
    /// Name of the managed key to use with the type `kms`.
    managed_key_name: String,
    /// ID of the managed key to use with the type `kms`, instead of `managed_key_name`.
    managed_key_id: String,
}

/// Makes a key, and shows it if the path says so.
pub(crate) async fn make_key(cx: Cx<'_>, ask: MakeKey) -> Result<Data<ShownKey>, Failure> {
    let kind = Kind::of(&ask.key_type, ask.key_bits)?;
    let mut register = Register::load(cx).await?;
    check_name(&register.keys, &ask.key_name, "", "key")?;
    let is_managed = cx.request.path.ends_with("/kms");
    let key = match Reference::given_if(is_managed, &ask.managed_key_name, &ask.managed_key_id)? {
        Some(reference) => PrivateKey::managed(cx, reference).await?,
        None => PrivateKey::make(kind).await?,
    };
    let (key_id, _) = keep_key(cx, &mut register, &key, &ask.key_name).await?;
    register.save(cx)?;
    let is_shown = cx.request.path.ends_with("/exported");
    let private_key = if is_shown {
        Some(crate::issue::Form::of("", "")?.key(&key)?)
    } else {
        None
    };
    Ok(Data(ShownKey {
        key_id,
        key_name: ask.key_name,
        key_type: key.kind().name().to_owned(),
        private_key,
        ..ShownKey::default()
    }))
}

/// An issuer key to import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ImportKey {
    /// Name for the key. Must be unique in the mount, and cannot be `default`.
    key_name: String,
    /// One unencrypted private key, in PEM format.
    pem_bundle: Secret,
}

/// Takes over a key.
pub(crate) async fn import_key(cx: Cx<'_>, ask: ImportKey) -> Result<Data<ShownKey>, Failure> {
    let blocks = read(ask.pem_bundle.reveal())?;
    let [Block { der, .. }] = blocks.as_slice() else {
        return Err(Failure::bad("pem_bundle must contain exactly one key"));
    };
    let key = PrivateKey::import(der).await?.ok_or_else(|| {
        Failure::bad("the key in pem_bundle is malformed or of an unsupported type")
    })?;
    let mut register = Register::load(cx).await?;
    check_name(&register.keys, &ask.key_name, "", "key")?;
    let (key_id, _) = keep_key(cx, &mut register, &key, &ask.key_name).await?;
    connect(cx, &mut register, None).await?;
    register.save(cx)?;
    Ok(Data(ShownKey {
        key_name: register.keys.get(&key_id).cloned().unwrap_or_default(),
        key_id,
        key_type: key.kind().name().to_owned(),
        ..ShownKey::default()
    }))
}
