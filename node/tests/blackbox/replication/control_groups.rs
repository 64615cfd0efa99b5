//! A copy of the data does not let an approved request run a second time.

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster, Response,
    cluster::write,
    dr::{self, Sites},
};

use super::{assert_no_panics, ok, rejected, text};
use crate::BINARY;

const POLICY: &str = r#"
path "sys/control-group/authorize" { capabilities = ["update"] }
path "kv/a" {
  capabilities = ["read"]
  control_group = {
    factor "officers" {
      identity {
        group_names = ["officers"]
        approvals = 1
      }
    }
  }
}"#;

/// The `auth` objects of a requester and an approver.
fn create_people(cluster: &Cluster) -> [Value; 2] {
    let root = cluster.client(1);
    ok(root.put("sys/policies/acl/dual", &json!({ "policy": POLICY })));
    let role = json!({ "allowed_entity_aliases": "*", "allowed_policies": "dual" });
    ok(root.put("auth/token/roles/people", &role));
    let people = ["ann", "bob"].map(|name| {
        ok(root.put("auth/token/create/people", &json!({ "entity_alias": name })))["auth"].take()
    });
    let group = json!({ "member_entity_ids": [people[1]["entity_id"]] });
    ok(root.put("identity/group/name/officers", &group));
    people
}

/// The wrapping token of an approved read.
fn approved_read(cluster: &Cluster, [requester, approver]: &[Value; 2]) -> String {
    let client = |auth: &Value| cluster.client(1).with_token(&text(&auth["client_token"]));
    let held = ok(client(requester).get("kv/a"))["wrap_info"].take();
    let accessor = json!({ "accessor": held["accessor"] });
    ok(client(approver).put("sys/control-group/authorize", &accessor));
    text(&held["token"])
}

fn unwrap(cluster: &Cluster, token: &str) -> Response {
    let client = cluster.client(1).with_token(token);
    client.put("sys/wrapping/unwrap", &json!({}))
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_promotion_and_a_restore_void_approved_requests() {
    let mut sites = Sites::start(1, BINARY);
    sites.primary.mount_kv("kv", false);
    write(&sites.primary.client(1), "kv/a", "guarded");
    let people = create_people(&sites.primary);
    let operator = dr::batch_token(&sites.primary);
    let replicated = approved_read(&sites.primary, &people);
    sites.replicate();
    sites.primary.kill9(1);
    sites.promote(&operator);

    let cluster = &sites.primary;
    dr::wait_healthy(cluster);
    assert!(rejected("promoted", unwrap(cluster, &replicated)).contains("predates"));

    let file = cluster.dir().join("a.snap").display().to_string();
    let snapshot = |verb| cluster.strongroom(1, &["operator", "raft", "snapshot", verb, &file]);
    let spent = approved_read(cluster, &people);
    let _ = snapshot("save").ok();
    assert!(unwrap(cluster, &spent).text().contains("guarded"));
    let _ = snapshot("restore").ok();
    dr::wait_healthy(cluster);
    assert!(rejected("restored", unwrap(cluster, &spent)).contains("predates"));
    let fresh = approved_read(cluster, &people);
    assert!(unwrap(cluster, &fresh).text().contains("guarded"));
    assert_no_panics(&sites);
}
