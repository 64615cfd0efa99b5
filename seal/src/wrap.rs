//! Seal wrap: barrier ciphertext inside an envelope that only the HSM can decrypt.
//!
//! In: a path and barrier ciphertext. Out: an envelope (`envelope` defines the format). Unwrapping
//! reverses this.
//!
//! There are two levels of protection. [`SealWrapper::wrap`] encrypts under data keys (DEKs) that
//! many values share, so an attacker who reads one from this process's memory can forge envelopes
//! under it indefinitely. With [`SealWrapper::hsm_seal`] the HSM encrypts the value itself, so
//! reading memory is not enough; it is for the few values that must not be forged, such as root
//! tokens. [`SealWrapper::wrap_direct`] does the same for a mount's values of any size, and caches
//! nothing.
//!
//! Invariants
//! - A value wrapped by one of these methods cannot be unwrapped as the output of another.
//! - One data key is used for at most `MAX_VALUES_PER_DEK` values and for at most `DEK_LIFETIME`,
//!   so writes need one HSM call per data key, not one per value. Each value has its own key,
//!   derived from the data key.
//! - A data key's first value is wrapped just after the HSM has decrypted that key, also if it is a
//!   [spare](SealWrapper::with_spare_key).
//! - Except for direct seal wrap, the HSM's decryptions are cached under a digest of their whole
//!   input: at most `CACHE_CAPACITY` entries in each cache, each for at most `CACHE_TTL`. Data keys
//!   are wiped on eviction, but the current data key for writes stays in memory until it is
//!   replaced or cleared. Concurrent readers of one entry share one HSM call.
//! - A DR primary also [retains](SealWrapper::retain_write_keys) the data keys of its writes until
//!   they are replicated. [`SealWrapper::unwrap`] never uses those.
//! - When the HSM becomes unavailable, [`SealWrapper::wrap`] works until the current data key
//!   reaches one of its limits, and then fails. The other methods of wrapping need the HSM for
//!   every value. Nothing is written unwrapped.
//!
//! The `core` in `unwrap_core` and its relatives means a *core parameter*: a small, critical value
//! that shares no data key.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex as StdMutex, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use moka::sync::Cache;
use tokio::{
    sync::{Mutex, OnceCell},
    task::JoinHandle,
};

pub use crate::slots::{is_partial, wrapped_by};
use crate::{
    datakey::{DataKey, DataKeyPurpose},
    error::{HsmError, misconfigured},
    primitives::sha256,
    report::VerificationFailure,
    seals::{Hsm, SpareDek},
    secret::SecretBytes,
    slots::{self, parse_body},
    sync::lock,
};

/// Maximum number of values encrypted under one data key.
const MAX_VALUES_PER_DEK: u32 = 1024;
/// How long one data key is used for writing.
const DEK_LIFETIME: Duration = Duration::from_secs(1);
/// Maximum number of entries in each cache: unwrapped data keys, and values that the HSM decrypted
/// itself.
const CACHE_CAPACITY: u64 = 1024;
/// How long an entry stays cached.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// Maximum number of retained data keys: those of some hours of continuous writes.
const MAX_RETAINED_DEKS: usize = 16_384;
/// How often expired data keys are wiped, even without reads.
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);

/// Wraps and unwraps stored values; see the module documentation. Share it behind an `Arc`.
pub struct SealWrapper {
    hsm: Hsm,
    /// The data key that writes use now.
    current_dek: Arc<Mutex<CurrentDek>>,
    /// The data keys of requests and of background work, one of which is `current_dek`. They are
    /// separate, so that a request never waits for a slow seal, and background work never uses a
    /// key that left one out.
    request_dek: Arc<Mutex<CurrentDek>>,
    background_dek: Arc<Mutex<CurrentDek>>,
    keeps_spare_key: bool,
    /// SHA-256 of everything before the nonce → data key.
    dek_cache: SharedUnwrapCache<Arc<DataKey>>,
    /// SHA-256 of path and blob → barrier ciphertext.
    value_cache: SharedUnwrapCache<Bytes>,
    /// `None` unless [`SealWrapper::retain_write_keys`] has enabled it.
    retained_deks: Arc<StdMutex<Option<RetainedDeks>>>,
}

