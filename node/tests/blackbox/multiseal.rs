//! What gets a cluster over the loss of an HSM: a second one, the break-glass key, and not
//! restarting meanwhile.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster, Options, cli,
    cluster::{read, write},
    hsm::{KEY_LABEL, PIN, Token},
    machine::{bao, free_port, softhsm_module, wait_for},
    process::Process,
};

use crate::{BINARY, seals::wait_fully_wrapped};

const PATIENCE: Duration = Duration::from_secs(60);

/// Another HSM with another key: each node's copy of it, and its stanza. The library is SoftHSM,
/// made to read a variable of its own.
pub(crate) fn second_hsm(cluster: &mut Cluster) -> (Vec<Token>, String) {
    let (usual, own) = (b"SOFTHSM2_CONF", "SOFTHSMB_CONF");
    let mut code = fs::read(softhsm_module()).unwrap();
    while let Some(at) = code.windows(usual.len()).position(|text| text == usual) {
        code[at..at + own.len()].copy_from_slice(own.as_bytes());
    }
    let lib = cluster.dir().join("second.so");
    fs::write(&lib, code).unwrap();
    fs::set_permissions(&lib, fs::Permissions::from_mode(0o755)).unwrap();
    let golden = Token::make(&cluster.dir().join("second"));
    golden.make_key(KEY_LABEL, "0b");
    let (mut tokens, mut stanza) = (Vec::new(), String::new());
    for node in 1..=cluster.len() {
        let token = golden.copy_to(&cluster.dir().join(format!("second-{node}")));
        cluster.configure(node, |config| {
            config
                .environment
                .push((own.into(), token.conf().display().to_string()));
            let mut second = config.clone();
            second.lib.clone_from(&lib);
            stanza = second.hsm_seal("name = \"second\"\n  priority = 2");
        });
        tokens.push(token);
    }
    (tokens, stanza)
}

/// Stops all nodes, has `change` do something to each, and starts them.
fn restart_all(cluster: &mut Cluster, change: impl Fn(&mut Cluster, usize)) {
    cluster.terminate_all();
    for node in 1..=cluster.len() {
        change(cluster, node);
    }
    cluster.start_all();
}

fn backends(cluster: &Cluster, node: usize) -> Value {
    cluster
        .anonymous(node)
        .get("sys/seal-backend-status")
        .expect(200)
        .json()
}

fn assert_readable(cluster: &Cluster, names: &[&str]) {
    for node in 1..=cluster.len() {
        for name in names {
            let stored = read(&cluster.client(node), &format!("kv/{name}"));
            assert_eq!(stored.as_deref(), Some(*name), "node {node}");
        }
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_second_hsm_is_added_fails_and_outlives_the_first() {
    let mut cluster = Cluster::initialized(2, BINARY);
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/before", "before");
    let (second, stanza) = second_hsm(&mut cluster);
    for node in 1..=2 {
        assert!(cluster.terminate(node).success());
        cluster.configure(node, |config| {
            let first = config.hsm_seal("priority = 1");
            config.seal = Some(format!("enable_multiseal = true\n{first}\n{stanza}"));
        });
        cluster.start_node(node);
        cluster.wait_all();
        if node == 1 {
            wait_for("node 1 to lead, and to wait for node 2", PATIENCE, || {
                if cluster.find_leader()? != 1 {
                    let _ = cluster.strongroom(1, &["operator", "step-down", "-to=node-1"]);
                }
                let said = cluster.client(1).get("sys/sealwrap/rewrap").text();
                said.contains("configured for them; waiting for node-2")
                    .then_some(())
            });
        }
    }
    let keys = wait_fully_wrapped(&cluster, 2)["seal_keys"].take();
    assert_eq!(keys.as_array().unwrap().len(), 2, "each key once: {keys}");

    // Writes go on without it, and get its slot when it is back.
    second.iter().for_each(Token::take_away);
    wait_for("a value that is wrapped in part", PATIENCE, || {
        write(&cluster.client(1), "kv/partial", "partial");
        (backends(&cluster, 1)["fully_wrapped"] == false).then_some(())
    });
    let refused = cluster.client(1).put("sys/rotate", &json!({}));
    assert!(refused.status >= 500, "{}", refused.text());
    second.iter().for_each(Token::give_back);
    wait_fully_wrapped(&cluster, 2);
    let snapshot = cluster.dir().join("both.snap").display().to_string();
    let _ = cluster
        .strongroom(
            cluster.leader(),
            &["operator", "raft", "snapshot", "save", &snapshot],
        )
        .ok();

    restart_all(&mut cluster, |cluster, node| {
        cluster.token(node).take_away()
    });
    cluster.wait_all();
    assert_readable(&cluster, &["before", "partial"]);
    cluster.wait_warning(1, "the seal `pkcs11` is unavailable");
    let _ = cluster
        .strongroom(1, &["operator", "raft", "snapshot", "restore", &snapshot])
        .ok();
    wait_for("each seal to be tried", PATIENCE, || {
        let said = backends(&cluster, 1);
        let each = &said["backends"];
        let said = json!([
            said["could_unseal"],
            said["healthy"],
            each[0]["healthy"],
            each[1]["healthy"]
        ]);
        (said == json!([true, false, false, true])).then_some(())
    });
    write(&cluster.client(2), "kv/after", "after");

    restart_all(&mut cluster, |cluster, node| {
        cluster.configure(node, |config| config.seal = Some(stanza.clone()));
    });
    cluster.wait_all();
    wait_fully_wrapped(&cluster, 3);
    assert_readable(&cluster, &["before", "partial", "after"]);
    cluster.assert_no_panics();
}

/// OpenBao with a transit key, and the stanza for it.
fn transit_server(cluster: &Cluster) -> (Process, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let command = |line: &str| {
        let mut command = cli::clean(&bao());
        command.args(line.split(' ')).env("HOME", cluster.home());
        command
            .env("BAO_ADDR", format!("http://{address}"))
            .env("BAO_TOKEN", "root");
        command
    };
    let line = format!(
        "server -dev -dev-no-store-token -dev-root-token-id=root -dev-listen-address={address}"
    );
    let process = Process::start("bao", &mut command(&line), &cluster.dir().join("bao.log"));
    for line in ["secrets enable transit", "write -f transit/keys/seal"] {
        wait_for(line, PATIENCE, || {
            (cli::run(&command(line), "").code == 0).then_some(())
        });
    }
    let stanza = format!(
        "seal \"transit\" {{\n priority = 3\n address = \"http://{address}\"\n token = \"root\"\n mount_path = \"transit\"\n key_name = \"seal\"\n}}"
    );
    (process, stanza)
}

pub(crate) fn prepared(nodes: usize) -> Cluster {
    Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes,
        key_made_before: true,
    })
}

