//! `sys/import`: an incomplete import never serves, a rehearsal changes no other system, and
//! activation closes the way in.

mod outage;

use serde_json::{Value, json};
use strongroom_api::{
    VERSION,
    import::{AuditDevice, ImportItem, ImportedRow},
    mounts::Mount,
    ports::LocalNode as _,
};
use strongroom_kit::ZeroizingVec;

use crate::{
    leases::{add_engine, credentials_and_periodic_runs},
    support::{
        Cluster, Fault, TestResponse,
        lab::{Lab, issued_token, policy_body},
    },
};

const SHA256: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const LOOKUP_SELF: &str = "GET auth/token/lookup-self";

async fn empty(count: usize, level: u32) -> Lab {
    let (cluster, nodes, root) = Cluster::start(count).await;
    for node in &nodes {
        node.core().unwrap().storage().raise_feature_level(level);
    }
    Lab {
        cluster,
        nodes,
        root,
    }
}

/// Through the last node, which is a follower if there are several.
async fn post(lab: &Lab, action: &str, body: Value) -> TestResponse {
    let request_line = format!("POST sys/import/{action}");
    lab.call(lab.nodes.len() - 1, &request_line, &lab.root, body)
        .await
}

async fn get(lab: &Lab, path: &str) -> Value {
    let request_line = format!("GET {path}");
    lab.as_root(0, &request_line).await.json()["data"].clone()
}

async fn try_begin(lab: &Lab) -> TestResponse {
    let body = json!({ "version": VERSION, "product": "Vault" });
    post(lab, &format!("begin/{SHA256}"), body).await
}

async fn begin(lab: &Lab) -> String {
    let response = try_begin(lab).await;
    assert_eq!(response.code(), 200, "{response:?}");
    response.json()["data"]["id"].as_str().unwrap().to_owned()
}

async fn send(lab: &Lab, id: &str, sequence: u64, items: &[ImportItem]) -> TestResponse {
    post(lab, &format!("batch/{id}/{sequence}"), json!(items)).await
}

async fn finish(lab: &Lab, id: &str, items: usize) -> TestResponse {
    post(lab, &format!("finish/{id}"), json!({ "items": items })).await
}

async fn import(lab: &Lab, items: &[ImportItem]) -> Value {
    let id = begin(lab).await;
    let sent = send(lab, &id, 0, items).await;
    assert_eq!(sent.code(), 204, "{sent:?}");
    let finished = finish(lab, &id, items.len()).await;
    assert_eq!(finished.code(), 200, "{finished:?}");
    finished.json()["data"].clone()
}

fn mount(mount: &Mount) -> ImportItem {
    ImportItem::Mount(Box::new(mount.clone()))
}

fn row(mount: &Mount, path: &str, value: Option<Value>) -> ImportItem {
    ImportItem::Row(ImportedRow {
        mount: mount.uuid.clone(),
        path: path.to_owned(),
        value: value.map(|value| ZeroizingVec::new(value.to_string().into_bytes())),
        wrapped: false,
    })
}

fn policy(system: &Mount, name: &str) -> ImportItem {
    row(
        system,
        &format!("policy/{name}"),
        Some(policy_body("kv/*", &["read"])),
    )
}

fn system() -> Mount {
    Mount::new("sys/", "system", "")
}

#[track_caller]
fn assert_refused(response: &TestResponse, code: u16, text: &str) {
    assert_eq!(response.code(), code, "{response:?}");
    assert!(response.error().contains(text), "{response:?}");
}

#[tokio::test]
async fn it_needs_level_2_the_same_version_a_root_token_and_an_empty_cluster() {
    assert_refused(&try_begin(&empty(1, 1).await).await, 400, "feature level 2");
    let lab = empty(1, 2).await;
    let other = post(&lab, &format!("begin/{SHA256}"), json!({ "version": "0" })).await;
    assert_refused(&other, 400, VERSION);

    let all = policy_body("*", &["create", "read", "update", "sudo"]);
    lab.set("sys/policy/all", all).await;
    lab.set("sys/mounts/kv", json!({ "type": "kv" })).await;
    lab.set("sys/namespaces/team", Value::Null).await;
    lab.set("identity/entity", json!({ "name": "a" })).await;
    lab.set("auth/token/roles/r", json!({})).await;
    let sudo = lab.token(json!({ "policies": ["all"] })).await;
    for action in ["begin/a", "batch/a/0", "finish/a", "activate", "discard"] {
        let request_line = format!("POST sys/import/{action}");
        let response = lab.call(0, &request_line, &sudo, Value::Null).await;
        assert_refused(&response, 403, "root token");
    }
    assert_eq!(lab.codes("GET sys/import", &sudo).await, [403]);
    let response = try_begin(&lab).await;
    for text in [
        "(kv/)",
        "(team/)",
        "(all)",
        "(r)",
        "entities",
        "non-root tokens",
    ] {
        assert_refused(&response, 400, text);
    }
    // Without an import there is nothing to discard.
    assert_eq!(post(&lab, "discard", Value::Null).await.code(), 200);
    assert_eq!(lab.codes(LOOKUP_SELF, &sudo).await, [200]);
}

