//! Stored managed keys, and their use by the engine of a mount.
//!
//! Invariant: only mounts of the root namespace can use managed keys, because the administrator of
//! a namespace could otherwise add any key to a mount's `allowed_managed_keys`.

use std::sync::Arc;

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Failure, Secret, StoredRecord, Transaction,
    managed::{
        ManagedKey, ManagedKeyCipher, ManagedKeyRef, ManagedKeySigner, ManagedKeyType, ManagedKeys,
    },
    table::is_generic_name,
};
use zeroize::Zeroizing;

use super::{
    core::Core,
    mount_storage::MountStorage,
    mounts::{Mount, MountTable},
};
use crate::{
    message::hsm_outage,
    ports::{Kms, KmsKey, KmsKeyCapabilities, KmsKeyType, KmsPublicKey},
    storage::Storage,
};

/// The maximum length of a label, an ID or a PIN.
const MAX_FIELD_BYTES: usize = 255;
/// HSMs have size limits of their own, and exceeding them may look like a device failure.
pub(crate) const MAX_PLAINTEXT_BYTES: usize = 8 << 10;
/// Leaves room for the IV and the tag.
const MAX_CIPHERTEXT_BYTES: usize = MAX_PLAINTEXT_BYTES + 64;

/// The configuration of a managed key.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ManagedKeySettings {
    /// The name of a `kms_library` stanza in the server configuration.
    pub(crate) library: String,
    /// The slot number of the PKCS#11 token. An alternative to `token_label`.
    pub(crate) slot: String,
    /// The label of the PKCS#11 token. An alternative to `slot`.
    pub(crate) token_label: String,
    /// The user PIN of the PKCS#11 token. Required for every write, unless only `any_mount`
    /// changes. Reads return `redacted`.
    pub(crate) pin: Secret,
    /// The label (`CKA_LABEL`) of the key, or of both keys of a pair.
    pub(crate) key_label: String,
    /// The ID (`CKA_ID`) of the key in hexadecimal. Needed if the label is not unique.
    pub(crate) key_id: String,
    /// The PKCS#11 mechanism, by number or name: `0x0001` (`CKM_RSA_PKCS`), `0x000D`
    /// (`CKM_RSA_PKCS_PSS`), `0x1041` (`CKM_ECDSA`) or `0x1087` (`CKM_AES_GCM`).
    pub(crate) mechanism: String,
    /// Whether the key is generated in the HSM if it does not exist.
    pub(crate) allow_generate_key: bool,
    /// The key size in bits: 2048, 3072 or 4096 to generate an RSA key, and 0 or 256 for an AES
    /// key.
    pub(crate) key_bits: u32,
    /// The curve of an ECDSA key. Required to generate one.
    #[schemars(extend("enum" = ["P256", "P384", "P521"]))]
    pub(crate) curve: String,
    /// The permitted uses of the key. If set, it must include `sign` for a key pair, or `encrypt`
    /// and `decrypt` for an AES key.
    pub(crate) usages: Vec<String>,
    /// Whether to open read/write sessions, for PKCS#11 modules that require them.
    pub(crate) force_rw_session: bool,
    /// Whether mounts may use the key without listing it in `allowed_managed_keys`.
    pub(crate) any_mount: bool,
}

impl ManagedKeySettings {
    pub(crate) fn to_kms_key(&self) -> Result<KmsKey, Failure> {
        let fields = [
            self.pin.reveal(),
            &self.token_label,
            &self.key_label,
            &self.key_id,
        ];
        if fields.iter().any(|text| text.len() > MAX_FIELD_BYTES) {
            return Err(Failure::BadRequest(format!(
                "pin, token_label, key_label and key_id must not exceed \
                 {MAX_FIELD_BYTES} bytes each"
            )));
        }

        let slot = match self.slot.as_str() {
            "" => None,
            slot => Some(
                parse_number(slot).ok_or_else(|| Failure::bad_request("slot must be a number"))?,
            ),
        };
        let key_id = hex::decode(self.key_id.trim_start_matches("0x"));
        Ok(KmsKey {
            library: self.library.clone(),
            slot,
            token_label: Some(self.token_label.clone()).filter(|label| !label.is_empty()),
            pin: self.pin.clone(),
            key_label: self.key_label.clone(),
            key_id: key_id.map_err(|_| Failure::bad_request("key_id must be hexadecimal"))?,
            force_rw_session: self.force_rw_session,
        })
    }

