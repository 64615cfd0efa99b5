//! The holders of recovery keys and unseal keys, with real shares and seals.

use std::time::Duration;

use serde_json::{Value, json};
use strongroom_jepsen_tests::{Cluster, Options, machine::wait_for};

use crate::{
    BINARY,
    rekey::{are_valid, keys},
    restore_effects::snapshot,
};

const PATIENCE: Duration = Duration::from_secs(60);

fn operator(cluster: &Cluster, arguments: &str, stdin: &str) -> strongroom_jepsen_tests::Output {
    let line = format!("operator {arguments}");
    cluster.strongroom_stdin(1, &line.split(' ').collect::<Vec<_>>(), stdin)
}

fn wait_serving(cluster: &Cluster) {
    wait_for("the node to serve", PATIENCE, || {
        (cluster.strongroom(1, &["read", "sys/mounts"]).code == 0).then_some(())
    });
}

fn init(cluster: &mut Cluster, flags: &str) -> Vec<String> {
    let response = operator(cluster, &format!("init -format=json {flags}"), "").ok();
    cluster.keep_init(&response.json()).recovery_keys
}

#[track_caller]
fn verify(cluster: &Cluster, share: &str, code: i32) -> Value {
    operator(cluster, "verify-key -format=json", share)
        .expect(code)
        .json()
}

fn mistyped(share: &str) -> String {
    let mut share = share.to_owned();
    share.replace_range(..1, if share.starts_with('0') { "1" } else { "0" });
    share
}

fn rekey(cluster: &Cluster, target: &str, shares: &[String]) -> Vec<String> {
    let command = format!("rotate-keys -format=json -target={target}");
    let start = format!("{command} -init -key-shares=2 -key-threshold=2 -key-holders=d,e");
    let nonce = operator(cluster, &start, "").ok().json()["nonce"].take();
    let submit = format!("{command} -nonce={}", nonce.as_str().unwrap());
    let _ = operator(cluster, &submit, &shares[0]).ok();
    let _ = operator(cluster, &submit, &mistyped(&shares[1])).expect(2);
    keys(&operator(cluster, &submit, &shares[1]).ok().json())
}

#[test]
#[ignore = "needs SoftHSM"]
fn key_holders_follow_their_key_through_rotations_and_restores() {
    let mut cluster = Cluster::start(1, BINARY);
    let old = init(
        &mut cluster,
        "-recovery-shares=3 -recovery-threshold=2 -key-holders=a,b,c",
    );
    wait_serving(&cluster);
    assert_eq!(verify(&cluster, &old[2], 0)["holder"]["name"], "c");
    verify(&cluster, &mistyped(&old[2]), 3);
    let file = cluster.dir().join("a.snap").display().to_string();
    let _ = snapshot(&cluster, &["save", &file]).ok();

    let new = rekey(&cluster, "recovery", &old);
    let _ = operator(&cluster, "rotate", "").ok();
    verify(&cluster, &old[2], 3);
    let _ = snapshot(&cluster, &["restore", "-keep=recovery-keys", &file]).ok();
    wait_serving(&cluster);
    assert_eq!(verify(&cluster, &new[1], 0)["holder"]["name"], "e");

    let _ = snapshot(&cluster, &["restore", &file]).ok();
    wait_serving(&cluster);
    verify(&cluster, &new[1], 3);
    let listed = operator(&cluster, "key-holders", "").ok().stdout;
    assert!(
        listed.starts_with("Verified within a year: 1 of 3"),
        "{listed}"
    );
    assert!(!cluster.log_text(1).contains(&old[2]));
}

#[test]
#[ignore = "needs SoftHSM"]
fn key_holders_of_earlier_unseal_keys_enroll_in_a_ceremony() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    });
    cluster.configure(1, |config| config.seal = Some(String::new()));
    cluster.start_node(1);
    let old = init(
        &mut cluster,
        "-key-shares=3 -key-threshold=2 -feature-level=4",
    );
    for share in &old[..2] {
        let _ = cluster
            .anonymous(1)
            .put("sys/unseal", &json!({ "key": share }))
            .expect(200);
    }
    wait_serving(&cluster);
    let _ = operator(&cluster, "key-holders", "").expect(2);
    let _ = operator(&cluster, "upgrade finalize", "yes\n").ok();
    wait_for("level 5", PATIENCE, || {
        (operator(&cluster, "key-holders", "").code == 4).then_some(())
    });
    verify(&cluster, &old[2], 4);

    assert!(are_valid(&cluster, 1, &old));
    assert_eq!(verify(&cluster, &old[2], 0)["holder"]["share"], 3);
    verify(&cluster, &mistyped(&old[2]), 3);

    // Only a digest of the new unseal key is stored.
    let new = rekey(&cluster, "barrier", &old);
    assert_eq!(verify(&cluster, &new[0], 0)["holder"]["name"], "d");
}
