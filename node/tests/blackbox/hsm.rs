//! Unsealing without help, and life while the HSM is away.

use std::time::{Duration, Instant};

use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster,
    cluster::{Options, read, write},
    logs::{NODES_AWAY, STARTING},
    machine::wait_for,
};

use crate::BINARY;

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs SoftHSM"]
fn every_node_unseals_itself_at_every_start() {
    let mut cluster = Cluster::initialized(3, BINARY);
    assert_eq!(
        cluster
            .client(1)
            .put("sys/mounts/kv", &json!({"type": "kv", "seal_wrap": true}))
            .status,
        204
    );
    write(&cluster.client(1), "kv/a", "0");
    for node in 1..=3 {
        assert!(
            cluster.terminate(node).success(),
            "SIGTERM is an orderly end"
        );
        let other = cluster.follower();
        write(&cluster.client(other), "kv/a", &node.to_string());
        let began = Instant::now();
        cluster.start_node(node);
        cluster.wait_unsealed(node);
        println!("node {node}: restart to unsealed {:?}", began.elapsed());
        assert_eq!(read(&cluster.client(node), "kv/a"), Some(node.to_string()));
        cluster.wait_all();
    }
    cluster.assert_logs_clean(&[STARTING, NODES_AWAY]);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_node_outlives_its_helper_and_not_the_other_way_round() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    });
    cluster.configure(1, |config| {
        config.log_level = "info";
        config
            .environment
            .push(("VAULT_HSM_ISOLATION".into(), "process".into()));
    });
    cluster.start_node(1);
    cluster.init();
    cluster.wait_all();
    let client = cluster.client(1);
    let mounted = client.put("sys/mounts/kv", &json!({"type": "kv", "seal_wrap": true}));
    assert_eq!(mounted.status, 204);
    write(&client, "kv/a", "b");
    let helper = |nth| {
        wait_for("a helper", 3 * PATIENCE, || {
            let log = cluster.log_text(1);
            let rest = log.split("helper process has started: pid=").nth(nth)?;
            rest.split_once('\n').map(|(pid, _)| pid.to_owned())
        })
    };
    let kill = format!("kill -9 {}", helper(1));
    assert!(
        std::process::Command::new("sh")
            .args(["-c", &kill])
            .status()
            .unwrap()
            .success()
    );
    let second = helper(2);
    // Only the HSM itself can seal a root token.
    wait_for("the HSM", 3 * PATIENCE, || {
        (client.put("auth/token/create", &json!({})).status == 200).then_some(())
    });
    assert_eq!(read(&client, "kv/a").as_deref(), Some("b"));
    cluster.kill9(1);
    wait_for("the helper's end", 3 * PATIENCE, || {
        let arguments = std::fs::read(format!("/proc/{second}/cmdline"));
        arguments.unwrap_or_default().is_empty().then_some(())
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_hsms_entropy_reaches_the_engines() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    });
    for stanza in ["entropy \"seal\" { mode = \"augmentation\" }", ""] {
        cluster.configure(1, |config| config.extra = stanza.to_owned());
        cluster.start_node(1);
        if cluster.root_token().is_none() {
            cluster.init();
        }
        cluster.wait_all();
        let random = cluster
            .client(1)
            .put("sys/tools/random/seal", &json!({}))
            .expect(200);
        assert_eq!(random.text().contains("no seal/entropy"), stanza.is_empty());
        cluster.terminate(1);
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_hsm_away_at_start_is_waited_for() {
    let mut cluster = Cluster::initialized(3, BINARY);
    assert_eq!(
        cluster
            .client(1)
            .put("sys/mounts/kv", &json!({"type": "kv", "seal_wrap": true}))
            .status,
        204
    );
    write(&cluster.client(1), "kv/a", "b");
    let leader = cluster.leader();
    for node in [leader, leader % 3 + 1] {
        cluster.terminate(node);
        cluster.token(node).take_away();
        cluster.start_node(node);
        cluster.wait_warning(node, "HSM");
        // Refused once the node has stopped holding requests for its start.
        let _ = cluster.client(node).get("kv/a").expect(503);
        assert!(cluster.runs(node), "it waits and does not exit");
        assert_eq!(cluster.health(node), 503);
        let status = cluster.strongroom(node, &["status"]).expect(2);
        assert!(status.stdout.contains("Sealed"), "{}", status.all());
        cluster.token(node).give_back();
        let back = Instant::now();
        cluster.wait_unsealed(node);
        println!("node {node}: HSM back to unsealed {:?}", back.elapsed());
        assert_eq!(read(&cluster.client(node), "kv/a").as_deref(), Some("b"));
        cluster.wait_all();
    }
    // All at once: nobody is there to help.
    cluster.terminate_all();
    (1..=3).for_each(|node| cluster.token(node).take_away());
    cluster.start_all();
    for node in 1..=3 {
        cluster.wait_warning(node, "HSM");
    }
    for node in 1..=3 {
        assert_eq!(cluster.health(node), 503);
        cluster.token(node).give_back();
    }
    cluster.wait_all();
    assert_eq!(read(&cluster.client(1), "kv/a").as_deref(), Some("b"));
}

/// What needs no HSM goes on; what needs it is refused, not held until the client gives up; and all
/// is well when it is back.
#[test]
#[ignore = "needs SoftHSM"]
fn an_hsm_away_while_running() {
    let cluster = Cluster::initialized(3, BINARY);
    let leader = cluster.leader();
    let client = cluster.client(leader);
    for (mount, seal_wrap) in [("plain", false), ("wrapped", true)] {
        assert_eq!(
            client
                .put(
                    &format!("sys/mounts/{mount}"),
                    &json!({"type": "kv", "seal_wrap": seal_wrap})
                )
                .status,
            204
        );
        write(&client, &format!("{mount}/a"), "before");
        // Warm on every node.
        for node in 1..=3 {
            assert_eq!(
                read(&cluster.client(node), &format!("{mount}/a")).as_deref(),
                Some("before")
            );
        }
    }
    for node in 1..=3 {
        cluster.token(node).take_away();
    }
    // Long enough for any key in memory to be past its time.
    let refused = wait_for(
        "a wrapped write to be refused",
        Duration::from_secs(30),
        || {
            let answer = client.put("wrapped/new", &json!({"value": "x"}));
            (answer.status != 204).then_some(answer)
        },
    );
    assert_eq!(refused.status, 503, "{}", refused.text());
    assert!(
        refused.errors().iter().any(|error| error.contains("HSM")),
        "{}",
        refused.text()
    );
    for node in 1..=3 {
        assert_eq!(cluster.health(node), 200, "node {node} serves on");
        let client = cluster.client(node);
        write(&client, "plain/a", &format!("during {node}"));
        assert_eq!(read(&client, "plain/a"), Some(format!("during {node}")));
        assert_eq!(
            read(&client, "wrapped/a").as_deref(),
            Some("before"),
            "a warm value needs no HSM"
        );
    }
    for node in 1..=3 {
        cluster.token(node).give_back();
    }
    let back = Instant::now();
    wait_for("wrapped writes to work again", PATIENCE, || {
        (client.put("wrapped/new", &json!({"value": "after"})).status == 204).then_some(())
    });
    println!(
        "wrapped writes work {:?} after the HSM's return",
        back.elapsed()
    );
    for node in 1..=3 {
        let client = cluster.client(node);
        let value = wait_for("a cold wrapped read", PATIENCE, || {
            let answer = client.get("wrapped/new");
            (answer.status == 200).then(|| answer.json()["data"]["value"].clone())
        });
        assert_eq!(value, json!("after"));
    }
}
