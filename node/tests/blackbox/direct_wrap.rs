//! Direct seal wrap: the calls that reach the HSM, the form of the stored values, and what the mode
//! cannot be combined with.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Client, Cluster, Response,
    chaos::Chaos,
    client::Session,
    cluster::{read, write},
    hsm::KEY_LABEL,
    machine::wait_for,
};

use crate::{
    multiseal::{prepared, second_hsm},
    seal_keys::wait_key,
    seals::wait_fully_wrapped,
};

const TIMEOUT: Duration = Duration::from_secs(90);
const CONFIG: &str = "sys/sealwrap/config";
const MODES: [&str; 3] = ["envelope", "direct", "direct-uncached"];
/// Lengths of values, and the number of chunks of 8 KiB that they take.
const SIZES: [(usize, usize); 2] = [(100, 1), (20_000, 3)];
const STATIC_SEAL: &str = "seal \"static\" {\n  priority = 2\n  current_key_id = \"a\"\n  \
    current_key = \"6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b\"\n}\n";

fn try_enable(client: &Client, path: &str, kind: &str, mode: &str) -> Response {
    let body = json!({"type": kind, "seal_wrap": true, "seal_wrap_mode": mode});
    client.put(&format!("sys/mounts/{path}"), &body)
}

fn enable(client: &Client, path: &str, kind: &str, mode: &str) {
    let _ = try_enable(client, path, kind, mode).expect(204);
}

fn tune(client: &Client, mount: &str, mode: &str) -> Response {
    let body = json!({ "seal_wrap_mode": mode });
    client.put(&format!("sys/mounts/{mount}/tune"), &body)
}

fn set_default(client: &Client, mode: &str) -> Response {
    client.put(CONFIG, &json!({ "default_mode": mode }))
}

fn wait_converted(client: &Client, mount: &str, mode: &str) {
    wait_for(&format!("{mount}/ to be {mode}"), TIMEOUT, || {
        let data = client.get(&format!("sys/mounts/{mount}")).json()["data"].take();
        let in_effect = data["seal_wrap_mode"].as_str().unwrap_or("envelope");
        (data.is_object() && in_effect == mode && data["seal_wrap_state"].is_null()).then_some(())
    });
}

/// `label`, repeated to `length` bytes.
fn value(label: &str, length: usize) -> String {
    label.chars().cycle().take(length).collect()
}

/// A value of each size in a KV mount of each mode, named after the mode.
fn fill(client: &Client, label: &str) {
    for mode in MODES {
        for (length, _) in SIZES {
            let path = format!("{mode}/{label}-{length}");
            write(client, &path, &value(&path, length));
        }
    }
}

fn assert_filled(client: &Client, label: &str) {
    for mode in MODES {
        for (length, _) in SIZES {
            let path = format!("{mode}/{label}-{length}");
            assert!(read(client, &path) == Some(value(&path, length)), "{path}");
        }
    }
}

fn enable_all(client: &Client) {
    for mode in MODES {
        enable(client, mode, "kv", mode);
    }
}

fn restart(cluster: &mut Cluster, node: usize) {
    assert!(cluster.terminate(node).success());
    cluster.start_node(node);
    cluster.wait_all();
}

/// Stops `node` to inspect its disk. Returns the length and layer of each value.
fn stored(cluster: &mut Cluster, node: usize) -> Vec<(u64, String)> {
    // A linearizable read: the node has applied every write.
    let _ = cluster.client(node).get("sys/mounts").expect(200);
    assert!(cluster.terminate(node).success());
    let data = cluster.data_dir(node).display().to_string();
    let command = ["operator", "storage", "inspect", "-format=json", &data];
    let rows = cluster.strongroom(node, &command).ok().json();
    cluster.start_node(node);
    cluster.wait_all();
    // Newer writes of a key are listed later.
    let newest: BTreeMap<_, _> = (rows.as_array().unwrap().iter())
        .map(|row| (row["key_hex"].as_str().unwrap(), row))
        .collect();
    let describe = |row: &Value| {
        let layer = row["layer"].as_str().unwrap().to_owned();
        (row["length"].as_u64().unwrap(), layer)
    };
    newest.into_values().map(describe).collect()
}

/// Counts the values of about `length` bytes: those in direct form, in an envelope, and under the
/// barrier alone.
fn forms(rows: &[(u64, String)], length: usize) -> [usize; 3] {
    let mut counts = [0; 3];
    for (stored, layer) in rows {
        if (length as u64..length as u64 + 900).contains(stored) {
            let form = ["direct", "seal-wrapped", "barrier"]
                .iter()
                .position(|form| layer.contains(form));
            counts[form.unwrap_or_else(|| panic!("{layer}"))] += 1;
        }
    }
    counts
}

