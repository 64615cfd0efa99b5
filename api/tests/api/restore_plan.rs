//! What a restore undoes, and the values that it amends. A snapshot is a copy of the store.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use strongroom_api::{
    ports::LocalNode as _,
    restore::RestoreImpact,
    restore_plan::{self, RenewalScan, SnapshotSource, SnapshotToRestore, StoredRows},
};
use strongroom_cloud::aws::testing::{AwsFault, FakeAws};

use crate::{
    leases::{add_engine, credentials_and_periodic_runs},
    support::{NOW_MS, TestBarrier, TestWrap, lab::Lab},
};

pub(crate) type Rows = BTreeMap<Vec<u8>, (u64, Bytes)>;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn save(lab: &Lab) -> Rows {
    lab.cluster.state.lock().unwrap().map.clone()
}

pub(crate) fn stream_of(rows: &Rows, prefixes: &[Vec<u8>]) -> StoredRows {
    let matching = rows
        .iter()
        .filter(|(key, _)| prefixes.iter().any(|prefix| key.starts_with(prefix)));
    let rows = matching.map(|(key, (_, value))| Ok((key.clone().into(), value.clone())));
    stream::iter(rows.collect::<Vec<_>>()).boxed()
}

async fn with_snapshot<T>(
    lab: &Lab,
    saved: &Rows,
    action: impl AsyncFnOnce(&SnapshotToRestore<'_>) -> T,
) -> T {
    let source = SnapshotSource {
        rows: &|prefixes| stream_of(saved, &prefixes),
        barrier: &TestBarrier(Arc::clone(&lab.cluster)),
        seal_wrap: &TestWrap(Arc::clone(&lab.cluster)),
        feature_level: lab.nodes[0].core().unwrap().storage().feature_level(),
    };
    action(&SnapshotToRestore::open(source).await.unwrap()).await
}

/// For each kind of finding, its count and names.
async fn compare_with(lab: &Lab, saved: &Rows, current: StoredRows, timeout: Duration) -> Value {
    let core = lab.nodes[0].core().unwrap();
    let impact = with_snapshot(lab, saved, async |snapshot| {
        let compared = snapshot.compare(&core, current, false, NOW_MS, timeout);
        json!(compared.await)
    })
    .await;
    let findings = impact.as_array().unwrap().iter().map(|finding| {
        let kind = finding["kind"].as_str().unwrap().to_owned();
        (kind, json!([finding["count"], finding["names"]]))
    });
    let mut findings: serde_json::Map<_, _> = findings.collect();
    assert!(findings.remove("other_changes").is_some());
    findings.into()
}

pub(crate) async fn compare(lab: &Lab, saved: &Rows) -> Value {
    compare_with(lab, saved, stream_of(&save(lab), &[Vec::new()]), TIMEOUT).await
}

pub(crate) async fn call(lab: &Lab, request_line: &str) -> Value {
    let response = lab.as_root(0, request_line).await;
    assert!(response.code() < 300, "{request_line}: {response:?}");
    match response.code() {
        204 => Value::Null,
        _ => response.json(),
    }
}

pub(crate) async fn mount(lab: &Lab, kind: &str) {
    let path = format!("sys/mounts/{kind}");
    lab.set(&path, json!({ "type": kind })).await;
}

#[tokio::test]
async fn lost_and_revived_keys_passwords_and_secrets_are_named() {
    let lab = Lab::new(1).await;
    mount(&lab, "transit").await;
    mount(&lab, "database").await;
    for key in ["rotated", "deleted", "replaced", "tuned"] {
        lab.set(&format!("transit/keys/{key}"), json!({})).await;
    }
    let connection = |password: &str, role: u32| {
        json!({
            "plugin_name": "redis-database-plugin", "host": "127.0.0.1", "port": 1,
            "username": "u", "password": password, "verify_connection": false,
            "allowed_roles": format!("role-{role}"),
        })
    };
    for name in ["rotated", "tuned", "deleted"] {
        let path = format!("database/config/{name}");
        lab.set(&path, connection("old", 1)).await;
    }
    lab.set("kv/deleted", json!({ "v": 1 })).await;
    let saved = save(&lab);
    assert_eq!(compare(&lab, &saved).await, json!({}));

    call(&lab, "POST transit/keys/rotated/rotate").await;
    for key in ["deleted", "replaced", "tuned"] {
        let path = format!("transit/keys/{key}/config");
        lab.set(&path, json!({ "deletion_allowed": true })).await;
    }
    call(&lab, "DELETE transit/keys/deleted").await;
    call(&lab, "DELETE transit/keys/replaced").await;
    lab.set("transit/keys/replaced", json!({})).await;
    lab.set("database/config/rotated", connection("new", 1))
        .await;
    lab.set("database/config/tuned", connection("old", 2)).await;
    call(&lab, "DELETE database/config/deleted").await;
    lab.set("kv/a", json!({ "v": 2 })).await;
    lab.set("kv/new", json!({ "v": 1 })).await;
    call(&lab, "DELETE kv/deleted").await;
    call(&lab, "DELETE sys/policies/acl/kv").await;
    let v2 = json!({ "type": "kv", "options": { "version": "2" } });
    lab.set("sys/mounts/v2", v2).await;
    for _ in 0..2 {
        lab.set("v2/data/a", json!({ "data": { "v": 1 } })).await;
    }

    let want = json!({
        "transit_versions_lost": [2, ["transit/replaced/1", "transit/rotated/2"]],
        "transit_versions_revived": [1, ["transit/deleted/1"]],
        "keys_in_both_states": [2, ["database/", "transit/"]],
        "passwords_lost": [1, ["database/rotated"]],
        "passwords_revived": [1, ["database/deleted"]],
        "secrets_lost": [3, ["kv/", "v2/"]],
        "secrets_revived": [1, ["kv/"]],
        "access_changed": [1, ["sys/kv"]],
        "mounts_lost": [1, ["v2/"]],
    });
    assert_eq!(compare(&lab, &saved).await, want);

    let saved = save(&lab);
    lab.set("v2/destroy/a", json!({ "versions": [1] })).await;
    let found = compare(&lab, &saved).await;
    assert_eq!(found["secrets_revived"], json!([1, ["v2/"]]));
    call(&lab, "DELETE v2/metadata/a").await;
    let want = json!({ "secrets_revived": [2, ["v2/"]] });
    assert_eq!(compare(&lab, &saved).await, want);
}

#[tokio::test]
async fn lost_and_revived_aws_keys_are_named() {
    let lab = Lab::new(1).await;
    lab.raise_level(3);
    let aws = FakeAws::start().await;
    let config = |user: &str| {
        aws.add_user(user);
        let (id, secret) = aws.add_key(user);
        json!({
            "access_key": id, "secret_key": secret, "max_retries": 0,
            "iam_endpoint": aws.url(), "sts_endpoint": aws.url(),
        })
    };
    let add_role = async |name: &str| {
        aws.add_user(name);
        let role = json!({ "username": name, "rotation_period": "1h" });
        lab.set(&format!("aws/static-roles/{name}"), role).await;
    };
    let lost = |name: &str| json!({ "passwords_lost": [1, [name]] });
    mount(&lab, "aws").await;
    let saved = save(&lab);
    lab.set("aws/config/root", config("root")).await;
    assert_eq!(compare(&lab, &saved).await, lost("aws/"));

    for name in ["replaced", "deleted", "tuned"] {
        add_role(name).await;
    }
    let saved = save(&lab);
    lab.set("aws/config/root", json!({ "region": "eu-west-1" }))
        .await;
    lab.set("aws/static-roles/tuned", json!({ "rotation_period": "2h" }))
        .await;
    call(&lab, "DELETE aws/static-roles/deleted").await;
    call(&lab, "DELETE aws/static-roles/replaced").await;
    add_role("replaced").await;
    add_role("new").await;
    let want = json!({
        "keys_in_both_states": [1, ["aws/"]],
        "passwords_lost": [2, ["aws/new", "aws/replaced"]],
        "passwords_revived": [1, ["aws/deleted"]],
    });
    assert_eq!(compare(&lab, &saved).await, want);

    lab.set("sys/auth/aws", json!({ "type": "aws" })).await;
    lab.set("auth/aws/config/client", config("auth")).await;
    for mount in ["aws/", "auth/aws/"] {
        let rotate = format!("POST {mount}config/rotate-root");
        let saved = save(&lab);
        // The new key is stored, but not in use yet.
        aws.fail_call(3, AwsFault::Error(403, "AccessDenied"));
        assert!(lab.as_root(0, &rotate).await.code() >= 400);
        assert_eq!(compare(&lab, &saved).await, lost(mount));
        call(&lab, &rotate).await;
        assert_eq!(compare(&lab, &saved).await, lost(mount));
    }
}

#[tokio::test]
async fn used_credentials_and_revocations_are_counted() {
    add_engine();
    let lab = Lab::new(1).await;
    mount(&lab, "things").await;
    mount(&lab, "pki").await;
    let root = json!({ "common_name": "ca", "key_type": "ec", "ttl": "24h" });
    lab.set("pki/root/generate/internal", root).await;
    let role = json!({ "allow_any_name": true, "key_type": "ec", "ttl": "1h" });
    lab.set("pki/roles/r", role).await;
    lab.set("sys/auth/approle", json!({ "type": "approle" }))
        .await;
    let role = json!({ "role_id": "r", "secret_id_num_uses": 1 });
    lab.set("auth/approle/role/r", role).await;
    let secret_id = call(&lab, "POST auth/approle/role/r/secret-id").await;
    let token = lab.token(json!({ "policies": ["kv"] })).await;
    let wrapping = lab.wrapped(0, "GET kv/a", &lab.root).await.unwrap();
    let lease = call(&lab, "GET things/thing").await;
    let saved = save(&lab);

    let login = json!({ "role_id": "r", "secret_id": secret_id["data"]["secret_id"] });
    lab.set("auth/approle/login", login).await;
    lab.set("auth/token/revoke", json!({ "token": token }))
        .await;
    lab.set("sys/wrapping/unwrap", json!({ "token": wrapping }))
        .await;
    let revoke = json!({ "lease_id": lease["lease_id"], "sync": true });
    lab.set("sys/leases/revoke", revoke).await;
    call(&lab, "GET things/thing").await;
    let issued = lab.set("pki/issue/r", json!({ "common_name": "a" })).await;
    let serial = issued["data"]["serial_number"].as_str().unwrap();
    lab.set("pki/revoke", json!({ "serial_number": serial }))
        .await;

    let certificate = [format!("pki/{serial}")];
    let want = json!({
        "secret_ids_revived": [1, ["auth/approle/"]],
        "tokens_revived": [1, []],
        "wrapping_tokens_revived": [1, []],
        "tokens_lost": [1, []],
        "leases_lost": [1, ["things/thing"]],
        "leases_revived": [1, ["things/thing"]],
        "certificates_lost": [1, certificate],
        "revocations_lost": [1, certificate],
    });
    assert_eq!(compare(&lab, &saved).await, want);
}

#[tokio::test]
async fn a_revived_root_token_is_named_by_its_accessor() {
    let lab = Lab::new(1).await;
    let create = async |body| lab.set("auth/token/create", body).await["auth"].take();
    let revoked = create(json!({ "policies": ["root"] })).await;
    let used = create(json!({ "policies": ["root"], "num_uses": 5 })).await;
    let ordinary = create(json!({ "policies": ["kv"] })).await;
    let saved = save(&lab);

    for token in [&revoked, &ordinary] {
        let body = json!({ "token": token["client_token"] });
        lab.set("auth/token/revoke", body).await;
    }
    let token = used["client_token"].as_str().unwrap();
    lab.call(0, "GET kv/a", token, Value::Null).await;

    let mut accessors = [&revoked, &used].map(|token| token["accessor"].as_str().unwrap());
    accessors.sort_unstable();
    let want = json!({ "tokens_revived": [3, []], "root_tokens_revived": [2, accessors] });
    assert_eq!(compare(&lab, &saved).await, want);
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_compared_is_reported() {
    let lab = Lab::new(1).await;
    let mut saved = save(&lab);
    let failing = stream::iter([Err(io::Error::other("damaged"))]).boxed();
    for current in [failing, stream::pending().boxed()] {
        let found = compare_with(&lab, &saved, current, TIMEOUT).await;
        assert_eq!(found, json!({ "comparison_incomplete": [1, []] }));
    }

    let is_secret = |key: &[u8]| key.starts_with(b"logical/") && key.ends_with(b"/a");
    let (_, secret) = saved.iter_mut().find(|(key, _)| is_secret(key)).unwrap();
    secret.1 = Bytes::from_static(b"damaged");
    let want = json!({ "values_not_compared": [1, []] });
    assert_eq!(compare(&lab, &saved).await, want);
}

#[tokio::test]
async fn a_paused_restore_changes_no_other_system_and_cannot_be_discarded() {
    add_engine();
    let lab = Lab::new(1).await;
    let core = lab.nodes[0].core().unwrap();
    core.storage().raise_feature_level(3);
    mount(&lab, "things").await;
    let mounts = call(&lab, "GET sys/mounts").await;
    let accessor = mounts["data"]["things/"]["accessor"].as_str().unwrap();
    call(&lab, "GET things/thing").await;

    let unpaused = save(&lab);
    let pause = with_snapshot(&lab, &unpaused, async |snapshot| snapshot.pause("id")).await;
    let (key, value) = pause.unwrap();
    {
        let mut state = lab.cluster.state.lock().unwrap();
        let index = state.index;
        state.map.insert(key.to_vec(), (index, value));
    }
    // A restore builds a new core. Here, a change of the mount table reloads the state.
    mount(&lab, "transit").await;
    assert!(restore_plan::is_paused(&core).await.unwrap());
    assert_eq!(
        call(&lab, "GET sys/import").await["data"]["state"],
        "paused"
    );
    assert_eq!(compare(&lab, &unpaused).await["pause_ended"][0], 1);

    for request_line in [
        "POST transit/keys/k/rotate",
        "POST sys/rotate/seal",
        "POST sys/import/discard",
        "POST sys/import/begin/a",
        "POST sys/storage/raft/backup/new-chain",
    ] {
        let refused = lab.as_root(0, request_line).await;
        assert_eq!(refused.code(), 400, "{request_line}: {refused:?}");
        assert!(
            refused.error().contains("paused"),
            "{request_line}: {refused:?}"
        );
    }
    lab.cluster.advance_secs(200);
    lab.sweep().await;
    assert_eq!(credentials_and_periodic_runs(accessor), (1, 0));

    let other = json!({ "id": "other" });
    let refused = lab.call(0, "POST sys/import/activate", &lab.root, other);
    assert_eq!(refused.await.code(), 400);
    call(&lab, "POST sys/import/activate").await;
    lab.sweep().await;
    assert_eq!(credentials_and_periodic_runs(accessor), (0, 1));
    assert!(!restore_plan::is_paused(&core).await.unwrap());
    // Without an import, a discard deletes nothing.
    call(&lab, "POST sys/import/discard").await;
    assert_eq!(call(&lab, "GET kv/a").await["data"]["v"], 1);
}

/// Amends `saved` as a restore does after `seconds`, and returns the count of each kind of finding.
async fn keep_renewals(lab: &Lab, saved: &mut Rows, is_running: bool, seconds: u64) -> Value {
    let core = lab.nodes[0].core().unwrap();
    let original = saved.clone();
    let source = SnapshotSource {
        rows: &|prefixes| stream_of(&original, &prefixes),
        barrier: &TestBarrier(Arc::clone(&lab.cluster)),
        seal_wrap: &TestWrap(Arc::clone(&lab.cluster)),
        feature_level: core.storage().feature_level(),
    };
    let mut impact = RestoreImpact::default();
    let current = is_running.then_some(&*core);
    let mut scan = RenewalScan::new(source, current, NOW_MS + seconds * 1000, &mut impact);
    let index = lab.cluster.state.lock().unwrap().index;
    while let Some(rows) = scan.next_rows().await {
        saved.extend(
            rows.into_iter()
                .map(|(key, value)| (key.to_vec(), (index, value))),
        );
    }
    let findings = json!(impact);
    let findings = findings.as_array().unwrap().iter();
    findings
        .map(|finding| (finding["kind"].as_str().unwrap(), finding["count"].clone()))
        .collect()
}

#[tokio::test]
async fn what_was_renewed_since_the_snapshot_lasts_until_its_later_expiry() {
    add_engine();
    let lab = Lab::new(1).await;
    mount(&lab, "things").await;
    let mounts = call(&lab, "GET sys/mounts").await;
    let accessor = mounts["data"]["things/"]["accessor"].as_str().unwrap();
    let create = async |id: &str| {
        lab.token(json!({ "id": id, "policies": ["kv"], "ttl": 100 }))
            .await
    };
    for id in ["renewed", "idle", "revoked", "reused"] {
        create(id).await;
    }
    let lease = call(&lab, "GET things/thing").await;
    call(&lab, "GET things/thing").await;
    let mut saved = save(&lab);
    assert_eq!(keep_renewals(&lab, &mut saved, true, 0).await, json!({}));

    lab.set("auth/token/revoke", json!({ "token": "reused" }))
        .await;
    lab.sweep().await;
    create("reused").await;
    for id in ["renewed", "revoked", "reused"] {
        lab.set("auth/token/renew", json!({ "token": id, "increment": 500 }))
            .await;
    }
    lab.set("auth/token/revoke", json!({ "token": "revoked" }))
        .await;
    lab.set(
        "sys/leases/renew",
        json!({ "lease_id": lease["lease_id"], "increment": 500 }),
    )
    .await;
    lab.cluster.advance_secs(200);

    let want = json!({ "leases_expired": 2, "tokens_expired": 4 });
    assert_eq!(keep_renewals(&lab, &mut saved, false, 200).await, want);
    let unrelated = Lab::new(1).await;
    assert_eq!(keep_renewals(&unrelated, &mut saved, true, 200).await, want);
    let want = json!({ "lease_renewals_kept": 1, "token_renewals_kept": 1, "tokens_expired": 1 });
    assert_eq!(keep_renewals(&lab, &mut saved, true, 200).await, want);
    lab.cluster.state.lock().unwrap().map = saved;
    lab.sweep().await;
    assert_eq!(credentials_and_periodic_runs(accessor).0, 1);
    for (id, status) in [
        ("renewed", 200),
        ("idle", 403),
        ("revoked", 403),
        ("reused", 403),
    ] {
        assert_eq!(lab.codes("GET kv/a", id).await, [status], "{id}");
    }

    lab.cluster.advance_secs(400);
    lab.sweep().await;
    assert_eq!(credentials_and_periodic_runs(accessor).0, 0);
    assert_eq!(lab.codes("GET kv/a", "renewed").await, [403]);
}

#[tokio::test]
async fn an_unreadable_lease_does_not_cost_the_others_their_renewals() {
    add_engine();
    let lab = Lab::new(1).await;
    mount(&lab, "things").await;
    let leases = [
        call(&lab, "GET things/thing").await,
        call(&lab, "GET things/thing").await,
    ];
    let mut saved = save(&lab);
    for lease in leases {
        lab.set(
            "sys/leases/renew",
            json!({ "lease_id": lease["lease_id"], "increment": 500 }),
        )
        .await;
    }
    let first = saved
        .iter_mut()
        .find(|(key, _)| key.starts_with(b"sys/lease/things/"));
    first.unwrap().1.1 = Bytes::from_static(b"damaged");
    let want = json!({ "renewals_unknown": 1, "lease_renewals_kept": 1 });
    assert_eq!(keep_renewals(&lab, &mut saved, true, 0).await, want);
}