/// Data keys with the times of their creation, by the same IDs as in the cache.
type RetainedDeks = HashMap<[u8; 32], (Instant, Arc<DataKey>)>;

/// The results of HSM decryptions, by a digest of their whole input.
type SharedUnwrapCache<T> = Arc<UnwrapCache<T>>;

type UnwrapCache<T> = Cache<[u8; 32], Arc<UnwrapCacheEntry<T>>>;

#[derive(Default)]
struct CurrentDek {
    key: Option<WriteDek>,
    /// Wraps the next key in advance.
    spare: Option<JoinHandle<Option<SpareDek>>>,
    /// The last failure to create a data key, which is also returned to the callers that were
    /// waiting at the time.
    last_failure: Option<(Instant, HsmError)>,
}

struct WriteDek {
    dek: Arc<DataKey>,
    /// The start of every envelope under this key: the header and the wrapped data key.
    prefix: Arc<[u8]>,
    created: Instant,
    use_count: u32,
}

struct UnwrapCacheEntry<T> {
    value: OnceCell<T>,
    last_failure: StdMutex<Option<(Instant, HsmError)>>,
}

impl std::fmt::Debug for SealWrapper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SealWrapper")
            .field("cached_keys", &self.dek_cache.entry_count())
            .finish_non_exhaustive()
    }
}

