//! Checks that a login creates exactly one token during failover: clients log in 100 times per
//! second through `HAProxy` while leaders are killed.
//!
//! `logins [--kills N]` kills the leader N times (default 6). At the end, every issued token must
//! work and none may have been issued twice. The number of stored tokens must equal the number
//! issued, plus at most one for each login with an unknown outcome.
//!
//! The server is `strongroom` beside this program, or `$STRONGROOM_TEST_BIN`. Exit codes: 0 if
//! these conditions hold and no login failed, 1 otherwise, 3 if the harness failed.
#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a run that cannot be set up must fail loudly"
)]

use std::{
    collections::HashSet,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{Client, Cluster, haproxy::Haproxy, run};

/// The number of clients. Each logs in once per [`INTERVAL`], for a total of 100 logins per second.
const CLIENTS: usize = 20;
const INTERVAL: Duration = Duration::from_millis(200);
/// The clients' request timeout.
const PATIENCE: Duration = Duration::from_secs(10);
/// The number of threads that look up the tokens at the end.
const LOOKERS: usize = 8;

/// The results of one client's logins.
#[derive(Default)]
struct Seen {
    /// Tokens and their accessors.
    given: Vec<(String, String)>,
    /// Failed logins that may have created a token.
    unknown: usize,
    /// The error of each failed login.
    failed: Vec<String>,
}

fn main() -> ExitCode {
    let kills = run::number("kills").unwrap_or(6);
    run::guarded(move || logins(kills))
}

fn text(answer: &Value, pointer: &str) -> String {
    let text = answer.pointer(pointer).and_then(Value::as_str);
    text.unwrap_or_else(|| panic!("no {pointer} in {answer}"))
        .to_owned()
}

fn logins(kills: u64) -> ExitCode {
    let mut cluster = Cluster::initialized(3, &run::server().display().to_string());
    cluster.monitor_health();
    let root = cluster.client(1);
    let _ = root
        .put("sys/auth/approle", &json!({ "type": "approle" }))
        .expect(204);
    let role = json!({ "token_ttl": "1h", "token_policies": "default" });
    let _ = root.put("auth/approle/role/app", &role).expect(204);
    let role_id = text(
        &root.get("auth/approle/role/app/role-id").json(),
        "/data/role_id",
    );
    let made = root.put("auth/approle/role/app/secret-id", &json!({}));
    let secret_id = text(&made.json(), "/data/secret_id");
    let credentials = json!({ "role_id": role_id, "secret_id": secret_id });
    let before = root.list("auth/token/accessors").len();

    let haproxy = Haproxy::start(&cluster);
    let stop = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let client = haproxy.client(&cluster).with_timeout(PATIENCE);
            let stop = Arc::clone(&stop);
            let credentials = credentials.clone();
            thread::spawn(move || log_in(&client, &credentials, &stop, number))
        })
        .collect();

    for _ in 0..kills {
        thread::sleep(Duration::from_secs(2));
        let leader = cluster.leader();
        cluster.kill9(leader);
        println!("killed the leader, node {leader}");
        thread::sleep(Duration::from_secs(2));
        cluster.start_node(leader);
        cluster.wait_all();
    }

    stop.store(true, Ordering::Relaxed);
    let mut all = Seen::default();
    for client in clients {
        let seen = client.join().expect("a client that does not panic");
        all.given.extend(seen.given);
        all.unknown += seen.unknown;
        all.failed.extend(seen.failed);
    }

    cluster.assert_no_panics();
    if let Err(why) = cluster.check_health_rule() {
        println!("VIOLATION: {why}");
        return ExitCode::from(1);
    }
    judge(&cluster, &all, before)
}

/// Logs in once per [`INTERVAL`] until `stop` is set.
fn log_in(client: &Client, credentials: &Value, stop: &AtomicBool, number: usize) -> Seen {
    let mut seen = Seen::default();
    let spread = INTERVAL * u32::try_from(number).unwrap_or_default() / 20;
    let mut due = Instant::now() + spread;
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        due += INTERVAL;
        match client.request("POST", "/v1/auth/approle/login", Some(credentials)) {
            Ok(answer) if answer.status == 200 => {
                let answer = answer.json();
                let accessor = text(&answer, "/auth/accessor");
                seen.given
                    .push((text(&answer, "/auth/client_token"), accessor));
            }
            Ok(answer) => {
                // An unknown outcome is reported as 500, or as 504 by the load balancer.
                seen.unknown += usize::from(answer.status >= 500 && answer.status != 503);
                seen.failed
                    .push(format!("{} {}", answer.status, answer.text()));
            }
            Err(error) => {
                seen.unknown += 1;
                seen.failed.push(error.to_string());
            }
        }
    }
    seen
}

fn judge(cluster: &Cluster, all: &Seen, before: usize) -> ExitCode {
    let accessors: HashSet<&String> = all.given.iter().map(|(_, accessor)| accessor).collect();
    let twice = all.given.len() - accessors.len();

    let dead: usize = thread::scope(|scope| {
        let parts = all.given.chunks(all.given.len().div_ceil(LOOKERS).max(1));
        let lookers: Vec<_> = parts
            .enumerate()
            .map(|(number, part)| {
                scope.spawn(move || {
                    let node = number % cluster.len() + 1;
                    let is_dead = |(token, _): &&(String, String)| {
                        let client = cluster.client(node).with_token(token);
                        client.get("auth/token/lookup-self").status != 200
                    };
                    part.iter().filter(is_dead).count()
                })
            })
            .collect();
        let counts = lookers.into_iter().map(|looker| looker.join());
        counts
            .map(|count| count.expect("a look that does not panic"))
            .sum()
    });

    let stored = cluster.client(1).list("auth/token/accessors").len() - before;
    let given = all.given.len();
    println!(
        "{given} tokens given out, {dead} of them dead, {twice} given twice; {stored} stored; {} logins failed, {} of them with an unknown outcome",
        all.failed.len(),
        all.unknown
    );
    for failure in all.failed.iter().take(10) {
        println!("    {failure}");
    }

    let is_right = dead == 0 && twice == 0 && (given..=given + all.unknown).contains(&stored);
    if is_right && all.failed.is_empty() && given > 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(1)
    }
}
