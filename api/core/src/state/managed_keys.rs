//! Stored managed keys, and their use by the engine of a mount.
//!
//! Invariant: only mounts of the root namespace use managed keys, because the administrator of a namespace could allow any.

use std::sync::Arc;

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Failure, Kept, Secret, Transaction,
    managed::{Cipher, KeyType, ManagedKey, ManagedKeys, Reference, Signer},
    table::is_name,
};
use zeroize::Zeroizing;

use super::{
    core::Core,
    mount_rows::MountRows,
    mounts::{Mount, MountTable},
};
use crate::{
    message::hsm_outage,
    ports::{Kms, KmsKey, KmsKeyType, KmsPublicKey},
    storage::Storage,
};

/// Bytes of a label, an id or a PIN.
const MAX_TEXT: usize = 255;
/// Bytes. HSMs have limits of their own, and what exceeds them may look like a broken device.
pub(crate) const MAX_PLAINTEXT: usize = 8 << 10;
/// With room for IV and tag.
const MAX_CIPHERTEXT: usize = MAX_PLAINTEXT + 64;

/// The configuration of a managed key.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Settings {
    /// The name of a `kms_library` stanza in the server configuration.
    pub(crate) library: String,
    /// The slot number of the PKCS#11 token. An alternative to `token_label`.
    pub(crate) slot: String,
    /// The label of the PKCS#11 token. An alternative to `slot`.
    pub(crate) token_label: String,
    /// The user PIN of the PKCS#11 token. Required for every write, unless only `any_mount` changes. Reads return `redacted`.
    pub(crate) pin: Secret,
    /// The label (`CKA_LABEL`) of the key, or of both keys of a pair.
    pub(crate) key_label: String,
    /// The ID (`CKA_ID`) of the key in hexadecimal. Needed if the label is not unique.
    pub(crate) key_id: String,
    /// The PKCS#11 mechanism, by number or name: `0x0001` (`CKM_RSA_PKCS`), `0x000D` (`CKM_RSA_PKCS_PSS`), `0x1041` (`CKM_ECDSA`) or
    /// `0x1087` (`CKM_AES_GCM`).
    pub(crate) mechanism: String,
    /// Whether the key is generated in the HSM if it does not exist.
    pub(crate) allow_generate_key: bool,
    /// The key size in bits: 2048, 3072 or 4096 to generate an RSA key, and 0 or 256 for an AES key.
    pub(crate) key_bits: u32,
    /// The curve of an ECDSA key. Required to generate one.
    #[schemars(extend("enum" = ["P256", "P384", "P521"]))]
    pub(crate) curve: String,
    /// The permitted uses of the key. If set, it must include `sign` for a key pair, or `encrypt` and `decrypt` for an AES key.
    pub(crate) usages: Vec<String>,
    /// Whether to open read/write sessions, for PKCS#11 modules that require them.
    pub(crate) force_rw_session: bool,
    /// Whether mounts may use the key without listing it in `allowed_managed_keys`.
    pub(crate) any_mount: bool,
}

impl Settings {
    pub(crate) fn key(&self) -> Result<KmsKey, Failure> {
        let texts = [
            self.pin.reveal(),
            &self.token_label,
            &self.key_label,
            &self.key_id,
        ];
        if texts.iter().any(|text| text.len() > MAX_TEXT) {
            return Err(Failure::BadRequest(format!(
                "pin, token_label, key_label and key_id must not exceed {MAX_TEXT} bytes each"
            )));
        }
        let slot = match self.slot.as_str() {
            "" => None,
            slot => Some(number(slot).ok_or_else(|| Failure::bad("slot must be a number"))?),
        };
        let key_id = hex::decode(self.key_id.trim_start_matches("0x"));
        Ok(KmsKey {
            library: self.library.clone(),
            slot,
            token_label: Some(self.token_label.clone()).filter(|label| !label.is_empty()),
            pin: self.pin.clone(),
            key_label: self.key_label.clone(),
            key_id: key_id.map_err(|_| Failure::bad("key_id must be hexadecimal"))?,
            force_rw_session: self.force_rw_session,
        })
    }

