//! A node that loses its HSM fails no request while another node has one.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use strongroom_database::testing::{Database, PASSWORD};
use strongroom_jepsen_tests::{
    Client, Cluster,
    client::Session,
    cluster::{read, write},
    haproxy::Haproxy,
    machine::wait_for,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(90);
const MODES: [&str; 3] = ["envelope", "direct", "direct-uncached"];

/// Three nodes, and a KV mount for each mode with the value `a`.
fn cluster() -> Cluster {
    let cluster = Cluster::initialized(3, BINARY);
    let client = cluster.client(cluster.leader());
    for mode in MODES {
        let body = json!({"type": "kv", "seal_wrap": true, "seal_wrap_mode": mode});
        let _ = client.put(&format!("sys/mounts/{mode}"), &body).expect(204);
        write(&client, &format!("{mode}/a"), "before");
    }
    cluster
}

fn create_token(client: &Client, body: &Value) -> String {
    let created = client.put("auth/token/create", body).expect(200).json();
    created["auth"]["client_token"].as_str().unwrap().to_owned()
}

fn wait_hsm(cluster: &Cluster, node: usize, is_available: bool) {
    wait_for("the state of the HSM", TIMEOUT, || {
        let warnings = cluster.seal_status(node)["warnings"].to_string();
        (warnings.contains("HSM: ") != is_available).then_some(())
    });
}

fn restore_hsm(cluster: &Cluster, node: usize) {
    cluster.token(node).give_back();
    wait_hsm(cluster, node, true);
}

/// Sends one request. It is repeated only if HAProxy has passed it to no node: on an overloaded
/// machine its connections time out.
fn send(
    session: &mut Session,
    method: &str,
    path: &str,
    body: Option<Value>,
) -> Result<Value, String> {
    let response = wait_for("HAProxy to reach a node", TIMEOUT, || {
        let response = session.request(method, &format!("/v1/{path}"), body.as_ref());
        let is_unsent = response
            .as_ref()
            .is_ok_and(|it| it.text().contains("No server is available"));
        (!is_unsent).then_some(response)
    });
    match response {
        Ok(response) if response.status < 300 => Ok(response.json()),
        Ok(response) => Err(format!("{method} {path}: {}", response.text())),
        Err(error) => Err(format!("{method} {path}: {error:?}")),
    }
}

/// Writes and reads back in every mode, and creates and uses a root token. Returns the first
/// failure.
fn round(session: &mut Session, client: &Client, name: &str, count: usize) -> Result<(), String> {
    session.act_as(client.clone());
    for mode in MODES {
        let path = format!("{mode}/{name}");
        send(session, "PUT", &path, Some(json!({ "value": count })))?;
        let stored = send(session, "GET", &path, None)?;
        if stored["data"]["value"] != count {
            return Err(format!("{path}: wrote {count}, read {stored}"));
        }
    }
    let created = send(session, "PUT", "auth/token/create", Some(json!({})))?;
    let token = created["auth"]["client_token"].as_str().unwrap();
    session.act_as(client.clone().with_token(token));
    send(session, "GET", "auth/token/lookup-self", None).map(drop)
}

/// Stops the load also when the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn no_request_fails_while_nodes_lose_their_hsm_in_turn() {
    let cluster = cluster();
    let haproxy = Haproxy::start(&cluster);
    let direct = (1..=3).map(|node| cluster.client(node));
    let balanced = (0..2).map(|_| haproxy.client(&cluster));
    let clients: Vec<_> = direct
        .chain(balanced)
        .map(|it| it.with_timeout(TIMEOUT))
        .collect();
    let rounds: Vec<_> = clients.iter().map(|_| AtomicUsize::new(0)).collect();
    let (stop, failures) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    let wait_rounds = || {
        // A round is counted when it begins.
        let targets: Vec<_> = rounds
            .iter()
            .map(|it| it.load(Ordering::Relaxed) + 2)
            .collect();
        for (done, target) in rounds.iter().zip(targets) {
            wait_for("more requests", TIMEOUT, || {
                (done.load(Ordering::Relaxed) >= target).then_some(())
            });
        }
        let failures = failures.lock().unwrap().clone();
        assert!(failures.is_empty(), "{failures:#?}");
    };
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for (number, (client, done)) in clients.iter().zip(&rounds).enumerate() {
            let (stop, failures) = (&stop, &failures);
            scope.spawn(move || {
                let (mut session, name) =
                    (Session::new(client.clone()), format!("client-{number}"));
                while !stop.load(Ordering::Relaxed) {
                    let count = done.fetch_add(1, Ordering::Relaxed);
                    if let Err(failure) = round(&mut session, client, &name, count) {
                        failures.lock().unwrap().push(failure);
                    }
                }
            });
        }
        wait_rounds();
        // As offsets from the leader. With five losses, some node has two.
        for offsets in [&[0][..], &[1], &[0], &[0, 1]] {
            let leader = cluster.leader();
            let lost: Vec<_> = offsets.iter().map(|n| (leader - 1 + n) % 3 + 1).collect();
            for node in &lost {
                cluster.token(*node).take_away();
            }
            for node in &lost {
                wait_hsm(&cluster, *node, false);
            }
            wait_rounds();
            assert!(!lost.contains(&cluster.leader()));
            for node in &lost {
                assert_eq!(cluster.health(*node), 200);
                restore_hsm(&cluster, *node);
            }
        }
        wait_rounds();
    });
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_rerouted_request_takes_one_use_and_has_one_response_record() {
    let cluster = cluster();
    let admin = cluster.client(cluster.leader());
    let device = json!({"type": "file", "options": {"file_path": "stdout"}});
    let _ = admin.put("sys/audit/file", &device).expect(204);
    let mut sent = BTreeMap::new();
    for (number, offset) in [0, 0, 0, 0, 1, 1, 1, 1].into_iter().enumerate() {
        // A root token, so that each use needs the HSM too.
        let token = create_token(&admin, &json!({"num_uses": 6}));
        let node = (cluster.leader() - 1 + offset) % 3 + 1;
        let client = cluster.anonymous(node).with_token(&token);
        let client = client.with_header("X-Strongroom-Request-Id", &format!("a{number:031}"));
        // Takes the first use, and has the node cache the token.
        let _ = client.get("auth/token/lookup-self").expect(200);
        cluster.token(node).take_away();
        let (path, body) = match number % 4 {
            0 => ("direct-uncached/a".to_owned(), None),
            1 => (format!("direct/{number}"), Some(json!({"value": "x"}))),
            2 => (
                format!("sys/mounts/pki-{number}"),
                Some(json!({"type": "pki"})),
            ),
            _ => (
                format!("pki-{}/root/generate/internal", number - 1),
                Some(json!({"common_name": "ca", "key_type": "ec"})),
            ),
        };
        let response = match body {
            Some(body) => client.put(&path, &body),
            None => client.get(&path),
        };
        assert!(response.status < 300, "{path}: {}", response.text());
        let looked_up = admin.put("auth/token/lookup", &json!({ "token": token }));
        assert_eq!(looked_up.expect(200).json()["data"]["num_uses"], 4);
        *sent.entry(path).or_insert(0) += 1;
        restore_hsm(&cluster, node);
    }
    let logs: String = (1..=3).map(|node| cluster.log_text(node)).collect();
    let records = logs
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let responses: Vec<_> = records.filter(|it| it["type"] == "response").collect();
    for (path, count) in sent {
        let own = responses.iter().filter(|it| it["request"]["path"] == path);
        assert_eq!(own.count(), count, "{path}");
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_uncached_root_token_works_but_never_seals_another_node() {
    let mut cluster = cluster();
    let follower = cluster.follower();
    let leader = cluster.leader();
    let token = create_token(&cluster.client(leader), &json!({}));
    cluster.token(follower).take_away();
    let client = cluster.anonymous(follower).with_token(&token);
    // More than a request without a valid token may send.
    let value = "x".repeat(300 << 10);
    write(&client, "envelope/large", &value);
    assert_eq!(read(&client, "envelope/large"), Some(value));
    let _ = client.put("sys/seal", &json!({})).expect(503);
    let _ = client.get("sys/host-info").expect(503);
    assert_eq!(cluster.health(leader), 200);
    let _ = client.with_token("unknown").get("envelope/a").expect(403);
}

#[test]
#[ignore = "needs SoftHSM"]
fn without_any_hsm_requests_fail_and_leadership_stays_until_one_returns() {
    let cluster = cluster();
    let leader = cluster.leader();
    // The leader last, or it would find a successor.
    for offset in 0..3 {
        cluster.token((leader + offset) % 3 + 1).take_away();
    }
    for node in (1..=3).cycle().take(9) {
        let client = cluster.client(node);
        for response in [
            client.get("direct-uncached/a"),
            client.put("direct/a", &json!({"value": "lost"})),
        ] {
            assert!(response.expect(503).text().contains("HSM"));
        }
        assert_eq!(cluster.leader(), leader);
    }
    let survivor = leader % 3 + 1;
    restore_hsm(&cluster, survivor);
    wait_for("the transfer", TIMEOUT, || {
        (cluster.find_leader() == Some(survivor)).then_some(())
    });
    for node in 1..=3 {
        let client = cluster.client(node);
        assert_eq!(read(&client, "direct/a").unwrap(), "before");
        write(&client, "direct-uncached/b", "after");
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_database_user_is_created_once() {
    const CREATE: &str = r#"INSERT INTO runs VALUES ('{{name}}'); CREATE ROLE "{{name}}""#;
    let database = Database::postgresql();
    database.sql("CREATE TABLE runs (name text)");
    let cluster = cluster();
    let leader = cluster.leader();
    let client = cluster.client(leader);
    let url = format!(
        "postgresql://{{{{username}}}}:{{{{password}}}}@127.0.0.1:{}/postgres",
        database.port
    );
    for (path, body) in [
        (
            "sys/mounts/database",
            json!({"type": "database", "seal_wrap": true, "seal_wrap_mode": "direct"}),
        ),
        (
            "database/config/db",
            json!({
                "plugin_name": "postgresql-database-plugin", "allowed_roles": "*",
                "connection_url": url, "username": "postgres", "password": PASSWORD,
            }),
        ),
        (
            "database/roles/app",
            json!({ "db_name": "db", "creation_statements": CREATE }),
        ),
    ] {
        let _ = client.put(path, &body).expect(204);
    }
    let _ = client.get("database/creds/app").expect(200);
    for runs in ["2", "3"] {
        let leader = cluster.leader();
        cluster.token(leader).take_away();
        let _ = cluster.client(leader).get("database/creds/app").expect(200);
        assert_eq!(database.sql("SELECT count(*) FROM runs"), runs);
        restore_hsm(&cluster, leader);
    }
}
