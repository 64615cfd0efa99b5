//! Whole nodes under seeded faults in virtual time. Run by `deploy/simulate`; see "Simulation" in
//! `DESIGN.md`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic
)]

mod autoscaler;
#[path = "../cluster/ca.rs"]
mod ca;
mod clients;
mod cluster;
mod faults;

use std::{
    cell::RefCell,
    fmt,
    io::{self, Write as _},
    panic::{self, AssertUnwindSafe},
    sync::{
        Once,
        mpsc::{self, RecvTimeoutError},
    },
    time::Duration,
};

use strongroom_raft::{
    NextLeader, TransferError,
    simulated::{self, Bug, choose, delay},
};
use tokio::time::timeout;
use tracing_subscriber::{EnvFilter, fmt::format::Writer};

use crate::{
    clients::Clients,
    cluster::{Cluster, in_ms},
};

/// Faults in one schedule.
const FAULTS: usize = 8;

thread_local! {
    /// The first panic of the run, in whichever task, caught or not.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Returns the run's fingerprint, or its first panic.
fn simulate(seed: u64, scenario: impl AsyncFnOnce(Cluster)) -> Result<u64, String> {
    static SET_UP: Once = Once::new();
    SET_UP.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PANIC.set(PANIC.take().or_else(|| Some(panic.to_string())));
            print(panic);
        }));
        if let Ok(filter) = EnvFilter::try_from_default_env() {
            let time: fn(&mut Writer<'_>) -> fmt::Result =
                |line| write!(line, "{:.3}", simulated::elapsed().as_secs_f64());
            tracing_subscriber::fmt()
                .with_env_filter(filter)
                .with_timer(time)
                .init();
        }
    });
    // A task that never sleeps stops virtual time, so only the real clock can end such a run.
    let (_running, ended) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        if ended.recv_timeout(Duration::from_secs(120)) == Err(RecvTimeoutError::Timeout) {
            // Past the test harness, which would drop what it has captured.
            io::stderr()
                .write_all(format!("seed {seed}: a task spins or blocks\n").as_bytes())
                .unwrap();
            std::process::abort();
        }
    });
    let root = tempfile::tempdir().unwrap();
    let bounded = async {
        let running = Box::pin(scenario(Cluster::new(root.path())));
        timeout(Duration::from_secs(300), running)
            .await
            .expect("the run hangs");
    };
    let run = panic::catch_unwind(AssertUnwindSafe(|| simulated::run(seed, bounded).unwrap()));
    PANIC.take().map_or_else(|| Ok(run.unwrap()), Err)
}

/// Clients work while faults pile up; then all is repaired, and the nodes' state is compared with
/// what the clients saw.
fn schedule(seed: u64, bug: Option<Bug>) -> Result<u64, String> {
    simulate(seed, async |cluster| {
        bug.into_iter().for_each(Bug::plant);
        cluster.form(if choose(0..4) == 0 { 5 } else { 3 }).await;
        let clients = Clients::start(&cluster);
        for _ in 0..FAULTS {
            delay(0..400).await;
            faults::inject(&cluster).await;
            delay(0..[50, 500, 3000][choose(0..3) as usize]).await;
            if choose(0..2) == 0 {
                faults::repair(&cluster).await;
            }
        }
        faults::repair(&cluster).await;
        clients.check(&cluster).await;
        cluster.shutdown().await;
    })
}

#[test]
fn schedules_keep_every_invariant() {
    run_seeds(24, |seed| schedule(seed, None));
}

#[test]
fn autoscaler_schedules_keep_the_quorum() {
    run_seeds(12, |seed| simulate(seed, autoscaler::run));
}

fn run_seeds(default_count: u64, schedule: impl Fn(u64) -> Result<u64, String>) {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = setting("SIMULATION_FIRST", 0);
    let mut failures = Vec::new();
    for seed in first..first + setting("SIMULATION_COUNT", default_count) {
        match schedule(seed) {
            Ok(fingerprint) => println!("seed {seed}: {fingerprint:016x}"),
            Err(why) => failures.push(format!("`deploy/simulate {seed}` {why}")),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_seed_gives_the_same_run_twice() {
    let runs = || [100, 101, 102].map(|seed| schedule(seed, None).unwrap());
    let first = runs();
    assert_eq!(first, runs());
    assert_ne!(first[0], first[1]);
}

#[test]
fn planted_bugs_are_found() {
    for (bug, symptom) in [
        (Bug::ReadWithoutQuorum, "stale read"),
        (Bug::ForgottenRequests, "applied twice"),
        (Bug::AckBeforeSync, "acknowledged entry"),
    ] {
        let shows = |seed: &u64| schedule(*seed, Some(bug)).is_err_and(|why| why.contains(symptom));
        let seed = (0..200)
            .find(shows)
            .unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?} was found by seed {seed}");
    }
}

#[test]
fn a_stopping_node_is_not_chosen_and_does_not_accept() {
    let scenario = async |cluster: Cluster| {
        cluster.form(3).await;
        simulated::set_latency(10..11);
        delay(500..501).await;
        let [leader, other, stopping] = cluster.nodes().try_into().ok().unwrap();
        let named = NextLeader::Named(stopping.identity.name.clone());
        // After it has answered the question about its health, before the offer reaches it.
        let signal = async {
            delay(25..26).await;
            stopping.raft.prepare_to_stop();
        };
        let (offered, ()) = tokio::join!(
            leader.raft.transfer_leader(named.clone(), in_ms(400)),
            signal
        );
        assert!(
            matches!(offered, Err(TransferError::TimedOut)),
            "{offered:?}"
        );
        delay(5000..5001).await;
        assert!(!stopping.raft.role().is_ready_leader);

        let now = cluster.leader().unwrap().raft;
        let refused = now.transfer_leader(named, in_ms(400)).await;
        assert!(
            matches!(refused, Err(TransferError::Stopping(_))),
            "{refused:?}"
        );
        // Too short for a second offer: the first must go to the right node.
        now.transfer_leader(NextLeader::Best, in_ms(400))
            .await
            .unwrap();
        delay(500..501).await;
        assert!(leader.raft.role().is_ready_leader || other.raft.role().is_ready_leader);
        cluster.shutdown().await;
    };
    simulate(0, scenario).unwrap();
}
