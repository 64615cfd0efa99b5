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
    job::{self, Job, Probe},
    shared::{Broken, Inbox, Order, SeedSink, Shared},
};
use crate::{
    config::SealConfig,
    entropy::SEED_LEN,
    error::{Fault, Health, HsmError, brief, misconfigured_fault, stopping, to_error, unavailable},
    pkcs11::{
        keys::{conn::Conn, find, proof},
        login::{
            guard::PinGuard,
            library::{self, Locking},
            session, token,
        },
    },
    sync::lock,
};

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The first seconds of an outage are retried fast: SoftHSM loses sight of a token while another process logs in.
const FAST_FOR: Duration = Duration::from_secs(10);
const FAST_PAUSE: Duration = Duration::from_millis(500);
/// How often inactive keys that are missing are looked for.
const SEARCH_EVERY: Duration = Duration::from_secs(10);
/// How often an HSM that gives entropy is asked for more.
const RESEED_AFTER: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_secs(1);
/// More lost logins than this within [`FLAPPING`], and the next one waits: an HSM that drops logins may count them.
const MAX_LOST_LOGINS: usize = 3;
const FLAPPING: Duration = Duration::from_secs(60);
/// How often a key that is not seen is looked for again in a new context.
const LOOKS: u32 = 3;

pub(crate) struct Connector {
    shared: Arc<Shared>,
    sender: async_channel::WeakSender<Job>,
    module: Option<Pkcs11>,
    /// Where it was loaded from: the configured path may be a link, and lead elsewhere by now.
    lib: PathBuf,
    initialized: bool,
    /// Carries the login of the context.
    login: Option<Session>,
    pinned: Option<SealConfig>,
    generation: u64,
    epoch: u64,
    locking: Locking,
    /// See [`Conn::serial`]; one for all connections, because calls on an old one may still run.
    serial: Arc<Mutex<()>>,
    lost_logins: VecDeque<Instant>,
    guard: PinGuard,
    /// Attempts since the connection was lost.
    failures: u32,
    seeds: SeedSink,
    /// When the last seed was asked for.
    seeded: Instant,
    /// When missing keys were last looked for.
    searched: Instant,
}

/// The token that was found.
#[derive(Clone, Copy)]
struct Token {
    slot: Slot,
    /// See [`Conn::few_sessions`].
    few_sessions: bool,
}

/// Whether C_Initialize has preceded a login.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    New,
    Kept,
}

/// Why waiting ended.
enum Woken {
    Time,
    Stop,
}

impl Connector {
    pub(crate) fn new(
        shared: Arc<Shared>,
        sender: async_channel::WeakSender<Job>,
        pinned: Option<SealConfig>,
        seeds: SeedSink,
    ) -> Self {
        let guard = PinGuard::new(shared.config.pin_guard.clone());
        Self {
            guard,
            shared,
            sender,
            module: None,
            lib: PathBuf::new(),
            initialized: false,
            login: None,
            pinned,
            generation: 0,
            epoch: 0,
            locking: Locking::Module,
            serial: Arc::default(),
            lost_logins: VecDeque::new(),
            failures: 0,
            seeds,
            seeded: Instant::now(),
            searched: Instant::now(),
        }
    }

    pub(crate) fn run(mut self) {
        let mut stop = matches!(self.reconnect(None), Woken::Stop);
        while !stop {
            let inbox = self.shared.take_inbox(TICK);
            stop = match (inbox.stop || self.is_orphaned(), inbox.broken) {
                (true, _) => {
                    self.end(inbox);
                    return;
                }
                (false, Some(broken)) if broken.generation == self.generation => {
                    self.refuse_orders(inbox.orders);
                    matches!(self.reconnect(Some(broken)), Woken::Stop)
                }
                (false, _) => self
                    .carry_out(inbox.orders)
                    .is_some_and(|woken| matches!(woken, Woken::Stop)),
            };
            self.probe();
            if !stop {
                self.find_missing_keys();
            }
            self.reseed();
        }
        let inbox = self.shared.take_inbox(Duration::ZERO);
        self.end(inbox);
    }

