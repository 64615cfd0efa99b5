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
    Unsupported::ignored("allow_replace_key", "keys in the HSM are never replaced"),
    Unsupported::ignored("allow_store_key", "keys are never imported into the HSM"),
    Unsupported::ignored("max_parallel", "set it in the kms_library stanza"),
];

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    vec![
        list  ("managed-keys/pkcs11",                  names::<Record>, "Lists the PKCS#11 managed keys"),
        read  ("managed-keys/pkcs11/{name}",           show,            "Reads a managed key's configuration, without the PIN").gives::<Shown>(),
        write ("managed-keys/pkcs11/{name}",           register,        "Registers an HSM key as a managed key, optionally generating it, or updates its configuration").sudo().runs(Where::Leader).unsupported(UNSUPPORTED),
        delete("managed-keys/pkcs11/{name}",           remove,          "Deletes a managed key's configuration; the key remains in the HSM").sudo(),
        write ("managed-keys/pkcs11/{name}/test/sign", test_sign,       "Tests a managed key by signing random data and verifying the signature").only_reads(),
        write ("managed-keys/pkcs11/{name}/test/encrypt", test_encrypt, "Tests an AES managed key by encrypting and decrypting random data").only_reads()
            .guarded_like("managed-keys/pkcs11/{name}/test/", &[(Write, "managed-keys/pkcs11/{name}/test/sign")]),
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
        let no_pin = || Failure::bad("pin is required unless only any_mount changes");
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
            "pin is the placeholder that a read returns; specify the real PIN, or omit the field",
        ));
    }
    let public = settings
        .prove(&**cx.engine.core()?.kms()?, old.is_none())
        .await?;
    if old.is_some_and(|old| old.public != public) {
        return Err(Failure::bad(
            "this name is already registered for a different key; register the new key under another name",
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
    /// The name of the managed key.
    name: String,
    /// The ID of the managed key, for use as `managed_key_id`.
    #[serde(rename = "UUID")]
    id: String,
    /// Always `pkcs11`.
    #[serde(rename = "type")]
    kind: &'static str,
    /// The public key as a base64-encoded `SubjectPublicKeyInfo`, or the base64-encoded fingerprint of an AES key.
    public_key: String,
    /// Always false: keys in the HSM are never replaced.
    allow_replace_key: bool,
    /// Always false: keys are never imported into the HSM.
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
            "the key is in allowed_managed_keys of {}; remove it from that mount first",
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
    /// The name of the managed key.
    name: String,
    /// Whether an RSA key signs with PSS instead of PKCS#1 v1.5.
    use_pss: bool,
    /// The hash algorithm of the test signature.
    #[schemars(extend("enum" = ["sha2-256", "sha2-384", "sha2-512"], "default" = "sha2-256"))]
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
        return Err(Failure::bad(
            "only AES managed keys can encrypt; use test/sign for a key pair",
        ));
    }
    let (kms, key) = (cx.engine.core()?.kms()?, settings.key()?);
    let plaintext = made::bytes(MAX_PLAINTEXT)?;
    let sealed = kms.encrypt(&key, &public, &plaintext, &[]).await?;
    if kms.decrypt(&key, &public, &sealed, &[]).await? != Some(plaintext) {
        return Err(Failure::bad(
            "the HSM failed to decrypt the data that it encrypted",
        ));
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