    /// The configured key type. Its size is 0 if the settings do not specify one.
    pub(crate) fn key_type(&self) -> Result<KmsKeyType, Failure> {
        match (self.mechanism.as_str(), parse_number(&self.mechanism)) {
            ("CKM_RSA_PKCS" | "CKM_RSA_PKCS_PSS", _) | (_, Some(0x0001 | 0x000D)) => {
                Ok(KmsKeyType::Rsa(self.key_bits))
            }
            ("CKM_AES_GCM", _) | (_, Some(0x1087)) => match self.key_bits {
                0 | 256 => Ok(KmsKeyType::Aes),
                _ => Err(Failure::bad_request("key_bits of an AES key must be 256")),
            },
            ("CKM_ECDSA", _) | (_, Some(0x1041)) => {
                match self.curve.to_uppercase().replace('-', "").as_str() {
                    "" => Ok(KmsKeyType::Ec(0)),
                    "P256" => Ok(KmsKeyType::Ec(256)),
                    "P384" => Ok(KmsKeyType::Ec(384)),
                    "P521" => Ok(KmsKeyType::Ec(521)),
                    _ => Err(Failure::bad_request("curve must be P256, P384 or P521")),
                }
            }
            _ => Err(Failure::bad_request(
                "mechanism must be 0x0001 (CKM_RSA_PKCS), 0x000D (CKM_RSA_PKCS_PSS), \
                 0x1041 (CKM_ECDSA) or 0x1087 (CKM_AES_GCM)",
            )),
        }
    }

    /// Finds the key in the HSM and checks it against the settings. A missing key is generated only
    /// if `is_new` and the settings allow it.
    pub(crate) async fn register_and_verify(
        &self,
        kms: &dyn Kms,
        is_new: bool,
    ) -> Result<KmsPublicKey, Failure> {
        let configured_type = self.key_type()?;
        let required_usages: &[&str] = if configured_type == KmsKeyType::Aes {
            &["encrypt", "decrypt"]
        } else {
            &["sign"]
        };
        let has_usage = |required: &&str| {
            self.usages
                .iter()
                .any(|usage| usage.eq_ignore_ascii_case(required))
        };
        if !self.usages.is_empty() && !required_usages.iter().all(has_usage) {
            return Err(Failure::BadRequest(format!(
                "usages must include {} for this key type",
                required_usages.join(" and ")
            )));
        }

        let generate = self.allow_generate_key && is_new;
        let public_key = kms
            .register(&self.to_kms_key()?, configured_type, generate)
            .await?;
        match (configured_type, public_key.key_type) {
            (KmsKeyType::Rsa(0), KmsKeyType::Rsa(_)) | (KmsKeyType::Ec(0), KmsKeyType::Ec(_)) => {
                Ok(public_key)
            }
            (configured_type, actual_type) if configured_type == actual_type => Ok(public_key),
            (_, actual_type) => Err(Failure::BadRequest(format!(
                "the key in the HSM is {actual_type:?}, \
                 which does not match mechanism, key_bits and curve"
            ))),
        }
    }
}

fn parse_number(text: &str) -> Option<u64> {
    match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}

/// A managed key, stored under its name.
#[derive(Serialize, Deserialize)]
pub(crate) struct ManagedKeyRecord {
    pub(crate) id: String,
    pub(crate) settings: ManagedKeySettings,
    /// What identified the key in the HSM when it was registered: its public key, or the
    /// fingerprint of an AES key.
    pub(crate) public: KmsPublicKey,
    /// Whether the request set `force_rw_session`, even to `false`: Terraform distinguishes that
    /// from an omitted setting. `None` if the record was written at feature level 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) has_force_rw_session: Option<bool>,
    /// As measured at registration. `None` for a key pair, and for a record that was written below
    /// feature level 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) capabilities: Option<KmsKeyCapabilities>,
}

