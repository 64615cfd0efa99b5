//! Decrypts what another product's seal has encrypted in an HSM, for an import.
//!
//! Invariants
//! - The login is under the PIN guard, as a seal's is.
//! - Nothing on the token is created or changed.

use std::sync::OnceLock;

use cryptoki::{
    object::{Attribute, ObjectClass, ObjectHandle},
    session::Session,
};

use super::{
    config::HsmConfig,
    keys::{crypto::KeyHandles, managed::key::find_objects},
    supervisor::local::InProcessModule,
};
use crate::{
    blob::SealCipher as _,
    envelope::{GCM_IV_LEN, SealCiphertextRef},
    error::{HsmError, HsmFault, describe_pkcs11_error, into_hsm_error, misconfigured},
    mechanism::{Mechanism, OaepHash},
    secret::SecretBytes,
    usage::KeyUsage,
};

/// A value encrypted by a secret key with AES-GCM and no associated data, or for a private key with
/// RSA-OAEP.
pub struct ForeignCiphertext {
    /// `CKA_LABEL` of the key. An empty one matches any.
    pub key_label: String,
    /// What the key's `CKA_ID` may be, in order of preference. An empty one matches any.
    pub key_ids: Vec<Vec<u8>>,
    /// The nonce of AES-GCM. If it is empty, the nonce precedes the ciphertext.
    pub iv: Vec<u8>,
    /// With AES-GCM, it ends with the tag.
    pub ciphertext: Vec<u8>,
}

/// A logged-in connection to the HSM of another product's seal.
pub struct ForeignHsm {
    module: InProcessModule,
    oaep_hash: OaepHash,
}

impl ForeignHsm {
    /// Loads the module in this process, and logs in.
    ///
    /// # Errors
    /// As any HSM call.
    pub async fn connect(mut config: HsmConfig) -> Result<Self, HsmError> {
        config.validate()?;
        let pin = std::mem::take(&mut config.pin);
        Ok(Self {
            oaep_hash: config.rsa_oaep_hash,
            module: InProcessModule::connect_once(config, pin).await?,
        })
    }

    /// Decrypts `encrypted` with the key that it names.
    ///
    /// # Errors
    /// As any HSM call; `KeyMissing` or `KeyDuplicate`.
    pub async fn decrypt(&self, encrypted: ForeignCiphertext) -> Result<SecretBytes, HsmError> {
        let oaep_hash = self.oaep_hash;
        // The worker does not see the error, so it does not reconnect.
        let call = self.module.call(1, None, move |_, session| {
            Ok(encrypted.decrypt(session, oaep_hash))
        });
        call.await?
    }

    /// Closes the connection.
    pub async fn shutdown(self) {
        self.module.shutdown().await;
    }
}

impl ForeignCiphertext {
    fn decrypt(&self, session: &Session, oaep_hash: OaepHash) -> Result<SecretBytes, HsmError> {
        let (key, mechanism) = self.find_key(session).map_err(into_hsm_error)?;
        let (iv, ciphertext) = if mechanism == Mechanism::AesGcm && self.iv.is_empty() {
            let parts = self.ciphertext.split_at_checked(GCM_IV_LEN);
            parts.ok_or(HsmError::Rejected)?
        } else {
            (self.iv.as_slice(), self.ciphertext.as_slice())
        };
        let handles = KeyHandles {
            version: 0,
            usage: KeyUsage::default(),
            mechanism,
            oaep_hash,
            encrypt: key,
            decrypt: key,
            hmac: None,
            method: OnceLock::new(),
        };
        let encrypted = SealCiphertextRef {
            iv,
            ciphertext,
            mac: None,
        };
        let plaintext = handles.in_session(session).decrypt(&[], encrypted);
        plaintext.map_err(|fault| match fault {
            HsmFault::Classified(error) => error,
            // Without a canary, a wrong key cannot be told from a failing device.
            HsmFault::Module(error) => misconfigured(format!(
                "the key labeled `{}` did not decrypt the value ({}): check that the HSM works, \
                 that this is the source's key and, for an RSA key, rsa_oaep_hash",
                self.key_label.escape_debug(),
                describe_pkcs11_error(&error)
            )),
        })
    }

    fn find_key(&self, session: &Session) -> Result<(ObjectHandle, Mechanism), HsmFault> {
        let label = self.key_label.escape_debug().to_string();
        for id in &self.key_ids {
            let mut keys = Vec::new();
            for (class, mechanism) in [
                (ObjectClass::SECRET_KEY, Mechanism::AesGcm),
                (ObjectClass::PRIVATE_KEY, Mechanism::RsaOaep),
            ] {
                let mut template = vec![Attribute::Class(class)];
                if !self.key_label.is_empty() {
                    template.push(Attribute::Label(self.key_label.clone().into_bytes()));
                }
                if !id.is_empty() {
                    template.push(Attribute::Id(id.clone()));
                }
                let found = find_objects(session, &template)?;
                keys.extend(found.into_iter().map(|key| (key, mechanism)));
            }
            let count = keys.len();
            match keys.as_slice() {
                [] => {}
                [key] => return Ok(*key),
                _ => return Err(HsmError::KeyDuplicate { label, count }.into()),
            }
        }
        let id = self.key_ids.first().filter(|id| !id.is_empty());
        let hint = id.map_or_else(String::new, |id| {
            format!(" with the ID 0x{}", hex::encode(id))
        });
        Err(HsmError::KeyMissing { label, hint }.into())
    }
}