#[tokio::test]
async fn records_that_the_previous_release_misreads_need_level_3() {
    let sys = system();
    let pki = Mount::new("pki/", "pki", "");
    let ldap = Mount::new("auth/ldap/", "ldap", "");
    let text = r#"path "a" { capabilities = ["read"], mfa_methods = [] }"#;
    let filter = |template: &str| json!({ "url": "", "groupfilter": template });
    let quotas = |group_by: &str| {
        json!({ "rates": { "q": {
            "scope": { "mount": "", "inside": "", "role": "" }, "inheritable": true,
            "rate": 1000.0, "interval": 1, "block_interval": 0, "group_by": group_by,
        } } })
    };
    for (target, path, value, is_refused) in [
        (&sys, "quotas", quotas("none"), true),
        (&sys, "quotas", quotas("ip"), false),
        (&sys, "policy/p", json!({ "policy": text }), true),
        (&pki, "imported-from", json!(""), true),
        (&ldap, "config", filter("(a={{- .UserDN }})"), true),
        (&ldap, "config", filter("(a={{ .UserDN }})"), false),
    ] {
        let lab = empty(1, 2).await;
        let items = [mount(target), row(target, path, Some(value))];
        if is_refused {
            let id = begin(&lab).await;
            assert_refused(&send(&lab, &id, 0, &items).await, 400, "feature level 3");
            lab.raise_level(3);
        }
        import(&lab, &items).await;
    }
}

#[tokio::test]
async fn an_incomplete_import_serves_only_operators() {
    let lab = empty(3, 2).await;
    let id = begin(&lab).await;
    let pki = Mount::new("pki/", "pki", "");
    assert_eq!(send(&lab, &id, 0, &[mount(&pki)]).await.code(), 204);
    for (request_line, token) in [
        ("GET sys/mounts", lab.root.as_str()),
        ("POST auth/token/create", lab.root.as_str()),
        ("GET pki/ca/pem", ""),
        ("POST auth/approle/login", ""),
        (LOOKUP_SELF, "hvs.notloadedyet"),
    ] {
        assert_eq!(
            lab.codes(request_line, token).await,
            [503; 3],
            "{request_line}"
        );
    }
    for request_line in ["GET sys/import", "GET sys/audit", LOOKUP_SELF] {
        assert_eq!(
            lab.codes(request_line, &lab.root).await,
            [200; 3],
            "{request_line}"
        );
    }
    let applied = lab.cluster.applied();
    lab.sweep().await;
    assert_eq!(lab.cluster.applied(), applied);
    assert_refused(
        &post(&lab, "activate", Value::Null).await,
        400,
        "no completely loaded",
    );
    assert_eq!(finish(&lab, &id, 1).await.code(), 200);
    assert_eq!(lab.codes("GET sys/mounts", &lab.root).await, [200; 3]);
}

