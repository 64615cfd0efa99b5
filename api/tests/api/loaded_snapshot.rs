//! Loaded snapshots: reading and recovering single secrets, and the authorization of both.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use strongroom_api::ports::replication::DrMode;
use strongroom_kit::feature::MAX_LEVEL;

use crate::support::{
    Fault, TestResponse,
    lab::{Lab, issued_token, policy_body},
    repeated, request, snapshot_file,
};

const LOAD: &str = "sys/storage/raft/snapshot-load";
const UNKNOWN_ID: &str = "2403d301-0000-4000-8000-000000000000";
const NONE: Value = Value::Null;
const NOT_LOADED: &str = "no snapshot with this ID is loaded";

/// Two nodes. `kv/a` is `{"v":1}`, and `v2/` is an empty KV version 2 mount.
async fn start() -> Lab {
    let lab = Lab::new(2).await;
    lab.raise_level(MAX_LEVEL);
    lab.set("sys/mounts/v2", kv_v2()).await;
    lab
}

fn kv_v2() -> Value {
    json!({ "type": "kv", "options": { "version": "2" } })
}

/// Sends a request through the follower.
async fn send(lab: &Lab, token: &str, request_line: &str, body: Value) -> TestResponse {
    lab.call(1, request_line, token, body).await
}

async fn data(lab: &Lab, token: &str, request_line: &str) -> Value {
    let response = send(lab, token, request_line, NONE).await;
    assert_eq!(response.code(), 200, "{request_line}: {response:?}");
    response.json()["data"].take()
}

async fn delete(lab: &Lab, path: &str) {
    let response = send(lab, &lab.root, &format!("DELETE {path}"), NONE).await;
    assert!(response.status.is_success(), "{path}: {response:?}");
}

/// Uploads the current state.
async fn try_load(lab: &Lab, query: &str) -> TestResponse {
    let file = snapshot_file::save(&lab.cluster);
    let upload = request("POST", &format!("{LOAD}{query}"), &lab.root, &file);
    lab.nodes[1].send(upload).await
}

async fn load(lab: &Lab) -> String {
    let response = try_load(lab, "").await;
    assert_eq!(response.code(), 200, "{response:?}");
    let id = response.json()["data"]["snapshot_id"].take();
    id.as_str().unwrap().to_owned()
}

async fn read(lab: &Lab, token: &str, id: &str, path: &str) -> TestResponse {
    let request_line = format!("GET {path}?read_snapshot_id={id}");
    send(lab, token, &request_line, NONE).await
}

async fn recover(lab: &Lab, token: &str, id: &str, path: &str, body: Value) -> TestResponse {
    let request_line = format!("PUT {path}?recover_snapshot_id={id}");
    send(lab, token, &request_line, body).await
}

/// A recovery with the `RECOVER` method and both headers.
fn copy_request(token: &str, id: &str, from: &str, to: &str) -> http::Request<bytes::Bytes> {
    let mut copy = request("RECOVER", to, token, "");
    let headers = copy.headers_mut();
    headers.insert("x-vault-recover-snapshot-id", id.parse().unwrap());
    headers.insert("x-vault-recover-source-path", from.parse().unwrap());
    copy
}

async fn copy(lab: &Lab, token: &str, id: &str, from: &str, to: &str) -> TestResponse {
    lab.nodes[1].send(copy_request(token, id, from, to)).await
}

async fn token_with(lab: &Lab, name: &str, policy: Value) -> String {
    lab.set(&format!("sys/policies/acl/{name}"), policy).await;
    lab.token(json!({ "policies": [name] })).await
}

#[track_caller]
fn assert_error(response: &TestResponse, code: u16, text: &str) {
    assert_eq!(response.code(), code, "{response:?}");
    assert!(response.error().contains(text), "{response:?}");
}

