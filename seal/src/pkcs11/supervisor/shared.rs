//! The state shared by workers, connector, watcher and callers: health, the gate, the queue, and
//! the start times of calls in flight.
//!
//! Invariants
//! - Health is the circuit breaker: calls wait while it is `Connecting`, and are rejected
//!   immediately in any other state but `Ok`. Only the connector sets it to `Ok` (after its own
//!   check, never because of a user's request), except that a stuck module counts as healthy once
//!   it responds again.
//! - A lost session or login is not an outage until it cannot be renewed: calls wait at the gate.
//! - A report about an older connection than the current one changes nothing.
//!
//! The *connector* thread logs in and reconnects, and numbers its connections by *generation*. The
//! *watcher* thread replaces workers whose calls hang.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::sync::{oneshot, watch};

use super::{
    chunk_queue::ChunkQueue,
    encryption_probe::EncryptionProbe,
    gate::{ModuleCallGate, WhileClosed},
    job::{HsmJob, PROBE_INTERVAL},
};
use crate::{
    config::SealConfig,
    error::{HsmError, SealHealth, shutting_down, unavailable},
    pkcs11::{
        config::HsmConfig,
        keys::{conn::HsmConnection, find::KeySearch},
        login::guard,
    },
    secret::SecretString,
    sync::lock,
};

/// If more calls than this hang, the HSM counts as stuck. Each abandoned call holds a thread until
/// it returns.
const MAX_ABANDONED_WORKERS: usize = 4;

/// A request to the connector.
pub(crate) enum ConnectorCommand {
    /// Verify these keys now and at each reconnect.
    Open {
        config: Box<SealConfig>,
        search: KeySearch,
        reply: oneshot::Sender<Result<(), HsmError>>,
    },
}

/// The connector's inbox.
#[derive(Default)]
pub(crate) struct ConnectorInbox {
    pub(crate) commands: Vec<ConnectorCommand>,
    /// A connection failure that a worker reported.
    pub(crate) connection_failure: Option<ConnectionFailure>,
    pub(crate) shutdown_reply: Option<oneshot::Sender<()>>,
    pub(crate) is_stop_requested: bool,
}

/// The least that may repair a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// Finding the keys again, after which their encryption method is detected again. Calls wait.
    Keys,
    /// Logging in again in the same context. Calls wait.
    Login,
    /// C_Finalize and C_Initialize. Calls fail meanwhile.
    Context,
}

/// A worker's report of a broken connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionFailure {
    /// The generation of the connection that failed.
    pub(crate) generation: u64,
    pub(crate) recovery: Recovery,
    /// Whether the HSM has dropped the login.
    pub(crate) is_login_lost: bool,
    /// Whether the HSM has responded, and the key has failed to decrypt its canary or its own
    /// output. A broken channel looks the same, so only a new context confirms it.
    pub(crate) failed_proof: bool,
}

impl ConnectionFailure {
    /// Creates a failure of `conn` that requires a new context.
    pub(crate) fn for_connection(conn: &HsmConnection) -> Self {
        Self {
            generation: conn.generation,
            recovery: Recovery::Context,
            is_login_lost: false,
            failed_proof: false,
        }
    }
}

/// Receives the seeds that the HSM generates.
pub(crate) type SeedSink = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// The state of one worker thread.
struct HsmWorkerState {
    current_call: Option<CallInFlight>,
    is_abandoned: bool,
}

/// A call into the module that has not returned. Ordered by start time, oldest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CallInFlight {
    started: Instant,
    hang_timeout: Duration,
}

impl CallInFlight {
    fn is_hung(self) -> bool {
        self.started.elapsed() > self.hang_timeout
    }
}

