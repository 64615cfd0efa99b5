//! Direct seal wrap with the seals of the active key: each HSM encrypts the whole value, several
//! chunks at a time (`crate::direct`).

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

use super::{
    handle::Hsm,
    race::{self, GraceStart},
    wrapping::keys_not_loaded_error,
};
use crate::{
    blob::{SealCipher, SealKeyUse},
    config::{SealConfig, SealKey},
    direct::{self, ChunkLayout, ChunkPosition, ID_LEN},
    error::{HsmError, HsmFault, misconfigured, unavailable},
    mechanism::Mechanism,
    secret::random_array,
    slots,
};

/// Once one seal has encrypted a value of up to this many chunks, the others get only a grace
/// period (`race`). A longer value waits for every seal, because a slower one might never finish in
/// that time. So does background work.
const MAX_CHUNKS_WITH_GRACE: usize = 16;

/// How often a value is encrypted if the connection is replaced each time.
const MAX_ENCRYPT_ATTEMPTS: usize = 3;

impl SealKey {
    /// Returns why this key cannot be used for direct seal wrap, or `None` if it can.
    #[must_use]
    pub fn direct_unsupported_reason(&self) -> Option<String> {
        self.parts().find_map(|part| {
            let name = part.seal_name();
            if part.is_software_key() {
                Some(format!(
                    "the seal `{name}` is not an HSM, so its key is in the server's memory"
                ))
            } else if part.mechanism == Mechanism::RsaOaep {
                Some(format!(
                    "the seal `{name}` has an RSA key, which can encrypt only data keys"
                ))
            } else {
                None
            }
        })
    }
}

fn unsupported_reason<'a>(
    config: &SealConfig,
    mut keys: impl Iterator<Item = &'a SealKey>,
) -> Option<String> {
    if config.break_glass().is_some() {
        let reason = "the cluster has a break-glass key, which needs a copy of every value that is \
                      encrypted outside the HSM";
        return Some(reason.to_owned());
    }
    keys.find_map(SealKey::direct_unsupported_reason)
}

fn value_too_long() -> HsmError {
    misconfigured("the value is too long to be wrapped")
}

impl Hsm {
    /// Returns why the active or the prepared key rules out direct seal wrap, or `None` if it can
    /// be enabled. Never calls the HSM.
    #[must_use]
    pub fn direct_unsupported_reason(&self) -> Option<String> {
        let Some(opened) = self.opened() else {
            return Some(keys_not_loaded_error().to_string());
        };
        let config = &opened.config;
        unsupported_reason(config, config.active().into_iter().chain(config.prepared()))
    }

    /// Encrypts `value` in every HSM that responds.
    pub(crate) async fn wrap_direct(&self, path: &str, value: &[u8]) -> Result<Vec<u8>, HsmError> {
        let opened = self.opened().ok_or_else(keys_not_loaded_error)?;
        let key = opened.config.active().ok_or_else(keys_not_loaded_error)?;
        if let Some(reason) = unsupported_reason(&opened.config, [key].into_iter()) {
            return Err(misconfigured(format!(
                "direct seal wrap is not possible: {reason}; set the mount's seal_wrap_mode to \
                 envelope"
            )));
        }
        self.require_passed_unseal_trial(&opened.config)?;

        let id = *random_array::<ID_LEN>()?;
        let chunks = ChunkLayout::Fixed.split(value);
        let encrypt_slot = async |part| {
            let layout = self.chunk_layout(&opened.config, part, value.len()).await?;
            let chunks = layout.split(value);
            let encrypted = self.encrypt_chunks(part, (path, id), &chunks, layout);
            direct::encode(&id, &encrypted.await?).ok_or_else(value_too_long)
        };
        let attempts = key.parts().map(|part| encrypt_slot(part).boxed()).collect();
        let outcomes = race::collect_outcomes(attempts, GraceStart::AfterSuccess, |_| {
            chunks.len() <= MAX_CHUNKS_WITH_GRACE && !self.waits_for_all_seals()
        })
        .await;

        let failures = key.parts().zip(&outcomes).filter_map(|(part, outcome)| {
            Some((part.seal_name(), outcome.as_ref().err()?.clone()))
        });
        let failures: Vec<_> = failures.collect();
        if failures.len() == outcomes.len() {
            return Err(race::combine_errors(&failures));
        }

        // A seal that failed leaves its slot empty.
        let filled = outcomes.into_iter().map(Result::unwrap_or_default);
        let filled: Vec<_> = filled.collect();
        slots::encode(slots::SUITE_DIRECT, key.version, &filled, &[]).ok_or_else(value_too_long)
    }

