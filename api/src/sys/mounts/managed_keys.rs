//! `sys/managed-keys`: which keys in an HSM there are for engines, and which mount may use them.
//!
//! Invariants
//! - Only a PIN that the token has accepted is stored. It is seal-wrapped, never shown, and opens no other key than the one it came with.
//! - A name keeps its public key until it is removed. The id is made of both, so registering the same again restores what used it.
//! - Only mounts of the root namespace use managed keys: a namespace's administrator could allow himself any.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use strongroom_kit::{
    Change, Data, Endpoint, Failure, Name, Secret, Where, delete, list, made, names, read, tools,
    write,
};

use crate::{
    ports::{KmsKeyType, KmsPublicKey},
    state::managed_keys::{MAX_PLAINTEXT, NameOf, Record, Settings, lists},
    sys::{At, Sys},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        list  ("managed-keys/pkcs11",                  names::<Record>, "Names of the keys in an HSM that engines can use"),
        read  ("managed-keys/pkcs11/{name}",           show,            "A managed key, without its PIN"),
        write ("managed-keys/pkcs11/{name}",           register,        "Registers a key in an HSM, or has one made there").sudo().runs(Where::Leader),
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
    #[serde(flatten)]
    settings: Settings,
}

async fn show(cx: At<'_>, Name { name }: Name) -> Result<Data<Shown>, Failure> {
    let Record {
        id,
        mut settings,
        public,
    } = cx.store.need(&name).await?;
    settings.pin = REDACTED.to_owned().into();
    Ok(Data(Shown {
        name,
        id,
        kind: "pkcs11",
        public_key: BASE64_STANDARD.encode(public.der),
        settings,
    }))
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
