//! Seal keys that no HSM holds: unsealed nodes have them in memory.
//!
//! Does by itself what a module does with an AES-GCM key, and makes the same blobs. What protects the key on disk is a
//! [`Keeper`].
//!
//! Invariants
//! - A key is known by its canary, never by its id alone.
//! - Keys are wiped on drop and in no message.

use std::sync::{Arc, PoisonError, RwLock};

use aes_gcm::{
    Aes256Gcm, KeyInit,
    aead::{Aead, Payload},
};
use zeroize::Zeroizing;

use super::{
    HsmError, Mechanism,
    blob::{self, Cipher},
    conn::{misconfigured, to_error},
    error::Fault,
    keeper::{self, Keeper},
};
use crate::{
    config::{KeyOrigin, KeyState, SealConfig, SealKey},
    envelope::{GCM_IV_LEN, Sealed, SealedRef, Suite},
    nonce::Nonces,
    physical::UNSEAL_KEY,
    secret::{SecretBytes, random_array},
};

/// The keys that are open, by the fingerprints of their records.
#[derive(Default)]
pub(super) struct SoftKeys(RwLock<Vec<(Option<String>, SoftKey)>>);

/// A key by its version in the seal configuration. Wiped when the last copy is dropped.
#[derive(Clone)]
pub(super) struct SoftKey {
    pub(super) version: u32,
    key: Arc<Zeroizing<[u8; 32]>>,
}

impl SoftKeys {
    /// Has `keeper` open `own`, which are its keys. Only the active one must open.
    pub(super) async fn open(&self, keeper: &Keeper, own: &SealConfig) -> Result<(), HsmError> {
        let mut outcome = Ok(());
        for record in own.keys() {
            if self.known(record).is_some() {
                continue;
            }
            match given(keeper, record).await {
                Ok(key) => self.add(record, key),
                Err(error) if record.state == KeyState::Active => outcome = Err(error),
                Err(error) => {
                    tracing::debug!(version = record.version, %error, "a seal key that is not the active one does not open")
                }
            }
        }
        outcome
    }

    /// The key of `record`, if it is in use already: it may be kept in another way since.
    pub(super) fn known(&self, record: &SealKey) -> Option<SoftKey> {
        let opened = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let found = opened.iter().find(|(fingerprint, key)| {
            *fingerprint == record.fingerprint && key.version == record.version
        });
        found.map(|(_, key)| key.clone())
    }

    /// `key` has opened the canary of `record`.
    pub(super) fn add(&self, record: &SealKey, key: SoftKey) {
        let mut opened = self.0.write().unwrap_or_else(PoisonError::into_inner);
        opened.push((record.fingerprint.clone(), key));
    }

    /// Forgets keys that are not of `config`.
    pub(super) fn keep_only(&self, config: &SealConfig) {
        let mut opened = self.0.write().unwrap_or_else(PoisonError::into_inner);
        opened
            .retain(|(fingerprint, _)| config.parts().any(|part| part.fingerprint == *fingerprint));
    }

    /// Forgets all keys; nothing is encrypted or opened any more.
    pub(super) fn close(&self) {
        self.0
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    /// The same key on record, kept by the newest key of `keeper`; `None`: it is, or it is not open.
    pub(super) async fn keep_anew(
        &self,
        keeper: &Keeper,
        record: &SealKey,
    ) -> Result<Option<SealKey>, HsmError> {
        let id = keeper.id()?;
        let is_so = record.kept.as_ref().is_some_and(|kept| kept.id == id);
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
    pub(super) fn keep_by_shares(&self, record: &SealKey, key: &[u8]) -> Result<SealKey, HsmError> {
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

/// See [`super::Hsm::plan_key`].
pub(super) fn plan(keeper: &Keeper, version: u32) -> Result<SealKey, HsmError> {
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

/// See [`super::Hsm::establish_key`]. A key that an earlier try has made was never used.
pub(super) async fn establish(keeper: &Keeper, version: u32) -> Result<SealKey, HsmError> {
    let key = SoftKey::new(version, Arc::new(random_array()?));
    let record = SealKey {
        kept: Some(keeper.keep(&key).await?),
        ..plan(keeper, version)?
    };
    blob::make_canary(&key, &record).map_err(to_error)
}

/// The key of `record`, as `keeper` gives it now.
pub(super) async fn given(keeper: &Keeper, record: &SealKey) -> Result<SoftKey, HsmError> {
    let kept = record.kept.as_ref().ok_or(HsmError::Rejected)?;
    proved(record, keeper.give(record, kept).await)
}

/// The key that was `given`, if it opens the canary of `record`.
pub(super) fn proved(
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
                "the key `{name}` that this node has is not the cluster's of that name: it does not open what that one has sealed"
            )))
        }
        proved => proved,
    }
}

impl SoftKey {
    pub(super) fn new(version: u32, key: Arc<Zeroizing<[u8; 32]>>) -> Self {
        Self { version, key }
    }

