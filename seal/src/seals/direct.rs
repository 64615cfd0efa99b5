//! Direct seal wrap by the seals of the active key: each HSM encrypts the whole value, several chunks at a time (`crate::direct`).

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

use super::{handle::Hsm, race, wrapping::not_open};
use crate::{
    blob::{Cipher, Which},
    config::{SealConfig, SealKey},
    direct::{self, ID_LEN, Position},
    error::{Fault, HsmError, misconfigured, unavailable},
    mechanism::Mechanism,
    secret::random_array,
    slots,
};

/// A value with more chunks waits for every seal: the time that a slower one is otherwise given might never be enough.
const FEW_CHUNKS: usize = 16;

impl SealKey {
    /// Why this key cannot be used for direct seal wrap; `None`: it can.
    #[must_use]
    pub fn direct_refusal(&self) -> Option<String> {
        self.parts().find_map(|part| {
            let name = part.seal_name();
            if part.kept.is_some() {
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

fn refusal<'a>(config: &SealConfig, mut keys: impl Iterator<Item = &'a SealKey>) -> Option<String> {
    if config.break_glass().is_some() {
        let why = "the cluster has a break-glass key, which needs a copy of every value that is encrypted outside the HSM";
        return Some(why.to_owned());
    }
    keys.find_map(SealKey::direct_refusal)
}

fn too_long() -> HsmError {
    misconfigured("the value is too long to be wrapped")
}

impl Hsm {
    /// Why direct seal wrap cannot be enabled, by the active key and the one that is about to replace it; `None`: it can. Never calls the HSM.
    #[must_use]
    pub fn direct_refusal(&self) -> Option<String> {
        let Some(opened) = self.opened() else {
            return Some(not_open().to_string());
        };
        let config = &opened.config;
        refusal(config, config.active().into_iter().chain(config.prepared()))
    }

    /// Encrypts `value` in every HSM that responds.
    pub(crate) async fn wrap_direct(&self, path: &str, value: &[u8]) -> Result<Vec<u8>, HsmError> {
        let opened = self.opened().ok_or_else(not_open)?;
        let key = opened.config.active().ok_or_else(not_open)?;
        if let Some(why) = refusal(&opened.config, [key].into_iter()) {
            return Err(misconfigured(format!(
                "direct seal wrap is not possible: {why}; set the mount's seal_wrap_mode to envelope"
            )));
        }
        self.require_passed_trial(&opened.config)?;
        let (id, chunks) = (*random_array::<ID_LEN>()?, direct::split(value));
        let slot = async |part| {
            let encrypted = self.encrypt_chunks(part, (path, id), &chunks);
            direct::encode(&id, &encrypted.await?).ok_or_else(too_long)
        };
        let attempts = key.parts().map(|part| slot(part).boxed()).collect();
        let outcomes = race::all(attempts, true, |_| chunks.len() <= FEW_CHUNKS).await;
        let failures = key.parts().zip(&outcomes).filter_map(|(part, outcome)| {
            Some((part.seal_name(), outcome.as_ref().err()?.clone()))
        });
        let failures: Vec<_> = failures.collect();
        if failures.len() == outcomes.len() {
            return Err(race::together(&failures));
        }
        let filled = outcomes.into_iter().map(Result::unwrap_or_default);
        let filled: Vec<_> = filled.collect();
        slots::encode(slots::DIRECT, key.version, &filled, &[]).ok_or_else(too_long)
    }

    /// Decrypts what [`Hsm::wrap_direct`] returned for the same `path`, in the first HSM that can.
    pub(crate) async fn unwrap_direct(
        &self,
        path: &str,
        stored: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        let slots = slots::parse(stored).filter(|slots| slots.is_direct);
        let slots = slots.ok_or(HsmError::Rejected)?;
        let unknown = HsmError::KeyUnknown { version: slots.key };
        let opened = self.opened().ok_or_else(|| unknown.clone())?;
        let key = opened.config.key(slots.key).ok_or(unknown)?;
        let mut attempts = Vec::new();
        // A key in memory never made such a value.
        let filled = self.filled(key, &slots).into_iter();
        for (part, slot) in filled.filter(|(part, _)| part.kept.is_none()) {
            let attempt = async move {
                let (id, chunks) = direct::parse(slot).ok_or(HsmError::Rejected)?;
                let (which, work) = (Which::Version, direct::decrypt_chunk);
                let decrypted = self.each_chunk(part, which, (path, id), &chunks, work);
                let decrypted = decrypted.await?;
                let parts: Vec<&[u8]> = decrypted.iter().map(|chunk| &**chunk).collect();
                Ok(parts.concat())
            };
            attempts.push((part.seal_name(), attempt.boxed()));
        }
        race::first(attempts).await
    }

    /// Encrypts `chunks` with one seal's key, and then proves that key.
    async fn encrypt_chunks(
        &self,
        part: &SealKey,
        value: (&str, [u8; ID_LEN]),
        chunks: &[&[u8]],
    ) -> Result<Vec<Vec<u8>>, HsmError> {
        let backend = self.backend_of(part)?;
        let health = backend.module_for(part)?.subscribe();
        let encrypted = self.each_chunk(part, Which::Chunk, value, chunks, direct::encrypt_chunk);
        let encrypted = encrypted.await?;
        backend.prove_shared(part).await?;
        // The proof of a new connection says nothing about the old one.
        if health.has_changed().unwrap_or(true) {
            return Err(unavailable(
                "the connection was interrupted while the value was encrypted",
            ));
        }
        Ok(encrypted)
    }

    /// The results of `work` on all `chunks` with one seal's key, in their order.
    async fn each_chunk<T: Send + 'static>(
        &self,
        part: &SealKey,
        which: fn(u32) -> Which,
        (path, id): (&str, [u8; ID_LEN]),
        chunks: &[&[u8]],
        work: fn(&dyn Cipher, &Position, &[u8]) -> Result<T, Fault>,
    ) -> Result<Vec<T>, HsmError> {
        let backend = self.backend_of(part)?;
        let lanes = backend.module_for(part)?.lanes();
        let first = Position {
            path: path.into(),
            id,
            index: 0,
            count: u32::try_from(chunks.len()).map_err(|_| too_long())?,
        };
        let mut calls = Vec::new();
        for (index, chunk) in (0..).zip(chunks) {
            let position = Position {
                index,
                ..first.clone()
            };
            let call = async move {
                let _lane = lanes.enter().await?;
                let chunk = chunk.to_vec();
                let work = move |key: &dyn Cipher| work(key, &position, &chunk);
                self.with(part, which, work).await
            };
            calls.push(call.boxed());
        }
        let results = stream::iter(calls).buffered(lanes.width());
        results.try_collect().await
    }
}