#[tokio::test]
async fn batches_are_applied_once_and_in_order() {
    let (lab, sys) = (empty(1, 2).await, system());
    let stale = begin(&lab).await;
    let id = begin(&lab).await;
    assert_refused(
        &send(&lab, &stale, 0, &[mount(&sys)]).await,
        400,
        "no import with this ID",
    );
    assert_refused(&send(&lab, &id, 1, &[]).await, 400, "expected batch 0");

    let first = [mount(&sys), policy(&sys, "a"), policy(&sys, "b")];
    lab.cluster.fail_next_commits(&[Fault::AppliedButUnknown]);
    assert_eq!(send(&lab, &id, 0, &first).await.code(), 204);
    let core = lab.nodes[0].core().unwrap();
    let before = core.mounts().current(core.storage()).await.unwrap();
    let second = [
        row(&sys, "policy/a", None),
        row(&sys, "policy/c", None),
        policy(&sys, "c"),
    ];
    assert_eq!(send(&lab, &id, 1, &second).await.code(), 204);
    assert_eq!(send(&lab, &id, 0, &first).await.code(), 204);
    let after = core.mounts().current(core.storage()).await.unwrap();
    assert_eq!(after.version, before.version);

    for path in ["audit", "token/id/a", "policy-other", "quotas"] {
        let item = row(&sys, path, Some(json!({ "unknown": 1 })));
        assert_refused(
            &send(&lab, &id, 2, &[item]).await,
            400,
            "cannot be imported",
        );
    }
    lab.cluster.fail_next_commits(&[Fault::TooLarge]);
    let large = send(&lab, &id, 2, &[policy(&sys, "d")]).await;
    assert_refused(&large, 413, "\"sys/\" is too large: it exceeds 4 MiB");
    assert_refused(&finish(&lab, &id, 5).await, 400, "6 are stored");
    for _ in 0..2 {
        assert_eq!(finish(&lab, &id, 6).await.code(), 200);
    }
    let policies = get(&lab, "sys/policy").await;
    assert_eq!(policies["keys"], json!(["b", "c", "default", "root"]));
    assert_eq!(
        get(&lab, "sys/mounts").await["sys/"]["uuid"],
        sys.uuid.as_str()
    );
}

#[tokio::test]
async fn a_cluster_with_only_oidc_settings_is_not_empty() {
    for (path, body, kind) in [
        ("identity/oidc/provider/p", json!({}), "OIDC providers"),
        ("identity/oidc/scope/s", json!({}), "OIDC scopes"),
        ("identity/oidc/assignment/a", json!({}), "OIDC assignments"),
        (
            "identity/oidc/key/k",
            json!({ "algorithm": "ES256" }),
            "OIDC keys",
        ),
        (
            "identity/oidc/config",
            json!({ "issuer": "https://a.test" }),
            "an OIDC issuer",
        ),
    ] {
        let lab = empty(1, 2).await;
        lab.set(path, body).await;
        assert_refused(&try_begin(&lab).await, 400, kind);
    }
}

#[tokio::test]
async fn the_built_in_oidc_key_and_provider_leave_a_cluster_empty() {
    let lab = empty(1, 2).await;
    let key = json!({ "algorithm": "ES256" });
    lab.set("identity/oidc/key/default", key).await;
    lab.set("identity/oidc/provider/default", json!({})).await;
    begin(&lab).await;
}

#[tokio::test]
async fn a_discard_returns_to_empty_and_the_same_source_can_be_imported_again() {
    let (lab, sys, kv) = (empty(3, 2).await, system(), Mount::new("kv/", "kv", ""));
    let default = get(&lab, "sys/policy/default").await;
    let child = lab.token(json!({ "policies": ["root"] })).await;
    let items = [
        mount(&sys),
        mount(&kv),
        policy(&sys, "a"),
        policy(&sys, "default"),
    ];
    import(&lab, &items).await;
    lab.set("kv/new", json!({ "v": 1 })).await;
    lab.set("sys/namespaces/team", Value::Null).await;
    let client = lab.token(json!({ "policies": ["a"] })).await;
    let later_root = lab.token(json!({ "policies": ["root"] })).await;
    assert_eq!(lab.codes("GET kv/new", &client).await, [200; 3]);
    let batch_token = json!({ "policies": ["a"], "type": "batch", "no_parent": true });
    let rehearsed = lab.token(batch_token.clone()).await;
    assert_eq!(lab.codes("GET kv/new", &rehearsed).await, [200; 3]);
    assert_refused(&try_begin(&lab).await, 400, "-discard");

    lab.cluster
        .fail_next_commits(&[Fault::None, Fault::LostAndUnknown]);
    let discarded = post(&lab, "discard", Value::Null).await;
    assert_eq!(discarded.json()["data"]["state"], "none", "{discarded:?}");
    assert_eq!(get(&lab, "sys/import").await["contents"], json!([]));
    assert_eq!(get(&lab, "sys/policy/default").await, default);
    for (token, code) in [(&client, 403), (&later_root, 403), (&child, 200)] {
        assert_eq!(lab.codes(LOOKUP_SELF, token).await, [code; 3]);
    }
    let accessors = lab.as_root(0, "LIST auth/token/accessors").await;
    assert_eq!(
        accessors.json()["data"]["keys"].as_array().unwrap().len(),
        2
    );

    lab.cluster.advance_secs(1);
    import(&lab, &items).await;
    assert_eq!(lab.codes("GET kv/new", &lab.root).await, [404; 3]);
    let fresh = lab.token(batch_token).await;
    assert_eq!(lab.codes("GET kv/new", &fresh).await, [404; 3]);
    assert_eq!(lab.codes("GET kv/new", &rehearsed).await, [403; 3]);
}

