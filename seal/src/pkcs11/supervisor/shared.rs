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

use super::{gate::Gate, job::Job};
use crate::{
    config::SealConfig,
    error::{Health, HsmError, stopping},
    pkcs11::{config::HsmConfig, keys::conn::Conn, login::guard},
    secret::SecretString,
    sync::lock,
};

/// Calls given up on before the HSM counts as stuck; each costs a thread until it returns.
const MAX_GIVEN_UP: usize = 4;
/// How often the active key is proved, however busy the HSM is. The manual states it.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// What is asked of the connector.
pub(crate) enum Order {
    /// Verify these keys now and at each reconnect.
    Open {
        config: Box<SealConfig>,
        /// Look for them though they are open.
        again: bool,
        reply: oneshot::Sender<Result<(), HsmError>>,
    },
}

/// The connector's inbox.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) orders: Vec<Order>,
    /// A broken connection, and whether only its login is gone.
    pub(crate) broken: Option<Broken>,
    pub(crate) shutdown: Option<oneshot::Sender<()>>,
    pub(crate) stop: bool,
}

/// What a worker found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Broken {
    /// Of the connection it was seen on.
    pub(crate) generation: u64,
    /// Whether logging in again on the same context may do.
    pub(crate) soft: bool,
    /// Whether the HSM has dropped the login.
    pub(crate) login: bool,
    /// Whether the HSM has responded, and the key has failed its proof.
    pub(crate) failed_proof: bool,
}

impl Broken {
    /// `conn` needs a new context.
    pub(crate) fn of(conn: &Conn) -> Self {
        Self {
            generation: conn.generation,
            soft: false,
            login: false,
            failed_proof: false,
        }
    }
}

/// Takes the seeds that the HSM gives.
pub(crate) type SeedSink = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// One worker thread.
struct Seat {
    /// When its current call began, and how long it may take.
    call: Option<(Instant, Duration)>,
    given_up: bool,
}

pub(crate) struct Shared {
    pub(crate) config: Arc<HsmConfig>,
    pub(crate) pin: Mutex<Option<SecretString>>,
    pub(crate) gate: Gate,
    pub(crate) jobs: async_channel::Receiver<Job>,
    health: watch::Sender<Health>,
    inbox: Mutex<Inbox>,
    rung: Condvar,
    seats: Mutex<BTreeMap<u64, Seat>>,
    next_seat: AtomicU64,
    pub(crate) stopping: AtomicBool,
    /// A cluster's first key was made, and has not been seen in another context yet.
    pub(crate) first_key_made: AtomicBool,
    /// Another process has seen a key that this context does not show.
    pub(crate) is_stale: AtomicBool,
    /// A key has failed its proof, and no connection has been admitted since.
    pub(crate) failed_proof: AtomicBool,
    /// When the last probe was begun, or the last connection was admitted.
    pub(crate) probed: Mutex<Instant>,
    started: Instant,
    /// Milliseconds after `started`.
    last_success: AtomicU64,
    /// The connector's call in progress.
    pub(crate) connecting: Mutex<Option<Instant>>,
    /// When the last login began, unless it has succeeded.
    login: Mutex<Option<Instant>>,
}

impl Shared {
    pub(crate) fn new(
        config: Arc<HsmConfig>,
        pin: SecretString,
        jobs: async_channel::Receiver<Job>,
    ) -> Self {
        Self {
            config,
            pin: Mutex::new(Some(pin)),
            gate: Gate::default(),
            jobs,
            health: watch::Sender::new(Health::Connecting),
            inbox: Mutex::default(),
            rung: Condvar::new(),
            seats: Mutex::default(),
            next_seat: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            first_key_made: AtomicBool::new(false),
            is_stale: AtomicBool::new(false),
            failed_proof: AtomicBool::new(false),
            probed: Mutex::new(Instant::now()),
            started: Instant::now(),
            last_success: AtomicU64::new(0),
            connecting: Mutex::default(),
            login: Mutex::default(),
        }
    }

    pub(crate) fn health(&self) -> Health {
        self.health.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Health> {
        self.health.subscribe()
    }

    /// Changes health and logs the change, once per reason.
    pub(crate) fn set_health(&self, new: Health) {
        self.health.send_if_modified(|health| {
            let new = new.after(health);
            if *health == new {
                return false;
            }
            match &new {
                Health::Ok => tracing::info!("the HSM is connected"),
                Health::Connecting | Health::Locked => {}
                Health::Down { .. } => tracing::warn!("the HSM is {new}"),
                Health::Stuck => tracing::warn!("the HSM is stuck: {new}"),
                Health::PinRefused { .. } | Health::Misconfigured { .. } => {
                    tracing::error!("the HSM: {new}");
                }
            }
            *health = new;
            true
        });
    }

    /// Why calls are refused now.
    pub(crate) fn refusal(&self) -> HsmError {
        if self.stopping.load(Ordering::Relaxed) {
            return stopping();
        }
        self.health().refusal().unwrap_or(HsmError::Unavailable {
            why: "the connection is being reestablished".to_owned(),
        })
    }

    /// A worker has found its connection broken: refuse calls and have it remade.
    pub(crate) fn report(&self, broken: Broken, why: &str) {
        let mut inbox = lock(&self.inbox);
        let current = self.gate.current().map(|conn| conn.generation);
        if current != Some(broken.generation) {
            return;
        }
        self.gate.close(false);
        self.failed_proof
            .fetch_or(broken.failed_proof, Ordering::Relaxed);
        self.set_health(Health::Down {
            since: Instant::now(),
            why: why.to_owned(),
        });
        inbox.broken = Some(broken);
        self.rung.notify_all();
    }

    /// A call has come back with a result.
    pub(crate) fn succeeded(&self) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_success.store(now, Ordering::Relaxed);
        if self.gate.current().is_some() && matches!(*self.health.borrow(), Health::Stuck) {
            self.set_health(Health::Ok);
        }
    }

