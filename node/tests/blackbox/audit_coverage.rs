//! A cluster in which only some nodes, or none, still have their `audit` stanza.

use std::{fs, os::unix::fs::symlink, time::Duration};

use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster,
    cluster::{read, write},
    machine::wait_for,
};

use crate::top_level_settings::{declare, prepare};

const TIMEOUT: Duration = Duration::from_secs(60);
const AUDITING: &str = "sys/config/auditing/cluster";
const RELAYED: &str = "another node records its requests";

fn remove_stanza(cluster: &mut Cluster, node: usize) {
    cluster.configure(node, |config| config.extra.clear());
    let _ = cluster.reload(node);
}

#[test]
#[ignore = "needs SoftHSM"]
fn nodes_without_a_device_are_audited_by_the_one_that_has_one() {
    let mut cluster = prepare(3);
    let file = declare(&mut cluster, 3, "only.audit");
    cluster.bring_up();
    cluster.mount_kv("kv", false);
    let input = json!({"input": "hunter2"});
    let count = |text: &str| fs::read_to_string(&file).unwrap().matches(text).count();
    for node in [1, 2] {
        cluster.wait_warning(node, RELAYED);
        let client = cluster.client(node);
        let assert_recorded = |text: &str, request: &dyn Fn()| {
            let before = count(text);
            request();
            assert!(count(text) >= before + 2, "{text} on node {node}");
        };
        assert_recorded("kv/a", &|| write(&client, "kv/a", "hunter2"));
        assert_recorded("kv/a", &|| drop(read(&client, "kv/a").unwrap()));
        assert_recorded("kv/a", &|| drop(client.delete("kv/a").expect(204)));
        assert_recorded("kv/b", &|| {
            drop(cluster.anonymous(node).get("kv/b").expect(403))
        });
        for path in ["sys/storage/raft/snapshot", "sys/loggers"] {
            assert_recorded(path, &|| drop(client.get(path).expect(200)));
        }
        // Any node can compute the hash to search for.
        let hash = client.put("sys/audit-hash/main", &input).expect(200).json();
        assert!(count(hash["hash"].as_str().unwrap()) > 2);
    }
    assert_eq!(count("hunter2"), 0);
    let verify = ["audit", "verify", file.to_str().unwrap()];
    let _ = cluster.strongroom(3, &verify).ok();

    let client = cluster.client(1);
    assert_eq!(client.get("sys/audit").json()["main/"]["type"], "file");
    let _ = client.put(AUDITING, &json!({"require": true})).expect(400);
    let _ = client.put(AUDITING, &json!({"required": true})).expect(204);
    wait_for("the check to object", TIMEOUT, || {
        let check = client.get("sys/nodes/node-3/restart-check").text();
        check
            .contains("last node with an audit device")
            .then_some(())
    });
    let _ = client
        .put(AUDITING, &json!({"required": false}))
        .expect(204);

    // A working device with a filter is no substitute.
    cluster.configure(2, |config| {
        let options = "file_path = \"discard\"\nfilter = \"mount_type == pki\"";
        config.extra = format!("audit \"file\" \"some\" {{ options {{\n{options}\n}} }}");
    });
    let _ = cluster.reload(2);

    // A full disk there does not turn auditing off for the others.
    fs::remove_file(&file).unwrap();
    symlink("/dev/full", &file).unwrap();
    let _ = client.get("sys/loggers").expect(500);

    remove_stanza(&mut cluster, 2);
    assert!(cluster.terminate(3).success());
    cluster.wait_warning(1, "requests are not audited");
    cluster.wait_warning(2, "requests are not audited");
    write(&cluster.client(1), "kv/a", "served");
}

#[test]
#[ignore = "needs SoftHSM"]
fn required_auditing_refuses_requests_until_an_operator_ends_it() {
    let mut cluster = prepare(1);
    cluster.bring_up();
    let client = cluster.client(1);
    let require = || client.put(AUDITING, &json!({"required": true}));
    let is_audited = || client.get(AUDITING).expect(200).json()["data"]["audited"] == true;
    assert!(!is_audited());
    let _ = require().expect(400);

    declare(&mut cluster, 1, "first.audit");
    let _ = cluster.reload(1);
    wait_for("the fact", TIMEOUT, || is_audited().then_some(()));
    let too_early = client.delete(AUDITING).expect(200).text();
    assert!(too_early.contains("has not ended") && is_audited());

    let _ = require().expect(204);
    remove_stanza(&mut cluster, 1);
    cluster.wait_warning(1, "requests are refused");
    let refused = client.get("sys/mounts").expect(500).text();
    assert!(refused.contains("auditing is required"), "{refused}");
    let _ = cluster.anonymous(1).delete(AUDITING).expect(403);
    assert_eq!(cluster.health(1), 200);

    declare(&mut cluster, 1, "second.audit");
    let _ = cluster.reload(1);
    wait_for("a served request", TIMEOUT, || {
        (client.get("sys/mounts").status == 200).then_some(())
    });
    remove_stanza(&mut cluster, 1);
    cluster.wait_warning(1, "requests are refused");
    let device = json!({"type": "file", "options": {"file_path": "discard"}});
    let _ = client.put("sys/audit/last", &device).expect(204);
    let _ = client.delete("sys/audit/last").expect(400);

    let _ = cluster.strongroom(1, &["delete", AUDITING]).ok();
    let _ = client.delete("sys/audit/last").expect(204);
    assert!(!is_audited());
    let status = client.get("sys/seal-status").text();
    assert!(!status.contains("audit"), "{status}");
}