    /// Whether every handle is gone.
    fn is_orphaned(&self) -> bool {
        self.shared.jobs.is_closed()
    }

    /// Connects, over and over, until it succeeds.
    fn reconnect(&mut self, broken: Option<Broken>) -> Woken {
        let began = Instant::now();
        self.failures = 0;
        let mut soft = broken.is_some_and(|broken| broken.soft);
        if broken.is_some_and(|broken| broken.login) {
            self.lost_logins.push_back(began);
        }
        loop {
            if let Some(wait) = self.wait_for_login() {
                self.shared.set_health(Health::Down {
                    since: began,
                    why: "the HSM drops the login repeatedly; waiting a minute".to_owned(),
                });
                if matches!(self.pause(wait), Woken::Stop) {
                    return Woken::Stop;
                }
            }
            let outcome = if std::mem::take(&mut soft) {
                self.log_in_again()
            } else {
                self.start_over()
            };
            self.shared.connector_inside(false);
            match outcome {
                Ok(()) => return Woken::Time,
                Err(error) => self.shared.set_health(health_of(error, began)),
            }
            let pause = self.next_pause(began);
            if matches!(self.pause(pause), Woken::Stop) {
                return Woken::Stop;
            }
        }
    }

    /// How long the next login must wait because too many were lost.
    fn wait_for_login(&mut self) -> Option<Duration> {
        self.lost_logins.retain(|at| at.elapsed() < FLAPPING);
        if self.lost_logins.len() <= MAX_LOST_LOGINS {
            return None;
        }
        let oldest = self.lost_logins.front()?;
        Some(FLAPPING.saturating_sub(oldest.elapsed()))
    }

    fn next_pause(&mut self, began: Instant) -> Duration {
        let doubled = FIRST_PAUSE.saturating_mul(1 << self.failures.min(10));
        self.failures += 1;
        let cap = if began.elapsed() < FAST_FOR {
            FAST_PAUSE
        } else {
            LONGEST_PAUSE
        };
        // ± 50 %, so that nodes do not hammer a shared HSM in step.
        doubled.min(cap).mul_f64(rand::random_range(0.5..1.5))
    }

