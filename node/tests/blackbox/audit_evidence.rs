//! An auditor finds what is wrong with the logs of nodes that are long gone, and nothing else.

use std::{collections::BTreeSet, fs, path::PathBuf, time::Duration};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use strongroom_jepsen_tests::{Cluster, Options, cluster::write, machine::wait_for};

use crate::{BINARY, autopilot::members};

const TIMEOUT: Duration = Duration::from_secs(60);

fn log_file(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.config_file(node).with_file_name("audit.log")
}

fn declare_device(cluster: &mut Cluster, node: usize) {
    let file = log_file(cluster, node);
    let options = format!("file_path = {file:?}, system_records = true");
    cluster.configure(node, |config| {
        config.extra = format!("audit \"file\" \"main\" {{ options {{ {options} }} }}");
    });
}

fn events(cluster: &Cluster, node: usize) -> Vec<Value> {
    let text = fs::read_to_string(log_file(cluster, node)).unwrap_or_default();
    let records = text.lines().filter_map(|it| serde_json::from_str(it).ok());
    let events = records.map(|mut record: Value| record["system"].take());
    events.filter(Value::is_object).collect()
}

fn wait_event(cluster: &Cluster, node: usize, name: &str) -> Value {
    wait_for(name, TIMEOUT, || {
        let mut events = events(cluster, node).into_iter();
        events.find(|event| event["event"] == name)
    })
}

/// Starts a node that joins the others, and lets it serve a request.
fn add_node(cluster: &mut Cluster) -> usize {
    let node = cluster.add_node();
    declare_device(cluster, node);
    cluster.start_node(node);
    cluster.wait_unsealed(node);
    wait_for("the node to vote", TIMEOUT, || {
        let member = (node, true);
        members(cluster, node).contains(&member).then_some(())
    });
    write(&cluster.client(node), "kv/a", "1");
    node
}

/// The exit code of the verification on `node`, and each finding that fails it as `KIND NODE`.
fn verify(cluster: &Cluster, node: usize, files: &[PathBuf]) -> (i32, BTreeSet<String>) {
    let mut args = vec!["audit", "verify", "-cluster", "-format=json"];
    args.extend(files.iter().map(|file| file.to_str().unwrap()));
    let output = cluster.strongroom(node, &args);
    println!("{}{}", output.stdout, output.stderr);
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    let findings = findings.filter(|it| it["kind"] == "missing" || it["kind"] == "altered");
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let findings = findings.map(|it| format!("{} {}", text(&it["kind"]), text(&it["node"])));
    (output.code, findings.collect())
}

/// Changes the third record, and recomputes all later hashes.
fn rewrite(log: &str) -> String {
    let mut rewritten = String::new();
    let mut previous = "0".repeat(64);
    for (number, line) in (1..).zip(log.lines()) {
        let (record, _) = line.rsplit_once(r#","chain":"#).unwrap();
        let extra = if number == 3 { r#","a":1"# } else { "" };
        let hashed =
            format!(r#"{record}{extra},"chain":{{"number":{number},"previous":"{previous}""#);
        previous = hex::encode(Sha256::digest(&hashed));
        rewritten += &format!("{hashed},\"hash\":\"{previous}\"}}}}\n");
    }
    rewritten
}

#[test]
#[ignore = "needs SoftHSM"]
fn logs_are_verified_after_two_replacements_a_rotation_and_a_restore() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    });
    declare_device(&mut cluster, 1);
    cluster.bring_up();
    cluster.mount_kv("kv", false);
    assert_eq!(wait_event(&cluster, 1, "unsealed")["seal_key_version"], 1);
    let snapshot = cluster.dir().join("early.snap").display().to_string();
    let snapshots = ["operator", "raft", "snapshot"];
    let saved = cluster.strongroom(1, &[&snapshots[..], &["save", &snapshot]].concat());
    assert_eq!(saved.code, 0, "{}", saved.stderr);

    // The first node is removed while it runs, and the second is stopped first.
    let second = add_node(&mut cluster);
    assert_eq!(wait_event(&cluster, 1, "member-added")["member"], "node-2");
    wait_for("the head of a node that has never led", TIMEOUT, || {
        let heads = cluster.client(1).get("sys/audit-heads").json();
        let mut runs = heads["data"]["runs"].as_array()?.iter();
        runs.any(|run| run["node"] == "node-2").then_some(())
    });
    let remove = |cluster: &Cluster, old, new| {
        let args = ["operator", "raft", "remove-peer", cluster.name(old)];
        let removed = cluster.strongroom(new, &args);
        assert_eq!(removed.code, 0, "{}", removed.stderr);
    };
    remove(&cluster, 1, second);
    cluster.kill9(1);
    let _ = cluster.client(second).put("sys/rotate", &json!({}));
    assert_eq!(
        wait_event(&cluster, 2, "barrier-key-rotated")["key_term"],
        2
    );
    let third = add_node(&mut cluster);
    assert!(cluster.terminate(second).success());
    remove(&cluster, second, third);

    let restored = cluster.strongroom(third, &[&snapshots[..], &["restore", &snapshot]].concat());
    assert_eq!(restored.code, 0, "{}", restored.stderr);
    wait_event(&cluster, third, "data-replaced");
    let all = events(&cluster, second);
    for name in ["started", "leader-elected", "member-removed", "stopped"] {
        assert!(all.iter().any(|it| it["event"] == name), "{name}: {all:?}");
    }

    let files = [1, second, third].map(|node| log_file(&cluster, node));
    let only = |finding: &str| (3, BTreeSet::from([finding.to_owned()]));
    assert_eq!(verify(&cluster, third, &files), (0, BTreeSet::new()));
    assert_eq!(verify(&cluster, third, &files[1..]), only("missing node-1"));

    let intact = fs::read_to_string(&files[1]).unwrap();
    let (truncated, _) = intact.trim_end().rsplit_once('\n').unwrap();
    for (log, finding) in [
        (format!("{truncated}\n"), "missing node-2"),
        (rewrite(&intact), "altered node-2"),
    ] {
        fs::write(&files[1], log).unwrap();
        let alone = cluster.strongroom(third, &["audit", "verify", files[1].to_str().unwrap()]);
        assert_eq!(alone.code, 0, "{}", alone.stdout);
        assert_eq!(verify(&cluster, third, &files), only(finding));
    }
}
