//! The CLI follows a cluster through a key rotation, and seals all of it.

use strongroom_jepsen_tests::Cluster;

use crate::BINARY;

#[track_caller]
fn run(cluster: &Cluster, node: usize, line: &str) -> String {
    let words: Vec<_> = line.split(' ').collect();
    cluster.strongroom(node, &words).expect(0).stdout
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_rotation_is_awaited_a_wrong_label_reported_and_the_last_node_sealed() {
    let mut cluster = Cluster::initialized(3, BINARY);
    run(&cluster, 2, "operator raft autopilot state -wait -voters=3");
    run(&cluster, 2, "operator rotate -wait");
    let status = run(&cluster, 3, "read -wait sys/sealwrap/rewrap");
    assert!(
        status.contains("entries.failed") && !status.contains("map["),
        "{status}"
    );

    assert!(cluster.terminate(3).success());
    cluster.configure(3, |config| config.key_label = "mistyped".to_owned());
    cluster.start_node(3);
    assert!(run(&cluster, 3, "status -wait").contains("not the active one"));

    for node in 1..=3 {
        run(&cluster, node, "operator seal");
        assert_eq!(cluster.seal_status(node)["sealed"], true);
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn after_an_awaited_seal_rotation_the_old_label_is_no_mistake() {
    let mut cluster = Cluster::initialized(1, BINARY);
    assert!(cluster.terminate(1).success());
    cluster.configure(1, |config| config.generate_key = true);
    cluster.start_node(1);
    run(&cluster, 1, "status -wait");
    run(&cluster, 1, "operator seal rotate -wait");
    assert!(run(&cluster, 1, "operator seal keys").contains("decrypt-only"));
    assert!(!run(&cluster, 1, "status").contains("not the active one"));
}