    /// With 0 bits if none are said.
    pub(crate) fn key_type(&self) -> Result<KmsKeyType, Failure> {
        match (self.mechanism.as_str(), number(&self.mechanism)) {
            ("CKM_RSA_PKCS" | "CKM_RSA_PKCS_PSS", _) | (_, Some(0x0001 | 0x000D)) => {
                Ok(KmsKeyType::Rsa(self.key_bits))
            }
            ("CKM_AES_GCM", _) | (_, Some(0x1087)) => match self.key_bits {
                0 | 256 => Ok(KmsKeyType::Aes),
                _ => Err(Failure::bad("key_bits of an AES key must be 256")),
            },
            ("CKM_ECDSA", _) | (_, Some(0x1041)) => {
                match self.curve.to_uppercase().replace('-', "").as_str() {
                    "" => Ok(KmsKeyType::Ec(0)),
                    "P256" => Ok(KmsKeyType::Ec(256)),
                    "P384" => Ok(KmsKeyType::Ec(384)),
                    "P521" => Ok(KmsKeyType::Ec(521)),
                    _ => Err(Failure::bad("curve must be P256, P384 or P521")),
                }
            }
            _ => Err(Failure::bad(
                "mechanism must be 0x0001 (CKM_RSA_PKCS), 0x000D (CKM_RSA_PKCS_PSS), 0x1041 (CKM_ECDSA) or 0x1087 (CKM_AES_GCM)",
            )),
        }
    }

    /// Has the HSM show the key; only one that `is_new` may be made.
    pub(crate) async fn prove(&self, kms: &dyn Kms, is_new: bool) -> Result<KmsPublicKey, Failure> {
        let wanted = self.key_type()?;
        let needed: &[&str] = if wanted == KmsKeyType::Aes {
            &["encrypt", "decrypt"]
        } else {
            &["sign"]
        };
        let is_named = |needed: &&str| {
            self.usages
                .iter()
                .any(|usage| usage.eq_ignore_ascii_case(needed))
        };
        if !self.usages.is_empty() && !needed.iter().all(is_named) {
            return Err(Failure::BadRequest(format!(
                "usages must include {} for this key type",
                needed.join(" and ")
            )));
        }
        let generate = self.allow_generate_key && is_new;
        let public = kms.register(&self.key()?, wanted, generate).await?;
        match (wanted, public.key_type) {
            (KmsKeyType::Rsa(0), KmsKeyType::Rsa(_)) | (KmsKeyType::Ec(0), KmsKeyType::Ec(_)) => {
                Ok(public)
            }
            (wanted, found) if wanted == found => Ok(public),
            (_, found) => Err(Failure::BadRequest(format!(
                "the key in the HSM is {found:?}, which does not match mechanism, key_bits and curve"
            ))),
        }
    }
}

fn number(text: &str) -> Option<u64> {
    match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}

/// By name.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: String,
    pub(crate) settings: Settings,
    pub(crate) public: KmsPublicKey,
    /// Whether `force_rw_session` was written, also if as `false`: Terraform tells that from a setting that was left out. `None`: written
    /// at feature level 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) has_force_rw_session: Option<bool>,
}

impl Kept for Record {
    const FOLDER: &str = "managed-key";
    const WRAPPED: bool = true;
}

/// A key's name, by its id.
#[derive(Serialize, Deserialize)]
pub(crate) struct NameOf(pub(crate) String);

impl Kept for NameOf {
    const FOLDER: &str = "managed-key-id";
}

pub(crate) fn lists(mount: &Mount, name: &str, id: &str) -> bool {
    let mut allowed = mount.config.allowed_managed_keys.iter();
    allowed.any(|allowed| allowed == name || allowed == id)
}

/// The managed keys of one mount.
pub(crate) struct OfMount<'a> {
    pub(crate) core: &'a Core,
    pub(crate) storage: &'a Storage,
    pub(crate) mounts: &'a MountTable,
    pub(crate) mount: &'a Mount,
}