#[tokio::test]
async fn a_rehearsal_changes_no_other_system_and_activation_is_final() {
    add_engine();
    let lab = empty(1, 2).await;
    let things = Mount::new("things/", "things", "");
    import(
        &lab,
        &[mount(&things), mount(&Mount::new("db/", "database", ""))],
    )
    .await;
    let created = lab.as_root(0, "GET things/thing").await;
    let lease = json!({ "lease_id": created.json()["lease_id"], "sync": true });
    for (request_line, body) in [
        ("GET db/creds/r", Value::Null),
        ("POST db/static-roles/r", Value::Null),
        ("POST db/rotate-role/r", Value::Null),
        ("POST db/rotate-root/c", Value::Null),
        ("POST sys/leases/renew", lease.clone()),
        ("POST sys/leases/revoke", lease),
        ("POST sys/leases/revoke-force/things", Value::Null),
    ] {
        let response = lab.call(0, request_line, &lab.root, body).await;
        assert_refused(&response, 400, "strongroom operator import -activate");
    }
    lab.token(json!({ "policies": ["default"], "ttl": "10s" }))
        .await;
    lab.cluster.advance_secs(200);
    lab.sweep().await;
    assert_eq!(credentials_and_periodic_runs(&things.accessor), (1, 0));
    let accessors = lab.as_root(0, "LIST auth/token/accessors").await;
    assert_eq!(
        accessors.json()["data"]["keys"].as_array().unwrap().len(),
        1
    );

    assert_eq!(post(&lab, "activate", Value::Null).await.code(), 200);
    lab.sweep().await;
    assert_eq!(credentials_and_periodic_runs(&things.accessor), (0, 1));
    assert_eq!(get(&lab, "sys/import").await["state"], "active");
    for action in ["begin/a", "batch/a/0", "finish/a", "activate", "discard"] {
        assert_refused(&post(&lab, action, Value::Null).await, 400, "permanently");
    }
}

#[tokio::test]
async fn a_rehearsal_does_not_suggest_a_forced_revocation() {
    add_engine();
    let lab = empty(1, 2).await;
    import(&lab, &[mount(&Mount::new("things/", "things", ""))]).await;
    let created = lab.as_root(0, "GET things/thing").await;
    assert_eq!(created.code(), 200);
    let response = lab.as_root(0, "DELETE sys/mounts/things");
    assert_refused(&response.await, 400, "repeat the request after");
}

#[tokio::test]
async fn a_rehearsal_rotates_no_key() {
    let lab = empty(1, 2).await;
    import(&lab, &[mount(&Mount::new("transit/", "transit", ""))]).await;
    lab.set("transit/keys/k", json!({ "auto_rotate_period": "1h" }))
        .await;
    let signing_key = json!({ "algorithm": "ES256", "rotation_period": "1h", "verification_ttl": "1h", "allowed_client_ids": "*" });
    lab.set("identity/oidc/key/k", signing_key).await;
    lab.set("identity/oidc/role/r", json!({ "key": "k", "ttl": "1h" }))
        .await;
    lab.set(
        "sys/policy/oidc",
        policy_body("identity/oidc/token/r", &["read"]),
    )
    .await;
    lab.role(json!({ "token_policies": "oidc" })).await;
    let user = issued_token(&lab.log_in(0).await.json());
    let keys_in_use = async || {
        let plaintext = json!({ "plaintext": "YQ==" });
        let encrypted = lab.set("transit/encrypt/k", plaintext).await;
        let signed = lab.call(0, "GET identity/oidc/token/r", &user, Value::Null);
        let signed = signed.await.json();
        let (header, _) = signed["data"]["token"]
            .as_str()
            .unwrap()
            .split_once('.')
            .unwrap();
        (encrypted["data"]["key_version"].clone(), header.to_owned())
    };
    let imported = keys_in_use().await;

    lab.cluster.advance_secs(7200);
    assert_eq!(keys_in_use().await, imported);
    for path in [
        "transit/keys/k/rotate",
        "transit/keys/k/import_version",
        "transit/derive-key/k",
        "identity/oidc/key/k/rotate",
    ] {
        let request_line = format!("POST {path}");
        let response = lab.as_root(0, &request_line).await;
        assert_refused(&response, 400, "strongroom operator import -activate");
    }

    assert_eq!(post(&lab, "activate", Value::Null).await.code(), 200);
    let (version, header) = keys_in_use().await;
    assert_eq!(version, 2);
    assert_ne!(header, imported.1);
}

