//! The client of a module that runs in a helper process. Blobs are encoded and validated here; only
//! the key operations are sent to the helper.
//!
//! Invariant: the limits are the same as for a module in this process: the numbers of running and
//! queued calls are bounded, and each call has a deadline.
//!
//! To *plan* a key is to select it without changing the HSM. To *establish* it is to generate or
//! adopt it, and create its canary.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::{Semaphore, watch};

use super::{
    supervisor::HelperLink,
    wire::{HelperRequest, HelperResponse, ModuleKeyRecords},
};
use crate::{
    blob::{SealCipher, SealKeyUse},
    capabilities::{KeyCapabilities, LabelSearch},
    config::{SealConfig, SealKey},
    envelope::{EnvelopeSuite, SealCiphertext, SealCiphertextRef},
    error::{HsmError, HsmFault, SealHealth, into_hsm_error, shutting_down, unavailable},
    pkcs11::{
        config::{HsmConfig, HsmHelperConfig},
        keys::{
            crypto::{self, SealKeyDescriptor},
            establish::{EstablishRequest, EstablishedPart},
            find::KeySearch,
            managed::operation::ManagedKeyOperation,
            provision::{KEYGEN_DEADLINE_FACTOR, SealKeySpec},
            trial,
        },
        supervisor::{
            encryption_probe::EncryptionFailure, local::QUEUE_CAPACITY,
            shared::wait_until_connected,
        },
    },
    report::KeyInspection,
    secret::{SecretBytes, SecretString},
};

/// Slightly longer than the helper waits for its module to shut down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);

/// A PKCS#11 module in a helper process, which exits when this is dropped. Its methods are the
/// remote equivalents of those of `InProcessModule`.
pub(crate) struct IsolatedModule {
    link: Arc<HelperLink>,
    /// Bounds the calls that wait for a call permit.
    queue_permits: Semaphore,
    /// Bounds the calls in flight to the helper, each of which blocks a thread.
    call_permits: Arc<Semaphore>,
    /// The same for chunks of direct seal wrap, so that other calls do not wait behind them.
    chunk_permits: Arc<Semaphore>,
    /// Closed when the supervisor thread has exited.
    supervisor_alive: watch::Sender<()>,
}

impl Drop for IsolatedModule {
    fn drop(&mut self) {
        self.link.stop();
    }
}

