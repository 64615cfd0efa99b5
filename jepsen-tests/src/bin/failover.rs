//! Measures what clients behind HAProxy see during failover. The load is open-loop: 80 requests per
//! second, half of them writes, with a 10 s timeout. The run kills the leader, kills followers,
//! stops every node in turn, and then kills and restarts every node in turn before HAProxy notices.
//!
//! `failover [--kills N]` kills the leader N times (default 10).
//!
//! - `--fault hang` stops the leader with SIGSTOP instead. `--fault vanish` silently drops all its
//!   traffic, like an unplugged cable, and needs root, iproute2 and nftables. Peers get no notice
//!   of these two faults, so failover waits for the lease to expire, and a request that a node has
//!   already accepted may fail.
//! - `--direct` omits HAProxy and runs the same number of clients against each node. Only requests
//!   to unaffected nodes count.
//!
//! For each kind of event, the report has the time until the first acknowledged write sent after
//! it, the slowest request measured from its due time, and the failed requests. The server is
//! `strongroom` beside this program, or `$STRONGROOM_TEST_BIN`.
//!
//! Exit codes: 0 if no request failed, 1 if one did, 3 if the harness failed.
#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a run that cannot be set up must fail loudly"
)]

use std::{
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use strongroom_jepsen_tests::{
    Client, Cluster, Options,
    haproxy::Haproxy,
    network::Network,
    openloop::{OpenLoop, Request, gap},
    run,
};

/// The number of clients. Each sends one request per [`INTERVAL`].
const CLIENTS: usize = 16;
const INTERVAL: Duration = Duration::from_millis(200);
/// The clients' request timeout.
const PATIENCE: Duration = Duration::from_secs(10);
/// The request timeout with `--direct`, which measures how long responses take.
const LONG_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    KillLeader,
    KillFollower,
    Terminate(usize),
    KillAndStart(usize),
    Hang,
    Vanish,
}

/// An injected event and the node that it affected.
struct Met {
    event: Event,
    at: Instant,
    node: usize,
    led: bool,
    /// The time of the next event, if there was one.
    until: Option<Instant>,
}

impl Met {
    /// Whether the request was in flight at some time between this event and the next.
    fn concerns(&self, request: &Request) -> bool {
        request.ended >= self.at && self.until.is_none_or(|until| request.due < until)
    }
}

fn main() -> ExitCode {
    let kills = run::number("kills").unwrap_or(10);
    run::guarded(move || failover(usize::try_from(kills).unwrap_or(10)))
}

/// The events to inject, in order.
fn schedule(times: usize) -> Vec<Event> {
    let only = match run::option("fault").as_deref() {
        None => {
            return std::iter::repeat_n(Event::KillLeader, times)
                .chain(std::iter::repeat_n(Event::KillFollower, times.div_ceil(3)))
                .chain((1..=3).map(Event::Terminate))
                .chain((1..=3).map(Event::KillAndStart))
                .collect();
        }
        Some("hang") => Event::Hang,
        Some("vanish") => Event::Vanish,
        Some(other) => panic!("--fault is hang or vanish, not {other:?}"),
    };
    vec![only; times]
}

fn start(in_namespaces: bool) -> Cluster {
    let options = Options {
        binary: run::server(),
        nodes: 3,
        key_made_before: true,
    };
    let network = |nodes| in_namespaces.then(|| Network::up(nodes));
    let mut cluster = Cluster::prepare_in(&options, network);
    cluster.monitor_health();
    cluster.bring_up();
    cluster
}