impl ManagedKeyRecord {
    pub(crate) fn max_plaintext_bytes(&self) -> usize {
        self.capabilities
            .map_or(MAX_PLAINTEXT_BYTES, |measured| measured.max_plaintext_bytes)
    }
}

impl StoredRecord for ManagedKeyRecord {
    const FOLDER: &str = "managed-key";
    const WRAPPED: bool = true;
}

/// A managed key's name, stored under its ID.
#[derive(Serialize, Deserialize)]
pub(crate) struct ManagedKeyNameRecord(pub(crate) String);

impl StoredRecord for ManagedKeyNameRecord {
    const FOLDER: &str = "managed-key-id";
}

pub(crate) fn is_allowed_by_mount(mount: &Mount, name: &str, id: &str) -> bool {
    let mut allowed = mount.config.allowed_managed_keys.iter();
    allowed.any(|allowed| allowed == name || allowed == id)
}

/// The managed keys of one mount.
pub(crate) struct MountManagedKeys<'a> {
    pub(crate) core: &'a Core,
    pub(crate) storage: &'a Storage,
    pub(crate) mounts: &'a MountTable,
    pub(crate) mount: &'a Mount,
}

#[async_trait]
impl ManagedKeys for MountManagedKeys<'_> {
    async fn find(&self, reference: ManagedKeyRef<'_>) -> Result<ManagedKey, Failure> {
        let key = self.load_allowed_key(reference).await?;
        Ok(ManagedKey {
            id: key.id.clone(),
            key_type: match key.public_key.key_type {
                KmsKeyType::Rsa(bits) => ManagedKeyType::Rsa(bits),
                KmsKeyType::Ec(bits) => ManagedKeyType::Ec(bits),
                KmsKeyType::Aes => return Err(Failure::bad_request("an AES key does not sign")),
            },
            public: key.public_key.der.clone(),
            signer: Box::new(key),
        })
    }

    async fn find_cipher(
        &self,
        reference: ManagedKeyRef<'_>,
    ) -> Result<Option<Box<dyn ManagedKeyCipher>>, Failure> {
        let key = self.load_allowed_key(reference).await?;
        if key.public_key.key_type != KmsKeyType::Aes {
            return Ok(None);
        }
        Ok(Some(Box::new(key)))
    }

    async fn name_of(&self, id: &str) -> Option<String> {
        let key = self.load_allowed_key(ManagedKeyRef::Id(id)).await.ok()?;
        Some(key.name)
    }
}

impl MountManagedKeys<'_> {
    async fn load_allowed_key(
        &self,
        reference: ManagedKeyRef<'_>,
    ) -> Result<ManagedKeyHandle, Failure> {
        if !self.mount.namespace.is_root() {
            return Err(Failure::bad_request(
                "managed keys can be used in the root namespace only",
            ));
        }

        let not_allowed = || {
            Failure::bad_request(
                "there is no such managed key, or it is not in this mount's allowed_managed_keys",
            )
        };
        let system_mount = self
            .mounts
            .in_namespace(&self.mount.namespace)
            .get("sys/")
            .ok_or_else(not_allowed)?;
        let mount_storage = MountStorage::new(self.storage, system_mount);
        let store = Transaction::new(&mount_storage);

        let name = match reference {
            ManagedKeyRef::Name(text) | ManagedKeyRef::Id(text) if !is_generic_name(text) => {
                return Err(not_allowed());
            }
            ManagedKeyRef::Name(name) => name.to_owned(),
            ManagedKeyRef::Id(id) => {
                store
                    .get::<ManagedKeyNameRecord>(id)
                    .await?
                    .ok_or_else(not_allowed)?
                    .0
            }
        };
        let record: ManagedKeyRecord = store.get(&name).await?.ok_or_else(not_allowed)?;
        let max_plaintext_bytes = record.max_plaintext_bytes();
        let ManagedKeyRecord {
            id,
            settings,
            public: public_key,
            ..
        } = record;

        // The name may have been given to another key between the two reads.
        let is_other_key =
            matches!(reference, ManagedKeyRef::Id(requested_id) if requested_id != id);
        if is_other_key || !(settings.any_mount || is_allowed_by_mount(self.mount, &name, &id)) {
            return Err(not_allowed());
        }

        Ok(ManagedKeyHandle {
            id,
            name,
            kms: Arc::clone(self.core.kms()?),
            key: settings.to_kms_key()?,
            public_key,
            max_plaintext_bytes,
        })
    }
}