/// The encryptions and decryptions in the HSM during `request`.
fn operations(hsm: &Chaos, request: impl FnOnce()) -> (usize, usize) {
    let count = || {
        let calls = hsm.calls();
        let of = |name: &str| calls.iter().filter(|call| *call == name).count();
        (of("C_Encrypt"), of("C_Decrypt"))
    };
    let before = count();
    request();
    let after = count();
    (after.0 - before.0, after.1 - before.1)
}

/// As [`operations`], the least of several requests: health probes and new data keys add to some of
/// them.
fn fewest_operations(hsm: &Chaos, request: impl Fn()) -> (usize, usize) {
    let counts = (0..5).map(|_| operations(hsm, &request));
    counts.reduce(|a, b| (a.0.min(b.0), a.1.min(b.1))).unwrap()
}

fn sign(client: &Client, mode: &str) -> Response {
    let path = format!("transit-{mode}/sign/key");
    client.put(&path, &json!({"input": "AAAA"}))
}

fn assert_operations(client: &Client, hsm: &Chaos) {
    for mode in MODES {
        let (is_direct, is_uncached) = (mode != "envelope", mode == "direct-uncached");
        for (length, chunks) in SIZES {
            let path = format!("{mode}/counted-{length}");
            let value = value(&path, length);
            // Each session also proves the key once a second, which can add to every sample.
            let expected = (chunks * usize::from(is_direct), usize::from(is_direct));
            let counted = wait_for(&format!("{expected:?} for {path}"), TIMEOUT, || {
                let counted = fewest_operations(hsm, || write(client, &path, &value));
                (counted.0 <= expected.0 && counted.1 <= expected.1).then_some(counted)
            });
            assert_eq!(
                counted, expected,
                "a write of {path}, and the proof of the key after it"
            );
            assert_eq!(
                fewest_operations(hsm, || assert!(read(client, &path).unwrap() == value)),
                (0, chunks * usize::from(is_uncached)),
                "a read of {path}"
            );
        }
        let (encrypted, decrypted) =
            fewest_operations(hsm, || drop(sign(client, mode).expect(200)));
        assert_eq!(
            (encrypted, decrypted > 0),
            (0, is_uncached),
            "a signature in {mode} mode"
        );
    }
}

