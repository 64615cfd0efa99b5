//! Wraps values with every seal that has a part in the seal key, and unwraps them with the first
//! seal that responds.
//!
//! In: plaintext or a data key. Out: a blob in the format of `envelope`, or of `slots` if there are
//! several seals or a break-glass key. Unwrapping reverses this.
//!
//! Invariants
//! - [`Hsm::wrap_core`] and [`Hsm::wrap_core_with_key_version`] wrap with all seals or not at all.
//!   The other methods wrap with the seals that respond, and the result shows whether any is
//!   missing ([`is_partial`](crate::wrap::is_partial)).
//!
//! In *break-glass mode* the node is unsealed with the break-glass key. That key's *recipient* is
//! the keys with which nodes encrypt for it.

use std::{sync::Arc, time::Instant};

use futures_util::FutureExt as _;

use super::{
    handle::{Hsm, OpenedSealKeys},
    measure,
    race::{self, GraceStart},
};
use crate::{
    blob::{self, SealCipher, SealKeyUse},
    chunked,
    config::{SealConfig, SealKey},
    datakey::DataKey,
    envelope::{self, SealBlob},
    error::{HsmError, HsmFault, into_hsm_error, misconfigured, unavailable},
    secret::SecretBytes,
    slots::{self, SlottedBlob},
};

/// The path to which a data key in a slot is bound.
const DATA_KEY_PATH: &str = "core/data-key";

/// Which seals must wrap a value for the operation to succeed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WrapRequirement {
    All,
    Any,
}

