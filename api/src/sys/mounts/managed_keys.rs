//! `sys/managed-keys`: which keys in an HSM there are for engines, and which mount may use them.
//!
//! Invariants
//! - Only a PIN that the token has accepted is stored. It is seal-wrapped, never shown, and opens no other key than the one it came with.
//! - A name keeps its public key until it is removed. The id is made of both, so registering the same again restores what used it.
//! - Only mounts of the root namespace use managed keys: a namespace's administrator could allow himself any.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use strongroom_kit::{
    Change, Data, Endpoint, Failure, Name, Secret, Unsupported, Where, delete, fields, list, made,
    names, read, tools, write,
};

use crate::{
    ports::{KmsKeyType, KmsPublicKey},
    state::managed_keys::{MAX_PLAINTEXT, NameOf, Record, Settings, lists},
    sys::{At, Sys, level},
};

const UNSUPPORTED: &[Unsupported] = &[
    Unsupported::ignored("allow_replace_key", "a key in an HSM is never replaced"),
    Unsupported::ignored("allow_store_key", "no key is imported into an HSM"),
    Unsupported::ignored("max_parallel", "set it in the kms_library stanza"),
];

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        list  ("managed-keys/pkcs11",                  names::<Record>, "Names of the keys in an HSM that engines can use"),
        read  ("managed-keys/pkcs11/{name}",           show,            "A managed key, without its PIN").gives::<Shown>(),
        write ("managed-keys/pkcs11/{name}",           register,        "Registers a key in an HSM, or has one made there").sudo().runs(Where::Leader).unsupported(UNSUPPORTED),
        delete("managed-keys/pkcs11/{name}",           remove,          "Forgets a managed key; it stays in the HSM").sudo(),
        write ("managed-keys/pkcs11/{name}/test/sign", test_sign,       "Has the key sign random bytes, and verifies the signature").only_reads(),
        write ("managed-keys/pkcs11/{name}/test/encrypt", test_encrypt, "Has an AES key encrypt random bytes, and decrypt them").only_reads(),
    ]
}

fn id_of(name: &str, public: &KmsPublicKey) -> String {
    let hash = Sha256::new()
        .chain_update(&public.der)
        .chain_update(name)
        .finalize();
    made::uuid_of(hash.first_chunk().copied().unwrap_or_default())
}

async fn register(cx: At<'_>, change: Change<Settings>) -> Result<(), Failure> {
    let name = &change.name;
    let old = cx.store.get::<Record>(name).await?;
    let before = old.as_ref().map(|old| Settings {
        pin: Secret::default(),
        ..old.settings.clone()
    });
    let mut settings = change.onto(before)?;
    if settings.pin.reveal().is_empty() {
        let no_pin = || Failure::bad("pin must be set, unless nothing but any_mount changes");
        let mut record = old.ok_or_else(no_pin)?;
        record.settings.any_mount = settings.any_mount;
        settings.pin = record.settings.pin.clone();
        if settings != record.settings {
            return Err(no_pin());
        }
        return cx.store.put(name, &record);
    }
    if settings.pin.reveal() == REDACTED {
        return Err(Failure::bad(
            "pin is what a read shows in its place; give the PIN, or leave it out",
        ));
    }
    let public = settings
        .prove(&**cx.engine.core()?.kms()?, old.is_none())
        .await?;
    if old.is_some_and(|old| old.public != public) {
        return Err(Failure::bad(
            "this name stands for another key; register the new one under another name",
        ));
    }
    let id = id_of(name, &public);
    cx.store.put(&id, &NameOf(name.clone()))?;
    cx.store.put(
        name,
        &Record {
            id,
            settings,
            public,
            has_force_rw_session: level::stores_vault_settings(cx)
                .then(|| change.names("force_rw_session")),
        },
    )
}

/// Stands for the PIN in answers, as in Vault.
const REDACTED: &str = "redacted";

#[derive(Serialize, JsonSchema)]
struct Shown {
    name: String,
    /// For `managed_key_id`.
    #[serde(rename = "UUID")]
    id: String,
    #[serde(rename = "type")]
    kind: &'static str,
    /// `SubjectPublicKeyInfo`, or the fingerprint of an AES key, in base64.
    public_key: String,
    allow_replace_key: bool,
    allow_store_key: bool,
    #[serde(flatten)]
    settings: Settings,
}

async fn show(cx: At<'_>, Name { name }: Name) -> Result<Data<Map<String, Value>>, Failure> {
    let record = cx.store.need(&name).await?;
    response(name, record).map(Data)
}

