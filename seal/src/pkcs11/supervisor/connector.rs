//! The connector: the one thread that makes and remakes the connection to the HSM.
//!
//! Rungs of recovery: a worker opens a new session by itself (A); the connector logs in again on the same context (B);
//! it calls C_Finalize and C_Initialize and starts over (C), with back-off, until it succeeds. A rung counts only when
//! the canary opens: some modules let everything but the operations themselves succeed on a dead device.
//!
//! Invariants
//! - C_Finalize runs only when no thread is inside the module.
//! - One login at most per attempt, by this thread alone, and none that the PIN guard speaks against.

use std::{
    collections::VecDeque,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    time::{Duration, Instant},
};

use cryptoki::{
    context::Pkcs11,
    error::{Error as Pkcs11Error, RvError},
    session::Session,
    slot::{Limit, Slot, TokenInfo},
};
use zeroize::Zeroizing;

use super::{
    job::{self, HsmJob, ProbeTask},
    shared::{ConnectionFailure, ConnectorCommand, ConnectorInbox, SeedSink, SupervisorState},
};
use crate::{
    config::SealConfig,
    entropy::SEED_LEN,
    error::{
        HsmError, HsmFault, SealHealth, describe_pkcs11_error, into_hsm_error, misconfigured_fault,
        shutting_down, unavailable,
    },
    pkcs11::{
        keys::{conn::HsmConnection, find, proof},
        login::{
            guard::PinGuard,
            library::{self, ModuleLocking},
            session, token,
        },
    },
    sync::lock,
};

const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The first seconds of an outage are retried fast: SoftHSM loses sight of a token while another process logs in.
const FAST_RETRY_WINDOW: Duration = Duration::from_secs(10);
const MAX_FAST_BACKOFF: Duration = Duration::from_millis(500);
/// How often inactive keys that are missing are looked for.
const KEY_SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// How often an HSM that gives entropy is asked for more.
const RESEED_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// More lost logins than this within [`LOST_LOGIN_WINDOW`], and the next one waits: an HSM that drops logins may count them.
const MAX_LOST_LOGINS: usize = 3;
const LOST_LOGIN_WINDOW: Duration = Duration::from_secs(60);
/// How often a key that is not seen is looked for again in a new context.
const MAX_KEY_SEARCHES: u32 = 3;

pub(crate) struct HsmConnector {
    shared: Arc<SupervisorState>,
    job_sender: async_channel::WeakSender<HsmJob>,
    module: Option<Pkcs11>,
    /// Where it was loaded from: the configured path may be a link, and lead elsewhere by now.
    lib: PathBuf,
    initialized: bool,
    /// Carries the login of the context.
    login_session: Option<Session>,
    pinned: Option<SealConfig>,
    generation: u64,
    context_id: u64,
    locking: ModuleLocking,
    /// See [`HsmConnection::call_lock`]; one for all connections, because calls on an old one may still run.
    call_lock: Arc<Mutex<()>>,
    lost_logins: VecDeque<Instant>,
    pin_guard: PinGuard,
    /// Attempts since the connection was lost.
    failures: u32,
    seed_sink: SeedSink,
    /// When the last seed was asked for.
    last_seeded: Instant,
    /// When missing keys were last looked for.
    last_searched: Instant,
}

/// The token that was found.
#[derive(Clone, Copy)]
struct LoggedInToken {
    slot: Slot,
    /// See [`HsmConnection::has_few_sessions`].
    has_few_sessions: bool,
}

/// Whether C_Initialize has preceded a login.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pkcs11ContextAge {
    New,
    Reused,
}

/// Why waiting ended.
enum WaitOutcome {
    Continue,
    Stop,
}

impl HsmConnector {
    pub(crate) fn new(
        shared: Arc<SupervisorState>,
        sender: async_channel::WeakSender<HsmJob>,
        pinned: Option<SealConfig>,
        seed_sink: SeedSink,
    ) -> Self {
        let guard = PinGuard::new(shared.config.pin_guard.clone());
        Self {
            pin_guard: guard,
            shared,
            job_sender: sender,
            module: None,
            lib: PathBuf::new(),
            initialized: false,
            login_session: None,
            pinned,
            generation: 0,
            context_id: 0,
            locking: ModuleLocking::ByModule,
            call_lock: Arc::default(),
            lost_logins: VecDeque::new(),
            failures: 0,
            seed_sink,
            last_seeded: Instant::now(),
            last_searched: Instant::now(),
        }
    }