impl IsolatedModule {
    pub(crate) fn start(
        config: Arc<HsmConfig>,
        pin: SecretString,
        helper: HsmHelperConfig,
    ) -> Result<Self, HsmError> {
        // One more than the number of workers, because an `Open` request (finding and proving the
        // keys) runs on the helper's connector thread.
        let call_permits = Arc::new(Semaphore::new(config.worker_count() + 1));
        let chunk_permits = Arc::new(Semaphore::new(2 * config.worker_count()));
        let link = Arc::new(HelperLink::new(config));
        let (supervisor_alive, alive_receiver) = watch::channel(());
        let supervised = Arc::clone(&link);
        std::thread::Builder::new()
            .name("hsm-supervisor".to_owned())
            .spawn(move || {
                supervised.supervise(&helper, &pin);
                drop((pin, alive_receiver));
            })
            .map_err(|error| unavailable(format!("failed to start a thread: {error}")))?;
        Ok(Self {
            link,
            queue_permits: Semaphore::new(QUEUE_CAPACITY),
            call_permits,
            chunk_permits,
            supervisor_alive,
        })
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<SealHealth> {
        self.link.health.subscribe()
    }

    /// Returns the keys that the helper has found, or `None` unless the HSM is healthy.
    pub(crate) fn keys(&self) -> Option<Vec<SealKeyDescriptor>> {
        if *self.link.health.borrow() != SealHealth::Ok {
            return None;
        }
        Some(self.link.keys())
    }

    pub(crate) fn has_failed_proof(&self) -> bool {
        self.link.has_failed_proof()
    }

    pub(crate) fn connection_error(&self) -> Option<HsmError> {
        self.link.connection_error()
    }

    pub(crate) fn encryption_failure(&self) -> Option<EncryptionFailure> {
        self.link.encryption_failure()
    }

    pub(crate) async fn plan(&self, spec: SealKeySpec) -> Result<SealKey, HsmError> {
        expect_key(self.send_request(1, HelperRequest::Plan(spec)).await?)
    }

    pub(crate) async fn capabilities(&self, version: u32) -> Result<KeyCapabilities, HsmError> {
        let request = HelperRequest::Capabilities(version);
        let response = self.send_request(trial::DEADLINE_FACTOR, request).await?;
        let HelperResponse::Capabilities(capabilities) = response else {
            return Err(unexpected_response());
        };
        Ok(capabilities)
    }

    pub(crate) async fn weaknesses(&self, version: u32) -> Result<Vec<String>, HsmError> {
        expect_warnings(
            self.send_request(1, HelperRequest::Weaknesses(version))
                .await?,
        )
    }

    pub(crate) async fn establish(
        &self,
        request: EstablishRequest,
    ) -> Result<EstablishedPart, HsmError> {
        let request = HelperRequest::Establish(Box::new(request));
        let response = self.send_request(KEYGEN_DEADLINE_FACTOR, request).await?;
        let HelperResponse::Established(part) = response else {
            return Err(unexpected_response());
        };
        part.key.validate()?;
        Ok(*part)
    }

    pub(crate) async fn remove_unused_keys(
        &self,
        attempt: u64,
        kept: Option<SealKey>,
    ) -> Result<Vec<String>, HsmError> {
        let kept = kept.map(Box::new);
        let request = HelperRequest::RemoveUnusedKeys { attempt, kept };
        expect_warnings(self.send_request(1, request).await?)
    }

    pub(crate) async fn keep_generated_keys(&self, attempt: u64) -> Result<(), HsmError> {
        let request = HelperRequest::KeepGeneratedKeys { attempt };
        self.send_request(1, request).await.map(drop)
    }

    pub(crate) async fn open(
        &self,
        config: &SealConfig,
        search: KeySearch,
    ) -> Result<(), HsmError> {
        let keys = ModuleKeyRecords::from_config(config);
        self.send_request(
            KEYGEN_DEADLINE_FACTOR,
            HelperRequest::Open {
                keys,
                search_even_if_pinned: search == KeySearch::Always,
            },
        )
        .await
        .map(drop)
    }

    pub(crate) async fn with_key<T, F>(
        &self,
        key_use: SealKeyUse,
        mut work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn SealCipher) -> Result<T, HsmFault> + Send + 'static,
    {
        let permits = if key_use.is_chunk() {
            &self.chunk_permits
        } else {
            &self.call_permits
        };
        self.call_with_permit(permits, 1, move |link, deadline| {
            let version = key_use.version();
            let key = link.keys().into_iter().find(|key| key.version == version);
            let key = key.ok_or_else(|| key_use.unknown_key_error())?;
            let key = HelperCipher {
                link,
                key,
                key_use,
                unpinned_records: None,
                deadline,
            };
            work(&key).map_err(into_hsm_error)
        })
        .await
    }

    pub(crate) async fn with_unpinned_key<T, F>(
        &self,
        config: &SealConfig,
        key_use: SealKeyUse,
        mut work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn SealCipher) -> Result<T, HsmFault> + Send + 'static,
    {
        let version = key_use.version();
        let record = config
            .key(version)
            .ok_or_else(|| key_use.unknown_key_error())?;
        let key = SealKeyDescriptor {
            version,
            mechanism: record.mechanism,
            has_hmac: record.hmac_label.is_some(),
        };
        let keys = ModuleKeyRecords::from_config(config);

        // Twice the usual deadline, for two requests: the search for the key, and the operation.
        self.call(2, move |link, deadline| {
            let unpinned = Some(keys.clone());
            link.send_request(&HelperRequest::Find { keys, version }, &[], deadline)?;
            let key = HelperCipher {
                link,
                key,
                key_use,
                unpinned_records: unpinned,
                deadline,
            };
            work(&key).map_err(into_hsm_error)
        })
        .await
    }

    pub(crate) async fn inspect_key(
        &self,
        config: &SealConfig,
        version: u32,
    ) -> Result<KeyInspection, HsmError> {
        let keys = ModuleKeyRecords::from_config(config);
        let request = HelperRequest::Inspect { keys, version };
        let HelperResponse::Inspection(inspection) = self.send_request(1, request).await? else {
            return Err(unexpected_response());
        };
        Ok(*inspection)
    }

    pub(crate) async fn duplicate_labels(
        &self,
        config: &SealConfig,
        version: u32,
    ) -> Result<LabelSearch, HsmError> {
        let keys = ModuleKeyRecords::from_config(config);
        let request = HelperRequest::DuplicateLabels { keys, version };
        let HelperResponse::Labels(search) = self.send_request(1, request).await? else {
            return Err(unexpected_response());
        };
        Ok(search)
    }

    pub(crate) async fn check_restart(&self, config: &SealConfig) -> Result<(), HsmError> {
        let request = HelperRequest::CheckRestart(ModuleKeyRecords::from_config(config));
        self.send_request(1, request).await.map(drop)
    }

    pub(crate) async fn reinitialize_on_next_open(&self) -> Result<(), HsmError> {
        self.send_request(1, HelperRequest::ReinitializeOnNextOpen)
            .await
            .map(drop)
    }

    pub(crate) async fn run_managed(
        &self,
        operation: ManagedKeyOperation,
        input: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        let input = SecretBytes::from(input.to_vec());
        let pending = self.call(operation.deadline_factor(), move |link, deadline| {
            link.send_request(&HelperRequest::Managed(operation), &input, deadline)
        });
        let (HelperResponse::Managed, bytes) = pending.await? else {
            return Err(unexpected_response());
        };
        Ok(bytes)
    }

    pub(crate) async fn shutdown(&self) {
        self.queue_permits.close();
        self.link.stop();
        // A helper that does not exit in time stops sending heartbeats, and the supervisor then
        // kills it.
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.supervisor_alive.closed()).await;
    }

