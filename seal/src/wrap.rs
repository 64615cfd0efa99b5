//! Seal wrap: barrier ciphertext inside an envelope that only the HSM can open.
//!
//! In: a path and barrier ciphertext. Out: an envelope (`envelope` has the bytes), or back.
//!
//! Two strengths. [`SealWrapper::wrap`] encrypts under data keys that many values share: who reads one in this process's
//! memory can make envelopes under it for ever. [`SealWrapper::hsm_seal`] has the HSM encrypt the value itself, so that no
//! memory is enough; it is for the few values that must not be forged, such as root tokens. [`SealWrapper::wrap_direct`] does that
//! for a mount's values of any size, and caches nothing.
//!
//! Invariants
//! - None opens what another has made.
//! - One data key serves at most `MAX_VALUES` values and `DEK_LIFE` seconds of writes, so the HSM's speed bounds
//!   batches, not writes; each value has a key of its own derived from it.
//! - What the HSM has opened is cached by everything it authenticates about it, at most `CACHE_MAX` for at most
//!   `CACHE_TTL`, and data keys are wiped when they leave. Concurrent readers of the same ask the HSM once.
//! - When the HSM is away nothing is written unwrapped: wrapping fails.

use std::{
    sync::{Arc, Mutex as StdMutex, PoisonError, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use moka::sync::Cache;
use sha2::{Digest, Sha256};
use tokio::sync::{Mutex, OnceCell};

pub use crate::slots::wrapped_by;
use crate::{
    datakey::{DataKey, Purpose},
    envelope::{self, Blob, Body},
    error::HsmError,
    seals::Hsm,
    slots,
};

/// Values encrypted under one data key.
const MAX_VALUES: u32 = 1024;
/// How long one data key is used for writing.
const DEK_LIFE: Duration = Duration::from_secs(1);
/// Unwrapped data keys held for reading, and as many values that the HSM itself has opened.
const CACHE_MAX: u64 = 1024;
/// How long each is held.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// How often expired ones are wiped even if nobody reads.
const SWEEP: Duration = Duration::from_secs(15);

/// Wraps and unwraps; see the module's description. Share it behind an `Arc`.
pub struct SealWrapper {
    hsm: Hsm,
    /// The data key that writes use now.
    current: Mutex<Current>,
    /// SHA-256 of everything before the nonce → data key.
    cache: Answers<Arc<DataKey>>,
    /// SHA-256 of path and blob → barrier ciphertext.
    opened: Answers<Bytes>,
}

/// What the HSM has opened, by a digest of all that it was asked.
type Answers<T> = Arc<AnswerCache<T>>;

type AnswerCache<T> = Cache<[u8; 32], Arc<Slot<T>>>;

#[derive(Default)]
struct Current {
    key: Option<WriteKey>,
    /// The last failure to make one, for those who were waiting when it happened.
    failed: Option<(Instant, HsmError)>,
}

struct WriteKey {
    dek: Arc<DataKey>,
    prefix: Arc<[u8]>,
    made: Instant,
    used: u32,
}

struct Slot<T> {
    answer: OnceCell<T>,
    failed: StdMutex<Option<(Instant, HsmError)>>,
}

impl std::fmt::Debug for SealWrapper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SealWrapper")
            .field("cached_keys", &self.cache.entry_count())
            .finish_non_exhaustive()
    }
}

