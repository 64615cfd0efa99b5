//! What workers, connector, watcher and callers share: health, the gate, the queue, who is inside for how long.
//!
//! Invariants
//! - Health is the circuit breaker: unless it is `Ok`, callers are refused at once. Only the connector closes it again
//!   (by a canary, never by a user's request), except that a stuck module which answers again is well.
//! - A report about an older connection than the current one changes nothing.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::sync::{oneshot, watch};

use super::{gate::ModuleCallGate, job::HsmJob};
use crate::{
    config::SealConfig,
    error::{HsmError, SealHealth, shutting_down},
    pkcs11::{config::HsmConfig, keys::conn::HsmConnection, login::guard},
    secret::SecretString,
    sync::lock,
};

/// Calls given up on before the HSM counts as stuck; each costs a thread until it returns.
const MAX_ABANDONED_WORKERS: usize = 4;
/// How often the active key is proved, however busy the HSM is. The manual states it.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// What is asked of the connector.
pub(crate) enum ConnectorCommand {
    /// Verify these keys now and at each reconnect.
    Open {
        config: Box<SealConfig>,
        /// Look for them though they are open.
        force_search: bool,
        reply: oneshot::Sender<Result<(), HsmError>>,
    },
}

/// The connector's inbox.
#[derive(Default)]
pub(crate) struct ConnectorInbox {
    pub(crate) commands: Vec<ConnectorCommand>,
    /// A broken connection, and whether only its login is gone.
    pub(crate) broken: Option<ConnectionFailure>,
    pub(crate) shutdown: Option<oneshot::Sender<()>>,
    pub(crate) stop: bool,
}

/// What a worker found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionFailure {
    /// Of the connection it was seen on.
    pub(crate) generation: u64,
    /// Whether logging in again on the same context may do.
    pub(crate) can_keep_context: bool,
    /// Whether the HSM has dropped the login.
    pub(crate) is_login_lost: bool,
    /// Whether the HSM has responded, and the key has failed its proof.
    pub(crate) failed_proof: bool,
}

impl ConnectionFailure {
    /// `conn` needs a new context.
    pub(crate) fn for_connection(conn: &HsmConnection) -> Self {
        Self {
            generation: conn.generation,
            can_keep_context: false,
            is_login_lost: false,
            failed_proof: false,
        }
    }
}

/// Takes the seeds that the HSM gives.
pub(crate) type SeedSink = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// One worker thread.
struct HsmWorkerState {
    /// When its current call began, and how long it may take.
    current_call: Option<(Instant, Duration)>,
    is_abandoned: bool,
}

pub(crate) struct SupervisorState {
    pub(crate) config: Arc<HsmConfig>,
    pub(crate) pin: Mutex<Option<SecretString>>,
    pub(crate) gate: ModuleCallGate,
    pub(crate) jobs: async_channel::Receiver<HsmJob>,
    health: watch::Sender<SealHealth>,
    inbox: Mutex<ConnectorInbox>,
    inbox_changed: Condvar,
    workers: Mutex<BTreeMap<u64, HsmWorkerState>>,
    next_worker_id: AtomicU64,
    pub(crate) stopping: AtomicBool,
    /// A cluster's first key was made, and has not been seen in another context yet.
    pub(crate) first_key_generated: AtomicBool,
    /// Another process has seen a key that this context does not show.
    pub(crate) is_stale: AtomicBool,
    /// A key has failed its proof, and no connection has been admitted since.
    pub(crate) failed_proof: AtomicBool,
    /// When the last probe was begun, or the last connection was admitted.
    pub(crate) last_probe: Mutex<Instant>,
    started: Instant,
    /// Milliseconds after `started`.
    last_success_ms: AtomicU64,
    /// The connector's call in progress.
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
            config,
            pin: Mutex::new(Some(pin)),
            gate: ModuleCallGate::default(),
            jobs,
            health: watch::Sender::new(SealHealth::Connecting),
            inbox: Mutex::default(),
            inbox_changed: Condvar::new(),
            workers: Mutex::default(),
            next_worker_id: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            first_key_generated: AtomicBool::new(false),
            is_stale: AtomicBool::new(false),
            failed_proof: AtomicBool::new(false),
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

    /// Changes health and logs the change, once per reason.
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

    /// Why calls are refused now.
    pub(crate) fn call_error(&self) -> HsmError {
        if self.stopping.load(Ordering::Relaxed) {
            return shutting_down();
        }
        self.health().call_error().unwrap_or(HsmError::Unavailable {
            why: "the connection is being reestablished".to_owned(),
        })
    }

    /// A worker has found its connection broken: refuse calls and have it remade.
    pub(crate) fn report_failure(&self, failure: ConnectionFailure, reason: &str) {
        let mut inbox = lock(&self.inbox);
        let current = self.gate.current().map(|conn| conn.generation);
        if current != Some(failure.generation) {
            return;
        }
        self.gate.close(false);
        self.failed_proof
            .fetch_or(failure.failed_proof, Ordering::Relaxed);
        self.set_health(SealHealth::Down {
            since: Instant::now(),
            why: reason.to_owned(),
        });
        inbox.broken = Some(failure);
        self.inbox_changed.notify_all();
    }

