//! The callers' side of a module in a helper process. Blobs are made and checked here; only the key's own work is asked for.
//!
//! Invariant: the bounds are those of a module in this process: so many at work, so many waiting, each with a deadline.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::{Semaphore, watch};

use super::{
    supervisor::Link,
    wire::{Answer, Pinned, Request},
};
use crate::{
    blob::{Cipher, Which},
    config::{SealConfig, SealKey},
    envelope::{Sealed, SealedRef, Suite},
    error::{Fault, Health, HsmError, stopping, to_error, unavailable},
    pkcs11::{
        config::{Helper, HsmConfig},
        keys::{
            attributes::KeyAttributes,
            crypto::{self, KeyShape},
            make::{SLOW, Wanted},
            managed::operation::Operation,
        },
        supervisor::{local::QUEUE, shared::admitted},
    },
    secret::{SecretBytes, SecretString},
};

/// A little more than the helper gives its module to end.
const SHUTDOWN: Duration = Duration::from_secs(4);

/// See [`crate::hsm::Hsm`], which says what each method does. The helper ends when this is dropped.
pub(crate) struct Isolated {
    link: Arc<Link>,
    /// Calls that wait for their turn.
    queue: Semaphore,
    /// Calls that are with the helper; each blocks a thread.
    turns: Arc<Semaphore>,
    /// Closed when the supervisor has ended.
    running: watch::Sender<()>,
}

impl Drop for Isolated {
    fn drop(&mut self) {
        self.link.stop();
    }
}

impl Isolated {
    pub(crate) fn start(
        config: Arc<HsmConfig>,
        pin: SecretString,
        helper: Helper,
    ) -> Result<Self, HsmError> {
        // One more than there are workers: opening keys takes none.
        let turns = Arc::new(Semaphore::new(config.threads() + 1));
        let link = Arc::new(Link::new(config));
        let (running, runs) = watch::channel(());
        let supervised = Arc::clone(&link);
        std::thread::Builder::new()
            .name("hsm-supervisor".to_owned())
            .spawn(move || {
                supervised.supervise(&helper, &pin);
                drop((pin, runs));
            })
            .map_err(|error| unavailable(format!("failed to start a thread: {error}")))?;
        Ok(Self {
            link,
            queue: Semaphore::new(QUEUE),
            turns,
            running,
        })
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Health> {
        self.link.health.subscribe()
    }

    pub(crate) fn keys(&self) -> Option<Vec<KeyShape>> {
        let is_connected = *self.link.health.borrow() == Health::Ok;
        is_connected.then(|| self.link.keys())
    }

    pub(crate) fn has_failed_proof(&self) -> bool {
        self.link.has_failed_proof()
    }

    pub(crate) async fn plan(&self, wanted: Wanted) -> Result<SealKey, HsmError> {
        key_of(self.ask(1, Request::Plan(wanted)).await?)
    }

    pub(crate) async fn establish_key(&self, intent: &SealKey) -> Result<SealKey, HsmError> {
        let request = Request::Establish(Box::new(intent.clone()));
        key_of(self.ask(SLOW, request).await?)
    }

    pub(crate) async fn open(&self, config: &SealConfig, again: bool) -> Result<(), HsmError> {
        let keys = Pinned::of(config);
        self.ask(SLOW, Request::Open { keys, again })
            .await
            .map(drop)
    }

    pub(crate) async fn with<T, F>(&self, which: Which, mut work: F) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn Cipher) -> Result<T, Fault> + Send + 'static,
    {
        self.call(1, move |link, until| {
            let version = which.version();
            let key = link.keys().into_iter().find(|key| key.version == version);
            let key = key.ok_or_else(|| which.not_there())?;
            let key = InHelper {
                link,
                key,
                which,
                unpinned: None,
                until,
            };
            work(&key).map_err(to_error)
        })
        .await
    }

    pub(crate) async fn with_unpinned<T, F>(
        &self,
        own: &SealConfig,
        which: Which,
        mut work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn Cipher) -> Result<T, Fault> + Send + 'static,
    {
        let version = which.version();
        let record = own.key(version).ok_or_else(|| which.not_there())?;
        let key = KeyShape {
            version,
            mechanism: record.mechanism,
            has_hmac: record.hmac_label.is_some(),
        };
        let keys = Pinned::of(own);
        self.call(2, move |link, until| {
            let unpinned = Some(keys.clone());
            link.ask(&Request::Find { keys, version }, &[], until)?;
            let key = InHelper {
                link,
                key,
                which,
                unpinned,
                until,
            };
            work(&key).map_err(to_error)
        })
        .await
    }