#[tokio::test]
async fn an_audited_source_is_not_activated_without_an_audit_device() {
    let lab = empty(1, 2).await;
    let items = [ImportItem::AuditDevice(Box::new(AuditDevice {
        path: "web/".to_owned(),
        request: json!({ "type": "http" }).to_string().into(),
        salt: "salt".to_owned().into(),
    }))];
    import(&lab, &items).await;
    let refused = post(&lab, "activate", Value::Null).await;
    assert_refused(&refused, 400, "enable an audit device");
    let working = json!({ "type": "file", "options": { "file_path": "discard" } });
    lab.set("sys/audit/other", working).await;
    assert_eq!(post(&lab, "activate", Value::Null).await.code(), 200);
}

#[tokio::test]
async fn a_device_that_cannot_be_enabled_leaves_its_salt_to_the_next_one() {
    let lab = empty(1, 2).await;
    let working = json!({ "type": "file", "options": { "file_path": "discard" } });
    let device = |path: &str, request: &Value| {
        ImportItem::AuditDevice(Box::new(AuditDevice {
            path: path.to_owned(),
            request: request.to_string().into(),
            salt: "salt".to_owned().into(),
        }))
    };
    let header = ImportItem::AuditedHeader {
        name: "X-A".to_owned(),
        hmac: true,
    };
    let items = [
        device("a/", &working),
        device("b/", &json!({ "type": "file" })),
        header,
    ];
    let warnings = import(&lab, &items).await["warnings"].to_string();
    assert!(
        warnings.contains("was not enabled: file_path is required"),
        "{warnings}"
    );
    assert!(
        warnings.contains("not tested on these nodes: n1"),
        "{warnings}"
    );
    lab.set("sys/audit/b", working).await;
    let a = lab.set("sys/audit-hash/a", json!({ "input": "x" })).await;
    let b = lab.set("sys/audit-hash/b", json!({ "input": "x" })).await;
    assert_eq!(a["data"]["hash"].as_str().unwrap(), b["data"]["hash"]);
    let headers = "sys/config/auditing/request-headers";
    assert_eq!(get(&lab, headers).await["headers"]["x-a"]["hmac"], true);

    assert_eq!(post(&lab, "discard", Value::Null).await.code(), 200);
    let devices = get(&lab, "sys/audit").await;
    assert!(
        devices["a/"].is_null() && devices["b/"].is_object(),
        "{devices}"
    );
    assert_eq!(get(&lab, headers).await["headers"], json!({}));
}

#[tokio::test]
async fn other_nodes_test_audit_devices_and_a_cluster_without_one_says_so() {
    let device = |options: Value| {
        let request = json!({ "type": "file", "options": options });
        ImportItem::AuditDevice(Box::new(AuditDevice {
            path: "a/".to_owned(),
            request: request.to_string().into(),
            salt: "salt".to_owned().into(),
        }))
    };
    let lab = empty(2, 2).await;
    let id = begin(&lab).await;
    assert_eq!(send(&lab, &id, 0, &[device(json!({}))]).await.code(), 204);
    let tested = lab.as_root(1, "GET sys/import/audit-test").await;
    assert_eq!(
        tested.json()["data"]["failures"]["a"],
        "file_path is required"
    );
    assert_eq!(finish(&lab, &id, 1).await.json()["data"]["unaudited"], true);

    assert_eq!(post(&lab, "discard", Value::Null).await.code(), 200);
    let status = import(&lab, &[device(json!({ "file_path": "discard" }))]).await;
    assert!(!status["warnings"].to_string().contains("audit device"));
    assert_eq!(status["unaudited"], false);
}
