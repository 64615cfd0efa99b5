//! The client of a PKCS#11 module loaded in this process. A call joins the queue and waits for its
//! result until its deadline.
//!
//! To *plan* a key is to select it without changing the HSM. To *establish* it is to generate or
//! adopt it, and create its canary. `seed_sink` receives the HSM's random bytes for entropy
//! augmentation.

use std::{
    sync::{Arc, Mutex, atomic::Ordering},
    time::{Duration, Instant},
};

use cryptoki::{error::Error as Pkcs11Error, session::Session};
use tokio::sync::{oneshot, watch};

use super::{
    connector::HsmConnector,
    job::{ClosureTask, HsmJob},
    shared::{self, ConnectorCommand, SeedSink, SupervisorState},
    worker,
};
use crate::{
    blob::{MAX_WHOLE_VALUE_BYTES, SealCipher, SealKeyUse},
    capabilities::{KeyCapabilities, LabelSearch},
    config::{KeyOrigin, SealConfig, SealKey},
    error::{
        HsmError, HsmFault, Pkcs11ErrorClass, SealHealth, classify, into_hsm_error,
        is_length_refused, shutting_down, unavailable,
    },
    pkcs11::{
        busy,
        config::HsmConfig,
        keys::{
            attributes,
            conn::HsmConnection,
            crypto::SealKeyDescriptor,
            duplicates,
            establish::{self, EstablishRequest, EstablishedPart, Establisher},
            find::{self, KeySearch},
            generated::{self, GeneratedKeys},
            managed::operation::ManagedKeyOperation,
            proof::ProvingCipher,
            provision::{self, KEYGEN_DEADLINE_FACTOR, SealKeySpec},
            trial,
        },
        login::{library, session::check_login_allowed},
    },
    report::KeyInspection,
    secret::{SecretBytes, SecretString},
    sync::lock,
};

/// Maximum number of jobs that wait for a worker.
pub(crate) const QUEUE_CAPACITY: usize = 256;

/// A PKCS#11 module loaded in this process. [`crate::hsm::Hsm`] documents the methods.
#[derive(Clone)]
pub(crate) struct InProcessModule {
    shared: Arc<SupervisorState>,
    queue: async_channel::Sender<HsmJob>,
    generated: Arc<Mutex<GeneratedKeys>>,
}

impl InProcessModule {
    /// Starts the worker, watcher and connector threads. `pinned` holds the keys that a previous
    /// helper process had pinned: the active one must decrypt its canary before any call is
    /// admitted.
    pub(crate) fn start(
        config: Arc<HsmConfig>,
        pin: SecretString,
        pinned: Option<SealConfig>,
        seed_sink: SeedSink,
    ) -> Result<Self, HsmError> {
        let (queue, jobs) = async_channel::bounded(QUEUE_CAPACITY);
        let shared = Arc::new(SupervisorState::new(config, pin, jobs));
        let spawn_error =
            |error: std::io::Error| unavailable(format!("failed to start a thread: {error}"));
        for _ in 0..shared.config.worker_count() {
            worker::spawn(&shared).map_err(spawn_error)?;
        }

        let watched = Arc::clone(&shared);
        std::thread::Builder::new()
            .name("hsm-watcher".to_owned())
            .spawn(move || worker::run_watcher(&watched))
            .map_err(spawn_error)?;

        let connector =
            HsmConnector::new(Arc::clone(&shared), queue.downgrade(), pinned, seed_sink);
        std::thread::Builder::new()
            .name("hsm-connector".to_owned())
            .spawn(move || connector.run())
            .map_err(spawn_error)?;
        Ok(Self {
            shared,
            queue,
            generated: Arc::default(),
        })
    }