pub(crate) struct SupervisorState {
    pub(crate) config: Arc<HsmConfig>,
    pub(crate) pin: Mutex<Option<SecretString>>,
    pub(crate) gate: ModuleCallGate,
    pub(crate) jobs: async_channel::Receiver<HsmJob>,
    pub(super) chunks: ChunkQueue<HsmJob>,
    health: watch::Sender<SealHealth>,
    inbox: Mutex<ConnectorInbox>,
    inbox_changed: Condvar,
    workers: Mutex<BTreeMap<u64, HsmWorkerState>>,
    next_worker_id: AtomicU64,
    pub(crate) stopping: AtomicBool,
    /// A cluster's first key was generated, and the module has not been reinitialized since to
    /// check that the key persists.
    pub(crate) first_key_generated: AtomicBool,
    /// The next `Open` must reinitialize the module: another process has seen a key that this one
    /// does not show, or an unseal trial has failed.
    pub(crate) needs_reinitialization: AtomicBool,
    /// In the last connection attempt, the HSM responded with a key that is missing or not the
    /// cluster's.
    pub(crate) failed_proof: AtomicBool,
    /// Why the last connection attempt failed, unless it succeeded.
    pub(crate) connection_error: Mutex<Option<HsmError>>,
    /// When the last probe started, or the last connection was installed.
    pub(crate) last_probe: Mutex<Instant>,
    pub(crate) encryption_probe: Arc<EncryptionProbe>,
    /// The `login_generation` under which an encryption was refused with a session or login code,
    /// unless one has succeeded since.
    pub(crate) refused_encryption_login: Mutex<Option<u64>>,
    /// How often the connection was replaced without a change of health.
    interruptions: AtomicU64,
    started: Instant,
    /// When a call last succeeded, in milliseconds after `started`.
    last_success_ms: AtomicU64,
    /// When the connector's current call into the module started.
    pub(crate) connector_call_started: Mutex<Option<Instant>>,
    /// When the last login began, unless it has succeeded.
    login_started: Mutex<Option<Instant>>,
}

impl SupervisorState {
    pub(crate) fn new(
        config: Arc<HsmConfig>,
        pin: SecretString,
        jobs: async_channel::Receiver<HsmJob>,
    ) -> Self {
        Self {
            encryption_probe: Arc::new(EncryptionProbe::new(config.call_deadline)),
            refused_encryption_login: Mutex::default(),
            interruptions: AtomicU64::new(0),
            config,
            pin: Mutex::new(Some(pin)),
            gate: ModuleCallGate::default(),
            chunks: ChunkQueue::new(jobs.capacity().unwrap_or(1)),
            jobs,
            health: watch::Sender::new(SealHealth::Connecting),
            inbox: Mutex::default(),
            inbox_changed: Condvar::new(),
            workers: Mutex::default(),
            next_worker_id: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            first_key_generated: AtomicBool::new(false),
            needs_reinitialization: AtomicBool::new(false),
            failed_proof: AtomicBool::new(false),
            connection_error: Mutex::default(),
            last_probe: Mutex::new(Instant::now()),
            started: Instant::now(),
            last_success_ms: AtomicU64::new(0),
            connector_call_started: Mutex::default(),
            login_started: Mutex::default(),
        }
    }

