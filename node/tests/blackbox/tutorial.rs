//! The lesson that users of Vault bring along: one node by its configuration file, and recovery
//! shares that make a root token.

use std::{fs, time::Duration};

use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster, Options, Output, cli,
    logs::{NODES_AWAY, STARTING},
    machine,
};

use crate::BINARY;

type Run = fn(&Cluster, usize, &[&str]) -> Output;

/// The value behind `name` in a table.
fn cell(output: &Output, name: &str) -> String {
    let line = output.stdout.lines().find(|line| line.starts_with(name));
    let line = line.unwrap_or_else(|| panic!("no {name} in {}", output.all()));
    line[name.len()..].trim().to_owned()
}

/// The harness passes the first root token to every command; here it is one that has been revoked.
#[test]
#[ignore = "needs SoftHSM"]
fn recovery_shares_replace_a_lost_root_token() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 3,
        key_made_before: true,
    });
    cluster.configure(3, |config| {
        config.listener_extra = "disable_unauthed_generate_root_endpoints = true".to_owned();
    });
    cluster.bring_up();
    let shares = cluster.recovery_keys().to_vec();
    let _ = cluster.bao(2, &["token", "revoke", "-self"]).ok();
    for node in 1..=3 {
        let _ = cluster.client(node).get("sys/mounts").expect(403);
    }

    let tools: [(&str, Run); 2] = [
        ("strongroom", |cluster, node, args| {
            cluster.strongroom(node, args)
        }),
        ("bao", |cluster, node, args| cluster.bao(node, args)),
    ];
    let mut made = Vec::new();
    for (name, run) in tools {
        eprintln!("---- {name}");
        let root = |node: usize, args: &[&str]| {
            run(
                &cluster,
                node,
                &[&["operator", "generate-root"], args].concat(),
            )
        };
        let closed = root(3, &["-init"]).expect(2);
        assert!(
            closed
                .stderr
                .contains("disable_unauthed_generate_root_endpoints"),
            "{}",
            closed.all()
        );
        let password = root(1, &["-generate-otp"]).ok().stdout;
        let begun = root(1, &["-init", &format!("-otp={password}")]).ok();
        let nonce = format!("-nonce={}", cell(&begun, "Nonce"));
        for node in [1, 2] {
            let given = root(node, &[&nonce, &shares[0]]).ok();
            assert_eq!(
                (cell(&given, "Progress"), cell(&given, "Complete")),
                ("1/2".to_owned(), "false".to_owned())
            );
        }
        let last = root(2, &[&nonce, &shares[2]]).ok();
        let encoded = format!("-decode={}", cell(&last, "Encoded Token"));
        let token = root(1, &[&encoded, &format!("-otp={password}")])
            .ok()
            .stdout;
        for node in 1..=3 {
            let client = cluster.anonymous(node).with_token(&token);
            let _ = client.get("sys/mounts").expect(200);
        }
        assert_eq!(cell(&root(2, &["-status"]).ok(), "Started"), "false");
        let _ = root(1, &["-cancel"]).ok();
        made.push(token);
    }

    // Two shares that are not the cluster's together; then another leader, who knows nothing of the
    // attempt.
    let leader = cluster.leader();
    let open = if leader == 1 { 2 } else { 1 };
    let root =
        |args: &[&str]| cluster.strongroom(open, &[&["operator", "generate-root"], args].concat());
    let nonce = format!("-nonce={}", cell(&root(&["-init"]).ok(), "Nonce"));
    let mut wrong = shares[1].clone();
    wrong.replace_range(..2, if wrong.starts_with("00") { "01" } else { "00" });
    assert_eq!(cell(&root(&[&nonce, &wrong]).ok(), "Progress"), "1/2");
    let refused = root(&[&nonce, &shares[0]]).expect(2);
    assert!(
        refused
            .stderr
            .contains("do not reconstruct the recovery key"),
        "{}",
        refused.all()
    );
    // After wrong shares, none are accepted for a second.
    let given = machine::wait_for("a share to be accepted", Duration::from_secs(60), || {
        Some(root(&[&nonce, &shares[0]])).filter(|given| !given.stderr.contains("a second ago"))
    });
    assert_eq!(cell(&given.ok(), "Progress"), "1/2");
    let client = cluster.anonymous(open).with_token(&made[0]);
    let _ = client.put("sys/step-down", &json!({})).expect(204);
    let lost = root(&[&nonce, &shares[1]]).expect(1);
    assert!(
        lost.stderr.contains("No root generation is in progress"),
        "{}",
        lost.all()
    );

    // The accessor of one token is enough for the other to end it, everywhere.
    let ask = |what: &str, body| {
        cluster
            .anonymous(3)
            .with_token(&made[0])
            .put(&format!("auth/token/{what}"), &body)
    };
    let found = ask("lookup", json!({ "token": made[1] }))
        .expect(200)
        .json();
    let _ = ask(
        "revoke-accessor",
        json!({ "accessor": found["data"]["accessor"] }),
    )
    .expect(204);
    for node in 1..=3 {
        let _ = cluster
            .anonymous(node)
            .with_token(&made[1])
            .get("sys/mounts")
            .expect(403);
    }
    let warned = "the submitted shares do not reconstruct";
    cluster.assert_logs_clean(&[STARTING, NODES_AWAY, &[warned]]);
}

/// Every line of the page, but for the port and the path of the module.
#[test]
#[ignore = "needs SoftHSM"]
fn the_tutorial_works_as_it_is_written() {
    let _turn = machine::Turn::wait();
    let page = fs::read_to_string(machine::in_repository("docs/start/hsm-tutorial.md")).unwrap();
    let blocks = page.split("```sh\n").skip(1);
    let lines: String = blocks
        .map(|block| block.split_once("```").unwrap().0)
        .collect();
    // The cluster port is the next one.
    let port = loop {
        let port = machine::free_port();
        if machine::claim_port(port + 1) {
            break port;
        }
    };
    let lines = lines
        .replace(":8200", &format!(":{port}"))
        .replace(
            "/usr/lib/softhsm/libsofthsm2.so",
            machine::softhsm_module().to_str().unwrap(),
        )
        .replace("strongroom server", "\"$SERVER\" server")
        .replace("strongroom operator seal", "\"$SERVER\" operator seal")
        .replace("strongroom ", "\"$CLIENT\" ");
    let script = format!("trap 'jobs -pr | xargs -r kill; cat server.log >&2' EXIT\n{lines}");
    let server = machine::server(BINARY.as_ref());
    for client in [&server, &machine::bao()] {
        let dir = tempfile::tempdir().unwrap();
        let mut shell = cli::clean("bash".as_ref());
        shell.args(["-exc", &script]).current_dir(dir.path());
        shell
            .env("HOME", dir.path())
            .env("SERVER", &server)
            .env("CLIENT", client);
        let typed = cli::run(&shell, "").ok();
        assert!(
            typed.stdout.ends_with("my-long-password"),
            "{}",
            typed.all()
        );
    }
}