fn failover(times: usize) -> ExitCode {
    let schedule = schedule(times);
    let mut cluster = start(schedule.contains(&Event::Vanish));
    cluster.mount_kv("kv", false);

    let direct = run::flag("direct");
    let haproxy = (!direct).then(|| Haproxy::start(&cluster));
    let clients: Vec<Client> = match &haproxy {
        Some(haproxy) => (0..CLIENTS)
            .map(|_| haproxy.client(&cluster).with_timeout(PATIENCE))
            .collect(),
        None => (0..CLIENTS * cluster.len())
            .map(|number| cluster.client(number % cluster.len() + 1))
            .map(|client| client.with_timeout(LONG_PATIENCE))
            .collect(),
    };
    let load = OpenLoop::start(clients, "kv", INTERVAL);
    thread::sleep(Duration::from_secs(2));

    let mut events: Vec<Met> = Vec::new();
    for event in schedule {
        let leader = cluster.leader();
        let node = match event {
            Event::KillLeader | Event::Hang | Event::Vanish => leader,
            Event::KillFollower => leader % 3 + 1,
            Event::Terminate(node) | Event::KillAndStart(node) => node,
        };

        let at = Instant::now();
        match event {
            Event::KillLeader | Event::KillFollower | Event::KillAndStart(_) => cluster.kill9(node),
            Event::Hang => cluster.pause(node),
            Event::Vanish => cluster.network().unplug(node),
            Event::Terminate(_) => {
                let status = cluster.terminate(node);
                assert!(status.success(), "node {node} stopped with {status}");
            }
        }
        println!("{}  {event:?}, node {node}, leader {leader}", clock());

        if let Some(before) = events.last_mut() {
            before.until = Some(at);
        }
        events.push(Met {
            event,
            at,
            node,
            led: node == leader,
            until: None,
        });

        thread::sleep(Duration::from_millis(match event {
            Event::Hang | Event::Vanish => 5000,
            Event::KillLeader | Event::KillFollower | Event::Terminate(_) => 2500,
            Event::KillAndStart(_) => 0,
        }));
        match event {
            Event::Hang => cluster.resume(node),
            Event::Vanish => cluster.network().plug_in(node),
            Event::KillLeader
            | Event::KillFollower
            | Event::Terminate(_)
            | Event::KillAndStart(_) => {
                cluster.start_node(node);
            }
        }
        cluster.wait_all();

        // TCP retransmits a vanished node's pending data some seconds after its network returns.
        // That data must not overlap with the next fault.
        thread::sleep(Duration::from_millis(match event {
            Event::Vanish => 6000,
            Event::KillLeader
            | Event::KillFollower
            | Event::Terminate(_)
            | Event::KillAndStart(_)
            | Event::Hang => 1500,
        }));
    }

    let mut requests = load.stop();
    cluster.assert_no_panics();
    if let Err(why) = cluster.check_health_rule() {
        println!("VIOLATION: {why}");
        return ExitCode::from(1);
    }

    if direct {
        requests.retain(|request| {
            let mut met = events.iter().filter(|met| met.concerns(request));
            met.all(|met| request.to != cluster.api_socket(met.node))
        });
        for met in &events {
            let slowest = requests.iter().filter(|request| met.concerns(request));
            let slowest = slowest.map(|request| request.ended - request.due).max();
            println!(
                "{:?}, node {}: slowest request through the others {:.3} s",
                met.event,
                met.node,
                slowest.unwrap_or_default().as_secs_f64()
            );
        }
    }
    report(&requests, &events)
}

/// The time of day in UTC, in the format of the nodes' logs.
fn clock() -> String {
    let output = std::process::Command::new("date")
        .args(["-u", "+%H:%M:%S.%3N"])
        .output();
    output.map_or_else(
        |_| String::new(),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    )
}

fn report(requests: &[Request], events: &[Met]) -> ExitCode {
    for (what, wanted) in [
        ("kill -9 of the leader", 0),
        ("kill -9 of a follower", 1),
        ("SIGTERM of the leader", 2),
        ("SIGTERM of a follower", 3),
        ("a leader that hangs", 4),
        ("a leader that vanishes", 5),
        ("kill -9 and start at once", 6),
    ] {
        let mut gaps: Vec<Duration> = Vec::new();
        let mut slowest = Duration::ZERO;
        let mut failed = 0;
        let mut count = 0;
        for met in events {
            let kind = match (met.event, met.led) {
                (Event::KillLeader, _) => 0,
                (Event::KillFollower, _) => 1,
                (Event::Terminate(_), true) => 2,
                (Event::Terminate(_), false) => 3,
                (Event::Hang, _) => 4,
                (Event::Vanish, _) => 5,
                (Event::KillAndStart(_), _) => 6,
            };
            if kind != wanted {
                continue;
            }

            gaps.extend(gap(requests, met.at));
            // Requests that were in flight when the event happened count too.
            let during = requests.iter().filter(|request| {
                request.ended >= met.at && met.until.is_none_or(|until| request.ended < until)
            });
            for request in during {
                count += 1;
                failed += usize::from(request.failed.is_some());
                slowest = slowest.max(request.ended - request.due);
            }
        }

        gaps.sort_unstable();
        if let (Some(median), Some(max)) = (gaps.get(gaps.len() / 2), gaps.last()) {
            println!(
                "{what}: {} times; first write after {:.3} s in the median, {:.3} s at most; slowest request {:.3} s; \
                 {failed} of {count} requests failed",
                gaps.len(),
                median.as_secs_f64(),
                max.as_secs_f64(),
                slowest.as_secs_f64(),
            );
        }
    }

    let failed: Vec<&Request> = requests
        .iter()
        .filter(|request| request.failed.is_some())
        .collect();
    println!("{} requests, {} failed", requests.len(), failed.len());
    for request in failed.iter().take(20) {
        // Show the last two events before the request ended, because the earlier one may be the
        // cause.
        let near: Vec<String> = events
            .iter()
            .rev()
            .filter(|met| met.at <= request.ended)
            .take(2)
            .map(|met| {
                format!(
                    "{:+.3} s from {:?}",
                    offset(met.at, request.sent),
                    met.event
                )
            })
            .collect();
        println!(
            "    {} took {:.3} s: {} (sent {})",
            if request.write { "write" } else { "read" },
            (request.ended - request.due).as_secs_f64(),
            request.failed.as_deref().unwrap_or_default(),
            near.join(", ")
        );
    }

    if failed.is_empty() && !requests.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(1)
    }
}

/// Seconds from `event` to `moment`; negative if `moment` is earlier.
fn offset(event: Instant, moment: Instant) -> f64 {
    if moment >= event {
        (moment - event).as_secs_f64()
    } else {
        -(event - moment).as_secs_f64()
    }
}
