//! A seal that responds, but not with the cluster's key: no write is lost, the node says so, and it
//! recovers by itself.

use std::time::Duration;

use serde_json::{Value, json};
use strongroom_core::ports::ConditionKind;
use strongroom_jepsen_tests::{
    Client, Cluster, Options,
    chaos::Chaos,
    cluster::{read, write},
    hsm::{KEY_LABEL, PIN, TOKEN_LABEL},
    machine::{softhsm_module, wait_for},
};

use crate::{
    BINARY,
    conditions::{Operator, observe},
    integrity::metric,
    multiseal::{prepared, second_hsm},
    seals::wait_fully_wrapped,
};

const TIMEOUT: Duration = Duration::from_secs(90);
const METRICS: &str = "telemetry { unauthenticated_metrics_access = true }";
const MODES: [&str; 3] = ["envelope", "direct", "direct-uncached"];

/// A cluster that is not started yet, with the fault-injecting module of each node. Every token
/// also has the key `spare`.
fn with_spare_key(nodes: usize) -> (Cluster, Vec<Chaos>) {
    let mut cluster = prepared(nodes);
    cluster.golden().make_key("spare", "0f");
    let mut hsms = Vec::new();
    for node in 1..=nodes {
        cluster.token(node).restore_from(cluster.golden());
        let dir = cluster.dir().join(format!("chaos-{node}"));
        std::fs::create_dir(&dir).unwrap();
        let hsm = Chaos::make(&dir);
        cluster.configure(node, |config| {
            hsm.configure_with_log(config);
            observe(config);
        });
        hsms.push(hsm);
    }
    (cluster, hsms)
}

fn swap() -> String {
    format!("swap {KEY_LABEL} spare")
}

/// A KV mount for each mode, with the value `a`.
fn fill(client: &Client) {
    for mode in MODES {
        let body = json!({"type": "kv", "seal_wrap": true, "seal_wrap_mode": mode});
        let _ = client.put(&format!("sys/mounts/{mode}"), &body).expect(204);
        write(client, &format!("{mode}/a"), "before");
    }
}

fn try_write(client: &Client, path: &str, value: &str) -> u16 {
    client.put(path, &json!({ "value": value })).status
}

fn wait_health(cluster: &Cluster, node: usize, status: u16) {
    wait_for(&format!("health {status}"), TIMEOUT, || {
        let path = "sys/health?standbyok=true&sealunhealthycode=503";
        (cluster.anonymous(node).get(path).status == status).then_some(())
    });
}

/// Waits until `node` reports a failed proof everywhere.
fn wait_failed(cluster: &Cluster, node: usize) {
    let health = |query: &str| {
        let path = format!("sys/health?standbyok=true&haunhealthycode=200&{query}");
        cluster.anonymous(node).get(&path)
    };
    wait_for("a failed proof", TIMEOUT, || {
        let body = health("").json();
        (body["sealed"] == false && body["seal_proof_failed"] == true).then_some(())
    });
    // A liveness probe must not restart the node: it would stay sealed.
    let _ = health("sealedcode=200").expect(200);
    let _ = health("sealunhealthycode=599").expect(599);
    assert!(metric(cluster, node, "seal_proof_failed") > 0.0);
    assert!(metric(cluster, node, "hsm_available") < 1.0);
    cluster.wait_warning(node, "failed its proof");
}

