//! Software seal keys, which unsealed nodes hold in memory.
//!
//! They behave like an AES-GCM key in an HSM, and produce the same blobs. A [`KeyProtector`]
//! protects each key on disk.
//!
//! Invariants
//! - A key is identified by its canary, never by its ID alone.
//! - Keys are wiped on drop and never appear in a message.

use std::sync::{Arc, RwLock};

use super::{
    key::SoftwareKey,
    protector::{self, KeyProtector},
};
use crate::{
    blob,
    config::{KeyOrigin, SealConfig, SealKey, SealKeyState},
    error::{HsmError, into_hsm_error, misconfigured},
    mechanism::Mechanism,
    physical::UNSEAL_KEY_LABEL,
    secret::random_array,
    sync::{read_lock, write_lock},
    usage::KeyUsage,
};

/// The decrypted keys, each with the fingerprint of its record.
#[derive(Default)]
pub(crate) struct SoftwareKeys(RwLock<Vec<(Option<String>, SoftwareKey)>>);

impl SoftwareKeys {
    /// Decrypts the keys of `config`, which all belong to `protector`. Only a failure of the active
    /// key is an error.
    pub(crate) async fn open(
        &self,
        protector: &KeyProtector,
        config: &SealConfig,
    ) -> Result<(), HsmError> {
        let mut outcome = Ok(());
        for record in config.keys() {
            if self.get(record).is_some() {
                continue;
            }
            match decrypt_and_prove(protector, record).await {
                Ok(key) => self.add(record, key),
                Err(error) if record.state == SealKeyState::Active => outcome = Err(error),
                Err(error) => {
                    tracing::debug!(
                        version = record.version,
                        %error,
                        "an inactive seal key cannot be decrypted"
                    );
                }
            }
        }
        outcome
    }

    /// Returns the key of `record` if it is in memory, even if the record has since been rewrapped
    /// by another protector.
    pub(crate) fn get(&self, record: &SealKey) -> Option<SoftwareKey> {
        let opened = read_lock(&self.0);
        let entry = opened.iter().find(|(fingerprint, key)| {
            *fingerprint == record.fingerprint && key.version == record.version
        });
        entry.map(|(_, key)| key.clone())
    }

    /// Adds `key`, which must have decrypted the canary of `record`.
    pub(crate) fn add(&self, record: &SealKey, mut key: SoftwareKey) {
        key.usage = KeyUsage::of(record);
        let mut opened = write_lock(&self.0);
        opened.push((record.fingerprint.clone(), key));
    }

    /// Drops the keys that are not in `config`.
    pub(crate) fn retain_configured(&self, config: &SealConfig) {
        let mut opened = write_lock(&self.0);
        opened
            .retain(|(fingerprint, _)| config.parts().any(|part| part.fingerprint == *fingerprint));
    }

    /// Drops all keys, after which nothing can be encrypted or decrypted.
    pub(crate) fn clear(&self) {
        write_lock(&self.0).clear();
    }

    /// Returns `record` rewrapped by the current key of `protector`, or `None` if it already uses
    /// that key or is not in memory.
    pub(crate) async fn rewrap(
        &self,
        protector: &KeyProtector,
        record: &SealKey,
    ) -> Result<Option<SealKey>, HsmError> {
        let id = protector.current_key_id()?;
        let is_current = record
            .protected_key()
            .is_some_and(|protected| protected.is_named(&id));
        if is_current {
            return Ok(None);
        }
        let Some(key) = self.get(record) else {
            return Ok(None);
        };

        let rewrapped = SealKey {
            kept: Some(protector.encrypt_key(&key).await?),
            ..record.clone()
        };
        // Test the decryption: the new record replaces the key's only stored copy, and a protector
        // may be permitted to encrypt but not to decrypt.
        decrypt_and_prove(protector, &rewrapped).await?;
        Ok(Some(rewrapped))
    }

    /// Returns `record` rewrapped by the new unseal key `key`, or unchanged if unseal keys do not
    /// protect it.
    pub(crate) fn rewrap_with_unseal_key(
        &self,
        record: &SealKey,
        key: &[u8],
    ) -> Result<SealKey, HsmError> {
        // A decrypt-only key needs no rewrapping: either the active key wraps it, or it was
        // abandoned before it wrapped anything.
        if !record.needs_unseal_keys() || record.state == SealKeyState::DecryptOnly {
            return Ok(record.clone());
        }
        let seal_key = self.get(record).ok_or(HsmError::KeyUnknown {
            version: record.version,
        })?;
        Ok(SealKey {
            kept: Some(protector::encrypt_with_unseal_key(&seal_key, key)?),
            ..record.clone()
        })
    }
}

/// Returns the record of a key that is yet to be generated; see [`crate::hsm::Hsm::plan_key`].
pub(crate) fn plan(protector: &KeyProtector, version: u32) -> Result<SealKey, HsmError> {
    let label = match protector.current_key_id()? {
        id if id.is_empty() => UNSEAL_KEY_LABEL.to_owned(),
        id => id,
    };
    Ok(SealKey {
        version,
        state: SealKeyState::Intent,
        origin: KeyOrigin::Generated,
        label,
        cka_id: String::new(),
        hmac_label: None,
        hmac_id: None,
        mechanism: Mechanism::AesGcm,
        oaep_hash: None,
        canary: None,
        fingerprint: None,
        created_ms: None,
        kept: None,
        seal: String::new(),
        others: Vec::new(),
    })
}

/// See [`crate::hsm::Hsm::establish_key`]. Always generates a new key, because a key from an
/// earlier attempt was never used.
pub(crate) async fn establish(protector: &KeyProtector, version: u32) -> Result<SealKey, HsmError> {
    let key = SoftwareKey::new(version, Arc::new(random_array()?));
    let protected = protector.encrypt_key(&key).await?;
    let mut record = plan(protector, version)?;
    // A later rewrap replaces `kept`, and then only the label names the key that first protected
    // this one. So the label must be that key's ID and not an alias.
    if !protected.id.is_empty() {
        record.label.clone_from(&protected.id);
    }
    record.kept = Some(protected);
    let record = blob::activate_with_canary(&key, &record).map_err(into_hsm_error)?;
    // The canary, before which the key had no name to be counted under.
    KeyUsage::of(&record).count_encryption();
    Ok(record)
}

/// Decrypts the key of `record` with `protector`, bypassing the keys in memory, and proves it by
/// its canary.
pub(crate) async fn decrypt_and_prove(
    protector: &KeyProtector,
    record: &SealKey,
) -> Result<SoftwareKey, HsmError> {
    let protected = record.protected_key().ok_or(HsmError::Rejected)?;
    prove_by_canary(record, protector.decrypt_key(record, protected).await)
}

/// Returns the `decrypted` key if it decrypts the canary of `record`.
pub(crate) fn prove_by_canary(
    record: &SealKey,
    decrypted: Result<SoftwareKey, HsmError>,
) -> Result<SoftwareKey, HsmError> {
    let proved = decrypted.and_then(|key| {
        let is_cluster_key = blob::decrypts_canary(&key, record).map_err(into_hsm_error)?;
        if is_cluster_key {
            Ok(key)
        } else {
            Err(HsmError::Rejected)
        }
    });
    match proved {
        Err(HsmError::Rejected) => {
            let name = match record.protected_key() {
                Some(protected) if !protected.id.is_empty() => &protected.id,
                Some(_) | None => &record.label,
            };
            Err(misconfigured(format!(
                "this node's key `{name}` is not the cluster's key of that name: it does not \
                 decrypt data that the cluster's key encrypted"
            )))
        }
        proved => proved,
    }
}
