//! A record with a field of a newer version is refused and left as it is, and holds up nothing
//! else.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use strongroom_api::{
    ports::LocalNode as _,
    request_id::RequestId,
    storage::{Batch, Layer},
};

use crate::support::lab::{Lab, issued_token, policy_body};

async fn read(lab: &Lab, path: &str) -> Value {
    let core = lab.nodes[0].core().unwrap();
    let entry = core.storage().get(path, Layer::Barrier).await.unwrap();
    serde_json::from_slice(&entry.expect(path).value).unwrap()
}

async fn write(lab: &Lab, path: &str, record: &Value) {
    let mut batch = Batch::default();
    batch.put(path, record.to_string().into_bytes(), Layer::Barrier);
    let core = lab.nodes[0].core().unwrap();
    let (id, deadline) = (
        RequestId::random(),
        Instant::now() + Duration::from_secs(60),
    );
    core.storage().commit(batch, &id, deadline).await.unwrap();
}

/// A stored record before and after a newer version has added a field.
struct Edited {
    path: String,
    known: Value,
    newer: Value,
}

impl Edited {
    /// Adds a field to the object at the JSON `pointer` of the record at `path`.
    async fn new(lab: &Lab, path: String, pointer: &str) -> Self {
        let known = read(lab, &path).await;
        let mut newer = known.clone();
        newer.pointer_mut(pointer).unwrap()["bound_region"] = "north".into();
        write(lab, &path, &newer).await;
        Self { path, known, newer }
    }

    /// Checks that the record is untouched, then makes it one that this version can read.
    async fn restore(self, lab: &Lab) {
        assert_eq!(read(lab, &self.path).await, self.newer, "{}", self.path);
        write(lab, &self.path, &self.known).await;
    }
}

/// The only stored path that contains `part`.
fn only_path(lab: &Lab, part: &str) -> String {
    let mut paths = lab.stored("");
    paths.retain(|path| path.contains(part));
    assert_eq!(paths.len(), 1, "{part}: {paths:?}");
    paths.remove(0)
}

async fn status(lab: &Lab, request: &str, body: Value) -> u16 {
    lab.call(0, request, &lab.root, body).await.code()
}

async fn advance(lab: &Lab, seconds: u64) {
    lab.cluster.advance_secs(seconds);
    // A lease that expires in one sweep is revoked in that one or the next.
    for _ in 0..2 {
        lab.sweep().await;
    }
}

#[tokio::test]
async fn a_role_refuses_logins_and_updates() {
    let lab = Lab::new(1).await;
    lab.role(json!({ "token_policies": "kv" })).await;
    let edited = Edited::new(&lab, only_path(&lab, "/settings/"), "").await;
    assert_eq!(lab.log_in(0).await.code(), 500);
    let update = json!({ "token_ttl": 60 });
    assert_eq!(status(&lab, "POST auth/approle/role/r", update).await, 500);
    // Other roles work, and an unknown field in a request is still accepted.
    let other = json!({ "token_ttl": 60, "bound_region": "north" });
    let created = status(&lab, "POST auth/approle/role/other", other).await;
    assert!(matches!(created, 200 | 204), "{created}");
    edited.restore(&lab).await;
    assert_eq!(lab.log_in(0).await.code(), 200);
}

#[tokio::test]
async fn a_token_is_refused_and_others_still_expire() {
    let lab = Lab::new(1).await;
    lab.sweep().await;
    let request = json!({ "policies": "kv", "ttl": 60 });
    let token = lab.token(request.clone()).await;
    let edited = Edited::new(&lab, only_path(&lab, "sys/token/id/"), "").await;
    let other = lab.token(request).await;
    assert_eq!(lab.codes("GET kv/a", &token).await, [500]);
    assert_eq!(lab.codes("POST auth/token/renew-self", &token).await, [500]);
    assert_eq!(lab.codes("GET kv/a", &other).await, [200]);
    advance(&lab, 100).await;
    assert_eq!(only_path(&lab, "sys/token/id/"), edited.path);
    edited.restore(&lab).await;
}

#[tokio::test]
async fn a_token_is_not_renewed_with_unknown_login_data() {
    let lab = Lab::new(1).await;
    lab.role(json!({ "token_ttl": 60 })).await;
    let token = issued_token(&lab.log_in(0).await.json());
    let edited = Edited::new(&lab, only_path(&lab, "sys/token/id/"), "/internal").await;
    assert_eq!(lab.codes("POST auth/token/renew-self", &token).await, [500]);
    edited.restore(&lab).await;
    assert_eq!(lab.codes("POST auth/token/renew-self", &token).await, [200]);
}

