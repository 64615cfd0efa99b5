//! `sys/managed-keys`: registers HSM keys for use by engines, and controls which mounts may use
//! them.
//!
//! Invariants
//! - Only a PIN that the PKCS#11 token has accepted is stored. It is seal-wrapped, never returned,
//!   and used only for the key that it was registered with.
//! - A name stays bound to the same public key (for AES, the same fingerprint) until it is deleted.
//!   The ID is derived from the name and that key, so registering the same key under the same name
//!   makes references to that ID work again.
//! - Only mounts of the root namespace can use managed keys, because a namespace's administrator
//!   could otherwise add any managed key to a mount's `allowed_managed_keys`.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use strongroom_kit::{
    Data, Endpoint, Failure, NamePath, PartialUpdate, Placement, Secret, UnsupportedField, delete,
    feature::Feature, fields, list, list_records, random, read, tools, write,
};
use strongroom_responses::phrases::USE_TEST_SIGN;

use crate::{
    ports::{KmsKeyType, KmsPublicKey},
    state::managed_keys::{
        MAX_PLAINTEXT_BYTES, ManagedKeyNameRecord, ManagedKeyRecord, ManagedKeySettings,
        is_allowed_by_mount,
    },
    sys::{Sys, SysContext, vault_settings},
};

const UNSUPPORTED_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::ignored("allow_replace_key", "keys in the HSM are never replaced"),
    UnsupportedField::ignored("allow_store_key", "keys are never imported into the HSM"),
    UnsupportedField::ignored("max_parallel", "set it in the kms_library stanza"),
];

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    vec![
        list  ("managed-keys/pkcs11",                     list_records::<ManagedKeyRecord>, "Lists the PKCS#11 managed keys"),
        read  ("managed-keys/pkcs11/{name}",              read_key,                         "Reads a managed key's configuration, without the PIN").response_schema::<ManagedKeyResponse>(),
        write ("managed-keys/pkcs11/{name}",              register_key,                     "Registers an HSM key as a managed key, optionally generating it, or updates its configuration").sudo().runs_on(Placement::Leader).unsupported(UNSUPPORTED_FIELDS),
        delete("managed-keys/pkcs11/{name}",              delete_key,                       "Deletes a managed key's configuration; the key remains in the HSM").sudo(),
        write ("managed-keys/pkcs11/{name}/test/sign",    test_sign,                        "Tests a managed key by signing random data and verifying the signature").read_only(),
        write ("managed-keys/pkcs11/{name}/test/encrypt", test_encrypt,                     "Tests an AES managed key by encrypting and decrypting random data").read_only()
            .vault_equivalents("managed-keys/pkcs11/{name}/test/", &[(Write, "managed-keys/pkcs11/{name}/test/sign")]),
    ]
}

fn managed_key_id(name: &str, public_key: &KmsPublicKey) -> String {
    let hash = Sha256::new()
        .chain_update(&public_key.der)
        .chain_update(name)
        .finalize();
    random::uuid_from_bytes(hash.first_chunk().copied().unwrap_or_default())
}

async fn register_key(
    cx: SysContext<'_>,
    change: PartialUpdate<ManagedKeySettings>,
) -> Result<(), Failure> {
    let name = &change.name;
    let existing = cx.store.get::<ManagedKeyRecord>(name).await?;
    let previous_settings = existing.as_ref().map(|existing| ManagedKeySettings {
        pin: Secret::default(),
        ..existing.settings.clone()
    });
    let mut settings = change.apply_to(previous_settings)?;

    if settings.pin.reveal().is_empty() {
        let pin_required = || Failure::bad_request("pin is required unless only any_mount changes");
        let mut record = existing.ok_or_else(pin_required)?;
        record.settings.any_mount = settings.any_mount;
        settings.pin = record.settings.pin.clone();
        if settings != record.settings {
            return Err(pin_required());
        }
        return cx.store.put(name, &record);
    }
    if settings.pin.reveal() == REDACTED {
        return Err(Failure::bad_request(
            "pin is the placeholder that a read returns; specify the real PIN, or omit the field",
        ));
    }

    let kms = cx.engine.core()?.kms()?;
    let public_key = settings
        .register_and_verify(&**kms, existing.is_none())
        .await?;
    if existing.is_some_and(|existing| existing.public != public_key) {
        return Err(Failure::bad_request(
            "this name is already registered for a different key; register the new key under \
             another name",
        ));
    }

    let may_record = cx.store.feature_level() >= Feature::ManagedKeyCapabilities.level();
    let capabilities = if may_record && public_key.key_type == KmsKeyType::Aes {
        let key = settings.to_kms_key()?;
        kms.measure(&key, &public_key, MAX_PLAINTEXT_BYTES).await?
    } else {
        None
    };

    let id = managed_key_id(name, &public_key);
    cx.store.put(&id, &ManagedKeyNameRecord(name.clone()))?;
    cx.store.put(
        name,
        &ManagedKeyRecord {
            id,
            settings,
            public: public_key,
            has_force_rw_session: vault_settings::can_store_vault_settings(cx)
                .then(|| change.has_field("force_rw_session")),
            capabilities,
        },
    )
}

/// Replaces the PIN in responses, as in Vault.
const REDACTED: &str = "redacted";

