//! The connector: the only thread that establishes and reestablishes the connection to the HSM.
//!
//! Recovery has three levels: a worker opens a new session (A); the connector logs in again in the
//! same *context*, the library's state since C_Initialize (B); the connector calls C_Finalize and
//! C_Initialize and starts over (C), with backoff, until it succeeds. Once keys are pinned,
//! recovery succeeds only when the active key is *proved*, that is, decrypts its canary, because on
//! a dead device some modules fail only the cryptographic operations.
//!
//! Invariants
//! - C_Logout and C_Finalize run only when no thread is inside the module.
//! - Only this thread logs in, at most once per attempt, and only if the PIN guard allows it.

use std::{
    collections::VecDeque,
    path::PathBuf,
    sync::{Arc, Mutex, atomic::Ordering},
    time::{Duration, Instant},
};

use cryptoki::{
    context::Pkcs11,
    error::{Error as Pkcs11Error, RvError},
    session::Session,
    slot::{Limit, Slot, TokenInfo},
};
use strongroom_seal_ffi::SinglePartFunctions;
use zeroize::Zeroizing;

use super::{
    gate::WhileClosed,
    job::{self, HsmJob, ProbeTask},
    shared::{
        ConnectionFailure, ConnectorCommand, ConnectorInbox, Recovery, SeedSink, SupervisorState,
    },
};
use crate::{
    capabilities::TokenIdentity,
    config::SealConfig,
    entropy::SEED_LEN,
    error::{
        HsmError, HsmFault, SealHealth, describe_pkcs11_error, into_hsm_error, misconfigured_fault,
        shutting_down, unavailable,
    },
    pkcs11::{
        busy::{self, RetryLimit},
        keys::{
            conn::{HsmConnection, ResolvedSealKey, SessionAccess},
            find::{self, KeySearch},
            proof,
        },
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
/// Retry quickly at the start of an outage, because SoftHSM hides a token while another process
/// logs in.
const FAST_RETRY_WINDOW: Duration = Duration::from_secs(10);
const MAX_FAST_BACKOFF: Duration = Duration::from_millis(500);
/// How often to search for missing inactive keys.
const KEY_SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// How often to request a new seed from an HSM that supplies entropy.
const RESEED_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After more lost logins than this within [`LOST_LOGIN_WINDOW`], the next login is delayed,
/// because an HSM that keeps dropping logins may count them toward its lockout limit.
const MAX_LOST_LOGINS: usize = 3;
const LOST_LOGIN_WINDOW: Duration = Duration::from_secs(60);
/// How many times to search for a missing key. Each retry uses a new context.
const MAX_KEY_SEARCHES: u32 = 3;

pub(crate) struct HsmConnector {
    shared: Arc<SupervisorState>,
    job_sender: async_channel::WeakSender<HsmJob>,
    module: Option<Pkcs11>,
    /// The resolved path that the module was loaded from. The configured path may be a symlink
    /// whose target has since changed.
    lib: PathBuf,
    initialized: bool,
    /// The session that holds the context's login.
    login_session: Option<Session>,
    single_part: Option<SinglePartFunctions>,
    /// The keys that every new connection searches for. It must find and prove the active one.
    /// `None` until keys are opened.
    pinned_config: Option<SealConfig>,
    generation: u64,
    context_id: u64,
    locking: ModuleLocking,
    /// See [`HsmConnection::call_lock`]. Shared by all connections, because calls on an old one may
    /// still be running.
    call_lock: Arc<Mutex<()>>,
    lost_logins: VecDeque<Instant>,
    /// Commands that wait, as calls do, for the next connection.
    held_commands: Vec<ConnectorCommand>,
    pin_guard: PinGuard,
    /// Number of failed attempts since the connection was lost.
    failures: u32,
    /// Whether a proof has failed since the last connection, so that the next one tests encryption.
    needs_self_test: bool,
    /// Whether the current attempt has found the key missing or wrong.
    has_failed_proof: bool,
    seed_sink: SeedSink,
    /// When the last seed was requested.
    last_seeded: Instant,
    /// When the last search for missing keys ran.
    last_searched: Instant,
}

struct LoggedInToken {
    slot: Slot,
    identity: TokenIdentity,
    /// See [`HsmConnection::has_low_session_limit`].
    has_low_session_limit: bool,
}

/// Whether the connector continues after a wait, or must shut down.
enum WaitOutcome {
    Continue,
    ShutDown,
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
            single_part: None,
            pinned_config: pinned,
            generation: 0,
            context_id: 0,
            locking: ModuleLocking::ByModule,
            call_lock: Arc::default(),
            lost_logins: VecDeque::new(),
            held_commands: Vec::new(),
            failures: 0,
            needs_self_test: false,
            has_failed_proof: false,
            seed_sink,
            last_seeded: Instant::now(),
            last_searched: Instant::now(),
        }
    }

    pub(crate) fn run(mut self) {
        let mut stop = matches!(self.reconnect(None), WaitOutcome::ShutDown);
        while !stop {
            let timeout = if self.held_commands.is_empty() {
                POLL_INTERVAL
            } else {
                Duration::ZERO
            };
            let inbox = self.shared.take_inbox(timeout);
            stop = match (
                inbox.is_stop_requested || self.are_all_handles_dropped(),
                inbox.connection_failure,
            ) {
                (true, _) => {
                    self.shut_down(inbox);
                    return;
                }
                // Not by generation: a report that races with the installation of a connection may
                // close the gate of the new one.
                (false, Some(broken)) if self.shared.gate.current_connection().is_none() => {
                    self.hold_or_reject(inbox.commands);
                    matches!(self.reconnect(Some(broken)), WaitOutcome::ShutDown)
                }
                (false, _) => self
                    .handle_commands(inbox.commands)
                    .is_some_and(|wait_outcome| matches!(wait_outcome, WaitOutcome::ShutDown)),
            };

            self.queue_probe_if_idle();
            if !stop {
                self.find_missing_keys();
            }
            self.reseed();
        }

        let inbox = self.shared.take_inbox(Duration::ZERO);
        self.shut_down(inbox);
    }

    /// Whether every handle to the module has been dropped.
    fn are_all_handles_dropped(&self) -> bool {
        self.shared.jobs.is_closed()
    }

    /// Tries to connect until it succeeds or the connector must stop.
    fn reconnect(&mut self, failure: Option<ConnectionFailure>) -> WaitOutcome {
        let started = Instant::now();
        self.failures = 0;
        self.needs_self_test |= failure.is_some_and(|failure| failure.failed_proof);
        let mut next_recovery = failure.map_or(Recovery::Context, |failure| failure.recovery);
        if failure.is_some_and(|failure| failure.is_login_lost) {
            self.lost_logins.push_back(started);
        }
        loop {
            if let Some(wait) = self.login_delay() {
                self.shared.reject_calls(SealHealth::Down {
                    since: started,
                    why: "the HSM drops the login repeatedly; waiting a minute".to_owned(),
                });
                if matches!(self.wait(wait), WaitOutcome::ShutDown) {
                    return WaitOutcome::ShutDown;
                }
            }

            let recovery = std::mem::replace(&mut next_recovery, Recovery::Context);
            let outcome = match recovery {
                Recovery::Keys => self.find_keys_again(),
                Recovery::Login => self.log_in_again(),
                Recovery::Context => self.reinitialize(),
            };
            self.shared.set_connector_in_module(false);
            *lock(&self.shared.connection_error) = outcome.clone().err();
            match outcome {
                Ok(()) => return WaitOutcome::Continue,
                // Calls keep waiting for one attempt in a new context, which a restarted HSM needs.
                Err(HsmError::Unavailable { .. } | HsmError::KeyMissing { .. })
                    if recovery != Recovery::Context => {}
                Err(error) => self.shared.reject_calls(health_for_error(error, started)),
            }

            let backoff = self.next_backoff(started);
            if matches!(self.wait(backoff), WaitOutcome::ShutDown) {
                return WaitOutcome::ShutDown;
            }
        }
    }

    /// Returns how long the next login must wait because too many logins were lost.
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
        // Jitter of ± 50 %, so that nodes do not retry a shared HSM in lockstep.
        doubled.min(cap).mul_f64(rand::random_range(0.5..1.5))
    }

    /// Waits for `duration`, and holds or rejects any commands that arrive meanwhile.
    fn wait(&mut self, duration: Duration) -> WaitOutcome {
        let deadline = Instant::now() + duration;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let inbox = self.shared.take_inbox(remaining.min(POLL_INTERVAL));
            self.hold_or_reject(inbox.commands);
            if inbox.is_stop_requested || self.are_all_handles_dropped() {
                if let Some(done) = inbox.shutdown_reply {
                    self.shared.shut_down(done);
                }
                return WaitOutcome::ShutDown;
            }
            if remaining.is_zero() {
                return WaitOutcome::Continue;
            }
        }
    }

    /// Holds `commands` while the gate holds calls. Otherwise rejects them, and those held earlier.
    fn hold_or_reject(&mut self, commands: Vec<ConnectorCommand>) {
        self.held_commands.extend(commands);
        if self.shared.gate.latest_connection().is_some() {
            return;
        }
        for ConnectorCommand::Open { reply, .. } in self.held_commands.drain(..) {
            // The caller may have stopped waiting.
            let _ = reply.send(Err(self.shared.call_error()));
        }
    }

    /// Replaces the connection by one with the same login, on which nothing is known about how the
    /// keys encrypt.
    fn find_keys_again(&mut self) -> Result<(), HsmError> {
        let config = self.pinned_config.as_ref();
        let conn = self.connection_with_keys(config.ok_or_else(|| self.shared.call_error())?)?;
        self.install_connection(conn);
        Ok(())
    }

    /// Recovery level B. The old login session is discarded without closing it, because closing it
    /// could end the login.
    fn log_in_again(&mut self) -> Result<(), HsmError> {
        self.restart_hang_timer();
        let module = self
            .module
            .clone()
            .ok_or_else(|| unavailable("the PKCS#11 module is not loaded"))?;
        // Calls on the old connection may still be running.
        let call_lock = Arc::clone(&self.call_lock);
        let _guard = match self.locking {
            ModuleLocking::ByCaller => Some(lock(&call_lock)),
            ModuleLocking::ByModule => None,
        };
        let token = self.log_in(&module)?;
        self.prove_and_install_connection(&module, token)
    }

    /// Recovery level C. Only it reports a failed proof, because in an old context an outage may
    /// look like a missing key.
    fn reinitialize(&mut self) -> Result<(), HsmError> {
        self.has_failed_proof = false;
        let outcome = self.connect_in_new_context();
        self.needs_self_test |= self.has_failed_proof;
        self.shared
            .failed_proof
            .store(self.has_failed_proof, Ordering::Relaxed);
        outcome
    }

    fn connect_in_new_context(&mut self) -> Result<(), HsmError> {
        self.finalize()?;
        let module = match &self.module {
            Some(module) => module.clone(),
            None => {
                self.restart_hang_timer();
                self.lib = library::checked_path(&self.shared.config.lib)?;
                let module = library::load(&self.lib)?;
                self.single_part = SinglePartFunctions::find(&self.lib);
                self.module = Some(module.clone());
                module
            }
        };

        self.restart_hang_timer();
        self.locking =
            library::initialize(&module, self.shared.config.module_parameters.as_deref())?;
        self.initialized = true;
        self.context_id += 1;
        let token = self.log_in(&module)?;
        self.prove_and_install_connection(&module, token)
    }

    /// Finds the token and logs in; the login lasts as long as its session.
    fn log_in(&mut self, module: &Pkcs11) -> Result<LoggedInToken, HsmError> {
        self.restart_hang_timer();
        let (slot, info) = token::find(module, &self.lib, &self.shared.config)?;
        busy::bind_thread(module, slot);

        self.restart_hang_timer();
        let session = {
            let pin = lock(&self.shared.pin);
            let pin = pin.as_ref().ok_or_else(shutting_down)?;
            let shared = &self.shared;
            let mark_login_pending = || shared.set_login_pending(true);
            let session = session::log_in(
                module,
                &self.lib,
                (slot, &info),
                &shared.config,
                pin,
                &mut self.pin_guard,
                mark_login_pending,
            )?;
            // Restart the call timer first, or a slow login would briefly look like a hang.
            shared.set_connector_in_module(true);
            shared.set_login_pending(false);
            session
        };

        self.login_session = Some(session);
        Ok(LoggedInToken {
            slot,
            identity: token::identity(&info),
            has_low_session_limit: self.has_low_session_limit(&info),
        })
    }

    /// Proves the pinned keys, if any, and lets workers use the new connection.
    fn prove_and_install_connection(
        &mut self,
        module: &Pkcs11,
        token: LoggedInToken,
    ) -> Result<(), HsmError> {
        self.restart_hang_timer();
        let needs_call_lock =
            token.has_low_session_limit || self.locking == ModuleLocking::ByCaller;
        let mut conn = HsmConnection {
            generation: self.generation + 1,
            login_generation: self.generation + 1,
            context_id: self.context_id,
            pkcs11: module.clone(),
            lib: self.lib.clone(),
            single_part: self.single_part,
            slot: token.slot,
            token: token.identity,
            reports_login: (self.login_session.as_ref())
                .is_some_and(|session| matches!(proof::is_logged_in(session), Ok(true))),
            force_rw_session: self.shared.config.force_rw_session,
            rsa_encrypt_local: self.shared.config.rsa_encrypt_local,
            call_lock: needs_call_lock.then(|| Arc::clone(&self.call_lock)),
            method_detection_lock: Mutex::default(),
            has_low_session_limit: token.has_low_session_limit,
            keys: Vec::new(),
        };

        match &self.pinned_config {
            Some(config) => {
                let resolved = self.resolve_keys(&conn, config);
                self.has_failed_proof = resolved.as_ref().is_err_and(|fault| {
                    proof::is_failed_proof(fault) && !busy::may_be_refusal(fault)
                });
                conn.keys = resolved.map_err(into_hsm_error)?;
                self.test_encryption(&conn)?;
            }
            None => proof::check_connection(&conn).map_err(into_hsm_error)?,
        }

        if self.shared.config.gives_entropy {
            let session = conn
                .open_session(SessionAccess::ReadOnly)
                .map_err(HsmFault::from);
            session
                .and_then(|session| draw_seed(&session, &self.seed_sink))
                .map_err(into_hsm_error)?;
            self.last_seeded = Instant::now();
        }

        self.install_connection(conn);
        Ok(())
    }

    /// Finds and proves the keys of `config`.
    fn resolve_keys(
        &self,
        conn: &HsmConnection,
        config: &SealConfig,
    ) -> Result<Vec<ResolvedSealKey>, HsmFault> {
        let resolve = |limit| {
            self.begin_step(limit);
            busy::end_step(find::resolve_keys(conn, config, &self.shared.config))
        };
        match resolve(RetryLimit::Short) {
            Err(fault) if busy::may_be_refusal(&fault) => resolve(RetryLimit::Long),
            resolved => resolved,
        }
    }

    /// Repeats a proof that may have failed in an encryption, which the canary does not test.
    fn test_encryption(&mut self, conn: &HsmConnection) -> Result<(), HsmError> {
        self.restart_hang_timer();
        if let Some(key) = conn.active_key()
            && self.needs_self_test
            && let Err(HsmFault::Module(error)) =
                busy::end_step(proof::self_test(conn, &key.handles))
            && proof::is_failed_decryption(&error)
        {
            self.has_failed_proof = proof::check_connection(conn).is_ok();
            return Err(into_hsm_error(error.into()));
        }
        Ok(())
    }

    /// Whether the token allows fewer sessions than one for each worker, one for the login and one
    /// for a check.
    fn has_low_session_limit(&self, info: &TokenInfo) -> bool {
        let required = self.shared.config.worker_count() as u64 + 2;
        matches!(info.max_session_count(), Limit::Max(limit) if limit < required)
    }

    fn install_connection(&mut self, conn: HsmConnection) {
        self.generation = conn.generation;
        self.needs_self_test = false;
        if self.pinned_config.is_some() && self.shared.health() != SealHealth::Ok {
            busy::end_outage();
        }
        self.shared.failed_proof.store(false, Ordering::Relaxed);
        *lock(&self.shared.last_probe) = Instant::now();
        self.shared.gate.open(Arc::new(conn));
        self.shared.record_success();
        self.shared.set_health(SealHealth::Ok);
    }

    /// Finalizes the context once no call is in flight. The gate must be closed.
    fn finalize(&mut self) -> Result<(), HsmError> {
        let timeout = self.shared.config.call_deadline.saturating_mul(2);
        if !self.shared.gate.wait_until_drained(timeout) {
            self.shared.set_health(SealHealth::Stuck);
            return Err(HsmError::Timeout);
        }
        // C_Finalize closes the session, but Yubico's module would leave it open on the device.
        if let Some(session) = self.login_session.take() {
            self.restart_hang_timer();
            if let Err(error) = session.logout() {
                tracing::debug!(error = describe_pkcs11_error(&error), "C_Logout failed");
            }
        }
        if std::mem::take(&mut self.initialized)
            && let Some(module) = self.module.clone()
        {
            self.restart_hang_timer();
            if let Err(error) = module.finalize() {
                tracing::debug!(error = describe_pkcs11_error(&error), "C_Finalize failed");
                // The context may still exist, and C_Initialize may fail until it is finalized.
                self.initialized = true;
            }
        }
        Ok(())
    }

    /// Restarts the timer with which the watcher thread detects that a call of the connector hangs.
    fn restart_hang_timer(&self) {
        self.begin_step(RetryLimit::Short);
    }

    /// Restarts that timer, and the time for repeating the calls that a busy HSM refuses.
    fn begin_step(&self, limit: RetryLimit) {
        busy::begin_step(Instant::now() + self.shared.config.call_deadline, limit);
        self.shared.set_connector_in_module(true);
    }

    /// Executes the held commands, and then `commands`. Returns the outcome of the last reconnect, if
    /// a command lost the connection.
    fn handle_commands(&mut self, commands: Vec<ConnectorCommand>) -> Option<WaitOutcome> {
        let mut wait_outcome = None;
        let held = std::mem::take(&mut self.held_commands);
        for ConnectorCommand::Open {
            config,
            search,
            reply,
        } in held.into_iter().chain(commands)
        {
            if reply.is_closed() {
                continue;
            }
            let outcome = self.open(&config, search);
            self.shared.set_connector_in_module(false);
            let is_connection_lost = self.shared.gate.current_connection().is_none();
            // The caller may have stopped waiting.
            let _ = reply.send(outcome);
            if is_connection_lost {
                wait_outcome = Some(self.reconnect(None));
            }
        }
        wait_outcome
    }

    /// Finds, proves and pins the keys of `config`.
    fn open(&mut self, config: &SealConfig, search: KeySearch) -> Result<(), HsmError> {
        // A worker may have begun to hold calls since the inbox was read.
        let current = self
            .shared
            .gate
            .latest_connection()
            .ok_or_else(|| self.shared.call_error())?;
        if search == KeySearch::UnlessPinned
            && self.pinned_config.as_ref() == Some(config)
            && !current.keys.is_empty()
        {
            return Ok(());
        }

        // Check a generated first key in a new context: if it does not outlive its context, the
        // cluster would be lost at the first restart.
        let needs_new_context = self
            .shared
            .needs_reinitialization
            .swap(false, Ordering::Relaxed);
        if needs_new_context || self.shared.first_key_generated.load(Ordering::Relaxed) {
            self.restart_context()?;
            self.shared
                .first_key_generated
                .store(false, Ordering::Relaxed);
        }

        let mut searches = 0;
        loop {
            let error = match self.connection_with_keys(config) {
                // A key that another process created may never become visible in this context.
                Ok(conn) if searches == 0 && lacks_prepared_key(&conn, config) => {
                    searches = MAX_KEY_SEARCHES;
                    self.restart_context()?;
                    continue;
                }
                Ok(conn) => {
                    self.pinned_config = Some(config.clone());
                    self.install_connection(conn);
                    return Ok(());
                }
                Err(error) => error,
            };

            searches += 1;
            match &error {
                // A key that another process created may never become visible in this context, and
                // a token may fail briefly while another process logs in.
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
                | HsmError::Overloaded
                | HsmError::Misconfigured { .. } => return Err(error),
                HsmError::Unavailable { .. }
                | HsmError::Timeout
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

    /// Returns a copy of the current connection, with the next generation and the keys of `config`.
    fn connection_with_keys(&self, config: &SealConfig) -> Result<HsmConnection, HsmError> {
        let current = self
            .shared
            .gate
            .latest_connection()
            .ok_or_else(|| self.shared.call_error())?;
        self.restart_hang_timer();
        let _guard = current.acquire_call_lock();
        Ok(HsmConnection {
            generation: self.generation + 1,
            login_generation: current.login_generation,
            context_id: current.context_id,
            pkcs11: current.pkcs11.clone(),
            lib: current.lib.clone(),
            single_part: current.single_part,
            slot: current.slot,
            token: current.token.clone(),
            reports_login: current.reports_login,
            force_rw_session: current.force_rw_session,
            rsa_encrypt_local: current.rsa_encrypt_local,
            call_lock: current.call_lock.clone(),
            method_detection_lock: Mutex::default(),
            has_low_session_limit: current.has_low_session_limit,
            keys: self
                .resolve_keys(&current, config)
                .map_err(into_hsm_error)?,
        })
    }

    /// Runs recovery level C deliberately, on a healthy connection.
    fn restart_context(&mut self) -> Result<(), HsmError> {
        self.shared.hold_calls();
        self.reinitialize()
            .inspect_err(|error| self.mark_connection_lost(error.clone()))
    }

    fn mark_connection_lost(&self, error: HsmError) {
        self.shared
            .reject_calls(health_for_error(error, Instant::now()));
    }

    /// Queues the probes for an idle or stuck HSM. Busy workers run due
    /// probes themselves.
    fn queue_probe_if_idle(&self) {
        let is_idle =
            self.shared.gate.current_connection().is_some() && self.shared.jobs.is_empty();
        if is_idle && (self.shared.claim_probe() || self.shared.health() == SealHealth::Stuck) {
            self.submit(ProbeTask);
        }
        if is_idle && let Some(probe) = self.shared.claim_encryption_probe() {
            self.submit_job(probe);
        }
    }

    /// Resumes using an inactive key that was missing or wrong at the last connection, and has
    /// reappeared.
    fn find_missing_keys(&mut self) {
        if self.last_searched.elapsed() < KEY_SEARCH_INTERVAL
            || self.shared.health() != SealHealth::Ok
        {
            return;
        }
        self.last_searched = Instant::now();
        let (Some(conn), Some(config)) =
            (self.shared.gate.current_connection(), &self.pinned_config)
        else {
            return;
        };

        let mut missing = (config.keys().iter()).filter(|key| conn.key(key.version).is_none());
        let has_reappeared = missing.any(|key| {
            let _guard = conn.acquire_call_lock();
            self.restart_hang_timer();
            find::resolve_key(&conn, config, key, &self.shared.config).is_ok()
        });
        let refreshed = if has_reappeared {
            self.connection_with_keys(config).ok()
        } else {
            None
        };
        self.shared.set_connector_in_module(false);

        // A worker may have closed the gate meanwhile.
        if let Some(conn) = refreshed
            && self.shared.gate.current_connection().is_some()
        {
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

    /// Queues a background job that no caller waits for.
    fn submit(&self, task: impl job::HsmTask + 'static) {
        self.submit_job(HsmJob::background(task, self.shared.config.call_deadline));
    }

    fn submit_job(&self, job: HsmJob) {
        let Some(sender) = self.job_sender.upgrade() else {
            return;
        };
        // A full queue holds more urgent work, and this job is submitted again later.
        let _ = sender.try_send(job);
    }

    /// Wipes the PIN, finalizes the context if possible, and abandons anything that would block.
    fn shut_down(mut self, inbox: ConnectorInbox) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        self.shared.jobs.close();
        *lock(&self.shared.pin) = None;

        for ConnectorCommand::Open { reply, .. } in inbox.commands {
            // The caller may have stopped waiting.
            let _ = reply.send(Err(shutting_down()));
        }

        self.shared.gate.close(WhileClosed::RejectCalls);
        let timeout = self.shared.config.call_deadline.min(Duration::from_secs(1));
        if self.shared.gate.wait_until_drained(timeout) {
            if let Err(error) = self.finalize() {
                tracing::debug!(%error, "failed to finalize the PKCS#11 module");
            }
        } else {
            tracing::warn!("a call into the PKCS#11 module does not return; abandoning it");
        }

        // The library stays loaded: code of a call that has not returned may still run in it.
        std::mem::forget(self.module.take());
        if let Some(done) = inbox.shutdown_reply {
            // The caller may have stopped waiting.
            let _ = done.send(());
        }
    }
}

/// Whether `config` has a prepared key that was not found.
fn lacks_prepared_key(conn: &HsmConnection, config: &SealConfig) -> bool {
    let prepared = config.prepared();
    prepared.is_some_and(|key| conn.key(key.version).is_none())
}

/// Requests a new seed from the HSM.
struct ReseedTask(SeedSink);

impl job::HsmTask for ReseedTask {
    fn run(&mut self, _: &HsmConnection, session: &Session) -> Result<(), HsmFault> {
        draw_seed(session, &self.0)
    }

    fn finish(self: Box<Self>, outcome: Result<(), HsmError>) {
        if let Err(error) = outcome {
            tracing::warn!(
                %error,
                "failed to get new entropy from the HSM; the previous seed stays in use"
            );
        }
    }

    fn is_abandoned(&self) -> bool {
        false
    }
}

/// Passes a seed from the HSM to `seed_sink`. Rejects a seed whose bytes are all equal.
pub(crate) fn draw_seed(session: &Session, seed_sink: &SeedSink) -> Result<(), HsmFault> {
    let mut seed = Zeroizing::new([0; SEED_LEN]);
    match busy::retry(|| session.generate_random_slice(&mut *seed)) {
        Ok(()) if seed.iter().min() != seed.iter().max() => {
            seed_sink(&*seed);
            Ok(())
        }
        Ok(())
        | Err(Pkcs11Error::Pkcs11(RvError::RandomNoRng | RvError::FunctionNotSupported, _)) => {
            Err(misconfigured_fault(
                "the token returns no random numbers; allow this user to generate them, or remove \
             entropy \"seal\""
                    .to_owned(),
            ))
        }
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
        // A call that does not return prevents finalizing the context.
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