/// In the types of the Terraform provider's schema, and without the settings that were left out, which it would plan to remove.
fn response(name: String, record: Record) -> Result<Map<String, Value>, Failure> {
    let mut settings = record.settings;
    settings.pin = REDACTED.to_owned().into();
    let (key_bits, force_rw_session) = (settings.key_bits, settings.force_rw_session);
    let mut data = fields::json(&Shown {
        name,
        id: record.id,
        kind: "pkcs11",
        public_key: BASE64_STANDARD.encode(record.public.der),
        allow_replace_key: false,
        allow_store_key: false,
        settings,
    })?;
    // A key from before feature level 2 reads as it always has, until it is written again.
    let Some(has_force_rw_session) = record.has_force_rw_session else {
        return Ok(data);
    };
    if force_rw_session || has_force_rw_session {
        data.insert(
            "force_rw_session".to_owned(),
            force_rw_session.to_string().into(),
        );
    } else {
        data.remove("force_rw_session");
    }
    if key_bits == 0 {
        data.remove("key_bits");
    }
    Ok(data)
}

async fn remove(cx: At<'_>, Name { name }: Name) -> Result<(), Failure> {
    let Some(record) = cx.store.get::<Record>(&name).await? else {
        return Ok(());
    };
    let mounts = cx.engine.mounts().await?;
    if let Some(mount) = mounts
        .of(&cx.engine.namespace)
        .all()
        .find(|mount| lists(mount, &name, &record.id))
    {
        return Err(Failure::BadRequest(format!(
            "the key is in allowed_managed_keys of {}; take it out there first",
            mount.path
        )));
    }
    cx.store.remove::<NameOf>(&record.id);
    cx.store.remove::<Record>(&name);
    Ok(())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct TestSign {
    /// The key's name.
    name: String,
    /// Whether RSA signs by PSS.
    use_pss: bool,
    /// `sha2-256` (the default), `sha2-384` or `sha2-512`.
    hash_algorithm: Option<String>,
}

async fn test_sign(cx: At<'_>, ask: TestSign) -> Result<(), Failure> {
    let record = cx.store.need::<Record>(&ask.name).await?;
    let hash = ask.hash_algorithm.as_deref().unwrap_or("sha2-256");
    let digest = tools::digest(hash, &made::bytes(32)?).filter(|_| hash.starts_with("sha2-"));
    let digest = digest
        .ok_or_else(|| Failure::bad("hash_algorithm must be sha2-256, sha2-384 or sha2-512"))?;
    let kms = cx.engine.core()?.kms()?;
    kms.sign(
        &record.settings.key()?,
        &record.public,
        &digest,
        ask.use_pss,
    )
    .await
    .map(drop)
}

async fn test_encrypt(cx: At<'_>, Name { name }: Name) -> Result<(), Failure> {
    let Record {
        settings, public, ..
    } = cx.store.need(&name).await?;
    if public.key_type != KmsKeyType::Aes {
        return Err(Failure::bad("a key pair only signs"));
    }
    let (kms, key) = (cx.engine.core()?.kms()?, settings.key()?);
    let plaintext = made::bytes(MAX_PLAINTEXT)?;
    let sealed = kms.encrypt(&key, &public, &plaintext, &[]).await?;
    if kms.decrypt(&key, &public, &sealed, &[]).await? != Some(plaintext) {
        return Err(Failure::bad("the HSM does not decrypt what it encrypts"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_read_back_as_terraform_wrote_them() {
        for (force_rw_session, has_force_rw_session, key_bits, want) in [
            (false, None, 0, [Some(json!(false)), Some(json!(0))]),
            (false, Some(false), 0, [None, None]),
            (false, Some(true), 0, [Some(json!("false")), None]),
            (
                true,
                Some(false),
                2048,
                [Some(json!("true")), Some(json!(2048))],
            ),
        ] {
            let record = Record {
                id: String::new(),
                settings: Settings {
                    force_rw_session,
                    key_bits,
                    pin: "1234".to_owned().into(),
                    ..Settings::default()
                },
                public: KmsPublicKey {
                    key_type: KmsKeyType::Aes,
                    der: Vec::new(),
                },
                has_force_rw_session,
            };
            let mut data = response("k".to_owned(), record).unwrap();
            assert_eq!(
                ["force_rw_session", "key_bits"].map(|name| data.remove(name)),
                want
            );
            assert_eq!(data.remove("pin"), Some(json!(REDACTED)));
        }
    }
}