#[expect(clippy::disallowed_methods, reason = "implements seal wrap")]
impl SealWrapper {
    /// Creates a wrapper on `hsm`, whose keys must be opened before the first use.
    #[must_use]
    pub fn new(hsm: Hsm) -> Self {
        let dek_cache = new_cache();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(sweep(Arc::downgrade(&dek_cache)));
        }
        let request_dek = Arc::default();
        Self {
            hsm,
            current_dek: Arc::clone(&request_dek),
            request_dek,
            background_dek: Arc::default(),
            keeps_spare_key: false,
            dek_cache,
            value_cache: new_cache(),
            retained_deks: Arc::default(),
        }
    }

    /// Has the HSM wrap each data key in advance, on a Tokio task. A write that needs a new key
    /// then waits for one operation of the HSM instead of three.
    #[must_use]
    pub fn with_spare_key(mut self) -> Self {
        self.keeps_spare_key = true;
        self
    }

    /// How many values background work may have the seals process at a time: three quarters of
    /// the sessions of the HSM that has the fewest, so that requests find a free one.
    #[must_use]
    pub fn background_concurrency(&self) -> usize {
        const WITHOUT_HSM: usize = 2;
        let sessions = self.hsm.fewest_sessions();
        sessions.map_or(WITHOUT_HSM, |sessions| (sessions * 3 / 4).max(1))
    }

    /// Returns a wrapper for background work, which shares this one's caches; see
    /// [`Hsm::waiting_for_all_seals`].
    #[must_use]
    pub fn waiting_for_all_seals(&self) -> Self {
        Self {
            hsm: self.hsm.waiting_for_all_seals(),
            current_dek: Arc::clone(&self.background_dek),
            request_dek: Arc::clone(&self.request_dek),
            background_dek: Arc::clone(&self.background_dek),
            keeps_spare_key: false,
            dek_cache: Arc::clone(&self.dek_cache),
            value_cache: Arc::clone(&self.value_cache),
            retained_deks: Arc::clone(&self.retained_deks),
        }
    }

    /// Wraps `barrier_ciphertext`, bound to `path`.
    ///
    /// # Errors
    /// As any HSM call, when a new data key is needed and cannot be wrapped.
    pub async fn wrap(&self, path: &str, barrier_ciphertext: &[u8]) -> Result<Vec<u8>, HsmError> {
        let (dek, prefix) = self.next_write_dek().await?;
        dek.encrypt(&prefix, DataKeyPurpose::SealWrap, path, barrier_ciphertext)
            .ok_or_else(|| misconfigured("the value is too long to be wrapped"))
    }

    /// Returns the barrier ciphertext in an envelope that was wrapped for the same `path`.
    ///
    /// # Errors
    /// `Rejected` when the envelope is damaged or was moved; `KeyUnknown`; or as any HSM call when
    /// its data key is not cached.
    pub async fn unwrap(&self, path: &str, envelope: &[u8]) -> Result<Bytes, HsmError> {
        let parsed = parse_body(envelope).ok_or(HsmError::Rejected)?;
        let id = sha256(parsed.prefix);
        let fetch = async || self.hsm.unwrap_dek(envelope).await.map(Arc::new);
        let dek = get_or_fetch(&self.dek_cache, id, fetch).await?;
        let mut value = dek
            .decrypt(&parsed, DataKeyPurpose::SealWrap, path)
            .ok_or(HsmError::Rejected)?;
        // The content is barrier ciphertext, so it need not be wiped.
        Ok(std::mem::take(&mut *value).into())
    }

    /// Sets whether the data keys of later writes are kept for [`SealWrapper::unwrap_retained`].
    /// Disabling it wipes them.
    pub fn retain_write_keys(&self, is_enabled: bool) {
        let mut retained = lock(&self.retained_deks);
        if retained.is_some() != is_enabled {
            *retained = is_enabled.then(HashMap::new);
        }
        // Later writes also use the keys that exist already. One that is locked now is added by the
        // next call.
        for current in [&self.request_dek, &self.background_dek] {
            if let Some(retained) = &mut *retained
                && retained.len() < MAX_RETAINED_DEKS
                && let Ok(current) = current.try_lock()
                && let Some(key) = &current.key
            {
                let id = sha256(&key.prefix);
                retained.insert(id, (key.created, Arc::clone(&key.dek)));
            }
        }
    }

    /// Wipes the retained data keys that were not created after `until`.
    pub fn release_write_keys(&self, until: Instant) {
        if let Some(retained) = &mut *lock(&self.retained_deks) {
            retained.retain(|_, (created, _)| *created > until);
        }
    }

    /// Like [`SealWrapper::unwrap`], without the HSM. `None` unless the data key is retained.
    #[must_use]
    pub fn unwrap_retained(&self, path: &str, envelope: &[u8]) -> Option<Bytes> {
        let parsed = parse_body(envelope)?;
        let id = sha256(parsed.prefix);
        let (_, dek) = lock(&self.retained_deks).as_ref()?.get(&id)?.clone();
        let mut value = dek.decrypt(&parsed, DataKeyPurpose::SealWrap, path)?;
        Some(std::mem::take(&mut *value).into())
    }

    /// Encrypts a short `barrier_ciphertext` directly in the HSM, bound to `path`. With several
    /// seals, one that responds is enough.
    ///
    /// RSA-OAEP can encrypt only a key, so with it, and for a value above 8 KiB, the HSM wraps a
    /// data key that is used for this value alone.
    ///
    /// # Errors
    /// As any HSM call.
    pub async fn hsm_seal(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.hsm
            .wrap_core_with_available_seals(path, barrier_ciphertext)
            .await
    }

    /// Returns the barrier ciphertext in the output of [`SealWrapper::hsm_seal`] for the same
    /// `path`.
    ///
    /// # Errors
    /// `Rejected` when the value is damaged, was moved, or was wrapped by another method;
    /// `KeyUnknown`; or as any HSM call.
    pub async fn hsm_open(&self, path: &str, encrypted: &[u8]) -> Result<Bytes, HsmError> {
        let cache_key = sha256(&[sha256(path.as_bytes()), sha256(encrypted)].concat());
        let fetch = async || {
            let decrypted = self.hsm.unwrap_core(path, encrypted).await?;
            // The content is barrier ciphertext, so it need not be wiped.
            Ok(Bytes::copy_from_slice(&decrypted))
        };
        get_or_fetch(&self.value_cache, cache_key, fetch).await
    }

    /// Encrypts `barrier_ciphertext` of any length directly in the HSM, bound to `path`.
    ///
    /// # Errors
    /// `Misconfigured` with the reason if the seals do not support direct seal wrap; `Overloaded`;
    /// or as any HSM call.
    pub async fn wrap_direct(
        &self,
        path: &str,
        barrier_ciphertext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        self.hsm.wrap_direct(path, barrier_ciphertext).await
    }

    /// Decrypts the output of [`SealWrapper::wrap_direct`] for the same `path`, in the HSM.
    ///
    /// # Errors
    /// `Rejected` when the value is damaged, was moved, or was wrapped by another method;
    /// `KeyUnknown`; or as any HSM call.
    pub async fn unwrap_direct(&self, path: &str, stored: &[u8]) -> Result<Bytes, HsmError> {
        self.hsm.unwrap_direct(path, stored).await.map(Bytes::from)
    }

    /// Returns why direct seal wrap cannot be enabled, or `None` if it can; see
    /// [`Hsm::direct_unsupported_reason`].
    #[must_use]
    pub fn direct_refusal(&self) -> Option<String> {
        self.hsm.direct_unsupported_reason()
    }

    /// See [`Hsm::verify`]. Neither reads nor fills the caches.
    ///
    /// # Errors
    /// As [`Hsm::verify`].
    pub async fn verify(
        &self,
        path: &str,
        stored: &[u8],
    ) -> Result<Result<SecretBytes, VerificationFailure>, HsmError> {
        self.hsm.verify(path, stored).await
    }

    /// See [`Hsm::lacks_key_for`].
    #[must_use]
    pub fn lacks_key_for(&self, stored: &[u8]) -> bool {
        self.hsm.lacks_key_for(stored)
    }

    /// Wipes every data key and clears the caches. Used when the node is sealed and when its keys
    /// change.
    pub async fn clear(&self) {
        *self.request_dek.lock().await = CurrentDek::default();
        *self.background_dek.lock().await = CurrentDek::default();
        self.dek_cache.invalidate_all();
        self.dek_cache.run_pending_tasks();
        self.value_cache.invalidate_all();
        self.release_write_keys(Instant::now());
    }

    /// Returns the data key and envelope prefix for the next value. Generates a new key when the
    /// current one has reached its age or use limit.
    async fn next_write_dek(&self) -> Result<(Arc<DataKey>, Arc<[u8]>), HsmError> {
        let arrived = Instant::now();
        let mut current = self.current_dek.lock().await;
        if let Some(error) = failure_since(current.last_failure.as_ref(), arrived) {
            return Err(error);
        }

        let is_usable = |key: &&mut WriteDek| {
            key.use_count < MAX_VALUES_PER_DEK && key.created.elapsed() < DEK_LIFETIME
        };
        if let Some(key) = current.key.as_mut().filter(is_usable) {
            key.use_count += 1;
            return Ok((Arc::clone(&key.dek), Arc::clone(&key.prefix)));
        }

        current.key = None;
        let (dek, prefix): (_, Arc<[u8]>) = match Box::pin(self.new_dek(&mut current)).await {
            Ok((dek, prefix)) => (dek, prefix.into()),
            Err(error) => {
                current.last_failure = Some((Instant::now(), error.clone()));
                return Err(error);
            }
        };

        // Cache the key, because a value that was just written is likely to be read.
        let entry = UnwrapCacheEntry {
            value: OnceCell::new_with(Some(Arc::clone(&dek))),
            last_failure: StdMutex::default(),
        };
        let id = sha256(&prefix);
        self.dek_cache.insert(id, Arc::new(entry));
        // At the limit the oldest keys stay, because changes are replicated in order.
        if let Some(retained) = &mut *lock(&self.retained_deks)
            && retained.len() < MAX_RETAINED_DEKS
        {
            retained.insert(id, (Instant::now(), Arc::clone(&dek)));
        }
        current.key = Some(WriteDek {
            dek: Arc::clone(&dek),
            prefix: Arc::clone(&prefix),
            created: Instant::now(),
            use_count: 1,
        });
        if self.keeps_spare_key && current.spare.is_none() {
            let hsm = self.hsm.clone();
            current.spare = Some(tokio::spawn(async move { hsm.wrap_spare_dek().await }));
        }
        Ok((dek, prefix))
    }

    /// Returns an unused data key and its envelope prefix: the spare if it is ready and valid.
    async fn new_dek(&self, current: &mut CurrentDek) -> Result<(Arc<DataKey>, Vec<u8>), HsmError> {
        if let Some(task) = current.spare.take_if(|task| task.is_finished())
            && let Ok(Some(spare)) = task.await
            && let Some((dek, prefix)) = self.hsm.unwrap_spare_dek(spare).await?
        {
            return Ok((Arc::new(dek), prefix));
        }
        let dek = Arc::new(DataKey::generate()?);
        let prefix = self.hsm.wrap_dek(Arc::clone(&dek)).await?;
        Ok((dek, prefix))
    }
}