#[tokio::test]
async fn a_deleted_secret_is_read_listed_and_recovered_and_nothing_else_changes() {
    let lab = start().await;
    let root = &lab.root;
    let exact: Value = serde_json::from_str(r#"{"n":12345678901234567890123,"path":"x"}"#).unwrap();
    for path in [
        "kv/b", "kv/dir/1", "kv/dir/2", "kv/dir/3", "kv/dir/4", "kv/e",
    ] {
        lab.set(path, exact.clone()).await;
    }
    let applied = lab.cluster.applied();
    let id = load(&lab).await;
    assert_eq!(lab.cluster.applied(), applied, "a load stores nothing");
    delete(&lab, "kv/b").await;
    lab.set("kv/a", json!({ "v": 2 })).await;
    lab.set("kv/new", json!({ "v": 3 })).await;

    let old = read(&lab, root, &id, "kv/a").await.json();
    assert_eq!(
        (&old["data"], &old["warnings"]),
        (&json!({ "v": 1 }), &NONE)
    );
    assert_eq!(read(&lab, root, &id, "kv/new").await.code(), 404);
    let list = format!("LIST kv?read_snapshot_id={id}");
    let keys = data(&lab, root, &list).await;
    assert_eq!(keys["keys"], json!(["a", "b", "dir/", "e"]));
    let page = data(&lab, root, &format!("{list}&after=a&limit=2")).await;
    assert_eq!(page["keys"], json!(["b", "dir/"]));

    assert_eq!(recover(&lab, root, &id, "kv/b", NONE).await.code(), 204);
    assert_eq!(data(&lab, root, "GET kv/b").await, exact);
    assert_eq!(copy(&lab, root, &id, "kv/a", "kv/old").await.code(), 204);
    assert_eq!(data(&lab, root, "GET kv/old").await, json!({ "v": 1 }));
    let missing = recover(&lab, root, &id, "kv/new", NONE).await;
    assert_error(&missing, 400, "no such secret");
    let careful = recover(&lab, root, &id, "kv/a", json!({ "overwrite": false })).await;
    assert_error(&careful, 400, "a secret exists");
    assert_eq!(data(&lab, root, "GET kv/a").await, json!({ "v": 2 }));
    assert_eq!(data(&lab, root, "GET kv/new").await, json!({ "v": 3 }));
    assert_eq!(recover(&lab, root, &id, "kv/a", NONE).await.code(), 204);
    assert_eq!(data(&lab, root, "GET kv/a").await, json!({ "v": 1 }));
}

#[tokio::test]
async fn a_snapshot_ends_by_unloading_expiry_or_a_change_of_leader() {
    let lab = start().await;
    let root = &lab.root;
    assert_error(&try_load(&lab, "?ttl=73h").await, 400, "72h");
    let id = load(&lab).await;
    assert_error(&try_load(&lab, "").await, 400, &id);
    let keys = data(&lab, root, &format!("LIST {LOAD}")).await;
    assert_eq!(keys["keys"], json!([id]));
    // A follower has no snapshot, so it never serves these, however stale they may be.
    for path in [
        format!("{LOAD}/{id}"),
        format!("kv/a?read_snapshot_id={id}"),
    ] {
        let mut stale = request("GET", &path, root, "");
        let headers = stale.headers_mut();
        headers.insert("x-strongroom-consistency", "stale".parse().unwrap());
        assert_eq!(lab.nodes[1].send(stale).await.code(), 200, "{path}");
    }
    delete(&lab, &format!("{LOAD}/{UNKNOWN_ID}")).await;
    let status = data(&lab, root, &format!("GET {LOAD}/{id}")).await;
    assert_eq!(status["status"], "ready");
    delete(&lab, &format!("{LOAD}/{id}?force=true")).await;
    assert_error(&read(&lab, root, &id, "kv/a").await, 400, NOT_LOADED);

    let id = load(&lab).await;
    lab.cluster.advance_secs(72 * 3600 - 1);
    assert_eq!(read(&lab, root, &id, "kv/a").await.code(), 200);
    lab.cluster.advance_secs(1);
    assert_error(&read(&lab, root, &id, "kv/a").await, 400, NOT_LOADED);

    let id = load(&lab).await;
    lab.cluster.set_leader(Some(1));
    let request_line = format!("GET kv/a?read_snapshot_id={id}");
    assert_eq!(lab.codes(&request_line, root).await, [400, 400]);
    assert_eq!(lab.codes(&format!("LIST {LOAD}"), root).await, [404, 404]);
}

#[tokio::test]
async fn a_snapshot_parameter_never_reaches_live_data() {
    let lab = start().await;
    lab.set("sys/mounts/transit", json!({ "type": "transit" }))
        .await;
    let id = load(&lab).await;
    let applied = lab.cluster.applied();
    let new = || json!({ "v": 2 });
    let unsupported = "does not support loaded snapshots";
    #[rustfmt::skip]
    let cases = [
        ("GET sys/mounts?read_snapshot_id=ID",            NONE,  unsupported),
        ("GET sys/health?read_snapshot_id=ID",            NONE,  unsupported),
        ("GET auth/token/lookup-self?read_snapshot_id=ID", NONE, unsupported),
        ("LIST transit/keys?read_snapshot_id=ID",         NONE,  unsupported),
        ("PUT transit/keys/a?recover_snapshot_id=ID",     NONE,  unsupported),
        ("GET v2/config?read_snapshot_id=ID",             NONE,  unsupported),
        ("PUT v2/metadata/a?recover_snapshot_id=ID",      NONE,  unsupported),
        ("PUT v2/destroy/a?recover_snapshot_id=ID",       NONE,  unsupported),
        ("PUT kv/a?read_snapshot_id=ID",                  new(), "applies only to"),
        ("DELETE kv/a?read_snapshot_id=ID",               NONE,  "applies only to"),
        ("DELETE kv/a?recover_snapshot_id=ID",            NONE,  "applies only to"),
        ("GET kv/a?recover_snapshot_id=ID",               NONE,  "applies only to"),
        ("PUT kv/a?recover_snapshot_id=ID",               new(), "takes no data"),
        ("PUT kv/a?recover_snapshot_id=ID",               json!({ "recover_source_path": "kv/b" }), "takes no data"),
        ("PUT v2/data/a?recover_snapshot_id=ID&version=1", NONE, "no query parameter"),
        ("RECOVER kv/a",                                  new(), "requires the header"),
        ("GET kv/a?read_snapshot_id=x",                   NONE,  "must be a UUID"),
        ("GET kv/a?read_snapshot_id=ID&read_snapshot_id=x", NONE, "conflicting"),
    ];
    for (request_line, body, text) in cases {
        let request_line = request_line.replace("ID", &id);
        for node in 0..2 {
            let response = lab.call(node, &request_line, &lab.root, body.clone()).await;
            assert_error(&response, 400, text);
        }
    }
    for (from, to, text) in [
        ("v2/data/a", "kv/a", "same mount"),
        ("v2/metadata/a", "v2/data/a", "same mount"),
        ("kv/./config", "kv/a", "not a valid path"),
    ] {
        assert_error(&copy(&lab, &lab.root, &id, from, to).await, 400, text);
    }
    let request_line = "PUT kv/a?recover_snapshot_id=";
    let answer = lab.as_root(0, request_line).await;
    assert_error(&answer, 400, "the snapshot ID is empty");
    assert_eq!(lab.cluster.applied(), applied);
    let live = data(&lab, &lab.root, "GET kv/a?read_snapshot_id=").await;
    assert_eq!(live, json!({ "v": 1 }));
}

#[tokio::test]
async fn nothing_is_loaded_below_level_3_without_a_cluster_or_on_a_dr_secondary() {
    let lab = Lab::new(2).await;
    assert_error(&try_load(&lab, "").await, 400, "feature level 3");
    let forwards = lab.cluster.forwards.load(Ordering::SeqCst);
    let early = recover(&lab, &lab.root, UNKNOWN_ID, "kv/a", NONE).await;
    assert_error(&early, 400, "feature level 3");
    assert_eq!(lab.cluster.forwards.load(Ordering::SeqCst), forwards);

    lab.nodes[1].initialized.store(false, Ordering::SeqCst);
    assert_eq!(try_load(&lab, "").await.code(), 503);
    assert!(lab.cluster.restored.lock().unwrap().is_empty());

    let lab = start().await;
    let id = load(&lab).await;
    lab.cluster.dr.set_mode(DrMode::Secondary);
    assert_error(&read(&lab, &lab.root, &id, "kv/a").await, 400, "secondary");
    assert_error(&try_load(&lab, "").await, 400, "secondary");
}

#[tokio::test]
async fn todays_policies_decide() {
    let lab = start().await;
    lab.set("kv/hidden", json!({ "v": 9 })).await;
    let former = token_with(&lab, "former", policy_body("kv/*", &["read", "recover"])).await;
    let id = load(&lab).await;
    lab.set("sys/policies/acl/former", policy_body("other/*", &["read"]))
        .await;
    assert_eq!(read(&lab, &former, &id, "kv/a").await.code(), 403);
    assert_eq!(recover(&lab, &former, &id, "kv/a", NONE).await.code(), 403);

    let writer = lab.token(json!({ "policies": ["kv"] })).await;
    assert_eq!(read(&lab, &writer, &id, "kv/a").await.code(), 200);
    assert_eq!(recover(&lab, &writer, &id, "kv/a", NONE).await.code(), 403);
    let unload = send(&lab, &writer, &format!("DELETE {LOAD}/{id}"), NONE).await;
    assert_eq!(unload.code(), 403);

    let policy = r#"path "kv/*" { capabilities = ["recover"] }
        path "kv/mine" { capabilities = ["recover", "read"] }
        path "kv/hidden" { capabilities = ["recover"] denied_parameters = { "v" = [] } }"#;
    let helper = token_with(&lab, "helper", json!({ "policy": policy })).await;
    assert_eq!(recover(&lab, &helper, &id, "kv/a", NONE).await.code(), 204);
    let paths = json!({ "paths": ["kv/mine"] });
    let granted = send(&lab, &helper, "POST sys/capabilities-self", paths).await;
    assert_eq!(granted.json()["kv/mine"], json!(["read", "recover"]));
    for denied in [
        read(&lab, &helper, &id, "kv/a").await,
        send(&lab, &helper, "PUT kv/a", json!({ "v": 2 })).await,
        copy(&lab, &helper, &id, "kv/a", "kv/mine").await,
        recover(&lab, &helper, &id, "kv/hidden", NONE).await,
    ] {
        assert_eq!(denied.code(), 403, "{denied:?}");
    }
}

#[tokio::test]
async fn a_wildcard_loads_only_if_it_may_restore() {
    let lab = start().await;
    let file = snapshot_file::save(&lab.cluster);
    let no_restore = r#"path "sys/storage/raft/snapshot" { capabilities = ["deny"] }"#;
    for (path, code) in [("sys/*", 403), (LOAD, 200)] {
        let policy = format!(r#"{no_restore} path "{path}" {{ capabilities = ["update"] }}"#);
        let token = token_with(&lab, "operator", json!({ "policy": policy })).await;
        let upload = request("POST", LOAD, &token, &file);
        assert_eq!(lab.nodes[1].send(upload).await.code(), code, "{path}");
    }
}

#[tokio::test]
async fn kv_2_gets_a_new_version_and_a_destroyed_one_needs_sudo() {
    let lab = start().await;
    let root = &lab.root;
    for v in 1..=3 {
        lab.set("v2/data/a", json!({ "data": { "v": v } })).await;
    }
    lab.set("v2/delete/a", json!({ "versions": [1] })).await;
    let id = load(&lab).await;
    lab.set("v2/data/a", json!({ "data": { "v": 4 } })).await;
    lab.set("v2/destroy/a", json!({ "versions": [2] })).await;
    lab.set("v2/config", json!({ "cas_required": true })).await;
    let user = token_with(&lab, "user", policy_body("v2/*", &["read", "recover"])).await;

    // The live metadata is cached before and after the snapshot's is read.
    for (query, version) in [("", 4), (id.as_str(), 3), ("", 4)] {
        let request_line = format!("GET v2/data/a?read_snapshot_id={query}");
        let secret = data(&lab, &user, &request_line).await;
        assert_eq!(secret["metadata"]["version"], version);
        assert_eq!(secret["data"]["v"], version);
    }
    let list = format!("LIST v2/metadata?read_snapshot_id={id}");
    assert_eq!(data(&lab, root, &list).await["keys"], json!(["a"]));

    let body = |version: u64, cas: u64| json!({ "version": version, "options": { "cas": cas } });
    for (body, code, text) in [
        (NONE, 400, "check-and-set parameter required"),
        (body(0, 3), 400, "did not match"),
        (body(1, 4), 400, "is deleted"),
        (body(4, 4), 400, "no such secret or version"),
        (body(2, 4), 403, "destroyed after the snapshot"),
    ] {
        let response = recover(&lab, &user, &id, "v2/data/a", body).await;
        assert_error(&response, code, text);
    }
    for endpoint in ["data", "subkeys"] {
        let request_line = format!("GET v2/{endpoint}/a?version=2&read_snapshot_id={id}");
        assert_error(&send(&lab, &user, &request_line, NONE).await, 403, "sudo");
    }

    let recovered = recover(&lab, &user, &id, "v2/data/a", body(0, 4)).await;
    assert_eq!(recovered.json()["data"]["version"], 5, "{recovered:?}");
    assert_eq!(data(&lab, root, "GET v2/data/a").await["data"]["v"], 3);
    let revived = recover(&lab, root, &id, "v2/data/a", body(2, 5)).await;
    assert!(revived.json()["warnings"].to_string().contains("destroyed"));
    assert_eq!(data(&lab, root, "GET v2/data/a").await["data"]["v"], 2);

    delete(&lab, "v2/metadata/a").await;
    let recovered = recover(&lab, &user, &id, "v2/data/a", body(0, 0)).await;
    assert_eq!(recovered.json()["data"]["version"], 1, "{recovered:?}");
}

#[tokio::test]
async fn a_mount_is_followed_when_it_moves_and_a_disabled_one_needs_sudo() {
    let lab = start().await;
    let root = &lab.root;
    let kv_v1 = || json!({ "type": "kv" });
    lab.set("sys/mounts/gone", kv_v1()).await;
    lab.set("gone/a", json!({ "v": 7 })).await;
    lab.set("v2/data/a", json!({ "data": { "v": 8 } })).await;
    let id = load(&lab).await;
    let user = token_with(&lab, "user", policy_body("*", &["read", "recover"])).await;

    lab.set("sys/remount", json!({ "from": "kv", "to": "moved" }))
        .await;
    lab.set("sys/mounts/kv", kv_v1()).await;
    assert_eq!(
        read(&lab, &user, &id, "moved/a").await.json()["data"]["v"],
        1
    );
    let former_path = read(&lab, root, &id, "kv/a").await;
    assert_error(&former_path, 400, "does not contain this mount");

    delete(&lab, "sys/mounts/gone").await;
    assert_eq!(read(&lab, root, &id, "gone/a").await.code(), 404);
    lab.set("sys/mounts/gone", kv_v2()).await;
    assert_error(&read(&lab, &user, &id, "gone/data/a").await, 403, "sudo");
    assert_eq!(
        recover(&lab, root, &id, "gone/data/a", NONE).await.code(),
        200
    );
    assert_eq!(data(&lab, root, "GET gone/data/a").await["data"]["v"], 7);

    delete(&lab, "sys/mounts/v2").await;
    lab.set("sys/mounts/v2", kv_v1()).await;
    assert_error(&read(&lab, root, &id, "v2/a").await, 400, "KV version");
}

#[tokio::test]
async fn a_namespace_reaches_only_its_own_past() {
    let lab = start().await;
    let administrator = async |name: &str| {
        let policy = policy_body("*", &["read", "recover", "sudo"]);
        lab.set(&format!("{name}/sys/policies/acl/p"), policy).await;
        let create = format!("{name}/auth/token/create");
        issued_token(&lab.set(&create, json!({ "policies": ["p"] })).await)
    };
    let create = async |name: &str| {
        lab.set(&format!("sys/namespaces/{name}"), NONE).await;
        let mount = format!("{name}/sys/mounts/kv");
        lab.set(&mount, json!({ "type": "kv" })).await;
    };
    for name in ["kept", "reused"] {
        create(name).await;
        lab.set(&format!("{name}/kv/a"), json!({ "v": name })).await;
    }
    let kept = administrator("kept").await;
    let own = policy_body("cubbyhole/*", &["create", "read", "recover"]);
    lab.set("kept/sys/policies/acl/own", own).await;
    let params = json!({ "policies": ["own"] });
    let owner = issued_token(&lab.set("kept/auth/token/create", params).await);
    let written = send(&lab, &owner, "PUT cubbyhole/a", json!({ "v": 1 })).await;
    assert_eq!(written.code(), 204);
    let id = load(&lab).await;

    // The source follows the request into the token's namespace.
    let moved = copy(&lab, &owner, &id, "cubbyhole/a", "cubbyhole/b").await;
    assert_eq!(moved.code(), 204, "{moved:?}");
    assert_eq!(data(&lab, &owner, "GET cubbyhole/b").await["v"], 1);

    let mut in_namespace = copy_request(&kept, &id, "kv/a", "kv/b");
    let headers = in_namespace.headers_mut();
    headers.insert("x-vault-namespace", "kept".parse().unwrap());
    assert_eq!(lab.nodes[1].send(in_namespace).await.code(), 204);
    assert_eq!(data(&lab, &kept, "GET kept/kv/b").await["v"], "kept");
    assert_eq!(read(&lab, &kept, &id, "reused/kv/a").await.code(), 403);
    assert_eq!(
        copy(&lab, &kept, &id, "kv/a", "kept/kv/b").await.code(),
        403
    );

    delete(&lab, "sys/namespaces/reused").await;
    lab.sweep().await;
    create("reused").await;
    let successor = administrator("reused").await;
    let inherited = read(&lab, &successor, &id, "reused/kv/a").await;
    assert_error(&inherited, 403, "earlier namespace");
    let by_root = read(&lab, &lab.root, &id, "reused/kv/a").await;
    assert_eq!(by_root.json()["data"]["v"], "reused");
}

#[tokio::test]
async fn a_token_reaches_only_its_own_cubbyhole() {
    let lab = start().await;
    let all = ["create", "read", "delete", "recover"];
    let owner = token_with(&lab, "own", policy_body("cubbyhole/*", &all)).await;
    let written = send(&lab, &owner, "PUT cubbyhole/a", json!({ "v": 1 })).await;
    assert_eq!(written.code(), 204);
    let id = load(&lab).await;
    let deleted = send(&lab, &owner, "DELETE cubbyhole/a", NONE).await;
    assert_eq!(deleted.code(), 204);

    assert_eq!(read(&lab, &lab.root, &id, "cubbyhole/a").await.code(), 404);
    let by_root = recover(&lab, &lab.root, &id, "cubbyhole/a", NONE).await;
    assert_error(&by_root, 400, "no such secret");
    let by_owner = recover(&lab, &owner, &id, "cubbyhole/a", NONE).await;
    assert_eq!(by_owner.code(), 204, "{by_owner:?}");
    assert_eq!(data(&lab, &owner, "GET cubbyhole/a").await["v"], 1);
}

#[tokio::test]
async fn seal_wrapped_secrets_need_the_hsm_for_every_read_and_get_todays_layer() {
    for mode in ["envelope", "direct", "direct-uncached"] {
        let lab = start().await;
        let root = &lab.root;
        let mount = json!({ "type": "kv", "seal_wrap": true, "seal_wrap_mode": mode });
        lab.set("sys/mounts/w", mount).await;
        lab.set("w/a", json!({ "v": 1 })).await;
        let id = load(&lab).await;
        lab.set("w/a", json!({ "v": 2 })).await;

        let request_line = format!("GET w/a?read_snapshot_id={id}");
        let wrapping_token = lab.wrapped(1, &request_line, root).await.unwrap();
        let unwrapped = data(&lab, &wrapping_token, "POST sys/wrapping/unwrap").await;
        assert_eq!(unwrapped["v"], 1, "{mode}");
        assert_eq!(data(&lab, root, "GET w/a").await["v"], 2, "{mode}");
        lab.cluster.hsm_unavailable.store(true, Ordering::SeqCst);
        let without_hsm = lab.call(0, &request_line, root, NONE).await;
        assert_eq!(without_hsm.code(), 503, "{mode}: {without_hsm:?}");
        lab.cluster.hsm_unavailable.store(false, Ordering::SeqCst);

        assert_eq!(recover(&lab, root, &id, "w/a", NONE).await.code(), 204);
        assert_eq!(data(&lab, root, "GET w/a").await["v"], 1, "{mode}");
        delete(&lab, "sys/mounts/w").await;
        lab.set("sys/mounts/w", json!({ "type": "kv" })).await;
        let weaker = recover(&lab, root, &id, "w/a", NONE).await.json();
        assert!(weaker["warnings"].to_string().contains("no seal wrap"));
    }
}

#[tokio::test]
async fn a_retried_recovery_is_applied_once_and_needs_no_snapshot() {
    let lab = start().await;
    lab.set("kv/b", json!({ "v": 2 })).await;
    let id = load(&lab).await;
    let send_copy = async |from: &str| {
        let copy = repeated(copy_request(&lab.root, &id, from, "kv/c"), 1);
        lab.nodes[1].send(copy).await.code()
    };
    lab.cluster.fail_next_commits(&[Fault::AppliedButUnknown]);
    assert_eq!(send_copy("kv/a").await, 204);
    // With another source, it is another request.
    assert_eq!(send_copy("kv/b").await, 204);
    lab.cluster.set_leader(Some(1));
    assert_eq!(send_copy("kv/a").await, 204);
    assert_eq!(data(&lab, &lab.root, "GET kv/c").await["v"], 2);
}

#[tokio::test]
async fn audit_records_name_the_snapshot_and_the_source_but_no_value() {
    let lab = start().await;
    let name = format!("strongroom-loaded-snapshot-{}.log", std::process::id());
    let file = std::env::temp_dir().join(name);
    lab.set("kv/a", json!({ "v": "hunter2" })).await;
    let device = json!({ "type": "file", "options": { "file_path": file } });
    lab.set("sys/audit/file", device).await;
    let id = load(&lab).await;
    assert_eq!(read(&lab, &lab.root, &id, "kv/a").await.code(), 200);
    assert_eq!(copy(&lab, &lab.root, &id, "kv/a", "kv/b").await.code(), 204);

    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    assert!(!text.contains("hunter2"));
    let records = text.lines().map(|line| line.parse::<Value>().unwrap());
    let requests: Vec<_> = records.map(|mut record| record["request"].take()).collect();
    let recovery = json!({ "recover_snapshot_id": id, "recover_source_path": "kv/a" });
    for (operation, path, fields) in [
        ("update", LOAD, NONE),
        ("read", "kv/a", json!({ "read_snapshot_id": id })),
        ("recover", "kv/b", recovery),
    ] {
        let matching = requests.iter().filter(|request| {
            request["operation"] == operation
                && request["path"] == path
                && request["data"] == fields
        });
        assert_eq!(matching.count(), 2, "{operation}: {text}");
    }
}