    async fn send_request(
        &self,
        deadline_factor: u32,
        request: HelperRequest,
    ) -> Result<HelperResponse, HsmError> {
        let pending = self.call(deadline_factor, move |link, deadline| {
            link.send_request(&request, &[], deadline)
        });
        pending.await.map(|(response, _)| response)
    }

    /// Runs `work` on a blocking thread, with a deadline of `deadline_factor` times the configured
    /// one.
    async fn call<T, F>(&self, deadline_factor: u32, work: F) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnOnce(&HelperLink, Instant) -> Result<T, HsmError> + Send + 'static,
    {
        self.call_with_permit(&self.call_permits, deadline_factor, work)
            .await
    }

    /// Like [`IsolatedModule::call`], with one of `permits`.
    async fn call_with_permit<T, F>(
        &self,
        permits: &Arc<Semaphore>,
        deadline_factor: u32,
        work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnOnce(&HelperLink, Instant) -> Result<T, HsmError> + Send + 'static,
    {
        if self.queue_permits.is_closed() {
            return Err(shutting_down());
        }
        let timeout = self
            .link
            .config
            .call_deadline
            .saturating_mul(deadline_factor);
        let deadline = Instant::now() + timeout;
        wait_until_connected(self.subscribe(), deadline).await?;

        let queue_permit = tokio::time::timeout(timeout / 4, self.queue_permits.acquire()).await;
        let queue_permit = queue_permit
            .map_err(|_| HsmError::Overloaded)?
            .map_err(|_| shutting_down())?;

        let link = Arc::clone(&self.link);
        let outcome = async {
            let call_permit = Arc::clone(permits)
                .acquire_owned()
                .await
                .map_err(|_| shutting_down())?;
            drop(queue_permit);
            let outcome = tokio::task::spawn_blocking(move || {
                let _permit = call_permit;
                work(&link, deadline)
            });
            outcome
                .await
                .map_err(|error| unavailable(error.to_string()))?
        };
        let outcome = tokio::time::timeout_at(deadline.into(), outcome).await;
        outcome.unwrap_or(Err(HsmError::Timeout))
    }
}

/// A seal key whose operations run in the helper process.
struct HelperCipher<'a> {
    link: &'a HelperLink,
    key: SealKeyDescriptor,
    key_use: SealKeyUse,
    /// The records with which the helper finds and proves the key for each call, or `None` if it is
    /// pinned, that is, already open on the helper's connection.
    unpinned_records: Option<ModuleKeyRecords>,
    deadline: Instant,
}

impl SealCipher for HelperCipher<'_> {
    fn version(&self) -> u32 {
        self.key.version
    }

    fn dek_suite(&self) -> EnvelopeSuite {
        crypto::dek_suite(self.key.mechanism, self.key.has_hmac)
    }

    fn suite_without_dek(&self) -> Option<EnvelopeSuite> {
        crypto::suite_without_dek(self.key.mechanism)
    }

    fn encrypt(&self, aad: &[u8], plaintext: &[u8]) -> Result<SealCiphertext, HsmFault> {
        let request = HelperRequest::Encrypt {
            unpinned: self.unpinned_records.clone(),
            version: self.key.version,
            is_chunk: self.key_use.is_chunk(),
            aad: aad.to_vec(),
        };
        let (HelperResponse::Encrypted(encrypted), _) =
            self.link.send_request(&request, plaintext, self.deadline)?
        else {
            return Err(unexpected_response().into());
        };
        Ok(encrypted)
    }

    fn decrypt(
        &self,
        aad: &[u8],
        encrypted: SealCiphertextRef<'_>,
    ) -> Result<SecretBytes, HsmFault> {
        let request = HelperRequest::Decrypt {
            unpinned: self.unpinned_records.clone(),
            version: self.key.version,
            is_chunk: self.key_use.is_chunk(),
            aad: aad.to_vec(),
            encrypted: encrypted.to_owned(),
        };
        let (HelperResponse::Plaintext, plaintext) =
            self.link.send_request(&request, &[], self.deadline)?
        else {
            return Err(unexpected_response().into());
        };
        Ok(plaintext)
    }
}

fn expect_key(response: HelperResponse) -> Result<SealKey, HsmError> {
    let HelperResponse::Key(key) = response else {
        return Err(unexpected_response());
    };
    key.validate()?;
    Ok(*key)
}

fn expect_warnings(response: HelperResponse) -> Result<Vec<String>, HsmError> {
    let HelperResponse::Warnings(warnings) = response else {
        return Err(unexpected_response());
    };
    Ok(warnings)
}

fn unexpected_response() -> HsmError {
    unavailable("its helper process sent a response to a different request")
}