    /// Starts one worker and waits for the first login, for a command that must not retry it.
    pub(crate) async fn connect_once(
        mut config: HsmConfig,
        pin: SecretString,
    ) -> Result<Self, HsmError> {
        config.max_parallel = 1;
        let module = Self::start(Arc::new(config), pin, None, Arc::new(|_| ()))?;

        let mut health = module.subscribe();
        let settled = health.wait_for(|health| *health != SealHealth::Connecting);
        let error = match settled.await.as_deref() {
            Ok(SealHealth::Stuck) | Err(_) => Some(HsmError::Timeout),
            Ok(health) => health.call_error(),
        };
        if let Some(error) = error {
            // Otherwise the supervisor would keep reconnecting.
            module.shutdown().await;
            return Err(error);
        }
        Ok(module)
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<SealHealth> {
        self.shared.subscribe()
    }

    pub(crate) async fn plan(&self, spec: SealKeySpec) -> Result<SealKey, HsmError> {
        let shared = Arc::clone(&self.shared);
        self.call(1, None, move |conn, session| {
            provision::plan(session, conn, &shared.config, &spec)
        })
        .await
    }

    pub(crate) fn shared(&self) -> &SupervisorState {
        &self.shared
    }

    /// Returns the keys that were found, or `None` while there is no connection.
    pub(crate) fn keys(&self) -> Option<Vec<SealKeyDescriptor>> {
        let conn = self.shared.gate.latest_connection()?;
        Some(
            conn.keys
                .iter()
                .map(|key| key.handles.descriptor())
                .collect(),
        )
    }

    pub(crate) async fn capabilities(&self, version: u32) -> Result<KeyCapabilities, HsmError> {
        let key_use = Some(SealKeyUse::Encrypt(version));
        self.call(trial::DEADLINE_FACTOR, key_use, move |conn, _| {
            let key = conn.key(version).ok_or(HsmError::KeyUnknown { version })?;
            trial::measure(conn, &key.handles, MAX_WHOLE_VALUE_BYTES)
        })
        .await
    }

    pub(crate) async fn weaknesses(&self, version: u32) -> Result<Vec<String>, HsmError> {
        let config = Arc::clone(&self.shared.config);
        self.call(1, None, move |conn, session| {
            let key = conn.key(version).ok_or(HsmError::KeyUnknown { version })?;
            Ok(establish::describe_weaknesses(
                conn,
                session,
                &config,
                &key.record,
                &key.handles,
            ))
        })
        .await
    }

    pub(crate) async fn establish(
        &self,
        request: EstablishRequest,
    ) -> Result<EstablishedPart, HsmError> {
        let shared = Arc::clone(&self.shared);
        let generated = Arc::clone(&self.generated);
        let started = Instant::now();
        self.call(KEYGEN_DEADLINE_FACTOR, None, move |conn, session| {
            let establisher = Establisher {
                session,
                conn,
                config: &shared.config,
                request: &request,
                generated: &mut *generated::lock(&generated)?,
                started,
            };
            let part = establisher.run()?;
            let key = &part.key;
            if key.version == provision::FIRST_KEY_VERSION && key.origin == KeyOrigin::Generated {
                shared.first_key_generated.store(true, Ordering::Relaxed);
            }
            Ok(part)
        })
        .await
    }

    pub(crate) async fn remove_unused_keys(
        &self,
        attempt: u64,
        kept: Option<SealKey>,
    ) -> Result<Vec<String>, HsmError> {
        if !generated::lock(&self.generated)?.has_unused(attempt, kept.as_ref()) {
            return Ok(Vec::new());
        }
        let generated = Arc::clone(&self.generated);
        self.call(1, None, move |conn, _| {
            generated::lock(&generated)?.remove_unused(conn, attempt, kept.as_ref())
        })
        .await
    }

    pub(crate) async fn keep_generated_keys(&self, attempt: u64) -> Result<(), HsmError> {
        if !generated::lock(&self.generated)?.has_unused(attempt, None) {
            return Ok(());
        }
        let generated = Arc::clone(&self.generated);
        self.call(1, None, move |conn, _| {
            generated::lock(&generated)?.keep(conn, attempt)
        })
        .await
    }

    /// Finds, proves and pins the keys of `config`.
    pub(crate) async fn open(
        &self,
        config: &SealConfig,
        search: KeySearch,
    ) -> Result<(), HsmError> {
        let timeout = self
            .shared
            .config
            .call_deadline
            .saturating_mul(KEYGEN_DEADLINE_FACTOR);
        let deadline = Instant::now() + timeout;
        self.wait_until_ready(deadline).await?;

        let (reply, receiver) = oneshot::channel();
        self.shared.send_command(ConnectorCommand::Open {
            config: Box::new(config.clone()),
            search,
            reply,
        });
        match tokio::time::timeout_at(deadline.into(), receiver).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(shutting_down()),
            Err(_) => Err(HsmError::Timeout),
        }
    }