impl Hsm {
    /// Encrypts a core parameter (a small, critical value such as the root key or the keyring),
    /// bound to `path`, with every seal of the active key. Returns a self-describing blob.
    ///
    /// # Errors
    /// `Misconfigured` before [`Hsm::open`]; otherwise as any HSM call: `Unavailable`, `Timeout`,
    /// `Overloaded`, `PinRefused`.
    pub async fn wrap_core(&self, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, HsmError> {
        self.wrap_core_parameter(None, WrapRequirement::All, path, plaintext)
            .await
    }

    /// Like [`Hsm::wrap_core`], but succeeds if *any* seal responds, and leaves the slots of the
    /// others empty. In break-glass mode, the break-glass slot alone is enough. For values that are
    /// short-lived, or are rewrapped when the other seals recover.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core`], if no seal succeeds.
    pub async fn wrap_core_with_available_seals(
        &self,
        path: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.wrap_core_parameter(None, WrapRequirement::Any, path, plaintext)
            .await
    }

    /// Like [`Hsm::wrap_core_with_available_seals`], but with the key of `version`, which may no
    /// longer be active.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core_with_available_seals`], and `KeyUnknown`.
    pub async fn wrap_core_with_available_seals_and_key_version(
        &self,
        version: u32,
        path: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.wrap_core_parameter(Some(version), WrapRequirement::Any, path, plaintext)
            .await
    }

    /// Like [`Hsm::wrap_core`], but with the key of `version`, which may not be active yet.
    ///
    /// # Errors
    /// As [`Hsm::wrap_core`], and `KeyUnknown`.
    pub async fn wrap_core_with_key_version(
        &self,
        version: u32,
        path: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.wrap_core_parameter(Some(version), WrapRequirement::All, path, plaintext)
            .await
    }

    /// Decrypts the output of [`Hsm::wrap_core`] for the same `path`.
    ///
    /// # Errors
    /// `Rejected` when the blob is damaged, was moved, or comes from another HSM key; `KeyUnknown`
    /// when the open configuration lacks its key version; otherwise as any HSM call.
    pub async fn unwrap_core(&self, path: &str, blob: &[u8]) -> Result<SecretBytes, HsmError> {
        self.unwrap_core_with_config(&self.opened_keys_for(blob)?.config, path, blob)
            .await
    }

    /// Wraps a data key. Returns the part of an envelope that precedes the nonce.
    pub(crate) async fn wrap_dek(&self, dek: Arc<DataKey>) -> Result<Vec<u8>, HsmError> {
        let opened = self.opened().ok_or_else(keys_not_loaded_error)?;
        // The unseal trial is the server's periodic decryption of the stored keys, as at startup.
        // After a failed one, a newly wrapped value might be unreadable.
        self.require_passed_unseal_trial(&opened.config)?;
        let key = opened.key(None)?;
        if opened.needs_slots(key) {
            let payload = (slots::SUITE_DATA_KEY, DATA_KEY_PATH, dek.bytes());
            return self
                .wrap_slots(&opened, key, WrapRequirement::Any, payload)
                .await;
        }
        self.with_key(key, SealKeyUse::Encrypt, move |key| {
            blob::wrap_dek(key, &dek)
        })
        .await
    }

    /// Unwraps the data key of an envelope.
    pub(crate) async fn unwrap_dek(&self, envelope: &[u8]) -> Result<DataKey, HsmError> {
        let opened = self.opened_keys_for(envelope)?;
        if let Some(slots) = slots::parse(envelope) {
            let bytes = self
                .unwrap_slots(&opened.config, DATA_KEY_PATH, &slots)
                .await?;
            return DataKey::from_bytes(&bytes).ok_or(HsmError::Rejected);
        }

        // As in `unwrap_core_with_config`, break-glass mode decrypts only the break-glass slot.
        if self.has_break_glass_key(&opened.config) {
            return Err(HsmError::Rejected);
        }
        let Some(SealBlob::Enveloped(envelope)) = envelope::parse(envelope) else {
            return Err(HsmError::Rejected);
        };
        let header = envelope.header;
        let aad_prefix = envelope.aad_prefix.to_vec();
        let wrapped = envelope.wrapped_dek.to_owned();
        self.with_key(
            opened.key(Some(header.key_version))?,
            SealKeyUse::Decrypt,
            move |key| blob::unwrap_dek(key, header, &aad_prefix, wrapped.as_ref()),
        )
        .await
    }

    pub(super) async fn unwrap_core_with_config(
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

        // The break-glass record is plaintext. An attacker who plants their own key there must not
        // obtain data that only a seal decrypts.
        if self.has_break_glass_key(config) {
            return Err(HsmError::Rejected);
        }
        let version = envelope::parse(blob)
            .ok_or(HsmError::Rejected)?
            .header()
            .key_version;
        let key = config
            .key(version)
            .ok_or(HsmError::KeyUnknown { version })?;
        self.unwrap_with_part(key, path, blob).await
    }

    /// Returns the keys that [`Hsm::open`] has loaded, for decrypting `blob`. Fails if it is not a
    /// wrapped value, or no keys are open.
    fn opened_keys_for(&self, blob: &[u8]) -> Result<Arc<OpenedSealKeys>, HsmError> {
        let version = crate::slots::wrapped_by(blob).ok_or(HsmError::Rejected)?;
        self.opened().ok_or(HsmError::KeyUnknown { version })
    }

    /// Encrypts a core parameter with the key of `version`, or the active key for `None`.
    async fn wrap_core_parameter(
        &self,
        version: Option<u32>,
        required: WrapRequirement,
        path: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        let opened = self.opened().ok_or_else(keys_not_loaded_error)?;
        let key = opened.key(version)?;
        if opened.needs_slots(key) {
            self.wrap_slots(
                &opened,
                key,
                required,
                (slots::SUITE_WHOLE, path, plaintext),
            )
            .await
        } else {
            self.wrap_with_part(&opened.config, key, path, plaintext)
                .await
        }
    }

    async fn wrap_slots(
        &self,
        opened: &OpenedSealKeys,
        key: &SealKey,
        required: WrapRequirement,
        (suite, path, plaintext): (u8, &str, &[u8]),
    ) -> Result<Vec<u8>, HsmError> {
        let attempts = key
            .parts()
            .map(|part| self.wrap_with_part(&opened.config, part, path, plaintext))
            .collect();
        let outcomes = race::collect_outcomes(attempts, GraceStart::AfterSuccess, |_| {
            required == WrapRequirement::Any
        })
        .await;

        let results = key.parts().zip(&outcomes);
        let failures = results.filter_map(|(part, outcome)| {
            Some((part.seal_name(), outcome.as_ref().err()?.clone()))
        });
        let failures: Vec<_> = failures.collect();
        if failures.len() == outcomes.len() && !self.has_break_glass_key(&opened.config) {
            return Err(race::combine_errors(&failures));
        }
        if required == WrapRequirement::All && !failures.is_empty() {
            let reason = race::describe_failures(&failures);
            return Err(unavailable(format!(
                "keys can be replaced only while all seals are available: {reason}"
            )));
        }

        let break_glass = match &opened.break_glass_recipient {
            Some(recipient) => recipient.encrypt(key.version, path, plaintext)?,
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
        slots: &SlottedBlob<'_>,
    ) -> Result<SecretBytes, HsmError> {
        let version = slots.key_version;
        if let Some(key) = self.break_glass_key(config) {
            return key.decrypt(version, path, slots.break_glass);
        }
        let key = config
            .key(version)
            .ok_or(HsmError::KeyUnknown { version })?;
        let filled = self.filled_slots(key, slots);
        if filled.is_empty() {
            return Err(unavailable(
                "this value can be decrypted only with the break-glass key",
            ));
        }
        let attempts = filled
            .into_iter()
            .map(|(part, slot)| (part.seal_name(), self.unwrap_with_part(part, path, slot)))
            .collect();
        race::first_success(attempts).await
    }

    /// Returns the filled slots with their parts of `key`, in this node's priority order, which may
    /// differ from the recorded order.
    pub(super) fn filled_slots<'k, 's>(
        &self,
        key: &'k SealKey,
        slots: &SlottedBlob<'s>,
    ) -> Vec<(&'k SealKey, &'s [u8])> {
        let pairs = key.parts().zip(slots.seals.iter().copied());
        let mut filled: Vec<_> = pairs.filter(|(_, slot)| !slot.is_empty()).collect();
        filled.sort_by_key(|(part, _)| {
            self.backends()
                .iter()
                .position(|backend| backend.owns(part))
        });
        filled
    }

    fn wrap_with_part<'a>(
        &'a self,
        config: &'a SealConfig,
        part: &'a SealKey,
        path: &str,
        plaintext: &[u8],
    ) -> race::SealAttempt<'a, Vec<u8>> {
        let path = path.to_owned();
        let plaintext = SecretBytes::from(plaintext.to_vec());
        async move {
            let layout = self.chunk_layout(config, part, plaintext.len()).await?;
            self.with_key(part, SealKeyUse::Encrypt, move |key| {
                chunked::encrypt_core_parameter(key, layout, &path, &plaintext)
            })
            .await
        }
        .boxed()
    }

