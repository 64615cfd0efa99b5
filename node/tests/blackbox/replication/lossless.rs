//! Without `force`, a promotion discards no write that it could still get.

use std::{
    fs, io,
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster, Response,
    cluster::{read, write},
    dr::{self, Sites, TIMEOUT},
    machine::wait_for,
};

use super::{assert_no_panics, call, ok, rejected, status, without_direct_seal_wrap};
use crate::BINARY;

const UPDATE_PRIMARY: &str = "sys/replication/dr/secondary/update-primary";

fn promote(cluster: &Cluster, operator: &str, force: bool) -> Response {
    let client = cluster.anonymous(1).with_token(operator);
    let body = json!({ "force": force });
    call(&client.with_timeout(TIMEOUT), "secondary/promote", &body)
}

#[track_caller]
fn assert_refused(cluster: &Cluster, operator: &str, cause: &str) {
    let refusal = rejected("a promotion", promote(cluster, operator, false));
    for part in [cause, "force=true"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    assert_eq!(status(cluster)["mode"], "secondary");
}

/// Two sites with the mount `kv`, and a token for a secondary.
fn replicating(nodes: usize) -> (Sites, String) {
    let mut sites = Sites::start(nodes, BINARY);
    sites.primary.mount_kv("kv", false);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();
    (sites, operator)
}

/// As [`replicating`], but the secondary cannot store what is written to `kv`.
fn about_to_stall() -> (Sites, String) {
    let mut sites = without_direct_seal_wrap();
    let mount = json!({ "type": "kv", "seal_wrap": true, "seal_wrap_mode": "direct" });
    ok(sites.primary.client(1).put("sys/mounts/kv", &mount));
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();
    (sites, operator)
}

/// Forwards connections to `target` until the test ends, and calls `before` ahead of each.
fn relay(target: SocketAddr, mut before: impl FnMut() + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let pipe = |from: &TcpStream, to: &TcpStream| {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            before();
            if let Ok(far) = TcpStream::connect(target) {
                pipe(&near, &far);
                pipe(&far, &near);
            }
        }
    });
    address
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_serving_primary_steps_aside_and_is_drained() {
    let (mut sites, operator) = replicating(1);
    let client = sites.secondary.anonymous(1).with_token(&operator);
    let body = json!({ "primary_cluster_addr": "no-port" });
    rejected("an address", call(&client, "secondary/promote", &body));
    assert_eq!(status(&sites.primary)["mode"], "primary");

    let count = AtomicUsize::new(0);
    let (response, acknowledged) = thread::scope(|scope| {
        let writers = [(); 2].map(|()| {
            let (root, count) = (sites.primary.client(1), &count);
            scope.spawn(move || {
                let names = std::iter::repeat_with(|| count.fetch_add(1, Ordering::Relaxed));
                let put = |name: &String| root.put(&format!("kv/{name}"), &json!({ "a": "b" }));
                let names = names.map(|number| number.to_string());
                Vec::from_iter(names.take_while(|name| put(name).status == 204))
            })
        });
        wait_for("some writes", TIMEOUT, || {
            (count.load(Ordering::Relaxed) > 20).then_some(())
        });
        let response = promote(&sites.secondary, &operator, false);
        if response.status >= 300 {
            // Ends the writers.
            let _ = call(&sites.primary.client(1), "primary/demote", &json!({}));
        }
        (response, writers.map(|it| it.join().unwrap()).concat())
    });
    let promoted = ok(response);
    let kept = sites.secondary.client(1).list("kv");
    let lost = Vec::from_iter(acknowledged.iter().filter(|name| !kept.contains(name)));
    assert!(lost.is_empty(), "lost: {lost:?}");
    assert!(promoted["warnings"].is_null(), "{promoted}");
    assert_refused(&sites.primary, &operator, "has been promoted");

    std::mem::swap(&mut sites.primary, &mut sites.secondary);
    sites.update_primary(&operator);
    sites.wait_caught_up();
    assert!(super::replaced(&sites.secondary).is_empty());
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_stalled_secondary_leaves_its_primary_serving() {
    let (sites, operator) = about_to_stall();
    let root = sites.primary.client(1);
    write(&root, "kv/a", "direct");
    assert_refused(&sites.secondary, &operator, "direct seal wrap");
    assert_eq!(status(&sites.primary)["epoch"], 1, "it never stopped");
    write(&root, "kv/a", "still served");

    let forced = ok(promote(&sites.secondary, &operator, true));
    assert!(forced["warnings"][0].is_string(), "{forced}");
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_primary_resumes_if_its_last_write_stalls_the_secondary() {
    let (sites, operator) = about_to_stall();
    let (root, log) = (sites.primary.client(1), sites.secondary.log(1));
    let mut has_written = false;
    let address = relay(sites.primary.cluster_socket(1), move || {
        let log = fs::read_to_string(&log).unwrap_or_default();
        if !has_written && log.contains("asking the DR primary to stop") {
            write(&root, "kv/a", "the last write");
            has_written = true;
        }
    });
    let body = json!({ "update_primary_addrs": [address.to_string()] });
    dr::send(&sites.secondary, Some(&operator), UPDATE_PRIMARY, &body);

    assert_refused(&sites.secondary, &operator, "The primary serves clients");
    let value = read(&sites.primary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("the last write"));
    assert_eq!(status(&sites.primary)["epoch"], 2);
    assert_eq!(status(&sites.secondary)["promotable"], true);
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_revoked_secondary_is_not_promoted_beside_its_primary() {
    let (mut sites, operator) = replicating(1);
    let root = sites.primary.client(1);
    let body = json!({ "id": "secondary-1" });
    ok(call(&root, "primary/revoke-secondary", &body));
    write(&root, "kv/a", "after the revocation");
    assert_refused(&sites.secondary, &operator, "revoked");

    sites.update_primary(&operator);
    assert_eq!(status(&sites.secondary)["superseded"], false);
    sites.promote(&operator);
    let value = read(&sites.primary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("after the revocation"));
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_primary_without_a_leader_is_not_taken_for_lost() {
    let (mut sites, operator) = replicating(2);
    let leader = sites.primary.leader();
    sites.primary.kill9(leader);
    assert_refused(&sites.secondary, &operator, "the primary is running");

    sites.primary.kill9(3 - leader);
    let promoted = ok(promote(&sites.secondary, &operator, false));
    assert!(promoted["warnings"][0].is_string(), "{promoted}");
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_former_primary_stays_superseded_until_it_has_the_new_data() {
    let (mut sites, operator) = replicating(1);
    sites.primary.kill9(1);
    sites.promote(&operator);
    write(&sites.primary.client(1), "kv/a", "after the failover");
    // The full copy waits for a snapshot, which this file prevents.
    let obstacle = sites.secondary.data_dir(1).join("replaced");
    fs::write(&obstacle, "").unwrap();
    sites.secondary.start_node(1);
    dr::wait_mode(&sites.secondary, "secondary");

    for _ in 0..2 {
        sites.update_primary(&operator);
        sites.secondary.kill9(1);
        sites.secondary.start_node(1);
        dr::wait_healthy(&sites.secondary);
        let status = dr::wait_mode(&sites.secondary, "secondary");
        assert_eq!(status["superseded"], true, "{status}");
        assert_eq!(status["promotable"], false, "{status}");
    }
    let printed = sites.secondary.strongroom(1, &["operator", "dr", "status"]);
    assert!(printed.expect(2).all().contains("has been promoted"));
    assert_refused(&sites.secondary, &operator, "has been promoted");
    sites.primary.kill9(1);
    assert_refused(&sites.secondary, &operator, "has been promoted");

    fs::remove_file(&obstacle).unwrap();
    sites.primary.start_node(1);
    // The credentials of the first `update-primary` are still listed, and nobody uses them.
    dr::resume(&sites.primary);
    sites.wait_caught_up();
    assert_eq!(status(&sites.secondary)["superseded"], false);
    sites.promote(&operator);
    let value = read(&sites.primary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("after the failover"));
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_demoted_primary_warns_of_a_secondary_that_may_have_been_promoted() {
    let (mut sites, operator) = replicating(1);
    sites.demote_and_drain();
    sites.secondary.kill9(1);
    let promoted = ok(promote(&sites.primary, &operator, false));
    let warnings = promoted["warnings"].to_string();
    assert!(warnings.contains("secondary-1"), "{promoted}");
    assert_no_panics(&sites);
}