    /// Whether a probe is due. Only one caller is told so, and must see to it.
    pub(crate) fn claim_probe(&self) -> bool {
        let mut probed = lock(&self.probed);
        let is_due = probed.elapsed() >= PROBE_EVERY;
        if is_due {
            *probed = Instant::now();
        }
        is_due
    }

    pub(crate) fn has_failed_proof(&self) -> bool {
        self.failed_proof.load(Ordering::Relaxed)
    }

    /// How long ago the HSM last answered a call.
    fn idle(&self) -> Duration {
        let last = Duration::from_millis(self.last_success.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(last)
    }

    pub(crate) fn order(&self, order: Order) {
        lock(&self.inbox).orders.push(order);
        self.rung.notify_all();
    }

    /// Asks the connector to end; `done` is dropped or told when it has.
    pub(crate) fn shut_down(&self, done: oneshot::Sender<()>) {
        self.stopping.store(true, Ordering::Relaxed);
        let mut inbox = lock(&self.inbox);
        inbox.stop = true;
        inbox.shutdown = Some(done);
        self.rung.notify_all();
    }

    /// Takes what is in the inbox, waiting up to `patience` for something to be there.
    pub(crate) fn take_inbox(&self, patience: Duration) -> Inbox {
        let inbox = lock(&self.inbox);
        let (mut inbox, _) = self
            .rung
            .wait_timeout_while(inbox, patience, |inbox| {
                inbox.orders.is_empty() && inbox.broken.is_none() && !inbox.stop
            })
            .unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *inbox)
    }

    /// A new worker's number.
    pub(crate) fn take_seat(&self) -> u64 {
        let id = self.next_seat.fetch_add(1, Ordering::Relaxed);
        lock(&self.seats).insert(
            id,
            Seat {
                call: None,
                given_up: false,
            },
        );
        id
    }

    pub(crate) fn leave_seat(&self, id: u64) {
        lock(&self.seats).remove(&id);
    }

    pub(crate) fn call_begins(&self, id: u64, limit: Duration) {
        if let Some(seat) = lock(&self.seats).get_mut(&id) {
            seat.call = Some((Instant::now(), limit));
        }
    }

    /// Whether the worker was given up meanwhile and must end.
    pub(crate) fn call_ended(&self, id: u64) -> bool {
        match lock(&self.seats).get_mut(&id) {
            Some(seat) => {
                seat.call = None;
                seat.given_up
            }
            None => true,
        }
    }

    /// Gives up workers whose call does not return; says how many new ones are wanted.
    pub(crate) fn watch(&self) -> usize {
        let mut seats = lock(&self.seats);
        let mut given_up = seats.values().filter(|seat| seat.given_up).count();
        // A caller has given up (at half the limit), and nothing was answered meanwhile: the next ones need not wait as long.
        let mut calls = seats.values().filter_map(|seat| seat.call);
        let mut stuck = self.health() == Health::Ok
            && calls.any(|(since, limit)| {
                since.elapsed() > limit / 2 && self.idle() >= since.elapsed()
            });
        for seat in seats.values_mut().filter(|seat| !seat.given_up) {
            if seat
                .call
                .is_some_and(|(since, limit)| since.elapsed() > limit)
            {
                if given_up < MAX_GIVEN_UP {
                    seat.given_up = true;
                    given_up += 1;
                } else {
                    stuck = true;
                }
            }
        }
        let serving = seats.values().filter(|seat| !seat.given_up).count();
        drop(seats);
        let patience = self.config.call_deadline.saturating_mul(2);
        let connector = *lock(&self.connecting);
        if stuck || connector.is_some_and(|since| since.elapsed() > patience) {
            self.set_health(Health::Stuck);
        }
        self.config.threads().saturating_sub(serving)
    }

    /// Whether a call has been inside the module for longer than any may. Only the oldest counts: others may wait behind it.
    pub(crate) fn hangs(&self) -> bool {
        let patience = self.config.call_deadline.saturating_mul(2);
        let connector = lock(&self.connecting).map(|since| (since, patience));
        let oldest = lock(&self.seats)
            .values()
            .filter_map(|seat| seat.call)
            .chain(connector)
            .min();
        oldest.is_some_and(|(since, limit)| since.elapsed() > limit)
    }

    /// Notes that a login begins, or has succeeded.
    pub(crate) fn login_pending(&self, pending: bool) {
        *lock(&self.login) = pending.then(Instant::now);
    }

    /// Whether the end of this process would cut a login off, or the PIN guard's pause after one short.
    pub(crate) fn is_login_pending(&self) -> bool {
        lock(&self.login).is_some_and(|began| began.elapsed() < guard::PAUSE)
    }

    /// Notes that the connector enters the module, or has left it.
    pub(crate) fn connector_inside(&self, inside: bool) {
        *lock(&self.connecting) = inside.then(Instant::now);
    }
}

/// Waits out the first attempt to connect; refuses at once in any other state than `Ok`.
pub(crate) async fn admitted(
    mut health: watch::Receiver<Health>,
    until: Instant,
) -> Result<(), HsmError> {
    let settled = health.wait_for(|health| *health != Health::Connecting);
    // A time-out leaves `Connecting`, which is refused below.
    let _ = tokio::time::timeout_at(until.into(), settled).await;
    health.borrow().refusal().map_or(Ok(()), Err)
}