#[tokio::test]
async fn a_policy_grants_nothing() {
    let lab = Lab::new(1).await;
    let token = lab.token(json!({ "policies": "kv" })).await;
    let edited = Edited::new(&lab, "sys/policy/kv".to_owned(), "").await;
    // Invalidates compiled ACLs, as every policy write through the API does.
    lab.set("sys/policies/acl/other", policy_body("other", &["read"]))
        .await;
    assert_eq!(lab.codes("GET kv/a", &token).await, [500]);
    assert_eq!(lab.codes("GET sys/policy/kv", &lab.root).await, [500]);
    let other = lab.token(json!({ "policies": "all" })).await;
    assert_eq!(lab.codes("GET kv/a", &other).await, [200]);
    edited.restore(&lab).await;
}

/// A PKI mount that issues certificates with leases of an hour.
async fn pki() -> Lab {
    let lab = Lab::new(1).await;
    lab.set("sys/mounts/pki", json!({ "type": "pki" })).await;
    let root = json!({ "common_name": "root", "key_type": "ec", "ttl": "100h" });
    lab.set("pki/root/generate/internal", root).await;
    let role =
        json!({ "allow_any_name": true, "generate_lease": true, "key_type": "ec", "ttl": "1h" });
    lab.set("pki/roles/r", role).await;
    lab.sweep().await;
    lab
}

/// Issues a certificate and returns its lease ID.
async fn issue(lab: &Lab, token: &str) -> String {
    let request = json!({ "common_name": "a.example.com" });
    let response = lab.call(0, "POST pki/issue/r", token, request).await;
    response.json()["lease_id"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_lease_is_revoked_once_it_can_be_read_and_others_meanwhile() {
    let lab = pki().await;
    let token = lab.token(json!({ "policies": "all" })).await;
    let lease = issue(&lab, &token).await;
    issue(&lab, &token).await;
    issue(&lab, &lab.root).await;
    let edited = Edited::new(&lab, format!("sys/lease/{lease}"), "").await;
    lab.set("auth/token/revoke", json!({ "token": token }))
        .await;
    advance(&lab, 10).await;
    assert_eq!(lab.stored("sys/lease/pki/").len(), 2);
    advance(&lab, 3700).await;
    assert_eq!(only_path(&lab, "sys/lease/pki/"), edited.path);
    edited.restore(&lab).await;
    advance(&lab, 700).await;
    assert_eq!(lab.stored("sys/lease/pki/"), [""; 0]);
    assert_eq!(lab.stored("sys/debt"), [""; 0]);
}

#[tokio::test]
async fn a_pending_revocation_is_kept_and_its_queue_continues() {
    let lab = pki().await;
    let lease = issue(&lab, &lab.root).await;
    // The engine's own data: the lease ends, but the engine does not act on it.
    Edited::new(&lab, format!("sys/lease/{lease}"), "/internal").await;
    advance(&lab, 3700).await;
    let path = only_path(&lab, "sys/debt/");
    let mut debt = read(&lab, &path).await;
    let internal = debt["internal"].as_object_mut().unwrap();
    assert_eq!(internal.remove("bound_region").unwrap(), "north");
    write(&lab, &path, &debt).await;

    let edited = Edited::new(&lab, path, "").await;
    issue(&lab, &lab.root).await;
    advance(&lab, 3700).await;
    assert_eq!(lab.stored("sys/lease/pki/"), [""; 0]);
    assert_eq!(only_path(&lab, "sys/debt/"), edited.path);
    edited.restore(&lab).await;
    advance(&lab, 700).await;
    assert_eq!(lab.stored("sys/debt"), [""; 0]);
}

#[tokio::test]
async fn a_snapshot_schedule_does_not_stop_the_others() {
    let lab = Lab::new(1).await;
    let folder = "core/snapshot-auto/config";
    let schedule = json!({
        "interval": 60, "retain": 1, "path_prefix": "/backup", "file_prefix": "a", "local_max_space": 0,
    });
    for name in ["a", "b"] {
        write(&lab, &format!("{folder}/{name}"), &schedule).await;
    }
    let edited = Edited::new(&lab, format!("{folder}/a"), "").await;
    let core = lab.nodes[0].core().unwrap();
    let schedules = strongroom_api::snapshot_auto::schedules(&core).await;
    let names: Vec<_> = schedules.unwrap().into_iter().map(|one| one.0).collect();
    assert_eq!(names, ["b"]);
    edited.restore(&lab).await;
}