fn assert_outage_stops_only_what_needs_the_hsm(client: &Client, hsm: &Chaos) {
    assert_filled(client, "first");
    hsm.order("cut");
    // A request that waited for the HSM, up to `call_deadline`, would run into the client's
    // timeout.
    let failed = [
        client.get("direct-uncached/first-100"),
        client.get("direct-uncached/first-20000"),
        sign(client, "direct-uncached"),
        client.put("direct/lost", &json!({"value": "lost"})),
    ];
    for response in failed {
        assert!(response.expect(503).text().contains("HSM"));
    }
    write(client, "plain/during", "outage");
    assert_eq!(read(client, "plain/during").as_deref(), Some("outage"));
    for mode in ["envelope", "direct"] {
        let _ = client.get(&format!("{mode}/first-20000")).expect(200);
        let _ = sign(client, mode).expect(200);
    }
    hsm.order("");
    wait_for("the HSM to be available", TIMEOUT, || {
        (client.get("direct-uncached/first-100").status == 200).then_some(())
    });
    assert_eq!(read(client, "direct/lost"), None);
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_hsm_encrypts_every_chunk_in_process_and_in_a_helper() {
    let mut cluster = prepared(1);
    let hsm = Chaos::make(cluster.dir());
    let isolate = |cluster: &mut Cluster, isolation: &str| {
        let settings = format!("call_deadline = \"5m\"\n  isolation = \"{isolation}\"");
        cluster.configure(1, |config| config.seal = Some(config.hsm_seal(&settings)));
    };
    cluster.configure(1, |config| hsm.configure_with_log(config));
    isolate(&mut cluster, "none");
    cluster.bring_up();
    let client = cluster.client(1);
    cluster.mount_kv("plain", false);
    enable_all(&client);
    fill(&client, "first");
    for mode in MODES {
        enable(&client, &format!("transit-{mode}"), "transit", mode);
        let key = format!("transit-{mode}/keys/key");
        let (encrypted, _) = operations(&hsm, || {
            let _ = client.put(&key, &json!({"type": "ecdsa-p256"})).expect(200);
        });
        assert!(encrypted > 0 || mode == "envelope", "{key}");
    }
    assert_operations(&client, &hsm);
    assert_outage_stops_only_what_needs_the_hsm(&client, &hsm);

    isolate(&mut cluster, "process");
    restart(&mut cluster, 1);
    assert!(cluster.log_text(1).contains("helper process has started"));
    // No key in memory opens a second value, though these were written within one second.
    let _ = client.get("plain/during").expect(200);
    for (length, chunks) in SIZES {
        let path = format!("direct/first-{length}");
        let (_, decrypted) = operations(&hsm, || drop(client.get(&path).expect(200)));
        assert!(decrypted >= chunks, "{decrypted} for a cold read of {path}");
    }
    assert_operations(&client, &hsm);
    assert_outage_stops_only_what_needs_the_hsm(&client, &hsm);

    // What was cached before the mode changed is not used afterwards.
    for mount in ["direct", "transit-direct"] {
        let _ = tune(&client, mount, "direct-uncached").expect(204);
    }
    hsm.order("cut");
    let _ = client.get("direct/first-100").expect(503);
    let _ = sign(&client, "direct").expect(503);
    cluster.assert_no_panics();
}

/// Mounts, each recognized on disk by the length of its values.
const CONVERTED: [(&str, usize); 3] = [("own", 3000), ("follows", 9000), ("plain", 5000)];
/// More than one step of the conversion takes.
const INITIAL: usize = 70;

fn put(session: &mut Session, path: String, value: String) -> (String, String) {
    let body = json!({ "value": value });
    let response = session.request("PUT", &format!("/v1/{path}"), Some(&body));
    let _ = response.unwrap().expect(204);
    (path, value)
}

/// Runs `change` while the leader and a follower add values and overwrite old ones. Returns what
/// they wrote.
fn while_writing(
    cluster: &mut Cluster,
    round: usize,
    change: impl FnOnce() + Send,
) -> Vec<(String, String)> {
    let nodes = [cluster.leader(), cluster.follower()];
    let (done, writes) = (AtomicBool::new(false), AtomicUsize::new(0));
    let writer = |parity: usize, client: Client| {
        let (mut session, mut written) = (Session::new(client), Vec::new());
        let numbers = (parity..).step_by(2);
        for number in numbers.take_while(|_| !done.load(Ordering::Relaxed)) {
            for (mount, length) in &CONVERTED[..2] {
                // A bounded number of new names, or the conversion might never reach the end.
                let new = format!("new-{round}-{}", number % 20);
                for name in [new, (number % (INITIAL / 7)).to_string()] {
                    let value = value(&format!("{name} {round} {number};"), *length);
                    written.push(put(&mut session, format!("{mount}/{name}"), value));
                }
            }
            writes.fetch_add(1, Ordering::Relaxed);
        }
        written
    };
    thread::scope(|scope| {
        let writers = [0, 1].map(|parity| {
            let client = cluster.client(nodes[parity]);
            scope.spawn(move || writer(parity, client))
        });
        let changed = scope.spawn(|| {
            wait_for("the first writes", TIMEOUT, || {
                (writes.load(Ordering::Relaxed) > 1).then_some(())
            });
            change();
        });
        let changed = changed.join();
        done.store(true, Ordering::Relaxed);
        changed.unwrap();
        let written = writers.into_iter().map(|writer| writer.join().unwrap());
        written.flatten().collect()
    })
}

#[test]
#[ignore = "needs SoftHSM"]
fn mounts_with_data_change_their_mode_under_writes() {
    let mut cluster = prepared(3);
    cluster.bring_up();
    let client = cluster.client(1);
    let (mut session, mut expected) = (Session::new(client.clone()), BTreeMap::new());
    for (mount, length) in CONVERTED {
        cluster.mount_kv(mount, mount != "plain");
        for number in 0..if mount == "plain" { 1 } else { INITIAL } {
            let path = format!("{mount}/{number}");
            expected.extend([put(&mut session, path.clone(), value(&path, length))]);
        }
    }
    // The mode of `own`, and the cluster's default. Each mount goes both ways, and the two always
    // differ.
    let rounds = [
        ("direct", "envelope"),
        ("envelope", "direct-uncached"),
        ("direct-uncached", "envelope"),
    ];
    for (round, (own, default)) in rounds.into_iter().enumerate() {
        expected.extend(while_writing(&mut cluster, round, || {
            let _ = tune(&client, "own", own).expect(204);
            let _ = set_default(&client, default).expect(204);
            wait_converted(&client, "own", own);
            wait_converted(&client, "follows", default);
        }));
        let follower = cluster.follower();
        let rows = stored(&mut cluster, follower);
        for ((mount, length), mode) in CONVERTED.into_iter().zip([own, default, "none"]) {
            let count = expected.keys().filter(|key| key.starts_with(mount)).count();
            let wanted = match mode {
                "none" => [0, 0, count],
                "envelope" => [0, count, 0],
                _ => [count, 0, 0],
            };
            assert_eq!(forms(&rows, length), wanted, "{mount}/ in {mode} mode");
        }
        let mut session = Session::new(cluster.client(follower));
        for (path, value) in &expected {
            let response = session.request("GET", &format!("/v1/{path}"), None);
            let found = response.unwrap().expect(200).json();
            assert!(found["data"]["value"] == *value, "{path} in round {round}");
        }
    }
    cluster.assert_no_panics();
}

fn snapshot(cluster: &Cluster, action: &str, name: &str) -> strongroom_jepsen_tests::Output {
    let file = cluster.dir().join(name).display().to_string();
    cluster.strongroom(1, &["operator", "raft", "snapshot", action, &file])
}

#[test]
#[ignore = "needs SoftHSM"]
fn direct_values_follow_a_new_seal_key_and_a_restore() {
    let mut cluster = prepared(1);
    cluster.bring_up();
    let client = cluster.client(1);
    enable_all(&client);
    fill(&client, "first");
    let _ = snapshot(&cluster, "save", "old.snap").ok();
    let _ = tune(&client, "direct", "envelope").expect(204);
    wait_converted(&client, "direct", "envelope");
    fill(&client, "undone");

    cluster.golden().make_key("next", "0b");
    cluster.token(1).import_missing(cluster.golden());
    cluster.configure(1, |config| config.key_label = "next".to_owned());
    restart(&mut cluster, 1);
    wait_fully_wrapped(&cluster, 2);
    // The snapshot brings back the mode, and values under the old key, which are rewrapped again.
    let _ = snapshot(&cluster, "restore", "old.snap").ok();
    cluster.wait_all();
    wait_converted(&client, "direct", "direct");
    assert_eq!(read(&client, "direct/undone-100"), None);
    fill(&client, "second");
    wait_key(&cluster, 1, KEY_LABEL, "decrypt-only", &[]);

    cluster.golden().remove_key(KEY_LABEL);
    cluster.token(1).retain_keys_of(cluster.golden());
    // The rewrap has kept each value's form.
    assert_eq!(forms(&stored(&mut cluster, 1), 20_000), [4, 2, 0]);
    let _ = snapshot(&cluster, "restore", "old.snap").expect(2);
    assert_filled(&client, "first");
    assert_filled(&client, "second");
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn either_of_two_hsms_opens_direct_values() {
    let mut cluster = prepared(1);
    let (second, stanza) = second_hsm(&mut cluster);
    cluster.bring_up();
    let client = cluster.client(1);
    enable_all(&client);
    fill(&client, "before");
    cluster.configure(1, |config| {
        let first = config.hsm_seal("priority = 1");
        config.seal = Some(format!("enable_multiseal = true\n{first}\n{stanza}"));
    });
    restart(&mut cluster, 1);
    wait_fully_wrapped(&cluster, 2);

    second[0].take_away();
    wait_for("a value that only one seal has wrapped", TIMEOUT, || {
        write(&client, "direct/probe", "probe");
        let status = client.get("sys/seal-backend-status").json();
        (status["fully_wrapped"] == false).then_some(())
    });
    fill(&client, "partial");
    assert_filled(&client, "partial");
    second[0].give_back();
    wait_fully_wrapped(&cluster, 2);

    cluster.token(1).take_away();
    assert_eq!(forms(&stored(&mut cluster, 1), 40_000), [4, 0, 0]);
    assert_filled(&client, "before");
    assert_filled(&client, "partial");
    cluster.assert_no_panics();
}

/// Enabling, tuning and the default are all refused for `reason`, without effect.
#[track_caller]
fn assert_refused(cluster: &Cluster, reason: &str) {
    let client = cluster.client(1);
    cluster.mount_kv("kv", true);
    for response in [
        try_enable(&client, "new", "kv", "direct"),
        tune(&client, "kv", "direct-uncached"),
        set_default(&client, "direct"),
    ] {
        let text = response.expect(400).text();
        assert!(text.contains(reason), "{reason:?} is not in {text}");
    }
    let mounts = client.get("sys/mounts").expect(200).text();
    assert!(
        !mounts.contains("direct") && !mounts.contains("new/"),
        "{mounts}"
    );
    write(&client, "kv/a", "b");
}

#[test]
#[ignore = "needs SoftHSM"]
fn direct_mode_is_refused_with_the_reason() {
    let rsa = "mechanism = \"CKM_RSA_PKCS_OAEP\"\n  rsa_oaep_hash = \"sha1\"";
    let break_glass = "-break-glass-shares=2 -break-glass-threshold=2";
    for (reason, flags) in [
        ("break-glass", break_glass),
        ("feature level", "-feature-level=1"),
        ("RSA", ""),
        ("`static` is not an HSM", ""),
        ("`shamir` is not an HSM", ""),
    ] {
        let mut cluster = prepared(1);
        cluster.configure(1, |config| match reason {
            "RSA" => {
                (config.key_label, config.generate_key) = ("rsa".to_owned(), true);
                config.seal = Some(config.hsm_seal(rsa));
            }
            // Beside an HSM: either would open the values.
            _ if reason.contains("static") => {
                let hsm = config.hsm_seal("priority = 1");
                config.seal = Some(format!("enable_multiseal = true\n{hsm}\n{STATIC_SEAL}"));
            }
            _ if reason.contains("shamir") => config.seal = Some(String::new()),
            _ => {}
        });
        cluster.start_node(1);
        let line = format!("operator init -format=json {flags}");
        let command: Vec<_> = line.split_whitespace().collect();
        let printed = cluster.strongroom(1, &command).ok().json();
        let keys = cluster.keep_init(&printed).recovery_keys;
        if reason.contains("shamir") {
            for key in &keys[..3] {
                let _ = cluster.strongroom(1, &["operator", "unseal", key]).ok();
            }
        }
        cluster.wait_all();
        assert_refused(&cluster, reason);
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn leaving_direct_mode_needs_sudo_and_a_migration_waits_for_it() {
    let mut cluster = prepared(1);
    cluster.bring_up();
    let client = cluster.client(1);
    enable_all(&client);
    fill(&client, "first");
    let _ = set_default(&client, "direct").expect(204);

    let policy = r#"path "sys/*" { capabilities = ["create", "read", "update"] }"#;
    let _ = (client.put("sys/policies/acl/admin", &json!({ "policy": policy }))).expect(204);
    let created = client.put("auth/token/create", &json!({"policies": ["admin"]}));
    let token = created.expect(200).json()["auth"]["client_token"].take();
    let admin = cluster.anonymous(1).with_token(token.as_str().unwrap());
    for response in [
        tune(&admin, "direct", "envelope"),
        tune(&admin, "direct-uncached", "default"),
        try_enable(&admin, "new", "transit", "envelope"),
    ] {
        assert!(response.expect(400).text().contains("sudo"));
    }
    let _ = set_default(&admin, "envelope").expect(403);
    let _ = tune(&admin, "direct", "direct-uncached").expect(204);
    let _ = tune(&client, "direct", "hsm").expect(400);

    cluster.configure(1, |config| {
        let old = config.hsm_seal("disabled = \"true\"");
        config.seal = Some(format!("{STATIC_SEAL}{old}"));
    });
    restart(&mut cluster, 1);
    for key in &cluster.recovery_keys()[..2] {
        let command = ["operator", "unseal", "-migrate", key];
        let _ = cluster.strongroom(1, &command).ok();
    }
    wait_for("the migration to wait for direct mode", TIMEOUT, || {
        let status = client.get("sys/sealwrap/rewrap").json();
        let waits_for = status["data"]["waits_for"].as_str()?;
        waits_for.contains("direct").then_some(())
    });
    fill(&client, "waiting");
    let _ = set_default(&client, "envelope").expect(204);
    for mount in ["direct", "direct-uncached"] {
        let _ = tune(&client, mount, "default").expect(204);
    }
    wait_key(&cluster, 1, "a", "active", &["active"]);
    wait_key(
        &cluster,
        1,
        KEY_LABEL,
        "decrypt-only",
        &["still_configured"],
    );

    cluster.configure(1, |config| config.seal = Some(STATIC_SEAL.to_owned()));
    cluster.token(1).take_away();
    restart(&mut cluster, 1);
    assert_filled(&client, "first");
    assert_filled(&client, "waiting");
    cluster.assert_no_panics();
}
