//! Seal keys that no HSM holds: unsealed nodes have them in memory.
//!
//! Does by itself what a module does with an AES-GCM key, and makes the same blobs. What protects the key on disk is a
//! [`Keeper`].
//!
//! Invariants
//! - A key is known by its canary, never by its id alone.
//! - Keys are wiped on drop and in no message.

use std::sync::{Arc, PoisonError, RwLock};

use super::{
    keeper::{self, Keeper},
    key::SoftKey,
};
use crate::{
    blob,
    config::{KeyOrigin, KeyState, SealConfig, SealKey},
    error::{HsmError, misconfigured, to_error},
    mechanism::Mechanism,
    physical::UNSEAL_KEY,
    secret::random_array,
};

/// The keys that are open, by the fingerprints of their records.
#[derive(Default)]
pub(crate) struct SoftKeys(RwLock<Vec<(Option<String>, SoftKey)>>);

impl SoftKeys {
    /// Has `keeper` open `own`, which are its keys. Only the active one must open.
    pub(crate) async fn open(&self, keeper: &Keeper, own: &SealConfig) -> Result<(), HsmError> {
        let mut outcome = Ok(());
        for record in own.keys() {
            if self.known(record).is_some() {
                continue;
            }
            match given(keeper, record).await {
                Ok(key) => self.add(record, key),
                Err(error) if record.state == KeyState::Active => outcome = Err(error),
                Err(error) => {
                    tracing::debug!(version = record.version, %error, "an inactive seal key cannot be decrypted")
                }
            }
        }
        outcome
    }

    /// The key of `record`, if it is in use already: it may be kept in another way since.
    pub(crate) fn known(&self, record: &SealKey) -> Option<SoftKey> {
        let opened = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let found = opened.iter().find(|(fingerprint, key)| {
            *fingerprint == record.fingerprint && key.version == record.version
        });
        found.map(|(_, key)| key.clone())
    }

    /// `key` has opened the canary of `record`.
    pub(crate) fn add(&self, record: &SealKey, key: SoftKey) {
        let mut opened = self.0.write().unwrap_or_else(PoisonError::into_inner);
        opened.push((record.fingerprint.clone(), key));
    }

    /// Forgets keys that are not of `config`.
    pub(crate) fn keep_only(&self, config: &SealConfig) {
        let mut opened = self.0.write().unwrap_or_else(PoisonError::into_inner);
        opened
            .retain(|(fingerprint, _)| config.parts().any(|part| part.fingerprint == *fingerprint));
    }

    /// Forgets all keys; nothing is encrypted or opened any more.
    pub(crate) fn close(&self) {
        self.0
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    /// The same key on record, kept by the newest key of `keeper`; `None`: it is, or it is not open.
    pub(crate) async fn keep_anew(
        &self,
        keeper: &Keeper,
        record: &SealKey,
    ) -> Result<Option<SealKey>, HsmError> {
        let id = keeper.id()?;
        let is_so = record.kept.as_ref().is_some_and(|kept| kept.is_named(&id));
        let Some(key) = self.known(record).filter(|_| !is_so) else {
            return Ok(None);
        };
        let anew = SealKey {
            kept: Some(keeper.keep(&key).await?),
            ..record.clone()
        };
        // It replaces the only copy, and a keeper may be allowed to encrypt and not to decrypt.
        given(keeper, &anew).await?;
        Ok(Some(anew))
    }

    /// The same key on record, opened by `key` if it was opened by another key that operators had in shares.
    pub(crate) fn keep_by_shares(&self, record: &SealKey, key: &[u8]) -> Result<SealKey, HsmError> {
        // Older keys are kept by the active one, but for those that were given up before they had wrapped anything.
        if !record.is_opened_by_hand() || record.state == KeyState::DecryptOnly {
            return Ok(record.clone());
        }
        let known = self.known(record).ok_or(HsmError::KeyUnknown {
            version: record.version,
        })?;
        Ok(SealKey {
            kept: Some(keeper::keep_by_shares(&known, key)?),
            ..record.clone()
        })
    }
}

/// See [`crate::hsm::Hsm::plan_key`].
pub(crate) fn plan(keeper: &Keeper, version: u32) -> Result<SealKey, HsmError> {
    let label = match keeper.id()? {
        id if id.is_empty() => UNSEAL_KEY.to_owned(),
        id => id,
    };
    Ok(SealKey {
        version,
        state: KeyState::Intent,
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

/// See [`crate::hsm::Hsm::establish_key`]. A key that an earlier try has made was never used.
pub(crate) async fn establish(keeper: &Keeper, version: u32) -> Result<SealKey, HsmError> {
    let key = SoftKey::new(version, Arc::new(random_array()?));
    let (kept, mut record) = (keeper.keep(&key).await?, plan(keeper, version)?);
    // The label outlives `kept`, so it must name the key itself and not an alias.
    if !kept.id.is_empty() {
        record.label.clone_from(&kept.id);
    }
    record.kept = Some(kept);
    blob::make_canary(&key, &record).map_err(to_error)
}

/// The key of `record`, as `keeper` gives it now.
pub(crate) async fn given(keeper: &Keeper, record: &SealKey) -> Result<SoftKey, HsmError> {
    let kept = record.kept.as_ref().ok_or(HsmError::Rejected)?;
    proved(record, keeper.give(record, kept).await)
}

/// The key that was `given`, if it opens the canary of `record`.
pub(crate) fn proved(
    record: &SealKey,
    given: Result<SoftKey, HsmError>,
) -> Result<SoftKey, HsmError> {
    let proved = given.and_then(|key| {
        let is_it = blob::opens_canary(&key, record).map_err(to_error)?;
        if is_it {
            Ok(key)
        } else {
            Err(HsmError::Rejected)
        }
    });
    match proved {
        Err(HsmError::Rejected) => {
            let name = match &record.kept {
                Some(kept) if !kept.id.is_empty() => &kept.id,
                Some(_) | None => &record.label,
            };
            Err(misconfigured(format!(
                "this node's key `{name}` is not the cluster's key of that name: it does not decrypt data that the cluster's key encrypted"
            )))
        }
        proved => proved,
    }
}