    pub(super) fn from_bytes(version: u32, bytes: &[u8]) -> Result<Self, HsmError> {
        let key: [u8; 32] = bytes.try_into().map_err(|_| HsmError::Rejected)?;
        Ok(Self::new(version, Arc::new(Zeroizing::new(key))))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.key.as_slice()
    }

    fn cipher(&self) -> Aes256Gcm {
        let key: &[u8; 32] = &self.key;
        Aes256Gcm::new(key.into())
    }
}

impl Cipher for SoftKey {
    fn version(&self) -> u32 {
        self.version
    }

    fn dek_suite(&self) -> Suite {
        Suite::DekGcm
    }

    fn whole_suite(&self) -> Option<Suite> {
        Some(Suite::WholeGcm)
    }

    fn encrypt(&self, aad: &[u8], plaintext: &[u8]) -> Result<Sealed, Fault> {
        let nonces = Nonces::of(self.key.as_slice());
        let iv: [u8; GCM_IV_LEN] = nonces.next(&[aad, plaintext]);
        let payload = Payload {
            msg: plaintext,
            aad,
        };
        let ciphertext = self.cipher().encrypt(&iv.into(), payload);
        Ok(Sealed {
            iv: iv.to_vec(),
            ciphertext: ciphertext.map_err(|_| blob::strange("core parameter"))?,
            mac: None,
        })
    }