#[async_trait]
impl ManagedKeys for OfMount<'_> {
    async fn find(&self, reference: Reference<'_>) -> Result<ManagedKey, Failure> {
        let key = self.allowed(reference).await?;
        Ok(ManagedKey {
            id: key.id.clone(),
            key_type: match key.public.key_type {
                KmsKeyType::Rsa(bits) => KeyType::Rsa(bits),
                KmsKeyType::Ec(bits) => KeyType::Ec(bits),
                KmsKeyType::Aes => return Err(Failure::bad("an AES key does not sign")),
            },
            public: key.public.der.clone(),
            signer: Box::new(key),
        })
    }

    async fn find_cipher(
        &self,
        reference: Reference<'_>,
    ) -> Result<Option<Box<dyn Cipher>>, Failure> {
        let key = self.allowed(reference).await?;
        if key.public.key_type != KmsKeyType::Aes {
            return Ok(None);
        }
        Ok(Some(Box::new(key)))
    }

    async fn name_of(&self, id: &str) -> Option<String> {
        Some(self.allowed(Reference::Id(id)).await.ok()?.name)
    }
}

impl OfMount<'_> {
    async fn allowed(&self, reference: Reference<'_>) -> Result<InHsm, Failure> {
        if !self.mount.namespace.is_root() {
            return Err(Failure::bad(
                "managed keys can be used in the root namespace only",
            ));
        }
        let refused = || {
            Failure::bad(
                "there is no such managed key, or it is not in this mount's allowed_managed_keys",
            )
        };
        let system = self
            .mounts
            .of(&self.mount.namespace)
            .get("sys/")
            .ok_or_else(refused)?;
        let rows = MountRows::new(self.storage, system);
        let store = Transaction::new(&rows);
        let name = match reference {
            Reference::Name(text) | Reference::Id(text) if !is_name(text) => return Err(refused()),
            Reference::Name(name) => name.to_owned(),
            Reference::Id(id) => store.get::<NameOf>(id).await?.ok_or_else(refused)?.0,
        };
        let Record {
            id,
            settings,
            public,
            ..
        } = store.get(&name).await?.ok_or_else(refused)?;
        // The name may have been given to another key between the two reads.
        let is_another = matches!(reference, Reference::Id(wanted) if wanted != id);
        if is_another || !(settings.any_mount || lists(self.mount, &name, &id)) {
            return Err(refused());
        }
        Ok(InHsm {
            id,
            name,
            kms: Arc::clone(self.core.kms()?),
            key: settings.key()?,
            public,
        })
    }
}

struct InHsm {
    id: String,
    name: String,
    kms: Arc<dyn Kms>,
    key: KmsKey,
    public: KmsPublicKey,
}

#[async_trait]
impl Signer for InHsm {
    async fn sign(&self, digest: &[u8], pss: bool) -> Result<Vec<u8>, Failure> {
        let signed = self.kms.sign(&self.key, &self.public, digest, pss).await;
        signed.map_err(|error| unavailable(&error, "sign"))
    }
}

#[async_trait]
impl Cipher for InHsm {
    fn id(&self) -> &str {
        &self.id
    }

    async fn encrypt(&self, plaintext: &[u8], data: &[u8]) -> Result<Vec<u8>, Failure> {
        if plaintext.len() > MAX_PLAINTEXT {
            return Err(Failure::BadRequest(format!(
                "a managed key can encrypt at most {MAX_PLAINTEXT} bytes; use a data key for larger input"
            )));
        }
        let sealed = self.kms.encrypt(&self.key, &self.public, plaintext, data);
        sealed.await.map_err(|error| unavailable(&error, "encrypt"))
    }

    async fn decrypt(&self, sealed: &[u8], data: &[u8]) -> Result<Zeroizing<Vec<u8>>, Failure> {
        if sealed.len() > MAX_CIPHERTEXT {
            return Err(Failure::bad("invalid ciphertext length"));
        }
        let opened = self.kms.decrypt(&self.key, &self.public, sealed, data);
        let opened = opened
            .await
            .map_err(|error| unavailable(&error, "encrypt"))?;
        opened.ok_or_else(|| Failure::bad("cipher: message authentication failed"))
    }
}

/// The cause names tokens and files, and anybody may ask for a CRL.
fn unavailable(error: &Failure, test: &str) -> Failure {
    tracing::debug!(%error, "a managed key operation failed");
    hsm_outage::error(format!(
        "the managed key is unavailable; write to sys/managed-keys/pkcs11/NAME/test/{test} to see the cause"
    ))
}
