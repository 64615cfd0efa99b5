//! The simulated counterpart of `runtime.rs`: all nodes on one thread, with virtual time and one
//! seed.
//!
//! In: a seed and a scenario, which starts nodes as [`Process`]es and injects faults. Out: a
//! fingerprint of the run.
//!
//! Invariants
//! - The same build, seed and scenario give the same run.
//! - Time advances only while every task waits, so the load of the real machine changes nothing.

mod net;

use std::{
    cell::RefCell,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    net::SocketAddr,
    ops::Range,
    time::Duration,
};

use openraft::rt::deterministic_rng::DeterministicRng;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
pub(crate) use tokio::time::Instant;
use tokio::{
    runtime::{Builder, RngSeed},
    sync::watch,
    task::JoinHandle,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::net::Tcp;
pub use self::net::{TcpListener, TcpStream, cut, heal, reset_connections, set_latency};

pub(crate) type RaftRuntime = DeterministicRng<openraft_rt_tokio::TokioRuntime>;

/// The state of one simulated run.
struct World {
    rng: SmallRng,
    start: Instant,
    /// Accumulates the run's fingerprint.
    trace: DefaultHasher,
    bug: Option<Bug>,
    network: net::Network,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            rng: SmallRng::seed_from_u64(seed),
            start: Instant::now(),
            trace: DefaultHasher::new(),
            bug: None,
            network: net::Network::new(),
        }
    }
}

thread_local! {
    static WORLD: RefCell<World> = RefCell::new(World::new(0));
}

tokio::task_local! {
    static PROCESS: Process;
}

/// Runs `scenario`, and returns a hash of the time of every random choice and of all that was
/// [`record`]ed.
///
/// # Errors
/// If tokio cannot create a runtime.
pub fn run(seed: u64, scenario: impl Future<Output = ()>) -> io::Result<u64> {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&seed.to_be_bytes()))
        .build()?;
    Ok(runtime.block_on(async {
        WORLD.set(World::new(seed));
        seeded(scenario).await;
        WORLD.with_borrow(|world| world.trace.finish())
    }))
}

/// Virtual time since the run began.
pub fn elapsed() -> Duration {
    WORLD.with_borrow(|world| world.start.elapsed())
}

/// Adds `event` and its time to the run's fingerprint.
pub fn record(event: impl Hash) {
    let timed = (elapsed(), event);
    WORLD.with_borrow_mut(|world| timed.hash(&mut world.trace));
}

/// The next seeded random number in `range`, which must not be empty.
pub fn choose(range: Range<u64>) -> u64 {
    record(&range);
    WORLD.with_borrow_mut(|world| world.rng.random_range(range))
}

/// Sleeps for a number of milliseconds chosen from `range`.
pub async fn delay(range: Range<u64>) {
    sleep(Duration::from_millis(choose(range))).await;
}

/// Gives a task that calls openraft a seed for openraft's own random choices.
pub fn seeded<F: Future>(task: F) -> impl Future<Output = F::Output> {
    RaftRuntime::scope(random(), Box::pin(task))
}

pub(crate) fn random() -> u64 {
    choose(0..u64::MAX)
}

pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    spawn_file_io(async move { work() })
}

pub(crate) fn spawn_file_io<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(async move {
        delay(0..5).await;
        let result = work.await;
        delay(0..5).await;
        result
    })
}

/// One run of a node, from its start to its crash. Clones share it.
#[derive(Clone, Debug)]
pub struct Process {
    /// The address of its cluster port.
    pub address: SocketAddr,
    /// Once cancelled, the process sends nothing more: its connections close, and its port refuses
    /// new ones.
    pub killed: CancellationToken,
    /// Upper bound on the duration of a log sync in milliseconds; `None` means that the disk hangs.
    pub sync_ms: watch::Sender<Option<u64>>,
}

impl Process {
    /// Runs `start`, which opens stores and starts Raft, in this process.
    pub async fn enter<F: Future>(&self, start: F) -> F::Output {
        PROCESS.scope(self.clone(), start).await
    }

    pub(crate) fn current() -> Self {
        PROCESS.get()
    }

    /// Waits as long as one simulated log sync takes, and for as long as the disk hangs.
    pub(crate) async fn disk_latency(&self) {
        let mut sync_ms = self.sync_ms.subscribe();
        let limit = sync_ms.wait_for(Option::is_some).await.map(|limit| *limit);
        if let Ok(Some(limit)) = limit {
            delay(0..limit).await;
        }
    }
}

/// A deliberate bug in this crate, to show that the simulation finds such bugs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A leader returns read indexes without confirming its leadership with a quorum.
    ReadWithoutQuorum,
    /// A repeated request is applied again.
    ForgottenRequests,
    /// Entries and votes are acknowledged before they are on the disk.
    AckBeforeSync,
}

impl Bug {
    /// Enables the bug for the rest of this run.
    pub fn plant(self) {
        WORLD.with_borrow_mut(|world| world.bug = Some(self));
    }

    /// Whether [`Bug::plant`] has enabled this bug.
    pub(crate) fn is_planted(self) -> bool {
        WORLD.with_borrow(|world| world.bug == Some(self))
    }
}