    /// Waits, answering orders meanwhile.
    fn pause(&mut self, length: Duration) -> Woken {
        let until = Instant::now() + length;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let inbox = self.shared.take_inbox(left.min(TICK));
            self.refuse_orders(inbox.orders);
            if inbox.stop || self.is_orphaned() {
                if let Some(done) = inbox.shutdown {
                    self.shared.shut_down(done);
                }
                return Woken::Stop;
            }
            if left.is_zero() {
                return Woken::Time;
            }
        }
    }

    fn refuse_orders(&self, orders: Vec<Order>) {
        for Order::Open { reply, .. } in orders {
            // The caller may have gone.
            let _ = reply.send(Err(self.shared.refusal()));
        }
    }

    /// Rung B. The old login session is forgotten: closing it could end the login.
    fn log_in_again(&mut self) -> Result<(), HsmError> {
        self.enter();
        let module = self
            .module
            .clone()
            .ok_or_else(|| unavailable("the PKCS#11 module is not loaded"))?;
        // Calls on the old connection may still run.
        let serial = Arc::clone(&self.serial);
        let _alone = (self.locking == Locking::Ours)
            .then(|| serial.lock().unwrap_or_else(PoisonError::into_inner));
        let token = self.log_in(&module)?;
        self.publish(&module, token, Context::Kept)
    }

    /// Rung C.
    fn start_over(&mut self) -> Result<(), HsmError> {
        self.finalize(false)?;
        let module = match &self.module {
            Some(module) => module.clone(),
            None => {
                self.enter();
                self.lib = library::checked_path(&self.shared.config.lib)?;
                let module = library::load(&self.lib)?;
                self.module = Some(module.clone());
                module
            }
        };
        self.enter();
        self.locking =
            library::initialize(&module, self.shared.config.module_parameters.as_deref())?;
        self.initialized = true;
        self.epoch += 1;
        let token = self.log_in(&module)?;
        self.publish(&module, token, Context::New)
    }

    /// Finds the token and logs in; the login lasts as long as its session.
    fn log_in(&mut self, module: &Pkcs11) -> Result<Token, HsmError> {
        self.enter();
        let (slot, info) = token::find(module, &self.lib, &self.shared.config)?;
        self.enter();
        let session = {
            let pin = self
                .shared
                .pin
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let pin = pin.as_ref().ok_or_else(stopping)?;
            let shared = &self.shared;
            let begins = || shared.login_pending(true);
            let session = session::log_in(
                module,
                slot,
                &info,
                &shared.config,
                pin,
                &mut self.guard,
                begins,
            )?;
            // First, or a slow login would look like a hang for a moment.
            shared.connector_inside(true);
            shared.login_pending(false);
            session
        };
        self.login = Some(session);
        Ok(Token {
            slot,
            few_sessions: self.has_few_sessions(&info),
        })
    }

    /// Proves the cluster's keys, if they are known, and lets workers in.
    fn publish(&mut self, module: &Pkcs11, token: Token, context: Context) -> Result<(), HsmError> {
        self.enter();
        let mut conn = Conn {
            generation: self.generation + 1,
            epoch: self.epoch,
            pkcs11: module.clone(),
            slot: token.slot,
            force_rw: self.shared.config.force_rw_session,
            rsa_encrypt_local: self.shared.config.rsa_encrypt_local,
            serial: (token.few_sessions || self.locking == Locking::Ours)
                .then(|| Arc::clone(&self.serial)),
            trial: Mutex::default(),
            few_sessions: token.few_sessions,
            keys: Vec::new(),
        };
        match &self.pinned {
            Some(config) => {
                let proved = self.prove(&mut conn, config);
                // In an old context, an outage may look like a missing key.
                if context == Context::New && proved.as_ref().is_err_and(proof::is_failed_proof) {
                    self.shared.failed_proof.store(true, Ordering::Relaxed);
                }
                proved.map_err(to_error)?;
            }
            None => proof::check(&conn).map_err(to_error)?,
        }
        if self.shared.config.gives_entropy {
            let session = conn.open_session(false).map_err(Fault::from);
            session
                .and_then(|session| draw_seed(&session, &self.seeds))
                .map_err(to_error)?;
            self.seeded = Instant::now();
        }
        self.admit(conn);
        Ok(())
    }

    /// Finds and proves the keys of `conn`.
    fn prove(&self, conn: &mut Conn, config: &SealConfig) -> Result<(), Fault> {
        conn.keys = find::resolve(conn, config, &self.shared.config)?;
        // The failed proof may have been that of an encryption, which the canary does not repeat.
        if let Some(key) = conn.active().filter(|_| self.shared.has_failed_proof())
            && let Err(Fault::Module(error)) = proof::self_test(conn, &key.handles)
            && proof::is_failed_decryption(&error)
        {
            return Err(error.into());
        }
        Ok(())
    }

    /// Whether the token has no session for every worker beside the login and a check.
    fn has_few_sessions(&self, info: &TokenInfo) -> bool {
        let wanted = self.shared.config.threads() as u64 + 2;
        matches!(info.max_session_count(), Limit::Max(most) if most < wanted)
    }

    fn admit(&mut self, conn: Conn) {
        self.generation = conn.generation;
        self.shared.failed_proof.store(false, Ordering::Relaxed);
        *lock(&self.shared.probed) = Instant::now();
        self.shared.gate.publish(Arc::new(conn));
        self.shared.succeeded();
        self.shared.set_health(Health::Ok);
    }

    /// Ends the context, once nobody is inside it.
    fn finalize(&mut self, remade_at_once: bool) -> Result<(), HsmError> {
        self.shared.gate.close(remade_at_once);
        let patience = self.shared.config.call_deadline.saturating_mul(2);
        if !self.shared.gate.drained(patience) {
            self.shared.set_health(Health::Stuck);
            return Err(HsmError::Timeout);
        }
        // Its context ends with it.
        self.login = None;
        if std::mem::take(&mut self.initialized)
            && let Some(module) = self.module.clone()
        {
            self.enter();
            if let Err(error) = module.finalize() {
                tracing::debug!(error = brief(&error), "C_Finalize failed");
                // The context may still be there, and C_Initialize refused until it has ended.
                self.initialized = true;
            }
        }
        Ok(())
    }

    fn enter(&self) {
        self.shared.connector_inside(true);
    }

    fn carry_out(&mut self, orders: Vec<Order>) -> Option<Woken> {
        let mut woken = None;
        for Order::Open {
            config,
            again,
            reply,
        } in orders
        {
            if reply.is_closed() {
                continue;
            }
            let outcome = self.open(&config, again);
            self.shared.connector_inside(false);
            let lost = self.shared.gate.current().is_none();
            // The caller may have gone.
            let _ = reply.send(outcome);
            if lost {
                woken = Some(self.reconnect(None));
            }
        }
        woken
    }

    /// Pins `config`'s keys.
    fn open(&mut self, config: &SealConfig, again: bool) -> Result<(), HsmError> {
        let current = self
            .shared
            .gate
            .current()
            .ok_or_else(|| self.shared.refusal())?;
        if !again && self.pinned.as_ref() == Some(config) && !current.keys.is_empty() {
            return Ok(());
        }
        // A key that does not outlast the context it was made in would take the cluster with it at the first restart.
        let is_stale = self.shared.is_stale.swap(false, Ordering::Relaxed);
        if is_stale || self.shared.first_key_made.load(Ordering::Relaxed) {
            self.restart_context()?;
            self.shared.first_key_made.store(false, Ordering::Relaxed);
        }
        let mut looked = 0;
        loop {
            let error = match self.look(config) {
                // As below: a new key may be invisible to this context for good.
                Ok(conn) if looked == 0 && lacks_prepared(&conn, config) => {
                    looked = LOOKS;
                    self.restart_context()?;
                    continue;
                }
                Ok(conn) => {
                    self.pinned = Some(config.clone());
                    self.admit(conn);
                    return Ok(());
                }
                Err(error) => error,
            };
            looked += 1;
            match &error {
                // A key that another process made may be invisible to this context for good.
                // And one that is logged in to by another process may be out of order for a moment.
                HsmError::KeyMissing { .. }
                | HsmError::KeyForeign { .. }
                | HsmError::Unavailable { .. }
                    if looked < LOOKS =>
                {
                    std::thread::sleep(FIRST_PAUSE.saturating_mul(looked));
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
                    self.lose(error.clone());
                    return Err(error);
                }
            }
        }
    }

    /// The current connection, with `config`'s keys.
    fn look(&self, config: &SealConfig) -> Result<Conn, HsmError> {
        let current = self
            .shared
            .gate
            .current()
            .ok_or_else(|| self.shared.refusal())?;
        self.enter();
        let _alone = current.lock();
        Ok(Conn {
            generation: self.generation + 1,
            epoch: current.epoch,
            pkcs11: current.pkcs11.clone(),
            slot: current.slot,
            force_rw: current.force_rw,
            rsa_encrypt_local: current.rsa_encrypt_local,
            serial: current.serial.clone(),
            trial: Mutex::default(),
            few_sessions: current.few_sessions,
            keys: find::resolve(&current, config, &self.shared.config).map_err(to_error)?,
        })
    }

    /// Rung C on purpose, while all is well.
    fn restart_context(&mut self) -> Result<(), HsmError> {
        let restarted = self.finalize(true).and_then(|()| self.start_over());
        restarted.inspect_err(|error| self.lose(error.clone()))
    }

    fn lose(&self, error: HsmError) {
        self.shared.gate.close(false);
        self.shared.set_health(health_of(error, Instant::now()));
    }

    /// Queues a probe for an idle or stuck HSM. Busy workers claim the probe themselves.
    fn probe(&self) {
        let is_idle = self.shared.gate.current().is_some() && self.shared.jobs.is_empty();
        if is_idle && (self.shared.claim_probe() || self.shared.health() == Health::Stuck) {
            self.submit(Probe);
        }
    }

    /// Takes an inactive key into use that was missing or wrong at the last connection, and is back.
    fn find_missing_keys(&mut self) {
        if self.searched.elapsed() < SEARCH_EVERY || self.shared.health() != Health::Ok {
            return;
        }
        self.searched = Instant::now();
        let (Some(conn), Some(config)) = (self.shared.gate.current(), &self.pinned) else {
            return;
        };
        let mut missing = (config.keys().iter()).filter(|key| conn.key(key.version).is_none());
        let is_back = missing.any(|key| {
            let _alone = conn.lock();
            self.enter();
            find::resolve_one(&conn, config, key, &self.shared.config).is_ok()
        });
        let found = is_back.then(|| self.look(config));
        self.shared.connector_inside(false);
        // A worker may have closed the gate meanwhile.
        if let Some(Ok(conn)) = found.filter(|_| self.shared.gate.current().is_some()) {
            self.admit(conn);
        }
    }

    fn reseed(&mut self) {
        let due = self.shared.config.gives_entropy && self.seeded.elapsed() >= RESEED_AFTER;
        if due && self.shared.health() == Health::Ok {
            self.seeded = Instant::now();
            self.submit(Reseed(Arc::clone(&self.seeds)));
        }
    }

    /// Queues a job that nobody waits for.
    fn submit(&self, run: impl job::Run + 'static) {
        let Some(sender) = self.sender.upgrade() else {
            return;
        };
        let job = Job::background(run, self.shared.config.call_deadline);
        // A full queue has more urgent work, and this comes again.
        let _ = sender.try_send(job);
    }

    /// Forgets what would block, ends the context if it can, wipes the PIN.
    fn end(mut self, inbox: Inbox) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        self.shared.jobs.close();
        *self
            .shared
            .pin
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = None;
        for Order::Open { reply, .. } in inbox.orders {
            // The caller may have gone.
            let _ = reply.send(Err(stopping()));
        }
        self.shared.gate.close(false);
        let patience = self.shared.config.call_deadline.min(Duration::from_secs(1));
        if self.shared.gate.drained(patience) {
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
fn lacks_prepared(conn: &Conn, config: &SealConfig) -> bool {
    let prepared = config.prepared();
    prepared.is_some_and(|key| conn.key(key.version).is_none())
}

/// Asks for a seed.
struct Reseed(SeedSink);

impl job::Run for Reseed {
    fn run(&mut self, _: &Conn, session: &Session) -> Result<(), Fault> {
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

fn draw_seed(session: &Session, seeds: &SeedSink) -> Result<(), Fault> {
    let mut seed = Zeroizing::new([0; SEED_LEN]);
    match session.generate_random_slice(&mut *seed) {
        Ok(()) if seed.iter().min() != seed.iter().max() => {
            seeds(&*seed);
            Ok(())
        }
        Ok(()) | Err(Pkcs11Error::Pkcs11(RvError::RandomNoRng | RvError::FunctionNotSupported, _)) => Err(misconfigured_fault(
            "the token returns no random numbers; allow this user to generate them, or remove entropy \"seal\"".to_owned(),
        )),
        Err(error) => Err(error.into()),
    }
}

fn health_of(error: HsmError, since: Instant) -> Health {
    match error {
        HsmError::PinRefused { why } => Health::PinRefused { why },
        HsmError::Misconfigured { why } => Health::Misconfigured { why },
        error @ (HsmError::KeyMissing { .. }
        | HsmError::KeyDuplicate { .. }
        | HsmError::KeyForeign { .. }) => Health::Misconfigured {
            why: error.to_string(),
        },
        HsmError::Unavailable { why } => Health::Down { since, why },
        // A call that does not return keeps the context from being ended.
        HsmError::Timeout => Health::Stuck,
        error @ (HsmError::Overloaded
        | HsmError::Rejected
        | HsmError::Locked
        | HsmError::KeyServer { .. }
        | HsmError::KeyUnknown { .. }) => Health::Down {
            since,
            why: error.to_string(),
        },
    }
}