    pub(crate) fn run(mut self) {
        let mut stop = matches!(self.reconnect(None), WaitOutcome::Stop);
        while !stop {
            let inbox = self.shared.take_inbox(POLL_INTERVAL);
            stop = match (inbox.stop || self.is_orphaned(), inbox.broken) {
                (true, _) => {
                    self.shut_down(inbox);
                    return;
                }
                (false, Some(broken)) if broken.generation == self.generation => {
                    self.reject_commands(inbox.commands);
                    matches!(self.reconnect(Some(broken)), WaitOutcome::Stop)
                }
                (false, _) => self
                    .handle_commands(inbox.commands)
                    .is_some_and(|wait_outcome| matches!(wait_outcome, WaitOutcome::Stop)),
            };
            self.probe();
            if !stop {
                self.find_missing_keys();
            }
            self.reseed();
        }
        let inbox = self.shared.take_inbox(Duration::ZERO);
        self.shut_down(inbox);
    }

    /// Whether every handle is gone.
    fn is_orphaned(&self) -> bool {
        self.shared.jobs.is_closed()
    }

    /// Connects, over and over, until it succeeds.
    fn reconnect(&mut self, broken: Option<ConnectionFailure>) -> WaitOutcome {
        let started = Instant::now();
        self.failures = 0;
        let mut can_keep_context = broken.is_some_and(|broken| broken.can_keep_context);
        if broken.is_some_and(|broken| broken.is_login_lost) {
            self.lost_logins.push_back(started);
        }
        loop {
            if let Some(wait) = self.login_delay() {
                self.shared.set_health(SealHealth::Down {
                    since: started,
                    why: "the HSM drops the login repeatedly; waiting a minute".to_owned(),
                });
                if matches!(self.wait(wait), WaitOutcome::Stop) {
                    return WaitOutcome::Stop;
                }
            }
            let outcome = if std::mem::take(&mut can_keep_context) {
                self.log_in_again()
            } else {
                self.reinitialize()
            };
            self.shared.set_connector_in_module(false);
            match outcome {
                Ok(()) => return WaitOutcome::Continue,
                Err(error) => self.shared.set_health(health_for_error(error, started)),
            }
            let backoff = self.next_backoff(started);
            if matches!(self.wait(backoff), WaitOutcome::Stop) {
                return WaitOutcome::Stop;
            }
        }
    }

    /// How long the next login must wait because too many were lost.
    fn login_delay(&mut self) -> Option<Duration> {
        self.lost_logins
            .retain(|lost_at| lost_at.elapsed() < LOST_LOGIN_WINDOW);
        if self.lost_logins.len() <= MAX_LOST_LOGINS {
            return None;
        }
        let oldest = self.lost_logins.front()?;
        Some(LOST_LOGIN_WINDOW.saturating_sub(oldest.elapsed()))
    }

    fn next_backoff(&mut self, started: Instant) -> Duration {
        let doubled = INITIAL_BACKOFF.saturating_mul(1 << self.failures.min(10));
        self.failures += 1;
        let cap = if started.elapsed() < FAST_RETRY_WINDOW {
            MAX_FAST_BACKOFF
        } else {
            MAX_BACKOFF
        };
        // ± 50 %, so that nodes do not hammer a shared HSM in step.
        doubled.min(cap).mul_f64(rand::random_range(0.5..1.5))
    }