#[test]
#[ignore = "needs SoftHSM"]
fn of_three_seals_each_is_enough_to_join_and_to_start() {
    let mut cluster = prepared(3);
    let (second, stanza) = second_hsm(&mut cluster);
    let (server, transit) = transit_server(&cluster);
    for node in 1..=3 {
        cluster.configure(node, |config| {
            let first = config.hsm_seal("priority = 1");
            config.seal = Some(format!(
                "enable_multiseal = true\n{first}\n{stanza}\n{transit}"
            ));
        });
    }
    cluster.start_node(1);
    cluster.init();
    cluster.wait_all();
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/all", "all");
    let keys = wait_fully_wrapped(&cluster, 1)["seal_keys"].take();
    assert_eq!(keys.as_array().unwrap().len(), 3, "{keys}");

    // Node 3 has only transit, node 2 only the second HSM, node 1 in the end only the first.
    for token in [cluster.token(3), &second[2], cluster.token(2)] {
        token.take_away();
    }
    cluster.start_node(3);
    cluster.wait_all();
    server.kill();
    cluster.start_node(2);
    cluster.wait_all();
    assert!(cluster.terminate(1).success());
    second[0].take_away();
    cluster.start_node(1);
    cluster.wait_all();
    assert_readable(&cluster, &["all"]);
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn seals_are_added_changed_and_removed_by_sighup() {
    let mut cluster = prepared(2);
    let (_, second) = second_hsm(&mut cluster);
    cluster.bring_up();
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/before", "before");
    let mut first = String::new();
    cluster.configure(1, |config| first = config.hsm_seal("priority = 1"));
    let reload = |cluster: &mut Cluster, node, seal: &str, expected: &str| {
        cluster.configure(node, |config| config.seal = Some(seal.to_owned()));
        let said = cluster.reload(node);
        assert!(said.contains(expected), "{seal}\n{said}");
    };
    for (seal, expected) in [
        ("seal {", "failed"),
        ("", "requires a restart"),
        (&second, "none of these seals has the cluster's key"),
        (&second.replace("name = \"second\"", ""), "failed"),
        (&first.replace(PIN, "wrong-pin"), "the token rejected it"),
        (&first, "nothing has changed"),
        (&first.replace("priority", "max_parallel"), "done"),
    ] {
        reload(&mut cluster, 1, seal, expected);
    }
    for node in 1..=2 {
        reload(
            &mut cluster,
            node,
            &format!("enable_multiseal = true\n{first}\n{second}"),
            "done",
        );
    }
    wait_fully_wrapped(&cluster, 2);
    for node in 1..=2 {
        reload(&mut cluster, node, &second, "done");
        cluster.token(node).take_away();
    }
    wait_fully_wrapped(&cluster, 3);
    assert_readable(&cluster, &["before"]);

    // A node that is sealed for a wrong PIN.
    assert!(cluster.terminate(2).success());
    cluster.configure(2, |config| {
        config.seal = Some(second.replace(PIN, "wrong-pin"))
    });
    cluster.start_node(2);
    cluster.wait_warning(2, "rejected");
    reload(&mut cluster, 2, &second, "done");
    cluster.wait_all();
    assert_readable(&cluster, &["before"]);
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn break_glass_shares_bring_a_cluster_to_a_new_hsm() {
    let mut cluster = Cluster::start(2, BINARY);
    let alone = json!({"recovery_shares": 0, "break_glass_shares": 1, "break_glass_threshold": 1});
    let _ = cluster.anonymous(1).put("sys/init", &alone).expect(400);
    let init = [
        "operator",
        "init",
        "-format=json",
        "-break-glass-shares=4",
        "-break-glass-threshold=2",
    ];
    let printed = cluster.strongroom(1, &init).ok().json();
    cluster.keep_init(&printed);
    cluster.wait_all();
    let give = |cluster: &Cluster, node, keys: &str| {
        let client = cluster.anonymous(node);
        let put = |key: &Value| {
            client
                .put("sys/unseal", &json!({"key": key, "migrate": true}))
                .status
        };
        [put(&printed[keys][0]), put(&printed[keys][3])]
    };
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/wrapped", "wrapped");
    let device = json!({"type": "file", "options": {"file_path": "stdout"}});
    let _ = cluster.client(1).put("sys/audit/file", &device).expect(204);
    let snapshot = cluster.dir().join("old.snap").display().to_string();
    let _ = cluster
        .strongroom(1, &["operator", "raft", "snapshot", "save", &snapshot])
        .ok();

    // The new HSM has another key under the old label.
    let new = Token::make(&cluster.dir().join("new"));
    new.make_key(KEY_LABEL, "0b");
    restart_all(&mut cluster, |cluster, node| {
        cluster.token(node).restore_from(&new);
        cluster.configure(node, |config| {
            config.extra = "break_glass = true".to_owned()
        });
    });
    assert_eq!(give(&cluster, 1, "recovery_keys_b64"), [200, 400]);
    for node in 1..=2 {
        assert_eq!(cluster.seal_status(node)["n"], 4);
        assert_eq!(give(&cluster, node, "break_glass_keys_b64"), [200, 200]);
    }
    cluster.wait_all();
    write(&cluster.client(1), "kv/meanwhile", "meanwhile");
    assert!(wait_fully_wrapped(&cluster, 2)["break_glass_used"].is_string());
    wait_for("the audit record", PATIENCE, || {
        cluster
            .log_text(2)
            .contains("sys/unseal/break-glass")
            .then_some(())
    });
    restart_all(&mut cluster, |cluster, node| {
        cluster.configure(node, |config| config.extra.clear());
    });
    cluster.wait_all();
    assert_readable(&cluster, &["wrapped", "meanwhile"]);
    cluster.assert_no_panics();

    // Nothing is left but a snapshot and the shares.
    let saved = fs::read(&snapshot).unwrap();
    // One cluster runs at a time.
    drop(cluster);
    let mut other = Cluster::start(1, BINARY);
    let snapshot = other.dir().join("old.snap").display().to_string();
    fs::write(&snapshot, saved).unwrap();
    restart_all(&mut other, |other, node| {
        other.configure(node, |config| {
            config.extra = "break_glass = true".to_owned()
        });
    });
    let restore = ["operator", "raft", "snapshot", "restore", &snapshot];
    let _ = other.strongroom(1, &restore).expect(2);
    assert_eq!(give(&other, 1, "break_glass_keys_b64"), [200, 200]);
    let _ = other.strongroom(1, &restore).ok();
    other.keep_init(&printed);
    wait_fully_wrapped(&other, 2);
    assert_readable(&other, &["wrapped"]);
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_last_node_that_could_unseal_is_not_to_be_drained() {
    let mut cluster = Cluster::initialized(3, BINARY);
    // A root token needs the HSM.
    let policy = json!({"policy": r#"path "sys/nodes/*" { capabilities = ["read"] }"#});
    let _ = cluster
        .client(1)
        .put("sys/policies/acl/upgrade", &policy)
        .expect(204);
    let made = cluster
        .client(1)
        .put(
            "auth/token/create-orphan",
            &json!({"policies": ["upgrade"]}),
        )
        .expect(200)
        .json();
    let client = cluster
        .anonymous(1)
        .with_token(made["auth"]["client_token"].as_str().unwrap());
    let says = |node: usize, status: u16, text: &str| {
        wait_for(&format!("{text:?} of node {node}"), PATIENCE, || {
            let answer = client.get(&format!("sys/nodes/node-{node}/restart-check"));
            (answer.status == status && answer.text().contains(text)).then_some(())
        });
    };
    cluster.token(2).take_away();
    says(2, 400, "it would stay sealed");
    says(3, 200, "safe");
    cluster.token(3).take_away();
    says(1, 400, "the last node that could auto-unseal");
    cluster.token(2).give_back();
    says(1, 200, "safe");
    cluster.kill9(3);
    says(1, 400, "no quorum");
    says(9, 404, "");
}