impl SealWrapper {
    /// A wrapper on `hsm`, which must have its keys opened before the first use.
    #[must_use]
    pub fn new(hsm: Hsm) -> Self {
        let cache = answers();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(sweep(Arc::downgrade(&cache)));
        }
        Self {
            hsm,
            current: Mutex::default(),
            cache,
            opened: answers(),
        }
    }

    /// Wraps `barrier_ciphertext`, bound to `path`.
    ///
    /// # Errors
    /// As any HSM call, when a new data key is needed and cannot be had.
    pub async fn wrap(&self, path: &str, barrier_ciphertext: &[u8]) -> Result<Vec<u8>, HsmError> {
        let (dek, prefix) = self.write_key().await?;
        dek.seal(&prefix, Purpose::Wrap, path, barrier_ciphertext)
            .ok_or_else(|| HsmError::Misconfigured {
                why: "the value is too long to be wrapped".to_owned(),
            })
    }

    /// Gives back the barrier ciphertext of an envelope made for the same `path`.
    ///
    /// # Errors
    /// `Rejected` when the envelope is damaged or was moved; `KeyUnknown`; or as any HSM call when its data key is not
    /// cached.
    pub async fn unwrap(&self, path: &str, envelope: &[u8]) -> Result<Bytes, HsmError> {
        let parsed = body(envelope).ok_or(HsmError::Rejected)?;
        let id: [u8; 32] = Sha256::digest(parsed.prefix).into();
        let ask = async || self.hsm.unwrap_dek(envelope).await.map(Arc::new);
        let dek = ask_once(&self.cache, id, ask).await?;
        let mut value = dek
            .open(&parsed, Purpose::Wrap, path)
            .ok_or(HsmError::Rejected)?;
        // What is inside is ciphertext: it need not be wiped.
        Ok(std::mem::take(&mut *value).into())
    }

    /// Has the HSM encrypt short `barrier_ciphertext` itself, bound to `path`.
    ///
    /// With RSA-OAEP, which takes no more than a key, it is a data key of the value's own that goes through the HSM.
    ///
    /// # Errors
    /// As any HSM call.
    pub async fn hsm_seal(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.hsm.wrap_core_by_any(path, barrier_ciphertext).await
    }

    /// Gives back the barrier ciphertext of what [`SealWrapper::hsm_seal`] made for the same `path`.
    ///
    /// # Errors
    /// `Rejected` when it is damaged, was moved, or was made in another way; `KeyUnknown`; or as any HSM call.
    pub async fn hsm_open(&self, path: &str, sealed: &[u8]) -> Result<Bytes, HsmError> {
        let asked = Sha256::new()
            .chain_update(Sha256::digest(path))
            .chain_update(sealed);
        let ask = async || {
            let opened = self.hsm.unwrap_core(path, sealed).await?;
            // What is inside is ciphertext: it need not be wiped.
            Ok(Bytes::copy_from_slice(&opened))
        };
        ask_once(&self.opened, asked.finalize().into(), ask).await
    }

    /// Has the HSM itself encrypt `barrier_ciphertext` of any length, bound to `path`.
    ///
    /// # Errors
    /// `Misconfigured` with the reason if the seals cannot; `Overloaded`; or as any HSM call.
    pub async fn wrap_direct(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.hsm.wrap_direct(path, barrier_ciphertext).await
    }

    /// Has the HSM decrypt what [`SealWrapper::wrap_direct`] returned for the same `path`.
    ///
    /// # Errors
    /// `Rejected` when it is damaged, was moved, or was made in another way; `KeyUnknown`; or as any HSM call.
    pub async fn unwrap_direct(&self, path: &str, stored: &[u8]) -> Result<Bytes, HsmError> {
        self.hsm.unwrap_direct(path, stored).await.map(Bytes::from)
    }

    /// See [`Hsm::direct_refusal`].
    #[must_use]
    pub fn direct_refusal(&self) -> Option<String> {
        self.hsm.direct_refusal()
    }

    /// See [`Hsm::lacks_key_for`].
    #[must_use]
    pub fn lacks_key_for(&self, stored: &[u8]) -> bool {
        self.hsm.lacks_key_for(stored)
    }

    /// Forgets and wipes every data key; for sealing and for a change of keys.
    pub async fn clear(&self) {
        *self.current.lock().await = Current::default();
        self.cache.invalidate_all();
        self.cache.run_pending_tasks();
        self.opened.invalidate_all();
    }

    /// The data key for the next value; makes a new one when the old one has served its time.
    async fn write_key(&self) -> Result<(Arc<DataKey>, Arc<[u8]>), HsmError> {
        let arrived = Instant::now();
        let mut current = self.current.lock().await;
        if let Some(error) = recent(current.failed.as_ref(), arrived) {
            return Err(error);
        }
        let fresh = |key: &&mut WriteKey| key.used < MAX_VALUES && key.made.elapsed() < DEK_LIFE;
        if let Some(key) = current.key.as_mut().filter(fresh) {
            key.used += 1;
            return Ok((Arc::clone(&key.dek), Arc::clone(&key.prefix)));
        }
        current.key = None;
        let dek = Arc::new(DataKey::generate()?);
        let prefix: Arc<[u8]> = match self.hsm.wrap_dek(Arc::clone(&dek)).await {
            Ok(prefix) => prefix.into(),
            Err(error) => {
                current.failed = Some((Instant::now(), error.clone()));
                return Err(error);
            }
        };
        // Whoever wrote is likely to read.
        let slot = Slot {
            answer: OnceCell::new_with(Some(Arc::clone(&dek))),
            failed: StdMutex::default(),
        };
        self.cache
            .insert(Sha256::digest(&prefix).into(), Arc::new(slot));
        current.key = Some(WriteKey {
            dek: Arc::clone(&dek),
            prefix: Arc::clone(&prefix),
            made: Instant::now(),
            used: 1,
        });
        Ok((dek, prefix))
    }
}