    /// Makes the next [`InProcessModule::open`] call C_Finalize and C_Initialize first.
    pub(crate) fn reinitialize_on_next_open(&self) {
        self.shared
            .needs_reinitialization
            .store(true, Ordering::Relaxed);
    }

    /// Runs `work` on a worker with one of the cluster's keys.
    pub(crate) async fn with_key<T, F>(
        &self,
        key_use: SealKeyUse,
        mut work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn SealCipher) -> Result<T, HsmFault> + Send + 'static,
    {
        self.call(1, Some(key_use), move |conn, session| {
            let key = conn.key(key_use.version());
            let key = key.ok_or_else(|| key_use.unknown_key_error())?;
            if !key_use.is_decrypt() {
                trial::detect_encrypt_method(conn, &key.handles)?;
            }
            if let SealKeyUse::EncryptChunk(_) = key_use {
                let encrypted = work(&key.handles.in_session(session))?;
                // The worker has proved the key in its own session only.
                if !busy::has_left_session() {
                    return Ok(encrypted);
                }
            }
            work(&ProvingCipher::new(key, session))
        })
        .await
    }

    pub(crate) async fn inspect_key(
        &self,
        config: SealConfig,
        version: u32,
    ) -> Result<KeyInspection, HsmError> {
        let hsm_config = Arc::clone(&self.shared.config);
        self.call(1, None, move |conn, session| {
            attributes::inspect(conn, session, &config, version, &hsm_config)
        })
        .await
    }

    pub(crate) async fn duplicate_labels(
        &self,
        config: SealConfig,
        version: u32,
    ) -> Result<LabelSearch, HsmError> {
        let hsm_config = Arc::clone(&self.shared.config);
        // The worker does not see a failure, so a search for a warning never ends the connection.
        let call = self.call(1, None, move |conn, _| {
            let warnings = duplicates::describe(conn, &config, version, &hsm_config);
            let token = conn.token.clone();
            Ok(warnings.map(|warnings| LabelSearch { token, warnings }))
        });
        call.await?.map_err(into_hsm_error)
    }

    pub(crate) async fn check_restart(&self, config: SealConfig) -> Result<(), HsmError> {
        let shared = Arc::clone(&self.shared);
        let check = move |conn: &HsmConnection| {
            library::checked_path(&shared.config.lib)?;
            {
                let pin = lock(&shared.pin);
                let pin = pin.as_ref().ok_or_else(shutting_down)?;
                check_login_allowed(&conn.pkcs11, &conn.lib, conn.slot, &shared.config, pin)?;
            }
            if let Some(key) = config.active() {
                find::resolve_key(conn, &config, key, &shared.config).map_err(into_hsm_error)?;
            }
            Ok(())
        };
        // The worker must not handle a failure as a fault. It would give up a working connection
        // just when no new one can be made.
        self.call(1, None, move |conn, _| Ok(check(conn))).await?
    }

    pub(crate) async fn run_managed(
        &self,
        operation: ManagedKeyOperation,
        input: SecretBytes,
    ) -> Result<SecretBytes, HsmError> {
        self.call(operation.deadline_factor(), None, move |conn, session| {
            operation.run(conn, session, &input)
        })
        .await
    }