    pub(crate) fn health(&self) -> SealHealth {
        self.health.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<SealHealth> {
        self.health.subscribe()
    }

    /// Updates the health, and logs it if the state or its reason has changed.
    pub(crate) fn set_health(&self, new: SealHealth) {
        self.health.send_if_modified(|health| {
            let new = new.keeping_outage_start(health);
            if *health == new {
                return false;
            }
            match &new {
                SealHealth::Ok => tracing::info!("the HSM is connected"),
                SealHealth::Connecting | SealHealth::Locked => {}
                SealHealth::Down { .. } => tracing::warn!("the HSM is {new}"),
                SealHealth::Stuck => tracing::warn!("the HSM is stuck: {new}"),
                SealHealth::PinRefused { .. } | SealHealth::Misconfigured { .. } => {
                    tracing::error!("the HSM: {new}");
                }
            }
            *health = new;
            true
        });
    }

    /// Returns the error with which calls are currently rejected.
    pub(crate) fn call_error(&self) -> HsmError {
        if self.stopping.load(Ordering::Relaxed) {
            return shutting_down();
        }
        self.health()
            .call_error()
            .unwrap_or(unavailable("the connection is being reestablished"))
    }

    /// Handles a worker's report of a broken connection: holds or rejects further calls, and makes
    /// the connector reconnect.
    pub(crate) fn report_failure(&self, failure: ConnectionFailure, reason: &str) {
        let mut inbox = lock(&self.inbox);
        let current = self.gate.current_connection().map(|conn| conn.generation);
        if current != Some(failure.generation) {
            return;
        }
        match failure.recovery {
            Recovery::Keys => {
                tracing::warn!(
                    reason,
                    "an encryption failed; testing the key's mechanism again"
                );
                self.hold_calls();
            }
            Recovery::Login => {
                tracing::warn!(
                    reason,
                    "the HSM has dropped a session or the login; logging in again"
                );
                self.hold_calls();
            }
            Recovery::Context => {
                self.reject_calls(SealHealth::Down {
                    since: Instant::now(),
                    why: reason.to_owned(),
                });
            }
        }
        inbox.connection_failure = Some(failure);
        self.inbox_changed.notify_all();
    }

    /// Makes calls wait for the next connection. The health stays, but its subscribers are notified,
    /// because a proof on the next connection says nothing about calls on this one.
    pub(crate) fn hold_calls(&self) {
        // Close first: a caller that subscribes after the notification must not reach this
        // connection.
        self.gate.close(WhileClosed::HoldCalls);
        self.interruptions.fetch_add(1, Ordering::SeqCst);
        self.health.send_modify(|_| {});
    }

    /// Makes calls fail with the error of `health`, including those that are held.
    pub(crate) fn reject_calls(&self, health: SealHealth) {
        self.set_health(health);
        self.gate.close(WhileClosed::RejectCalls);
    }

    pub(crate) fn interruptions(&self) -> u64 {
        self.interruptions.load(Ordering::SeqCst)
    }

    /// Returns the encryption probe if it is due, to one caller only.
    pub(crate) fn claim_encryption_probe(&self) -> Option<HsmJob> {
        let conn = self.gate.current_connection()?;
        self.encryption_probe.claim(&conn)
    }

    /// Records that the HSM has responded to a call.
    pub(crate) fn record_success(&self) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_success_ms.store(now, Ordering::Relaxed);
        if self.gate.current_connection().is_some()
            && matches!(*self.health.borrow(), SealHealth::Stuck)
        {
            self.set_health(SealHealth::Ok);
        }
    }

    /// Whether a probe is due. Returns `true` to only one caller, which must run the probe.
    pub(crate) fn claim_probe(&self) -> bool {
        let mut last_probe = lock(&self.last_probe);
        let is_due = last_probe.elapsed() >= PROBE_INTERVAL;
        if is_due {
            *last_probe = Instant::now();
        }
        is_due
    }

    pub(crate) fn has_failed_proof(&self) -> bool {
        self.failed_proof.load(Ordering::Relaxed)
    }

    /// How long ago the HSM last responded to a call.
    fn time_since_success(&self) -> Duration {
        let last = Duration::from_millis(self.last_success_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(last)
    }

    pub(crate) fn send_command(&self, command: ConnectorCommand) {
        lock(&self.inbox).commands.push(command);
        self.inbox_changed.notify_all();
    }

    /// Asks the connector to exit. `done` is signaled or dropped when it has.
    pub(crate) fn shut_down(&self, done: oneshot::Sender<()>) {
        self.stopping.store(true, Ordering::Relaxed);
        let mut inbox = lock(&self.inbox);
        inbox.is_stop_requested = true;
        inbox.shutdown_reply = Some(done);
        self.inbox_changed.notify_all();
    }

    /// Takes the contents of the inbox, waiting up to `timeout` if it is empty.
    pub(crate) fn take_inbox(&self, timeout: Duration) -> ConnectorInbox {
        let inbox = lock(&self.inbox);
        let (mut inbox, _) = self
            .inbox_changed
            .wait_timeout_while(inbox, timeout, |inbox| {
                inbox.commands.is_empty()
                    && inbox.connection_failure.is_none()
                    && !inbox.is_stop_requested
            })
            .unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *inbox)
    }

    /// Registers a new worker and returns its ID.
    pub(crate) fn register_worker(&self) -> u64 {
        let id = self.next_worker_id.fetch_add(1, Ordering::Relaxed);
        lock(&self.workers).insert(
            id,
            HsmWorkerState {
                current_call: None,
                is_abandoned: false,
            },
        );
        id
    }

