//! Namespaces as `docs/concepts/namespaces.md` has them, through a follower: by both command lines,
//! through new keys, a deletion whose leader dies, and a restore.

use std::time::Duration;

use serde_json::json;
use strongroom_jepsen_tests::{Cluster, machine::wait_for};

use crate::BINARY;

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs SoftHSM"]
fn a_namespace_lives_through_new_keys_a_deletion_and_a_restore() {
    let mut cluster = Cluster::initialized(3, BINARY);
    let node = cluster.follower();
    let root = cluster.client(node);
    let bao = |line: &str| cluster.bao(node, &line.split(' ').collect::<Vec<_>>());
    let ours = |line: &str| cluster.strongroom(node, &line.split(' ').collect::<Vec<_>>());
    let _ = bao("namespace create retail").ok();
    for line in [
        "namespace create -namespace=retail -custom-metadata=a=1 shop",
        "namespace patch -namespace=retail -custom-metadata=b=2 -remove-custom-metadata=a shop",
        "namespace lookup -namespace=retail shop",
        "namespace list",
        "namespace list -namespace=retail -detailed",
        "namespace delete none",
    ] {
        assert_eq!(ours(line).ok().all(), bao(line).ok().all(), "{line}");
    }
    for line in [
        "secrets enable -namespace=retail kv",
        "kv put -namespace=retail kv/app v=above",
        "secrets enable -namespace=retail/shop -seal-wrap -path=kv kv-v2",
        "kv put retail/shop/kv/app v=inside",
        "auth enable -namespace=retail/shop userpass",
        "write -namespace=retail/shop auth/userpass/users/ann password=x policies=all",
    ] {
        let _ = bao(line).ok();
    }
    let policy = json!({ "policy": r#"path "*" { capabilities = ["read", "sudo"] }"# });
    let _ = root.put("retail/shop/sys/policy/all", &policy).expect(204);
    let login =
        bao("login -namespace=retail/shop -token-only -method=userpass username=ann password=x")
            .ok();
    let ann = cluster.anonymous(node).with_token(login.stdout.trim());
    let secret = "retail/shop/kv/data/app";
    for (path, status) in [
        (secret, 200),
        ("retail/kv/app", 403),
        ("sys/mounts", 403),
        ("sys/storage/raft/snapshot", 403),
        ("retail/shop/sys/storage/raft/snapshot", 400),
    ] {
        assert_eq!(ann.get(path).status, status, "{path}");
    }
    let key = ours("namespace lock -field=unlock_key retail").ok().stdout;
    let _ = ann.get(secret).expect(503);
    let _ = bao(&format!(
        "namespace unlock -unlock-key={} retail",
        key.trim()
    ))
    .ok();
    let _ = bao("namespace lock -namespace=retail").ok();
    let _ = ours("namespace unlock -namespace=retail").ok();

    let _ = bao("operator rotate").ok();
    let _ = bao("write sys/rotate/config retire_after=0").ok();
    wait_for("the old key to be forgotten", PATIENCE, || {
        let status = root.get("sys/sealwrap/rewrap").json();
        (status["data"]["barrier_keys"].as_array()?.len() == 1).then_some(())
    });
    let read = ours("kv get -namespace=retail -field=v shop/kv/app").ok();
    assert_eq!(read.stdout.trim(), "inside");

    let file = cluster.dir().join("namespaces.snap");
    let snapshot = |verb| ["operator", "raft", "snapshot", verb, file.to_str().unwrap()];
    let _ = cluster.bao(node, &snapshot("save")).ok();
    let _ = ours("namespace delete -namespace=retail shop").ok();
    let leader = cluster.leader();
    cluster.kill9(leader);
    cluster.start_node(leader);
    cluster.wait_all();
    wait_for("the namespace to go", PATIENCE, || {
        (root.get("retail/sys/namespaces/shop").status == 404).then_some(())
    });
    let _ = ann.get(secret).expect(403);

    let _ = cluster.bao(node, &snapshot("restore")).ok();
    let back = wait_for("the namespace to be back", PATIENCE, || {
        Some(ann.get(secret)).filter(|answer| answer.status == 200)
    });
    assert_eq!(back.json()["data"]["data"]["v"], "inside");
    cluster.assert_no_panics();
}
