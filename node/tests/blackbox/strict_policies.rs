//! The setting `strict_policies`.

use serde_json::json;
use strongroom_jepsen_tests::Cluster;

use crate::BINARY;

#[test]
#[ignore = "needs SoftHSM"]
fn a_new_cluster_requires_sudo_unless_configured_otherwise() {
    let mut cluster = Cluster::initialized(1, BINARY);
    let root = cluster.client(1);
    let create = |path: &str, body| root.put(path, &body).expect(200).json();
    let policy = json!({"policy": r#"path "identity/entity/merge" { capabilities = ["update"] }"#});
    let _ = root.put("sys/policies/acl/merge", &policy).expect(204);
    let token = create("auth/token/create", json!({"policies": ["merge"]}));
    let token = token["auth"]["client_token"].as_str().unwrap();
    let [from, to] = ["from", "to"].map(|name| create("identity/entity", json!({"name": name})));
    let ids = json!({"from_entity_ids": [from["data"]["id"]], "to_entity_id": to["data"]["id"]});
    let merge = |cluster: &Cluster| {
        let client = cluster.anonymous(1).with_token(token);
        client.put("identity/entity/merge", &ids)
    };
    let _ = merge(&cluster).expect(403);

    assert!(cluster.terminate(1).success());
    cluster.configure(1, |config| {
        config.extra = "strict_policies = false".to_owned();
    });
    cluster.start_node(1);
    cluster.wait_unsealed(1);
    let _ = merge(&cluster).expect(204);
}