fn restart_all(cluster: &mut Cluster) {
    cluster.terminate_all();
    cluster.start_all();
    cluster.wait_all();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_leader_with_another_key_loses_no_write_and_is_replaced() {
    let (mut cluster, hsms) = with_spare_key(3);
    cluster.bring_up();
    let leader = cluster.leader();
    let client = cluster.client(leader);
    fill(&client);

    hsms[leader - 1].order(&swap());
    write(&client, "direct/a", "elsewhere");
    wait_failed(&cluster, leader);
    wait_for("the node to shed its traffic", TIMEOUT, || {
        (cluster.health(leader) == 503).then_some(())
    });
    let next = wait_for("another leader", TIMEOUT, || {
        cluster.find_leader().filter(|next| *next != leader)
    });
    write(&cluster.client(next), "direct/b", "during");
    let operator = Operator::log_in(&cluster, next);
    operator.assert_verdict(&cluster, leader, ConditionKind::SealProofFailed);

    hsms[leader - 1].order("");
    wait_health(&cluster, leader, 200);
    assert!(metric(&cluster, leader, "seal_proof_failed") < 1.0);
    write(&client, "direct/c", "after");
    restart_all(&mut cluster);
    for (path, value) in [("a", "elsewhere"), ("b", "during"), ("c", "after")] {
        let stored = read(&cluster.client(1), &format!("direct/{path}"));
        assert_eq!(stored.as_deref(), Some(value));
    }
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_helper_with_another_key_wraps_nothing() {
    let (mut cluster, hsms) = with_spare_key(1);
    cluster.configure(1, |config| {
        config.seal = Some(config.hsm_seal("isolation = \"process\""));
    });
    cluster.bring_up();
    let client = cluster.client(1);
    fill(&client);
    // Each is the first request after the change.
    for (path, body) in [
        ("direct-uncached/a", json!({"value": "lost"})),
        ("sys/rotate", json!({})),
        ("auth/token/create", json!({"policies": ["root"]})),
    ] {
        hsms[0].order(&swap());
        let response = client.put(path, &body);
        assert!(response.status >= 500, "{path}: {}", response.status);
        wait_failed(&cluster, 1);
        hsms[0].order("");
        wait_health(&cluster, 1, 200);
    }
    // A data key from before the change stays in use for its second.
    hsms[0].order(&swap());
    let (mut count, mut acknowledged) = (0, "before".to_owned());
    wait_for("a refused write", TIMEOUT, || {
        count += 1;
        if try_write(&client, "envelope/a", &count.to_string()) != 204 {
            return Some(());
        }
        acknowledged = count.to_string();
        None
    });
    hsms[0].order("");
    restart_all(&mut cluster);
    assert_eq!(read(&client, "envelope/a"), Some(acknowledged));
    assert_eq!(read(&client, "direct-uncached/a").unwrap(), "before");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_module_that_rejects_intact_values_is_reinitialized() {
    let (mut cluster, hsms) = with_spare_key(1);
    cluster.bring_up();
    let (client, hsm) = (cluster.client(1), &hsms[0]);
    fill(&client);
    let wait_read = || {
        wait_for("the value", TIMEOUT, || {
            let status = client.get("direct-uncached/a").status;
            assert!(matches!(status, 200 | 503), "{status}");
            (status == 200).then_some(())
        });
    };
    hsm.order("stale 0x40");
    wait_read();
    // Without any request, and not cured by a new context.
    hsm.order("rv 0x40 C_Decrypt");
    wait_failed(&cluster, 1);
    assert_eq!(cluster.health(1), 200, "no other node would serve better");
    let _ = client.get("direct-uncached/a").expect(503);
    hsm.order("");
    wait_read();
    assert!(!cluster.log_text(1).contains("damaged"));

    // An outage is no failed proof.
    hsm.order("cut");
    cluster.wait_warning(1, "HSM: not available");
    assert_eq!(cluster.health(1), 200);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_failed_unseal_trial_stops_writes_although_the_canary_decrypts() {
    let (mut cluster, hsms) = with_spare_key(1);
    cluster.bring_up();
    let (client, hsm) = (cluster.client(1), &hsms[0]);
    fill(&client);
    let contexts = || {
        let calls = hsm.calls();
        calls.iter().filter(|call| *call == "C_Initialize").count()
    };
    let before = contexts();
    // The keyring is longer than that; the canary and data keys are not.
    hsm.order("longer 200");
    wait_failed(&cluster, 1);
    for mode in MODES {
        wait_for("a refused write", TIMEOUT, || {
            (try_write(&client, &format!("{mode}/b"), "b") == 503).then_some(())
        });
    }
    wait_for("a new context", TIMEOUT, || {
        (contexts() > before).then_some(())
    });
    hsm.order("");
    wait_health(&cluster, 1, 200);
    write(&client, "direct/b", "b");
}

#[test]
#[ignore = "needs SoftHSM"]
fn of_two_seals_the_wrong_one_gets_no_copy() {
    let (mut cluster, hsms) = with_spare_key(1);
    let (second, stanza) = second_hsm(&mut cluster);
    cluster.bring_up();
    let client = cluster.client(1);
    fill(&client);
    cluster.configure(1, |config| {
        let first = config.hsm_seal("priority = 1");
        config.seal = Some(format!("enable_multiseal = true\n{first}\n{stanza}"));
    });
    restart_all(&mut cluster);
    wait_fully_wrapped(&cluster, 2);

    hsms[0].order(&swap());
    write(&client, "direct-uncached/a", "during");
    cluster.wait_warning(1, "the seal `pkcs11` is unavailable");
    assert_eq!(cluster.health(1), 200);
    assert_eq!(read(&client, "direct-uncached/a").unwrap(), "during");
    hsms[0].order("");
    wait_fully_wrapped(&cluster, 2);

    second[0].take_away();
    restart_all(&mut cluster);
    assert_eq!(read(&client, "direct-uncached/a").unwrap(), "during");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_replaced_transit_key_stops_writes_until_the_seal_key_is_rotated() {
    let options = Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    };
    let (mut keeper, mut cluster) = Cluster::prepare_pair(&options, |_| None);
    keeper.bring_up();
    let admin = keeper.client(1);
    let put = |path: &str, body: Value| {
        let response = admin.put(path, &body);
        assert!(response.status < 300, "{path}: {}", response.text());
    };
    put("sys/mounts/transit", json!({"type": "transit"}));
    put("transit/keys/seal", json!({}));
    put(
        "transit/keys/seal/config",
        json!({"deletion_allowed": true}),
    );
    let stanza = format!(
        "seal \"transit\" {{\n address = \"{}\"\n token = \"{}\"\n mount_path = \"transit\"\n key_name = \"seal\"\n tls_skip_verify = true\n}}",
        keeper.url(1),
        keeper.root_token().unwrap()
    );
    cluster.configure(1, |config| {
        config.seal = Some(stanza);
        config.listener_extra = METRICS.to_owned();
    });
    cluster.bring_up();
    let client = cluster.client(1);
    cluster.mount_kv("kv", true);
    write(&client, "kv/a", "before");

    let _ = admin.delete("transit/keys/seal").expect(204);
    put("transit/keys/seal", json!({}));
    wait_failed(&cluster, 1);
    wait_for("a refused write", TIMEOUT, || {
        (try_write(&client, "kv/b", "b") == 503).then_some(())
    });

    // The running node still has the seal key, so the data can be saved.
    let _ = cluster.strongroom(1, &["operator", "seal", "rotate"]).ok();
    wait_fully_wrapped(&cluster, 2);
    wait_health(&cluster, 1, 200);
    restart_all(&mut cluster);
    assert_eq!(read(&client, "kv/a").unwrap(), "before");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_managed_key_that_rejects_everything_is_reconnected() {
    let (mut cluster, hsms) = with_spare_key(1);
    cluster.configure(1, |config| {
        let library = config.lib.display();
        config.extra =
            format!("kms_library \"pkcs11\" {{\n name = \"hsm\"\n library = \"{library}\"\n}}");
    });
    cluster.bring_up();
    let client = cluster.client(1);
    // SoftHSM loses sight of a token while another process logs in.
    let put = |path: &str, body: Value| {
        let response = wait_for(path, TIMEOUT, || {
            Some(client.put(path, &body)).filter(|response| response.status != 503)
        });
        assert!(response.status < 300, "{path}: {}", response.text());
        response
    };
    let key = json!({"library": "hsm", "token_label": TOKEN_LABEL, "pin": PIN, "key_label": "spare",
        "mechanism": "CKM_AES_GCM", "any_mount": true});
    let _ = put("sys/managed-keys/pkcs11/k", key);
    let _ = put("sys/mounts/transit", json!({"type": "transit"}));
    let key = json!({"type": "managed_key", "managed_key_name": "k"});
    let _ = put("transit/keys/k", key);
    let encrypted = put("transit/encrypt/k", json!({"plaintext": "YQ=="})).json();
    let ciphertext = &encrypted["data"]["ciphertext"];

    hsms[0].order("stale 0x40");
    let decrypted = put("transit/decrypt/k", json!({ "ciphertext": ciphertext }));
    assert_eq!(decrypted.json()["data"]["plaintext"], "YQ==");
    hsms[0].order("");
    let altered = json!({"ciphertext": ciphertext, "associated_data": "Yg=="});
    let _ = client.put("transit/decrypt/k", &altered).expect(400);
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_restart_check_tests_the_login_and_the_key_search() {
    for isolation in ["", "isolation = \"process\""] {
        let mut cluster = prepared(1);
        let pin_file = cluster.dir().join("pin");
        std::fs::write(&pin_file, PIN).unwrap();
        cluster.configure(1, |config| {
            config.pin = format!("file://{}", pin_file.display());
            config.seal = Some(config.hsm_seal(isolation));
        });
        cluster.bring_up();
        fill(&cluster.client(1));
        let check_says = |cluster: &Cluster, status: u16, text: &str| {
            wait_for(&format!("the check to say {text:?}"), TIMEOUT, || {
                let response = cluster.client(1).get("sys/nodes/node-1/restart-check");
                (response.status == status && response.text().contains(text)).then_some(())
            });
            // The check leaves the connection alone.
            write(&cluster.client(1), "direct-uncached/a", text);
            assert_eq!(cluster.health(1), 200);
        };
        let log_in = |pin: &str| {
            let mut tool = std::process::Command::new("pkcs11-tool");
            tool.arg("--module")
                .arg(softhsm_module())
                .args(["--token-label", TOKEN_LABEL, "--login", "--pin", pin, "-O"])
                .env("SOFTHSM2_CONF", cluster.token(1).conf());
            tool.output().unwrap().status.success()
        };

        assert!(!log_in("mistyped"));
        check_says(&cluster, 200, "safe");
        // A login would have cleared the flag.
        assert!(cluster.token(1).describe_slots().contains("count low"));
        // As on a node whose PIN the token has not accepted.
        std::fs::remove_file(cluster.data_dir(1).join("hsm-pin-guard.accepted")).unwrap();
        check_says(&cluster, 400, "a wrong PIN was entered on this token");
        let config = format!("-config={}", cluster.config_file(1).display());
        let _ = cluster
            .strongroom(1, &["operator", "seal-reset-pin-guard", &config])
            .ok();
        check_says(&cluster, 200, "safe");

        for (pin, text) in [("other", "has changed"), ("", "is empty")] {
            std::fs::write(&pin_file, pin).unwrap();
            check_says(&cluster, 400, text);
        }
        std::fs::remove_file(&pin_file).unwrap();
        check_says(&cluster, 400, "cannot be read");
        std::fs::write(&pin_file, PIN).unwrap();
        cluster.configure(1, |config| {
            config.extra = "setting_of_the_next_version = 1".to_owned()
        });
        check_says(&cluster, 200, "safe");

        cluster.token(1).make_key(KEY_LABEL, "0d");
        check_says(&cluster, 200, "safe");
        cluster.assert_no_panics();
    }
}