struct ManagedKeyHandle {
    id: String,
    name: String,
    kms: Arc<dyn Kms>,
    key: KmsKey,
    public_key: KmsPublicKey,
    max_plaintext_bytes: usize,
}

#[async_trait]
impl ManagedKeySigner for ManagedKeyHandle {
    async fn sign(&self, digest: &[u8], pss: bool) -> Result<Vec<u8>, Failure> {
        let signature = self
            .kms
            .sign(&self.key, &self.public_key, digest, pss)
            .await;
        signature.map_err(|error| unavailable_error(&error, "sign"))
    }
}

#[async_trait]
impl ManagedKeyCipher for ManagedKeyHandle {
    fn id(&self) -> &str {
        &self.id
    }

    async fn encrypt(&self, plaintext: &[u8], associated_data: &[u8]) -> Result<Vec<u8>, Failure> {
        let limit = self.max_plaintext_bytes;
        if plaintext.len() > limit {
            return Err(Failure::BadRequest(format!(
                "a managed key can encrypt at most {limit} bytes; use a data key for larger input"
            )));
        }
        let ciphertext = self
            .kms
            .encrypt(&self.key, &self.public_key, plaintext, associated_data);
        ciphertext
            .await
            .map_err(|error| unavailable_error(&error, "encrypt"))
    }

    async fn decrypt(
        &self,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Failure> {
        if ciphertext.len() > MAX_CIPHERTEXT_BYTES {
            return Err(Failure::bad_request("invalid ciphertext length"));
        }
        let plaintext = self
            .kms
            .decrypt(&self.key, &self.public_key, ciphertext, associated_data);
        match plaintext.await {
            Ok(Some(plaintext)) => Ok(plaintext),
            Ok(None) => Err(Failure::bad_request(
                "cipher: message authentication failed",
            )),
            Err(Failure::BadRequest(_)) if self.is_too_long(ciphertext).await => {
                Err(Failure::BadRequest(format!(
                    "invalid ciphertext length: this managed key can decrypt at most {} bytes",
                    self.max_plaintext_bytes
                )))
            }
            Err(error) => Err(unavailable_error(&error, "encrypt")),
        }
    }
}

impl ManagedKeyHandle {
    /// Whether `ciphertext` failed for its length, on an HSM that works up to the recorded limit. A
    /// client's input must not count as an outage.
    async fn is_too_long(&self, ciphertext: &[u8]) -> bool {
        let limit = self.max_plaintext_bytes;
        if ciphertext.len() <= limit {
            return false;
        }
        let measured = self.kms.measure(&self.key, &self.public_key, limit).await;
        matches!(measured, Ok(Some(measured)) if measured.max_plaintext_bytes == limit)
    }
}

/// Hides the cause from the client: it names HSM tokens and files, and even unauthenticated
/// requests, such as for a CRL, can use a managed key. `operation` names the test endpoint that
/// shows the cause.
fn unavailable_error(error: &Failure, operation: &str) -> Failure {
    tracing::debug!(%error, "a managed key operation failed");
    hsm_outage::record_failure(format!(
        "the managed key is unavailable; \
         write to sys/managed-keys/pkcs11/NAME/test/{operation} to see the cause"
    ))
}