/// Whether `stored` has the format of [`SealWrapper::wrap_direct`].
#[must_use]
pub fn is_direct(stored: &[u8]) -> bool {
    slots::parse(stored).is_some_and(|slots| slots.is_direct)
}

fn new_cache<T: Clone + Send + Sync + 'static>() -> SharedUnwrapCache<T> {
    let cache = Cache::builder()
        .max_capacity(CACHE_CAPACITY)
        .time_to_live(CACHE_TTL);
    Arc::new(cache.build())
}

/// Returns the value cached under `id`, calling `fetch` if there is none.
async fn get_or_fetch<T: Clone + Send + Sync + 'static>(
    cache: &SharedUnwrapCache<T>,
    id: [u8; 32],
    fetch: impl AsyncFnOnce() -> Result<T, HsmError>,
) -> Result<T, HsmError> {
    let entry = cache.get_with(id, Arc::default);
    let result = entry.get_or_fetch(fetch).await;
    if result.is_err() {
        // Failures are not cached.
        cache.invalidate(&id);
    }
    result
}

impl<T> Default for UnwrapCacheEntry<T> {
    fn default() -> Self {
        Self {
            value: OnceCell::new(),
            last_failure: StdMutex::default(),
        }
    }
}

impl<T: Clone> UnwrapCacheEntry<T> {
    /// Returns the value. Only one of several concurrent callers calls the HSM, and all callers
    /// that were waiting share a failure.
    async fn get_or_fetch(
        &self,
        fetch: impl AsyncFnOnce() -> Result<T, HsmError>,
    ) -> Result<T, HsmError> {
        let arrived = Instant::now();
        let init = || async {
            if let Some(error) = self.recent_failure(arrived) {
                return Err(error);
            }
            let outcome = fetch().await;
            if let Err(error) = &outcome {
                *lock(&self.last_failure) = Some((Instant::now(), error.clone()));
            }
            outcome
        };
        self.value.get_or_try_init(init).await.cloned()
    }

    fn recent_failure(&self, arrived: Instant) -> Option<HsmError> {
        let last_failure = lock(&self.last_failure);
        failure_since(last_failure.as_ref(), arrived)
    }
}

/// Returns the last failure if it happened after the caller `arrived`, that is, while it was
/// waiting.
fn failure_since(last_failure: Option<&(Instant, HsmError)>, arrived: Instant) -> Option<HsmError> {
    last_failure
        .filter(|(failed_at, _)| *failed_at >= arrived)
        .map(|(_, error)| error.clone())
}

async fn sweep<T: Clone + Send + Sync + 'static>(cache: Weak<UnwrapCache<T>>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        match cache.upgrade() {
            Some(cache) => cache.run_pending_tasks(),
            None => return,
        }
    }
}