    pub(crate) fn unregister_worker(&self, id: u64) {
        lock(&self.workers).remove(&id);
    }

    pub(crate) fn record_call_start(&self, id: u64, hang_timeout: Duration) {
        if let Some(worker) = lock(&self.workers).get_mut(&id) {
            worker.current_call = Some(CallInFlight {
                started: Instant::now(),
                hang_timeout,
            });
        }
    }

    /// Records the end of a call. Returns whether the worker was abandoned meanwhile and must exit.
    pub(crate) fn record_call_end(&self, id: u64) -> bool {
        match lock(&self.workers).get_mut(&id) {
            Some(worker) => {
                worker.current_call = None;
                worker.is_abandoned
            }
            None => true,
        }
    }

    /// Abandons workers whose call does not return, and sets the health to `Stuck` if the module as
    /// a whole hangs. Returns the number of replacement workers to start.
    pub(crate) fn abandon_hung_workers(&self) -> usize {
        let mut workers = lock(&self.workers);
        let mut abandoned = workers
            .values()
            .filter(|worker| worker.is_abandoned)
            .count();

        // If a caller has timed out (at half the hang timeout) and no call has succeeded meanwhile,
        // the HSM is stuck, and later callers need not wait as long.
        let mut calls = workers.values().filter_map(|worker| worker.current_call);
        let mut is_stuck = self.health() == SealHealth::Ok
            && calls.any(|call| {
                call.started.elapsed() > call.hang_timeout / 2
                    && self.time_since_success() >= call.started.elapsed()
            });

        for worker in workers.values_mut().filter(|worker| !worker.is_abandoned) {
            if worker.current_call.is_some_and(CallInFlight::is_hung) {
                if abandoned < MAX_ABANDONED_WORKERS {
                    worker.is_abandoned = true;
                    abandoned += 1;
                } else {
                    is_stuck = true;
                }
            }
        }
        let serving = workers
            .values()
            .filter(|worker| !worker.is_abandoned)
            .count();
        drop(workers);

        let timeout = self.config.call_deadline.saturating_mul(2);
        let connector = *lock(&self.connector_call_started);
        if is_stuck || connector.is_some_and(|since| since.elapsed() > timeout) {
            self.set_health(SealHealth::Stuck);
        }
        self.config.worker_count().saturating_sub(serving)
    }

    /// Whether a call has exceeded its hang timeout. Only the oldest call counts, because the
    /// others may be waiting behind it.
    pub(crate) fn has_hung_call(&self) -> bool {
        let hang_timeout = self.config.call_deadline.saturating_mul(2);
        let connector = lock(&self.connector_call_started).map(|started| CallInFlight {
            started,
            hang_timeout,
        });
        let oldest = lock(&self.workers)
            .values()
            .filter_map(|worker| worker.current_call)
            .chain(connector)
            .min();
        oldest.is_some_and(CallInFlight::is_hung)
    }

    /// Records that a login has started (`true`) or succeeded (`false`).
    pub(crate) fn set_login_pending(&self, pending: bool) {
        *lock(&self.login_started) = pending.then(Instant::now);
    }

    /// Whether exiting this process would interrupt a login, or shorten the PIN guard's delay after
    /// one.
    pub(crate) fn is_login_pending(&self) -> bool {
        lock(&self.login_started)
            .is_some_and(|started| started.elapsed() < guard::LOGIN_RETRY_DELAY)
    }

    /// Records that the connector is entering the module (`true`) or has left it (`false`).
    pub(crate) fn set_connector_in_module(&self, is_in_module: bool) {
        *lock(&self.connector_call_started) = is_in_module.then(Instant::now);
    }
}

/// Waits for the first connection attempt to finish. Fails immediately in any other state except
/// `Ok`.
pub(crate) async fn wait_until_connected(
    mut health: watch::Receiver<SealHealth>,
    deadline: Instant,
) -> Result<(), HsmError> {
    let settled = health.wait_for(|health| *health != SealHealth::Connecting);
    // After a timeout the state is still `Connecting`, which is rejected below.
    let _ = tokio::time::timeout_at(deadline.into(), settled).await;
    health.borrow().call_error().map_or(Ok(()), Err)
}