    /// A call has come back with a result.
    pub(crate) fn record_success(&self) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_success_ms.store(now, Ordering::Relaxed);
        if self.gate.current().is_some() && matches!(*self.health.borrow(), SealHealth::Stuck) {
            self.set_health(SealHealth::Ok);
        }
    }

    /// Whether a probe is due. Only one caller is told so, and must see to it.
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

    /// How long ago the HSM last answered a call.
    fn time_since_success(&self) -> Duration {
        let last = Duration::from_millis(self.last_success_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(last)
    }

    pub(crate) fn send_command(&self, command: ConnectorCommand) {
        lock(&self.inbox).commands.push(command);
        self.inbox_changed.notify_all();
    }

    /// Asks the connector to end; `done` is dropped or told when it has.
    pub(crate) fn shut_down(&self, done: oneshot::Sender<()>) {
        self.stopping.store(true, Ordering::Relaxed);
        let mut inbox = lock(&self.inbox);
        inbox.stop = true;
        inbox.shutdown = Some(done);
        self.inbox_changed.notify_all();
    }

    /// Takes what is in the inbox, waiting up to `patience` for something to be there.
    pub(crate) fn take_inbox(&self, timeout: Duration) -> ConnectorInbox {
        let inbox = lock(&self.inbox);
        let (mut inbox, _) = self
            .inbox_changed
            .wait_timeout_while(inbox, timeout, |inbox| {
                inbox.commands.is_empty() && inbox.broken.is_none() && !inbox.stop
            })
            .unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *inbox)
    }

    /// A new worker's number.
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
            worker.current_call = Some((Instant::now(), hang_timeout));
        }
    }

    /// Whether the worker was given up meanwhile and must end.
    pub(crate) fn record_call_end(&self, id: u64) -> bool {
        match lock(&self.workers).get_mut(&id) {
            Some(worker) => {
                worker.current_call = None;
                worker.is_abandoned
            }
            None => true,
        }
    }

    /// Gives up workers whose call does not return; says how many new ones are wanted.
    pub(crate) fn abandon_hung_workers(&self) -> usize {
        let mut workers = lock(&self.workers);
        let mut abandoned = workers
            .values()
            .filter(|worker| worker.is_abandoned)
            .count();
        // A caller has given up (at half the limit), and nothing was answered meanwhile: the next ones need not wait as long.
        let mut calls = workers.values().filter_map(|worker| worker.current_call);
        let mut is_stuck = self.health() == SealHealth::Ok
            && calls.any(|(since, hang_timeout)| {
                since.elapsed() > hang_timeout / 2 && self.time_since_success() >= since.elapsed()
            });
        for worker in workers.values_mut().filter(|worker| !worker.is_abandoned) {
            if worker
                .current_call
                .is_some_and(|(since, hang_timeout)| since.elapsed() > hang_timeout)
            {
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

    /// Whether a call has been inside the module for longer than any may. Only the oldest counts: others may wait behind it.
    pub(crate) fn has_hung_call(&self) -> bool {
        let timeout = self.config.call_deadline.saturating_mul(2);
        let connector = lock(&self.connector_call_started).map(|since| (since, timeout));
        let oldest = lock(&self.workers)
            .values()
            .filter_map(|worker| worker.current_call)
            .chain(connector)
            .min();
        oldest.is_some_and(|(since, hang_timeout)| since.elapsed() > hang_timeout)
    }

    /// Notes that a login begins, or has succeeded.
    pub(crate) fn set_login_pending(&self, pending: bool) {
        *lock(&self.login_started) = pending.then(Instant::now);
    }

    /// Whether the end of this process would cut a login off, or the PIN guard's pause after one short.
    pub(crate) fn is_login_pending(&self) -> bool {
        lock(&self.login_started)
            .is_some_and(|started| started.elapsed() < guard::LOGIN_RETRY_DELAY)
    }

    /// Notes that the connector enters the module, or has left it.
    pub(crate) fn set_connector_in_module(&self, is_in_module: bool) {
        *lock(&self.connector_call_started) = is_in_module.then(Instant::now);
    }
}

/// Waits out the first attempt to connect; refuses at once in any other state than `Ok`.
pub(crate) async fn wait_until_connected(
    mut health: watch::Receiver<SealHealth>,
    deadline: Instant,
) -> Result<(), HsmError> {
    let settled = health.wait_for(|health| *health != SealHealth::Connecting);
    // A time-out leaves `Connecting`, which is refused below.
    let _ = tokio::time::timeout_at(deadline.into(), settled).await;
    health.borrow().call_error().map_or(Ok(()), Err)
}