    pub(crate) async fn shutdown(&self) {
        let (done, stopped) = oneshot::channel();
        self.shared.shut_down(done);
        self.queue.close();
        let timeout = self
            .shared
            .config
            .call_deadline
            .saturating_mul(2)
            .min(Duration::from_secs(3));
        // If the connector does not exit in time, it is hung inside the module and dies with the
        // process.
        let _ = tokio::time::timeout(timeout, stopped).await;
    }

    async fn wait_until_ready(&self, deadline: Instant) -> Result<(), HsmError> {
        if self.shared.stopping.load(Ordering::Relaxed) {
            return Err(shutting_down());
        }
        shared::wait_until_connected(self.subscribe(), deadline).await
    }

    /// Runs `work` on a worker, with a deadline of `deadline_factor` times the configured one.
    pub(crate) async fn call<T, F>(
        &self,
        deadline_factor: u32,
        key_use: Option<SealKeyUse>,
        work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&HsmConnection, &Session) -> Result<T, HsmFault> + Send + 'static,
    {
        let timeout = self
            .shared
            .config
            .call_deadline
            .saturating_mul(deadline_factor);
        let deadline = Instant::now() + timeout;
        self.wait_until_ready(deadline).await?;

        let (reply, receiver) = oneshot::channel();
        let job = HsmJob {
            deadline,
            hang_timeout: timeout.saturating_mul(2),
            key_use,
            task: Box::new(ClosureTask {
                work,
                result: None,
                reply,
            }),
        };

        let queue = if key_use.is_some_and(SealKeyUse::is_chunk) {
            &self.shared.chunks.sender
        } else {
            &self.queue
        };
        match tokio::time::timeout(timeout / 4, queue.send(job)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(shutting_down()),
            Err(_) => return Err(HsmError::Overloaded),
        }
        match tokio::time::timeout_at(deadline.into(), receiver).await {
            Ok(Ok(outcome)) => outcome,
            // The job was dropped with the queue.
            Ok(Err(_)) => Err(shutting_down()),
            Err(_) => Err(HsmError::Timeout),
        }
    }
}

impl InProcessModule {
    /// Runs `work` on a worker with one of the keys of `config`, which need not be pinned. Every
    /// call locates its key and checks the canary again, so the connection's pinned keys are
    /// neither used nor changed. Unlike [`InProcessModule::open`], it does not reinitialize the
    /// module and log in again if a key is missing.
    pub(crate) async fn with_unpinned_key<T, F>(
        &self,
        config: SealConfig,
        key_use: SealKeyUse,
        mut work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn SealCipher) -> Result<T, HsmFault> + Send + 'static,
    {
        let is_decrypt = key_use.is_decrypt();
        let hsm_config = Arc::clone(&self.shared().config);
        self.call(1, None, move |conn, session| {
            let record = config
                .key(key_use.version())
                .ok_or_else(|| key_use.unknown_key_error())?;
            let key = find::resolve_key(conn, &config, record, &hsm_config)?;
            if !is_decrypt {
                trial::detect_encrypt_method(conn, &key.handles)?;
            }

            let may_be_damaged = |fault: &HsmFault| {
                is_decrypt && matches!(fault, HsmFault::Module(error) if may_mean_damage(error))
            };
            // Check this key's own canary. The worker's fault handling checks only a pinned key;
            // without one, it could drop the connection because of a damaged blob.
            for _ in 0..2 {
                match work(&ProvingCipher::new(&key, session)) {
                    Err(fault) if may_be_damaged(&fault) => {
                        find::resolve_key(conn, &config, record, &hsm_config)?;
                    }
                    outcome => return outcome,
                }
            }
            Err(HsmError::Rejected.into())
        })
        .await
    }
}

fn may_mean_damage(error: &Pkcs11Error) -> bool {
    !is_length_refused(error)
        && matches!(
            classify(error),
            Pkcs11ErrorClass::Data | Pkcs11ErrorClass::Ambiguous
        )
}