/// Whether `stored` was wrapped while one of its key's seals was away, which therefore cannot open it.
#[must_use]
pub fn is_partial(stored: &[u8]) -> bool {
    slots::parse(stored).is_some_and(|slots| slots.seals.iter().any(|slot| slot.is_empty()))
}

/// Whether `stored` has the form of [`SealWrapper::wrap_direct`].
#[must_use]
pub fn is_direct(stored: &[u8]) -> bool {
    slots::parse(stored).is_some_and(|slots| slots.is_direct)
}

/// What a data key has encrypted; looks only at the form.
fn body(stored: &[u8]) -> Option<Body<'_>> {
    match envelope::parse(stored) {
        Some(Blob::Enveloped(enveloped)) => Some(enveloped.body),
        Some(Blob::Whole(_)) => None,
        None => slots::parse(stored)?.body,
    }
}

fn answers<T: Clone + Send + Sync + 'static>() -> Answers<T> {
    let cache = Cache::builder()
        .max_capacity(CACHE_MAX)
        .time_to_live(CACHE_TTL);
    Arc::new(cache.build())
}

/// What is cached under `id`, or what `ask` gives.
async fn ask_once<T: Clone + Send + Sync + 'static>(
    answers: &Answers<T>,
    id: [u8; 32],
    ask: impl AsyncFnOnce() -> Result<T, HsmError>,
) -> Result<T, HsmError> {
    let slot = answers.get_with(id, Arc::default);
    let answer = slot.get(ask).await;
    if answer.is_err() {
        // Nothing was learned, so nothing is kept.
        answers.invalidate(&id);
    }
    answer
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self {
            answer: OnceCell::new(),
            failed: StdMutex::default(),
        }
    }
}

impl<T: Clone> Slot<T> {
    /// The answer; of several callers one asks the HSM, and a failure is everybody's who was waiting.
    async fn get(&self, ask: impl AsyncFnOnce() -> Result<T, HsmError>) -> Result<T, HsmError> {
        let arrived = Instant::now();
        let init = || async {
            if let Some(error) = self.recent_failure(arrived) {
                return Err(error);
            }
            let outcome = ask().await;
            if let Err(error) = &outcome {
                *self.failed.lock().unwrap_or_else(PoisonError::into_inner) =
                    Some((Instant::now(), error.clone()));
            }
            outcome
        };
        self.answer.get_or_try_init(init).await.cloned()
    }

    fn recent_failure(&self, arrived: Instant) -> Option<HsmError> {
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        recent(failed.as_ref(), arrived)
    }
}

/// The failure that happened while one was waiting.
fn recent(failed: Option<&(Instant, HsmError)>, arrived: Instant) -> Option<HsmError> {
    failed
        .filter(|(at, _)| *at >= arrived)
        .map(|(_, error)| error.clone())
}

async fn sweep<T: Clone + Send + Sync + 'static>(cache: Weak<AnswerCache<T>>) {
    loop {
        tokio::time::sleep(SWEEP).await;
        match cache.upgrade() {
            Some(cache) => cache.run_pending_tasks(),
            None => return,
        }
    }
}