#[derive(Serialize, JsonSchema)]
struct ManagedKeyResponse {
    /// The name of the managed key.
    name: String,
    /// The ID of the managed key, for use as `managed_key_id`.
    #[serde(rename = "UUID")]
    id: String,
    /// Always `pkcs11`.
    #[serde(rename = "type")]
    kind: &'static str,
    /// The public key as a base64-encoded `SubjectPublicKeyInfo`, or the base64-encoded fingerprint
    /// of an AES key.
    public_key: String,
    /// Always false: keys in the HSM are never replaced.
    allow_replace_key: bool,
    /// Always false: keys are never imported into the HSM.
    allow_store_key: bool,
    /// Whether the HSM generated the IVs of an AES key when it was registered.
    #[serde(skip_serializing_if = "Option::is_none")]
    hsm_generates_iv: Option<bool>,
    /// The largest plaintext of an AES key, as measured when it was registered.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_plaintext_bytes: Option<usize>,
    #[serde(flatten)]
    settings: ManagedKeySettings,
}

async fn read_key(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<Map<String, Value>>, Failure> {
    let record = cx.store.get_or_not_found(&name).await?;
    key_response(name, record).map(Data)
}

/// Builds the response with the types of the Terraform provider's schema. Settings that the
/// operator omitted are left out, because `terraform plan` would show them as differences.
fn key_response(name: String, record: ManagedKeyRecord) -> Result<Map<String, Value>, Failure> {
    let mut settings = record.settings;
    settings.pin = REDACTED.to_owned().into();
    let key_bits = settings.key_bits;
    let force_rw_session = settings.force_rw_session;
    let mut data = fields::to_object(&ManagedKeyResponse {
        name,
        id: record.id,
        kind: "pkcs11",
        public_key: BASE64_STANDARD.encode(record.public.der),
        allow_replace_key: false,
        allow_store_key: false,
        hsm_generates_iv: record.capabilities.map(|it| it.hsm_generates_iv),
        max_plaintext_bytes: record.capabilities.map(|it| it.max_plaintext_bytes),
        settings,
    })?;

    // `has_force_rw_session` says whether the operator has set that field. It is `None` for a key
    // written before `Feature::VaultSettings`, whose response stays unchanged until the key is
    // written again.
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

async fn delete_key(cx: SysContext<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    let Some(record) = cx.store.get::<ManagedKeyRecord>(&name).await? else {
        return Ok(());
    };
    let mounts = cx.engine.mounts().await?;
    if let Some(mount) = mounts
        .in_namespace(&cx.engine.namespace)
        .iter()
        .find(|mount| is_allowed_by_mount(mount, &name, &record.id))
    {
        return Err(Failure::BadRequest(format!(
            "the key is in allowed_managed_keys of {}; remove it from that mount first",
            mount.path
        )));
    }
    cx.store.remove::<ManagedKeyNameRecord>(&record.id);
    cx.store.remove::<ManagedKeyRecord>(&name);
    Ok(())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct TestSignManagedKeyRequest {
    /// The name of the managed key.
    name: String,
    /// Whether an RSA key signs with PSS instead of PKCS#1 v1.5.
    use_pss: bool,
    /// The hash algorithm of the test signature.
    #[schemars(extend("enum" = ["sha2-256", "sha2-384", "sha2-512"], "default" = "sha2-256"))]
    hash_algorithm: Option<String>,
}

async fn test_sign(cx: SysContext<'_>, params: TestSignManagedKeyRequest) -> Result<(), Failure> {
    let record = cx
        .store
        .get_or_not_found::<ManagedKeyRecord>(&params.name)
        .await?;
    let hash = params.hash_algorithm.as_deref().unwrap_or("sha2-256");
    let digest = match tools::digest(hash, &random::bytes(32)?) {
        Some(digest) if hash.starts_with("sha2-") => digest,
        Some(_) | None => {
            return Err(Failure::bad_request(
                "hash_algorithm must be sha2-256, sha2-384 or sha2-512",
            ));
        }
    };

    let kms = cx.engine.core()?.kms()?;
    kms.sign(
        &record.settings.to_kms_key()?,
        &record.public,
        &digest,
        params.use_pss,
    )
    .await
    .map(drop)
}

async fn test_encrypt(cx: SysContext<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    let record: ManagedKeyRecord = cx.store.get_or_not_found(&name).await?;
    let public = &record.public;
    if public.key_type != KmsKeyType::Aes {
        return Err(Failure::BadRequest(format!(
            "only AES managed keys can encrypt; {USE_TEST_SIGN} for a key pair"
        )));
    }
    let kms = cx.engine.core()?.kms()?;
    let key = record.settings.to_kms_key()?;
    let plaintext = random::bytes(record.max_plaintext_bytes())?;
    let ciphertext = kms.encrypt(&key, public, &plaintext, &[]).await?;
    if kms.decrypt(&key, public, &ciphertext, &[]).await? != Some(plaintext) {
        return Err(Failure::bad_request(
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
            let record = ManagedKeyRecord {
                id: String::new(),
                settings: ManagedKeySettings {
                    force_rw_session,
                    key_bits,
                    pin: "1234".to_owned().into(),
                    ..ManagedKeySettings::default()
                },
                public: KmsPublicKey {
                    key_type: KmsKeyType::Aes,
                    der: Vec::new(),
                },
                has_force_rw_session,
                capabilities: None,
            };
            let mut data = key_response("k".to_owned(), record).unwrap();
            assert_eq!(
                ["force_rw_session", "key_bits"].map(|name| data.remove(name)),
                want
            );
            assert_eq!(data.remove("pin"), Some(json!(REDACTED)));
        }
    }
}