    fn decrypt(&self, aad: &[u8], sealed: SealedRef<'_>) -> Result<SecretBytes, Fault> {
        let iv: [u8; GCM_IV_LEN] = sealed.iv.try_into().map_err(|_| HsmError::Rejected)?;
        let payload = Payload {
            msg: sealed.ciphertext,
            aad,
        };
        let plaintext = self.cipher().decrypt(&iv.into(), payload);
        Ok(plaintext.map_err(|_| HsmError::Rejected)?.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::Recovery,
        hsm::{Health, Hsm, Seal, StaticKey, shared_key},
        wrap::SealWrapper,
    };

    fn key(id: &str, byte: u8) -> Arc<StaticKey> {
        Arc::new(StaticKey::new(id.to_owned(), Zeroizing::new([byte; 32])))
    }

    /// A cluster's seal configuration, made with the first of `keys`.
    async fn founded(keys: Vec<Arc<StaticKey>>) -> (Hsm, SealConfig) {
        let hsm = Hsm::with_static_keys(keys);
        let intent = hsm.plan_key().await.unwrap();
        let config = config(hsm.establish_key(&intent).await.unwrap());
        hsm.open(&config).await.unwrap();
        (hsm, config)
    }

    /// As a node gets it from its disk or from a peer.
    fn config(active: SealKey) -> SealConfig {
        let recovery = Recovery {
            shares: 1,
            threshold: 1,
        };
        let config = SealConfig::new(recovery, vec![active]);
        SealConfig::from_json(&config.to_json().unwrap()).unwrap()
    }

    #[tokio::test]
    async fn opens_what_it_has_sealed_and_nothing_else() {
        let (hsm, config) = founded(vec![key("a", 1)]).await;
        hsm.connected().await;
        let wrapper = SealWrapper::new(hsm.clone());
        let long = vec![7; 20_000];
        for value in [&b"value"[..], b"", &long] {
            let mut blob = hsm.wrap_core("core/x", value).await.unwrap();
            assert_eq!(&*hsm.unwrap_core("core/x", &blob).await.unwrap(), value);
            let moved = hsm.unwrap_core("core/y", &blob).await;
            assert_eq!(moved.unwrap_err(), HsmError::Rejected);
            *blob.last_mut().unwrap() ^= 1;
            let damaged = hsm.unwrap_core("core/x", &blob).await;
            assert_eq!(damaged.unwrap_err(), HsmError::Rejected);
            let wrapped = wrapper.wrap("p", value).await.unwrap();
            // Not from the cache.
            let again = SealWrapper::new(hsm.clone());
            assert_eq!(again.unwrap("p", &wrapped).await.unwrap(), value);
        }
        // Another node, and the same after a restart; the second key is the previous one by then.
        let blob = hsm.wrap_core("core/x", b"value").await.unwrap();
        let other = Hsm::with_static_keys(vec![key("b", 2), key("a", 1)]);
        let early = other.unwrap_core("core/x", &blob).await;
        assert_eq!(early.unwrap_err(), HsmError::KeyUnknown { version: 1 });
        other.open(&config).await.unwrap();
        let opened = other.unwrap_core("core/x", &blob).await.unwrap();
        assert_eq!(&*opened, b"value");
        hsm.shutdown().await;
        assert!(hsm.wrap_core("core/x", b"value").await.is_err());
    }

    #[tokio::test]
    async fn a_key_is_known_by_its_canary() {
        let (_, config) = founded(vec![key("a", 1)]).await;
        for (keys, why) in [
            (vec![key("a", 2)], "is not the cluster's of that name"),
            (vec![key("b", 1)], "holds no key of that name"),
            (Vec::new(), "holds no key of that name"),
        ] {
            let shown = format!("{keys:?}");
            let hsm = Hsm::with_static_keys(keys);
            let refused = hsm.open(&config).await.unwrap_err().to_string();
            assert!(refused.contains(why), "{shown}: {refused}");
        }
        let none = Hsm::with_static_keys(Vec::new()).plan_key().await;
        assert!(none.is_err());
        assert_eq!(format!("{:?}", key("a", 1)), "StaticKey { id: \"a\", .. }");
    }

    fn shamir() -> Hsm {
        Hsm::with_seals(vec![Seal::Shares.into()], false).unwrap()
    }

    #[tokio::test]
    async fn operators_open_and_lock() {
        let hsm = shamir();
        assert_eq!(hsm.health(), Health::Locked);
        let intent = hsm.plan_key().await.unwrap();
        let early = hsm.establish_key(&intent).await.unwrap_err();
        assert_eq!(early, HsmError::Locked);
        hsm.take_shared_key(b"the key");
        let config = config(hsm.establish_key(&intent).await.unwrap());
        hsm.open(&config).await.unwrap();
        let blob = hsm.wrap_core("core/x", b"value").await.unwrap();
        assert!(hsm.lock(&config));
        assert!(hsm.unwrap_core("core/x", &blob).await.is_err());

        // Another node, or the same one again.
        for hsm in [hsm, shamir()] {
            assert_eq!(hsm.health_for(Some(&config)), Health::Locked);
            assert_eq!(hsm.open(&config).await, Err(HsmError::Locked));
            for wrong in [&b"another key"[..], b"", b"the key "] {
                assert_eq!(hsm.unlock(&config, wrong), Err(HsmError::Rejected));
            }
            assert_eq!(hsm.health_for(Some(&config)), Health::Locked);
            let waits = hsm.clone();
            let wanted = config.clone();
            let ready = tokio::spawn(async move { waits.ready_for(&wanted).await });
            hsm.unlock(&config, b"the key").unwrap();
            ready.await.unwrap();
            hsm.open(&config).await.unwrap();
            let opened = hsm.unwrap_core("core/x", &blob).await.unwrap();
            assert_eq!(&*opened, b"value");
        }
        let other = Hsm::with_static_keys(vec![key("a", 1)]);
        assert_eq!(other.open(&config).await, Err(HsmError::Locked));
        assert!(!other.lock(&founded(vec![key("a", 1)]).await.1));
    }

    /// A node that was given the old keys in order to join.
    #[tokio::test]
    async fn a_key_that_was_replaced_is_asked_for_again() {
        let (leader, joiner) = (shamir(), shamir());
        leader.take_shared_key(b"old");
        let intent = leader.plan_key().await.unwrap();
        let before = config(leader.establish_key(&intent).await.unwrap());
        leader.open(&before).await.unwrap();
        joiner.unlock(&before, b"old").unwrap();
        let after = leader.with_shared_key(&before, b"new").unwrap();
        assert_eq!(joiner.open(&after).await, Err(HsmError::Locked));
        assert_eq!(joiner.health_for(Some(&after)), Health::Locked);
        joiner.unlock(&after, b"new").unwrap();
        joiner.open(&after).await.unwrap();
    }

    #[tokio::test]
    async fn old_unseal_keys_do_not_lead_to_new_ones() {
        let (hsm, new) = (shamir(), [1; 32]);
        hsm.take_shared_key(b"old");
        let config = config(
            hsm.establish_key(&hsm.plan_key().await.unwrap())
                .await
                .unwrap(),
        );
        let record = shared_key::record(&config, &new);
        assert!(shared_key::matches(&record, &new) && shared_key::matches(&new, &new));
        for stolen in [&record[..], &record[1..], b"old"] {
            hsm.take_shared_key(stolen);
            assert!(!shared_key::matches(&record, stolen) && !hsm.recall_shared_key(&record));
        }
        hsm.take_shared_key(&new);
        assert!(hsm.recall_shared_key(&record));
    }

    /// Whoever has the key already needs nothing of what keeps it now, and who has not gets it from there.
    #[tokio::test]
    async fn a_key_that_is_kept_in_another_way_is_the_same_key() {
        let (old, config_before) = founded(vec![key("a", 1)]).await;
        let blob = old.wrap_core("core/x", b"value").await.unwrap();
        let changing = Hsm::with_static_keys(vec![key("b", 2), key("a", 1)]);
        changing.open(&config_before).await.unwrap();
        let after = changing.kept_anew(&config_before).await.unwrap().unwrap();
        assert!(changing.kept_anew(&after).await.unwrap().is_none());
        for (hsm, could_restart) in [
            (old, false),
            (Hsm::with_static_keys(vec![key("b", 2)]), true),
        ] {
            hsm.open(&after).await.unwrap();
            assert_eq!(&*hsm.unwrap_core("core/x", &blob).await.unwrap(), b"value");
            assert_eq!(hsm.try_any_seal(&after).await.is_ok(), could_restart);
        }
    }
}