    /// Waits, answering orders meanwhile.
    fn wait(&mut self, duration: Duration) -> WaitOutcome {
        let deadline = Instant::now() + duration;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let inbox = self.shared.take_inbox(remaining.min(POLL_INTERVAL));
            self.reject_commands(inbox.commands);
            if inbox.stop || self.is_orphaned() {
                if let Some(done) = inbox.shutdown {
                    self.shared.shut_down(done);
                }
                return WaitOutcome::Stop;
            }
            if remaining.is_zero() {
                return WaitOutcome::Continue;
            }
        }
    }

    fn reject_commands(&self, commands: Vec<ConnectorCommand>) {
        for ConnectorCommand::Open { reply, .. } in commands {
            // The caller may have gone.
            let _ = reply.send(Err(self.shared.call_error()));
        }
    }

    /// Rung B. The old login session is forgotten: closing it could end the login.
    fn log_in_again(&mut self) -> Result<(), HsmError> {
        self.mark_in_module();
        let module = self
            .module
            .clone()
            .ok_or_else(|| unavailable("the PKCS#11 module is not loaded"))?;
        // Calls on the old connection may still run.
        let call_lock = Arc::clone(&self.call_lock);
        let _guard = (self.locking == ModuleLocking::ByCaller)
            .then(|| call_lock.lock().unwrap_or_else(PoisonError::into_inner));
        let token = self.log_in(&module)?;
        self.publish(&module, token, Pkcs11ContextAge::Reused)
    }

    /// Rung C.
    fn reinitialize(&mut self) -> Result<(), HsmError> {
        self.finalize(false)?;
        let module = match &self.module {
            Some(module) => module.clone(),
            None => {
                self.mark_in_module();
                self.lib = library::checked_path(&self.shared.config.lib)?;
                let module = library::load(&self.lib)?;
                self.module = Some(module.clone());
                module
            }
        };
        self.mark_in_module();
        self.locking =
            library::initialize(&module, self.shared.config.module_parameters.as_deref())?;
        self.initialized = true;
        self.context_id += 1;
        let token = self.log_in(&module)?;
        self.publish(&module, token, Pkcs11ContextAge::New)
    }

    /// Finds the token and logs in; the login lasts as long as its session.
    fn log_in(&mut self, module: &Pkcs11) -> Result<LoggedInToken, HsmError> {
        self.mark_in_module();
        let (slot, info) = token::find(module, &self.lib, &self.shared.config)?;
        self.mark_in_module();
        let session = {
            let pin = self
                .shared
                .pin
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let pin = pin.as_ref().ok_or_else(shutting_down)?;
            let shared = &self.shared;
            let mark_login_pending = || shared.set_login_pending(true);
            let session = session::log_in(
                module,
                slot,
                &info,
                &shared.config,
                pin,
                &mut self.pin_guard,
                mark_login_pending,
            )?;
            // First, or a slow login would look like a hang for a moment.
            shared.set_connector_in_module(true);
            shared.set_login_pending(false);
            session
        };
        self.login_session = Some(session);
        Ok(LoggedInToken {
            slot,
            has_few_sessions: self.has_few_sessions(&info),
        })
    }

    /// Proves the cluster's keys, if they are known, and lets workers in.
    fn publish(
        &mut self,
        module: &Pkcs11,
        token: LoggedInToken,
        context: Pkcs11ContextAge,
    ) -> Result<(), HsmError> {
        self.mark_in_module();
        let mut conn = HsmConnection {
            generation: self.generation + 1,
            context_id: self.context_id,
            pkcs11: module.clone(),
            slot: token.slot,
            force_rw: self.shared.config.force_rw_session,
            rsa_encrypt_local: self.shared.config.rsa_encrypt_local,
            call_lock: (token.has_few_sessions || self.locking == ModuleLocking::ByCaller)
                .then(|| Arc::clone(&self.call_lock)),
            trial_lock: Mutex::default(),
            has_few_sessions: token.has_few_sessions,
            keys: Vec::new(),
        };
        match &self.pinned {
            Some(config) => {
                let proved = self.prove_keys(&mut conn, config);
                // In an old context, an outage may look like a missing key.
                if context == Pkcs11ContextAge::New
                    && proved.as_ref().is_err_and(proof::is_failed_proof)
                {
                    self.shared.failed_proof.store(true, Ordering::Relaxed);
                }
                proved.map_err(into_hsm_error)?;
            }
            None => proof::check_connection(&conn).map_err(into_hsm_error)?,
        }
        if self.shared.config.gives_entropy {
            let session = conn.open_session(false).map_err(HsmFault::from);
            session
                .and_then(|session| draw_seed(&session, &self.seed_sink))
                .map_err(into_hsm_error)?;
            self.last_seeded = Instant::now();
        }
        self.install_connection(conn);
        Ok(())
    }

    /// Finds and proves the keys of `conn`.
    fn prove_keys(&self, conn: &mut HsmConnection, config: &SealConfig) -> Result<(), HsmFault> {
        conn.keys = find::resolve_keys(conn, config, &self.shared.config)?;
        // The failed proof may have been that of an encryption, which the canary does not repeat.
        if let Some(key) = conn.active_key().filter(|_| self.shared.has_failed_proof())
            && let Err(HsmFault::Module(error)) = proof::self_test(conn, &key.handles)
            && proof::is_failed_decryption(&error)
        {
            return Err(error.into());
        }
        Ok(())
    }

    /// Whether the token has no session for every worker beside the login and a check.
    fn has_few_sessions(&self, info: &TokenInfo) -> bool {
        let required = self.shared.config.worker_count() as u64 + 2;
        matches!(info.max_session_count(), Limit::Max(limit) if limit < required)
    }

    fn install_connection(&mut self, conn: HsmConnection) {
        self.generation = conn.generation;
        self.shared.failed_proof.store(false, Ordering::Relaxed);
        *lock(&self.shared.last_probe) = Instant::now();
        self.shared.gate.publish(Arc::new(conn));
        self.shared.record_success();
        self.shared.set_health(SealHealth::Ok);
    }

    /// Ends the context, once nobody is inside it.
    fn finalize(&mut self, will_reconnect: bool) -> Result<(), HsmError> {
        self.shared.gate.close(will_reconnect);
        let timeout = self.shared.config.call_deadline.saturating_mul(2);
        if !self.shared.gate.wait_until_drained(timeout) {
            self.shared.set_health(SealHealth::Stuck);
            return Err(HsmError::Timeout);
        }
        // Its context ends with it.
        self.login_session = None;
        if std::mem::take(&mut self.initialized)
            && let Some(module) = self.module.clone()
        {
            self.mark_in_module();
            if let Err(error) = module.finalize() {
                tracing::debug!(error = describe_pkcs11_error(&error), "C_Finalize failed");
                // The context may still be there, and C_Initialize refused until it has ended.
                self.initialized = true;
            }
        }
        Ok(())
    }

    fn mark_in_module(&self) {
        self.shared.set_connector_in_module(true);
    }

    fn handle_commands(&mut self, commands: Vec<ConnectorCommand>) -> Option<WaitOutcome> {
        let mut wait_outcome = None;
        for ConnectorCommand::Open {
            config,
            force_search,
            reply,
        } in commands
        {
            if reply.is_closed() {
                continue;
            }
            let outcome = self.open(&config, force_search);
            self.shared.set_connector_in_module(false);
            let is_connection_lost = self.shared.gate.current().is_none();
            // The caller may have gone.
            let _ = reply.send(outcome);
            if is_connection_lost {
                wait_outcome = Some(self.reconnect(None));
            }
        }
        wait_outcome
    }

    /// Pins `config`'s keys.
    fn open(&mut self, config: &SealConfig, force_search: bool) -> Result<(), HsmError> {
        let current = self
            .shared
            .gate
            .current()
            .ok_or_else(|| self.shared.call_error())?;
        if !force_search && self.pinned.as_ref() == Some(config) && !current.keys.is_empty() {
            return Ok(());
        }
        // A key that does not outlast the context it was made in would take the cluster with it at the first restart.
        let is_stale = self.shared.is_stale.swap(false, Ordering::Relaxed);
        if is_stale || self.shared.first_key_generated.load(Ordering::Relaxed) {
            self.restart_context()?;
            self.shared
                .first_key_generated
                .store(false, Ordering::Relaxed);
        }
        let mut searches = 0;
        loop {
            let error = match self.resolve_connection(config) {
                // As below: a new key may be invisible to this context for good.
                Ok(conn) if searches == 0 && lacks_prepared_key(&conn, config) => {
                    searches = MAX_KEY_SEARCHES;
                    self.restart_context()?;
                    continue;
                }
                Ok(conn) => {
                    self.pinned = Some(config.clone());
                    self.install_connection(conn);
                    return Ok(());
                }
                Err(error) => error,
            };
            searches += 1;
            match &error {
                // A key that another process made may be invisible to this context for good.
                // And one that is logged in to by another process may be out of order for a moment.
                HsmError::KeyMissing { .. }
                | HsmError::KeyForeign { .. }
                | HsmError::Unavailable { .. }
                    if searches < MAX_KEY_SEARCHES =>
                {
                    std::thread::sleep(INITIAL_BACKOFF.saturating_mul(searches));
                    self.restart_context()?;
                }
                HsmError::KeyMissing { .. }
                | HsmError::KeyForeign { .. }
                | HsmError::KeyDuplicate { .. }
                | HsmError::Misconfigured { .. } => return Err(error),
                HsmError::Unavailable { .. }
                | HsmError::Timeout
                | HsmError::Overloaded
                | HsmError::PinRefused { .. }
                | HsmError::Rejected
                | HsmError::Locked
                | HsmError::KeyServer { .. }
                | HsmError::KeyUnknown { .. } => {
                    self.mark_connection_lost(error.clone());
                    return Err(error);
                }
            }
        }
    }

    /// The current connection, with `config`'s keys.
    fn resolve_connection(&self, config: &SealConfig) -> Result<HsmConnection, HsmError> {
        let current = self
            .shared
            .gate
            .current()
            .ok_or_else(|| self.shared.call_error())?;
        self.mark_in_module();
        let _guard = current.serialize_calls();
        Ok(HsmConnection {
            generation: self.generation + 1,
            context_id: current.context_id,
            pkcs11: current.pkcs11.clone(),
            slot: current.slot,
            force_rw: current.force_rw,
            rsa_encrypt_local: current.rsa_encrypt_local,
            call_lock: current.call_lock.clone(),
            trial_lock: Mutex::default(),
            has_few_sessions: current.has_few_sessions,
            keys: find::resolve_keys(&current, config, &self.shared.config)
                .map_err(into_hsm_error)?,
        })
    }

    /// Rung C on purpose, while all is well.
    fn restart_context(&mut self) -> Result<(), HsmError> {
        let restarted = self.finalize(true).and_then(|()| self.reinitialize());
        restarted.inspect_err(|error| self.mark_connection_lost(error.clone()))
    }

    fn mark_connection_lost(&self, error: HsmError) {
        self.shared.gate.close(false);
        self.shared
            .set_health(health_for_error(error, Instant::now()));
    }

    /// Queues a probe for an idle or stuck HSM. Busy workers claim the probe themselves.
    fn probe(&self) {
        let is_idle = self.shared.gate.current().is_some() && self.shared.jobs.is_empty();
        if is_idle && (self.shared.claim_probe() || self.shared.health() == SealHealth::Stuck) {
            self.submit(ProbeTask);
        }
    }

    /// Takes an inactive key into use that was missing or wrong at the last connection, and is back.
    fn find_missing_keys(&mut self) {
        if self.last_searched.elapsed() < KEY_SEARCH_INTERVAL
            || self.shared.health() != SealHealth::Ok
        {
            return;
        }
        self.last_searched = Instant::now();
        let (Some(conn), Some(config)) = (self.shared.gate.current(), &self.pinned) else {
            return;
        };
        let mut missing = (config.keys().iter()).filter(|key| conn.key(key.version).is_none());
        let is_back = missing.any(|key| {
            let _guard = conn.serialize_calls();
            self.mark_in_module();
            find::resolve_key(&conn, config, key, &self.shared.config).is_ok()
        });
        let refreshed = is_back.then(|| self.resolve_connection(config));
        self.shared.set_connector_in_module(false);
        // A worker may have closed the gate meanwhile.
        if let Some(Ok(conn)) = refreshed.filter(|_| self.shared.gate.current().is_some()) {
            self.install_connection(conn);
        }
    }

    fn reseed(&mut self) {
        let due = self.shared.config.gives_entropy && self.last_seeded.elapsed() >= RESEED_INTERVAL;
        if due && self.shared.health() == SealHealth::Ok {
            self.last_seeded = Instant::now();
            self.submit(ReseedTask(Arc::clone(&self.seed_sink)));
        }
    }

    /// Queues a job that nobody waits for.
    fn submit(&self, task: impl job::HsmTask + 'static) {
        let Some(sender) = self.job_sender.upgrade() else {
            return;
        };
        let job = HsmJob::background(task, self.shared.config.call_deadline);
        // A full queue has more urgent work, and this comes again.
        let _ = sender.try_send(job);
    }

    /// Forgets what would block, ends the context if it can, wipes the PIN.
    fn shut_down(mut self, inbox: ConnectorInbox) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        self.shared.jobs.close();
        *self
            .shared
            .pin
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = None;
        for ConnectorCommand::Open { reply, .. } in inbox.commands {
            // The caller may have gone.
            let _ = reply.send(Err(shutting_down()));
        }
        self.shared.gate.close(false);
        let timeout = self.shared.config.call_deadline.min(Duration::from_secs(1));
        if self.shared.gate.wait_until_drained(timeout) {
            if let Err(error) = self.finalize(false) {
                tracing::debug!(%error, "failed to finalize the PKCS#11 module");
            }
        } else {
            tracing::warn!("a call into the PKCS#11 module does not return; abandoning it");
        }
        // The library stays loaded: code of a call that has not returned may still run in it.
        std::mem::forget(self.module.take());
        if let Some(done) = inbox.shutdown {
            // Nobody may wait any more.
            let _ = done.send(());
        }
    }
}