    /// Decrypts what [`Hsm::wrap_direct`] returned for the same `path`, in the first HSM that can.
    pub(crate) async fn unwrap_direct(
        &self,
        path: &str,
        stored: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        let slots = slots::parse(stored).filter(|slots| slots.is_direct);
        let slots = slots.ok_or(HsmError::Rejected)?;
        let unknown = HsmError::KeyUnknown {
            version: slots.key_version,
        };
        let opened = self.opened().ok_or_else(|| unknown.clone())?;
        let key = opened.config.key(slots.key_version).ok_or(unknown)?;

        let mut attempts = Vec::new();
        // Skip software keys, which never encrypt direct values.
        let filled = self.filled_slots(key, &slots).into_iter();
        for (part, slot) in filled.filter(|(part, _)| !part.is_software_key()) {
            let attempt = async move {
                let (id, chunks) = direct::parse(slot).ok_or(HsmError::Rejected)?;
                let decrypted = self.map_chunks(
                    part,
                    SealKeyUse::DecryptChunk,
                    (path, id),
                    &chunks,
                    direct::decrypt_chunk,
                );
                let decrypted = match decrypted.await {
                    Err(HsmError::Rejected) => {
                        let longest = chunks.iter().map(|chunk| chunk.len()).max();
                        Err(self
                            .explain_rejection(part, longest.unwrap_or_default())
                            .await)
                    }
                    outcome => outcome,
                }?;
                let parts: Vec<&[u8]> = decrypted.iter().map(|chunk| &**chunk).collect();
                Ok(parts.concat())
            };
            attempts.push((part.seal_name(), attempt.boxed()));
        }
        race::first_success(attempts).await
    }

    /// Encrypts `chunks` with one seal's key, and then proves that it is still the cluster's key by
    /// decrypting its canary.
    async fn encrypt_chunks(
        &self,
        part: &SealKey,
        value: (&str, [u8; ID_LEN]),
        chunks: &[&[u8]],
        layout: ChunkLayout,
    ) -> Result<Vec<Vec<u8>>, HsmError> {
        let backend = self.backend_for(part)?;
        for _ in 0..MAX_ENCRYPT_ATTEMPTS {
            let health = backend.module_for(part)?.subscribe();
            let encrypted = self.map_chunks(
                part,
                SealKeyUse::EncryptChunk,
                value,
                chunks,
                layout.encrypt_chunk(),
            );
            let encrypted = encrypted.await?;

            backend.prove_coalesced(part).await?;
            // A proof on a new connection says nothing about chunks that were encrypted on the old
            // one.
            if !health.has_changed().unwrap_or(true) {
                return Ok(encrypted);
            }
        }
        Err(unavailable(
            "the connection was interrupted while the value was encrypted",
        ))
    }

    /// Runs `work` on all `chunks` with one seal's key. Returns the results in chunk order.
    async fn map_chunks<T: Send + 'static>(
        &self,
        part: &SealKey,
        key_use: fn(u32) -> SealKeyUse,
        (path, id): (&str, [u8; ID_LEN]),
        chunks: &[&[u8]],
        work: fn(&dyn SealCipher, &ChunkPosition, &[u8]) -> Result<T, HsmFault>,
    ) -> Result<Vec<T>, HsmError> {
        let backend = self.backend_for(part)?;
        let limiter = backend.module_for(part)?.direct_limiter();
        let first_position = ChunkPosition {
            path: path.into(),
            id,
            index: 0,
            count: u32::try_from(chunks.len()).map_err(|_| value_too_long())?,
        };

        let mut calls = Vec::new();
        for (index, chunk) in (0..).zip(chunks) {
            let position = ChunkPosition {
                index,
                ..first_position.clone()
            };
            let call = async move {
                let _permit = if self.waits_for_all_seals() {
                    limiter.acquire_without_deadline().await?
                } else {
                    limiter.acquire().await?
                };
                let chunk = chunk.to_vec();
                let work = move |key: &dyn SealCipher| work(key, &position, &chunk);
                self.with_key(part, key_use, work).await
            };
            calls.push(call.boxed());
        }

        // Background work takes one call for each session, so that no chunk spends its deadline
        // behind another of the same value.
        let concurrency = if self.waits_for_all_seals() {
            limiter.worker_count()
        } else {
            limiter.max_in_flight()
        };
        let results = stream::iter(calls).buffered(concurrency);
        results.try_collect().await
    }
}