    pub(crate) async fn attributes(&self, version: u32) -> Result<KeyAttributes, HsmError> {
        let Answer::Attributes(found) = self.ask(1, Request::Attributes(version)).await? else {
            return Err(mismatched());
        };
        Ok(found)
    }

    pub(crate) async fn mark_stale(&self) -> Result<(), HsmError> {
        self.ask(1, Request::MarkStale).await.map(drop)
    }

    pub(crate) async fn managed(
        &self,
        operation: Operation,
        input: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        let input = SecretBytes::from(input.to_vec());
        let asked = self.call(operation.deadlines(), move |link, until| {
            link.ask(&Request::Managed(operation), &input, until)
        });
        let (Answer::Managed, bytes) = asked.await? else {
            return Err(mismatched());
        };
        Ok(bytes)
    }

    pub(crate) async fn shutdown(&self) {
        self.queue.close();
        self.link.stop();
        // One that does not end in time is silent, and killed for that.
        let _ = tokio::time::timeout(SHUTDOWN, self.running.closed()).await;
    }

    async fn ask(&self, deadlines: u32, request: Request) -> Result<Answer, HsmError> {
        let asked = self.call(deadlines, move |link, until| link.ask(&request, &[], until));
        asked.await.map(|(answer, _)| answer)
    }

    /// Runs `work` where it may block, within `deadlines` times the configured deadline.
    async fn call<T, F>(&self, deadlines: u32, work: F) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnOnce(&Link, Instant) -> Result<T, HsmError> + Send + 'static,
    {
        if self.queue.is_closed() {
            return Err(stopping());
        }
        let patience = self.link.config.call_deadline.saturating_mul(deadlines);
        let until = Instant::now() + patience;
        admitted(self.subscribe(), until).await?;
        let place = tokio::time::timeout(patience / 4, self.queue.acquire()).await;
        let place = place
            .map_err(|_| HsmError::Overloaded)?
            .map_err(|_| stopping())?;
        let link = Arc::clone(&self.link);
        let done = async {
            let turn = Arc::clone(&self.turns)
                .acquire_owned()
                .await
                .map_err(|_| stopping())?;
            drop(place);
            let done = tokio::task::spawn_blocking(move || {
                let _turn = turn;
                work(&link, until)
            });
            done.await.map_err(|error| unavailable(error.to_string()))?
        };
        let done = tokio::time::timeout_at(until.into(), done).await;
        done.unwrap_or(Err(HsmError::Timeout))
    }
}

/// A key that the helper has found.
struct InHelper<'a> {
    link: &'a Link,
    key: KeyShape,
    which: Which,
    unpinned: Option<Pinned>,
    until: Instant,
}

impl Cipher for InHelper<'_> {
    fn version(&self) -> u32 {
        self.key.version
    }

    fn dek_suite(&self) -> Suite {
        crypto::dek_suite(self.key.mechanism, self.key.has_hmac)
    }

    fn whole_suite(&self) -> Option<Suite> {
        crypto::whole_suite(self.key.mechanism)
    }

    fn encrypt(&self, aad: &[u8], plaintext: &[u8]) -> Result<Sealed, Fault> {
        let request = Request::Encrypt {
            unpinned: self.unpinned.clone(),
            version: self.key.version,
            is_chunk: matches!(self.which, Which::Chunk(_)),
            aad: aad.to_vec(),
        };
        let (Answer::Sealed(sealed), _) = self.link.ask(&request, plaintext, self.until)? else {
            return Err(mismatched().into());
        };
        Ok(sealed)
    }

    fn decrypt(&self, aad: &[u8], sealed: SealedRef<'_>) -> Result<SecretBytes, Fault> {
        let request = Request::Decrypt {
            unpinned: self.unpinned.clone(),
            version: self.key.version,
            aad: aad.to_vec(),
            sealed: sealed.to_owned(),
        };
        let (Answer::Plaintext, plaintext) = self.link.ask(&request, &[], self.until)? else {
            return Err(mismatched().into());
        };
        Ok(plaintext)
    }
}

fn key_of(answer: Answer) -> Result<SealKey, HsmError> {
    let Answer::Key(key) = answer else {
        return Err(mismatched());
    };
    key.check()?;
    Ok(*key)
}

fn mismatched() -> HsmError {
    unavailable("its helper process sent a response to a different request")
}