/// Whether the key that is to become the active one was not found.
fn lacks_prepared_key(conn: &HsmConnection, config: &SealConfig) -> bool {
    let prepared = config.prepared();
    prepared.is_some_and(|key| conn.key(key.version).is_none())
}

/// Asks for a seed.
struct ReseedTask(SeedSink);

impl job::HsmTask for ReseedTask {
    fn run(&mut self, _: &HsmConnection, session: &Session) -> Result<(), HsmFault> {
        draw_seed(session, &self.0)
    }

    fn finish(self: Box<Self>, outcome: Result<(), HsmError>) {
        if let Err(error) = outcome {
            tracing::warn!(%error, "failed to get new entropy from the HSM; the previous seed stays in use");
        }
    }

    fn is_abandoned(&self) -> bool {
        false
    }
}

fn draw_seed(session: &Session, seed_sink: &SeedSink) -> Result<(), HsmFault> {
    let mut seed = Zeroizing::new([0; SEED_LEN]);
    match session.generate_random_slice(&mut *seed) {
        Ok(()) if seed.iter().min() != seed.iter().max() => {
            seed_sink(&*seed);
            Ok(())
        }
        Ok(()) | Err(Pkcs11Error::Pkcs11(RvError::RandomNoRng | RvError::FunctionNotSupported, _)) => Err(misconfigured_fault(
            "the token returns no random numbers; allow this user to generate them, or remove entropy \"seal\"".to_owned(),
        )),
        Err(error) => Err(error.into()),
    }
}

fn health_for_error(error: HsmError, since: Instant) -> SealHealth {
    match error {
        HsmError::PinRefused { why: reason } => SealHealth::PinRefused { why: reason },
        HsmError::Misconfigured { why: reason } => SealHealth::Misconfigured { why: reason },
        error @ (HsmError::KeyMissing { .. }
        | HsmError::KeyDuplicate { .. }
        | HsmError::KeyForeign { .. }) => SealHealth::Misconfigured {
            why: error.to_string(),
        },
        HsmError::Unavailable { why: reason } => SealHealth::Down { since, why: reason },
        // A call that does not return keeps the context from being ended.
        HsmError::Timeout => SealHealth::Stuck,
        error @ (HsmError::Overloaded
        | HsmError::Rejected
        | HsmError::Locked
        | HsmError::KeyServer { .. }
        | HsmError::KeyUnknown { .. }) => SealHealth::Down {
            since,
            why: error.to_string(),
        },
    }
}