    fn unwrap_with_part<'a>(
        &'a self,
        part: &'a SealKey,
        path: &str,
        blob: &[u8],
    ) -> race::SealAttempt<'a, SecretBytes> {
        let path = path.to_owned();
        let blob = blob.to_vec();
        self.with_key(part, SealKeyUse::Decrypt, move |key| {
            let parsed = envelope::parse(&blob).ok_or(HsmError::Rejected)?;
            chunked::decrypt_core_parameter(key, &path, &parsed)
        })
        .boxed()
    }

    /// Runs `work` with one seal's part of a key, and records the operation's metrics.
    pub(super) async fn with_key<T, F>(
        &self,
        part: &SealKey,
        key_use: fn(u32) -> SealKeyUse,
        mut work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn SealCipher) -> Result<T, HsmFault> + Send + 'static,
    {
        let key_use = key_use(part.version);
        let started = Instant::now();
        let outcome = if part.is_software_key() {
            let key = self
                .0
                .software_keys
                .get(part)
                .ok_or_else(|| key_use.unknown_key_error());
            key.and_then(|key| work(&key).map_err(into_hsm_error))
        } else {
            let call = async {
                let backend = self.backend_for(part)?;
                let outcome = backend.module_for(part)?.with_key(key_use, work).await;
                // Check again that the HSM has `part` open: a worker finds the key by its version,
                // which a restore may have reassigned while the call was queued.
                let module = backend.module_for(part)?;
                outcome.map_err(|error| match key_use {
                    SealKeyUse::Decrypt(_) | SealKeyUse::DecryptChunk(_) => {
                        self.map_decrypt_error(module, error)
                    }
                    SealKeyUse::Encrypt(_) | SealKeyUse::EncryptChunk(_) => error,
                })
            };
            call.await
        };

        measure::record_operation(
            part.seal_name(),
            key_use,
            started.elapsed(),
            outcome.is_err(),
        );
        outcome
    }
}

impl OpenedSealKeys {
    /// Returns the key of `version`, or the active key for `None`.
    fn key(&self, version: Option<u32>) -> Result<&SealKey, HsmError> {
        match version {
            Some(version) => self
                .config
                .key(version)
                .ok_or(HsmError::KeyUnknown { version }),
            None => self.config.active().ok_or_else(keys_not_loaded_error),
        }
    }

    fn needs_slots(&self, key: &SealKey) -> bool {
        !key.others.is_empty() || self.break_glass_recipient.is_some()
    }
}

pub(super) fn keys_not_loaded_error() -> HsmError {
    misconfigured("no seal key has been loaded yet")
}
