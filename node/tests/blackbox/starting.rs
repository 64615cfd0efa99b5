//! A node that has just started, while clients and a load balancer ask it already: what it will
//! serve in a moment waits for that moment; what it cannot promise is refused at once.

use std::{
    net::TcpListener,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::json;
use strongroom_jepsen_tests::{
    Client, Cluster, Response, chaos::Chaos, cluster::read, haproxy::Haproxy, machine::wait_for,
    openloop::OpenLoop,
};

use crate::{
    BINARY,
    limits::{figure, prometheus},
};

const PATIENCE: Duration = Duration::from_secs(60);
/// The node's own limits, counted from its start: when all is well, and when something has gone
/// wrong.
const HELD: Duration = Duration::from_secs(15);
const HELD_IN_TROUBLE: Duration = Duration::from_secs(3);
/// A client timeout that ends before [`HELD`]: a request that is held for that long fails.
const IMPATIENT: Duration = Duration::from_secs(12);

/// A write to node 1 that is in flight.
fn send(cluster: &Cluster, path: &'static str, timeout: Duration) -> JoinHandle<Response> {
    let client = cluster.client(1).with_timeout(timeout);
    thread::spawn(move || client.put(path, &json!({"value": "held"})))
}

/// Requests that node 1 has held since its start.
fn held(cluster: &Cluster) -> f64 {
    figure(
        &prometheus(&cluster.anonymous(1)),
        "strongroom_requests_held_total",
    )
}

/// As [`send`], for the first request after a start; returns once the node holds it, or has
/// answered.
fn send_held(cluster: &Cluster, path: &'static str, timeout: Duration) -> JoinHandle<Response> {
    let request = send(cluster, path, timeout);
    wait_for("the request to be held", PATIENCE, || {
        (held(cluster) >= 1.0 || request.is_finished()).then_some(())
    });
    request
}

/// A cluster whose node 1 has an HSM that obeys, and is stopped.
fn stopped(nodes: usize) -> (Cluster, Chaos) {
    let mut cluster = Cluster::initialized(nodes, BINARY);
    cluster.mount_kv("kv", false);
    let chaos = Chaos::make(cluster.dir());
    cluster.configure(1, |config| {
        chaos.configure(config);
        config.listener_extra =
            "telemetry {\n unauthenticated_metrics_access = true\n }".to_owned();
        let longer = ("STRONGROOM_HSM_CALL_DEADLINE", "1m");
        config
            .environment
            .push((longer.0.to_owned(), longer.1.to_owned()));
    });
    assert!(cluster.terminate(1).success());
    (cluster, chaos)
}

#[test]
#[ignore = "needs SoftHSM"]
fn requests_wait_for_a_node_that_unseals_itself() {
    let (mut cluster, chaos) = stopped(3);
    let client = cluster.client(1);
    for function in ["C_Login", "C_Decrypt"] {
        chaos.order(&format!("hang {function}"));
        cluster.start_node(1);
        let under_way = send_held(&cluster, "kv/held", PATIENCE);
        // What tells how the node is does not wait: it is answered while the request is still held.
        assert_eq!(cluster.health(1), 503, "{function}");
        assert_eq!(cluster.seal_status(1)["sealed"], true);
        let status = cluster.strongroom(1, &["status"]).expect(2);
        assert!(status.stdout.contains("Sealed"), "{}", status.all());
        // A client that does not wait for so long; what it wanted is not done later.
        let impatient = client.clone().with_timeout(Duration::from_secs(1));
        let gave_up = impatient.request("PUT", "/v1/kv/given-up", Some(&json!({"value": "late"})));
        assert!(gave_up.is_err(), "{gave_up:?}");
        assert!(!under_way.is_finished(), "{function}: not held");

        chaos.order("");
        let answer = under_way.join().unwrap();
        assert_eq!(answer.status, 204, "{function}: {}", answer.text());
        assert_eq!(read(&client, "kv/held").as_deref(), Some("held"));
        assert_eq!(read(&client, "kv/given-up"), None);
        assert!(held(&cluster) >= 1.0);
        cluster.wait_all();
        assert!(cluster.terminate(1).success());
    }

    // A node that is stopped meanwhile lets go of what waits.
    chaos.order("hang C_Login");
    cluster.start_node(1);
    let under_way = send_held(&cluster, "kv/refused", IMPATIENT);
    assert!(cluster.terminate(1).success());
    let answer = under_way.join().unwrap();
    assert_eq!(answer.status, 503, "{}", answer.text());
    assert_eq!(read(&cluster.client(2), "kv/refused"), None);
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn nobody_waits_for_long_for_a_node_that_cannot_say_when_it_will_serve() {
    let (mut cluster, chaos) = stopped(1);
    let begin = |cluster: &mut Cluster| {
        let started = Instant::now();
        cluster.start_node(1);
        started
    };
    let refused = |cluster: &Cluster, started: Instant, limit: Duration| {
        let timeout = if limit < HELD { IMPATIENT } else { PATIENCE };
        let answer = send(cluster, "kv/refused", timeout).join().unwrap();
        assert_eq!(answer.status, 503, "{}", answer.text());
        assert_eq!(answer.errors(), ["Vault is sealed"]);
        assert!(Instant::now() >= started + limit, "refused too early");
        // The next one is not held.
        let before = held(cluster);
        let answer = send(cluster, "kv/refused", PATIENCE).join().unwrap();
        assert_eq!(answer.status, 503, "{}", answer.text());
        assert!(held(cluster) <= before);
    };
    // An HSM that is away for a moment. On a busy machine the moment may outlast the node's limit.
    let served = (0..10).any(|_| {
        chaos.order("cut");
        cluster.start_node(1);
        let under_way = send_held(&cluster, "kv/held", PATIENCE);
        let _ = cluster.wait_warning(1, "HSM: not available");
        chaos.order("");
        let answer = under_way.join().unwrap();
        cluster.wait_unsealed(1);
        assert!(cluster.terminate(1).success());
        assert!(matches!(answer.status, 204 | 503), "{}", answer.text());
        answer.status == 204
    });
    assert!(served, "no request was held until the HSM was back");

    // For longer.
    chaos.order("cut");
    let started = begin(&mut cluster);
    refused(&cluster, started, HELD_IN_TROUBLE);
    let _ = cluster.wait_warning(1, "HSM: not available");
    chaos.order("");
    cluster.wait_unsealed(1);
    assert!(cluster.terminate(1).success());

    // One that has not answered by the time clients give up.
    chaos.order("hang C_Login");
    let started = begin(&mut cluster);
    refused(&cluster, started, HELD);
    chaos.order("");
    cluster.wait_unsealed(1);
    assert!(cluster.terminate(1).success());

    // A fault of the node's own.
    let in_its_place = TcpListener::bind(cluster.cluster_socket(1)).unwrap();
    let started = begin(&mut cluster);
    let _ = cluster.wait_warning(1, "cluster address");
    refused(&cluster, started, HELD_IN_TROUBLE);
    drop(in_its_place);
    cluster.wait_unsealed(1);
    assert_eq!(read(&cluster.client(1), "kv/refused"), None);
    assert!(cluster.terminate(1).success());
    cluster.assert_no_panics();
}

/// HAProxy does not notice that the node was away, and sends it requests.
#[test]
#[ignore = "needs SoftHSM"]
fn a_node_killed_and_started_at_once_costs_nobody_a_request() {
    let mut cluster = Cluster::initialized(3, BINARY);
    cluster.mount_kv("kv", false);
    let mut haproxy = Haproxy::start(&cluster);
    let clients: Vec<Client> = (0..8)
        .map(|_| {
            haproxy
                .client(&cluster)
                .with_timeout(Duration::from_secs(10))
        })
        .collect();
    // A light load: HAProxy marks a node as down if a TLS handshake takes half a second.
    let load = OpenLoop::start(clients, "kv", Duration::from_millis(100));
    load.wait_requests(20);
    let mut held = 0.0;
    for (round, node) in [1, 2, 3].into_iter().cycle().enumerate() {
        // Each node once, and until HAProxy was too slow to notice.
        if round >= 3 && held > 0.0 || round == 12 {
            break;
        }
        cluster.kill9(node);
        cluster.start_node(node);
        cluster.wait_all();
        held += figure(
            &prometheus(&cluster.client(node)),
            "strongroom_requests_held_total",
        );
        load.wait_requests(20);
    }
    let requests = load.stop();
    let failed: Vec<_> = requests.iter().filter(|r| r.failed.is_some()).collect();
    let slowest = requests.iter().map(|r| r.ended - r.due).max();
    println!(
        "{} requests, {held} held, slowest {slowest:?}",
        requests.len()
    );
    assert!(failed.is_empty(), "{} failed: {failed:#?}", failed.len());
    assert!(held > 0.0, "HAProxy sent a node that was not ready nothing");
    assert!(haproxy.runs());
    cluster.assert_no_panics();
}
