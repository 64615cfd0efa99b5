//! Wrapping by a seal key, and opening: by every seal that has a part in it, and by the first that answers.
//!
//! In: plaintext or a data key. Out: blobs of `envelope` if one key opens them, of `slots` if several do; and back.
//!
//! Invariants
//! - What a node needs to unseal is wrapped by all seals or not at all. Anything else is wrapped by those that answer, and says so
//!   ([`is_partial`](crate::wrap::is_partial)).

use std::{sync::Arc, time::Instant};

use futures_util::FutureExt as _;

use super::{
    handle::{Hsm, Opened},
    measure, race,
};
use crate::{
    blob::{self, Cipher, Which},
    config::{SealConfig, SealKey},
    datakey::DataKey,
    envelope::{self, Blob},
    error::{Fault, HsmError, misconfigured, to_error, unavailable},
    secret::SecretBytes,
    slots::{self, Slots},
};

/// What a data key in a slot is bound to.
const DATA_KEY_PATH: &str = "core/data-key";

/// Which seals must have wrapped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needed {
    All,
    Any,
}

impl Hsm {
    /// Encrypts a core parameter in the HSM, bound to `path`, under the active key, by all its seals. Output: a self-describing blob.
    ///
    /// # Errors
    /// `Misconfigured` before [`Hsm::open`]; else as any call: `Unavailable`, `Timeout`, `Overloaded`, `PinRefused`.
    pub async fn wrap_core(&self, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, HsmError> {
        self.wrap_whole(None, Needed::All, path, plaintext).await
    }

    /// As [`Hsm::wrap_core`] by the seals that answer: for what is short-lived, or is wrapped anew when the others are back.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core`], if none does.
    pub async fn wrap_core_by_any(
        &self,
        path: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.wrap_whole(None, Needed::Any, path, plaintext).await
    }

    /// As [`Hsm::wrap_core_by_any`] with the key of `version`, which need not be the active one any more.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core_by_any`], and `KeyUnknown`.
    pub async fn wrap_core_by_any_of(
        &self,
        version: u32,
        path: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.wrap_whole(Some(version), Needed::Any, path, plaintext)
            .await
    }

    /// As [`Hsm::wrap_core`] by the key of `version`, which need not be the active one yet.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core`], and `KeyUnknown`.
    pub async fn wrap_core_by(
        &self,
        version: u32,
        path: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.wrap_whole(Some(version), Needed::All, path, plaintext)
            .await
    }

    /// Opens what [`Hsm::wrap_core`] gave for the same `path`.
    ///
    /// # Errors
    /// `Rejected` when the blob is damaged, was moved, or comes from another HSM key; `KeyUnknown` when the pinned
    /// configuration lacks its key version; else as any call.
    pub async fn unwrap_core(&self, path: &str, blob: &[u8]) -> Result<SecretBytes, HsmError> {
        self.unwrap_core_of(&self.opened_for(blob)?.config, path, blob)
            .await
    }

    /// Wraps a data key: everything of an envelope before its nonce.
    pub(crate) async fn wrap_dek(&self, dek: Arc<DataKey>) -> Result<Vec<u8>, HsmError> {
        let opened = self.opened().ok_or_else(not_open)?;
        self.require_passed_trial(&opened.config)?;
        let key = opened.key(None)?;
        if opened.needs_slots(key) {
            let what = (slots::DATA_KEY, DATA_KEY_PATH, dek.bytes());
            return self.wrap_slots(&opened, key, Needed::Any, what).await;
        }
        self.with(key, Which::Next, move |key| blob::wrap_dek(key, &dek))
            .await
    }

    /// Opens the data key of an envelope.
    pub(crate) async fn unwrap_dek(&self, envelope: &[u8]) -> Result<DataKey, HsmError> {
        let opened = self.opened_for(envelope)?;
        if let Some(slots) = slots::parse(envelope) {
            let bytes = self
                .unwrap_slots(&opened.config, DATA_KEY_PATH, &slots)
                .await?;
            return DataKey::from_bytes(&bytes).ok_or(HsmError::Rejected);
        }
        let parsed =
            envelope::parse(envelope).filter(|_| !self.has_break_glass_key(&opened.config));
        let Some(Blob::Enveloped(envelope)) = parsed else {
            return Err(HsmError::Rejected);
        };
        let head = envelope.head;
        let (bound, wrapped) = (envelope.bound.to_vec(), envelope.wrapped_dek.to_owned());
        self.with(opened.key(Some(head.key))?, Which::Version, move |key| {
            blob::unwrap_dek(key, head, &bound, wrapped.as_ref())
        })
        .await
    }

    pub(super) async fn unwrap_core_of(
        &self,
        config: &SealConfig,
        path: &str,
        blob: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        if let Some(slots) =
            slots::parse(blob).filter(|slots| slots.body.is_none() && !slots.is_direct)
        {
            return self.unwrap_slots(config, path, &slots).await;
        }
        // Its record is in the clear: a key that somebody has put there must not get him what only a seal opens.
        if self.has_break_glass_key(config) {
            return Err(HsmError::Rejected);
        }
        let version = envelope::parse(blob).ok_or(HsmError::Rejected)?.head().key;
        let key = config
            .key(version)
            .ok_or(HsmError::KeyUnknown { version })?;
        self.unwrap_by(key, path, blob).await
    }

    fn opened_for(&self, blob: &[u8]) -> Result<Arc<Opened>, HsmError> {
        let version = crate::slots::wrapped_by(blob).ok_or(HsmError::Rejected)?;
        self.opened().ok_or(HsmError::KeyUnknown { version })
    }

    async fn wrap_whole(
        &self,
        version: Option<u32>,
        needed: Needed,
        path: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        let opened = self.opened().ok_or_else(not_open)?;
        let key = opened.key(version)?;
        if opened.needs_slots(key) {
            self.wrap_slots(&opened, key, needed, (slots::WHOLE, path, plaintext))
                .await
        } else {
            self.wrap_by(key, path, plaintext).await
        }
    }

    async fn wrap_slots(
        &self,
        opened: &Opened,
        key: &SealKey,
        needed: Needed,
        (suite, path, plaintext): (u8, &str, &[u8]),
    ) -> Result<Vec<u8>, HsmError> {
        let attempts = key
            .parts()
            .map(|part| self.wrap_by(part, path, plaintext))
            .collect();
        let outcomes = race::all(attempts, true, |_| needed == Needed::Any).await;
        let each = key.parts().zip(&outcomes);
        let failed = each.filter_map(|(part, outcome)| {
            Some((part.seal_name(), outcome.as_ref().err()?.clone()))
        });
        let failed: Vec<_> = failed.collect();
        if failed.len() == outcomes.len() && !self.has_break_glass_key(&opened.config) {
            return Err(race::together(&failed));
        }
        if needed == Needed::All && !failed.is_empty() {
            let why = race::named(&failed);
            return Err(unavailable(format!(
                "keys can be replaced only while all seals are available: {why}"
            )));
        }
        let break_glass = match &opened.break_glass {
            Some(recipient) => recipient.seal(key.version, path, plaintext)?,
            None => Vec::new(),
        };
        let seals: Vec<_> = outcomes
            .into_iter()
            .map(Result::unwrap_or_default)
            .collect();
        let blob = slots::encode(suite, key.version, &seals, &break_glass);
        blob.ok_or_else(|| misconfigured("the value is too long to be wrapped"))
    }

    async fn unwrap_slots(
        &self,
        config: &SealConfig,
        path: &str,
        slots: &Slots<'_>,
    ) -> Result<SecretBytes, HsmError> {
        let version = slots.key;
        if let Some(key) = self.break_glass_key(config) {
            return key.open(version, path, slots.break_glass);
        }
        let key = config
            .key(version)
            .ok_or(HsmError::KeyUnknown { version })?;
        let filled = self.filled(key, slots);
        if filled.is_empty() {
            return Err(unavailable(
                "this value can be decrypted only with the break-glass key",
            ));
        }
        let attempts = filled
            .into_iter()
            .map(|(part, slot)| (part.seal_name(), self.unwrap_by(part, path, slot)))
            .collect();
        race::first(attempts).await
    }

    /// The slots that are not empty, with their parts of `key`, by this node's priorities, which need not be those of the record.
    pub(super) fn filled<'k, 's>(
        &self,
        key: &'k SealKey,
        slots: &Slots<'s>,
    ) -> Vec<(&'k SealKey, &'s [u8])> {
        let all = key.parts().zip(slots.seals.iter().copied());
        let mut filled: Vec<_> = all.filter(|(_, slot)| !slot.is_empty()).collect();
        filled.sort_by_key(|(part, _)| {
            self.backends()
                .iter()
                .position(|backend| backend.owns(part))
        });
        filled
    }

    fn wrap_by<'a>(
        &'a self,
        part: &'a SealKey,
        path: &str,
        plaintext: &[u8],
    ) -> race::Attempt<'a, Vec<u8>> {
        let (path, plaintext) = (path.to_owned(), SecretBytes::from(plaintext.to_vec()));
        self.with(part, Which::Next, move |key| {
            blob::seal_core(key, &path, &plaintext)
        })
        .boxed()
    }

    fn unwrap_by<'a>(
        &'a self,
        part: &'a SealKey,
        path: &str,
        blob: &[u8],
    ) -> race::Attempt<'a, SecretBytes> {
        let (path, blob) = (path.to_owned(), blob.to_vec());
        self.with(part, Which::Version, move |key| {
            let parsed = envelope::parse(&blob).ok_or(HsmError::Rejected)?;
            blob::open_core(key, &path, &parsed)
        })
        .boxed()
    }

    /// Has `work` done with one seal's part of a key.
    pub(super) async fn with<T, F>(
        &self,
        part: &SealKey,
        which: fn(u32) -> Which,
        mut work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn Cipher) -> Result<T, Fault> + Send + 'static,
    {
        let which = which(part.version);
        let began = Instant::now();
        let outcome = if part.kept.is_some() {
            let key = self.0.soft.known(part).ok_or_else(|| which.not_there());
            key.and_then(|key| work(&key).map_err(to_error))
        } else {
            let call = async {
                let backend = self.backend_of(part)?;
                let outcome = backend.module_for(part)?.with(which, work).await;
                // A worker finds the key by its version, which a restore may have given to another key while the call was queued.
                let module = backend.module_for(part)?;
                outcome.map_err(|error| match which {
                    Which::Version(_) => self.read_error(module, error),
                    Which::Next(_) | Which::Chunk(_) => error,
                })
            };
            call.await
        };
        measure::count(part.seal_name(), which, began.elapsed(), outcome.is_err());
        outcome
    }
}

impl Opened {
    /// The key of `version`, or the active one.
    fn key(&self, version: Option<u32>) -> Result<&SealKey, HsmError> {
        match version {
            Some(version) => self
                .config
                .key(version)
                .ok_or(HsmError::KeyUnknown { version }),
            None => self.config.active().ok_or_else(not_open),
        }
    }

    fn needs_slots(&self, key: &SealKey) -> bool {
        !key.others.is_empty() || self.break_glass.is_some()
    }
}

pub(super) fn not_open() -> HsmError {
    misconfigured("no seal key has been loaded yet")
}
